//! Moves messages into the quarantine and out of it.

use posthouse_policy::shadow::Receipt;

use super::deletion::End;
use super::{BatchBuilder, limit_events};
use crate::spool::copies::{RecordKey, copy_key};
use crate::spool::db::store::key;
use crate::spool::recovery::quarantine::{held_copy, move_to_quarantine, put_quarantined};
use crate::spool::tracking::counting::Changed;
use crate::spool::write::message_update::apply;
use crate::spool::{
    MessageId, MessageRecord, MessageUpdate, QuarantineReason, RecipientState, SpoolError, TrackingEventKind,
    TrackingStatus,
};

impl BatchBuilder<'_> {
    /// Moves a queued message to quarantine. Returns whether it was found.
    pub(super) fn quarantine(
        &mut self,
        id: MessageId,
        at_ms: i64,
        reason: &QuarantineReason,
    ) -> Result<bool, SpoolError> {
        drop(self.state.recent.lock().remove(id));
        let meta = match self.overlay.get(id) {
            Some(None) => return Ok(false),
            // With the latest recipient states: a released message must not go again to recipients that have it.
            Some(Some(record)) => record.stored()?,
            None => match self.store.db.get_cf(&self.families.meta, key(id)) {
                Ok(Some(stored)) => stored,
                Ok(None) => return Ok(false),
                Err(error) => return Err(self.store.unreadable(&error)),
            },
        };
        let record = MessageRecord::decode(&meta).ok();
        self.totals.bytes_removed += record.as_ref().map_or(0, |record| record.length);
        self.totals.uncopied -= i64::from(record.as_ref().is_some_and(|record| !record.wants_copy));
        move_to_quarantine(self.store, &mut self.batch, &key(id), &meta, reason)?;
        if let (Some(frame), Some(held)) = (&mut self.frame, record.and_then(|record| held_copy(record, reason)))
            && held.wants_copy
        {
            frame.add_change(&held, held.stored()?);
        }
        let event = self.event(at_ms, TrackingEventKind::Quarantined, reason.to_string());
        self.put_tracking_step(id, None, vec![event])?;
        self.overlay.insert(id, None);
        self.totals.failed.push((id, None));
        self.totals.removed += 1;
        self.totals.quarantined += 1;
        self.sync = true;
        Ok(true)
    }

    /// Moves a record to quarantine, where an administrator decides about it. This node does not own it.
    pub(in crate::spool) fn park(
        &mut self,
        id: MessageId,
        record: RecordKey,
        reason: &QuarantineReason,
    ) -> Result<(), SpoolError> {
        let entry = self.store.quarantine_reason(id)?;
        // No member mends or reports a damaged message that no member owns, so its entry must wait for a decision too.
        let replaces = matches!((&entry, reason), (Some(QuarantineReason::Damaged(_)), QuarantineReason::Unknown(_)));
        if self.store.is_queued(id)? || entry.is_some() && !replaces {
            return Ok(());
        }
        let stored = match record {
            RecordKey::Copy(owner) => {
                let Some(copy) = self.store.copy(id, owner)? else { return Ok(()) };
                self.batch.delete(copy_key(id, owner));
                self.totals.copies_removed += 1;
                self.totals.copy_bytes_removed += copy.length;
                copy.record
            }
            RecordKey::Quarantined => {
                let Some(own) = self.store.quarantined(id)?.and_then(|found| found.record) else { return Ok(()) };
                own.stored()?
            }
            RecordKey::Queued => return Ok(()),
        };
        put_quarantined(self.store, &mut self.batch, &key(id), &stored, reason)?;
        if entry.is_none() {
            self.totals.quarantined += 1;
        }
        Ok(())
    }

    /// Moves a message from quarantine to the queue. Returns whether it was there, and is this node's to release.
    pub(in crate::spool) fn release(&mut self, id: MessageId, at_ms: i64, by: String) -> Result<bool, SpoolError> {
        let releasable = self.store.releasable(id, &self.state.copies)?;
        let Some((mut record, is_beyond_repair)) = releasable else { return Ok(false) };
        // It starts again: no crashes counted, and the next attempt now.
        record.crashes = 0;
        record.replacements.retain(|one| *one != id);
        for recipient in &mut record.recipients {
            recipient.next_attempt_ms = 0;
            if is_beyond_repair && QuarantineReason::is_beyond_repair_reply(&recipient.last_reply) {
                recipient.state = RecipientState::Pending;
            }
        }
        if record.has_ended() {
            // It had failed before it was damaged.
            record.kept_since_ms = Some(self.state.clock.start_of_age(at_ms));
        }
        let event = self.event(at_ms, TrackingEventKind::Released, by);
        let record = self.queue(record, "the quarantine", event)?;
        self.put_record(record)?;
        Ok(true)
    }

    /// Deletes a message from quarantine for an administrator. Returns whether it was there.
    pub(in crate::spool) fn discard(&mut self, id: MessageId, at_ms: i64, by: String) -> Result<bool, SpoolError> {
        let Some(found) = self.store.quarantined(id)? else { return Ok(false) };
        let is_own = |record: &MessageRecord| (record.owner, record.epoch) == self.own_epoch();
        // The entry of a message that another node has taken over says nothing about that node's record.
        let ends = found.is_parked || found.record.as_ref().is_none_or(is_own);
        let is_last = self.store.records_of(id)?.len() == 1 && !self.store.is_retained(id)?;
        self.delete_record(id, (RecordKey::Quarantined, 0), Receipt::Ended)?;
        if is_last {
            self.delete_content(id, None);
        }
        if ends {
            self.note_ends(&[id]);
            found.record.inspect(|record| self.announce_end(record, End::deleted(record)));
        }
        let event = self.event(at_ms, TrackingEventKind::Deleted, by);
        self.put_tracking_step(id, ends.then_some(TrackingStatus::Deleted), vec![event])?;
        Ok(true)
    }

    /// Ends a quarantined message that no member has whole, and queues its reports. Its entry stays, so that `status`
    /// names it. Returns whether it was there.
    pub(in crate::spool) fn fail_quarantined(&mut self, update: MessageUpdate) -> Result<bool, SpoolError> {
        let MessageUpdate { id, at_ms, outcomes, mut events, reports, via, .. } = update;
        let Some(mut record) = self.store.quarantined(id)?.and_then(|found| found.record) else { return Ok(false) };
        if (record.owner, record.epoch) != self.own_epoch() || record.has_ended() {
            return Ok(false);
        }
        let end = End::deleted(&record);
        let changed = apply(&mut record, outcomes, false);
        record.kept_since_ms = None;
        self.queue_reports(&mut record, reports, &changed, at_ms, &mut events)?;
        if record.parent.is_some() && record.replacements.is_empty() {
            // Nothing takes its place, so its end must not count for the message that it has replaced.
            record.replacements.push(id);
        }
        limit_events(&mut record, &mut events);
        self.put_status(&record, events)?;
        let before = self.store.quarantine_reason(id)?.map(|before| before.to_string());
        let reason = QuarantineReason::BeyondRepair(before.unwrap_or_default());
        put_quarantined(self.store, &mut self.batch, &key(id), &record.stored()?, &reason)?;
        self.announce_end(&record, end);
        self.store.flawed().remove(&id);
        self.totals.changed.push(Changed { record: record.into(), recipients: changed, at_ms, via });
        Ok(true)
    }

    pub(super) fn own_epoch(&self) -> (u64, u64) {
        (self.store.node_id, self.epoch)
    }
}
