//! What the rest of the node does with copies: sends this node's messages to another one, stores those of others, and
//! takes messages over.

use std::collections::{BTreeMap, BTreeSet};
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
/// Less than a successor waits for the answer of a holder.
const SENT_WAIT_MAX: Duration = Duration::from_millis(200);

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

    /// The nodes and epochs whose copies this node has queued without a takeover.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn taken_alone(self) -> Result<BTreeSet<CopyOwner>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.load_taken_alone()).await
    }

    /// Replaces [`Self::taken_alone`]. Durable when this returns.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn set_taken_alone(self, owners: BTreeSet<CopyOwner>) -> Result<(), SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.save_taken_alone(&owners)).await
    }

    /// Whether another node ever had copies of these messages.
    #[must_use]
    pub fn had_copies(self) -> bool {
        self.spool.state.copies.had_copies()
    }

    /// Whether another node may have a copy of a message, and may take it over.
    #[must_use]
    pub fn may_be_copied(self, copy: CopyMark) -> bool {
        copy.may_exist(self.spool.state.copies.frames.generation())
    }

    /// Whether messages were accepted whose copies are sent, and not confirmed.
    #[must_use]
    pub fn are_overdue(self) -> bool {
        self.spool.state.copies.frames.has_overdue()
    }

    /// Whether the other node has stored everything that was sent.
    #[must_use]
    pub fn are_settled(self) -> bool {
        self.spool.state.copies.frames.is_settled()
    }

    /// Waits a moment until the other node has stored everything that was sent until now. Returns whether it has.
    pub async fn await_sent(self) -> bool {
        let (is_stored, began) = (self.spool.state.copies.frames.mark(), Instant::now());
        while !is_stored() && began.elapsed() < SENT_WAIT_MAX {
            tokio::time::sleep(SENT_WAIT_MAX / 20).await;
        }
        is_stored()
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
        self.spool.state.copies.link_began.store(self.spool.now().0, Ordering::Relaxed);
        self.spool.state.copies.set_reconciled(false);
        let (number, released) = self.spool.state.copies.frames.open();
        self.spool.state.copies.release_closed(released);
        let link = CopyLink { copies: Arc::clone(&self.spool.state.copies), number };
        // An epoch that begins after this closes the connection.
        Ok((self.epoch() == epoch).then_some(link))
    }

    /// Ends a connection whose node does not confirm in time, and refuses messages that must have two copies and did
    /// not get the second one. Call it several times a second. Without `may_get_copy` they need not wait.
    pub async fn expire(self, now: Instant, may_get_copy: bool) {
        let wait_max = if may_get_copy { REQUIRED_COPY_WAIT_MAX } else { Duration::ZERO };
        let (released, late) = self.spool.state.copies.frames.expire(now, wait_max, self.epoch());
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
    /// When the spool is closed, or a file for a large message cannot be written.
    ///
    /// # Cancel safety
    /// Not cancel safe: the stream must be dropped afterwards.
    pub async fn store_frame(
        self,
        stream: &mut FrameStream,
        mut frame: Frame,
    ) -> Result<oneshot::Receiver<Result<(), SpoolError>>, SpoolError> {
        let (done, answer) = oneshot::channel();
        if !stream.source.is_broken() {
            stream.large.divert(self, &mut frame).await.inspect_err(|_| stream.source.break_off())?;
        }
        let stream = stream.source.clone();
        self.spool.committer.send(Change::StoreFrame { stream, frame, done }).await?;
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

    /// Whether there is room for other nodes' copies beside the space that own messages need.
    #[must_use]
    pub fn has_room(self) -> bool {
        self.has_room_for(1)
    }

    /// The same, for copies of this size.
    #[must_use]
    pub fn has_room_for(self, bytes: u64) -> bool {
        self.spool.store.has_room_for(self.spool.store.plan.reserve().saturating_add(bytes))
    }

    /// The shadow has got every message that was here when it was compared.
    pub fn note_reconciled(self) {
        self.spool.state.copies.set_reconciled(true);
    }

    /// Stores a part of a message that comes from the node named `from`. With an `epoch`, the message is queued as long
    /// as that epoch lasts; without, only its content is replaced. Returns whether the queue lacked it.
    ///
    /// # Errors
    /// When the disk fails, or another epoch has begun.
    pub async fn store_part(self, part: CopyPart, from: &str, epoch: Option<u64>) -> Result<bool, SpoolError> {
        let copies = &self.spool.state.copies;
        let record = match part {
            CopyPart::Chunk { id, chunk, bytes } => {
                copies.note_arriving(id);
                return self
                    .spool
                    .change(|done| Change::Chunk { id, chunk, bytes: bytes.into(), done })
                    .await
                    .map(|()| false);
            }
            CopyPart::Record(record) => {
                MessageRecord::decode(&record).map_err(|error| SpoolError::Encode(error.to_string()))?
            }
        };
        let (id, from) = (record.id, from.to_owned());
        let stored = match epoch {
            Some(epoch) => {
                self.spool
                    .alone(move |batch| {
                        batch.check_epoch(epoch).and_then(|()| batch.adopt_record(record, &from)).map(u64::from)
                    })
                    .await
            }
            None => self.spool.probe().await.map(|()| 0),
        };
        copies.forget_arriving(id);
        Ok(stored? > 0)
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
        self.spool.alone(move |batch| batch.give_up(&ids)).await
    }

    /// How many copies there are for each owner, and their size in bytes.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn count(self) -> Result<BTreeMap<CopyOwner, (u64, u64)>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.count_copies()).await
    }

    /// How many copies are from an earlier membership or another cluster, as of the start or the last [`Self::count`].
    /// It reads no disk.
    #[must_use]
    pub fn brought(self) -> u64 {
        self.spool.store.counters.brought_copies.load(Ordering::Relaxed)
    }

    /// How many messages of this machine have left its queue and wait for a receipt, and how many copies it has for
    /// other nodes.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn count_kept(self) -> Result<(u64, u64), SpoolError> {
        let (mut own, mut others) = (0, 0);
        for (owner, (messages, _)) in self.count().await? {
            *if owner.is_brought() || owner.node_id == self.spool.store.node_id { &mut own } else { &mut others } +=
                messages;
        }
        Ok((own, others))
    }

    /// A page of the tombstones, and where the next page starts; `None` after the last.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn noted_ends(self, after: MessageId) -> Result<(Vec<MessageId>, Option<MessageId>), SpoolError> {
        let store = Arc::clone(&self.spool.store);
        let page = run_blocking(move || store.list_finished(after, PAGE_ENTRIES)).await?;
        let next = page.get(PAGE_ENTRIES - 1).copied();
        Ok((page, next))
    }

    /// Deletes tombstones: no member has a record of their messages any more.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn forget_ends(self, ids: Vec<MessageId>) -> Result<(), SpoolError> {
        self.spool
            .alone(move |batch| {
                ids.iter().for_each(|id| batch.forget_end(*id));
                Ok(0)
            })
            .await
            .map(drop)
    }
}
