//! Builds a new spool from everything that can still be read of a damaged one, for `posthouse repair-spool`. RocksDB
//! refuses a database whose files do not match its MANIFEST, so one damaged table would make all messages unreachable.
//!
//! The sources are the database itself, if it opens read-only; its tables and logs as RocksDB's own repair finds them;
//! the table files of large messages, which that repair leaves out; and the blob files, read from end to end.
//!
//! The damaged spool is kept unchanged beside the new one. Checksums decide whether a message is complete, here and
//! again after the next start, which quarantines the others. Messages that tracking shows as completed are not
//! delivered again; failed messages stay kept.

mod blobs;
mod swap;
mod wal;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rocksdb::{IngestExternalFileOptions, Options, WriteBatch};
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::disk::{self, wal_backup, watermark};
use crate::spool::copies::membership::{LEFT_FILE, note_leaving};
use crate::spool::copies::{copied_chunks, is_kept_for_others, kept_parts};
use crate::spool::db::failed_index::EVICTED_KEYS;
use crate::spool::db::record::BodyHasher;
use crate::spool::db::store::{BODY, Db, ID_BYTES, META, QUARANTINE, Store, TRACKING, chunk_key, families, id_of, key};
use crate::spool::tracking::{TrackingStatus, TrackingStep};
use crate::spool::{MessageId, MessageRecord, SpoolError};
use blobs::Blobs;
use swap::beside;
pub(in crate::spool) use swap::finish;

/// File numbers that no spool reaches.
const TEMPLATE_NUMBER: u64 = 900_000_000;
/// How the name of a damaged spool goes on after its repair.
const KEPT: &str = "damaged-";
/// Unit in which a partly unreadable file is read.
const BLOCK_BYTES: usize = 4096;

/// Result of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairReport {
    /// Complete messages in the new spool.
    pub messages: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Incomplete messages; the next start quarantines them.
    pub damaged: Vec<MessageId>,
    /// Messages without a record that tracking shows as accepted and not completed.
    pub lost: Vec<MessageId>,
    /// The last synced write and the last write found, if that is an earlier one: messages written in between may be
    /// missing, and their ids are unknown. The same holds for damaged logs, which `unread` lists.
    pub short: Option<(u64, u64)>,
    /// Where the damaged spool is now.
    pub kept: PathBuf,
    /// What could not be read, for the administrator.
    pub unread: Vec<String>,
}

/// Replaces the damaged spool in `dir` by a new one. The old one is kept under a name that ends with `stamp`. Needs
/// free space for all messages and logs. Blocking, for as long as it takes to copy them.
///
/// # Errors
/// When a node uses the spool, `dir` is a mount point, or the new spool cannot be written. The old one is then
/// unchanged.
pub fn repair(dir: &Path, stamp: &str) -> Result<RepairReport, SpoolError> {
    let refused = |error: io::Error| SpoolError::Open { dir: dir.to_owned(), reason: error.to_string() };
    let found = swap::find(dir).map_err(refused)?;
    let dir = found.as_path();
    let owner = dir.metadata().map_err(refused)?;
    let lock = File::options().create(true).truncate(false).write(true).open(dir.join("LOCK")).map_err(refused)?;
    // RocksDB's own lock. With fcntl(2) a second lock by the same process would succeed.
    fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| SpoolError::Locked { dir: dir.to_owned() })?;
    let (work, new, repaired) = (beside(dir, "being-read"), beside(dir, "new"), beside(dir, swap::REPAIRED));
    let clear = || remove(&work).and_then(|()| remove(&new)).and_then(|()| remove(&repaired)).map_err(refused);
    // Files of an interrupted repair.
    clear()?;
    let written = write(dir, &work, &new);
    if written.is_err() {
        // Frees the space that this attempt used.
        clear()?;
    }
    let mut report = written?;
    remove(&work).map_err(refused)?;
    // An administrator often repairs as root.
    disk::set_owner(&new, owner.uid(), owner.gid()).map_err(refused)?;
    report.kept = beside(dir, &format!("{KEPT}{stamp}"));
    swap::exchange(dir, &new, &report.kept).map_err(refused)?;
    Ok(report)
}

/// The oldest damaged spool that a repair of `dir` has kept. Blocking.
#[must_use]
pub fn kept_by_repair(dir: &Path) -> Option<PathBuf> {
    let dir = dir.canonicalize().ok()?;
    let prefix = beside(&dir, KEPT);
    let paths = std::fs::read_dir(dir.parent()?).ok()?.flatten().map(|entry| entry.path());
    paths.filter(|path| path.to_string_lossy().starts_with(&*prefix.to_string_lossy())).min()
}

