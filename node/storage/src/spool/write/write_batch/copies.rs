//! Changes that concern other nodes: storing their copies, sending own messages again, and takeovers.

use std::sync::Arc;

use posthouse_policy::shadow::Receipt;
use posthouse_runtime::clock::now_ms;

use super::super::change::CopyToSend;
use super::BatchBuilder;
use super::deletion::End;
use crate::spool::copies::frame::{FinishedMessage, Frame};
use crate::spool::copies::{CopyOwner, RecordKey, copy_key, copy_value};
use crate::spool::db::store::key;
use crate::spool::tracking::{EventDetail, TrackingEventKind, TrackingStatus};
use crate::spool::{
    Arrival, CopyMark, MessageFate, MessageId, MessageRecord, QuarantineReason, SpoolError, TrackingEvent, UnknownCopy,
};

impl BatchBuilder<'_> {
    /// Stores what `owner` has sent of its messages.
    pub(super) fn store_frame(&mut self, owner: CopyOwner, frame: Frame) -> Result<(), SpoolError> {
        for chunk in frame.chunks {
            self.state.copies.note_arriving(chunk.id);
            self.put_chunk(chunk.id, chunk.chunk, chunk.bytes);
        }
        for one in frame.records {
            let stored = copy_key(one.id, owner);
            if !one.is_new && !self.new_copies.contains(&one.id) && self.store.copy(one.id, owner)?.is_none() {
                // Without its content. The comparison of both nodes finds it.
                continue;
            }
            if !one.body.is_empty() {
                self.put_chunk(one.id, 0, one.body);
            }
            self.batch.put(stored, copy_value(one.length, one.chunks, &one.record));
            if one.chunks > 1 {
                self.state.copies.forget_arriving(one.id);
            }
            if one.is_new {
                self.new_copies.insert(one.id);
                self.totals.copies_added += 1;
                self.totals.copy_bytes_added += one.length;
            }
            self.sync = true;
        }
        for FinishedMessage { id, mut chunks, mut length, replacements } in frame.finished {
            if frame.notes_ends {
                self.note_end(id, &replacements);
            }
            if !self.has_replacements(id, replacements)? {
                if self.spared.insert(id) {
                    self.park(id, RecordKey::Copy(owner), &QuarantineReason::Unknown(UnknownCopy::ReplacementLost))?;
                }
                self.has_deliveries = true;
                continue;
            }
            if chunks == 0 && !self.new_copies.contains(&id) {
                // A tombstone has no size, and mostly there is no copy for it.
                let Some(copy) = self.store.copy(id, owner)? else { continue };
                (chunks, length) = (copy.chunks, copy.length);
            }
            self.delete_record(id, (RecordKey::Copy(owner), length), Receipt::Ended)?;
            self.delete_content(id, Some(chunks));
            if chunks > 0 && length == 0 {
                // It was never committed.
                self.state.copies.forget_arriving(id);
            }
            self.has_deliveries = true;
        }
        self.sync |= frame.notes_ends;
        Ok(())
    }

    /// Whether this node has the messages that have taken the place of the message `id`, or knows of their ends.
    fn has_replacements(&self, id: MessageId, mut replacements: Vec<MessageId>) -> Result<bool, SpoolError> {
        // A message that names itself is damaged on every member.
        replacements.retain(|one| *one != id);
        for one in self.store.open_replacements(replacements)? {
            let is_stored = self.store.records_of(one)?.iter().any(|found| !found.is_beyond_repair());
            let is_usable = is_stored && !self.store.flawed().contains(&one);
            if !is_usable && !self.new_copies.contains(&one) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends messages of this node to the one that has its copies, as they are now. Each comes with its only chunk, or
    /// with the connection on which the other node has its chunks. Returns whether all were sent.
    pub(super) fn send_copies(&mut self, messages: Vec<CopyToSend>) -> Result<bool, SpoolError> {
        let mut is_everything = true;
        for CopyToSend { id, body, sent_on } in messages {
            let record = match self.overlay.get(id) {
                Some(known) => known.clone(),
                None => self.store.copied_record(id)?.map(Arc::new),
            };
            // Otherwise it was finished meanwhile.
            let Some(record) = record else { continue };
            let encoded = record.stored()?;
            match &mut self.frame {
                Some(frame) if sent_on.is_none_or(|link| link == frame.link) => {
                    self.state.copies.frames.note_sent_again();
                    frame.add_message(&record, encoded, body.into());
                    self.sent_again.push(id);
                }
                _ => is_everything = false,
            }
        }
        Ok(is_everything)
    }

    /// Sends the ends of messages of which the other node still has a copy.
    pub(super) fn send_ends(&mut self, finished: Vec<FinishedMessage>) {
        if let Some(frame) = &mut self.frame {
            finished.into_iter().for_each(|one| frame.add_end(one, true));
        }
    }

    /// Fails if another node has taken over this node's messages since `epoch`, and with them these.
    pub(in crate::spool) fn check_epoch(&self, epoch: u64) -> Result<(), SpoolError> {
        if self.epoch == epoch { Ok(()) } else { Err(SpoolError::TakenOver) }
    }

    /// Makes a record that is here a message of this node, whether its content is whole or not: damage is mended later.
    /// `from` is the name of its last owner. Returns whether the queue lacked it.
    pub(in crate::spool) fn adopt(
        &mut self,
        id: MessageId,
        from_key: RecordKey,
        from: &str,
    ) -> Result<bool, SpoolError> {
        let Some(found) = self.store.records_of(id)?.into_iter().find(|found| found.key == from_key) else {
            return Ok(false);
        };
        let Some(record) = found.record else {
            tracing::error!(message.id = %id, "the record of a message that was taken over is damaged");
            let reason = QuarantineReason::Damaged(format!("its record from {from} is damaged"));
            return self.park(id, from_key, &reason).map(|()| false);
        };
        let length = record.length;
        let is_adopted = self.adopt_record(record, from)?;
        // Otherwise the copy waits for its receipt.
        if let RecordKey::Copy(owner) = from_key
            && is_adopted
        {
            self.batch.delete(copy_key(id, owner));
            self.totals.copies_removed += 1;
            self.totals.copy_bytes_removed += length;
        }
        Ok(is_adopted)
    }

    /// Queues a message whose chunks are stored already, unless it is here or has ended. Returns whether it did.
    pub(in crate::spool) fn adopt_record(&mut self, mut record: MessageRecord, from: &str) -> Result<bool, SpoolError> {
        match self.store.fate(record.id)? {
            MessageFate::Unknown => {}
            MessageFate::Damaged => {
                // If only its content was damaged, the record here may know of more deliveries than the copy.
                let is_current =
                    |own: &MessageRecord| (own.owner, own.epoch) == self.own_epoch() && own.checksum == record.checksum;
                record =
                    self.store.quarantined(record.id)?.and_then(|own| own.record).filter(is_current).unwrap_or(record);
            }
            MessageFate::Here | MessageFate::Finished | MessageFate::Reported { .. } => return Ok(false),
        }
        let event = self.event(now_ms(), TrackingEventKind::TakenOver, format!("from {from}"));
        // A message that moves between nodes should not depend on one disk afterwards.
        record.wants_copy |= record.owner != self.store.node_id || self.state.copies.had_copies();
        // Without a frame: the shadow has no copy to change, and each message would wait for its reply.
        let record = self.queue(record, from, event)?;
        self.store_record(record).map(|_| true)
    }

    /// Takes a message into the queue, in this node's epoch, and out of the quarantine. Returns the record to store.
    pub(super) fn queue(
        &mut self,
        mut record: MessageRecord,
        from: &str,
        event: TrackingEvent,
    ) -> Result<Arc<MessageRecord>, SpoolError> {
        let id = record.id;
        if self.store.leave_quarantine(&mut self.batch, id)? {
            self.totals.quarantined -= 1;
        }
        // A disk that was lost had the head, too.
        if !self.store.is_tracked(id) {
            self.put_head(&record, from)?;
        }
        record.is_taken_over |= (record.owner, record.epoch) != self.own_epoch();
        (record.owner, record.epoch) = self.own_epoch();
        self.put_status(&record, vec![event])?;
        self.forget_end(id);
        self.totals.adopted += 1;
        self.totals.uncopied += i64::from(!record.wants_copy);
        self.totals.bytes_added += record.length;
        // Another node may have a copy, whoever made it, and the shadow may have none.
        let copy = if record.wants_copy { CopyMark::POSSIBLE } else { CopyMark::NEVER };
        self.arrivals.push(Arrival { copy, ..Arrival::of(&record) });
        self.state.copies.set_reconciled(false);
        self.state.copies.frames.note_gap();
        Ok(Arc::new(record))
    }

    /// Keeps messages of this node for the one that has taken them over. Returns how many.
    pub(in crate::spool) fn give_up(&mut self, ids: &[MessageId]) -> Result<u64, SpoolError> {
        let mut given_up = 0;
        for &id in ids {
            let Some(record) = self.take_record(id)? else {
                self.overlay.insert(id, None);
                given_up += u64::from(self.give_up_quarantined(id)?);
                continue;
            };
            if record.epoch >= self.state.copies.epoch() {
                self.overlay.insert(id, Some(record));
                continue;
            }
            self.batch.delete_cf(&self.families.meta, key(id));
            self.keep_for_successor(&record)?;
            self.overlay.insert(id, None);
            self.totals.failed.push((id, None));
            self.totals.removed += 1;
            self.totals.uncopied -= i64::from(!record.wants_copy);
            self.totals.bytes_removed += record.length;
            self.totals.bytes_retained += record.length;
            given_up += 1;
        }
        Ok(given_up)
    }

    /// Gives up a message that crashed workers: another node holds it. Returns whether it was in quarantine.
    fn give_up_quarantined(&mut self, id: MessageId) -> Result<bool, SpoolError> {
        let held = self.store.held_in_quarantine(id)?.filter(|record| record.epoch < self.state.copies.epoch());
        let Some(record) = held else { return Ok(false) };
        self.store.leave_quarantine(&mut self.batch, id)?;
        self.keep_for_successor(&record)?;
        self.totals.quarantined -= 1;
        Ok(true)
    }

    fn keep_for_successor(&mut self, record: &MessageRecord) -> Result<(), SpoolError> {
        debug_assert!(!self.state.copies.is_own(record), "a message leaves the queue only for a successor");
        let encoded = record.stored()?;
        let owner = CopyOwner { node_id: self.store.node_id, epoch: record.epoch };
        self.batch.put(copy_key(record.id, owner), copy_value(record.length, record.chunks, &encoded));
        self.totals.copies_added += 1;
        self.totals.copy_bytes_added += record.length;
        Ok(())
    }

    /// Removes a message that must have two copies and has one. The client is told to send it again.
    pub(super) fn withdraw(&mut self, id: MessageId) -> Result<(), SpoolError> {
        let Some(record) = self.record(id)? else { return Ok(()) };
        let event = self.event(now_ms(), TrackingEventKind::Deleted, EventDetail::Withdrawn.to_string());
        self.put_tracking_step(id, Some(TrackingStatus::Deleted), vec![event])?;
        self.end(&record, End::deleted(&record))?;
        self.sync = true;
        Ok(())
    }
}
