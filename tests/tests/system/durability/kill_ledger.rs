//! Nodes are killed with SIGKILL at random moments: while messages come in or go out, while the configuration changes,
//! while a node starts, during a compaction of the spool, while a snapshot is made, and two at once. Acknowledged
//! messages are delivered unchanged, and twice only if they were in flight at a kill. 14 kills; `POSTHOUSE_TEST_FULL=1`
//! makes 200, and requires 20,000 messages.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::least_load;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::Stage;
use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Book, Ctl, Harm, Load, NextHop, TestCluster, until};

const DEVICES: u64 = 16;
const PACE: Duration = Duration::from_millis(10);
const QUIET: Duration = Duration::from_secs(60);
/// Time within which deliveries are normally recorded, if no other test uses the machine. A delivery is recorded 5 ms
/// later, after any sync in progress. So all kills together repeat at most the messages that the next hop accepted in
/// this time before them. The limit is many times the length of a sync here; a slower disk does not reach the load that
/// this test requires.
const MOSTLY_WRITTEN_WITHIN: Duration = Duration::from_millis(250);
/// Time within which every delivery is recorded, even if a disk delays all processes. No message accepted earlier is
/// sent again.
const WRITTEN_WITHIN: Duration = Duration::from_secs(5);

/// The activity during which a node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Ingress,
    Delivery,
    Change,
    Start,
    Compaction,
    Snapshot,
    Pair,
}

const MOMENTS: [Moment; 7] = [
    Moment::Ingress,
    Moment::Delivery,
    Moment::Change,
    Moment::Start,
    Moment::Compaction,
    Moment::Snapshot,
    Moment::Pair,
];
/// A snapshot after every few changes, so that kills can hit one.
const SNAPSHOTS: &str = "snapshot_count = 3\n";
/// How long to wait for a snapshot; after that the node is killed anyway.
const AIM: Duration = Duration::from_secs(5);
/// Maximum number of starts to hit a compaction.
const STARTS_MAX: usize = 6;

/// Whether the spool is compacting tables, according to the database's own log.
fn compacts(data: &Path) -> bool {
    let log = std::fs::read_to_string(data.join("spool/LOG")).unwrap_or_default();
    let count = |event: &str| log.matches(&format!("\"event\": \"compaction_{event}\"")).count();
    count("started") > count("finished")
}

/// Whether a snapshot of the state is being written.
fn writes_a_snapshot(data: &Path) -> bool {
    let files = std::fs::read_dir(data.join("raft/snapshots")).into_iter().flatten().flatten();
    files.into_iter().any(|file| file.file_name().to_string_lossy().ends_with(".tmp"))
}

struct Killer<'a> {
    cluster: &'a mut TestCluster,
    hop: NextHop,
    dice: Dice,
    kills: usize,
    /// The killed nodes, and the times before and after each kill, because a sync in progress delays the end.
    deaths: Vec<(String, [Instant; 2])>,
    /// Changes of the configuration that were acknowledged.
    changed: Vec<String>,
    /// Number of kills during a compaction, and during a snapshot.
    hits: [usize; 2],
}

