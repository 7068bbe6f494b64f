//! The power fails while messages arrive: the caches of the kernel and of the drive are lost. Every message with a
//! `250` is there afterwards, and the node opens within ten seconds. As a control, the same cuts must lose messages
//! when syncs have no effect. Three cuts; `POSTHOUSE_TEST_FULL=1` makes fifty. The last one happens while messages are
//! written over an older log. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::{Account, least_load};
use posthouse_tests::cluster::START;
use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::faults::on_disk::{NODE, OnDisk};
use posthouse_tests::faults::power::{PoweredDisk, eat_my_data};
use posthouse_tests::faults::strace::newest_log;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Ability, Book, Load, NextHop, TestCluster, needs, try_http_get, until};

const DEVICES: u64 = 6;
/// Time within which a node must be ready after a power cut, in a full run.
const OPENS_WITHIN: Duration = Duration::from_secs(10);
/// After this time without an arrival, missing messages are lost.
const QUIET: Duration = Duration::from_secs(15);
const CONTROLS_MAX: usize = 10;
/// Less than a log on this disk, and more than the first message in one.
const LOG_BYTES: u64 = 4 << 20;
/// 900 kB messages that fill more than five logs of any size.
const MESSAGES_MAX: usize = 375;

struct Scene {
    cluster: TestCluster,
    hop: NextHop,
    disk: PoweredDisk,
    dice: Dice,
    /// Acknowledged messages, and the time during which devices sent.
    promised: usize,
    loaded: Duration,
    slowest: Duration,
}

impl Scene {
    fn start() -> Self {
        let dice = Dice::seeded("POWER");
        let OnDisk { cluster, hop, disk } = OnDisk::start(768, "");
        // Otherwise another node delivers what the disk has lost.
        cluster.make_no_copies();
        let zero = Duration::ZERO;
        Self { cluster, hop, disk, dice, promised: 0, loaded: zero, slowest: zero }
    }

    /// Sends and delivers messages until the current log reuses the file of an older one.
    fn turn_logs(&mut self, book: &Book) {
        self.hop.greets(true);
        let (target, seed) = (self.cluster.nodes[NODE].smtp, self.dice.roll(u64::MAX));
        let load = Load { target, book, prefix: "logs", pace: Duration::ZERO, bytes: Some(900_000), seed };
        let spool = self.cluster.nodes[NODE].dir.join("data/spool");
        let mut known = newest_log(&spool);
        for _ in 0..MESSAGES_MAX {
            load.send(1).unwrap();
            let log = newest_log(&spool);
            // A log has this size at once only if it reuses an older file.
            if log != known && std::fs::metadata(&log).unwrap().len() >= LOG_BYTES {
                return;
            }
            known = log;
        }
        panic!("{} is a new file, like each before it", known.display());
    }

    /// Cuts and restores the power while messages arrive. Returns whether the node opened in time.
    fn cut(&mut self, book: &Book, prefix: &str, within: Duration) -> bool {
        self.hop.greets(false);
        let load = Load {
            target: self.cluster.nodes[NODE].smtp,
            book,
            prefix,
            pace: Duration::ZERO,
            bytes: None,
            seed: self.dice.roll(u64::MAX),
        };
        let (before, stop) = (book.promised(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| load.run(DEVICES, &stop));
            until(Duration::from_secs(20), "the first message is taken", || (book.promised() > before).then_some(()));
            let began = Instant::now();
            std::thread::sleep(Duration::from_millis(300 + self.dice.roll(1_200)));
            self.loaded += ran_since(began);
            self.disk.cut();
            stop.store(true, Ordering::SeqCst);
        });
        self.promised += book.promised() - before;
        self.cluster.kill_node(NODE);
        self.disk.restore();
        self.open(within)
    }

    fn open(&mut self, within: Duration) -> bool {
        let began = Instant::now();
        self.cluster.restart_node(NODE);
        let http = self.cluster.nodes[NODE].http;
        let is_ready = || try_http_get(http, "/readyz").is_ok_and(|(status, _)| status == 200);
        while !is_ready() {
            if ran_since(began) > within {
                return false;
            }
            std::thread::sleep(Duration::from_millis(25));
        }
        self.slowest = self.slowest.max(ran_since(began));
        true
    }

    fn settle(&self, book: &Book, quiet: Duration) -> Account {
        self.hop.greets(true);
        book.settle(&self.hop, quiet)
    }
}

/// With `POSTHOUSE_TEST_FULL=1`: 50 cuts instead of 3.
#[test]
#[ignore = "extended: a long run under load"]
fn acknowledged_messages_survive_power_cuts() {
    needs!(Ability::Disks, "eatmydata");
    let cuts = if is_full() { 50 } else { 3 };
    let within = if is_full() { OPENS_WITHIN } else { START };
    let mut scene = Scene::start();
    let mut book = Book::default();
    for cut in 0..cuts {
        if cut + 1 == cuts {
            scene.turn_logs(&book);
        }
        assert!(scene.cut(&book, &format!("cut{cut}"), within), "cut {cut}: not ready within {within:?}");
        // After every second cut, check the messages of the last two.
        if cut % 2 == 1 || cut + 1 == cuts {
            scene.settle(&book, QUIET).demand_whole();
            book = Book::default();
        }
    }
    let rate = scene.promised as f64 / scene.loaded.as_secs_f64();
    println!(
        "POWER {cuts} cuts: promised {} ({rate:.0} a second), lost 0, altered 0, slowest start {} ms",
        scene.promised,
        scene.slowest.as_millis()
    );
    assert!(rate >= least_load(), "only {rate:.0} messages a second: the run is void");

    // Control: the same node with syncs that have no effect.
    scene.cluster.kill_node(NODE);
    scene.cluster.nodes[NODE].under = eat_my_data();
    assert!(scene.open(START), "it starts without syncs");
    for control in 1..=CONTROLS_MAX {
        let book = Book::default();
        let opened = scene.cut(&book, &format!("control{control}"), OPENS_WITHIN);
        let lost = if opened { scene.settle(&book, Duration::from_secs(3)).lost.len() } else { book.promised() };
        if lost > 0 {
            println!(
                "POWER control: without syncs, {lost} of {} are lost at cut {control}{}",
                book.promised(),
                if opened { "" } else { "; the node does not open" }
            );
            return;
        }
    }
    panic!("no message was lost in {CONTROLS_MAX} cuts without syncs: the cuts cut nothing, and the test is void");
}
