//! Detects a RocksDB database that has lost synced data.
//!
//! RocksDB replays its log up to the first incomplete record and takes that for the end; it reads the MANIFEST, which
//! lists the database's files, in the same way. After a power cut that is right. But if the disk changes or loses data
//! that it had acknowledged, everything after that place is silently forgotten. So this keeps a watermark beside the
//! database: the number of the last synced write and the length of the synced MANIFEST. A database that comes back with
//! less is refused, and its logs are saved (`wal_backup.rs`).
//!
//! The watermark is written after each sync, and synced itself once a second. After a crash of the process it is exact;
//! after a power cut it may be a second old, on a slow disk up to ten. It never exceeds what was synced, so a power cut
//! alone never causes a refusal.
//!
//! On a full disk the last watermark stays. It is lower than what was synced, so it refuses no database wrongly.
//!
//! The spool and the Raft store have one each. Nothing here depends on what a database contains.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::manifest;
use super::wal_backup::{self, BACKUP_DIR};

/// The file that holds the watermark.
pub const FILE: &str = "CONFIRMED";
/// Time between two syncs of that file.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Writes wait behind that sync. So on a slow disk the interval is so many times the sync's duration...
const SYNC_INTERVAL_FACTOR: u32 = 30;
/// ...up to this.
const SYNC_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Offsets of two copies, one sector each, which are written in turn: a power cut damages only one of them.
const COPY_OFFSETS: [u64; 2] = [0, 512];
/// Length of a copy: six numbers of twenty digits, five spaces and the line end.
const COPY_BYTES: usize = 126;

/// Why a database must not be used as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}{advice}", dir.display())]
pub struct WatermarkError {
    /// The database's directory.
    pub dir: PathBuf,
    /// The file concerned, and its fault.
    pub reason: String,
    /// How to open the database without what is missing.
    pub advice: String,
    /// Whether the files were read, and have less than was synced.
    pub has_lost_writes: bool,
}

impl WatermarkError {
    fn new(dir: &Path, reason: String) -> Self {
        Self { dir: dir.to_owned(), reason, advice: String::new(), has_lost_writes: false }
    }

    fn lost_writes(dir: &Path, reason: String, advice: String) -> Self {
        Self { dir: dir.to_owned(), reason, advice: format!(". {advice}"), has_lost_writes: true }
    }
}

/// The watermark of an open database.
pub struct Watermark {
    dir: PathBuf,
    file: File,
    /// The same content in another directory.
    copy_file: Option<File>,
    confirmed: Confirmed,
    /// Its last write, for other threads.
    synced: Arc<AtomicU64>,
    /// Index of the copy that was written last.
    copy: usize,
    sync_due_at: Instant,
}

/// What was synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Confirmed {
    /// RocksDB's sequence number of the last write.
    write: u64,
    /// Number and length of the MANIFEST.
    manifest: (u64, u64),
}

impl Watermark {
    /// Reads the watermark in `dir`, or creates one, for a database whose last write is `found`.
    ///
    /// # Errors
    /// When the database has fewer writes than were synced, or the disk fails.
    pub(crate) fn open(dir: &Path, found: u64) -> Result<Self, WatermarkError> {
        Self::open_files(dir, None, found)
    }

    /// Opens the watermark, with a second file outside the database's directory. An older copy of the whole
    /// directory agrees with the watermark in it, but not with that file.
    ///
    /// # Errors
    /// When the database has fewer writes than were synced, or the disk fails.
    pub fn open_with_copy(dir: &Path, copy: &Path, found: u64) -> Result<Self, WatermarkError> {
        let confirmed = read_file(copy).map_err(|error| WatermarkError::new(copy, error.to_string()))?.write;
        if found < confirmed && read(dir)?.write <= found {
            return Err(WatermarkError::new(
                dir,
                format!("the last synced write was {confirmed}, but an older copy was put back that ends at {found}"),
            ));
        }
        Self::open_files(dir, Some(copy), found)
    }

    fn open_files(dir: &Path, copy: Option<&Path>, found: u64) -> Result<Self, WatermarkError> {
        let failed = |error: io::Error| WatermarkError::new(dir, format!("{FILE}: {error}"));
        let confirmed = read(dir)?;
        if found < confirmed.write {
            let log = wal_backup::newest_log(dir).unwrap_or_else(|| "a file of the log (*.log)".to_owned());
            return Err(WatermarkError::lost_writes(
                dir,
                format!(
                    "the last synced write was {}, but the database now ends at write {found}: {log} is damaged, or was \
                     removed or replaced. The logs from before this start are saved in {BACKUP_DIR}",
                    confirmed.write
                ),
                format!("To continue without the missing writes, remove {FILE}"),
            ));
        }
        let open = |path: &Path| File::options().create(true).truncate(false).read(true).write(true).open(path);
        let file = open(&dir.join(FILE)).map_err(failed)?;
        let copy_file = copy.map(open).transpose().map_err(failed)?;
        let confirmed = Confirmed { write: found, ..confirmed };
        let sync_due_at = Instant::now() + SYNC_INTERVAL;
        let synced = Arc::new(AtomicU64::new(found));
        let mut watermark = Self { dir: dir.to_owned(), file, copy_file, confirmed, synced, copy: 0, sync_due_at };
        // Both copies.
        let written = watermark.confirm_manifest().and_then(|()| watermark.write()).and_then(|()| watermark.write());
        written.map_err(failed)?;
        watermark.file.sync_all().and_then(|()| File::open(dir)?.sync_all()).map_err(failed)?;
        Ok(watermark)
    }

