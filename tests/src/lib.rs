//! The harness of the system tests: real processes on free loopback ports, devices with their own source addresses, and
//! a ledger that compares acknowledged messages with those that arrived. It uses no code of the product; it starts the
//! programs, speaks SMTP and reads JSON.
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::missing_panics_doc, missing_docs)]

pub mod claims;
pub mod clients;
pub mod cluster;
pub mod dice;
pub mod faults;
pub mod filed;
pub mod harm;
pub mod ledger;
pub mod needs;
pub mod released;
mod said;
pub mod scratch;
pub mod servers;
mod settled;
pub mod shells;
pub mod site;
pub mod sources;
pub mod stalls;
pub mod strict_log;
pub mod tools;
pub mod wait;

pub use clients::device::{Device, Outcome};
pub use clients::http::{http_get, try_http_get};
pub use clients::load::{Book, Load};
pub use clients::wire::{Trust, Wire};
pub use cluster::{Ctl, Proc, TestCluster, binary, free_port, repository};
pub use dice::Dice;
pub use filed::Filed;
pub use harm::Harm;
pub use ledger::Ledger;
pub use needs::Ability;
pub use scratch::Scratch;
pub use servers::next_hop::NextHop;
pub use settled::Settled;
pub use wait::until;
