//! Several fronts before the same nodes: how each distributes devices, what administrators see, and how soon all of
//! them follow a drain.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::{Place, Stage, front_files};
use posthouse_tests::stalls::undisturbed;
use posthouse_tests::{Proc, TestCluster, binary, free_port, try_http_get, until};
use regex::Regex;

/// An additional front.
struct Front {
    smtp: SocketAddr,
    http: SocketAddr,
    proc: Proc,
}

/// Without slow start, weights apply from the first device.
const AT_ONCE: &str = "[check]\nslowstart = \"0s\"\n";

/// Time limit in milliseconds for a drain to reach every front.
const OBEYED_MS: f64 = 200.0;
/// Disk delay in milliseconds above which the worst round is not judged: a change is written to the disks of two nodes
/// in sequence and passes five processes.
const HELD_UP_MS: f64 = 20.0;
/// Number of processes in sequence that wait for a disk.
const WRITERS: f64 = 2.0;

fn add_front(cluster: &TestCluster, name: &str, last: u8, balance: &str) -> Front {
    let (ports, http_port) = ([free_port(), free_port(), free_port()], free_port());
    let http = SocketAddr::from(([127, 0, 0, 1], http_port));
    let place = Place { address: IpAddr::from([127, 0, 0, last]), netns: None };
    let stage = Stage { front_lines: AT_ONCE, ..Stage::loopback() };
    front_files(cluster.path(), name, name, &place, &stage, ports, http);
    let file = cluster.path().join(name).join("front.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replacen("[front]\n", &format!("[front]\nbalance = \"{balance}\"\n"), 1)).unwrap();
    let args = ["front", "--config", &file.display().to_string()].map(str::to_owned);
    let proc = Proc::start(name, cluster.path(), &binary("posthouse"), &args);
    let socket = cluster.path().join(name).join("front.sock");
    until(Duration::from_secs(20), "its socket", || socket.exists().then_some(()));
    let token = cluster.token("front");
    cluster.local_ctl(&format!("{name}/front.sock")).ok(&["front", "add", "--token", &token]);
    until(Duration::from_secs(30), "it is ready", || {
        try_http_get(http, "/readyz").is_ok_and(|(status, _)| status == 200).then_some(())
    });
    Front { smtp: SocketAddr::from(([127, 0, 0, 1], ports[0])), http, proc }
}

/// Checks that n1, n2 and n3 have exactly these numbers of devices.
fn exactly(wanted: [usize; 3], counts: &BTreeMap<String, usize>) -> Result<(), String> {
    let is_right = counts.values().copied().eq(wanted);
    is_right.then_some(()).ok_or_else(|| format!("{wanted:?} were due, {counts:?} came"))
}

/// Connects and returns the dialogue and the name of the node.
fn greeted(source: IpAddr, target: SocketAddr) -> (Dialog, String) {
    let mut dialog = Dialog::connect(source, target).unwrap();
    let banner = dialog.reply().unwrap();
    let node = ["n1", "n2", "n3"].into_iter().find(|node| banner.contains(&format!("{node}.posthouse"))).unwrap();
    (dialog, node.to_owned())
}

fn device(last: u8) -> IpAddr {
    IpAddr::from([127, 0, 31, last])
}

/// Time of day, in milliseconds, of the last of `count` log lines that contain all these words.
fn said(log: &Proc, words: &[&str], count: usize) -> f64 {
    let lines = until(Duration::from_secs(10), &format!("{} says {words:?}", log.name), || {
        let text = log.log_text();
        let lines = text.lines().filter(|line| words.iter().all(|word| line.contains(word)));
        let lines: Vec<_> = lines.map(str::to_owned).collect();
        (lines.len() >= count).then_some(lines)
    });
    of_day(lines.last().unwrap())
}

