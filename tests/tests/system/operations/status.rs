//! `posthousectl status` names what keeps mail from going on, and exits with 1 when no node can serve.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::{Device, Outcome, TestCluster, free_port, http_get, until};

const SOON: Duration = Duration::from_secs(30);
/// Messages are reported when they have waited for a minute.
const REPORTED: Duration = Duration::from_secs(100);

/// Exit code and text of `status`.
fn status(cluster: &TestCluster) -> (Option<i32>, String) {
    let output = cluster.ctl.run(&["status"]);
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn until_shown(cluster: &TestCluster, within: Duration, exit: i32, words: &[&str]) {
    let mut last = String::new();
    until(within, &format!("status shows {words:?}"), || {
        let (code, text) = status(cluster);
        let is_shown = code == Some(exit) && words.iter().all(|word| text.contains(word));
        if !is_shown && text != last {
            println!("{code:?} {text}");
            last = text;
        }
        is_shown.then_some(())
    });
}

#[test]
fn status_names_what_stops_mail() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let away = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "add", "away.example", "--to", &away]);
    for (number, node) in cluster.nodes.iter().enumerate() {
        let outcome = Device::new("127.0.31.7", node.smtp).send(&format!("waits-{number}"), "x@away.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    // A warning does not make a cluster unhealthy.
    until_shown(&cluster, REPORTED, 0, &[&format!("3 messages wait for {away}: connection refused")]);

    // Each node has one message in its queue.
    cluster.ctl.ok(&["settings", "set", "back_pressure_queue_length=1/99/3/0", "--reason", "test"]);
    until_shown(&cluster, SOON, 1, &["NOT HEALTHY", "no node is ready", "queue_length 1 messages is medium"]);
    cluster.ctl.ok(&["settings", "reset", "back_pressure_queue_length"]);
    cluster.wait_healthy();

    cluster.join_learner("n4");
    until_shown(&cluster, SOON, 0, &["3/3 nodes vote", "n4"]);

    cluster.ctl.ok(&["settings", "set", "on_quorum_loss=refuse"]);
    cluster.kill_node(1);
    cluster.kill_node(2);
    until_shown(&cluster, SOON, 1, &["no quorum: 1 of 3", "mail is refused (on_quorum_loss)"]);
    let http = cluster.nodes[0].http;
    until(SOON, "the node is not ready", || {
        let (code, text) = http_get(http, "/readyz?verbose");
        (code == 503 && text.contains("[-]quorum failed: mail is refused")).then_some(())
    });
}
