//! Turns changes into the puts and deletes of one RocksDB batch. Each change sees the effect of earlier ones in the
//! same batch. Nothing is written here: the committer does that.

mod copies;
mod deletion;
mod quarantine;

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::WriteBatch;
use tokio::time::Instant;

use self::deletion::End;
use super::change::{Change, PendingAnswer, Work};
use super::message_update::{DsnMessage, MessageUpdate, UpdateResult, apply};
use super::spare_batch::BatchedChunks;
use crate::spool::copies::frame::{FinishedMessage, FrameBuilder};
use crate::spool::copies::frame_queue::{RequiredCopy, Settled};
use crate::spool::db::failed_index::{Evicted, Kept};
use crate::spool::db::id::IdSource;
use crate::spool::db::recent_cache::CachedBody;
use crate::spool::db::record::{BodyHasher, Held, RecipientState, Redirect};
use crate::spool::db::record_overlay::RecordOverlay;
use crate::spool::db::store::{BODY, Family, META, Store, TRACKING, key, step_key};
use crate::spool::state::SpoolState;
use crate::spool::tracking::counting::Changed;
use crate::spool::tracking::{
    EVENTS_PER_MESSAGE_MAX, EventDetail, TrackingEvent, TrackingEventKind, TrackingHead, TrackingStatus, TrackingStep,
    entry_bytes,
};
use crate::spool::{Arrival, CHUNK_BYTES, CopyMark, MessageId, MessageRecord, Parent, QuarantineReason, SpoolError};

/// Events that a finished message may add although [`EVENTS_PER_MESSAGE_MAX`] is reached: its end must be traceable.
const FINAL_EVENTS_MIN: usize = 20;
/// Events per message, counting one for the end of each recipient beyond [`EVENTS_PER_MESSAGE_MAX`].
const RECIPIENT_EVENTS_MAX: usize = 10_000;
/// Crashes of delivery workers after which a message goes to quarantine, as with Exchange's `PoisonThreshold`.
const CRASHES_MAX: u32 = 2;
/// The key that a probe writes. Its column family, the default one, has no other.
pub(super) const PROBE: &[u8] = b"probe";

/// The column families that a batch writes to, looked up once.
pub(in crate::spool) struct Families<'a> {
    meta: Family<'a>,
    body: Family<'a>,
    tracking: Family<'a>,
}

impl<'a> Families<'a> {
    pub(in crate::spool) fn of(store: &'a Store) -> Result<Self, SpoolError> {
        Ok(Self { meta: store.family(META)?, body: store.family(BODY)?, tracking: store.family(TRACKING)? })
    }
}

/// A batch that is being built, and what follows once it is written.
pub(in crate::spool) struct BatchBuilder<'a> {
    store: &'a Store,
    state: &'a SpoolState,
    families: &'a Families<'a>,
    ids: &'a IdSource,
    /// Sequence of the last tracking step.
    last_step: &'a mut u64,
    overlay: &'a mut RecordOverlay,
    /// This node's epoch when the batch began. A takeover can raise it while a read hangs, and what the batch has taken
    /// over by then belongs to the successor, too.
    epoch: u64,
    pub(in crate::spool) batch: WriteBatch,
    pub(super) chunks: BatchedChunks,
    /// Whether a caller waits until the batch is synced.
    pub(in crate::spool) sync: bool,
    /// Whether it has complete deliveries, which are synced soon even if no caller waits.
    pub(super) has_deliveries: bool,
    pub(in crate::spool) answers: Vec<PendingAnswer>,
    /// New messages for the queue.
    pub(in crate::spool) arrivals: Vec<Arrival>,
    /// New messages whose content is in memory, for the cache.
    pub(in crate::spool) recent: Vec<(Arc<MessageRecord>, CachedBody)>,
    pub(super) totals: BatchTotals,
    /// Before `frame` was begun.
    generation: u32,
    /// What the node with the copies gets; `None` without a connection to one.
    pub(in crate::spool) frame: Option<FrameBuilder>,
    /// What waits until that node has stored it, too.
    pub(in crate::spool) settled: Settled,
    /// New messages that must have two copies, and whether the frame has them.
    pub(in crate::spool) required: Vec<(RequiredCopy, bool)>,
    /// Earlier messages in the frame.
    pub(in crate::spool) sent_again: Vec<MessageId>,
    /// Messages that are done, and left no report.
    pub(in crate::spool) ended: Vec<MessageId>,
    /// Copies of other nodes that this batch adds.
    new_copies: HashSet<MessageId>,
    /// Copies that this batch does not delete at their end.
    spared: HashSet<MessageId>,
}

