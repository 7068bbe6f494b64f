//! Reserves disk space with a file. A database must write before it opens, and delivering a message writes too, so on a
//! completely full disk the messages that could free space would stay. A running node gives up half of the file when
//! little space is free. The program that has filled the disk may take that too, so only a start gets the other half.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::system::{fallocate, statvfs};
use posthouse_runtime::tick::tick;
use rustix::fs::FallocateFlags;

/// File name in the data directory.
const FILE: &str = "ballast";
/// The part of the free space that it takes, up to [`BYTES_MAX`]: more than the content of the spool's logs, which are
/// smaller on a small disk, too.
const PART: u64 = 16;
/// A smaller file would not help.
const BYTES_MIN: u64 = 4 << 20;
/// More than the spool's logs usually hold, which are rewritten at start.
const BYTES_MAX: u64 = 512 << 20;
/// The disk is full when less than a fourth of the file's size is free.
const FULL_BELOW: u64 = 4;
/// A file takes at most this part of the free space.
const PART_MAX: u64 = 4;
/// The file is replaced by one that has at least this many per cent of its size.
const GROWS_TO_PERCENT: u64 = 150;
/// How often free space is checked.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Ballast {
    path: PathBuf,
    /// Half of the file is given up, and there has not been room since.
    is_halved: bool,
}

impl Ballast {
    /// Makes room for what is opened next if the disk is full, and then checks regularly until `scope` ends.
    pub async fn start(data_dir: &Path, scope: &Scope) {
        let ballast = Self { path: data_dir.join(FILE), is_halved: false };
        let mut ballast = ballast.run(Self::make_room_for_start).await;
        scope.spawn_until_ended(async move {
            loop {
                tick(INTERVAL).await;
                ballast = ballast.run(Self::adjust).await;
            }
        });
    }

    /// Deletes the file, because a start has found no space. Returns whether there was one. Blocking.
    pub fn release(data_dir: &Path) -> bool {
        std::fs::remove_file(data_dir.join(FILE)).is_ok()
    }

    async fn run(mut self, step: fn(&mut Self) -> io::Result<()>) -> Self {
        run_blocking(move || {
            if let Err(error) = step(&mut self) {
                // Some file systems cannot reserve space; the node then runs without.
                tracing::debug!(file = %self.path.display(), %error, "no space is reserved");
            }
            self
        })
        .await
    }

    /// Blocking.
    fn make_room_for_start(&mut self) -> io::Result<()> {
        let (free, reserved) = self.measure()?;
        if free >= reserved / FULL_BELOW {
            return self.grow(free, reserved);
        }
        std::fs::remove_file(&self.path)?;
        tracing::warn!(free, given = reserved, "the disk is full: reserved space is given to the start");
        Ok(())
    }

    /// Halves, creates or enlarges the file as needed. Blocking.
    fn adjust(&mut self) -> io::Result<()> {
        let (free, reserved) = self.measure()?;
        if free >= reserved / FULL_BELOW {
            return self.grow(free, reserved);
        }
        let half = reserved / 2;
        if self.is_halved || half < BYTES_MIN {
            return Ok(());
        }
        std::fs::File::options().write(true).open(&self.path)?.set_len(half)?;
        self.is_halved = true;
        tracing::warn!(free, given = half, "the disk is full: reserved space is given to what delivers");
        Ok(())
    }

    /// The free bytes of the disk, and the size of the file.
    fn measure(&self) -> io::Result<(u64, u64)> {
        let disk = statvfs(self.path.parent().unwrap_or(&self.path))?;
        let reserved = match std::fs::metadata(&self.path) {
            Ok(file) => file.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        Ok((disk.f_bavail.saturating_mul(disk.f_frsize), reserved))
    }

    fn grow(&mut self, free: u64, reserved: u64) -> io::Result<()> {
        let bytes = (free / PART).clamp(BYTES_MIN, BYTES_MAX);
        if free / PART >= reserved {
            self.is_halved = false;
        }
        if free < bytes * PART_MAX || bytes < reserved.saturating_mul(GROWS_TO_PERCENT) / 100 {
            return Ok(());
        }
        let file = std::fs::File::create(&self.path)?;
        fallocate(&file, FallocateFlags::empty(), 0, bytes).map_err(|error| {
            // A partial file would look like a complete one.
            let _ = std::fs::remove_file(&self.path);
            error.into()
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn space_is_reserved_once_and_stays_while_there_is_room() {
        let dir = tempfile::tempdir().unwrap();
        let mut ballast = Ballast { path: dir.path().join(FILE), is_halved: false };
        ballast.adjust().unwrap();
        let first = std::fs::metadata(&ballast.path).unwrap();
        let disk = statvfs(dir.path()).unwrap();
        let part = (disk.f_bavail * disk.f_frsize / PART).min(BYTES_MAX);
        // Other programs use the disk meanwhile.
        assert!(first.len().abs_diff(part) <= part / 4, "{first:?}");
        ballast.adjust().unwrap();
        assert_eq!(std::fs::metadata(&ballast.path).unwrap().modified().unwrap(), first.modified().unwrap());
        // One that was created on a full disk grows.
        std::fs::write(&ballast.path, "small").unwrap();
        ballast.adjust().unwrap();
        assert!(std::fs::metadata(&ballast.path).unwrap().len() >= BYTES_MIN);
        // A sparse file that is much larger than the free space, so that little seems to be free.
        let file = std::fs::File::options().write(true).open(&ballast.path).unwrap();
        let large = (disk.f_bavail + 1) * disk.f_frsize * FULL_BELOW * 8;
        file.set_len(large).unwrap();
        for _ in 0..2 {
            ballast.adjust().unwrap();
            assert_eq!(file.metadata().unwrap().len(), large / 2, "half is kept for a start");
        }
        ballast.make_room_for_start().unwrap();
        assert!(!ballast.path.exists());
    }
}
