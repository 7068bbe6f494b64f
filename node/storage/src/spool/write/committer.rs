//! The only thread that writes messages. It collects the changes that wait, writes them as one batch with one sync, and
//! answers every caller after that sync (group commit). Commits, results of attempts and deletions share it, so a busy
//! spool needs no more syncs than an idle one.
//!
//! A delivery that is complete is less urgent: it is written with the next batch or within [`WRITE_DELAY_MAX`], and
//! synced within [`SYNC_DELAY_MAX`].
//!
//! New messages are refused while the disk is nearly full. If a write finds no space all the same, the thread keeps the
//! batch until there is some: results of deliveries must not be lost, or the messages would be sent again.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::panicking;
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram};
use posthouse_runtime::system::thread::{self, JoinHandle, Thread};
use rocksdb::WriteBatch;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::change::{Answer, Change, PendingAnswer};
use super::group_commit::{GROUP_WAIT_MAX, GroupCommit, OpenMessage, OpenMessages, room_in_small_group};
use super::inbox::Inbox;
use super::message_update::{MessageUpdate, UpdateResult};
use super::spare_batch::{BatchedChunks, SpareBatch};
use super::write_batch::{BatchBuilder, BatchTotals, Families};
use crate::disk::FullDisk;
use crate::disk::watermark::Watermark;
use crate::spool::copies::frame_queue::RequiredCopy;
use crate::spool::db::id::IdSource;
use crate::spool::db::record_overlay::RecordOverlay;
use crate::spool::db::store::Store;
use crate::spool::state::SpoolState;
use crate::spool::{SpoolError, TrackingItem};

/// How long a complete delivery may be written without a sync. The sync of the next message usually covers it.
pub const SYNC_DELAY_MAX: Duration = Duration::from_millis(50);
/// How long a complete delivery waits for a batch that is written anyway: waking this thread costs more than the write.
pub const WRITE_DELAY_MAX: Duration = Duration::from_millis(5);

/// Changes that wait in the channel; a session beyond that waits to send its own.
pub(super) const CHANNEL_CHANGES_MAX: usize = 256;
/// Changes that share one sync.
const GROUP_CHANGES_MAX: usize = 512;
/// Bytes of content that share one sync. RocksDB copies a batch into the log and the memtable.
const GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Smallest and largest capacity reserved for a batch in advance. A batch that outgrows its capacity is copied.
const BATCH_CAPACITY_MIN: usize = 16 * 1024;
const BATCH_CAPACITY_MAX: usize = 1024 * 1024;
/// How much the thread lowers its nice value.
const NICE_DECREASE: i32 = 10;

