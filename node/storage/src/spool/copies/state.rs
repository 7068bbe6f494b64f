//! What the spool keeps in memory about copies: this node's epoch, the frames on their way to another node, and the
//! callers and messages that wait for those frames.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::frame::FrameBuilder;
use super::frame_queue::{FrameQueue, Released, RequiredCopy, Settled, Ticket};
use crate::spool::arrivals::Arrivals;
use crate::spool::write::change::PendingAnswer;
use crate::spool::{Arrival, CopyMark, MessageId, MessageRecord};

pub(in crate::spool) struct CopyState {
    /// What the node with the copies still has to store.
    pub(in crate::spool) frames: FrameQueue,
    /// This node's epoch. Messages of earlier ones were taken over.
    epoch: AtomicU64,
    /// Whether another node ever had copies of this spool's messages.
    pub(super) had_copies: AtomicBool,
    /// Messages with this id or a smaller one are older than the connection to the shadow, so a third node may have a
    /// record of them.
    pub(in crate::spool) link_began: AtomicU64,
    /// Whether the shadow has got all messages since the connection began, and since this node last took any over.
    is_reconciled: AtomicBool,
    /// The digest of the assignments under which this node last asked or answered other members. Receipts from other
    /// assignments are refused.
    pub(super) assignments: AtomicU64,
    /// The same, once no deletion on an older receipt is still being written.
    pub(super) fenced: AtomicU64,
    /// Messages of other nodes of which some chunks have arrived, and not their records.
    arriving: Mutex<HashSet<MessageId>>,
    /// Ends that were sent to another node, and not confirmed when the connection closed. The next batch notes them.
    lost_ends: Mutex<Vec<MessageId>>,
    /// Messages that all recipients have, though a failed disk could not record it: no other node must deliver them.
    unrecorded: Mutex<HashSet<MessageId>>,
    /// Gets the messages that have waited for their copies.
    arrivals: Arc<Arrivals>,
}

impl CopyState {
    pub(in crate::spool) fn new(epoch: u64, had_copies: bool, arrivals: Arc<Arrivals>) -> Self {
        Self {
            frames: FrameQueue::default(),
            epoch: AtomicU64::new(epoch),
            had_copies: AtomicBool::new(had_copies),
            link_began: AtomicU64::new(0),
            is_reconciled: AtomicBool::new(false),
            assignments: AtomicU64::new(0),
            fenced: AtomicU64::new(0),
            arriving: Mutex::default(),
            lost_ends: Mutex::default(),
            unrecorded: Mutex::default(),
            arrivals,
        }
    }

    pub(in crate::spool) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// Whether an administrator may change this message here: no other node has taken it over.
    pub(in crate::spool) fn is_own(&self, record: &MessageRecord) -> bool {
        record.epoch >= self.epoch()
    }

    pub(in crate::spool) fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::SeqCst);
    }

    pub(in crate::spool) fn had_copies(&self) -> bool {
        self.had_copies.load(Ordering::SeqCst)
    }

    pub(in crate::spool) fn is_older_than_link(&self, id: MessageId) -> bool {
        id.0 <= self.link_began.load(Ordering::Relaxed)
    }

    pub(in crate::spool) fn is_reconciled(&self) -> bool {
        self.is_reconciled.load(Ordering::SeqCst)
    }

    pub(in crate::spool) fn set_reconciled(&self, is_reconciled: bool) {
        self.is_reconciled.store(is_reconciled, Ordering::SeqCst);
    }

    /// The disk has failed, and cannot record that these messages are delivered.
    pub(in crate::spool) fn note_unrecorded(&self, ids: impl IntoIterator<Item = MessageId>) {
        self.unrecorded.lock().unwrap_or_else(PoisonError::into_inner).extend(ids);
    }

    pub(in crate::spool) fn is_delivered_unrecorded(&self, id: MessageId) -> bool {
        self.unrecorded.lock().unwrap_or_else(PoisonError::into_inner).contains(&id)
    }

    /// A chunk of another node's message arrives before its record, and must not be taken for an orphan.
    pub(in crate::spool) fn note_arriving(&self, id: MessageId) {
        self.arriving.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
    }

    pub(in crate::spool) fn forget_arriving(&self, id: MessageId) {
        self.arriving.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
    }

    pub(in crate::spool) fn is_arriving(&self, id: MessageId) -> bool {
        self.arriving.lock().unwrap_or_else(PoisonError::into_inner).contains(&id)
    }

    pub(in crate::spool) fn send_frame(&self, frame: FrameBuilder) -> Option<Ticket> {
        let (ticket, ends) = self.frames.push(frame);
        self.keep_ends(ends);
        ticket
    }

    pub(super) fn release_closed(&self, Released { settled, ends }: Released) {
        self.keep_ends(ends);
        self.release_settled(settled);
    }

    /// The next write notes these finished messages: the other node may still have them.
    fn keep_ends(&self, ends: Vec<MessageId>) {
        if !ends.is_empty() {
            self.lost_ends.lock().unwrap_or_else(PoisonError::into_inner).extend(ends);
        }
    }

    /// Takes the ends that the next batch notes.
    pub(in crate::spool) fn take_lost_ends(&self) -> Vec<MessageId> {
        std::mem::take(&mut *self.lost_ends.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(in crate::spool) fn sent_again(&self, ids: &[MessageId], ticket: Ticket) {
        if !ids.is_empty() {
            self.accept(self.frames.sent_again(ids, ticket));
        }
    }

    /// Answers callers and announces messages once the frames of `ticket` are stored elsewhere; at once without a
    /// ticket.
    pub(in crate::spool) fn settle(&self, ticket: Option<Ticket>, settled: Settled) {
        self.release_settled(self.frames.settle(ticket, settled));
    }

    pub(in crate::spool) fn require(&self, required: Vec<RequiredCopy>) {
        let confirmed = self.frames.require(required);
        self.accept(confirmed);
    }

    pub(super) fn release_settled(&self, all: impl IntoIterator<Item = Settled>) {
        for Settled { answers, arrivals, patient } in all {
            let has_arrivals = !arrivals.is_empty();
            self.arrivals.add_copied(arrivals);
            answers.into_iter().chain(patient).for_each(PendingAnswer::succeed);
            if has_arrivals {
                self.arrivals.arrived.notify_one();
            }
        }
    }

    pub(super) fn accept(&self, required: Vec<RequiredCopy>) {
        debug_assert!(required.iter().all(|one| one.ticket.is_some()), "with `require` the shadow has the message");
        self.frames.count_copied(required.len());
        let (mut answers, mut arrivals) = (Vec::new(), Vec::new());
        for one in required {
            arrivals.push(Arrival { copy: CopyMark::POSSIBLE, ..one.arrival });
            answers.push(PendingAnswer::Done(one.done));
        }
        self.release_settled([Settled { answers, arrivals, ..Settled::default() }]);
    }
}
