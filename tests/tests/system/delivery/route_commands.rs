//! What the `route` commands print, and what they keep.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::time::Duration;

use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::servers::tls_server::TestAuthority;
use posthouse_tests::{Device, Outcome, TestCluster, claims, free_port, needs, until};

const SOON: Duration = Duration::from_secs(30);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn route_commands_on_one_cluster() {
    needs!("openssl", "script");
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        only_a_moved_route_forgets_its_limits,
        a_refusal_of_all_nodes_is_one_row,
        show_has_a_summary_and_the_changes,
        a_terminal_is_asked_for_the_password,
        a_test_begins_with_its_result,
        a_test_asks_each_node_for_the_recipient,
    }
}

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

/// Adds a route to a smart host with a size limit, and has each node deliver a message there.
fn learn_a_limit(cluster: &TestCluster, domain: &str) {
    let host =
        ScriptedHost::start(local(), |command| command.starts_with("EHLO").then_some("250-hub\r\n250 SIZE 20000"));
    cluster.ctl.ok(&["route", "add", domain, "--to", &host.addr.to_string()]);
    for node in &cluster.nodes {
        let outcome = Device::new("127.0.31.7", node.smtp).send(domain, &format!("a@{domain}"));
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    until(SOON, "each node knows the limit", || (limits(cluster, domain) == 3).then_some(()));
}

/// How many nodes know the size limit of a route.
fn limits(cluster: &TestCluster, route: &str) -> usize {
    cluster.ctl.json(&["route", "refused", route])["refusals"].as_array().unwrap().len()
}

fn only_a_moved_route_forgets_its_limits(cluster: &mut TestCluster) {
    ["kept.example", "moved.example"].into_iter().for_each(|domain| learn_a_limit(cluster, domain));
    cluster.ctl.ok(&["route", "set", "kept.example", "--comment", "x"]);
    cluster.ctl.ok(&["route", "set", "moved.example", "--to", &cluster.sink_addr.to_string()]);
    until(SOON, "the moved route is forgotten", || (limits(cluster, "moved.example") == 0).then_some(()));
    assert_eq!(limits(cluster, "kept.example"), 3);
}

fn a_refusal_of_all_nodes_is_one_row(cluster: &mut TestCluster) {
    learn_a_limit(cluster, "once.example");
    let shown = cluster.ctl.ok(&["route", "refused", "once.example", "--no-headers", "-o", "wide"]);
    assert!(shown.lines().count() == 1 && shown.contains("n1, n2, n3"), "{shown}");
}

fn show_has_a_summary_and_the_changes(cluster: &mut TestCluster) {
    let (ca, to) = (TestAuthority::new(cluster.path()).certificate, local().to_string());
    let tls = ["--tls", "verified", "--tls-ca-file", ca.to_str().unwrap()];
    cluster.ctl.ok(&[&["route", "add", "shown.example", "--to", &to, "--expire", "2d"][..], &tls].concat());
    let lines = |more: &[&str]| -> Vec<String> {
        let shown = cluster.ctl.ok(&[&["route", "show", "shown.example"], more].concat());
        shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    let (shown, next_hop) = (lines(&[]), format!("next hop {to}"));
    let summary = ["shown.example enabled", "for shown.example", &next_hop, "TLS verified", "login none", ""];
    assert_eq!(shown[..6], summary);
    assert!(shown[7].starts_with("tls-ca CN=Test authority, ends 20"), "{shown:?}");
    assert_eq!(shown[8..], ["message-expiration-timeout 2d"]);
    assert!(lines(&["-o", "wide"]).contains(&"rate-per-minute unlimited".to_owned()));
}

fn a_terminal_is_asked_for_the_password(cluster: &mut TestCluster) {
    let is_asked = |args: &[&str]| {
        let command = cluster.ctl.command(args);
        let words = [command.get_program()].into_iter().chain(command.get_args());
        let line = words.map(|word| format!("'{}'", word.to_str().unwrap())).collect::<Vec<_>>().join(" ");
        let mut script = Command::new("script");
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // At the end of its input, script would type Ctrl-D.
        let mut input = script.stdin.take().unwrap();
        input.write_all(b"horse battery\n").unwrap();
        let output = script.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{args:?}: {said}");
        said.contains("Password of ")
    };
    let to = local().to_string();
    assert!(is_asked(&["route", "add", "asked.example", "--smart-host", &to, "--auth-user", "relayuser"]));
    assert!(!is_asked(&["route", "set", "asked.example", "--auth-user", "relayuser"]));
    assert!(is_asked(&["route", "set", "asked.example", "--auth-user", "other"]));
    assert_eq!(cluster.ctl.json(&["route", "show", "asked.example"])["auth_user"], "other");
}

fn a_test_begins_with_its_result(cluster: &mut TestCluster) {
    let (dead, sink) = (local().to_string(), cluster.sink_addr.to_string());
    cluster.ctl.ok(&["route", "add", "tested.example", "--to", &dead, "--to", &sink]);
    let said = cluster.ctl.ok(&["route", "test", "a@tested.example", "--connect"]);
    assert!(said.starts_with(&format!("OK  would be sent to {sink}")), "{said}");
    assert!(said.lines().any(|line| line == "TLS rule: TLS if it is offered (route)"), "{said}");
    let has_state = |address: &str, state| said.lines().any(|line| line.contains(address) && line.ends_with(state));
    assert!(has_state(&dead, " failed") && has_state(&sink, " connected"), "{said}");

    // The system accepts its connections, and no program answers.
    let silent = TcpListener::bind(local()).unwrap();
    cluster.ctl.ok(&["route", "set", "tested.example", "--to", &silent.local_addr().unwrap().to_string()]);
    let output = cluster.ctl.run(&["route", "test", "a@tested.example", "--connect", "--timeout", "4s"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.starts_with("WAITS  would wait: the next hops did not answer within 3s"), "{output:?}");
    assert!(!said.contains("usable") && output.status.code() == Some(1), "{said}");
}

fn a_test_asks_each_node_for_the_recipient(cluster: &mut TestCluster) {
    let host = ScriptedHost::start(local(), |command| match command {
        "RCPT TO:<denied@relayed.example>" => Some("550 5.7.54 Unable to relay recipient in non-accepted domain"),
        "MAIL FROM:<denied@corp.example>" => Some("550 5.7.1 Sender not allowed"),
        _ => None,
    });
    let add = format!("route add relayed.example --to {}", host.addr);
    cluster.ctl.says(&format!("{add} --test=denied@relayed.example"), 1, &["5.7.54", "let the smart host relay for"]);
    let by_ipv6 = ScriptedHost::start("[::1]:0".parse().unwrap(), |command| {
        command.starts_with("RCPT").then_some("550 5.7.54 No")
    });
    cluster.ctl.says(
        &format!("route add six.example --to {} --test=a@six.example", by_ipv6.addr),
        1,
        &["relay for ::1,"],
    );
    cluster.ctl.says(&add, 0, &[]);
    cluster.wait_healthy();

    cluster.ctl.says("route test a@relayed.example --connect", 0, &["checked by n1, n2, n3"]);
    cluster.ctl.says("route test denied@relayed.example --connect", 1, &["5.7.54", "let the smart host relay for"]);
    let said =
        cluster.ctl.says("route test b@relayed.example --sender denied@corp.example --connect", 1, &["--sender"]);
    assert!(!said.contains("relay for"), "{said}");
    assert_eq!([host.count("RCPT TO:<a@"), host.count("RCPT TO:<denied@"), host.count(".")], [3, 6, 0]);
    assert_eq!(limits(cluster, "relayed.example"), 0, "the queue has learnt nothing");
}
