//! Messages that are not tried because this node has no delivery lease. Their last replies are not why they wait.

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::client::Cause;
use posthouse_storage::spool::{CopyMark, MessageId};

use crate::queue::handle::QueueHandle;
use crate::queue::index::Obstacle;

/// Up to this number the messages are counted. Beyond it the whole queue counts, so that the index is not locked long.
const COUNTED_MAX: usize = 20_000;

impl QueueHandle {
    /// How many messages wait for the delivery lease.
    #[must_use]
    pub fn count_awaiting_lease(&self) -> u64 {
        let has_lease = &self.shared().deps.has_lease;
        if has_lease(CopyMark::POSSIBLE) {
            return 0;
        }
        let index = self.index();
        if index.len() > COUNTED_MAX {
            return index.len() as u64;
        }
        index.copy_marks().filter(|copy| !has_lease(*copy)).count() as u64
    }

    /// Whether a message waits for the delivery lease.
    #[must_use]
    pub fn awaits_lease(&self, id: MessageId) -> bool {
        let copy = self.index().copy_mark(id);
        copy.is_some_and(|copy| !(self.shared().deps.has_lease)(copy))
    }

    /// How many of these messages a next hop is getting right now.
    #[must_use]
    pub fn count_under_way(&self, ids: &[MessageId]) -> u64 {
        let index = self.index();
        ids.iter().filter(|id| index.is_active(**id)).count() as u64
    }

    /// Why a message is not tried, if the reason is not in its record.
    pub(super) fn obstacle(&self, id: MessageId, awaits_lease: bool) -> Option<Obstacle> {
        if awaits_lease {
            return Some(Obstacle { reason: Cause::AwaitsQuorum.to_string(), next_ms: None });
        }
        self.index().obstacle(id, now_ms())
    }
}
