//! The deletion rule: a record is deleted only on a receipt for that very message, in
//! [`BatchBuilder::delete_record`]. Elsewhere a key is deleted only when the same batch moves its record.

use std::sync::Arc;

use posthouse_policy::shadow::Receipt;

use super::BatchBuilder;
use crate::spool::copies::frame::FinishedMessage;
use crate::spool::copies::{RecordKey, copy_key, finished_key, replaced_key};
use crate::spool::db::failed_index::{EVICTED_KEYS, Evicted};
use crate::spool::db::store::{chunk_key, key};
use crate::spool::{MessageId, MessageRecord, Parent, Recipient, RecipientState, SpoolError, TrackingEvent};

/// Messages with more chunks are deleted by one range instead of one key per chunk. A flush leaves out a chunk whose key
/// was deleted, but writes the chunks of a deleted range.
const SINGLE_DELETES_MAX: u32 = 1024;

/// How a message of this node ends.
#[derive(Clone, Copy)]
pub(super) struct End {
    /// A report about it was queued before this batch.
    pub(super) has_earlier_report: bool,
    /// By an administrator.
    pub(super) is_deleted: bool,
    /// Its content is kept for resending.
    pub(super) is_retained: bool,
}

impl End {
    pub(super) fn deleted(record: &MessageRecord) -> Self {
        Self { has_earlier_report: record.has_failed_recipient(), is_deleted: true, is_retained: false }
    }
}

