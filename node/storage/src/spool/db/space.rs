//! How much of its disk the spool uses. RocksDB writes everything twice, first to a log and later to tables, and a
//! write that finds no space stops it. So the spool refuses new messages while less is free than all the writes need
//! that can still follow. The sizes of logs and tables depend on the disk, so that this reserve fits on a small one,
//! too.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::memory::MemoryPlan;
use super::store::{BODY, META, RETAINED, Store, TRACKING};
use crate::disk;
use crate::spool::SpoolError;

const MIB: u64 = 1 << 20;
/// Smallest and largest size of a log. Larger ones are no faster.
const LOG_BYTES_MIN: u64 = 4 * MIB;
pub(super) const LOG_BYTES_MAX: u64 = 64 * MIB;
/// Size of a memtable in per cent of a log. RocksDB writes each log over an older one (recycling): a sync that does not
/// extend its file writes only data, which takes half of the time on a journaling file system. For that all logs need
/// the same size, so the memtables are large enough not to fill before. Only a compaction ends a log early.
const MEMTABLE_PERCENT: u64 = 125;
pub(super) const MEMTABLE_BYTES_MAX: u64 = LOG_BYTES_MAX * MEMTABLE_PERCENT / 100;
/// A log takes at most this part of the space that the spool can use.
const LOG_PART: u64 = 64;
/// The reserve, in logs: up to five can wait until their content is in tables, and RocksDB creates the next one first.
const LOGS_RESERVED: u64 = 6;
/// The part of the reserve that does not depend on the size of logs: one batch of the committer, and the Raft store,
/// which is on the same disk.
const FIXED_RESERVE: u64 = 24 * MIB;
/// Message tracking takes at most this part of the disk, whatever its own limit is.
const TRACKING_PART: u64 = 8;
/// The same for failed messages. The copies of another node's failed messages may take as much again.
const FAILED_PART: u64 = 10;
/// Compactions begin again when this many times the necessary space is free.
const COMPACTIONS_RESUME: u64 = 2;
/// While this much is free beyond what a write needs, the disk is asked only at this interval. No disk writes so fast.
const AMPLE_BYTES: u64 = 1024 * MIB;
const AMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// Options of RocksDB, with its defaults: from how many tables at level 0 on it delays writes, and stops them.
const SLOWDOWN_TRIGGER: &str = "level0_slowdown_writes_trigger";
const SLOWDOWN_AT: u32 = 20;
const STOP_TRIGGER: &str = "level0_stop_writes_trigger";
const STOP_AT: u32 = 36;
const UNLIMITED: &str = "2147483647";

/// What the spool needs of its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceNeeds {
    /// Bytes that become free once all messages are delivered.
    pub freeable: u64,
    /// While less is free, new messages are refused.
    pub reserve: u64,
}

impl SpaceNeeds {
    /// What can be stored in `free` bytes until copies are refused: they leave a second reserve for own messages.
    #[must_use]
    pub fn room_for_copies(self, free: u64) -> u64 {
        free.saturating_sub(self.reserve.saturating_mul(2))
    }
}

/// The sizes that follow from the disk, and from the memory: the content of a log is in memtables too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::spool) struct SpacePlan {
    /// Free space, and what the spool already takes.
    usable: u64,
    /// Size of the tables that were found.
    tables: u64,
    /// Size of the disk.
    disk: u64,
    pub(in crate::spool) memory: MemoryPlan,
}