    /// Follows the number of the last synced write.
    #[must_use]
    pub fn synced(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.synced)
    }

    /// Records that a sync confirmed every write up to `write`.
    pub fn confirm(&mut self, write: u64) -> io::Result<()> {
        if write <= self.confirmed.write {
            return Ok(());
        }
        self.confirmed.write = write;
        self.synced.store(write, Ordering::SeqCst);
        unless_full(self.write())
    }

    /// Syncs the watermark if that is due. Call it after the callers of a write were answered.
    pub fn sync_if_due(&mut self) -> io::Result<()> {
        let began = Instant::now();
        if began < self.sync_due_at {
            return Ok(());
        }
        let synced = self.confirm_manifest().and_then(|()| self.write()).and_then(|()| self.file.sync_data());
        self.sync_due_at = began + (began.elapsed() * SYNC_INTERVAL_FACTOR).clamp(SYNC_INTERVAL, SYNC_INTERVAL_MAX);
        unless_full(synced)
    }

    fn confirm_manifest(&mut self) -> io::Result<()> {
        // There may be none for a moment while RocksDB replaces it.
        let Ok((number, file)) = open_manifest(&self.dir) else { return Ok(()) };
        let found = (number, file.metadata()?.len());
        if found > self.confirmed.manifest {
            // Its last records may not be synced yet.
            file.sync_all()?;
            self.confirmed.manifest = found;
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        self.copy = (self.copy + 1) % COPY_OFFSETS.len();
        let (line, offset) = (encode(self.confirmed), COPY_OFFSETS[self.copy]);
        self.copy_file.iter().try_for_each(|file| file.write_all_at(line.as_bytes(), offset))?;
        self.file.write_all_at(line.as_bytes(), offset)
    }
}

/// A full disk is no error. Some file systems need new space to overwrite a file.
fn unless_full(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        written => written,
    }
}

/// Refuses a database whose MANIFEST is damaged, or older or shorter than the synced one. Call it before the database
/// is opened: RocksDB then deletes files that the MANIFEST does not list.
///
/// # Errors
/// When the MANIFEST is refused, or the disk fails.
pub fn check_manifest(dir: &Path) -> Result<(), WatermarkError> {
    let refused = |reason: String| {
        let advice = format!("Restore it. To continue without the missing files, remove {FILE}");
        Err(WatermarkError::lost_writes(dir, reason, advice))
    };
    let failed = |error: io::Error| Err(WatermarkError::new(dir, format!("MANIFEST: {error}")));
    let (number, length) = read(dir)?.manifest;
    // RocksDB itself reports a missing MANIFEST.
    let Ok((found, file)) = open_manifest(dir) else { return Ok(()) };
    let found_length = match file.metadata() {
        Ok(metadata) => metadata.len(),
        Err(error) => return failed(error),
    };
    if (found, found_length) < (number, length) {
        let reason = format!(
            "MANIFEST-{number:06} had {length} synced bytes, but the database now has MANIFEST-{found:06} with \
             {found_length}: it is damaged or was replaced, and does not list all files"
        );
        return refused(reason);
    }
    // A newer MANIFEST than the synced one was never confirmed as a whole.
    let confirmed = if found == number { length } else { 0 };
    match manifest::find_damage(file, confirmed) {
        Ok(None) => Ok(()),
        Ok(Some(at)) => {
            let reason =
                format!("MANIFEST-{found:06} is damaged at byte {at}, and RocksDB would ignore everything after that");
            refused(reason)
        }
        Err(error) => failed(error),
    }
}

/// The last synced write; `None` without a readable watermark.
pub(crate) fn confirmed_write(dir: &Path) -> Option<u64> {
    read(dir).ok().map(|confirmed| confirmed.write).filter(|write| *write > 0)
}

/// Number and file of the MANIFEST in use.
fn open_manifest(dir: &Path) -> io::Result<(u64, File)> {
    let name = std::fs::read_to_string(dir.join("CURRENT"))?;
    let number = name.trim_end().strip_prefix("MANIFEST-").and_then(|number| number.parse().ok());
    Ok((number.ok_or(io::ErrorKind::InvalidData)?, File::open(dir.join(name.trim_end()))?))
}

