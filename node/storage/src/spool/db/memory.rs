//! How much memory the spool uses. Its buffers and caches are parts of what the process may use, so that they never fill
//! that by themselves, and it empties them when memory is short.

use super::store::{BODY, META, RETAINED, Store, TRACKING};
use crate::spool::SpoolError;

/// From this much memory on, all buffers and caches have their full size.
const AMPLE_BYTES: u64 = 1536 << 20;
/// A smaller memtable is not worth a table.
const FLUSHED_BYTES_MIN: u64 = 1 << 20;

/// The memory that the process lacks for buffers of full size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::spool) struct MemoryPlan {
    lacking_bytes: u64,
}

impl MemoryPlan {
    pub(super) fn of_process() -> Self {
        posthouse_runtime::memory::limit_bytes().map_or_else(Self::default, Self::within)
    }

    pub(super) fn within(limit_bytes: u64) -> Self {
        Self { lacking_bytes: AMPLE_BYTES.saturating_sub(limit_bytes) }
    }

    /// The size of a buffer that has `full` with ample memory.
    pub(super) fn scale(self, full: usize) -> usize {
        let scaled = (full as u64).saturating_mul(AMPLE_BYTES - self.lacking_bytes) / AMPLE_BYTES;
        usize::try_from(scaled).unwrap_or(full).max(1)
    }
}

impl Store {
    /// Writes the memtables to tables, if the disk has room for them.
    pub(in crate::spool) fn flush_memtables(&self) -> Result<(), SpoolError> {
        for name in [META, BODY, TRACKING, RETAINED] {
            let family = self.family(name)?;
            let bytes = self.db.property_int_value_cf(&family, "rocksdb.cur-size-active-mem-table");
            let bytes = bytes.ok().flatten().unwrap_or(0);
            if bytes > FLUSHED_BYTES_MIN && !self.is_failing() && self.has_room_for(bytes) {
                self.db.flush_cf(&family).map_err(|error| SpoolError::Io(error.to_string()))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spool::tests::{open, read, store_message};

    #[tokio::test(flavor = "multi_thread")]
    async fn memtables_are_emptied_on_demand() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, _) = open(dir.path()).await;
        let in_memtables = || {
            let body = spool.store.family(BODY).unwrap();
            spool.store.db.property_int_value_cf(&body, "rocksdb.cur-size-all-mem-tables").unwrap().unwrap()
        };
        let mut ids = Vec::new();
        for _ in 0..10 {
            ids.push(store_message(&spool, &vec![7; 200_000], &["a@x.example"]).await);
        }
        assert!(in_memtables() > FLUSHED_BYTES_MIN);

        spool.release_memory().await.unwrap();
        assert!(in_memtables() < FLUSHED_BYTES_MIN);
        assert_eq!(read(&spool, ids[0]).await.unwrap(), vec![7; 200_000]);
    }
}
