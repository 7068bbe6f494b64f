//! Lets frequent checks run when Raft has woken the process anyway: openraft publishes its metrics at each tick of its
//! heartbeat timer, and after each message.

use std::time::Duration;

use openraft::RaftMetrics;
use tokio::sync::watch;
use tokio::time::Instant;

use super::handle::RaftHandle;
use super::types::RaftNode;

/// The moments at which a check runs. See [`RaftHandle::heartbeats`].
pub struct Heartbeats {
    metrics: watch::Receiver<RaftMetrics<u64, RaftNode>>,
    pause_min: Duration,
    pause_max: Duration,
}

impl Heartbeats {
    /// Returns when Raft is next active after the shortest pause, or after the longest pause: Raft may hang or have
    /// stopped.
    pub async fn next(&mut self) {
        let began = Instant::now();
        let is_active = async {
            while self.metrics.changed().await.is_ok() {
                if began.elapsed() >= self.pause_min {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            true = is_active => {}
            () = tokio::time::sleep(self.pause_max) => {}
        }
    }
}

impl RaftHandle {
    /// Paces a check that runs with pauses between these bounds. If they include one and a half heartbeats, the check
    /// needs no wake-up of its own.
    #[must_use]
    pub fn heartbeats(&self, pause_min: Duration, pause_max: Duration) -> Heartbeats {
        Heartbeats { metrics: self.inner.raft.metrics(), pause_min, pause_max }
    }
}
