//! Requests for what the nodes record: logs, dialogues, sessions, refusals, usage, reports and the audit trail.

pub(super) mod audit;
pub(crate) mod device_names;
pub(super) mod devices;
pub(super) mod dialogue;
pub(super) mod log;
pub(super) mod narrow;
mod page;
pub(super) mod period;
pub(crate) mod refusals;
pub(super) mod report;
pub(crate) mod sessions;
#[cfg(test)]
mod tests;
pub(crate) mod usage;
pub(super) mod with_usage;

pub(super) use crate::peers::reading;
