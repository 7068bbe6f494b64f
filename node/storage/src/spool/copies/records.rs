//! Everything that this spool has of one message, and what became of it. Receipts are made of these facts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_policy::shadow::Receipt;
use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{IteratorMode, ReadOptions};

use super::{
    COPY, DISPLACED_AT, GONE_BACK_AT, RecordKey, TRACKED_FROM, finished_key, parse_copy, parse_copy_key, prefix,
};
use crate::spool::db::record::BodyHasher;
use crate::spool::db::store::{META, Store, TRACKING, key, step_key};
use crate::spool::tracking::{TrackingStatus, TrackingStep};
use crate::spool::{Copies, MessageId, MessageRecord, QuarantineReason, SpoolError, TrackingEvent, UnknownCopy};

/// What became of a message on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageFate {
    /// Queued, kept after it has failed, or quarantined because it crashed workers.
    Here,
    /// Quarantined for another reason. A whole record from another node replaces it.
    Damaged,
    /// Delivered, failed or deleted.
    Finished,
    /// The same, and a report about it is still on this disk: in the queue, or kept for another node.
    Reported { is_queued: bool },
    /// It never was here, or the disk has lost it.
    Unknown,
}

impl MessageFate {
    pub(super) fn has_ended(self) -> bool {
        matches!(self, Self::Finished | Self::Reported { .. })
    }
}

/// One record of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    pub key: RecordKey,
    /// `None` if it cannot be decoded.
    pub record: Option<MessageRecord>,
    /// It is in quarantine, and only an administrator takes it out.
    pub is_parked: bool,
}

impl FoundRecord {
    /// Whether the message has ended, and this entry of the quarantine only tells of it.
    #[must_use]
    pub fn is_beyond_repair(&self) -> bool {
        self.key == RecordKey::Quarantined && self.record.as_ref().is_some_and(MessageRecord::has_ended)
    }
}

/// What this spool has of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    pub id: MessageId,
    pub fate: MessageFate,
    /// Without the entry of a message that is beyond repair.
    pub records: Vec<FoundRecord>,
    /// Whether the content was read back, and is what the records name.
    pub is_whole: bool,
    /// If it has ended: the messages that have taken its place, and are not known to have ended.
    pub replacements: Vec<MessageId>,
}

/// What message tracking, as far as it can be read, shows of the end of a message.
#[derive(Default)]
pub(super) struct TrackedEnd {
    has_ended: bool,
    /// Its notifications of all kinds, and the messages as which it was sent again.
    reports: Vec<MessageId>,
    pub(super) replacements: Vec<MessageId>,
}

/// What is done with the records of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposal {
    /// These records are left over, and owner and shadow have the message whole.
    Delete(Vec<RecordKey>),
    /// The message has ended, and these messages have taken its place. All its records go.
    End(Vec<MessageId>),
    /// This node queues the message.
    Adopt(RecordKey),
    /// The record goes to quarantine with this reason, for an administrator.
    Park(RecordKey, UnknownCopy),
}

impl Store {
    /// The records of a message: in the queue, in quarantine, and copies.
    pub(in crate::spool) fn records_of(&self, id: MessageId) -> Result<Vec<FoundRecord>, SpoolError> {
        let found =
            |key, stored: &[u8]| FoundRecord { key, record: MessageRecord::decode(stored).ok(), is_parked: false };
        // Each place is read before the places to which a record can move from there, and the copies twice: a takeover
        // moves records in both directions.
        let copies = || {
            let mut options = ReadOptions::default();
            options.set_iterate_lower_bound(prefix(COPY, id));
            options.set_iterate_upper_bound(prefix(COPY, MessageId(id.0.saturating_add(1))));
            let mut copies = Vec::new();
            for item in self.db.iterator_opt(IteratorMode::Start, options) {
                let (stored, value) = item.map_err(|error| self.unreadable(&error))?;
                let record = parse_copy(&value).map_or(&[][..], |(_, _, record)| record);
                copies.extend(parse_copy_key(&stored).map(|(_, owner)| found(RecordKey::Copy(owner), record)));
            }
            Ok::<_, SpoolError>(copies)
        };
        let own = || {
            let queued =
                self.db.get_pinned_cf(&self.family(META)?, key(id)).map_err(|error| self.unreadable(&error))?;
            let queued = queued.map(|stored| found(RecordKey::Queued, &stored));
            Ok::<_, SpoolError>(queued.into_iter().chain(self.quarantined(id)?).collect::<Vec<_>>())
        };
        let mut records = own()?;
        records.extend(copies()?);
        if records.is_empty() { own() } else { Ok(records) }
    }

