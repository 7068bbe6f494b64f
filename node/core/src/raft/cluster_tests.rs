//! Tests with complete members that communicate over loopback: joining, forwarding, leader loss, restarts, and catching
//! up.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::time::{Duration, Instant};

use openraft::{CommittedLeaderId, EntryPayload};
use posthouse_policy::state::{Command, Outcome};
use posthouse_proto::v1::peer_client::PeerClient;
use posthouse_proto::v1::{self as pb, snapshot_part::Part};
use tempfile::TempDir;
use tonic::Code;

use super::fixtures::{
    CLUSTER, PlainDialer, TestNode, add_member, bind, block_on, create_token, fill_disk, init_cluster, put_domain,
    wait_until,
};
use super::handle::LogLimits;
use super::types::{Entry, LogId};
use super::{Committed, Dial, ProposeError, codec};

const SMALL: LogLimits = LogLimits { snapshot_every: 20, entries_kept: 5 };

/// Longer than the product's deadline, because a busy test machine may delay an election.
const DEADLINE: Duration = Duration::from_secs(20);

fn propose(node: &TestNode, command: Command) -> Result<Committed, ProposeError> {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    node.run(|handle| async move { handle.propose_encoded(command.encode(), deadline).await })
}

pub(super) fn applied(node: &TestNode, command: Command) -> Committed {
    let committed = propose(node, command).unwrap();
    assert!(matches!(committed.outcome, Outcome::Applied { changed: true, .. }), "{committed:?}");
    committed
}

/// Starts the first voter of a new cluster.
pub(super) fn first(dir: &Path, limits: LogLimits) -> TestNode {
    let node = TestNode::start(1, "n1", bind(None), dir, limits);
    let address = node.address.to_string();
    let own = address.clone();
    node.run(|handle| async move { handle.bootstrap("n1", &own).await }).unwrap();
    applied(&node, init_cluster("n1", &address));
    applied(&node, create_token());
    node
}

/// Starts a member that joins through `through`.
pub(super) fn join(through: &TestNode, name: &str, dir: &Path, limits: LogLimits) -> TestNode {
    let listener = bind(None);
    let address = listener.local_addr().unwrap().to_string();
    let committed = applied(through, add_member(name, &address));
    let Outcome::Applied { assigned: Some(id), .. } = committed.outcome else { panic!("no id was given out") };
    TestNode::start(id, name, listener, dir, limits)
}

pub(super) fn wait_for_voters(nodes: &[TestNode]) {
    let ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
    wait_until("all are voters everywhere", || {
        nodes.iter().all(|node| {
            let status = node.handle.status();
            // A joint group needs a quorum of its earlier voters, too, so it may not survive the loss of a member.
            status.voters == ids && !status.is_joint && status.learners.is_empty() && status.leader.is_some()
        })
    });
}

pub(super) fn wait_for_revision(nodes: &[TestNode], revision: u64) {
    for node in nodes {
        let reached = block_on(node.handle.await_published(revision, Duration::from_secs(20)));
        assert!(reached >= revision, "{} is at {reached}, not {revision}", node.name);
    }
}

pub(super) fn assert_equal_digests(nodes: &[TestNode]) {
    wait_until("all digests are equal", || {
        nodes.iter().all(|node| node.digest() == nodes[0].digest() && node.revision() == nodes[0].revision())
    });
}

pub(super) fn leader_position(nodes: &[TestNode]) -> usize {
    wait_until("there is a leader", || nodes.iter().any(|node| node.handle.status().is_leader()));
    nodes.iter().position(|node| node.handle.status().is_leader()).unwrap()
}

pub(super) fn three(dirs: &[TempDir; 3]) -> Vec<TestNode> {
    let n1 = first(dirs[0].path(), LogLimits::default());
    let n2 = join(&n1, "n2", dirs[1].path(), LogLimits::default());
    let n3 = join(&n2, "n3", dirs[2].path(), LogLimits::default());
    let nodes = vec![n1, n2, n3];
    wait_for_voters(&nodes);
    nodes
}

pub(super) fn dirs() -> [TempDir; 3] {
    [(); 3].map(|()| tempfile::tempdir().unwrap())
}

