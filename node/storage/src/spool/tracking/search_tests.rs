//! The shortcuts of searches find the same messages as the conditions alone, on random messages.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::net::IpAddr;

use posthouse_runtime::search_words::SearchWords;
use posthouse_smtp::mail::{AddressFilter, Domain};
use xxhash_rust::xxh3::xxh3_64;

use super::blocks::{items, unpack};
use super::{TrackingHead, TrackingStep};
use crate::journal::tests::{head, open};
use crate::journal::{GapCause, Head, JournalStore, Kind, Replica};
use crate::spool::db::record::BodyHasher;
use crate::spool::tests::{NOW, new_message};
use crate::spool::*;

const LOCAL_PARTS: [&str; 8] = ["anna", "Anna.B", "ANNA", "jörg", "JÖRG", "\"a \\\"b\"", "ALİ", "s*an"];
const DOMAINS: [&str; 4] = ["x.example", "sub.X.example", "bücher.example", "y.example"];
const SUBJECTS: [&str; 9] = [
    "",
    "Invoice 17",
    "say \"invoice\"\tnow",
    "=?utf-8?B?UmVjaG51bmcgZsO8cg==?=",
    "=?utf-8?Q?Pr=C3=BCfung?=",
    "PRÜFUNG",
    "300 \u{212a}ELVIN",
    "İZMİR",
    "ΟΔΟΣ",
];
const PARTS: [&str; 19] = [
    "invoice 17",
    "invoice 1",
    "floor 3",
    "300 kelvin",
    "\"rechnung für\"",
    "invoice",
    "E\"\tNOW",
    "rechnung FÜR",
    "prüfung",
    "kelvin",
    "İzmİr",
    "οδος",
    "an",
    "anna.b@",
    "jörg",
    "floor",
    "10.0.0.",
    "erp-user",
    "<m3@x.example>",
];
const CLIENTS: [&str; 4] = ["10.0.0.1", "::ffff:10.0.0.2", "2001:db8::1", "192.0.2.7"];

/// Seeded random choices.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        xxh3_64(&self.0.to_be_bytes()) as usize % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn address(&mut self) -> String {
        format!("{}@{}", self.pick(&LOCAL_PARTS), Domain::parse_utf8(self.pick(&DOMAINS)).unwrap())
    }

    fn addresses(&mut self) -> Vec<String> {
        (0..self.below(4) / 3).map(|_| self.address()).collect()
    }

    fn client(&mut self) -> IpAddr {
        self.pick(&CLIENTS).parse().unwrap()
    }

    fn record(&mut self, id: MessageId) -> MessageRecord {
        let new = new_message(&[&self.address(), "postmaster"][..=self.below(5) / 4]);
        let mut record = MessageRecord::new(id, (1, 1), new, BodyHasher::new().finish(1));
        record.reverse_path = self.address().try_into().unwrap();
        record.original_sender = self.addresses().pop().map(|address| address.try_into().unwrap());
        record.original_recipients = self.addresses();
        record.discarded = self.addresses();
        record.header_sender = self.addresses().pop().unwrap_or_default();
        record.message_id = format!("<M{}@x.example>", self.below(9));
        record.session_id = format!("AB{}", self.below(9));
        record.subject = self.pick(&SUBJECTS).to_owned();
        record.helo = self.pick(&["", "mfp", "MFP.Floor3"]).to_owned();
        record.user = self.pick(&[None, None, Some("ERP-User")]).map(str::to_owned);
        record.source_addr = self.client();
        record
    }

    fn address_filter(&mut self) -> Option<AddressFilter> {
        match self.below(4) {
            0 => AddressFilter::pattern(self.pick(&["anna*", "JÖRG@*.example", "@*.x.example", "alİ*"])),
            1 => AddressFilter::recipient(self.pick(&["@Y.example", "@bücher.example", "Postmaster"])).ok(),
            _ => AddressFilter::recipient(&self.address()).ok(),
        }
    }

    fn filter(&mut self) -> TrackingFilter {
        let mut filter = TrackingFilter { limit: 1 + self.below(40), ..TrackingFilter::default() };
        for _ in 0..=self.below(4) / 3 {
            match self.below(10) {
                0 => filter.sender = self.address_filter(),
                1 | 2 => filter.recipient = self.address_filter(),
                3 => filter.message_id = Some(format!("M{}@x.example", self.below(9))),
                4 => filter.session_id = Some(format!("ab{}", self.below(9))),
                5 => filter.subject = Some(self.pick(&PARTS).to_owned()),
                6 => filter.client = Some(self.client().to_canonical()).map(|client| (client, client)),
                7 => filter.domain = Domain::parse_utf8(self.pick(&DOMAINS)).ok(),
                _ => {
                    let by_last_name = (0..self.below(2)).map(|_| self.client().to_canonical()).collect();
                    let part = SearchWords::parse(self.pick(&PARTS)).terms()[0].clone();
                    let text = DevicePart { part, by_last_name };
                    filter.words.push(AnyPart { text, is_for_subjects: self.below(4) > 0 });
                }
            }
        }
        filter
    }
}

