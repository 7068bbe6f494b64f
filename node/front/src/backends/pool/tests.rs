#![allow(clippy::unwrap_used)]

use std::net::IpAddr;

use super::*;
use crate::backends::known::Service;

pub(crate) fn pool() -> Arc<Pool> {
    let patience = AdaptiveTimeout::new(Duration::from_millis(300), Duration::from_secs(2));
    Arc::new(Pool::new(CheckPolicy { rise: 1, fall: 2 }, Algorithm::LeastConnections, Duration::ZERO, patience))
}

pub(crate) fn known(node: &str, state: &str, address: &str) -> Known {
    Known {
        node: node.to_owned(),
        state: state.to_owned(),
        services: vec![Service { port: 25, address: address.to_owned(), implicit_tls: false }],
        rpc_address: String::new(),
        weight: 1,
    }
}

pub(crate) fn set(revision: u64, backends: Vec<Known>) -> KnownSet {
    KnownSet { cluster_id: "c".to_owned(), revision, backends }
}

const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn picked(pool: &Pool) -> Option<String> {
    pool.rotation.pick(25, SOURCE, 0, &[]).map(|picked| picked.name.to_string())
}

#[test]
fn the_newest_revision_wins_and_another_cluster_is_ignored() {
    let pool = pool();
    pool.restore(set(90, vec![known("old", "active", "")]));
    pool.learn(set(7, vec![known("n1", "active", "")]));
    assert_eq!(picked(&pool).as_deref(), Some("n1"), "a node overrules the file");
    pool.learn(set(6, vec![known("n2", "active", "")]));
    assert_eq!(picked(&pool).as_deref(), Some("n1"), "an older revision changes nothing");
    pool.learn(KnownSet { cluster_id: "other".to_owned(), ..set(9, vec![known("n3", "active", "")]) });
    assert_eq!(picked(&pool).as_deref(), Some("n1"));
    pool.restore(set(99, vec![known("old", "active", "")]));
    assert_eq!(picked(&pool).as_deref(), Some("n1"), "the file never overrules a node");
    pool.learn(set(8, vec![known("n2", "active", "")]));
    assert_eq!(picked(&pool).as_deref(), Some("n2"));
}

#[test]
fn it_is_settled_when_each_backend_was_checked_and_has_spoken_for_itself() {
    let pool = pool();
    assert!(!pool.is_settled(), "no backend is known");
    let streamed = |node| Known { rpc_address: "127.0.0.1:1".to_owned(), ..known(node, "active", "") };
    pool.learn(set(1, vec![streamed("n1"), streamed("n2")]));
    pool.succeeded("n1", 25);
    assert!(!pool.is_settled(), "n2 was not checked");
    pool.failed("n2", 25, &CheckFailure::Silent);
    assert!(!pool.is_settled(), "n1 answers, and may take no message all the same");
    pool.node_said("n1", Readiness::Unknown);
    assert!(pool.is_settled(), "its stream cannot be had, and n2 is down whatever it says");
}

#[test]
fn a_drain_is_obeyed_by_the_next_pick_and_nothing_else_is_forgotten() {
    let pool = pool();
    pool.learn(set(1, vec![known("n1", "active", ""), known("n2", "active", "")]));
    pool.succeeded("n1", 25);
    assert_eq!(picked(&pool).as_deref(), Some("n1"));
    pool.learn(set(2, vec![known("n1", "draining", ""), known("n2", "active", "")]));
    assert_eq!(picked(&pool).as_deref(), Some("n2"), "down, but not draining");
    pool.learn(set(3, vec![known("n1", "active", ""), known("n2", "active", "")]));
    assert_eq!(picked(&pool).as_deref(), Some("n1"), "still up");
    pool.learn(set(4, vec![known("n1", "draining", "")]));
    assert_eq!(picked(&pool), None);
}

#[test]
fn a_node_that_is_not_ready_is_the_last_resort() {
    let pool = pool();
    pool.learn(set(1, vec![known("n1", "active", ""), known("n2", "active", "")]));
    pool.succeeded("n1", 25);
    pool.succeeded("n2", 25);
    let full = |refuses| Readiness::NotReady { reason: "disk: full".to_owned(), refuses };
    pool.node_said("n1", full(false));
    for _ in 0..3 {
        assert_eq!(picked(&pool).as_deref(), Some("n2"));
    }
    pool.node_said("n2", Readiness::Ready { has_leader: false });
    let choice = pool.rotation.pick(25, SOURCE, 0, &[]).unwrap();
    assert!(&*choice.name == "n2" && choice.is_stale);
    pool.failed("n2", 25, &CheckFailure::Silent);
    pool.failed("n2", 25, &CheckFailure::Silent);
    assert_eq!(picked(&pool).as_deref(), Some("n1"), "panic floor: not ready, and better than one that is down");
    pool.node_said("n1", full(true));
    assert_eq!(picked(&pool).as_deref(), Some("n2"), "one that says that it refuses is no resort at all");
}

