//! The spool's RocksDB: column families, options, keys, and counters of what it holds. It has no state of the spool's
//! features. Its functions block and are never called on an async worker.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rocksdb::{
    BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DBWithThreadMode, IteratorMode, MultiThreaded, Options, ReadOptions, WriteBatch, WriteOptions,
};
use tokio::time::Instant;

use super::failed_index::FailedIndex;
use super::memory::MemoryPlan;
use super::space::{LastFree, MEMTABLE_BYTES_MAX, SpacePlan};
use crate::disk;
use crate::spool::{MessageId, MessageRecord, SpoolError};

pub(in crate::spool) type Db = DBWithThreadMode<MultiThreaded>;
pub(in crate::spool) type Family<'a> = Arc<BoundColumnFamily<'a>>;

/// Records of messages in the queue, by id.
pub(in crate::spool) const META: &str = "meta";
/// Message content, by id and chunk number.
pub(in crate::spool) const BODY: &str = "body";
/// Message tracking: heads by id, steps by id and sequence.
pub(in crate::spool) const TRACKING: &str = "trace";
/// Quarantined messages; see `recovery/quarantine.rs` for the keys.
pub(in crate::spool) const QUARANTINE: &str = "quarantine";
/// Delivered messages that are kept for resending; see `tracking/retained.rs` for the keys.
pub(in crate::spool) const RETAINED: &str = "sent";

const MIB: usize = 1024 * 1024;
/// Memtables per column family, the one in use included.
const MEMTABLES_MAX: i32 = 4;
/// One cache for all column families. Without it, each would have its own of 32 MiB, whatever the limit of memory.
const BLOCK_CACHE_BYTES: usize = 96 * MIB;
/// Tracking is read in order, mostly by compaction, and each block is one read.
const TRACKING_BLOCK_BYTES: usize = 32 * 1024;
/// New tracking overlaps the newest table, so each compaction rewrites that table. RocksDB's default of 64 MiB would hold
/// more than a million messages.
const TRACKING_TABLE_BYTES: u64 = 2 * MIB as u64;
/// Smooths writeback: the longest stall of a commit fell from 29-54 ms to 5-17 ms.
const WAL_BYTES_PER_SYNC: u64 = 512 * 1024;
/// Logs that RocksDB keeps for recycling.
const RECYCLED_LOGS: usize = 2;
/// Larger chunks go to blob files, which compactions do not rewrite each time.
const BLOB_BYTES_MIN: u64 = 4 * 1024;
/// About how much of the body tables one compaction rewrites.
const COMPACTION_BYTES_MAX: u64 = 256 * MIB as u64;
/// Lets a memtable insertion start at the position of the last one instead of the top, which is faster because deleted
/// ids lie together, far from new ones. The prefix is the first byte of the id, which stays the same for months.
/// RocksDB before 9.2 crashes if ranges are deleted with this option (HISTORY.md); `Cargo.lock` has a newer one.
pub(in crate::spool) const INSERT_HINT: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.1";
/// Leaves file descriptors for sockets.
const OPEN_FILES_MAX: i32 = 256;
/// Messages tried at either end of the queue to find out whether an unreadable message or the disk is at fault.
const OTHERS_TRIED: usize = 3;

/// The database of one node.
pub(in crate::spool) struct Store {
    pub(in crate::spool) db: Db,
    pub(in crate::spool) plan: SpacePlan,
    pub(super) last_free: LastFree,
    pub(in crate::spool) node_id: u64,
    pub(in crate::spool) node_name: String,
    opened: Instant,
    failing: OnceLock<String>,
    /// Messages whose content was found damaged or unreadable here, and is not known to be whole again.
    flawed: Mutex<BTreeSet<MessageId>>,
    failed: Mutex<FailedIndex>,
    /// Whether RocksDB starts compactions by itself.
    pub(super) compactions_allowed: AtomicBool,
    /// Whether they merge what has gathered while they were not allowed.
    pub(super) is_catching_up: AtomicBool,
    /// Whether compactions may move messages between blob files.
    pub(in crate::spool) blob_gc_enabled: AtomicBool,
    pub(in crate::spool) counters: Counters,
    #[cfg(any(test, feature = "testing"))]
    pub(in crate::spool) break_writes: AtomicBool,
    /// The disk counts as having no room for new messages.
    #[cfg(any(test, feature = "testing"))]
    pub(in crate::spool) lacks_room: AtomicBool,
}

