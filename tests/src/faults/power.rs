//! A disk whose power can be cut: ext4 in a file on another ext4. The outer file system acts as the hardware. Data
//! written to the file and not flushed is in its page cache, like data in a drive's volatile cache. A power cut shuts
//! the outer file system down without writing anything (`EXT4_IOC_SHUTDOWN`, as in xfstests). So both the kernel's
//! cache and the drive's cache are lost. Needs root.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::faults::disk::{PREFIX, fail, fill, remove_leftovers, unmount};
use crate::faults::netns::run;
use crate::wait::until;

/// Shuts down the file system at `argv[1]`: 0x8004587D is `EXT4_IOC_SHUTDOWN`, and 2 means without flushing the
/// journal.
const CUT: &str = "import fcntl,os,struct,sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// Unmounted on drop.
pub struct PoweredDisk {
    dir: TempDir,
}

impl PoweredDisk {
    /// Creates a disk of `mib` MiB. Drop it after the processes that write to it.
    #[track_caller]
    pub fn new(mib: u32) -> Self {
        crate::stalls::watch_disk();
        remove_leftovers();
        let prefix = format!("{PREFIX}{}-", std::process::id());
        let disk = Self { dir: tempfile::Builder::new().prefix(&prefix).tempdir().unwrap() };
        std::fs::create_dir(disk.path()).unwrap();
        std::fs::create_dir(disk.platter()).unwrap();
        let image = disk.dir.path().join("image").display().to_string();
        run("truncate", &["-s", &format!("{}M", mib + 64 + mib / 8), &image]);
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &image]);
        run("mount", &["-o", "loop", &image, &disk.platter().display().to_string()]);
        // Written, not only allocated, because a drive overwrites its sectors in place.
        let drive = disk.drive();
        run("dd", &["if=/dev/zero", &format!("of={drive}"), "bs=1M", &format!("count={mib}"), "status=none"]);
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &drive]);
        run("sync", &["-f", &drive]);
        disk.mount();
        disk
    }

    fn platter(&self) -> PathBuf {
        self.dir.path().join("platter")
    }

    fn drive(&self) -> String {
        self.platter().join("drive").display().to_string()
    }

    fn mount(&self) {
        run("mount", &["-o", "loop,errors=remount-ro", &self.drive(), &self.path().display().to_string()]);
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mount")
    }

    /// Fills the disk completely. Returns the file that takes the space.
    pub fn fill(&self) -> PathBuf {
        fill(&self.path())
    }

    /// Triggers a file system error, after which the kernel mounts it read-only, as with a failing disk.
    pub fn fail(&self) {
        fail(&self.path());
    }

    /// Cuts the power. Every write and sync fails until [`PoweredDisk::restore`].
    pub fn cut(&self) {
        run("python3", &["-c", CUT, &self.platter().display().to_string()]);
    }

    /// Restores the power and replays both journals. No process may use the disk.
    pub fn restore(&self) {
        let image = self.dir.path().join("image").display().to_string();
        for path in [self.path(), self.platter()] {
            let path = path.display().to_string();
            // The inner file system's loop device is released shortly after the unmount.
            until(Duration::from_secs(60), &format!("{path} is unmounted"), || {
                let unmounted = Command::new("umount").arg(&path).stderr(Stdio::null()).status();
                (unmounted.is_ok_and(|status| status.success()) || !is_mounted(&path)).then_some(())
            });
        }
        run("mount", &["-o", "loop", &image, &self.platter().display().to_string()]);
        // Repairs recorded errors; exit code 1 means that there were some.
        let _ = Command::new("e2fsck").args(["-p", &self.drive()]).stdout(Stdio::null()).status();
        self.mount();
    }
}

fn is_mounted(path: &str) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    mounts.lines().any(|line| line.split(' ').nth(1) == Some(path))
}

impl Drop for PoweredDisk {
    fn drop(&mut self) {
        unmount(&self.path());
        unmount(&self.platter());
    }
}

/// A command prefix that makes every sync succeed without any effect: the library of Debian's package `eatmydata`.
///
/// # Panics
/// When it is not installed.
#[track_caller]
pub fn eat_my_data() -> Vec<String> {
    let said = run(
        "sh",
        &["-c", "dpkg -L libeatmydata1 2>/dev/null || ls /usr/lib*/libeatmydata.so* /usr/lib/*/libeatmydata.so*"],
    );
    let found = said.lines().find(|line| line.ends_with("/libeatmydata.so") || line.ends_with("/libeatmydata.so.1"));
    ["env".to_owned(), format!("LD_PRELOAD={}", found.expect("tests/run.sh installs eatmydata"))].into()
}
