//! What a RocksDB database needs to know about its disk: whether it lost synced data or has gone back in time, and
//! whether there is free space. Used by the spool and the Raft store; nothing here depends on what they store.

mod full;
mod manifest;
pub mod runs;
pub mod wal_backup;
pub mod watermark;

use std::io;
use std::path::Path;

pub use full::FullDisk;
use posthouse_runtime::system::statvfs;

/// Below this much free space, files are not preallocated. RocksDB reserves 64 MiB for each log, which would leave
/// nothing for other files.
const PREALLOCATION_FREE_MIN: u64 = 512 << 20;
/// What databases write when they open, besides the content of their logs.
const OPENING_BYTES: u64 = 32 << 20;

/// Whether an error text reports a full disk. It is the text of ENOSPC, for which RocksDB has no error kind of its own.
pub fn is_no_space_error(text: &str) -> bool {
    text.contains("No space left on device")
}

/// Whether a database in `dir` should not preallocate files.
pub fn is_low_on_space(dir: &Path) -> bool {
    free_bytes(dir) < PREALLOCATION_FREE_MIN
}

/// The free bytes available to this process, none if no file can be created. If the disk does not report them, space
/// counts as unlimited.
pub fn free_bytes(dir: &Path) -> u64 {
    statvfs(dir).map_or(u64::MAX, |disk| {
        // File systems without fixed inodes report 0 of 0.
        let has_inodes = disk.f_files == 0 || disk.f_favail > 0;
        if has_inodes { disk.f_bavail.saturating_mul(disk.f_frsize) } else { 0 }
    })
}

/// The free bytes with which the databases in `dirs` can open. Each writes the content of its logs to tables first.
pub fn bytes_to_open(dirs: &[&Path]) -> u64 {
    let files = dirs.iter().filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten();
    let logs = files.filter(|file| file.path().extension().is_some_and(|end| end == "log"));
    logs.filter_map(|log| log.metadata().ok()).map(|log| log.len()).fold(OPENING_BYTES, u64::saturating_add)
}

/// Gives a file, or a directory with everything in it, to a user.
pub fn set_owner(path: &Path, uid: u32, gid: u32) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        for entry in std::fs::read_dir(path)? {
            set_owner(&entry?.path(), uid, gid)?;
        }
    }
    std::os::unix::fs::lchown(path, Some(uid), Some(gid))
}

/// The size of the disk in bytes.
pub fn size_bytes(dir: &Path) -> u64 {
    statvfs(dir).map_or(u64::MAX, |disk| disk.f_blocks.saturating_mul(disk.f_frsize))
}
