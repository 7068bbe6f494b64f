//! What the rest of the node does with copies: sends this node's messages to another one, stores those of others, and
//! takes messages over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::small_in_simulation;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::frame::{Frame, FrameStream};
use super::frame_queue::{REQUIRED_COPY_WAIT_MAX, RequiredCopy};
use super::state::CopyState;
use super::{CopyEntry, CopyOwner};
use crate::spool::write::change::Change;
use crate::spool::{CopyMark, MessageId, MessageRecord, Spool, SpoolError};

/// Records read at once to find messages or copies.
const PAGE_ENTRIES: usize = small_in_simulation(1_000, 5);
/// Copies that are deleted at once.
const DISCARDED_AT_ONCE: usize = 500;

/// Second copies: of this node's messages on another node, and of other nodes' messages here. See [`Spool::copies`].
#[derive(Clone, Copy)]
pub struct Copies<'a> {
    pub(in crate::spool) spool: &'a Spool,
}

/// A connection to the node that gets the copies of this node's messages. Dropping it releases what waits for it.
pub struct CopyLink {
    copies: Arc<CopyState>,
    number: u64,
}

/// What became of a message on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageFate {
    /// Queued, or quarantined because it crashed workers.
    Here,
    /// Quarantined because its content or record is damaged.
    Damaged,
    /// Delivered, failed or deleted.
    Finished,
    /// It never was here, or the disk has lost it.
    Unknown,
}

/// A part of a message that another node takes over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyPart {
    Chunk {
        id: MessageId,
        chunk: u32,
        bytes: Vec<u8>,
    },
    /// Follows the chunks.
    Record(Vec<u8>),
}

impl CopyPart {
    /// The message whose last part this is.
    #[must_use]
    pub fn ended_message(&self) -> Option<MessageId> {
        match self {
            Self::Chunk { .. } => None,
            Self::Record(record) => MessageRecord::decode(record).ok().map(|record| record.id),
        }
    }
}

impl CopyLink {
    /// The next frame; `None` once the connection counts as closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&self) -> Option<Frame> {
        self.copies.frames.next(self.number).await
    }

    /// The other node has stored all frames up to `number`.
    pub fn confirm(&self, number: u64) {
        let (settled, required) = self.copies.frames.confirm(self.number, number);
        self.copies.release_settled(settled);
        self.copies.accept(required);
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.copies.frames.is_open(self.number)
    }
}

impl Drop for CopyLink {
    fn drop(&mut self) {
        self.copies.release_closed(self.copies.frames.end(self.number));
    }
}

