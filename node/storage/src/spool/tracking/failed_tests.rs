//! Tests of failed messages, which are kept until they are resent, purged, too old or in the way.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use posthouse_smtp::mail::AddressFilter;

use crate::spool::RecipientState::{Delivered, Failed, Pending};
use crate::spool::tests::{NOW, new_message, open, outcome, read, update};
use crate::spool::*;

/// A message fails no earlier than it was received.
async fn store_message(spool: &Spool, bytes: &[u8], recipients: &[&str]) -> MessageId {
    let mut append = spool.begin();
    let id = append.id();
    append.write(bytes.to_vec()).await.unwrap();
    append.commit(NewMessage { received_at_ms: NOW, ..new_message(recipients) }).await.unwrap();
    id
}

async fn attempt(spool: &Spool, id: MessageId, at_ms: i64, states: &[RecipientState]) {
    let outcomes = states.iter().enumerate().map(|(index, state)| outcome(index, *state)).collect();
    spool.update(MessageUpdate { at_ms, keeps_failed: true, ..update(id, outcomes) }).await.unwrap();
}

async fn fail(spool: &Spool, bytes: &[u8], at_ms: i64) -> MessageId {
    let id = store_message(spool, bytes, &["a@x.example"]).await;
    attempt(spool, id, at_ms, &[Failed]).await;
    id
}

async fn kept(spool: &Spool) -> Vec<MessageId> {
    spool.failed().page(TrackingFilter::default(), (0, i64::MAX), None, 100).await.unwrap().messages
}

