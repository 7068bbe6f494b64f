//! Requests for what the nodes record: logs, dialogues, sessions, refusals and usage.

pub(super) mod devices;
pub(super) mod dialogue;
pub(super) mod log;
pub(super) mod narrow;
pub(crate) mod refusals;
pub(crate) mod sessions;
pub(crate) mod usage;
