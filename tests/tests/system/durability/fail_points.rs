//! The kernel kills a node exactly at a system call that makes something durable: a message, a change, a table or a
//! snapshot. The node starts again, acknowledged messages are delivered, acknowledged changes are kept, no half
//! snapshot is left, and all nodes agree. Each point once; `POSTHOUSE_TEST_FULL=1` makes ten times as many. Needs root
//! where only root may trace other processes.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::WITH_FILE_BYTES;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::faults::strace::Strace;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Ability, Book, Load, NextHop, TestCluster, needs, until};

const NODE: usize = 2;
const SOON: Duration = Duration::from_secs(30);
const QUIET: Duration = Duration::from_secs(20);
/// Time within which all nodes must be ready and have the same state after a kill, in a full run.
const CONVERGES_WITHIN: Duration = Duration::from_secs(10);
/// A snapshot after every few changes, so that the test causes some.
const SNAPSHOTS: &str = "snapshot_count = 5\n";

/// A file of the node's data directory.
#[derive(Clone, Copy, Debug)]
enum At {
    /// A file with this path.
    File(&'static str),
    /// The newest log of this database.
    Log(&'static str),
    /// The manifest of this database, which lists its files.
    Manifest(&'static str),
}

/// Points at which the node is killed: a name, the system calls, and the file.
const POINTS: [(&str, &str, At); 12] = [
    ("a message's batch is written", "write,pwrite64,writev", At::Log("spool")),
    ("a message's batch is synced", "fdatasync", At::Log("spool")),
    ("the spool's mark is written", "pwrite64", At::File("spool/CONFIRMED")),
    ("the spool's mark is synced", "fdatasync", At::File("spool/CONFIRMED")),
    ("the spool takes over a table", "write,pwrite64,writev", At::Manifest("spool")),
    ("the spool syncs its list of tables", "fsync,fdatasync", At::Manifest("spool")),
    ("an entry of the Raft log is written", "write,pwrite64,writev", At::Log("raft/db")),
    ("an entry of the Raft log is synced", "fdatasync", At::Log("raft/db")),
    ("the Raft mark is written", "pwrite64", At::File("raft/db/CONFIRMED")),
    ("the Raft mark is synced", "fdatasync", At::File("raft/db/CONFIRMED")),
    ("a snapshot has taken its name", "openat", At::File("raft/snapshots")),
    ("a snapshot's name is synced", "fsync", At::File("raft/snapshots")),
];

fn path(data: &Path, at: At) -> PathBuf {
    let path = match at {
        At::File(name) => data.join(name),
        At::Log(database) => {
            let entries = std::fs::read_dir(data.join(database)).unwrap().map(|entry| entry.unwrap().path());
            entries.filter(|path| path.extension().is_some_and(|end| end == "log")).max().unwrap()
        }
        At::Manifest(database) => {
            let current = std::fs::read_to_string(data.join(database).join("CURRENT")).unwrap();
            data.join(database).join(current.trim_end())
        }
    };
    path.canonicalize().unwrap_or(path)
}

/// With `POSTHOUSE_TEST_FULL=1`: 120 deaths instead of 12.
#[test]
#[ignore = "extended: a long run under load"]
fn a_death_at_any_system_call_loses_nothing() {
    needs!(Ability::Tracing);
    let rounds = if is_full() { 10 } else { 1 };
    let mut dice = Dice::seeded("FAIL POINTS");
    let mut cluster = TestCluster::start_on(&posthouse_tests::cluster::Stage {
        cluster_lines: SNAPSHOTS,
        node_lines: "[queue]\nglitch_retry_interval = \"1s\"\n",
        is_on_disk: true,
        ..posthouse_tests::cluster::Stage::loopback()
    });
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    let (book, data) = (Book::default(), cluster.nodes[NODE].dir.join("data"));
    let (mut changed, mut deaths, mut slowest) = (Vec::new(), 0, Duration::ZERO);
    for round in 0..rounds {
        for (point, (name, calls, at)) in POINTS.iter().enumerate() {
            let pid = cluster.procs[NODE].as_ref().unwrap().pid();
            // strace counts calls per thread, and only the spool's log has its own thread.
            let nth = if matches!(at, At::Log("spool")) { 1 + dice.roll(5) as usize } else { 1 };
            let tracer = Strace::inject(pid, &[path(&data, *at)], calls, "signal=KILL", nth);
            let (stop, prefix, seed) = (AtomicBool::new(false), format!("p{round}-{point}"), dice.roll(u64::MAX));
            // Large messages have tables of their own, which the spool takes over.
            let bytes = matches!(at, At::Manifest(_)).then_some(WITH_FILE_BYTES);
            let target = cluster.nodes[NODE].smtp;
            let load = Load { target, book: &book, prefix: &prefix, pace: Duration::from_millis(5), bytes, seed };
            std::thread::scope(|scope| {
                let _stop = OnDrop(&stop);
                scope.spawn(|| load.run(4, &stop));
                let mut change = 0;
                until(SOON, &format!("it dies when {name}"), || {
                    change += 1;
                    let domain = format!("{prefix}-{change}.example");
                    if cluster.ctl.run(&["domain", "add", &domain, "--no-wait"]).status.success() {
                        changed.push(domain);
                    }
                    cluster.procs[NODE].as_mut().unwrap().child.try_wait().unwrap()
                });
            });
            drop(tracer);
            deaths += 1;
            cluster.kill_node(NODE);
            let began = Instant::now();
            cluster.restart_node(NODE);
            cluster.wait_healthy();
            until(SOON, "all nodes agree", || cluster.agrees().then_some(()));
            slowest = slowest.max(ran_since(began));
            let left = std::fs::read_dir(data.join("raft/snapshots")).unwrap().map(|entry| entry.unwrap().file_name());
            let left: Vec<_> = left.filter(|name| name != "current.snapshot").collect();
            assert!(left.len() <= 1, "after a death when {name}: {left:?}");
        }
    }
    let account = book.settle(&hop, QUIET);
    println!(
        "FAIL POINTS {deaths} deaths at {} points: promised {}, lost {}, altered {}; {} changes acknowledged; slowest \
         return {} ms",
        POINTS.len(),
        account.promised,
        account.lost.len(),
        account.altered.len(),
        changed.len(),
        slowest.as_millis(),
    );
    account.demand_whole();
    let domains = cluster.ctl.ok(&["domain", "list"]);
    changed.iter().for_each(|domain| assert!(domains.contains(domain.as_str()), "{domain} was acknowledged"));
    assert!(!is_full() || slowest <= CONVERGES_WITHIN, "back only after {slowest:?}");
}
