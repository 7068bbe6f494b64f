//! Checks the disk even when no messages arrive: free space, free inodes, and regular syncs of a small file on a
//! blocking thread. A disk that hangs or became read-only is thus noticed before a device is affected.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use rustix::io::Errno;
use tokio::time::Instant;

/// Limits for a healthy disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskLimits {
    pub interval: Duration,
    /// A longer sync makes the node not ready until it finishes.
    pub sync_timeout: Duration,
    /// The disk counts as full from this share of used space or inodes, and as healthy again a point below.
    pub used_max_percent: u8,
    /// With this much free space its share does not matter, because a tenth of a large disk is a lot.
    pub free_enough_bytes: u64,
}

/// Distance between full and healthy again, so that single messages do not change the state back and forth. It is
/// small, because the space may be used by other data: then delivering all messages would not be enough.
const HYSTERESIS_PERCENT: u8 = 1;
/// Syncs for which one write of a database may wait: its log, watermark and MANIFEST, and those of the write before.
const SYNCS_OF_WRITE_MAX: u32 = 6;
/// In the directory of the data, and so on the same file system.
const PROBE_FILE: &str = ".sync-probe";

/// The latest result.
#[derive(Clone, Debug, Default)]
pub struct DiskProbe(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Start of a running probe.
    began: Option<Instant>,
    sync_timeout: Duration,
    /// How long the last probes took, the newest first.
    took: [Duration; 3],
    trouble: Option<String>,
    /// The disk works: the only problem is that space, inodes or open files are short.
    is_short: bool,
}

impl DiskProbe {
    /// Probes the file system of `dir` until `scope` ends.
    #[must_use]
    pub fn start(dir: PathBuf, limits: DiskLimits, scope: &Scope) -> Self {
        let probe = Self::default();
        probe.state().sync_timeout = limits.sync_timeout;
        let this = probe.clone();
        scope.spawn_until_ended(async move {
            let mut was_short = false;
            loop {
                let began = Instant::now();
                this.state().began = Some(began);
                let dir = dir.clone();
                let (trouble, is_short) = run_blocking(move || look(&dir, limits, was_short)).await;
                was_short = is_short;
                {
                    let mut state = this.state();
                    (state.began, state.trouble, state.is_short) = (None, trouble, is_short);
                    state.took.rotate_right(1);
                    state.took[0] = began.elapsed();
                }
                tick(limits.interval).await;
            }
        });
        probe
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current problem, if any.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let state = self.state();
        if state.waits_for(state.sync_timeout) {
            return Some(format!("a sync has not returned for {} ms or more", state.sync_timeout.as_millis()));
        }
        state.trouble.clone()
    }

    /// How long syncs take at present. A single slow sync does not count.
    #[must_use]
    pub fn sync_time(&self) -> Duration {
        self.state().sync_time()
    }

    /// After how long a write counts as hanging. A disk whose syncs all return late is slow, and has not failed.
    #[must_use]
    pub fn hang_time(&self) -> Duration {
        self.state().hang_time()
    }

    /// Whether messages can be written. A disk that counts as full still has room for some.
    #[must_use]
    pub fn can_write(&self) -> bool {
        let state = self.state();
        !state.waits_for(state.hang_time()) && (state.trouble.is_none() || state.is_short)
    }
}

impl State {
    fn sync_time(&self) -> Duration {
        self.took.into_iter().min().unwrap_or_default()
    }

    fn hang_time(&self) -> Duration {
        self.sync_timeout.max(self.sync_time() * SYNCS_OF_WRITE_MAX)
    }

    fn waits_for(&self, time: Duration) -> bool {
        self.began.is_some_and(|began| began.elapsed() >= time)
    }
}

/// Runs one check. Returns the problem, and whether it is only a shortage.
fn look(dir: &Path, limits: DiskLimits, was_short: bool) -> (Option<String>, bool) {
    let found = match posthouse_runtime::system::statvfs(dir) {
        Ok(found) => found,
        Err(error) => return (Some(format!("cannot be asked: {error}")), false),
    };
    let max = limits.used_max_percent - if was_short { HYSTERESIS_PERCENT.min(limits.used_max_percent) } else { 0 };
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    let space = used_percent(found.f_bavail, found.f_blocks);
    if space >= max && free < limits.free_enough_bytes {
        let below = limits.used_max_percent.saturating_sub(HYSTERESIS_PERCENT);
        return (Some(format!("{space} % of its space is used, the node is ready again below {below} %")), true);
    }
    // File systems without fixed inodes report 0.
    let inodes = used_percent(found.f_favail, found.f_files);
    if found.f_files > 0 && inodes >= max {
        return (Some(format!("{inodes} % of its inodes are used")), true);
    }
    match sync(&dir.join(PROBE_FILE)) {
        Ok(()) => (None, false),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
            (Some("cannot be checked, because the limit of open files is reached".to_owned()), true)
        }
        Err(error) => (Some(format!("cannot be written: {error}")), false),
    }
}

fn used_percent(available: u64, all: u64) -> u8 {
    let used = u128::from(all.saturating_sub(available)) * 100 / u128::from(all.max(1));
    u8::try_from(used).unwrap_or(100)
}

/// Overwrites the same block, which needs no space and is the cheapest sync.
fn sync(path: &Path) -> std::io::Result<()> {
    let mut file = std::fs::File::options().create(true).write(true).truncate(false).open(path)?;
    file.write_all(b"posthouse writes and syncs this file to know that the disk is well\n")?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LIMITS: DiskLimits = DiskLimits {
        interval: Duration::from_millis(10),
        sync_timeout: Duration::from_secs(5),
        used_max_percent: 100,
        free_enough_bytes: 0,
    };

    #[test]
    fn a_disk_that_can_be_written_is_well_and_a_missing_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(look(dir.path(), LIMITS, false), (None, false));
        assert!(look(&dir.path().join("gone"), LIMITS, false).0.unwrap().contains("cannot be asked"));
    }

    #[test]
    fn full_is_a_share_and_little_space_together() {
        let dir = tempfile::tempdir().unwrap();
        let tight = DiskLimits { used_max_percent: 0, free_enough_bytes: u64::MAX, ..LIMITS };
        assert!(look(dir.path(), tight, false).0.unwrap().contains("space is used"));
        let roomy = DiskLimits { free_enough_bytes: 0, ..tight };
        assert!(look(dir.path(), roomy, false).0.is_none_or(|trouble| trouble.contains("inodes")));
    }

    #[test]
    fn a_full_disk_takes_messages_and_one_that_hangs_or_fails_does_not() {
        let probe = DiskProbe::default();
        let with = |trouble: Option<&str>, is_short, began| {
            let (trouble, sync_timeout) = (trouble.map(str::to_owned), LIMITS.sync_timeout);
            *probe.state() = State { began, sync_timeout, trouble, is_short, took: Default::default() };
            (probe.trouble().is_none(), probe.can_write())
        };
        assert_eq!(with(None, false, Some(Instant::now())), (true, true));
        assert_eq!(with(Some("96 % of its space is used"), true, None), (false, true));
        assert_eq!(with(Some("cannot be written: read-only"), false, None), (false, false));
        assert_eq!(with(None, false, Some(Instant::now() - LIMITS.sync_timeout)), (false, false));
    }

    #[test]
    fn shares_are_whole_percents() {
        assert_eq!((used_percent(0, 10), used_percent(10, 10), used_percent(1, 3)), (100, 0, 66));
        assert_eq!(used_percent(5, 0), 0);
    }
}
