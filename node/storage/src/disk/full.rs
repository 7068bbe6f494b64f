//! Waits for a database whose disk is full. RocksDB looks for space every five seconds. As soon as a memtable fits, it
//! writes all of them to new tables and continues with a new log, so nothing depends on the write that failed. It never
//! continues if the space was missing for the log itself (`BackgroundErrorReason::kMemTable`).

use std::time::Duration;

use tokio::time::Instant;

/// Pause between attempts to write.
const PAUSE: Duration = Duration::from_millis(500);
/// How long RocksDB may take to continue once there is space: a slow disk writes its memtables for a minute.
const RECOVERY_MAX: Duration = Duration::from_secs(120);

/// A database that found no space.
pub struct FullDisk {
    /// Free bytes with which RocksDB continues.
    needed: u64,
    has_space_since: Option<Instant>,
}

impl FullDisk {
    /// `memtable_bytes`: size of the largest memtable.
    pub fn new(memtable_bytes: u64) -> Self {
        Self { needed: memtable_bytes, has_space_since: None }
    }

    /// Pauses before the next attempt to write. `free` returns the free bytes. Returns false if RocksDB has had space
    /// for so long that only a restart helps. Blocking.
    pub fn pause(&mut self, free: impl Fn() -> u64) -> bool {
        posthouse_runtime::system::thread::sleep(PAUSE);
        self.may_continue(free(), Instant::now())
    }

    fn may_continue(&mut self, free: u64, now: Instant) -> bool {
        if free <= self.needed {
            self.has_space_since = None;
            return true;
        }
        now - *self.has_space_since.get_or_insert(now) < RECOVERY_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_database_that_has_space_is_given_up() {
        let (mut full, began) = (FullDisk::new(100), Instant::now());
        let mut after = |minutes: u64, free| full.may_continue(free, began + Duration::from_secs(60 * minutes));
        assert!(after(0, 0) && after(60, 100), "it waits for space as long as necessary");
        assert!(after(61, 101) && after(62, 101));
        assert!(after(63, 7) && after(64, 101) && after(65, 101), "there was none in between");
        assert!(!after(66, 101));
    }
}