/// Counters for metrics, upkeep and tests.
#[derive(Debug, Default)]
pub(in crate::spool) struct Counters {
    pub(in crate::spool) messages: AtomicU64,
    /// The messages that were accepted with `--shadow off`.
    pub(in crate::spool) uncopied: AtomicI64,
    pub(in crate::spool) bytes: AtomicU64,
    /// Briefly negative when a message is released before its quarantine is counted.
    pub(in crate::spool) quarantined: AtomicI64,
    pub(in crate::spool) commits: AtomicU64,
    pub(in crate::spool) syncs: AtomicU64,
    pub(in crate::spool) tracked: AtomicU64,
    pub(in crate::spool) tracking_bytes: AtomicU64,
    /// Copies of other nodes' messages, and own messages that another node has taken over.
    pub(in crate::spool) copies: AtomicU64,
    pub(in crate::spool) copy_bytes: AtomicU64,
    /// The copies from an earlier membership or another cluster, at the last count of all copies.
    pub(in crate::spool) brought_copies: AtomicU64,
    /// Size of the delivered messages that are kept for resending.
    pub(in crate::spool) retained_bytes: AtomicU64,
    /// Table files begun for parts of large copies.
    pub(in crate::spool) copy_files: AtomicU64,
    /// Bytes deleted since the last compaction.
    pub(in crate::spool) freed_bytes: AtomicU64,
    /// Start of the synced write in progress, as milliseconds since `opened` plus one; 0 if there is none.
    pub(super) sync_began_ms: AtomicU64,
    /// Duration of the latest synced write.
    pub(super) sync_took_ms: AtomicU64,
    /// Start of the batch that the committer builds or writes, as `sync_began_ms`.
    batch_began_ms: AtomicU64,
}

impl Store {
    /// Opens or creates the database in `dir`.
    pub(in crate::spool) fn open(dir: &Path, node_id: u64, node_name: &str) -> Result<Self, SpoolError> {
        std::fs::create_dir_all(dir).map_err(|error| SpoolError::Open {
            dir: dir.to_owned(),
            reason: format!("the directory cannot be made: {error}"),
        })?;
        let plan = SpacePlan::for_dir(dir);
        let compactions_allowed = plan.begins_with_compactions(dir);
        let options =
            database_options(disk::is_low_on_space(dir), plan).map_err(|error| open_error(dir, error.as_ref()))?;
        let families = families_for(plan.memtable_bytes(), plan.memory, compactions_allowed);
        let db = Db::open_cf_descriptors(&options, dir, families).map_err(|error| open_error(dir, error.as_ref()))?;
        Ok(Self {
            db,
            plan,
            last_free: LastFree::default(),
            node_id,
            node_name: node_name.to_owned(),
            opened: Instant::now(),
            failing: OnceLock::new(),
            flawed: Mutex::default(),
            failed: Mutex::default(),
            compactions_allowed: AtomicBool::new(compactions_allowed),
            is_catching_up: AtomicBool::new(false),
            blob_gc_enabled: AtomicBool::new(false),
            counters: Counters::default(),
            #[cfg(any(test, feature = "testing"))]
            break_writes: AtomicBool::new(false),
            #[cfg(any(test, feature = "testing"))]
            lacks_room: AtomicBool::new(false),
        })
    }

    /// Whether this node made the id of a message.
    pub(in crate::spool) fn is_own_id(&self, id: MessageId) -> bool {
        id.is_from(self.node_id)
    }

