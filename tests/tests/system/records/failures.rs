//! The answers stay the same when nodes stop, and when disks are lost, damaged or full.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::faults::disk::Disk;
use posthouse_tests::faults::on_disk::{NODE, on_disk};
use posthouse_tests::{Ability, Device, Outcome, TestCluster, free_port, needs, until};
use rustix::process::Signal;

use super::ledger::{Ledger, json};

/// Waits until a node has all that the other nodes have.
fn until_fetched(cluster: &TestCluster, index: usize) {
    until(START, "the node has fetched everything", || {
        let gaps = cluster.own_ctl(index).try_json(&["report"])?["gaps"].take();
        gaps.as_array()?.iter().all(|gap| gap["to"] != "" && gap["cause"] != "fetching").then_some(())
    });
}

fn replace(cluster: &mut TestCluster, index: usize) {
    until(START, "another node leads", || (cluster.leader() != index).then_some(()));
    cluster.replace_node(&Stage::loopback(), index, &format!("n{}", index + 1));
    cluster.wait_healthy();
    until_fetched(cluster, index);
}

#[test]
fn answers_survive_a_lost_disk() {
    let mut cluster = TestCluster::start_with(CONSOLE);
    let (mut ledger, anna) = (Ledger::new(&cluster), cluster.invited("anna", "viewer"));
    ledger.send(&cluster, 0..1);
    assert_eq!(ledger.assert_all(&cluster.own_ctl(0)), [""; 0]);
    cluster.kill_node(2);
    assert_eq!(ledger.assert_all(&cluster.own_ctl(0)), ["n3 stopped"]);
    replace(&mut cluster, 2);
    assert_eq!(ledger.assert_all(&cluster.own_ctl(2)), ["n3 disk_replaced"]);

    let gap = ["n3: records ", "may be missing (disk replaced)"];
    let lists = "message trace --recipient nobody,message trace --by client,message export --all --since 1h,session refused,\
        device list,connector hits --unused,connector list,connector leniencies,allowlist list printers,allowlist stale,\
        credential list,report -o csv,audit";
    lists.split(',').for_each(|line| drop(cluster.ctl.says(line, 0, &gap)));
    for page in ["/messages?recipient=nobody@corp.example", "/devices", "/connectors", "/logins"] {
        anna.get(page).has(200, &gap);
    }
    // An hour of the first zone begins before or after an hour of these zones.
    for zone in ["Asia/Kathmandu", "Asia/Kolkata"] {
        cluster.ctl.says(&format!("settings set time_zone={zone}"), 0, &[]);
        cluster.ctl.says(
            "report --by domain -o csv",
            0,
            &[",name,is_other,accepted_messages,", ",partner.example,false,46,"],
        );
    }
    let id = cluster.ctl.ok(&["message", "trace", "--subject", "m2-0", "-o", "name"]);
    assert!(
        !cluster.ctl.says(&format!("message show {id}"), 0, &["n3", "delivered"]).contains(gap[0]),
        "its end is known"
    );
}

#[test]
#[ignore = "full: CI has answers_survive_a_lost_disk"]
fn a_ledger_holds_through_every_stop_and_new_disk() {
    let mut cluster = TestCluster::start();
    let mut ledger = Ledger::new(&cluster);
    ledger.send(&cluster, 0..109);
    assert_eq!(ledger.assert_all(&cluster.ctl), [""; 0]);
    for index in 0..3 {
        assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0));
        assert_eq!(ledger.assert_all(&cluster.own_ctl((index + 1) % 3)), [format!("n{} stopped", index + 1)]);
        cluster.restart_node(index);
        cluster.wait_healthy();
    }
    for index in 0..3 {
        cluster.kill_node(index);
        replace(&mut cluster, index);
    }
    assert_eq!(ledger.assert_all(&cluster.own_ctl(2)), ["n1 disk_replaced", "n2 disk_replaced", "n3 disk_replaced"]);
}

#[test]
#[ignore = "extended: waits for a takeover"]
fn lost_messages_and_silent_nodes_are_named() {
    let mut cluster = TestCluster::start();
    let (_, ctl) = (Ledger::new(&cluster), cluster.own_ctl(0));
    ctl.says(&format!("route add waits.example --to 127.0.0.1:{}", free_port()), 0, &[]);
    ctl.says("connector create single --template anonymous-relay --from 127.0.33.1 --shadow off", 0, &[]);
    ctl.says("connector set printers --shadow require", 0, &[]);
    Device::new("127.0.33.1", cluster.nodes[2].smtp).send("lost", "a@waits.example");
    until(START, "n3 has a shadow", || {
        matches!(
            Device::new("127.0.31.7", cluster.nodes[2].smtp).send("kept", "gone@partner.example"),
            Outcome::Promised(_)
        )
        .then_some(())
    });
    ctl.until_it_says("message trace --recipient gone", "failed, kept");
    cluster.procs[2].as_ref().unwrap().signal(Signal::STOP);
    ctl.says("message trace", 5, &["a@waits.example", "n3: records since", "(it does not answer)"]);
    ["report", "connector hits", "allowlist stale --remove --yes"]
        .iter()
        .for_each(|line| drop(ctl.says(line, 5, &["n3 did not answer"])));
    cluster.kill_node(2);
    replace(&mut cluster, 2);
    ctl.until_it_says("message trace --status kept --error 'no such' -o wide", "550 5.1.1 no such user");
    assert!(ctl.until_it_says("message trace --recipient a@waits.example", "unknown").contains("(disk replaced)"));
    let total = json(&ctl, "report")["total"].take();
    assert!(total["accepted_messages"] == 2 && total["failed_recipients"] == 1, "a takeover counts nothing: {total}");

    ctl.says("node drain n3 --move-queue --yes", 0, &[]);
    ctl.until_it_says("node remove n3 --yes", "removed");
    assert!(!ctl.says("report", 0, &["(disk replaced)"]).contains("(removed)"), "it has left in order");
}

