//! What becomes of the messages and the copies on a disk that has failed for good, or is full. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::faults::on_disk::{NODE, OnDisk};
use posthouse_tests::{Ability, Book, Load, TestCluster, needs, until};
use serde_json::json;

use super::shadow::shadow_of;

const SOON: Duration = Duration::from_secs(60);
/// Leftovers of a takeover are looked at every 30 seconds.
const QUIET: Duration = Duration::from_secs(120);

fn load<'a>(target: SocketAddr, book: &'a Book, prefix: &'a str) -> Load<'a> {
    Load { target, book, prefix, pace: Duration::ZERO, bytes: None, seed: 1 }
}

/// The node whose copies are on the disk of the test.
fn primary_of_the_disk(cluster: &TestCluster) -> usize {
    let settled = cluster.settled_and("a node has its copies on n3", |now| now.primary_of(NODE).is_some());
    settled.primary_of(NODE).unwrap()
}

/// Lets devices send while `meanwhile` runs, and some time before.
fn under_load<T>(target: SocketAddr, book: &Book, meanwhile: impl FnOnce() -> T) -> T {
    let (load, stop) =
        (Load { pace: Duration::from_millis(100), ..load(target, book, "load") }, AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| load.run(6, &stop));
        until_more(book, 50);
        meanwhile()
    })
}

fn until_more(book: &Book, messages: usize) {
    let wanted = book.promised() + messages;
    until(SOON, "more messages are accepted", || (book.promised() >= wanted).then_some(()));
}

fn until_given_away(cluster: &TestCluster, messages: usize) {
    until(SOON, "other nodes have all of them", || {
        let queue = cluster.ctl.try_json(&["queue", "summary"])?;
        (queue["messages"] == messages && queue["by_node"]["n3"] == 0 && queue["arriving"] == json!([])).then_some(())
    });
}

/// The second copies are not all that another node gets: what only this disk has is read from it, without a restart.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_failed_disk_gives_away_what_can_be_read() {
    needs!(Ability::Disks);
    let OnDisk { cluster, hop, disk } = OnDisk::start(512, "");
    hop.greets(false);
    let (target, book) = (cluster.nodes[NODE].smtp, Book::default());
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "off"]);
    load(target, &book, "single").burst(2, 10);
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    cluster.settled();
    load(target, &book, "copied").burst(2, 10);
    disk.fail();
    // No device comes: the node notices by itself.
    until_given_away(&cluster, 40);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_at_most(1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn copies_leave_a_failed_disk() {
    needs!(Ability::Disks);
    let OnDisk { cluster, hop, disk } = OnDisk::start(512, "");
    hop.greets(false);
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    let first = primary_of_the_disk(&cluster);
    let (target, book) = (cluster.nodes[first].smtp, Book::default());
    load(target, &book, "before").burst(1, 5);
    disk.fail();
    until(SOON, "messages get two copies again", || {
        load(target, &book, "after").send(1).ok()?;
        (shadow_of(&cluster, first)? == 1 - first).then_some(())
    });
    cluster.settled_without(NODE);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
}

#[test]
#[ignore = "extended: a long run under load"]
fn a_disk_that_fails_under_load_loses_no_message() {
    needs!(Ability::Disks);
    let OnDisk { cluster, hop, disk } = OnDisk::start(512, "");
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    cluster.settled();
    let book = Book::default();
    under_load(cluster.smtp, &book, || {
        // Messages wait in all spools, and leave while the disk fails.
        hop.greets(false);
        until_more(&book, 100);
        hop.greets(true);
        disk.fail();
        until_more(&book, 100);
    });
    book.settle(&hop, QUIET).demand_at_most(2);
}

#[test]
#[ignore = "full: CI has copies_leave_a_failed_disk"]
fn copies_leave_a_disk_that_fills_under_load() {
    needs!(Ability::Disks);
    let OnDisk { mut cluster, hop, disk } = OnDisk::start(512, "");
    hop.greets(false);
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    let (first, book) = (primary_of_the_disk(&cluster), Book::default());
    let filler = under_load(cluster.nodes[first].smtp, &book, || {
        let filler = disk.fill();
        until(SOON, "the other node gets the copies", || shadow_of(&cluster, first).filter(|shadow| *shadow != NODE));
        until_more(&book, 50);
        filler
    });
    // The takeover needs the vote of this node.
    std::fs::remove_file(filler).unwrap();
    cluster.settled();
    cluster.kill_node(first);
    hop.greets(true);
    book.settle(&hop, QUIET).demand_whole();
}

/// The failed disk could not record the takeover. After its repair, the node accepts messages before it learns of it.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn mail_accepted_after_an_unknown_takeover_is_kept() {
    needs!(Ability::Disks);
    let OnDisk { mut cluster, hop, disk } = OnDisk::start(512, "");
    hop.greets(false);
    let (target, before, after) = (cluster.nodes[NODE].smtp, Book::default(), Book::default());
    cluster.settled();
    load(target, &before, "before").burst(1, 5);
    disk.fail();
    until_given_away(&cluster, 5);
    let healthy = cluster.nodes[0].rpc.to_string();
    until(SOON, "the takeover is over", || {
        (cluster.ctl.try_json(&["status", "--endpoint", &healthy])?["takeovers"] == json!([])).then_some(())
    });
    (0..3).for_each(|index| cluster.kill_node(index));
    disk.cut();
    disk.restore();
    cluster.restart_node(NODE);
    until(SOON, "it accepts messages alone", || load(target, &after, "after").send(5).ok());
    // One member is missing, which might have them.
    cluster.restart_node(0);
    until(SOON, "status names the messages", || {
        let warnings = cluster.ctl.try_json(&["status", "--endpoint", &healthy])?["warnings"].to_string();
        warnings.contains("messages on n3 wait until all members have told").then_some(())
    });
    cluster.restart_node(1);
    hop.greets(true);
    after.settle(&hop, QUIET).demand_whole();
    before.settle(&hop, QUIET).demand_whole();
    until(SOON, "all queues are empty", || {
        (cluster.ctl.try_json(&["queue", "summary"])?["messages"] == 0).then_some(())
    });
    before.account(&hop).demand_at_most(1);
    after.account(&hop).demand_at_most(1);
}
