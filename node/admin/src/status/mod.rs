//! The warnings of `posthousectl status`, the mail risks that are known by their cause, and the metrics about the same
//! facts. `verdict` puts them together with what was counted.

pub(super) mod causes;
pub(super) mod clocks;
pub(super) mod copies;
pub(super) mod divergence;
pub(super) mod expiry;
pub(super) mod failures;
pub(super) mod fronts;
pub(super) mod jobs;
mod large_clients;
pub(super) mod latency;
pub(super) mod losses;
pub(super) mod machines;
pub(super) mod members;
pub(super) mod missing;
pub(super) mod names;
mod pickup;
pub(super) mod quorum;
pub(super) mod refused;
pub(super) mod risks;
pub(super) mod sending;
pub(super) mod strangers;
pub(super) mod warnings;
