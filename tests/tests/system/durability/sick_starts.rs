//! Nodes that start on a full or unreadable disk: they start, report why they are out of rotation, deliver what they
//! can, and neither lose nor quarantine a message. Also a disk without free inodes. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_tests::faults::on_disk::{NODE, OnDisk};
use posthouse_tests::{Ability, Book, Load, TestCluster, http_get, needs, try_http_get, until};

const SOON: Duration = Duration::from_secs(30);
const QUIET: Duration = Duration::from_secs(20);

fn load<'a>(cluster: &TestCluster, book: &'a Book, prefix: &'a str, bytes: usize) -> Load<'a> {
    let target = cluster.nodes[NODE].smtp;
    Load { target, book, prefix, pace: Duration::ZERO, bytes: Some(bytes), seed: 1 }
}

/// Sends a message that must be refused with `452`, and checks that the log names the exhausted resource.
#[track_caller]
fn demand_refusal(cluster: &TestCluster, book: &Book, resource: &str) {
    // Fronts are informed before the node refuses messages.
    let refused =
        until(SOON, "a message is refused", || load(cluster, book, "refused", 2_000).send(1).err()).to_string();
    assert!(refused.starts_with("452 4.3.1 Insufficient system resources"), "{refused}");
    let log = cluster.procs[NODE].as_ref().unwrap().log_text();
    assert!(log.lines().any(|line| line.contains("\"refused\"") && line.contains(resource)), "{log}");
}

/// Waits until the node is out of rotation for this reason.
fn until_unready(cluster: &TestCluster, word: &str) {
    let http = cluster.nodes[NODE].http;
    until(SOON, &format!("it is not ready: {word}"), || {
        try_http_get(http, "/readyz?verbose")
            .is_ok_and(|(status, text)| status == 503 && text.contains(word))
            .then_some(())
    });
}

