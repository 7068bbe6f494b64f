//! Access to a running queue. Searches and administrators' changes have files of their own.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use posthouse_outbound::Outbound;
use posthouse_policy::route::QueueRule;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::{MessageId, MessageRecord, Spool};
use tokio::time::Instant;

use super::index::QueueIndex;
use super::shared::QueueShared;
use super::{MESSAGES, MessageState, OLDEST_AGE_SECONDS, OtherClocks};

/// Access to a running queue. Clones refer to the same queue.
#[derive(Clone)]
pub struct QueueHandle {
    pub(super) shared: Arc<QueueShared>,
}

/// Access to a queue that does not keep it running, for what the queue itself refers to.
#[derive(Clone)]
pub struct WeakQueueHandle(Weak<QueueShared>);

impl WeakQueueHandle {
    /// The queue; `None` once it has ended.
    #[must_use]
    pub fn upgrade(&self) -> Option<QueueHandle> {
        self.0.upgrade().map(QueueHandle::new)
    }
}

impl QueueHandle {
    /// Access that does not keep the queue running.
    #[must_use]
    pub fn downgrade(&self) -> WeakQueueHandle {
        WeakQueueHandle(Arc::downgrade(&self.shared))
    }

    pub(super) fn new(shared: Arc<QueueShared>) -> Self {
        Self { shared }
    }

    pub(super) fn shared(&self) -> &Arc<QueueShared> {
        &self.shared
    }

    pub(super) fn index(&self) -> MutexGuard<'_, QueueIndex> {
        self.shared.index()
    }

    pub(super) fn spool(&self) -> &Spool {
        &self.shared.spool
    }

    pub(super) fn node_name(&self) -> &str {
        &self.shared.deps.node.name
    }

    #[must_use]
    pub fn outbound(&self) -> &Outbound {
        &self.shared.deps.outbound
    }

    /// Messages that wait or are being delivered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index().len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[must_use]
    pub fn quarantined(&self) -> u64 {
        self.shared.spool.stats().quarantined
    }

    /// Messages that are held.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.index().count(MessageState::Held)
    }

    /// Whether a quota may hold more messages. Nothing ends a hold by itself, so held messages get only a tenth of the
    /// free disk; their copies take as much on another node.
    #[must_use]
    pub fn may_hold(&self) -> bool {
        let held_bytes = self.index().held_bytes();
        self.spool().has_room_for(held_bytes.saturating_mul(9))
    }

    pub fn publish_gauges(&self) {
        let index = self.index();
        for state in MessageState::ALL {
            metrics::gauge!(MESSAGES, "state" => state.as_str()).set(index.count(state) as f64);
        }
        let oldest = index.oldest().map_or(0, |id| now_ms().saturating_sub(id.made_at_ms()).max(0));
        metrics::gauge!(OLDEST_AGE_SECONDS).set(oldest as f64 / 1000.0);
    }

    /// Forgets messages that have gone into quarantine. A message with a running attempt stays until an attempt misses
    /// it in the spool: it may be mended at once, and must not get a second attempt beside the first.
    pub fn forget(&self, ids: impl IntoIterator<Item = MessageId>) {
        let mut index = self.index();
        for id in ids {
            if !index.is_active(id) {
                index.remove(id);
            }
        }
    }

    /// Whether a next hop may have a message whose delivery is not recorded yet.
    #[must_use]
    pub fn awaits_replies(&self) -> bool {
        self.shared.final_steps.are_running()
    }

    /// Takes messages out of the queue that another node has taken over, and returns them. From now on, no running
    /// attempt of theirs ends with the message delivered. Unless `at_once` is set, those with a running attempt stay
    /// while a reply of a next hop may still tell what it has.
    #[must_use]
    pub fn give_up(&self, ids: Vec<MessageId>, at_once: bool) -> Vec<MessageId> {
        let mut index = self.index();
        let (active, mut free): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| index.is_active(*id));
        self.shared.final_steps.give_up(active.iter().copied());
        active.iter().for_each(|id| index.siblings.give_up(*id));
        if at_once || !self.awaits_replies() {
            free.extend(active);
        }
        for id in &free {
            index.remove(*id);
        }
        free
    }

    /// No message expires while the clocks of the other members contradict this node's, and no message ages from a time
    /// that they have passed.
    pub fn set_other_clocks(&self, clocks: OtherClocks) {
        self.shared.spool.set_earliest_time(clocks.earliest_ms());
        *self.shared.other_clocks.lock().unwrap_or_else(PoisonError::into_inner) = clocks;
    }

    /// Starts deliveries. Call it when routes and rules are up to date.
    pub fn begin_attempts(&self) {
        self.shared.begun.store(true, Ordering::Relaxed);
        self.shared.wake.notify_one();
    }

    /// Starts no further attempt, and waits for running ones. Returns whether all ended before `deadline`.
    pub async fn stop_new_attempts(&self, deadline: Duration) -> bool {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.shared.idle.end();
        self.shared.workload.release_rewrites();
        let began = Instant::now();
        let ended = self.shared.workers.join(deadline).await;
        if !ended {
            tracing::warn!(waited = ?began.elapsed(), "deliveries did not end in time, they are retried after the start");
        }
        self.shared.deps.outbound.tokens.finish().await;
        ended
    }

    /// The queue rule that applies to a message.
    #[must_use]
    pub fn rule_about(&self, record: &MessageRecord) -> Option<Arc<QueueRule>> {
        self.index().rules().find_for(record).cloned()
    }

    /// The index has every message older than this one; it is filled in order after a start.
    pub(super) fn known_before(&self) -> MessageId {
        MessageId(self.shared.known_before.load(Ordering::Acquire))
    }
}