impl BatchBuilder<'_> {
    /// Deletes one record of a message of `length` bytes. Each caller has a receipt.
    pub(super) fn delete_record(
        &mut self,
        id: MessageId,
        (record, length): (RecordKey, u64),
        receipt: Receipt,
    ) -> Result<(), SpoolError> {
        debug_assert!(receipt == Receipt::Ended || record != RecordKey::Queued, "a queued message is never left over");
        match record {
            RecordKey::Queued => {
                self.batch.delete_cf(&self.families.meta, key(id));
                self.overlay.insert(id, None);
                self.totals.failed.push((id, None));
                self.totals.removed += 1;
                self.totals.bytes_removed += length;
            }
            RecordKey::Quarantined => {
                // The content returns to its place, because a copy may share it.
                self.store.leave_quarantine(&mut self.batch, id)?;
                self.totals.quarantined -= 1;
            }
            RecordKey::Copy(owner) => {
                self.batch.delete(copy_key(id, owner));
                self.totals.copies_removed += 1;
                self.totals.copy_bytes_removed += length;
            }
        }
        Ok(())
    }

    /// Deletes the chunks of a message that has ended, or that no record names. `None`: their number is not known.
    pub(super) fn delete_content(&mut self, id: MessageId, chunks: Option<u32>) {
        let body = &self.families.body;
        match chunks {
            Some(chunks @ ..=SINGLE_DELETES_MAX) => {
                (0..chunks).for_each(|chunk| self.batch.delete_cf(body, chunk_key(id, chunk)));
            }
            _ => self.batch.delete_range_cf(body, chunk_key(id, 0), chunk_key(id, chunks.unwrap_or(u32::MAX))),
        }
    }

    /// Ends a queued message.
    pub(super) fn end(&mut self, record: &MessageRecord, end: End) -> Result<(), SpoolError> {
        debug_assert!(end.is_deleted || record.has_ended(), "a message that waits or is kept ends only by an order");
        self.update_parent(record)?;
        self.delete_record(record.id, (RecordKey::Queued, record.length), Receipt::Ended)?;
        self.totals.uncopied -= i64::from(!record.wants_copy);
        // A message that was kept for some recipients may have been retained for the others long ago.
        if !(end.is_retained || record.has_failed_recipient() && self.store.is_retained(record.id)?) {
            self.delete_content(record.id, Some(record.chunks));
        }
        self.announce_end(record, end);
        Ok(())
    }

    /// Notes the end of a report or resent message in the record of its parent, which may move to other nodes and
    /// outlive the message tracking here.
    fn update_parent(&mut self, ended: &MessageRecord) -> Result<(), SpoolError> {
        let Some(Parent::ReportOf(id) | Parent::ResendOf(id)) = ended.parent else { return Ok(()) };
        let mut parent = match self.own_record(id) {
            Ok(Some(parent)) => parent,
            Ok(None) | Err(SpoolError::Damaged { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        let is_settled = ended.replacements.is_empty() && parent.replacements.contains(&ended.id);
        // The first recipient of a report is the sender.
        let is_reported = ended.parent == Some(Parent::ReportOf(id))
            && ended.recipients.first().is_some_and(|one| one.state == RecipientState::Delivered);
        if !is_settled && !is_reported {
            return Ok(());
        }
        parent.replacements.retain(|one| !is_settled || *one != ended.id);
        parent.is_reported |= is_reported;
        self.put_record(Arc::new(parent))
    }

    /// Keeps a failed message no longer for some recipients, and ends it with the last one. `new_id` is the message as
    /// which it was sent again. Returns whether it was kept for any of them.
    pub(in crate::spool) fn stop_keeping(
        &mut self,
        id: MessageId,
        is_meant: impl Fn(&Recipient) -> bool,
        event: TrackingEvent,
        new_id: Option<MessageId>,
    ) -> Result<bool, SpoolError> {
        let mut record = match self.own_record(id) {
            Ok(Some(record)) if record.is_kept_for(&is_meant) => record,
            // The next check of the spool finds the damage.
            Ok(_) | Err(SpoolError::Damaged { .. }) => return Ok(false),
            Err(error) => return Err(error),
        };
        record.recipients.iter_mut().for_each(|one| one.is_kept &= !is_meant(one));
        // The new message may be delivered already.
        record.replacements.extend(self.store.open_replacements(new_id.into_iter().collect())?);
        let is_last = record.recipients.iter().all(|one| !one.is_kept);
        record.kept_since_ms.take_if(|_| is_last);
        record.events = record.events.saturating_add(1);
        self.put_status(&record, vec![event])?;
        if is_last {
            self.end(&record, End::deleted(&record))?
        } else {
            self.put_record(Arc::new(record))?
        }
        Ok(true)
    }

    /// Changes the count of the kept messages that had to make room. Returns the count before.
    pub(in crate::spool) fn change_evicted(&mut self, change: impl FnOnce(Evicted) -> Evicted) -> Evicted {
        let before = self.store.failed().evicted;
        let (after, [messages, at_ms]) = (change(before), EVICTED_KEYS);
        if after != before {
            self.batch.put(messages, after.messages.to_be_bytes());
            self.batch.put(at_ms, after.at_ms.to_be_bytes());
            self.totals.evicted = Some(after);
        }
        before
    }

    /// Gives the shadow its receipt. If a third node may have a record, both nodes keep a tombstone for it.
    pub(super) fn announce_end(&mut self, record: &MessageRecord, end: End) {
        let (MessageRecord { id, chunks, length, .. }, copies) = (record, &self.state.copies);
        let is_foreign = !self.store.is_own_id(*id);
        let is_older = is_foreign || copies.is_older_than_link(*id);
        // The shadow's copy stands for the report until the shadow has the report.
        let lacks_report = is_older && end.has_earlier_report && !copies.is_reconciled();
        // The same for the message as which it was sent again, which gets no copy while the shadow is behind.
        let waits = lacks_report || end.is_deleted && !record.replacements.is_empty() && copies.frames.is_behind();
        let mut is_noted = is_foreign || copies.had_copies() && (is_older || end.is_deleted);
        // A node that knows of a replacement must also learn of its end.
        is_noted |= copies.had_copies() && (record.parent.is_some() || !record.replacements.is_empty());
        let replacements = self.store.open_replacements(record.replacements.clone());
        let replacements = replacements.unwrap_or_else(|_| record.replacements.clone());
        match self.frame.as_mut().filter(|_| record.wants_copy) {
            Some(frame) if !waits => {
                let replacements = replacements.clone();
                frame.add_end(FinishedMessage { id: *id, chunks: *chunks, length: *length, replacements }, is_noted)
            }
            Some(_) => copies.frames.note_gap(),
            None => is_noted |= record.wants_copy && copies.frames.is_wanted(),
        }
        if is_noted {
            self.note_end(*id, &replacements);
        }
    }

    /// Deletes records of a message on a receipt from other members: `leftovers`, or all if it has ended and
    /// `replacements` have taken its place. The content goes with the last record.
    pub(in crate::spool) fn delete_on_receipt(
        &mut self,
        id: MessageId,
        leftovers: &[RecordKey],
        receipt: Receipt,
        replacements: &[MessageId],
    ) -> Result<(), SpoolError> {
        let (mut is_named, mut chunks) = (self.store.is_retained(id)? || self.state.copies.is_arriving(id), None);
        for found in self.store.records_of(id)? {
            if found.is_beyond_repair() || receipt == Receipt::Whole && !leftovers.contains(&found.key) {
                is_named = true;
                continue;
            }
            self.delete_record(id, (found.key, found.record.as_ref().map_or(0, |record| record.length)), receipt)?;
            let is_uncopied = found.record.as_ref().is_some_and(|record| !record.wants_copy);
            self.totals.uncopied -= i64::from(is_uncopied && found.key == RecordKey::Queued);
            chunks = chunks.max(found.record.as_ref().map(|record| record.chunks));
            if let Some(record) = found.record.filter(|_| receipt == Receipt::Ended && found.key.is_own()) {
                drop(self.state.recent.lock().remove(id));
                let record = MessageRecord { replacements: replacements.to_vec(), ..record };
                self.announce_end(&record, End::deleted(&record));
            }
        }
        if receipt == Receipt::Ended {
            self.note_end(id, replacements);
        }
        if !is_named {
            self.delete_content(id, chunks);
            self.store.flawed().remove(&id);
        }
        Ok(())
    }

    /// Deletes the content of a message that was never committed. Returns false if a record names it after all.
    pub(in crate::spool) fn delete_orphan(&mut self, id: MessageId) -> Result<bool, SpoolError> {
        let is_orphan =
            self.store.records_of(id)?.is_empty() && !self.store.is_retained(id)? && !self.state.copies.is_arriving(id);
        if is_orphan {
            self.delete_content(id, None);
        }
        Ok(is_orphan)
    }

    /// Notes ends that were sent on a connection which was closed before they were confirmed.
    pub(in crate::spool) fn note_ends(&mut self, ids: &[MessageId]) {
        ids.iter().for_each(|id| self.note_end(*id, &[]));
    }

    /// Writes a tombstone. Without `replacements` it keeps those that it has.
    pub(super) fn note_end(&mut self, id: MessageId, replacements: &[MessageId]) {
        self.batch.put(finished_key(id), []);
        if !replacements.is_empty() {
            self.batch.put(replaced_key(id), replacements.iter().flat_map(|one| key(*one)).collect::<Vec<u8>>());
        }
    }

    /// Deletes a tombstone.
    pub(in crate::spool) fn forget_end(&mut self, id: MessageId) {
        self.batch.delete(finished_key(id));
        self.batch.delete(replaced_key(id));
    }
}
