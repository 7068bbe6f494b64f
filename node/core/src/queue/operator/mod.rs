//! What administrators ask of the queue: searches, views and changes.

pub(super) mod awaiting_lease;
pub(super) mod changes;
pub(super) mod filter;
mod learned_refusals;
pub(super) mod listing;
pub(super) mod record_reader;
pub(super) mod search;
pub(super) mod shape;
pub(super) mod test_route;