/// After a crash a node asks the members for their records, and waits less than a person's question does.
#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn a_start_shortens_no_wait_for_records() {
    let mut cluster = TestCluster::start();
    cluster.procs[2].as_ref().unwrap().signal(Signal::STOP);
    cluster.kill_node(0);
    cluster.restart_node(0);
    let ctl = cluster.own_ctl(0);
    ctl.until_it_says("status", "n3 does not answer");
    std::thread::sleep(Duration::from_secs(2));

    let paused = cluster.procs[2].as_ref().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(700));
            paused.signal(Signal::CONT);
        });
        assert_eq!(ctl.json(&["device", "list"])["unreachable"], serde_json::json!([]));
    });
}

/// Such a node cannot tell a device from a front that has joined meanwhile.
#[test]
#[ignore = "extended: restarts all nodes"]
fn a_node_that_catches_up_lists_no_refused_device() {
    let mut cluster = TestCluster::start();
    (0..3).for_each(|index| cluster.kill_node(index));
    cluster.restart_node(0);
    let mut refusals = 0;
    until(START, "n1 refuses connections", || {
        let mut code = [0; 3];
        TcpStream::connect(cluster.nodes[0].smtp).ok()?.read_exact(&mut code).ok()?;
        refusals += usize::from(&code == b"421");
        (refusals > 5).then_some(())
    });

    (1..3).for_each(|index| cluster.restart_node(index));
    cluster.wait_healthy();
    let listed = cluster.own_ctl(0).json(&["session", "refused"]);
    assert_eq!(listed["refusals"], serde_json::json!([]));
}

#[test]
#[ignore = "extended: restarts a node three times"]
fn damaged_records_are_fetched_again() {
    let mut cluster = TestCluster::start();
    let (mut ledger, records) = (Ledger::new(&cluster), cluster.nodes[1].dir.join("data/records"));
    // The second start writes the tables that the third finds damaged.
    for (round, ending) in ["CURRENT", "nothing", ".sst"].into_iter().enumerate() {
        assert_eq!(cluster.procs[1].take().unwrap().terminate(), Some(0));
        let files = fs::read_dir(&records).unwrap().map(|file| file.unwrap().path());
        for file in files.filter(|file| file.to_str().unwrap().ends_with(ending)) {
            let mut bytes = fs::read(&file).unwrap();
            bytes[..12].fill(b'?');
            fs::write(file, bytes).unwrap();
        }
        cluster.restart_node(1);
        cluster.wait_healthy();
        if round != 1 {
            let advice = cluster.ctl.until_it_says("status", "n2 has set its records aside");
            fs::remove_dir_all(advice.split_once("sudo rm -r ").unwrap().1.lines().next().unwrap()).unwrap();
        }
        ledger.send(&cluster, round..round + 1);
        until_fetched(&cluster, 1);
        assert!(ledger.assert_all(&cluster.own_ctl(1)).iter().all(|gap| gap == "n2 records_lost"));
    }
}

#[test]
#[ignore = "extended: fills a disk"]
fn records_give_way_to_mail_and_come_back() {
    needs!(Ability::Disks);
    let disk = Disk::new(600);
    let place = on_disk(disk.path());
    let cluster = TestCluster::start_on(&Stage { place: &place, ..Stage::loopback() });
    let (mut ledger, own, others) = (Ledger::new(&cluster), cluster.own_ctl(NODE), disk.path().join("others"));
    // Tracking gives way only above 256 KiB. The subjects alone have more.
    ledger.has_long_subjects = true;
    ledger.send(&cluster, 0..30);
    // Another program fills the disk step by step.
    let (file, mut taken) = (fs::File::create(&others).unwrap(), 250 << 20);
    while !own.line("message trace --limit 1").1.contains("deleted to make room for mail") {
        assert_eq!(cluster.node_page(NODE, "/readyz").0, 200, "mail is refused first");
        taken += 10 << 20;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, taken).unwrap();
        std::thread::sleep(Duration::from_secs(1));
    }
    ledger.send(&cluster, 30..31);
    file.set_len(0).unwrap();
    until(START, "the records are back", || {
        json(&own, "message trace --limit 1")["gaps"].as_array()?.is_empty().then_some(())
    });
    assert_eq!(ledger.assert_all(&own), [""; 0]);
}
