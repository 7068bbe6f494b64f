//! What a node decides about the copies of its own messages.

use std::time::Duration;

use super::choice::{choose_shadow, choose_successor, wants_copies};
use crate::state::{Change, ClusterState, Feature, MemberState, TakeoverReason};

/// A shadow that is silent for less is probably restarting. Its copies are still there.
const SHADOW_PATIENCE: Duration = Duration::from_secs(3);

/// What a primary knows about its shadow and its spool.
pub struct PrimaryFacts<'a> {
    /// The id of this node.
    pub id: u64,
    pub spool_id: &'a str,
    /// The disk takes no more writes, or hangs.
    pub spool_has_failed: bool,
    /// The spool is in the epoch that the state names, and has messages that should have a copy, whatever connectors
    /// want by now.
    pub has_copied_messages: bool,
    /// Since the last reply of the shadow, or since this process started; zero while it is connected.
    pub shadow_silent_for: Duration,
    /// The shadow has no room for copies.
    pub shadow_refuses: bool,
    /// The shadow has every message, and the id of every message that was delivered while an older copy may exist.
    pub is_complete: bool,
    /// The queue moves to another node, and messages of the present epoch are left. Either an administrator wants it,
    /// or the node has given up its delivery lease for a takeover: it must come to one, or the messages would wait for
    /// ever.
    pub hands_over: bool,
    /// Whether a node is connected and has room for copies.
    pub is_usable: &'a dyn Fn(u64) -> bool,
    /// Whether a node may replace a shadow that works. That copies the whole queue, so not soon after another change.
    pub may_replace: &'a dyn Fn(u64) -> bool,
}

/// Whether a node has lost its disk, and others have copies of what was on it. Until these are taken over, it takes
/// over nothing itself: it may have delivered the same messages before.
#[must_use]
pub fn has_lost_disk(state: &ClusterState, id: u64, spool_id: &str) -> bool {
    state.shadow_assignment(id).is_some_and(|assignment| {
        let is_other = !assignment.spool_id.is_empty() && assignment.spool_id != spool_id;
        is_other && assignment.holders().next().is_some()
    })
}