/// The handle to the committer's thread. Dropping the last one waits for the thread: if the process ended while the
/// thread still closed the database, RocksDB's own clean-up would abort it.
pub(in crate::spool) struct Committer {
    /// `None` only while this is dropped.
    changes: Option<mpsc::Sender<Change>>,
    deliveries: Arc<DeliveryQueue>,
    open_messages: Arc<OpenMessages>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Committer {
    /// Starts the thread that writes to `store`.
    pub(in crate::spool) fn start(
        store: Arc<Store>,
        state: Arc<SpoolState>,
        ids: Arc<IdSource>,
        watermark: Watermark,
    ) -> std::io::Result<Self> {
        let (changes, receiver) = mpsc::channel(CHANNEL_CHANGES_MAX);
        let deliveries = Arc::new(DeliveryQueue::default());
        let open_messages = Arc::new(OpenMessages::default());
        let guard = ExitGuard { deliveries: Arc::clone(&deliveries), store: Arc::clone(&store) };
        let counted = Arc::clone(&open_messages);
        let thread = thread::Builder::new().name("spool-commit".to_owned()).spawn(move || {
            raise_priority();
            let group_commit = GroupCommit::new(counted);
            match CommitLoop::new(&store, &state, &ids, receiver, &guard.deliveries, watermark, group_commit) {
                Ok(commits) => commits.run(),
                Err(error) => drop(store.fail(&error.to_string())),
            }
        })?;
        Ok(Self { changes: Some(changes), deliveries, open_messages, thread: Mutex::new(Some(thread)) })
    }

    /// Counts a message as arriving until the guard is dropped.
    pub(in crate::spool) fn open_message(&self) -> OpenMessage {
        OpenMessage::new(&self.open_messages)
    }

    /// Sends a change.
    pub(in crate::spool) async fn send(&self, change: Change) -> Result<(), SpoolError> {
        let changes = self.changes.as_ref().ok_or(SpoolError::Closed)?;
        changes.send(change).await.map_err(|_| SpoolError::Closed)
    }

    /// Queues a complete delivery for the next batch.
    pub(in crate::spool) async fn queue_delivery(
        &self,
        update: Box<MessageUpdate>,
        done: Answer<UpdateResult>,
    ) -> Result<(), SpoolError> {
        let needs_wake = {
            let mut queue = self.deliveries.lock();
            if queue.closed {
                return Err(SpoolError::Closed);
            }
            queue.waiting.push((update, done));
            std::mem::take(&mut queue.needs_wake)
        };
        if needs_wake { self.wake().await } else { Ok(()) }
    }

    /// Makes the committer write queued deliveries now.
    pub(in crate::spool) async fn wake(&self) -> Result<(), SpoolError> {
        self.send(Change::Wake).await
    }

    /// Waits for the thread. The caller has ended it with [`Change::Close`] or by dropping the channel. Blocking.
    pub(in crate::spool) fn join(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        // A panic was reported by `ExitGuard`.
        let _ = thread.map(JoinHandle::join);
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        // Closing the channel ends the thread after the changes in it. After `Spool::close` this returns at once.
        self.changes = None;
        self.join();
    }
}

/// Complete deliveries that wait for the next batch. There are few: each worker waits for its last but one.
#[derive(Default)]
struct DeliveryQueue(Mutex<QueuedDeliveries>);

#[derive(Default)]
struct QueuedDeliveries {
    waiting: Vec<(Box<MessageUpdate>, Answer<UpdateResult>)>,
    /// The committer sleeps for longer than [`WRITE_DELAY_MAX`]: the next delivery must wake it.
    needs_wake: bool,
    /// The committer has ended.
    closed: bool,
}

impl DeliveryQueue {
    fn lock(&self) -> MutexGuard<'_, QueuedDeliveries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_empty(&self) -> bool {
        self.lock().waiting.is_empty()
    }
}

/// Closes the delivery queue when the thread ends, also by a panic. Callers whose answers are dropped get an error.
struct ExitGuard {
    deliveries: Arc<DeliveryQueue>,
    store: Arc<Store>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if panicking() {
            // Without a committer no delivery can be recorded, and each message would be sent again and again.
            self.store.fail("the spool's writer crashed");
        }
        *self.deliveries.lock() = QueuedDeliveries { closed: true, ..QueuedDeliveries::default() };
    }
}

/// The state of the committer's thread.
struct CommitLoop<'a> {
    store: &'a Store,
    state: &'a SpoolState,
    ids: &'a IdSource,
    families: Families<'a>,
    changes: Inbox,
    deliveries: &'a DeliveryQueue,
    watermark: Watermark,
    group_commit: GroupCommit,
    metrics: CommitMetrics,
    waker: Waker,
    overlay: RecordOverlay,
    /// Sequence of the last tracking step.
    last_step: u64,
    /// When the oldest delivery that is written and not synced was written.
    unsynced_since: Option<Instant>,
    /// Whether the last batch had messages or deliveries: more deliveries follow within milliseconds.
    is_busy: bool,
    /// Capacity for the next batch, from the size of the last one.
    batch_capacity: usize,
}

