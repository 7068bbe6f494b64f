//! Tests of the comparison between a primary and its shadow.

use posthouse_storage::spool::{CopyOwner, FinishedMessage, Frame};

use super::fixtures::cluster;

#[tokio::test]
async fn a_tombstone_deletes_no_copy_of_a_queued_message() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    let id = primary.accept().await;
    // An earlier owner of the message has told of its end.
    let end = Frame { finished: vec![FinishedMessage::new(id, 0, 0)], notes_ends: true, ..Frame::default() };
    primary.store(CopyOwner { node_id: shadow.id(), epoch: 1 }, end).await;

    primary.complete_shadow().await;
    assert_eq!(shadow.copies_of(owner).await, [id]);
}

#[tokio::test]
async fn a_lost_message_is_fetched_from_the_shadow() {
    let (mut log, [primary, shadow, other]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    // A third spool makes the message, so the primary has no trace of it.
    let id = shadow.copy_new_message(&other, owner).await;

    primary.complete_shadow().await;
    assert!(primary.has_queued(id).await);
    assert_eq!(shadow.copies_of(owner).await, [id]);
}

#[tokio::test]
async fn a_message_of_an_ended_epoch_gets_no_new_copy() {
    let (mut log, [primary, shadow]) = cluster().await;
    let ended = log.set_shadow(&primary, &shadow);
    // It is still in the queue, as on a disk that fails before it has given it up.
    primary.accept().await;
    log.start_takeover(ended, &shadow);
    let present = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    primary.spool.copies().begin_epoch(present.epoch).await.unwrap();
    let newer = primary.accept().await;

    primary.complete_shadow().await;
    assert_eq!(shadow.copies_of(present).await, [newer], "two successors would deliver the older message");
}
