//! The usage table and its file.
#![allow(clippy::unwrap_used)]

use super::*;

fn range(text: &str) -> RemoteIpRange {
    text.parse().unwrap()
}

fn load(dir: &tempfile::TempDir) -> (UsageTracker, UsageFile) {
    UsageTracker::load(dir.path().join("usage"))
}

fn device(number: u32) -> IpAddr {
    IpAddr::from(number.to_be_bytes())
}

fn exists(_: &UsageKey) -> bool {
    true
}

#[test]
fn open_session_is_counted_once() {
    let (usages, _) = load(&tempfile::tempdir().unwrap());
    usages.count_connection("printers", range("10.0.0.0/24"), 1_000_500);
    usages.count_connection("printers", range("10.0.1.0/24"), 2_000_000);
    usages.count_login("erp", 2_000_000);
    usages.session_active("printers", range("10.0.0.0/24"), Some("erp"), 9_000_000);
    assert_eq!(usages.of_range("printers", &range("10.0.0.0/24")), Some(Usage::new(1_000_000, 9_000_000, 1)));
    assert_eq!(usages.of_connector("printers"), Some(Usage::new(1_000_000, 9_000_000, 2)));
    assert_eq!(usages.of_credential("erp"), Some(Usage::new(2_000_000, 9_000_000, 1)));
    assert_eq!(usages.of_range("printers", &range("10.0.0.0")), None, "never used");
    // A clock that was set back.
    usages.count_connection("printers", range("10.0.0.0/24"), 500_000);
    assert_eq!(usages.of_range("printers", &range("10.0.0.0/24")), Some(Usage::new(500_000, 9_000_000, 2)));
}

#[test]
fn counts_of_two_nodes_are_merged() {
    let both = Usage::new(5_000, 8_000, 2).and(Usage::new(3_000, 7_000, 40));
    assert_eq!((both.first_ms(), both.last_ms(), both.count), (3_000, 8_000, 42));
    assert_eq!(Usage::new(-5, i64::MAX, 1).first_ms(), 0);
}

#[test]
fn restart_loses_only_an_incomplete_line() {
    let dir = tempfile::tempdir().unwrap();
    let (usages, mut file) = load(&dir);
    let since_ms = usages.since_ms();
    usages.count_connection("a \"name\"\n", range("2001:db8::/32"), 1_000_000);
    usages.count_login("erp", 2_000_000);
    usages.write(&mut file, &exists);
    usages.count_login("erp", 3_000_000);
    usages.write(&mut file, &exists);
    let path = dir.path().join("usage");
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, &whole[..whole.len() - 4]).unwrap();

    let (again, mut file) = load(&dir);
    assert_eq!(again.since_ms(), since_ms);
    assert_eq!(again.of_range("a \"name\"\n", &range("2001:db8::/32")), Some(Usage::new(1_000_000, 1_000_000, 1)));
    assert_eq!(again.of_credential("erp"), Some(Usage::new(2_000_000, 2_000_000, 1)), "the line before it is valid");
    again.count_login("erp", 4_000_000);
    again.write(&mut file, &exists);
    let (third, _) = load(&dir);
    assert_eq!(third.of_credential("erp"), Some(Usage::new(2_000_000, 4_000_000, 2)));
}

#[test]
fn a_restart_leaves_no_invalid_line() {
    let dir = tempfile::tempdir().unwrap();
    for start in 1..=3 {
        let (usages, mut file) = load(&dir);
        usages.count_login("erp", start * 1_000_000);
        usages.write(&mut file, &exists);
        let (_, lines, invalid) = file.read(&mut drop).unwrap();
        assert_eq!((lines > 0, invalid), (true, 0), "start {start}");
    }
}

