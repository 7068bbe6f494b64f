//! The Raft state machine: passes committed entries to [`posthouse_policy::state::apply`], writes the changed objects
//! as one batch and publishes the new [`StateView`]. Nothing else publishes it.
//!
//! **Durability.** A batch that changes objects is synced before its state is published. Without a quorum a node cannot
//! apply its log again, so a power cut would bring back a right that it has already refused. Log and state share one
//! write-ahead log, and the log is purged only with a synced write. A received snapshot replaces both in one synced
//! batch.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use posthouse_policy::state::{ClusterState, Command, StateView, apply};
use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{Direction, IteratorMode, WriteBatch};
use tokio::sync::watch;

use super::log_store::{last_purged, put_purge};
use super::snapshot_file::{SnapshotData, SnapshotFileError, SnapshotStore};
use super::store::{STATE, Store, StoreError};
use crate::raft::codec::{AppliedRecord, from_record, to_record};
use crate::raft::pending_proposals::PendingProposals;
use crate::raft::types::{
    ApplyResponse, Entry, LogId, Snapshot, SnapshotMeta, StorageError, StoredMembership, TypeConfig,
};

/// The progress of the state. It is in the column family of the objects, and always written in their batch.
const APPLIED: &[u8] = &[0];
/// First byte of an object's key, and the first key after all objects.
const OBJECT: u8 = 1;
const AFTER_OBJECTS: &[u8] = &[OBJECT + 1];

/// The cluster state of this member, and its snapshots.
pub(crate) struct StateMachine {
    machine: Arc<Mutex<Machine>>,
    snapshots: Arc<SnapshotStore>,
}

struct Machine {
    store: Arc<Store>,
    state: ClusterState,
    applied: Option<LogId>,
    membership: StoredMembership,
    view: watch::Sender<Arc<StateView>>,
    pending: PendingProposals,
}

pub(super) fn object_key(key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + 1);
    bytes.push(OBJECT);
    bytes.extend(key);
    bytes
}

