//! A flood through the front: thousands of idle connections, others that send an octet a second, and more that come and
//! go. Other devices are hardly delayed, an idle connection costs little, the limit per source counts the device and
//! not the front, and memory returns to what it was.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::{Device, Outcome, Proc, TestCluster, Trust, Wire, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The size of a flood.
#[derive(Clone, Copy, Debug)]
struct Flood {
    /// Connections that are silent after the greeting.
    idle: usize,
    /// Idle connections inside TLS.
    idle_tls: usize,
    /// Connections that send an endless command, one octet a second.
    slow: usize,
    /// Connections per second that read the greeting and close.
    churn: usize,
    lasts: Duration,
}

/// Maximum 99th percentile of the time for a message, including the connection.
const MESSAGE_MAX: Duration = Duration::from_secs(2);
/// Maximum resident memory of the front and the node together for one idle device.
const IDLE_BYTES_MAX: u64 = 64 * 1024;
/// Maximum for one idle device inside TLS.
const IDLE_TLS_BYTES_MAX: u64 = 128 * 1024;
/// Memory that the messages sent during a flood may leave in the memtables of all nodes.
const MAIL_BYTES_MAX: u64 = 20 << 20;
/// Time limit for the release of memory, which is gradual.
const SETTLED: Duration = Duration::from_secs(20);
/// Devices of the flood per address, well below the limit of a connector.
const OF_ONE_ADDRESS: usize = 10;
/// Default of `max_inbound_connection_per_source`.
const PER_SOURCE: usize = 100;
const OPENERS: usize = 16;

/// The address of a device of the flood.
fn source(number: usize) -> IpAddr {
    let address = number / OF_ONE_ADDRESS;
    IpAddr::from([127, 64, (address / 250) as u8, 1 + (address % 250) as u8])
}

/// Opens `count` connections in parallel, all of which must succeed.
fn crowd(count: usize, open: impl Fn(usize) -> std::io::Result<Wire> + Sync) -> Vec<Wire> {
    let (next, wires) = (AtomicUsize::new(0), Mutex::new(Vec::with_capacity(count)));
    std::thread::scope(|scope| {
        for _ in 0..OPENERS {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    let wire = open(number).unwrap_or_else(|error| panic!("device {number} of {count}: {error}"));
                    wires.lock().unwrap().push(wire);
                }
            });
        }
    });
    wires.into_inner().unwrap()
}

fn greeted(number: usize, target: SocketAddr) -> std::io::Result<Wire> {
    let mut wire = Wire::greeted(&source(number).to_string(), target)?;
    wire.expect_to("EHLO idle.example", "250")?;
    Ok(wire)
}

fn greeted_in_tls(number: usize, target: SocketAddr, trust: &Trust) -> std::io::Result<Wire> {
    let mut wire = Wire::implicit(&source(number).to_string(), target, trust)?;
    wire.expect_to("EHLO idle.example", "250")?;
    Ok(wire)
}

/// Total resident memory of all processes that serve devices.
fn resident(cluster: &TestCluster) -> u64 {
    cluster.procs.iter().flatten().chain(&cluster.front).map(Proc::resident).sum()
}

fn open_sessions(cluster: &TestCluster) -> usize {
    let (_, page) = cluster.front_page("/metrics");
    let line = page.lines().find_map(|line| line.strip_prefix("posthouse_front_sessions "));
    line.and_then(|number| number.parse().ok()).expect("the number of sessions")
}

/// Sends a message every 50 ms until `stop`, and returns the time of each.
fn messages(cluster: &TestCluster, name: &str, stop: &AtomicBool) -> Vec<Duration> {
    let mut took = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let began = Instant::now();
        let device = Device::new(&format!("127.0.31.{}", 1 + took.len() % 250), cluster.smtp);
        let outcome = device.send(&format!("{name}-{}", took.len()), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{name}, message {}: {outcome:?}", took.len());
        took.push(began.elapsed());
        std::thread::sleep(Duration::from_millis(50));
    }
    took.sort_unstable();
    took
}

fn of(sorted: &[Duration], share: f64) -> u128 {
    sorted[((sorted.len() - 1) as f64 * share) as usize].as_millis()
}

