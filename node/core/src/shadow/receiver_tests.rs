//! Tests of what a node stores for other nodes, and gives to them.
#![allow(clippy::unwrap_used)]

use posthouse_proto::v1 as pb;
use posthouse_storage::spool::{CopyOwner, FinishedMessage, Frame};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::fixtures::{TestNode, cluster};
use super::wire;

#[tokio::test]
async fn a_takeover_ends_the_storing_of_copies() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    let id = primary.accept().await;
    let late = wire::frame(owner.node_id, owner.epoch, primary.frame_with(id).await);
    let (frames, mut replies) = connect(&primary, &shadow, owner).await;

    log.start_takeover(owner, &shadow);
    log.publish([&shadow]);
    // The shadow may have closed the connection already.
    let _ = frames.send(late).await;
    let reply = replies.message().await;
    assert!(!matches!(reply, Ok(Some(_))), "the lost node would send a 250: {reply:?}");
    assert_eq!(shadow.copies_of(owner).await, []);
}

#[tokio::test]
async fn a_full_shadow_stores_no_end_without_its_report() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    let failed = shadow.copy_new_message(&primary, owner).await;
    let report = primary.accept().await;
    let end = FinishedMessage { replacements: vec![report], ..FinishedMessage::new(failed, 0, 0) };
    let frame = Frame { finished: vec![end], ..primary.frame_with(report).await };

    shadow.spool.take_all_room();
    let (frames, mut replies) = connect(&primary, &shadow, owner).await;
    frames.send(wire::frame(owner.node_id, owner.epoch, frame)).await.unwrap();
    let reply = replies.message().await.unwrap().unwrap();
    assert!(reply.no_room);

    shadow.spool.copies().await_writes().await.unwrap();
    assert_eq!(shadow.copies_of(owner).await, [failed], "a successor makes the report again from this copy");
}

#[tokio::test]
async fn a_holder_lists_copies_once_it_knows_the_takeover() {
    let (mut log, [primary, successor, holder]) = cluster().await;
    log.set_shadow(&primary, &successor);
    let owner = log.set_shadow(&primary, &holder);
    log.publish([&holder]);
    log.start_takeover(owner, &successor);
    log.publish([&successor]);
    holder.copy_new_message(&primary, owner).await;
    let request = pb::ListCopiesRequest { primary: owner.node_id, epoch: owner.epoch, after: 0 };
    let mut peer = successor.peer(&holder);

    let early = peer.client.list_copies(request).await.unwrap().into_inner();
    assert!(!early.is_ready, "the holder still stores copies that this list would lack");

    log.publish([&holder]);
    let listed = peer.client.list_copies(request).await.unwrap().into_inner();
    assert!(listed.is_ready);
    assert_eq!(listed.entries.len(), 1);
}

#[tokio::test]
async fn a_damaged_copy_holds_up_no_other_copy() {
    let (mut log, [primary, shadow]) = cluster().await;
    let owner = log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    let damaged = shadow.copy_new_message(&primary, owner).await;
    let whole = shadow.copy_new_message(&primary, owner).await;
    shadow.spool.damage(damaged);

    let entries = [damaged, whole].map(|id| pb::CopyEntry { id: id.0, epoch: owner.epoch, ..Default::default() });
    let request = pb::FetchCopiesRequest { primary: owner.node_id, entries: entries.to_vec() };
    let mut peer = primary.peer(&shadow);
    let mut parts = peer.client.fetch_copies(request).await.unwrap().into_inner();
    let first = parts.message().await.unwrap();
    assert_eq!(first.and_then(|part| part.id), Some(whole.0));
}

/// Opens a connection for copies, and reads the shadow's first reply.
async fn connect(
    primary: &TestNode,
    shadow: &TestNode,
    owner: CopyOwner,
) -> (mpsc::Sender<pb::ShadowFrame>, Streaming<pb::ShadowFrameReply>) {
    let (frames, outgoing) = mpsc::channel(2);
    let first = pb::ShadowFrame { primary: owner.node_id, epoch: owner.epoch, ..Default::default() };
    frames.send(first).await.unwrap();

    let mut peer = primary.peer(shadow);
    let mut replies = peer.client.replicate(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    replies.message().await.unwrap().unwrap();
    (frames, replies)
}
