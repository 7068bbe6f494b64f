//! A node under limits of the operating system, as containers set them: open files and memory.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::{Ability, Device, Outcome, TestCluster, Wire, http_get, needs, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Restarts the node behind these words.
fn restart_under(cluster: &mut TestCluster, words: &[&str]) {
    cluster.kill_node(0);
    cluster.nodes[0].under = words.iter().map(|word| (*word).to_owned()).collect();
    cluster.restart_node(0);
    until(START, "the node greets", || Wire::greeted("127.0.31.7", cluster.nodes[0].smtp).ok());
}

fn delivers(cluster: &TestCluster, id: &str) {
    let send = || Device::new("127.0.31.7", cluster.nodes[0].smtp).send(id, "a@partner.example");
    until(START, id, || matches!(send(), Outcome::Promised(_)).then_some(()));
    cluster.message_with(id);
}

fn log(cluster: &TestCluster) -> String {
    cluster.procs[0].as_ref().unwrap().log_text()
}

/// Opens 1,100 sessions. Returns them, and the first reply that is no greeting.
fn open_sessions(cluster: &TestCluster) -> (Vec<Wire>, Option<String>) {
    let mut sessions = Vec::new();
    for host in (10..=229).cycle().take(1_100) {
        let mut wire = Wire::connect(IpAddr::from([127, 0, 31, host]), cluster.nodes[0].smtp).unwrap();
        let reply = wire.reply().unwrap();
        if !reply.starts_with("220") {
            return (sessions, Some(reply));
        }
        sessions.push(wire);
    }
    (sessions, None)
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn sessions_leave_open_files_for_mail() {
    needs!(Ability::Root, "prlimit", "setpriv");
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let mut cluster = TestCluster::one_node();

    restart_under(&mut cluster, &["prlimit", "--nofile=1024:"]);
    let (sessions, refusal) = open_sessions(&cluster);
    assert_eq!(refusal, None);
    delivers(&cluster, "soft-limit");
    drop(sessions);

    // Without the right to raise the hard limit (capabilities(7): CAP_SYS_RESOURCE).
    let hard_limit = "prlimit --nofile=1024:1024 setpriv --bounding-set=-sys_resource --inh-caps=-sys_resource";
    restart_under(&mut cluster, &hard_limit.split(' ').collect::<Vec<_>>());
    let (mut sessions, refusal) = open_sessions(&cluster);
    assert!(refusal.as_ref().is_some_and(|reply| reply.starts_with("421 4.3.2")), "{refusal:?}");
    assert!(log(&cluster).contains("\"open_files\":1024"), "{}", log(&cluster));
    cluster.ctl.until_it_says("session refused -o json", "limit of open files allows only 144 sessions");
    sessions.pop();
    delivers(&cluster, "hard-limit");

    // The limit falls under the running node.
    let pid = cluster.procs[0].as_ref().unwrap().child.id().to_string();
    let limit_files = |soft: &str| posthouse_tests::faults::netns::run("prlimit", &["--pid", &pid, soft]);
    let before = log(&cluster).len();
    limit_files("--nofile=8:");
    until(START, "the node is not ready", || log(&cluster)[before..].contains("this node is not ready").then_some(()));
    let since = log(&cluster).split_off(before);
    assert!(since.contains("because the limit of open files is reached"), "{since}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_node_with_an_empty_queue_accepts_mail() {
    needs!(Ability::Networks);
    let mut cluster = TestCluster::one_node();
    // Only the node sees this limit, which its program alone exceeds. The kernel does not enforce it.
    let group = cluster.path().join("cgroup");
    fs::create_dir(&group).unwrap();
    fs::write(group.join("memory.max"), (24 << 20).to_string()).unwrap();
    let script = "mount --bind \"$0\" /sys/fs/cgroup && exec \"$@\"";
    restart_under(&mut cluster, &["unshare", "--mount", "sh", "-c", script, group.to_str().unwrap()]);

    let page = until(START, "memory is short", || {
        Some(http_get(cluster.nodes[0].http, "/readyz?verbose").1).filter(|page| page.contains("failed: memory"))
    });
    // A node refuses messages only after fronts have had time to notice.
    std::thread::sleep(Duration::from_secs(1));
    delivers(&cluster, "first-under-limit");
    delivers(&cluster, "second-under-limit");
    assert!(page.contains("of the 24 MiB that the node may use"), "{page}");
    assert!(log(&cluster).contains("the limit of memory is too low"), "{}", log(&cluster));
}
