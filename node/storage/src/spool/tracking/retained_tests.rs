//! Tests of retained messages, which return to the queue only when an administrator resends them.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::AddressFilter;

use crate::spool::tests::{open, outcome, read, store_message, update};
use crate::spool::*;

const DAY: RetentionLimits = RetentionLimits { age: Duration::from_secs(24 * 3600), bytes: 1 << 30 };
const ALWAYS: (i64, i64) = (0, i64::MAX);

async fn finish(spool: &Spool, id: MessageId, at_ms: i64, states: &[RecipientState]) {
    let outcomes = states.iter().enumerate().map(|(index, state)| outcome(index, *state)).collect();
    spool.update(MessageUpdate { at_ms, ..update(id, outcomes) }).await.unwrap();
}

/// Stores three messages that are delivered at `at_ms` and retained.
async fn keep_three(spool: &Spool, at_ms: i64) -> Vec<MessageId> {
    spool.tracking().set_retention(DAY);
    let mut messages = Vec::new();
    for _ in 0..3 {
        let id = store_message(spool, b"x", &["a@x.example"]).await;
        finish(spool, id, at_ms, &[RecipientState::Delivered]).await;
        messages.push(id);
    }
    messages
}

async fn kept(spool: &Spool, filter: TrackingFilter, window: (i64, i64)) -> Vec<MessageId> {
    // Pages of one message must give the same result as a single page.
    let (mut after, mut singly) = (None, Vec::new());
    loop {
        let page = spool.tracking().retained(filter.clone(), window, after, 1).await.unwrap();
        singly.extend(page.messages);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(spool.tracking().retained(filter, window, None, 1000).await.unwrap().messages, singly);
    singly
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_messages_can_be_resent() {
    use RecipientState::{Delivered, Failed};
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let gone = store_message(&spool, b"x", &["a@x.example"]).await;
    finish(&spool, gone, 1_000, &[Delivered]).await;
    assert!(
        kept(&spool, TrackingFilter::default(), ALWAYS).await.is_empty(),
        "nothing is kept unless somebody wants it"
    );
    spool.tracking().set_retention(DAY);
    let bytes: Vec<u8> = (0..700_000_usize).map(|at| (at % 251) as u8).collect();
    let sent = store_message(&spool, &bytes, &["a@x.example", "b@y.example", "c@z.example"]).await;
    let refused = store_message(&spool, b"x", &["a@x.example"]).await;
    let now = now_ms();
    finish(&spool, sent, now, &[Delivered, Failed, Delivered]).await;
    finish(&spool, refused, now, &[Failed]).await;
    assert_eq!((spool.stats().messages, spool.open_message(sent).await.unwrap().is_none()), (0, true));
    drop(spool);

    let (spool, report) = open(dir.path()).await;
    spool.tracking().set_retention(DAY);
    assert_eq!(report.kept, 0, "it waits for nobody");
    assert_eq!(spool.verify().await.unwrap().abandoned, 0, "its chunks are retained");
    assert_eq!(kept(&spool, TrackingFilter::default(), ALWAYS).await, [sent], "what nobody got was never sent");
    assert!(kept(&spool, TrackingFilter::default(), (0, now)).await.is_empty());
    let whom = |address: &str| Some(AddressFilter::recipient(address).unwrap());
    let to = |address: &str| TrackingFilter { recipient: whom(address), ..TrackingFilter::default() };
    assert_eq!(kept(&spool, to("B@y.example"), (now, now + 1)).await, [sent]);
    assert_eq!(kept(&spool, to("@Y.example"), ALWAYS).await, [sent]);
    assert!(kept(&spool, to("d@y.example"), ALWAYS).await.is_empty());
    for (status, messages) in [(TrackingStatus::Partial, vec![sent]), (TrackingStatus::Delivered, vec![])] {
        assert_eq!(
            kept(&spool, TrackingFilter { status: Some(status), ..TrackingFilter::default() }, ALWAYS).await,
            messages
        );
    }

    let again = spool
        .tracking()
        .resend(sent, now + 5, &TrackingFilter::default(), "admin: they lost it".into())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(read(&spool, again).await.unwrap(), bytes);
    let record = spool.open_message(again).await.unwrap().unwrap().record;
    let paths: Vec<_> = record.pending().map(|(_, recipient)| recipient.path.to_string()).collect();
    assert_eq!(paths, ["a@x.example", "c@z.example"], "whoever refused it is not asked again");
    let single = spool
        .tracking()
        .resend(sent, now + 5, &TrackingFilter { recipient: whom("C@z.example"), ..Default::default() }, "admin".into())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(spool.open_message(single).await.unwrap().unwrap().record.recipients.len(), 1);
    assert_eq!(
        spool
            .tracking()
            .resend(sent, now, &TrackingFilter { recipient: whom("b@y.example"), ..Default::default() }, "admin".into())
            .await
            .unwrap(),
        None
    );
    assert_eq!(spool.tracking().resend(gone, now, &TrackingFilter::default(), "admin".into()).await.unwrap(), None);
    for (id, other) in [(sent, again), (again, sent)] {
        let trace =
            spool.tracking().search(TrackingFilter { id: Some(id), ..TrackingFilter::default() }).await.unwrap();
        let told = trace[0].events.iter().find(|event| event.event == TrackingEventKind::Resent).unwrap();
        assert!(told.detail.contains(&other.to_string()) && told.detail.contains("they lost it"), "{told:?}");
    }
    // Only arrivals reach the queue.
    assert_eq!(spool.take_arrivals().await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_retained_record_hides_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let now = now_ms();
    let messages = keep_three(&spool, now).await;
    let record = [&b"r"[..], &messages[1].0.to_be_bytes()].concat();
    spool.store.db.put_cf(&spool.store.family("sent").unwrap(), record, b"?").unwrap();
    assert_eq!(kept(&spool, TrackingFilter::default(), ALWAYS).await, messages);
    let last = TrackingFilter { id: Some(messages[2]), ..TrackingFilter::default() };
    assert_eq!(kept(&spool, last, ALWAYS).await, messages[2..]);
    assert!(matches!(
        spool.tracking().resend(messages[1], now, &TrackingFilter::default(), "admin".into()).await,
        Err(SpoolError::Damaged { .. })
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_retained_messages_is_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let now = now_ms();
    let messages = keep_three(&spool, now).await;
    // The size is stored in the value of the time key.
    let place = [&b"t"[..], &now.to_be_bytes(), &messages[1].0.to_be_bytes()].concat();
    let size = [&(64_u64 << 20).to_be_bytes()[..], &1_u32.to_be_bytes()].concat();
    spool.store.db.put_cf(&spool.store.family("sent").unwrap(), place, size).unwrap();
    let page = spool.tracking().retained(TrackingFilter::default(), ALWAYS, None, 16).await.unwrap();
    assert_eq!((&page.messages[..], page.next), (&messages[..2], Some((now, messages[1]))));
}

#[tokio::test(flavor = "multi_thread")]
async fn resending_needs_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    spool.tracking().set_retention(DAY);
    let id = store_message(&spool, b"x", &["a@x.example"]).await;
    finish(&spool, id, now_ms(), &[RecipientState::Delivered]).await;
    let (sent, place) = (spool.store.family("sent").unwrap(), [&b"r"[..], &id.0.to_be_bytes()].concat());
    let mut record = MessageRecord::decode(&spool.store.db.get_cf(&sent, &place).unwrap().unwrap()).unwrap();
    // No disk is that large.
    record.length = u64::MAX;
    spool.store.db.put_cf(&sent, &place, record.encode().unwrap()).unwrap();
    assert_eq!(
        spool.tracking().resend(id, now_ms(), &TrackingFilter::default(), "admin".into()).await,
        Err(SpoolError::Tight)
    );
    assert_eq!((spool.stats().messages, spool.is_failing()), (0, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_deletes_the_oldest_first() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    spool.tracking().set_retention(DAY);
    let now = now_ms();
    let mut messages = Vec::new();
    for index in 0..10 {
        let id = store_message(&spool, &[b'x'; 10_000], &["a@x.example"]).await;
        finish(&spool, id, now - 600_000 + index * 60_000, &[RecipientState::Delivered]).await;
        messages.push(id);
    }
    // Upkeep may have pruned already, with the same result.
    let store = Arc::clone(&spool.store);
    spool.state.retention.prune(&store, now, u64::MAX).unwrap();
    assert_eq!(kept(&spool, TrackingFilter::default(), ALWAYS).await, messages);
    spool.tracking().set_retention(RetentionLimits { age: Duration::from_secs(450), bytes: 1 << 30 });
    spool.state.retention.prune(&store, now, u64::MAX).unwrap();
    assert_eq!(kept(&spool, TrackingFilter::default(), ALWAYS).await, messages[3..]);
    assert!(store.chunk(messages[0], 0).unwrap().is_none() && store.chunk(messages[3], 0).unwrap().is_some());
    // Five and a half fit, and a tenth of the limit stays free.
    spool.tracking().set_retention(RetentionLimits { bytes: 55_000, ..DAY });
    spool.state.retention.prune(&store, now, u64::MAX).unwrap();
    assert_eq!(kept(&spool, TrackingFilter::default(), ALWAYS).await, messages[6..]);
    // The disk has room for two and a half.
    spool.state.retention.prune(&store, now, 25_000).unwrap();
    assert_eq!(kept(&spool, TrackingFilter::default(), ALWAYS).await, messages[8..]);
    spool.tracking().set_retention(RetentionLimits::default());
    spool.state.retention.prune(&store, now, u64::MAX).unwrap();
    assert!(kept(&spool, TrackingFilter::default(), ALWAYS).await.is_empty(), "switched off, nothing stays");
    assert!(store.chunk(messages[9], 0).unwrap().is_none());
}
