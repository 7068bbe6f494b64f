//! The check at rest, after a start and then regularly, while mail flows: reads every message and every copy once.
//! Damaged messages go to quarantine, and damaged copies are noted, so that both are mended from another node. The
//! first check also deletes chunks that were never committed. Delivery does not wait for it, because each reader
//! verifies what it reads.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::small_in_simulation;
use tokio::sync::oneshot;

use super::recover::scan_options;
use crate::spool::db::record::BodyHasher;
use crate::spool::db::store::{BODY, ID_BYTES, META, Store, TRACKING, chunk_key, id_of, key};
use crate::spool::tracking::entry_bytes;
use crate::spool::write::change::{Answer, Change, Work};
use crate::spool::write::committer::Committer;
use crate::spool::{MessageId, MessageRecord, QuarantineEntry, QuarantineReason, SpoolError};

/// Time for one page. The pause after it is as long.
const PAGE_TIME: Duration = Duration::from_millis(20);
/// Copies that are listed at once.
const COPIES_AT_ONCE: usize = small_in_simulation(100, 5);

/// Result of the verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Complete messages.
    pub whole: u64,
    /// Messages that were still arriving when the node ended and were never acknowledged.
    pub abandoned: u64,
    /// Accepted messages that are damaged.
    pub quarantined: Vec<QuarantineEntry>,
    /// Copies for other nodes that are whole.
    pub whole_copies: u64,
    /// Copies that are damaged.
    pub damaged_copies: u64,
}

/// A verification of all messages up to `newest`.
pub(in crate::spool) struct Verifier {
    pub(in crate::spool) store: Weak<Store>,
    pub(in crate::spool) committer: Weak<Committer>,
    /// The newest id at start, for the first check. Later ids may belong to messages that are still arriving.
    pub(in crate::spool) newest: Option<MessageId>,
    pub(in crate::spool) is_first: bool,
}

impl Verifier {
    /// Reads all messages. `None` if the spool was closed or its disk failed before the end.
    pub(in crate::spool) async fn run(self, on_quarantine: impl Fn(MessageId)) -> Option<VerifyReport> {
        let mut report = VerifyReport::default();
        // Copies may lack all their content.
        let newest = self.newest.unwrap_or(MessageId(0));
        let began = Instant::now();
        let mut next = Some(if self.is_first { Position::Tracking } else { Position::Messages }(MessageId(0)));
        while let Some(position) = next {
            let store = self.store.upgrade()?;
            let page_began = Instant::now();
            let page = run_blocking(move || page(&store, position, newest)).await;
            let page = page.inspect_err(|error| tracing::error!(%error, "spool verification failed")).ok()?;
            report.whole += page.whole;
            report.whole_copies += page.whole_copies;
            report.damaged_copies += page.damaged_copies;
            if !page.orphans.is_empty() {
                let work: Work =
                    Box::new(|batch| page.orphans.into_iter().map(|id| batch.delete_orphan(id).map(u64::from)).sum());
                report.abandoned += self.change(|done| Change::Alone { work, done }).await?;
            }
            for message in page.damaged {
                // `false` if the message was delivered in the meantime.
                let (id, reason, at_ms) = (message.id, message.reason.clone(), posthouse_runtime::clock::now_ms());
                if self.change(|done| Change::Quarantine { id, at_ms, reason, done }).await? {
                    let reason = message.reason.to_string();
                    tracing::error!(message.id = %message.id, reason, "damaged message quarantined");
                    metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
                    on_quarantine(id);
                    report.quarantined.push(message);
                }
            }
            next = page.next.filter(|next| self.is_first || !matches!(next, Position::Orphans(_)));
            tokio::time::sleep(page_began.elapsed()).await;
        }
        let (whole, forgotten, quarantined) = (report.whole, report.abandoned, report.quarantined.len());
        let (copies, damaged_copies) = (report.whole_copies, report.damaged_copies);
        tracing::info!(whole, forgotten, quarantined, copies, damaged_copies, took = ?began.elapsed(), "spool verified");
        Some(report)
    }

