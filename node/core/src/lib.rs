//! The parts of a node: receiving, queue, second copies and Raft. ARCHITECTURE.md has their jobs and rules.
#![forbid(unsafe_code)]

#[cfg(feature = "simulation")]
extern crate posthouse_simulated_database as rocksdb;

pub mod accept;
pub mod config;
pub mod counts;
pub mod directory;
pub mod health;
pub mod inbound;
pub mod member_calls;
pub mod pickup;
pub mod pki;
pub mod queue;
pub mod raft;
pub mod raft_times;
pub mod records;
pub mod rpc;
pub mod shadow;
pub mod telemetry;
pub mod tls;
