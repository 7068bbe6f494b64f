//! At least 400 messages, one connection each, from devices that never retry, while the leader is killed with SIGKILL
//! and restarted, and another node is drained and resumed. Every message with a `250` arrives.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::ledger::demand_few_repeats;
use posthouse_tests::stalls::{ran_since, undisturbed};
use posthouse_tests::{Device, Ledger, Outcome, TestCluster, until};
use rustix::process::Signal;

const MESSAGES_MIN: usize = 400;
/// Devices that send at the same time.
const DEVICES: usize = 4;

#[test]
fn nothing_is_lost_by_a_kill_and_a_drain() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    let failed = Arc::new(Mutex::new(Vec::<(String, Outcome, Instant)>::new()));
    let next = Arc::new(AtomicUsize::new(0));
    // The devices send until the last step is done, so that every fault happens under load.
    let stop = Arc::new(AtomicBool::new(false));
    let stop_devices = OnDrop(&stop);
    let target = cluster.smtp;
    let devices: Vec<_> = (0..DEVICES)
        .map(|_| {
            let (ledger, failed, next) = (Arc::clone(&ledger), Arc::clone(&failed), Arc::clone(&next));
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let number = next.fetch_add(1, Ordering::SeqCst);
                    let id = format!("message-{number:03}");
                    let source = format!("127.0.31.{}", 1 + number % 250);
                    let began = Instant::now();
                    match Device::new(&source, target).send(&id, "x@partner.example") {
                        Outcome::Promised(_) => ledger.lock().unwrap().promise(id),
                        other => failed.lock().unwrap().push((id, other, began)),
                    }
                    std::thread::sleep(Duration::from_millis(60));
                }
            })
        })
        .collect();
    let sent = |count: usize| {
        until(Duration::from_secs(120), &format!("{count} messages were tried"), || {
            (next.load(Ordering::SeqCst) >= count).then_some(())
        });
    };

    sent(60);
    let leader = cluster.leader();
    cluster.kill_node(leader);
    let killed_at = Instant::now();
    let survivors: Vec<String> = (0..3).filter(|&i| i != leader).map(|i| cluster.nodes[i].name.clone()).collect();
    // The exact time is checked below, without other load on the machine.
    let new_leader = until(START, "another leader", || {
        let status = cluster.ctl.try_json(&["cluster", "status"])?;
        status["leader"].as_str().filter(|name| survivors.iter().any(|other| other == name)).map(str::to_owned)
    });
    println!("leader {} killed; {new_leader} leads, seen after {:?}", cluster.nodes[leader].name, killed_at.elapsed());

    sent(160);
    cluster.restart_node(leader);
    cluster.wait_healthy();
    let drained = survivors.iter().find(|name| **name != new_leader).unwrap().clone();
    cluster.ctl.ok(&["node", "drain", &drained]);
    let sessions_before = accepted(&cluster, &drained);
    let from = next.load(Ordering::SeqCst);
    sent(from + 60);
    let sessions_after = accepted(&cluster, &drained);
    // Each device may have had one connection in progress when the drain began.
    assert!(sessions_after - sessions_before <= DEVICES as u64, "a drained node took new connections");
    cluster.ctl.ok(&["node", "resume", &drained]);
    let from = next.load(Ordering::SeqCst);
    sent((from + 20).max(MESSAGES_MIN));

    drop(stop_devices);
    for device in devices {
        device.join().unwrap();
    }
    let ledger = Arc::into_inner(ledger).unwrap().into_inner().unwrap();
    let duplicates = ledger.settle(&cluster, Duration::from_secs(120));
    demand_few_repeats(duplicates, 1);
    let failed = failed.lock().unwrap();
    println!(
        "messages {}, promised {}, lost 0, duplicates {duplicates}, failed sessions {}",
        next.load(Ordering::SeqCst),
        ledger.promised(),
        failed.len()
    );
    // Only sessions open on the killed node may fail: at most one for each device.
    assert!(failed.len() <= DEVICES, "{DEVICES} sessions could be open at the kill: {failed:?}");
    assert!(
        failed.iter().all(|(_, outcome, began)| matches!(outcome, Outcome::Broken(_)) && *began < killed_at),
        "a session failed that was not open on the killed node: {failed:?}"
    );
}

/// How long devices and administrators wait after a leader fails, with default election timeouts. A node that returns
/// or resumes must not cause an election.
#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn a_killed_leader_is_replaced_in_three_seconds() {
    const ROUNDS: usize = 3;
    let mut cluster = TestCluster::start_on(&Stage::loopback());
    let (mut took, mut kept) = (Vec::new(), 0);
    for _ in 0..ROUNDS {
        cluster.wait_healthy();
        let leader = cluster.leader();
        let survivors: Vec<_> = (0..3).filter(|&i| i != leader).map(|i| cluster.nodes[i].http).collect();
        let killed_at = Instant::now();
        cluster.kill_node(leader);
        let deadline = killed_at + Duration::from_secs(10);
        while !survivors.iter().any(|&http| leads(http)) {
            assert!(Instant::now() < deadline, "nobody leads");
            std::thread::sleep(Duration::from_millis(5));
        }
        took.push(ran_since(killed_at));
        let term = survivors.iter().map(|&http| term(http)).max();
        cluster.restart_node(leader);
        cluster.wait_healthy();
        kept += usize::from(survivors.iter().map(|&http| self::term(http)).max() == term);
    }
    println!("another node leads after {took:?}, and still leads when the first is back in {kept} of {ROUNDS} rounds");
    took.sort();
    assert!(took[ROUNDS / 2] <= Duration::from_secs(3), "{took:?}");
    assert_eq!(kept, ROUNDS, "a node that returns has called an election");

    // A pause of the whole machine may cause another election, so this is repeated after one.
    undisturbed(|| {
        let leader = cluster.leader();
        let stopped = cluster.procs[(leader + 1) % 3].as_ref().unwrap();
        stopped.signal(Signal::STOP);
        std::thread::sleep(Duration::from_secs(3));
        let before = term(cluster.nodes[leader].http);
        stopped.signal(Signal::CONT);
        std::thread::sleep(Duration::from_secs(1));
        cluster.wait_healthy();
        let is_same = term(cluster.nodes[leader].http) == before;
        is_same.then_some(()).ok_or_else(|| "who was stopped calls elections".to_owned())
    });
}

/// The current Raft term of a node.
pub(super) fn term(http: std::net::SocketAddr) -> u64 {
    let page = posthouse_tests::http_get(http, "/metrics").1;
    let line = page.lines().find(|line| line.starts_with("posthouse_raft_term")).expect("a term");
    line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64
}

/// Whether a node reports that it is the leader.
fn leads(http: std::net::SocketAddr) -> bool {
    let page = posthouse_tests::http_get(http, "/metrics").1;
    page.lines().any(|line| line.starts_with("posthouse_raft_is_leader") && line.ends_with(" 1"))
}

/// Number of device connections that a node has accepted, by its own metric.
fn accepted(cluster: &TestCluster, node: &str) -> u64 {
    let node = cluster.nodes.iter().find(|other| other.name == node).unwrap();
    let text = posthouse_tests::http_get(node.http, "/metrics").1;
    text.lines()
        .filter(|line| line.starts_with("posthouse_inbound_connections_total{") && line.contains("result=\"accepted\""))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .map(|count| count as u64)
        .sum()
}
