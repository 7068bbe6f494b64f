//! The delivery lease of this node: until when it may finish deliveries of messages of which another node has copies.
//! It is an uptime, not a flag, so that a process that was paused notices its end by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use posthouse_policy::shadow::{DELIVERY_LEASE, has_delivery_lease};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::tick::{TICK, tick_or_change};
use tokio::time::Instant;

use super::Shared;

/// How often a node without a lease tries to get one.
const INTERVAL: Duration = Duration::from_millis(100);
/// After so long without a lease, an administrator may have let another node deliver this node's messages.
const ASKS_AFTER_MS: u64 = 10_000;
/// How long a node waits for the takeover of such messages. The node that has them proposes it within a second.
const TAKEOVER_WAIT_MAX: Duration = Duration::from_secs(30);
/// No other node can take over messages.
const ALWAYS: u64 = u64::MAX;

/// The end of the lease. Clones share it. A new one has ended.
#[derive(Clone, Debug, Default)]
pub struct Lease(Arc<AtomicU64>);

impl Lease {
    /// Whether deliveries may be finished.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self.0.load(Ordering::SeqCst) {
            ALWAYS => true,
            until_ms => uptime_ms() < until_ms,
        }
    }

    pub(super) fn set(&self, until_ms: u64) {
        self.0.store(until_ms, Ordering::SeqCst);
    }

    /// Keeps the end that the lease has, so that a fence which is lifted soon interrupts no delivery.
    fn run_out(&self) {
        let _ = self.0.compare_exchange(ALWAYS, 0, Ordering::SeqCst, Ordering::SeqCst);
    }
}

/// Renews the lease.
pub(super) async fn keep(shared: Arc<Shared>) {
    let mut views = shared.deps.raft.view();
    // When this node last had its lease, or last asked whether another node has its messages.
    let mut sure_ms: Option<u64> = None;
    loop {
        let now_ms = uptime_ms();
        let must_ask = sure_ms.is_none_or(|sure_ms| now_ms.saturating_sub(sure_ms) > ASKS_AFTER_MS);
        if shared.renew_lease(must_ask).await == Renewal::AwaitsHolders {
            shared.await_takeover_by_holder().await;
            sure_ms = Some(uptime_ms());
            continue;
        }
        if shared.deps.lease.is_valid() {
            sure_ms = Some(now_ms);
        }
        let period = if shared.deps.lease.is_valid() { TICK } else { INTERVAL };
        tick_or_change(period, &mut views).await;
    }
}

/// What has become of a renewal.
#[derive(PartialEq, Eq)]
enum Renewal {
    /// The lease is what the state allows.
    Done,
    /// The state allows a lease, and the nodes with the copies must be asked first.
    AwaitsHolders,
}

impl Shared {
    /// Returns at once unless another node has queued its copies of this node's messages.
    async fn await_takeover_by_holder(&self) {
        let began = Instant::now();
        while self.is_taken_by_holder().await && began.elapsed() < TAKEOVER_WAIT_MAX {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn renew_lease(&self, must_ask: bool) -> Renewal {
        let (lease, spool) = (&self.deps.lease, &self.deps.spool);
        // In this order: a pause between two lines makes the lease shorter, and the view is at least as new as its age.
        let now_ms = uptime_ms();
        let age = self.deps.raft.state_age().confirmed_ago;
        let (view, id) = (self.deps.raft.current_view(), self.node_id());
        self.end_alone_after_quorum(now_ms, age);
        let epoch = view.state.epoch_of(id);
        if epoch > spool.copies().epoch() {
            // Another node has the messages of the epochs before.
            lease.set(0);
            if spool.is_failing() {
                return Renewal::Done;
            }
            if let Err(error) = spool.copies().begin_epoch(epoch).await {
                tracing::error!(%error, "a takeover of this node's messages could not be stored");
                return Renewal::Done;
            }
            self.note_change();
            tracing::warn!(epoch, "another node has taken over this node's messages");
        }
        // The state may be older than the spool after a power cut.
        let epoch = epoch.max(spool.copies().epoch());
        let may_others_have_copies = spool.copies().had_copies()
            || view.state.shadow_assignment(id).is_some()
            || view.state.takeovers().any(|(_, takeover)| takeover.successor == id);
        let is_outdated = epoch > view.state.epoch_of(id) || self.deps.raft.calls().marks().has_gone_back();
        if self.is_resigned(&view.state) || !self.has_given_up(epoch) || is_outdated {
            lease.set(0);
            return Renewal::Done;
        }
        let status = self.deps.raft.status();
        let is_voter = status.voters.contains(&id);
        let is_alone = self.is_alone();
        if must_ask && may_others_have_copies && !is_alone && has_delivery_lease(age, is_voter, status.voters.len()) {
            lease.set(0);
            return Renewal::AwaitsHolders;
        }
        if !may_others_have_copies || is_alone || has_delivery_lease(Duration::MAX, is_voter, status.voters.len()) {
            lease.set(ALWAYS);
        } else if view.state.is_fenced(id) {
            lease.run_out();
        } else {
            let left = DELIVERY_LEASE.checked_sub(age).unwrap_or_default();
            lease.set(if left.is_zero() { 0 } else { now_ms + u64::try_from(left.as_millis()).unwrap_or(0) });
        }
        // This node may have given up its lease meanwhile.
        if self.is_resigned(&view.state) {
            lease.set(0);
        }
        Renewal::Done
    }
}

#[cfg(test)]
mod tests {
    use posthouse_policy::state::Change;

    use super::*;
    use crate::shadow::fixtures::cluster;

    #[test]
    fn a_lease_ends_by_itself() {
        let lease = Lease::default();
        assert!(!lease.is_valid(), "it begins without one");
        lease.set(uptime_ms() + 60_000);
        assert!(lease.is_valid());
        lease.set(uptime_ms());
        assert!(!lease.is_valid());
        lease.set(ALWAYS);
        assert!(lease.clone().is_valid());
        lease.run_out();
        assert!(!lease.is_valid(), "it had no end");
        lease.set(uptime_ms() + 60_000);
        lease.run_out();
        assert!(lease.is_valid());
    }

    #[tokio::test]
    async fn a_fenced_node_does_not_renew_its_lease() {
        let (mut log, [primary, shadow]) = cluster().await;
        let owner = log.set_shadow(&primary, &shadow);
        primary.shared.deps.raft.confirm_state();

        for is_fenced in [true, false] {
            log.change(Change::SetFence { primary: owner.node_id, epoch: owner.epoch, is_fenced });
            log.publish([&primary]);
            let before_ms = uptime_ms();
            primary.shared.renew_lease(false).await;

            let until_ms = primary.shared.deps.lease.0.load(Ordering::SeqCst);
            assert_eq!(until_ms > before_ms, !is_fenced, "fenced: {is_fenced}");
        }
    }

    #[tokio::test]
    async fn a_primary_without_a_quorum_gets_no_lease() {
        let (mut log, [primary, shadow]) = cluster().await;
        log.set_shadow(&primary, &shadow);
        log.publish([&primary]);

        primary.shared.renew_lease(false).await;
        assert!(!primary.shared.deps.lease.is_valid(), "the shadow may have taken over");
    }
}