    /// Through the committer, which may be changing the message.
    async fn change<T>(&self, make: impl FnOnce(Answer<T>) -> Change) -> Option<T> {
        let (done, answer) = oneshot::channel();
        let committer = self.committer.upgrade()?;
        let sent = committer.send(make(done)).await;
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
    /// Reads the copies after this id.
    Copies(MessageId),
    /// Finds chunks without a record.
    Orphans(MessageId),
}

#[derive(Default)]
struct Page {
    whole: u64,
    whole_copies: u64,
    damaged_copies: u64,
    orphans: Vec<MessageId>,
    damaged: Vec<QuarantineEntry>,
    next: Option<Position>,
}

fn page(store: &Arc<Store>, position: Position, newest: MessageId) -> Result<Page, SpoolError> {
    match position {
        Position::Tracking(from) => count_tracking(store, from, newest),
        Position::Messages(from) => verify_messages(store, from, newest),
        Position::Copies(after) => verify_copies(store, after),
        Position::Orphans(from) => find_orphans(store, from, newest),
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
    if let Err(error) = iterator.status() {
        tracing::warn!(%error, "not all message tracking can be read");
    }
    // Later entries of old messages are counted twice. That is little, and only makes pruning start earlier.
    store.counters.tracked.fetch_add(tracked, Ordering::Relaxed);
    store.counters.tracking_bytes.fetch_add(bytes, Ordering::Relaxed);
    Ok(Page { next, ..Page::default() })
}

fn verify_messages(store: &Store, from: MessageId, newest: MessageId) -> Result<Page, SpoolError> {
    let began = Instant::now();
    let mut page = Page { next: Some(Position::Copies(MessageId(0))), ..Page::default() };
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
            Err(Flaw::Message(fault)) => {
                page.damaged.push(QuarantineEntry { id, reason: QuarantineReason::Damaged(fault) })
            }
            Err(Flaw::Disk(error)) if store.can_read_others(id) => {
                tracing::error!(message.id = %id, %error, "message cannot be read but others can; it stays queued");
                store.flawed().insert(id);
            }
            Err(Flaw::Disk(error)) => return Err(error),
        }
        records.next();
    }
    records.status().map_err(|error| store.unreadable(&error))?;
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

fn verify_copies(store: &Store, after: MessageId) -> Result<Page, SpoolError> {
    let began = Instant::now();
    let mut page = Page { next: Some(Position::Orphans(MessageId(0))), ..Page::default() };
    for id in store.list_copied(after, COPIES_AT_ONCE)? {
        let found = store.examine(id, true)?;
        if found.is_whole {
            page.whole_copies += 1;
        } else if !found.records.is_empty() {
            tracing::error!(message.id = %id, "the copy of another node's message is damaged");
            page.damaged_copies += 1;
        }
        page.next = Some(Position::Copies(id));
        if began.elapsed() > PAGE_TIME {
            break;
        }
    }
    Ok(page)
}

/// Finds chunks that seem to have no record. The committer looks again before it deletes them.
fn find_orphans(store: &Store, from: MessageId, newest: MessageId) -> Result<Page, SpoolError> {
    let (began, mut page) = (Instant::now(), Page::default());
    let mut iterator = store.db.raw_iterator_cf_opt(&store.family(BODY)?, scan_options());
    iterator.seek(key(from));
    while let Some(id) = iterator.key().and_then(id_of).filter(|id| *id <= newest) {
        if began.elapsed() > PAGE_TIME && id > from {
            page.next = Some(Position::Orphans(id));
            break;
        }
        if !store.is_queued(id)? && !store.is_retained(id)? && store.records_of(id)?.is_empty() {
            page.orphans.push(id);
        }
        // Skips the other chunks of the message.
        iterator.seek(key(MessageId(id.0.saturating_add(1))));
    }
    match iterator.status() {
        // The unreadable chunks belong to messages that were reported above. Orphans after them wait for the next
        // start. If nothing can be read, the disk has failed.
        Err(error) if error.kind() == rocksdb::ErrorKind::Corruption || store.can_read_others(MessageId(0)) => {
            tracing::warn!(%error, "not all chunks without a message were deleted");
        }
        Err(error) => return Err(SpoolError::Io(error.to_string())),
        Ok(()) => {}
    }
    Ok(page)
}
