//! What a node keeps on disk: the spool with its messages, the journals with the records of all nodes, and what each
//! RocksDB of a node needs to know about its disk.
#![forbid(unsafe_code)]

#[cfg(feature = "simulation")]
extern crate posthouse_simulated_database as rocksdb;

pub mod disk;
pub mod journal;
pub mod spool;
pub mod sums;
