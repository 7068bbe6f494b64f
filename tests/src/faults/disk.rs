//! A disk for one test: a file with ext4, mounted through a loop device. It can be filled, frozen and made to fail.
//! Needs root.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::faults::netns::run;

/// A mounted disk; unmounted on drop.
pub struct Disk {
    dir: TempDir,
}

/// Directories are named `posthouse-disk-PID-…`.
pub(crate) const PREFIX: &str = "posthouse-disk-";

impl Disk {
    /// Creates a disk of `mib` MiB. Drop it after the processes that write to it.
    #[track_caller]
    pub fn new(mib: u32) -> Self {
        crate::stalls::watch_disk();
        remove_leftovers();
        let prefix = format!("{PREFIX}{}-", std::process::id());
        let disk = Self { dir: tempfile::Builder::new().prefix(&prefix).tempdir().unwrap() };
        std::fs::create_dir(disk.path()).unwrap();
        let image = disk.image();
        run("truncate", &["-s", &format!("{mib}M"), &image]);
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &image]);
        disk.mount();
        disk
    }

    fn image(&self) -> String {
        self.dir.path().join("image").display().to_string()
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mount")
    }

    fn mount(&self) {
        let path = self.path().display().to_string();
        run("mount", &["-o", "loop,errors=remount-ro", &self.image(), &path]);
    }

    /// Fills the disk completely. Returns the file that takes the space.
    pub fn fill(&self) -> PathBuf {
        fill(&self.path())
    }

    /// Fills the disk as fast as a program writes. Returns the file that takes the space.
    pub fn fill_slowly(&self) -> PathBuf {
        fill_slowly(&self.path())
    }

    /// Makes every write and sync hang until it is thawed.
    pub fn freeze(&self) {
        run("fsfreeze", &["--freeze", &self.path().display().to_string()]);
    }

    /// Lets writes and syncs continue.
    pub fn thaw(&self) {
        run("fsfreeze", &["--unfreeze", &self.path().display().to_string()]);
    }

    /// Triggers a file system error, after which the kernel mounts it read-only, as with a failing disk.
    pub fn fail(&self) {
        fail(&self.path());
    }

    /// Checks the file system and mounts it again. No process may use it.
    pub fn repair(&self) {
        run("umount", &[&self.path().display().to_string()]);
        // Exit code 1 means that errors were repaired.
        let _ = Command::new("e2fsck").args(["-p", "-f", &self.image()]).stdout(Stdio::null()).status();
        self.mount();
    }
}

/// Takes the last 100 MiB of a file system in three seconds, as a program that writes 30 MiB a second. Returns the file
/// that takes the space.
pub(crate) fn fill_slowly(mount: &Path) -> PathBuf {
    const STEPS: u64 = 30;
    let path = mount.join("filler");
    let found = rustix::fs::statvfs(mount).unwrap();
    let free = found.f_bavail * found.f_frsize;
    for step in (0..=STEPS).rev() {
        let bytes = free.saturating_sub(step * (100 << 20) / STEPS).max(1).to_string();
        let _ = Command::new("fallocate").args(["-l", &bytes]).arg(&path).stderr(Stdio::null()).status();
        std::thread::sleep(Duration::from_millis(100));
    }
    path
}

/// Fills a file system completely. Returns the file that takes the space.
pub(crate) fn fill(mount: &Path) -> PathBuf {
    let path = mount.join("filler");
    let found = rustix::fs::statvfs(mount).unwrap();
    let free = (found.f_bavail * found.f_frsize).to_string();
    // Allocating is quicker than writing.
    let _ = Command::new("fallocate").args(["-l", &free]).arg(&path).stderr(Stdio::null()).status();
    path
}

/// Triggers an error in a test's ext4 file system.
pub(crate) fn fail(mount: &Path) {
    let device = run("findmnt", &["--noheadings", "--output", "SOURCE", &mount.display().to_string()]);
    let device = Path::new(device.trim()).file_name().unwrap().to_string_lossy().into_owned();
    std::fs::write(format!("/sys/fs/ext4/{device}/trigger_fs_error"), "the test says so").unwrap();
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.path());
    }
}

pub(crate) fn unmount(path: &Path) {
    // A frozen file system, left by a failed test, cannot be unmounted.
    let _ = Command::new("fsfreeze").arg("--unfreeze").arg(path).stderr(Stdio::null()).status();
    let _ = Command::new("umount").arg("--lazy").arg(path).stderr(Stdio::null()).status();
}

/// Removes the disks of test processes that have ended.
pub(crate) fn remove_leftovers() {
    let Ok(entries) = std::fs::read_dir(std::env::temp_dir()) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            unmount(&entry.path().join("mount"));
            // A `PoweredDisk` has a second mount.
            unmount(&entry.path().join("platter"));
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}
