//! Verification after a start, while mail flows: reads every message that was in the spool once, quarantines damaged
//! ones and deletes chunks that were never committed. Delivery does not wait for it, because each reader verifies what
//! it reads.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use posthouse_runtime::shutdown::run_blocking;
use rocksdb::WriteBatch;
use tokio::sync::oneshot;

use super::quarantine::reason_key;
use super::recover::scan_options;
use crate::spool::copies::state::CopyState;
use crate::spool::db::record::BodyHasher;
use crate::spool::db::store::{BODY, ID_BYTES, META, QUARANTINE, Store, TRACKING, chunk_key, id_of, key};
use crate::spool::tracking::entry_bytes;
use crate::spool::write::change::Change;
use crate::spool::write::committer::Committer;
use crate::spool::{MessageId, MessageRecord, QuarantineEntry, SpoolError};

/// Time for one page. The pause after it is as long.
const PAGE_TIME: Duration = Duration::from_millis(20);

/// Result of the verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Complete messages.
    pub whole: u64,
    /// Messages that were still arriving when the node ended and were never acknowledged.
    pub abandoned: u64,
    /// Accepted messages that are damaged.
    pub quarantined: Vec<QuarantineEntry>,
}

/// A verification of all messages up to `newest`.
pub(in crate::spool) struct Verifier {
    pub(in crate::spool) store: Weak<Store>,
    pub(in crate::spool) copies: Weak<CopyState>,
    pub(in crate::spool) committer: Weak<Committer>,
    /// The newest id at start. Later messages need no check.
    pub(in crate::spool) newest: Option<MessageId>,
}

impl Verifier {
    /// Reads all messages. `None` if the spool was closed or its disk failed before the end.
    pub(in crate::spool) async fn run(self) -> Option<VerifyReport> {
        let mut report = VerifyReport::default();
        let Some(newest) = self.newest else { return Some(report) };
        let began = Instant::now();
        let mut next = Some(Position::Tracking(MessageId(0)));
        while let Some(position) = next {
            let (store, copies) = (self.store.upgrade()?, self.copies.upgrade()?);
            let page_began = Instant::now();
            let page = run_blocking(move || page(&store, &copies, position, newest)).await;
            let page = page.inspect_err(|error| tracing::error!(%error, "spool verification failed")).ok()?;
            report.whole += page.whole;
            report.abandoned += page.abandoned;
            for message in page.damaged {
                // `false` if the message was delivered in the meantime.
                if self.move_to_quarantine(&message).await? {
                    tracing::error!(message.id = %message.id, reason = message.reason, "damaged message quarantined");
                    metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
                    report.quarantined.push(message);
                }
            }
            next = page.next;
            tokio::time::sleep(page_began.elapsed()).await;
        }
        let (whole, forgotten, quarantined) = (report.whole, report.abandoned, report.quarantined.len());
        tracing::info!(whole, forgotten, quarantined, took = ?began.elapsed(), "spool verified");
        Some(report)
    }

    /// Through the committer, which may be changing the message.
    async fn move_to_quarantine(&self, message: &QuarantineEntry) -> Option<bool> {
        let (done, answer) = oneshot::channel();
        let (id, reason, at_ms) = (message.id, message.reason.clone(), posthouse_runtime::clock::now_ms());
        let committer = self.committer.upgrade()?;
        let sent = committer.send(Change::Quarantine { id, at_ms, reason, done }).await;
        // Dropping the last handle blocks until the committer has ended.
        run_blocking(move || drop(committer)).await;
        sent.ok()?;
        answer.await.ok()?.ok()
    }
}

/// Where the next page starts.
#[derive(Clone, Copy, Debug)]
enum Position {
    /// Counts message tracking.
    Tracking(MessageId),
    /// Reads the records with their chunks.
    Messages(MessageId),
    /// Finds chunks without a record.
    Orphans(MessageId),
}