/// Opens and closes `a_second` connections per second; every second one closes without `QUIT`.
fn churn(target: SocketAddr, a_second: usize, stop: &AtomicBool) -> usize {
    const PACERS: usize = 8;
    let count = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for pacer in 0..PACERS {
            let count = &count;
            scope.spawn(move || {
                let began = Instant::now();
                for turn in 0.. {
                    let due = Duration::from_secs_f64((turn * PACERS + pacer) as f64 / a_second as f64);
                    std::thread::sleep(due.saturating_sub(began.elapsed()));
                    if stop.load(Ordering::SeqCst) {
                        return;
                    }
                    let from = format!("127.65.{}.{}", pacer, 1 + turn % 250);
                    let wire = Wire::greeted(&from, target).unwrap_or_else(|error| panic!("churn {turn}: {error}"));
                    if turn % 2 == 0 {
                        // Reset the connection (tcp(7)), as port scanners do.
                        socket2::SockRef::from(wire.tcp()).set_linger(Some(Duration::ZERO)).unwrap();
                    }
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    count.into_inner()
}

fn flood(size: Flood) {
    // Each connection needs descriptors in this process and in the front; the front raises its own limit.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    // The default limit of 5,000 per connector, from Exchange, is too low for this test.
    let create = "connector create crowd --from 127.64.0.0/15 --relay internal --max-inbound-connection unlimited";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    let (smtp, submissions, trust) = (cluster.smtp, cluster.submissions, cluster.trust());
    println!("FLOOD {size:?}");

    let calm = AtomicBool::new(false);
    let before = std::thread::scope(|scope| {
        let sending = scope.spawn(|| messages(&cluster, "before", &calm));
        std::thread::sleep(Duration::from_secs(3));
        calm.store(true, Ordering::SeqCst);
        sending.join().unwrap()
    });

    // The first flood is a warm-up: the next one reuses its memory.
    for round in 0..2 {
        let base = resident(&cluster);
        let began = Instant::now();
        let idle = crowd(size.idle, |number| greeted(number, smtp));
        let plain = resident(&cluster).saturating_sub(base) / size.idle as u64;
        let inside = crowd(size.idle_tls, |number| greeted_in_tls(size.idle + number, submissions, &trust));
        let held = resident(&cluster).saturating_sub(base + plain * size.idle as u64) / size.idle_tls as u64;
        let first = size.idle + size.idle_tls;
        let mut slow = crowd(size.slow, |number| greeted(first + number, smtp));
        println!(
            "FLOOD {round}: all there after {} ms; {} KiB for an idle device, {} KiB inside TLS",
            began.elapsed().as_millis(),
            plain / 1024,
            held / 1024
        );
        // Only the first flood shows the memory per device; the second reuses memory.
        assert!(plain <= IDLE_BYTES_MAX && held <= IDLE_TLS_BYTES_MAX, "{plain} and {held} bytes for an idle device");

        let stop = AtomicBool::new(false);
        let (took, churned) = std::thread::scope(|scope| {
            let _stop = OnDrop(&stop);
            let sending = scope.spawn(|| messages(&cluster, &format!("flood-{round}"), &stop));
            let churning = scope.spawn(|| churn(smtp, size.churn, &stop));
            let began = Instant::now();
            while began.elapsed() < size.lasts {
                let second = Instant::now();
                slow.iter_mut().for_each(|wire| wire.send(b"N").expect("a slow device is still there"));
                std::thread::sleep(Duration::from_secs(1).saturating_sub(second.elapsed()));
            }
            // The limit counts one device alone among thousands behind the same front.
            let greedy = "127.65.99.1";
            let mut own = Vec::new();
            let refused = until(Duration::from_secs(20), "one address has too many", || {
                for _ in 0..PER_SOURCE {
                    match Wire::greeted(greedy, smtp) {
                        Ok(wire) => own.push(wire),
                        Err(error) => return Some(error.to_string()),
                    }
                }
                None
            });
            assert!(refused.contains("421 4.3.2") && refused.contains("per-source limit"), "{refused}");
            assert!(own.len() >= PER_SOURCE, "only {} connections of one address", own.len());
            println!("FLOOD {round}: one address has {} of {PER_SOURCE} connections", own.len());
            Wire::greeted("127.65.99.2", smtp).expect("its neighbour is served");
            stop.store(true, Ordering::SeqCst);
            (sending.join().unwrap(), churning.join().unwrap())
        });
        println!(
            "FLOOD {round}: {} messages, p50 {} ms, p99 {} ms (calm: {} and {} ms); {churned} came and went",
            took.len(),
            of(&took, 0.5),
            of(&took, 0.99),
            of(&before, 0.5),
            of(&before, 0.99)
        );
        assert!(of(&took, 0.99) <= MESSAGE_MAX.as_millis());
        assert!(churned as f64 >= 0.9 * size.churn as f64 * size.lasts.as_secs_f64(), "only {churned} came and went");

        drop((idle, inside, slow));
        until(Duration::from_secs(20), "everybody has left", || (open_sessions(&cluster) == 0).then_some(()));
        println!("FLOOD {round}: {} MiB before, {} MiB after", base >> 20, resident(&cluster) >> 20);
        if round > 0 {
            let what = format!("memory is near the {} MiB before the flood", base >> 20);
            until(SETTLED, &what, || (resident(&cluster) <= base + base / 10 + MAIL_BYTES_MAX).then_some(()));
        }
    }
}

#[test]
#[ignore = "full: CI has silent_connections_delay_no_other_client"]
fn a_flood_hardly_delays_mail() {
    flood(Flood { idle: 800, idle_tls: 200, slow: 200, churn: 50, lasts: Duration::from_secs(5) });
}

#[test]
#[ignore = "by hand: two minutes and 12,000 open files"]
fn a_flood_of_six_thousand_hardly_delays_mail() {
    flood(Flood { idle: 4_000, idle_tls: 1_000, slow: 1_000, churn: 200, lasts: Duration::from_secs(60) });
}
