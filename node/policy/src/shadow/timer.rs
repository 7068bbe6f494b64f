//! The wait of a successor.

use std::collections::BTreeMap;

use super::lease::TAKEOVER_WAIT;
use crate::state::{ClusterState, Takeover};

/// The successor's side: which takeovers may begin now.
#[derive(Clone, Debug, Default)]
pub struct TakeoverTimer {
    /// When this node first saw each revision from which a wait counts, or will count if a takeover follows.
    seen_at_ms: BTreeMap<u64, u64>,
}

impl TakeoverTimer {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The takeovers (primary, epoch that ended) whose wait is over, with each call until they are finished in the
    /// state. Until then, the lost node may still deliver these messages. Call it with each new state: a wait begins
    /// when its fence is seen.
    pub fn due(&mut self, state: &ClusterState, node_id: u64, now_ms: u64) -> Vec<(u64, u64)> {
        let own = || state.takeovers().filter(|(_, takeover)| takeover.successor == node_id);
        let fences = state.shadows.values().filter_map(|found| found.value.fenced_since);
        let revisions = fences.chain(own().map(|(_, takeover)| takeover.since));
        self.seen_at_ms = revisions.map(|since| (since, *self.seen_at_ms.get(&since).unwrap_or(&now_ms))).collect();
        let is_due = |takeover: &Takeover| {
            let waited_ms = u128::from(now_ms.saturating_sub(self.seen_at_ms[&takeover.since]));
            takeover.is_handed_over || waited_ms >= TAKEOVER_WAIT.as_millis()
        };
        own().filter(|(_, takeover)| is_due(takeover)).map(|(primary, takeover)| (primary, takeover.epoch)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{assignment, cluster, takeover};
    use super::*;

    #[test]
    fn a_successor_waits_once_for_each_nomination() {
        let mut state = cluster(3);
        let mut timer = TakeoverTimer::new();
        assert_eq!(timer.due(&state, 2, 0), []);
        assignment(&mut state, 1, None, &[], vec![takeover(1, 2, &[1])]);
        // Time, and the takeovers that may begin.
        for (now_ms, expected) in [(1_000, &[][..]), (4_999, &[]), (5_000, &[(1, 1)]), (9_000, &[(1, 1)])] {
            assert_eq!(timer.due(&state, 2, now_ms), expected, "after {now_ms} ms");
        }
        assert_eq!(timer.due(&state, 3, 9_000), [], "another node is the successor");
        // It lost the messages to node 3 and got them back, between two calls.
        let again = Takeover { since: 77, ..takeover(1, 2, &[1, 3]) };
        assignment(&mut state, 1, None, &[], vec![again.clone()]);
        assert_eq!(timer.due(&state, 2, 10_000), []);
        assert_eq!(timer.due(&state, 2, 14_000), [(1, 1)]);
        assignment(&mut state, 1, None, &[], vec![again, Takeover { is_handed_over: true, ..takeover(2, 2, &[1]) }]);
        assert_eq!(timer.due(&state, 2, 14_001), [(1, 1), (1, 2)], "no wait after a hand-over");
    }
}
