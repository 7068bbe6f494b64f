//! Keeps the failed messages of this node within their age and size, and counts them.

use std::sync::Arc;
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{CopyMark, Evicted, FailedTotals, SpoolError};

use crate::queue::QueueHandle;
use crate::queue::shared::QueueShared;

const MESSAGES: &str = "posthouse_queue_kept_messages";
const BYTES: &str = "posthouse_queue_kept_bytes";
const EVICTED_TOTAL: &str = "posthouse_queue_kept_evicted_total";
const INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::queue) fn describe() {
    describe_gauge!(MESSAGES, "Messages that have failed, and are kept so that they can be sent again.");
    describe_gauge!(BYTES, "Bytes of the failed messages that are kept.");
    describe_counter!(EVICTED_TOTAL, "Failed messages that were deleted before their time, to make room.");
    gauge!(MESSAGES).set(0.0);
    gauge!(BYTES).set(0.0);
    counter!(EVICTED_TOTAL).absolute(0);
}

/// Runs until the queue's scope ends.
pub(in crate::queue) async fn run(shared: Arc<QueueShared>) {
    loop {
        tick(INTERVAL).await;
        if let Err(error) = delete_excess(&shared).await {
            tracing::debug!(%error, "failed messages were not deleted");
        }
        let totals = shared.spool.failed().totals();
        gauge!(MESSAGES).set(totals.messages as f64);
        gauge!(BYTES).set(totals.bytes as f64);
    }
}

async fn delete_excess(shared: &QueueShared) -> Result<(), SpoolError> {
    // Before deliveries begin, the settings may be outdated.
    while shared.may_deliver() {
        let (failed, now) = (shared.spool.failed(), now_ms());
        let settings = Arc::clone(&shared.deps.view.borrow().state.settings);
        let members = shared.deps.view.borrow().state.members.len() as u64;
        let age = settings.keep_failed_for();
        let old = if shared.schedule(now).is_clock_doubted { 0 } else { failed.delete_old(age, now).await? };
        let messages = if old > 0 { 0 } else { failed.make_room(settings.keep_failed_mib << 20, members, now).await? };
        if messages > 0 {
            tracing::warn!(messages, "failed messages were deleted to make room: see keep_failed_mib");
            counter!(EVICTED_TOTAL).increment(messages);
        } else if old == 0 {
            break;
        }
    }
    Ok(())
}

impl QueueHandle {
    /// The failed messages that this node keeps.
    #[must_use]
    pub fn kept(&self) -> FailedTotals {
        self.spool().failed().totals()
    }

    /// The failed messages that have lately had to make room.
    #[must_use]
    pub fn evicted(&self) -> Evicted {
        self.spool().failed().evicted()
    }

    /// Whether this node has messages that wait or are kept.
    #[must_use]
    pub fn has_messages(&self) -> bool {
        !self.is_empty() || self.kept().messages > 0
    }

    /// Whether failed messages may be sent again or purged. Not if another node may have taken them over.
    #[must_use]
    pub fn may_end_kept(&self) -> bool {
        (self.shared().deps.has_lease)(CopyMark::POSSIBLE)
    }
}