impl<'a> CommitLoop<'a> {
    fn new(
        store: &'a Store,
        state: &'a SpoolState,
        ids: &'a IdSource,
        changes: mpsc::Receiver<Change>,
        deliveries: &'a DeliveryQueue,
        watermark: Watermark,
        group_commit: GroupCommit,
    ) -> Result<Self, SpoolError> {
        Ok(Self {
            store,
            state,
            ids,
            families: Families::of(store)?,
            changes: Inbox::new(changes),
            deliveries,
            watermark,
            group_commit,
            metrics: CommitMetrics::new(),
            waker: Waker::from(Arc::new(Unpark(thread::current()))),
            overlay: RecordOverlay::default(),
            last_step: 0,
            unsynced_since: None,
            is_busy: false,
            batch_capacity: BATCH_CAPACITY_MIN,
        })
    }

    /// Writes until the spool is closed or its last handle is dropped. Blocking.
    fn run(mut self) {
        while let Some(first) = self.next_change() {
            self.store.set_busy(true);
            let flow = if first.is_alone() {
                self.commit_alone(first)
            } else {
                let group = self.collect_group(first);
                self.commit(group, true)
            };
            self.store.set_busy(false);
            if flow.is_break() {
                return;
            }
        }
        if self.unsynced_since.is_some() {
            // If this fails, the unsynced deliveries may be repeated after a power cut.
            let _ = self.store.db.flush_wal(true);
        }
    }

    /// Waits for a change, or until deliveries have to be written or synced. `None` after the last change.
    fn next_change(&mut self) -> Option<Change> {
        let change = if self.is_busy {
            self.receive_until(Some(Instant::now() + (WRITE_DELAY_MAX - GROUP_WAIT_MAX)))
        } else {
            let has_deliveries = {
                let mut queue = self.deliveries.lock();
                queue.needs_wake = queue.waiting.is_empty();
                !queue.needs_wake
            };
            match has_deliveries {
                true => Some(Change::Wake),
                false => self.receive_until(self.unsynced_since.map(|since| since + SYNC_DELAY_MAX)),
            }
        };
        // The channel is closed, but deliveries may still be queued.
        change.or_else(|| (!self.deliveries.is_empty()).then_some(Change::Wake))
    }

