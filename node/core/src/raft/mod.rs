//! Raft: openraft with its storage in RocksDB and gRPC between members. This module turns committed log entries into
//! the cluster state and publishes it. What a change means is decided by [`posthouse_policy::state::apply`]. No type of
//! openraft, RocksDB or gRPC leaves this module, except the services to mount.

mod apply_lag;
mod catch_up;
mod codec;
mod elections;
mod handle;
mod heartbeats;
mod membership;
mod metrics;
mod network;
mod pending_proposals;
mod propose;
mod staleness;
mod storage;
mod types;

#[cfg(test)]
mod cluster_tests;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
#[cfg(test)]
pub(crate) mod fixtures;

pub use apply_lag::ApplyProgress;
pub use codec::CodecError;
pub use handle::{
    DataKeyFn, HANG_AFTER, LocalFacts, LocalFactsFn, LogLimits, RaftError, RaftHandle, RaftOptions, RaftStatus,
    create_store, database_dir,
};
pub use heartbeats::Heartbeats;
pub use metrics::{APPLIED_INDEX, HAS_LEADER, IS_LEADER, LAG_ENTRIES, LEADER_CHANGES_TOTAL, PROPOSALS_TOTAL, TERM};
pub use network::client::Dial;
pub use network::clones::CloneProbe;
pub use network::contacts::Removal;
pub use network::service::PeerService;
pub use propose::{Announcement, COMMAND_BYTES_MAX, Committed, PROPOSE_DEADLINE, ProposeError};
pub use storage::rebuild::{LogPosition, Salvaged, decode_backup, salvage, with_new_lineage, write_rebuilt};
pub use storage::snapshot_file::SnapshotFileError;
pub use storage::store::StoreError;
pub use storage::stored_members::stored_members;
