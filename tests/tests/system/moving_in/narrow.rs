//! After the move to the cluster: `allowlist narrow` replaces a wide range by the addresses that have used it, and
//! `device list` shows who has come and who has stopped.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use jiff::Timestamp;
use posthouse_tests::cluster::START;
use posthouse_tests::{Device, Outcome, TestCluster, Wire, until};
use serde_json::Value;

const OUTSIDE: &str = "a@partner.example";
const INSIDE: &str = "boss@corp.example";

/// A cluster in which 127.70.0.0/16 may relay, and the command that narrows this range by its use from now on.
fn with_wide_range() -> (TestCluster, String) {
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    cluster.ctl.says("connector create legacy --template anonymous-relay --from 127.71.0.1", 0, &[]);
    cluster.ctl.says(
        "allowlist add legacy 127.70.0.0/16 --note 'old relay' --expires 90d --accept-risk --reason move",
        0,
        &[],
    );
    (cluster, format!("allowlist narrow legacy 127.70.0.0/16 --since {}", Timestamp::now()))
}

fn sends(cluster: &TestCluster, node: usize, source: &str, recipient: &str) -> bool {
    matches!(Device::new(source, cluster.nodes[node].smtp).send("narrow", recipient), Outcome::Promised(_))
}

fn ranges(cluster: &TestCluster) -> String {
    cluster.ctl.ok(&["allowlist", "list", "legacy", "-o", "name"]).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn json(cluster: &TestCluster, line: &str) -> Value {
    cluster.ctl.json(&line.split(' ').collect::<Vec<_>>())
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn narrowing_keeps_who_sent_and_can_be_undone() {
    let (cluster, narrow) = with_wide_range();
    let ctl = &cluster.ctl;
    for (node, source, recipient) in [
        (0, "127.70.0.1", OUTSIDE),
        (1, "127.70.0.1", INSIDE),
        (1, "127.70.0.2", INSIDE),
        (2, "127.70.0.3", OUTSIDE),
        (2, "127.70.9.1", OUTSIDE),
    ] {
        assert!(sends(&cluster, node, source, recipient));
    }
    // Blocked since its message, so it must not get its right back.
    ctl.says("connector create blocked --from 127.70.9.0/24 --relay none --auth none", 0, &[]);
    let loss = "may send anywhere now; then they get connector default, where they may send to accepted domains only";
    ctl.says(&format!("{narrow} --dry-run"), 0, &[loss, "to 3 addresses", "has another range", "once a month"]);
    ctl.says(&format!("{narrow} --dry-run --outside-only"), 0, &["to 2 addresses", "sent inside only"]);
    assert_eq!(json(&cluster, &format!("{narrow} --dry-run --expires never"))["expires_at"], "");
    ctl.says(&narrow, 2, &["needs a confirmation", loss]);
    assert_eq!(ranges(&cluster), "127.70.0.0/16 127.71.0.1");

    let wide = json(&cluster, "allowlist list legacy")["entries"][0].clone();
    let revision = json(&cluster, &format!("{narrow} --yes"))["revision"].clone();
    assert_eq!(ranges(&cluster), "127.70.0.1 127.70.0.2 127.70.0.3 127.71.0.1");
    let kept = &json(&cluster, "allowlist list legacy")["entries"][0];
    assert_eq!((&kept["note"], &kept["expires_at"]), (&wide["note"], &wide["expires_at"]));
    assert!(sends(&cluster, 0, "127.70.0.3", OUTSIDE) && sends(&cluster, 0, "127.70.0.4", INSIDE));
    assert!(!sends(&cluster, 0, "127.70.0.4", OUTSIDE) && !sends(&cluster, 0, "127.70.9.1", OUTSIDE));

    ctl.says(&format!("history undo {revision} --yes --accept-risk --reason payroll"), 0, &[]);
    assert_eq!(ranges(&cluster), "127.70.0.0/16 127.71.0.1");
    assert!(sends(&cluster, 0, "127.70.0.4", OUTSIDE));
}

#[test]
#[ignore = "full: CI has narrowing with complete records only"]
fn narrowing_refuses_incomplete_records() {
    let (mut cluster, narrow) = with_wide_range();
    let narrow = format!("{narrow} --yes");
    cluster.ctl.says(&narrow, 1, &["no address would be left"]);
    assert!(sends(&cluster, 0, "127.70.0.1", OUTSIDE) && sends(&cluster, 2, "127.70.0.3", OUTSIDE));
    let advice = cluster.ctl.says("allowlist narrow legacy 127.70.0.0/16 --yes", 1, &["the range was added then"]);
    cluster.ctl.follow(&advice, "allowlist narrow");

    cluster.kill_node(2);
    cluster.ctl.says(&narrow, 5, &["n3 did not answer"]);
    cluster.ctl.says(&format!("{narrow} --dry-run --accept-gap"), 0, &["to 2 addresses", "n3: records since"]);
    // A gap of up to a minute is accepted.
    std::thread::sleep(Duration::from_secs(61));
    cluster.ctl.until_it_says("node remove n3 --force --yes", "removed");
    cluster.ctl.says(&narrow, 1, &["may be missing (removed)", "add --accept-gap"]);
    assert_eq!(ranges(&cluster), "127.70.0.0/16 127.71.0.1");
    cluster.ctl.says(&format!("{narrow} --accept-gap"), 0, &["to 2 addresses"]);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn narrowing_never_lists_a_balancer() {
    let (cluster, narrow) = with_wide_range();
    assert!(sends(&cluster, 0, "127.70.0.1", OUTSIDE));
    for device in 0..12 {
        let mut wire = Wire::greeted("127.70.0.9", cluster.nodes[device % 3].smtp).unwrap();
        let (hello, mail) = (format!("EHLO mfp-{device}"), format!("MAIL FROM:<mfp-{device}@corp.example>"));
        for line in [&hello, &mail, "RCPT TO:<a@partner.example>", "DATA"] {
            wire.command(line).unwrap();
        }
        wire.expect_to("Subject: scan\r\n\r\n.", "250").unwrap();
    }
    cluster.ctl.says(&format!("{narrow} --yes"), 1, &["127.70.0.9 looks like many devices"]);
    cluster.ctl.says(&format!("{narrow} --yes --drop-shared"), 0, &["dropped: many devices"]);
    assert_eq!(ranges(&cluster), "127.70.0.1 127.71.0.1");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn devices_are_listed_by_connector_and_time() {
    let (cluster, _) = with_wide_range();
    assert!(["127.70.0.1", "127.70.0.2", "127.0.31.7"].iter().all(|source| sends(&cluster, 0, source, OUTSIDE)));
    // Records have whole milliseconds.
    let moved = Timestamp::now() + Duration::from_millis(2);
    until(START, "that time has come", || (Timestamp::now() > moved).then_some(()));
    assert!(["127.70.0.2", "127.70.0.3"].iter().all(|source| sends(&cluster, 1, source, OUTSIDE)));
    for (flags, expected) in [
        ("--new".to_owned(), "127.70.0.3\n127.70.0.2\n127.70.0.1\n"),
        (format!("--since {moved}"), "127.70.0.3\n127.70.0.2\n"),
        (format!("--since {moved} --new"), "127.70.0.3\n"),
        (format!("--silent {moved}"), "127.70.0.1\n"),
    ] {
        let mut found: Vec<String> = cluster
            .ctl
            .says(&format!("device list --connector legacy {flags} -o name"), 0, &[])
            .lines()
            .map(|line| format!("{line}\n"))
            .collect();
        found.sort_by(|a, b| b.cmp(a));
        assert_eq!(found.concat(), expected, "{flags}");
    }
    cluster.ctl.says("device list --connector legcy", 3, &["not found"]);
}
