//! The time from which the age of a message counts. By a clock that is days behind, a message would be days old as soon
//! as that clock is mended, or another node takes the message over. It would then expire, or be deleted.

use std::sync::atomic::{AtomicI64, Ordering};

use posthouse_runtime::clock::uptime_ms;

use super::Spool;

/// The earliest time that can be right, minus this machine's uptime, in milliseconds.
pub(super) struct ClusterClock(AtomicI64);

impl Default for ClusterClock {
    fn default() -> Self {
        Self(AtomicI64::new(i64::MIN))
    }
}

impl ClusterClock {
    /// `at_ms`, or the cluster's time if this machine's clock is behind that.
    pub(super) fn start_of_age(&self, at_ms: i64) -> i64 {
        let earliest_ms = self.0.load(Ordering::Relaxed).saturating_add_unsigned(uptime_ms());
        at_ms.max(earliest_ms)
    }
}

impl Spool {
    /// From now on, no message counts as received or as failed before the uptime plus this offset. `None`: the clocks of
    /// the other members are not known.
    pub fn set_earliest_time(&self, offset_ms: Option<i64>) {
        self.state.clock.0.store(offset_ms.unwrap_or(i64::MIN), Ordering::Relaxed);
    }
}