/// What a batch adds to the spool's counters once it is written.
#[derive(Debug, Default)]
pub(in crate::spool) struct BatchTotals {
    pub(in crate::spool) commits: u64,
    /// Messages that left the queue, quarantined ones included.
    pub(in crate::spool) removed: u64,
    pub(in crate::spool) quarantined: i64,
    /// The change in the number of messages that were accepted with `--shadow off`.
    pub(super) uncopied: i64,
    pub(super) bytes_added: u64,
    pub(super) bytes_removed: u64,
    /// The part of `bytes_removed` that stays on disk for resending.
    pub(super) bytes_retained: u64,
    pub(in crate::spool) tracking_bytes: u64,
    /// Heads and steps, for the journal.
    pub(super) tracking: Vec<(MessageId, u64, Vec<u8>)>,
    pub(super) changed: Vec<Changed>,
    /// Content of messages that were never committed.
    pub(super) bytes_abandoned: u64,
    /// Messages taken over from other nodes.
    pub(in crate::spool) adopted: u64,
    /// New messages of which another node should have a copy, and has none.
    pub(in crate::spool) single: usize,
    /// In order: messages that are kept, and records that have left the queue.
    pub(super) failed: Vec<(MessageId, Option<Kept>)>,
    pub(super) evicted: Option<Evicted>,
    pub(super) copies_added: u64,
    pub(super) copies_removed: u64,
    pub(super) copy_bytes_added: u64,
    pub(super) copy_bytes_removed: u64,
}

impl<'a> BatchBuilder<'a> {
    /// Starts a batch with `capacity` bytes reserved.
    pub(in crate::spool) fn new(
        store: &'a Store,
        state: &'a SpoolState,
        families: &'a Families<'a>,
        ids: &'a IdSource,
        last_step: &'a mut u64,
        overlay: &'a mut RecordOverlay,
        capacity: usize,
    ) -> Self {
        Self {
            store,
            state,
            families,
            ids,
            last_step,
            overlay,
            epoch: state.copies.epoch(),
            batch: WriteBatch::with_capacity_bytes(capacity),
            chunks: BatchedChunks::default(),
            sync: false,
            has_deliveries: false,
            answers: Vec::new(),
            arrivals: Vec::new(),
            recent: Vec::new(),
            totals: BatchTotals::default(),
            generation: state.copies.frames.generation(),
            frame: state.copies.frames.begin(),
            settled: Settled::default(),
            required: Vec::new(),
            sent_again: Vec::new(),
            ended: Vec::new(),
            new_copies: HashSet::new(),
            spared: HashSet::new(),
        }
    }

