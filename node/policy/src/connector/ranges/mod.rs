//! Remote IP ranges, and the table that finds the connector with the narrowest range for an address.

pub(super) mod conflict;
pub(super) mod range;
mod segments;
mod steps;
pub(super) mod table;
