//! Every metric is documented, and every documented metric exists from the start.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::{Device, Outcome, TestCluster, Wire, claims, http_get, needs, repository, try_http_get, until};

/// The names of the metric families in a page.
fn families(text: &str) -> BTreeSet<String> {
    let names = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    names.filter_map(|rest| rest.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn metrics_on_one_cluster() {
    needs!("promtool");
    let folder = tempfile::tempdir().unwrap();
    let pickup = format!("[[pickup]]\ndirectory = \"{}\"\nconnector = \"printers\"\n", folder.path().display());
    let mut cluster = TestCluster::start_with(&pickup);
    claims! {
        cluster;
        documented_metrics_and_health_pages_exist,
        a_stopping_node_is_live_and_not_ready,
    }
}

fn documented_metrics_and_health_pages_exist(cluster: &TestCluster) {
    cluster.wait_healthy();
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("metrics", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    cluster.message_with("metrics@device.example");
    // Series with a connector label appear with their first event.
    let refused = Device::new("127.0.9.9", cluster.nodes[0].smtp).send("refused", "x@partner.example");
    assert!(matches!(refused, Outcome::Refused(_)), "{refused:?}");

    until(Duration::from_secs(30), "the pickup folder was read", || {
        cluster.node_page(0, "/metrics").1.contains("posthouse_pickup_failing{").then_some(())
    });
    let documented: BTreeSet<String> = std::fs::read_to_string(repository().join("docs/metrics.md"))
        .unwrap()
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next().map(str::to_owned))
        .collect();
    let mut found = BTreeSet::new();
    for address in [cluster.nodes[0].http, cluster.nodes[1].http, cluster.nodes[2].http, cluster.front_http] {
        let (status, text) = http_get(address, "/metrics");
        assert_eq!(status, 200);
        found.extend(families(&text));
        let mut promtool = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        promtool.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        let output = promtool.wait_with_output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "promtool: {}", String::from_utf8_lossy(&said));
    }
    let undocumented: Vec<_> = found.difference(&documented).collect();
    assert!(undocumented.is_empty(), "not in docs/metrics.md: {undocumented:?}");
    let missing: Vec<_> = documented.difference(&found).collect();
    assert!(missing.is_empty(), "in docs/metrics.md, and nowhere else: {missing:?}");

    for address in [cluster.nodes[0].http, cluster.front_http] {
        assert_eq!(http_get(address, "/livez").0, 200);
        // A message whose write takes half a second makes a node unready for a moment.
        let (_, text) = until(Duration::from_secs(20), "it is ready", || {
            Some(http_get(address, "/readyz?verbose")).filter(|(status, _)| *status == 200)
        });
        assert!(text.contains("readyz check passed"), "{text}");
        assert_eq!(http_get(address, "/nothing").0, 404);
    }
}

fn a_stopping_node_is_live_and_not_ready(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let http = cluster.nodes[1].http;
    let mut device = Wire::greeted("127.0.31.7", cluster.nodes[1].smtp).unwrap();
    for (line, reply) in [
        ("EHLO device.example", "250"),
        ("MAIL FROM:<scan@corp.example>", "250"),
        ("RCPT TO:<x@partner.example>", "250"),
        ("DATA", "354"),
    ] {
        device.expect_to(line, reply).unwrap();
    }
    let stopped = cluster.procs[1].take();
    std::thread::scope(|scope| {
        scope.spawn(move || assert_eq!(stopped.unwrap().terminate(), Some(0)));
        until(START, "/readyz says that the node stops", || {
            let (status, text) = try_http_get(http, "/readyz?verbose").ok()?;
            (status == 503 && text.contains("[-]shutdown failed")).then_some(())
        });
        assert_eq!(http_get(http, "/livez").0, 200);
        device.send("Subject: late\r\n\r\nlate\r\n.\r\n").unwrap();
        device.expect("250 2.6.0").unwrap();
    });
}
