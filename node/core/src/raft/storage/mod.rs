//! What Raft keeps on disk: log, vote, state and snapshots.

pub(super) mod log_store;
pub(super) mod rebuild;
pub(super) mod snapshot_file;
pub(super) mod state_machine;
pub(super) mod store;
#[cfg(test)]
mod store_tests;
pub(super) mod stored_members;
