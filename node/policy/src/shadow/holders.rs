//! Which records the state lists, and which node delivers their messages. The state never decides what is deleted.

use std::collections::BTreeSet;

use crate::state::ClusterState;

/// The node that delivers the messages of `primary` in `epoch`, if the state lists `node_id` as having them: as their
/// primary, a shadow or former shadow, the successor, or another holder in a takeover. `None`: what the node has of
/// them is left over, and waits for receipts.
#[must_use]
pub fn deliverer_of(state: &ClusterState, node_id: u64, primary: u64, epoch: u64) -> Option<u64> {
    let assignment = state.shadow_assignment(primary);
    if epoch == state.epoch_of(primary) {
        return (node_id == primary || is_holder(state, node_id, primary)).then_some(primary);
    }
    let takeover = assignment?.takeovers.iter().find(|takeover| takeover.epoch == epoch)?;
    let is_expected = takeover.successor == node_id && !takeover.lacks_copies;
    (is_expected || takeover.other_holders.contains(&node_id)).then_some(takeover.successor)
}

/// Whether `node_id` is the shadow of `primary`, or a former shadow.
#[must_use]
pub fn is_holder(state: &ClusterState, node_id: u64, primary: u64) -> bool {
    state.shadow_assignment(primary).is_some_and(|found| found.holders().any(|holder| holder == node_id))
}

/// Whether an administrator can let `node_id` deliver its copies of one epoch of `primary` without a quorum: if so, the
/// `silent` node that would deliver them. A shadow that answers has newer copies than a former shadow.
#[must_use]
pub fn may_take_alone(
    state: &ClusterState,
    node_id: u64,
    (primary, epoch): (u64, u64),
    silent: &BTreeSet<u64>,
) -> Option<u64> {
    let deliverer = deliverer_of(state, node_id, primary, epoch).filter(|deliverer| silent.contains(deliverer))?;
    let shadow = state.shadow_assignment(deliverer).and_then(|assignment| assignment.shadow);
    shadow.is_none_or(|shadow| shadow == node_id || silent.contains(&shadow)).then_some(deliverer)
}

/// Names the members and their assignments. Two nodes with the same digest agree on who has and delivers what.
#[must_use]
pub fn assignment_digest(state: &ClusterState) -> u64 {
    let assignments = state.shadows.iter().flat_map(|(primary, found)| [*primary, found.revision]);
    let numbers = state.members.keys().copied().chain([0]).chain(assignments);
    xxhash_rust::xxh3::xxh3_64(&numbers.flat_map(u64::to_be_bytes).collect::<Vec<u8>>())
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{assignment, cluster, remove, takeover};
    use super::*;
    use crate::state::Takeover;

    #[test]
    fn the_state_lists_who_has_what_for_whom() {
        let mut state = cluster(6);
        assert_eq!([1, 2].map(|id| deliverer_of(&state, id, 1, 1)), [Some(1), None]);
        assignment(&mut state, 1, Some(2), &[3], vec![takeover(1, 4, &[1, 5])]);
        // Epoch, its deliverer, and the nodes that are listed. The present epoch is 2.
        for (epoch, deliverer, expected) in [(1, 4, &[1, 4, 5][..]), (2, 1, &[1, 2, 3]), (3, 1, &[])] {
            let listed: Vec<u64> =
                (1..=6).filter(|id| deliverer_of(&state, *id, 1, epoch) == Some(deliverer)).collect();
            assert_eq!(listed, expected, "epoch {epoch}");
        }
        let without = Takeover { lacks_copies: true, ..takeover(1, 4, &[1]) };
        assignment(&mut state, 1, None, &[], vec![without]);
        assert_eq!([1, 4].map(|id| deliverer_of(&state, id, 1, 1)), [Some(4), None], "what node 4 has is outdated");
    }

    #[test]
    fn the_digest_follows_members_and_assignments() {
        let mut state = cluster(4);
        let first = assignment_digest(&state);
        assignment(&mut state, 1, Some(2), &[], vec![]);
        let second = assignment_digest(&state);
        remove(&mut state, 4);
        assert!(first != second && second != assignment_digest(&state));
    }

    #[test]
    fn one_survivor_takes_the_copies_of_a_silent_node() {
        let mut state = cluster(5);
        assignment(&mut state, 1, Some(2), &[3], vec![takeover(1, 4, &[1, 5])]);
        // The survivor, the epoch of node 1, the silent nodes, and the node in whose place the survivor delivers.
        for (survivor, epoch, silent, expected) in [
            (2, 2, &[1][..], Some(1)),
            (2, 2, &[3, 4, 5], None),
            (3, 2, &[1], None),
            (3, 2, &[1, 2], Some(1)),
            (5, 2, &[1, 2, 3], None),
            (5, 1, &[1], None),
            (5, 1, &[4], Some(4)),
        ] {
            let taken = may_take_alone(&state, survivor, (1, epoch), &silent.iter().copied().collect());
            assert_eq!(taken, expected, "node {survivor}, epoch {epoch}, without {silent:?}");
        }
    }
}