impl Killer<'_> {
    fn kill(&mut self, victim: usize) {
        let struck = Instant::now();
        self.cluster.kill_node(victim);
        self.deaths.push((self.cluster.nodes[victim].name.clone(), [struck, Instant::now()]));
        self.kills += 1;
    }

    fn within(&mut self, ms: u64) {
        std::thread::sleep(Duration::from_millis(self.dice.roll(ms)));
    }

    /// Kills a node as soon as `is_now` is true for its data. Returns whether it still is after the kill.
    fn aim(&mut self, victim: usize, is_now: fn(&Path) -> bool, patience: Duration) -> bool {
        let (data, began) = (self.cluster.nodes[victim].dir.join("data"), Instant::now());
        while !is_now(&data) && began.elapsed() < patience {
            std::thread::sleep(Duration::from_micros(200));
        }
        self.kill(victim);
        is_now(&data)
    }

    fn strike(&mut self, moment: Moment) {
        let victim = self.dice.roll(3) as usize;
        let other = (victim + 1) % 3;
        match moment {
            Moment::Ingress => {
                self.within(200);
                self.kill(victim);
            }
            Moment::Delivery => {
                // Messages accumulate, and are then sent all at once.
                self.hop.greets(false);
                std::thread::sleep(Duration::from_millis(300));
                self.hop.greets(true);
                self.within(80);
                self.kill(victim);
            }
            Moment::Change => {
                let ctl: Ctl = self.cluster.ctl.clone();
                let domain = format!("change-{}.example", self.kills);
                let adding = domain.clone();
                let change = std::thread::spawn(move || ctl.run(&["domain", "add", &adding]).status.success());
                self.within(1_500);
                self.kill(victim);
                if change.join().unwrap() {
                    self.changed.push(domain);
                }
            }
            Moment::Start => {
                self.kill(victim);
                self.cluster.restart_node(victim);
                self.within(500);
                self.kill(victim);
            }
            Moment::Compaction => {
                // Each start writes a table, and the start that makes enough of them soon triggers a compaction.
                self.kill(victim);
                for _ in 0..STARTS_MAX {
                    self.cluster.restart_node(victim);
                    if self.aim(victim, compacts, Duration::from_secs(3)) {
                        self.hits[0] += 1;
                        break;
                    }
                }
            }
            Moment::Snapshot => {
                let ctl: Ctl = self.cluster.ctl.clone();
                let (stop, kills) = (Arc::new(AtomicBool::new(false)), self.kills);
                let stopped = Arc::clone(&stop);
                let changes = std::thread::spawn(move || {
                    let names = (0..).map(|change| format!("snapshot-{kills}-{change}.example"));
                    let names = names.take_while(|_| !stopped.load(Ordering::SeqCst));
                    names.filter(|name| ctl.run(&["domain", "add", name, "--no-wait"]).status.success()).collect()
                });
                let hit = self.aim(victim, writes_a_snapshot, AIM);
                self.hits[1] += usize::from(hit);
                stop.store(true, Ordering::SeqCst);
                let changed: Vec<String> = changes.join().unwrap();
                self.changed.extend(changed);
            }
            Moment::Pair => {
                self.within(100);
                self.kill(other);
                self.within(50);
                self.kill(victim);
                self.cluster.restart_node(other);
            }
        }
        self.within(300);
        self.cluster.restart_node(victim);
        self.cluster.wait_healthy();
    }
}

/// Prints what the logs say about a message, among the starts and takeovers.
fn print_story(cluster: &TestCluster, id: &str) {
    let traced = cluster.ctl.json(&["message", "trace", "--message-id", &format!("<{id}@device.example>")]).to_string();
    let is_told = |line: &&str| match line.split_once("\"message.id\":\"") {
        Some((_, rest)) => rest.split('"').next().is_some_and(|own| traced.contains(own)),
        None => line.contains("::shadow") || line.contains("spool opened"),
    };
    for (node, process) in cluster.nodes.iter().zip(cluster.procs.iter().flatten()) {
        process.log_text().lines().filter(is_told).for_each(|line| println!("{id} {}: {line}", node.name));
    }
}

