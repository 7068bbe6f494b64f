//! openraft's type parameters, and short names for its types. They stay inside this module.

use posthouse_policy::state::Outcome;
use serde::{Deserialize, Serialize};

use super::storage::snapshot_file::SnapshotData;

/// The types that openraft is instantiated with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = ApplyResponse;
    type NodeId = u64;
    type Node = RaftNode;
    type Entry = openraft::Entry<Self>;
    type SnapshotData = SnapshotData;
    type AsyncRuntime = openraft::TokioRuntime;
    type Responder = openraft::impls::OneshotResponder<Self>;
}

/// An encoded [`posthouse_policy::state::Command`]. The log stores and sends the bytes unchanged, so only `apply` has
/// to understand them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal(pub(crate) Vec<u8>);

/// The result of applying an entry; `None` for entries that Raft itself writes. openraft requires the serde traits, but
/// nothing stores or sends this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyResponse(pub(crate) Option<Outcome>);

/// A member's address, and the name that its certificate must have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftNode {
    /// `host:port`.
    pub(crate) address: String,
    pub(crate) name: String,
}

pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type Membership = openraft::Membership<u64, RaftNode>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, RaftNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, RaftNode>;
pub(crate) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type Fatal = openraft::error::Fatal<u64>;
