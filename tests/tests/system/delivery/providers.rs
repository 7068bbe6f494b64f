//! Next hops that answer as mail providers do: Posthouse adapts to their limits, and no quota or wrong sender loses a
//! message or blocks the account.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::free_port;
use posthouse_tests::servers::provider::Provider;
use posthouse_tests::{TestCluster, needs, until};

const SOON: Duration = Duration::from_secs(60);
const EHLO: &str = "250-provider.example\r\n250-PIPELINING\r\n250-SIZE 20000\r\n250 8BITMIME";
const ACCEPTED: &str = "250 2.0.0 OK";

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

fn greeted(node: SocketAddr) -> Dialog {
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), node).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    assert!(dialog.command("EHLO device.example").unwrap().starts_with("250"));
    dialog
}

/// Sends `count` messages over one connection.
fn send(node: SocketAddr, sender: &str, domain: &str, count: usize) {
    let (mut dialog, mail) = (greeted(node), format!("MAIL FROM:<{sender}>"));
    for index in 0..count {
        let mut reply = dialog.command(&mail).unwrap();
        // On a busy machine the nodes may lose one another for a moment, which ends older connections.
        if reply.starts_with("421") {
            dialog = greeted(node);
            reply = dialog.command(&mail).unwrap();
        }
        assert!(reply.starts_with("250"), "{reply}");
        for line in [&format!("RCPT TO:<r{index}@{domain}>"), "DATA"] {
            let reply = dialog.command(line).unwrap();
            assert!(reply.starts_with("250") || reply.starts_with("354"), "{line}: {reply}");
        }
        dialog.send(format!("Subject: {index}\r\n\r\nhello\r\n.\r\n").as_bytes()).unwrap();
        assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
    }
}

/// Queues 500 messages for a next hop that is down, starts it with room for three at a time, and returns how long the
/// messages took.
fn send_500(cluster: &TestCluster, domain: &str, flags: &[&str]) -> Duration {
    let addr = local();
    cluster.ctl.ok(&[&["route", "add", domain, "--to", &addr.to_string()][..], flags].concat());
    // Several connections share synced writes.
    std::thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| send(cluster.nodes[0].smtp, "scan@corp.example", domain, 50));
        }
    });
    let provider = Provider::start(addr, EHLO, Duration::from_millis(50), |offered| match offered.at_once {
        0..=3 => ACCEPTED,
        _ => "432 4.3.2 STOREDRV.ClientSubmit; sender thread limit exceeded",
    });
    let began = Instant::now();
    cluster.ctl.ok(&["queue", "retry", "--domain", domain]);
    until(SOON, "all messages leave", || (provider.accepted().len() == 500).then_some(()));
    let took = began.elapsed();
    let offered = provider.offered().len();
    assert!(offered < 700, "{domain}: {offered} attempts for 500 messages");
    took
}