#[derive(Default)]
struct Page {
    whole: u64,
    abandoned: u64,
    damaged: Vec<QuarantineEntry>,
    next: Option<Position>,
}

fn page(store: &Arc<Store>, copies: &CopyState, position: Position, newest: MessageId) -> Result<Page, SpoolError> {
    match position {
        Position::Tracking(from) => count_tracking(store, from, newest),
        Position::Messages(from) => verify_messages(store, from, newest),
        Position::Orphans(from) => delete_orphans(store, copies, from, newest),
    }
}

fn count_tracking(store: &Store, from: MessageId, newest: MessageId) -> Result<Page, SpoolError> {
    let began = Instant::now();
    let mut options = scan_options();
    options.set_iterate_lower_bound(key(from));
    let mut iterator = store.db.raw_iterator_cf_opt(&store.family(TRACKING)?, options);
    let (mut tracked, mut bytes, mut next) = (0, 0, Some(Position::Messages(MessageId(0))));
    iterator.seek_to_first();
    while let Some(stored) = iterator.key() {
        let id = id_of(stored).unwrap_or(newest);
        if id > newest {
            break;
        }
        let is_head = stored.len() == ID_BYTES;
        if is_head && began.elapsed() > PAGE_TIME && id > from {
            next = Some(Position::Tracking(id));
            break;
        }
        tracked += u64::from(is_head);
        bytes += entry_bytes(stored, iterator.value().unwrap_or_default());
        iterator.next();
    }
    iterator.status().map_err(|error| SpoolError::Io(error.to_string()))?;
    // Later entries of old messages are counted twice. That is little, and only makes pruning start earlier.
    store.counters.tracked.fetch_add(tracked, Ordering::Relaxed);
    store.counters.tracking_bytes.fetch_add(bytes, Ordering::Relaxed);
    Ok(Page { next, ..Page::default() })
}

fn verify_messages(store: &Store, from: MessageId, newest: MessageId) -> Result<Page, SpoolError> {
    let began = Instant::now();
    let mut page = Page { next: Some(Position::Orphans(MessageId(0))), ..Page::default() };
    let (mut records, mut bodies) = (scan_options(), scan_options());
    records.set_iterate_lower_bound(key(from));
    bodies.set_iterate_lower_bound(key(from));
    // One snapshot for both, so that a message delivered meanwhile is missing in both or in none.
    let snapshot = store.db.snapshot();
    let mut records = snapshot.raw_iterator_cf_opt(&store.family(META)?, records);
    let mut bodies = snapshot.raw_iterator_cf_opt(&store.family(BODY)?, bodies);
    records.seek_to_first();
    bodies.seek_to_first();
    while let (Some(stored), Some(value)) = (records.key(), records.value()) {
        let id = id_of(stored).unwrap_or(newest);
        if id > newest {
            break;
        }
        if began.elapsed() > PAGE_TIME && id > from {
            page.next = Some(Position::Messages(id));
            break;
        }
        let checked = match MessageRecord::decode(value) {
            Ok(record) => check(&record, &mut bodies),
            Err(error) => Err(Flaw::Message(error.to_string())),
        };
        match checked {
            Ok(()) => page.whole += 1,
            Err(Flaw::Message(reason)) => page.damaged.push(QuarantineEntry { id, reason }),
            Err(Flaw::Disk(error)) if store.can_read_others(id) => {
                tracing::error!(message.id = %id, %error, "message cannot be read but others can; it stays queued");
            }
            Err(Flaw::Disk(error)) => return Err(error),
        }
        records.next();
    }
    records.status().map_err(|error| SpoolError::Io(error.to_string()))?;
    Ok(page)
}

enum Flaw {
    Message(String),
    /// The disk cannot be read now, which says nothing about the message.
    Disk(SpoolError),
}

