//! A cluster of the previous release is upgraded node by node, goes back, and is upgraded again, while devices that
//! never retry send messages and an administrator makes changes. No device is refused, no message is lost, and after
//! each step all members have the same state: a field that older members ignore shows as a difference. Each version
//! also accepts messages that wait through all later steps. Back at the previous release, that version delivers and
//! traces messages that this version accepted. Each version runs with its own defaults.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::load::demand_load;
use posthouse_tests::clients::never_retry::{OnDrop, Tally};
use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::ledger::demand_few_repeats;
use posthouse_tests::released::previous_program;
use posthouse_tests::stalls::{ran_since, undisturbed};
use posthouse_tests::{Ctl, Proc, TestCluster, binary, free_port, needs, until};
use serde_json::{Value, json};

use super::failover::term;

const SOON: Duration = Duration::from_secs(30);
/// A domain whose next hop refuses connections until the end.
const WAITS: &str = "waits.example";
/// A domain whose next hop refuses connections until all nodes have gone back.
const BACK: &str = "back.example";
/// Sends the messages for both domains, and no others.
const SCANNER: &str = "127.0.31.254";

#[test]
#[ignore = "extended: needs three nodes"]
fn the_heartbeat_suits_members_with_short_times() {
    // Longer than any wait of a member with the short times.
    const LONG: &str = "heartbeat = \"500ms\"\n";
    const SHORT: &str = "heartbeat = \"50ms\"\nelection_timeout_min = \"100ms\"\nelection_timeout_max = \"150ms\"\n";
    let mut cluster = TestCluster::start_on(&Stage { cluster_lines: LONG, ..Stage::loopback() });
    cluster.wait_healthy();
    let index = (cluster.leader() + 1) % 3;
    let file = cluster.nodes[index].dir.join("node.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(LONG, SHORT)).unwrap();
    restart(&mut cluster, index, &binary("posthouse"));
    undisturbed(|| {
        let before = term(cluster.nodes[index].http);
        let keeps_leader = (0..40).all(|_| {
            std::thread::sleep(Duration::from_millis(50));
            cluster.node_page(index, "/readyz?verbose").1.contains("[+]leader ok")
        });
        let is_calm = keeps_leader && term(cluster.nodes[index].http) == before && cluster.leader() != index;
        is_calm.then_some(()).ok_or_else(|| "the member misses its leader".to_owned())
    });

    cluster.ctl.until_it_says("status", &format!("the node file of n{} shortens the Raft times", index + 1));
    let mut check = std::process::Command::new(binary("posthouse"));
    let checked = check.args(["check-config", "--config"]).arg(&file).output().unwrap();
    let warning = String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success() && warning.contains("remove heartbeat"), "{warning}");
}

