#![allow(clippy::unwrap_used)]

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use posthouse_smtp::smtp::Leniency;
use posthouse_storage::journal::{DAY_MS, Entry, GapCause, HOUR_MS, Head, JournalStore, Kind};
use posthouse_storage::sums::{Count, Dimension, Pages, Reports, Sums};

use super::audit::{Action, AuditTrail, Repeat, read_actions};
use super::devices::{Devices, LastMessage};
use super::journal::import::import;
use super::refusals::{Refusal, RefusalFilter, RefusalKind, Refusals};
use super::usage::{Usage, UsageKey, UsageTracker, read_leniencies};

const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));

fn open() -> (JournalStore, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (JournalStore::open(&dir.path().join("records"), "cluster").unwrap(), dir)
}

/// Writes to the journal of the node with this number.
fn write<T>(store: &JournalStore, id: u64, take: impl FnOnce(&mut Vec<Entry>) -> T) -> T {
    let (mut entries, known) = (Vec::new(), store.replica(id).unwrap_or_default());
    let taken = take(&mut entries);
    store.append(&mut Head { id, node: format!("n{id}"), ..known.head.clone() }, &entries).unwrap();
    taken
}

fn refusal(source: IpAddr, session_id: &str, at_ms: i64) -> Refusal {
    let fields =
        serde_json::json!({"at_ms": at_ms, "kind": "command", "source": source, "session_id": session_id, "port": 25});
    serde_json::from_value(fields).unwrap()
}

#[test]
fn a_device_adds_up_by_the_days_of_the_zone() {
    let ((store, _dir), devices, began_ms) = (open(), Devices::default(), 1000 * DAY_MS);
    devices.set_offset(7200);
    for (id, hour) in [(1, 1), (1, 21), (1, 23), (2, 23), (2, 24 * 3)] {
        devices.count_message(
            SOURCE,
            LastMessage { at_ms: began_ms + hour * HOUR_MS, ..Default::default() },
            false,
            Vec::new(),
        );
        write(&store, id, |entries| devices.take(&store, id, entries).unwrap());
    }
    let device = |node| devices.list(&store, None, node).unwrap()[&SOURCE].clone();
    assert_eq!((device(None).day, &device(None).sent[..5]), (1003, &[1, 0, 2, 2, 0][..]));
    assert_eq!(device(Some("n1")).sent[..2], [1, 2]);
    let old = store.oldest(Kind::DEVICE, began_ms + DAY_MS, u64::MAX, |_, _| false).unwrap();
    store.delete(Kind::DEVICE, &old, Some(GapCause::Expired)).unwrap();
    assert_eq!((device(None).first_ms, device(None).sent[3]), (began_ms + HOUR_MS, 0), "it does not become new");
}

#[test]
fn refused_addresses_displace_no_device() {
    let ((store, _dir), devices) = (open(), Devices::default());
    (0..5_001).for_each(|number| devices.count_refusal(refusal(Ipv4Addr::from_bits(number).into(), "A", 5)));
    devices.count_message(SOURCE, LastMessage::default(), false, Vec::new());
    assert_eq!(write(&store, 1, |entries| devices.take(&store, 1, entries).unwrap()), [Kind::REFUSED_DEVICE]);
    assert_eq!((store.size(Kind::DEVICE).0, store.size(Kind::REFUSED_DEVICE).0), (1, 5_000));
}

#[test]
fn a_refusal_is_found_by_address_and_session() {
    let ((store, _dir), refusals) = (open(), Refusals::new(Devices::default(), Arc::default(), |_| false));
    for number in 0..300_u16 {
        refusals.record(refusal(
            [10, 0, 0, (number % 100) as u8].into(),
            &format!("S{number}"),
            i64::from(number) * 10,
        ));
        write(&store, u64::from(number % 2), |entries| refusals.take(entries));
    }
    let any = || RefusalFilter { limit: 3, ..RefusalFilter::default() };
    for (filter, expected) in [
        (any(), "S299 S298 S297"),
        (RefusalFilter { client: Some((SOURCE, SOURCE)), ..any() }, "S207 S107 S7"),
        (RefusalFilter { session_id: "s42".to_owned(), ..any() }, "S42"),
        (RefusalFilter { since_ms: 1990, until_ms: Some(2010), ..any() }, "S200 S199"),
        (RefusalFilter { node: Some("n0".to_owned()), ..any() }, "S298 S296 S294"),
    ] {
        assert_eq!(
            Vec::from_iter(filter.search(&store).unwrap().into_iter().map(|(_, one)| one.session_id)).join(" "),
            expected
        );
    }
}

