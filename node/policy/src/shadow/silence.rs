//! The leader's watch over nodes that do not answer. It fences such a node early, so that the successor's wait for the
//! end of the lease overlaps with the wait for the node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::choice::choose_successor;
use super::lease::TAKEOVER_WAIT;
use crate::state::{Change, ClusterState, TakeoverReason};

/// A longer time between two calls means that this process was paused, and could not receive any answer.
const PAUSE_MS: u64 = 1_500;
/// The longest time from the last message of a leader until its successor is confirmed, in an ordinary failover.
const ELECTION_MS: u64 = 5_000;
/// So much of a former leader's silence counts. It is fenced at once, and has most of the successor's wait to answer.
const HEAD_START_MS: u64 = 1_500;
/// A node that answered so recently can take over messages. Heartbeats come several times a second.
const RECENT_MS: u64 = 1_500;
/// The usual time between two calls.
const CALL_MS: u64 = 250;
/// The shortest silence that leads to a fence.
const FENCE_SILENCE_MIN: Duration = Duration::from_millis(750);

/// The leader's watch over silent primaries.
#[derive(Debug)]
pub struct SilenceWatch {
    /// Silence counts from here: the election, or the end of the last pause.
    since_ms: u64,
    called_ms: u64,
    /// The leader before the election, whose silence counts from its last message.
    former_leader: Option<(u64, u64)>,
    /// When the fence of a node was last lifted.
    lifted_ms: BTreeMap<u64, u64>,
}

impl SilenceWatch {
    /// Begins with the election of this leader. `former_leader` is the node that it followed, and the time of that
    /// node's last message.
    #[must_use]
    pub fn new(now_ms: u64, former_leader: Option<(u64, u64)>) -> Self {
        // After a longer time without a leader, all nodes may be returning, and each gets the whole wait.
        let former_leader = former_leader.filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) <= ELECTION_MS);
        let former_leader = former_leader.map(|(id, at_ms)| (id, at_ms.max(now_ms.saturating_sub(HEAD_START_MS))));
        Self { since_ms: now_ms, called_ms: now_ms, former_leader, lifted_ms: BTreeMap::new() }
    }

    /// The takeovers that are due. Call it several times a second and propose what it returns; it returns the same
    /// again until the state shows it. `answered_ms` is when each member last answered the leader, by the same clock;
    /// the leader itself must be in it, with `now_ms`.
    pub fn changes(&mut self, state: &ClusterState, answered_ms: &BTreeMap<u64, u64>, now_ms: u64) -> Vec<Change> {
        if now_ms.saturating_sub(self.called_ms) > PAUSE_MS {
            (self.since_ms, self.former_leader) = (now_ms, None);
        }
        self.called_ms = now_ms;
        let limit = Duration::from_secs(state.settings.shadow_takeover_secs);
        let is_silent = |id: &u64| state.members.contains_key(id) && self.silence(*id, answered_ms, now_ms) >= limit;
        let answers = |id: u64| answered_ms.get(&id).is_some_and(|at| now_ms.saturating_sub(*at) <= RECENT_MS);

        let mut primaries: BTreeSet<u64> = state.shadows.keys().copied().collect();
        primaries.extend(state.takeovers().map(|(_, takeover)| takeover.successor));
        let is_lost = |id: &u64| is_silent(id) && !is_empty(state, *id) || !state.members.contains_key(id);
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
        primaries.into_iter().filter(is_lost).filter_map(change).collect()
    }

    /// The fences to set and to lift. Call it after [`Self::changes`], with the same arguments. No timing here matters
    /// for safety: a takeover without a fence only waits longer.
    ///
    /// `confirmed_ago` is the time since a quorum answered. A silence below `patience` is normal with Raft's heartbeat.
    pub fn fences(
        &mut self,
        state: &ClusterState,
        answered_ms: &BTreeMap<u64, u64>,
        now_ms: u64,
        (confirmed_ago, patience): (Duration, Duration),
    ) -> Vec<Change> {
        let limit = Duration::from_secs(state.settings.shadow_takeover_secs);
        let silence_min = patience.max(FENCE_SILENCE_MIN);
        let fence_after = limit.saturating_sub(TAKEOVER_WAIT + Duration::from_millis(CALL_MS)).max(silence_min);
        let answered_ago = |id: u64| answered_ms.get(&id).map(|at| Duration::from_millis(now_ms.saturating_sub(*at)));
        let answers = |id: u64| answered_ago(id).is_some_and(|ago| ago <= Duration::from_millis(RECENT_MS));
        let mut changes = Vec::new();
        for primary in state.shadows.keys().copied().filter(|id| state.members.contains_key(id)) {
            let set = |is_fenced| Change::SetFence { primary, epoch: state.epoch_of(primary), is_fenced };
            let has_successor = choose_successor(state, primary, &answers).is_some() && !is_empty(state, primary);
            if state.is_fenced(primary) {
                if !has_successor || answered_ago(primary).is_some_and(|ago| ago < silence_min) {
                    self.lifted_ms.insert(primary, now_ms);
                    changes.push(set(false));
                }
                continue;
            }
            // A node with a slow disk is silent while it stores the end of its fence, and would be fenced for ever.
            let is_lifted = self
                .lifted_ms
                .get(&primary)
                .is_none_or(|lifted_ms| answered_ms.get(&primary).is_some_and(|at_ms| *at_ms >= lifted_ms + CALL_MS));
            // Without a quorum of other nodes, the fence would take effect when this node is back.
            let has_quorum = confirmed_ago < silence_min / 2;
            let is_due = (fence_after..limit).contains(&self.silence(primary, answered_ms, now_ms));
            if is_due && has_successor && is_lifted && has_quorum && state.supports(&set(true)) {
                changes.push(set(true));
            }
        }
        changes
    }

    fn silence(&self, id: u64, answered_ms: &BTreeMap<u64, u64>, now_ms: u64) -> Duration {
        let began_ms = self.former_leader.filter(|(leader, _)| *leader == id).map_or(self.since_ms, |(_, at_ms)| at_ms);
        Duration::from_millis(
            now_ms.saturating_sub(answered_ms.get(&id).map_or(began_ms, |at_ms| began_ms.max(*at_ms))),
        )
    }
}

