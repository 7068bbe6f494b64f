//! The last whole copy of a message is delivered, wherever it is: on a machine that the cluster has forgotten, or on
//! the node whose messages were taken over.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::{START, binary};
use posthouse_tests::{Book, Load, TestCluster, until};

use super::shadow::{QUIET, cluster, load, shadow_of, until_queues_are_empty};

/// The node that has the copies of the first one, and the third.
fn shadow_and_third(cluster: &TestCluster) -> (usize, usize) {
    let shadow = until(START, "the first node has a shadow", || shadow_of(cluster, 0));
    (shadow, 3 - shadow)
}

#[test]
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
    assert_eq!(book.account(&hop).most, 1);
}

/// Changes one octet of the first message with this text in the content files of a spool.
fn damage(spool: &Path, text: &str) -> Option<()> {
    let files = std::fs::read_dir(spool).ok()?.map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "blob")).find_map(|path| {
        let at = std::fs::read(&path).ok()?.windows(text.len()).position(|bytes| bytes == text.as_bytes())?;
        std::fs::File::options().write(true).open(&path).ok()?.write_all_at(b"#", at as u64).ok()
    })
}

/// No delivery finds the damage before the successor has compared its copies with the first node's messages.
#[test]
fn a_damaged_copy_does_not_replace_the_whole_message() {
    let (mut cluster, hop) = cluster("require");
    hop.greets(false);
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=3600"]);
    let book = Book::default();
    Load { bytes: Some(20_000), ..load(&cluster, 0, &book, "rotten") }.burst(1, 5);
    // Nothing reads a held message for a delivery.
    cluster.ctl.ok(&["queue", "hold", "--all", "--yes"]);
    let (shadow, _) = shadow_and_third(&cluster);
    cluster.kill_node(0);
    // A start moves the copies from the log into files.
    cluster.kill_node(shadow);
    cluster.restart_node(shadow);
    until(START, "it has started", || cluster.own_ctl(shadow).try_json(&["status"]));
    until(START, "a copy is damaged", || damage(&cluster.nodes[shadow].dir.join("data/spool"), "rotten"));
    until(START, "a leader takes the setting", || {
        cluster.ctl.run(&["settings", "set", "shadow_takeover_secs=5"]).status.success().then_some(())
    });
    let has_logged = |cluster: &TestCluster, index: usize, text: &str| {
        cluster.procs[index].as_ref().unwrap().log_text().contains(text).then_some(())
    };
    until(START, "the takeover", || has_logged(&cluster, shadow, "messages of a lost node were taken over"));
    cluster.restart_node(0);
    until(START, "the first node offers its messages", || has_logged(&cluster, 0, "these messages are kept for"));
    // The successor asks within five seconds.
    std::thread::sleep(Duration::from_secs(6));
    hop.greets(true);
    // Repeated, because the message comes back as the first node has it: held.
    until(QUIET, "all messages arrive", || {
        cluster.ctl.run(&["queue", "release", "--all", "--yes"]);
        cluster.ctl.run(&["queue", "retry", "--all"]);
        book.account(&hop).lost.is_empty().then_some(())
    });
    until_queues_are_empty(&cluster);
    let account = book.account(&hop);
    account.demand_whole();
    assert_eq!(account.most, 1);
    assert!(has_logged(&cluster, shadow, "quarantine").is_some(), "the damage was never met");
}
