//! Promoting, removing and switching off nodes costs neither the quorum nor mail.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::START;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::{Device, Outcome, TestCluster, Wire, claims, until};
use rustix::process::Signal;
use serde_json::json;

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn planned_work_on_one_cluster() {
    let mut cluster = TestCluster::start();
    cluster.join_learner("n4");
    claims! {
        cluster;
        a_dead_learner_is_not_promoted,
        lead_and_copies_move_before_a_removal,
        an_emptied_node_is_not_waited_for,
    }
}

/// A machine that has lost its power closes no connection either.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_silent_peer_keeps_no_node_from_joining_again() {
    let cluster = TestCluster::start();
    let index = (cluster.settled().leader + 1) % 3;
    let token = cluster.token("voter");
    let own = cluster.own_ctl(index);
    // The front has a connection to the cluster port of each node that is in its rotation.
    in_rotation(&cluster, index);
    cluster.front.as_ref().unwrap().signal(Signal::STOP);

    own.says("node leave --force --yes", 0, &[]);
    let name = &cluster.nodes[index].name;
    own.says(&format!("node add --token {token} --replaces {name}"), 0, &[]);
    cluster.wait_healthy();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_node_may_not_leave_while_another_node_leaves() {
    let cluster = TestCluster::start();
    cluster.settled();
    // A message that is under way keeps the first node running.
    let mut device = Wire::greeted("127.0.31.7", cluster.nodes[1].smtp).unwrap();
    device.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    device.expect_to("RCPT TO:<anna@corp.example>", "250").unwrap();
    device.expect_to("DATA", "354").unwrap();
    let log = || cluster.procs[1].as_ref().unwrap().log_text();

    let first = cluster.own_ctl(1);
    std::thread::scope(|scope| {
        scope.spawn(|| first.says("node leave --yes", 0, &[]));
        until(START, "the first node leaves", || log().contains("draining").then_some(()));
        cluster.own_ctl(2).says("node leave --yes", 1, &["PH-NODE-019"]);
        drop(device);
    });
}

/// What the history has, the oldest first.
fn history(cluster: &TestCluster) -> Vec<String> {
    let listed = cluster.ctl.json(&["history", "list", "--limit", "100"]);
    let records = listed["records"].as_array().unwrap().iter().rev();
    records.map(|record| record["what"].as_str().unwrap().to_owned()).collect()
}

fn a_dead_learner_is_not_promoted(cluster: &mut TestCluster) {
    cluster.kill_node(3);
    let promote = ["node", "set", "n4", "--role", "voter"];
    let (code, said) = cluster.ctl.fails(&promote);
    assert!(code == 1 && said.contains("PH-NODE-021"), "{code}: {said}");
    cluster.restart_node(3);
    cluster.wait_healthy();
    cluster.ctl.ok(&promote);
    until(START, "it votes", || (cluster.ctl.try_json(&["status"])?["voters"] == 4).then_some(()));
}

fn lead_and_copies_move_before_a_removal(cluster: &mut TestCluster) {
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    let settled = cluster.settled_and("the leader has copies", |now| now.primary_of(now.leader).is_some());
    let index = settled.leader;
    let name = cluster.nodes[index].name.clone();
    let primary = settled.primary_of(index).unwrap();
    let (stop, device) = (AtomicBool::new(false), Device::new("127.0.31.7", cluster.nodes[primary].smtp));
    let before = history(cluster).len();
    let outcomes = std::thread::scope(|scope| {
        let stops = OnDrop(&stop);
        let sending = scope.spawn(|| {
            let numbers = (0..).take_while(|_| !stop.load(Ordering::Relaxed));
            let send = |number: u32| {
                std::thread::sleep(Duration::from_millis(50));
                device.send(&format!("during-{number}"), "x@partner.example")
            };
            numbers.map(send).collect::<Vec<_>>()
        });
        cluster.ctl.ok(&["node", "remove", &name, "--move-queue", "--yes"]);
        until(START, "three voters have a leader", || {
            let status = cluster.own_ctl(primary).try_json(&["status"])?;
            (status["voters"] == 3 && status["leader"].is_string()).then_some(())
        });
        drop(stops);
        sending.join().unwrap()
    });
    let log = cluster.procs[index].as_ref().unwrap().log_text();
    cluster.kill_node(index);
    let changes = history(cluster).split_off(before);
    let place = |words: String| changes.iter().position(|what| what.contains(&words));
    let moved = place(format!("has copies of all messages of {}", cluster.nodes[primary].name));
    assert!(moved.is_some() && moved < place(format!("removed node {name}")), "{changes:#?}");
    assert!(log.contains("another node leads the cluster from now on"), "{log}");
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Promised(_))), "{outcomes:?}");
}

fn an_emptied_node_is_not_waited_for(cluster: &mut TestCluster) {
    let leader = cluster.leader();
    let index = (0..4).find(|index| *index != leader && cluster.procs[*index].is_some()).unwrap();
    let (name, ctl) = (cluster.nodes[index].name.clone(), cluster.own_ctl(leader));
    let (code, said) = ctl.fails(&["node", "drain", &name, "--move-queue"]);
    assert!(code == 0 && said.contains("can be switched off"), "{code}: {said}");
    let before = history(cluster).len();
    cluster.kill_node(index);
    let summary = ctl.run(&["queue", "summary"]);
    assert!(summary.status.success(), "{summary:?}");
    // The leader looks after a silent node within five seconds.
    let began = std::time::Instant::now();
    until(START, "the leader has decided", || {
        let is_taken_over = history(cluster)[before..].iter().any(|what| what.contains("takes over"));
        (is_taken_over || began.elapsed() > Duration::from_secs(8)).then_some(())
    });
    let status = ctl.json(&["status"]);
    assert!(status["takeovers"] == json!([]) && status["mail_risks"] == json!([]), "{status}");
    assert_eq!(ctl.json(&["queue", "summary"])["arriving"], json!([]));
    // The next node has the last vote that the quorum can spare.
    let next = (0..4).find(|index| *index != leader && cluster.procs[*index].is_some()).unwrap();
    let (code, said) = ctl.fails(&["node", "drain", &cluster.nodes[next].name, "--move-queue"]);
    assert!(code == 1 && said.contains("has no messages left, but is NOT ok to stop"), "{code}: {said}");
    // A node that may have messages again is waited for.
    ctl.ok(&["node", "resume", &name]);
    assert_eq!(ctl.run(&["queue", "summary"]).status.code(), Some(5));
}
