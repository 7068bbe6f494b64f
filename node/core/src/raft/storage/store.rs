//! The RocksDB of the Raft group. Log, vote and state share one write-ahead log, so earlier writes are always at least
//! as durable as later ones.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use openraft::{AnyError, StorageIOError};
use posthouse_policy::state::{CommandDecodeError, SnapshotError};
use posthouse_storage::disk;
use posthouse_storage::disk::runs::{Runs, RunsFile};
use posthouse_storage::disk::wal_backup::WalBackup;
use posthouse_storage::disk::watermark::{Watermark, WatermarkError, check_manifest};
use rocksdb::{
    BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DB, LogLevel, Options, WriteBatch,
    WriteOptions,
};

use super::snapshot_file::SnapshotFileError;
use crate::raft::codec::{CodecError, IdentityRecord, from_record, to_record};
use crate::raft::types::StorageError;

/// Log entries by index.
pub(crate) const LOG: &str = "log";
/// Vote, commit index, purge index and identity.
pub(crate) const META: &str = "meta";
/// The objects of the cluster state, and its progress.
pub(crate) const STATE: &str = "state";

const IDENTITY: &[u8] = b"identity";
/// This member has lost log entries that others may count on, and must not vote until it has them again.
pub(in crate::raft) const MUST_CATCH_UP: &[u8] = b"must-catch-up";
/// The cluster has removed this member.
pub(in crate::raft) const REMOVED: &[u8] = b"removed";

/// The configuration changes rarely, and small buffers need less memory and time for recovery.
const WRITE_BUFFER_BYTES: usize = 8 << 20;
const WAL_BYTES_MAX: u64 = 64 << 20;
const BLOCK_CACHE_BYTES: usize = 8 << 20;
/// RocksDB's own diagnostic logs.
const INFO_LOGS_MAX: usize = 3;
const INFO_LOG_BYTES_MAX: usize = 1 << 20;

