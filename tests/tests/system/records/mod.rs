//! Records that survive a node: their gaps, reports and the audit trail.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod audit;
mod failures;
mod ledger;
