//! The merged logs of all nodes: filtered by device, connector and level, and followed through a restart.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

use posthouse_tests::{Device, Outcome, TestCluster, until};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(20);

fn send(cluster: &TestCluster, node: usize, source: &str, id: &str) {
    let outcome = Device::new(source, cluster.nodes[node].smtp).send(id, "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
}

/// The lines of a command's output with `-o json`.
fn lines(cluster: &TestCluster, args: &[&str]) -> Vec<Value> {
    let said = cluster.ctl.ok(&[&["log", "tail", "-o", "json"], args].concat());
    said.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn logs_of_all_nodes_are_merged() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    for node in 0..3 {
        send(&cluster, node, "127.0.31.7", &format!("tail-{node}"));
    }
    send(&cluster, 0, "127.0.31.8", "another");
    let accepted = lines(&cluster, &["--client", "127.0.31.7", "--connector", "printers"]);
    let nodes: Vec<&str> = accepted
        .iter()
        .filter(|line| line["message"] == "message accepted")
        .map(|line| line["node"].as_str().unwrap())
        .collect();
    assert_eq!(nodes, ["n1", "n2", "n3"], "by their time: {accepted:?}");
    assert!(accepted.iter().all(|line| line["source.addr"] == "127.0.31.7"), "{accepted:?}");
    assert!(accepted.windows(2).all(|two| two[0]["time"].as_str() <= two[1]["time"].as_str()));
    assert!(
        lines(&cluster, &["--level", "warn"]).iter().all(|line| line["level"] == "warn" || line["level"] == "error")
    );
    assert_eq!(lines(&cluster, &["--lines", "3"]).len(), 3);
    assert!(lines(&cluster, &["--on-node", "n2"]).iter().all(|line| line["node"] == "n2"));
    let text = cluster.ctl.ok(&["log", "tail", "--client", "127.0.31.8"]);
    assert!(text.contains("  n1  INFO   message accepted") && text.contains("source.addr=127.0.31.8"), "{text}");
    let (code, said) = cluster.ctl.fails(&["log", "tail", "--on-node", "n9"]);
    assert!(code == 3 && said.contains("n9"), "{code} {said}");

    let mut follower =
        cluster.ctl.command(&["log", "tail", "-f", "--lines", "1", "--client", "127.0.31.9", "-o", "json"]);
    let mut follower = follower.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let (sender, heard) = mpsc::sync_channel(64);
    let stdout = BufReader::new(follower.stdout.take().unwrap());
    let reading = std::thread::spawn(move || {
        for line in stdout.lines().map_while(Result::ok) {
            let line: Value = serde_json::from_str(&line).unwrap();
            if line["message"] == "message accepted" && sender.send(line["node"].as_str().unwrap().to_owned()).is_err()
            {
                return;
            }
        }
    });
    send(&cluster, 1, "127.0.31.9", "followed");
    assert_eq!(heard.recv_timeout(SOON).unwrap(), "n2");
    // The node's log restarts with its process, and no line is missed.
    assert_eq!(cluster.procs[1].take().unwrap().terminate(), Some(0));
    send(&cluster, 2, "127.0.31.9", "meanwhile");
    assert_eq!(heard.recv_timeout(SOON).unwrap(), "n3");
    cluster.restart_node(1);
    until(SOON, "n2 takes messages again", || {
        let sent = Device::new("127.0.31.9", cluster.nodes[1].smtp).send("again", "x@partner.example");
        matches!(sent, Outcome::Promised(_)).then_some(())
    });
    assert_eq!(heard.recv_timeout(SOON).unwrap(), "n2");
    follower.kill().unwrap();
    follower.wait().unwrap();
    reading.join().unwrap();
    assert!(heard.try_recv().is_err(), "and nothing twice");
}
