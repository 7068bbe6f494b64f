//! Tests of message tracking: searches, exports and limits.
#![allow(clippy::unwrap_used)]

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_smtp::mail::AddressFilter;

use super::query::TrackingScan;
use crate::spool::tests::{NOW, new_message, open, outcome, store_message, update};
use crate::spool::write::upkeep;
use crate::spool::*;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_delivered_if_its_deletion_came_too_late_for_all() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let recipients = ["a@x.example", "b@y.example"];
    for (reached, status) in [(1, TrackingStatus::Deleted), (2, TrackingStatus::Delivered)] {
        let id = store_message(&spool, b"message", &recipients).await;
        assert!(spool.delete(id, NOW, "admin alice").await.unwrap());
        let events = recipients[..reached].iter().map(|recipient| TrackingEvent {
            event: TrackingEventKind::Delivered,
            recipient: (*recipient).to_owned(),
            ..TrackingEvent::default()
        });
        spool.update(MessageUpdate { events: events.collect(), ..MessageUpdate::new(id, NOW) }).await.unwrap();
        let filter = TrackingFilter { status: Some(status), ..TrackingFilter::default() };
        let found = spool.tracking().search(filter).await.unwrap();
        assert_eq!(found.iter().map(|record| record.id).collect::<Vec<_>>(), [id]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tracking_is_searchable_by_every_field() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, b"message", &["a@x.example"]).await;
    let other = {
        let append = spool.begin();
        let id = append.id();
        let other = NewMessage { message_id: "<two@x>".to_owned(), ..new_message(&["b@y.example"]) };
        let other = NewMessage { source_addr: "10.9.9.9".parse().unwrap(), connector: "other".to_owned(), ..other };
        let original_sender = Some("root@printer17".parse().unwrap());
        let other = NewMessage { user: Some("erp".to_owned()), original_sender, ..other };
        let other = NewMessage { subject: "=?utf-8?Q?Pr=C3=BCfung?=".to_owned(), ..other };
        append.commit(NewMessage { session_id: "FFFF".to_owned(), ..other }).await.unwrap();
        id
    };
    spool.update(update(id, vec![outcome(0, RecipientState::Pending)])).await.unwrap();
    spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    assert!(spool.delete(other, NOW, "admin alice").await.unwrap());
    assert!(!spool.delete(other, NOW, "admin alice").await.unwrap());
    drop(spool);
    let (spool, _) = open(dir.path()).await;
    let all = spool.tracking().search(TrackingFilter::default()).await.unwrap();
    assert_eq!(all.iter().map(|record| record.id).collect::<Vec<_>>(), vec![other, id], "newest first");
    assert_eq!((all[0].status, all[1].status), (TrackingStatus::Deleted, TrackingStatus::Delivered));
    let kinds: Vec<_> = all[1].events.iter().map(|event| event.event).collect();
    assert_eq!(kinds, vec![TrackingEventKind::Accepted, TrackingEventKind::Attempt, TrackingEventKind::Attempt]);
    assert_eq!(all[0].events[1].detail, "admin alice");
    assert_eq!([&all[0], &all[1]].map(|record| record.events[0].detail.as_str()), ["sender was root@printer17", ""]);
    let text = |text: &str| Some(text.to_owned());
    for filter in [
        TrackingFilter { id: Some(id), ..TrackingFilter::default() },
        TrackingFilter { message_id: text("one@corp.example"), ..TrackingFilter::default() },
        TrackingFilter { recipient: AddressFilter::recipient("A@X.example").ok(), ..TrackingFilter::default() },
        TrackingFilter { recipient: AddressFilter::recipient("@X.example").ok(), ..TrackingFilter::default() },
        TrackingFilter { client: Some((ip("10.1.2.0"), ip("10.1.2.3"))), ..TrackingFilter::default() },
        TrackingFilter { connector: text("Printers"), ..TrackingFilter::default() },
        TrackingFilter { session_id: text("0a1b"), ..TrackingFilter::default() },
        TrackingFilter { subject: text("SCAN"), ..TrackingFilter::default() },
        TrackingFilter { status: Some(TrackingStatus::Delivered), ..TrackingFilter::default() },
    ] {
        let found = spool.tracking().search(filter.clone()).await.unwrap();
        assert_eq!(found.iter().map(|record| record.id).collect::<Vec<_>>(), vec![id], "{filter:?}");
    }
    let count = async |filter| spool.tracking().search(filter).await.unwrap().len();
    let from = |text: &str| TrackingFilter { sender: AddressFilter::sender(text).ok(), ..TrackingFilter::default() };
    for (sender, messages) in
        [("printer@corp.example", 2), ("@Corp.example", 2), ("Root@printer17", 1), ("@printer17", 1), ("<>", 0)]
    {
        assert_eq!(count(from(sender)).await, messages, "{sender}");
    }
    assert_eq!(count(TrackingFilter { subject: text("prüf"), ..TrackingFilter::default() }).await, 1);
    assert_eq!(count(TrackingFilter { status: Some(TrackingStatus::Failed), ..TrackingFilter::default() }).await, 0);
    assert_eq!(count(TrackingFilter { user: text("ERP"), ..TrackingFilter::default() }).await, 1);
    assert_eq!(
        count(TrackingFilter { client: Some((ip("10.0.0.0"), ip("10.255.0.0"))), ..TrackingFilter::default() }).await,
        2
    );
    assert_eq!(count(TrackingFilter { client: Some((ip("::"), ip("ffff::"))), ..TrackingFilter::default() }).await, 0);
    assert_eq!(count(TrackingFilter { limit: 1, ..TrackingFilter::default() }).await, 1);
    let later = posthouse_runtime::clock::now_ms() + 60_000;
    assert_eq!(count(TrackingFilter { since_ms: Some(later), ..TrackingFilter::default() }).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn tracking_time_is_the_end_of_arrival() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let append = spool.begin();
    let id = append.id();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let since_ms = Some(posthouse_runtime::clock::now_ms());
    append.commit(new_message(&["a@x.example"])).await.unwrap();
    let found = spool.tracking().search(TrackingFilter { since_ms, ..TrackingFilter::default() }).await.unwrap();
    assert_eq!(found.iter().map(|record| record.id).collect::<Vec<_>>(), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_continues_on_the_next_page() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for _ in 0..9 {
        ids.push(store_message(&spool, b"message", &["a@x.example"]).await);
    }
    spool.update(update(ids[4], vec![outcome(0, RecipientState::Pending)])).await.unwrap();
    spool.update(update(ids[4], vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    let arrived = TrackingFilter { status: Some(TrackingStatus::Delivered), ..TrackingFilter::default() };
    for (filter, wanted) in [(TrackingFilter::default(), ids.clone()), (arrived, vec![ids[4]])] {
        let (mut found, mut before) = (Vec::new(), None);
        loop {
            // A time limit of zero ends each page after one message.
            let stretch = TrackingScan { time: Duration::ZERO, ..TrackingScan::page(before) };
            let (page, next) = spool.store.search_tracking(&filter, stretch).unwrap();
            assert!(page.len() <= 1, "{page:?}");
            found.extend(page);
            before = next;
            if before.is_none() {
                break;
            }
            // New messages do not appear on later pages.
            store_message(&spool, b"later", &["a@x.example"]).await;
        }
        found.reverse();
        assert_eq!(found.iter().map(|record| record.id).collect::<Vec<_>>(), wanted, "newest first, each once");
        let has_its_own = |record: &TrackingRecord| (record.events.len() == 3) == (record.id == ids[4]);
        assert!(found.iter().all(has_its_own), "{found:?}");
    }
    // With enough time one page has all messages.
    let older = TrackingScan { before: Some(ids[3]), ..TrackingScan::WHOLE };
    let (page, next) = spool.store.search_tracking(&TrackingFilter::default(), older).unwrap();
    assert_eq!((page.len(), next), (3, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_has_every_event_once() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let began = posthouse_runtime::clock::now_ms();
    let mut appends = tokio::task::JoinSet::new();
    for _ in 0..1_100 {
        let append = spool.begin();
        appends.spawn(async move {
            let id = append.id();
            append.commit(new_message(&["a@x.example"])).await.unwrap();
            id
        });
    }
    let mut ids: Vec<MessageId> = Vec::new();
    while let Some(id) = appends.join_next().await {
        ids.push(id.unwrap());
    }
    ids.sort();
    // Some messages have an event half an hour later.
    let later = began + 30 * 60_000;
    for id in ids.iter().step_by(100) {
        let event = TrackingEvent { at_ms: later, event: TrackingEventKind::Delivered, ..TrackingEvent::default() };
        let update = MessageUpdate { events: vec![event], ..update(*id, vec![outcome(0, RecipientState::Delivered)]) };
        spool.update(update).await.unwrap();
    }
    let all = async |filter: &TrackingFilter, window| {
        let (mut messages, mut after, mut pages) = (Vec::new(), None, 0);
        loop {
            let page = spool.tracking().export(filter.clone(), window, after).await.unwrap();
            messages.extend(page.messages);
            pages += 1;
            after = page.next;
            if after.is_none() {
                return (messages, pages);
            }
        }
    };
    let none = TrackingFilter::default();
    let (messages, pages) = all(&none, (0, i64::MAX)).await;
    assert_eq!(messages.iter().map(|message| message.id).collect::<Vec<_>>(), ids, "oldest first, each once");
    assert_eq!((pages, messages.iter().map(|message| message.events.len()).sum::<usize>()), (3, 1_111));
    let (first, _) = all(&none, (0, later)).await;
    let (second, _) = all(&none, (later, i64::MAX)).await;
    assert_eq!((first.len(), second.len()), (1_100, 11));
    assert!(
        second
            .iter()
            .all(|message| message.events.len() == 1 && message.events[0].event == TrackingEventKind::Delivered)
    );
    assert!(all(&none, (later + 1, i64::MAX)).await.0.is_empty());
    let (one, _) = all(&TrackingFilter { id: Some(ids[700]), ..none.clone() }, (0, i64::MAX)).await;
    assert_eq!((one.len(), one[0].id, one[0].events.len()), (1, ids[700], 2));
    let arrived = TrackingFilter { status: Some(TrackingStatus::Delivered), ..none.clone() };
    assert_eq!(all(&arrived, (0, later)).await.0.len(), 11, "also where they only came in that time");
    let other = TrackingFilter { connector: Some("other".to_owned()), ..none };
    assert!(all(&other, (0, i64::MAX)).await.0.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_allows_for_a_clock_set_back() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    // The clock was two hours ahead until now. Ids always grow.
    let began = posthouse_runtime::clock::now_ms();
    spool.ids.next(began + 2 * 3_600_000);
    let id = store_message(&spool, b"message", &["a@x.example"]).await;
    let until = posthouse_runtime::clock::now_ms() + 1;
    for (window, messages) in [((began, until), vec![id]), ((until, until + 24 * 3_600_000), vec![])] {
        let page = spool.tracking().export(TrackingFilter::default(), window, None).await.unwrap();
        assert_eq!(page.messages.iter().map(|message| message.id).collect::<Vec<_>>(), messages);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_pages_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let to: Vec<String> = (0..1000).map(|number| format!("r{number}@x.example")).collect();
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    let mut ids = Vec::new();
    for _ in 0..25 {
        ids.push(store_message(&spool, b"message", &to).await);
    }
    for (time, pages) in [(Duration::MAX, 2), (Duration::ZERO, 25)] {
        let (mut messages, mut after, mut asked) = (Vec::new(), None, 0);
        loop {
            let page = spool.store.export_tracking(&TrackingFilter::default(), (0, i64::MAX), after, time).unwrap();
            messages.extend(page.messages.iter().map(|message| message.id));
            (after, asked) = (page.next, asked + 1);
            if after.is_none() {
                break;
            }
        }
        assert_eq!((messages, asked), (ids.clone(), pages), "{time:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tracking_is_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for _ in 0..10 {
        ids.push(store_message(&spool, b"message", &["a@x.example"]).await);
    }
    for _ in 0..250 {
        spool.update(update(ids[9], vec![outcome(0, RecipientState::Pending)])).await.unwrap();
    }
    spool.update(update(ids[9], vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    let last = spool
        .tracking()
        .search(TrackingFilter { id: Some(ids[9]), ..TrackingFilter::default() })
        .await
        .unwrap()
        .remove(0);
    assert_eq!(last.events.len(), usize::from(EVENTS_PER_MESSAGE_MAX) + 2);
    assert_eq!(last.status, TrackingStatus::Delivered);
    // The last message has most of the bytes. Two of the others fit beside it.
    let bytes = |spool: &Spool| spool.store.counters.tracking_bytes.load(Ordering::Relaxed);
    let all = bytes(&spool);
    let limit = |bytes| TrackingLimits { bytes, ..TrackingLimits::default() };
    upkeep::prune_tracking(&spool.store, posthouse_runtime::clock::now_ms(), limit(all)).unwrap();
    assert_eq!((spool.stats().tracked, bytes(&spool)), (10, all), "nothing is too much");
    let head = spool.store.db.get_cf(&spool.store.family("trace").unwrap(), ids[0].0.to_be_bytes()).unwrap().unwrap();
    let each = head.len() as u64 + 8;
    upkeep::prune_tracking(&spool.store, posthouse_runtime::clock::now_ms(), limit(all - each * 7)).unwrap();
    let left: Vec<_> =
        spool.tracking().search(TrackingFilter::default()).await.unwrap().iter().map(|record| record.id).collect();
    assert_eq!(left, vec![ids[9], ids[8], ids[7]]);
    let late = posthouse_runtime::clock::now_ms() + 31 * 24 * 3600 * 1000;
    upkeep::prune_tracking(&spool.store, late, TrackingLimits::default()).unwrap();
    assert_eq!(bytes(&spool), 0);
    assert!(spool.tracking().search(TrackingFilter::default()).await.unwrap().is_empty());
    assert_eq!(spool.stats().tracked, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_recipients_end_is_tracked() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let to: Vec<String> = (0..150).map(|number| format!("r{number}@x.example")).collect();
    let id = store_message(&spool, b"message", &to.iter().map(String::as_str).collect::<Vec<_>>()).await;
    // All are deferred once, as by greylisting, and then delivered.
    for (state, kind) in [
        (RecipientState::Pending, TrackingEventKind::Deferred),
        (RecipientState::Delivered, TrackingEventKind::Delivered),
    ] {
        let event = |to: &String| TrackingEvent { event: kind, recipient: to.clone(), ..TrackingEvent::default() };
        let outcomes = (0..to.len()).map(|index| outcome(index, state)).collect();
        spool.update(MessageUpdate { events: to.iter().map(event).collect(), ..update(id, outcomes) }).await.unwrap();
    }
    let trace =
        spool.tracking().search(TrackingFilter { id: Some(id), ..TrackingFilter::default() }).await.unwrap().remove(0);
    let told = trace.events.iter().filter(|event| event.event == TrackingEventKind::Delivered);
    assert!(told.map(|event| &event.recipient).eq(&to), "{:?}", trace.events);
}