fn track(store: &JournalStore, own: &mut Head, record: &MessageRecord) {
    let mut blocks = TrackingBlocks::default();
    let json = serde_json::to_vec(&TrackingHead::of(record, &own.node)).unwrap();
    blocks.add(TrackingItem { id: record.id, step: 0, json: &json });
    store.append(own, &blocks.into_entries().collect::<Vec<_>>()).unwrap();
}

fn index_all(store: &JournalStore) {
    for journal in store.replicas().into_keys() {
        while index_tracking(store, journal).unwrap() {}
    }
}

fn search(store: &JournalStore, filter: &TrackingFilter) -> Vec<MessageId> {
    let mut found = Vec::new();
    let mut before = None;
    loop {
        let page = JournalSearch::new(store, filter).newest(before).unwrap();
        found.extend(page.messages.iter().map(|message| message.id));
        before = page.next;
        if before.is_none() {
            return found;
        }
    }
}

fn stored_heads(store: &JournalStore) -> Vec<(MessageId, TrackingHead<'static>)> {
    let mut heads = Vec::new();
    for row in store.scan(Kind::TRACKING, (&[], &[]), false).unwrap() {
        let row = row.unwrap();
        heads.extend(items(&unpack(row.value())).map(|item| (item.id, serde_json::from_slice(item.json).unwrap())));
    }
    heads
}

fn for_recipient(address: &str) -> TrackingFilter {
    TrackingFilter { recipient: AddressFilter::recipient(address).ok(), ..TrackingFilter::default() }
}

/// A message for `user<hour>@x.example` in each hour.
fn track_hours(store: &JournalStore, own: &mut Head, hours: std::ops::Range<i64>) {
    for hour in hours {
        let new = new_message(&[&format!("user{hour}@x.example")]);
        let id = MessageId::first_at(NOW + hour * 3_600_000);
        track(store, own, &MessageRecord::new(id, (1, 1), new, BodyHasher::new().finish(1)));
    }
}

#[test]
fn the_prefilter_passes_every_match() {
    let mut dice = Dice(0);
    let records: Vec<_> = (0..60).map(|number| dice.record(MessageId(number))).collect();
    let mut ruled_out = 0;
    for _ in 0..200 {
        let filter = dice.filter();
        let mut prefilter = Prefilter::new(&filter);
        for record in &records {
            let head = TrackingHead::of(record, "n1");
            for json in [serde_json::to_vec(&head).unwrap(), record.encode().unwrap()] {
                if !prefilter.may_match(&json) {
                    assert!(!filter.matches(record.id, &head), "{filter:?} {head:?}");
                    ruled_out += 1;
                }
            }
        }
    }
    assert!(ruled_out > 5_000, "{ruled_out}");
}

#[test]
fn the_index_hides_no_match() {
    let (store, _dir) = open();
    let mut dice = Dice(0);
    let mut journals = [head(1, "n1"), head(2, "n2")];
    for number in 0..80 {
        // Some messages reach their journal hours late.
        let minute = number * dice.pick(&[5, 20]) - dice.pick(&[0, 0, 0, 200]);
        let record = dice.record(MessageId::first_at(NOW + minute * 60_000 + number));
        track(&store, &mut journals[dice.below(2)], &record);
        match dice.below(20) {
            0..4 => index_all(&store),
            4..8 => drop(index_tracking(&store, 1).unwrap()),
            8 => {
                let oldest = store.oldest(Kind::TRACKING, i64::MAX, 1, |_, _| false).unwrap();
                store.delete(Kind::TRACKING, &oldest, Some(GapCause::SizeLimit)).unwrap();
                store.sweep_index().unwrap();
            }
            _ => {}
        }

        let heads = stored_heads(&store);
        for _ in 0..4 {
            let filter = dice.filter();
            let matching = heads.iter().filter(|(id, head)| filter.matches(*id, head));
            let expected: BTreeSet<MessageId> = matching.map(|(id, _)| *id).collect();
            assert_eq!(search(&store, &filter), Vec::from_iter(expected.into_iter().rev()), "{filter:?}");
        }
    }
}

