//! Preallocates write-ahead logs. The first logs of a new process grow with each message, and a sync then also writes
//! their length and location, which on a journaling file system is a second flush. So once after a start two logs are
//! filled with padding; RocksDB writes each later log over one of them.

use std::sync::Weak;
use std::time::Duration;

use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::small_in_simulation;
use rocksdb::WriteBatch;

use super::store::Store;
use crate::disk;

/// Delay after a start, when other writes are more urgent.
const DELAY: Duration = Duration::from_secs(60);
/// The log in use, and the next one. A simulated database has no files.
const LOGS_FILLED: usize = small_in_simulation(2, 0);
/// Size of one write. The sync of a message may have to write it too.
const PADDING_BYTES: usize = 256 * 1024;
/// Pause between two writes: at most 25 MB/s.
const PAUSE: Duration = Duration::from_millis(10);

/// Fills the logs once after a start, as far as there is space.
pub(in crate::spool) async fn run(store: Weak<Store>) {
    tokio::time::sleep(DELAY).await;
    fill(&store, PAUSE).await;
}

/// Fills the logs. Does not keep the spool open.
pub(in crate::spool) async fn fill(store: &Weak<Store>, pause: Duration) {
    let Some(log_bytes) = store.upgrade().map(|store| store.plan.log_bytes()) else { return };
    for _ in 0..LOGS_FILLED * (log_bytes as usize / PADDING_BYTES + 1) {
        let Some(store) = store.upgrade() else { return };
        let is_written = run_blocking(move || {
            let mut padding = WriteBatch::default();
            // Log data is never written to a table, and recovery skips it.
            padding.put_log_data(vec![0; PADDING_BYTES]);
            // The key does not exist. RocksDB ends a log only if there is something to flush.
            padding.delete(b"");
            !disk::is_low_on_space(store.db.path()) && store.write(padding, false).is_ok()
        });
        if !is_written.await {
            return;
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;
    use std::sync::Arc;

    use super::super::space::LOG_BYTES_MAX;
    use super::*;
    use crate::spool::tests::{copy_dir, open, read, store_message};

    /// Far more than fit into one log.
    const MESSAGES_MAX: usize = 10_000;

    /// Name and length of the log in use.
    fn log(dir: &Path) -> (String, u64) {
        let files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap());
        let logs = files.filter(|file| file.path().extension().is_some_and(|end| end == "log"));
        // A log that is being renamed is not the one in use.
        let lengths = logs.filter_map(|log| Some((log.file_name().into_string().unwrap(), log.metadata().ok()?.len())));
        lengths.max().unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn messages_in_a_recycled_log_survive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, _) = open(dir.path()).await;
        let first = dir.path().join(log(dir.path()).0);
        fill(&Arc::downgrade(&spool.store), Duration::ZERO).await;
        let mut messages = vec![store_message(&spool, b"first", &["a@x.example"]).await];
        // The first log is recycled once its content is in tables, however long that takes.
        while first.exists() && messages.len() < MESSAGES_MAX {
            messages.push(store_message(&spool, &[7; 30_000], &["a@x.example"]).await);
        }
        assert!(!first.exists(), "the first log never ended");
        // RocksDB sometimes ends a log early, before another one can be recycled. The log after that grows again.
        let mut in_one_log = 0;
        let mut last = log(dir.path());
        while in_one_log < 20 && messages.len() < MESSAGES_MAX {
            messages.push(store_message(&spool, &[7; 30_000], &["a@x.example"]).await);
            let now = log(dir.path());
            in_one_log = if now == last && now.1 >= LOG_BYTES_MAX { in_one_log + 1 } else { 0 };
            last = now;
        }
        assert_eq!(in_one_log, 20, "{last:?}: each log grows with its messages");

        let crashed = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), crashed.path());
        let (spool, report) = open(crashed.path()).await;
        assert_eq!((spool.stats().messages, report.quarantined.len()), (messages.len() as u64, 0), "{report:?}");
        assert_eq!(read(&spool, messages[0]).await.unwrap(), b"first");
        assert_eq!(read(&spool, *messages.last().unwrap()).await.unwrap(), [7; 30_000]);
    }
}
