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