    /// Finds a column family.
    pub(in crate::spool) fn family(&self, name: &str) -> Result<Family<'_>, SpoolError> {
        self.db.cf_handle(name).ok_or_else(|| SpoolError::Io(format!("column family {name} is missing")))
    }

    /// Writes `batch`. With `sync` it is durable when this returns.
    ///
    /// The first failure ends all writing. The state after a failed fsync is unknown: a second one may report success
    /// although the kernel has dropped the pages.
    ///
    /// A full disk is the exception ([`SpoolError::NoRoom`]). RocksDB then writes nothing until there is space, and
    /// recovers by itself: it writes all memtables to new tables and begins a new log (`DBImpl::ResumeImpl`). So no
    /// acknowledged message depends on the file whose write or sync failed.
    pub(in crate::spool) fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), SpoolError> {
        self.check_writes()?;
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        let began = self.since_opened_ms();
        if sync {
            self.counters.sync_began_ms.store(began + 1, Ordering::Relaxed);
        }
        let written = self.db.write_opt(batch, &options);
        if sync {
            self.counters.sync_took_ms.store(self.since_opened_ms().saturating_sub(began), Ordering::Relaxed);
            self.counters.sync_began_ms.store(0, Ordering::Relaxed);
            self.counters.syncs.fetch_add(1, Ordering::Relaxed);
        }
        written.map_err(|error| self.write_error(&error))
    }

    /// What a failed write means: a full disk passes, any other failure lasts.
    pub(in crate::spool) fn write_error(&self, error: &rocksdb::Error) -> SpoolError {
        if disk::is_no_space_error(error.as_ref()) { SpoolError::NoRoom } else { self.fail(error.as_ref()) }
    }

    fn since_opened_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX - 1)
    }

    /// Duration of the latest synced write, or of the one in progress if that is already longer.
    pub(in crate::spool) fn commit_latency_ms(&self) -> u64 {
        let took = self.counters.sync_took_ms.load(Ordering::Relaxed);
        match self.counters.sync_began_ms.load(Ordering::Relaxed) {
            0 => took,
            // A write that has just begun says nothing about the disk, so the last duration still counts.
            began => self.since_opened_ms().saturating_sub(began - 1).max(took),
        }
    }

    /// Notes whether the committer works on a batch. Waiting for free space is no work.
    pub(in crate::spool) fn set_busy(&self, is_busy: bool) {
        let began = if is_busy { self.since_opened_ms() + 1 } else { 0 };
        self.counters.batch_began_ms.store(began, Ordering::Relaxed);
    }

    /// For how long the committer has been working on one batch.
    pub(in crate::spool) fn busy_for(&self) -> Duration {
        let began = self.counters.batch_began_ms.load(Ordering::Relaxed).checked_sub(1);
        Duration::from_millis(began.map_or(0, |began| self.since_opened_ms().saturating_sub(began)))
    }

    pub(in crate::spool) fn flawed(&self) -> MutexGuard<'_, BTreeSet<MessageId>> {
        self.flawed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The messages that have failed and are kept.
    pub(in crate::spool) fn failed(&self) -> MutexGuard<'_, FailedIndex> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends all writing because records cannot be read. This node does not know what it has, so another node must take
    /// over.
    pub(in crate::spool) fn unreadable(&self, error: &rocksdb::Error) -> SpoolError {
        match error.kind() {
            rocksdb::ErrorKind::Corruption => self.fail(&with_repair_hint(error.as_ref())),
            _ => self.fail(error.as_ref()),
        }
    }

    /// Fails once a write has failed.
    pub(in crate::spool) fn check_writes(&self) -> Result<(), SpoolError> {
        if let Some(reason) = self.failing.get() {
            return Err(SpoolError::Failing(reason.clone()));
        }
        #[cfg(any(test, feature = "testing"))]
        if self.break_writes.load(Ordering::SeqCst) {
            return Err(self.fail("Input/output error (injected)"));
        }
        Ok(())
    }

    /// Ends all writing. Only the first reason is kept.
    pub(in crate::spool) fn fail(&self, reason: &str) -> SpoolError {
        if self.failing.set(reason.to_owned()).is_ok() {
            tracing::error!(reason, "spool failed; no mail is accepted or delivered until the node is restarted");
            metrics::gauge!(crate::spool::FAILING).set(1.0);
        }
        SpoolError::Io(reason.to_owned())
    }

    pub(in crate::spool) fn failing(&self) -> Option<String> {
        self.failing.get().cloned()
    }

    pub(in crate::spool) fn is_failing(&self) -> bool {
        self.failing.get().is_some()
    }

    /// Reads a record. A damaged record is the fault of that message, not of the disk.
    pub(in crate::spool) fn record(&self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        let found = self.db.get_pinned_cf(&self.family(META)?, key(id));
        let Some(bytes) = found.map_err(|error| self.read_error(id, &error))? else { return Ok(None) };
        MessageRecord::decode(&bytes).map(Some).map_err(|error| SpoolError::Damaged { id, reason: error.to_string() })
    }

    /// Reads one chunk of a message.
    pub(in crate::spool) fn chunk(&self, id: MessageId, chunk: u32) -> Result<Option<Vec<u8>>, SpoolError> {
        let mut options = ReadOptions::default();
        // Messages are read once, so caching them gains nothing.
        options.fill_cache(false);
        let found = self.db.get_cf_opt(&self.family(BODY)?, chunk_key(id, chunk), &options);
        found.map_err(|error| match error.kind() {
            // If other messages can be read, only a bad sector is at fault, and the disk stays in use.
            rocksdb::ErrorKind::IOError if self.can_read_others(id) => {
                tracing::error!(message.id = %id, %error, "message cannot be read but others can; it stays queued");
                self.flawed().insert(id);
                SpoolError::Io(error.to_string())
            }
            _ => self.read_error(id, &error),
        })
    }

    /// Whether another message can be read, or there is none to try. A failed disk reads none.
    pub(in crate::spool) fn can_read_others(&self, id: MessageId) -> bool {
        let (Ok(meta), Ok(body)) = (self.family(META), self.family(BODY)) else { return false };
        // From both ends of the queue, because neighbours may lie in the same damaged place.
        let ends = [IteratorMode::Start, IteratorMode::End].into_iter();
        let known = ends.flat_map(|end| self.db.iterator_cf(&meta, end).take(OTHERS_TRIED));
        let others = known.filter_map(|item| item.ok().and_then(|(stored, _)| id_of(&stored)));
        let others: Vec<MessageId> = others.filter(|other| *other != id).collect();
        let is_there = |other: &MessageId| matches!(self.db.get_pinned_cf(&body, chunk_key(*other, 0)), Ok(Some(_)));
        others.is_empty() || others.iter().any(is_there)
    }

    pub(super) fn read_error(&self, id: MessageId, error: &rocksdb::Error) -> SpoolError {
        match error.kind() {
            rocksdb::ErrorKind::Corruption => SpoolError::Damaged { id, reason: error.to_string() },
            _ => self.fail(error.as_ref()),
        }
    }
}

