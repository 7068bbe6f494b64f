//! Reads the members from the store of a stopped node, and writes nothing.

use std::path::Path;

use posthouse_policy::state::{ClusterState, Member, ObjectKey, ObjectKind};
use rocksdb::{ColumnFamilyDescriptor, DB, Direction, IteratorMode, Options};

use super::state_machine::object_key;
use super::store::{STATE, StoreError};

/// The members in the applied state of the database at `path`. Blocking.
///
/// # Errors
/// When the database cannot be read.
pub fn stored_members(path: &Path) -> Result<Vec<Member>, StoreError> {
    let families = [ColumnFamilyDescriptor::new(STATE, Options::default())];
    let db = DB::open_cf_descriptors_read_only(&Options::default(), path, families, false)?;
    let family = db.cf_handle(STATE).ok_or(StoreError::Incomplete(STATE))?;

    let first = object_key(&ObjectKey::Member(0).to_bytes());
    let mut state = ClusterState::default();
    for item in db.iterator_cf(&family, IteratorMode::From(&first, Direction::Forward)) {
        let (key, value) = item?;
        let key = key.get(1..).unwrap_or_default();
        if ObjectKey::from_bytes(key)?.kind() != ObjectKind::Member {
            break;
        }
        state.restore_object(key, &value)?;
    }
    Ok(state.members.values().map(|found| found.value.clone()).collect())
}
