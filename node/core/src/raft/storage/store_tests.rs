//! Runs openraft's own storage tests, and checks what must survive a restart.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite, blank_ent, log_id, membership_ent};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder};
use posthouse_policy::state::{Command, Outcome, StateView};
use posthouse_storage::disk::runs::RunsFile;
use tempfile::TempDir;
use tokio::sync::watch;

use super::log_store::{LogStore, repair_gap};
use super::state_machine::StateMachine;
use super::store::MUST_CATCH_UP;
use crate::raft::fixtures::{
    add_member, create_token, delete_domain, init_cluster, link_snapshots, open_store, put_domain,
};
use crate::raft::pending_proposals::ProposalState;
use crate::raft::types::{Entry, Proposal, Snapshot, StorageError, TypeConfig};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError> {
        let dir = tempfile::tempdir().unwrap();
        let (log, machine) = open_both(dir.path());
        Ok((dir, log, machine))
    }
}

#[test]
fn the_openraft_storage_suite_passes() {
    Suite::test_all(Builder).unwrap();
}

fn open(dir: &Path) -> (StateMachine, watch::Receiver<Arc<StateView>>) {
    let store = open_store(dir);
    StateMachine::open(store, &dir.join("snapshots")).unwrap()
}

fn open_both(dir: &Path) -> (LogStore, StateMachine) {
    let store = open_store(dir);
    let (machine, _) = StateMachine::open(Arc::clone(&store), &dir.join("snapshots")).unwrap();
    (LogStore::new(store), machine)
}

fn entry(index: u64, command: &Command) -> Entry {
    Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Normal(Proposal(command.encode())) }
}

fn first_entries() -> Vec<Entry> {
    vec![
        membership_ent(0, 1, 0, vec![BTreeSet::from([1])]),
        blank_ent(1, 1, 1),
        entry(2, &init_cluster("n1", "127.0.0.1:1")),
        entry(3, &create_token()),
        entry(4, &add_member("n2", "127.0.0.1:2")),
        entry(5, &put_domain("one.example")),
        entry(6, &put_domain("two.example")),
        entry(7, &delete_domain("one.example")),
    ]
}

#[tokio::test]
async fn the_state_is_the_same_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (digest, applied) = {
        let (mut machine, view) = open(dir.path());
        let answers = machine.apply(first_entries()).await.unwrap();
        assert_eq!(answers.len(), 8);
        let refused: Vec<_> = answers.iter().filter(|answer| matches!(answer.0, Some(Outcome::Refused(_)))).collect();
        assert!(refused.is_empty(), "{refused:?}");
        let view = view.borrow();
        assert_eq!(view.revision, 7);
        assert_eq!(view.state.domains.keys().collect::<Vec<_>>(), ["two.example"]);
        (view.state.digest, machine.applied_state().await.unwrap())
    };
    let (mut machine, view) = open(dir.path());
    assert_eq!(machine.applied_state().await.unwrap(), applied);
    let view = view.borrow();
    assert_eq!((view.revision, view.state.digest), (7, digest));
    assert_eq!(view.state.domains.keys().collect::<Vec<_>>(), ["two.example"]);
}

#[tokio::test]
async fn a_change_of_the_state_is_synced() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(dir.path());
    let runs = store.begin_run().unwrap();
    let (mut machine, _) = StateMachine::open(Arc::clone(&store), &dir.path().join("snapshots")).unwrap();

    machine.apply(first_entries()).await.unwrap();
    let synced = runs.mark().unwrap().position;
    assert_eq!(synced, store.db().latest_sequence_number(), "a power cut would bring a withdrawn right back");
}

#[test]
fn a_store_that_has_gone_back_must_catch_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(dir.path());
    store.begin_run().unwrap();
    assert!(!store.has_flag(MUST_CATCH_UP).unwrap());
    drop(store);

    RunsFile::note_gone_back(&dir.path().join("db"), None, 0).unwrap();
    let store = open_store(dir.path());
    store.begin_run().unwrap();
    assert!(store.has_flag(MUST_CATCH_UP).unwrap());
}