async fn recipients(spool: &Spool, id: MessageId) -> Vec<String> {
    spool.records(vec![id]).await.unwrap()[0].recipients.iter().map(|one| one.path.text()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_keeps_failed_messages() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("spool");
    let (spool, _) = open(&path).await;
    let id = fail(&spool, b"scan", NOW).await;
    spool.close().await;
    drop(spool);

    let to_repair = path.clone();
    run_blocking(move || repair(&to_repair, "then")).await.unwrap();
    let (spool, _) = open(&path).await;
    assert_eq!(kept(&spool).await, [id]);
    assert!(spool.copies().examine(vec![id], true).await[0].is_whole);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_message_is_kept_over_a_restart_and_resent_once() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let content = vec![b'x'; 2 * CHUNK_BYTES + 5];
    let id = store_message(&spool, &content, &["a@x.example", "b@x.example", "c@x.example"]).await;
    attempt(&spool, id, NOW, &[Failed, Pending, Pending]).await;
    assert_eq!(kept(&spool).await, [], "it still waits");
    attempt(&spool, id, NOW, &[Pending, Delivered, Failed]).await;
    drop(spool);

    let (spool, _) = open(dir.path()).await;
    assert_eq!(spool.failed().totals(), FailedTotals { messages: 1, bytes: content.len() as u64, newest_ms: NOW });
    assert_eq!((spool.stats().messages, spool.stats().bytes), (0, 0));
    assert_eq!(spool.copies().fates(vec![id]).await.unwrap(), [MessageFate::Here]);
    let only_c = TrackingFilter { recipient: AddressFilter::recipient("c@x.example").ok(), ..Default::default() };
    let first = spool.failed().resend(id, NOW, &only_c, "admin".into()).await.unwrap().unwrap();
    assert_eq!(recipients(&spool, first).await, ["c@x.example"]);
    assert_eq!(spool.failed().resend(id, NOW, &only_c, "admin".into()).await.unwrap(), None);

    let all = TrackingFilter::default();
    let (one, two) = tokio::join!(
        spool.failed().resend(id, NOW, &all, "a".into()),
        spool.failed().resend(id, NOW, &all, "b".into())
    );
    let second = one.unwrap().xor(two.unwrap()).expect("of two requests, one sends it");
    assert_eq!(recipients(&spool, second).await, ["a@x.example"]);
    assert_eq!(read(&spool, second).await.unwrap(), content);
    assert_eq!(kept(&spool).await, []);
    assert_eq!(spool.copies().fates(vec![id]).await.unwrap(), [MessageFate::Reported { is_queued: true }]);
    attempt(&spool, first, NOW, &[Delivered]).await;
    assert_eq!(spool.copies().examine(vec![id], false).await[0].replacements, [second]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_failures_go_first_by_age_and_by_size() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    // Accepted in another order than they fail.
    for at_ms in [NOW + 3_000, NOW, NOW + 2_000, NOW + 1_000] {
        ids.push(fail(&spool, &[b'x'; 9_216], at_ms).await);
    }
    let minute = Duration::from_secs(60);
    assert_eq!(spool.failed().delete_old(minute, NOW + 59_999).await.unwrap(), 0);
    assert_eq!(spool.failed().delete_old(minute, NOW + 60_000).await.unwrap(), 1);
    assert_eq!(spool.failed().make_room(3 * 10_240, 3, NOW).await.unwrap(), 0);
    assert_eq!(spool.failed().make_room(3 * 10_240 - 1, 3, NOW).await.unwrap(), 1);
    assert_eq!(kept(&spool).await, [ids[2], ids[0]]);
    assert_eq!(spool.copies().fates(vec![ids[1], ids[3]]).await.unwrap(), [MessageFate::Finished; 2]);
    assert!(spool.store.copied_chunk(ids[1], 0).is_err(), "its content stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_were_taken_over_have_their_own_bound() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for number in 0..8 {
        ids.push(fail(&spool, &[b'x'; 9_216], NOW + number).await);
    }
    // It fails only after the takeover.
    ids.push(store_message(&spool, &[b'x'; 9_216], &["a@x.example"]).await);
    spool.copies().begin_epoch(2).await.unwrap();
    spool.copies().give_up(ids.clone()).await.unwrap();
    let before = RecordKey::Copy(CopyOwner { node_id: 1, epoch: 1 });
    let all = ids.iter().map(|id| (*id, Disposal::Adopt(before))).collect();
    assert_eq!(spool.copies().dispose((2, None), "n2", all).await.unwrap(), 9);
    ids.push(fail(&spool, &[b'x'; 9_216], NOW + 9).await);
    drop(spool);

    let (spool, _) = open(dir.path()).await;
    assert_eq!(spool.failed().make_room(10_240, 1, NOW).await.unwrap(), 0);
    attempt(&spool, ids[8], NOW + 8, &[Failed]).await;
    assert_eq!(spool.failed().make_room(10_240, 9, NOW).await.unwrap(), 0, "nine members have nine bounds");
    assert_eq!(spool.failed().make_room(10_240, 3, NOW).await.unwrap(), 1);
    assert_eq!(kept(&spool).await, ids[1..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_whose_senders_were_never_told_go_last() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for (at_ms, end_of_report) in [(NOW, Failed), (NOW + 1, Pending), (NOW + 2, Delivered)] {
        let id = store_message(&spool, &[b'x'; 9_216], &["a@x.example"]).await;
        let reports =
            vec![DsnMessage { message: new_message(&["s@corp.example"]), bytes: b"report".to_vec(), about: vec![0] }];
        let failure = MessageUpdate { at_ms, reports, keeps_failed: true, ..update(id, vec![outcome(0, Failed)]) };
        let report = spool.update(failure).await.unwrap().reports[0];
        spool.update(update(report, vec![outcome(0, end_of_report)])).await.unwrap();
        ids.push(id);
    }
    assert_eq!(spool.failed().make_room(2 * 10_240, 1, NOW).await.unwrap(), 1);
    assert_eq!(kept(&spool).await, ids[..2]);
    assert_eq!(spool.failed().make_room(10_240, 1, NOW).await.unwrap(), 1);
    assert_eq!(kept(&spool).await, [ids[1]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn evictions_are_counted_over_a_restart_until_they_are_old() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    for at_ms in [NOW - 1, NOW] {
        fail(&spool, b"scan", at_ms).await;
        assert_eq!(spool.failed().make_room(0, 1, at_ms).await.unwrap(), 1);
    }
    drop(spool);

    let ((spool, _), minute) = (open(dir.path()).await, Duration::from_secs(60));
    spool.failed().delete_old(minute, NOW + 59_999).await.unwrap();
    assert_eq!(spool.failed().evicted(), Evicted { messages: 2, at_ms: NOW });
    spool.failed().delete_old(minute, NOW + 60_000).await.unwrap();
    drop(spool);
    assert_eq!(open(dir.path()).await.0.failed().evicted(), Evicted::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_retained_and_kept_has_its_content_until_both_end() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    spool.tracking().set_retention(RetentionLimits { age: Duration::from_secs(1 << 30), bytes: 1 << 30 });
    let (all, mut ids) = (TrackingFilter::default(), Vec::new());
    for _ in 0..2 {
        let id = store_message(&spool, b"scan", &["a@x.example", "b@x.example"]).await;
        attempt(&spool, id, NOW, &[Delivered, Failed]).await;
        ids.push(id);
    }
    assert_eq!(spool.failed().purge(vec![ids[0]], NOW, &all, "admin").await.unwrap(), 1);
    let again =
        spool.tracking().resend(ids[0], NOW, &TrackingFilter::default(), "admin".into()).await.unwrap().unwrap();
    assert_eq!(read(&spool, again).await.unwrap(), b"scan");

    spool.state.retention.prune(&spool.store, i64::MAX, 0).unwrap();
    let again = spool.failed().resend(ids[1], NOW, &all, "admin".into()).await.unwrap().unwrap();
    assert_eq!(read(&spool, again).await.unwrap(), b"scan");
    assert!(ids.iter().all(|id| spool.store.copied_chunk(*id, 0).is_err()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_failed_message_is_not_taken_for_ended() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = fail(&spool, b"scan", NOW).await;
    spool.damage(id);
    spool.check(false, |_| ()).await.unwrap();
    assert_eq!((kept(&spool).await, spool.stats().quarantined), (vec![], 1));
    assert_eq!(spool.copies().fates(vec![id]).await.unwrap(), [MessageFate::Damaged], "so its copy is fetched");
    assert!(spool.quarantine().fail(MessageUpdate::new(id, NOW)).await.unwrap());
    assert_eq!(spool.copies().fates(vec![id]).await.unwrap(), [MessageFate::Finished]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_failed_by_a_clock_that_was_ahead_is_found() {
    const HOUR: i64 = 3_600_000;
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let now = posthouse_runtime::clock::now_ms();
    let old = fail(&spool, b"old", now - 2 * HOUR).await;
    fail(&spool, b"failed again during the command", now - 1).await;
    let ahead = fail(&spool, b"ahead", now + 200 * HOUR).await;
    for (until_ms, expected) in [(now - 1000, vec![old, ahead]), (now - HOUR, vec![old])] {
        let page = spool.failed().page(TrackingFilter::default(), (0, until_ms), None, 100).await.unwrap();
        assert_eq!(page.messages, expected);
    }
}
