//! Rebuilds the Raft data of a member that goes on alone: with the state of a survivor, or with that of a backup. Only
//! used while the node is stopped.

use std::collections::BTreeMap;
use std::path::Path;

use openraft::{CommittedLeaderId, EntryPayload};
use posthouse_policy::state::{ClusterState, Command, apply};
use rocksdb::WriteBatch;

use super::log_store::{last_entry, put_lonely_vote, put_purge, read_entries, repair_gap};
use super::snapshot_file::{SnapshotFileError, SnapshotStore, decode_state, encode_state};
use super::state_machine::{StateMachine, applied_record, put_state};
use super::store::{Owner, Store, StoreError};
use crate::raft::codec::AppliedRecord;
use crate::raft::handle::RaftHandle;
use crate::raft::types::{LogId, Membership, RaftNode, StoredMembership};

/// Distance between the last known revision and the first new one. Revisions only grow, also if other members have
/// entries that the survivor does not have; fronts follow the newest.
const REVISION_GAP: u64 = 1_000_000;

/// The place of an entry in the log. The greatest one has the newest configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

impl LogPosition {
    /// Where a rebuilt log begins.
    #[must_use]
    pub fn after_rebuild(self) -> Self {
        Self { term: self.term + 1, index: self.index + REVISION_GAP }
    }

    fn log_id(self, node_id: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(self.term, node_id), self.index)
    }
}

/// What a stopped member has.
pub struct Salvaged {
    pub state: ClusterState,
    pub last: LogPosition,
}

/// Reads the state of a stopped member and applies its whole log, also entries that were never known to be committed: a
/// change that was acknowledged and reached this member is not lost. Blocking.
///
/// # Errors
/// When the data cannot be read, or the node is running.
pub fn salvage(data_dir: &Path, watermark_copy: &Path, cluster_id: &str, node_id: u64) -> Result<Salvaged, StoreError> {
    let owner = Owner { cluster_id: cluster_id.to_owned(), node_id, is_new: false };
    let store = Store::open(&data_dir.join("db"), watermark_copy, &owner)?;
    repair_gap(&store)?;
    let (_, views) = StateMachine::open(std::sync::Arc::clone(&store), &data_dir.join("snapshots"))?;
    let mut state = views.borrow().state.clone();
    let first = applied_record(&store)?.last_log().map_or(0, |id| id.index + 1);
    for entry in read_entries(&store, first, u64::MAX, usize::MAX)? {
        if let EntryPayload::Normal(proposal) = entry.payload {
            apply(&mut state, &Command::decode(&proposal.0)?, entry.log_id.index);
        }
    }
    let last = last_entry(&store)?
        .map_or_else(LogPosition::default, |id| LogPosition { term: id.leader_id.term, index: id.index });
    Ok(Salvaged { state, last })
}

/// Makes a state that is about to be rebuilt unlike every other rebuild of it.
#[must_use]
pub fn with_new_lineage(state: ClusterState) -> ClusterState {
    state.with_new_lineage(rand::random())
}

/// Writes the Raft data of the member `node_id`, the only one in `state`, into the new directory `data_dir`. Its log
/// begins at `position`. Blocking.
///
/// # Errors
/// When the state has no such member, or the disk fails.
pub fn write_rebuilt(
    data_dir: &Path,
    watermark_copy: &Path,
    node_id: u64,
    state: &ClusterState,
    position: LogPosition,
) -> Result<(), StoreError> {
    let cluster_id = state.facts.as_ref().map(|facts| facts.id.clone()).unwrap_or_default();
    let Some(member) = state.members.get(&node_id).map(|found| &found.value) else {
        return Err(StoreError::Foreign { cluster_id, node_id });
    };
    let store = Store::open(&data_dir.join("db"), watermark_copy, &Owner { cluster_id, node_id, is_new: true })?;
    let last = position.log_id(node_id);
    let node = RaftNode { address: member.rpc_address.clone(), name: member.name.clone() };
    let group = Membership::new(vec![[node_id].into()], BTreeMap::from([(node_id, node)]));
    let record = AppliedRecord::new(Some(last), &StoredMembership::new(Some(last), group));
    let objects: Vec<(Vec<u8>, Vec<u8>)> =
        state.object_keys().into_iter().filter_map(|key| Some((key.to_bytes(), state.encode_object(&key)?))).collect();
    let mut batch = WriteBatch::default();
    put_state(&mut batch, &store, &objects, &record)?;
    put_purge(&mut batch, &store, &last)?;
    put_lonely_vote(&mut batch, &store, position.term, node_id)?;
    store.write_synced(batch)?;
    // Without a snapshot no new member could be served from the empty log.
    SnapshotStore::open(&data_dir.join("snapshots"), |_| true)?.save(record, state)?;
    Ok(())
}

/// Reads the state in a backup. `dir` gets a temporary file. Blocking.
///
/// # Errors
/// When it is damaged or from a newer version.
pub fn decode_backup(dir: &Path, bytes: &[u8]) -> Result<Salvaged, SnapshotFileError> {
    let contents = decode_state(dir, bytes)?;
    let last = contents
        .applied
        .last_log()
        .map_or_else(LogPosition::default, |id| LogPosition { term: id.leader_id.term, index: id.index });
    Ok(Salvaged { state: contents.state, last })
}

impl RaftHandle {
    /// This member's newest state as the bytes of a snapshot file. Blocking.
    ///
    /// # Errors
    /// When an object is too large.
    pub fn encode_backup(&self) -> std::io::Result<Vec<u8>> {
        let view = self.current_view();
        let last = LogPosition { term: self.status().term, index: view.revision }.log_id(self.node_id());
        encode_state(&AppliedRecord::new(Some(last), &StoredMembership::default()), &view.state.without_accounts())
    }
}