    /// [`mpsc::Receiver::blocking_recv`], which returns [`Change::Wake`] at the deadline.
    fn receive_until(&mut self, deadline: Option<Instant>) -> Option<Change> {
        loop {
            if let Poll::Ready(change) = self.changes.poll_next(&mut Context::from_waker(&self.waker)) {
                return change;
            }
            match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
                Some(Duration::ZERO) => return Some(Change::Wake),
                Some(left) => thread::park_timeout(left),
                None => thread::park(),
            }
        }
    }

    /// Adds the changes that already wait, and those of messages that are about to be complete.
    fn collect_group(&mut self, first: Change) -> ChangeGroup {
        let mut group = ChangeGroup::new(first);
        group.take_waiting(&mut self.changes);
        if group.messages > 0 && !group.is_full() {
            self.group_commit.wait_on_slow_disk();
            group.take_waiting(&mut self.changes);
        }
        if group.messages > 0 && !group.is_full() {
            let is_copied = self.state.copies.frames.is_live();
            let room = if is_copied { room_in_small_group(group.changes.len(), group.bytes) } else { 0 };
            self.group_commit.wait(group.messages, room);
            group.take_waiting(&mut self.changes);
        }
        group
    }

    /// Writes the queued deliveries, and then a change in a batch of its own.
    fn commit_alone(&mut self, change: Change) -> ControlFlow<()> {
        if !self.deliveries.is_empty() {
            self.commit(ChangeGroup::new(Change::Wake), true)?;
        }
        let _content = self.state.quarantine.lock();
        self.commit(ChangeGroup::new(change), false)
    }

    /// Writes `group` as one batch, with or without the queued deliveries. Breaks when the spool was closed with it.
    fn commit(&mut self, mut group: ChangeGroup, with_deliveries: bool) -> ControlFlow<()> {
        let capacity = self.batch_capacity.max(group.bytes + BATCH_CAPACITY_MIN);
        let (families, last_step, overlay) = (&self.families, &mut self.last_step, &mut self.overlay);
        let mut batch = BatchBuilder::new(self.store, self.state, families, self.ids, last_step, overlay, capacity);

        // Deliveries come first because they happened first: a later deletion must find the message gone.
        let mut delivered =
            if with_deliveries { std::mem::take(&mut *self.deliveries.lock()).waiting } else { Vec::new() };
        // RocksDB inserts faster when keys ascend.
        delivered.sort_by_key(|(update, _)| update.id);
        group.changes.sort_by_key(Change::new_message_id);
        for (update, done) in delivered {
            batch.add(Change::RecordDelivery { update, done });
        }
        let has_room = self.store.has_room_for(0);
        let mut closing = Vec::new();
        for change in group.changes {
            match change {
                Change::Close { done } => closing.push(done),
                change if has_room => batch.add(change),
                change => change.refuse_message(&SpoolError::NoRoom).into_iter().for_each(|other| batch.add(other)),
            }
        }
        batch.delete_abandoned(self.state.abandoned.take());
        batch.note_ends(&self.state.copies.take_lost_ends());

        let is_sync_due = self.unsynced_since.is_some_and(|since| since.elapsed() >= SYNC_DELAY_MAX);
        let has_unsynced = self.unsynced_since.is_some() || batch.has_deliveries;
        if is_sync_due || (!closing.is_empty() && has_unsynced) {
            batch.add(Change::Sync);
        }
        if batch.sync {
            self.unsynced_since = None;
        } else if batch.has_deliveries {
            self.unsynced_since.get_or_insert_with(Instant::now);
        }
        self.is_busy = batch.has_deliveries || batch.totals.commits > 0;
        self.batch_capacity = (batch.batch.size_in_bytes() * 5 / 4).clamp(BATCH_CAPACITY_MIN, BATCH_CAPACITY_MAX);

        let began = Instant::now();
        write(self.store, self.state, batch, &mut self.changes, &mut self.watermark, &self.metrics);
        self.group_commit.note_written(group.messages, began.elapsed());
        self.overlay.end_batch();
        if self.store.is_failing() {
            // A record that was not stored must not be copied later: the report about its failed recipients is gone.
            self.overlay = RecordOverlay::default();
        }
        if let Err(error) = self.watermark.sync_if_due() {
            self.store.fail(&error.to_string());
        }
        if closing.is_empty() {
            return ControlFlow::Continue(());
        }
        // Later changes find the channel closed; those already in it are answered by being dropped.
        closing.into_iter().for_each(|done| drop(done.send(Ok(()))));
        ControlFlow::Break(())
    }
}

/// Writes a batch, then answers its callers and announces its messages to the queue.
fn write(
    store: &Store,
    state: &SpoolState,
    mut batch: BatchBuilder<'_>,
    changes: &mut Inbox,
    watermark: &mut Watermark,
    metrics: &CommitMetrics,
) {
    let (ended, chunks) = (std::mem::take(&mut batch.ended), std::mem::take(&mut batch.chunks));
    let BatchBuilder { batch, sync, answers, arrivals, recent, totals, frame, settled, required, sent_again, .. } =
        batch;
    debug_assert!(sync || totals.commits + totals.adopted == 0, "a message is synced before it is queued");
    let started = Instant::now();
    // Before the write, so that both disks work at the same time.
    let ticket = frame.and_then(|frame| state.copies.send_frame(frame));
    if totals.commits > 0 {
        state.arrivals.resume();
    }
    let written = if batch.is_empty() {
        Ok(store.db.latest_sequence_number())
    } else {
        write_when_there_is_room(store, batch, chunks, sync, changes)
    };
    let written = written.and_then(|confirmed| match sync {
        true => watermark.confirm(confirmed).map_err(|error| store.fail(&error.to_string())),
        false => Ok(()),
    });
    // Before the answers: from then on the messages may be listed for a successor, which would deliver them again.
    if store.is_failing() {
        state.copies.note_unrecorded(ended);
    }
    if let Err(error) = written {
        answers.into_iter().chain(settled.answers).chain(settled.patient).for_each(|answer| answer.fail(&error));
        required.into_iter().for_each(|(one, _)| drop(one.done.send(Err(error.clone()))));
        return;
    }
    if sync {
        metrics.commit_seconds.record(started.elapsed().as_secs_f64());
    }
    if totals.single > 0 {
        state.copies.frames.count_single(totals.single);
        state.copies.frames.note_gap();
    }
    totals.count(store, metrics);
    totals.hand_to_journal(state);
    if !recent.is_empty() {
        let now_ms = posthouse_runtime::clock::uptime_ms();
        let mut cache = state.recent.lock();
        recent.into_iter().for_each(|(record, body)| cache.insert(record, body, now_ms));
    }
    let has_arrivals = !arrivals.is_empty();
    // Not before the write: a message that is not durable must not be delivered.
    state.arrivals.add(arrivals);
    answers.into_iter().for_each(PendingAnswer::succeed);
    if !settled.is_empty() {
        state.copies.settle(ticket, settled);
    }
    if !required.is_empty() {
        let with_ticket =
            |(one, is_sent): (RequiredCopy, bool)| RequiredCopy { ticket: ticket.filter(|_| is_sent), ..one };
        state.copies.require(required.into_iter().map(with_ticket).collect());
    }
    if let Some(ticket) = ticket {
        state.copies.sent_again(&sent_again, ticket);
    }
    // After the answers, so that the delivery does not delay the `250` that a device waits for.
    if has_arrivals {
        state.arrivals.arrived.notify_one();
    }
}

