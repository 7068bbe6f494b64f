//! Of two machines with the same data directory, one refuses to serve and to deliver. A node that was moved goes on.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::{Ctl, Device, Outcome, Proc, TestCluster, binary, until};
use rustix::process::Signal;
use serde_json::json;

const SOON: Duration = Duration::from_secs(30);

/// A copy of n2's directory, whose node listens on another IP address.
struct Copied {
    dir: PathBuf,
    rpc: SocketAddr,
    smtp: SocketAddr,
    ctl: Ctl,
}

impl Copied {
    /// n2 must not run. `more` are lines for `[cluster]`.
    fn make(cluster: &TestCluster, name: &str, ip: &str, more: &str) -> Self {
        let (node, dir) = (&cluster.nodes[1], cluster.path().join(name));
        std::fs::create_dir(&dir).unwrap();
        assert!(Command::new("cp").arg("-a").arg(node.dir.join("data")).arg(&dir).status().unwrap().success());
        let text = std::fs::read_to_string(node.dir.join("node.toml")).unwrap();
        let text = text.replace(node.dir.to_str().unwrap(), dir.to_str().unwrap()).replace("127.0.0.1", ip);
        std::fs::write(dir.join("node.toml"), text.replace("[cluster]\n", &format!("[cluster]\n{more}"))).unwrap();
        let [rpc, smtp] = [node.rpc, node.smtp].map(|address| SocketAddr::new(ip.parse().unwrap(), address.port()));
        Self { ctl: cluster.local_ctl(&format!("{name}/node.sock")), dir, rpc, smtp }
    }

    fn start(&self) -> Proc {
        let args = ["node".to_owned(), "--config".to_owned(), self.dir.join("node.toml").display().to_string()];
        Proc::start("copy", &self.dir, &binary("posthouse"), &args)
    }
}

fn accepts(smtp: SocketAddr) -> bool {
    matches!(Device::new("127.0.31.7", smtp).send("clone", "x@partner.example"), Outcome::Promised(_))
}

/// Waits until the machine of `own` refuses, and the cluster names it beside the one that serves.
#[track_caller]
fn until_refuses(cluster: &TestCluster, own: &Ctl, refusing: &str, serving: SocketAddr) {
    let local = until(SOON, "it refuses", || own.try_json(&["status"]).filter(|status| status["state"] == "clone"));
    assert!(local["reason"].as_str().unwrap().contains(&serving.to_string()), "{local}");
    until(SOON, "status names both addresses", || {
        let status = cluster.own_ctl(0).try_json(&["status"])?;
        let risk = status["mail_risks"].as_array()?.iter().find(|risk| risk["kind"] == "clone")?;
        let cause = risk["cause"].as_str()?;
        let is_named = cause.contains(refusing) && cause.contains(&serving.to_string());
        (is_named && status["members"][1]["address"] == serving.to_string()).then_some(())
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn one_of_two_machines_runs_as_a_node() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let (rpc, smtp) = (cluster.nodes[1].rpc, cluster.nodes[1].smtp);
    cluster.kill_node(1);
    let copy = Copied::make(&cluster, "copy", "127.0.42.1", "");
    let unchanged = Copied::make(&cluster, "unchanged", "127.0.42.2", &format!("advertise = \"{rpc}\"\n"));
    cluster.restart_node(1);
    cluster.wait_healthy();

    // The original runs. One copy has an address of its own, and one still advertises the original's.
    let running = copy.start();
    until_refuses(&cluster, &copy.ctl, &copy.rpc.to_string(), rpc);
    assert!(!accepts(copy.smtp) && accepts(smtp));
    assert!(!running.log_text().contains("spool opened"), "it can deliver nothing");
    drop(running);
    let running = unchanged.start();
    until_refuses(&cluster, &unchanged.ctl, "another machine", rpc);
    drop(running);

    // The original does not answer while a copy starts. When it answers again, the later one gives way.
    let original = cluster.procs[1].as_ref().unwrap();
    original.signal(Signal::STOP);
    let running = copy.start();
    until(START, "the copy runs as n2", || running.log_text().contains("this node is a member").then_some(()));
    original.signal(Signal::CONT);
    until_refuses(&cluster, &copy.ctl, &copy.rpc.to_string(), rpc);
    assert!(!accepts(copy.smtp));
    until(SOON, "the original serves", || accepts(smtp).then_some(()));
    drop(running);

    // The node moves, and its old machine is started by mistake.
    cluster.kill_node(1);
    let moved = Copied::make(&cluster, "moved", "127.0.42.3", "");
    let _running = moved.start();
    until(START, "the node has moved", || {
        let status = cluster.own_ctl(0).try_json(&["status"])?;
        (status["members"][1]["address"] == moved.rpc.to_string() && status["mail_risks"] == json!([])).then_some(())
    });
    cluster.restart_node(1);
    until_refuses(&cluster, &cluster.own_ctl(1), &rpc.to_string(), moved.rpc);
    assert!(!accepts(smtp));
    until(SOON, "the moved node serves", || accepts(moved.smtp).then_some(()));
}
