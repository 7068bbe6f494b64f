//! The leader's watch over nodes that do not answer.

use std::collections::{BTreeMap, BTreeSet};

use super::choice::choose_successor;
use crate::state::{Change, ClusterState, TakeoverReason};

/// A longer time between two calls means that this process was paused, and could not receive any answer.
const PAUSE_MS: u64 = 1_500;
/// A node that answered so recently can take over messages. Heartbeats come several times a second.
const RECENT_MS: u64 = 1_500;

/// The leader's watch over silent primaries.
#[derive(Debug)]
pub struct SilenceWatch {
    /// Silence counts from here: the election, or the end of the last pause.
    since_ms: u64,
    called_ms: u64,
}

impl SilenceWatch {
    /// Begins with the election of this leader.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, called_ms: now_ms }
    }

    /// The takeovers that are due. Call it several times a second and propose what it returns; it returns the same
    /// again until the state shows it. `answered_ms` is when each member last answered the leader, by the same clock;
    /// the leader itself must be in it, with `now_ms`.
    pub fn changes(&mut self, state: &ClusterState, answered_ms: &BTreeMap<u64, u64>, now_ms: u64) -> Vec<Change> {
        if now_ms.saturating_sub(self.called_ms) > PAUSE_MS {
            self.since_ms = now_ms;
        }
        self.called_ms = now_ms;
        let limit_ms = state.settings.shadow_takeover_secs.saturating_mul(1_000);
        let answered = |id: &u64| answered_ms.get(id).copied();
        let is_silent = |id: &u64| {
            let since = answered(id).unwrap_or(0).max(self.since_ms);
            state.members.contains_key(id) && now_ms.saturating_sub(since) >= limit_ms
        };
        let answers = |id: u64| answered(&id).is_some_and(|at| now_ms.saturating_sub(at) <= RECENT_MS);

        let mut primaries: BTreeSet<u64> = state.shadows.keys().copied().collect();
        primaries.extend(state.takeovers().map(|(_, takeover)| takeover.successor));
        // A node that has handed over everything may be switched off.
        let is_empty = |id: &u64| {
            let is_successor = state.takeovers().any(|(_, takeover)| takeover.successor == *id);
            !is_successor && state.members.get(id).is_some_and(|found| found.value.has_handed_over())
        };
        let lost = primaries.into_iter().filter(|id| is_silent(id) && !is_empty(id) || !state.members.contains_key(id));
        let change = |primary: u64| {
            let successor = choose_successor(state, primary, &answers)?;
            // A former shadow would deliver again what was delivered since. So it is asked only if the shadow is silent
            // for as long as the primary must be.
            let shadow = state.shadow_assignment(primary).and_then(|assignment| assignment.shadow);
            if shadow.is_some_and(|shadow| shadow != successor && !is_silent(&shadow)) {
                return None;
            }
            let is_member = state.members.contains_key(&primary);
            Some(Change::StartTakeover {
                primary,
                epoch: state.epoch_of(primary),
                successor,
                reason: if is_member { TakeoverReason::Silent } else { TakeoverReason::Removed },
                spool_id: String::new(),
            })
        };
        lost.filter_map(change).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{assignment, cluster, remove, set, takeover};
    use super::*;

    /// Primaries and successors of the changes at `now_ms`. `answered_ms` is that of nodes 1, 2 and so on.
    fn taken(watch: &mut SilenceWatch, state: &ClusterState, answered_ms: &[u64], now_ms: u64) -> Vec<(u64, u64)> {
        let answered_ms = (1..).zip(answered_ms.iter().copied()).collect();
        let changes = watch.changes(state, &answered_ms, now_ms);
        let words = changes.iter().map(|change| match change {
            Change::StartTakeover { primary, successor, .. } => (*primary, *successor),
            other => panic!("{other:?}"),
        });
        words.collect()
    }

    /// Calls the watch four times a second while `silent` does not answer.
    fn wait(watch: &mut SilenceWatch, state: &ClusterState, silent: u64, from_ms: u64, to_ms: u64) -> Vec<(u64, u64)> {
        let mut last = Vec::new();
        for now_ms in (from_ms..=to_ms).step_by(250) {
            let answered: Vec<u64> = (1..=4).map(|id| if id == silent { from_ms } else { now_ms }).collect();
            last = taken(watch, state, &answered, now_ms);
        }
        last
    }

    #[test]
    fn a_silent_node_is_taken_over_after_the_set_time() {
        let mut state = cluster(4);
        assignment(&mut state, 1, Some(2), &[3], vec![]);
        let mut watch = SilenceWatch::new(1_000);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 5_750), []);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 6_000), [(1, 2)]);
        set(&mut state, "shadow_takeover_secs", "10");
        let mut watch = SilenceWatch::new(1_000);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 10_750), []);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 11_000), [(1, 2)]);
        assert_eq!(wait(&mut watch, &state, 4, 11_000, 30_000), [], "no node has copies of node 4");
    }

    #[test]
    fn silence_counts_from_the_election_and_from_a_pause() {
        let mut state = cluster(3);
        assignment(&mut state, 1, Some(2), &[], vec![]);
        let mut watch = SilenceWatch::new(60_000);
        assert_eq!(taken(&mut watch, &state, &[0, 60_000, 60_000], 60_000), []);
        assert_eq!(taken(&mut watch, &state, &[60_000, 60_000, 60_000], 80_000), [], "the leader was paused");
        assert_eq!(wait(&mut watch, &state, 1, 80_000, 84_750), []);
        assert_eq!(wait(&mut watch, &state, 1, 80_000, 85_000), [(1, 2)]);
    }

    #[test]
    fn a_former_shadow_takes_over_if_the_shadow_is_lost_too() {
        let mut state = cluster(4);
        assignment(&mut state, 1, Some(2), &[3], vec![]);
        let mut watch = SilenceWatch::new(0);
        let mut at = |answered: [u64; 2], now_ms: u64| {
            watch.called_ms = now_ms;
            taken(&mut watch, &state, &[answered[0], answered[1], now_ms, now_ms], now_ms)
        };
        assert_eq!(at([1_000, 3_000], 6_000), [], "the shadow may only restart");
        assert_eq!(at([1_000, 3_000], 8_000), [(1, 3)]);
    }

    #[test]
    fn removed_nodes_are_taken_over_at_once() {
        let mut state = cluster(4);
        assignment(&mut state, 1, Some(2), &[], vec![]);
        // Node 3 was taking over from node 4, and leaves before it has a shadow.
        assignment(&mut state, 4, None, &[], vec![takeover(1, 3, &[4])]);
        remove(&mut state, 1);
        remove(&mut state, 3);
        let mut watch = SilenceWatch::new(0);
        assert_eq!(taken(&mut watch, &state, &[0, 10, 0, 10], 10), [(1, 2), (3, 4)]);
    }
}