/// With `POSTHOUSE_TEST_FULL=1`: 30 devices instead of 10, and no refusal instead of up to 2 %.
#[test]
#[ignore = "extended: needs the previous release"]
fn a_rolling_upgrade_and_back_fails_no_device() {
    let (old, new) = (previous_program(), binary("posthouse"));
    needs!(old);
    let old = old.as_path();
    let stage = Stage { program: Some(old), ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(&cluster, index));
    // Each device sends two messages a second.
    let devices = if is_full() { 30 } else { 10 };
    let (tally, stop, target) = (Tally::default(), AtomicBool::new(false), cluster.smtp);
    let began = Instant::now();
    let mut restarts = 0;
    for domain in [WAITS, BACK] {
        cluster.ctl.ok(&["route", "add", domain, "--to", &format!("127.0.0.1:{}", free_port())]);
    }
    until(SOON, "every node has the route", || cluster.agrees().then_some(()));
    let (mut waiting, mut for_old) = (Vec::new(), Vec::new());
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| tally.storm(devices, target, &stop));
        let mut change_program = |cluster: &mut TestCluster, index: usize, program: &Path| {
            let at = Instant::now();
            restarts += 1;
            // Large enough for table files on both nodes, once from each version.
            let lines = if matches!(restarts, 3 | 4) { 140_000 } else { 1 };
            waiting.push(send_waiting(cluster, index, WAITS, restarts, lines));
            restart(cluster, index, program);
            change_everything(cluster, index, restarts);
            until(START, "every message has two copies", || has_all_copies(cluster).then_some(()));
            let (name, took) = (&cluster.nodes[index].name, at.elapsed().as_millis());
            println!("{name} runs {} after {took} ms", program.display());
        };
        let leader = cluster.leader();
        // The leader last, as docs/upgrading.md has it.
        let order = [(leader + 1) % 3, (leader + 2) % 3, leader];
        let level = |cluster: &TestCluster| cluster.ctl.json(&["cluster", "status"])["level"].as_u64().unwrap();
        let old_level = level(&cluster);
        change_program(&mut cluster, order[0], &new);
        assert_ne!(cluster.own_ctl(order[0]).line("cluster upgrade finish").0, 0, "beside the previous release");
        // The old node would make this connector without its limit.
        let limited = "connector create limited --from 10.9.9.9 --relay external --sender @corp.example";
        cluster.own_ctl(order[1]).says(limited, 1, &["cluster upgrade finish"]);
        order[1..].iter().for_each(|index| change_program(&mut cluster, *index, &new));

        for_old.extend((0..3).map(|index| send_waiting(&cluster, index, BACK, index, 1)));
        change_program(&mut cluster, order[0], old);
        assert_found_by_words(&cluster, order[1], for_old.len());
        order[1..].iter().for_each(|index| change_program(&mut cluster, *index, old));
        deliver_waiting(&cluster, BACK, &for_old);
        assert_traced(&cluster, BACK, &for_old);
        order.iter().for_each(|index| change_program(&mut cluster, *index, &new));

        assert_eq!(level(&cluster), old_level);
        cluster.ctl.until_it_says("node upgrade-check", "posthousectl cluster upgrade finish");
        cluster.ctl.ok(&["cluster", "upgrade", "finish"]);
        assert_eq!(level(&cluster), old_level + 1);
        let status = cluster.ctl.line("status").1;
        assert!(!status.contains("gone back") && !status.contains("may be lost"), "after a downgrade: {status}");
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
    deliver_waiting(&cluster, WAITS, &waiting);
    assert_traced(&cluster, WAITS, &waiting);
    assert_traced(&cluster, BACK, &for_old);
    assert_counted(&cluster, waiting.len() + for_old.len());
    let twice = ledger.settle(&cluster, Duration::from_secs(60));
    demand_few_repeats(twice, restarts);
    println!(
        "UPGRADE {restarts} restarts with another version; messages {tried}, refused {}, lost 0, twice {twice}; the slowest \
         banner came after {} ms; the last term is {}",
        failed.len(),
        tally.slowest_banner_ms.into_inner(),
        term(cluster.nodes[0].http)
    );
    demand_load(tried, took);
}

/// Gives a node a message for `domain`. Returns its subject line and its body.
fn send_waiting(cluster: &TestCluster, index: usize, domain: &str, number: usize, lines: usize) -> (String, String) {
    let subject = format!("Subject: {domain}-{number}.");
    let body: String = (0..lines).map(|line| format!("{line:078}\r\n")).collect();
    // A node refuses clients for a moment while it has no leader.
    let mut dialog = until(START, "the node is ready for a message", || {
        let mut dialog = Dialog::connect(SCANNER.parse().unwrap(), cluster.nodes[index].smtp).ok()?;
        dialog.reply().ok()?;
        for line in ["EHLO device.example", "MAIL FROM:<scan@corp.example>", &format!("RCPT TO:<x@{domain}>")] {
            dialog.command(line).ok().filter(|reply| reply.starts_with("250"))?;
        }
        dialog.command("DATA").ok()?.starts_with("354").then_some(dialog)
    });
    dialog.stream.set_read_timeout(Some(START)).unwrap();
    dialog.send(format!("{subject}\r\n\r\n{body}.\r\n").as_bytes()).unwrap();
    let reply = dialog.reply().unwrap();
    assert!(reply.starts_with("250"), "{subject} {reply}");
    (subject, body)
}

