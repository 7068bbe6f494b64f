//! Only the previous release runs beside this version. The cluster has the data of 0.4.0, and a stand-in runs as its `n2`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::run;
use posthouse_tests::released::previous_version;
use posthouse_tests::{Ctl, Device, Outcome, Proc, needs, repository, until};

use super::released::{FRONT, Released};

#[test]
#[ignore = "extended: a quick test covers the data of releases"]
fn an_older_member_and_this_version_stay_apart() {
    needs!("zstd", "node");
    let mut cluster = Released::unpack("0.4.0");
    let old = old_n2(&cluster, "old-first", None);
    let before = files(&cluster);
    stays_out(&cluster, "n1-refused", &["node", "--config", &cluster.path("n1/node.toml")]);
    stays_out(&cluster, "front-refused", &["front", "--config", &cluster.path("front/front.toml")]);
    assert_eq!(files(&cluster), before);

    // All nodes are upgraded together, but n2 is forgotten, and returns.
    drop(old);
    cluster.start(&["n1", "n3"]);
    until(START, "the history has the new version of both nodes", || {
        let history = cluster.ctl.try_json(&["history", "list"])?;
        let is_new = |record: &&serde_json::Value| record.to_string().contains(env!("CARGO_PKG_VERSION"));
        (history["records"].as_array()?.iter().filter(is_new).count() >= 2).then_some(())
    });
    let old = old_n2(&cluster, "old-again", Some("27101"));
    let rule = format!("only version {} or later can run beside", previous_version());
    until(START, "its request for a vote is refused", || {
        old.log_text().contains(&format!("vote: {rule}")).then_some(())
    });
    it_gets_no_log(&cluster, &old);
    let status = cluster.ctl.until_it_says("status", "n2 cannot take part without an upgrade");
    assert!(status.contains("n2 does not answer"), "{status}");

    // Upgraded nodes and their fronts also start beside it.
    cluster.stop();
    cluster.start(&["n1", "n3"]);
    let token = until(START, "the cluster makes changes", || {
        Some(cluster.ctl.try_json(&["cluster", "join-token", "create"])?["token"].as_str()?.to_owned())
    });
    let front = ["front", "--config", &cluster.path("front/front.toml")];
    let mut serving = cluster.run("front", &front);
    until(START, "a message is accepted", || {
        let outcome = Device::new("127.0.31.7", FRONT).send("beside", "x@partner.example");
        matches!(outcome, Outcome::Promised(_)).then_some(())
    });

    // A reload, and a machine that joins, find only the older member.
    cluster.stop();
    stays_out(&cluster, "front-reloaded", &[&front[..], &["--takeover"]].concat());
    assert_eq!(serving.child.try_wait().unwrap(), None, "{}", serving.log_text());
    std::net::TcpStream::connect(FRONT).unwrap();
    an_empty_node_does_not_join(&mut cluster, &token);
}

/// Starts the stand-in. With `called`, it asks the member at that port for a vote.
fn old_n2(cluster: &Released, name: &str, called: Option<&str>) -> Proc {
    let script = repository().join("tests/clients/old_member.js").display().to_string();
    let mut args = vec![script, cluster.path("n2/data"), "27102".to_owned()];
    args.extend(called.map(str::to_owned));
    let old = Proc::start(name, Path::new(&cluster.path("")), Path::new("node"), &args);
    until(START, "the stand-in listens", || old.log_text().contains("listening").then_some(()));
    old
}

/// The name, size and time of each file of `n1` and of the front.
fn files(cluster: &Released) -> String {
    run("find", &[&cluster.path("n1"), &cluster.path("front"), "-printf", "%p %s %T@\\n"])
}

fn stays_out(cluster: &Released, name: &str, args: &[&str]) {
    let mut process = cluster.run(name, args);
    let ended = until(START, &format!("{name} ends"), || process.child.try_wait().unwrap());
    let said = process.log_text();
    assert!(!ended.success(), "{said}");
    for part in [&format!("a version before {} runs on n2:", previous_version()), "stop all nodes", "docs/upgrading.md"]
    {
        assert!(said.contains(part), "no {part:?} in: {said}");
    }
}

/// Once the older member has answered, it is asked only for its status, also when the cluster makes a change.
fn it_gets_no_log(cluster: &Released, old: &Proc) {
    let count = |call: &str| old.log_text().lines().filter(|line| line.ends_with(call)).count();
    for node in ["n1", "n3"] {
        let log = cluster.path(&format!("{node}.log"));
        until(START, "the node leaves it out", || {
            std::fs::read_to_string(&log).unwrap().contains("a member is left out").then_some(())
        });
    }
    let asks_again = || {
        let asked = count("/MemberStatus");
        until(START, "it is asked for its status", || (count("/MemberStatus") >= asked + 2).then_some(()));
    };
    asks_again();
    let appended = count("/AppendEntries");
    cluster.ctl.ok(&["domain", "add", "later.example", "--no-wait"]);
    asks_again();
    assert_eq!(count("/AppendEntries"), appended);
}

fn an_empty_node_does_not_join(cluster: &mut Released, token: &str) {
    std::fs::remove_dir_all(cluster.path("n3/data")).unwrap();
    cluster.start(&["n3"]);
    let own = Ctl::new(&["--config-dir", &cluster.path("ctl"), "--socket", &cluster.path("n3/node.sock")]);
    own.until_it_says("status", "cluster init");
    own.says(&format!("node add --token {token}"), 6, &["PH-UPGRADE-004", "127.0.0.1:27102", "stop all nodes"]);
    assert!(!Path::new(&cluster.path("n3/data/identity.json")).exists());
}
