//! Back pressure by the length of the queue: a node first leaves the rotation, then refuses messages and logs the
//! resource, and returns when deliveries have made room. The other resources differ only in their measured value.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::faults::strace::{Strace, newest_log};
use posthouse_tests::{Ability, Device, Harm, Ledger, Outcome, TestCluster, http_get, needs, until};

const SOON: Duration = Duration::from_secs(20);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn back_pressure_drains_then_refuses() {
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    cluster.ctl.ok(&["route", "remove", "default", "--yes"]);
    cluster.ctl.ok(&["settings", "set", "back_pressure_queue_length=2/4/3/1", "--reason", "test"]);
    let (n1, mut ledger) = (&cluster.nodes[0], Ledger::default());
    let mut promised = |target, id: &str| {
        let outcome = Device::new("127.0.31.7", target).send(id, "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
        ledger.promise(id.to_owned());
    };
    let unready = |word: &str| {
        until(SOON, word, || {
            let (status, text) = http_get(n1.http, "/readyz?verbose");
            (status == 503 && text.contains(word)).then_some(())
        });
    };
    promised(n1.smtp, "first");
    promised(n1.smtp, "second");
    unready("[-]pressure failed: queue_length 2 messages is medium");
    // Out of rotation: the front gives devices to other nodes. The node still serves direct connections.
    until(SOON, "the front has heard of it", || {
        let (_, text) = http_get(cluster.front_http, "/metrics");
        text.contains("posthouse_front_backend_eligible{backend=\"n1\"} 0").then_some(())
    });
    promised(cluster.smtp, "elsewhere");
    promised(n1.smtp, "third");
    promised(n1.smtp, "fourth");
    unready("queue_length 4 messages is high");
    // Messages are still accepted for a moment, until the fronts have detected the shortage.
    let reply = until(SOON, "messages are refused", || {
        match Device::new("127.0.31.7", n1.smtp).send("fifth", "x@partner.example") {
            Outcome::Refused(reply) => Some(reply),
            _ => None,
        }
    });
    assert!(reply.starts_with("452 4.3.1 Insufficient system resources"), "{reply}");
    let log = cluster.procs[0].as_ref().unwrap().log_text();
    let is_refusal = |line: &str| line.contains("\"refused\"") && line.contains("queue_length");
    assert!(log.lines().any(|line| is_refusal(line) && line.contains("messages is high")), "{log}");
    // The front still accepts messages.
    promised(cluster.smtp, "still");

    cluster.ctl.ok(&["route", "add", "*", "--to", &cluster.sink_addr.to_string()]);
    until(SOON, "n1 is ready again", || (http_get(n1.http, "/readyz").0 == 200).then_some(()));
    let outcome = Device::new("127.0.31.7", n1.smtp).send("after", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    ledger.promise("after".to_owned());
    let twice = ledger.settle(&cluster, SOON);
    Harm::Repeated.rule_out(|| assert_eq!(twice, 0));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_slow_disk_refuses_messages() {
    needs!(Ability::Tracing);
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    cluster.ctl.ok(&["settings", "set", "back_pressure_commit_latency=700/1200/800/600", "--reason", "test"]);
    let (n1, process) = (&cluster.nodes[0], cluster.procs[0].as_ref().unwrap());
    let device = Device::new("127.0.31.7", n1.smtp);
    let log = newest_log(&n1.dir.join("data/spool"));
    let slow = Strace::delay(process.pid(), &log, "fdatasync", Duration::from_millis(1500));
    let outcome = device.send("slow", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "who waits for it is served: {outcome:?}");
    let is_high = || {
        let (status, text) = http_get(n1.http, "/readyz?verbose");
        status == 503 && text.contains("commit_latency") && text.contains("ms is high")
    };
    until(SOON, "commit latency is high", || is_high().then_some(()));
    // Each new write restarts the measured time; the disk must still count as slow.
    for _ in 0..50 {
        assert!(is_high());
        std::thread::sleep(Duration::from_millis(50));
    }
    let refused = device.send("refused", "x@partner.example");
    let Outcome::Refused(reply) = refused else { panic!("{refused:?}") };
    assert!(reply.starts_with("452 4.3.1 Insufficient system resources"), "{reply}");
    let log = process.log_text();
    assert!(log.lines().any(|line| line.contains("\"refused\"") && line.contains("commit_latency")), "{log}");
    drop(slow);
    until(SOON, "n1 is ready again", || (http_get(n1.http, "/readyz").0 == 200).then_some(()));
    let outcome = device.send("after", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    cluster.message_with("message after");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn settings_are_validated() {
    let cluster = TestCluster::one_node();
    let value = |key: &str| cluster.ctl.json(&["settings", "show", key])["value"].as_str().unwrap().to_owned();
    assert_eq!(value("back_pressure_disk_space"), "89/99/90/80");
    cluster.ctl.ok(&["settings", "set", "back_pressure_disk_space=50/60/55/40", "relay_addresses_max=9"]);
    assert_eq!((value("back_pressure_disk_space"), value("relay_addresses_max")), ("50/60/55/40".into(), "9".into()));

    let (code, text) = cluster.ctl.fails(&["settings", "set", "relay_addresses_max=3", "back_pressure_memory=9/8/7/6"]);
    assert_eq!(code, 8, "{text}");
    assert!(text.contains("PH-SET-002") && text.contains("back_pressure_memory"), "{text}");
    assert_eq!(value("relay_addresses_max"), "9", "all or none");
    let (code, text) = cluster.ctl.fails(&["settings", "set", "relay_adresses_max=3"]);
    assert_eq!(code, 3, "{text}");
    assert!(text.contains("relay_addresses_max"), "the nearest name is suggested: {text}");
    // A mailbox needs a domain; an empty value removes the setting.
    let (code, text) = cluster.ctl.fails(&["settings", "set", "postmaster=nonsense"]);
    assert_eq!(code, 8, "{text}");
    assert!(text.contains("PH-SET-002") && text.contains("nonsense"), "{text}");
    let (code, text) = cluster.ctl.fails(&["settings", "set", "postmaster=Postmaster@n1.posthouse.example"]);
    assert!(code == 8 && text.contains("it would come back to the cluster"), "{code} {text}");
    cluster.ctl.ok(&["settings", "set", "postmaster=admin@corp.example", "dsn_copy_to=a@corp.example,b@corp.example"]);
    assert_eq!(value("dsn_copy_to"), "a@corp.example,b@corp.example");
    cluster.ctl.ok(&["settings", "set", "postmaster="]);
    assert_eq!(value("postmaster"), "");
    // The guard applies the new limit.
    let (code, text) = cluster.ctl.fails(&["allowlist", "add", "printers", "127.0.40.0/28"]);
    assert_eq!(code, 1, "{text}");

    cluster.ctl.ok(&["settings", "reset", "back_pressure_disk_space", "relay_addresses_max"]);
    assert_eq!(value("relay_addresses_max"), "4096");
    let (code, text) = cluster.ctl.fails(&["settings", "set", "relay_addresses_max=5", "--if-revision", "1"]);
    assert_eq!(code, 6, "{text}");
}