#[test]
fn file_with_many_replaced_lines_is_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let (usages, mut file) = load(&dir);
    for number in 0..3_000_u32 {
        usages.count_connection("printers", range(&std::net::Ipv4Addr::from(number).to_string()), 1_000);
    }
    (0..7_u32).for_each(|turn| {
        (0..3_000_u32).for_each(|number| {
            let one = range(&std::net::Ipv4Addr::from(number).to_string());
            usages.count_connection("printers", one, i64::from(turn + 2) * 1000);
        });
        usages.write(&mut file, &exists);
    });
    let lines = std::fs::read_to_string(dir.path().join("usage")).unwrap().lines().count();
    assert!((3_002..=16_002).contains(&lines), "{lines} lines for 3,001 keys");
    let (again, _) = load(&dir);
    assert_eq!(again.of_connector("printers"), Some(Usage::new(1_000, 8_000, 24_000)));
    assert_eq!(again.of_range("printers", &range("0.0.11.183")), Some(Usage::new(1_000, 8_000, 8)));
    assert_eq!(again.lock().keys, 3_001);
}

#[test]
fn failed_write_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let (usages, mut file) = load(&dir);
    std::fs::create_dir(dir.path().join("usage")).unwrap();
    usages.count_login("erp", 2_000_000);
    usages.write(&mut file, &exists);
    std::fs::remove_dir(dir.path().join("usage")).unwrap();
    usages.write(&mut file, &exists);
    assert_eq!(load(&dir).0.of_credential("erp"), Some(Usage::new(2_000_000, 2_000_000, 1)));
}

#[test]
fn entries_of_deleted_objects_are_removed() {
    let (usages, _) = load(&tempfile::tempdir().unwrap());
    for number in 0..5_000_u32 {
        usages.count_connection("printers", range(&std::net::Ipv4Addr::from(number).to_string()), 1_000);
        usages.count_login(&format!("user{number:04}"), 1_000);
    }
    usages.count_connection("gone", range("10.0.0.1"), 1_000);
    for connector in ["printers", "gone"] {
        usages.count_leniency(connector, Leniency::SpaceAfterColon, device(1), 1_000);
    }
    usages.remove_deleted(&|key| match key {
        UsageKey::Connector(name) => &**name == "printers",
        UsageKey::Range(_, range) => matches!(range.first(), IpAddr::V4(first) if first.to_bits() % 2 == 0),
        UsageKey::Credential(user) => &**user != "user0007",
        UsageKey::Leniency(connector, ..) => &**connector == "printers",
    });
    assert_eq!(usages.lock().keys, 1 + 2_500 + 4_999 + 1);
    assert_eq!((usages.of_credential("user0007"), usages.of_range("gone", &range("10.0.0.1"))), (None, None));
    assert!(usages.of_credential("user0008").is_some());
}

#[test]
fn leniencies_are_counted_by_connector_and_device() {
    let dir = tempfile::tempdir().unwrap();
    let (usages, mut file) = load(&dir);
    let count = |connector, leniency, number, secs: i64| {
        usages.count_leniency(connector, leniency, device(number), secs * 1000)
    };
    assert_eq!(count("printers", Leniency::SpaceAfterColon, 7, 1), 1);
    assert_eq!(count("printers", Leniency::SpaceAfterColon, 7, 5), 2);
    assert_eq!(count("printers", Leniency::RepairLineEndings, 7, 6), 1);
    assert_eq!(count("faxes", Leniency::SpaceAfterColon, 7, 7), 1);
    assert_eq!(count("printers", Leniency::SpaceAfterColon, 8, 8), 1);
    usages.write(&mut file, &exists);
    let (again, _) = load(&dir);
    let known = again.leniencies();
    assert_eq!((known.len(), known), (4, usages.leniencies()));
    let key = ("printers".into(), Leniency::SpaceAfterColon, device(7));
    assert!(again.leniencies().contains(&(key, Usage::new(1_000, 5_000, 2))));
}

#[test]
fn oldest_leniencies_are_removed_first() {
    let (usages, mut file) = load(&tempfile::tempdir().unwrap());
    let many = u32::try_from(table::LENIENCIES_MAX).unwrap();
    for number in 0..2 * many {
        usages.count_leniency("printers", Leniency::HeloWithoutDomain, device(number), i64::from(number) * 1000);
    }
    let known = usages.leniencies();
    assert!(known.len() <= table::LENIENCIES_MAX && known.len() > table::LENIENCIES_MAX * 8 / 10, "{}", known.len());
    assert!(known.iter().all(|((.., source), _)| *source > device(many / 2)), "the newest are kept");
    assert_eq!(usages.lock().keys, known.len());
    usages.write(&mut file, &exists);
}