/// Writes a batch. If it finds no space, it is written again until there is some or the spool is closed; new messages
/// are refused meanwhile. Returns RocksDB's number of its last change.
fn write_when_there_is_room(
    store: &Store,
    batch: WriteBatch,
    chunks: BatchedChunks,
    sync: bool,
    changes: &mut Inbox,
) -> Result<u64, SpoolError> {
    // RocksDB numbers every change of a batch, and a sync also confirms everything before it. Upkeep may write unsynced
    // changes at the same time; those after the batch are not counted.
    let length = batch.len() as u64;
    let last = || store.db.latest_sequence_number() + length;
    // Always: a disk without inodes is full, too, however much space it has.
    let spare = SpareBatch::of(&batch, chunks);
    let (mut confirmed, mut written) = (last(), store.write(batch, sync));
    if written != Err(SpoolError::NoRoom) {
        return written.map(|()| confirmed);
    }
    tracing::error!("the disk is full: results of deliveries wait until there is space, and new messages are refused");
    let mut full = FullDisk::new(store.plan.memtable_bytes());
    while written == Err(SpoolError::NoRoom) && changes.refuse_messages() {
        store.set_busy(false);
        // The question hangs with the disk, so it counts as a write.
        let ask_for_space = || {
            store.set_busy(true);
            store.free_bytes()
        };
        if !full.pause(ask_for_space) {
            return Err(store.fail("the database does not continue although the disk has space again"));
        }
        (confirmed, written) = (last(), store.write(spare.rebuild(), sync));
    }
    if written.is_ok() {
        tracing::info!("the disk has space again");
    }
    written.map(|()| confirmed)
}

/// Changes that are written as one batch.
struct ChangeGroup {
    changes: Vec<Change>,
    bytes: usize,
    /// Complete messages among them.
    messages: usize,
}

impl ChangeGroup {
    fn new(first: Change) -> Self {
        let mut group = Self { changes: Vec::with_capacity(16), bytes: 0, messages: 0 };
        group.push(first);
        group
    }

    fn push(&mut self, change: Change) {
        self.bytes += change.content_bytes();
        self.messages += usize::from(matches!(change, Change::Commit { .. }));
        self.changes.push(change);
    }

    fn is_full(&self) -> bool {
        self.changes.len() >= GROUP_CHANGES_MAX || self.bytes >= GROUP_BYTES_MAX
    }

    /// Takes the changes that wait in the channel, without waiting for more.
    fn take_waiting(&mut self, changes: &mut Inbox) {
        while !self.is_full() {
            let Some(next) = changes.try_next() else { return };
            if next.is_alone() {
                return changes.put_back(next);
            }
            self.push(next);
        }
    }
}

/// Handles of the metrics that change with every batch, looked up once.
struct CommitMetrics {
    commit_seconds: Histogram,
    commits: Counter,
    bytes: Gauge,
}