/// Reads the watermark in `dir`; zeros if there is none.
fn read(dir: &Path) -> Result<Confirmed, WatermarkError> {
    read_file(&dir.join(FILE)).map_err(|error| WatermarkError::new(dir, format!("{FILE}: {error}")))
}

fn read_file(path: &Path) -> io::Result<Confirmed> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(COPY_OFFSETS.iter().filter_map(|at| parse(&bytes, *at)).max().unwrap_or_default()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Confirmed::default()),
        Err(error) => Err(error),
    }
}

/// The numbers, and all of them again: a half-written copy does not parse.
fn encode(confirmed: Confirmed) -> String {
    let Confirmed { write, manifest: (number, length) } = confirmed;
    let mut line = String::with_capacity(COPY_BYTES);
    for (number, end) in [write, number, length, write, number, length].into_iter().zip("     \n".chars()) {
        put_padded(&mut line, number);
        line.push(end);
    }
    line
}

/// `{number:020}` in a fifth of the time, because every sync writes such a line.
fn put_padded(line: &mut String, mut number: u64) {
    let mut digits = ['0'; 20];
    for digit in digits.iter_mut().rev() {
        *digit = char::from(b'0' + (number % 10) as u8);
        number /= 10;
    }
    line.extend(digits);
}

fn parse(bytes: &[u8], at: u64) -> Option<Confirmed> {
    let start = usize::try_from(at).ok()?;
    let text = std::str::from_utf8(bytes.get(start..start + COPY_BYTES)?).ok()?;
    let numbers: Vec<u64> = text.split_ascii_whitespace().filter_map(|number| number.parse().ok()).collect();
    match *numbers.as_slice() {
        [write, number, length, ref again @ ..] if *again == [write, number, length] => {
            Some(Confirmed { write, manifest: (number, length) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_database_that_lost_synced_writes_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        Watermark::open(dir.path(), 7).unwrap().confirm(20).unwrap();
        assert!(Watermark::open(dir.path(), 20).is_ok());
        let refused = Watermark::open(dir.path(), 19).err().unwrap().to_string();
        assert!(refused.contains("last synced write was 20") && refused.contains("ends at write 19"), "{refused}");
        assert!(Watermark::open(dir.path(), 19).is_err(), "it stays refused");
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        assert!(Watermark::open(dir.path(), 19).is_ok());
    }

    #[test]
    fn a_half_written_copy_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let mut watermark = Watermark::open(dir.path(), 5).unwrap();
        watermark.confirm(8).unwrap();
        watermark.confirm(9).unwrap();
        let newest = COPY_OFFSETS[watermark.copy];
        watermark.file.write_all_at(b"00000000000000000777", newest).unwrap();
        assert!(Watermark::open(dir.path(), 7).is_err(), "8 was confirmed");
        assert!(Watermark::open(dir.path(), 8).is_ok());
    }

    #[test]
    fn a_full_disk_keeps_the_last_watermark() {
        let dir = tempfile::tempdir().unwrap();
        let mut watermark = Watermark::open(dir.path(), 5).unwrap();
        watermark.confirm(8).unwrap();
        watermark.file = File::options().write(true).open("/dev/full").unwrap();
        watermark.confirm(9).unwrap();
        assert!(Watermark::open(dir.path(), 7).is_err() && Watermark::open(dir.path(), 8).is_ok());
        watermark.file = File::open("/dev/null").unwrap();
        assert!(watermark.confirm(10).is_err(), "another error is one");
    }

    #[test]
    fn an_older_shorter_or_damaged_manifest_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let put = |number: u64, bytes: &[u8]| {
            std::fs::write(dir.path().join(format!("MANIFEST-{number:06}")), bytes).unwrap();
            std::fs::write(dir.path().join("CURRENT"), format!("MANIFEST-{number:06}\n")).unwrap();
        };
        // An empty record.
        let sum = crc32c::crc32c(&[1]).rotate_right(15).wrapping_add(0xa282_ead8);
        put(5, &[&sum.to_le_bytes()[..], &[0, 0, 1]].concat());
        Watermark::open(dir.path(), 1).unwrap();
        assert!(check_manifest(dir.path()).is_ok());
        put(5, b"byte");
        let refused = check_manifest(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("MANIFEST-000005 had 7 synced bytes"), "{refused}");
        put(5, &[0; 12]);
        let refused = check_manifest(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("MANIFEST-000005 is damaged at byte 0"), "{refused}");
        put(4, b"bytes and more");
        assert!(check_manifest(dir.path()).is_err());
        put(7, b"new");
        assert!(check_manifest(dir.path()).is_ok());
    }
}
