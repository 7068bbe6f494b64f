//! The `Peer` service between members, from both sides, and the addresses at which members were last reached.

pub(super) mod client;
pub(super) mod clones;
pub(super) mod contacts;
mod round_trips;
pub(super) mod search;
pub(super) mod service;
