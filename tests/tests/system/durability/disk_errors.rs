//! The disk under a node fails: write and sync errors in the spool's log, in its tables, in a large message's own file,
//! and in the log and a snapshot of the configuration; a full disk, a read-only one, one that hangs, and no more open
//! files. No message gets a `250` that is not durable, a repeated sync is not trusted, no message is returned if that
//! cannot be recorded, and the node reports within two seconds that it is not ready. Only after a write that found no
//! space does it go on by itself. After the power was cut and the disk repaired, acknowledged messages and the
//! configuration are there. Each fault once; `POSTHOUSE_TEST_FULL=1` makes
//! each four times, in the spool's log at the first to the fourth such call, in tables and snapshots at a write and at
//! a sync in turn. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::{WITH_FILE_BYTES, demand_load, message};
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::faults::on_disk::{NODE, OnDisk};
use posthouse_tests::faults::power::PoweredDisk;
use posthouse_tests::faults::strace::{Strace, newest_log};
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Ability, Book, Harm, Load, NextHop, Proc, TestCluster, Wire, free_port, needs, until};

/// Time within which a node must report a failed disk.
const UNREADY_WITHIN: Duration = Duration::from_secs(2);
const STALL: Duration = Duration::from_secs(5);
const QUIET: Duration = Duration::from_secs(60);
const SOON: Duration = Duration::from_secs(20);
/// Number of devices that send before each fault, and messages of each. They are small, because they stay on the disk
/// until the end of the test.
const DEVICES: u64 = 8;
const MESSAGES_EACH: usize = 10;
const MESSAGE_BYTES: usize = 2_000;
/// A domain with an unreachable next hop, and the id of the one message to it.
const AWAY: &str = "away.example";
const STAYS: &str = "stays";
/// Number of changes between snapshots, low so that a few changes cause one.
const SNAPSHOT_COUNT: usize = 3;
/// Size of an aborted message. At this size, 1 MiB is in the spool's log and nothing in a separate file.
const GIVEN_UP_BYTES: usize = 1_200_000;
/// Enough aborted messages to fill two logs of 64 MiB each.
const GIVEN_UP_MAX: usize = 130;
/// More files than a node makes between its start and the end of a fault.
const NEXT_FILES: u64 = 48;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// One system call on the spool's log fails.
    Log(&'static str, &'static str),
    /// One system call fails while the spool takes over the file of a large message.
    Table(&'static str, &'static str),
    /// Writing a table of the spool fails; full logs are written to tables.
    Flush(&'static str),
    /// A sync of the Raft log fails.
    RaftLog(&'static str),
    /// A snapshot of the state fails.
    Snapshot(&'static str),
    Full,
    ReadOnly,
    Hangs,
    NoMoreFiles,
}

const FAULTS: [Fault; 14] = [
    Fault::Log("fdatasync", "EIO"),
    Fault::Log("write,pwrite64", "EIO"),
    Fault::Log("write,pwrite64", "ENOSPC"),
    Fault::Log("fdatasync", "ENOSPC"),
    Fault::Table("link,linkat,rename,renameat,renameat2", "EIO"),
    Fault::Table("fsync,fdatasync", "EIO"),
    Fault::Flush("EIO"),
    Fault::RaftLog("EIO"),
    Fault::Snapshot("EIO"),
    Fault::Snapshot("ENOSPC"),
    Fault::Full,
    Fault::ReadOnly,
    Fault::Hangs,
    Fault::NoMoreFiles,
];

struct Scene {
    cluster: TestCluster,
    hop: NextHop,
    disk: PoweredDisk,
    book: Book,
    dice: Dice,
    /// Domains added while the Raft log or a snapshot fails, and whether each change was confirmed.
    changes: Vec<(String, std::thread::JoinHandle<bool>)>,
    /// How long devices sent before the faults; during faults no message is acknowledged.
    loaded: Duration,
}

impl Scene {
    fn start() -> Self {
        let dice = Dice::seeded("DISK");
        let OnDisk { cluster, hop, disk } = OnDisk::start(512, &format!("snapshot_count = {SNAPSHOT_COUNT}\n"));
        cluster.ctl.ok(&["route", "add", AWAY, "--to", &format!("127.0.0.1:{}", free_port())]);
        // Otherwise another node takes over what waits on the failed disk.
        cluster.make_no_copies();
        let mut wire = Wire::greeted("127.0.31.7", cluster.nodes[NODE].smtp).unwrap();
        wire.expect_to("EHLO device.example", "250").unwrap();
        wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
        wire.expect_to(&format!("RCPT TO:<x@{AWAY}>"), "250").unwrap();
        wire.expect_to("DATA", "354").unwrap();
        wire.send(message(STAYS, 500)).unwrap();
        wire.expect_to(".", "250").unwrap();
        // Messages acknowledged before a fault wait until the end of the test.
        hop.greets(false);
        Self { cluster, hop, disk, book: Book::default(), dice, changes: Vec::new(), loaded: Duration::ZERO }
    }

    fn load<'a>(&'a self, prefix: &'a str, seed: u64, bytes: Option<usize>) -> Load<'a> {
        let (target, pace) = (self.cluster.nodes[NODE].smtp, Duration::from_millis(10));
        Load { target, book: &self.book, prefix, pace, bytes, seed }
    }

    fn node(&self) -> &Proc {
        self.cluster.procs[NODE].as_ref().unwrap()
    }

    fn data(&self, part: &str) -> PathBuf {
        self.cluster.nodes[NODE].dir.join("data").join(part)
    }

    /// Whether the node answers and is ready.
    fn is_ready(&self) -> bool {
        use std::io::{Read, Write};
        let ask = || -> std::io::Result<bool> {
            let address = self.cluster.nodes[NODE].http;
            let mut stream = std::net::TcpStream::connect_timeout(&address, Duration::from_millis(500))?;
            stream.set_read_timeout(Some(Duration::from_millis(500)))?;
            stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")?;
            let mut text = [0; 12];
            stream.read_exact(&mut text)?;
            Ok(text.ends_with(b"200"))
        };
        ask().unwrap_or(false)
    }

    fn until_unready(&self, fault: Fault, began: Instant) {
        until(SOON, &format!("{fault:?}: not ready"), || (!self.is_ready()).then_some(()));
        let took = ran_since(began);
        println!("DISK {fault:?}: not ready after {} ms", took.as_millis());
        // Short runs share the machine with other tests.
        assert!(!is_full() || took <= UNREADY_WITHIN, "{fault:?}: not ready only after {took:?}");
    }

    /// A node that only answers late counts as not ready, too: the fault may not have struck yet.
    fn until_it_says_so(&self) {
        until(SOON, "it says that it is not ready", || {
            (self.cluster.node_page(NODE, "/readyz").0 == 503).then_some(())
        });
    }

    /// Sends until the first message that is not acknowledged. Returns the time of that.
    fn until_refused(&self, fault: Fault, load: &Load<'_>) -> Instant {
        for _ in 0..12 {
            if load.send(1).is_err() {
                return Instant::now();
            }
        }
        panic!("{fault:?}: twelve messages were promised all the same");
    }

    /// Fills the spool's log until the next one begins, because full logs are written to tables. Aborted messages fill
    /// it, so that little stays on the disk; each is followed by a complete one. After that no device sends, and the
    /// node must detect the fault without one.
    fn until_flush_fails(&self, fault: Fault, load: &Load<'_>) {
        let log = newest_log(&self.data("spool"));
        let is_full = |_| {
            let sent = self.give_up().and_then(|()| load.send(1));
            sent.is_err() || newest_log(&self.data("spool")) != log
        };
        assert!((0..GIVEN_UP_MAX).any(is_full), "{fault:?}: after {GIVEN_UP_MAX} MiB no log was full");
        self.until_unready(fault, Instant::now());
    }

    /// Starts a message and disconnects before its end.
    fn give_up(&self) -> std::io::Result<()> {
        let mut wire = Wire::greeted("127.0.31.8", self.cluster.nodes[NODE].smtp)?;
        wire.expect_to("EHLO device.example", "250")?;
        wire.expect_to("MAIL FROM:<scan@corp.example>", "250")?;
        wire.expect_to("RCPT TO:<x@partner.example>", "250")?;
        let begun = message("given-up", GIVEN_UP_BYTES);
        wire.send(format!("BDAT {}\r\n", begun.len()))?;
        wire.send(&begun)?;
        wire.expect("250").map(drop)
    }

    /// Adds domains. The other nodes accept them; commands that wait for every node wait until this one is repaired.
    fn change(&mut self, name: &str, changes: usize) {
        for change in 0..changes {
            let (ctl, domain) = (self.cluster.ctl.clone(), format!("{}-{change}.example", name.to_ascii_lowercase()));
            let adding = domain.clone();
            let added = std::thread::spawn(move || ctl.run(&["domain", "add", &adding]).status.success());
            self.changes.push((domain, added));
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Cuts and restores the power, repairs the disk, and waits until the node is ready.
    fn mend(&mut self) {
        self.cluster.kill_node(NODE);
        self.disk.cut();
        self.disk.restore();
        // The filler is removed only now: with free space before the power cut, the node could have saved data that it
        // had refused.
        let _ = std::fs::remove_file(self.disk.path().join("filler"));
        self.cluster.restart_node(NODE);
        self.cluster.wait_healthy();
        until(SOON, "it is ready", || self.is_ready().then_some(()));
        for (domain, change) in self.changes.drain(..) {
            let acknowledged = change.join().unwrap();
            let domains = self.cluster.ctl.ok(&["domain", "list"]);
            println!("DISK a change while the Raft store failed: {acknowledged}");
            assert!(!acknowledged || domains.contains(&domain), "the cluster forgot {domain}");
        }
        until(SOON, "all nodes agree", || self.cluster.agrees().then_some(()));
    }

    fn strike(&mut self, fault: Fault, nth: usize) {
        let (seed, name) = (self.dice.roll(u64::MAX), format!("{fault:?}-{nth}"));
        let name: String = name.chars().filter(|message| message.is_ascii_alphanumeric() || *message == '-').collect();
        let before = format!("{name}-before");
        self.load(&before, seed, None).send(6).unwrap();
        let lasted = self.load(&before, seed, Some(MESSAGE_BYTES)).burst(DEVICES, MESSAGES_EACH);
        self.loaded += lasted;
        let during = format!("{name}-during");
        let bytes = match fault {
            Fault::Table(..) => Some(WITH_FILE_BYTES),
            // Small enough for the log, large enough for a blob file.
            Fault::Flush(_) => Some(5_000),
            _ => None,
        };
        let load = self.load(&during, seed, bytes);
        let in_turn = ["write,pwrite64", "fsync,fdatasync"][(nth - 1) % 2];
        match fault {
            // The node writes everything to new files and goes on. The power cut shows whether anything is missing.
            Fault::Log(calls, "ENOSPC") => {
                let (log, before) = (newest_log(&self.data("spool")), self.node().log_text().len());
                let injected = Strace::inject(self.node().pid(), &[log], calls, "error=ENOSPC", nth);
                load.send(12).unwrap();
                drop(injected);
                let text = self.node().log_text();
                assert!(text[before..].contains("the disk is full: "), "{fault:?}: no write failed");
                until(SOON, "it is ready", || self.is_ready().then_some(()));
            }
            Fault::Log(calls, error) => {
                let log = newest_log(&self.data("spool"));
                let injected = Strace::inject(self.node().pid(), &[log], calls, &format!("error={error}"), nth);
                self.demand_lasting(fault, &load, injected);
                self.demand_not_returned(fault);
            }
            Fault::Table(calls, error) => {
                // strace counts calls per thread, and many threads make these calls, so the first call of each fails.
                let injected = Strace::inject(self.node().pid(), &[], calls, &format!("error={error}"), 1);
                self.demand_lasting(fault, &load, injected);
            }
            Fault::Flush(error) => {
                let tables = next_tables(&self.data("spool"));
                let injected = Strace::inject(self.node().pid(), &tables, in_turn, &format!("error={error}"), 1);
                self.until_flush_fails(fault, &load);
                self.demand_lasting(fault, &load, injected);
                let (_, why) = self.cluster.node_page(NODE, "/readyz?verbose");
                assert!(why.contains(".sst") || why.contains(".blob"), "{fault:?}: not for a table: {why}");
            }
            Fault::RaftLog(error) => {
                let log = newest_log(&self.data("raft/db"));
                // Many threads write this log, so the first call of each fails.
                let injected = Strace::inject(self.node().pid(), &[log], "fdatasync", &format!("error={error}"), 1);
                self.change(&name, nth + 1);
                self.until_unready(fault, Instant::now());
                self.until_it_says_so();
                drop(injected);
                let load = self.load(&during, seed, None);
                self.demand_silence(fault, &load);
            }
            Fault::Snapshot("ENOSPC") => {
                let snapshots = next_snapshots(&self.data("raft/snapshots"), self.node().child.id());
                let injected = Strace::inject(self.node().pid(), &snapshots, in_turn, "error=ENOSPC", 1);
                let before = self.node().log_text().len();
                self.change(&name, SNAPSHOT_COUNT + 1);
                until(SOON, "the snapshot finds no space", || {
                    self.node().log_text().get(before..)?.contains("the disk is full: ").then_some(())
                });
                drop(injected);
                self.change(&format!("{name}-after"), SNAPSHOT_COUNT + 1);
                until(SOON, "all nodes agree", || self.cluster.agrees().then_some(()));
                until(SOON, "it is ready", || self.is_ready().then_some(()));
            }
            Fault::Snapshot(error) => {
                let snapshots = next_snapshots(&self.data("raft/snapshots"), self.node().child.id());
                let injected = Strace::inject(self.node().pid(), &snapshots, in_turn, &format!("error={error}"), 1);
                let before = self.node().log_text().len();
                self.change(&name, SNAPSHOT_COUNT + 1);
                self.until_unready(fault, Instant::now());
                self.until_it_says_so();
                drop(injected);
                until(SOON, "the node's log names the snapshot", || {
                    let log = self.node().log_text();
                    log.get(before..)?.contains("snapshot file: ").then_some(())
                });
                let load = self.load(&during, seed, None);
                self.demand_silence(fault, &load);
            }
            Fault::Full => {
                let began = Instant::now();
                self.disk.fill();
                self.until_unready(fault, began);
                self.run_for(&load, Duration::from_secs(1));
            }
            Fault::ReadOnly => {
                self.disk.fail();
                let began = self.until_refused(fault, &load);
                self.until_unready(fault, began);
                self.demand_silence(fault, &load);
            }
            Fault::Hangs => {
                let path = self.disk.path().display().to_string();
                let began = Instant::now();
                posthouse_tests::faults::netns::run("fsfreeze", &["--freeze", &path]);
                let stop = AtomicBool::new(false);
                std::thread::scope(|scope| {
                    let _stop = OnDrop(&stop);
                    // Messages committed before the freeze may be acknowledged shortly after it.
                    std::thread::sleep(Duration::from_millis(100));
                    let before = self.book.promised();
                    scope.spawn(|| load.run(3, &stop));
                    self.until_unready(fault, began);
                    std::thread::sleep(STALL.saturating_sub(began.elapsed()));
                    assert_eq!(self.book.promised(), before, "{fault:?}: promised before the sync returned");
                    posthouse_tests::faults::netns::run("fsfreeze", &["--unfreeze", &path]);
                });
                until(SOON, "it is well again", || self.is_ready().then_some(()));
            }
            Fault::NoMoreFiles => {
                let began = Instant::now();
                // All lower descriptors have been in use since the node started.
                self.limit_files("8");
                self.until_unready(fault, began);
                let stop = AtomicBool::new(false);
                std::thread::scope(|scope| {
                    let _stop = OnDrop(&stop);
                    scope.spawn(|| load.run(3, &stop));
                    std::thread::sleep(Duration::from_secs(1));
                    // Without this, connections that are not accepted would wait half a minute for a greeting.
                    self.limit_files("4096");
                });
            }
        }
        self.mend();
    }

    /// After one failed call no message is acknowledged, even if all later calls succeed.
    fn demand_lasting(&self, fault: Fault, load: &Load<'_>, injected: Strace) {
        let began = self.until_refused(fault, load);
        self.until_unready(fault, began);
        drop(injected);
        self.demand_silence(fault, load);
    }

    fn demand_silence(&self, fault: Fault, load: &Load<'_>) {
        let before = self.book.promised();
        self.run_for(load, Duration::from_millis(700));
        assert_eq!(self.book.promised(), before, "{fault:?}: promised after the disk had failed");
    }

    /// A command to return a message fails now and gives the reason.
    fn demand_not_returned(&self, fault: Fault) {
        let bounce = ["queue", "bounce", "--domain", AWAY, "--yes"];
        let here = self.cluster.local_ctl("n3/node.sock").run(&bounce);
        let (out, err) = (String::from_utf8_lossy(&here.stdout), String::from_utf8_lossy(&here.stderr));
        assert_eq!((here.status.code(), &*out), (Some(9), ""), "{fault:?}: {err}");
        assert!(err.contains("PH-NODE-009") && err.contains("spool has failed"), "{fault:?}: {err}");
        // Another node reports the same error.
        let (code, said) = self.cluster.ctl.fails(&bounce);
        let why = "n3: the queue cannot be changed: spool has failed";
        assert!(code == 5 && said.contains(why) && !said.contains("did not answer"), "{fault:?}: {code} {said}");
    }

    /// After the repair the message can still be returned, and its sender gets one report.
    fn demand_returned_once(&self) {
        let ctl = &self.cluster.ctl;
        until(SOON, "the message is returned", || {
            // A message with a delivery attempt in progress is skipped.
            (ctl.json(&["queue", "bounce", "--domain", AWAY, "--yes"])["changed"] == 1).then_some(())
        });
        until(2 * SOON, "the queue is empty", || (ctl.json(&["queue", "summary"])["messages"] == 0).then_some(()));
        Harm::Repeated.rule_out(|| {
            assert_eq!(self.hop.arrivals(&format!("report of {STAYS}")), 1, "reports of one return");
        });
    }

    fn run_for(&self, load: &Load<'_>, lasts: Duration) {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| load.run(3, &stop));
            std::thread::sleep(lasts);
            stop.store(true, Ordering::SeqCst);
        });
    }

    fn limit_files(&self, soft: &str) {
        let pid = self.node().child.id().to_string();
        posthouse_tests::faults::netns::run("prlimit", &["--pid", &pid, &format!("--nofile={soft}:")]);
    }
}

/// The next table files of the database in `dir`, which numbers all of its files in one sequence.
fn next_tables(dir: &Path) -> Vec<PathBuf> {
    let log = newest_log(dir);
    let newest: u64 = log.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let names = (1..=NEXT_FILES).flat_map(|next| ["sst", "blob"].map(|end| format!("{:06}.{end}", newest + next)));
    names.map(|name| log.with_file_name(name)).collect()
}

/// The temporary names of the next snapshots that process `pid` writes in `dir`.
fn next_snapshots(dir: &Path, pid: u32) -> Vec<PathBuf> {
    let dir = dir.canonicalize().unwrap();
    (0..NEXT_FILES).map(|number| dir.join(format!("{pid}-{number}.tmp"))).collect()
}

/// With `POSTHOUSE_TEST_FULL=1`: 56 faults instead of 14.
#[test]
#[ignore = "extended: a long run under load"]
fn messages_on_a_failing_disk_get_no_250() {
    needs!(Ability::Disks, Ability::Tracing, "python3");
    let rounds = if is_full() { 4 } else { 1 };
    let mut scene = Scene::start();
    for nth in 1..=rounds {
        FAULTS.iter().for_each(|fault| scene.strike(*fault, nth));
    }
    scene.hop.greets(true);
    let account = scene.book.settle(&scene.hop, QUIET);
    let refusals = scene.book.refusals();
    let rate = demand_load(rounds * FAULTS.len() * DEVICES as usize * MESSAGES_EACH, scene.loaded);
    println!(
        "DISK {} faults: promised {} ({rate:.0} a second before them), lost {}, altered {}; sessions cut {}; \
         refused {refusals:?}",
        rounds * FAULTS.len(),
        account.promised,
        account.lost.len(),
        account.altered.len(),
        scene.book.broken(),
    );
    if !account.lost.is_empty() {
        println!("DISK still queued: {}", scene.cluster.ctl.ok(&["queue", "list", "-o", "wide", "--limit", "20"]));
        println!("DISK the node: {}", scene.node().log_text());
    }
    account.demand_whole();
    scene.demand_returned_once();
    assert!(!refusals.is_empty(), "somebody was refused");
    for reply in refusals.keys() {
        let known = ["421 ", "451 ", "452 "].iter().any(|code| reply.starts_with(code));
        assert!(known, "a sick disk is ours and passes; a device was told {reply}");
    }
}
