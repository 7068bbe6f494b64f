//! Delivered messages that are kept for some time if the cluster's settings say so, for a next hop that loses mail. An
//! administrator can resend them; nothing is resent automatically.
//!
//! The record moves to a column family of its own in the batch that would have deleted the message, and the chunks stay
//! where they are. The oldest messages are deleted first, by age and by total size.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;
use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{Direction, IteratorMode, ReadOptions, WriteBatch};

use super::readdress::ResendOrder;
use super::resend::Resend;
use super::{EventDetail, TrackingHead};
use crate::spool::db::store::{BODY, ID_BYTES, RETAINED, Store, chunk_key, id_of, key};
use crate::spool::{
    MessageId, MessageRecord, Recipient, RecipientState, SpoolError, Tracking, TrackingFilter, TrackingStatus,
};

/// Messages resent at the same time. Free space is checked for that many at once.
pub const RESENDS_MAX: usize = 16;

/// The first byte of a key: a record by id, or id and size by time of delivery.
const RECORD: u8 = b'r';
const TIME: u8 = b't';
/// Messages deleted with one write.
const DELETED_PER_WRITE: usize = 1000;
/// Messages examined for one page, so that a filter with few matches still answers in time.
pub(super) const PAGE_SCANNED_MAX: usize = 20_000;
/// Bytes of the messages on one page, not counting the last one: that many are resent within seconds.
pub(super) const PAGE_BYTES: u64 = 64 << 20;

/// How many delivered messages are kept; by default none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionLimits {
    /// How long a message is kept after its delivery. Zero keeps none.
    pub age: Duration,
    /// Total size of the messages.
    pub bytes: u64,
}

/// The current limits.
#[derive(Debug, Default)]
pub(in crate::spool) struct Retention {
    age_ms: AtomicI64,
    bytes_max: AtomicU64,
    /// Prevents two prunings at once, which would subtract the same messages twice.
    pruning: Mutex<()>,
}

/// Where a search continues: time of completion in Unix milliseconds, and id.
pub type RetainedPosition = (i64, MessageId);

/// One page of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedPage {
    /// In order of completion.
    pub messages: Vec<MessageId>,
    /// The last message examined, from which the next page continues; `None` at the end.
    pub next: Option<RetainedPosition>,
}

impl Retention {
    /// Whether a completed message is kept.
    pub(in crate::spool) fn applies_to(&self, record: &MessageRecord) -> bool {
        let is_sent = record.recipients.iter().any(|recipient| recipient.state == RecipientState::Delivered);
        self.age_ms.load(Ordering::Relaxed) > 0 && is_sent
    }

    /// Whether the size limit is exceeded.
    pub(in crate::spool) fn is_over_limit(&self, store: &Store) -> bool {
        store.counters.retained_bytes.load(Ordering::Relaxed) > self.bytes_max.load(Ordering::Relaxed)
    }

    /// Deletes messages that are too old, and the oldest while their total size exceeds its limit or the `free` bytes
    /// of the disk: retained messages go before new mail is refused.
    pub(in crate::spool) fn prune(&self, store: &Store, now_ms: i64, free: u64) -> Result<(), SpoolError> {
        let _pruning = self.pruning.lock().unwrap_or_else(PoisonError::into_inner);
        let keep_from = now_ms.saturating_sub(self.age_ms.load(Ordering::Relaxed));
        let all = store.counters.retained_bytes.load(Ordering::Relaxed);
        let max = self.bytes_max.load(Ordering::Relaxed).min(free);
        // Deletes 10 % more than needed, so that the next message does not start this resent.
        let mut excess = if all > max { all - max / 10 * 9 } else { 0 };
        let (mut from, mut done) = ((0, MessageId(0)), false);
        while !done {
            let (mut batch, mut messages, mut bytes) = (WriteBatch::default(), 0, 0);
            let (sent, body) = (store.family(RETAINED)?, store.family(BODY)?);
            done = true;
            store.for_each_retained(from, |(at_ms, id), (length, chunks)| {
                if at_ms >= keep_from && bytes >= excess {
                    return Ok(false);
                }
                if messages >= DELETED_PER_WRITE {
                    (from, done) = ((at_ms, id), false);
                    return Ok(false);
                }
                (messages, bytes) = (messages + 1, bytes + length);
                batch.delete_cf(&sent, time_key((at_ms, id)));
                batch.delete_cf(&sent, record_key(id));
                // A message that is also kept for recipients that have failed still needs its content.
                if store.records_of(id)?.is_empty() {
                    (0..chunks).for_each(|chunk| batch.delete_cf(&body, chunk_key(id, chunk)));
                }
                Ok(true)
            })?;
            if messages == 0 {
                return Ok(());
            }
            store.write(batch, false)?;
            excess = excess.saturating_sub(bytes);
            store.counters.freed_bytes.fetch_add(bytes, Ordering::Relaxed);
            let left = |all: u64| Some(all.saturating_sub(bytes));
            let _ = store.counters.retained_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, left);
        }
        Ok(())
    }
}

