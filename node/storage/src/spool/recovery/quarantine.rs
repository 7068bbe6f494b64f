//! Quarantine: damaged messages, and those that crashed delivery workers repeatedly (Exchange's poison queue). They are
//! never delivered and never expire until an administrator releases or deletes them.
//!
//! The committer only adds messages here. Releasing and deleting change nothing that it writes, so they write directly.
//!
//! Another node that has a copy must not deliver a message that crashed workers here, so there it is held. The copy of
//! a damaged message is whole: it is fetched, and replaces the message.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{IteratorMode, ReadOptions, WriteBatch};

use crate::spool::db::record::Held;
use crate::spool::db::store::{BODY, ID_BYTES, META, QUARANTINE, Store, chunk_key, id_of, key};
use crate::spool::state::SpoolState;
use crate::spool::write::change::Change;
use crate::spool::write::message_update::MessageUpdate;
use crate::spool::{Arrival, MessageId, MessageRecord, Spool, SpoolError, TrackingEvent, TrackingEventKind};

/// The quarantine of a spool. See [`Spool::quarantine`].
#[derive(Clone, Copy)]
pub struct Quarantine<'a> {
    pub(in crate::spool) spool: &'a Spool,
}

/// Held while a message is released or deleted from quarantine.
#[derive(Default)]
pub(in crate::spool) struct QuarantineLock(Mutex<()>);

impl QuarantineLock {
    pub(in crate::spool) fn lock(&self) -> MutexGuard<'_, ()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A quarantined message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedMessage {
    /// The message.
    pub id: MessageId,
    /// Why it was quarantined.
    pub reason: String,
    /// Its record, if that can still be read.
    pub record: Option<MessageRecord>,
}

/// Which message is in quarantine, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantineEntry {
    /// The message.
    pub id: MessageId,
    /// Why it was quarantined.
    pub reason: String,
}

/// Keys in the column family: the key of the message's record, one of these tags, and for a chunk its number.
const TAG_REASON: u8 = b'r';
const TAG_META: u8 = b'm';
const TAG_BODY: u8 = b'b';
/// RocksDB's error text for a damaged blob whose table is whole.
const DAMAGED_BLOB: &str = "Blob CRC mismatch";

/// The key of a message's reason; present for every quarantined message.
pub(super) fn reason_key(id: MessageId) -> [u8; ID_BYTES + 1] {
    tagged_key(id, TAG_REASON)
}

fn tagged_key(id: MessageId, tag: u8) -> [u8; ID_BYTES + 1] {
    let mut out = [tag; ID_BYTES + 1];
    out[..ID_BYTES].copy_from_slice(&key(id));
    out
}

