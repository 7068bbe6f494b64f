//! `posthousectl status` names what keeps mail from going on, and exits with 1 for it.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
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

fn send_to_two_domains(cluster: &TestCluster) {
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), cluster.nodes[0].smtp).unwrap();
    dialog.reply().unwrap();
    let recipients = ["RCPT TO:<x@away.example>", "RCPT TO:<x@also.example>", "RCPT TO:<y@also.example>"];
    for line in [&["EHLO device.example", "MAIL FROM:<scan@corp.example>"][..], &recipients, &["DATA"]].concat() {
        dialog.command(line).unwrap();
    }
    let reply = dialog.command("Subject: two domains\r\n\r\ntext\r\n.").unwrap();
    assert!(reply.starts_with("250"), "{reply}");
}

#[test]
#[ignore = "full: CI has four cells of the table of faults, and the nights of mail_risks"]
fn status_names_what_stops_mail() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let away = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "add", "away.example", "--to", &away]);
    for (number, node) in cluster.nodes.iter().enumerate() {
        let outcome = Device::new("127.0.31.7", node.smtp).send(&format!("waits-{number}"), "x@away.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    cluster.ctl.ok(&["route", "add", "also.example", "--to", &away]);
    send_to_two_domains(&cluster);
    // The message with two domains counts once.
    let is_old =
        |cluster: &TestCluster| cluster.ctl.json(&["queue", "summary", "--older-than", "60s"])["messages"] == 4;
    until(REPORTED, "all have waited for a minute", || is_old(&cluster).then_some(()));
    until_shown(&cluster, SOON, 1, &["MAIL WAITS", &format!("4 messages wait for {away}: connection refused")]);
    cluster.ctl.ok(&["cluster", "status"]);

    let delete = ["queue", "delete", "--domain", "also.example", "--yes"];
    let said = cluster.ctl.ok(&[&delete[..], &["--dry-run"]].concat());
    assert_eq!(said, "2 recipients would be deleted; their messages stay; nothing was changed\n");
    assert_eq!(cluster.ctl.ok(&delete), "2 recipients deleted; their messages stay\n");

    // Each node has a message in its queue.
    cluster.ctl.ok(&["settings", "set", "back_pressure_queue_length=1/99/3/0", "--reason", "test"]);
    until_shown(&cluster, SOON, 1, &["NOT HEALTHY", "no node is ready", "queue_length 1 messages is medium"]);
    cluster.ctl.ok(&["settings", "reset", "back_pressure_queue_length"]);
    cluster.wait_healthy();

    cluster.join_learner("n4");
    until_shown(&cluster, SOON, 1, &["nodes healthy", "3/3 nodes vote", "n4"]);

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
