//! The last node of a cluster delivers on the word of an administrator, and its protection returns by itself.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::cluster::{EVERY_SECOND, START};
use posthouse_tests::{Book, NextHop, TestCluster, until};

use super::shadow::{QUIET, load, until_queues_are_empty};

/// The lease of a node has ended after this time without a quorum.
pub(super) const LEASE_OVER: Duration = Duration::from_secs(4);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_survivor_frees_the_mail_of_a_lost_site() {
    let mut cluster = TestCluster::start_with(EVERY_SECOND);
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    let south = cluster.leader();
    let north = [(south + 1) % 3, (south + 2) % 3];
    label(&cluster, std::array::from_fn(|index| if index == south { "south" } else { "north" }));
    let (ctl, name) = (cluster.own_ctl(south), cluster.nodes[south].name.clone());
    move_copies(&cluster, north, south);
    ctl.says("connector set printers --shadow require", 0, &[]);
    // The copies of the south may move once more, to a node that has just been resumed.
    let may_fail = format!("site south ({name}) may fail");
    let status = until(START, "the south may fail", || Some(ctl.status()).filter(|status| status.contains(&may_fail)));
    assert!(status.contains("must not fail: the other nodes would have no"), "{status}");
    ctl.says("node deliver-alone --with-copies --yes", 6, &["this node has a quorum"]);

    hop.refuses(Some("451 4.3.0 later"));
    let (own, copied) = (Book::default(), Book::default());
    load(&cluster, south, &own, "own").burst(1, 5);
    north.iter().for_each(|index| _ = load(&cluster, *index, &copied, "copied").burst(1, 5));
    cluster.settled_and("the copies are in the south", |now| north.map(|index| now.shadows[index]) == [Some(south); 2]);
    north.iter().for_each(|index| cluster.kill_node(*index));
    std::thread::sleep(LEASE_OVER);
    hop.refuses(None);
    let log = cluster.procs[south].as_ref().unwrap().log_text();
    assert!(!log.contains("a node is lost"), "a proposal would take effect when the others are back");
    let shown = ["has the copies of 5 messages of", "they arrive twice", "needs a confirmation"];
    ctl.says("node deliver-alone --with-copies", 2, &shown);
    until(START, "status has the command", || ctl.status().contains("deliver-alone --with-copies").then_some(()));
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!([own.account(&hop).lost.len(), copied.account(&hop).lost.len()], [5, 10], "nothing was ordered yet");

    ctl.says("node deliver-alone --yes", 0, &["delivers its messages without a quorum until it is restarted"]);
    own.settle(&hop, QUIET).demand_whole();
    assert_eq!(copied.account(&hop).lost.len(), 10, "without the flag, copies stay where they are");
    ctl.says("node deliver-alone --with-copies --yes", 0, &["and 10 messages of other nodes"]);
    copied.settle(&hop, QUIET).demand_whole();

    // The restart must not make it forget whose messages it has delivered.
    cluster.procs[south].take().unwrap().terminate();
    cluster.restart_node(south);
    until(START, "it is ordered again", || ctl.run(&["node", "deliver-alone", "--yes"]).status.success().then_some(()));
    let is_alone = || ctl.status().contains("delivers without a quorum");
    until(START, "status warns", || is_alone().then_some(()));
    north.iter().for_each(|index| cluster.restart_node(*index));
    until(START, "deliver-alone has ended", || (!is_alone()).then_some(()));
    cluster.settled_and("all is well", |now| now.is_well);
    until_queues_are_empty(&cluster);
    copied.account(&hop).demand_at_most(1);
}

pub(super) fn label(cluster: &TestCluster, sites: [&str; 3]) {
    for (node, site) in cluster.nodes.iter().zip(sites) {
        cluster.ctl.ok(&["node", "set", &node.name, "--label", &format!("site={site}")]);
    }
}

/// Copies leave a drained node at once. Otherwise they would follow the labels after 20 seconds.
fn move_copies(cluster: &TestCluster, from: [usize; 2], to: usize) {
    from.iter().for_each(|index| _ = cluster.ctl.ok(&["node", "drain", &cluster.nodes[*index].name]));
    cluster.settled_and("the copies have moved", |now| from.map(|index| now.shadows[index]) == [Some(to); 2]);
    from.iter().for_each(|index| _ = cluster.ctl.ok(&["node", "resume", &cluster.nodes[*index].name]));
    cluster.wait_healthy();
}