    /// Adds a change. One that fails is answered at once.
    pub(in crate::spool) fn add(&mut self, change: Change) {
        match change {
            Change::Chunk { id, chunk, bytes, done } => {
                self.put_chunk(id, chunk, bytes);
                self.answers.push(PendingAnswer::Done(done));
            }
            Change::Commit { record, tail, cached, needs_copy, sent_on, done } => {
                let is_copied = self.copies(&record, tail.as_ref(), sent_on, needs_copy);
                match self.commit(record, tail, cached, is_copied) {
                    Ok(arrival) if needs_copy => {
                        let since = Instant::now();
                        let epoch = self.state.copies.epoch();
                        self.required.push((RequiredCopy { done, arrival, since, epoch, ticket: None }, is_copied));
                    }
                    Ok(arrival) => {
                        let answer = PendingAnswer::Done(done);
                        self.accept(arrival, answer, is_copied);
                    }
                    Err(error) => drop(done.send(Err(error))),
                }
            }
            Change::Update { update, done } => {
                let (needs_copy, before) = (update.needs_copy(), self.copied());
                match self.update(*update) {
                    Ok((updated, has_report)) => {
                        let answer = PendingAnswer::Updated(done, updated);
                        let waits = has_report || needs_copy && self.copied() > before;
                        if waits { self.settled.answers.push(answer) } else { self.answers.push(answer) }
                    }
                    Err(error) => drop(done.send(Err(error))),
                }
            }
            Change::RecordDelivery { update, done } => {
                // An update asks for a sync. A delivery can wait for one, unless it queues a notification: that is a
                // new message and needs the same durability as any other.
                let sync = self.sync || !update.reports.is_empty();
                match self.update(*update) {
                    Ok((updated, _)) => self.answers.push(PendingAnswer::Updated(done, updated)),
                    Err(error) => drop(done.send(Err(error))),
                }
                (self.sync, self.has_deliveries) = (sync, true);
            }
            // What an administrator does must not be undone by a takeover, so the answer waits for the copy.
            Change::Delete { id, at_ms, by, done } => {
                self.answer_when_copied(done, PendingAnswer::Found, |batch| batch.delete(id, at_ms, by));
            }
            Change::Hold { id, at_ms, held, by, done } => {
                self.answer_when_copied(done, PendingAnswer::Found, |batch| batch.hold(id, at_ms, held, by));
            }
            Change::Redirect { id, at_ms, redirect, by, done } => {
                self.answer_when_copied(done, PendingAnswer::Found, |batch| batch.redirect(id, at_ms, redirect, by));
            }
            Change::Crashed { id, at_ms, done } => match self.record_crash(id, at_ms) {
                Ok(quarantined) => self.answers.push(PendingAnswer::Found(done, quarantined)),
                Err(error) => drop(done.send(Err(error))),
            },
            Change::Quarantine { id, at_ms, reason, done } => match self.quarantine(id, at_ms, &reason) {
                Ok(found) => self.answers.push(PendingAnswer::Found(done, found)),
                Err(error) => drop(done.send(Err(error))),
            },
            Change::StoreFrame { stream, done, .. } if stream.is_broken() => drop(done.send(Err(SpoolError::NoRoom))),
            Change::StoreFrame { stream, frame, done } => match self.store_frame(stream.owner, frame) {
                Ok(()) => self.answers.push(PendingAnswer::Done(done)),
                Err(error) => {
                    stream.break_off();
                    drop(done.send(Err(error)));
                }
            },
            Change::SendCopies { messages, finished, done } => {
                let before = self.copied();
                self.send_ends(finished);
                match self.send_copies(messages) {
                    Ok(all) if self.copied() > before => self.settled.patient.push(PendingAnswer::Found(done, all)),
                    Ok(all) => self.answers.push(PendingAnswer::Found(done, all)),
                    Err(error) => drop(done.send(Err(error))),
                }
            }
            Change::Alone { work, done } => {
                self.answer_when_copied(done, PendingAnswer::Counted, |batch| batch.run(work))
            }
            Change::Withdraw { id, done } => match self.withdraw(id) {
                Ok(()) => self.answers.push(PendingAnswer::Done(done)),
                Err(error) => drop(done.send(Err(error))),
            },
            Change::Probe { done } => {
                self.probe();
                self.answers.push(PendingAnswer::Done(done));
            }
            Change::Sync => self.probe(),
            Change::Wake => {}
            Change::Close { done } => drop(done.send(Ok(()))),
        }
    }

    fn put_chunk(&mut self, id: MessageId, chunk: u32, bytes: Bytes) {
        self.chunks.put(&mut self.batch, &self.families.body, id, chunk, bytes);
    }

    /// Runs the only change of this batch.
    fn run(&mut self, work: Work) -> Result<u64, SpoolError> {
        debug_assert!(self.batch.is_empty());
        let concerned = work(self).inspect_err(|_| {
            (self.batch, self.chunks, self.totals, self.frame, *self.overlay) = Default::default();
            (self.arrivals, self.recent, self.settled) = Default::default();
        })?;
        self.sync = !self.batch.is_empty();
        Ok(concerned)
    }

