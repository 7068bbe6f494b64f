//! Tests of messages that wait for a second copy on a slow node, or behind a slow link. Only the deadlines pass
//! quickly: they are compared with a time that the test gives.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;
use tokio::time::{Instant, timeout};

use super::tests::{copy, copy_until, open_second, send};
use crate::spool::tests::{new_message, open};
use crate::spool::*;

/// Long enough to notice an answer that comes too early.
const MOMENT: Duration = Duration::from_millis(200);
/// More than anything here takes.
const LONG: Duration = Duration::from_secs(60);

/// Waits until a write waits for the other node, and lets the time pass for which a message does.
async fn let_wait(spool: &Spool) {
    let late = loop {
        match spool.state.copies.frames.late_at() {
            Some(at) => break at,
            None => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    };
    spool.copies().expire(late, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_delays_messages_by_a_second_only() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (late, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    assert!(timeout(MOMENT, &mut committed).await.is_err());
    let_wait(&first).await;
    timeout(LONG, committed).await.unwrap().unwrap().unwrap();
    assert!(link.is_open() && first.copies().are_behind() && first.copies().are_overdue());
    // The next one does not wait, unless it must have two copies.
    let (single, committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    timeout(LONG, committed).await.unwrap().unwrap().unwrap();
    let (_, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    assert!(timeout(MOMENT, &mut committed).await.is_err());
    assert_eq!(
        (first.stats().single_copies, first.copies().gaps()),
        (0, 1),
        "no other node was expected to have copies"
    );

    // The other node catches up. It gets the one that is missing with the next comparison.
    copy_until(&mut committed, &link, &second).await.unwrap();
    assert!(!first.copies().are_behind() && !first.copies().are_overdue());
    let copies = second.copies().count().await.unwrap();
    assert_eq!(copies.values().map(|(messages, _)| messages).sum::<u64>(), 2);
    let arrivals = first.take_arrivals().await.unwrap();
    let mark = |id: MessageId| arrivals.iter().find(|arrival| arrival.id == id).unwrap().copy;
    assert!(first.copies().may_be_copied(mark(late)) && !first.copies().may_be_copied(mark(single)));
    let sent = tokio::join!(first.copies().send(vec![single], Vec::new()), async {
        copy(link.next().await.unwrap(), &link, &second).await;
    });
    assert!(sent.0.unwrap() && first.copies().may_be_copied(mark(single)), "from now on its delivery needs the lease");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_comparison_waits_for_a_slow_node() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let (id, committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    committed.await.unwrap().unwrap();
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let mut sent = std::pin::pin!(first.copies().send(vec![id], Vec::new()));
    tokio::select! {
        _ = &mut sent => panic!("the copy is not there yet"),
        () = let_wait(&first) => {}
    }
    assert!(timeout(MOMENT, &mut sent).await.is_err(), "the copy is not there yet");
    copy(link.next().await.unwrap(), &link, &second).await;
    assert!(sent.await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let (first, _) = open(dir.path()).await;
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (_, committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    link.next().await.unwrap();
    first.copies().expire(Instant::now() + Duration::from_secs(3), true).await;
    timeout(LONG, committed).await.unwrap().unwrap().unwrap();
    assert!(!link.is_open());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_arrives_as_fast_as_its_copy() {
    /// In frames that the other node has not stored, and in the message that the client sends meanwhile.
    const AHEAD_MAX: u64 = 5 << 20;
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let mut append = first.begin();
    append.copy_early(ShadowPolicy::Require);
    let arrived = Arc::new(AtomicU64::new(0));
    let (counted, (done, mut committed)) = (Arc::clone(&arrived), oneshot::channel());
    Scope::new().spawn(async move {
        for _ in 0..24 {
            append.write(vec![b'x'; CHUNK_BYTES]).await.unwrap();
            counted.fetch_add(CHUNK_BYTES as u64, Ordering::SeqCst);
        }
        let message = NewMessage { shadow: ShadowPolicy::Require, ..new_message(&["a@x.example"]) };
        drop(done.send(append.commit(message).await));
    });
    // A client that did not wait would send all of it now.
    tokio::time::sleep(MOMENT).await;
    let (mut chunks, mut copied) = (0, 0);
    let committed = loop {
        tokio::select! {
            biased;
            done = &mut committed => break done,
            frame = link.next() => {
                let frame = frame.unwrap();
                let ahead = arrived.load(Ordering::SeqCst) - copied;
                assert!(ahead <= AHEAD_MAX, "the client does not wait for the other node: {ahead} bytes");
                chunks += frame.chunks.len();
                copied += (frame.chunks.len() * CHUNK_BYTES) as u64;
                copy(frame, &link, &second).await;
            }
        }
    };
    committed.unwrap().unwrap();
    assert_eq!(chunks, 24, "each was sent once");
    assert_eq!(second.copies().count().await.unwrap().values().next().unwrap().1, 24 * CHUNK_BYTES as u64);
}
