//! Pickup folders: files become messages once, also when the node is killed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use posthouse_tests::{TestCluster, until};

const SOON: Duration = Duration::from_secs(60);
const FILES: usize = 60;

#[test]
fn files_are_sent_once_although_the_node_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let lines = format!("[[pickup]]\ndirectory = \"{}\"\nconnector = \"printers\"\n", folder.path().display());
    // All nodes share the folder.
    let mut cluster = TestCluster::start_with(&lines);
    let text =
        |id: &str, to: &str| format!("X-Sender: <erp@corp.example>\nX-Receiver: <{to}>\nSubject: {id}\n\nhello\n");
    for index in 0..FILES {
        let id = format!("file-{index:02}");
        fs::write(folder.path().join(format!("{id}.eml")), text(&id, "a@partner.example")).unwrap();
    }
    fs::write(folder.path().join("bad.eml"), text("bad", "not an address")).unwrap();
    let arrived = |cluster: &TestCluster| {
        let mut count = BTreeMap::<String, usize>::new();
        for message in cluster.messages() {
            let subject = message.lines().find_map(|line| line.strip_prefix("Subject: "));
            *count.entry(subject.unwrap_or_default().to_owned()).or_default() += 1;
        }
        count
    };
    until(SOON, "the first files are sent", || (arrived(&cluster).len() >= 3).then_some(()));
    for index in [0, 1] {
        cluster.kill_node(index);
        cluster.restart_node(index);
    }
    until(SOON, "all are sent", || (arrived(&cluster).len() == FILES).then_some(()));
    until(SOON, "no file is left", || {
        let mut files = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path());
        files
            .all(|path| path.is_dir() && (path.ends_with("bad") || fs::read_dir(path).unwrap().count() == 0))
            .then_some(())
    });
    cluster.wait_healthy();
    // What a next hop had when its node was killed may come twice, as from any relay: the message itself exists once.
    let traced = cluster.ctl.json(&["message", "trace", "--connector", "printers", "--limit", "1000"]);
    let mut names: Vec<&str> =
        traced["messages"].as_array().unwrap().iter().filter_map(|message| message["subject"].as_str()).collect();
    names.sort_unstable();
    let all: Vec<String> = (0..FILES).map(|index| format!("file-{index:02}")).collect();
    assert_eq!(names, all);
    let reason = fs::read_to_string(folder.path().join("bad/bad.eml.txt")).unwrap();
    assert!(reason.contains("not a mail address"), "{reason}");
}