impl SpacePlan {
    /// Plans for a spool in `dir`. The plan stays until the spool is opened again.
    pub(super) fn for_dir(dir: &Path) -> Self {
        let (mut taken, mut tables) = (0_u64, 0_u64);
        for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let length = file.metadata().map_or(0, |found| if found.is_file() { found.len() } else { 0 });
            taken = taken.saturating_add(length);
            if file.path().extension().is_some_and(|end| end == "sst") {
                tables = tables.saturating_add(length);
            }
        }
        let usable = disk::free_bytes(dir).saturating_add(taken);
        Self { usable, tables, disk: disk::size_bytes(dir), memory: MemoryPlan::of_process() }
    }

    /// Size at which RocksDB begins the next log.
    pub(super) fn log_bytes(self) -> u64 {
        let by_memory = self.memory.scale(LOG_BYTES_MAX as usize) as u64;
        (self.usable / LOG_PART).min(by_memory).max(LOG_BYTES_MIN)
    }

    /// Size of a memtable.
    pub(in crate::spool) fn memtable_bytes(self) -> u64 {
        self.log_bytes() * MEMTABLE_PERCENT / 100
    }

    /// Free space that new messages must leave.
    pub(in crate::spool) fn reserve(self) -> u64 {
        self.log_bytes() * LOGS_RESERVED + FIXED_RESERVE
    }

    /// Largest size of message tracking.
    pub(in crate::spool) fn tracking_bytes_max(self) -> u64 {
        self.disk / TRACKING_PART
    }

    /// Largest size of the failed messages that are kept.
    pub(in crate::spool) fn failed_bytes_max(self) -> u64 {
        self.disk / FAILED_PART
    }

    /// Whether a compaction can rewrite `tables` bytes with `free` bytes free.
    fn allows_compactions(self, free: u64, tables: u64) -> bool {
        free > self.reserve().saturating_add(tables)
    }

    /// Whether compactions may run as soon as the spool is open.
    pub(super) fn begins_with_compactions(self, dir: &Path) -> bool {
        self.allows_compactions(disk::free_bytes(dir), self.tables)
    }
}

/// The free space at the last reading. Without it, a message with two copies would wait for three readings.
#[derive(Default)]
pub(super) struct LastFree(Mutex<Option<(u64, Instant)>>);

impl LastFree {
    fn is_at_least(&self, needed: u64, read: impl FnOnce() -> u64) -> bool {
        let (last, now) = (|| self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if last().is_some_and(|(free, at)| free.saturating_sub(needed) >= AMPLE_BYTES && now < at + AMPLE_INTERVAL) {
            return true;
        }
        let free = read();
        *last() = Some((free, now));
        free >= needed
    }
}

impl Store {
    pub(in crate::spool) fn free_bytes(&self) -> u64 {
        disk::free_bytes(self.db.path())
    }

    /// Whether `bytes` more of new messages would leave the reserve.
    pub(in crate::spool) fn has_room_for(&self, bytes: u64) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.lacks_room.load(Ordering::SeqCst) {
            return false;
        }
        self.last_free.is_at_least(self.plan.reserve().saturating_add(bytes), || self.free_bytes())
    }

    /// Bytes on disk that become free once all messages are delivered.
    pub(in crate::spool) fn freeable_bytes(&self) -> u64 {
        let counters = &self.counters;
        let parts = [&counters.bytes, &counters.freed_bytes, &counters.retained_bytes];
        parts.into_iter().fold(0, |sum, part| sum.saturating_add(part.load(Ordering::Relaxed)))
    }

    /// Stops automatic compactions while there is no room for a second copy of the tables. RocksDB does not check that:
    /// a compaction on a nearly full disk takes the last space from the log. Reads only become slower without them.
    pub(in crate::spool) fn update_compactions(&self) -> Result<(), SpoolError> {
        let are_allowed = self.compactions_allowed.load(Ordering::Relaxed);
        let mut tables = 0_u64;
        for name in [META, BODY, TRACKING, RETAINED] {
            let size = self.db.property_int_value_cf(&self.family(name)?, "rocksdb.live-sst-files-size");
            tables = tables.saturating_add(size.ok().flatten().unwrap_or(0));
        }
        let needed = if are_allowed { tables } else { tables.saturating_mul(COMPACTIONS_RESUME) };
        let allowed = self.plan.allows_compactions(self.free_bytes(), needed);
        if allowed == are_allowed {
            return self.end_catching_up();
        }
        if allowed {
            // New tables have gathered meanwhile. With its usual limits RocksDB would stop all writes until they are
            // merged.
            self.set_options(&[
                ("disable_auto_compactions", "false"),
                (SLOWDOWN_TRIGGER, UNLIMITED),
                (STOP_TRIGGER, UNLIMITED),
            ])?;
        } else {
            self.set_options(&[("disable_auto_compactions", "true")])?;
        }
        // Stored only now, so that the next look tries again if RocksDB refused.
        self.compactions_allowed.store(allowed, Ordering::Relaxed);
        self.is_catching_up.store(allowed, Ordering::Relaxed);
        Ok(())
    }