/// Fills the remaining space block by block.
fn fill_the_rest(filler: &Path) {
    let mut file = std::fs::File::options().append(true).open(filler).unwrap();
    while file.write_all(&[0; 4096]).is_ok() {}
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_node_starts_on_a_full_disk() {
    needs!(Ability::Disks);
    let OnDisk { mut cluster, hop, disk } = OnDisk::start(512, "");
    // Otherwise another node may deliver the messages in place of this one.
    cluster.make_no_copies();
    let book = Book::default();
    hop.greets(false);
    load(&cluster, &book, "waits", 20_000).send(100).unwrap();
    // As a log does, the other program also takes the space that the running node gives up.
    let filler = disk.fill();
    fill_the_rest(&filler);
    until(SOON, "the node gives up reserved space", || {
        cluster.procs[NODE].as_ref().unwrap().log_text().contains("reserved space is given").then_some(())
    });
    cluster.kill_node(NODE);
    fill_the_rest(&filler);
    let found = rustix::fs::statvfs(disk.path()).unwrap();
    assert!(found.f_bavail < 8, "{} blocks are free", found.f_bavail);

    cluster.restart_node(NODE);
    until_unready(&cluster, "disk_space 100% is high");
    hop.greets(true);
    let account = book.settle(&hop, QUIET);
    account.demand_whole();
    until(SOON, "what was delivered is gone from the spool", || {
        (cluster.ctl.json(&["queue", "summary", "--on-node", "n3"])["messages"] == 0).then_some(())
    });
    // Direct clients get a temporary refusal.
    demand_refusal(&cluster, &book, "disk_space");

    std::fs::remove_file(filler).unwrap();
    cluster.wait_healthy();
    until(SOON, "it takes messages again", || load(&cluster, &book, "after", 2_000).send(1).ok());
    book.settle(&hop, QUIET).demand_whole();
    // The reserved space that made the start possible is restored for the next time.
    until(SOON, "space is reserved again", || disk.path().join("ballast").exists().then_some(()));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_start_without_room_says_how_much_to_free() {
    needs!(Ability::Disks);
    let OnDisk { mut cluster, hop, disk } = OnDisk::start(512, "");
    cluster.make_no_copies();
    let book = Book::default();
    hop.greets(false);
    load(&cluster, &book, "waits", 20_000).send(20).unwrap();
    cluster.kill_node(NODE);
    std::fs::remove_file(disk.path().join("ballast")).unwrap();
    let filler = disk.fill();
    fill_the_rest(&filler);

    cluster.restart_node(NODE);
    let status = cluster.own_ctl(NODE).until_it_says("status", "the disk is full");
    assert!(status.contains("starting") && !status.contains("restart"), "{status}");

    let advised = status.split_once("free ").and_then(|(_, rest)| rest.split_once(" MiB")).unwrap().0;
    let file = std::fs::File::options().write(true).open(&filler).unwrap();
    file.set_len(file.metadata().unwrap().len() - (advised.parse::<u64>().unwrap() << 20)).unwrap();
    hop.greets(true);
    until_unready(&cluster, "disk_space 100% is high");
    book.settle(&hop, QUIET).demand_whole();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn an_unreadable_disk_damages_no_message() {
    needs!(Ability::Disks, Ability::Tracing);
    let OnDisk { mut cluster, hop, disk } = OnDisk::start(512, "");
    // Otherwise the copies on another node hide a lost or damaged message.
    cluster.make_no_copies();
    let book = Book::default();
    hop.greets(false);
    load(&cluster, &book, "waits", 50_000).send(100).unwrap();
    // A restart moves data from the log into files that later starts read.
    cluster.kill_node(NODE);
    cluster.restart_node(NODE);
    cluster.wait_healthy();
    cluster.kill_node(NODE);
    let files = std::fs::read_dir(disk.path().join("spool")).unwrap().map(|entry| entry.unwrap().path());
    let blobs: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|end| end == "blob")).collect();
    assert!(!blobs.is_empty(), "no message is in a file of blobs");

    // Every read of these files fails. With `-D` the tracer is a grandchild, so the node keeps its process id.
    let mut tracer = ["strace", "-D", "-f", "-o", "/dev/null", "-e", "trace=pread64"].map(str::to_owned).to_vec();
    tracer.extend(["-e", "inject=pread64:error=EIO:when=1+"].map(str::to_owned));
    blobs.iter().for_each(|path| tracer.extend(["-P".to_owned(), path.display().to_string()]));
    cluster.nodes[NODE].under = tracer;
    cluster.restart_node(NODE);
    until(SOON, "it tries to read everything", || {
        let log = cluster.procs[NODE].as_ref().unwrap().log_text();
        log.contains("spool verification failed").then_some(())
    });
    until_unready(&cluster, "[-]spool failed");
    let (_, metrics) = http_get(cluster.nodes[NODE].http, "/metrics");
    assert!(metrics.contains("posthouse_spool_quarantined_total 0"), "messages were set aside for the disk's fault");

    cluster.kill_node(NODE);
    cluster.nodes[NODE].under.clear();
    cluster.restart_node(NODE);
    cluster.wait_healthy();
    let aside = cluster.ctl.json(&["queue", "quarantine", "list"]);
    assert_eq!(aside["messages"].as_array().map(Vec::len), Some(0), "{aside}");
    hop.greets(true);
    let account = book.settle(&hop, QUIET);
    assert_eq!(account.promised, 100);
    account.demand_whole();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn messages_are_refused_while_inodes_are_short() {
    needs!(Ability::Disks);
    let OnDisk { cluster, hop, disk } = OnDisk::start(512, "");
    cluster.ctl.ok(&["settings", "set", "back_pressure_inodes=30/40/35/25", "--reason", "test"]);
    let (book, files) = (Book::default(), disk.path().join("files"));
    load(&cluster, &book, "before", 2_000).send(1).unwrap();
    std::fs::create_dir(&files).unwrap();
    let table = rustix::fs::statvfs(disk.path()).unwrap().f_files;
    let fill = |from: u64, to: u64| {
        (from..to).for_each(|name| drop(std::fs::File::create(files.join(name.to_string())).unwrap()))
    };
    fill(0, table * 31 / 100);
    until_unready(&cluster, "[-]pressure failed: inodes 31% is medium");
    until(SOON, "the front has heard of it", || {
        let (_, text) = cluster.front_page("/readyz?verbose");
        text.lines().any(|line| line.starts_with("[!]backend/n3 ") && line.contains("inodes 31%")).then_some(())
    });
    load(&cluster, &book, "medium", 2_000).send(1).unwrap();
    fill(table * 31 / 100, table * 41 / 100);
    until_unready(&cluster, "inodes 41% is high");
    demand_refusal(&cluster, &book, "inodes");
    std::fs::remove_dir_all(&files).unwrap();
    cluster.wait_healthy();
    load(&cluster, &book, "after", 2_000).send(1).unwrap();
    book.settle(&hop, QUIET).demand_whole();
}
