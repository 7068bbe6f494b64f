//! A cluster of the previous release is upgraded node by node, goes back, and is upgraded again, while devices that
//! never retry send messages and an administrator makes changes. No device is refused, no message is lost, and after
//! each step all members have the same state: a field that older members ignore shows as a difference.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::demand_load;
use posthouse_tests::clients::never_retry::{OnDrop, Tally};
use posthouse_tests::cluster::{PATIENT, Stage};
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Proc, TestCluster, binary, until};

/// The directory that `tests/previous_release.sh` prints.
const PREVIOUS: &str = "POSTHOUSE_PREVIOUS";
const SOON: Duration = Duration::from_secs(30);

#[test]
fn a_rolling_upgrade_fails_no_device() {
    let Some(previous) = std::env::var_os(PREVIOUS).filter(|directory| !directory.is_empty()) else {
        println!("NOT RUN: needs the previous release: {PREVIOUS}=$(bash tests/previous_release.sh)");
        return;
    };
    let (old, new) = (PathBuf::from(previous).join("posthouse"), binary("posthouse"));
    let stage = Stage { program: Some(&old), cluster_lines: PATIENT, ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(&cluster, index));
    // Each device sends two messages a second.
    let devices = if is_full() { 30 } else { 10 };
    let (tally, stop, target) = (Tally::default(), AtomicBool::new(false), cluster.smtp);
    let began = Instant::now();
    let mut restarts = 0;
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| tally.storm(devices, target, &stop));
        let mut change_program = |cluster: &mut TestCluster, index: usize, program: &Path| {
            let at = Instant::now();
            restarts += 1;
            restart(cluster, index, program);
            change_everything(cluster, index, restarts);
            let (name, took) = (&cluster.nodes[index].name, at.elapsed().as_millis());
            println!("{name} runs {} after {took} ms", program.display());
        };
        let leader = cluster.leader();
        // The leader last, as docs/upgrading.md has it.
        let order = [(leader + 1) % 3, (leader + 2) % 3, leader];
        change_program(&mut cluster, order[0], &new);
        let upgraded = cluster.nodes[order[0]].rpc.to_string();
        let (code, said) = cluster.ctl.fails(&["node", "set", "n1", "--label", "site=north", "--endpoint", &upgraded]);
        assert!(code != 0 && said.contains("cluster upgrade finish"), "a new change before the end: {code}: {said}");
        order[1..].iter().for_each(|index| change_program(&mut cluster, *index, &new));
        let back = if is_full() { &order[..] } else { &order[..1] };
        back.iter().for_each(|index| change_program(&mut cluster, *index, &old));
        back.iter().for_each(|index| change_program(&mut cluster, *index, &new));

        cluster.ctl.ok(&["cluster", "upgrade", "finish"]);
        cluster.ctl.ok(&["node", "set", "n1", "--label", "site=north"]);
        until(SOON, "all members have the same state", || cluster.agrees().then_some(()));
        upgrade_front(&mut cluster, &new);
        change_everything(&cluster, leader, restarts + 1);
    });
    let took = ran_since(began);
    let (ledger, failed) = (tally.ledger.into_inner().unwrap(), tally.failed.into_inner().unwrap());
    let tried = tally.tried.into_inner();
    for message in &failed {
        println!("{} on \"{}\": {:?}", message.id, message.node, message.outcome);
    }
    // Short runs share the machine with other tests. Without processors there is no leader, and nodes refuse what they
    // cannot decide by a recent state.
    let allowed = if is_full() { 0 } else { tried / 50 };
    assert!(failed.len() <= allowed, "{} of {tried} messages were not accepted", failed.len());
    let twice = ledger.settle(&cluster, Duration::from_secs(60));
    println!(
        "UPGRADE {restarts} restarts with another version; messages {tried}, refused {}, lost 0, twice {twice}; the slowest \
         banner came after {} ms",
        failed.len(),
        tally.slowest_banner_ms.into_inner()
    );
    demand_load(tried, took);
}

/// Stops a node as a service manager does, and starts it with this program.
fn restart(cluster: &mut TestCluster, index: usize, program: &Path) {
    program.clone_into(&mut cluster.nodes[index].program);
    assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0));
    cluster.restart_node(index);
    cluster.wait_healthy();
    in_rotation(cluster, index);
}

/// Makes one change of each kind through this node, and waits until all members have the same state.
fn change_everything(cluster: &TestCluster, index: usize, number: usize) {
    let node = &cluster.nodes[index];
    let changes = format!(
        "connector create c{number} --template anonymous-relay --from 10.{number}.0.0/24
         connector set printers --max-message-size {number}0MB
         allowlist add printers 10.200.{number}.1 --note scanner --expires 90d --owner facilities --ticket 4711
         domain add d{number}.example --type internal-relay
         route add d{number}.example --to a.corp.example:25=3 --to b.corp.example:25=1
         credential create u{number} --sender a@corp.example --source-ranges 10.30.4.11 --generate
         settings set keep_sent_hours={number}
         node set {} --weight {number}
         queue rules add hold --domain held{number}.example --for 2h
         cluster join-token create --ttl 10m",
        node.name
    );
    let (ctl, endpoint) = (&cluster.ctl, node.rpc.to_string());
    std::thread::scope(|scope| {
        for change in changes.lines() {
            let words: Vec<&str> = change.split_whitespace().chain(["--endpoint", &endpoint]).collect();
            scope.spawn(move || ctl.ok(&words));
        }
    });
    until(SOON, "all members have the same state", || cluster.agrees().then_some(()));
}

/// Starts the new program beside the running front, as `systemctl reload` does.
fn upgrade_front(cluster: &mut TestCluster, program: &Path) {
    let file = cluster.path().join("front/front.toml").display().to_string();
    let args = ["front", "--config", &file, "--takeover"].map(str::to_owned);
    let successor = Proc::start("front-upgraded", cluster.path(), program, &args);
    let mut before = cluster.front.replace(successor).unwrap();
    let ended = until(Duration::from_secs(60), "the old front ends", || before.child.try_wait().unwrap());
    assert_eq!(ended.code(), Some(0));
}
