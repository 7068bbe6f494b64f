//! A second node has a copy of each accepted message, and takes over when the first is lost. Nodes are destroyed with
//! their disks, paused and cut off from the quorum: nothing that was acknowledged is lost, and only what was in flight
//! is delivered twice. One node is destroyed under load; `POSTHOUSE_TEST_FULL=1` destroys ten.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::demand_load;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::lost_nodes::times_to_first_delivery;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Book, Harm, Load, NextHop, TestCluster, free_port, until};
use rustix::process::Signal;
use serde_json::{Value, json};

const PACE: Duration = Duration::from_millis(100);
pub(super) const QUIET: Duration = Duration::from_secs(60);
/// As in the tests with SIGKILL: what a next hop accepted before that is recorded.
const WRITTEN_WITHIN: Duration = Duration::from_secs(5);

/// From the loss of a node to the first of its messages at the next hop, in a full run.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(9);

fn stage() -> Stage<'static> {
    Stage { node_lines: "[queue]\nglitch_retry_interval = \"1s\"\n", ..Stage::loopback() }
}

/// A cluster whose printers get this policy, and a next hop instead of the sink. Where a message must have two copies,
/// the policy is `require`: with `prefer`, a pause of the disk may cost it the second one.
pub(crate) fn cluster(policy: &str) -> (TestCluster, NextHop) {
    let mut cluster = TestCluster::start_on(&stage());
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", policy]);
    cluster.settled();
    (cluster, hop)
}

/// Waits until every node answers and has no message left. Until then a duplicate may still arrive.
pub(super) fn until_queues_are_empty(cluster: &TestCluster) {
    until(START, "the queues of all nodes are empty", || {
        let queue = cluster.ctl.try_json(&["queue", "summary"])?;
        let is_complete = queue["arriving"] == json!([]) && queue["unreachable"] == json!([]);
        (is_complete && queue["messages"] == 0).then_some(())
    });
}

fn metric(cluster: &TestCluster, index: usize, name: &str) -> Option<f64> {
    let (_, page) = cluster.node_page(index, "/metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

pub(crate) fn load<'a>(cluster: &TestCluster, index: usize, book: &'a Book, prefix: &'a str) -> Load<'a> {
    Load { target: cluster.nodes[index].smtp, book, prefix, pace: PACE, bytes: None, seed: 7 }
}

/// With `POSTHOUSE_TEST_FULL=1`: ten nodes instead of one.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_destroyed_node_loses_no_message() {
    let (mut cluster, hop) = cluster("require");
    let (losses, devices) = if is_full() { (10, 8) } else { (1, 8) };
    let (book, stop, target) = (Book::default(), AtomicBool::new(false), cluster.smtp);
    let load = Load { target, book: &book, prefix: "destroyed", pace: PACE, bytes: None, seed: 1 };
    let (began, mut deaths, mut slowest) = (Instant::now(), Vec::new(), Duration::ZERO);
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| load.run(devices, &stop));
        for number in 0..losses {
            std::thread::sleep(Duration::from_secs(3));
            // Messages wait in all spools.
            hop.greets(false);
            std::thread::sleep(Duration::from_secs(3));
            // A lost leader is replaced first, which takes longer with the timeouts of these tests.
            let index = (cluster.leader() + 1 + number % 2) % 3;
            let name = cluster.nodes[index].name.clone();
            let waiting = Book::default();
            let (load, prefix) = (self::load, format!("waiting{number}"));
            until(START, "messages wait", || load(&cluster, index, &waiting, &prefix).send(5).ok());
            let struck = Instant::now();
            cluster.kill_node(index);
            deaths.push((name.clone(), [struck, Instant::now()]));
            std::fs::remove_dir_all(cluster.nodes[index].dir.join("data/spool")).unwrap();
            hop.greets(true);
            until(START, "the first message of the lost node", || {
                (waiting.account(&hop).lost.len() < waiting.promised()).then_some(())
            });
            slowest = slowest.max(ran_since(struck));
            waiting.settle(&hop, QUIET).demand_whole();
            cluster.replace_node(&stage(), index, &name);
            cluster.settled();
        }
    });
    let rate = demand_load(book.promised(), ran_since(began));
    let account = book.settle(&hop, QUIET);
    let in_flight: usize = deaths.iter().map(|(name, death)| hop.in_flight(name, *death, WRITTEN_WITHIN).len()).sum();
    println!(
        "SHADOW {losses} nodes destroyed with their disks: promised {} ({rate:.0} a second), lost {}, twice {} of {in_flight} \
         in flight; the first message of a lost node left after {slowest:?}; refused {:?}",
        account.promised,
        account.lost.len(),
        account.duplicates,
        book.refusals(),
    );
    account.demand_whole();
    Harm::Repeated.rule_out(|| {
        assert!(account.duplicates <= in_flight, "more arrived twice than were in flight");
    });
    assert!(!is_full() || slowest <= TAKEN_OVER_WITHIN, "the first message of a lost node left after {slowest:?}");
}