    /// Restores RocksDB's limits for new tables once compactions have merged those that had gathered.
    fn end_catching_up(&self) -> Result<(), SpoolError> {
        if !self.is_catching_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        for name in [META, BODY, TRACKING, RETAINED] {
            let tables = self.db.property_value_cf(&self.family(name)?, "rocksdb.num-files-at-level0");
            let tables = tables.ok().flatten().and_then(|text| text.parse::<u32>().ok());
            if tables.is_some_and(|tables| tables >= SLOWDOWN_AT) {
                return Ok(());
            }
        }
        self.set_options(&[(SLOWDOWN_TRIGGER, &SLOWDOWN_AT.to_string()), (STOP_TRIGGER, &STOP_AT.to_string())])?;
        self.is_catching_up.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn set_options(&self, options: &[(&str, &str)]) -> Result<(), SpoolError> {
        for name in [META, BODY, TRACKING, RETAINED] {
            let set = self.db.set_options_cf(&self.family(name)?, options);
            set.map_err(|error| SpoolError::Io(error.to_string()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_ample_space_is_not_read_again() {
        let last = LastFree::default();
        assert!(last.is_at_least(5, || AMPLE_BYTES + 5));
        assert!(last.is_at_least(5, || panic!("it was just read")));
        assert!(!last.is_at_least(6, || 5), "not ample for this size");
        assert!(last.is_at_least(5, || AMPLE_BYTES + 5));
        tokio::time::advance(AMPLE_INTERVAL).await;
        assert!(!last.is_at_least(5, || 4), "the reading is too old");
    }

    #[test]
    fn most_of_every_disk_is_for_messages() {
        for (usable_mib, log_mib, reserve_mib) in
            [(100, 4, 48), (300, 4, 52), (1_000, 15, 117), (3_000, 46, 305), (8_000, 64, 408), (1 << 20, 64, 408)]
        {
            let plan = SpacePlan { usable: usable_mib * MIB, ..SpacePlan::default() };
            assert_eq!((plan.log_bytes() / MIB, plan.reserve() / MIB), (log_mib, reserve_mib), "{usable_mib} MiB");
            assert!(plan.reserve() < plan.usable / 2);
        }
    }

    #[test]
    fn memtables_are_a_small_part_of_the_memory() {
        for (limit_mib, memtable_mib) in [(64, 5), (256, 13), (512, 26), (1_536, 80), (64_000, 80)] {
            let memory = MemoryPlan::within(limit_mib * MIB);
            let plan = SpacePlan { usable: 100_000 * MIB, memory, ..SpacePlan::default() };
            assert_eq!(plan.memtable_bytes() / MIB, memtable_mib, "{limit_mib} MiB");
        }
    }

    #[test]
    fn compactions_need_room_for_a_second_copy() {
        let plan = SpacePlan { usable: 8_000 * MIB, ..SpacePlan::default() };
        assert!(plan.allows_compactions(1_000 * MIB, 500 * MIB));
        assert!(!plan.allows_compactions(1_000 * MIB, 600 * MIB));
    }

    #[test]
    fn the_plan_is_the_same_with_a_full_spool() {
        let dir = tempfile::tempdir().expect("a directory");
        let empty = SpacePlan::for_dir(dir.path());
        std::fs::write(dir.path().join("000007.sst"), vec![7; 5_000_000]).expect("a table");
        let full = SpacePlan::for_dir(dir.path());
        assert_eq!((empty.tables, full.tables), (0, 5_000_000));
        // Other programs use the disk meanwhile.
        assert!(full.usable.abs_diff(empty.usable) < empty.usable / 10, "{empty:?} {full:?}");
    }
}
