//! Metrics and log messages about the Raft group, and the tasks that watch openraft's own figures.

use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use openraft::{RaftMetrics, ServerState};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::tick::{TICK, ticks};
use tokio::sync::watch;

use super::handle::{QUORUM_RECENT, RaftHandle, RaftStatus};
use super::types::RaftNode;

/// 1 on the leader, else 0.
pub const IS_LEADER: &str = "posthouse_raft_is_leader";
/// 1 while this member is in contact with a leader that has its quorum, else 0.
pub const HAS_LEADER: &str = "posthouse_raft_has_leader";
pub const TERM: &str = "posthouse_raft_term";
pub const APPLIED_INDEX: &str = "posthouse_raft_applied_index";
/// Entries in the log here that are not applied yet.
pub const LAG_ENTRIES: &str = "posthouse_raft_lag_entries";
/// Members that vote.
const VOTERS: &str = "posthouse_raft_voters";
/// Voters that may still fail before the configuration cannot be changed, seen by the leader; NaN on the others.
const NODES_MAY_FAIL: &str = "posthouse_raft_nodes_may_fail";
/// Leader changes seen by this member.
pub const LEADER_CHANGES_TOTAL: &str = "posthouse_raft_leader_changes_total";
/// Proposals made through this member, by `result`.
pub const PROPOSALS_TOTAL: &str = "posthouse_raft_proposals_total";

/// Values of the label `result` of [`PROPOSALS_TOTAL`].
pub(crate) const PROPOSAL_RESULTS: [&str; 5] = ["applied", "refused", "no_leader", "unknown", "failed"];

fn describe() {
    describe_gauge!(IS_LEADER, "1 on the Raft leader.");
    describe_gauge!(HAS_LEADER, "1 while this member is in contact with a leader that has its quorum.");
    describe_gauge!(TERM, "The Raft term.");
    describe_gauge!(APPLIED_INDEX, "Index of the last log entry applied here.");
    describe_gauge!(LAG_ENTRIES, "Log entries that are here and not yet applied.");
    describe_gauge!(VOTERS, "Members that vote.");
    describe_gauge!(
        NODES_MAY_FAIL,
        "Voters that may still fail before the configuration cannot be changed, seen by the leader; NaN on the others."
    );
    describe_counter!(LEADER_CHANGES_TOTAL, "How often another member became Raft leader, seen from here.");
    describe_counter!(PROPOSALS_TOTAL, "Changes proposed through this member, by result.");
    counter!(LEADER_CHANGES_TOTAL).increment(0);
    for result in PROPOSAL_RESULTS {
        counter!(PROPOSALS_TOTAL, "result" => result).increment(0);
    }
}

/// Gauges are `f64`, which is exact up to 2^53.
fn as_gauge(value: u64) -> f64 {
    value as f64
}

/// The value of [`NODES_MAY_FAIL`].
fn nodes_may_fail(handle: &RaftHandle, status: &RaftStatus) -> f64 {
    if !status.is_leader() {
        return f64::NAN;
    }
    let contacts = handle.inner.peers.contacts();
    contacts.may_fail(&status.voters, status.node_id, uptime_ms(), QUORUM_RECENT) as f64
}

/// Reports changes of the leader.
pub(super) struct LeaderChanges {
    pub(super) metrics: watch::Receiver<RaftMetrics<u64, RaftNode>>,
    pub(super) known: Option<u64>,
}

impl LeaderChanges {
    /// Returns when the leader changes or is lost; `false` if the core has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    async fn next(&mut self) -> bool {
        while self.metrics.changed().await.is_ok() {
            let leader = self.metrics.borrow_and_update().current_leader;
            if leader != self.known {
                self.known = leader;
                return true;
            }
        }
        false
    }
}

/// Records how old openraft's metrics are, and when this member's quorum last answered while it leads.
pub(crate) async fn track_quorum_answers(handle: RaftHandle) {
    let mut metrics = handle.inner.raft.metrics();
    // A pause of the whole process is one tick, and so no hang.
    let mut ticks = ticks(TICK);
    let age = || handle.inner.metrics_age.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                handle.inner.peers.staleness().tick(uptime_ms());
                *age() += TICK;
                continue;
            }
            changed = metrics.changed() => if changed.is_err() {
                return;
            }
        }
        *age() = Duration::ZERO;
        let ago_ms = {
            let metrics = metrics.borrow_and_update();
            // Before that, a new leader does not know what earlier leaders have committed, such as a fence (Raft, §8).
            let has_own_entry = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
            metrics.millis_since_quorum_ack.filter(|_| metrics.state == ServerState::Leader && has_own_entry)
        };
        if let Some(ago_ms) = ago_ms {
            // A leader's own state is the newest one, so everything committed counts as applied.
            handle.inner.peers.staleness().on_leader_commit(0, ago_ms, u64::MAX, uptime_ms());
        }
    }
}

/// Updates the metrics and logs changes until the handle's scope ends.
pub(crate) async fn report(handle: RaftHandle) {
    describe();
    let mut last_leader = None;
    let mut had_leader = false;
    let mut failed = false;
    let mut ticks = ticks(TICK);
    let mut leader_changes = handle.leader_changes();
    loop {
        let status = handle.status();
        gauge!(IS_LEADER).set(f64::from(u8::from(status.is_leader())));
        gauge!(HAS_LEADER).set(f64::from(u8::from(status.has_quorum_recently)));
        gauge!(TERM).set(as_gauge(status.term));
        gauge!(APPLIED_INDEX).set(as_gauge(status.last_applied));
        gauge!(LAG_ENTRIES).set(as_gauge(status.last_log.saturating_sub(status.last_applied)));
        gauge!(VOTERS).set(status.voters.len() as f64);
        gauge!(NODES_MAY_FAIL).set(nodes_may_fail(&handle, &status));
        if let Some(leader) = status.leader
            && last_leader != Some(leader)
        {
            last_leader = Some(leader);
            counter!(LEADER_CHANGES_TOTAL).increment(1);
            let name = status.leader_name.as_deref().unwrap_or("?");
            tracing::info!(leader = name, term = status.term, "raft leader changed");
        }
        if status.has_quorum_recently != had_leader {
            had_leader = status.has_quorum_recently;
            if had_leader {
                tracing::info!(term = status.term, "in contact with a raft quorum; the configuration can be changed");
            } else {
                tracing::warn!(
                    term = status.term,
                    "no contact with a raft quorum; the configuration cannot be changed"
                );
            }
        }
        if let Some(reason) = status.failed
            && !failed
        {
            failed = true;
            tracing::error!(%reason, "raft has stopped; this node no longer takes part in the cluster");
        }
        // Leader changes are reported at once, everything else at the next tick.
        tokio::select! {
            _ = ticks.tick() => {}
            changed = leader_changes.next() => if !changed {
                // The core has stopped; the next tick reports it.
                ticks.tick().await;
            }
        }
    }
}