fn of_day(text: &str) -> f64 {
    let time = Regex::new(r"T(\d\d):(\d\d):(\d\d\.\d+)").unwrap();
    let found = time.captures(text).unwrap_or_else(|| panic!("no time in {text:?}"));
    let part = |index: usize| found[index].parse::<f64>().unwrap();
    (part(1) * 3600.0 + part(2) * 60.0 + part(3)) * 1000.0
}

/// The longest delay in milliseconds of a small write to the disk, or of the writing thread, during `what`.
fn held_up<T>(cluster: &TestCluster, what: impl FnOnce() -> T) -> (T, f64) {
    const PAUSE: Duration = Duration::from_millis(10);
    let (done, mut file) = (AtomicBool::new(false), File::create(cluster.path().join("held-up")).unwrap());
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let mut worst = Duration::ZERO;
            while !done.load(Ordering::SeqCst) {
                let began = Instant::now();
                std::thread::sleep(PAUSE);
                file.write_all(b"x").and_then(|()| file.sync_data()).unwrap();
                worst = worst.max(began.elapsed().saturating_sub(PAUSE));
            }
            worst.as_secs_f64() * 1000.0
        });
        let answer = {
            let _done = OnDrop(&done);
            what()
        };
        (answer, waiting.join().unwrap())
    })
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn fronts_follow_weights_and_drains() {
    let cluster = TestCluster::start_on(&Stage { front_lines: AT_ONCE, ..Stage::loopback() });
    cluster.wait_healthy();
    let turns = add_front(&cluster, "front2", 3, "round-robin");
    let hashes = add_front(&cluster, "front3", 4, "source-hash");
    cluster.ctl.ok(&["node", "set", "n3", "--weight", "3"]);
    let pages = [cluster.front_http, turns.http, hashes.http];
    until(Duration::from_secs(20), "every front has three nodes and the weight", || {
        let found = cluster.ctl.try_json(&["front", "backends"])?;
        let rows = found["backends"].as_array()?;
        let right = |row: &&serde_json::Value| {
            row["eligible"] == true && row["weight"] == if row["node"] == "n3" { 3 } else { 1 }
        };
        (rows.len() == 9 && rows.iter().filter(right).count() == 9).then_some(())
    });

    // Round robin by weight gives exact numbers of devices.
    undisturbed(|| {
        let mut counts = BTreeMap::new();
        for _ in 0..50 {
            let (mut dialog, node) = greeted(device(7), turns.smtp);
            dialog.command("QUIT").unwrap();
            *counts.entry(node).or_insert(0) += 1;
        }
        println!("round robin {counts:?}");
        exactly([10, 10, 30], &counts)
    });

    // Least sessions in proportion to the weight.
    let held = undisturbed(|| {
        let held: Vec<_> = (0..15).map(|_| greeted(device(7), cluster.smtp)).collect();
        let mut counts = BTreeMap::new();
        held.iter().for_each(|(_, node)| *counts.entry(node.clone()).or_insert(0) += 1);
        println!("least connections {counts:?}");
        exactly([3, 3, 9], &counts).map(|()| held)
    });

    // The list for administrators.
    let listed = until(Duration::from_secs(10), "all fronts have said how they are", || {
        let listed = cluster.ctl.ok(&["front", "list", "-o", "wide"]);
        let is_there = |name: &str, sessions: &str, address: &str| {
            listed.lines().any(|line| {
                let words: Vec<_> = line.split_whitespace().collect();
                words.len() > 4 && words[..3] == [name, "ready", sessions] && words[4] == address
            })
        };
        (is_there("front1", "15", "127.0.0.2")
            && is_there("front2", "0", "127.0.0.3")
            && is_there("front3", "0", "127.0.0.4"))
        .then_some(listed)
    });
    assert!(listed.starts_with("FRONT") && listed.lines().count() == 4, "{listed}");
    undisturbed(|| {
        let table = cluster.ctl.ok(&["front", "backends", "front1", "-o", "wide"]);
        let due = [("n1", "3", "1"), ("n2", "3", "1"), ("n3", "9", "3")];
        let is_right = due.into_iter().all(|(node, sessions, weight)| {
            let row = table.lines().find(|line| line.contains(&format!(" {node} "))).unwrap_or_default();
            row.split_whitespace().take(6).eq(["front1", node, "up", "yes", sessions, weight])
        });
        if is_right { Ok(()) } else { Err(table) }
    });
    drop(held);

    // By source hash, a device stays with its node, and the heavier node has more devices.
    undisturbed(|| {
        let mut counts = BTreeMap::new();
        for last in 1..=60 {
            let (mut dialog, node) = greeted(device(last), hashes.smtp);
            dialog.command("QUIT").unwrap();
            let (mut again, same) = greeted(device(last), hashes.smtp);
            again.command("QUIT").unwrap();
            if node != same {
                return Err(format!("127.0.31.{last} moved from {node} to {same}"));
            }
            *counts.entry(node).or_insert(0) += 1;
        }
        println!("source hash {counts:?}");
        let is_right = (24..=48).contains(&counts["n3"]);
        is_right.then_some(()).ok_or_else(|| format!("three fifths of 60 are 36: {counts:?}"))
    });

    // With `--watch`, a change appears without a new command.
    let mut watching = std::process::Command::new(binary("posthousectl"))
        .args(["--config-dir", cluster.path().join("ctl").to_str().unwrap(), "--context", "test"])
        .args(["front", "backends", "front2", "--watch=200ms"])
        .env_remove("POSTHOUSECTL_CONFIG_DIR")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(
        lines.by_ref().take(50).any(|line| line.contains("\"n2\"") && line.contains("active")),
        "the first picture"
    );

    // Drain and resume five times, and measure from the request to the change on each front.
    let (mut took, mut own, mut quiet) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..5 {
        for (verb, nth) in [("drain", 2 * round + 1), ("resume", 2 * round + 2)] {
            let began = Instant::now();
            let (_, held_up) = held_up(&cluster, || cluster.ctl.ok(&["node", verb, "n2"]));
            let all = began.elapsed();
            let asked = of_day(&cluster.ctl.last_change().to_string());
            let fronts = [cluster.front.as_ref().unwrap(), &turns.proc, &hashes.proc];
            let last = fronts
                .map(|front| said(front, &["administrative state changed"], nth))
                .into_iter()
                .fold(f64::MIN, f64::max);
            println!(
                "{verb}: all fronts after {:.1} ms; the command took {} ms; the machine held others up for {held_up:.1} ms",
                last - asked,
                all.as_millis()
            );
            took.push(last - asked);
            own.push(last - asked - WRITERS * held_up);
            if held_up < HELD_UP_MS {
                quiet.push(last - asked);
            }
        }
    }
    took.sort_by(f64::total_cmp);
    own.sort_by(f64::total_cmp);
    println!("median {:.1} ms, worst {:.1} ms", took[took.len() / 2], took[took.len() - 1]);
    assert!(own[own.len() / 2] < OBEYED_MS, "{took:?}");
    println!("{} of {} rounds were undisturbed", quiet.len(), took.len());
    assert!(quiet.iter().all(|took| *took < OBEYED_MS), "{quiet:?}");

    // A drain that lasts, because the ones above ended before the next update.
    cluster.ctl.ok(&["node", "drain", "n2"]);
    let has_seen = lines.take(1000).any(|line| line.contains("\"n2\"") && line.contains("draining"));
    let _ = watching.kill();
    let _ = watching.wait();
    assert!(has_seen, "the watcher saw the drain");
    until(Duration::from_secs(20), "every front is ready", || {
        let is_ready = |http: &SocketAddr| try_http_get(*http, "/readyz").is_ok_and(|(status, _)| status == 200);
        pages.iter().all(is_ready).then_some(())
    });
}