fn record_key(id: MessageId) -> [u8; 1 + ID_BYTES] {
    let mut out = [RECORD; 1 + ID_BYTES];
    out[1..].copy_from_slice(&key(id));
    out
}

fn time_key((at_ms, id): RetainedPosition) -> [u8; 9 + ID_BYTES] {
    let mut out = [TIME; 9 + ID_BYTES];
    out[1..9].copy_from_slice(&u64::try_from(at_ms).unwrap_or(0).to_be_bytes());
    out[9..].copy_from_slice(&key(id));
    out
}

fn place(stored: &[u8]) -> Option<RetainedPosition> {
    let at: [u8; 8] = stored.get(1..9)?.try_into().ok()?;
    Some((i64::try_from(u64::from_be_bytes(at)).ok()?, id_of(&stored[9..])?))
}

/// Size and number of chunks of a message, from the value of its time key.
fn size_of(value: &[u8]) -> (u64, u32) {
    let length = value.get(..8).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
    (length, value.get(8..12).and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes))
}

impl Store {
    /// Adds to `batch` that a completed message is kept.
    pub(in crate::spool) fn retain(
        &self,
        batch: &mut WriteBatch,
        record: &MessageRecord,
        at_ms: i64,
    ) -> Result<(), SpoolError> {
        let family = self.family(RETAINED)?;
        let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
        batch.put_cf(&family, record_key(record.id), encoded);
        let size = [&record.length.to_be_bytes()[..], &record.chunks.to_be_bytes()].concat();
        batch.put_cf(&family, time_key((at_ms, record.id)), size);
        self.counters.retained_bytes.fetch_add(record.length, Ordering::Relaxed);
        Ok(())
    }

    /// Whether a message is kept, and its chunks with it.
    pub(in crate::spool) fn is_retained(&self, id: MessageId) -> Result<bool, SpoolError> {
        let found = self.db.get_pinned_cf(&self.family(RETAINED)?, record_key(id));
        Ok(found.map_err(|error| SpoolError::Io(error.to_string()))?.is_some())
    }

    fn retained_record(&self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        let found = self.db.get_cf(&self.family(RETAINED)?, record_key(id));
        let Some(bytes) = found.map_err(|error| SpoolError::Io(error.to_string()))? else { return Ok(None) };
        MessageRecord::decode(&bytes).map(Some).map_err(|error| SpoolError::Damaged { id, reason: error.to_string() })
    }

    /// Sums the size of what earlier runs kept.
    pub(in crate::spool) fn count_retained(&self) -> Result<(), SpoolError> {
        let mut bytes = 0;
        self.for_each_retained((0, MessageId(0)), |_, (length, _)| {
            bytes += length;
            Ok(true)
        })?;
        self.counters.retained_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Calls `visit` for messages in order of completion until it returns `false`.
    fn for_each_retained(
        &self,
        from: RetainedPosition,
        mut visit: impl FnMut(RetainedPosition, (u64, u32)) -> Result<bool, SpoolError>,
    ) -> Result<(), SpoolError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound([TIME + 1]);
        let start = time_key(from);
        let mode = IteratorMode::From(&start, Direction::Forward);
        for item in self.db.iterator_cf_opt(&self.family(RETAINED)?, options, mode) {
            let (stored, value) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
            if let Some(place) = place(&stored)
                && !visit(place, size_of(&value))?
            {
                break;
            }
        }
        Ok(())
    }

