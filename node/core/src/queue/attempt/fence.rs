//! The end of mail data: once it is sent, the next hop may have the message. A node that gives its messages to another
//! one sends none any more, and waits for the replies to those that it has sent: what they are about may be delivered
//! twice.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_storage::spool::{CopyMark, MessageId};

use super::siblings::Siblings;
use crate::queue::DeliveryLease;

/// All final steps of this node.
#[derive(Debug, Default)]
pub(in crate::queue) struct FinalSteps {
    /// Messages whose end of mail data was sent, and whose result is not recorded.
    running: AtomicUsize,
    /// Whether `given_up` has any: read for each message, without the lock.
    has_given_up: AtomicBool,
    /// Messages that another node has taken over while an attempt was running here.
    given_up: Mutex<HashSet<MessageId>>,
}

impl FinalSteps {
    fn lock(&self) -> MutexGuard<'_, HashSet<MessageId>> {
        self.given_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a next hop may have a message that this node does not know as delivered.
    pub(in crate::queue) fn are_running(&self) -> bool {
        self.running.load(Ordering::SeqCst) > 0
    }

    /// Another node has taken these messages over: their attempts must not end.
    pub(in crate::queue) fn give_up(&self, ids: impl IntoIterator<Item = MessageId>) {
        let mut given_up = self.lock();
        given_up.extend(ids);
        self.has_given_up.store(!given_up.is_empty(), Ordering::SeqCst);
    }

    /// The attempt of a message has ended. The message may come back to this node later.
    pub(in crate::queue) fn attempt_ended(&self, id: MessageId) {
        if self.has_given_up.load(Ordering::SeqCst) {
            let mut given_up = self.lock();
            given_up.remove(&id);
            self.has_given_up.store(!given_up.is_empty(), Ordering::SeqCst);
        }
    }

    fn has_given_up(&self, id: MessageId) -> bool {
        self.has_given_up.load(Ordering::SeqCst) && self.lock().contains(&id)
    }
}

/// The final step of one attempt. It counts as running from [`FinalStep::begin`] until it is dropped, after its result
/// was recorded.
pub(in crate::queue) struct FinalStep {
    all: Arc<FinalSteps>,
    id: MessageId,
    copy: CopyMark,
    has_lease: DeliveryLease,
    siblings: Option<Arc<Siblings>>,
    has_begun: bool,
}

impl FinalStep {
    pub(in crate::queue) fn new(
        all: &Arc<FinalSteps>,
        id: MessageId,
        copy: CopyMark,
        has_lease: &DeliveryLease,
    ) -> Self {
        Self { all: Arc::clone(all), id, copy, has_lease: Arc::clone(has_lease), siblings: None, has_begun: false }
    }

    /// For a message with several attempts, because [`FinalSteps`] forgets a takeover when the first of them ends.
    pub(super) fn among(mut self, siblings: Option<Arc<Siblings>>) -> Self {
        self.siblings = siblings;
        self
    }

    /// Whether the end of mail data may be sent. Not if another node may deliver the message by now.
    pub(in crate::queue) fn begin(&mut self) -> bool {
        // Counted before the look at the lease: a node that ends its lease then sees this step, or this step sees the
        // end.
        if !std::mem::replace(&mut self.has_begun, true) {
            self.all.running.fetch_add(1, Ordering::SeqCst);
        }
        let may_end = !self.all.has_given_up(self.id) && (self.copy == CopyMark::NEVER || (self.has_lease)(self.copy));
        let may_end = may_end && !self.siblings.as_deref().is_some_and(Siblings::is_given_up);
        if !may_end {
            self.end();
        }
        may_end
    }

    fn end(&mut self) {
        if std::mem::take(&mut self.has_begun) {
            let running = self.all.running.fetch_sub(1, Ordering::SeqCst);
            debug_assert!(running > 0, "each end of mail data is counted until its result is recorded");
        }
    }
}

impl Drop for FinalStep {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_was_given_up_does_not_end() {
        let all = Arc::new(FinalSteps::default());
        let lease = Arc::new(AtomicBool::new(true));
        let has_lease: DeliveryLease = {
            let lease = Arc::clone(&lease);
            Arc::new(move |_| lease.load(Ordering::SeqCst))
        };
        let step = |id, copy| FinalStep::new(&all, MessageId(id), copy, &has_lease);
        let mut first = step(1, CopyMark::POSSIBLE);
        assert!(first.begin() && first.begin() && all.are_running());
        drop(first);
        assert!(!all.are_running(), "its result is recorded");
        lease.store(false, Ordering::SeqCst);
        assert!(!step(1, CopyMark::POSSIBLE).begin() && step(2, CopyMark::NEVER).begin());
        all.give_up([MessageId(2)]);
        let mut second = step(2, CopyMark::NEVER);
        assert!(!second.begin() && !all.are_running());
        all.attempt_ended(MessageId(2));
        assert!(second.begin(), "the message has come back");
    }
}
