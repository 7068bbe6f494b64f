//! The write path: changes are collected, written in one batch and synced together.

pub(super) mod append;
pub(super) mod change;
pub(super) mod committer;
mod group_commit;
mod inbox;
pub(super) mod large_body;
pub(super) mod message_update;
mod slow_disk;
mod spare_batch;
pub(super) mod upkeep;
pub(super) mod write_batch;
