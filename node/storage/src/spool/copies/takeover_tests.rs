//! Tests of messages that change their owner or their epoch.
#![allow(clippy::unwrap_used)]

use std::pin::pin;

use futures_util::FutureExt;
use tempfile::tempdir;

use super::tests::{OWNER, adopt, one_copy};
use crate::disk::runs::RunsFile;
use crate::spool::db::store::TRACKING;
use crate::spool::tests::{NOW, new_message, open, store_message};
use crate::spool::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_message_stored_after_a_takeover_stays_here() {
    let dir = tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut append = spool.begin();
    let id = append.id();
    append.write(b"scan\r\n".to_vec()).await.unwrap();

    let hold = spool.hold_writes().await;
    let mut commit = pin!(append.commit(new_message(&["a@x.example"])));
    assert!(commit.as_mut().now_or_never().is_none(), "its record has epoch 1, and waits for the disk");
    spool.copies().begin_epoch(2).await.unwrap();
    drop(hold);
    commit.await.unwrap();

    let records = spool.records(vec![id]).await.unwrap();
    assert_eq!(records[0].epoch, 2, "the successor of epoch 1 has no copy of it");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_message_needs_the_lease() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let (_, second, _) = one_copy([dirs[0].path(), dirs[1].path()]).await;
    adopt(&second, OWNER, 1).await.unwrap();

    let arrivals = second.take_arrivals().await.unwrap();
    assert!(second.copies().may_be_copied(arrivals[0].copy));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetched_message_makes_the_shadow_incomplete() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let (_, second, id) = one_copy([dirs[0].path(), dirs[1].path()]).await;
    let copy = second.store.copy(id, OWNER).unwrap().unwrap();
    let gaps = second.copies().gaps();

    let is_queued = second.copies().store_part(CopyPart::Record(copy.record), "n1", Some(1)).await.unwrap();
    assert!(is_queued);
    assert!(second.copies().gaps() > gaps, "only a comparison sends it to the shadow");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_error_during_adoption_keeps_the_copy() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let (_, second, id) = one_copy([dirs[0].path(), dirs[1].path()]).await;
    // The copy can still be read, but not whether its message has ended.
    second.store.db.drop_cf(TRACKING).unwrap();

    let adopted = adopt(&second, OWNER, 1).await;
    assert!(second.store.copy(id, OWNER).unwrap().is_some());
    assert!(adopted.is_err(), "the successor must try again: {adopted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_was_given_up_is_no_orphan() {
    let dir = tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, b"scan\r\n", &["a@x.example"]).await;
    spool.copies().begin_epoch(2).await.unwrap();
    spool.copies().give_up(vec![id]).await.unwrap();

    // The check at rest can miss a record that moves, and then asks for this deletion.
    spool.alone(move |batch| batch.delete_orphan(id).map(u64::from)).await.unwrap();
    let found = spool.copies().examine(vec![id], true).await;
    assert!(found[0].is_whole, "the successor may need this content");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spool_that_has_gone_back_queues_nothing() {
    let dir = tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, b"scan\r\n", &["a@x.example"]).await;
    spool.close().await;
    drop(spool);

    RunsFile::note_gone_back(dir.path(), None, NOW).unwrap();
    let (spool, _) = open(dir.path()).await;
    assert!(spool.open_message(id).await.unwrap().is_none(), "it may have been delivered or deleted since");
    let found = spool.copies().examine(vec![id], true).await;
    assert!(found[0].is_whole, "it stays as a leftover");
}