/// Opens the route for `domain`. Each message arrives whole, and once.
fn deliver_waiting(cluster: &TestCluster, domain: &str, waiting: &[(String, String)]) {
    cluster.ctl.ok(&["route", "set", domain, "--to", &cluster.sink_addr.to_string()]);
    until(START, "the waiting messages have left all queues", || {
        cluster.ctl.run(&["queue", "retry", "--domain", domain]);
        let summary = cluster.ctl.try_json(&["queue", "summary", "--domain", domain])?;
        (summary["messages"] == 0 && summary["unreachable"] == json!([]) && cluster.has_no_takeover()).then_some(())
    });
    let deliveries = cluster.deliveries();
    for (subject, body) in waiting {
        let found: Vec<_> = deliveries.iter().filter(|text| text.contains(subject)).collect();
        assert_eq!(found.len(), 1, "deliveries of {subject}");
        assert!(found[0].replace('\r', "").ends_with(&body.replace('\r', "")), "{subject} has changed");
    }
}

/// An upgraded node finds the messages for [`BACK`] by two words, also in the queue of an older node.
fn assert_found_by_words(cluster: &TestCluster, index: usize, messages: usize) {
    until(SOON, "the search finds the messages of all queues", || {
        let search = ["message", "trace", "--status", "deferred", "--text", &format!("{BACK} scan@")];
        (cluster.own_ctl(index).try_json(&search)?["messages"].as_array()?.len() == messages).then_some(())
    });
    // The older node finds a number in the address of every client, and nothing with quotes.
    for number in 0..messages {
        for text in [format!("{BACK} {number}"), format!("\"{BACK}-{number}\"")] {
            let found = cluster.own_ctl(index).json(&["message", "trace", "--status", "deferred", "--text", &text]);
            let subjects = Vec::from_iter(found["messages"].as_array().unwrap().iter().map(|one| &one["subject"]));
            assert_eq!(subjects, [&json!(format!("{BACK}-{number}."))], "{text}");
        }
    }
}

/// Each node lists each of these messages once, as delivered.
fn assert_traced(cluster: &TestCluster, domain: &str, messages: &[(String, String)]) {
    let expected = Vec::from_iter(messages.iter().map(|(subject, _)| format!("{subject} delivered")));
    for index in 0..3 {
        until(SOON, &format!("n{} traces {expected:?}", index + 1), || {
            let traced =
                cluster.own_ctl(index).try_json(&["message", "trace", "--recipient", &format!("x@{domain}")])?;
            let line = |one: &Value| format!("Subject: {} {}", one["subject"], one["status"]).replace('"', "");
            let mut found = Vec::from_iter(traced["messages"].as_array()?.iter().map(line));
            found.sort();
            println!("traced: {found:?}");
            (found == expected).then_some(())
        });
    }
}

/// The device list has each message of [`SCANNER`] once, whichever version counted it.
fn assert_counted(cluster: &TestCluster, messages: usize) {
    let listed = cluster.ctl.json(&["device", "list", "--limit", "1000"]);
    let device = listed["devices"].as_array().unwrap().iter().find(|one| one["address"] == SCANNER).unwrap();
    let sent: u64 = device["sent"].as_array().unwrap().iter().filter_map(Value::as_u64).sum();
    assert_eq!(sent, messages as u64, "{device}");
}

/// Whether each node has a shadow, and no message with a single copy.
fn has_all_copies(cluster: &TestCluster) -> bool {
    let Some(status) = cluster.ctl.try_json(&["cluster", "status"]) else { return false };
    let members = status["members"].as_array().into_iter().flatten();
    let copied = members.filter(|member| {
        member["shadow"].as_str().is_some_and(|name| !name.is_empty()) && member["single_copies"] == 0
    });
    copied.count() == cluster.nodes.len()
}

