//! Raft log and vote in RocksDB. Entries are readable when `append` returns, and reported as complete only after the
//! write-ahead log is synced; a vote is synced as well. Writes do not run on async workers. They stay in order because
//! openraft waits for each.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use posthouse_proto::v1 as pb;
use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{Direction, IteratorMode, WriteBatch};

use super::state_machine::applied_record;
use super::store::{LOG, META, MUST_CATCH_UP, Store, StoreError};
use crate::raft::codec;
use crate::raft::types::{Entry, LogId, StorageError, TypeConfig, Vote};

const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";

/// Bytes of commands in one replication message, unless a single command is larger. It has to be written and answered
/// within the deadline of replication.
const APPEND_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct LogStore {
    store: Arc<Store>,
}

impl LogStore {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self { store }
    }

    /// Before openraft starts: a member that was leader must be elected again. openraft 0.9 would let it lead on in the
    /// same term (`Engine::startup`), even with an old copy of its data, and the others would follow it and lose
    /// committed entries. A candidate's log is compared with theirs; a leader's is not.
    pub(crate) async fn require_reelection(&mut self, node_id: u64) -> Result<(), StorageError> {
        match self.read_vote().await? {
            Some(vote) if vote.committed && vote.leader_id.node_id == node_id => {
                self.save_vote(&Vote::new(vote.leader_id.term, node_id)).await
            }
            _ => Ok(()),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = Arc::clone(&self.store);
        run_blocking(move || work(&store)).await
    }

    async fn put_record(&self, key: &'static [u8], value: Vec<u8>, synced: bool) -> Result<(), StorageError> {
        self.run(move |store| {
            let mut batch = WriteBatch::default();
            batch.put_cf(&store.family(META)?, key, value);
            if synced { store.write_synced(batch) } else { store.write(batch) }
        })
        .await
        .map_err(StoreError::write)
    }
}

fn read_log_id(store: &Store, key: &[u8]) -> Result<Option<LogId>, StoreError> {
    let Some(bytes) = store.get(META, key)? else { return Ok(None) };
    let ident: pb::LogIdent = codec::from_record(&bytes)?;
    Ok(Some(codec::log_id(&ident)))
}

/// The last purged entry; the log starts after it.
pub(crate) fn last_purged(store: &Store) -> Result<Option<LogId>, StoreError> {
    read_log_id(store, PURGED)
}

/// Adds to `batch` that the log starts after `log_id`.
pub(crate) fn put_purge(batch: &mut WriteBatch, store: &Store, log_id: &LogId) -> Result<(), StoreError> {
    batch.put_cf(&store.family(META)?, PURGED, codec::to_record(&codec::log_ident(log_id)));
    let (from, to) = (0_u64.to_be_bytes(), log_id.index.saturating_add(1).to_be_bytes());
    batch.delete_range_cf(&store.family(LOG)?, from, to);
    Ok(())
}

/// Cuts the log at a gap after the applied entries, and returns whether this member must catch up.
///
/// While a snapshot is on its way, `purge` keeps the old entries, and openraft appends those behind the snapshot. A
/// crash at that moment leaves a gap, and openraft does not start with one. The entries behind it were acknowledged:
/// other members may count on them, so this one must not vote before it has them again. Blocking.
pub(in crate::raft) fn repair_gap(store: &Store) -> Result<bool, StoreError> {
    let applied = applied_record(store)?.last_log();
    let first = applied.map_or(0, |id| id.index + 1);
    let family = store.family(LOG)?;
    let mut gap = None;
    let entries = store.db().iterator_cf(&family, IteratorMode::From(&first.to_be_bytes(), Direction::Forward));
    for (expected, item) in (first..).zip(entries) {
        let (key, _) = item?;
        if *key != expected.to_be_bytes()[..] {
            gap = Some(expected);
            break;
        }
    }
    let Some(gap) = gap else { return store.has_flag(MUST_CATCH_UP) };
    tracing::warn!(first_missing = gap, "the raft log has a gap, as after a crash while a snapshot arrives");
    let mut batch = WriteBatch::default();
    batch.delete_range_cf(&family, gap.to_be_bytes(), u64::MAX.to_be_bytes());
    let meta = store.family(META)?;
    match applied {
        Some(applied) => batch.put_cf(&meta, COMMITTED, codec::to_record(&codec::log_ident(&applied))),
        None => batch.delete_cf(&meta, COMMITTED),
    }
    batch.put_cf(&meta, MUST_CATCH_UP, b"");
    store.write_synced(batch)?;
    Ok(true)
}