/// Adds to `batch` that the record stored under `stored`, and its chunks, move to quarantine.
pub(in crate::spool) fn move_to_quarantine(
    store: &Store,
    batch: &mut WriteBatch,
    stored: &[u8],
    meta: &[u8],
    reason: &str,
) -> Result<(), SpoolError> {
    let (quarantine, body) = (store.family(QUARANTINE)?, store.family(BODY)?);
    let tagged = |tag: u8, rest: &[u8]| [stored, &[tag], rest].concat();
    batch.put_cf(&quarantine, tagged(TAG_REASON, &[]), reason);
    batch.put_cf(&quarantine, tagged(TAG_META, &[]), meta);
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

/// A quarantined message as other nodes must have it. `None` if it is damaged: then it has crashed no worker.
pub(in crate::spool) fn held_copy(mut record: MessageRecord, reason: &str) -> Option<MessageRecord> {
    if record.crashes == 0 {
        return None;
    }
    let held = Held { at_ms: record.received_at_ms, by: format!("quarantine: {reason}") };
    record.held.get_or_insert(held);
    Some(record)
}

/// A key and its value.
type Item = (Box<[u8]>, Box<[u8]>);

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
                let reason = String::from_utf8_lossy(stored.value().unwrap_or_default()).into_owned();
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
        let found = self.db.get_cf(&self.family(QUARANTINE)?, tagged_key(id, tag));
        found.map_err(|error| SpoolError::Io(error.to_string()))
    }

    pub(in crate::spool) fn is_quarantined(&self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.quarantined_item(id, TAG_REASON)?.is_some())
    }

    /// A message that crashed workers, as other nodes must have it.
    pub(in crate::spool) fn held_in_quarantine(&self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        let Some(reason) = self.quarantined_item(id, TAG_REASON)? else { return Ok(None) };
        Ok(self.quarantined_record(id)?.and_then(|record| held_copy(record, &String::from_utf8_lossy(&reason))))
    }

    /// The record of a quarantined message, if it can be read.
    pub(in crate::spool) fn quarantined_record(&self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        Ok(self.quarantined_item(id, TAG_META)?.and_then(|bytes| MessageRecord::decode(&bytes).ok()))
    }

    /// All messages that crashed workers, as other nodes must have them, the oldest first.
    pub(in crate::spool) fn all_held_in_quarantine(&self) -> Result<Vec<MessageRecord>, SpoolError> {
        let mut found = Vec::new();
        for QuarantineEntry { id, .. } in self.quarantine_entries()? {
            found.extend(self.held_in_quarantine(id)?);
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

    /// A chunk of such a message.
    pub(in crate::spool) fn copied_chunk(&self, id: MessageId, chunk: u32) -> Result<Option<Vec<u8>>, SpoolError> {
        if let Some(bytes) = self.chunk(id, chunk)? {
            return Ok(Some(bytes));
        }
        let stored = [&tagged_key(id, TAG_BODY)[..], &chunk.to_be_bytes()].concat();
        let found = self.db.get_cf(&self.family(QUARANTINE)?, stored);
        found.map_err(|error| SpoolError::Io(error.to_string()))
    }

    /// Everything that quarantine holds of a message: reason, record and chunks.
    fn quarantined_items(&self, id: MessageId) -> Result<Vec<Item>, SpoolError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(key(id));
        options.set_iterate_upper_bound(key(MessageId(id.0.saturating_add(1))));
        let items = self.db.iterator_cf_opt(&self.family(QUARANTINE)?, options, IteratorMode::Start);
        items.collect::<Result<_, _>>().map_err(|error| SpoolError::Io(error.to_string()))
    }

    /// Adds to `batch` that a message leaves quarantine, and that its chunks return to their place. Returns its record
    /// as it is stored; `None` if it is not in quarantine.
    pub(in crate::spool) fn leave_quarantine(
        &self,
        batch: &mut WriteBatch,
        id: MessageId,
    ) -> Result<Option<Vec<u8>>, SpoolError> {
        let (body, quarantine) = (self.family(BODY)?, self.family(QUARANTINE)?);
        let mut meta = None;
        for (stored, value) in self.quarantined_items(id)? {
            batch.delete_cf(&quarantine, &stored);
            match stored.get(ID_BYTES) {
                Some(&TAG_META) => meta = Some(value.into_vec()),
                Some(&TAG_BODY) => batch.put_cf(&body, [&key(id)[..], &stored[ID_BYTES + 1..]].concat(), value),
                _ => {}
            }
        }
        Ok(meta)
    }

    /// Adds to `batch` that a message in quarantine is deleted.
    pub(in crate::spool) fn drop_quarantined(&self, batch: &mut WriteBatch, id: MessageId) -> Result<(), SpoolError> {
        let quarantine = self.family(QUARANTINE)?;
        self.quarantined_items(id)?.iter().for_each(|(stored, _)| batch.delete_cf(&quarantine, stored));
        Ok(())
    }

    /// Moves a message back to the queue. Returns whether it was in quarantine.
    fn release(&self, state: &SpoolState, id: MessageId) -> Result<bool, SpoolError> {
        let _guard = state.quarantine.lock();
        let mut batch = WriteBatch::default();
        let Some(stored) = self.leave_quarantine(&mut batch, id)? else { return Ok(false) };
        let mut record =
            MessageRecord::decode(&stored).map_err(|error| SpoolError::Damaged { id, reason: error.to_string() })?;
        if record.crashes > 0 && record.epoch < state.copies.epoch() {
            // Another node has taken it over, and holds it.
            return Ok(false);
        }
        // It starts again: no crashes counted, and the next attempt now.
        record.crashes = 0;
        (record.owner, record.epoch) = (self.node_id, state.copies.epoch());
        record.recipients.iter_mut().for_each(|recipient| recipient.next_attempt_ms = 0);
        let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
        batch.put_cf(&self.family(META)?, key(id), encoded);
        self.write(batch, true)?;
        self.counters.quarantined.fetch_sub(1, Ordering::Relaxed);
        self.counters.messages.fetch_add(1, Ordering::Relaxed);
        self.counters.bytes.fetch_add(record.length, Ordering::Relaxed);
        state.arrivals.add([Arrival::of(&record)]);
        state.arrivals.arrived.notify_one();
        Ok(true)
    }

    /// Deletes a message from quarantine. Returns whether it was there.
    fn discard(&self, state: &SpoolState, id: MessageId) -> Result<bool, SpoolError> {
        let _guard = state.quarantine.lock();
        let (items, quarantine) = (self.quarantined_items(id)?, self.family(QUARANTINE)?);
        let mut batch = WriteBatch::default();
        items.iter().for_each(|(stored, _)| batch.delete_cf(&quarantine, stored));
        // Chunks that were unreadable when the message was quarantined are still in their own family.
        batch.delete_range_cf(&self.family(BODY)?, key(id), key(MessageId(id.0.saturating_add(1))));
        if items.is_empty() {
            return Ok(false);
        }
        self.write(batch, true)?;
        self.counters.quarantined.fetch_sub(1, Ordering::Relaxed);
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
        let reason = reason.to_owned();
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
        let (store, state) = (Arc::clone(&self.spool.store), Arc::clone(&self.spool.state));
        let resolve = move || if release { store.release(&state, id) } else { store.discard(&state, id) };
        let found = run_blocking(resolve).await?;
        if found {
            let event = if release { TrackingEventKind::Released } else { TrackingEventKind::Deleted };
            let node = self.spool.store.node_name.clone();
            let event = TrackingEvent { at_ms, event, node, detail: by.to_owned(), ..TrackingEvent::default() };
            self.spool
                .update(MessageUpdate { id, at_ms, outcomes: vec![], events: vec![event], reports: vec![] })
                .await?;
        }
        Ok(found)
    }
}
