//! The database of the simulation. It has the part of the interface of the crate `rocksdb` that Posthouse uses, so the
//! spool and the Raft store compile against it unchanged. `tests/contract.rs` holds it to what RocksDB does.
//!
//! [`stored`] is the other side: what lies on the drive, for faults and checks.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, clippy::must_use_candidate, reason = "the crate rocksdb documents this interface")]

mod batch;
mod db;
mod iterator;
mod options;
pub mod stored;

pub use batch::{SstFileWriter, WriteBatch};
pub use db::{BoundColumnFamily, DB, DBWithThreadMode, LiveFile, MultiThreaded, Snapshot};
pub use iterator::{DBIterator, DBRawIteratorWithThreadMode, Direction, IteratorMode};
pub use options::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, CompactOptions, DBCompressionType, DBRecoveryMode,
    IngestExternalFileOptions, LogLevel, Options, ReadOptions, WriteOptions,
};

pub const DEFAULT_COLUMN_FAMILY_NAME: &str = "default";

pub mod properties {
    pub const BACKGROUND_ERRORS: &str = "rocksdb.background-errors";
}

/// An error, with the words that RocksDB has for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Corruption,
    IOError,
}

impl Error {
    fn io(cause: impl std::fmt::Display) -> Self {
        Self(format!("IO error: {cause}"))
    }

    fn overlap() -> Self {
        Self("Invalid argument: Global seqno is required, but disabled".to_owned())
    }

    fn device() -> Self {
        Self::io("Input/output error")
    }

    fn corruption() -> Self {
        Self("Corruption: block checksum mismatch".to_owned())
    }

    pub fn kind(&self) -> ErrorKind {
        if self.0.starts_with("Corruption") { ErrorKind::Corruption } else { ErrorKind::IOError }
    }
}

impl AsRef<str> for Error {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}