pub(super) fn restart(id: u64, name: &str, address: std::net::SocketAddr, dirs: &[TempDir; 3]) -> TestNode {
    let dir = dirs[usize::try_from(id).unwrap() - 1].path();
    TestNode::start(id, name, bind(Some(address)), dir, LogLimits::default())
}

#[test]
fn three_members_survive_leader_loss_and_restart() {
    let dirs = dirs();
    let mut nodes = three(&dirs);
    let mut last = 0;
    for (number, node) in nodes.iter().enumerate() {
        last = applied(node, put_domain(&format!("d{number}.example"))).revision;
    }
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);

    let leader = nodes.remove(leader_position(&nodes));
    let (dead_id, dead_name) = (leader.id, leader.name.clone());
    let killed = Instant::now();
    let dead_address = leader.kill();
    last = applied(&nodes[0], put_domain("after.example")).revision;
    println!("failover: first change {} ms after the leader was killed", killed.elapsed().as_millis());
    last = last.max(applied(&nodes[1], put_domain("later.example")).revision);
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);

    nodes.push(restart(dead_id, &dead_name, dead_address, &dirs));
    nodes.sort_by_key(|node| node.id);
    wait_for_voters(&nodes);
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);

    let digest = nodes[0].digest();
    let stopped: Vec<_> = nodes.into_iter().map(|node| (node.id, node.name.clone(), node.stop())).collect();
    let nodes: Vec<TestNode> =
        stopped.into_iter().map(|(id, name, address)| restart(id, &name, address, &dirs)).collect();
    for node in &nodes {
        assert_eq!(node.digest(), digest, "{} came back with another state", node.name);
    }
    last = applied(&nodes[1], put_domain("restarted.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
}

#[test]
fn a_leader_that_stops_lets_another_one_lead() {
    let dirs = dirs();
    let mut nodes = three(&dirs);
    let last = applied(&nodes[0], put_domain("before.example")).revision;
    wait_for_revision(&nodes, last);
    // Each former leader stays alive, so nothing else would end its leadership.
    for name in ["first.example", "second.example"] {
        let leader = nodes.remove(leader_position(&nodes));
        wait_until("another member leads", || {
            leader.run(|handle| async move { handle.hand_over().await });
            nodes.iter().any(|node| node.handle.status().is_leader())
        });
        applied(&leader, put_domain(name));
        nodes.push(leader);
    }
}

#[test]
fn the_log_settles_a_change_whose_answer_was_lost() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let term = n1.handle.status().term;
    let ask = |name: &str, sent: bool, term: u64, patience: Duration| {
        let command = put_domain(name).encode();
        let deadline = tokio::time::Instant::now() + patience;
        n1.run(move |handle| async move {
            let change = handle.inner.pending.register(&command);
            let answer = async {
                if sent {
                    let made = handle.propose_here(command.clone(), Some(term), deadline).await;
                    assert!(matches!(made, Some(Ok(_))), "{made:?}");
                }
                Some(Err(ProposeError::Timeout))
            };
            handle.await_outcome(&change, (term, 1), answer, deadline).await
        })
    };
    let made = ask("made.example", true, term, Duration::from_secs(20));
    assert!(matches!(&made, Some(Ok(Committed { outcome: Outcome::Applied { changed: true, .. }, .. }))), "{made:?}");
    let lost = ask("lost.example", false, term - 1, Duration::from_secs(20));
    assert!(lost.is_none(), "another has led since: {lost:?}");
    let open = ask("open.example", false, term, Duration::from_millis(50));
    assert!(matches!(open, Some(Err(ProposeError::Timeout))), "it may still come: {open:?}");
    let late = put_domain("late.example").encode();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    let late = n1.run(move |handle| async move { handle.propose_here(late, Some(term - 1), deadline).await });
    assert!(late.is_none(), "it was meant for an earlier term: {late:?}");
}