#[test]
fn the_index_spares_the_times_without_a_match() {
    let (store, _dir) = open();
    track_hours(&store, &mut head(1, "n1"), 0..20);
    let times = |filter: &TrackingFilter| {
        let terms = super::terms::WantedTerms::of(filter).unwrap();
        store.times_to_search(0..=i64::MAX, |filter| terms.may_be_in(filter)).unwrap().len()
    };
    assert_eq!(times(&for_recipient("user7@x.example")), 20);

    index_all(&store);
    // A filter also has the terms of the entry before which it ends.
    assert_eq!(times(&for_recipient("user7@x.example")), 2);
    assert_eq!(times(&TrackingFilter { subject: Some("invoice 17".to_owned()), ..TrackingFilter::default() }), 0);
}

#[test]
fn the_journals_call_a_message_delivered_that_was_deleted_too_late() {
    let (store, _dir) = open();
    let mut own = head(1, "n1");
    track_hours(&store, &mut own, 0..1);
    let id = MessageId::first_at(NOW);
    let steps =
        [(1, Some(TrackingStatus::Deleted), TrackingEventKind::Deleted), (2, None, TrackingEventKind::Delivered)];
    let mut blocks = TrackingBlocks::default();
    for (step, status, event) in steps {
        let events = vec![TrackingEvent { event, recipient: "user0@x.example".to_owned(), ..TrackingEvent::default() }];
        let json = serde_json::to_vec(&TrackingStep { status, events, ..TrackingStep::default() }).unwrap();
        blocks.add(TrackingItem { id, step, json: &json });
    }
    store.append(&mut own, &blocks.into_entries().collect::<Vec<_>>()).unwrap();
    let delivered = TrackingFilter { status: Some(TrackingStatus::Delivered), ..TrackingFilter::default() };
    assert_eq!(search(&store, &delivered), [id]);
}

#[test]
fn only_a_long_search_asks_for_the_index() {
    let (store, _dir) = open();
    let mut own = head(1, "n1");
    for (hours, is_wanted) in [(0..10, false), (10..2_010, true)] {
        track_hours(&store, &mut own, hours);
        assert!(!store.take_wish_for_index());
        assert_eq!(search(&store, &for_recipient("user7@x.example")).len(), 1);
        assert_eq!(store.take_wish_for_index(), is_wanted);
    }
    assert_eq!(search(&store, &for_recipient("user2009@x.example")).len(), 1, "beyond what a search lists");
}

#[test]
fn entries_that_arrive_after_indexing_are_found() {
    let (source, _source_dir) = open();
    track_hours(&source, &mut head(1, "n1"), 0..4);
    let part = source.part(1, 0, &mut { usize::MAX }).unwrap().unwrap();
    let (store, _dir) = open();
    let pull = |entries, is_complete| {
        let before = store.replica(1).unwrap_or_default();
        let change = |replica: &mut Replica| {
            if is_complete {
                replica.complete(part.source.clone(), 0, &before);
            }
        };
        store.store(&part.source.head, entries, change).unwrap();
    };
    let found = || search(&store, &for_recipient("user0@x.example")).len();

    // A remnant, and then the entries before it.
    pull(&part.entries[2..], false);
    index_all(&store);
    pull(&part.entries, true);
    assert_eq!(found(), 1);

    // Deleted for lack of room, and fetched again: before it had a filter, and after its filter was swept.
    for _ in 0..2 {
        let oldest = store.oldest(Kind::TRACKING, i64::MAX, 1, |_, _| false).unwrap();
        store.delete(Kind::TRACKING, &oldest, Some(GapCause::DiskFull)).unwrap();
        index_all(&store);
        store.sweep_index().unwrap();
        assert_eq!(found(), 0);
        pull(&part.entries, true);
        assert_eq!(found(), 1);
    }
}

#[test]
fn filters_are_deleted_with_their_tracking() {
    let (store, _dir) = open();
    track_hours(&store, &mut head(1, "n1"), 0..5);
    index_all(&store);
    let old = store.oldest(Kind::TRACKING, NOW + 2 * 3_600_000 - 60_000, u64::MAX, |_, _| false).unwrap();
    store.delete(Kind::TRACKING, &old, Some(GapCause::Expired)).unwrap();
    store.sweep_index().unwrap();

    let filters = std::cell::Cell::new(0);
    let count = |_: &[u8]| {
        filters.set(filters.get() + 1);
        false
    };
    store.times_to_search(0..=i64::MAX, count).unwrap();
    assert_eq!(filters.get(), 3);
}
