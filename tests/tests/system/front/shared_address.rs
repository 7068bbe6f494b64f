//! Addresses with many devices behind them: source NAT that the nodes detect, and what `allowlist lint` reports of
//! balancers and DHCP ranges.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::time::Duration;

use posthouse_tests::{TestCluster, Wire, until};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(15);

fn findings(cluster: &TestCluster) -> (Value, BTreeSet<String>) {
    let reply = cluster.ctl.json(&["allowlist", "lint", "scanners"]);
    let found = reply["findings"].as_array().unwrap().iter();
    let words = found.map(|one| format!("{} {}", one["range"], one["problem"]).replace('"', ""));
    let words = words.collect();
    (reply, words)
}

fn send(source: &str, target: std::net::SocketAddr, helo: &str, sender: &str) {
    let mut wire = Wire::greeted(source, target).unwrap();
    wire.expect_to(&format!("EHLO {helo}"), "250").unwrap();
    wire.expect_to(&format!("MAIL FROM:<{sender}>"), "250").unwrap();
    wire.command("QUIT").unwrap();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn shared_addresses_are_reported() {
    let cluster = TestCluster::start_with("[proxy_protocol]\ntrusted = [\"127.0.62.9\"]\n");
    cluster.wait_healthy();
    let from = "127.0.62.1,127.0.62.2,127.0.62.8/30,127.0.62.100-127.0.62.110";
    let refused = cluster.ctl.fails(&["connector", "create", "scanners", "--from", from, "--relay", "external"]);
    assert!(refused.1.contains("PH-ALLOW-007") && refused.1.contains("127.0.62.9"), "{refused:?}");
    let risk = ["--accept-risk", "--reason", "to see it listed"];
    cluster
        .ctl
        .ok(&[&["connector", "create", "scanners", "--from", from, "--relay", "external"][..], &risk[..]].concat());
    let fax = ["allowlist", "add", "scanners", "127.0.62.40", "--note", "fax, address by DHCP"];
    cluster.ctl.ok(&[&fax[..], &risk[..]].concat());
    cluster.ctl.ok(&["settings", "set", "dhcp_ranges=127.0.62.90-127.0.62.105"]);
    let (reply, words) = findings(&cluster);
    let expected = ["127.0.62.100-127.0.62.110 dhcp", "127.0.62.40 dhcp", "127.0.62.8/30 balancer_address"];
    assert_eq!(words, expected.map(str::to_owned).into(), "{reply}");

    // A server with one name and many senders, and twelve devices behind one address.
    for number in 0..12 {
        send("127.0.62.1", cluster.nodes[0].smtp, "erp.example", &format!("user{number}@corp.example"));
        send("127.0.62.2", cluster.nodes[1].smtp, &format!("pc{number}"), &format!("pc{number}@corp.example"));
    }
    // A mail server would refuse to send through a connector with its own name.
    let renamed = cluster.ctl.json(&["connector", "set", "scanners", "--fqdn", "ERP.example", "--dry-run"]).to_string();
    assert!(renamed.contains("127.0.62.1 calls itself ERP.example"), "{renamed}");
    let status = until(SOON, "the address is named", || {
        let status = cluster.ctl.status();
        status.contains("127.0.62.2 looks like many devices: 12 names in HELO, 12 senders").then_some(status)
    });
    assert!(!status.contains("127.0.62.1 looks"), "{status}");
    let log = cluster.procs[1].as_ref().unwrap().log_text();
    let warned = log.lines().filter(|line| line.contains("one address looks like many devices")).count();
    assert_eq!(warned, 1, "said once");
    // Twelve devices, of which each node has seen four.
    for number in 0..12 {
        let name = format!("spread{number}");
        send("127.0.62.8", cluster.nodes[number % 3].smtp, &name, &format!("{name}@corp.example"));
    }
    until(SOON, "the spread devices are noticed", || {
        let status = cluster.ctl.status();
        status.contains("127.0.62.8 looks like many devices: 12 names in HELO, 12 senders").then_some(())
    });
    let (reply, words) = findings(&cluster);
    assert!(words.contains("127.0.62.2 shared_address"), "{reply}");
    assert!(reply.to_string().contains("all of them may send to anyone"), "{reply}");
}
