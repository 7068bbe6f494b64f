//! What the `route` commands print, and what they keep.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::{Device, Outcome, TestCluster, claims, free_port, until};

const SOON: Duration = Duration::from_secs(30);

#[test]
fn route_commands_on_one_cluster() {
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        only_a_moved_route_forgets_its_limits,
        a_refusal_of_all_nodes_is_one_row,
    }
}

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

/// Adds a route to a smart host with a size limit, and has each node deliver a message there.
fn learn_a_limit(cluster: &TestCluster, domain: &str) {
    let host =
        ScriptedHost::start(local(), |command| command.starts_with("EHLO").then_some("250-hub\r\n250 SIZE 20000"));
    cluster.ctl.ok(&["route", "add", domain, "--to", &host.addr.to_string()]);
    for node in &cluster.nodes {
        let outcome = Device::new("127.0.31.7", node.smtp).send(domain, &format!("a@{domain}"));
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    until(SOON, "each node knows the limit", || (limits(cluster, domain) == 3).then_some(()));
}

/// How many nodes know the size limit of a route.
fn limits(cluster: &TestCluster, route: &str) -> usize {
    cluster.ctl.json(&["route", "refused", route])["refusals"].as_array().unwrap().len()
}

fn only_a_moved_route_forgets_its_limits(cluster: &mut TestCluster) {
    ["kept.example", "moved.example"].into_iter().for_each(|domain| learn_a_limit(cluster, domain));
    cluster.ctl.ok(&["route", "set", "kept.example", "--comment", "x"]);
    cluster.ctl.ok(&["route", "set", "moved.example", "--to", &cluster.sink_addr.to_string()]);
    until(SOON, "the moved route is forgotten", || (limits(cluster, "moved.example") == 0).then_some(()));
    assert_eq!(limits(cluster, "kept.example"), 3);
}

fn a_refusal_of_all_nodes_is_one_row(cluster: &mut TestCluster) {
    learn_a_limit(cluster, "once.example");
    let shown = cluster.ctl.ok(&["route", "refused", "once.example", "--no-headers", "-o", "wide"]);
    assert!(shown.lines().count() == 1 && shown.contains("n1, n2, n3"), "{shown}");
}