#[test]
#[ignore = "full: CI has connection_limit_of_a_next_hop_defers_nothing"]
fn connections_adapt_to_what_a_provider_takes() {
    let cluster = TestCluster::start();
    cluster.make_no_copies();
    let by_hand = send_500(&cluster, "hand.example", &["--max-connections", "3"]);
    let adapted = send_500(&cluster, "adapted.example", &[]);
    // Other tests may need the processors in one of the two times.
    assert!(adapted < by_hand * 3 + Duration::from_secs(10), "{adapted:?} instead of {by_hand:?}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn quotas_and_wrong_senders_lose_nothing() {
    needs!("curl");
    let cluster = TestCluster::start_with(CONSOLE);
    cluster.make_no_copies();
    let (node, addr, is_used_up) = (cluster.nodes[0].smtp, local(), Arc::new(AtomicBool::new(true)));
    let quota = Arc::clone(&is_used_up);
    let provider = Provider::start(addr, EHLO, Duration::ZERO, move |offered| {
        if offered.sender.starts_with("foreign") {
            "550 5.7.60 SMTP; Client does not have permissions to send as this sender"
        } else if quota.load(Ordering::SeqCst) {
            "554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException"
        } else {
            ACCEPTED
        }
    });
    let to = addr.to_string();
    let add = ["route", "add", "quota.example", "--to", &to, "--max-connections", "1"];
    cluster.ctl.ok(&[&add[..], &["--delay-notification-timeout", "5s"]].concat());
    let listed = || {
        let listed = cluster.ctl.json(&["queue", "list", "--domain", "quota.example"]);
        listed["messages"].as_array().cloned().unwrap_or_default()
    };

    send(node, "scan@corp.example", "quota.example", 20);
    until(SOON, "the quota is reported", || (!provider.offered().is_empty()).then_some(()));
    // The next attempt comes after 15 minutes.
    cluster.report_with("Action: delayed");
    // A message whose delay is being reported names no reason for a moment.
    until(SOON, "all messages wait for the quota", || {
        let waiting = listed();
        assert_eq!(waiting.len(), 20, "a quota fails no message");
        let names_quota = |error: &str| error.contains("the provider's daily quota is used up");
        waiting.iter().all(|message| names_quota(message["last_error"].as_str().unwrap())).then_some(())
    });
    // Other recipients are tried early, so the long wait begins after some seconds.
    let untried = until(SOON, "a message waits for 15 minutes without an attempt", || {
        let untried = listed().into_iter().rfind(|message| message["attempts"] == 0)?;
        let id = untried["id"].as_str().unwrap().to_owned();
        let shown = cluster.ctl.says(&format!("queue show {id}"), 0, &[]);
        (shown.contains("daily quota is used up") && shown.contains(" in 15m")).then_some(id)
    });
    cluster.ctl.says(&format!("queue list --id {untried}"), 0, &[" in 15m"]);
    let page = cluster.invited("anna", "viewer").get("/queue?domain=quota.example");
    assert!(
        !page.all(r"Ready\s*</span>\s*</td>\s*<td[^>]*>\s*(<time)").is_empty(),
        "the console has the time too: {}",
        page.text()
    );
    // Three recipients, and what was under way. A delay notification needs no attempt.
    assert!(provider.offered().len() <= 4, "{:?}", provider.offered());

    is_used_up.store(false, Ordering::SeqCst);
    cluster.ctl.ok(&["queue", "retry", "--domain", "quota.example"]);
    until(SOON, "all messages leave", || (provider.accepted().len() == 20).then_some(()));

    // A wrong sender is tried with three recipients at most, and delays no other.
    let before = provider.offered().len();
    send(node, "foreign@corp.example", "quota.example", 20);
    send(node, "scan@corp.example", "quota.example", 20);
    until(SOON, "the right sender's messages leave", || (provider.accepted().len() == 40).then_some(()));
    let waiting = until(SOON, "the others wait", || Some(listed()).filter(|waiting| waiting.len() == 20));
    assert!(waiting.iter().all(|message| message["sender"].as_str().unwrap().contains("foreign")), "{waiting:?}");
    let refused = provider.offered().len() - before - 20;
    assert!((1..=4).contains(&refused), "the wrong sender was tried {refused} times");
    let status = cluster.ctl.until_it_says("status", "posthousectl queue list");
    let list = status.lines().find_map(|line| Some(line.split_once("posthousectl queue list")?.1)).unwrap();
    let named = cluster.ctl.says(&format!("queue list {list}"), 0, &[]);
    assert_eq!(named.matches("foreign@corp.example").count(), 20, "{status}{named}");

    // The size limit is known from the deliveries, and the device is told at once.
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), node).unwrap();
    dialog.reply().unwrap();
    for (line, expected) in [
        ("EHLO device.example", "250"),
        ("MAIL FROM:<scan@corp.example> SIZE=20001", "250"),
        ("RCPT TO:<a@quota.example>", "250"),
        ("DATA", "552 5.3.4 Message size exceeds fixed maximum message size of the next hop"),
        // The limit of one route does not keep the message from the recipients of another route.
        ("MAIL FROM:<scan@corp.example> SIZE=20001", "250"),
        ("RCPT TO:<a@quota.example>", "250"),
        ("RCPT TO:<a@partner.example>", "250"),
        ("DATA", "354"),
    ] {
        let reply = dialog.command(line).unwrap();
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
    drop(dialog);
    // Only the first node has sent anything there, and every node can tell.
    let explain = |size| {
        let ip = ["--node", "n2", "explain", "ip", "127.0.31.7", "--from", "scan@corp.example"];
        cluster.ctl.json(&[&ip[..], &["--to", "a@quota.example", "--size", size]].concat())
    };
    assert_eq!(explain("20000")["verdict"], "accept");
    let refused = explain("20001");
    assert_eq!(
        refused["reply"],
        "552 5.3.4 Message size exceeds fixed maximum message size of the next hop, 20000 bytes"
    );
    let listed = cluster.ctl.json(&["route", "refused", "quota.example"]);
    assert!(listed["refusals"][0]["size_max"] == 20_000 && listed["refusals"][0]["node"] == "n1", "{listed}");
    cluster.ctl.ok(&["route", "forget", "quota.example"]);
    assert_eq!(explain("20001")["verdict"], "accept");

    // Where no route takes more, the recipients do not matter.
    cluster.ctl.ok(&["route", "remove", "default"]);
    send(node, "scan@corp.example", "quota.example", 1);
    until(SOON, "it leaves", || (provider.accepted().len() == 41).then_some(()));
    let reply = greeted(node).command("MAIL FROM:<scan@corp.example> SIZE=20001").unwrap();
    assert!(reply.starts_with("552 5.3.4"), "{reply}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn totals_hold_for_the_whole_cluster() {
    let cluster = TestCluster::start();
    cluster.make_no_copies();
    let addr = local();
    let provider = Provider::start(addr, EHLO, Duration::from_millis(100), |_| ACCEPTED);
    let to = addr.to_string();
    let add =
        |domain: &str, flag: &str, total: &str| cluster.ctl.ok(&["route", "add", domain, "--to", &to, flag, total]);
    add("three.example", "--max-connections-total", "3");
    let shown = cluster.ctl.json(&["route", "show", "three.example"]);
    assert_eq!(shown["max_connections_total"], 3);
    std::thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(move || send(node.smtp, "scan@corp.example", "three.example", 30));
        }
    });
    until(SOON, "all messages leave", || (provider.accepted().len() == 90).then_some(()));
    // More for a moment, because the nodes learn of one another's connections five times a second.
    assert!((2..=5).contains(&provider.most_open()), "{} connections at a time", provider.most_open());

    // A node alone may use the whole total.
    add("twelve.example", "--rate-per-minute-total", "12");
    send(cluster.nodes[1].smtp, "scan@corp.example", "twelve.example", 30);
    until(SOON, "twelve messages leave", || (provider.accepted().len() == 90 + 12).then_some(()));
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(provider.accepted().len(), 90 + 12, "the others wait for the next minute");
}
