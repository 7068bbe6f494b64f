//! The last whole copy of a message is delivered, wherever it is: on a machine that the cluster has forgotten, on the
//! shadow of a node that has lost it, or with a successor.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::clients::wire::Wire;
use posthouse_tests::cluster::{START, binary, stop};
use posthouse_tests::{Book, Device, Harm, NextHop, Settled, TestCluster, free_port, needs, until};
use rustix::process::Signal;

use super::shadow::{QUIET, cluster, load, shadow_of, until_queues_are_empty};

/// The node that has the copies of the first node, and the third node, once the cluster is settled.
pub(super) fn shadow_and_third(cluster: &TestCluster) -> (usize, usize) {
    let shadow = cluster.settled().shadow_of(0);
    (shadow, 3 - shadow)
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn copies_on_a_machine_that_joins_after_a_recovery_are_delivered() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=3600"]);
    let book = Book::default();
    load(&cluster, 0, &book, "forgotten").burst(1, 5);
    let (shadow, survivor) = shadow_and_third(&cluster);
    // The first node does not return.
    (0..3).for_each(|index| cluster.kill_node(index));
    let node = &cluster.nodes[survivor];
    let mut recover = Command::new(binary("posthouse"));
    recover.args(["recover", "--yes-i-am-alone", &node.name, "--config"]).arg(node.dir.join("node.toml"));
    let recovered = recover.output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    cluster.restart_node(survivor);
    cluster.restart_node(shadow);
    let own = cluster.own_ctl(shadow);
    until(START, "it answers", || own.try_json(&["status"]));
    until(START, "it learns that it was removed", || {
        cluster.node_page(shadow, "/readyz").1.contains("the cluster has removed this node").then_some(())
    });
    let said = own.ok(&["node", "leave", "--yes"]);
    assert!(said.contains("and 5 copies of other nodes' messages"), "{said}");
    own.ok(&["node", "add", "--token", &cluster.token("voter")]);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
    until_queues_are_empty(&cluster);
    book.account(&hop).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn messages_keep_their_copies_when_no_connector_wants_any() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    let (book, index) = (Book::default(), (cluster.leader() + 1) % 3);
    load(&cluster, index, &book, "kept").burst(1, 5);
    for connector in cluster.ctl.json(&["connector", "list"])["connectors"].as_array().unwrap() {
        cluster.ctl.ok(&["connector", "set", connector["name"].as_str().unwrap(), "--shadow", "off"]);
    }
    until(START, "the nodes without messages have no shadow", || {
        (0..3).all(|other| shadow_of(&cluster, other).is_some() == (other == index)).then_some(())
    });
    cluster.kill_node(index);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_spool_that_has_lost_its_newest_messages_gets_them_back() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=3600"]);
    let (spool, old) = (cluster.nodes[1].dir.join("data/spool"), cluster.path().join("old-spool"));
    let node = cluster.procs[1].as_ref().unwrap();
    stop(node.pid());
    assert!(Command::new("cp").arg("-a").args([&spool, &old]).status().unwrap().success());
    node.signal(Signal::CONT);
    let book = Book::default();
    until(START, "it accepts messages again", || load(&cluster, 1, &book, "newest").send(5).ok());
    (0..3).for_each(|index| cluster.kill_node(index));
    std::fs::remove_dir_all(&spool).unwrap();
    std::fs::rename(&old, &spool).unwrap();
    (0..3).for_each(|index| cluster.restart_node(index));
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
    until_queues_are_empty(&cluster);
    book.account(&hop).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_takeover_ends_on_a_cluster_of_one() {
    let (cluster, hop) = cluster("prefer");
    cluster.ctl.ok(&["route", "set", "default", "--to", &format!("127.0.0.1:{}", free_port())]);
    let book = Book::default();
    load(&cluster, 1, &book, "last").burst(1, 5);
    for name in ["n3", "n2"] {
        cluster.ctl.ok(&["node", "remove", name, "--move-queue", "--yes"]);
    }
    until(START, "no takeover is left", || cluster.has_no_takeover().then_some(()));
    cluster.ctl.ok(&["route", "set", "default", "--to", &cluster.sink_addr.to_string()]);
    cluster.ctl.ok(&["queue", "retry", "--all"]);
    book.settle(&hop, QUIET).demand_whole();
}

#[test]
#[ignore = "extended: a holder has 300 ms for its answer"]
fn a_successor_asks_the_lost_node_what_has_ended() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    let apart = |now: &Settled| (0..3).find(|first| *first != now.leader && now.shadow_of(*first) != now.leader);
    let settled = cluster.settled_and("a follower has its copies on the other follower", |now| apart(now).is_some());
    let first = apart(&settled).unwrap();
    let book = Book::default();
    let late = SocketAddr::from(([127, 0, 0, 1], free_port()));
    cluster.ctl.says(&format!("route add late.example --to {late}"), 0, &[]);
    load(&cluster, first, &book, "ended").burst(4, 5);
    // Only its first recipient gets this message before the takeover.
    let mut wire = Wire::greeted("127.0.31.7", cluster.nodes[first].smtp).unwrap();
    for line in
        ["EHLO device.example", "MAIL FROM:<a@corp.example>", "RCPT TO:<b@corp.example>", "RCPT TO:<c@late.example>"]
    {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to("Subject: half\r\n\r\n.", "250").unwrap();
    let settled = cluster.settled_and("its copies are still there", |now| apart(now) == Some(first));
    let shadow = settled.shadow_of(first);
    let leader = settled.leader;
    cluster.kill_node(shadow);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
    let own = cluster.own_ctl(first);
    until(START, "the deliveries are recorded", || {
        (own.try_json(&["queue", "summary"])?["by_domain"] == serde_json::json!({"late.example": 1})).then_some(())
    });
    // Before it has chosen another shadow, so the copies that are taken over are outdated.
    stop(cluster.procs[first].as_ref().unwrap().pid());
    cluster.restart_node(shadow);
    // The successor then waits for the end of the lease after the takeover, and the node returns meanwhile.
    let sooner = ["settings", "set", "shadow_takeover_secs=3", "--no-wait"];
    until(START, "two members answer", || cluster.own_ctl(leader).run(&sooner).status.success().then_some(()));
    let leader = cluster.procs[leader].as_ref().unwrap();
    until(START, "the takeover", || leader.log_text().contains("a node is lost").then_some(()));
    cluster.procs[first].as_ref().unwrap().signal(Signal::CONT);
    cluster.settled();
    let late = NextHop::start(late);
    cluster.ctl.says("queue retry --all", 0, &[]);
    until_queues_are_empty(&cluster);
    Harm::Repeated.rule_out(|| assert_eq!((book.account(&hop).most, late.arrived().len()), (1, 1)));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_message_that_arrives_during_a_removal_stops_it() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    cluster.sink.kill();
    let file = cluster.path().join("token.toml");
    cluster.ctl.ok(&["api-token", "create", "script", "--role", "admin", "--out", file.to_str().unwrap()]);
    let text = std::fs::read_to_string(file).unwrap();
    let bearer = format!("Authorization: Bearer {}", text.split('"').find(|part| part.starts_with("PHT1-")).unwrap());
    for connector in cluster.ctl.ok(&["connector", "list", "-o", "name"]).lines() {
        cluster.ctl.ok(&["connector", "set", connector, "--shadow", "off"]);
    }
    cluster.ctl.ok(&["node", "set", "n3", "--role", "learner"]);
    until(START, "no node has a shadow", || (0..3).all(|index| shadow_of(&cluster, index).is_none()).then_some(()));
    cluster.wait_healthy();
    let (script, device) = (cluster.stranger(0), Device::new("127.0.31.7", cluster.nodes[1].smtp));

    // The removal finds n2 empty, and then waits for n3 for almost four seconds. `posthousectl` would drain n2 first.
    cluster.procs[2].as_ref().unwrap().signal(Signal::STOP);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(500));
            device.send("late", "anna@corp.example");
        });
        let answer = script.request("/api/v1/RemoveNode", &["-H", &bearer, "--data-binary", r#"{"node": "n2"}"#]);
        assert!(answer.body.contains("n2 still has messages"), "{}", answer.body);
    });
}
