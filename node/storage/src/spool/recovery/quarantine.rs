//! Quarantine: damaged messages, and those that crashed delivery workers repeatedly (Exchange's poison queue). They are
//! never delivered and never expire until an administrator releases or deletes them.
//!
//! Another node that has a copy must not deliver a message that crashed workers here, so there it is held. A damaged
//! message leaves the quarantine when another node has it whole.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{IteratorMode, ReadOptions, WriteBatch};

use crate::spool::copies::RecordKey;
use crate::spool::db::record::Held;
use crate::spool::db::store::{BODY, ID_BYTES, META, QUARANTINE, Store, chunk_key, id_of, key};
use crate::spool::write::change::Change;
use crate::spool::write::message_update::MessageUpdate;
use crate::spool::{FoundRecord, MessageId, MessageRecord, QuarantineReason, Spool, SpoolError};

/// The quarantine of a spool. See [`Spool::quarantine`].
#[derive(Clone, Copy)]
pub struct Quarantine<'a> {
    pub(in crate::spool) spool: &'a Spool,
}

/// Held while chunks may return from the quarantine.
#[derive(Default)]
pub(in crate::spool) struct QuarantineLock(Mutex<()>);

impl QuarantineLock {
    pub(in crate::spool) fn lock(&self) -> MutexGuard<'_, ()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::spool) fn try_lock(&self) -> Option<MutexGuard<'_, ()>> {
        self.0.try_lock().ok()
    }
}

/// A quarantined message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedMessage {
    /// The message.
    pub id: MessageId,
    /// Why it was quarantined.
    pub reason: QuarantineReason,
    /// Its record, if that can still be read.
    pub record: Option<MessageRecord>,
}

/// Which message is in quarantine, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantineEntry {
    /// The message.
    pub id: MessageId,
    /// Why it was quarantined.
    pub reason: QuarantineReason,
}

/// Keys in the column family: the key of the message's record, one of these tags, and for a chunk its number.
const TAG_REASON: u8 = b'r';
const TAG_META: u8 = b'm';
const TAG_BODY: u8 = b'b';
/// RocksDB's error text for a damaged blob whose table is whole.
const DAMAGED_BLOB: &str = "Blob CRC mismatch";

/// The key of a message's reason; present for every quarantined message.
fn reason_key(id: MessageId) -> [u8; ID_BYTES + 1] {
    tagged_key(id, TAG_REASON)
}

fn tagged_key(id: MessageId, tag: u8) -> [u8; ID_BYTES + 1] {
    let mut out = [tag; ID_BYTES + 1];
    out[..ID_BYTES].copy_from_slice(&key(id));
    out
}

/// Adds an entry to `batch`. The chunks stay where they are.
pub(in crate::spool) fn put_quarantined(
    store: &Store,
    batch: &mut WriteBatch,
    stored: &[u8],
    meta: &[u8],
    reason: &QuarantineReason,
) -> Result<(), SpoolError> {
    let quarantine = store.family(QUARANTINE)?;
    batch.put_cf(&quarantine, [stored, &[TAG_REASON]].concat(), reason.to_string());
    batch.put_cf(&quarantine, [stored, &[TAG_META]].concat(), meta);
    Ok(())
}

/// Adds to `batch` that the record stored under `stored`, and its chunks, move to quarantine.
pub(in crate::spool) fn move_to_quarantine(
    store: &Store,
    batch: &mut WriteBatch,
    stored: &[u8],
    meta: &[u8],
    reason: &QuarantineReason,
) -> Result<(), SpoolError> {
    let (quarantine, body) = (store.family(QUARANTINE)?, store.family(BODY)?);
    let tagged = |tag: u8, rest: &[u8]| [stored, &[tag], rest].concat();
    put_quarantined(store, batch, stored, meta, reason)?;
    batch.delete_cf(&store.family(META)?, stored);
    let Some(id) = id_of(stored).filter(|_| stored.len() == ID_BYTES) else { return Ok(()) };
    let chunks = |verified| {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(chunk_key(id, 0));
        options.set_iterate_upper_bound(key(MessageId(id.0.saturating_add(1))));
        options.set_verify_checksums(verified);
        store.db.iterator_cf_opt(&body, options, IteratorMode::Start)
    };
    // Damaged blobs are copied too, without the check. If they stayed, the next compaction that moves them would fail,
    // and RocksDB stops all writes after that, again after each start.
    let is_damaged = chunks(true).find_map(Result::err).is_some_and(|error| error.as_ref().contains(DAMAGED_BLOB));
    for item in chunks(!is_damaged) {
        // An unreadable chunk stays where it is: nothing of a message is thrown away.
        let Ok((chunk, bytes)) = item else { break };
        batch.put_cf(&quarantine, tagged(TAG_BODY, &chunk[ID_BYTES..]), &bytes);
        batch.delete_cf(&body, &chunk);
    }
    Ok(())
}