    /// Makes a change whose answer waits for the copy, if the frame has anything of it.
    fn answer_when_copied<T>(
        &mut self,
        done: super::change::Answer<T>,
        answer: impl FnOnce(super::change::Answer<T>, T) -> PendingAnswer,
        change: impl FnOnce(&mut Self) -> Result<T, SpoolError>,
    ) {
        let before = self.copied();
        match change(self) {
            Ok(result) if self.copied() > before => self.settled.answers.push(answer(done, result)),
            Ok(result) => self.answers.push(answer(done, result)),
            Err(error) => drop(done.send(Err(error))),
        }
    }

    /// How many entries the frame has.
    fn copied(&self) -> usize {
        self.frame.as_ref().map_or(0, FrameBuilder::len)
    }

    /// Whether the frame can have a new message: after the chunks that were sent before, or with all its content. The
    /// latter not while the other node is behind, unless the message must have two copies.
    fn copies(
        &self,
        record: &MessageRecord,
        tail: Option<&(u32, Vec<u8>)>,
        sent_on: Option<u64>,
        needs_copy: bool,
    ) -> bool {
        let Some(frame) = self.frame.as_ref().filter(|_| record.wants_copy) else { return false };
        let is_small = record.chunks == 0 || tail.is_some_and(|(chunk, _)| *chunk == 0);
        sent_on == Some(frame.link) || is_small && (needs_copy || !self.state.copies.frames.is_behind())
    }

    /// Announces a new message to the queue and answers its caller, once it is stored wherever it is written.
    fn accept(&mut self, arrival: Arrival, answer: PendingAnswer, is_copied: bool) {
        if is_copied {
            self.settled.arrivals.push(arrival);
            self.settled.answers.push(answer);
        } else {
            self.arrivals.push(arrival);
            self.answers.push(answer);
        }
    }

    /// A write that changes nothing. Its sync covers everything written before.
    fn probe(&mut self) {
        self.batch.put(PROBE, []);
        self.sync = true;
    }

    /// Deletes chunks of messages that were never committed. Needs no sync: `verify` would find them after a crash.
    pub(super) fn delete_abandoned(&mut self, abandoned: Vec<(MessageId, u32)>) {
        for (id, chunks) in abandoned {
            self.totals.bytes_abandoned += u64::from(chunks) * CHUNK_BYTES as u64;
            self.delete_content(id, Some(chunks));
            // The other node may have them, too.
            self.frame.iter_mut().for_each(|frame| frame.add_end(FinishedMessage::new(id, chunks, 0), false));
        }
    }

    /// Stores a new message. `is_copied`: the frame gets it, too.
    fn commit(
        &mut self,
        record: Arc<MessageRecord>,
        tail: Option<(u32, Vec<u8>)>,
        mut cached: CachedBody,
        is_copied: bool,
    ) -> Result<Arrival, SpoolError> {
        let mut record = record;
        if record.epoch != self.state.copies.epoch() {
            // Another node took over this node's messages while it arrived, and cannot know of it.
            Arc::make_mut(&mut record).epoch = self.state.copies.epoch();
        }
        debug_assert!(!is_copied || self.frame.is_some() && record.wants_copy, "a copy travels in a frame");
        let encoded = record.stored()?;
        self.put_tracking_head(&record)?;
        self.batch.put_cf(&self.families.meta, key(record.id), &encoded);
        let mut copied_body = Bytes::new();
        if let Some((chunk, bytes)) = tail {
            let shared = cached.push(bytes);
            self.put_chunk(record.id, chunk, shared.clone());
            if chunk == 0 {
                copied_body = shared;
            }
        }
        if cached.is_whole(record.chunks) {
            self.recent.push((Arc::clone(&record), cached));
        }
        match &mut self.frame {
            Some(frame) if is_copied => frame.add_message(&record, encoded, copied_body),
            _ => self.totals.single += usize::from(record.wants_copy),
        }
        self.totals.commits += 1;
        self.totals.uncopied += i64::from(!record.wants_copy);
        self.totals.bytes_added += record.length;
        let copy = match record.wants_copy {
            true if !is_copied => {
                self.state.copies.frames.note_unmarked();
                CopyMark::none_in(self.generation)
            }
            true => CopyMark::POSSIBLE,
            false => CopyMark::NEVER,
        };
        let arrival = Arrival { copy, ..Arrival::of(&record) };
        self.overlay.insert(record.id, Some(record));
        Ok(arrival)
    }

