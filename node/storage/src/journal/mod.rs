//! The journals of all nodes, in a database of their own (`docs/internals/journal.md`).
//!
//! Each process of a node writes a new journal: numbered entries, each with a kind and a key. A later entry replaces an
//! earlier entry with the same key in the same journal, so an entry that arrives twice does no harm. No decision about
//! mail reads a journal. The functions of [`JournalStore`] block.

mod bloom;
mod gaps;
mod head;
mod retention;
mod search_index;
mod store;
#[cfg(test)]
pub(crate) mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use bloom::{BloomFilter, Term};
pub use gaps::{Gap, GapCause, Tail, find_gaps};
pub use head::{Deleted, Head, Replica};
pub use retention::{Doomed, Retention};
pub use store::{JournalStore, Part, Row};

pub const HOUR_MS: i64 = 3600 * 1000;
pub const DAY_MS: i64 = 24 * HOUR_MS;
/// How long reports and the audit trail are kept: any 13 months fit.
pub const KEPT_MS: i64 = 400 * DAY_MS;

/// Random, so that no number is used twice after a power cut, or by a copy of a disk.
pub type JournalId = u64;

/// What an entry is about. The numbers are stored; kinds of later versions are stored and passed on, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Kind(pub u8);

impl Kind {
    pub const TRACKING: Self = Self(1);
    pub const REFUSAL: Self = Self(2);
    /// What an address has sent.
    pub const DEVICE: Self = Self(3);
    /// How often an address was refused. It has its own share of the disk, so that a port scan displaces no device.
    pub const REFUSED_DEVICE: Self = Self(4);
    pub const USAGE: Self = Self(5);
    pub const LENIENCY: Self = Self(6);
    /// The counts of an hour.
    pub const TOTALS: Self = Self(7);
    /// The counts of an hour, by name.
    pub const NAMES: Self = Self(8);
    pub const AUDIT: Self = Self(9);
    /// The searches of the audit trail. They have their own share of the disk, so that they displace no change.
    pub const SEARCH: Self = Self(10);

    pub fn all() -> impl Iterator<Item = Self> {
        (Self::TRACKING.0..=Self::SEARCH.0).map(Self)
    }

    /// The time that one entry covers, for the kinds whose keys begin with [`time_key`].
    fn span_ms(self) -> Option<i64> {
        match self {
            Self::TRACKING | Self::REFUSAL => Some(1024),
            Self::TOTALS | Self::NAMES => Some(HOUR_MS),
            Self::AUDIT | Self::SEARCH => Some(1),
            _ => None,
        }
    }
}

/// An entry of a journal, without its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub kind: Kind,
    pub key: Vec<u8>,
    /// Its age counts from this time.
    pub at_ms: i64,
    pub value: Vec<u8>,
}

impl Entry {
    /// An entry that replaces no other.
    #[must_use]
    pub fn block(kind: Kind, at_ms: i64, value: Vec<u8>) -> Self {
        Self { kind, key: [time_key(at_ms), rand::random()].concat(), at_ms, value }
    }
}

/// Keys that begin with this sort by time.
#[must_use]
pub fn time_key(at_ms: i64) -> [u8; 8] {
    at_ms.max(0).to_be_bytes()
}

/// Why the records cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalError {
    #[error("the disk is full")]
    NoRoom,
    #[error("the database is damaged: {0}")]
    Damaged(String),
    #[error("the database belongs to another cluster")]
    OtherCluster,
    #[error("the database is not open, or its disk does not answer")]
    Unavailable,
    #[error("{0}")]
    Io(String),
}

impl From<rocksdb::Error> for JournalError {
    fn from(error: rocksdb::Error) -> Self {
        let text = error.to_string();
        if crate::disk::is_no_space_error(&text) {
            Self::NoRoom
        } else if error.kind() == rocksdb::ErrorKind::Corruption || text.contains("No such file or directory") {
            Self::Damaged(text)
        } else {
            Self::Io(text)
        }
    }
}