#[tokio::test]
async fn a_refused_change_only_advances_the_index() {
    let dir = tempfile::tempdir().unwrap();
    let (mut machine, view) = open(dir.path());
    machine.apply(first_entries()).await.unwrap();
    let before = view.borrow().state.digest;
    let answers = machine.apply([entry(8, &put_domain("two.example"))]).await.unwrap();
    assert!(matches!(answers[0].0, Some(Outcome::Refused(_))));
    assert_eq!((view.borrow().state.digest, view.borrow().revision), (before, 8));
}

#[tokio::test]
async fn an_unknown_command_stops_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let (mut machine, view) = open(dir.path());
    machine.apply(first_entries()).await.unwrap();
    let mut newer = entry(9, &put_domain("three.example"));
    newer.payload = EntryPayload::Normal(Proposal(vec![99, b'{', b'}']));
    let error = machine.apply([entry(8, &put_domain("three.example")), newer]).await.unwrap_err();
    assert!(error.to_string().contains("command version 99"), "{error}");
    assert_eq!(view.borrow().revision, 7);
}

async fn snapshot_of(machine: &mut StateMachine) -> Snapshot {
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test]
async fn an_installed_snapshot_replaces_the_state() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, leader_view) = open(from.path());
    leader.apply(first_entries()).await.unwrap();
    let snapshot = snapshot_of(&mut leader).await;
    {
        let (mut follower, view) = open(to.path());
        // Objects that are not in the snapshot must disappear.
        follower
            .apply([
                membership_ent(0, 1, 0, vec![BTreeSet::from([1])]),
                entry(1, &init_cluster("n1", "127.0.0.1:9")),
                entry(2, &put_domain("stale.example")),
            ])
            .await
            .unwrap();
        assert!(view.borrow().state.domains.contains_key("stale.example"));
        follower.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
        assert_eq!(view.borrow().revision, 7);
    }
    let (mut follower, view) = open(to.path());
    assert_eq!(view.borrow().state.digest, leader_view.borrow().state.digest);
    assert!(!view.borrow().state.domains.contains_key("stale.example"));
    assert_eq!(follower.applied_state().await.unwrap(), leader.applied_state().await.unwrap());
    let kept = follower.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta, snapshot.meta);
    assert_eq!(kept.snapshot.read().unwrap().state.digest, leader_view.borrow().state.digest);
}

#[tokio::test]
async fn proposals_are_settled_when_applied() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, _) = open(from.path());
    let (one, never) = (put_domain("one.example").encode(), put_domain("never.example").encode());
    let (made, open_still) = (leader.pending().register(&one), leader.pending().register(&never));
    leader.apply(first_entries()).await.unwrap();
    assert!(matches!(made.state(), ProposalState::Applied(committed) if committed.revision == 5), "{made:?}");
    assert_eq!(open_still.state(), ProposalState::Pending);

    let (mut follower, _) = open(to.path());
    let hidden = follower.pending().register(&one);
    let snapshot = snapshot_of(&mut leader).await;
    follower.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert_eq!(hidden.state(), ProposalState::Unknown);
}

#[tokio::test]
async fn a_crash_before_a_snapshot_install_keeps_the_log() {
    let dir = tempfile::tempdir().unwrap();
    {
        let (mut log, mut follower) = open_both(dir.path());
        log.blocking_append(first_entries().into_iter().take(5)).await.unwrap();
        follower.apply(first_entries().into_iter().take(3)).await.unwrap();
        follower.begin_receiving_snapshot().await.unwrap();
        // openraft purges before the state machine starts to install.
        log.purge(log_id(1, 1, 7)).await.unwrap();
    }
    let (mut log, mut follower) = open_both(dir.path());
    let (applied, _) = follower.applied_state().await.unwrap();
    assert_eq!(applied, Some(log_id(1, 1, 2)));
    let kept = log.get_log_state().await.unwrap();
    assert!(kept.last_purged_log_id <= applied, "the log begins after the end of the state: {kept:?}");
    assert_eq!(kept.last_log_id, Some(log_id(1, 1, 4)));
    assert_eq!(log.try_get_log_entries(3..5).await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_gap_in_the_log_is_cut_and_remembered() {
    let dir = tempfile::tempdir().unwrap();
    {
        let (mut log, mut follower) = open_both(dir.path());
        log.blocking_append(first_entries().into_iter().take(5)).await.unwrap();
        follower.apply(first_entries().into_iter().take(3)).await.unwrap();
        follower.begin_receiving_snapshot().await.unwrap();
        log.purge(log_id(1, 1, 7)).await.unwrap();
        // The entries behind the snapshot arrive before it is installed.
        log.blocking_append([entry(8, &put_domain("three.example")), entry(9, &put_domain("four.example"))])
            .await
            .unwrap();
        log.save_committed(Some(log_id(1, 1, 9))).await.unwrap();
    }
    for _ in 0..2 {
        let store = open_store(dir.path());
        assert!(repair_gap(&store).unwrap(), "it must catch up, also after another start");
        let mut log = LogStore::new(store);
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 1, 4)));
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 1, 2)));
    }
    let store = open_store(dir.path());
    store.set_flag(MUST_CATCH_UP, false).unwrap();
    assert!(!repair_gap(&store).unwrap());
}

