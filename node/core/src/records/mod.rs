//! What a node records about its clients and administrators. Mail never waits for these records.

pub mod audit;
pub mod devices;
pub mod journal;
pub mod log_files;
pub mod protocol_log;
pub mod refusals;
pub mod sessions;
pub mod submissions;
#[cfg(test)]
mod tests;
pub mod usage;
mod waiting;
mod writer_task;
