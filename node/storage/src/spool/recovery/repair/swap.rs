//! Puts the repaired spool in place of the damaged one. A node that finds no spool creates an empty one, so there must
//! be a spool at every moment, or the next start must know where it is.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, RenameFlags, StatxAttributes, StatxFlags, renameat_with, statx};

/// Suffix of the repaired spool while its place is empty.
pub(super) const REPAIRED: &str = "repaired";

/// `spool` and `new` give `spool.new`.
pub(super) fn beside(dir: &Path, end: &str) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{end}"));
    dir.with_file_name(name)
}

/// The real directory of `dir`. A symbolic link stays, and its target is repaired on the target's disk.
pub(super) fn find(dir: &Path) -> io::Result<PathBuf> {
    finish(dir)?;
    let found = dir.canonicalize()?;
    let status = statx(CWD, &found, AtFlags::empty(), StatxFlags::empty());
    if status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
        return Err(io::Error::other(
            "a disk is mounted there, and a mount point cannot be replaced. Mount the disk elsewhere, move its files into \
             a directory there, and put a symbolic link to that directory here",
        ));
    }
    Ok(found)
}

/// Moves the spool in `new` to `dir`, and the one in `dir` to `kept`.
pub(super) fn exchange(dir: &Path, new: &Path, kept: &Path) -> io::Result<()> {
    std::fs::rename(new, kept)?;
    if renameat_with(CWD, dir, CWD, kept, RenameFlags::EXCHANGE).is_err() {
        // Not every file system can exchange two names at once: NFS cannot, nor OpenZFS before 2.2.
        let repaired = beside(dir, REPAIRED);
        std::fs::rename(kept, &repaired)?;
        std::fs::rename(dir, kept).and_then(|()| std::fs::rename(&repaired, dir)).map_err(|error| {
            io::Error::other(format!("{error}. The repaired spool is whole, and in {}", repaired.display()))
        })?;
    }
    File::open(dir.parent().unwrap_or(dir))?.sync_all()
}

/// Completes a repair that was interrupted while `dir` was empty.
pub(in crate::spool) fn finish(dir: &Path) -> io::Result<()> {
    // For a link, the target is missing.
    let target = std::fs::read_link(dir).ok().and_then(|target| Some(dir.parent()?.join(target)));
    let dir = target.as_deref().unwrap_or(dir);
    let repaired = beside(dir, REPAIRED);
    if dir.exists() || !repaired.exists() { Ok(()) } else { std::fs::rename(repaired, dir) }
}
