//! Runs the daily backup as a job, so that `status` shows its failure.

use posthouse_admin::{DailyBackup, Jobs};

const JOB: &str = "daily backup";

/// Runs until the scope ends.
pub(super) async fn daily(mut backup: DailyBackup, jobs: Jobs) {
    let mut has_failed = false;
    backup.wait(true).await;
    loop {
        if backup.is_on() {
            let result = jobs.run(JOB, backup.write_if_due()).await;
            match &result {
                Ok(Some(path)) => tracing::info!(path = %path.display(), "configuration backed up"),
                Err(error) if !has_failed => {
                    tracing::error!(%error, "the configuration could not be backed up; this is tried again");
                }
                Ok(None) | Err(_) => {}
            }
            has_failed = result.is_err();
        } else {
            jobs.forget(JOB);
        }
        backup.wait(false).await;
    }
}
