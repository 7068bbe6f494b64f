//! On a bad night `status` and the commands beside it say that mail does not flow, why, and what helps.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::faults::disk::Disk;
use posthouse_tests::faults::on_disk::{NODE, on_disk};
use posthouse_tests::{Ability, Ctl, Device, NextHop, Outcome, TestCluster, binary, claims, free_port, needs, until};
use serde_json::Value;

/// Shorter than the first retry interval.
const SOON: Duration = Duration::from_secs(30);

/// Exit code, and standard output with standard error.
fn run(ctl: &Ctl, line: &str) -> (i32, String) {
    let output = ctl.run(&line.split(' ').collect::<Vec<_>>());
    (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Runs the node's program with a file. Returns whether it succeeded, and what it printed.
fn posthouse(args: &[&str], config: &std::path::Path) -> (bool, String) {
    let output = Command::new(binary("posthouse")).args(args).arg("--config").arg(config).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[track_caller]
fn demand(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in:\n{text}"));
}

/// Waits for a risk of this kind.
#[track_caller]
fn until_risk(ctl: &Ctl, kind: &str) -> Value {
    until(SOON, &format!("status has the risk {kind}"), || {
        ctl.try_json(&["status"])?["mail_risks"].as_array()?.iter().find(|risk| risk["kind"] == kind).cloned()
    })
}

/// A cluster whose printers require two copies.
fn requiring_copies() -> TestCluster {
    let cluster = TestCluster::start();
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    cluster.settled();
    cluster
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_night_of_three_nodes() {
    let mut cluster = requiring_copies();
    claims! {
        cluster;
        a_disk_that_hangs_is_named,
        a_clean_stop_is_no_mail_risk,
        messages_wait_for_the_quorum,
    }
}

fn a_disk_that_hangs_is_named(cluster: &mut TestCluster) {
    // Opening a named pipe blocks until it has a reader.
    let data = cluster.nodes[1].dir.join("data");
    let (pipe, probe) = (data.join("pipe"), data.join(".sync-probe"));
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::fs::rename(&pipe, &probe).unwrap();
    let risk = until_risk(&cluster.ctl, "disk");
    assert!(risk["node"] == "n2" && risk["cause"].as_str().unwrap().contains("has not returned"), "{risk}");
    std::fs::rename(&probe, &pipe).unwrap();
    let _reader = std::fs::File::options().read(true).write(true).open(&pipe).unwrap();
    cluster.settled_and("all is well", |now| now.is_well);
}

fn a_clean_stop_is_no_mail_risk(cluster: &mut TestCluster) {
    let ctl = cluster.own_ctl(0);
    ctl.ok(&["route", "add", "away.example", "--to", &format!("127.0.0.1:{}", free_port())]);
    ctl.ok(&["node", "ok-to-stop", "n3", "--wait", "30s"]);
    let outcome = Device::new("127.0.31.7", cluster.nodes[2].smtp).send("stays", "x@away.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    assert_eq!(cluster.procs[2].take().unwrap().terminate(), Some(0));

    until(SOON, "the stop is only a warning", || {
        let status = ctl.try_json(&["status"])?;
        let risks = status["mail_risks"].as_array()?;
        assert!(risks.iter().all(|risk| risk["kind"] != "waits_for_node"), "{status}");
        (risks.is_empty() && status["warnings"].to_string().contains("other nodes have all its messages")).then_some(())
    });
    assert_eq!(run(&ctl, "status --strict").0, 1, "the next disk may not go");

    cluster.restart_node(2);
    until(SOON, "the message is deleted", || (run(&ctl, "queue delete --all --yes").0 == 0).then_some(()));
    cluster.settled_and("all is well", |now| now.is_well);
}

fn messages_wait_for_the_quorum(cluster: &mut TestCluster) {
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    // Attempts begin, and stand still.
    hop.greets(false);
    for number in 0..5 {
        let outcome = Device::new("127.0.31.7", cluster.nodes[0].smtp).send(&format!("w{number}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    let before = cluster.ctl.json(&["status"]);
    cluster.kill_node(1);
    cluster.kill_node(2);
    recover_names_the_nodes_without_copies(cluster, &before);
    let ctl = cluster.own_ctl(0);
    let risk = until_risk(&ctl, "waits_for_quorum");
    assert!(risk["node"] == "n1" && risk["messages"] == 5 && risk["effect"] == "waits", "{risk}");
    let commands = ["sudo posthousectl node deliver-alone", "sudo posthouse recover"];
    let (_, text) = run(&ctl, "status");
    demand(text.lines().next().unwrap(), &["MAIL WAITS", "NOT HEALTHY"]);
    demand(&text, &commands);
    assert_eq!(text.matches("5 messages of n1 wait for the quorum").count(), 1, "{text}");
    assert!(!text.contains("mail goes on"), "{text}");

    // The attempts reach the end of mail data, which they must not send.
    hop.greets(true);
    let listed = until(SOON, "no attempt runs", || {
        let listed = ctl.try_json(&["queue", "list"])?;
        listed["messages"].as_array()?.iter().all(|message| message["state"] != "active").then_some(listed)
    });
    let is_untried = |message: &&Value| message["attempts"] == 0 && message["awaits_quorum"] == true;
    assert_eq!(listed["messages"].as_array().unwrap().iter().filter(is_untried).count(), 5, "{listed}");
    let (_, text) = run(&ctl, "queue list");
    demand(&text, &commands);
    assert!(text.contains("waits for the quorum") && !text.contains("could not be read"), "{text}");
    let (_, text) = run(&ctl, "queue retry --all");
    demand(&text, &commands);
    demand(&text, &["0 messages tried again now"]);
    assert!(hop.arrived().is_empty());

    cluster.restart_node(1);
    until(SOON, "they leave with the quorum", || (hop.arrived().values().flatten().count() >= 5).then_some(()));
}

/// On n3, which has stopped after `status`.
fn recover_names_the_nodes_without_copies(cluster: &TestCluster, status: &Value) {
    let (is_done, text) = posthouse(&["recover"], &cluster.nodes[2].dir.join("node.toml"));
    assert!(is_done, "{text}");
    for (index, name) in ["n1", "n2"].into_iter().enumerate() {
        let says = |how_many: &str| text.contains(&format!("n3 has {how_many} copies of the messages of {name}"));
        let expected = if status["members"][index]["shadow"] == "n3" { "the" } else { "no" };
        // The copies may just have been moving.
        assert!(says(expected) || says("some of the"), "{status}\n{text}");
    }
}

/// Thaws a disk before the cluster is dropped, because a killed process ends only when its writes return.
struct Thaws<'a>(&'a Disk);

impl Drop for Thaws<'_> {
    fn drop(&mut self) {
        self.0.thaw();
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_frozen_disk_is_not_taken_for_a_lost_quorum() {
    needs!(Ability::Disks);
    let disk = Disk::new(512);
    let place = on_disk(disk.path());
    let mut cluster = TestCluster::start_on(&Stage { place: &place, ..Stage::loopback() });
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    cluster.sink.kill();
    until(START, "a message has two copies", || {
        let outcome = Device::new("127.0.31.7", cluster.nodes[NODE].smtp).send("frozen", "x@partner.example");
        matches!(outcome, Outcome::Promised(_)).then_some(())
    });
    let ctl = cluster.own_ctl(0);
    disk.freeze();
    let _thaws = Thaws(&disk);
    until(SOON, "a change is made without n3", || {
        (run(&ctl, "node set n1 --label rack=1 --no-wait").0 == 0).then_some(())
    });
    let listed = until(SOON, "n3 misses the quorum", || {
        ctl.try_json(&["queue", "list"]).filter(|listed| listed["mail_risks"][0]["node"] == "n3")
    });
    assert_eq!(listed["mail_risks"][0]["remedies"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["mail_risks"][0]["remedies"][0]["command"], "posthousectl status");
    let text =
        until(SOON, "n3 does not vote", || Some(run(&ctl, "status").1).filter(|text| text.contains("2/3 nodes vote")));
    demand(&text, &["tolerates no node failure", "the disk of n3 hangs or has failed"]);
    assert!(!text.contains("quorum"), "{text}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_night_of_two_nodes() {
    let mut cluster = requiring_copies();
    cluster.ctl.ok(&["node", "remove", "n3", "--yes"]);
    cluster.kill_node(2);
    claims! {
        cluster;
        the_survivor_is_told_to_recover,
        a_connector_that_refuses_all_is_named,
        restore_refuses_beside_a_running_node,
    }
}

fn the_survivor_is_told_to_recover(cluster: &mut TestCluster) {
    let ctl = cluster.own_ctl(0);
    until(START, "two voters, and n1 has the copies of n2", || {
        let status = ctl.try_json(&["status"])?;
        (status["voters"] == 2 && status["members"][1]["shadow"] == "n1").then_some(())
    });
    cluster.kill_node(1);
    until_risk(&ctl, "no_quorum");
    let refusing = until_risk(&ctl, "copy_required");
    assert!(!refusing.to_string().contains("connector set"), "no change can be made now: {refusing}");
    for line in ["status", "node remove n2 --yes", "cluster join-token create"] {
        let (code, text) = run(&ctl, line);
        assert!(code != 0 && text.contains("posthouse recover"), "{line}: {code}: {text}");
    }
}

fn a_connector_that_refuses_all_is_named(cluster: &mut TestCluster) {
    cluster.kill_node(0);
    let (is_done, text) = posthouse(&["recover", "--yes-i-am-alone", "n1"], &cluster.nodes[0].dir.join("node.toml"));
    let fix = "connector set printers --shadow prefer";
    assert!(is_done, "{text}");
    demand(&text, &[fix, "copies of the messages of n2"]);
    cluster.restart_node(0);
    let ctl = cluster.own_ctl(0);
    until(START, "it is healthy", || (run(&ctl, "cluster status").0 == 0).then_some(()));
    let text = ctl.says("status", 1, &["451 4.4.0", fix]);
    demand(text.lines().next().unwrap(), &["MAIL IS REFUSED"]);
    let file = |name: &str| cluster.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(file("phrase"), "correct horse\n").unwrap();
    ctl.ok(&["backup", "create", &file("backup"), "--passphrase-file", &file("phrase")]);
    assert_eq!(run(&ctl, fix).0, 0);
    cluster.settled_and("all is well", |now| now.is_well);
    let outcome = Device::new("127.0.31.7", cluster.nodes[0].smtp).send("alone", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
}

fn restore_refuses_beside_a_running_node(cluster: &mut TestCluster) {
    let (ctl, dir) = (cluster.own_ctl(0), cluster.nodes[0].dir.clone());
    let token: Value = ctl.json(&["cluster", "join-token", "create"]);
    cluster.kill_node(0);
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    cluster.restart_node(0);
    until(START, "the empty node runs", || ctl.try_json(&["status"]));
    let [backup, phrase] = ["backup", "phrase"].map(|name| cluster.path().join(name).to_str().unwrap().to_owned());
    let restore = ["restore", &backup, "--passphrase-file", &phrase];
    let (is_done, text) = posthouse(&restore, &dir.join("node.toml"));
    assert!(!is_done && text.contains("systemctl stop posthouse-node"), "{text}");
    assert!(!dir.join("data/identity.json").exists());

    // With another socket in its file, the command does not find the node.
    let other = std::fs::read_to_string(dir.join("node.toml")).unwrap().replace("node.sock", "other.sock");
    std::fs::write(dir.join("other.toml"), other).unwrap();
    let (is_done, text) = posthouse(&restore, &dir.join("other.toml"));
    assert!(is_done && text.contains("connector set printers --shadow prefer"), "{text}");
    let add = format!("node add --token {}", token["token"].as_str().unwrap());
    for line in ["cluster init --name other --context other", &add] {
        let (code, text) = run(&ctl, line);
        assert!(code == 6 && text.contains("systemctl restart posthouse-node"), "{line}: {code}: {text}");
    }
    cluster.kill_node(0);
    cluster.restart_node(0);
    until(START, "it has the restored cluster", || run(&ctl, "domain list").1.contains("corp.example").then_some(()));
}
