//! Hands records from sessions to a blocking writer, in batches. Without records it sleeps, and holds no thread.

use std::time::Duration;

use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use tokio::sync::mpsc;

/// How often the writer is called without records, to delete old files.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How long records are awaited after the scope has ended: sessions that end with it make their last ones.
const LAST_RECORDS_WAIT: Duration = Duration::from_millis(50);
/// Pause after a failed write. Each attempt begins a new file and may be logged.
const FAILURE_PAUSE: Duration = Duration::from_millis(200);

/// Calls `write` with the records that wait, at the start and once a minute also with none. `write` returns false if it
/// failed. When `scope` ends the remaining records are written.
pub(super) fn start<T: Send + 'static>(
    scope: &Scope,
    waiting_max: usize,
    mut write: impl FnMut(Vec<T>) -> bool + Send + 'static,
) -> mpsc::Sender<T> {
    let ((records, mut waiting), ended) = (mpsc::channel(waiting_max), scope.clone());
    scope.spawn(async move {
        let mut batch = Vec::new();
        loop {
            let taken = std::mem::take(&mut batch);
            let is_written;
            (is_written, write) = run_blocking(move || (write(taken), write)).await;
            if !is_written {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            let last_records = async {
                ended.ended().await;
                tokio::time::sleep(LAST_RECORDS_WAIT).await;
            };
            tokio::select! {
                biased;
                count = waiting.recv_many(&mut batch, waiting_max) => if count == 0 { return },
                () = last_records => return,
                () = tick(IDLE_INTERVAL) => {}
            }
        }
    });
    records
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[tokio::test]
    async fn records_that_wait_at_the_end_are_written() {
        let (scope, written) = (Scope::new(), Arc::new(Mutex::new(Vec::new())));
        let into = Arc::clone(&written);
        let records = start(&scope, 4, move |batch| {
            into.lock().unwrap().extend(batch);
            true
        });
        scope.end();
        (1..=4).for_each(|record| records.try_send(record).unwrap());
        assert!(scope.join(Duration::from_secs(60)).await);
        assert_eq!(*written.lock().unwrap(), [1, 2, 3, 4]);
    }
}
