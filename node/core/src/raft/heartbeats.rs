//! Sends the leader's heartbeats, as often as the most impatient member needs them. openraft's own timer is not used,
//! because its interval is fixed, and is also the deadline of replication.
//!
//! Frequent checks can run when a heartbeat has woken the process anyway.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::{RaftMetrics, ServerState};
use posthouse_runtime::tick::tick_or_change;
use tokio::sync::watch;
use tokio::time::Instant;

use super::handle::RaftHandle;
use super::types::RaftNode;

/// Sends heartbeats whenever this member leads, until Raft stops.
pub(super) async fn send(handle: RaftHandle) {
    let raft = &handle.inner.raft;
    let mut roles = raft.server_metrics();
    let mut needs = handle.inner.peers.needed_heartbeats();
    while roles.wait_for(|metrics| metrics.state == ServerState::Leader).await.is_ok() {
        handle.postpone_election();
        // The followers of a removed leader must find out, too.
        let is_silent = handle.inner.is_silent.load(Ordering::Relaxed) || handle.is_removed();
        if !is_silent {
            let _ = raft.trigger().heartbeat().await;
        }
        // Waits for openraft, so that no requests pile up behind a disk that hangs.
        if raft.with_raft_state(|_| ()).await.is_err() {
            return;
        }

        let mut interval = handle.inner.times.heartbeat;
        for (id, needed) in needs.borrow_and_update().iter() {
            if *needed < interval && handle.node(*id).is_some() {
                interval = *needed;
            }
        }
        tick_or_change(interval, &mut needs).await;
    }
}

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
    /// Paces a check that runs with pauses between these bounds. If they include the heartbeat's interval, the check
    /// needs no wake-up of its own.
    #[must_use]
    pub fn heartbeats(&self, pause_min: Duration, pause_max: Duration) -> Heartbeats {
        Heartbeats { metrics: self.inner.raft.metrics(), pause_min, pause_max }
    }
}
