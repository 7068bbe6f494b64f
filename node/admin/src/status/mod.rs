//! The mail risks and warnings of `posthousectl status`, and the metrics about the same facts.

pub(super) mod address_names;
pub(super) mod clocks;
pub(super) mod copies;
pub(super) mod divergence;
pub(super) mod expiry;
pub(super) mod failures;
mod fronts;
mod large_clients;
pub(super) mod latency;
pub(super) mod losses;
pub(super) mod machines;
pub(super) mod names;
pub(super) mod obstacles;
mod pickup;
pub(super) mod quorum;
pub(super) mod quotas;
mod refused;
pub(super) mod risks;
pub(super) mod seen_disks;
pub(super) mod sending;
pub(super) mod strangers;
pub(super) mod waiting;
pub(super) mod warnings;
