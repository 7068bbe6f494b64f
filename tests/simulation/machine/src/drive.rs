//! The drive of a machine: its free space, and the faults that the databases on it meet. Small files are real and get
//! no faults.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FallocateFlags, StatVfs, StatVfsMountFlags};
use rustix::io::Errno;

use crate::{Machine, thread};

const SIZE_BYTES: u64 = 100 << 30;

#[derive(Clone, Copy, Debug, Default)]
pub struct Drive {
    /// `None`: half of the drive. With zero, writes fail.
    pub free_bytes: Option<u64>,
    pub spool: Health,
    pub raft: Health,
    pub records: Health,
    /// Writes to the records find no space, as on a volume of their own.
    pub are_records_full: bool,
    /// Each sync takes up to so much longer.
    pub slow_ms: u64,
    /// Each sync takes exactly so much longer, in addition.
    pub busy_ms: u64,
}

/// How the drive treats one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Well,
    /// Writes fail, reads go on.
    ReadOnly,
    /// Every call fails.
    Dead,
    SyncsHang,
    /// Every call hangs.
    Hangs,
}

impl Health {
    #[must_use]
    pub fn fails_writes(self) -> bool {
        matches!(self, Self::ReadOnly | Self::Dead)
    }
}

/// statvfs(3). It hangs with the spool.
///
/// # Errors
/// When the drive has failed under the spool. So the node's own probe notices it, which writes a small file.
pub fn statvfs(_: &Path) -> rustix::io::Result<StatVfs> {
    while thread::is_thread() && Machine::running().state().drive.spool == Health::Hangs {
        thread::sleep(Duration::from_millis(100));
    }
    let drive = Machine::running().state().drive;
    if drive.spool.fails_writes() {
        return Err(Errno::IO);
    }
    let free_bytes = drive.free_bytes.unwrap_or(SIZE_BYTES / 2);
    Ok(StatVfs {
        f_bsize: 1,
        f_frsize: 1,
        f_blocks: SIZE_BYTES,
        f_bfree: free_bytes,
        f_bavail: free_bytes,
        f_files: 0,
        f_ffree: 0,
        f_favail: 0,
        f_fsid: 0,
        f_flag: StatVfsMountFlags::empty(),
        f_namemax: 255,
    })
}

/// fallocate(2), without taking the host's space.
///
/// # Errors
/// When the file cannot be extended.
pub fn fallocate(file: &File, _: FallocateFlags, offset: u64, bytes: u64) -> rustix::io::Result<()> {
    rustix::fs::ftruncate(file, offset + bytes)
}
