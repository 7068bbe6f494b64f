//! Accepted mail on disk: one RocksDB per node, written by one thread with group commit.
//!
//! The chunks of a message are written as they arrive. Its record is committed with a synced write that all sessions
//! committing at that moment share, and the `250` follows that sync (RFC 5321 §6.1). Results of delivery attempts are
//! written in the same way, together with their tracking events and notifications. Only the record of a complete
//! delivery may wait for a later sync.
//!
//! `db` is the database alone. `copies`, `tracking` and `recovery` each have their own keys in it and their own state
//! in memory, and `write` puts the changes of all three into one batch.
//!
//! The spool never decides when or where a message goes. It never retries a failed write: after an I/O error nothing is
//! acknowledged until the node is restarted. Only after a write that found no space it goes on when there is some.

mod arrivals;
mod clients;
mod cluster_clock;
mod copies;
mod db;
mod dry_run;
mod error;
mod recovery;
mod state;
#[cfg(test)]
mod tests;
mod tracking;
mod write;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use posthouse_runtime::shutdown::{Scope, run_blocking};
use tokio::sync::oneshot;

pub use clients::LargestClients;
pub use copies::frame::{CopiedChunk, CopiedRecord, FinishedMessage, Frame, FrameStream};
pub use copies::membership::note_leaving;
pub use copies::records::{Disposal, Examined, FoundRecord, MessageFate};
pub use copies::replication::{Copies, CopyLink, CopyPart};
pub use copies::{CopyEntry, CopyOwner, RecordKey};
pub use db::arrival::{Arrival, CopyMark, PendingDomain, RecipientsDigest};
pub use db::failed_index::{Evicted, FailedTotals};
pub use db::id::{MessageId, MessageIdError};
pub use db::reader::{BodyReader, StoredMessage};
pub use db::record::{
    FIRST_EPOCH, Held, MessageRecord, NewMessage, Parent, RECORD_FORMAT, REPLY_BYTES_MAX, Recipient, RecipientState,
    Redirect,
};
pub use db::record_scan::StoredRecord;
pub use db::space::SpaceNeeds;
pub use dry_run::DryRun;
pub use error::SpoolError;
pub use recovery::quarantine::{Quarantine, QuarantineEntry, QuarantinedMessage};
pub use recovery::quarantine_reason::{QuarantineReason, UnknownCopy};
pub use recovery::recover::RecoveryReport;
pub use recovery::repair::{RepairReport, has_room_for_repair, kept_by_repair, repair};
pub use recovery::verify::VerifyReport;
pub use tracking::blocks::{TrackingBlocks, TrackingItem};
pub use tracking::counting::Via;
pub use tracking::ends::{OpenMessage, OpenPage, open_messages, recorded_ends};
pub use tracking::failed::Failed;
pub use tracking::journal_search::JournalSearch;
pub use tracking::prefilter::Prefilter;
pub use tracking::query::{ARRIVAL_MAX_MS, Tracking, TrackingPage};
pub use tracking::readdress::{ResendOrder, with_author_of_today};
pub use tracking::retained::{RESENDS_MAX, RetainedPage, RetainedPosition, RetentionLimits};
pub use tracking::terms::index_tracking;
pub use tracking::{
    AnyPart, DevicePart, EVENTS_PER_MESSAGE_MAX, IdTest, RecipientEnd, TRACKING_RECORDS_MAX, TrackingEvent,
    TrackingEventKind, TrackingFilter, TrackingLimits, TrackingRecord, TrackingStatus,
};
pub use write::append::{Append, CHUNK_BYTES};
pub use write::committer::{SYNC_DELAY_MAX, WRITE_DELAY_MAX};
pub use write::message_update::{DsnMessage, MessageUpdate, RecipientOutcome, UpdateResult};

pub use db::record::cut;

use crate::disk::runs::{Runs, RunsFile};
use crate::disk::wal_backup::WalBackup;
use crate::disk::watermark::{self, Watermark};
use crate::sums::Sums;
use db::store::Store;
use state::SpoolState;
use write::change::{Answer, Change};
use write::committer::Committer;
use write::write_batch::BatchBuilder;

