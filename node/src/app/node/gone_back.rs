//! A member whose data have gone back in time, because a snapshot or a backup of its machine was restored. Another member
//! tells it so. It then marks both stores and starts again: the Raft store catches up before it votes, and the spool
//! counts as a new spool with leftovers.

use std::path::Path;
use std::time::Duration;

use posthouse_admin::DISKS_FILE;
use posthouse_core::member_calls::Marks;
use posthouse_core::raft::database_dir;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_storage::disk::runs::RunsFile;

use super::Node;
use crate::app::restoring;

/// Pause before the next start if the stores could not be marked. That start is told again.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

impl Node {
    /// Waits until another member has shown that a store has gone back, and returns that member's marks.
    pub(super) async fn until_gone_back(&self) -> Marks {
        self.until_member().await.raft.calls().marks().until_gone_back().await
    }
}

/// Marks the closed stores. Both count as gone back, because the other member may know only one of them well enough.
pub(super) async fn mark_stores(data_dir: &Path, known: Marks) {
    let dir = data_dir.to_owned();
    let marked = run_blocking(move || {
        restoring::mark(&dir, "");
        // It has counts of the restored spool, which would pass for the newest. The other members have the true counts.
        let _ = std::fs::remove_file(dir.join(DISKS_FILE));
        let now_ms = now_ms();
        RunsFile::note_gone_back(&dir.join("spool"), known.spool, now_ms)?;
        RunsFile::note_gone_back(&database_dir(&dir.join("raft")), known.raft, now_ms)
    });
    if let Err(error) = marked.await {
        tracing::error!(%error, "the stores cannot be marked as outdated: this is tried again");
        tokio::time::sleep(FAILURE_PAUSE).await;
    }
}