/// Verifies the chunks of `record`. `bodies` is positioned at or before them.
fn check(
    record: &MessageRecord,
    bodies: &mut rocksdb::DBRawIteratorWithThreadMode<'_, crate::spool::db::store::Db>,
) -> Result<(), Flaw> {
    let mut sum = BodyHasher::like(&record.checksum);
    for chunk in 0..record.chunks {
        let wanted = chunk_key(record.id, chunk);
        if bodies.key().is_none_or(|stored| stored < wanted.as_slice()) {
            bodies.seek(wanted);
        }
        match (bodies.key(), bodies.value()) {
            (Some(stored), Some(bytes)) if stored == wanted => sum.add(bytes),
            _ => {
                return Err(match bodies.status() {
                    Ok(()) => Flaw::Message(format!("chunk {chunk} of {} is missing", record.chunks)),
                    Err(error) if error.kind() == rocksdb::ErrorKind::Corruption => Flaw::Message(error.to_string()),
                    Err(error) => Flaw::Disk(SpoolError::Io(error.to_string())),
                });
            }
        }
        bodies.next();
    }
    if sum.length() != record.length {
        let found = sum.length();
        return Err(Flaw::Message(format!("{found} bytes are stored, {} were accepted", record.length)));
    }
    if sum.finish(record.chunks).checksum != record.checksum {
        return Err(Flaw::Message("the checksum is wrong".to_owned()));
    }
    Ok(())
}

/// Deletes chunks without a record.
fn delete_orphans(store: &Store, copies: &CopyState, from: MessageId, newest: MessageId) -> Result<Page, SpoolError> {
    let began = Instant::now();
    let mut page = Page::default();
    let body = store.family(BODY)?;
    let mut options = scan_options();
    options.set_iterate_lower_bound(key(from));
    let snapshot = store.db.snapshot();
    let mut iterator = snapshot.raw_iterator_cf_opt(&body, options);
    let mut batch = WriteBatch::default();
    let mut known: Option<(MessageId, bool)> = None;
    iterator.seek_to_first();
    while let Some(stored) = iterator.key() {
        let id = id_of(stored).unwrap_or(newest);
        if id > newest {
            break;
        }
        let is_owned = match known {
            Some((last, is_owned)) if last == id => is_owned,
            _ => {
                if began.elapsed() > PAGE_TIME && id > from {
                    page.next = Some(Position::Orphans(id));
                    break;
                }
                // Unreadable chunks of a quarantined message are still here.
                let quarantined = reason_key(id);
                let has = |family: &str, key: &[u8]| {
                    let found = snapshot.get_pinned_cf(&store.family(family)?, key);
                    Ok::<_, SpoolError>(found.map_err(|error| SpoolError::Io(error.to_string()))?.is_some())
                };
                // Since the snapshot a copy may have been taken over, and a message delivered and retained. Each place
                // is read before the one to which it can move.
                let is_owned = has(META, &key(id))?
                    || has(QUARANTINE, &quarantined)?
                    || copies.may_be_copied(store, id)?
                    || store.is_queued(id)?
                    || store.is_quarantined(id)?
                    || store.is_retained(id)?;
                page.abandoned += u64::from(!is_owned);
                is_owned
            }
        };
        known = Some((id, is_owned));
        if is_owned {
            // Skips the other chunks of the message.
            iterator.seek(chunk_key(MessageId(id.0.saturating_add(1)), 0));
        } else {
            batch.delete_cf(&body, stored);
            iterator.next();
        }
    }
    match iterator.status() {
        // The unreadable chunks belong to messages that were reported above. Orphans after them wait for the next
        // start. If nothing can be read, the disk has failed.
        Err(error) if error.kind() == rocksdb::ErrorKind::Corruption || store.can_read_others(MessageId(0)) => {
            tracing::warn!(%error, "not all chunks without a message were deleted");
            page.next = None;
        }
        Err(error) => return Err(SpoolError::Io(error.to_string())),
        Ok(()) => {}
    }
    if !batch.is_empty() {
        store.write(batch, false)?;
    }
    Ok(page)
}