/// The spool of one node. Clones share it.
#[derive(Clone)]
pub struct Spool {
    store: Arc<Store>,
    state: Arc<SpoolState>,
    ids: Arc<db::id::IdSource>,
    committer: Arc<Committer>,
    newest_at_start: Option<MessageId>,
    runs: Arc<Runs>,
}

impl Spool {
    /// Opens or creates the spool in `dir` and reads its records. Blocking; call it inside the async runtime, but not
    /// on one of its workers.
    ///
    /// `scope` runs the upkeep. The committer runs until [`Spool::close`], or until every clone and every [`Append`] is
    /// dropped. The last drop blocks until the committer has ended, so close the spool first.
    ///
    /// # Errors
    /// When another process has it open, or the disk fails.
    pub fn open(
        dir: &Path,
        (cluster_id, node_id): (&str, u64),
        node_name: &str,
        limits: TrackingLimits,
        scope: &Scope,
    ) -> Result<(Self, RecoveryReport), SpoolError> {
        recovery::repair::finish(dir)
            .map_err(|error| SpoolError::Open { dir: dir.to_owned(), reason: error.to_string() })?;
        watermark::check_manifest(dir)?;
        let wal_backup = WalBackup::link(dir);
        let store = Arc::new(Store::open(dir, node_id, node_name)?);
        write::large_body::remove_leftovers(dir)
            .map_err(|error| SpoolError::Open { dir: dir.to_owned(), reason: error.to_string() })?;
        let watermark = Watermark::open(dir, store.db.latest_sequence_number())?;
        wal_backup.remove();
        store.set_brought_apart(cluster_id)?;
        let runs = RunsFile::read(dir);
        if runs.has_gone_back() {
            store.set_all_apart(posthouse_runtime::clock::now_ms())?;
        }
        let runs = Arc::new(runs.begin(dir, watermark.synced()));
        let (epoch, had_copies) = store.load_epoch()?;
        let state = Arc::new(SpoolState::new(epoch, had_copies, store.plan.memory));
        let (report, newest) = recovery::recover::recover(&store, &state.arrivals)?;
        let ids = Arc::new(db::id::IdSource::new(node_id, newest, posthouse_runtime::clock::now_ms()));
        state.copies.link_began.store(newest.map_or(0, |id| id.0), Ordering::Relaxed);
        let committer = Committer::start(Arc::clone(&store), Arc::clone(&state), Arc::clone(&ids), watermark)
            .map_err(|error| SpoolError::Open { dir: dir.to_owned(), reason: error.to_string() })?;
        let wanted = Arc::clone(&state.upkeep_wanted);
        scope.spawn_until_ended(write::upkeep::run(Arc::downgrade(&store), Arc::downgrade(&state), wanted, limits));
        scope.spawn_until_ended(db::wal_prealloc::run(Arc::downgrade(&store)));
        Ok((Self { store, state, ids, committer: Arc::new(committer), newest_at_start: newest, runs }, report))
    }

    /// Its history, by which other members notice an older copy.
    #[must_use]
    pub fn runs(&self) -> Arc<Runs> {
        Arc::clone(&self.runs)
    }

