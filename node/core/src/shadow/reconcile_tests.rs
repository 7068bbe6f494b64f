//! Tests of the comparison between a primary and its shadow.

use posthouse_storage::spool::{CopyOwner, FinishedMessage, Frame};

use super::fixtures::{cluster, wait_until};
use super::sender;

#[tokio::test]
async fn a_tombstone_deletes_no_copy_of_a_queued_message() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    let id = primary.accept().await;
    // An earlier owner of the message has told of its end.
    let end = Frame { finished: vec![FinishedMessage::new(id, 0, 0)], notes_ends: true, ..Frame::default() };
    primary.store(CopyOwner { node_id: shadow.id(), epoch: 1 }, end).await;

    primary.shared.deps.lease.set(u64::MAX);
    primary.spawn(sender::run);
    wait_until("the shadow is complete", async || primary.shared.status().is_complete).await;
    assert_eq!(shadow.copies_of(owner).await, [id]);
}
