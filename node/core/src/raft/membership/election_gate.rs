//! Decides when this member may call an election. openraft 0.9 has no Pre-Vote, so a member that missed its leader's
//! messages because it starts or was paused would depose a healthy leader. And a member whose shorter log was refused
//! would wait longer the next time, when an election is needed. Pure: time is an argument.

use std::time::Duration;

use tokio::time::Instant;

/// How long a member waits for its leader before it calls an election. A leader needs a few hundred milliseconds to
/// reach it again.
const LEADER_WAIT: Duration = Duration::from_secs(1);
/// A check that is this many intervals late means that the process was paused...
const LATE_INTERVALS: u32 = 5;
/// ...or lacks processor time. In the second case the whole group may be late and still needs a leader, so the wait
/// starts again no more often than this.
const LEADER_WAIT_INTERVAL: Duration = Duration::from_secs(5);

/// The state between two checks, which are at most two heartbeat `interval`s apart.
#[derive(Debug)]
pub(in crate::raft) struct ElectionGate {
    interval: Duration,
    checked_at: Instant,
    waiting_since: Instant,
}

impl ElectionGate {
    /// Starts when other members can reach this one.
    pub(in crate::raft) fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, checked_at: now, waiting_since: now }
    }

    /// Whether the member may call an election. `has_leader`: a leader was in contact within an election timeout.
    pub(in crate::raft) fn may_call_election(&mut self, has_leader: bool, now: Instant) -> bool {
        let was_paused = now.duration_since(self.checked_at) > self.interval * LATE_INTERVALS;
        self.checked_at = now;
        if was_paused && now.duration_since(self.waiting_since) > LEADER_WAIT_INTERVAL {
            self.waiting_since = now;
        }
        !has_leader && now.duration_since(self.waiting_since) >= LEADER_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(50);

    /// How long after `from` the member may call an election, with checks on time.
    fn waits(gate: &mut ElectionGate, from: Instant) -> Duration {
        let mut now = from;
        while !gate.may_call_election(false, now) {
            now += INTERVAL;
        }
        now.duration_since(from)
    }

    #[test]
    fn a_started_or_paused_member_waits_for_its_leader() {
        let start = Instant::now();
        let mut gate = ElectionGate::new(INTERVAL, start);
        assert_eq!(waits(&mut gate, start), LEADER_WAIT);
        let mut now = start + LEADER_WAIT;
        for _ in 0..200 {
            now += INTERVAL;
            assert!(!gate.may_call_election(true, now), "there is a leader");
        }
        assert_eq!(waits(&mut gate, now + INTERVAL), Duration::ZERO, "it is gone");
        let woken = now + Duration::from_secs(60);
        assert_eq!(waits(&mut gate, woken), LEADER_WAIT);
    }

    #[test]
    fn a_late_member_still_calls_elections() {
        let start = Instant::now();
        let mut gate = ElectionGate::new(INTERVAL, start);
        let looks = (1..100).map(|look| gate.may_call_election(false, start + INTERVAL * (LATE_INTERVALS + 1) * look));
        assert!(looks.filter(|may| *may).count() > 70);
    }
}
