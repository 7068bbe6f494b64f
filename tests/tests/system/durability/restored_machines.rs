//! One, two and all three machines are put back to their snapshots. Each test prints its ledger: how many messages are
//! lost, named as lost and delivered twice, and how many commands an administrator has needed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::{START, Stage, stop};
use posthouse_tests::{Book, Device, Harm, NextHop, Outcome, TestCluster, until};
use rustix::process::Signal;

use super::last_copies::shadow_and_third;
use super::shadow::{QUIET, cluster, load, until_queues_are_empty};

/// Its range is withdrawn after the snapshots.
const OLD_DEVICE: &str = "127.0.42.7";
/// All members know of a write, and have saved that.
const MARKED: Duration = Duration::from_secs(5);

/// Copies the data directories at one instant, while their nodes run.
fn take_snapshots(cluster: &TestCluster, indexes: &[usize]) {
    let (shadow, third) = shadow_and_third(cluster);
    let processes = || indexes.iter().map(|index| cluster.procs[*index].as_ref().unwrap());
    processes().for_each(|process| stop(process.pid()));
    for dir in indexes.iter().map(|index| &cluster.nodes[*index].dir) {
        assert!(
            Command::new("cp").arg("-a").args([dir.join("data"), dir.join("snapshot")]).status().unwrap().success()
        );
    }
    processes().for_each(|process| process.signal(Signal::CONT));
    // A shadow that has paused twice would get its copies back only after ten minutes.
    if shadow_and_third(cluster).0 != shadow {
        cluster.ctl.says(&format!("node drain n{}", third + 1), 0, &[]);
        cluster.settled_and("the copies are back after the pause", |now| now.shadows[0] == Some(shadow));
        cluster.ctl.says(&format!("node resume n{}", third + 1), 0, &[]);
    }
    cluster.settled();
}

fn put_back(cluster: &mut TestCluster, indexes: &[usize]) {
    indexes.iter().for_each(|index| cluster.kill_node(*index));
    for dir in indexes.iter().map(|index| &cluster.nodes[*index].dir) {
        std::fs::remove_dir_all(dir.join("data")).unwrap();
        std::fs::rename(dir.join("snapshot"), dir.join("data")).unwrap();
    }
    indexes.iter().for_each(|index| cluster.restart_node(*index));
}

/// A cluster with a right to withdraw, whose first node has `count` messages that wait. Copies take their time, so no
/// node is taken over while its snapshot is made.
fn with_waiting(book: &Book, count: usize) -> (TestCluster, NextHop) {
    let (cluster, hop) = cluster("require");
    cluster.ctl.says(&format!("connector create old --template anonymous-relay --from {OLD_DEVICE}"), 0, &[]);
    cluster.ctl.says("settings set shadow_takeover_secs=60", 0, &[]);
    hop.greets(false);
    load(&cluster, 0, book, "before").burst(1, count);
    (cluster, hop)
}

/// After the snapshots, the old messages leave and the right is withdrawn. Then `count` new messages wait.
fn go_on(cluster: &TestCluster, hop: &NextHop, before: &Book, after: &Book, count: usize) {
    cluster.ctl.says("connector delete old --yes", 0, &[]);
    hop.greets(true);
    before.settle(hop, QUIET).demand_whole();
    until_queues_are_empty(cluster);
    hop.greets(false);
    load(cluster, 0, after, "after").burst(1, count);
    std::thread::sleep(MARKED);
}

fn relays_for_old_device(cluster: &TestCluster, index: usize) -> bool {
    matches!(
        Device::new(OLD_DEVICE, cluster.nodes[index].smtp).send("old-right", "a@partner.example"),
        Outcome::Promised(_)
    )
}

/// Waits until `status` says `part`. Until then, no node relays by the withdrawn right.
fn until_status_says(cluster: &TestCluster, part: &str) -> String {
    let mut printed = BTreeSet::new();
    until(2 * START, &format!("status says {part:?}"), || {
        Harm::Relayed.rule_out(|| {
            assert!(!(0..3).any(|index| relays_for_old_device(cluster, index)), "a withdrawn right is back");
        });
        let status = cluster.ctl.line("status").1;
        for warning in status.lines().filter(|line| line.starts_with('!')) {
            if printed.insert(warning.to_owned()) {
                println!("{warning}");
            }
        }
        Some(status).filter(|text| text.contains(part))
    })
}

/// The names of the messages that are listed as lost.
fn named_as_lost(cluster: &TestCluster) -> BTreeSet<String> {
    let list = cluster.ctl.json(&["message", "trace", "--status", "lost"]);
    let name = |message: &serde_json::Value| {
        message["message_id"].as_str().unwrap().trim_start_matches('<').split('@').next().unwrap().to_owned()
    };
    list["messages"].as_array().unwrap().iter().map(name).collect()
}

