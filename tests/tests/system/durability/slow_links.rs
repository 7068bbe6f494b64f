//! Nodes at different sites, with 40 ms and 20 Mbit/s between them: messages get their second copy as fast as the link
//! allows, clients wait as long as their connector says, and the copies are complete again after the link was cut.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::{Duration, Instant};

use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::faults::slow_link::SlowLink;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Book, Load, NextHop, TestCluster, until};

const QUIET: Duration = Duration::from_secs(60);
/// For all copies over the link, several times.
const COPIED_WITHIN: Duration = Duration::from_secs(180);
/// One way.
const DELAY: Duration = Duration::from_millis(20);
const MBIT: u32 = 20;
const SCAN_BYTES: usize = 3_000_000;
/// Scans that must have two copies, and others.
const REQUIRED: usize = 2;
const PREFERRED: usize = 8;

/// How long the link needs for as many scans.
fn link_time(scans: usize) -> Duration {
    Duration::from_secs_f64((scans * SCAN_BYTES * 8) as f64 / f64::from(MBIT * 1_000_000))
}

/// Has other nodes reach this one over a slow link only.
fn move_behind_link(cluster: &mut TestCluster, index: usize) -> SlowLink {
    let node = cluster.nodes[index].clone();
    let link = SlowLink::to(node.rpc, DELAY, MBIT);
    let file = node.dir.join("node.toml");
    let (text, listen) = (std::fs::read_to_string(&file).unwrap(), format!("listen = \"{}\"\n", node.rpc));
    let both = format!("{listen}advertise = \"{}\"\n", link.address);
    assert!(text.contains(&listen));
    cluster.kill_node(index);
    std::fs::write(&file, text.replacen(&listen, &both, 1)).unwrap();
    cluster.restart_node(index);
    cluster.wait_healthy();
    until(START, "the other nodes know its new address", || {
        cluster.ctl.try_json(&["status"])?.to_string().contains(&link.address.to_string()).then_some(())
    });
    link
}

#[test]
#[ignore = "full: CI has copies over a fast link only"]
fn copies_are_made_as_fast_as_the_link_allows() {
    let lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
    let mut cluster = TestCluster::start_on(&Stage { node_lines: lines, ..Stage::loopback() });
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    let links = [0, 1, 2].map(|index| move_behind_link(&mut cluster, index));
    let index = (cluster.settled().leader + 1) % 3;
    // All messages wait, so that their copies matter.
    hop.greets(false);
    let book = Book::default();
    let target = cluster.nodes[index].smtp;
    let load = |prefix, bytes| Load { target, book: &book, prefix, pace: Duration::ZERO, bytes: Some(bytes), seed: 3 };

    // Each of these has a `250` after two syncs, so a client waits for the link. Where the machine is too busy, it is
    // told to send its message again.
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    let began = Instant::now();
    for _ in 0..REQUIRED {
        until(COPIED_WITHIN, "a scan has two copies", || load("required", SCAN_BYTES).send(1).ok());
    }
    let required = ran_since(began);
    // Each of these waits for a second at most, and most of them get their copies later.
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "prefer"]);
    let preferred = load("preferred", SCAN_BYTES).burst(4, PREFERRED / 4);
    let small = load("small", 2_000).burst(4, 10);
    println!(
        "LINK  {MBIT} Mbit/s, {:?}: {REQUIRED} scans with two copies in {required:?} (the link alone: {:?}), {PREFERRED} with one \
         in {preferred:?} ({:?}), 40 small messages in {small:?}",
        2 * DELAY,
        link_time(REQUIRED),
        link_time(PREFERRED),
    );
    assert!(required >= link_time(REQUIRED) / 2, "they were not copied over this link");
    assert!(required <= link_time(REQUIRED) * 2, "the link was idle");
    assert!(preferred < link_time(PREFERRED), "clients waited for the link");
    cluster.settled();

    links.iter().for_each(|link| link.carries(false));
    load("alone", 2_000).burst(2, 5);
    std::thread::sleep(Duration::from_secs(4));
    load("alone", 2_000).burst(2, 5);
    links.iter().for_each(|link| link.carries(true));
    cluster.settled();
    cluster.kill_node(index);
    hop.greets(true);
    let account = book.settle(&hop, QUIET);
    assert_eq!(account.promised, REQUIRED + PREFERRED + 40 + 20);
    account.demand_whole();
}
