//! A member that has lost Raft data, or has an older copy of them, does not vote with what is left. Otherwise it could
//! elect a leader without a change that was acknowledged, and a deleted login would work again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_tests::{Ctl, TestCluster, claims, until};

/// An election takes less than three seconds with the timeouts of this cluster.
const NO_LEADER_FOR: Duration = Duration::from_secs(5);
const SOON: Duration = Duration::from_secs(30);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn lost_raft_data_undo_no_change() {
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        deleted_data_undo_no_deletion,
        an_older_copy_undoes_no_deletion,
    }
}

fn deleted_data_undo_no_deletion(cluster: &mut TestCluster) {
    check(cluster, "leaver", |raft| std::fs::remove_dir_all(raft).unwrap());
}

fn an_older_copy_undoes_no_deletion(cluster: &mut TestCluster) {
    let (raft, copy) = (cluster.nodes[1].dir.join("data/raft"), cluster.path().join("older"));
    cluster.wait_healthy();
    cluster.kill_node(1);
    copy_directory(&raft, &copy);
    cluster.restart_node(1);
    check(cluster, "second-leaver", |raft| {
        std::fs::remove_dir_all(raft).unwrap();
        copy_directory(&copy, raft);
    });
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn has_credential(ctl: &Ctl, user: &str) -> bool {
    let listed = ctl.json(&["credential", "list"]);
    listed["credentials"].as_array().expect("credentials").iter().any(|found| found["user"] == user)
}

/// n3 is away while a login is deleted. Then n2 loses data, and comes back with n3 only.
fn check(cluster: &mut TestCluster, user: &str, lose: impl FnOnce(&Path)) {
    cluster.wait_healthy();
    cluster.ctl.ok(&["credential", "create", user, "--sender", "a@corp.example", "--generate"]);
    until(SOON, "all members have it", || cluster.agrees().then_some(()));
    assert!(has_credential(&cluster.own_ctl(2), user));
    cluster.kill_node(2);
    cluster.ctl.ok(&["credential", "delete", user, "--yes"]);
    cluster.kill_node(0);
    cluster.kill_node(1);
    lose(&cluster.nodes[1].dir.join("data/raft"));
    cluster.restart_node(1);
    cluster.restart_node(2);

    let own = cluster.own_ctl(1);
    let status =
        until(SOON, "n2 is refused", || own.try_json(&["status"]).filter(|status| status["state"] == "refused"));
    let advice = status["next_step"].as_str().unwrap();
    assert_eq!(advice, "sudo posthousectl node add --replaces n2", "{status}");
    assert!(status["reason"].as_str().is_some_and(|reason| !reason.is_empty()), "{status}");
    assert!(cluster.procs[1].as_ref().unwrap().log_text().contains(advice), "the log has the command, too");
    let (code, page) = cluster.node_page(1, "/readyz");
    assert!(code == 503 && page.contains("has lost its votes"), "{code}: {page}");

    until(SOON, "n3 runs", || cluster.own_ctl(2).try_json(&["cluster", "status"]));
    let began = Instant::now();
    while began.elapsed() < NO_LEADER_FOR {
        let status = cluster.own_ctl(2).json(&["cluster", "status"]);
        assert!(status["leader"].is_null(), "a leader without the deletion: {status}");
        std::thread::sleep(Duration::from_millis(100));
    }

    cluster.restart_node(0);
    until(SOON, "n3 has the deletion", || (!has_credential(&cluster.own_ctl(2), user)).then_some(()));
    own.ok(&["node", "add", "--token", &cluster.token("voter"), "--replaces", "n2"]);
    cluster.wait_healthy();
    until(SOON, "all members have the same state", || cluster.agrees().then_some(()));
    assert!((0..3).all(|index| !has_credential(&cluster.own_ctl(index), user)), "{user} is back");
}
