//! Why a client was refused: one answer for the whole cluster, by its address and by the id that it was told.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::{Duration, Instant};

use posthouse_tests::{TestCluster, Wire, claims, needs, until};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(20);
/// Refused clients, over all nodes.
const CLIENTS: usize = 1000;

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn refusals_are_kept() {
    needs!("fail2ban-regex");
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        every_kind_of_refusal_is_found,
        a_thousand_refused_sessions_are_found_at_once,
        refusals_survive_a_restart,
        fail2ban_reads_the_log,
    }
}

/// The session id at the end of a refusal.
fn id(told: &str) -> String {
    told.trim_end_matches(']').rsplit_once('[').expect(told).1.to_owned()
}

fn refused(cluster: &TestCluster, args: &[&str]) -> Vec<Value> {
    let found = cluster.ctl.json(&[&["session", "refused"], args].concat());
    found["refusals"].as_array().expect("a list").clone()
}

/// A client that may not relay. Returns the id that it is told.
fn relay(source: &str, target: std::net::SocketAddr) -> String {
    let mut wire = Wire::greeted(source, target).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    id(&wire.expect_to("RCPT TO:<a@partner.example>", "550 5.7.54").unwrap())
}

fn every_kind_of_refusal_is_found(cluster: &TestCluster) {
    let node = &cluster.nodes[1];
    let session = relay("127.0.81.1", cluster.smtp);
    let mut wire = Wire::greeted("127.0.81.2", node.submission).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let mut wire = wire.starttls(&cluster.trust()).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    assert!(wire.auth_plain(&cluster.user, "old password").unwrap().starts_with("535"));
    // Plain SMTP on the port of implicit TLS.
    let mut plain = Wire::connect("127.0.81.3".parse().unwrap(), node.submissions).unwrap();
    plain.send("EHLO device.example\r\n").unwrap();
    plain.until_closed(DEADLINE).expect("the node closes");

    for (source, kind, reply) in
        [("127.0.81.1", "command", "550 5.7.54"), ("127.0.81.2", "login", "535 5.7.3"), ("127.0.81.3", "tls", "")]
    {
        let found = until(DEADLINE, "the refusal is kept", || {
            let found = refused(cluster, &["--client-ip", source]);
            (!found.is_empty()).then_some(found)
        });
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(
            (found[0]["kind"].as_str(), found[0]["client_ip"].as_str()),
            (Some(kind), Some(source)),
            "{found:?}"
        );
        assert!(found[0]["reply"].as_str().unwrap_or_default().starts_with(reply), "{found:?}");
    }
    assert_eq!(refused(cluster, &["--id", &session])[0]["client_ip"], "127.0.81.1");
    assert_eq!(refused(cluster, &["--user", &cluster.user])[0]["client_ip"], "127.0.81.2");
    let said = cluster.ctl.ok(&["session", "refused", "--client-ip", "127.0.81.1"]);
    assert!(said.contains("may not relay"), "the reply is explained: {said}");
    assert!(refused(cluster, &["--client-ip", "127.0.81.99"]).is_empty());
}

fn a_thousand_refused_sessions_are_found_at_once(cluster: &TestCluster) {
    let ids: Vec<String> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..cluster.nodes.len())
            .map(|node| {
                let numbers = (node..CLIENTS).step_by(cluster.nodes.len());
                let target = cluster.nodes[node].smtp;
                scope.spawn(move || {
                    let all =
                        numbers.map(|number| relay(&format!("127.1.{}.{}", number / 250, number % 250 + 1), target));
                    all.collect::<Vec<_>>()
                })
            })
            .collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let all = ["--client-ip", "127.1.0.0/16", "--limit", "2000"];
    until(DEADLINE, "all are kept", || (refused(cluster, &all).len() == CLIENTS).then_some(()));
    for args in [&all[..], &["--client-ip", "127.1.3.250"], &["--id", &ids[0]], &["--id", &ids[CLIENTS - 1]]] {
        let began = Instant::now();
        let found = refused(cluster, args);
        println!("{args:?}: {} found in {:?}", found.len(), began.elapsed());
        assert_eq!(found.len(), if args.len() == 4 { CLIENTS } else { 1 });
    }
}

fn refusals_survive_a_restart(cluster: &mut TestCluster) {
    let session = relay("127.0.81.4", cluster.nodes[2].smtp);
    until(DEADLINE, "the refusal is kept", || (!refused(cluster, &["--id", &session]).is_empty()).then_some(()));
    cluster.kill_node(2);
    cluster.restart_node(2);
    cluster.wait_healthy();
    assert_eq!(refused(cluster, &["--id", &session])[0]["node"], "n3");
}

/// The filter of the manual, given to the program that it is for.
fn fail2ban_reads_the_log(cluster: &TestCluster) {
    let manual = std::fs::read_to_string(posthouse_tests::repository().join("docs/security.md")).unwrap();
    let filter = manual.lines().find_map(|line| line.strip_prefix("failregex = ")).expect("a filter");
    let log = cluster.procs[1].as_ref().unwrap().log.clone();
    let output = std::process::Command::new("fail2ban-regex")
        .args(["--print-all-matched", &log.display().to_string(), filter])
        .output()
        .expect("Debian's fail2ban");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("127.0.81.2"), "the failed login: {said}");
    assert!(!said.contains("127.0.81.1\""), "a refused recipient is no attack: {said}");
}
