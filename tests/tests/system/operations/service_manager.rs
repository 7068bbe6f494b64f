//! What a node tells systemd (sd_notify(3)).
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use posthouse_tests::{Device, Outcome, TestCluster, repository};

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_node_reports_its_start_when_it_serves() {
    let unit = std::fs::read_to_string(repository().join("deploy/posthouse-node.service")).unwrap();
    assert!(unit.lines().any(|line| line == "Type=notify"));
    let mut cluster = TestCluster::start();
    let socket = cluster.path().join("notify.sock");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    cluster.nodes[0].under = vec!["env".to_owned(), format!("NOTIFY_SOCKET={}", socket.display())];
    // With a quorum, then alone.
    for stopped in [&[0][..], &[0, 1, 2]] {
        stopped.iter().for_each(|node| cluster.kill_node(*node));
        cluster.restart_node(0);
        let (mut bytes, began) = ([0; 256], Instant::now());
        let count = manager.recv(&mut bytes).expect("the node reports its start");
        println!("stopped {stopped:?}: reported after {:?}", began.elapsed());
        assert!(String::from_utf8_lossy(&bytes[..count]).lines().any(|line| line == "READY=1"));
        let outcome = Device::new("127.0.31.7", cluster.nodes[0].smtp).send("at-once", "a@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{stopped:?}: {outcome:?}");
    }
}