impl Copies<'_> {
    /// Identifies this spool. It changes when messages may be missing: on a new disk, and after a repair.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn spool_id(self) -> Result<String, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.load_id()).await
    }

    /// This node's epoch, which new messages get.
    #[must_use]
    pub fn epoch(self) -> u64 {
        self.spool.state.copies.epoch()
    }

    /// Begins an epoch: another node has taken over the messages of those before. Durable when this returns. Waits for
    /// the disk.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn begin_epoch(self, epoch: u64) -> Result<(), SpoolError> {
        let (store, copies) = (Arc::clone(&self.spool.store), Arc::clone(&self.spool.state.copies));
        run_blocking(move || {
            store.save_epoch(epoch)?;
            // The other node of this connection may be the one that takes over.
            copies.release_closed(copies.frames.end_all());
            copies.set_epoch(epoch);
            Ok(())
        })
        .await
    }

    /// Whether another node ever had copies of these messages.
    #[must_use]
    pub fn had_copies(self) -> bool {
        self.spool.state.copies.had_copies.load(Ordering::SeqCst)
    }

    /// Whether another node may have a copy of a message, and may take it over.
    #[must_use]
    pub fn may_be_copied(self, copy: CopyMark) -> bool {
        copy.may_exist(self.spool.state.copies.frames.generation())
    }

    /// Whether the other node has stored everything that was sent.
    #[must_use]
    pub fn are_settled(self) -> bool {
        self.spool.state.copies.frames.is_settled()
    }

    /// Rises when the other node lacks something that it should have, although the connection goes on.
    #[must_use]
    pub fn gaps(self) -> u64 {
        self.spool.state.copies.frames.gaps()
    }

    /// Whether the other node stores copies more slowly than messages come.
    #[must_use]
    pub fn are_behind(self) -> bool {
        self.spool.state.copies.frames.is_behind()
    }

    /// Whether another node should have copies now. Only then messages with one copy are counted.
    pub fn set_wanted(self, is_wanted: bool) {
        self.spool.state.copies.frames.set_wanted(is_wanted);
    }

    /// From now on, the changes of messages that should have a copy are sent on the returned connection. `None` if
    /// another epoch has begun.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn open_link(self, epoch: u64) -> Result<Option<CopyLink>, SpoolError> {
        if !self.had_copies() {
            let store = Arc::clone(&self.spool.store);
            run_blocking(move || store.save_had_copies()).await?;
            self.spool.state.copies.had_copies.store(true, Ordering::SeqCst);
        }
        let (number, released) = self.spool.state.copies.frames.open();
        self.spool.state.copies.release_closed(released);
        let link = CopyLink { copies: Arc::clone(&self.spool.state.copies), number };
        // An epoch that begins after this closes the connection.
        Ok((self.epoch() == epoch).then_some(link))
    }

    /// Ends a connection whose node does not confirm in time, and refuses messages that must have two copies and did
    /// not get the second one. Call it several times a second. Without `has_shadow` they need not wait.
    pub async fn expire(self, now: Instant, has_shadow: bool) {
        let wait_max = if has_shadow { REQUIRED_COPY_WAIT_MAX } else { Duration::ZERO };
        let (released, late) = self.spool.state.copies.frames.expire(now, wait_max);
        self.spool.state.copies.release_closed(released);
        // Together, so that they share a sync: others wait for the next call.
        let withdraw = |RequiredCopy { done, arrival, .. }| async move {
            let removed = self.spool.change(|done| Change::Withdraw { id: arrival.id, done }).await;
            drop(done.send(removed.and(Err(SpoolError::NotCopied))));
        };
        join_all(late.into_iter().map(withdraw)).await;
    }

    /// Messages that must have two copies and were not sent over the present connection.
    #[must_use]
    pub fn unsent(self) -> Vec<MessageId> {
        self.spool.state.copies.frames.unsent()
    }

    /// Stores what another node sent. The returned channel has the result: with `Ok` it is durable.
    ///
    /// # Errors
    /// When the spool is closed.
    pub async fn store_frame(
        self,
        stream: &FrameStream,
        frame: Frame,
        notes_ends: bool,
    ) -> Result<oneshot::Receiver<Result<(), SpoolError>>, SpoolError> {
        let (done, answer) = oneshot::channel();
        let stream = stream.clone();
        self.spool.committer.send(Change::StoreFrame { stream, frame, notes_ends, done }).await?;
        Ok(answer)
    }

    /// A page of the copies of `owner`'s messages after `after`. The second value is where the next page starts; `None`
    /// after the last.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn list(
        self,
        owner: CopyOwner,
        after: MessageId,
        max: usize,
    ) -> Result<(Vec<CopyEntry>, Option<MessageId>), SpoolError> {
        let (store, copies) = (Arc::clone(&self.spool.store), Arc::clone(&self.spool.state.copies));
        run_blocking(move || store.list_copies(&copies, owner, after, max)).await
    }

    /// The queued messages after `after` and up to `until` of which another node should have a copy, at most `max`.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn list_own(self, after: MessageId, until: MessageId, max: usize) -> Result<Vec<CopyEntry>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.list_own(after, until, max)).await
    }

    /// What became of messages that another node has.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn fates(self, ids: Vec<MessageId>) -> Result<Vec<(MessageId, MessageFate)>, SpoolError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || {
            let fate = |id: MessageId| {
                Ok::<_, SpoolError>(if store.is_queued(id)? || store.held_in_quarantine(id)?.is_some() {
                    MessageFate::Here
                } else if store.is_quarantined(id)? {
                    MessageFate::Damaged
                } else if store.is_noted_finished(id)? || store.is_tracked_as_finished(id)? {
                    MessageFate::Finished
                } else {
                    MessageFate::Unknown
                })
            };
            ids.into_iter().map(|id| Ok((id, fate(id)?))).collect()
        })
        .await
    }

    /// Those of `ids` that are here, were finished here, or have a copy here that `is_kept`. Not damaged ones: the node
    /// that asks may have them whole.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn known(
        self,
        ids: Vec<MessageId>,
        is_kept: impl Fn(CopyOwner) -> bool + Send + 'static,
    ) -> Result<Vec<MessageId>, SpoolError> {
        let fates = self.fates(ids).await?;
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || {
            let mut known = Vec::new();
            for (id, fate) in fates {
                if matches!(fate, MessageFate::Here | MessageFate::Finished)
                    || store.copy_owners(id)?.into_iter().any(&is_kept)
                {
                    known.push(id);
                }
            }
            Ok(known)
        })
        .await
    }

    /// Whether there is room for other nodes' copies beside the space that own messages need.
    #[must_use]
    pub fn has_room(self) -> bool {
        self.spool.store.has_room_for(self.spool.store.plan.reserve())
    }

    /// Takes over all messages of `owner` of which this node has copies, as long as this node's own epoch lasts. `from`
    /// is the owner's name. Returns how many.
    ///
    /// # Errors
    /// When the disk fails, or another epoch has begun.
    pub async fn adopt(self, owner: CopyOwner, from: &str, epoch: u64) -> Result<u64, SpoolError> {
        let (mut adopted, mut after) = (0, MessageId(0));
        loop {
            let (page, next) = self.list(owner, after, PAGE_ENTRIES).await?;
            if !page.is_empty() {
                let (ids, from) = (page.iter().map(|entry| entry.id).collect(), from.to_owned());
                adopted += self.spool.change(|done| Change::Adopt { owner, ids, from, epoch, done }).await?;
            }
            match next {
                Some(next) => after = next,
                None => return Ok(adopted),
            }
        }
    }

    /// Notes that a successor asks for this node's messages of `epoch`, all of which have left the queue.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn note_offered(self, epoch: u64) -> Result<(), SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.save_offered(epoch)).await
    }

    /// Notes that the successor has all messages of `epoch`, which it has asked for.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn note_given(self, epoch: u64) -> Result<(), SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.save_given(epoch)).await
    }

    /// The epochs that [`Copies::note_offered`] noted last.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn offered(self) -> Result<Vec<u64>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.load_offered()).await
    }

    /// Queues messages of this machine that no other node has taken over, and deletes those that another member knows.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn reclaim(self, owner: CopyOwner, own: Vec<MessageId>, known: Vec<MessageId>) -> Result<(), SpoolError> {
        let from = if owner.is_brought() { "an earlier membership" } else { "this node's own disk" };
        let (from, epoch) = (from.to_owned(), self.epoch());
        self.spool.change(|done| Change::Adopt { owner, ids: own, from, epoch, done }).await?;
        let copies = known.into_iter().map(|id| (id, owner)).collect();
        self.spool.change(|done| Change::DiscardCopies { copies, done }).await
    }

    /// Stores a part of a message that this node takes over from the node named `from`, as long as its own epoch lasts.
    /// Returns whether that completed a message which was missing here.
    ///
    /// # Errors
    /// When the disk fails, or another epoch has begun.
    pub async fn adopt_part(self, part: CopyPart, from: &str, epoch: u64) -> Result<bool, SpoolError> {
        match part {
            CopyPart::Chunk { id, chunk, bytes } => {
                self.spool.state.copies.note_arriving(id);
                self.spool.change(|done| Change::Chunk { id, chunk, bytes, done }).await.map(|()| false)
            }
            CopyPart::Record(record) => {
                let from = from.to_owned();
                self.spool.change(|done| Change::AdoptSent { record, from, epoch, done }).await
            }
        }
    }

    /// Moves a copy to quarantine that the node which takes it over could not get, because it is damaged.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn quarantine(self, id: MessageId, owner: CopyOwner, cause: &SpoolError) -> Result<(), SpoolError> {
        metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
        let reason = cause.to_string();
        self.spool.change(|done| Change::QuarantineCopy { id, owner, reason, done }).await
    }

    /// Moves copies of `owner`'s messages to quarantine that [`Copies::adopt`] has left: a part of them is
    /// missing. Call it once no other node can have them.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn quarantine_incomplete(self, owner: CopyOwner) -> Result<(), SpoolError> {
        let mut after = Some(MessageId(0));
        while let Some(from) = after {
            let (page, next) = self.list(owner, from, PAGE_ENTRIES).await?;
            for CopyEntry { id, .. } in page {
                let cause = SpoolError::Damaged { id, reason: "a part of its copy is missing".to_owned() };
                tracing::error!(message.id = %id, %cause, "a message of a lost node cannot be delivered");
                self.quarantine(id, owner, &cause).await?;
            }
            after = next;
        }
        Ok(())
    }

    /// A page of the messages of epochs before this one: another node has taken them over.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn list_before(self, epoch: u64, after: MessageId) -> Result<Vec<MessageId>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.list_before(epoch, after, PAGE_ENTRIES)).await
    }

    /// Keeps messages for the node that has taken them over. They leave the queue. Returns how many.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn give_up(self, ids: Vec<MessageId>) -> Result<u64, SpoolError> {
        self.spool.change(|done| Change::GiveUp { ids, done }).await
    }

    /// How many copies there are for each owner, and their size in bytes.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn count(self) -> Result<BTreeMap<CopyOwner, (u64, u64)>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.count_copies()).await
    }

    /// How many messages of this machine have left its queue although no other node is known to have them, and how many
    /// copies it has for other nodes.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn count_kept(self) -> Result<(u64, u64), SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.count_kept()).await
    }

    /// Deletes all copies of `owner`'s messages.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn discard(self, owner: CopyOwner) -> Result<(), SpoolError> {
        let mut after = Some(MessageId(0));
        while let Some(from) = after {
            let (page, next) = self.list(owner, from, DISCARDED_AT_ONCE).await?;
            let copies = page.iter().map(|entry| (entry.id, owner)).collect();
            self.spool.change(|done| Change::DiscardCopies { copies, done }).await?;
            after = next;
        }
        Ok(())
    }

    /// A page of the finished messages of which another node may still have a copy.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn noted_ends(self, after: MessageId) -> Result<Vec<MessageId>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.list_finished(after, PAGE_ENTRIES)).await
    }

    /// Forgets the finished messages in `ids`: no node has a copy any more.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn forget_ends(self, ids: Vec<MessageId>) -> Result<(), SpoolError> {
        self.spool.change(|done| Change::ForgetEnds { ids, done }).await
    }
}
