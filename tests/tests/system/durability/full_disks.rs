//! Disks that fill while the next hop is down: messages are refused with `452` before a write fails, and once the next
//! hop is back everything is delivered, the space is free again and the node accepts messages without a restart. One
//! disk of 300 MiB; `POSTHOUSE_TEST_FULL=1` adds four, up to 8 GiB. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::WITH_FILE_BYTES;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::disk::Disk;
use posthouse_tests::faults::on_disk::{NODE, on_disk};
use posthouse_tests::{
    Ability, Book, Device, Load, NextHop, Outcome, TestCluster, free_port, needs, try_http_get, until,
};

use super::shadow::shadow_of;
use super::sites::label;

const SOON: Duration = Duration::from_secs(60);
const QUIET: Duration = Duration::from_secs(30);
/// A disk counts as full when no message was accepted for this long.
const FULL_AFTER: Duration = Duration::from_secs(3);
const DEVICES: u64 = 8;
/// The first devices are deferred before the disk is full. So many more fill it, because each has too little for that.
const SMALL_DEVICES: u64 = 40;

fn free_mib(path: &Path) -> u64 {
    let found = rustix::fs::statvfs(path).unwrap();
    (found.f_bavail * found.f_frsize) >> 20
}

/// Takes space for data of other programs.
fn take(path: &Path, mib: u32) {
    let status = Command::new("fallocate").args(["-l", &format!("{mib}M")]).arg(path).status().unwrap();
    assert!(status.success());
}

/// Sends until no message has been accepted for [`FULL_AFTER`].
fn fill(load: &Load<'_>, devices: u64) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| load.run(devices, &stop));
        let (mut accepted, mut since) = (0, Instant::now());
        while since.elapsed() < FULL_AFTER {
            std::thread::sleep(Duration::from_millis(100));
            if load.book.promised() != accepted {
                (accepted, since) = (load.book.promised(), Instant::now());
            }
        }
    });
}

/// Fills a disk of `mib` MiB, of which `others_mib` belong to other programs, and empties it.
fn fill_and_empty(mib: u32, others_mib: u32, bytes: Option<usize>) {
    let disk = Disk::new(mib);
    if others_mib > 0 {
        take(&disk.path().join("others"), others_mib);
    }
    let place = on_disk(disk.path());
    let node_lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
    let stage = Stage { place: &place, node_lines, ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    let free_before = free_mib(&disk.path());
    hop.greets(false);

    let (book, target) = (Book::default(), cluster.nodes[NODE].smtp);
    let load = |prefix| Load { target, book: &book, prefix, pace: Duration::ZERO, bytes, seed: 1 };
    let began = Instant::now();
    fill(&load("fills"), DEVICES);
    fill(&load("fills"), DEVICES + SMALL_DEVICES);
    let (accepted, free_full, filled) = (book.promised(), free_mib(&disk.path()), began.elapsed());
    for reply in book.refusals().keys() {
        assert!(reply.starts_with("452 4.3.1 "), "a full disk is no lasting error: {reply}");
    }
    assert!(!book.refusals().is_empty() && free_full < free_before / 2, "{free_full} of {free_before} MiB are free");

    hop.greets(true);
    let began = Instant::now();
    book.settle(&hop, QUIET).demand_whole();
    let delivered = began.elapsed();
    let http = cluster.nodes[NODE].http;
    until(SOON, "the node is ready again", || {
        try_http_get(http, "/readyz").is_ok_and(|page| page.0 == 200).then_some(())
    });
    // What is delivered after the last compaction may keep a third of the room, and the logs have grown. Once the disk
    // is not short, a compaction waits up to a minute.
    until(2 * SOON, "the space is free again", || (free_mib(&disk.path()) > free_before / 2).then_some(()));
    until(SOON, "it accepts messages again", || load("after").send(1).ok());
    book.settle(&hop, QUIET).demand_whole();
    let log = cluster.procs[NODE].as_ref().unwrap().log_text();
    assert!(!log.contains("spool failed"), "{log}");
    println!(
        "FULL {mib} MiB, {others_mib} of others: accepted {accepted} messages in {filled:.0?}, {free_full} of \
         {free_before} MiB left; delivered after {delivered:.0?}, now {} MiB free; refused {:?}",
        free_mib(&disk.path()),
        book.refusals(),
    );
}

/// The second value is what other programs take. With much of it, the share at which the node leaves the rotation must
/// not count it.
///
/// With `POSTHOUSE_TEST_FULL=1`: five more disks, of up to 8 GiB.
#[test]
#[ignore = "extended: a long run under load"]
fn disks_fill_and_empty() {
    needs!(Ability::Disks);
    fill_and_empty(300, 0, None);
    if is_full() {
        fill_and_empty(1_000, 600, None);
        fill_and_empty(3_000, 2_450, Some(1_500_000));
        fill_and_empty(3_000, 2_450, Some(WITH_FILE_BYTES));
        fill_and_empty(4_000, 3_300, Some(200_000));
        fill_and_empty(8_000, 6_000, Some(400_000));
    }
}

/// Another program takes the last block while messages wait, and gives the space back later.
#[test]
#[ignore = "extended: a long run under load"]
fn a_disk_that_others_fill_completely_recovers() {
    needs!(Ability::Disks);
    let disk = Disk::new(512);
    let place = on_disk(disk.path());
    let node_lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
    let stage = Stage { place: &place, node_lines, ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    hop.greets(false);
    let (book, target) = (Book::default(), cluster.nodes[NODE].smtp);
    let load = |prefix| Load { target, book: &book, prefix, pace: Duration::ZERO, bytes: Some(20_000), seed: 1 };
    load("waits").send(500).unwrap();

    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| load("during").run(DEVICES, &stop));
        // Twice, because the node gives up its reserved space after the first time.
        let fillers = [1, 2].map(|number| {
            let filler = disk.path().join(format!("filler-{number}"));
            std::fs::rename(disk.fill(), &filler).unwrap();
            std::thread::sleep(Duration::from_secs(3));
            filler
        });
        hop.greets(true);
        std::thread::sleep(Duration::from_secs(3));
        fillers.iter().for_each(|filler| std::fs::remove_file(filler).unwrap());
    });
    book.settle(&hop, QUIET).demand_whole();
    until(SOON, "it accepts messages again", || load("after").send(1).ok());
    // What was stored after the full disk must survive the process, too.
    hop.greets(false);
    load("kept").send(50).unwrap();
    cluster.kill_node(NODE);
    cluster.restart_node(NODE);
    hop.greets(true);
    let account = book.settle(&hop, QUIET);
    account.demand_whole();
    println!(
        "FULL by others: {} promised, {} delivered again; refused {:?}",
        account.promised,
        account.duplicates,
        book.refusals()
    );
}

