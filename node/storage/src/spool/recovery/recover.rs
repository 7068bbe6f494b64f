//! The scan at start. It reads every record and quarantines damaged ones. Message content is checked later by `verify`,
//! so that a node with a million messages starts in seconds. The queue then fetches the messages in pages, so that they
//! are never all in memory twice.

use std::sync::atomic::Ordering;

use rocksdb::{Direction, IteratorMode, ReadOptions, WriteBatch};

use super::quarantine::{QuarantineEntry, move_to_quarantine};
use super::quarantine_reason::QuarantineReason;
use crate::spool::arrivals::Arrivals;
use crate::spool::db::failed_index::{EVICTED_KEYS, Evicted, Kept};
use crate::spool::db::store::{BODY, META, QUARANTINE, Store, TRACKING, id_of, key, with_repair_hint};
use crate::spool::{Arrival, MessageId, MessageRecord, SpoolError};

/// Messages on one page for the queue; few in tests, so that they need several pages.
const PAGE_MESSAGES: usize = if cfg!(test) { 10 } else { 10_000 };

/// Result of the scan at start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Messages that wait for delivery, or have failed and are kept.
    pub kept: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Accepted messages whose records are damaged.
    pub quarantined: Vec<QuarantineEntry>,
}

/// Messages found at start that the queue has not fetched: those from `next` to `last`.
#[derive(Clone, Copy, Debug)]
pub(in crate::spool) struct Backlog {
    pub(in crate::spool) next: MessageId,
    last: MessageId,
}

/// Size of the files that hold message content, deleted content included.
fn stored_bytes(store: &Store) -> Result<u64, SpoolError> {
    let body = store.family(BODY)?;
    let size = |name: &str| store.db.property_int_value_cf(&body, name).ok().flatten().unwrap_or(0);
    Ok(size("rocksdb.live-sst-files-size").saturating_add(size("rocksdb.live-blob-file-size")))
}

/// Reads all records. Returns the report and the newest id on disk. Blocking; a million messages take seconds.
pub(in crate::spool) fn recover(
    store: &Store,
    arrivals: &Arrivals,
) -> Result<(RecoveryReport, Option<MessageId>), SpoolError> {
    let mut report = RecoveryReport::default();
    let (mut oldest, mut newest) = (None, None);
    let meta = store.family(META)?;
    for item in store.db.iterator_cf_opt(&meta, scan_options(), IteratorMode::Start) {
        let (stored, value) = item.map_err(|error| SpoolError::Io(with_repair_hint(error.as_ref())))?;
        match read(&stored, &value) {
            Ok(record) => {
                report.kept += 1;
                store.counters.uncopied.fetch_add(i64::from(!record.wants_copy), Ordering::Relaxed);
                report.bytes += record.length;
                if let Some(kept) = Kept::of(&record) {
                    store.failed().set(record.id, Some(kept));
                }
                oldest = oldest.or(Some(record.id));
                newest = Some(record.id);
            }
            Err(reason) => {
                let id = id_of(&stored).unwrap_or(MessageId(0));
                tracing::error!(message.id = %id, reason, "damaged message quarantined");
                metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
                let (mut batch, reason) = (WriteBatch::default(), QuarantineReason::Damaged(reason));
                move_to_quarantine(store, &mut batch, &stored, &value, &reason)?;
                store.write(batch, true)?;
                report.quarantined.push(QuarantineEntry { id, reason });
            }
        }
    }
    store.counters.messages.store(report.kept, Ordering::Relaxed);
    store.counters.bytes.store(report.bytes, Ordering::Relaxed);
    store.counters.quarantined.store(count_quarantined(store), Ordering::Relaxed);
    if let (Some(next), Some(last)) = (oldest, newest) {
        arrivals.set_backlog(Some(Backlog { next, last }));
    }
    let [messages, at_ms] = EVICTED_KEYS.map(|key| store.load_number(key).map(Option::unwrap_or_default));
    store.failed().evicted = Evicted { messages: messages?, at_ms: at_ms?.cast_signed() };
    store.count_retained()?;
    // The last run may have stopped before a compaction, so its deleted bytes are counted again.
    store.count_copies()?;
    let others =
        [&store.counters.retained_bytes, &store.counters.copy_bytes].map(|bytes| bytes.load(Ordering::Relaxed));
    let kept = others.into_iter().fold(report.bytes, u64::saturating_add);
    store.counters.freed_bytes.store(stored_bytes(store)?.saturating_sub(kept), Ordering::Relaxed);
    // Ids are never reused, not even those of tracked or half-received messages.
    for family in [META, BODY, TRACKING, QUARANTINE] {
        let last = store.db.iterator_cf(&store.family(family)?, IteratorMode::End).next();
        match last.transpose() {
            Ok(last) => newest = newest.max(last.and_then(|(stored, _)| id_of(&stored))),
            // The newest message may be damaged or unreadable. `verify` will find out, and ids also contain the time.
            Err(error) if family == BODY => {
                tracing::error!(%error, "the newest message content cannot be read");
            }
            Err(error) => return Err(SpoolError::Io(error.to_string())),
        }
    }
    Ok((report, newest))
}

/// Counts the quarantined messages. An unreadable one does not prevent the start.
fn count_quarantined(store: &Store) -> i64 {
    match store.quarantine_entries() {
        Ok(messages) => i64::try_from(messages.len()).unwrap_or(i64::MAX),
        Err(error) => {
            tracing::error!(%error, "quarantined messages cannot be counted");
            0
        }
    }
}

/// The next page of the backlog; the second value is `None` after the last page. Blocking.
pub(in crate::spool) fn next_page(
    store: &Store,
    backlog: Backlog,
) -> Result<(Vec<Arrival>, Option<Backlog>), SpoolError> {
    let meta = store.family(META)?;
    let mut page = Vec::new();
    let from = key(backlog.next);
    for item in store.db.iterator_cf_opt(&meta, scan_options(), IteratorMode::From(&from, Direction::Forward)) {
        let (stored, value) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
        let id = id_of(&stored).unwrap_or(MessageId(0));
        if id > backlog.last {
            break;
        }
        if page.len() >= PAGE_MESSAGES {
            return Ok((page, Some(Backlog { next: id, ..backlog })));
        }
        // `verify` quarantines a record that has become unreadable since the scan.
        page.extend(read(&stored, &value).map(|record| Arrival::of(&record)));
    }
    Ok((page, None))
}

/// Options for data that is read once: with readahead, and without filling the cache.
pub(in crate::spool) fn scan_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_readahead_size(2 * 1024 * 1024);
    options
}

fn read(stored: &[u8], value: &[u8]) -> Result<MessageRecord, String> {
    let record = MessageRecord::decode(value).map_err(|error| error.to_string())?;
    if stored != key(record.id) {
        return Err(format!("the record of {} is stored under another key", record.id));
    }
    Ok(record)
}
