//! A start on a full disk: it takes the reserved space, and otherwise waits for room and tells how much is missing.

use std::fmt::Display;
use std::path::Path;
use std::sync::PoisonError;
use std::time::Duration;

use posthouse_core::health::Ballast;
use posthouse_core::raft::database_dir;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_storage::disk;

use super::Node;

/// Pause between attempts to start on a full disk.
const ROOM_INTERVAL: Duration = Duration::from_secs(2);
const MIB: u64 = 1 << 20;

impl Node {
    /// Makes room for a store that cannot open, or waits for some. Returns false when the node stops.
    pub(super) async fn waits_for_room(&self, why: &(dyn Display + Sync)) -> bool {
        let dir = self.config.node.data_dir.clone();
        let (is_released, missing_mib) = run_blocking(move || (Ballast::release(&dir), missing_mib(&dir))).await;
        if is_released && !self.scope.is_ended() {
            tracing::warn!(%why, "the disk is full: reserved space is given to the start");
            return true;
        }

        {
            let mut facts = self.facts.lock().unwrap_or_else(PoisonError::into_inner);
            facts.is_member = true;
            facts.spool_failing = Some("cannot be opened, the disk is full".to_owned());
        }
        *self.missing_mib.lock().unwrap_or_else(PoisonError::into_inner) = Some(missing_mib);
        tracing::error!(%why, missing_mib, "the disk is too full to start: this is tried again until there is room");
        tokio::select! {
            () = tokio::time::sleep(ROOM_INTERVAL) => true,
            () = self.scope.ended() => false,
        }
    }

    /// What an administrator must do, if the start has had to wait for room.
    pub(super) fn step_for_room(&self) -> Option<String> {
        let missing_mib = (*self.missing_mib.lock().unwrap_or_else(PoisonError::into_inner))?;
        let dir = self.config.node.data_dir.display();
        Some(format!(
            "stop what fills the disk, and free {missing_mib} MiB on the file system of {dir}, but delete nothing in \
             that directory. The node then starts by itself"
        ))
    }
}

/// Blocking.
fn missing_mib(data_dir: &Path) -> u64 {
    let needed = disk::bytes_to_open(&[&data_dir.join("spool"), &database_dir(&data_dir.join("raft"))]);
    needed.saturating_sub(disk::free_bytes(data_dir)).div_ceil(MIB).max(1)
}