    /// Begins the tracking of a message. The batch is synced.
    pub(in crate::spool) fn put_tracking_head(&mut self, record: &MessageRecord) -> Result<(), SpoolError> {
        self.put_head(record, &self.store.node_name)?;
        self.sync = true;
        Ok(())
    }

    fn put_head(&mut self, record: &MessageRecord, node: &str) -> Result<(), SpoolError> {
        let head = to_json(&TrackingHead::of(record, node))?;
        self.totals.tracking_bytes += entry_bytes(&key(record.id), &head);
        self.batch.put_cf(&self.families.tracking, key(record.id), &head);
        self.totals.tracking.push((record.id, 0, head));
        Ok(())
    }

    /// Stores the result of an attempt. The second value tells whether it queued a report that waits for its copy.
    fn update(&mut self, update: MessageUpdate) -> Result<(UpdateResult, bool), SpoolError> {
        let MessageUpdate { id, at_ms, outcomes, mut events, reports, keeps_failed, via } = update;
        let Some(mut found) = self.take_record(id)? else {
            self.overlay.insert(id, None);
            // An administrator removed the message during the attempt. Tracking still gets the events.
            self.put_tracking_step(id, None, events)?;
            self.sync = true;
            return Ok((UpdateResult { status: None, reports: Vec::new() }, false));
        };
        // Rarely a copy: by now this is mostly the only reference.
        let record = Arc::make_mut(&mut found);
        let has_earlier_report = record.has_failed_recipient();
        let changed = apply(record, outcomes, keeps_failed);
        let status = TrackingStatus::of(record);
        let finishes = record.is_finished() && record.kept_since_ms.is_none();
        if finishes && record.recipients.iter().any(|one| one.is_kept) {
            record.kept_since_ms = Some(self.state.clock.start_of_age(at_ms).max(record.received_at_ms));
        }
        let (queued, is_copied) = self.queue_reports(record, reports, &changed, at_ms, &mut events)?;
        if record.has_ended() && queued.is_empty() {
            self.ended.push(id);
        }
        let is_deleted = events.iter().any(|event| event.event == TrackingEventKind::Deleted);
        limit_events(record, &mut events);
        self.put_status(record, events)?;
        let is_retained = finishes && self.state.retention.applies_to(record);
        if is_retained {
            self.retain(record, at_ms)?;
        }
        if record.has_ended() {
            self.end(record, End { has_earlier_report, is_deleted, is_retained })?;
        } else {
            self.put_record(Arc::clone(&found))?;
        }
        if !is_deleted {
            self.totals.changed.push(Changed { record: found, recipients: changed, at_ms, via });
        }
        self.sync = true;
        Ok((UpdateResult { status: Some(status), reports: queued }, is_copied))
    }

    /// Queues the reports about the recipients that have `changed`. Returns their ids, and whether the frame has them.
    fn queue_reports(
        &mut self,
        record: &mut MessageRecord,
        reports: Vec<DsnMessage>,
        changed: &[usize],
        at_ms: i64,
        events: &mut Vec<TrackingEvent>,
    ) -> Result<(Vec<MessageId>, bool), SpoolError> {
        let (mut queued, mut is_copied) = (Vec::new(), false);
        for report in reports.into_iter().filter(|report| report.about.iter().any(|index| changed.contains(index))) {
            let id = self.ids.next(at_ms);
            let digest = BodyHasher::new().finish_with(&report.bytes, 1);
            let mut message =
                MessageRecord::new(id, (self.store.node_id, self.state.copies.epoch()), report.message, digest);
            message.received_at_ms = self.state.clock.start_of_age(message.received_at_ms).max(record.received_at_ms);
            let about = report.about.iter().filter_map(|index| record.recipients.get(*index));
            let mut failed = about.filter(|one| one.state == RecipientState::Failed).peekable();
            message.parent = failed.peek().map(|_| Parent::ReportOf(record.id));
            if failed.any(|one| !one.is_kept) {
                record.replacements.push(id);
            }
            let copies = self.frame.is_some() && message.wants_copy;
            let arrival = self.commit(Arc::new(message), Some((0, report.bytes)), CachedBody::default(), copies)?;
            if copies {
                self.settled.arrivals.push(arrival)
            } else {
                self.arrivals.push(arrival)
            }
            is_copied |= copies;
            events.push(self.event(at_ms, TrackingEventKind::Dsn, EventDetail::Report(id).to_string()));
            queued.push(id);
        }
        Ok((queued, is_copied))
    }