    fn retained_page(
        &self,
        filter: &TrackingFilter,
        (since_ms, until_ms): (i64, i64),
        after: Option<RetainedPosition>,
        messages_max: usize,
    ) -> Result<RetainedPage, SpoolError> {
        let mut page = RetainedPage::default();
        let (mut scanned, mut bytes) = (0, 0_u64);
        let first = (since_ms.max(0), MessageId(0)).max(after.unwrap_or((0, MessageId(0))));
        self.for_each_retained(first, |place, (length, _)| {
            let (at_ms, id) = place;
            if at_ms >= until_ms {
                return Ok(false);
            }
            if Some(place) == after {
                return Ok(true);
            }
            let is_meant = match self.retained_record(id) {
                Ok(Some(record)) => {
                    filter.matches(id, &TrackingHead::of(&record, &self.node_name))
                        && filter.status.is_none_or(|wanted| wanted == TrackingStatus::of(&record))
                        && record.recipients.iter().any(|one| filter.matches_error(&one.last_reply))
                }
                // It was pruned in the meantime.
                Ok(None) => false,
                // A damaged record must not hide other messages. Resending reports the damage.
                Err(SpoolError::Damaged { .. }) => filter.id.is_none_or(|wanted| wanted == id),
                Err(error) => return Err(error),
            };
            if is_meant {
                page.messages.push(id);
                bytes = bytes.saturating_add(length);
            }
            scanned += 1;
            let is_full = page.messages.len() >= messages_max || bytes >= PAGE_BYTES || scanned >= PAGE_SCANNED_MAX;
            page.next = is_full.then_some(place);
            Ok(!is_full)
        })?;
        Ok(page)
    }
}

impl Tracking<'_> {
    /// Sets how many delivered messages are kept from now on. Upkeep soon deletes the others.
    pub fn set_retention(self, limits: RetentionLimits) {
        let retention = &self.spool.state.retention;
        retention.age_ms.store(i64::try_from(limits.age.as_millis()).unwrap_or(i64::MAX), Ordering::Relaxed);
        retention.bytes_max.store(limits.bytes, Ordering::Relaxed);
        self.spool.state.upkeep_wanted.notify_one();
    }

    /// One page of the kept messages that match `filter` and were completed in `period` (from its first millisecond to
    /// before its last): at most `messages_max` of those after `after`, and a few megabytes.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn retained(
        self,
        filter: TrackingFilter,
        period: (i64, i64),
        after: Option<RetainedPosition>,
        messages_max: usize,
    ) -> Result<RetainedPage, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.retained_page(&filter, period, after, messages_max)).await
    }

    /// Drops the column family of retained messages, so that reading it fails.
    #[cfg(any(test, feature = "testing"))]
    pub fn lose_retained(self) {
        self.spool.store.db.drop_cf(RETAINED).expect("every spool has it");
    }

    /// Resends a kept message: queues a new message with the same content for the recipients to whom it was delivered,
    /// or for those of them that match `filter`. Returns the id of the
    /// new one, or `None` if the message is not kept or no recipient matches.
    ///
    /// # Errors
    /// When the disk fails or is low on space, or the message is damaged.
    pub async fn resend(
        self,
        id: MessageId,
        at_ms: i64,
        filter: &TrackingFilter,
        order: ResendOrder<'_>,
    ) -> Result<Option<MessageId>, SpoolError> {
        let Some(resend) = self.prepare_resend(id, filter, order).await? else { return Ok(None) };
        let new_id = self.spool.queue_again(resend, ShadowPolicy::Prefer, at_ms, order).await?;
        self.spool.note_resent(id, at_ms, EventDetail::ResentAs { new_id, by: order.by }.to_string()).await?;
        Ok(Some(new_id))
    }

    pub(in crate::spool) async fn prepare_resend(
        self,
        id: MessageId,
        filter: &TrackingFilter,
        order: ResendOrder<'_>,
    ) -> Result<Option<Resend>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        let Some(record) = run_blocking(move || store.retained_record(id)).await? else { return Ok(None) };
        // An error selects the message, and belongs to another recipient.
        let filter = TrackingFilter { error: None, ..filter.clone() };
        let is_meant = |one: &Recipient| one.state == RecipientState::Delivered && filter.means(one);
        self.spool.prepare_resend(record, is_meant, order).await
    }
}
