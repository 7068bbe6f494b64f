//! Writes most of a large message to a table file of its own, which RocksDB ingests just before the message is
//! committed. So memory use does not depend on the size of messages, and their content is written once instead of twice
//! (log and table).
//!
//! The file is synced, then RocksDB makes it durable in its MANIFEST, then the record is committed: a record never
//! lacks its chunks. A file that was not ingested is removed.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter};
use tokio::time::Instant;

use crate::spool::db::store::{BODY, Store, chunk_key};
use crate::spool::{MessageId, SpoolError};

/// Chunks of a message that are always written in normal batches, 1 MiB in all. A file costs several syncs, which is too
/// much for a small message.
pub(super) const BATCHED_CHUNKS_MAX: u32 = 4;

/// RocksDB's error text when it could ingest a file only under a sequence number of its own. No log contains that
/// number. At the border of two logs, recovery takes such a gap for the end (RocksDB's test
/// `DISABLED_RecycleMultipleWalsCrash`) and drops acknowledged messages after it.
const NEEDS_SEQUENCE_NUMBER: &str = "Global seqno is required";

/// How long a file waits for a compaction that covers its keys. After that the client gets a temporary error; a new
/// attempt has a newer id that is not in the way. Shorter than the time that a stopping node gives its sessions.
pub(super) const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(20);
/// Pauses between attempts. Each attempt costs several syncs and blocks all other writes, so the pauses grow.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// File name while the message arrives. RocksDB ignores names that it did not choose.
const FILE_PREFIX: &str = "arriving-";

/// A table file that is being written. Dropping it before it is ingested removes the file.
pub(in crate::spool) struct LargeBody {
    writer: SstFileWriter<'static>,
    path: PathBuf,
    store: Arc<Store>,
    id: MessageId,
    is_whole: bool,
}

impl LargeBody {
    /// Creates the file. Blocking.
    pub(in crate::spool) fn create(store: Arc<Store>, id: MessageId) -> Result<Self, SpoolError> {
        Self::create_named(&format!("{FILE_PREFIX}{id}"), store, id)
    }

    /// Creates a file for a part of a copy. An old connection may still write another for the same copy. Blocking.
    pub(in crate::spool) fn create_for_copy(store: Arc<Store>, id: MessageId) -> Result<Self, SpoolError> {
        let number = store.counters.copy_files.fetch_add(1, Ordering::Relaxed);
        Self::create_named(&format!("{FILE_PREFIX}copy-{number}"), store, id)
    }

    fn create_named(name: &str, store: Arc<Store>, id: MessageId) -> Result<Self, SpoolError> {
        let path = store.db.path().join(name);
        let large = Self { writer: SstFileWriter::create(options()), path, store, id, is_whole: false };
        large.writer.open(&large.path).map_err(|error| large.store.write_error(&error))?;
        Ok(large)
    }

    /// Adds a chunk; chunks come in order. A file that finds no space fails only its own message. Blocking.
    pub(in crate::spool) fn put(&mut self, chunk: u32, bytes: &[u8]) -> Result<(), SpoolError> {
        self.store.check_writes()?;
        // Checked for every chunk: the check when the message began did not count other messages that were arriving.
        if !self.store.has_room_for(bytes.len() as u64) {
            return Err(SpoolError::NoRoom);
        }
        self.writer.put(chunk_key(self.id, chunk), bytes).map_err(|error| self.store.write_error(&error))
    }

    /// Syncs the file and ingests it durably. [`SpoolError::Busy`] means that a compaction covers its keys: try again.
    /// Blocking.
    pub(in crate::spool) fn ingest(&mut self) -> Result<(), SpoolError> {
        self.store.check_writes()?;
        if !self.is_whole {
            self.writer.finish().map_err(|error| self.store.write_error(&error))?;
            self.is_whole = true;
        }
        let body = self.store.family(BODY)?;
        let taken = self.store.db.ingest_external_file_cf_opts(&body, &ingest_options(), vec![&self.path]);
        taken.map_err(|error| match error.as_ref().contains(NEEDS_SEQUENCE_NUMBER) {
            true => SpoolError::Busy,
            false => self.store.write_error(&error),
        })
    }
}

/// Ingests a file when no compaction blocks it. Fails with [`SpoolError::Busy`] if one does for longer than `wait_max`.
pub(in crate::spool) async fn ingest_with_retry(mut large: LargeBody, wait_max: Duration) -> Result<(), SpoolError> {
    let (began, mut pause) = (Instant::now(), RETRY_PAUSE_MIN);
    loop {
        let may_wait = began.elapsed() < wait_max;
        let tried = run_blocking(move || match large.ingest() {
            // Returned to try again. It must not be dropped here: that removes a file, which blocks.
            Err(SpoolError::Busy) if may_wait => Ok(Some(large)),
            taken => taken.map(|()| None),
        });
        let Some(again) = tried.await? else { return Ok(()) };
        large = again;
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_PAUSE_MAX);
    }
}

impl Drop for LargeBody {
    fn drop(&mut self) {
        // After ingestion the file has another name, so this finds nothing.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Removes the files of messages that were arriving at a crash and were never acknowledged. Call it with the database
/// open, so that no other process uses them.
pub(in crate::spool) fn remove_leftovers(dir: &Path) -> std::io::Result<u64> {
    let mut removed = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(FILE_PREFIX) {
            std::fs::remove_file(entry.path())?;
            removed += 1;
        }
    }
    Ok(removed)
}

fn ingest_options() -> IngestExternalFileOptions {
    let mut options = IngestExternalFileOptions::default();
    options.set_move_files(true);
    // With snapshot consistency RocksDB would assign a sequence number whenever a snapshot is open. Readers of
    // snapshots ignore newer messages anyway.
    options.set_snapshot_consistency(false);
    options.set_allow_global_seqno(false);
    options
}

fn options() -> &'static Options {
    static OPTIONS: OnceLock<Options> = OnceLock::new();
    OPTIONS.get_or_init(|| {
        let mut options = Options::default();
        options.set_compression_type(DBCompressionType::None);
        // Chunks are larger and bypass the buffer.
        options.set_writable_file_max_buffer_size(64 * 1024);
        options
    })
}