    /// Returns whether the message was found.
    fn delete(&mut self, id: MessageId, at_ms: i64, by: String) -> Result<bool, SpoolError> {
        let Some(record) = self.own_record(id)? else { return Ok(false) };
        let event = self.event(at_ms, TrackingEventKind::Deleted, by);
        self.put_tracking_step(id, Some(TrackingStatus::Deleted), vec![event])?;
        self.end(&record, End::deleted(&record))?;
        self.sync = true;
        Ok(true)
    }

    /// Returns whether anything changed.
    fn hold(&mut self, id: MessageId, at_ms: i64, held: Option<Held>, by: String) -> Result<bool, SpoolError> {
        let Some(mut record) = self.own_record(id)? else { return Ok(false) };
        if !record.is_changed_by_hold(held.is_some()) {
            return Ok(false);
        }
        let kind = if held.is_some() { TrackingEventKind::Held } else { TrackingEventKind::Released };
        let event = self.event(at_ms, kind, by);
        record.held = held;
        self.put_tracking_step(id, None, vec![event])?;
        self.put_record(Arc::new(record))?;
        self.sync = true;
        Ok(true)
    }

    /// Returns whether anything changed.
    fn redirect(&mut self, id: MessageId, at_ms: i64, redirect: Redirect, by: String) -> Result<bool, SpoolError> {
        let Some(mut record) = self.own_record(id)? else { return Ok(false) };
        if redirect.changes_nothing(record.redirect.as_ref()) {
            return Ok(false);
        }
        // The new next hop is tried at once, also after a restart.
        for recipient in record.recipients.iter_mut().filter(|one| one.state == RecipientState::Pending) {
            recipient.next_attempt_ms = recipient.next_attempt_ms.min(at_ms);
        }
        let next_hop = redirect.to.clone();
        let detail = if next_hop.is_empty() { format!("by its routes again: {by}") } else { by };
        let event = TrackingEvent { next_hop, ..self.event(at_ms, TrackingEventKind::Redirected, detail) };
        record.redirect = redirect.after(record.redirect.as_ref());
        self.put_tracking_step(id, None, vec![event])?;
        self.put_record(Arc::new(record))?;
        self.sync = true;
        Ok(true)
    }

    /// Counts a crash. Returns whether the message went to quarantine for it.
    fn record_crash(&mut self, id: MessageId, at_ms: i64) -> Result<bool, SpoolError> {
        let Some(mut record) = self.record(id)? else { return Ok(false) };
        record.crashes = record.crashes.saturating_add(1);
        if record.crashes >= CRASHES_MAX {
            self.quarantine(id, at_ms, &QuarantineReason::Crashed { times: record.crashes })?;
            return Ok(true);
        }
        self.put_record(Arc::new(record))?;
        self.sync = true;
        Ok(false)
    }

    /// The record of a message that an administrator changes; `None` if another node has taken the message over, which
    /// would not learn of the change.
    fn own_record(&mut self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        Ok(self.record(id)?.filter(|record| self.state.copies.is_own(record)))
    }

    /// Reads a record with the changes of this batch applied.
    fn record(&mut self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        let found = self.take_record(id)?;
        self.overlay.insert(id, found.clone());
        Ok(found.map(Arc::unwrap_or_clone))
    }

    /// [`BatchBuilder::record`] for a caller that changes the record in place and puts it back into the overlay.
    fn take_record(&mut self, id: MessageId) -> Result<Option<Arc<MessageRecord>>, SpoolError> {
        // Out of the cache, because the record is about to change and a worker must not send the old one.
        let unchanged = self.state.recent.lock().remove(id);
        match (self.overlay.take(id), unchanged) {
            (Some(known), _) => Ok(known),
            // The cache holds more messages than the overlay.
            (None, Some(record)) => Ok(Some(record)),
            (None, None) => Ok(self.store.record(id)?.map(Arc::new)),
        }
    }

