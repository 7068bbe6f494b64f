//! Reserves disk space with a file. A database must write before it opens, and delivering a message writes too, so on a
//! completely full disk the messages that could free space would stay. The file is deleted when little space is free
//! and created again when there is enough.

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
/// The file is deleted when less than a fourth of its size is free.
const GOES_BELOW: u64 = 4;
/// The file is replaced by one that is at least this many times as large.
const GROWS_BY: u64 = 4;
/// How often free space is checked.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Ballast {
    path: PathBuf,
}

impl Ballast {
    /// Checks once before returning, so that there is room for what is opened next, and then regularly until `scope`
    /// ends.
    pub async fn start(data_dir: &Path, scope: &Scope) {
        let ballast = Self { path: data_dir.join(FILE) };
        ballast.clone().look().await;
        scope.spawn_until_ended(async move {
            loop {
                tick(INTERVAL).await;
                ballast.clone().look().await;
            }
        });
    }

    async fn look(self) {
        let path = self.path.clone();
        if let Err(error) = run_blocking(move || self.trim()).await {
            // Some file systems cannot reserve space; the node then runs without.
            tracing::debug!(file = %path.display(), %error, "no space is reserved");
        }
    }

    /// Deletes or creates the file as needed. Blocking.
    fn trim(&self) -> io::Result<()> {
        let disk = statvfs(self.path.parent().unwrap_or(&self.path))?;
        let free = disk.f_bavail * disk.f_frsize;
        let bytes = (free / PART).min(BYTES_MAX);
        match std::fs::metadata(&self.path) {
            Ok(file) if free < file.len() / GOES_BELOW => {
                std::fs::remove_file(&self.path)?;
                tracing::warn!(free, given = file.len(), "the disk is full: reserved space is given to what delivers");
                Ok(())
            }
            Ok(file) if bytes < file.len().saturating_mul(GROWS_BY) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && bytes < BYTES_MIN => Ok(()),
            Ok(_) => self.reserve(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.reserve(bytes),
            Err(error) => Err(error),
        }
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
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
        let ballast = Ballast { path: dir.path().join(FILE) };
        ballast.trim().unwrap();
        let first = std::fs::metadata(&ballast.path).unwrap();
        let disk = statvfs(dir.path()).unwrap();
        let part = (disk.f_bavail * disk.f_frsize / PART).min(BYTES_MAX);
        // Other programs use the disk meanwhile.
        assert!(first.len().abs_diff(part) <= part / 4, "{first:?}");
        ballast.trim().unwrap();
        assert_eq!(std::fs::metadata(&ballast.path).unwrap().modified().unwrap(), first.modified().unwrap());
        // One that was created on a full disk grows.
        std::fs::write(&ballast.path, "small").unwrap();
        ballast.trim().unwrap();
        assert!(std::fs::metadata(&ballast.path).unwrap().len() >= BYTES_MIN);
        // A sparse file that is much larger than the free space, so that little seems to be free.
        let file = std::fs::File::options().write(true).open(&ballast.path).unwrap();
        file.set_len((disk.f_bavail + 1) * disk.f_frsize * GOES_BELOW * 2).unwrap();
        ballast.trim().unwrap();
        assert!(!ballast.path.exists());
    }
}
