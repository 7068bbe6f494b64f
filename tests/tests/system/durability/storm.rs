//! Devices that never retry send up to 60 messages a second through two fronts, one connection each, while nodes are
//! killed, stopped, cut off, drained, upgraded and rejoined at random, and a new one joins. Then nodes are lost for
//! longer, one with its disk. No device is refused or waits long for a banner, sessions break only if they were open on
//! a node when it was lost, and every message with a `250` arrives.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::least_load;
use posthouse_tests::clients::never_retry::{Failed, OnDrop, Tally};
use posthouse_tests::cluster::{Place, Proc, Stage, binary, free_port, front_files};
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::netns::{Lab, inside};
use posthouse_tests::faults::strikes::{Loss, Striker, in_rotation, node_address};
use posthouse_tests::ledger::demand_few_repeats;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Ability, Outcome, TestCluster, needs, until};

/// Number of parallel devices: enough for somewhat more than the minimum rate of a full run.
const DEVICES: usize = 30;
/// The same in CI.
const FEW_DEVICES: usize = 12;

const FRONT: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 21);
const SECOND_FRONT: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 22);
const WORLD: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 1);

/// Maximum wait for a banner: two silent nodes in sequence, and a dropped SYN. Some devices give up after ten seconds.
const BANNER_MAX_MS: u64 = 5_000;

fn describe(Failed { id, outcome, node, from, .. }: &Failed) -> String {
    format!("{id} on \"{node}\", {:?} ago: {outcome:?}", from.elapsed())
}

/// Starts another front, at the same ports. Returns it with the address for devices.
fn second_front(lab: &Lab, cluster: &TestCluster, stage: &Stage<'_>) -> (Proc, SocketAddr) {
    let ports = [cluster.smtp.port(), cluster.submission.port(), cluster.submissions.port()];
    let place = Place { address: SECOND_FRONT.into(), netns: Some(lab.netns("front2")) };
    front_files(cluster.path(), "second", "front2", &place, stage, ports, ([127, 0, 0, 1], free_port()).into());
    let file = cluster.path().join("second/front.toml").display().to_string();
    let args = ["front".to_owned(), "--config".to_owned(), file];
    let front = Proc::start_in(place.netns.as_deref(), "front2", cluster.path(), &binary("posthouse"), &args);
    until(Duration::from_secs(30), "its socket", || cluster.path().join("second/front.sock").exists().then_some(()));
    let token = cluster.token("front");
    cluster.local_ctl("second/front.sock").ok(&["front", "add", "--token", &token]);
    (front, SocketAddr::new(SECOND_FRONT.into(), ports[0]))
}