#[test]
fn changes_during_leader_loss_are_made_once() {
    const CHANGES: usize = 100;
    let dirs = dirs();
    let mut nodes = three(&dirs);
    let leader = nodes.remove(leader_position(&nodes));
    let deadline = tokio::time::Instant::now() + DEADLINE;
    let results = std::thread::scope(|scope| {
        let asked = scope.spawn(|| {
            nodes[0].run(|handle| async move {
                let changes = (0..CHANGES).map(|number| put_domain(&format!("d{number}.example")).encode());
                futures_util::future::join_all(changes.map(|change| handle.propose_encoded(change, deadline))).await
            })
        });
        wait_until("the first are made", || !nodes[0].handle.view().borrow().state.domains.is_empty());
        leader.kill();
        asked.join().unwrap()
    });
    for result in results {
        // If the change were applied twice, the second one would be refused, because the domain exists.
        let committed = result.unwrap();
        assert!(matches!(committed.outcome, Outcome::Applied { changed: true, .. }), "{committed:?}");
    }
    assert_equal_digests(&nodes);
    assert_eq!(nodes[0].handle.view().borrow().state.domains.len(), CHANGES);
}

#[test]
fn a_minority_answers_reads_but_no_changes() {
    let dirs = dirs();
    let mut nodes = three(&dirs);
    let last = applied(&nodes[0], put_domain("before.example")).revision;
    wait_for_revision(&nodes, last);
    let leader = nodes.remove(leader_position(&nodes));
    nodes.remove(0).kill();
    leader.kill();
    let survivor = &nodes[0];
    let deadline = tokio::time::Instant::now() + Duration::from_secs(2);
    let lost = put_domain("lost.example").encode();
    let result = survivor.run(|handle| async move { handle.propose_encoded(lost, deadline).await });
    assert!(matches!(result, Err(ProposeError::NoLeader)), "{result:?}");
    assert!(survivor.handle.view().borrow().state.domains.contains_key("before.example"));
    wait_until("the survivor says that it has no quorum", || !survivor.handle.status().has_quorum_recently);
}

