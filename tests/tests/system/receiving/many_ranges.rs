//! A long allowlist on real nodes: loaded from a file, identical on all nodes, matched exactly, and restored after a
//! restart. The normal test has 12,000 entries, and 50,000 with `POSTHOUSE_TEST_FULL=1`. With a million:
//!
//! ```sh
//! cargo nextest run --locked --cargo-profile bench --config-file tests/nextest.toml -p posthouse-tests \
//!     --run-ignored all --no-capture -E 'test(a_million_entries)'
//! ```
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::dice::is_full;
use posthouse_tests::harm::is_expected;
use posthouse_tests::{TestCluster, until};

/// The first listed address; every second one after it is listed, too.
const FIRST: u32 = u32::from_be_bytes([127, 128, 0, 0]);
/// Number of listed addresses checked at each node, and of unlisted neighbours.
const ASKED: u32 = 25;

fn listed(index: u32) -> Ipv4Addr {
    Ipv4Addr::from(FIRST + 2 * index)
}

fn not_listed(index: u32) -> Ipv4Addr {
    Ipv4Addr::from(FIRST + 2 * index + 1)
}

/// The reply to a device at `source` that tries to relay.
fn relays(source: Ipv4Addr, node: SocketAddr) -> Option<String> {
    let mut dialog = Dialog::connect(source.into(), node).ok()?;
    dialog.reply().ok()?;
    for line in ["EHLO device.example", "MAIL FROM:<scan@corp.example>"] {
        dialog.command(line).ok()?;
    }
    dialog.command("RCPT TO:<somebody@partner.example>").ok()
}

fn matches_exactly(count: u32, node: SocketAddr) {
    for turn in 0..ASKED {
        // Spread over the whole list, including its ends.
        let index = u32::try_from(u64::from(turn) * u64::from(count - 1) / u64::from(ASKED - 1)).unwrap();
        let (inside, outside) = (relays(listed(index), node).unwrap(), relays(not_listed(index), node).unwrap());
        assert!(inside.starts_with("250 2.1.5"), "{}: {inside}", listed(index));
        assert!(is_expected(&outside, "550 5.7.54"), "{}: {outside}", not_listed(index));
    }
}

/// Lets a device try to relay through the front repeatedly during `what`. Every reply must be the usual one. Returns
/// the number of attempts and the longest time of one.
fn answered_while<T>(front: SocketAddr, what: impl FnOnce() -> T) -> (T, usize, Duration) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let device = scope.spawn(|| {
            let (mut count, mut longest) = (0, Duration::ZERO);
            while !is_done.load(Ordering::Relaxed) {
                let began = Instant::now();
                let answer = relays([127, 0, 31, 7].into(), front);
                assert!(answer.as_ref().is_some_and(|reply| reply.starts_with("250")), "{answer:?}");
                (count, longest) = (count + 1, longest.max(began.elapsed()));
                std::thread::sleep(Duration::from_millis(20));
            }
            (count, longest)
        });
        // Catch panics, because otherwise the device's thread would never end.
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(what));
        is_done.store(true, Ordering::Relaxed);
        let (count, longest) = device.join().expect("the device is answered all the time");
        (done.unwrap_or_else(|panic| std::panic::resume_unwind(panic)), count, longest)
    })
}

fn many(count: u32) {
    let mut cluster = TestCluster::start();
    let ctl = &cluster.ctl;
    ctl.ok(&["settings", "set", "relay_addresses_max=4000000"]);
    ctl.ok(&["connector", "create", "many", "--from", "127.127.0.1", "--relay", "external"]);
    let file = cluster.path().join("ranges");
    let mut text = String::new();
    (0..count).for_each(|index| writeln!(text, "{}", listed(index)).unwrap());
    std::fs::write(&file, text).unwrap();

    let (loaded, asked, longest) = answered_while(cluster.smtp, || {
        let began = Instant::now();
        ctl.ok(&["allowlist", "add", "many", "--from-file", file.to_str().unwrap(), "--wait=120s"]);
        began.elapsed()
    });
    cluster.wait_healthy();
    for node in &cluster.nodes {
        matches_exactly(count, node.smtp);
    }
    // Add one entry to the long list.
    let began = Instant::now();
    ctl.ok(&["allowlist", "add", "many", &not_listed(count / 2).to_string()]);
    let one_more = began.elapsed();
    for node in &cluster.nodes {
        assert!(relays(not_listed(count / 2), node.smtp).unwrap().starts_with("250"), "{}", node.name);
    }
    ctl.ok(&["allowlist", "remove", "many", &not_listed(count / 2).to_string(), "--yes"]);
    let found = ctl.json(&["allowlist", "find", &listed(count - 1).to_string()]);
    let entries = found["entries"].as_array().unwrap();
    assert!(entries.iter().any(|entry| entry["connector"] == "many"), "{found}");

    let resident: Vec<u64> = cluster.procs.iter().flatten().map(|node| node.resident() >> 20).collect();
    assert_eq!(cluster.procs[2].take().unwrap().terminate(), Some(0));
    let began = Instant::now();
    cluster.restart_node(2);
    until(Duration::from_secs(120), "the restarted node relays for the last of them", || {
        relays(listed(count - 1), cluster.nodes[2].smtp)?.starts_with("250").then_some(())
    });
    println!(
        "{count} entries: loaded and in use on three nodes after {loaded:.1?}, a device answered {asked} times \
         meanwhile, within {longest:.0?}; one more after {one_more:.0?}; a restarted \
         node matches after {:.1?}; resident {resident:?} MiB",
        began.elapsed()
    );
    matches_exactly(count, cluster.nodes[2].smtp);
}

/// With `POSTHOUSE_TEST_FULL=1`: 50,000 entries instead of 12,000.
#[test]
#[ignore = "extended: a long run under load"]
fn thousands_of_entries_load_replicate_and_match() {
    many(if is_full() { 50_000 } else { 12_000 });
}

#[test]
#[ignore = "by hand: minutes; the head of this file has the command"]
fn a_million_entries_load_replicate_and_match() {
    many(1_000_000);
}