#[test]
fn a_flood_of_refusals_is_counted_under_few_names() {
    let ((store, _dir), sums) = (open(), Arc::<Sums>::default());
    let refusals = Refusals::new(Devices::default(), Arc::clone(&sums), |user| user == "7");
    for name in (0..1500).map(|number: u32| number.to_string()) {
        refusals.record(Refusal {
            kind: RefusalKind::Login,
            user: name.clone(),
            sender: name,
            ..refusal(SOURCE, "A", 5)
        });
    }
    write(&store, 1, |entries| sums.take(&store, 1, &mut Pages::default(), entries).unwrap());
    let reports = Reports { store: &store, zone: jiff::tz::TimeZone::UTC, now_ms: 0 };
    let names = [Dimension::Login, Dimension::Sender].map(|by| reports.by(by, &(0..1)).unwrap().rows().count());
    assert_eq!((names, reports.total(&(0..1)).unwrap()[Count::Refused]), ([2, 1001], 1500));
}

#[test]
fn an_open_session_is_counted_once() {
    let ((store, _dir), usages, range) = (open(), UsageTracker::default(), "10.0.0.0/24".parse().unwrap());
    for (id, at_ms) in [(1, 1000), (1, 2000), (2, 3000)] {
        usages.count_connection("printers", range, at_ms);
        usages.count_connection("printers-2", range, at_ms);
        usages.session_active("printers", range, None, at_ms + 5000);
        usages.count_leniency("printers", Leniency::ALL[0].as_str(), SOURCE, at_ms);
        write(&store, id, |entries| usages.take(&store, id, entries).unwrap());
    }
    for key in [UsageKey::Connector("printers".into()), UsageKey::Range("printers".into(), range)] {
        assert_eq!(key.read(&store, None).unwrap(), Some(Usage::new(1000, 8000, 3)));
    }
    let tolerated =
        (UsageKey::Leniency("printers".into(), Leniency::ALL[0].as_str(), SOURCE), Usage::new(1000, 2000, 2));
    assert_eq!(read_leniencies(&store, Some("n1")).unwrap(), [tolerated]);
}

#[test]
fn an_import_that_is_repeated_counts_once() {
    let (store, dir) = open();
    let usage = "posthouse-usage 1 500\n[\"u\",\"erp\",\"\",1,2,3]\n\n[\"u\",\"erp\",\"\",1,4,9]\n[\"u\",\"er";
    std::fs::write(dir.path().join("usage"), usage).unwrap();
    std::fs::write(dir.path().join("devices.jsonl"), "{\"complete_since_ms\":5}\ndamaged\n").unwrap();
    for _ in 0..2 {
        let since = import(dir.path(), &store, &Head::default()).unwrap().unwrap();
        assert_eq!((since.get(&Kind::USAGE), since.get(&Kind::DEVICE)), (Some(&500), None));
    }
    assert_eq!(UsageKey::Credential("erp".into()).read(&store, None).unwrap(), Some(Usage::new(1000, 4000, 9)));
}

#[test]
fn pages_and_reloads_share_an_entry_of_the_audit_trail() {
    use Repeat::{Never, NextOfSearch, Search};
    let ((store, _dir), trail) = (open(), AuditTrail::default());
    for (at_ms, count, repeat) in
        [(1, 5, Search), (2, 5, Search), (3, 2, NextOfSearch), (4, 8, Search), (5, 1, Never), (HOUR_MS, 0, Search)]
    {
        trail.record(Action { at_ms, count, ..Action::default() }, repeat);
        write(&store, 1, |entries| trail.take(Kind::SEARCH, entries));
    }
    let found = read_actions(&store, &[Kind::AUDIT, Kind::SEARCH], &(0..i64::MAX), 10, |_| true).unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|(_, one)| one.count)), [0, 1, 8, 7]);
}

#[test]
fn searches_are_entries_of_their_own_kind() {
    let ((store, _dir), trail) = (open(), AuditTrail::default());
    let action = |at_ms, name: &str| Action { at_ms, action: name.to_owned(), count: 1, ..Action::default() };
    trail.record(action(1, "export"), Repeat::Never);
    // More than can wait for the writer, and more than are remembered for repeats.
    for at_ms in 2..10_100 {
        trail.record(Action { filter: at_ms.to_string(), ..action(at_ms, "search") }, Repeat::Search);
    }
    trail.record(action(20_000, "export"), Repeat::NextPage);
    trail.record(action(20_001, "delete"), Repeat::Never);
    write(&store, 1, |entries| assert_eq!(trail.take(Kind::SEARCH, entries), [Kind::SEARCH]));

    let found = |kinds: &[Kind]| {
        let found = read_actions(&store, kinds, &(0..i64::MAX), 2, |_| true).unwrap();
        Vec::from_iter(found.iter().map(|(_, one)| format!("{} {}", one.action, one.count)))
    };
    assert_eq!(found(&[Kind::AUDIT]), ["delete 1", "export 2"]);
    assert_eq!(found(&[Kind::SEARCH, Kind::AUDIT]), ["delete 1", "search 1"]);
}