    /// Second copies, and takeovers.
    #[must_use]
    pub fn copies(&self) -> Copies<'_> {
        Copies { spool: self }
    }

    /// Message tracking, and resending.
    #[must_use]
    pub fn tracking(&self) -> Tracking<'_> {
        Tracking { spool: self }
    }

    /// The counts for reports that are not in the journal yet.
    #[must_use]
    pub fn sums(&self) -> &Arc<Sums> {
        &self.state.sums
    }

    /// Messages that have failed, and are kept.
    #[must_use]
    pub fn failed(&self) -> Failed<'_> {
        Failed { spool: self }
    }

    /// Damaged messages, and messages that crashed delivery workers.
    #[must_use]
    pub fn quarantine(&self) -> Quarantine<'_> {
        Quarantine { spool: self }
    }

    /// Reads every message and copy once, using about half of the time. Damaged messages go to quarantine, and
    /// `on_quarantine` is called at once for each. The first check after a start also deletes chunks that were never
    /// committed. It does not keep the spool open: the result is `None` if the spool was closed or its disk failed
    /// before the end.
    ///
    /// # Cancel safety
    /// Cancel safe; the remaining messages are not read.
    pub fn check<F: Fn(MessageId)>(
        &self,
        is_first: bool,
        on_quarantine: F,
    ) -> impl Future<Output = Option<VerifyReport>> + use<F> {
        let (store, committer) = (Arc::downgrade(&self.store), Arc::downgrade(&self.committer));
        let newest = if is_first { self.newest_at_start } else { Some(MessageId(u64::MAX)) };
        recovery::verify::Verifier { store, committer, newest, is_first }.run(on_quarantine)
    }

    /// The first [`Spool::check`], where no queue has the messages.
    pub fn verify(&self) -> impl Future<Output = Option<VerifyReport>> + Send + 'static {
        self.check(true, |_| ())
    }

    /// Starts a new message.
    #[must_use]
    pub fn begin(&self) -> Append {
        let id = self.ids.next(posthouse_runtime::clock::now_ms());
        Append::new(id, Arc::clone(&self.store), Arc::clone(&self.state), Arc::clone(&self.committer))
    }

    /// An id between those of all messages so far and all future ones.
    #[must_use]
    pub fn now(&self) -> MessageId {
        self.ids.next(posthouse_runtime::clock::now_ms())
    }

    /// Gives later messages greater ids than `id`, which may come from a node whose clock is ahead.
    pub fn pass_id(&self, id: MessageId) {
        self.ids.pass(id);
    }

    /// Takes messages that the queue does not have yet: those committed since the last call and, after a start, one
    /// page of those that were already here. Only the queue calls it.
    ///
    /// # Errors
    /// When the records cannot be read and no new message is waiting. A later call tries the page again.
    ///
    /// # Cancel safety
    /// Not cancel safe: a page that was read but not returned is not delivered until the next start.
    pub async fn take_arrivals(&self) -> Result<Vec<Arrival>, SpoolError> {
        let Some(backlog) = self.state.arrivals.backlog() else { return Ok(self.state.arrivals.take()) };
        let (store, arrivals) = (Arc::clone(&self.store), Arc::clone(&self.state.arrivals));
        run_blocking(move || {
            let (mut page, next) = match recovery::recover::next_page(&store, backlog) {
                Ok(found) => found,
                Err(error) => {
                    // New messages do not depend on the backlog.
                    let new = arrivals.take();
                    return if new.is_empty() { Err(error) } else { Ok(new) };
                }
            };
            arrivals.set_backlog(next);
            page.append(&mut arrivals.take());
            // More pages may follow.
            arrivals.arrived.notify_one();
            Ok(page)
        })
        .await
    }

    /// The next message of the start-up backlog that [`Spool::take_arrivals`] has not returned yet.
    #[must_use]
    pub fn backlog_next(&self) -> Option<MessageId> {
        self.state.arrivals.backlog().map(|backlog| backlog.next)
    }

    /// Returns when there may be arrivals to take.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn arrived(&self) {
        self.state.arrivals.wait().await;
    }

    /// Reads a message's record and opens its body. `None` if the message is not in the queue.
    ///
    /// # Errors
    /// When the record is damaged or the disk fails.
    pub async fn open_message(&self, id: MessageId) -> Result<Option<StoredMessage>, SpoolError> {
        if let Some(message) = self.open_recent(id) {
            return Ok(Some(message));
        }
        let store = Arc::clone(&self.store);
        run_blocking(move || db::reader::open(&store, id)).await
    }

    /// Opens a message from the cache of recent ones, without waiting for the disk. `None` if it is not there.
    #[must_use]
    pub fn open_recent(&self, id: MessageId) -> Option<StoredMessage> {
        db::reader::open_recent(&self.store, &self.state.recent, id)
    }

    /// How full the cache of recent messages is, in steps of 1/`steps`. It fills when messages arrive faster than they
    /// leave, and for some seconds when many are held or their next hop is slow.
    #[must_use]
    pub fn recent_cache_fill(&self, steps: usize) -> usize {
        self.state.recent.lock().fill_level(steps)
    }

    /// Reads the records of `ids`, leaving out removed and damaged messages.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn records(&self, ids: Vec<MessageId>) -> Result<Vec<MessageRecord>, SpoolError> {
        let store = Arc::clone(&self.store);
        run_blocking(move || {
            let mut found = Vec::with_capacity(ids.len());
            for id in ids {
                match store.record(id) {
                    Ok(record) => found.extend(record),
                    Err(SpoolError::Damaged { .. }) => {}
                    Err(other) => return Err(other),
                }
            }
            Ok(found)
        })
        .await
    }

    /// Stores the result of a delivery attempt and returns when it is durable.
    ///
    /// # Errors
    /// When the disk fails or the record is damaged.
    ///
    /// # Cancel safety
    /// An update that is cancelled after it was sent to the committer still happens.
    pub async fn update(&self, update: MessageUpdate) -> Result<UpdateResult, SpoolError> {
        self.change(|done| Change::Update { update: Box::new(update), done }).await
    }

    /// Stores that every recipient has the message, without waiting for the disk. The update is written with the next
    /// message, after [`WRITE_DELAY_MAX`], or when [`PendingUpdate::written`] asks for it. From then on it survives the
    /// process, and [`SYNC_DELAY_MAX`] later also a power cut. If it is lost, the message is delivered twice, never
    /// lost.
    ///
    /// # Errors
    /// When the spool is closed.
    pub async fn record_delivery(&self, update: MessageUpdate) -> Result<PendingUpdate, SpoolError> {
        let (done, written) = oneshot::channel();
        self.committer.queue_delivery(Box::new(update), done).await?;
        Ok(PendingUpdate { written, committer: Arc::clone(&self.committer) })
    }

    /// Deletes a message. `by` goes to message tracking. Returns whether the message was found.
    ///
    /// # Errors
    /// When the disk fails or the record is damaged.
    pub async fn delete(&self, id: MessageId, at_ms: i64, by: &str) -> Result<bool, SpoolError> {
        let by = cut(by, REPLY_BYTES_MAX).to_owned();
        self.change(|done| Change::Delete { id, at_ms, by, done }).await
    }

    /// Holds a message, or releases it. `by` goes to the record and to message tracking. Returns whether anything
    /// changed.
    ///
    /// # Errors
    /// When the disk fails or the record is damaged.
    pub async fn hold(&self, id: MessageId, at_ms: i64, held: bool, by: &str) -> Result<bool, SpoolError> {
        let by = cut(by, REPLY_BYTES_MAX).to_owned();
        let held = held.then(|| Held { at_ms, by: by.clone() });
        self.change(|done| Change::Hold { id, at_ms, held, by, done }).await
    }

    /// Sets another next hop for a message, or returns it to its routes. Earlier redirects of other domains stay. `by`
    /// goes to message tracking. Returns whether anything changed.
    ///
    /// # Errors
    /// When the disk fails or the record is damaged.
    pub async fn redirect(&self, id: MessageId, at_ms: i64, redirect: Redirect, by: &str) -> Result<bool, SpoolError> {
        let by = cut(by, REPLY_BYTES_MAX).to_owned();
        let redirect = Redirect { by: by.clone(), ..redirect };
        self.change(|done| Change::Redirect { id, at_ms, redirect, by, done }).await
    }

    /// Counts that a message crashed a delivery worker; the second crash quarantines it. Returns whether it is
    /// quarantined now.
    ///
    /// # Errors
    /// When the disk fails or the record is damaged.
    pub async fn record_crash(&self, id: MessageId, at_ms: i64) -> Result<bool, SpoolError> {
        let quarantined = self.change(|done| Change::Crashed { id, at_ms, done }).await?;
        if quarantined {
            metrics::counter!(QUARANTINED_TOTAL).increment(1);
        }
        Ok(quarantined)
    }

    /// Whether the disk has failed: nothing is accepted until the node is restarted.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.store.is_failing()
    }

    /// For changes that may have nothing to write.
    ///
    /// # Errors
    /// When the disk has failed.
    pub fn check_writes(&self) -> Result<(), SpoolError> {
        self.store.check_writes()
    }

    /// The error with which the disk failed.
    #[must_use]
    pub fn failing(&self) -> Option<String> {
        self.store.failing()
    }

    /// Duration of the latest synced write in milliseconds, or of the one in progress if that is already longer.
    #[must_use]
    pub fn commit_latency_ms(&self) -> u64 {
        self.store.commit_latency_ms()
    }

    /// For how long one write has not returned.
    #[must_use]
    pub fn hangs_for(&self) -> Duration {
        self.store.busy_for()
    }

    /// Makes one synced write without content, to refresh [`Spool::commit_latency_ms`].
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn probe(&self) -> Result<(), SpoolError> {
        self.change(|done| Change::Probe { done }).await
    }

    /// How often RocksDB's background work failed, such as writing a full memtable to a table. The next write shows
    /// whether the fault is permanent.
    pub async fn background_errors(&self) -> u64 {
        let store = Arc::clone(&self.store);
        // Blocking: RocksDB may hold the lock that this needs while it reads the disk.
        let count = move || store.db.property_int_value(rocksdb::properties::BACKGROUND_ERRORS).ok().flatten();
        run_blocking(count).await.unwrap_or(0)
    }

    /// Empties the write buffers, and drops old messages from the cache.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn release_memory(&self) -> Result<(), SpoolError> {
        let (store, state) = (Arc::clone(&self.store), Arc::clone(&self.state));
        run_blocking(move || {
            state.recent.evict_all_old();
            store.flush_memtables()
        })
        .await
    }

    /// What the spool needs of its disk, to tell how full the disk is.
    #[must_use]
    pub fn space(&self) -> SpaceNeeds {
        SpaceNeeds { freeable: self.store.freeable_bytes(), reserve: self.store.plan.reserve() }
    }

    /// The size of all messages and copies in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        let counters = &self.store.counters;
        counters.bytes.load(Ordering::Relaxed).saturating_add(counters.copy_bytes.load(Ordering::Relaxed))
    }

    /// Whether `bytes` more of messages would leave the reserve of the disk.
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.store.has_room_for(bytes)
    }

    /// The spool's counters.
    #[must_use]
    pub fn stats(&self) -> SpoolStats {
        let (counters, frames) = (&self.store.counters, &self.state.copies.frames);
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let failed = self.failed().totals();
        SpoolStats {
            messages: read(&counters.messages).saturating_sub(failed.messages),
            bytes: read(&counters.bytes).saturating_sub(failed.bytes),
            quarantined: u64::try_from(counters.quarantined.load(Ordering::Relaxed)).unwrap_or(0),
            // A record that cannot be read does not tell what it was when it leaves the queue.
            uncopied: u64::try_from(counters.uncopied.load(Ordering::Relaxed))
                .unwrap_or(0)
                .min(read(&counters.messages)),
            commits: read(&counters.commits),
            syncs: read(&counters.syncs),
            tracked: read(&counters.tracked),
            copies: read(&counters.copies),
            single_copies: frames.single(),
            copied: frames.copied(),
        }
    }

    /// Ends the committer after the changes already sent to it, then RocksDB's background work. Later changes fail with
    /// [`SpoolError::Closed`].
    pub async fn close(&self) {
        // A session that waits for a second copy would wait for ever, and keep the database open.
        self.copies().expire(tokio::time::Instant::now(), false).await;
        // Fails only if the committer has already ended.
        let _ = self.change(|done| Change::Close { done }).await;
        self.copies().expire(tokio::time::Instant::now(), false).await;
        let (committer, store) = (Arc::clone(&self.committer), Arc::clone(&self.store));
        run_blocking(move || {
            committer.join();
            // A process that exits waits for RocksDB's threads, and a compaction can take minutes. The next start
            // repeats it.
            store.db.cancel_all_background_work(false);
        })
        .await;
    }

    async fn change<T>(&self, make: impl FnOnce(Answer<T>) -> Change) -> Result<T, SpoolError> {
        let (done, answer) = oneshot::channel();
        self.committer.send(make(done)).await?;
        answer.await.map_err(|_| SpoolError::Closed)?
    }

    /// Makes a change in a batch of its own, and returns when that is durable.
    async fn alone(
        &self,
        work: impl FnOnce(&mut BatchBuilder<'_>) -> Result<u64, SpoolError> + Send + 'static,
    ) -> Result<u64, SpoolError> {
        self.change(|done| Change::Alone { work: Box::new(work), done }).await
    }

    /// Makes the next write fail.
    #[cfg(any(test, feature = "testing"))]
    pub fn break_writes(&self) {
        self.store.break_writes.store(true, Ordering::SeqCst);
    }

    /// Refuses all later messages and copies, as on a disk that is nearly full.
    #[cfg(any(test, feature = "testing"))]
    pub fn take_all_room(&self) {
        self.store.lacks_room.store(true, Ordering::SeqCst);
    }

    /// Lets all later writes wait, as on a disk that hangs, until the returned value is dropped.
    #[cfg(any(test, feature = "testing"))]
    pub async fn hold_writes(&self) -> impl Send + use<> {
        let (hold, held) = std::sync::mpsc::sync_channel::<()>(0);
        let (begin, begun) = oneshot::channel();
        let work = move |_: &mut BatchBuilder<'_>| {
            let _ = begin.send(());
            let _ = held.recv();
            Ok(0)
        };

        let (done, _) = oneshot::channel();
        self.committer.send(Change::Alone { work: Box::new(work), done }).await.expect("the spool is open");
        begun.await.expect("the committer runs");
        hold
    }

    /// Overwrites the first chunk of a message on disk.
    #[cfg(any(test, feature = "testing"))]
    pub fn damage(&self, id: MessageId) {
        let body = self.store.family(db::store::BODY).expect("every spool has it");
        self.store.db.put_cf(&body, db::store::chunk_key(id, 0), b"?").expect("the disk is well");
    }
}