/// A quarantined message as other nodes must have it. `None` unless it has crashed workers.
pub(in crate::spool) fn held_copy(mut record: MessageRecord, reason: &QuarantineReason) -> Option<MessageRecord> {
    if !reason.is_crashed() {
        return None;
    }
    let held = Held { at_ms: record.received_at_ms, by: format!("quarantine: {reason}") };
    record.held.get_or_insert(held);
    Some(record)
}

impl Store {
    /// Lists the quarantined messages.
    pub(in crate::spool) fn quarantine_entries(&self) -> Result<Vec<QuarantineEntry>, SpoolError> {
        let mut found = Vec::new();
        let mut stored = self.db.raw_iterator_cf(&self.family(QUARANTINE)?);
        stored.seek_to_first();
        while let Some(name) = stored.key() {
            let Some(id) = id_of(name) else {
                stored.next();
                continue;
            };
            // Seeks from reason to reason, past the records and bodies between them.
            let reason = reason_key(id);
            stored.seek(reason);
            if stored.key() == Some(&reason[..]) {
                let reason = QuarantineReason::parse(&String::from_utf8_lossy(stored.value().unwrap_or_default()));
                found.push(QuarantineEntry { id, reason });
            }
            let Some(next) = id.0.checked_add(1) else { break };
            stored.seek(key(MessageId(next)));
        }
        stored.status().map_err(|error| SpoolError::Io(error.to_string()))?;
        Ok(found)
    }

    fn quarantined_messages(&self) -> Result<Vec<QuarantinedMessage>, SpoolError> {
        let mut found = Vec::new();
        for QuarantineEntry { id, reason } in self.quarantine_entries()? {
            let meta = self.db.get_cf(&self.family(QUARANTINE)?, tagged_key(id, TAG_META));
            let meta = meta.map_err(|error| SpoolError::Io(error.to_string()))?;
            let record = meta.and_then(|bytes| MessageRecord::decode(&bytes).ok());
            found.push(QuarantinedMessage { id, reason, record });
        }
        Ok(found)
    }

    fn quarantined_item(&self, id: MessageId, tag: u8) -> Result<Option<Vec<u8>>, SpoolError> {
        self.db.get_cf(&self.family(QUARANTINE)?, tagged_key(id, tag)).map_err(|error| self.unreadable(&error))
    }

    pub(in crate::spool) fn quarantine_reason(&self, id: MessageId) -> Result<Option<QuarantineReason>, SpoolError> {
        Ok(self
            .quarantined_item(id, TAG_REASON)?
            .map(|reason| QuarantineReason::parse(&String::from_utf8_lossy(&reason))))
    }

