//! What a node records about its clients. Mail never waits for these records.

pub mod devices;
pub mod log_files;
pub mod protocol_log;
pub mod refusals;
pub mod sessions;
pub mod usage;
mod writer_task;