    /// Stores a changed record, here and on the shadow.
    fn put_record(&mut self, record: Arc<MessageRecord>) -> Result<(), SpoolError> {
        let encoded = self.store_record(Arc::clone(&record))?;
        if let Some(frame) = self.frame.as_mut().filter(|_| record.wants_copy) {
            frame.add_change(&record, encoded);
        }
        Ok(())
    }

    /// Stores a record here only, and returns it encoded.
    fn store_record(&mut self, record: Arc<MessageRecord>) -> Result<Vec<u8>, SpoolError> {
        let encoded = record.stored()?;
        self.batch.put_cf(&self.families.meta, key(record.id), &encoded);
        if let Some(kept) = Kept::of(&record) {
            self.totals.failed.push((record.id, Some(kept)));
        }
        self.overlay.insert(record.id, Some(record));
        Ok(encoded)
    }

    /// Keeps a message that has ended, for resending.
    fn retain(&mut self, record: &MessageRecord, at_ms: i64) -> Result<(), SpoolError> {
        self.store.retain(&mut self.batch, record, at_ms)?;
        self.totals.bytes_retained += record.length;
        if self.state.retention.is_over_limit(self.store) {
            self.state.upkeep_wanted.notify_one();
        }
        Ok(())
    }

    pub(in crate::spool) fn event(&self, at_ms: i64, event: TrackingEventKind, detail: String) -> TrackingEvent {
        TrackingEvent { at_ms, event, node: self.store.node_name.clone(), detail, ..TrackingEvent::default() }
    }

    /// Adds events, and the status that the message has with this record.
    fn put_status(&mut self, record: &MessageRecord, events: Vec<TrackingEvent>) -> Result<(), SpoolError> {
        let (status, is_kept) = (Some(TrackingStatus::of(record)), record.kept_since_ms.is_some());
        self.put_step(
            record.id,
            &TrackingStep { status, is_kept, is_ended: false, replacements: record.replacements.clone(), events },
        )
    }

    fn put_tracking_step(
        &mut self,
        id: MessageId,
        status: Option<TrackingStatus>,
        events: Vec<TrackingEvent>,
    ) -> Result<(), SpoolError> {
        self.put_step(id, &TrackingStep { status, events, ..TrackingStep::default() })
    }

    fn put_step(&mut self, id: MessageId, step: &TrackingStep) -> Result<(), SpoolError> {
        // Steps sort by time, also across restarts: the sequence is the time in microseconds, and always grows.
        let now = u64::try_from(posthouse_runtime::clock::now_ms()).unwrap_or(0).saturating_mul(1000);
        *self.last_step = now.max(self.last_step.saturating_add(1));
        let value = to_json(step)?;
        let stored = step_key(id, *self.last_step);
        self.totals.tracking_bytes += entry_bytes(&stored, &value);
        self.batch.put_cf(&self.families.tracking, stored, &value);
        self.totals.tracking.push((id, *self.last_step, value));
        Ok(())
    }
}

/// Drops events beyond the limits of a message, and counts the others in its record. The last events of the message and
/// the end of each recipient are kept for longer.
fn limit_events(record: &mut MessageRecord, events: &mut Vec<TrackingEvent>) {
    let recorded = usize::from(record.events);
    let reserved = if record.is_finished() { FINAL_EVENTS_MIN } else { 0 };
    let any_kind = usize::from(EVENTS_PER_MESSAGE_MAX).saturating_sub(recorded).max(reserved);
    let mut places = 0..RECIPIENT_EVENTS_MAX.saturating_sub(recorded).max(any_kind);
    events.retain(|event| places.next().is_some_and(|place| place < any_kind || event.event.is_final()));
    record.events = record.events.saturating_add(u16::try_from(events.len()).unwrap_or(u16::MAX));
}

fn to_json(value: &impl serde::Serialize) -> Result<Vec<u8>, SpoolError> {
    let mut out = Vec::with_capacity(512);
    serde_json::to_writer(&mut out, value).map_err(|error| SpoolError::Encode(error.to_string()))?;
    Ok(out)
}
