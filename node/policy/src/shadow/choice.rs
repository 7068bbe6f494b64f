//! Chooses the node that gets the copies of a node's messages, and the one that takes its messages over.

use crate::connector::ShadowPolicy;
use crate::state::{ClusterState, Feature, Member, MemberState, ShadowPlacement};

/// Whether any connector wants second copies. Members of feature level 1 cannot store them.
#[must_use]
pub fn wants_copies(state: &ClusterState) -> bool {
    let mut connectors = state.connectors.values().map(|found| &found.value);
    state.has(Feature::SecondCopies)
        && connectors.any(|connector| connector.enabled && connector.shadow != ShadowPolicy::Off)
}

/// Whether `primary` has a shadow, or is about to choose a shadow: it has none after joining and after a takeover.
#[must_use]
pub fn makes_copies(state: &ClusterState, primary: u64) -> bool {
    let has_shadow = state.shadow_assignment(primary).is_some_and(|found| found.shadow.is_some());
    state.members.len() > 1 && (has_shadow || wants_copies(state))
}

/// The next shadow of `primary`: the next member in the order of ids, so that each node gets the copies of about one other. A draining one only if no
/// other can be used, and one at the wrong site only if none is at the right one.
pub fn choose_shadow(state: &ClusterState, primary: u64, is_usable: &dyn Fn(u64) -> bool) -> Option<u64> {
    let own = &state.members.get(&primary)?.value;
    let after = state.members.range(primary + 1..).chain(state.members.range(..primary));
    let usable = after.map(|(_, found)| &found.value).filter(|member| is_usable(member.id));
    usable
        .min_by_key(|member| (member.state != MemberState::Active, is_misplaced(state, own, member)))
        .map(|member| member.id)
}

/// Whether the copies of `primary` are at the wrong site, and would be at the right site on the active node `other`.
#[must_use]
pub fn mends_placement(state: &ClusterState, primary: u64, other: u64) -> bool {
    let member = |id| state.members.get(&id).map(|found| &found.value);
    let shadow = state.shadow_assignment(primary).and_then(|assignment| member(assignment.shadow?));
    let (Some(own), Some(shadow), Some(other)) = (member(primary), shadow, member(other)) else { return false };
    let may_store = other.id != primary && other.state == MemberState::Active;
    may_store && is_misplaced(state, own, shadow) && !is_misplaced(state, own, other)
}

fn is_misplaced(state: &ClusterState, primary: &Member, shadow: &Member) -> bool {
    match state.settings.shadow_placement {
        ShadowPlacement::OtherSite => shadow.site() == primary.site(),
        ShadowPlacement::SameSite => shadow.site() != primary.site(),
        ShadowPlacement::Any => false,
    }
}

/// The node that takes over the messages of `primary`: its shadow, else a former one, else a node from which it was
/// taking over messages itself. None if none of these answers: the messages wait for the first that returns.
pub fn choose_successor(state: &ClusterState, primary: u64, answers: &dyn Fn(u64) -> bool) -> Option<u64> {
    let own = state.shadow_assignment(primary).into_iter().flat_map(|assignment| assignment.holders());
    let begun = state.takeovers().filter(|(_, takeover)| takeover.successor == primary);
    let inherited = begun.flat_map(|(_, takeover)| takeover.other_holders.iter().copied());
    let mut holders = own.chain(inherited);
    holders.find(|id| *id != primary && state.members.contains_key(id) && answers(*id))
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{assignment, cluster, label, set, takeover};
    use super::*;
    use crate::state::MemberState::{Active, Draining};

    #[test]
    fn each_node_is_the_shadow_of_the_one_before() {
        let state = cluster(4);
        let all = |_| true;
        for (primary, expected) in [(1, 2), (2, 3), (3, 4), (4, 1)] {
            assert_eq!(choose_shadow(&state, primary, &all), Some(expected));
        }
        assert_eq!(choose_shadow(&state, 1, &|id| id == 4), Some(4));
        assert_eq!(choose_shadow(&state, 1, &|_| false), None);
        assert_eq!(choose_shadow(&state, 9, &all), None, "it has left");
        assert_eq!(choose_shadow(&cluster(1), 1, &all), None);
    }

    #[test]
    fn sites_and_draining_nodes_come_last() {
        let mut state = cluster(4);
        for (id, site) in [(1, "north"), (2, "north"), (3, "south"), (4, "north")] {
            label(&mut state, id, site);
        }
        // Setting, the states of nodes 2 to 4, and the shadows of nodes 1 and 3.
        for (placement, states, of_1, of_3) in [
            ("other_site", [Active, Active, Active], 3, 4),
            ("same_site", [Active, Active, Active], 2, 4),
            ("any", [Active, Active, Active], 2, 4),
            ("other_site", [Active, Draining, Active], 2, 4),
            ("other_site", [Active, Active, Draining], 3, 1),
            ("same_site", [Draining, Active, Draining], 3, 1),
            ("other_site", [Draining, Draining, Draining], 3, 1),
        ] {
            set(&mut state, "shadow_placement", placement);
            for (id, wanted) in (2..).zip(states) {
                super::super::test_cluster::drain(&mut state, id, wanted);
            }
            let chosen = [1, 3].map(|primary| choose_shadow(&state, primary, &|_| true));
            assert_eq!(chosen, [Some(of_1), Some(of_3)], "{placement} {states:?}");
        }
    }

    #[test]
    fn no_shadow_while_no_connector_wants_copies() {
        let mut state = cluster(3);
        super::super::test_cluster::policy(&mut state, ShadowPolicy::Off);
        assert!(!wants_copies(&state));
        super::super::test_cluster::policy(&mut state, ShadowPolicy::Require);
        assert!(wants_copies(&state));
    }

    #[test]
    fn the_successor_has_copies() {
        let mut state = cluster(5);
        assert_eq!(choose_successor(&state, 1, &|_| true), None, "no node has copies");
        assignment(&mut state, 1, Some(3), &[2, 4], vec![]);
        // The nodes that answer, and the successor.
        for (answering, expected) in
            [(&[2, 3, 4, 5][..], Some(3)), (&[2, 4, 5], Some(2)), (&[4, 5], Some(4)), (&[5], None), (&[1], None)]
        {
            let chosen = choose_successor(&state, 1, &|id| answering.contains(&id));
            assert_eq!(chosen, expected, "{answering:?} answer");
        }
        // Node 5 was taking over from node 1, and has no shadow yet.
        assignment(&mut state, 1, None, &[], vec![takeover(1, 5, &[1, 2])]);
        assert_eq!(choose_successor(&state, 5, &|_| true), Some(1));
        assert_eq!(choose_successor(&state, 5, &|id| id > 1), Some(2));
    }

    #[test]
    fn only_an_active_node_at_the_right_site_mends() {
        let mut state = cluster(5);
        for (id, site) in [(1, "north"), (2, "north"), (3, "south"), (4, "north"), (5, "south")] {
            label(&mut state, id, site);
        }
        super::super::test_cluster::drain(&mut state, 5, Draining);
        for (placement, shadow, expected) in
            [("other_site", 2, &[3][..]), ("other_site", 3, &[]), ("same_site", 3, &[2, 4]), ("any", 2, &[])]
        {
            set(&mut state, "shadow_placement", placement);
            assignment(&mut state, 1, Some(shadow), &[], vec![]);
            let mending: Vec<u64> = (1..=5).filter(|other| mends_placement(&state, 1, *other)).collect();
            assert_eq!(mending, expected, "{placement}, copies on node {shadow}");
        }
    }
}