/// With `POSTHOUSE_TEST_FULL=1`: 200 kills instead of 14.
#[test]
#[ignore = "extended: a long run under load"]
fn acknowledged_messages_survive_sigkill() {
    let (kills, messages) = if is_full() { (200, 20_000) } else { (14, 600) };
    let mut cluster = TestCluster::start_on(&Stage {
        cluster_lines: SNAPSHOTS,
        node_lines: "[queue]\nglitch_retry_interval = \"1s\"\n",
        is_on_disk: true,
        ..Stage::loopback()
    });
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    // A takeover soon after the death of the shadow repeats more than was in flight, and slow starts would cause one.
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=60"]);
    let mut dice = Dice::seeded("KILLS");
    let (book, stop, target) = (Book::default(), AtomicBool::new(false), cluster.smtp);
    let load = Load { target, book: &book, prefix: "kill", pace: PACE, bytes: None, seed: dice.roll(u64::MAX) };
    let mut killer = Killer {
        cluster: &mut cluster,
        hop: hop.clone(),
        dice,
        kills: 0,
        deaths: Vec::new(),
        changed: Vec::new(),
        hits: [0; 2],
    };
    let began = Instant::now();
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| load.run(DEVICES, &stop));
        let mut strikes = 0;
        while killer.kills < kills || book.promised() < messages || strikes < MOMENTS.len() {
            // In order, so that a short run has every kind.
            killer.strike(MOMENTS[strikes % MOMENTS.len()]);
            strikes += 1;
        }
        stop.store(true, Ordering::SeqCst);
    });
    let rate = book.promised() as f64 / ran_since(began).as_secs_f64();
    let (kills, deaths, changed, hits) = (killer.kills, killer.deaths, killer.changed, killer.hits);
    let account = book.settle(&hop, QUIET);
    let taken_before = |within: Duration| -> Vec<String> {
        deaths.iter().flat_map(|(name, death)| hop.in_flight(name, *death, within)).collect()
    };
    let in_flight = taken_before(if is_full() { MOSTLY_WRITTEN_WITHIN } else { WRITTEN_WITHIN }).len();
    // Each message may arrive once, and once more for each kill at which it was in flight.
    let mut again = BTreeMap::<String, usize>::new();
    taken_before(WRITTEN_WITHIN).into_iter().for_each(|id| *again.entry(id).or_default() += 1);
    let mut arrived = hop.arrived();
    arrived.retain(|id, copies| copies.len() > 1 + again.get(id).copied().unwrap_or(0));
    println!(
        "KILLS {kills} kills in {} s: promised {} ({rate:.0} a second), lost {}, altered {}, twice {} of {in_flight} in \
         flight at kills; {} sessions broken, refused {:?}; {} changes acknowledged; hit {} compactions and {} snapshots \
         under way",
        began.elapsed().as_secs(),
        account.promised,
        account.lost.len(),
        account.altered.len(),
        account.duplicates,
        book.broken(),
        book.refusals(),
        changed.len(),
        hits[0],
        hits[1],
    );
    account.demand_whole();
    // Short runs may hit none.
    assert!(!is_full() || hits.iter().all(|hits| *hits > 0), "no kill hit a compaction, or none a snapshot");
    let unasked: Vec<&String> = arrived.keys().take(5).collect();
    unasked.iter().for_each(|id| print_story(&cluster, id));
    Harm::Repeated.rule_out(|| {
        assert!(unasked.is_empty(), "{} arrived again and were in flight at no kill: {unasked:?} …", arrived.len());
    });
    Harm::Repeated.rule_out(|| {
        assert!(account.duplicates <= in_flight, "more arrived twice than were in flight at kills");
    });
    assert!(book.broken() <= kills * DEVICES as usize, "only sessions open on a killed node fail");
    let domains = cluster.ctl.ok(&["domain", "list"]);
    changed.iter().for_each(|domain| assert!(domains.contains(domain.as_str()), "{domain} was acknowledged"));
    assert!(rate >= least_load(), "only {rate:.0} messages a second: the run is void");

    // Control: the test must detect a node that loses its spool at a kill. Without a second copy, or nothing is lost.
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "off"]);
    hop.greets(false);
    let forgotten = Book::default();
    let pace = Duration::ZERO;
    let load =
        Load { target: cluster.nodes[0].smtp, book: &forgotten, prefix: "forgotten", pace, bytes: None, seed: 1 };
    until(Duration::from_secs(30), "the node takes messages", || load.send(5).ok());
    cluster.kill_node(0);
    std::fs::remove_dir_all(cluster.nodes[0].dir.join("data/spool")).unwrap();
    cluster.restart_node(0);
    cluster.wait_healthy();
    hop.greets(true);
    let account = forgotten.settle(&hop, Duration::from_secs(2));
    assert_eq!(account.lost.len(), account.promised, "the ledger does not notice what is lost");
}