fn index_of(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// Adds a whole state and its progress to `batch`.
pub(super) fn put_state(
    batch: &mut WriteBatch,
    store: &Store,
    objects: &[(Vec<u8>, Vec<u8>)],
    record: &AppliedRecord,
) -> Result<(), StoreError> {
    let family = store.family(STATE)?;
    batch.delete_range_cf(&family, &[OBJECT][..], AFTER_OBJECTS);
    for (key, value) in objects {
        batch.put_cf(&family, object_key(key), value);
    }
    batch.put_cf(&family, APPLIED, to_record(record));
    Ok(())
}

/// The progress of the stored state.
pub(crate) fn applied_record(store: &Store) -> Result<AppliedRecord, StoreError> {
    match store.get(STATE, APPLIED)? {
        Some(bytes) => Ok(from_record(&bytes)?),
        None => Ok(AppliedRecord::default()),
    }
}

impl StateMachine {
    /// Loads the state from the database, and the current snapshot from `snapshots`. Blocking.
    pub(crate) fn open(
        store: Arc<Store>,
        snapshots: &Path,
    ) -> Result<(Self, watch::Receiver<Arc<StateView>>), StoreError> {
        let applied = applied_record(&store)?;
        let mut state = ClusterState::default();
        {
            let family = store.family(STATE)?;
            for item in store.db().iterator_cf(&family, IteratorMode::From(&[OBJECT], Direction::Forward)) {
                let (key, value) = item?;
                state.restore_object(key.get(1..).unwrap_or_default(), &value)?;
            }
        }
        let (last, purged) = (applied.last_log(), last_purged(&store)?);
        // A snapshot newer than the state was not installed completely. One older than the purged log leaves a gap
        // before the log.
        let snapshots = SnapshotStore::open(snapshots, |meta| meta.last_log_id <= last && meta.last_log_id >= purged)?;
        let view = Arc::new(StateView::build(state.clone(), index_of(last), None));
        let (sender, receiver) = watch::channel(view);
        let (membership, pending) = (applied.membership(), PendingProposals::default());
        let machine = Machine { store, state, applied: last, membership, view: sender, pending };
        Ok((Self { machine: Arc::new(Mutex::new(machine)), snapshots: Arc::new(snapshots) }, receiver))
    }

    /// Proposals in progress, which this informs of applied entries.
    pub(crate) fn pending(&self) -> PendingProposals {
        lock(&self.machine).pending.clone()
    }

    /// Another sender of the published state.
    pub(crate) fn publisher(&self) -> watch::Sender<Arc<StateView>> {
        lock(&self.machine).view.clone()
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Machine, &SnapshotStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (machine, snapshots) = (Arc::clone(&self.machine), Arc::clone(&self.snapshots));
        run_blocking(move || work(&mut lock(&machine), &snapshots)).await
    }
}

fn lock(machine: &Mutex<Machine>) -> MutexGuard<'_, Machine> {
    // A panic leaves no partial change: the state is replaced as a whole, after it is written.
    machine.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Machine {
    fn apply(&mut self, entries: Vec<Entry>) -> Result<Vec<ApplyResponse>, StoreError> {
        let mut state = self.state.clone();
        let mut membership = self.membership.clone();
        let mut applied = self.applied;
        let mut touched = BTreeSet::new();
        let mut answers = Vec::with_capacity(entries.len());
        let mut proposals = Vec::new();
        for entry in entries {
            applied = Some(entry.log_id);
            answers.push(match entry.payload {
                EntryPayload::Blank => ApplyResponse(None),
                EntryPayload::Normal(proposal) => {
                    // An unknown command was committed by a newer version. Skipping it would give another state from
                    // the same log.
                    let command = Command::decode(&proposal.0)?;
                    let done = apply(&mut state, &command, entry.log_id.index);
                    touched.extend(done.touched);
                    proposals.push((proposal.0, entry.log_id.index, done.outcome.clone()));
                    ApplyResponse(Some(done.outcome))
                }
                EntryPayload::Membership(config) => {
                    membership = StoredMembership::new(applied, config);
                    ApplyResponse(None)
                }
            });
        }
        let mut batch = WriteBatch::default();
        {
            let family = self.store.family(STATE)?;
            for key in &touched {
                let bytes = object_key(&key.to_bytes());
                match state.encode_object(key) {
                    Some(value) => batch.put_cf(&family, bytes, value),
                    None => batch.delete_cf(&family, bytes),
                }
            }
            batch.put_cf(&family, APPLIED, to_record(&AppliedRecord::new(applied, &membership)));
        }
        let written = if touched.is_empty() { self.store.write(batch) } else { self.store.write_synced(batch) };
        if written.is_ok() {
            self.publish(state, applied, membership);
        }
        // After the state is published. Also if the disk refused it, because the change is committed anyway.
        for (command, revision, outcome) in &proposals {
            self.pending.on_applied(command, *revision, outcome);
        }
        written?;
        Ok(answers)
    }

    /// Replaces the state by a snapshot in one synced batch. After a crash there is either the old state with its log,
    /// or the new state with the log after it.
    fn install(&mut self, meta: &SnapshotMeta, data: &SnapshotData) -> Result<(), StoreError> {
        let contents = data.read()?;
        if contents.applied.last_log() != meta.last_log_id {
            return Err(SnapshotFileError::Damaged("its header is another snapshot's").into());
        }
        let mut batch = WriteBatch::default();
        let record = AppliedRecord::new(meta.last_log_id, &meta.last_membership);
        put_state(&mut batch, &self.store, &contents.objects, &record)?;
        if let Some(last) = &meta.last_log_id {
            put_purge(&mut batch, &self.store, last)?;
        }
        self.store.write_synced(batch)?;
        self.pending.on_snapshot_installed();
        self.publish(contents.state, meta.last_log_id, meta.last_membership.clone());
        Ok(())
    }

    fn publish(&mut self, state: ClusterState, applied: Option<LogId>, membership: StoredMembership) {
        let previous = Arc::clone(&self.view.borrow());
        let view = StateView::build(state.clone(), index_of(applied), Some(&previous));
        self.state = state;
        self.applied = applied;
        self.membership = membership;
        self.view.send_replace(Arc::new(view));
    }
}

/// A copy of the state from the moment when the snapshot was requested.
pub(crate) struct SnapshotBuilder {
    state: ClusterState,
    applied: AppliedRecord,
    store: Arc<Store>,
    snapshots: Arc<SnapshotStore>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        let (state, applied) = (self.state.clone(), self.applied.clone());
        let (store, snapshots) = (Arc::clone(&self.store), Arc::clone(&self.snapshots));
        let save = move || store.write_file(|| snapshots.save(applied.clone(), &state));
        run_blocking(save).await.map_err(StoreError::write)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let machine = lock(&self.machine);
        Ok((machine.applied, machine.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResponse>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        self.run(move |machine, _| machine.apply(entries)).await.map_err(StoreError::write)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let machine = lock(&self.machine);
        SnapshotBuilder {
            state: machine.state.clone(),
            applied: AppliedRecord::new(machine.applied, &machine.membership),
            store: Arc::clone(&machine.store),
            snapshots: Arc::clone(&self.snapshots),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotData>, StorageError> {
        self.run(|machine, snapshots| {
            machine.store.expect_snapshot();
            Ok(Box::new(machine.store.write_file(|| snapshots.incoming())?))
        })
        .await
        .map_err(StoreError::write)
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Box<SnapshotData>) -> Result<(), StorageError> {
        let meta = meta.clone();
        // The state comes first. After a crash between the two, the state is complete and makes a new snapshot; a file
        // newer than the state would be deleted.
        self.run(move |machine, snapshots| {
            machine.install(&meta, &snapshot)?;
            machine.store.write_file(|| snapshots.adopt(&meta, &snapshot))
        })
        .await
        .map_err(StoreError::write)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        self.run(|_, snapshots| Ok(snapshots.current()?)).await.map_err(StoreError::read)
    }
}
