//! Tests with complete members that leave, are replaced, move, or go on alone.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::time::Duration;

use posthouse_policy::state::{AuditRecord, Change, Command, MemberRole, Outcome};
use posthouse_proto::v1::{self as pb, peer_client::PeerClient};

use crate::member_calls::is_refused_by_other_lineage;
use crate::raft::Dial;
use crate::raft::cluster_tests::{
    applied, assert_equal_digests, dirs, first, join, leader_position, restart, three, wait_for_revision,
    wait_for_voters,
};
use crate::raft::fixtures::PlainDialer;
use crate::raft::fixtures::{CLUSTER, TestNode, add_member, bind, command, put_domain, wait_until};
use crate::raft::handle::LogLimits;
use crate::raft::network::client::REMOVED_METADATA;
use crate::raft::{salvage, write_rebuilt};

fn remove(name: &str) -> Command {
    command(Change::RemoveMember { name: name.to_owned() })
}

fn replace(name: &str, address: &str, lost: &str) -> Command {
    let mut joins = add_member(name, address);
    if let Change::AddMember { replaces, .. } = &mut joins.change {
        *replaces = Some(lost.to_owned());
    }
    joins
}

#[test]
fn a_removed_leader_leaves_the_group_and_learns_it() {
    let dirs = dirs();
    let mut nodes = three(&dirs);
    let leader = nodes.remove(leader_position(&nodes));
    applied(&leader, remove(&leader.name));
    wait_for_voters(&nodes);
    let last = applied(&nodes[0], put_domain("after.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
    wait_until("the removed member knows it", || leader.handle.status().is_removed);
    assert!(nodes.iter().all(|node| !node.handle.status().is_removed));
    // It also knows it after a restart, before it reaches the others.
    let (id, name) = (leader.id, leader.name.clone());
    let address = leader.stop();
    assert!(restart(id, &name, address, &dirs).handle.status().is_removed);
}

#[test]
fn a_dead_member_is_replaced_in_one_change() {
    let (dirs, fresh) = (dirs(), tempfile::tempdir().unwrap());
    let mut nodes = three(&dirs);
    let dead = nodes.remove((leader_position(&nodes) + 1) % 3);
    let (name, lost) = (dead.name.clone(), dead.id);
    dead.kill();
    let listener = bind(None);
    let address = listener.local_addr().unwrap().to_string();
    let joined = applied(&nodes[0], replace(&name, &address, &name));
    let Outcome::Applied { assigned: Some(id), .. } = joined.outcome else { panic!("no id was given out") };
    // The lost voter keeps its place until the new one can take it.
    assert!(nodes[0].handle.status().voters.contains(&lost));
    nodes.push(TestNode::start(id, &name, listener, fresh.path(), LogLimits::default()));
    wait_for_voters(&nodes);
    let last = applied(&nodes[2], put_domain("after.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
}

#[test]
fn a_dead_learner_gets_no_vote() {
    let dirs = dirs();
    let n1 = first(dirs[0].path(), LogLimits::default());
    let n2 = join(&n1, "n2", dirs[1].path(), LogLimits::default());
    let set_role = |role| command(Change::SetMember { name: "n2".to_owned(), role: Some(role), labels: Vec::new() });
    let last = applied(&n1, set_role(MemberRole::Learner)).revision;
    wait_for_revision(std::slice::from_ref(&n2), last);
    wait_until("n2 is a learner", || n1.handle.status().learners == [2]);
    n2.kill();
    std::thread::sleep(n1.handle.silence() + super::TICK);
    applied(&n1, set_role(MemberRole::Voter));
    std::thread::sleep(super::TICK * 3);
    assert_eq!(n1.handle.status().voters, [1]);
    applied(&n1, put_domain("after.example"));
}

#[test]
fn two_members_that_moved_together_find_the_leader() {
    let dirs = dirs();
    let mut nodes = three(&dirs);
    let last = applied(&nodes[0], put_domain("before.example")).revision;
    wait_for_revision(&nodes, last);
    let moved = [nodes.remove(2), nodes.remove(1)].map(|node| {
        let (id, name) = (node.id, node.name.clone());
        node.stop();
        (id, name)
    });
    let anywhere = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    nodes.extend(moved.map(|(id, name)| restart(id, &name, anywhere, &dirs)));
    let last = applied(&nodes[0], put_domain("after.example")).revision;
    wait_for_revision(&nodes, last);
    assert_equal_digests(&nodes);
}

/// Rebuilds the data of n1, which has the revision `last`. Returns the index at which the new log begins.
fn recover_n1(dir: &Path, rebuilt: &Path, last: u64) -> u64 {
    recover(1, dir, rebuilt, last)
}

fn recover(id: u64, dir: &Path, rebuilt: &Path, last: u64) -> u64 {
    let salvaged = salvage(dir, &dir.join("raft.confirmed"), CLUSTER, id).unwrap();
    assert!(salvaged.last.index >= last);
    let position = salvaged.last.after_rebuild();
    let record = AuditRecord {
        accepted_risk: false,
        revision: position.index,
        at_ms: 0,
        who: String::new(),
        from: String::new(),
        what: "recovered".to_owned(),
        reason: String::new(),
    };
    let own = salvaged.state.members[&id].value.clone();
    let state = salvaged.state.with_new_lineage(id * 5_000).rebuilt_with(own, record);
    write_rebuilt(rebuilt, &rebuilt.join("raft.confirmed"), id, &state, position).unwrap();
    position.index
}

#[test]
fn a_survivor_goes_on_alone_and_the_others_are_shut_out() {
    let (dirs, rebuilt, fresh) = (dirs(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut nodes = three(&dirs);
    let last = applied(&nodes[0], put_domain("before.example")).revision;
    wait_for_revision(&nodes, last);
    let others: Vec<_> = nodes.split_off(1).into_iter().map(|node| (node.id, node.name.clone(), node.kill())).collect();
    let address = nodes.pop().unwrap().stop();

    let first_index = recover_n1(dirs[0].path(), rebuilt.path(), last);
    let survivor = TestNode::start(1, "n1", bind(Some(address)), rebuilt.path(), LogLimits::default());
    let next = applied(&survivor, put_domain("alone.example")).revision;
    assert!(next > first_index, "revisions only grow");
    // The old majority returns and would be a cluster of its own.
    let old: Vec<TestNode> = others.into_iter().map(|(id, name, address)| restart(id, &name, address, &dirs)).collect();
    wait_until("both know that they are out", || old.iter().all(|node| node.handle.status().is_removed));
    // A new member gets the state as a snapshot, because the log is empty before it.
    let joined = join(&survivor, "n2", fresh.path(), LogLimits::default());
    let both = [survivor, joined];
    wait_for_voters(&both);
    wait_for_revision(&both, next);
    assert_equal_digests(&both);
    assert!(both[1].handle.view().borrow().state.domains.contains_key("before.example"));
}

#[test]
fn two_rebuilds_of_one_state_are_strangers() {
    let (dirs, rebuilt) = (dirs(), dirs());
    let nodes = three(&dirs);
    let last = applied(&nodes[0], put_domain("before.example")).revision;
    wait_for_revision(&nodes, last);
    let addresses: Vec<_> = nodes.into_iter().map(TestNode::stop).collect();
    let [one, other] = [1, 2].map(|id| {
        let place = usize::try_from(id).unwrap() - 1;
        recover(id, dirs[place].path(), rebuilt[place].path(), last);
        restart(id, &format!("n{id}"), addresses[place], &rebuilt)
    });
    // The first cluster calls a new member at the address of the second.
    applied(&one, add_member("n2", &other.address.to_string()));
    let address = other.address.to_string();
    let refusal = one.run(|handle| async move {
        let channel = handle.calls().channel(PlainDialer::new("n1").channel(&address, ""), None);
        let request = pb::MemberStatusRequest { from: 1, generation: Some(1), ..Default::default() };
        PeerClient::new(channel).member_status(request).await.unwrap_err()
    });
    assert!(is_refused_by_other_lineage(&refusal), "{refusal:?}");
    assert!(!refusal.metadata().contains_key(REMOVED_METADATA));
    applied(&other, put_domain("own.example"));
    assert_eq!(other.handle.current_view().state.members.len(), 1);
}

#[test]
fn members_that_the_survivor_never_knew_are_shut_out() {
    let (dirs, [rebuilt, fourth, fifth]) = (dirs(), dirs());
    let mut old = three(&dirs);
    let last = applied(&old[0], put_domain("before.example")).revision;
    wait_for_revision(&old, last);
    let address = old.remove(0).stop();
    // Both other voters are replaced, so the survivor cannot know whichever of them leads.
    for (name, dir) in [("n4", &fourth), ("n5", &fifth)] {
        let joined = join(&old[0], name, dir.path(), LogLimits::default());
        wait_until("it votes", || joined.handle.status().voters.contains(&joined.id));
        let known = old.remove(0);
        applied(&joined, remove(&known.name));
        wait_until("the known member has left", || !joined.handle.status().voters.contains(&known.id));
        wait_until("it has learned that", || known.handle.status().is_removed);
        old.push(joined);
    }
    applied(&old[0], put_domain("lost.example"));

    recover_n1(dirs[0].path(), rebuilt.path(), last);
    let survivor = TestNode::start(1, "n1", bind(Some(address)), rebuilt.path(), LogLimits::default());
    wait_until("both know that they are out", || old.iter().all(|node| node.handle.status().is_removed));
    applied(&survivor, put_domain("alone.example"));
    assert!(survivor.handle.status().is_leader());
    assert!(!survivor.handle.view().borrow().state.domains.contains_key("lost.example"));
}

#[test]
fn a_cluster_of_one_can_remove_nobody_else() {
    let dir = tempfile::tempdir().unwrap();
    let n1 = first(dir.path(), LogLimits::default());
    let committed = n1.run(|handle| async move { handle.propose(remove("n1")).await }).unwrap();
    assert!(matches!(committed.outcome, Outcome::Refused(_)), "{committed:?}");
    std::thread::sleep(Duration::from_millis(500));
    assert!(n1.handle.status().is_leader());
}
