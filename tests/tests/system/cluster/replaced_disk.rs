//! Without `[join]`, too, a disk that was replaced stops serving when it returns, and both sides name the cause.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::{Device, Outcome, TestCluster, until};

const LEARNS_WITHIN: Duration = Duration::from_secs(30);

#[test]
#[ignore = "extended: replaces all disks"]
fn a_replaced_disk_stops_without_any_former_peer() {
    let (mut cluster, stage) = (TestCluster::start(), Stage::loopback());
    cluster.wait_healthy();
    let (data, volume) = (cluster.nodes[0].dir.join("data"), cluster.path().join("volume"));
    for (index, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        cluster.kill_node(index);
        if index == 0 {
            std::fs::rename(&data, &volume).unwrap();
            std::fs::create_dir(&data).unwrap();
        }
        until(START, "another node leads", || (cluster.leader() != index).then_some(()));
        cluster.replace_node(&stage, index, name);
        cluster.wait_healthy();
    }
    let token = cluster.token("voter");
    cluster.kill_node(0);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&volume, &data).unwrap();
    cluster.restart_node(0);

    let own = cluster.own_ctl(0);
    let status =
        until(LEARNS_WITHIN, "n1 learns it", || own.try_json(&["status"]).filter(|one| one["state"] == "removed"));
    assert!(status["reason"].as_str().unwrap().contains("it was replaced while this disk was away"), "{status}");
    assert!(status["next_step"].as_str().unwrap().ends_with("node add --replaces n1"), "{status}");
    let (code, page) = cluster.node_page(0, "/readyz");
    assert!(code == 503 && page.contains("it was replaced"), "{code}: {page}");
    let outcome = Device::new("127.0.31.7", cluster.nodes[0].smtp).send("late", "x@partner.example");
    assert!(matches!(&outcome, Outcome::Refused(told) if told.starts_with("421")), "{outcome:?}");
    let text = cluster.own_ctl(1).until_it_says("status", "a disk of n1 that was replaced runs there");
    assert!(text.contains("other disk") && !text.contains("systemctl start"), "{text}");

    own.ok(&["node", "add", "--token", &token, "--replaces", "n1"]);
    cluster.wait_healthy();
}