/// Whether the disk has twice the size of the spool in `dir` free: for the new spool, and for copies of the logs.
/// Blocking.
#[must_use]
pub fn has_room_for_repair(dir: &Path) -> bool {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = files.chain(wal_backup::saved_logs(dir));
    let bytes: u64 = files.filter_map(|path| path.metadata().ok()).map(|found| found.len()).sum();
    disk::free_bytes(dir) / 2 >= bytes
}

fn write(dir: &Path, work: &Path, new: &Path) -> Result<RepairReport, SpoolError> {
    let refused = |error: io::Error| SpoolError::Open { dir: dir.to_owned(), reason: error.to_string() };
    let sources = Sources::open(dir, work).map_err(refused)?;
    let mut report = sources.write(new)?;
    if dir.join(LEFT_FILE).exists() {
        note_leaving(new).map_err(refused)?;
    }
    report.short =
        watermark::confirmed_write(dir).zip(sources.last_write()).filter(|(confirmed, found)| found < confirmed);
    report.unread = sources.unread.into_inner();
    Ok(report)
}

fn remove(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Everything that may contain messages.
struct Sources {
    databases: Vec<Db>,
    blobs: Blobs,
    unread: RefCell<Vec<String>>,
}

impl Sources {
    fn open(dir: &Path, work: &Path) -> io::Result<Self> {
        let tables = with_ending(dir, "sst")?;
        let mut unread = Vec::new();
        let (repaired, large) = (work.join("repaired"), work.join("large"));
        let opened = [
            ("the database as a whole", read_only(dir)),
            ("its repair", rocksdb_repair(dir, &tables, &repaired, &mut unread)),
            ("tables of large messages", ingest_tables(&tables, &large)),
        ];
        let mut databases = Vec::new();
        for (what, opened) in opened {
            match opened {
                Ok(db) => databases.push(db),
                // Without space to read everything the repair would lose messages.
                Err(error) if disk::is_no_space_error(&error.to_string()) => return Err(error),
                Err(error) => unread.push(format!("{what}: {error}")),
            }
        }
        let blobs = Blobs::read(with_ending(dir, "blob")?, &mut unread);
        Ok(Self { databases, blobs, unread: RefCell::new(unread) })
    }

    /// The newest version of a record. A database that stops at a damaged part of the log has an older one, by which
    /// recipients would get the message again.
    fn record(&self, id: MessageId) -> Option<Vec<u8>> {
        let found = self.databases.iter().filter_map(|db| db.get_cf(&db.cf_handle(META)?, key(id)).ok()?);
        found.max_by_key(|stored| MessageRecord::decode(stored).map_or(-1, |record| i32::from(record.events)))
    }

    fn chunk(&self, id: MessageId, chunk: u32) -> Option<Vec<u8>> {
        let stored = chunk_key(id, chunk);
        let found = self.databases.iter().find_map(|db| db.get_cf(&db.cf_handle(BODY)?, stored).ok()?);
        found.or_else(|| self.blobs.get(id, chunk))
    }

    /// Passes all entries of a column family to `take`, as far as each database can be read.
    fn for_each(&self, family: &str, take: impl FnMut(&[u8], &[u8])) {
        self.for_each_in_parts(family, &BTreeSet::new(), take);
    }

    /// The same for a column family that has parts with these first keys. After a damaged place, the next part is read.
    fn for_each_in_parts(&self, family: &str, parts: &BTreeSet<&[u8]>, mut take: impl FnMut(&[u8], &[u8])) {
        for db in &self.databases {
            let Some(handle) = db.cf_handle(family) else { continue };
            let (mut iterator, mut parts) = (db.raw_iterator_cf(&handle), parts.iter());
            let (mut last, mut first_error) = (Vec::new(), None);
            iterator.seek_to_first();
            loop {
                while let Some((stored, value)) = iterator.item() {
                    take(stored, value);
                    stored.clone_into(&mut last);
                    iterator.next();
                }
                let Err(error) = iterator.status() else { break };
                first_error.get_or_insert(error);
                let Some(next) = parts.find(|first| **first > last.as_slice()) else { break };
                iterator.seek(next);
            }
            let unread = first_error.map(|error| format!("{family} beyond a damaged place: {error}"));
            self.unread.borrow_mut().extend(unread);
        }
    }

    fn last_write(&self) -> Option<u64> {
        self.databases.iter().map(Db::latest_sequence_number).max()
    }

    /// Writes the new spool.
    fn write(&self, new: &Path) -> Result<RepairReport, SpoolError> {
        let store = Store::open(new, 0, "")?;
        let mut report = RepairReport::default();
        let completed = self.copy_history(&store)?;
        let mut ids: BTreeSet<MessageId> = completed.keys().copied().collect();
        self.for_each(META, |stored, _| ids.extend(id_of(stored).filter(|_| stored.len() == ID_BYTES)));
        for id in ids {
            if let Some(entry) = store.quarantined(id)? {
                // The quarantine has the chunks of damaged messages, and not the chunks of a parked copy.
                let chunks = entry.record.filter(|_| entry.is_parked).map_or(0, |record| record.chunks);
                self.write_chunks(&store, id, chunks)?;
                continue;
            }
            let is_completed = completed.get(&id) == Some(&true);
            match self.record(id) {
                Some(record) if is_completed && !is_kept(&record) => {}
                Some(record) => self.write_message(&store, id, &record, &mut report)?,
                None if is_completed => {}
                None => report.lost.push(id),
            }
        }
        self.write_copies(&store)?;
        let io = |error: rocksdb::Error| SpoolError::Io(error.to_string());
        store.db.flush_wal(true).map_err(io)?;
        Ok(report)
    }

    /// Copies what other nodes may need: their messages, and the notes of finished ones. Not the spool's id: a repaired
    /// spool may lack messages, and a new id makes other nodes compare.
    fn write_copies(&self, store: &Store) -> Result<(), SpoolError> {
        let mut written = Ok(());
        let parts = kept_parts().chain(EVICTED_KEYS).collect();
        self.for_each_in_parts(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, &parts, |stored, value| {
            if written.is_err() || !(is_kept_for_others(stored) || EVICTED_KEYS.contains(&stored)) {
                return;
            }
            written = self.write_copy(store, stored, value);
        });
        written
    }

    fn write_copy(&self, store: &Store, stored: &[u8], value: &[u8]) -> Result<(), SpoolError> {
        if let Some((id, chunks)) = copied_chunks(stored, value) {
            self.write_chunks(store, id, chunks)?;
        }
        let mut batch = WriteBatch::default();
        batch.put(stored, value);
        store.write(batch, false)
    }

    fn write_chunks(&self, store: &Store, id: MessageId, chunks: u32) -> Result<(), SpoolError> {
        for chunk in 0..chunks {
            // The check after the start finds what is missing.
            let Some(bytes) = self.chunk(id, chunk) else { continue };
            let mut batch = WriteBatch::default();
            batch.put_cf(&store.family(BODY)?, chunk_key(id, chunk), bytes);
            store.write(batch, false)?;
        }
        Ok(())
    }

    /// Copies message tracking and quarantine. Returns the messages in them, and whether each is completed.
    fn copy_history(&self, store: &Store) -> Result<BTreeMap<MessageId, bool>, SpoolError> {
        // With the sequence of the step that decided it: the newest step counts, from any database.
        let mut known: BTreeMap<MessageId, (u64, bool)> = BTreeMap::new();
        let mut written = Ok(());
        for family in [TRACKING, QUARANTINE] {
            let handle = store.family(family)?;
            self.for_each(family, |stored, value| {
                if written.is_ok() {
                    let mut batch = WriteBatch::default();
                    batch.put_cf(&handle, stored, value);
                    written = store.write(batch, false);
                }
                let Some(id) = id_of(stored) else { return };
                let last = known.entry(id).or_default();
                if family == QUARANTINE {
                    *last = (u64::MAX, true);
                    return;
                }
                let sequence =
                    stored.get(ID_BYTES..).and_then(|rest| rest.first_chunk()).map(|rest| u64::from_be_bytes(*rest));
                let (Some(sequence), Ok(step)) = (sequence, serde_json::from_slice::<TrackingStep>(value)) else {
                    return;
                };
                if let Some(status) = step.status.filter(|_| sequence >= last.0) {
                    *last = (sequence, !matches!(status, TrackingStatus::Queued | TrackingStatus::Deferred));
                }
            });
        }
        written.map(|()| known.into_iter().map(|(id, (_, is_done))| (id, is_done)).collect())
    }

    fn write_message(
        &self,
        store: &Store,
        id: MessageId,
        stored: &[u8],
        report: &mut RepairReport,
    ) -> Result<(), SpoolError> {
        let (meta, body) = (store.family(META)?, store.family(BODY)?);
        let record = MessageRecord::decode(stored).ok();
        let mut sum = record.as_ref().map_or_else(BodyHasher::new, |record| BodyHasher::like(&record.checksum));
        for chunk in 0..record.as_ref().map_or(0, |record| record.chunks) {
            let Some(bytes) = self.chunk(id, chunk) else { continue };
            sum.add(&bytes);
            let mut batch = WriteBatch::default();
            batch.put_cf(&body, chunk_key(id, chunk), bytes);
            store.write(batch, false)?;
        }
        let mut batch = WriteBatch::default();
        batch.put_cf(&meta, key(id), stored);
        store.write(batch, false)?;
        match record {
            Some(record) if sum.finish(record.chunks).checksum == record.checksum => {
                report.messages += 1;
                report.bytes += record.length;
            }
            _ => report.damaged.push(id),
        }
        Ok(())
    }
}

/// Whether a record is of a message that has failed, and is kept.
fn is_kept(stored: &[u8]) -> bool {
    MessageRecord::decode(stored).is_ok_and(|record| record.kept_since_ms.is_some())
}

fn with_ending(dir: &Path, ending: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == ending) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Opens the database without changing it.
fn read_only(dir: &Path) -> io::Result<Db> {
    let options = Options::default();
    let known = Db::list_cf(&options, dir).map_err(io::Error::other)?;
    let families = families().into_iter().filter(|family| known.iter().any(|name| name == family.name()));
    Db::open_cf_descriptors_read_only(&options, dir, families, false).map_err(io::Error::other)
}

/// Lets RocksDB repair a copy. That needs no MANIFEST and leaves out unreadable tables. It continues after a damaged
/// part of a log if that is filled with zeros.
fn rocksdb_repair(dir: &Path, tables: &[PathBuf], work: &Path, unread: &mut Vec<String>) -> io::Result<Db> {
    std::fs::create_dir_all(work)?;
    for table in tables {
        link(table, &work.join(table.file_name().unwrap_or_default()))?;
    }
    // First the logs saved before a refused start, then the current ones.
    for log in wal_backup::saved_logs(dir).into_iter().chain(with_ending(dir, "log")?) {
        let copy = work.join(log.file_name().unwrap_or_default());
        if copy.exists() {
            continue;
        }
        let mut bytes = readable(&log, unread);
        // RocksDB identifies logs by number.
        let number = log.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok());
        let damaged = number.map_or(0, |number| wal::blank_damage(&mut bytes, number));
        if damaged > 0 {
            let name = log.display();
            unread
                .push(format!("{damaged} damaged blocks of {name}: messages that were accepted there may be missing"));
        }
        std::fs::write(&copy, bytes)?;
    }
    // The repair recognizes a column family only by a table of it and drops the log's entries for others. So each
    // family gets a small table.
    let template = beside(work, "template");
    let store = Store::open(&template, 0, "").map_err(io::Error::other)?;
    for family in families() {
        let handle = store.family(family.name()).map_err(io::Error::other)?;
        store.db.put_cf(&handle, b"", b"").and_then(|()| store.db.flush_cf(&handle)).map_err(io::Error::other)?;
    }
    drop(store);
    for (number, table) in (TEMPLATE_NUMBER..).zip(with_ending(&template, "sst")?) {
        link(&table, &work.join(format!("{number:06}.sst")))?;
    }
    Db::repair(&Options::default(), work).map_err(io::Error::other)?;
    read_only(work)
}