/// A node that has handed over everything may be switched off.
fn is_empty(state: &ClusterState, id: u64) -> bool {
    let is_successor = state.takeovers().any(|(_, takeover)| takeover.successor == id);
    !is_successor && state.members.get(&id).is_some_and(|found| found.value.has_handed_over())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::TakeoverTimer;
    use super::super::test_cluster::{assignment, cluster, command, remove, set, takeover};
    use super::*;
    use crate::state::{ClusterFacts, apply};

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
        let mut watch = SilenceWatch::new(1_000, None);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 5_750), []);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 6_000), [(1, 2)]);
        set(&mut state, "shadow_takeover_secs", "10");
        let mut watch = SilenceWatch::new(1_000, None);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 10_750), []);
        assert_eq!(wait(&mut watch, &state, 1, 1_000, 11_000), [(1, 2)]);
        assert_eq!(wait(&mut watch, &state, 4, 11_000, 30_000), [], "no node has copies of node 4");
    }

    #[test]
    fn silence_counts_from_the_election_and_from_a_pause() {
        let mut state = cluster(3);
        assignment(&mut state, 1, Some(2), &[], vec![]);
        let mut watch = SilenceWatch::new(60_000, None);
        assert_eq!(taken(&mut watch, &state, &[0, 60_000, 60_000], 60_000), []);
        assert_eq!(taken(&mut watch, &state, &[60_000, 60_000, 60_000], 80_000), [], "the leader was paused");
        assert_eq!(wait(&mut watch, &state, 1, 80_000, 84_750), []);
        assert_eq!(wait(&mut watch, &state, 1, 80_000, 85_000), [(1, 2)]);
    }

    #[test]
    fn a_former_shadow_takes_over_if_the_shadow_is_lost_too() {
        let mut state = cluster(4);
        assignment(&mut state, 1, Some(2), &[3], vec![]);
        let mut watch = SilenceWatch::new(0, None);
        let mut at = |answered: [u64; 2], now_ms: u64| {
            watch.called_ms = now_ms;
            taken(&mut watch, &state, &[answered[0], answered[1], now_ms, now_ms], now_ms)
        };
        assert_eq!(at([1_000, 3_000], 6_000), [], "the shadow may only restart");
        assert_eq!(at([1_000, 3_000], 8_000), [(1, 3)]);
    }

    /// Raft's default timeouts, and a quorum that answers.
    const USUAL: (Duration, Duration) = (Duration::from_millis(75), Duration::from_millis(200));

    /// What happens to node 1, whose shadow is node 2, in the 20 seconds after the watch has begun. `answered` gives
    /// the last answer of a node at a time.
    fn events(
        mut state: ClusterState,
        mut watch: SilenceWatch,
        quorum: (Duration, Duration),
        answered: impl Fn(u64, u64) -> u64,
    ) -> Vec<(u64, &'static str)> {
        assignment(&mut state, 1, Some(2), &[], vec![]);
        let (mut timer, mut events) = (TakeoverTimer::new(), Vec::new());
        for now_ms in (watch.since_ms..20_000).step_by(250) {
            let answered_ms = (1..=3).map(|id| (id, answered(id, now_ms))).collect();
            let mut changes = watch.changes(&state, &answered_ms, now_ms);
            changes.extend(watch.fences(&state, &answered_ms, now_ms, quorum));
            for change in changes {
                events.push(match change {
                    Change::SetFence { is_fenced: true, .. } => (now_ms, "fenced"),
                    Change::SetFence { .. } => (now_ms, "lifted"),
                    _ => (now_ms, "taken over"),
                });
                apply(&mut state, &command(change), now_ms);
            }
            if !timer.due(&state, 2, now_ms).is_empty() {
                events.push((now_ms, "delivered"));
                break;
            }
        }
        events
    }

    fn first_is_lost(id: u64, now_ms: u64) -> u64 {
        if id == 1 { 0 } else { now_ms }
    }

    #[test]
    fn the_waits_for_silence_and_lease_overlap() {
        let lost = |state, quorum| events(state, SilenceWatch::new(0, None), quorum, first_is_lost);
        assert_eq!(lost(cluster(3), USUAL), [(750, "fenced"), (5_000, "taken over"), (5_000, "delivered")]);
        let with_secs = |secs| {
            let mut state = cluster(3);
            set(&mut state, "shadow_takeover_secs", secs);
            lost(state, USUAL)
        };
        assert_eq!(with_secs("10"), [(5_750, "fenced"), (10_000, "taken over"), (10_000, "delivered")]);
        assert_eq!(with_secs("3"), [(750, "fenced"), (3_000, "taken over"), (4_750, "delivered")]);
        let slow_heartbeats = (USUAL.0, Duration::from_secs(2));
        assert_eq!(lost(cluster(3), slow_heartbeats), [(2_000, "fenced"), (5_000, "taken over"), (6_000, "delivered")]);
    }

    #[test]
    fn no_fence_beside_older_nodes_or_without_a_quorum() {
        let mut older = cluster(3);
        older.facts = older.facts.map(|facts| Arc::new(ClusterFacts { level: 3, ..ClusterFacts::clone(&facts) }));
        for (state, quorum) in [(older, USUAL), (cluster(3), (Duration::from_millis(750), USUAL.1))] {
            let events = events(state, SilenceWatch::new(0, None), quorum, first_is_lost);
            assert_eq!(events, [(5_000, "taken over"), (9_000, "delivered")]);
        }
    }

    #[test]
    fn the_silence_of_a_leader_includes_the_election() {
        // The election, the former leader, and the first delivery.
        for (elected_ms, leader, expected_ms) in
            [(500, 1, 5_000), (500, 3, 5_500), (3_000, 1, 7_000), (5_500, 1, 10_500)]
        {
            let events = events(cluster(3), SilenceWatch::new(elected_ms, Some((leader, 0))), USUAL, first_is_lost);
            assert_eq!(events.last(), Some(&(expected_ms, "delivered")), "{events:?}");
        }
    }

    #[test]
    fn a_fence_is_lifted_when_no_takeover_follows() {
        let with = |answered: fn(u64, u64) -> u64| events(cluster(3), SilenceWatch::new(0, None), USUAL, answered);
        let restarts = with(|id, now_ms| if id == 1 && now_ms < 4_750 { 0 } else { now_ms });
        assert_eq!(restarts, [(750, "fenced"), (4_750, "lifted")]);
        let shadow_is_lost = with(|id, now_ms| [0, now_ms.min(1_000), now_ms][id as usize - 1]);
        assert_eq!(shadow_is_lost, [(750, "fenced"), (2_750, "lifted")]);
        // Each of the two changes keeps it silent for a second.
        let slow_disk = with(|id, now_ms| if id == 1 && now_ms < 3_000 { now_ms / 2_000 * 2_000 } else { now_ms });
        assert_eq!(slow_disk, [(750, "fenced"), (2_000, "lifted")]);
        let is_lost_later = with(|id, now_ms| {
            if id > 1 {
                now_ms
            } else if now_ms < 1_000 {
                0
            } else {
                now_ms.min(3_000)
            }
        });
        assert_eq!(is_lost_later.last(), Some(&(8_000, "delivered")), "{is_lost_later:?}");
    }

    #[test]
    fn removed_nodes_are_taken_over_at_once() {
        let mut state = cluster(4);
        assignment(&mut state, 1, Some(2), &[], vec![]);
        // Node 3 was taking over from node 4, and leaves before it has a shadow.
        assignment(&mut state, 4, None, &[], vec![takeover(1, 3, &[4])]);
        remove(&mut state, 1);
        remove(&mut state, 3);
        let mut watch = SilenceWatch::new(0, None);
        assert_eq!(taken(&mut watch, &state, &[0, 10, 0, 10], 10), [(1, 2), (3, 4)]);
    }
}
