//! What a node keeps on disk: the spool with its messages, and what each RocksDB of a node needs to know about its
//! disk.
#![forbid(unsafe_code)]

pub mod disk;
pub mod spool;