pub(in crate::spool) const ID_BYTES: usize = 8;

/// Big-endian, so that keys sort by acceptance and old ranges can be compacted away.
pub(in crate::spool) fn key(id: MessageId) -> [u8; ID_BYTES] {
    id.0.to_be_bytes()
}

pub(in crate::spool) fn chunk_key(id: MessageId, chunk: u32) -> [u8; ID_BYTES + 4] {
    let mut out = [0; ID_BYTES + 4];
    out[..ID_BYTES].copy_from_slice(&key(id));
    out[ID_BYTES..].copy_from_slice(&chunk.to_be_bytes());
    out
}

pub(in crate::spool) fn step_key(id: MessageId, sequence: u64) -> [u8; ID_BYTES + 8] {
    let mut out = [0; ID_BYTES + 8];
    out[..ID_BYTES].copy_from_slice(&key(id));
    out[ID_BYTES..].copy_from_slice(&sequence.to_be_bytes());
    out
}

/// The id at the start of a key.
pub(in crate::spool) fn id_of(stored: &[u8]) -> Option<MessageId> {
    let bytes: [u8; ID_BYTES] = stored.get(..ID_BYTES)?.try_into().ok()?;
    Some(MessageId(u64::from_be_bytes(bytes)))
}

/// The column families, for a disk that is large enough.
pub(in crate::spool) fn families() -> [ColumnFamilyDescriptor; 6] {
    families_for(MEMTABLE_BYTES_MAX, MemoryPlan::of_process(), true)
}

/// The column families. Add new ones at the end: `repair` relies on the same numbers in every spool.
fn families_for(memtable_bytes: u64, memory: MemoryPlan, compactions_allowed: bool) -> [ColumnFamilyDescriptor; 6] {
    let memtable_bytes = usize::try_from(memtable_bytes).unwrap_or(usize::MAX);
    let family = |name, mut options: Options| {
        options.set_write_buffer_size(memtable_bytes);
        options.set_disable_auto_compactions(!compactions_allowed);
        ColumnFamilyDescriptor::new(name, options)
    };
    let cache = Cache::new_lru_cache(memory.scale(BLOCK_CACHE_BYTES));
    let cached = |mut options: Options, mut blocks: BlockBasedOptions| {
        blocks.set_block_cache(&cache);
        options.set_block_based_table_factory(&blocks);
        options
    };
    [
        family(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, cached(options_by_id(), BlockBasedOptions::default())),
        family(META, cached(meta_options(), BlockBasedOptions::default())),
        family(BODY, body_options()),
        family(TRACKING, cached(tracking_options(), tracking_blocks())),
        family(QUARANTINE, cached(Options::default(), BlockBasedOptions::default())),
        family(RETAINED, cached(tracking_options(), tracking_blocks())),
    ]
}

pub(in crate::spool) fn open_error(dir: &Path, reason: &str) -> SpoolError {
    // RocksDB has no error kind for a lock that another process holds.
    if reason.contains("lock") && (reason.contains("LOCK") || reason.contains("lock hold")) {
        SpoolError::Locked { dir: dir.to_owned() }
    } else {
        SpoolError::Open { dir: dir.to_owned(), reason: with_repair_hint(&with_blob_name(reason)) }
    }
}

/// Adds a blob file's name to errors that give only its number.
fn with_blob_name(reason: &str) -> String {
    let number =
        reason.split_once("lob file #").and_then(|(_, rest)| rest.split(|one: char| !one.is_ascii_digit()).next());
    match number.and_then(|digits| digits.parse::<u64>().ok()) {
        Some(number) => format!("{reason} ({number:06}.blob)"),
        None => reason.to_owned(),
    }
}