    pub(in crate::spool) fn is_quarantined(&self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.quarantine_reason(id)?.is_some())
    }

    /// The entry of a message.
    pub(in crate::spool) fn quarantined(&self, id: MessageId) -> Result<Option<FoundRecord>, SpoolError> {
        let Some(reason) = self.quarantine_reason(id)? else { return Ok(None) };
        let record = self.quarantined_item(id, TAG_META)?.and_then(|bytes| MessageRecord::decode(&bytes).ok());
        let is_brought = record.as_ref().is_some_and(|record| record.owner != self.node_id);
        let is_parked = matches!(reason, QuarantineReason::Unknown(_)) || reason.is_crashed() && is_brought;
        Ok(Some(FoundRecord { key: RecordKey::Quarantined, record, is_parked }))
    }

    /// A message that crashed workers, as other nodes must have it.
    pub(in crate::spool) fn held_in_quarantine(&self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        let Some(reason) = self.quarantine_reason(id)?.filter(QuarantineReason::is_crashed) else {
            return Ok(None);
        };
        Ok(self.quarantined(id)?.and_then(|found| held_copy(found.record?, &reason)))
    }

    /// All messages that crashed workers, as other nodes must have them, the oldest first.
    pub(in crate::spool) fn all_held_in_quarantine(&self) -> Result<Vec<MessageRecord>, SpoolError> {
        let mut found = Vec::new();
        for entry in self.quarantine_entries()?.iter().filter(|entry| entry.reason.is_crashed()) {
            found.extend(self.held_in_quarantine(entry.id)?);
        }
        Ok(found)
    }

    /// The record of which another node should have a copy: of a queued message, or of one that crashed workers.
    pub(in crate::spool) fn copied_record(&self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        match self.record(id)? {
            Some(record) => Ok(Some(record)),
            None => self.held_in_quarantine(id),
        }
    }

    /// A chunk of any message, also from the quarantine.
    pub(in crate::spool) fn copied_chunk(&self, id: MessageId, chunk: u32) -> Result<Vec<u8>, SpoolError> {
        if let Some(bytes) = self.chunk(id, chunk)? {
            return Ok(bytes);
        }
        let stored = [&tagged_key(id, TAG_BODY)[..], &chunk.to_be_bytes()].concat();
        let found = self.db.get_cf(&self.family(QUARANTINE)?, stored).map_err(|error| error.to_string());
        let found = found.and_then(|found| found.ok_or_else(|| format!("chunk {chunk} is missing")));
        found.map_err(|reason| SpoolError::Damaged { id, reason })
    }

    /// Adds to `batch` that a message leaves quarantine. Its chunks return to their place, unless they were mended
    /// there. Returns whether it was in quarantine.
    pub(in crate::spool) fn leave_quarantine(&self, batch: &mut WriteBatch, id: MessageId) -> Result<bool, SpoolError> {
        let Some(found) = self.quarantined(id)? else { return Ok(false) };
        let body = self.family(BODY)?;
        for chunk in 0..found.record.map_or(0, |record| record.chunks) {
            if matches!(self.db.get_pinned_cf(&body, chunk_key(id, chunk)), Ok(None))
                && let Ok(bytes) = self.copied_chunk(id, chunk)
            {
                batch.put_cf(&body, chunk_key(id, chunk), bytes);
            }
        }
        batch.delete_range_cf(&self.family(QUARANTINE)?, key(id), key(MessageId(id.0.saturating_add(1))));
        Ok(true)
    }
}

impl Quarantine<'_> {
    /// Quarantines a damaged message.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn add(self, id: MessageId, at_ms: i64, reason: &str) -> Result<(), SpoolError> {
        tracing::error!(message.id = %id, reason, "damaged message quarantined");
        metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
        let reason = QuarantineReason::Damaged(reason.to_owned());
        self.spool.change(|done| Change::Quarantine { id, at_ms, reason, done }).await.map(drop)
    }

    /// The quarantined messages, oldest first.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn list(self) -> Result<Vec<QuarantinedMessage>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.quarantined_messages()).await
    }

    /// The ids and reasons of the quarantined messages, oldest first, without reading their records.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn entries(self) -> Result<Vec<QuarantineEntry>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.quarantine_entries()).await
    }

    /// Moves a quarantined message back to the queue if `release` is set, else deletes it. `by` goes to message
    /// tracking. Returns whether the message was in quarantine.
    ///
    /// # Errors
    /// When the disk fails, or the record of a message to be released cannot be read.
    pub async fn resolve(self, id: MessageId, at_ms: i64, release: bool, by: &str) -> Result<bool, SpoolError> {
        let by = by.to_owned();
        let found = self.spool.alone(move |batch| {
            if release { batch.release(id, at_ms, by) } else { batch.discard(id, at_ms, by) }.map(u64::from)
        });
        Ok(found.await? > 0)
    }

    /// Ends a damaged message that no member has whole: `update` fails its recipients and has the reports. Returns
    /// whether it was in quarantine, and this node's.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn fail(self, update: MessageUpdate) -> Result<bool, SpoolError> {
        Ok(self.spool.alone(move |batch| batch.fail_quarantined(update).map(u64::from)).await? > 0)
    }
}