/// What the primary proposes next, if anything. Ask again when the state or a fact has changed.
///
/// Before it proposes a [`Change::StartTakeover`], the node gives up its delivery lease until its assignment has
/// changed: a proposal that seems to have failed may still take effect. It goes on copying, and proposes when the
/// deliveries that it had begun have ended and the shadow knows of them: the successor does not wait.
pub fn primary_change(state: &ClusterState, facts: &PrimaryFacts<'_>) -> Option<Change> {
    if !state.has(Feature::SecondCopies) || !state.members.contains_key(&facts.id) {
        return None;
    }
    let (primary, epoch, spool_id) = (facts.id, state.epoch_of(facts.id), facts.spool_id.to_owned());
    let assignment = state.shadow_assignment(primary);
    let shadow = assignment.and_then(|assignment| assignment.shadow);
    let has_copies = assignment.is_some_and(|assignment| assignment.holders().next().is_some());
    let has_former = assignment.is_some_and(|assignment| !assignment.former_shadows.is_empty());
    let has_lost_holder = assignment.is_some_and(|assignment| assignment.lost_holder.is_some());
    let is_shadow_gone = facts.shadow_silent_for >= SHADOW_PATIENCE;
    let set_shadow = |shadow| Change::SetShadow { primary, epoch, spool_id: spool_id.clone(), shadow };
    let start_takeover = |successor, reason| {
        let spool_id = if reason == TakeoverReason::NewSpool { spool_id.clone() } else { String::new() };
        Change::StartTakeover { primary, epoch, successor, reason, spool_id }
    };

    // The copies are all that is left, or all that can be delivered.
    let is_new_spool = has_lost_disk(state, primary, facts.spool_id);
    if facts.spool_has_failed && !has_copies && facts.has_copied_messages {
        // No node has copies, so any node may read this disk.
        return choose_shadow(state, primary, facts.is_usable)
            .map(|heir| start_takeover(heir, TakeoverReason::HandOver));
    }
    if is_new_spool || facts.spool_has_failed {
        let successor = choose_successor(state, primary, facts.is_usable)?;
        let reason = if is_new_spool { TakeoverReason::NewSpool } else { TakeoverReason::DiskFailed };
        let is_passed_over = shadow.is_some_and(|shadow| shadow != successor);
        return (!is_passed_over || is_shadow_gone).then(|| start_takeover(successor, reason));
    }
    if facts.is_complete
        && (has_former || has_lost_holder)
        && !is_shadow_gone
        && let Some(shadow) = shadow
    {
        return Some(Change::CompleteShadow { primary, epoch, spool_id, shadow });
    }
    // Two that are drained would send the messages to and fro.
    let is_active = |id: u64| state.members.get(&id).is_some_and(|found| found.value.state == MemberState::Active);
    let may_inherit = |id: u64| is_active(id) || is_active(primary);
    if facts.hands_over
        && let Some(heir) = choose_shadow(state, primary, &|id| may_inherit(id) && (facts.is_usable)(id))
    {
        return match shadow {
            None if !has_copies => Some(start_takeover(heir, TakeoverReason::HandOver)),
            Some(shadow) if may_inherit(shadow) && !is_shadow_gone && !facts.shadow_refuses => {
                // Before that, the successor would deliver again what the shadow does not know as delivered.
                facts.is_complete.then(|| start_takeover(shadow, TakeoverReason::HandOver))
            }
            _ => Some(set_shadow(Some(heir))),
        };
    }
    if !wants_copies(state) && !facts.has_copied_messages {
        return (has_copies || has_lost_holder).then(|| set_shadow(None));
    }
    if let Some(shadow) = shadow.filter(|_| !is_shadow_gone && !facts.shadow_refuses) {
        // Nodes may have joined, moved to another site or returned since it was chosen.
        let may_move = facts.is_complete && !has_former;
        let best = choose_shadow(state, primary, facts.is_usable).filter(|best| may_move && *best != shadow)?;
        // A drained node is about to be stopped or removed, so its copies move at once.
        let is_due = if is_active(shadow) { (facts.may_replace)(best) } else { is_active(best) };
        return is_due.then(|| set_shadow(Some(best)));
    }
    let next = choose_shadow(state, primary, &|id| Some(id) != shadow && (facts.is_usable)(id))?;
    Some(set_shadow(Some(next)))
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{assignment, cluster, drain, label, policy, propose, set, takeover};
    use super::*;
    use crate::connector::ShadowPolicy;
    use crate::state::Outcome;

    /// Everything is well, for node 1.
    fn well() -> PrimaryFacts<'static> {
        PrimaryFacts {
            id: 1,
            spool_id: "spool",
            spool_has_failed: false,
            has_copied_messages: false,
            shadow_silent_for: Duration::ZERO,
            shadow_refuses: false,
            is_complete: true,
            hands_over: false,
            is_usable: &|_| true,
            may_replace: &|_| true,
        }
    }

    /// The change in short, after the state has accepted it.
    fn proposed(state: &ClusterState, facts: &PrimaryFacts<'_>) -> String {
        let Some(change) = primary_change(state, facts) else { return "nothing".to_owned() };
        let words = match &change {
            Change::SetShadow { shadow: None, .. } => "no shadow".to_owned(),
            Change::SetShadow { shadow: Some(id), .. } => format!("shadow {id}"),
            Change::CompleteShadow { shadow, .. } => format!("{shadow} is complete"),
            Change::StartTakeover { successor, reason, .. } => format!("{successor}: {reason:?}"),
            other => panic!("{other:?}"),
        };
        let outcome = propose(&mut state.clone(), change);
        assert!(matches!(outcome, Outcome::Applied { changed: true, .. }), "{words}: {outcome:?}");
        words
    }

    #[test]
    fn a_primary_has_a_shadow_that_answers() {
        let silent = |secs| PrimaryFacts { shadow_silent_for: Duration::from_secs(secs), ..well() };
        let mut state = cluster(4);
        assert_eq!(proposed(&state, &well()), "shadow 2");
        assignment(&mut state, 1, Some(2), &[], vec![]);
        for (facts, expected) in [
            (well(), "nothing"),
            (silent(2), "nothing"),
            (silent(3), "shadow 3"),
            (PrimaryFacts { is_usable: &|id| id == 2, ..silent(3) }, "nothing"),
            (PrimaryFacts { shadow_refuses: true, ..well() }, "shadow 3"),
            (PrimaryFacts { id: 9, ..well() }, "nothing"),
        ] {
            assert_eq!(proposed(&state, &facts), expected);
        }
        drain(&mut state, 2, MemberState::Draining);
        assert_eq!(proposed(&state, &PrimaryFacts { may_replace: &|_| false, ..well() }), "shadow 3");
        let alone = PrimaryFacts { is_usable: &|id| id == 2, ..well() };
        assert_eq!(proposed(&state, &alone), "nothing", "a draining shadow is better than none");
        policy(&mut state, ShadowPolicy::Off);
        assert_eq!(proposed(&state, &well()), "no shadow");
        let waiting = PrimaryFacts { has_copied_messages: true, ..well() };
        assert_eq!(proposed(&state, &waiting), "shadow 3", "a message keeps the copies that it was accepted with");
        assignment(&mut state, 1, None, &[], vec![]);
        assert_eq!(proposed(&state, &well()), "nothing");
    }

    #[test]
    fn a_node_that_suits_better_becomes_the_shadow() {
        let mut state = cluster(4);
        // Node 2 joined after the first choice.
        assignment(&mut state, 1, Some(3), &[], vec![]);
        assert_eq!(proposed(&state, &well()), "shadow 2");
        for facts in [
            PrimaryFacts { may_replace: &|id| id != 2, ..well() },
            PrimaryFacts { is_usable: &|id| id != 2, ..well() },
            PrimaryFacts { is_complete: false, ..well() },
        ] {
            assert_eq!(proposed(&state, &facts), "nothing");
        }
        // Copies follow the sites and the setting.
        assignment(&mut state, 1, Some(2), &[], vec![]);
        assert_eq!(proposed(&state, &well()), "nothing");
        for (id, site) in [(1, "north"), (2, "north"), (3, "south"), (4, "north")] {
            label(&mut state, id, site);
        }
        assert_eq!(proposed(&state, &well()), "shadow 3");
        assignment(&mut state, 1, Some(3), &[], vec![]);
        set(&mut state, "shadow_placement", "same_site");
        assert_eq!(proposed(&state, &well()), "shadow 2");
    }

    #[test]
    fn former_shadows_are_needed_until_the_new_one_is_complete() {
        let mut state = cluster(4);
        assignment(&mut state, 1, Some(2), &[3], vec![]);
        assert_eq!(proposed(&state, &PrimaryFacts { is_complete: false, ..well() }), "nothing");
        assert_eq!(proposed(&state, &well()), "2 is complete");
        assignment(&mut state, 1, Some(2), &[], vec![]);
        assert_eq!(proposed(&state, &well()), "nothing");
    }

    #[test]
    fn lost_disks_are_taken_over_by_the_shadow() {
        let mut state = cluster(4);
        let new = || PrimaryFacts { spool_id: "new", ..well() };
        let failed = || PrimaryFacts { spool_has_failed: true, ..well() };
        let without_2 = |facts, secs| PrimaryFacts {
            is_usable: &|id| id != 2,
            shadow_silent_for: Duration::from_secs(secs),
            ..facts
        };
        assignment(&mut state, 1, None, &[], vec![]);
        assert_eq!(proposed(&state, &new()), "shadow 2", "there are no copies");
        assert_eq!(proposed(&state, &failed()), "nothing");
        assignment(&mut state, 1, Some(2), &[3], vec![]);
        assert_eq!(proposed(&state, &new()), "2: NewSpool");
        assert_eq!(proposed(&state, &failed()), "2: DiskFailed");
        assert_eq!(proposed(&state, &without_2(new(), 1)), "nothing", "the shadow may answer soon");
        assert_eq!(proposed(&state, &without_2(new(), 3)), "3: NewSpool");
        assert_eq!(proposed(&state, &PrimaryFacts { is_usable: &|id| id == 4, ..new() }), "nothing");
    }

    #[test]
    fn a_failed_disk_without_a_shadow_is_handed_over() {
        let failed = PrimaryFacts { spool_has_failed: true, has_copied_messages: true, ..well() };
        assert_eq!(proposed(&cluster(3), &failed), "2: HandOver");
    }

    #[test]
    fn a_queue_is_handed_to_an_active_node() {
        let mut state = cluster(4);
        let moving = || PrimaryFacts { hands_over: true, ..well() };
        drain(&mut state, 1, MemberState::Draining);
        policy(&mut state, ShadowPolicy::Off);
        assert_eq!(proposed(&state, &moving()), "2: HandOver", "also without copies");
        policy(&mut state, ShadowPolicy::Prefer);
        assignment(&mut state, 1, Some(3), &[], vec![]);
        assert_eq!(proposed(&state, &moving()), "3: HandOver");
        assert_eq!(proposed(&state, &PrimaryFacts { is_complete: false, ..moving() }), "nothing");
        drain(&mut state, 3, MemberState::Draining);
        assert_eq!(proposed(&state, &moving()), "shadow 2");
        drain(&mut state, 2, MemberState::Draining);
        drain(&mut state, 4, MemberState::Draining);
        assert_eq!(proposed(&state, &moving()), "nothing", "no active node is left");
        drain(&mut state, 1, MemberState::Active);
        assert_eq!(proposed(&state, &moving()), "3: HandOver", "it needs a new lease, and gets the messages back");
    }

    #[test]
    fn a_successor_without_copies_gives_its_takeovers_on() {
        let mut state = cluster(4);
        assignment(&mut state, 3, None, &[], vec![takeover(1, 1, &[3, 4])]);
        assert_eq!(proposed(&state, &PrimaryFacts { spool_has_failed: true, ..well() }), "3: DiskFailed");
    }
}
