//! Members that do not answer can be drained and are reported, and any number of members can move to new addresses at
//! the same time.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_tests::cluster::NodeAddresses;
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::{Device, Outcome, TestCluster, claims, until};
use rustix::process::Signal;

/// Time from the last start until there is a leader and the state has all new addresses.
const FOUND_WITHIN: Duration = Duration::from_secs(60);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn silent_and_moved_members_on_one_cluster() {
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        silent_members_are_drained_and_reported,
        members_may_move_at_the_same_time,
        a_moved_member_has_not_gone_back,
    }
}

fn a_moved_member_has_not_gone_back(cluster: &TestCluster) {
    let status = cluster.own_ctl(0).line("status").1;
    assert!(status.contains("n1") && !status.contains("gone back") && !status.contains("may be lost"), "{status}");
}

/// Drains, shows and resumes a node that does not answer.
fn drain_and_resume(cluster: &TestCluster, name: &str) {
    for (verb, state) in [("drain", "draining"), ("resume", "active")] {
        cluster.ctl.ok(&["node", verb, name]);
        let shown = cluster.ctl.json(&["node", "show", name]);
        assert!(shown["state"] == state && shown["reachable"] == false, "{verb}: {shown}");
    }
}

fn silent_members_are_drained_and_reported(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(cluster, index));
    let index = (cluster.leader() + 1) % 3;
    let name = cluster.nodes[index].name.clone();
    // It accepts connections, and answers nothing.
    cluster.procs[index].as_ref().unwrap().signal(Signal::STOP);
    drain_and_resume(cluster, &name);
    cluster.procs[index].as_ref().unwrap().signal(Signal::CONT);
    cluster.kill_node(index);
    drain_and_resume(cluster, &name);

    let output = cluster.ctl.run(&["domain", "add", "one-is-dead.example"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains(&format!("not on {name} yet")), "{}: {said}", output.status);
    let output = cluster.ctl.run(&["status"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && said.contains(&format!("{name} does not answer")), "{said}");
    cluster.restart_node(index);
    cluster.wait_healthy();
}

/// Changes every address in a node's file, as when its machine gets another one.
fn move_node(cluster: &mut TestCluster, index: usize, to: IpAddr) {
    let node = &mut cluster.nodes[index];
    let (file, from) = (node.dir.join("node.toml"), node.rpc.ip());
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&format!("\"{from}:"), &format!("\"{to}:"))).unwrap();
    for address in [&mut node.rpc, &mut node.http, &mut node.smtp, &mut node.submission, &mut node.submissions] {
        address.set_ip(to);
    }
}

/// Adds a line to a section of a file.
fn add_line(file: &Path, section: &str, line: &str) {
    let text = std::fs::read_to_string(file).unwrap();
    let changed = text.replacen(&format!("[{section}]\n"), &format!("[{section}]\n{line}\n"), 1);
    assert_ne!(changed, text);
    std::fs::write(file, changed).unwrap();
}

fn members_may_move_at_the_same_time(cluster: &mut TestCluster) {
    let leader = cluster.leader();
    let moves: Vec<Vec<usize>> = if is_full() {
        (1..8).map(|bits| (0..3).filter(|index| bits & (1 << index) != 0).collect()).collect()
    } else {
        vec![vec![leader, (leader + 1) % 3], vec![0, 1, 2]]
    };
    for (number, moved) in moves.iter().enumerate() {
        moved.iter().for_each(|index| cluster.kill_node(*index));
        for index in moved {
            move_node(cluster, *index, IpAddr::from([127, 0, 41, (10 * number + index + 1) as u8]));
        }
        if moved.len() == 3 {
            let seeds: Vec<String> = cluster.nodes.iter().map(|node| node.rpc.to_string()).collect();
            let line = format!("seed_addresses = {seeds:?}");
            cluster.nodes.iter().for_each(|node| add_line(&node.dir.join("node.toml"), "cluster", &line));
            add_line(&cluster.path().join("front/front.toml"), "front", &line);
        }
        moved.iter().for_each(|index| cluster.restart_node(*index));
        let began = Instant::now();
        let own = cluster.own_ctl(moved[0]);
        until(FOUND_WITHIN, &format!("{moved:?} moved, and are found"), || {
            let status = own.try_json(&["cluster", "status"])?;
            let members = status["members"].as_array()?;
            let is_known = |node: &NodeAddresses| {
                let mut found = members.iter().filter(|member| member["name"] == node.name.as_str());
                found.any(|member| member["address"] == node.rpc.to_string())
            };
            (status["leader"].is_string() && cluster.nodes.iter().all(is_known)).then_some(())
        });
        println!("MOVED {moved:?}: found after {} ms", began.elapsed().as_millis());
        if moved.len() == 3 {
            cluster.front.take().unwrap().terminate();
            cluster.start_front();
            cluster.wait_for_front();
        }
        (0..3).for_each(|index| in_rotation(cluster, index));
        let outcome = Device::new("127.0.31.7", cluster.smtp).send(&format!("moved-{number}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    // The administrator's context has only old addresses, and learns the new ones.
    let address = cluster.nodes[0].rpc.to_string();
    cluster.ctl.run(&["status", "--endpoint", &address]);
    let said = cluster.ctl.status();
    assert!(said.contains("n1"), "{said}");
}