/// What the spool holds, and what it has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpoolStats {
    /// Messages in the queue.
    pub messages: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Messages in quarantine.
    pub quarantined: u64,
    /// Queued and kept messages that were accepted with `--shadow off`.
    pub uncopied: u64,
    /// Messages committed.
    pub commits: u64,
    /// Synced writes.
    pub syncs: u64,
    /// Messages in message tracking.
    pub tracked: u64,
    /// Copies of other nodes' messages.
    pub copies: u64,
    /// Messages accepted with one copy although another node should have had one.
    pub single_copies: u64,
    /// Messages accepted with a second copy.
    pub copied: u64,
}

/// An update from [`Spool::record_delivery`] that may not be written yet.
#[must_use = "only this reports whether the update was written"]
pub struct PendingUpdate {
    written: oneshot::Receiver<Result<UpdateResult, SpoolError>>,
    committer: Arc<Committer>,
}

impl PendingUpdate {
    /// Makes the committer write now if the update is still queued, and returns when it is written.
    ///
    /// # Errors
    /// When the disk fails, or the spool was closed before.
    pub async fn written(mut self) -> Result<UpdateResult, SpoolError> {
        match self.written.try_recv() {
            Ok(written) => return written,
            Err(oneshot::error::TryRecvError::Closed) => return Err(SpoolError::Closed),
            // A committer that ends in the meantime answers or drops the update, so its error needs no handling.
            Err(oneshot::error::TryRecvError::Empty) => drop(self.committer.wake().await),
        }
        self.written.await.map_err(|_| SpoolError::Closed)?
    }
}

