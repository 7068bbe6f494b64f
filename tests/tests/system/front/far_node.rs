//! A node at another site, with the default files.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_tests::cluster::{Place, START, Stage};
use posthouse_tests::faults::slow_link::SlowLink;
use posthouse_tests::{Device, Outcome, TestCluster, until};

const ROUND_TRIP: Duration = Duration::from_millis(150);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_far_node_passes_its_checks() {
    // The links connect from 127.0.0.1, so that must be the front's address.
    let place = |_: &str, _: &Path| Place { address: [127, 0, 0, 1].into(), netns: None };
    let mut cluster = TestCluster::start_on(&Stage { place: &place, ..Stage::loopback() });
    cluster.front = None;
    cluster.kill_node(2);
    let node = cluster.nodes[2].clone();
    let file = node.dir.join("node.toml");
    let mut text = std::fs::read_to_string(&file).unwrap();
    let links = [node.rpc, node.smtp, node.submission, node.submissions].map(|socket| {
        let link = SlowLink::to(socket, ROUND_TRIP / 2, 100);
        let listen = format!("listen = \"{socket}\"\n");
        text = text.replace(&listen, &format!("{listen}advertise = \"{}\"\n", link.address));
        link
    });
    std::fs::write(&file, text).unwrap();
    cluster.restart_node(2);
    until(START, "the cluster has its new addresses", || {
        cluster.wait_healthy().to_string().contains(&links[1].address.to_string()).then_some(())
    });
    // Otherwise its first checks would go to the old addresses.
    let _ = std::fs::remove_file(cluster.path().join("front/data/backends.json"));
    cluster.start_front();
    cluster.wait_for_front();
    // Longer than the checks need to take a node out.
    let mut up_since = Instant::now();
    until(START, "the far node stays up", || {
        if !cluster.front_page("/metrics").1.contains("posthouse_front_backend_up{backend=\"n3\"} 1") {
            up_since = Instant::now();
        }
        (up_since.elapsed() > Duration::from_secs(4)).then_some(())
    });

    until(START, "the far node accepts a message", || {
        let visit = Device::new("127.0.31.7", cluster.smtp).visit("far", "a@partner.example");
        assert!(matches!(visit.outcome, Outcome::Promised(_)), "{:?}", visit.outcome);
        visit.greeted?.0.contains("n3.").then_some(())
    });
}
