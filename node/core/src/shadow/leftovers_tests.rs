//! Tests of the conditions under which a node judges its leftovers.

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::state::Change;
use posthouse_storage::spool::CopyOwner;

use super::fixtures::{cluster, wait_until};
use super::leftovers;

#[tokio::test]
async fn no_round_runs_without_a_quorum() {
    let (_, [node]) = cluster().await;
    let has_judged = || node.shared.leftovers().asked_under.is_some();

    tokio::time::pause();
    node.spawn(leftovers::run);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(!has_judged(), "the state may lack the member that delivers a leftover");

    tokio::time::resume();
    node.shared.deps.raft.confirm_state();
    wait_until("a round has run", async || has_judged()).await;
}

#[tokio::test]
async fn brought_records_are_unclaimed_from_the_start() {
    let (_, [mut node, other]) = cluster().await;
    node.copy_new_message(&other, CopyOwner::FOREIGN).await;

    node.start_again().await;
    assert_eq!(node.shared.leftovers().unclaimed, 1, "this disk may have the last record, and fail before a round");
}

#[tokio::test]
async fn a_round_on_a_disk_that_fails_settles_nothing() {
    let (_, [mut node, other]) = cluster().await;
    node.copy_new_message(&other, CopyOwner::FOREIGN).await;
    node.start_again().await;

    // The other node answers the first question of the round after its next write.
    let hold = other.spool.hold_writes().await;
    let fail_during_round = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        node.fail_disk().await;
        drop(hold);
    };
    node.shared.deps.raft.confirm_state();
    tokio::join!(leftovers::run(Arc::clone(&node.shared)), fail_during_round);
    assert_eq!(node.shared.leftovers().unclaimed, 1, "this disk may have the last record of the message");
}

#[tokio::test]
async fn only_brought_records_wait_after_a_replacement() {
    let (_, [node, replaced]) = cluster().await;
    // Its messages are in no queue of this cluster.
    let (_, [source]) = cluster().await;
    let former_member = 7;
    let of_member = node.copy_new_message(&source, CopyOwner { node_id: former_member, epoch: 1 }).await;
    let brought = node.copy_new_message(&source, CopyOwner { node_id: former_member, epoch: u64::MAX }).await;
    // Ids count milliseconds.
    tokio::time::sleep(Duration::from_millis(2)).await;
    replaced.spool.copies().note_replacing("another spool").await.unwrap();

    node.spawn(leftovers::run);
    let has_judged = async || {
        // A confirmation lasts three seconds.
        node.shared.deps.raft.confirm_state();
        node.shared.leftovers().asked_under.is_some()
    };
    wait_until("a round has run", has_judged).await;
    assert!(node.has_queued(of_member).await, "its end would have left a tombstone");
    let parked = node.spool.quarantine().entries().await.unwrap();
    assert_eq!(parked.iter().map(|entry| entry.id).collect::<Vec<_>>(), [brought], "it may have ended long ago");
}

#[tokio::test]
async fn a_removed_node_has_no_confirmed_state() {
    let (mut log, [_, node]) = cluster().await;
    node.shared.deps.raft.confirm_state();
    assert!(node.shared.is_confirmed());

    log.change(Change::RemoveMember { name: "n2".to_owned() });
    log.publish([&node]);
    assert!(!node.shared.is_confirmed(), "it would adopt copies of messages that the members deliver");
}

#[tokio::test]
async fn damage_is_mended_from_a_node_with_an_old_state() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary]);
    let id = shadow.copy_new_message(&primary, owner).await;
    let is_whole = async || primary.spool.copies().examine(vec![id], true).await[0].is_whole;
    primary.spool.damage(id);
    assert!(!is_whole().await);

    primary.shared.deps.raft.confirm_state();
    primary.spawn(leftovers::run);
    wait_until("the message is mended", is_whole).await;
}