/// Ingests the table files of large messages, which RocksDB's repair leaves out. It refuses all other tables.
fn ingest_tables(tables: &[PathBuf], work: &Path) -> io::Result<Db> {
    std::fs::create_dir_all(work)?;
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    let db = Db::open_cf_descriptors(&options, work, families()).map_err(io::Error::other)?;
    let body = db.cf_handle(BODY).ok_or(io::ErrorKind::NotFound)?;
    let mut ingest = IngestExternalFileOptions::default();
    ingest.set_move_files(true);
    for table in tables {
        let copy = work.join(format!("from-{}", table.file_name().unwrap_or_default().to_string_lossy()));
        link(table, &copy)?;
        if db.ingest_external_file_cf_opts(&body, &ingest, vec![&copy]).is_err() {
            std::fs::remove_file(&copy)?;
        }
    }
    drop(body);
    Ok(db)
}

/// A hard link is enough, because tables never change.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::hard_link(from, to).or_else(|_| std::fs::copy(from, to).map(drop))
}

/// Reads a file, with zeros in place of unreadable blocks.
fn readable(path: &Path, unread: &mut Vec<String>) -> Vec<u8> {
    let read = || -> io::Result<(Vec<u8>, usize)> {
        let file = File::open(path)?;
        let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
        if file.read_exact_at(&mut bytes, 0).is_ok() {
            return Ok((bytes, 0));
        }
        let mut failed = 0;
        for (number, block) in (0_u64..).zip(bytes.chunks_mut(BLOCK_BYTES)) {
            if file.read_exact_at(block, number * BLOCK_BYTES as u64).is_err() {
                block.fill(0);
                failed += 1;
            }
        }
        Ok((bytes, failed))
    };
    let name = path.display();
    match read() {
        Ok((bytes, 0)) => bytes,
        Ok((bytes, failed)) => {
            unread.push(format!("{failed} blocks of {name}"));
            bytes
        }
        Err(error) => {
            unread.push(format!("{name}: {error}"));
            Vec::new()
        }
    }
}