impl CommitMetrics {
    fn new() -> Self {
        Self {
            commit_seconds: metrics::histogram!(crate::spool::COMMIT_SECONDS),
            commits: metrics::counter!(crate::spool::COMMITS_TOTAL),
            bytes: metrics::gauge!(crate::spool::BYTES),
        }
    }
}

impl BatchTotals {
    /// Only adds to memory.
    fn hand_to_journal(self, state: &SpoolState) {
        self.changed.iter().for_each(|changed| changed.count(&state.sums));
        let mut blocks = state.tracking_blocks.lock().unwrap_or_else(PoisonError::into_inner);
        self.tracking.iter().for_each(|(id, step, json)| blocks.add(TrackingItem { id: *id, step: *step, json }));
    }

    fn count(&self, store: &Store, metrics: &CommitMetrics) {
        let (counters, mut failed) = (&store.counters, store.failed());
        self.failed.iter().for_each(|(id, kept)| failed.set(*id, *kept));
        failed.evicted = self.evicted.unwrap_or(failed.evicted);
        counters.commits.fetch_add(self.commits, Ordering::Relaxed);
        counters.tracked.fetch_add(self.commits, Ordering::Relaxed);
        counters.tracking_bytes.fetch_add(self.tracking_bytes, Ordering::Relaxed);
        counters.messages.fetch_add(self.commits + self.adopted, Ordering::Relaxed);
        counters.messages.fetch_sub(self.removed, Ordering::Relaxed);
        counters.uncopied.fetch_add(self.uncopied, Ordering::Relaxed);
        counters.quarantined.fetch_add(self.quarantined, Ordering::Relaxed);
        counters.bytes.fetch_add(self.bytes_added, Ordering::Relaxed);
        counters.bytes.fetch_sub(self.bytes_removed, Ordering::Relaxed);
        let freed = self.bytes_removed.saturating_sub(self.bytes_retained) + self.bytes_abandoned;
        counters.freed_bytes.fetch_add(freed, Ordering::Relaxed);
        if self.copies_added + self.copies_removed > 0 {
            // A copy whose end arrives twice was counted once.
            let change = |counter: &AtomicU64, added: u64, removed: u64| {
                let _ = counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |all| {
                    Some((all + added).saturating_sub(removed))
                });
            };
            change(&counters.copies, self.copies_added, self.copies_removed);
            change(&counters.copy_bytes, self.copy_bytes_added, self.copy_bytes_removed);
            counters.freed_bytes.fetch_add(self.copy_bytes_removed, Ordering::Relaxed);
        }
        metrics.commits.increment(self.commits);
        metrics.bytes.set(counters.bytes.load(Ordering::Relaxed).saturating_sub(failed.totals().bytes) as f64);
    }
}

/// Wakes a thread that has no async runtime.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Raises this thread's priority where the system allows it (`LimitNICE=` of systemd). Every session waits for this
/// thread, so it should not wait a scheduler tick behind them after each sync. On Linux the priority applies to the
/// calling thread only (getpriority(2), notes).
fn raise_priority() {
    // All simulated threads are one real thread.
    if !cfg!(feature = "simulation")
        && let Ok(nice) = rustix::process::getpriority_process(None)
    {
        // Without the permission commits are only slower on a busy processor.
        let _ = rustix::process::setpriority_process(None, (nice - NICE_DECREASE).max(-20));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_crashed_committer_fails_the_spool() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(dir.path(), 1, "n1").unwrap());
        let deliveries = Arc::new(DeliveryQueue::default());
        drop(ExitGuard { deliveries: Arc::clone(&deliveries), store: Arc::clone(&store) });
        assert!(deliveries.lock().closed && !store.is_failing(), "a normal end is no failure");
        let guard = ExitGuard { deliveries, store: Arc::clone(&store) };
        let crashed = thread::spawn(move || {
            let _guard = guard;
            panic!("on purpose");
        });
        assert!(crashed.join().is_err());
        assert!(store.failing().unwrap().contains("crashed"));
    }
}