/// Adds how to repair a damaged spool. A full or read-only disk is no damage.
pub(in crate::spool) fn with_repair_hint(reason: &str) -> String {
    if disk::is_no_space_error(reason) || reason.contains("Read-only file system") {
        return reason.to_owned();
    }
    format!("{reason}. With the node stopped, posthouse repair-spool builds a new one from everything that can be read")
}

fn database_options(low_on_space: bool, plan: SpacePlan) -> Result<Options, rocksdb::Error> {
    let mut options = Options::default();
    // RocksDB preallocates 64 MiB and more for each file, whatever the file will hold.
    if low_on_space || plan.memtable_bytes() < MEMTABLE_BYTES_MAX {
        options = options.get_options_from_string("allow_fallocate=false")?;
    }
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_recycle_log_file_num(RECYCLED_LOGS);
    options.set_allow_concurrent_memtable_write(false);
    options.set_wal_bytes_per_sync(WAL_BYTES_PER_SYNC);
    options.set_max_total_wal_size(plan.log_bytes());
    // All column families are flushed together, so that a log ends for all of them at once and every log reaches its
    // full size.
    options.set_atomic_flush(true);
    // A recycled log ends with older, well-formed records, so `AbsoluteConsistency` and `TolerateCorruptedTailRecords`
    // cannot tell its end from damage, and RocksDB silently stops recycling with them. `PointInTime` replays up to the
    // first incomplete record. A commit whose sync returned comes before that, unless the disk changed acknowledged
    // data; the watermark finds that.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_paranoid_checks(true);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 * MIB);
    options.set_stats_dump_period_sec(0);
    options.set_max_background_jobs(2);
    Ok(options)
}

/// Options of column families whose keys start with an id.
fn options_by_id() -> Options {
    // The hint only affects speed, so an error in it does not matter.
    Options::default().get_options_from_string(INSERT_HINT).unwrap_or_default()
}

fn body_options() -> Options {
    let mut options = options_by_id();
    options.set_max_write_buffer_number(MEMTABLES_MAX);
    // Most messages are encoded attachments, which hardly shrink, and the processor limits a relay.
    options.set_compression_type(DBCompressionType::None);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options.set_blob_compression_type(DBCompressionType::None);
    options.set_enable_blob_gc(true);
    // Upkeep raises it while there is free space.
    options.set_blob_gc_age_cutoff(0.0);
    // Content is read once. RocksDB would cache the first and the last chunk of each file that it ingests.
    let mut blocks = BlockBasedOptions::default();
    blocks.disable_cache();
    options.set_block_based_table_factory(&blocks);
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX);
    options
}

fn meta_options() -> Options {
    let mut options = options_by_id();
    options.set_max_write_buffer_number(MEMTABLES_MAX);
    options.set_compression_type(DBCompressionType::None);
    options
}

fn tracking_options() -> Options {
    let mut options = options_by_id();
    options.set_compression_type(DBCompressionType::Lz4);
    // The newest files are soon rewritten.
    options.set_min_level_to_compress(1);
    options.set_target_file_size_base(TRACKING_TABLE_BYTES);
    options
}

fn tracking_blocks() -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_size(TRACKING_BLOCK_BYTES);
    blocks
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn new_tracking_rewrites_little_of_the_old() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1, "n1").unwrap();
        for name in [TRACKING, RETAINED] {
            let family = store.family(name).unwrap();
            // Returns the family's tables after the compaction of what was added.
            let add = |ids: std::ops::Range<u64>| {
                for id in ids.clone() {
                    // 8 KiB that cannot be compressed.
                    let words = (id << 10..(id + 1) << 10).map(|word| xxh3_64(&word.to_be_bytes()).to_be_bytes());
                    store.db.put_cf(&family, key(MessageId(id)), words.flatten().collect::<Vec<u8>>()).unwrap();
                }
                store.db.compact_range_cf(&family, Some(key(MessageId(ids.start))), None::<&[u8]>);
                let tables = store.db.live_files().unwrap().into_iter().filter(|one| one.column_family_name == name);
                tables.map(|one| (one.name, one.size)).collect::<BTreeSet<_>>()
            };
            // A first table is only moved. Each addition overlaps the one before, as the delivery of a message does.
            add(0..1);
            let (before, after) = (add(0..2000), add(1999..2010));
            let rewritten: usize = after.difference(&before).map(|(_, size)| size).sum();
            assert!((1..5 * MIB).contains(&rewritten), "{name}: {rewritten} bytes of {after:?}");
        }
    }
}