/// Stops a node as a service manager does, and starts it with this program.
fn restart(cluster: &mut TestCluster, index: usize, program: &Path) {
    program.clone_into(&mut cluster.nodes[index].program);
    assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0));
    cluster.restart_node(index);
    cluster.wait_healthy();
    in_rotation(cluster, index);
}

/// Makes one change of each kind through this node, and waits until all members have the same state. None of the changes
/// affects the mail of the devices.
fn change_everything(cluster: &TestCluster, index: usize, number: usize) {
    let node = &cluster.nodes[index];
    let (name, dir) = (&node.name, cluster.path().display());
    std::fs::write(cluster.path().join("url"), "https://localhost:1/").unwrap();
    std::fs::write(cluster.path().join("login"), "Route.Password.1").unwrap();
    let changes = format!(
        "connector create c{number} --template anonymous-relay --from 10.{number}.0.0/24
         connector create s{number} --from 10.{number}.1.0/24 --shadow require --strict-syntax true
         connector set printers --max-message-size {number}0MB
         connector set submission --recipients-per-day 5{number}
         allowlist add printers 10.200.{number}.1 --note scanner --expires 90d --owner facilities --ticket 4711
         domain add d{number}.example --type internal-relay
         route add d{number}.example --to a.corp.example:25=3 --to b.corp.example:25=1
         route add r{number}.example --to a.corp.example:465 --rewrite-from a@corp.example --max-connections-total 3
         route add l{number}.example --to a.corp.example:587 --auth-user relay --auth-password-file {dir}/login --hide-client
         credential create u{number} --sender a@corp.example --source-ranges 10.30.4.11 --generate
         credential set scanner@corp.example --recipients-per-hour 5{number}
         dkim add k{number}.example --algorithm ed25519
         alias add root{number} --to ops@corp.example
         alias add noreply{number}@corp.example --discard
         rewrite add a{number}@corp.example --to b@corp.example
         alert add ops{number} --url-file {dir}/url
         settings set keep_sent_hours={number}
         node set {name} --weight {number} --label rack=r{number}
         queue rules add hold --domain held{number}.example --for 2h
         cluster join-token create --ttl 10m
         api-token create t{number} --out {dir}/t{number}.toml"
    );
    let (ctl, endpoint) = (&cluster.ctl, node.rpc.to_string());
    // A few at a time: all at once would exceed the deadline of a change on a small machine.
    for some in Vec::from_iter(changes.lines()).chunks(4) {
        std::thread::scope(|scope| {
            for change in some {
                let words: Vec<&str> = change.split_whitespace().chain(["--endpoint", &endpoint]).collect();
                scope.spawn(move || ctl.ok(&words));
            }
        });
    }
    a_person_comes_and_goes(cluster, &endpoint, number);
    until(SOON, "all members have the same state", || cluster.agrees().then_some(()));
}

/// The person has made a token, so the removal concerns more than one object.
fn a_person_comes_and_goes(cluster: &TestCluster, endpoint: &str, number: usize) {
    let dir = cluster.path().display();
    let line = |line: String| cluster.ctl.says(&format!("{line} --endpoint {endpoint}"), 0, &[]);
    line(format!("user add p{number} --role admin --out {dir}/p{number}.toml"));
    let person = Ctl::new(&["--config-dir", &format!("{dir}/p{number}")]);
    person.ok(&["context", "add", "own", "--from-file", &format!("{dir}/p{number}.toml")]);
    let create = format!("api-token create of-p{number} --out {dir}/of-p{number}.toml");
    person.says(&format!("--context own --endpoint {endpoint} {create}"), 0, &[]);
    line(format!("user remove p{number} --cascade --yes"));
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
