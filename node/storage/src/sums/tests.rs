#![allow(clippy::unwrap_used)]

use jiff::tz::TimeZone;
use jiff::{Timestamp, Unit};

use super::*;
use crate::journal::tests::{head, open};
use crate::journal::{GapCause, Head};

fn ms(time: &str) -> i64 {
    time.parse::<Timestamp>().unwrap().as_millisecond()
}

/// Counts a message of each sender.
fn write(store: &JournalStore, own: &mut Head, (zone, time): (&TimeZone, &str), senders: &[impl AsRef<str>]) {
    let (sums, mut entries, one) = (Sums::default(), Vec::new(), Counts::of([(Count::Messages, 1)]));
    sums.set_offset(zone.to_offset(time.parse().unwrap()).seconds());
    senders.iter().for_each(|sender| sums.count(ms(time), |hour| hour.add(["", "", "", sender.as_ref()], &one)));
    sums.take(store, own.id, &mut Pages::default(), &mut entries).unwrap();
    store.append(own, &entries).unwrap();
}

#[test]
fn days_and_months_are_those_of_the_zone() {
    for (name, before, after, hours) in [
        ("Europe/Berlin", "2024-03-31T21:59Z", "2024-03-31T22:00Z", 23),
        ("Asia/Kathmandu", "2026-01-31T18:14Z", "2026-01-31T18:15Z", 24),
        ("Europe/Berlin", "2027-10-31T22:59Z", "2027-10-31T23:00Z", 25),
    ] {
        let ((store, _dir), zone, mut own) = (open(), TimeZone::get(name).unwrap(), head(1, "n1"));
        write(&store, &mut own, (&zone, before), &["a"]);
        write(&store, &mut own, (&zone, after), &["a", "b"]);
        let reports = Reports { store: &store, zone: zone.clone(), now_ms: i64::MAX };
        for unit in [Unit::Hour, Unit::Day, Unit::Month] {
            let total = |time| reports.total(&Reports::around(&zone, unit, ms(time))).unwrap()[Count::Messages];
            assert_eq!([before, after].map(total), [1, 2], "{name} {unit:?}");
        }
        assert_eq!(Reports::split(&zone, Unit::Hour, Reports::around(&zone, Unit::Day, ms(before))).count(), hours);
    }
}

#[test]
fn cached_tables_follow_late_and_deleted_pages() {
    let ((store, _dir), zone) = (open(), TimeZone::UTC);
    let reports = Reports { store: &store, zone: zone.clone(), now_ms: i64::MAX };
    let senders = || {
        let table = reports.by(Dimension::Sender, &(ms("2025-12-20T00:00Z")..ms("2026-03-01T00:00Z"))).unwrap();
        Vec::from_iter(table.rows().map(|(name, counts)| (name[0], counts[Count::Messages])))
    };
    let room = || store.cache_room.load(std::sync::atomic::Ordering::Relaxed);
    reports.sweep_cache(1000).unwrap();
    write(&store, &mut head(1, "n1"), (&zone, "2026-01-05T10:00Z"), &["a", "A"]);
    assert!(senders() == [(b'a', 2)] && room() < 1000);
    write(&store, &mut head(2, "n2"), (&zone, "2026-01-05T10:30Z"), &["a", "b"]);
    assert_eq!(senders(), [(b'a', 3), (b'b', 1)]);
    let old = store.oldest(Kind::NAMES, ms("2026-01-06T00:00Z"), u64::MAX, |_, _| false).unwrap();
    store.delete(Kind::NAMES, &old, Some(GapCause::Expired)).unwrap();
    reports.sweep_cache(1000).unwrap();
    assert_eq!((senders(), room(), reports.total(&(0..i64::MAX)).unwrap()[Count::Messages]), (vec![], 1000, 4));
}

#[test]
fn names_beyond_the_limit_count_as_other() {
    let ((store, _dir), time) = (open(), "2026-01-05T10:00Z");
    write(
        &store,
        &mut head(1, "n1"),
        (&TimeZone::UTC, time),
        &Vec::from_iter((0..NAMES_MAX + 7).map(|n| n.to_string())),
    );
    let mut table = Reports { store: &store, zone: TimeZone::UTC, now_ms: 0 }
        .by(Dimension::Sender, &(ms(time)..ms(time) + 1))
        .unwrap();
    assert_eq!((table.rows().count(), table.row(OTHER, 0)[Count::Messages]), (NAMES_MAX + 1, 7));
}

#[test]
fn messages_count_under_their_own_names() {
    let senders =
        ["a@corp.example", "B@corp.example"].map(|text| serde_json::from_value::<ReversePath>(text.into()).unwrap());
    let (mut by_device, mut direct) = (Hour::default(), Hour::default());
    // Each name changes alone, and each message comes twice.
    let names = [("", "c1", 0), ("anna", "c1", 0), ("anna", "c2", 0), ("anna", "c2", 1)];
    for number in 0..DEVICES_MAX * 8 * 3 / 2 {
        let (device, (login, connector, sender)) =
            (IpAddr::from((number as u32 / 8).to_be_bytes()), names[number / 2 % 4]);
        let counts = Counts::of([(Count::Bytes, number as u64)]);
        direct.add([&device.to_string(), login, connector, &senders[sender].text()], &counts);
        by_device.add_message(device, (login, connector, &senders[sender]), counts);
        assert!(by_device.devices.len() < DEVICES_MAX);
    }
    by_device.add_devices();
    assert_eq!(by_device.total, direct.total);
    for (found, expected) in by_device.names.iter().zip(&direct.names) {
        assert_eq!(BTreeMap::from_iter(found.rows()), BTreeMap::from_iter(expected.rows()));
    }
}

#[test]
fn a_table_adds_up_as_a_plain_list_does() {
    let mut table = Table::default();
    let mut list: Vec<(Vec<u8>, u64)> = Vec::new();
    for number in 0..2_000_u64 {
        let hash = xxhash_rust::xxh3::xxh3_64(&number.to_be_bytes());
        // Some names are empty, and some begin with others.
        let name = (hash % 500).to_string().repeat((hash >> 32) as usize % 3).into_bytes();
        table.row(&name, 300)[Count::Bytes] += number;

        let is_known = list.iter().any(|(known, _)| *known == name);
        let name = if is_known || list.len() < 300 { name } else { OTHER.to_vec() };
        match list.iter_mut().find(|(known, _)| *known == name) {
            Some((_, bytes)) => *bytes += number,
            None => list.push((name, number)),
        }
    }
    assert_eq!(Vec::from_iter(table.rows().map(|(name, counts)| (name.to_vec(), counts[Count::Bytes]))), list);
}
