//! A node whose clock is wrong returns no message, and `status` and its log name the clock.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::cluster::EVERY_SECOND;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::tools::Clocks;
use posthouse_tests::{Device, Outcome, TestCluster, free_port, until};

const SOON: Duration = Duration::from_secs(30);
/// Later than a message expires.
const SIX_DAYS: Duration = Duration::from_secs(6 * 86_400);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn one_wrong_clock_lets_nothing_expire() {
    let mut cluster = TestCluster::start_with(EVERY_SECOND);
    let clocks = Clocks::new(cluster.path());
    cluster.ctl.ok(&["route", "add", "away.example", "--to", &format!("127.0.0.1:{}", free_port())]);
    cluster.kill_node(1);
    cluster.nodes[1].under.clone_from(&clocks.under);
    cluster.restart_node(1);
    cluster.wait_healthy();
    in_rotation(&cluster, 1);
    let outcome = Device::new("127.0.31.7", cluster.nodes[1].smtp).send("young", "x@away.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");

    let ctl = cluster.own_ctl(0);
    let attempts = || ctl.json(&["queue", "list"])["messages"][0]["attempts"].as_u64().expect("the message waits");
    clocks.move_by(SIX_DAYS, Duration::ZERO);
    let before = attempts();
    until(SOON, "it is tried again", || (attempts() >= before + 2).then_some(()));
    let text = until(SOON, "status names the front", || {
        Some(ctl.status()).filter(|text| text.contains("front1 cannot use n2: the clock of n2"))
    });
    assert!(text.lines().any(|line| line.starts_with("n2") && line.contains("unusable")), "{text}");
    let log = cluster.procs[1].as_ref().unwrap().log_text();
    let refusal = log.lines().find(|line| line.contains("away from this node's clock")).unwrap();
    assert!(refusal.contains("timedatectl") && !refusal.contains("join-token"), "{refusal}");
    assert_eq!(cluster.messages(), Vec::<String>::new(), "the sender has got no report");

    // A time that another node confirms counts.
    cluster.kill_node(2);
    cluster.nodes[2].under.clone_from(&clocks.under);
    cluster.restart_node(2);
    until(SOON, "the message expires", || {
        cluster.messages().iter().any(|report| report.contains("Action: failed")).then_some(())
    });
}