    pub(in crate::spool) fn is_queued(&self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.db.get_pinned_cf(&self.family(META)?, key(id)).map_err(|error| self.unreadable(&error))?.is_some())
    }

    /// Whether message tracking has the head of a message. Damaged tracking holds up no message.
    pub(in crate::spool) fn is_tracked(&self, id: MessageId) -> bool {
        self.family(TRACKING).is_ok_and(|tracking| matches!(self.db.get_pinned_cf(&tracking, key(id)), Ok(Some(_))))
    }

    pub(in crate::spool) fn fate(&self, id: MessageId) -> Result<MessageFate, SpoolError> {
        if self.is_queued(id)? || self.held_in_quarantine(id)?.is_some() {
            return Ok(MessageFate::Here);
        }
        if self.quarantined(id)?.is_some_and(|found| !found.is_beyond_repair()) {
            return Ok(MessageFate::Damaged);
        }
        let TrackedEnd { has_ended, reports, replacements } = self.tracked_end(id)?;
        if !has_ended && self.load(&finished_key(id))?.is_none() {
            return Ok(MessageFate::Unknown);
        }
        let mut kept = Vec::new();
        for report in reports.into_iter().chain(replacements).filter(|report| *report != id) {
            kept.extend(self.records_of(report)?.into_iter().find(|found| !found.is_beyond_repair()));
        }
        let is_queued = kept.iter().all(|found| found.key == RecordKey::Queued);
        Ok(if kept.is_empty() { MessageFate::Finished } else { MessageFate::Reported { is_queued } })
    }

    pub(super) fn tracked_end(&self, id: MessageId) -> Result<TrackedEnd, SpoolError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(step_key(id, 0));
        options.set_iterate_upper_bound(key(MessageId(id.0.saturating_add(1))));
        let mut found = TrackedEnd::default();
        for item in self.db.iterator_cf_opt(&self.family(TRACKING)?, options, IteratorMode::Start) {
            // A later step may have queued it again.
            let Ok((_, value)) = item else { return Ok(TrackedEnd { has_ended: false, ..found }) };
            let Ok(step) = serde_json::from_slice::<TrackingStep>(&value) else { continue };
            found.reports.extend(step.events.iter().filter_map(TrackingEvent::new_message));
            if let Some(status) = step.status {
                found.has_ended = !step.is_kept && !matches!(status, TrackingStatus::Queued | TrackingStatus::Deferred);
                found.replacements = step.replacements;
            }
        }
        Ok(found)
    }

    /// Reads the whole content of a message, and returns its last chunk.
    pub(in crate::spool) fn read_back(&self, record: &MessageRecord) -> Result<Vec<u8>, SpoolError> {
        let (mut sum, mut bytes) = (BodyHasher::like(&record.checksum), Vec::new());
        for chunk in 0..record.chunks {
            bytes = self.copied_chunk(record.id, chunk)?;
            sum.add(&bytes);
        }
        if sum.finish(record.chunks).checksum != record.checksum {
            return Err(SpoolError::Damaged { id: record.id, reason: "the checksum is wrong".to_owned() });
        }
        Ok(bytes)
    }

    /// Finds the records of a message. If it `reads_back`, it also notes whether the content is flawed.
    pub(in crate::spool) fn examine(&self, id: MessageId, reads_back: bool) -> Result<Examined, SpoolError> {
        let find =
            || Ok::<_, SpoolError>(self.records_of(id)?.into_iter().filter(|one| !one.is_beyond_repair()).collect());
        let mut records: Vec<FoundRecord> = find()?;
        let first = records.iter().find_map(|found| found.record.as_ref());
        let is_whole = reads_back && first.is_some_and(|record| self.read_back(record).is_ok());
        if reads_back && !is_whole {
            // A message that has just ended lacks its content, too.
            records = find()?;
        }
        match (reads_back, is_whole || records.is_empty()) {
            (true, true) => _ = self.flawed().remove(&id),
            (true, false) => _ = self.flawed().insert(id),
            (false, _) => {}
        }
        let fate = self.fate(id)?;
        let replacements = if fate.has_ended() { self.replacements_of(id)? } else { Vec::new() };
        Ok(Examined { id, fate, records, is_whole, replacements })
    }
}

