//! Two copies are two whole copies: damage on either side is found at rest and mended from the other. A message that no
//! node has whole is returned to its sender.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use posthouse_tests::cluster::{START, binary};
use posthouse_tests::{Book, Harm, Load, NextHop, TestCluster, until};

use super::last_copies::shadow_and_third;
use super::shadow::{QUIET, cluster, load, until_queues_are_empty};

/// The first place with the content of a message, in the files of a node's spool that have this ending.
fn find_content(cluster: &TestCluster, index: usize, ending: &str) -> Option<(PathBuf, usize)> {
    let files = std::fs::read_dir(cluster.nodes[index].dir.join("data/spool")).ok()?.map(|entry| entry.unwrap().path());
    let first = b"X-Ledger: rotten";
    files.filter(|path| path.extension().is_some_and(|end| end == ending)).find_map(|path| {
        let at = std::fs::read(&path).ok()?.windows(first.len()).position(|bytes| bytes == first)?;
        Some((path, at))
    })
}

fn damage((file, at): (PathBuf, usize)) {
    std::fs::File::options().write(true).open(file).unwrap().write_all_at(b"#", at as u64).unwrap();
}

fn has_logged(cluster: &TestCluster, index: usize, text: &str) -> Option<()> {
    cluster.procs[index].as_ref().unwrap().log_text().contains(text).then_some(())
}

/// A cluster without takeovers, on whose first node five messages are held: nothing reads them for a delivery.
fn with_held_messages() -> (TestCluster, NextHop, Book) {
    let (cluster, hop) = cluster("require");
    hop.greets(false);
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=3600"]);
    let book = Book::default();
    Load { bytes: Some(20_000), ..load(&cluster, 0, &book, "rotten") }.burst(1, 5);
    cluster.ctl.ok(&["queue", "hold", "--all", "--yes"]);
    (cluster, hop, book)
}

/// Restarts a node, and returns how many damaged copies its check finds.
fn restart_and_check(cluster: &mut TestCluster, index: usize) -> u64 {
    let checks = |cluster: &TestCluster| -> Vec<String> {
        let log = cluster.procs[index].as_ref().unwrap().log_text();
        log.lines().filter(|line| line.contains("spool verified")).map(str::to_owned).collect()
    };
    let before = checks(cluster).len();
    cluster.kill_node(index);
    cluster.restart_node(index);
    let line = until(START, "it has checked its spool", || checks(cluster).get(before).cloned());
    serde_json::from_str::<serde_json::Value>(&line).unwrap()["damaged_copies"].as_u64().unwrap()
}

/// Leaves a node switched off, with one octet changed in the content of its first message or copy.
fn stop_with_damage(cluster: &mut TestCluster, index: usize) {
    // A start moves the content from the log into files.
    assert_eq!(restart_and_check(cluster, index), 0);
    let place = until(START, "a file has the content", || find_content(cluster, index, "blob"));
    cluster.kill_node(index);
    damage(place);
}

/// Repeated, because a message comes back as another node has it: held.
fn release(cluster: &TestCluster, hop: &NextHop, book: &Book, lost: usize) {
    hop.greets(true);
    Harm::Lost.rule_out(|| {
        until(QUIET, "the messages arrive", || {
            cluster.ctl.run(&["queue", "release", "--all", "--yes"]);
            cluster.ctl.run(&["queue", "retry", "--all"]);
            (book.account(hop).lost.len() == lost).then_some(())
        });
    });
    let account = book.account(hop);
    Harm::Altered.rule_out(|| assert!(account.altered.is_empty(), "{:?}", account.altered));
    Harm::Repeated.rule_out(|| assert_eq!(account.most, 1));
}

fn allow_takeovers(cluster: &TestCluster) {
    until(START, "a leader takes the setting", || {
        cluster.ctl.run(&["settings", "set", "shadow_takeover_secs=5"]).status.success().then_some(())
    });
}

#[test]
#[ignore = "full: CI has a story of the simulation"]
fn a_message_beyond_repair_is_named_and_returned() {
    let (mut cluster, hop, book) = with_held_messages();
    let (shadow, third) = shadow_and_third(&cluster);
    cluster.kill_node(third);
    [0, shadow].into_iter().for_each(|index| stop_with_damage(&mut cluster, index));
    (0..3).for_each(|index| cluster.restart_node(index));
    let id = until(2 * START, "a message has failed", || {
        let failed = cluster.ctl.try_json(&["message", "trace", "--status", "failed"])?;
        failed["messages"][0]["id"].as_str().map(str::to_owned)
    });
    until(START, "status names it", || {
        let warnings = cluster.ctl.try_json(&["status"])?["warnings"].to_string();
        warnings.contains(&format!("n1 has lost 1 message: {id}")).then_some(())
    });
    release(&cluster, &hop, &book, 1);
    until_queues_are_empty(&cluster);
    let story = cluster.ctl.ok(&["message", "show", &id]);
    assert!(story.contains("554 5.3.0"), "{story}");
    assert_eq!(hop.arrived().len(), 5, "four messages and a report");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn what_a_repair_has_quarantined_goes_when_another_node_has_delivered_it() {
    let (mut cluster, hop, book) = with_held_messages();
    cluster.kill_node(0);
    let dir = cluster.nodes[0].dir.clone();
    damage(find_content(&cluster, 0, "log").expect("the log has the content"));
    let repair =
        Command::new(binary("posthouse")).args(["repair-spool", "--config"]).arg(dir.join("node.toml")).output();
    let said = format!("{:?}", repair.unwrap());
    assert!(said.contains("quarantine"), "{said}");
    cluster.restart_node(0);
    release(&cluster, &hop, &book, 0);
    until(START, "the quarantine is empty", || {
        let status = cluster.ctl.try_json(&["status"])?;
        let is_empty = |one: &serde_json::Value| one["reachable"] == true && one["quarantined"] == 0;
        status["members"].as_array()?.iter().all(is_empty).then_some(())
    });
}

/// No delivery finds the damage before the successor has compared its copies with the first node's messages.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_damaged_copy_does_not_replace_the_whole_message() {
    let (mut cluster, hop, book) = with_held_messages();
    let (shadow, _) = shadow_and_third(&cluster);
    cluster.kill_node(0);
    stop_with_damage(&mut cluster, shadow);
    cluster.restart_node(shadow);
    allow_takeovers(&cluster);
    until(START, "the takeover", || has_logged(&cluster, shadow, "messages of a lost node were taken over"));
    assert!(has_logged(&cluster, shadow, "damaged").is_some(), "the damage was never met");
    cluster.restart_node(0);
    release(&cluster, &hop, &book, 0);
    until_queues_are_empty(&cluster);
    book.account(&hop).demand_at_most(1);
}
