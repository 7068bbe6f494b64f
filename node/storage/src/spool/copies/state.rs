//! What the spool keeps in memory about copies: this node's epoch, the frames on their way to another node, and the
//! callers and messages that wait for those frames.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::frame::FrameBuilder;
use super::frame_queue::{FrameQueue, Released, RequiredCopy, Settled, Ticket};
use crate::spool::arrivals::Arrivals;
use crate::spool::db::store::Store;
use crate::spool::write::change::PendingAnswer;
use crate::spool::{Arrival, CopyMark, MessageId, SpoolError};

pub(in crate::spool) struct CopyState {
    /// What the node with the copies still has to store.
    pub(in crate::spool) frames: FrameQueue,
    /// This node's epoch. Messages of earlier ones were taken over.
    epoch: AtomicU64,
    /// Whether another node ever had copies of this spool's messages.
    pub(super) had_copies: AtomicBool,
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
            arriving: Mutex::default(),
            lost_ends: Mutex::default(),
            unrecorded: Mutex::default(),
            arrivals,
        }
    }

    pub(in crate::spool) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    pub(in crate::spool) fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::SeqCst);
    }

    /// The disk has failed, and cannot record that these messages are delivered.
    pub(in crate::spool) fn note_unrecorded(&self, ids: impl IntoIterator<Item = MessageId>) {
        self.unrecorded.lock().unwrap_or_else(PoisonError::into_inner).extend(ids);
    }

    pub(in crate::spool) fn is_delivered_unrecorded(&self, id: MessageId) -> bool {
        self.unrecorded.lock().unwrap_or_else(PoisonError::into_inner).contains(&id)
    }

    /// A chunk of another node's message arrives before its record: `verify` must not delete it.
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
            self.arrivals.add(arrivals);
            answers.into_iter().chain(patient).for_each(PendingAnswer::succeed);
            if has_arrivals {
                self.arrivals.arrived.notify_one();
            }
        }
    }

    pub(super) fn accept(&self, required: Vec<RequiredCopy>) {
        self.frames.count_copied(required.len());
        let (mut answers, mut arrivals) = (Vec::new(), Vec::new());
        for one in required {
            arrivals.push(Arrival { copy: CopyMark::POSSIBLE, ..one.arrival });
            answers.push(PendingAnswer::Done(one.done));
        }
        self.release_settled([Settled { answers, arrivals, ..Settled::default() }]);
    }

    /// Whether another node may need the content of a message that is not queued here: there is a copy, or one is
    /// arriving.
    pub(in crate::spool) fn may_be_copied(&self, store: &Store, id: MessageId) -> Result<bool, SpoolError> {
        /// Longer than a message takes to arrive.
        const ARRIVAL_MAX_MS: i64 = 3_600_000;
        let is_young = posthouse_runtime::clock::now_ms().saturating_sub(id.made_at_ms()) < ARRIVAL_MAX_MS;
        Ok(!store.is_own_id(id) && is_young || self.is_arriving(id) || !store.copy_owners(id)?.is_empty())
    }
}