#[test]
fn whoever_does_not_speak_for_itself_is_used_when_nobody_does() {
    let pool = pool();
    pool.learn(set(1, vec![known("n1", "active", ""), known("n2", "active", "")]));
    pool.succeeded("n1", 25);
    pool.succeeded("n2", 25);
    let eligible = || pool.status().into_iter().filter(|one| one.eligible).map(|one| one.name).collect::<Vec<_>>();
    assert_eq!(eligible(), ["n1", "n2"], "a front works without the cluster");
    pool.node_said("n2", Readiness::Ready { has_leader: true });
    assert_eq!(eligible(), ["n2"]);
    for turn in 0..3 {
        assert_eq!(pool.rotation.pick(25, SOURCE, turn, &[]).unwrap().name.as_ref(), "n2");
    }
    pool.node_said("n2", Readiness::Ready { has_leader: false });
    assert_eq!(eligible(), ["n2"], "it says at least that it knows nothing new");
    pool.node_said("n1", Readiness::Ready { has_leader: true });
    assert_eq!(eligible(), ["n1"], "and whoever hears a leader is better");
    pool.node_said("n1", Readiness::Unknown);
    pool.node_said("n2", Readiness::Unknown);
    assert_eq!(eligible(), ["n1", "n2"], "the rotation is never empty because streams are gone");
}

#[test]
fn panic_is_said_per_service_and_taken_back() {
    let pool = pool();
    pool.learn(set(1, vec![known("n1", "active", ""), known("n2", "active", "")]));
    let panics = |pool: &Pool| pool.inner().alarms.is_panicking(25);
    assert!(!panics(&pool), "the first checks are still running");
    pool.failed("n1", 25, &CheckFailure::Silent);
    pool.failed("n2", 25, &CheckFailure::Silent);
    assert!(panics(&pool));
    pool.succeeded("n1", 25);
    assert!(!panics(&pool));
    pool.node_said("n1", Readiness::NotReady { reason: "disk: full".to_owned(), refuses: false });
    assert!(panics(&pool));
    assert_eq!(picked(&pool).as_deref(), Some("n1"), "and mail goes on");
    pool.node_said("n1", Readiness::Ready { has_leader: false });
    assert!(!panics(&pool), "without a leader is well enough when nobody has one");
}

#[test]
fn a_backend_without_the_service_is_not_a_candidate() {
    let pool = pool();
    pool.learn(set(1, vec![known("n1", "active", "")]));
    pool.succeeded("n1", 25);
    assert!(pool.rotation.pick(587, SOURCE, 0, &[]).is_none());
}

#[test]
fn a_service_that_is_dead_leaves_the_rotation_and_the_others_stay() {
    let pool = pool();
    let service = |port| Service { port, address: String::new(), implicit_tls: false };
    let both = |node| Known { services: vec![service(25), service(587)], ..known(node, "active", "") };
    pool.learn(set(1, vec![both("n1"), both("n2")]));
    for (node, port) in [("n1", 25), ("n1", 587), ("n2", 25), ("n2", 587)] {
        pool.succeeded(node, port);
    }
    let refused = CheckFailure::Refused("refused".to_owned());
    pool.failed("n1", 587, &refused);
    // The other service passes its checks, which must not affect this one.
    pool.succeeded("n1", 25);
    pool.failed("n1", 587, &refused);
    let users = |port| -> Vec<_> {
        let picked = (0..2).map(|turn| pool.rotation.pick(port, SOURCE, turn, &[]).unwrap().name.to_string());
        picked.collect()
    };
    assert_eq!((users(25), users(587)), (vec!["n1".into(), "n2".into()], vec!["n2".into(), "n2".into()]));
    let status = pool.status().remove(0);
    assert!(!status.up && status.eligible && status.failures == 2, "{status:?}");
    assert_eq!(status.services.iter().map(|one| one.eligible).collect::<Vec<_>>(), [true, false]);
    pool.was_lost("n1", &CheckFailure::Stream("closed".to_owned()));
    pool.was_lost("n1", &CheckFailure::Stream("closed".to_owned()));
    assert_eq!(users(25), ["n2", "n2"], "a node that is lost is so with all of its services");
    pool.learn(set(2, vec![both("n1"), known("n2", "active", "")]));
    assert_eq!(users(587), ["n1", "n1"], "nobody else has the service any more");
}

#[test]
fn sessions_are_counted_while_they_last() {
    let pool = pool();
    pool.learn(set(1, vec![known("n1", "active", ""), known("n2", "active", "")]));
    pool.succeeded("n1", 25);
    pool.succeeded("n2", 25);
    let first = pool.rotation.pick(25, SOURCE, 0, &[]).unwrap();
    let second = pool.rotation.pick(25, SOURCE, 0, &[]).unwrap();
    assert_ne!(first.name, second.name);
    drop(first);
    assert_eq!(pool.status().iter().map(|backend| backend.sessions).sum::<usize>(), 1);
    drop(second);
    assert_eq!(pool.status().iter().map(|backend| backend.sessions).sum::<usize>(), 0);
}