fn print_ledger(what: &str, cluster: &TestCluster, hop: &NextHop, after: &Book, commands: usize) {
    let (account, named) = (after.account(hop), named_as_lost(cluster).len());
    let (lost, twice) = (account.lost.len(), account.duplicates);
    println!("RESTORED {what}: lost {lost}, named as lost {named}, twice {twice}, commands {commands}");
}

#[test]
#[ignore = "extended: the simulation has it, and waits for marks take seconds"]
fn one_restored_machine_catches_up_by_itself() {
    let (before, after, deleted) = (Book::default(), Book::default(), Book::default());
    let (mut cluster, hop) = with_waiting(&before, 10);
    // Its attempt is under way when it is deleted.
    hop.refuses_only("deleted", Some("451 4.3.0 later"));
    load(&cluster, 0, &deleted, "deleted").burst(1, 1);
    let waiting = cluster.ctl.json(&["message", "trace", "--limit", "1"]);
    let id = waiting["messages"][0]["id"].as_str().unwrap();
    cluster.ctl.says("connector set printers --shadow off", 0, &[]);
    load(&cluster, 0, &before, "single").burst(1, 3);
    cluster.ctl.says("connector set printers --shadow require", 0, &[]);
    take_snapshots(&cluster, &[0]);
    cluster.ctl.says(&format!("queue delete --id {id} --yes"), 0, &[]);
    go_on(&cluster, &hop, &before, &after, 10);

    put_back(&mut cluster, &[0]);
    hop.refuses(None);
    hop.greets(true);
    until_status_says(&cluster, "the data of n1 have gone back in time");
    after.settle(&hop, QUIET).demand_whole();
    cluster.settled_and("all is well", |now| now.is_well);
    until_queues_are_empty(&cluster);
    print_ledger("one machine", &cluster, &hop, &after, 0);
    after.account(&hop).demand_at_most(1);
    assert_eq!(deleted.account(&hop).lost.len(), 1);
    assert!(named_as_lost(&cluster).is_empty());
    Harm::Relayed.rule_out(|| assert!(!relays_for_old_device(&cluster, 0)));
    cluster.ctl.says("history list --all", 0, &["the data of n1 have gone back in time"]);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn restores_one_after_the_other_undo_no_change() {
    /// Nodes that notice a restore within ten seconds count as restored together.
    const APART: Duration = Duration::from_secs(11);
    let (mut cluster, _hop) = with_waiting(&Book::default(), 1);
    take_snapshots(&cluster, &[0, 1]);
    cluster.ctl.says("connector delete old --yes", 0, &[]);
    std::thread::sleep(MARKED);

    put_back(&mut cluster, &[0]);
    until_status_says(&cluster, "the data of n1 have gone back in time");
    until(START, "n1 has caught up", || {
        cluster.procs[0].as_ref().unwrap().log_text().contains("has its lost log entries again").then_some(())
    });
    std::thread::sleep(APART);
    // n1 remembers over a restart when it has caught up.
    cluster.kill_node(0);
    cluster.restart_node(0);
    cluster.wait_healthy();

    put_back(&mut cluster, &[1]);
    let status = until_status_says(&cluster, "the data of n1 and n2 have gone back in time");
    assert!(!status.contains("most voters"), "{status}");
    until_status_says(&cluster, "the other nodes have all changes");
}

#[test]
#[ignore = "extended: the simulation has it, and waits for marks take seconds"]
fn the_third_machine_names_what_two_have_lost() {
    let (before, after) = (Book::default(), Book::default());
    let (mut cluster, hop) = with_waiting(&before, 10);
    take_snapshots(&cluster, &[0, 1, 2]);
    go_on(&cluster, &hop, &before, &after, 10);

    // The pause for the snapshots may have moved the copies.
    let (shadow, _) = shadow_and_third(&cluster);
    put_back(&mut cluster, &[0, shadow]);
    hop.greets(true);
    let status = until_status_says(&cluster, "the records have 10 messages");
    assert!(status.contains("messages of n1 may be lost") && status.contains("These are most voters"), "{status}");
    let list = cluster.ctl.says("message trace --status lost", 0, &["127.0.31.", "may have been delivered"]);
    println!("{status}{list}");
    Harm::Lost.rule_out(|| {
        assert_eq!(named_as_lost(&cluster), after.account(&hop).lost.into_iter().collect());
    });
    cluster.ctl.follow(&status, "accept-loss");
    cluster.settled_and("all is well", |now| now.is_well);
    until_queues_are_empty(&cluster);
    print_ledger("two machines", &cluster, &hop, &after, status.matches("accept-loss").count());
    before.account(&hop).demand_at_most(1);
    let delivered = cluster.ctl.json(&["message", "trace", "--status", "delivered"]);
    assert_eq!(delivered["messages"].as_array().unwrap().len(), 10, "the restored spools have them as queued");

    // The next search finds the same messages, and raises no loss for them.
    cluster.ctl.says("node remove n3 --move-queue --yes", 0, &[]);
    until(START, "the search has ended", || (cluster.own_ctl(0).line("status --strict").0 == 0).then_some(()));
    let lost = cluster.own_ctl(0).json(&["message", "trace", "--status", "lost"]);
    let id = lost["messages"][9]["id"].as_str().unwrap();
    cluster.own_ctl(0).says(&format!("message show {id}"), 0, &["lost"]);
}

#[test]
#[ignore = "full: CI has two restored machines, and this as a story of the simulation"]
fn machines_from_snapshots_seconds_apart_take_mail() {
    let (before, after) = (Book::default(), Book::default());
    let (mut cluster, hop) = with_waiting(&before, 10);
    cluster.settled_and("n2 has the copies of n1", |now| now.shadows[0] == Some(1));
    for index in 0..3 {
        take_snapshots(&cluster, &[index]);
        cluster.ctl.says(&format!("domain add after-{index}.example"), 0, &[]);
        std::thread::sleep(MARKED);
    }
    go_on(&cluster, &hop, &before, &after, 10);

    put_back(&mut cluster, &[0, 1, 2]);
    hop.greets(true);
    let status = cluster.ctl.until_it_says("status", "the data of n1 and n2 have gone back in time");
    assert!(status.contains("These are most voters"), "{status}");
    cluster.wait_healthy();
    cluster.ctl.says("domain show after-1.example", 0, &[]);
    cluster.settled();
    let later = Book::default();
    (0..3).for_each(|index| _ = load(&cluster, index, &later, "later").burst(1, 1));
    later.settle(&hop, QUIET).demand_whole();

    let status = until(START, "the search has ended", || {
        Some(cluster.ctl.line("status").1).filter(|text| !text.contains("has not ended"))
    });
    println!("{status}");
    let quarantine = until(START, "both older machines have each old message in quarantine", || {
        Some(cluster.ctl.line("queue quarantine list -o name").1).filter(|ids| ids.lines().count() == 20)
    });
    let ids: Vec<&str> = quarantine.lines().collect();
    cluster.ctl.says(&format!("queue quarantine release {}", ids.join(" ")), 0, &["10 messages back"]);
    until(START, "the other entries have ended", || {
        cluster.ctl.json(&["queue", "quarantine", "list"])["messages"].as_array().unwrap().is_empty().then_some(())
    });
    until_queues_are_empty(&cluster);
    Harm::Repeated.rule_out(|| assert_eq!(before.account(&hop).most, 2));
    let commands = status.matches("accept-loss").count() + 1;
    print_ledger("three machines, seconds apart", &cluster, &hop, &after, commands);
}

/// The limit: no machine has seen a later life of another.
#[test]
#[ignore = "full: CI has one and two restored machines"]
fn machines_from_one_instant_go_on_from_there() {
    let (before, after) = (Book::default(), Book::default());
    let (mut cluster, hop) = with_waiting(&before, 10);
    take_snapshots(&cluster, &[0, 1, 2]);
    go_on(&cluster, &hop, &before, &after, 10);

    put_back(&mut cluster, &[0, 1, 2]);
    hop.greets(true);
    cluster.settled_and("all is well", |now| now.is_well);
    until_queues_are_empty(&cluster);
    print_ledger("three machines, one instant", &cluster, &hop, &after, 0);
    Harm::Repeated.rule_out(|| assert_eq!(before.account(&hop).duplicates, 10));
    assert!(!cluster.ctl.line("status").1.contains("gone back"));
}

#[test]
#[ignore = "full: CI has the rule as a unit test"]
fn a_silent_machine_with_a_new_disk_leaves_a_warning() {
    let (mut cluster, _hop) = cluster("prefer");
    // Each node has had the last word of the first.
    (1..3).for_each(|index| _ = cluster.own_ctl(index).says("status", 0, &[]));
    cluster.kill_node(0);
    std::thread::sleep(Duration::from_secs(16));
    cluster.replace_node(&Stage::loopback(), 0, "n1");
    cluster.settled_and("all is well", |now| now.is_well);
    until_queues_are_empty(&cluster);
    let status = cluster.ctl.says("status", 0, &["nothing is known of n1 from"]);
    cluster.ctl.follow(&status, "accept-loss");
    assert!(!cluster.ctl.line("status").1.contains("nothing is known"));
}
