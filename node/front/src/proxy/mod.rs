//! The connections of devices: accepted, passed to a backend, and copied until both sides have closed.

pub(super) mod forward;
mod hello;
pub(super) mod listen;
mod pipes;
mod pump;
mod search;
mod sources;
pub(super) mod workers;