fn storm(devices: usize, lasts: Duration) {
    let mut lab = Lab::new();
    (0..4).for_each(|index| _ = lab.host(&format!("n{}", index + 1), &[node_address(index)]));
    lab.host("front", &[FRONT]);
    lab.host("front2", &[SECOND_FRONT]);
    lab.host("world", &[WORLD]);
    lab.owns("world", "10.98.31.0/24");
    let place = |name: &str, _: &Path| {
        let (host, address) = match name {
            "sink" => ("world", WORLD),
            "front" => ("front", FRONT),
            name => (name, node_address(usize::from(name.as_bytes()[1] - b'1'))),
        };
        Place { address: address.into(), netns: Some(lab.netns(host)) }
    };
    let (listen, target) = (Ipv4Addr::UNSPECIFIED.into(), FRONT.into());
    // Retry interrupted deliveries after a second instead of a minute, to shorten the test.
    let node_lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
    let stage = Stage { place: &place, listen, target, devices: "10.98.31.0/24", node_lines, ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(&cluster, index));
    let (_second, second) = second_front(&lab, &cluster, &stage);
    let greets = || inside(cluster.netns.as_deref(), || std::net::TcpStream::connect(second)).ok();
    until(Duration::from_secs(30), "the second front accepts devices", greets);

    let (tally, stop) = (Tally::default(), AtomicBool::new(false));
    let (target, netns) = (cluster.smtp, cluster.netns.clone());
    let mut striker = Striker::new(&[FRONT, SECOND_FRONT]);
    let began = Instant::now();
    let (rate, losses) = std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        for target in [target, second] {
            let (tally, stop, netns) = (&tally, &stop, netns.as_deref());
            scope.spawn(move || inside(netns, || tally.storm(devices / 2, target, stop)));
        }
        while began.elapsed() < lasts {
            if cluster.nodes.len() == 3 && began.elapsed() >= lasts / 3 {
                println!("STORM {:>6} ms  n4 joins", began.elapsed().as_millis());
                cluster.join_node_on(&stage, "n4");
                in_rotation(&cluster, 3);
            }
            striker.strike(&lab, &mut cluster);
        }
        let rate = tally.tried.load(Ordering::SeqCst) as f64 / ran_since(began).as_secs_f64();
        // A pause of a disk must not cost a message its second copy.
        until(Duration::from_secs(60), "each message must have two copies", || {
            cluster.ctl.run(&["connector", "set", "printers", "--shadow", "require"]).status.success().then_some(())
        });
        (rate, [Loss::Disk, Loss::Pause, Loss::CableOut].map(|loss| striker.lose(&lab, &mut cluster, loss)))
    });
    let Striker { kills, strikes, .. } = striker;
    let took = ran_since(began);
    let ledger = tally.ledger.into_inner().unwrap();
    let (tried, failed) = (tally.tried.into_inner(), tally.failed.into_inner().unwrap());
    let (greeted, slowest) = (tally.greeted.into_inner().unwrap(), tally.slowest_banner_ms.into_inner());
    let duplicates = ledger.settle(&cluster, Duration::from_secs(120));
    let broken = failed.iter().filter(|failure| matches!(failure.outcome, Outcome::Broken(_))).count();
    println!(
        "STORM {} s, {strikes} strikes, {} kills, {} nodes taken over; messages {tried} ({rate:.0} a second), promised {}, \
         lost 0, twice {duplicates}; refused or without a banner {}, sessions broken by kills {broken}; the slowest banner came after \
         {slowest} ms; greeted by {greeted:?}",
        took.as_secs(),
        kills.len(),
        losses.len(),
        ledger.promised(),
        failed.len() - broken,
    );
    demand_few_repeats(duplicates, kills.len() + losses.len());
    let is_due = |message: &&Failed| {
        kills.iter().any(|kill| kill.broke(message)) || losses.iter().any(|absence| absence.broke(message))
    };
    let unexplained: Vec<String> = failed.iter().filter(|message| !is_due(message)).map(describe).collect();
    // Without processors there is no leader, and nodes refuse what they cannot decide by a recent state.
    let allowed = if is_full() { 0 } else { tried / 20 };
    assert!(
        unexplained.len() <= allowed,
        "{} of {tried}: {:#?}",
        unexplained.len(),
        &unexplained[..10.min(unexplained.len())]
    );
    assert!(!is_full() || slowest <= BANNER_MAX_MS, "a device waited {slowest} ms for its banner");
    assert!(greeted.contains_key("n4"), "nobody met the node that joined: {greeted:?}");
    assert!(rate >= least_load(), "only {rate:.0} messages a second: the run is void");
}

/// With `POSTHOUSE_TEST_FULL=1` 30 devices instead of 12.
#[test]
#[ignore = "extended: a long run under load"]
fn a_storm_of_faults_fails_no_device() {
    needs!(Ability::Networks);
    storm(if is_full() { DEVICES } else { FEW_DEVICES }, Duration::from_secs(40));
}

#[test]
#[ignore = "by hand: five minutes"]
fn a_storm_fails_no_device_for_five_minutes() {
    needs!(Ability::Networks);
    storm(DEVICES, Duration::from_secs(300));
}
