//! Tests of what a node concludes from the answers of other members.
#![allow(clippy::unwrap_used)]

use posthouse_storage::spool::{CopyOwner, Disposal, RecordKey, UnknownCopy};

use super::fixtures::{cluster, wait_until};

#[tokio::test]
async fn the_owner_of_a_quarantined_message_is_found() {
    let (_, [owner, node]) = cluster().await;
    let unlisted = CopyOwner { node_id: owner.id(), epoch: 1 };
    let id = node.copy_new_message(&owner, unlisted).await;
    let parked = Disposal::Park(RecordKey::Copy(unlisted), UnknownCopy::OlderThanTracking);
    node.spool.copies().dispose((1, None), "n1", vec![(id, parked)]).await.unwrap();

    // On a busy machine an answer may come too late.
    wait_until("the owner is found", async || node.shadows().queued_elsewhere(&[id]).await.contains(&id)).await;
}

#[tokio::test]
async fn a_damaged_copy_is_not_answered_as_whole() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&shadow]);
    let damaged = shadow.copy_new_message(&primary, owner).await;
    let whole = shadow.copy_new_message(&primary, owner).await;
    shadow.spool.damage(damaged);

    let view = shadow.shared.deps.raft.current_view();
    let found = shadow.shared.examine(&view.state, vec![damaged, whole], true).await;
    assert!(!found[0].standing.is_whole);
    assert!(found[1].standing.is_whole);
}