fn read_entry(value: &[u8]) -> Result<Entry, StoreError> {
    Ok(codec::entry(codec::from_record(value)?)?)
}

/// Adds the vote of a member that is alone to `batch`. It is not committed, so that the member must be elected.
pub(super) fn put_lonely_vote(
    batch: &mut WriteBatch,
    store: &Store,
    term: u64,
    node_id: u64,
) -> Result<(), StoreError> {
    batch.put_cf(&store.family(META)?, VOTE, codec::to_record(&codec::vote_ident(&Vote::new(term, node_id))));
    Ok(())
}

/// The last entry of the log; the last purged one if it is empty.
pub(super) fn last_entry(store: &Store) -> Result<Option<LogId>, StoreError> {
    let family = store.family(LOG)?;
    match store.db().iterator_cf(&family, IteratorMode::End).next().transpose()? {
        Some((_, value)) => Ok(Some(read_entry(&value)?.log_id)),
        None => last_purged(store),
    }
}

/// Reads the entries from `start` to before `end`, up to `bytes_max` in all, but at least one.
pub(super) fn read_entries(store: &Store, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, StoreError> {
    let mut entries = Vec::new();
    if start >= end {
        return Ok(entries);
    }
    let family = store.family(LOG)?;
    let mut bytes = 0_usize;
    let first = start.to_be_bytes();
    for item in store.db().iterator_cf(&family, IteratorMode::From(&first, Direction::Forward)) {
        let (key, value) = item?;
        if *key >= end.to_be_bytes()[..] {
            break;
        }
        bytes = bytes.saturating_add(value.len());
        if bytes > bytes_max && !entries.is_empty() {
            break;
        }
        entries.push(read_entry(&value)?);
    }
    Ok(entries)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index.saturating_add(1),
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        self.run(move |store| read_entries(store, start, end, usize::MAX)).await.map_err(StoreError::read)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        self.run(move |store| read_entries(store, start, end, APPEND_BYTES_MAX)).await.map_err(StoreError::read)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        self.run(|store| Ok(LogState { last_purged_log_id: last_purged(store)?, last_log_id: last_entry(store)? }))
            .await
            .map_err(StoreError::read)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Synced, because a forgotten vote could be given twice in one term.
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.put_record(VOTE, codec::to_record(&codec::vote_ident(vote)), true).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        self.run(|store| {
            let Some(bytes) = store.get(META, VOTE)? else { return Ok(None) };
            let ident: pb::VoteIdent = codec::from_record(&bytes)?;
            Ok(Some(codec::vote(&ident)))
        })
        .await
        .map_err(StoreError::read)
    }

    /// Not synced: it only lets a restarted node apply committed entries at once instead of waiting for the leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        match committed {
            Some(id) => self.put_record(COMMITTED, codec::to_record(&codec::log_ident(&id)), false).await,
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        self.run(|store| read_log_id(store, COMMITTED)).await.map_err(StoreError::read)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<([u8; 8], Vec<u8>)> = entries
            .into_iter()
            .map(|entry| (entry.log_id.index.to_be_bytes(), codec::to_record(&codec::log_entry(&entry))))
            .collect();
        let written = self
            .run(move |store| {
                let family = store.family(LOG)?;
                let mut batch = WriteBatch::default();
                for (index, record) in &records {
                    batch.put_cf(&family, index, record);
                }
                store.write_synced(batch)
            })
            .await;
        match written {
            Ok(()) => {
                callback.log_io_completed(Ok(()));
                Ok(())
            }
            Err(error) => {
                callback.log_io_completed(Err(std::io::Error::other(error.to_string())));
                Err(error.write())
            }
        }
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        // Not synced: the entries that replace these follow in the same write-ahead log, with a sync.
        self.run(move |store| {
            let mut batch = WriteBatch::default();
            let (from, to) = (log_id.index.to_be_bytes(), u64::MAX.to_be_bytes());
            batch.delete_range_cf(&store.family(LOG)?, from, to);
            store.write(batch)
        })
        .await
        .map_err(StoreError::write)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.run(move |store| {
            // openraft 0.9 purges while a received snapshot is still on its way to the state machine
            // (`FollowingHandler::install_full_snapshot`). A crash at that moment would lose the entries and their
            // state. Installing the snapshot purges in its own batch. This does not wait for it, because openraft could
            // not process heartbeats meanwhile.
            if store.expects_snapshot() && applied_record(store)?.last_log() < Some(log_id) {
                return Ok(());
            }
            let mut batch = WriteBatch::default();
            put_purge(&mut batch, store, &log_id)?;
            // The sync also covers earlier state batches, so the log always contains what the durable state lacks.
            store.write_synced(batch)
        })
        .await
        .map_err(StoreError::write)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use openraft::storage::RaftLogStorageExt;
    use openraft::testing::{blank_ent, log_id};
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::*;
    use crate::raft::fixtures::open_store;
    use crate::raft::types::Proposal;

    fn open(dir: &tempfile::TempDir) -> LogStore {
        LogStore::new(open_store(dir.path()))
    }

    #[tokio::test]
    async fn a_restarted_leader_must_be_elected_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        for (saved, after) in [
            (Vote::new_committed(3, 1), Vote::new(3, 1)),
            (Vote::new_committed(3, 2), Vote::new_committed(3, 2)),
            (Vote::new(3, 1), Vote::new(3, 1)),
        ] {
            log.save_vote(&saved).await.unwrap();
            log.require_reelection(1).await.unwrap();
            assert_eq!(log.read_vote().await.unwrap(), Some(after));
        }
    }

    #[tokio::test]
    async fn vote_and_log_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        {
            let mut log = open(&dir);
            log.save_vote(&Vote::new_committed(3, 2)).await.unwrap();
            log.blocking_append((0..=9).map(|index| blank_ent(1, 1, index))).await.unwrap();
            log.purge(log_id(1, 1, 2)).await.unwrap();
            log.truncate(log_id(1, 1, 8)).await.unwrap();
            log.save_committed(Some(log_id(1, 1, 6))).await.unwrap();
        }
        let mut log = open(&dir);
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(3, 2)));
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 1, 6)));
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(log_id(1, 1, 2)));
        assert_eq!(state.last_log_id, Some(log_id(1, 1, 7)));
        let indexes: Vec<u64> =
            log.try_get_log_entries(..).await.unwrap().iter().map(|entry| entry.log_id.index).collect();
        assert_eq!(indexes, [3, 4, 5, 6, 7]);
    }

    #[tokio::test]
    async fn replication_messages_are_bounded_and_never_empty() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        let large = |index| Entry {
            log_id: openraft::LogId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Normal(Proposal(vec![7; APPEND_BYTES_MAX / if index == 5 { 1 } else { 3 }])),
        };
        log.blocking_append((0..=5).map(large)).await.unwrap();
        assert_eq!(log.limited_get_log_entries(0, 6).await.unwrap().len(), 2);
        assert_eq!(log.limited_get_log_entries(4, 6).await.unwrap().len(), 1, "the largest goes alone");
        assert_eq!(log.limited_get_log_entries(5, 6).await.unwrap().len(), 1);
        assert_eq!(log.try_get_log_entries(0..=5).await.unwrap().len(), 6);
    }
}