#[tokio::test]
async fn an_installed_snapshot_purges_the_log() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, _) = open(from.path());
    leader.apply(first_entries()).await.unwrap();
    let snapshot = snapshot_of(&mut leader).await;
    let last = snapshot.meta.last_log_id;
    {
        let (mut log, mut follower) = open_both(to.path());
        log.blocking_append(first_entries().into_iter().take(5)).await.unwrap();
        follower.begin_receiving_snapshot().await.unwrap();
        log.purge(last.unwrap()).await.unwrap();
        follower.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    }
    let (mut log, mut follower) = open_both(to.path());
    assert_eq!(follower.applied_state().await.unwrap().0, last);
    let kept = log.get_log_state().await.unwrap();
    assert_eq!((kept.last_purged_log_id, kept.last_log_id), (last, last));
    assert!(log.try_get_log_entries(..).await.unwrap().is_empty());

    follower.begin_receiving_snapshot().await.unwrap();
    let next = [entry(8, &put_domain("three.example")), entry(9, &put_domain("four.example"))];
    log.blocking_append(next.clone()).await.unwrap();
    follower.apply(next).await.unwrap();
    log.purge(log_id(1, 1, 8)).await.unwrap();
    let kept = log.get_log_state().await.unwrap();
    assert_eq!((kept.last_purged_log_id, kept.last_log_id), (Some(log_id(1, 1, 8)), Some(log_id(1, 1, 9))));
}

#[tokio::test]
async fn a_snapshot_newer_than_the_state_is_deleted() {
    // As after a crash in the middle of an installation that wrote the file first.
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, _) = open(from.path());
    leader.apply(first_entries()).await.unwrap();
    snapshot_of(&mut leader).await;
    std::fs::create_dir_all(to.path().join("snapshots")).unwrap();
    let file = "snapshots/current.snapshot";
    std::fs::copy(from.path().join(file), to.path().join(file)).unwrap();
    let (mut follower, view) = open(to.path());
    assert!(follower.get_current_snapshot().await.unwrap().is_none());
    assert_eq!(view.borrow().revision, 0);
}

#[tokio::test]
async fn a_damaged_snapshot_is_not_installed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut machine, view) = open(dir.path());
    machine.apply(first_entries()).await.unwrap();
    let snapshot = snapshot_of(&mut machine).await;
    snapshot.snapshot.put(60, b"XXXX").unwrap();
    let before = view.borrow().state.digest;
    assert!(machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.is_err());
    assert_eq!(view.borrow().state.digest, before);
}

#[tokio::test]
async fn an_installed_snapshot_applies_without_its_file() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut leader, leader_view) = open(from.path());
    leader.apply(first_entries()).await.unwrap();
    let snapshot = snapshot_of(&mut leader).await;
    {
        let (mut follower, _) = open(to.path());
        link_snapshots(to.path(), "/nowhere/snapshot");
        let error = follower.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap_err();
        assert!(error.to_string().contains("No such file or directory"), "{error}");
        assert!(follower.get_current_snapshot().await.unwrap().is_none());
    }
    let (mut follower, view) = open(to.path());
    assert_eq!(view.borrow().state.digest, leader_view.borrow().state.digest);
    assert!(follower.get_current_snapshot().await.unwrap().is_none());
    assert_eq!(snapshot_of(&mut follower).await.meta, snapshot.meta, "it makes the same one of its own");
}
