//! Changes that concern other nodes: storing their copies, sending own messages again, and takeovers.

use std::sync::Arc;

use super::super::change::CopyToSend;
use super::{BatchBuilder, to_json};
use crate::spool::copies::frame::{FinishedMessage, Frame};
use crate::spool::copies::{CopyOwner, copy_key, copy_value, finished_key};
use crate::spool::db::store::{chunk_key, key};
use crate::spool::recovery::quarantine::move_to_quarantine;
use crate::spool::tracking::{TrackingEventKind, TrackingHead, TrackingStatus, WITHDRAWN, entry_bytes};
use crate::spool::{Arrival, CopyMark, MessageId, MessageRecord, SpoolError};

impl BatchBuilder<'_> {
    /// Stores what `owner` has sent of its messages. With `notes_ends` a finished message is noted, because an older
    /// copy of it may still arrive.
    pub(super) fn store_frame(&mut self, owner: CopyOwner, frame: Frame, notes_ends: bool) -> Result<(), SpoolError> {
        for chunk in frame.chunks {
            self.state.copies.note_arriving(chunk.id);
            self.batch.put_cf(&self.families.body, chunk_key(chunk.id, chunk.chunk), chunk.bytes);
        }
        for one in frame.records {
            let stored = copy_key(one.id, owner);
            if !one.is_new && !self.new_copies.contains(&one.id) && self.store.copy(one.id, owner)?.is_none() {
                // Without its content. The comparison of both nodes finds it.
                continue;
            }
            if !one.body.is_empty() {
                self.batch.put_cf(&self.families.body, chunk_key(one.id, 0), one.body);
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
        for FinishedMessage { id, mut chunks, mut length } in frame.finished {
            if chunks == 0 && !self.new_copies.contains(&id) {
                // The sender does not know the size any more.
                let copy = self.store.copy(id, owner)?;
                (chunks, length) = copy.map_or((0, 0), |copy| (copy.chunks, copy.length));
            }
            self.batch.delete(copy_key(id, owner));
            self.delete_chunks(id, chunks);
            if notes_ends {
                self.batch.put(finished_key(id), []);
            }
            self.totals.copies_removed += 1;
            self.totals.copy_bytes_removed += length;
            self.has_deliveries = true;
        }
        Ok(())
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
            let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
            match &mut self.frame {
                Some(frame) if sent_on.is_none_or(|link| link == frame.link) => {
                    self.state.copies.frames.note_sent_again();
                    frame.add_message(&record, encoded, body);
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
            finished.into_iter().for_each(|one| frame.add_end(one));
        }
    }

    /// Fails if another node has taken over this node's messages since `epoch`, and with them these.
    fn check_epoch(&self, epoch: u64) -> Result<(), SpoolError> {
        if self.state.copies.epoch() == epoch { Ok(()) } else { Err(SpoolError::TakenOver) }
    }

    /// Makes copies of `owner` messages of this node, in its epoch. `from` is the owner's name. Returns how many.
    pub(super) fn adopt(
        &mut self,
        owner: CopyOwner,
        ids: &[MessageId],
        from: &str,
        epoch: u64,
    ) -> Result<u64, SpoolError> {
        self.check_epoch(epoch)?;
        let mut adopted = 0;
        for &id in ids {
            let Some(copy) = self.store.copy(id, owner)? else { continue };
            let is_here = self.has_message(id)? || self.store.held_in_quarantine(id)?.is_some();
            let is_finished = !is_here && self.store.is_noted_finished(id)?;
            if !is_here && !is_finished && copy.may_lack_chunks() && !self.store.has_chunks(id, copy.chunks)? {
                // Another node may have all of it.
                continue;
            }
            self.batch.delete(copy_key(id, owner));
            self.totals.copies_removed += 1;
            self.totals.copy_bytes_removed += copy.length;
            if is_finished {
                self.delete_chunks(id, copy.chunks);
            }
            if is_here || is_finished {
                continue;
            }
            match MessageRecord::decode(&copy.record) {
                Ok(record) => self.take_over(record, from)?,
                Err(error) => {
                    tracing::error!(message.id = %id, %error, "the record of a message that was taken over is damaged");
                    let reason = format!("its copy from {from} is damaged: {error}");
                    move_to_quarantine(self.store, &mut self.batch, &key(id), &copy.record, &reason)?;
                    self.totals.quarantined += 1;
                }
            }
            adopted += 1;
        }
        self.sync |= !ids.is_empty();
        Ok(adopted)
    }

    /// Takes over a message that another node has sent. Its chunks are stored already. Returns whether it was missing.
    pub(super) fn adopt_sent(&mut self, record: &[u8], from: &str, epoch: u64) -> Result<bool, SpoolError> {
        self.check_epoch(epoch)?;
        let record = MessageRecord::decode(record).map_err(|error| SpoolError::Encode(error.to_string()))?;
        self.state.copies.forget_arriving(record.id);
        let id = record.id;
        let is_here = self.has_message(id)? || self.store.held_in_quarantine(id)?.is_some();
        if is_here || self.store.is_noted_finished(id)? {
            return Ok(false);
        }
        self.take_over(record, from)?;
        self.sync = true;
        Ok(true)
    }

    fn has_message(&mut self, id: MessageId) -> Result<bool, SpoolError> {
        match self.overlay.get(id) {
            Some(known) => Ok(known.is_some()),
            None => self.store.is_queued(id),
        }
    }

    fn take_over(&mut self, mut record: MessageRecord, from: &str) -> Result<(), SpoolError> {
        let id = record.id;
        if self.store.is_quarantined(id)? {
            // It was damaged here. If only its content was, the record here may know of more deliveries than the copy.
            let is_current = |own: &MessageRecord| {
                (own.owner, own.epoch) == (self.store.node_id, self.state.copies.epoch())
                    && own.checksum == record.checksum
            };
            record = self.store.quarantined_record(id)?.filter(is_current).unwrap_or(record);
            self.store.drop_quarantined(&mut self.batch, id)?;
            self.totals.quarantined -= 1;
        }
        // A disk that was lost had the head, too.
        let is_tracked = record.owner == self.store.node_id && self.store.is_tracked(id)?;
        (record.owner, record.epoch, record.wants_copy) = (self.store.node_id, self.state.copies.epoch(), true);
        if !is_tracked {
            let head = to_json(&TrackingHead::of(&record, from))?;
            self.totals.tracking_bytes += entry_bytes(&key(id), &head);
            self.batch.put_cf(&self.families.tracking, key(id), head);
        }
        let at_ms = posthouse_runtime::clock::now_ms();
        let event = self.event(at_ms, TrackingEventKind::TakenOver, format!("from {from}"));
        self.put_tracking_step(id, Some(TrackingStatus::of(&record)), vec![event])?;
        let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
        self.batch.put_cf(&self.families.meta, key(id), encoded);
        self.totals.adopted += 1;
        self.totals.bytes_added += record.length;
        // Another node may have a copy, whoever made it.
        self.arrivals.push(Arrival { copy: CopyMark::POSSIBLE, ..Arrival::of(&record) });
        self.overlay.insert(id, Some(Arc::new(record)));
        Ok(())
    }

    /// Keeps messages of this node for the one that has taken them over. Returns how many.
    pub(super) fn give_up(&mut self, ids: &[MessageId]) -> Result<u64, SpoolError> {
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
            self.totals.removed += 1;
            self.totals.bytes_removed += record.length;
            self.totals.bytes_retained += record.length;
            given_up += 1;
        }
        self.sync |= given_up > 0;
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
        let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
        let owner = CopyOwner { node_id: self.store.node_id, epoch: record.epoch };
        self.batch.put(copy_key(record.id, owner), copy_value(record.length, record.chunks, &encoded));
        self.totals.copies_added += 1;
        self.totals.copy_bytes_added += record.length;
        Ok(())
    }

    /// Moves a damaged copy to quarantine, where an administrator finds it: no other node can take the message over.
    pub(super) fn quarantine_copy(&mut self, id: MessageId, owner: CopyOwner, reason: &str) -> Result<(), SpoolError> {
        let Some(copy) = self.store.copy(id, owner)? else { return Ok(()) };
        self.batch.delete(copy_key(id, owner));
        self.totals.copies_removed += 1;
        self.totals.copy_bytes_removed += copy.length;
        if !self.has_message(id)? && !self.store.is_quarantined(id)? {
            move_to_quarantine(self.store, &mut self.batch, &key(id), &copy.record, reason)?;
            self.totals.quarantined += 1;
        }
        self.sync = true;
        Ok(())
    }

    /// Deletes copies that no node needs any more.
    pub(super) fn discard_copies(&mut self, copies: &[(MessageId, CopyOwner)]) -> Result<(), SpoolError> {
        for &(id, owner) in copies {
            let Some(copy) = self.store.copy(id, owner)? else { continue };
            self.batch.delete(copy_key(id, owner));
            self.totals.copies_removed += 1;
            self.totals.copy_bytes_removed += copy.length;
            let has_others = self.store.copy_owners(id)?.iter().any(|other| *other != owner);
            // The same message may be coming back, as a copy or to be delivered from here.
            let is_coming = self.new_copies.contains(&id) || self.state.copies.is_arriving(id);
            if !has_others && !is_coming && !self.has_message(id)? && !self.store.is_retained(id)? {
                self.delete_chunks(id, copy.chunks);
            }
        }
        self.has_deliveries |= !copies.is_empty();
        Ok(())
    }

    /// Removes a message that must have two copies and has one. The client is told to send it again.
    pub(super) fn withdraw(&mut self, id: MessageId) -> Result<(), SpoolError> {
        let Some(record) = self.record(id)? else { return Ok(()) };
        let event = self.event(posthouse_runtime::clock::now_ms(), TrackingEventKind::Deleted, WITHDRAWN.to_owned());
        self.put_tracking_step(id, Some(TrackingStatus::Deleted), vec![event])?;
        self.remove(&record)?;
        self.sync = true;
        Ok(())
    }

    /// Notes ends that were sent on a connection which was closed before they were confirmed.
    pub(in crate::spool) fn note_lost_ends(&mut self, ids: &[MessageId]) {
        ids.iter().for_each(|id| self.batch.put(finished_key(*id), []));
    }

    /// Deletes notes of finished messages.
    pub(super) fn forget_ends(&mut self, ids: &[MessageId]) {
        ids.iter().for_each(|id| self.batch.delete(finished_key(*id)));
    }
}