impl Copies<'_> {
    /// What became of messages that another node has.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn fates(self, ids: Vec<MessageId>) -> Result<Vec<MessageFate>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || ids.into_iter().map(|id| store.fate(id)).collect()).await
    }

    /// Everything that is here of these messages. With `reads_back` their content is checked, too. A message whose
    /// records cannot be read is damaged and has none.
    pub async fn examine(self, ids: Vec<MessageId>, reads_back: bool) -> Vec<Examined> {
        let (store, copies) = (Arc::clone(&self.spool.store), Arc::clone(&self.spool.state.copies));
        let without_records =
            |id, fate| Examined { id, fate, records: Vec::new(), is_whole: false, replacements: Vec::new() };
        let examine = move |id| match copies.is_delivered_unrecorded(id) {
            true => without_records(id, MessageFate::Finished),
            false => store.examine(id, reads_back).unwrap_or_else(|_| without_records(id, MessageFate::Damaged)),
        };
        run_blocking(move || ids.into_iter().map(examine).collect()).await
    }

    /// The messages whose content was found damaged or unreadable here, apart from those in quarantine.
    #[must_use]
    pub fn flawed(self) -> Vec<MessageId> {
        self.spool.store.flawed().iter().copied().collect()
    }

    /// The id below which this node cannot know whether messages have ended: their tracking was deleted, or was on the
    /// disk that this spool has replaced.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn tracked_from(self) -> Result<MessageId, SpoolError> {
        Ok(self.load_id_at(TRACKED_FROM).await?.max(self.displaced_at().await?))
    }

    /// The id of the moment at which this spool last took the place of another spool; zero: never.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn displaced_at(self) -> Result<MessageId, SpoolError> {
        self.load_id_at(DISPLACED_AT).await
    }

    /// The id of the moment at which it was last noticed that this spool had gone back in time; zero: never.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn gone_back_at(self) -> Result<MessageId, SpoolError> {
        self.load_id_at(GONE_BACK_AT).await
    }

    /// For a node that replaces a member, whose spool had this id, or an id that is not known. Notes the moment, unless
    /// that was this spool.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn note_replacing(self, spool_id: &str) -> Result<(), SpoolError> {
        let is_other = match spool_id {
            "" => self.spool.newest_at_start.is_none(),
            known => known != self.spool_id().await?,
        };
        let (store, now) = (Arc::clone(&self.spool.store), self.spool.now());
        if is_other { run_blocking(move || store.save(DISPLACED_AT, &key(now))).await } else { Ok(()) }
    }

    async fn load_id_at(self, key: &'static [u8]) -> Result<MessageId, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || Ok(MessageId(store.load_number(key)?.unwrap_or(0)))).await
    }

    /// Refuses from now on what was decided under other assignments, and returns when no such decision is still being
    /// written. Call it before records are listed or examined for another node: it may count on them.
    pub async fn fence(self, assignments: u64) {
        let copies = &self.spool.state.copies;
        let before = copies.assignments.swap(assignments, Ordering::SeqCst);
        if before != assignments || copies.fenced.load(Ordering::SeqCst) != assignments {
            // A disk that takes no writes deletes nothing.
            let _ = self.await_writes().await;
            copies.fenced.store(assignments, Ordering::SeqCst);
        }
    }

    /// Returns when all changes so far are written, among them all whose frames have left.
    ///
    /// # Errors
    /// When the spool is closed.
    pub async fn await_writes(self) -> Result<(), SpoolError> {
        self.spool.alone(|_| Ok(0)).await.map(drop)
    }

    /// Carries out decisions that were made in this node's `epoch`, and under `assignments` if they rest on answers of
    /// other members. `from` names the last owner. Returns how many messages were queued.
    ///
    /// # Errors
    /// When the disk fails, or the epoch or the assignments have changed.
    pub async fn dispose(
        self,
        (epoch, assignments): (u64, Option<u64>),
        from: &str,
        disposals: Vec<(MessageId, Disposal)>,
    ) -> Result<u64, SpoolError> {
        let (copies, from) = (Arc::clone(&self.spool.state.copies), from.to_owned());
        self.spool
            .alone(move |batch| {
                batch.check_epoch(epoch)?;
                if assignments.is_some_and(|digest| digest != copies.assignments.load(Ordering::SeqCst)) {
                    return Err(SpoolError::Reassigned);
                }
                let mut adopted = 0;
                for (id, disposal) in disposals {
                    match disposal {
                        Disposal::Delete(leftovers) => batch.delete_on_receipt(id, &leftovers, Receipt::Whole, &[])?,
                        Disposal::End(next) => batch.delete_on_receipt(id, &[], Receipt::Ended, &next)?,
                        Disposal::Adopt(record) => adopted += u64::from(batch.adopt(id, record, &from)?),
                        Disposal::Park(record, why) => batch.park(id, record, &QuarantineReason::Unknown(why))?,
                    }
                }
                Ok(adopted)
            })
            .await
    }
}