#[test]
fn a_new_member_behind_the_log_gets_a_snapshot() {
    let dirs = dirs();
    let n1 = first(dirs[0].path(), SMALL);
    for number in 0..60 {
        applied(&n1, put_domain(&format!("d{number}.example")));
    }
    wait_until("the log was purged", || {
        n1.handle.inner.raft.metrics().borrow().purged.is_some_and(|purged| purged.index > 30)
    });
    let n2 = join(&n1, "n2", dirs[1].path(), SMALL);
    let mut nodes = vec![n1, n2];
    wait_for_voters(&nodes);
    assert!(nodes[1].handle.inner.raft.metrics().borrow().snapshot.is_some(), "it came by the log alone");
    wait_for_revision(&nodes, nodes[0].revision());
    assert_equal_digests(&nodes);

    let digest = nodes[1].digest();
    let n2 = nodes.remove(1);
    let address = n2.stop();
    let n2 = TestNode::start(2, "n2", bind(Some(address)), dirs[1].path(), SMALL);
    assert_eq!(n2.digest(), digest);
    nodes.push(n2);
    let last = applied(&nodes[1], put_domain("last.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
}

/// Index of the last entry in the newest snapshot.
fn snapshot_end(node: &TestNode) -> Option<u64> {
    node.handle.inner.raft.metrics().borrow().snapshot.map(|last| last.index)
}

fn ask_for_snapshot(node: &TestNode) {
    node.run(|handle| async move { handle.inner.raft.trigger().snapshot().await }).unwrap();
}

#[test]
fn a_snapshot_waits_for_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    ask_for_snapshot(&n1);
    wait_until("there is a snapshot", || snapshot_end(&n1).is_some());
    let current = dir.path().join("snapshots/current.snapshot");
    let last = std::fs::read(&current).unwrap();

    let revision = applied(&n1, put_domain("before.example")).revision;
    fill_disk(dir.path());
    ask_for_snapshot(&n1);
    std::thread::sleep(Duration::from_millis(700));
    applied(&n1, put_domain("during.example"));
    assert_eq!(std::fs::read(&current).unwrap(), last, "half a snapshot took the place of a whole one");
    for link in std::fs::read_dir(dir.path().join("snapshots")).unwrap().map(|entry| entry.unwrap().path()) {
        if link.is_symlink() {
            // The waiting snapshot removes its own.
            let _ = std::fs::remove_file(link);
        }
    }
    wait_until("there is a newer snapshot", || snapshot_end(&n1) >= Some(revision));
    assert_eq!(n1.handle.status().failed, None);

    // A member that waits can be stopped.
    applied(&n1, put_domain("after.example"));
    fill_disk(dir.path());
    ask_for_snapshot(&n1);
    let address = n1.stop();
    let n1 = TestNode::start(1, "n1", bind(Some(address)), dir.path(), LogLimits::default());
    wait_until("it leads again", || n1.handle.status().is_leader());
    let domains: Vec<String> = n1.handle.view().borrow().state.domains.keys().cloned().collect();
    assert_eq!(domains, ["after.example", "before.example", "during.example"]);
}

/// Publishes the member's address.
fn announce(node: &TestNode) -> Result<Option<Committed>, ProposeError> {
    let name = node.name.clone();
    let announcement = super::Announcement {
        rpc_address: node.address.to_string(),
        services: Vec::new(),
        version: "2".to_owned(),
        http_address: String::new(),
    };
    node.run(|handle| async move { handle.announce(&name, announcement).await })
}

#[test]
fn a_moved_member_is_found_again() {
    let dirs = dirs();
    let n1 = first(dirs[0].path(), LogLimits::default());
    let n2 = join(&n1, "n2", dirs[1].path(), LogLimits::default());
    let n3 = join(&n1, "n3", dirs[2].path(), LogLimits::default());
    let mut nodes = vec![n1, n2, n3];
    wait_for_voters(&nodes);
    // n3 returns on another port.
    nodes.pop().unwrap().stop();
    let n3 = TestNode::start(3, "n3", bind(None), dirs[2].path(), LogLimits::default());
    wait_until("the announcement is taken", || announce(&n3).is_ok());
    nodes.push(n3);
    let last = applied(&nodes[0], put_domain("moved.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
    assert_eq!(announce(&nodes[2]).unwrap(), None, "nothing left to say");
}

#[test]
fn a_moved_leader_is_found_by_its_successor() {
    let dirs = dirs();
    let mut nodes = three(&dirs);
    // All members must have three voters in their state, because with two no election succeeds without the leader.
    let joined = nodes.iter().map(|node| applied(node, put_domain(&format!("{}.example", node.name))).revision).max();
    wait_for_revision(&nodes, joined.unwrap());
    let leader = nodes.remove(leader_position(&nodes));
    let (id, name) = (leader.id, leader.name.clone());
    leader.stop();
    applied(&nodes[0], put_domain("meanwhile.example"));
    // The new leader still calls it at its old port.
    let moved = restart(id, &name, std::net::SocketAddr::from(([127, 0, 0, 1], 0)), &dirs);
    wait_until("the announcement is taken", || announce(&moved).is_ok());
    nodes.push(moved);
    let last = applied(&nodes[0], put_domain("moved.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
}

#[test]
fn strangers_and_other_clusters_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let command = put_domain("x.example").encode();
    let call = |name: &'static str, cluster: &'static str, command: Vec<u8>| {
        let (address, calls) = (n1.address.to_string(), n1.handle.calls().clone());
        block_on(async move {
            let mut client = PeerClient::new(calls.channel(PlainDialer::new(name).channel(&address, "n1"), None));
            client.propose(pb::ProposeRequest { command, cluster_id: cluster.to_owned(), term: None }).await
        })
    };
    assert_eq!(call("n7", CLUSTER, command.clone()).unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(call("n1", "other", command.clone()).unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(call("n1", CLUSTER, vec![99, 1]).unwrap_err().code(), Code::InvalidArgument);
    assert!(call("n1", CLUSTER, command).is_ok());

    let address = n1.address.to_string();
    block_on(async {
        let mut stranger =
            PeerClient::new(n1.handle.calls().channel(PlainDialer::new("n7").channel(&address, "n1"), None));
        assert_eq!(stranger.data_key(pb::DataKeyRequest {}).await.unwrap_err().code(), Code::PermissionDenied);
        let vote = pb::VoteRequest { from: 1, cluster_id: CLUSTER.to_owned(), ..pb::VoteRequest::default() };
        assert_eq!(stranger.vote(vote).await.unwrap_err().code(), Code::PermissionDenied);
        let mut member = PeerClient::new(PlainDialer::new("n1").channel(&address, "n1"));
        let key = member.data_key(pb::DataKeyRequest {}).await.unwrap().into_inner().data_key;
        assert_eq!(key, vec![7; 32]);
        let status = member.member_status(pb::MemberStatusRequest::default()).await.unwrap().into_inner();
        assert_eq!((status.id, status.name.as_str(), status.raft_state.as_str()), (1, "n1", "leader"));
        assert_eq!((status.version.as_str(), status.ready), ("9.9", true));
        assert_eq!(status.digest, n1.digest());
    });
}

#[test]
fn a_call_to_another_id_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = first(dir.path(), LogLimits::default());
    let address = node.address.to_string();
    let ask = |to| {
        let address = address.clone();
        node.run(|handle| async move {
            let channel = handle.calls().channel(PlainDialer::new("n1").channel(&address, "n1"), to);
            let answer = PeerClient::new(channel).member_status(pb::MemberStatusRequest::default()).await;
            answer.map(|reply| reply.into_inner().id).map_err(|status| status.code())
        })
    };
    assert_eq!([Some(1), None, Some(7)].map(ask), [Ok(1), Ok(1), Err(Code::Unavailable)]);
}

#[test]
fn a_received_damaged_snapshot_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let address = n1.address.to_string();
    let status = n1.handle.status();
    let header = pb::SnapshotHeader {
        from: 2,
        vote: Some(pb::VoteIdent { term: status.term, node: 1, committed: true }),
        last_log: Some(pb::LogIdent { term: status.term, leader: 1, index: 999 }),
        cluster_id: CLUSTER.to_owned(),
        ..pb::SnapshotHeader::default()
    };
    let parts = [Part::Header(header), Part::Chunk(b"PHSN\x01 and then nothing of sense".to_vec())];
    let parts = tokio_stream::iter(parts.map(|part| pb::SnapshotPart { part: Some(part) }));
    let calls = n1.handle.calls().clone();
    let refused = block_on(async move {
        let mut client = PeerClient::new(calls.channel(PlainDialer::new("n2").channel(&address, "n1"), None));
        client.install_snapshot(parts).await.unwrap_err()
    });
    assert_eq!(refused.code(), Code::DataLoss);
    applied(&n1, put_domain("still-alive.example"));
}

#[test]
fn entries_with_a_gap_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let status = n1.handle.status();
    let term = status.term + 1;
    let after_gap = LogId::new(CommittedLeaderId::new(term, 2), status.last_log + 10);
    let request = pb::AppendEntriesRequest {
        from: 2,
        vote: Some(pb::VoteIdent { term, node: 2, committed: true }),
        entries: vec![codec::log_entry(&Entry { log_id: after_gap, payload: EntryPayload::Blank })],
        cluster_id: CLUSTER.to_owned(),
        ..pb::AppendEntriesRequest::default()
    };

    let address = n1.address.to_string();
    let answer = n1.run(|handle| async move {
        let channel = handle.calls().channel(PlainDialer::new("n2").channel(&address, "n1"), None);
        PeerClient::new(channel).append_entries(request).await
    });
    assert_eq!(answer.unwrap_err().code(), Code::InvalidArgument);
    applied(&n1, put_domain("still-alive.example"));
}

#[test]
fn a_second_bootstrap_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let again = n1.run(|handle| async move { handle.bootstrap("n1", "127.0.0.1:1").await });
    assert!(matches!(again, Err(super::RaftError::AlreadyInitialised)), "{again:?}");
}

/// The queue and the streams of fronts end with the published state.
#[test]
fn the_state_stays_published_after_raft_fails() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let mut views = n1.handle.view();
    make_raft_panic(&n1);
    // The state machine is dropped after the database is closed.
    let closed =
        block_on(async { tokio::time::timeout(Duration::from_secs(1), views.wait_for(|_| false)).await.is_ok() });
    assert!(!closed);
    n1.stop();
    assert!(views.has_changed().is_err());
}

#[test]
fn a_panic_of_raft_is_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    make_raft_panic(&n1);
    wait_until("the failure is reported", || n1.handle.status().failed.is_some());
    assert!(!n1.handle.status().has_leader && !n1.handle.is_in_contact(Duration::MAX));
}

fn make_raft_panic(node: &TestNode) {
    node.handle.inner.raft.external_request(|_| panic!("the test stops Raft"));
    wait_until("openraft has dropped its stores", || node.handle.inner.store.strong_count() == 0);
}