/// Why the store cannot be used. Permanent: the node leaves the group instead of guessing.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("database: {0}")]
    Database(#[from] rocksdb::Error),
    /// A record is damaged, or was written by a newer version.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A committed command is damaged, or was written by a newer version.
    #[error(transparent)]
    Command(#[from] CommandDecodeError),
    /// An object of the state is damaged, or was written by a newer version.
    #[error(transparent)]
    Object(#[from] SnapshotError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotFileError),
    /// A file or directory cannot be used.
    #[error("{path}: {source}")]
    File { path: String, source: std::io::Error },
    /// The data directory was copied from another node or cluster.
    #[error("the data directory belongs to node {node_id} of cluster {cluster_id}")]
    Foreign { cluster_id: String, node_id: u64 },
    /// The database lost synced data, or an older copy of it was put back.
    #[error("{}: {}", .0.dir.display(), .0.reason)]
    LostWrites(#[from] WatermarkError),
    /// This machine is a member and has no Raft data.
    #[error("its directory \"raft\" is missing or empty")]
    Missing,
    #[error("the database has no column family \"{0}\"")]
    Incomplete(&'static str),
}

impl StoreError {
    pub(crate) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.display().to_string();
        move |source| Self::File { path, source }
    }

    /// A failed write. It stops openraft and is never retried.
    pub(crate) fn write(self) -> StorageError {
        StorageIOError::write(AnyError::error(self)).into()
    }

    pub(crate) fn read(self) -> StorageError {
        StorageIOError::read(AnyError::error(self)).into()
    }
}

/// The member that a database belongs to.
pub(crate) struct Owner {
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    /// Whether the database may be new.
    pub(crate) is_new: bool,
}

/// The open database.
pub(crate) struct Store {
    db: DB,
    watermark: Mutex<Watermark>,
    /// Whether another member has begun to send a snapshot since the start. It stays set: a purge after a failed
    /// installation must not be taken for an ordinary one.
    expects_snapshot: AtomicBool,
    is_closing: AtomicBool,
}

impl Store {
    /// Opens or creates the database at `path`. `watermark_copy`: see [`Watermark::open_with_copy`]. Blocking.
    pub(crate) fn open(path: &Path, watermark_copy: &Path, owner: &Owner) -> Result<Arc<Self>, StoreError> {
        std::fs::create_dir_all(path).map_err(StoreError::file(path))?;
        let mut options = Options::default();
        if disk::is_low_on_space(path) {
            options = options.get_options_from_string("allow_fallocate=false")?;
        }
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_max_total_wal_size(WAL_BYTES_MAX);
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(INFO_LOGS_MAX);
        options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
        options.set_stats_dump_period_sec(0);
        options.set_max_background_jobs(2);
        let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
        let families = [LOG, META, STATE].map(|name| {
            let mut table = BlockBasedOptions::default();
            table.set_block_cache(&cache);
            let mut options = Options::default();
            options.set_write_buffer_size(WRITE_BUFFER_BYTES);
            options.set_block_based_table_factory(&table);
            ColumnFamilyDescriptor::new(name, options)
        });
        check_manifest(path)?;
        let wal_backup = WalBackup::link(path);
        let db = DB::open_cf_descriptors(&options, path, families)?;
        let is_empty = match db.cf_handle(META) {
            Some(family) => db.get_cf(&family, IDENTITY)?.is_none(),
            None => true,
        };
        if is_empty && !owner.is_new {
            return Err(StoreError::Missing);
        }
        let watermark = Watermark::open_with_copy(path, watermark_copy, db.latest_sequence_number())?;
        let watermark = Mutex::new(watermark);
        wal_backup.remove();
        let store =
            Self { db, watermark, expects_snapshot: AtomicBool::new(false), is_closing: AtomicBool::new(false) };
        store.check_owner(owner)?;
        Ok(Arc::new(store))
    }

    /// Records the owner of a new directory, and refuses one of another member: with its log this member could vote
    /// twice in one term. The same holds for a member whose directory is gone.
    fn check_owner(&self, owner: &Owner) -> Result<(), StoreError> {
        let (cluster_id, node_id) = (&owner.cluster_id, owner.node_id);
        match self.get(META, IDENTITY)? {
            None => {
                let mut batch = WriteBatch::default();
                let identity = IdentityRecord { cluster_id: cluster_id.clone(), node_id };
                batch.put_cf(&self.family(META)?, IDENTITY, to_record(&identity));
                self.write_synced(batch)
            }
            Some(bytes) => {
                let found: IdentityRecord = from_record(&bytes)?;
                if found.cluster_id == *cluster_id && found.node_id == node_id {
                    return Ok(());
                }
                Err(StoreError::Foreign { cluster_id: found.cluster_id, node_id: found.node_id })
            }
        }
    }

    /// Begins the run of a member. A store that has gone back in time may lack entries that it has acknowledged.
    pub(crate) fn begin_run(&self) -> Result<Runs, StoreError> {
        let runs = RunsFile::read(self.db.path());
        if runs.has_gone_back() {
            self.set_flag(MUST_CATCH_UP, true)?;
        }
        let synced = self.watermark.lock().unwrap_or_else(PoisonError::into_inner).synced();
        Ok(runs.begin(self.db.path(), synced))
    }

    pub(crate) fn has_flag(&self, flag: &[u8]) -> Result<bool, StoreError> {
        Ok(self.get(META, flag)?.is_some())
    }

    /// Sets or removes a flag, durably.
    pub(crate) fn set_flag(&self, flag: &[u8], value: bool) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        let family = self.family(META)?;
        if value {
            batch.put_cf(&family, flag, b"")
        } else {
            batch.delete_cf(&family, flag)
        }
        self.write_synced(batch)
    }

    /// A snapshot is about to arrive. From now on openraft may purge entries that the state does not have yet.
    pub(crate) fn expect_snapshot(&self) {
        // Relaxed is enough, because openraft gets the snapshot only after this call has returned.
        self.expects_snapshot.store(true, Ordering::Relaxed);
    }

    pub(crate) fn expects_snapshot(&self) -> bool {
        self.expects_snapshot.load(Ordering::Relaxed)
    }

    pub(crate) fn db(&self) -> &DB {
        &self.db
    }

    pub(crate) fn family(&self, name: &'static str) -> Result<Arc<BoundColumnFamily<'_>>, StoreError> {
        self.db.cf_handle(name).ok_or(StoreError::Incomplete(name))
    }

    pub(crate) fn get(&self, family: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.db.get_cf(&self.family(family)?, key)?)
    }

    /// Writes `batch`. When this returns, it and all earlier writes are durable.
    pub(crate) fn write_synced(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.set_sync(true);
        // Concurrent writes can only make the real number larger.
        let confirmed = self.db.latest_sequence_number() + batch.len() as u64;
        self.write_when_there_is_room(batch, &options)?;
        let mut watermark = self.watermark.lock().unwrap_or_else(PoisonError::into_inner);
        let noted = watermark.confirm(confirmed).and_then(|()| watermark.sync_if_due());
        noted.map_err(StoreError::file(self.db.path()))
    }

    /// Writes without a sync. The batch survives a crash of the process, but maybe not a power cut.
    pub(crate) fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        self.write_when_there_is_room(batch, &WriteOptions::default())
    }

    fn write_when_there_is_room(&self, batch: WriteBatch, options: &WriteOptions) -> Result<(), StoreError> {
        let (copy, mut first) = (batch.data().to_vec(), Some(batch));
        self.repeat_while_full(WRITE_BUFFER_BYTES as u64, || {
            let batch = first.take().unwrap_or_else(|| WriteBatch::from_data(&copy));
            Ok(self.db.write_opt(batch, options)?)
        })
    }

    /// Writes a snapshot file.
    pub(crate) fn write_file<T>(
        &self,
        mut write: impl FnMut() -> Result<T, SnapshotFileError>,
    ) -> Result<T, StoreError> {
        self.repeat_while_full(u64::MAX, || Ok(write()?))
    }

    /// Repeats `write` while the disk is full, because openraft ends for good after one failed write. Gives up if the
    /// disk has had more than `needed` bytes free for a while. Blocking.
    fn repeat_while_full<T>(
        &self,
        needed: u64,
        mut write: impl FnMut() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let (mut full, mut written, mut waits) = (disk::FullDisk::new(needed), write(), false);
        while let Err(error) = &written
            && disk::is_no_space_error(&error.to_string())
            && !self.is_closing.load(Ordering::Relaxed)
        {
            if !std::mem::replace(&mut waits, true) {
                tracing::error!(%error, "the disk is full: this member takes no changes until there is space");
            }
            if !full.pause(|| disk::free_bytes(self.db.path())) {
                break;
            }
            written = write();
        }
        written
    }

    /// Ends the wait for disk space, so that the member can stop.
    pub(crate) fn stop_waiting(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_directory_of_another_member_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), "c", 1, true).unwrap());
        assert!(matches!(open(dir.path(), "c", 2, true), Err(StoreError::Foreign { node_id: 1, .. })));
        assert!(matches!(open(dir.path(), "d", 1, true), Err(StoreError::Foreign { .. })));
        assert!(open(dir.path(), "c", 1, false).is_ok());
    }

    #[test]
    fn a_member_without_its_data_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            assert!(matches!(open(dir.path(), "c", 1, false), Err(StoreError::Missing)));
        }
    }

    #[test]
    fn an_older_copy_of_the_database_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), "c", 1, true).unwrap();
        put(&store, b"vote", b"term 7");
        drop(store);
        let (db, copy) = (dir.path().join("db"), tempfile::tempdir().unwrap());
        copy_files(&db, copy.path());
        let store = open(dir.path(), "c", 1, false).unwrap();
        put(&store, b"vote", b"term 8");
        drop(store);
        std::fs::remove_dir_all(&db).unwrap();
        std::fs::create_dir(&db).unwrap();
        copy_files(copy.path(), &db);
        let refused = open(dir.path(), "c", 1, false).err().unwrap();
        assert!(matches!(refused, StoreError::LostWrites(_)), "{refused}");
        std::fs::remove_file(dir.path().join("raft.confirmed")).unwrap();
        assert!(open(dir.path(), "c", 1, false).is_ok(), "in itself the copy is whole");
    }

    fn open(dir: &Path, cluster: &str, node_id: u64, is_new: bool) -> Result<Arc<Store>, StoreError> {
        let owner = Owner { cluster_id: cluster.to_owned(), node_id, is_new };
        Store::open(&dir.join("db"), &dir.join("raft.confirmed"), &owner)
    }

    fn copy_files(from: &Path, to: &Path) {
        for entry in std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
            if entry.file_name() != "LOCK" {
                std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
            }
        }
    }

    fn put(store: &Store, key: &[u8], value: &[u8]) {
        let mut batch = WriteBatch::default();
        batch.put_cf(&store.family(META).unwrap(), key, value);
        store.write_synced(batch).unwrap();
    }

    #[test]
    fn a_log_that_lost_synced_writes_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), "c", 1, true).unwrap();
        put(&store, b"vote", b"term 7");
        // As after a power cut, everything since the start is only in the log.
        let after = tempfile::tempdir().unwrap();
        let db = after.path().join("db");
        std::fs::create_dir(&db).unwrap();
        copy_files(&dir.path().join("db"), &db);
        drop(store);
        let logs = std::fs::read_dir(&db).unwrap().map(|entry| entry.unwrap().path());
        let log = logs.filter(|path| path.extension().is_some_and(|end| end == "log")).max().unwrap();
        let whole = std::fs::read(&log).unwrap();
        // Flips a bit in the newest record.
        let at = whole.windows(6).rposition(|bytes| bytes == b"term 7").unwrap();
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        std::fs::write(&log, &damaged).unwrap();
        for _ in 0..2 {
            let refused = open(after.path(), "c", 1, false).err().unwrap().to_string();
            let name = log.file_name().unwrap().to_string_lossy().into_owned();
            assert!(refused.contains(&name), "{refused}");
        }
        // Without the watermark the database opens without the lost write.
        std::fs::remove_file(db.join(disk::watermark::FILE)).unwrap();
        let store = open(after.path(), "c", 1, false).unwrap();
        assert_eq!(store.get(META, b"vote").unwrap(), None);
    }
}