/// The node with the small disk is the only node at its site.
#[test]
#[ignore = "full: CI has the times of the placement"]
fn copies_return_to_a_site_that_has_room_again() {
    needs!(Ability::Disks);
    let disk = Disk::new(400);
    let place = on_disk(disk.path());
    let cluster = TestCluster::start_on(&Stage { place: &place, ..Stage::loopback() });
    label(&cluster, ["north", "north", "south"]);
    let until_on = |node| until(SOON, "the copies move", || (shadow_of(&cluster, 0) == Some(node)).then_some(()));
    until_on(NODE);

    let filler = disk.path().join("others");
    take(&filler, u32::try_from(free_mib(&disk.path())).unwrap() - 10);
    let (book, refusals) =
        (Book::default(), || cluster.procs[0].as_ref().unwrap().log_text().matches("no room for more").count());
    until(SOON, "a copy is refused", || {
        let _ = super::shadow::load(&cluster, 0, &book, "full").send(1);
        (refusals() > 0).then_some(())
    });
    until_on(1);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(45) {
        assert_eq!(shadow_of(&cluster, 0), Some(1), "they have moved to a full disk");
        std::thread::sleep(Duration::from_secs(1));
    }
    assert!(cluster.ctl.status().contains("the copies of n1 are on n2, at the wrong site"));
    std::fs::remove_file(filler).unwrap();
    until_on(NODE);
}

/// One device without a quota sends to a next hop that is down.
#[test]
#[ignore = "full: CI has a story of the simulation"]
fn a_flood_is_deferred_before_copies_and_other_devices() {
    needs!(Ability::Disks);
    let disks = [300; 3].map(Disk::new);
    let place = |name: &str, dir: &Path| {
        if let Some(index) = ["n1", "n2", "n3"].iter().position(|node| *node == name) {
            std::os::unix::fs::symlink(disks[index].path(), dir.join("data")).unwrap();
        }
        Place { address: IpAddr::from([127, 0, 0, if name == "front" { 2 } else { 1 }]), netns: None }
    };
    let cluster = TestCluster::start_on(&Stage { place: &place, ..Stage::loopback() });
    let (ctl, book) = (&cluster.ctl, Book::default());
    ctl.ok(&["route", "add", "partner.example", "--to", &format!("127.0.0.1:{}", free_port())]);
    cluster.settled_and("each node has the copies of the node before it", |now| now.shadows == [1, 2, 0].map(Some));
    let flood = |node: usize| {
        let (target, pace) = (cluster.nodes[node].smtp, Duration::ZERO);
        Load { target, book: &book, prefix: "flood", pace, bytes: Some(1_000_000), seed: 1 }.send(1)
    };
    let until_deferred = |node| {
        let reply = until(SOON, "the flood is deferred", || flood(node).err()).to_string();
        assert!(reply.starts_with("452 4.3.1 "), "{reply}");
    };

    // So n1 has to stop for the disk with its copies.
    take(&disks[1].path().join("others"), 40);
    until_deferred(0);
    assert!(book.promised() > 20, "deferred after {} messages", book.promised());
    until(SOON, "n1 logs the cause", || {
        cluster.procs[0].as_ref().unwrap().log_text().contains("fill the node that has the copies").then_some(())
    });
    until_deferred(1);
    until_deferred(2);
    let status = until(SOON, "status names the device", || {
        let _ = flood(0);
        Some(ctl.line("status").1).filter(|text| text.contains("new messages of 127.0.31.1 are deferred"))
    });
    assert!(status.contains("MAIL IS REFUSED") && status.contains("queue delete --client-ip 127.0.31.1"), "{status}");

    for (node, target) in cluster.nodes.iter().map(|node| node.smtp).chain([cluster.smtp]).enumerate() {
        let id = format!("other-{node}");
        let outcome = Device::new("127.0.31.7", target).send(&id, "x@elsewhere.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        cluster.message_with(&id);
    }
    cluster.settled();
    for node in &cluster.procs {
        let log = node.as_ref().unwrap().log_text();
        assert!(!log.contains("has no room for more"), "{log}");
    }

    ctl.ok(&["queue", "delete", "--client-ip", "127.0.31.1", "--yes"]);
    (0..3).for_each(|node| until(SOON, "the device may send again", || flood(node).ok()));
}
