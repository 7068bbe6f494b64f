#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Domain;
use tokio::time::Instant;

use super::ways::{Failure, FailureKind, WayKey, Ways};

fn key(domain: Option<&str>) -> WayKey {
    ("out".to_owned(), domain.map(|domain| Domain::parse(domain).unwrap()))
}

fn fail(ways: &mut Ways, key: &WayKey, kind: FailureKind, now: Instant) {
    let route = Arc::new(SendConnector { mx: key.1.is_some(), ..SendConnector::new("out") });
    ways.failed(key, &route, Failure { kind, cause: "no".to_owned(), addresses: None }, now);
}

/// Another node delivers, and this node's tests fail.
fn shut_out(ways: &mut Ways, key: &WayKey, now: Instant) {
    fail(ways, key, FailureKind::Unreached, now);
    ways.begin_detour(key, "n1", now);
    ways.delivered_by_detour(key, now);
    (0..2).for_each(|_| _ = ways.tested(key, Some("no".to_owned()), false, now));
}

#[test]
fn a_node_is_shut_out_only_after_mail_has_left_by_the_detour() {
    let (mut ways, key, now) = (Ways::default(), key(None), Instant::now());
    fail(&mut ways, &key, FailureKind::Unreached, now);
    ways.begin_detour(&key, "n1", now);
    (0..5).for_each(|_| _ = ways.tested(&key, Some("no".to_owned()), false, now));
    assert_eq!(ways.of_route("out"), None);
    ways.delivered_by_detour(&key, now);
    assert!(ways.shut_out_routes().is_empty());
}

#[test]
fn a_way_that_works_now_and_then_brings_no_node_back() {
    let (mut ways, key, now) = (Ways::default(), key(None), Instant::now());
    shut_out(&mut ways, &key, now);
    for passes in [true, false, true, false, true] {
        ways.tested(&key, (!passes).then(|| "no".to_owned()), false, now);
        ways.delivered(&key, now);
        assert_eq!(ways.shut_out_routes(), ["out"]);
    }
    assert!(ways.tested(&key, None, false, now) && ways.is_empty());
}

#[test]
fn a_failure_in_mail_data_takes_no_node_out_and_is_tried_ever_later() {
    let (mut ways, key, mut now) = (Ways::default(), key(None), Instant::now());
    for secs in [90, 90, 180, 360] {
        fail(&mut ways, &key, FailureKind::Hangs, now);
        ways.begin_detour(&key, "n1", now);
        ways.delivered_by_detour(&key, now);
        now += Duration::from_secs(secs);
        assert!(!ways.tested(&key, None, false, now - Duration::from_secs(1)), "{secs}");
        assert!(!ways.tested(&key, None, true, now), "an earlier message still hangs");
        assert!(ways.shut_out_routes().is_empty());
        assert!(ways.tested(&key, None, false, now), "{secs}");
    }
}

#[test]
fn single_domains_take_no_node_out() {
    let (mut ways, now) = (Ways::default(), Instant::now());
    let [a, b, c, other] = ["a.example", "b.example", "c.example", "other.example"].map(|name| key(Some(name)));
    shut_out(&mut ways, &a, now);
    shut_out(&mut ways, &b, now);
    assert_eq!((ways.shut_out_routes().len(), ways.detour_of(&other)), (0, None));
    shut_out(&mut ways, &c, now);
    assert_eq!((ways.shut_out_routes().len(), ways.detour_of(&other)), (1, Some("n1".to_owned())));
    ways.delivered(&other, now + Duration::from_secs(1));
    assert_eq!((ways.shut_out_routes().len(), ways.detour_of(&a)), (0, Some("n1".to_owned())));
}

#[test]
fn other_nodes_are_asked_once_for_each_failure_and_not_for_one_broken_connection() {
    let (mut ways, key, mut now) = (Ways::default(), key(None), Instant::now());
    for (kind, expected) in [(Some(FailureKind::Broken), 0), (Some(FailureKind::Broken), 1), (None, 0)] {
        kind.into_iter().for_each(|kind| fail(&mut ways, &key, kind, now));
        now += Duration::from_secs(60);
        assert_eq!(ways.take_tests(now).len(), expected, "{kind:?}");
        ways.test_ended(&key, now);
    }
}

#[test]
fn a_node_returns_when_the_others_fail_too() {
    let (mut ways, key, now) = (Ways::default(), key(None), Instant::now());
    shut_out(&mut ways, &key, now);
    for node in [None, Some("n3"), None] {
        ways.others_tested(&key, node, now);
        assert_eq!(ways.shut_out_routes(), ["out"]);
    }
    assert_eq!(ways.detour_of(&key).as_deref(), Some("n3"));
    ways.others_tested(&key, None, now);
    assert!(ways.shut_out_routes().is_empty());
}