/// Seconds that a synced write took.
pub const COMMIT_SECONDS: &str = "posthouse_spool_commit_seconds";
/// Seconds until another node has stored a write, too.
pub const COPY_SECONDS: &str = "posthouse_spool_copy_seconds";
/// Messages committed.
pub const COMMITS_TOTAL: &str = "posthouse_spool_commits_total";
/// Bytes of messages that wait for delivery.
pub const BYTES: &str = "posthouse_spool_bytes";
/// Messages quarantined.
pub const QUARANTINED_TOTAL: &str = "posthouse_spool_quarantined_total";
/// 1 after the disk has failed.
pub const FAILING: &str = "posthouse_spool_failing";

/// Describes the spool's metrics and registers them at zero.
pub fn describe_metrics() {
    metrics::describe_histogram!(COMMIT_SECONDS, "Seconds that one synced write of the spool took.");
    metrics::describe_histogram!(COPY_SECONDS, "Seconds until another node had stored a write of the spool, too.");
    metrics::describe_counter!(COMMITS_TOTAL, "Messages committed to the spool.");
    metrics::describe_gauge!(BYTES, "Bytes of messages that wait for delivery.");
    metrics::describe_counter!(QUARANTINED_TOTAL, "Messages quarantined: damaged, or they crashed delivery workers.");
    metrics::describe_gauge!(FAILING, "1 after the disk of the spool has failed.");
    drop(metrics::histogram!(COPY_SECONDS));
    metrics::counter!(COMMITS_TOTAL).absolute(0);
    metrics::counter!(QUARANTINED_TOTAL).absolute(0);
    metrics::gauge!(BYTES).set(0.0);
    metrics::gauge!(FAILING).set(0.0);
}
