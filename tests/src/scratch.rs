//! The directory of a test's cluster. It is in memory, because one stall of a disk that all tests share would cause
//! elections and move copies in each of their clusters.

use std::fs::File;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{FsWord, StatVfsMountFlags};
use tempfile::TempDir;

use crate::harm::logs_of_test;
use crate::needs::note;

/// The tmpfs that every user of Linux may write to.
const MEMORY: &str = "/dev/shm";
/// statfs(2).
const TMPFS_MAGIC: FsWord = 0x0102_1994;
/// Room for the clusters of all tests that run at a time, far from the thresholds of back pressure.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// Directories are named `posthouse-test-PID-…`.
const PREFIX: &str = "posthouse-test-";
/// The largest file `ballast` that a node makes.
const BALLAST_BYTES: u64 = 512 << 20;

/// A directory that is removed on drop. Drop it after the processes that write to it.
pub struct Scratch(TempDir);

impl Scratch {
    /// In memory, or else on the disk, with a note that gives the reason.
    pub fn in_memory() -> Self {
        crate::stalls::watch();
        match obstacle(Path::new(MEMORY)) {
            None => Self::create(Path::new(MEMORY)),
            Some(reason) => {
                note(&format!("test clusters share the disk, whose stalls may fail tests: {MEMORY} {reason}"));
                Self::on_disk()
            }
        }
    }

    /// In `TMPDIR`, for a test whose subject is how data reach a disk.
    pub fn on_disk() -> Self {
        crate::stalls::watch_disk();
        Self::create(&std::env::temp_dir())
    }

    fn create(parent: &Path) -> Self {
        remove_leftovers(parent);
        let prefix = format!("{PREFIX}{}-", std::process::id());
        Self(tempfile::Builder::new().prefix(&prefix).tempdir_in(parent).unwrap())
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Scratch {
    /// After a failure, gives the gate the logs of all processes.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let Some(kept) = logs_of_test() else { return };
        let kept = kept.join(self.path().file_name().unwrap());
        _ = std::fs::create_dir(&kept);
        for entry in std::fs::read_dir(self.path()).into_iter().flatten().flatten() {
            if entry.path().extension().is_some_and(|ending| ending == "log") {
                _ = std::fs::copy(entry.path(), kept.join(entry.file_name()));
            }
        }
    }
}

/// Call it before a node starts. A node reserves space with the file `ballast`, which would take half a gigabyte of
/// memory. It accepts a sparse file of that length in its place.
pub fn spare_ballast(data_dir: &Path) {
    let existing = data_dir.ancestors().find(|dir| dir.exists()).unwrap();
    if !is_in_memory(existing) {
        return;
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(data_dir).unwrap();
    File::create(data_dir.join("ballast")).unwrap().set_len(BALLAST_BYTES).unwrap();
}

fn is_in_memory(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == TMPFS_MAGIC)
}

/// Why clusters cannot be in `dir`.
fn obstacle(dir: &Path) -> Option<&'static str> {
    if !is_in_memory(dir) {
        return Some("is not a tmpfs");
    }
    let found = rustix::fs::statvfs(dir).unwrap();
    if found.f_flag.intersects(StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY) {
        // Tests put scripts and libraries beside their clusters.
        return Some("is mounted with noexec or read-only");
    }

    remove_leftovers(dir);
    let found = rustix::fs::statvfs(dir).unwrap();
    let free = available_memory().min(found.f_bavail * found.f_frsize);
    (free < FREE_BYTES_MIN).then_some("or the memory has less than 2 GiB free")
}

/// In bytes (proc(5)).
fn available_memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// Removes the directories of test processes that were killed.
fn remove_leftovers(parent: &Path) {
    for entry in std::fs::read_dir(parent).unwrap().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((owner, _)) = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-')) else { continue };
        if !Path::new("/proc").join(owner).exists() {
            // It may belong to another user, or another test may be removing it.
            _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leftovers_of_ended_tests_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let running = Scratch::create(parent.path());
        // Above the highest process id of Linux.
        let leftover = parent.path().join(format!("{PREFIX}5000000-abc"));
        let foreign = parent.path().join("posthouse-test-ports");
        for dir in [&leftover, &foreign] {
            std::fs::create_dir_all(dir.join("n1")).unwrap();
        }

        Scratch::create(parent.path());
        assert!(running.path().exists() && foreign.exists() && !leftover.exists());
    }

    #[test]
    fn another_file_system_is_no_memory() {
        assert_eq!(obstacle(Path::new("/proc")), Some("is not a tmpfs"));
    }
}
