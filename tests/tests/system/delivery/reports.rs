//! Non-delivery reports: exactly one for an accepted message that cannot be delivered, even in a loop, and none
//! otherwise.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::forwarder::forward;
use posthouse_tests::{Device, Filed, Outcome, TestCluster, Wire, until};

const SOON: Duration = Duration::from_secs(60);

/// A device that may relay.
const PRINTER: &str = "127.0.31.7";

/// Sends a message from `source`, which must be accepted.
fn hand_over(cluster: &TestCluster, source: &str, from: &str, to: &str) {
    let mut wire = Wire::greeted(source, cluster.smtp).unwrap();
    for line in ["EHLO device.example", &format!("MAIL FROM:<{from}>"), &format!("RCPT TO:<{to}>")] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.send("Subject: x\r\n\r\nx\r\n.\r\n").unwrap();
    wire.expect("250").unwrap();
}

fn reports(cluster: &TestCluster) -> Vec<String> {
    cluster.messages().into_iter().filter(|message| message.contains("report-type=delivery-status")).collect()
}

fn until_empty(cluster: &TestCluster) {
    until(SOON, "the queue is empty", || (cluster.ctl.json(&["queue", "summary"])["messages"] == 0).then_some(()));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_loop_ends_with_one_report() {
    let cluster = TestCluster::start_with("[queue]\nglitch_retry_interval = \"1s\"\n");
    cluster.wait_healthy();
    // An external relay that returns every message, from an address that may relay, so that the address does not reveal
    // the loop.
    let back = forward("127.0.31.99".parse().unwrap(), cluster.smtp);
    cluster.ctl.ok(&["route", "add", "loop.example", "--to", &back.to_string()]);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("round", "x@loop.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let report = until(SOON, "its sender is told", || reports(&cluster).pop());
    assert!(report.contains("5.4.6 Hop count exceeded") && report.contains("x@loop.example"), "{report}");
    until_empty(&cluster);
    // The same through a connector that removes foreign `Received` fields: the cluster's own fields are kept and
    // counted.
    let create = "connector create strict --from 127.0.32.99 --permission-groups= --rights anonymous:submit,\
                  anonymous:accept_any_sender,anonymous:accept_authoritative_domain_sender,\
                  anonymous:accept_any_recipient";
    cluster.ctl.ok(&create.split(' ').collect::<Vec<_>>());
    let back = forward("127.0.32.99".parse().unwrap(), cluster.smtp);
    cluster.ctl.ok(&["route", "add", "strict.example", "--to", &back.to_string()]);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("round-again", "x@strict.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let about = |report: &String| report.contains("x@strict.example");
    let report = until(SOON, "its sender is told, too", || reports(&cluster).into_iter().find(about));
    assert!(report.contains("5.4.6 Hop count exceeded"), "{report}");
    until_empty(&cluster);

    hand_over(&cluster, PRINTER, "", "x@loop.example");
    // The sink permanently refuses this recipient.
    hand_over(&cluster, PRINTER, "", "reject-me@partner.example");
    until_empty(&cluster);
    // An unlisted client may not relay, and is refused in the session without a report.
    let refused = Device::new("127.0.9.9", cluster.smtp).send("stranger", "x@partner.example");
    refused.demand_refusal("550 5.7.54");
    until_empty(&cluster);
    assert_eq!(reports(&cluster).len(), 2, "two messages were accepted and failed, and had a sender");
    whoever_runs_the_relay_hears(&cluster);
}

/// Two settings: the recipient of mail to postmaster, and the recipient of copies of reports.
fn whoever_runs_the_relay_hears(cluster: &TestCluster) {
    let arrived = |to: &str| -> Vec<Filed> {
        cluster.filed().into_iter().filter(|message| message.to.iter().any(|one| one == to)).collect()
    };
    // Without a postmaster address, mail to postmaster waits, and its error names the command that sets one. Replies to
    // reports are such mail, too.
    hand_over(cluster, PRINTER, "scan@corp.example", "Postmaster");
    hand_over(cluster, "127.0.9.9", "reader@partner.example", "postmaster@N1.posthouse.example");
    until(SOON, "both wait", || {
        let why = "settings set postmaster=";
        let listed = cluster.ctl.json(&["queue", "list", "--rcpt", "postmaster", "--error", why]);
        (listed["messages"].as_array()?.len() == 2).then_some(())
    });
    cluster.ctl.ok(&["settings", "set", "postmaster=admin@corp.example", "dsn_copy_to=ops@corp.example"]);
    until(SOON, "both go to who is named", || (arrived("admin@corp.example").len() == 2).then_some(()));

    // Reports go to the sender and to the copy address; for a message without a sender, only to the copy address.
    hand_over(cluster, PRINTER, "scan@corp.example", "reject-me@partner.example");
    hand_over(cluster, PRINTER, "", "reject-me@partner.example");
    let told = until(SOON, "both are told", || Some(arrived("ops@corp.example")).filter(|told| told.len() == 2));
    let mut readers: Vec<String> = told.iter().map(|report| report.to.join(" ")).collect();
    readers.sort();
    assert_eq!(readers, ["ops@corp.example", "scan@corp.example ops@corp.example"]);
    assert!(told.iter().all(|report| report.from.is_empty()), "nobody answers a report");
    // A report to a node's postmaster goes to the configured address, too: the third message there.
    hand_over(cluster, PRINTER, "postmaster@n1.posthouse.example", "reject-me@partner.example");
    until(SOON, "he is told as a sender", || (arrived("admin@corp.example").len() == 3).then_some(()));

    // A report that loops is dropped after a few rounds, without another report.
    cluster.ctl.ok(&["settings", "set", "dsn_copy_to=round@loop.example"]);
    hand_over(cluster, PRINTER, "", "reject-me@partner.example");
    let traced = until(SOON, "the report is given up", || {
        let traced = cluster.ctl.json(&["message", "trace", "--to", "round@loop.example", "--limit", "1000"]);
        let traced = traced["messages"].as_array()?.clone();
        traced.iter().any(|message| message["status"] == "failed").then_some(traced)
    });
    let made = traced.iter().filter(|message| message["connector"] == "dsn").count();
    assert_eq!(made, 1, "one report, of the message that failed: {traced:?}");
    until_empty(cluster);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn report_without_a_next_hop_quotes_no_server() {
    let cluster = TestCluster::one_node();
    cluster.wait_healthy();
    let retries = ["--message-expiration-timeout", "10s", "--glitch-retry-interval", "2s"];
    let add = ["route", "add", "dead.example", "--name", "inner", "--to", "127.0.65.9:2599"];
    cluster.ctl.ok(&[&add[..], &retries].concat());
    hand_over(&cluster, PRINTER, "scan@corp.example", "a@dead.example");
    let waits = until(SOON, "the message waits", || {
        let listed = cluster.ctl.json(&["queue", "list", "--rcpt", "a@dead.example"]);
        listed["messages"][0]["last_error"].as_str().filter(|error| !error.is_empty()).map(str::to_owned)
    });
    assert_eq!(waits, "127.0.65.9:2599: connection refused");
    let report = until(SOON, "its sender is told", || reports(&cluster).pop());
    for words in ["    Reason:     connection refused", "X-Posthouse; connection refused", "Status: 5.4.7"] {
        assert!(report.contains(words), "{words} is missing in {report}");
    }
    for internal in ["Remote-MTA", "127.0.65.9", "inner", "os error", " 451 "] {
        assert!(!report.contains(internal), "{internal} is in {report}");
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn two_clusters_notice_a_loop_between_them() {
    let clusters = ["one.example", "other.example"].map(|name| {
        let cluster = TestCluster::one_node();
        cluster.wait_healthy();
        let create = format!(
            "connector create strict --from 127.0.32.99 --fqdn {name} --max-hop-count 20 --permission-groups= --rights \
             anonymous:submit,anonymous:accept_any_sender,anonymous:accept_authoritative_domain_sender,\
             anonymous:accept_any_recipient"
        );
        cluster.ctl.ok(&create.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>());
        cluster
    });
    let [one, other] = &clusters;
    for (from, to) in [(one, other), (other, one)] {
        let next = forward("127.0.32.99".parse().unwrap(), to.smtp);
        from.ctl.ok(&["route", "add", "loop.example", "--to", &next.to_string()]);
    }
    let outcome = Device::new("127.0.31.7", one.smtp).send("round", "x@loop.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let all = || clusters.iter().flat_map(reports).collect::<Vec<_>>();
    let report = until(SOON, "its sender is told", || all().pop());
    assert!(report.contains("5.4.6 Hop count exceeded") && report.contains("x@loop.example"), "{report}");
    clusters.iter().for_each(until_empty);
    assert_eq!(all().len(), 1);
}
