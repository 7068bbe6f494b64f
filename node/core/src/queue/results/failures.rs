//! Messages that cannot be delivered for a fault of this node: damaged on the disk, or crashing a worker. They are
//! quarantined (Exchange: poison queue). Other disk errors only delay a message.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::SpoolError;

use super::outcomes::retry_at;
use crate::queue::index::Job;
use crate::queue::shared::QueueShared;

/// Time until a message is tried again after a disk error.
const DISK_RETRY: Duration = Duration::from_secs(60);
/// Time until a message that crashed a worker is tried a second and last time.
const CRASH_RETRY: Duration = Duration::from_secs(1);

/// Runs `work` on the message of `job`. If it panics, records the crash and returns `None`: the message must not take
/// others with it.
pub(in crate::queue) async fn catch_crash<T>(
    shared: &QueueShared,
    job: &Job,
    work: impl Future<Output = T>,
) -> Option<T> {
    let done = AssertUnwindSafe(work).catch_unwind().await;
    shared.final_steps.attempt_ended(job.id);
    match done {
        Ok(done) => Some(done),
        Err(_) => {
            record_crash(shared, job).await;
            None
        }
    }
}

/// Counts a crash in the spool, which quarantines the message after the second one.
async fn record_crash(shared: &QueueShared, job: &Job) {
    match shared.spool.record_crash(job.id, now_ms()).await {
        Ok(true) => {
            tracing::error!(message.id = %job.id, "message crashed a delivery worker twice and was quarantined");
            shared.index().remove(job.id);
        }
        Ok(false) => {
            tracing::error!(message.id = %job.id, "message crashed a delivery worker");
            retry_after(shared, job, CRASH_RETRY);
        }
        Err(error) => {
            tracing::error!(message.id = %job.id, %error, "a crash could not be recorded");
            retry_after_disk_error(shared, job);
        }
    }
}

/// Quarantines a message that is damaged. After any other error it is tried again.
pub(in crate::queue) async fn handle_unreadable(shared: &QueueShared, job: &Job, error: SpoolError) {
    if let SpoolError::Damaged { reason, .. } = &error
        && shared.spool.quarantine().add(job.id, now_ms(), reason).await.is_ok()
    {
        shared.index().remove(job.id);
        return;
    }
    tracing::error!(message.id = %job.id, %error, "message cannot be read");
    retry_after_disk_error(shared, job);
}

pub(super) fn retry_after_disk_error(shared: &QueueShared, job: &Job) {
    retry_after(shared, job, DISK_RETRY);
}

fn retry_after(shared: &QueueShared, job: &Job, wait: Duration) {
    retry_at(shared, job, now_ms().saturating_add(i64::try_from(wait.as_millis()).unwrap_or(i64::MAX)));
}