#[test]
#[ignore = "full: CI has a story of the simulation; storm"]
fn killed_and_paused_nodes_are_taken_over() {
    for (way, took) in times_to_first_delivery(5) {
        let time_max = Duration::from_secs(if way.ends_with("leader") { 9 } else { 6 });
        println!("TAKEOVER of a {way}: the first message left after {took:.2?}");
        assert!(took <= time_max, "{way}: {took:?}");
    }
}

/// The node that has the copies of another one.
pub(super) fn shadow_of(cluster: &TestCluster, index: usize) -> Option<usize> {
    let shadow = member(&cluster.ctl.try_json(&["status"])?, &cluster.nodes[index].name)["shadow"].clone();
    cluster.nodes.iter().position(|node| shadow == node.name.as_str())
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_destroyed_shadow_is_replaced_with_all_copies() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    // The shadow of the leader is a follower.
    let first = cluster.settled().leader;
    let book = Book::default();
    load(&cluster, first, &book, "before").burst(4, 10);
    let shadow = cluster.settled().shadow_of(first);
    cluster.kill_node(shadow);
    until(START, "messages get two copies again", || load(&cluster, first, &book, "after").send(5).ok());
    cluster.settled();
    let name = cluster.nodes[shadow].name.clone();
    std::fs::remove_dir_all(cluster.nodes[shadow].dir.join("data/spool")).unwrap();
    cluster.replace_node(&stage(), shadow, &name);
    cluster.settled();
    // Only the new copies are left.
    cluster.kill_node(first);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_node_with_the_last_copies_is_not_removed() {
    let (mut cluster, _hop) = cluster("require");
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=3600"]);
    let lost = (cluster.leader() + 1) % 3;
    let lost_name = cluster.nodes[lost].name.clone();
    // Without its vote, the quorum does not forbid the removal.
    cluster.ctl.ok(&["node", "set", &lost_name, "--role", "learner"]);
    let shadow_name = cluster.nodes[cluster.settled().shadow_of(lost)].name.clone();
    cluster.kill_node(lost);
    cluster.ctl.ok(&["node", "drain", &shadow_name]);
    let (_, said) = cluster.ctl.fails(&["node", "remove", &shadow_name, "--yes"]);
    assert!(said.contains("PH-NODE-017") && said.contains(&format!("{lost_name} does not answer")), "{said}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_paused_node_delivers_nothing_that_was_taken_over() {
    let (cluster, hop) = cluster("require");
    hop.greets(false);
    let book = Book::default();
    let index = (cluster.leader() + 1) % 3;
    load(&cluster, index, &book, "paused").burst(4, 10);
    cluster.procs[index].as_ref().unwrap().signal(Signal::STOP);
    // The connections of the paused node stay open: what it was about to send when it goes on must not arrive.
    hop.greets(true);
    let account = book.settle(&hop, QUIET);
    account.demand_whole();
    cluster.procs[index].as_ref().unwrap().signal(Signal::CONT);
    cluster.settled();
    until_queues_are_empty(&cluster);
    book.account(&hop).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_node_that_returns_gives_its_messages_away() {
    let (mut cluster, hop) = cluster("off");
    // Without copies, the messages wait for the disk of their node.
    hop.greets(false);
    let (alone, copied) = (Book::default(), Book::default());
    let index = (cluster.leader() + 1) % 3;
    load(&cluster, index, &alone, "alone").burst(1, 5);
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    cluster.settled();
    load(&cluster, index, &copied, "copied").burst(1, 5);
    cluster.kill_node(index);
    hop.greets(true);
    copied.settle(&hop, QUIET).demand_whole();
    assert_eq!(alone.account(&hop).lost.len(), 5, "nothing has these messages");
    let takeovers = |cluster: &TestCluster| metric(cluster, (index + 1) % 3, "posthouse_shadow_takeovers");
    until(START, "the takeover waits for them", || takeovers(&cluster).filter(|open| *open == 1.0));
    hop.greets(false);
    cluster.restart_node(index);
    let name = cluster.nodes[index].name.as_str();
    until(START, "they are on another node", || {
        let queue = cluster.ctl.try_json(&["queue", "summary"])?;
        let [said, silent] =
            ["arriving", "unreachable"].map(|field| queue[field].as_array().unwrap().contains(&json!(name)));
        // The returned node has all ten for a moment, also those that were delivered.
        assert!(
            queue["messages"].as_u64() >= Some(5) || said || silent,
            "a queue without them looks complete: {queue}"
        );
        (queue["messages"] == 5 && queue["by_node"][name] == 0 && !said).then_some(())
    });
    hop.greets(true);
    cluster.wait_healthy();
    until(START, "the takeover is finished", || takeovers(&cluster).filter(|open| *open == 0.0));
    for book in [&alone, &copied] {
        book.settle(&hop, QUIET).demand_at_most(1);
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_machine_that_joins_again_delivers_nothing_twice() {
    let (mut cluster, hop) = cluster("off");
    hop.greets(false);
    let (alone, copied) = (Book::default(), Book::default());
    let index = (cluster.leader() + 1) % 3;
    load(&cluster, index, &alone, "alone").burst(1, 5);
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    cluster.settled();
    load(&cluster, index, &copied, "copied").burst(1, 5);
    cluster.kill_node(index);
    cluster.ctl.ok(&["node", "remove", &cluster.nodes[index].name, "--yes", "--force"]);
    hop.greets(true);
    copied.settle(&hop, QUIET).demand_whole();
    cluster.restart_node(index);
    let own = cluster.own_ctl(index);
    until(START, "the machine leaves", || own.run(&["node", "leave"]).status.success().then_some(()));
    own.ok(&["node", "add", "--token", &cluster.token("voter")]);
    cluster.wait_healthy();
    // The machine delivers nothing before it has asked all members about its messages.
    alone.settle(&hop, QUIET).demand_whole();
    until_queues_are_empty(&cluster);
    for book in [&alone, &copied] {
        book.account(&hop).demand_at_most(1);
    }
}

#[test]
fn mail_goes_on_without_a_quorum() {
    let (mut cluster, hop) = cluster("prefer");
    let last = cluster.leader();
    for index in (0..3).filter(|index| *index != last) {
        cluster.kill_node(index);
    }
    let book = Book::default();
    until(START, "the last node accepts messages", || load(&cluster, last, &book, "single").send(5).ok());
    book.settle(&hop, QUIET).demand_whole();
    // The client is told to try again if two copies are required.
    cluster.restart_node((last + 1) % 3);
    until(START, "two members answer", || {
        cluster.ctl.run(&["connector", "set", "printers", "--shadow", "require"]).status.success().then_some(())
    });
    cluster.settled();
    let required = Book::default();
    load(&cluster, last, &required, "required").burst(1, 3);
    required.settle(&hop, QUIET).demand_whole();
    cluster.kill_node((last + 1) % 3);
    until(START, "a message is refused", || {
        let _ = load(&cluster, last, &required, "refused").send(1);
        required.refusals().keys().any(|reply| reply.contains("451 4.4.0")).then_some(())
    });
    let account = required.settle(&hop, QUIET);
    account.demand_whole();
    assert_eq!(hop.arrived().keys().filter(|id| id.starts_with("refused")).count(), account.promised - 3);
}

// What administrators see.

/// A member in `status`.
fn member(status: &Value, name: &str) -> Value {
    let members = status["members"].as_array().unwrap();
    members.iter().find(|member| member["name"] == name).unwrap_or_else(|| panic!("{name}: {status}")).clone()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_drained_node_moves_its_queue_and_can_be_switched_off() {
    let (mut cluster, hop) = cluster("prefer");
    // Nothing listens there, so all messages wait.
    let nowhere = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "set", "default", "--to", &nowhere]);
    let book = Book::default();
    let index = (cluster.leader() + 1) % 3;
    load(&cluster, index, &book, "moved").burst(4, 10);
    let name = cluster.nodes[index].name.clone();
    let drained = cluster.ctl.run(&["node", "drain", &name, "--move-queue"]);
    let said = String::from_utf8_lossy(&drained.stderr);
    assert!(drained.status.success() && said.contains("has no messages left and can be switched off"), "{said}");
    let queue = cluster.ctl.json(&["queue", "summary"]);
    assert_eq!((&queue["messages"], &queue["by_node"][&name]), (&json!(40), &json!(0)), "{queue}");
    cluster.kill_node(index);
    std::fs::remove_dir_all(cluster.nodes[index].dir.join("data/spool")).unwrap();
    cluster.ctl.ok(&["route", "set", "default", "--to", &cluster.sink_addr.to_string(), "--no-wait"]);
    cluster.ctl.ok(&["queue", "retry", "--all", "--on-node", &cluster.nodes[(index + 1) % 3].name]);
    book.settle(&hop, QUIET).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_queue_without_copies_moves_across_a_restart() {
    let (mut cluster, hop) = cluster("off");
    let nowhere = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "set", "default", "--to", &nowhere]);
    let book = Book::default();
    let index = (cluster.leader() + 1) % 3;
    load(&cluster, index, &book, "alone").burst(4, 50);
    let name = cluster.nodes[index].name.clone();
    let mut drain = cluster.ctl.command(&["node", "drain", &name, "--move-queue"]);
    let drain = drain.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let moves = |cluster: &TestCluster| Some(member(&cluster.ctl.try_json(&["status"])?, &name)["moves_queue"] == true);
    until(START, "the state has it", || moves(&cluster).filter(|moves| *moves));
    cluster.kill_node(index);
    cluster.restart_node(index);
    let drained = drain.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&drained.stderr);
    assert!(drained.status.success() && said.contains("has no messages left and can be switched off"), "{said}");
    cluster.ctl.ok(&["node", "resume", &name]);
    until(START, "it is over", || moves(&cluster).filter(|moves| !*moves));
    cluster.ctl.ok(&["node", "remove", &name, "--move-queue", "--yes"]);
    // Of two nodes, the drained one keeps the second copies.
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "prefer"]);
    let leader = cluster.leader();
    let other = (0..3).find(|other| ![index, leader].contains(other)).unwrap();
    cluster.ctl.ok(&["node", "drain", &cluster.nodes[other].name, "--move-queue"]);
    let queue = cluster.ctl.json(&["queue", "summary"]);
    assert_eq!(queue["by_node"][&cluster.nodes[leader].name], 200, "{queue}");
    cluster.ctl.ok(&["route", "set", "default", "--to", &cluster.sink_addr.to_string()]);
    cluster.ctl.ok(&["queue", "retry", "--all"]);
    book.settle(&hop, QUIET).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn status_names_messages_with_one_copy_and_those_of_a_lost_node() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    let lost = 0;
    let name = cluster.nodes[lost].name.clone();
    let book = Book::default();
    load(&cluster, lost, &book, "lost").burst(1, 5);
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "prefer"]);
    let last = cluster.settled().shadow_of(lost);
    let survivor = cluster.nodes[last].name.clone();
    // Without a quorum nobody takes them over.
    for index in (0..3).filter(|index| *index != last) {
        cluster.kill_node(index);
    }
    until(START, "the last node accepts messages", || load(&cluster, last, &book, "single").send(2).ok());
    let status = until(START, "status has both", || {
        let status = cluster.ctl.try_json(&["status"])?;
        let (alone, gone) = (member(&status, &survivor), member(&status, &name));
        let is_alone = alone["single_copies"] == book.promised() - 5 && alone["single_copies_cause"] == "no_quorum";
        (is_alone && gone["waiting_copies"] == 5).then_some(status)
    });
    let warnings = status["warnings"].to_string();
    assert!(warnings.contains(&format!("5 messages wait for {name}: without a quorum")), "{warnings}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_message_that_was_taken_over_has_one_story() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    let book = Book::default();
    let index = (cluster.leader() + 1) % 3;
    let name = cluster.nodes[index].name.clone();
    load(&cluster, index, &book, "story").burst(1, 1);
    cluster.kill_node(index);
    let listed = |cluster: &TestCluster| {
        let queue = cluster.ctl.try_json(&["queue", "list"])?;
        let nodes: Vec<_> = queue["messages"].as_array()?.iter().map(|message| message["node"].clone()).collect();
        (!nodes.is_empty() && nodes.iter().all(|node| *node != name.as_str())).then_some(nodes.len())
    };
    assert_eq!(until(START, "another node has the message", || listed(&cluster)), 1);
    cluster.restart_node(index);
    cluster.wait_healthy();
    assert_eq!(until(START, "the node has given it up", || listed(&cluster)), 1);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
    let story = until(START, "its delivery is tracked", || {
        let found = cluster.ctl.try_json(&["message", "trace"])?;
        (found["messages"][0]["status"] == "delivered").then_some(found)
    });
    assert_eq!(story["messages"].as_array().unwrap().len(), 1, "{story}");
    let message = &story["messages"][0];
    let events: Vec<&str> =
        message["events"].as_array().unwrap().iter().filter_map(|one| one["event"].as_str()).collect();
    let count = |word: &str| events.iter().filter(|event| **event == word).count();
    assert_eq!((count("accepted"), count("taken_over"), count("delivered")), (1, 1, 1), "{story}");
    assert_eq!(message["node"], name.as_str());
    until(START, "the first node does not count it as its own any more", || {
        (cluster.ctl.json(&["message", "trace", "--status", "queued"])["messages"] == json!([])).then_some(())
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn copies_follow_the_sites_of_the_nodes() {
    let (cluster, hop) = cluster("require");
    hop.greets(false);
    let book = Book::default();
    load(&cluster, 0, &book, "north").burst(1, 5);
    for (name, site) in [("n1", "site=north"), ("n2", "site=south"), ("n3", "site=north")] {
        cluster.ctl.ok(&["node", "set", name, "--label", site]);
    }
    // 20 seconds after the last change.
    cluster.settled_and("n1 and n3 have their copies at the other site", |now| {
        now.shadows[0] == Some(1) && now.shadows[2] == Some(1)
    });
    hop.greets(true);
    book.settle(&hop, QUIET).demand_at_most(1);
}
