//! A cluster with a past, as the console finds it at a site.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::clients::visitor::{CONSOLE, Page};
use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::tools::Clocks;
use posthouse_tests::{Ctl, NextHop, TestCluster, Trust, Wire, free_port, repository, until};
use serde_json::json;

/// Sent on each of the first days, and then stopped.
pub(super) const SILENT: &str = "127.0.31.9";
/// In no range of a connector that relays.
pub(super) const REFUSED: &str = "127.0.44.18";
/// Ends a quoted attribute and an element, turns the text around, and ends a quoted word of the shell.
pub(super) const MARKUP: &str = "\"><img/src=x/id=hostile>'$(id)";

/// One message. Returns the last reply, which may be a refusal.
pub(super) fn send(target: SocketAddr, [source, name]: [&str; 2], [from, to]: [&str; 2], subject: &str) -> String {
    let mut wire = Wire::greeted(source, target).unwrap();
    for line in [format!("EHLO {name}"), format!("MAIL FROM:<{from}>"), format!("RCPT TO:<{to}>"), "DATA".to_owned()] {
        let reply = wire.command(&line).unwrap();
        if !reply.starts_with(['2', '3']) {
            return reply;
        }
    }
    wire.command(&format!("From: <{from}>\r\nSubject: {subject}\r\n\r\nPage one.\r\n.")).unwrap()
}

/// One message in a session that has said `EHLO`.
pub(super) fn send_on(wire: &mut Wire, from: &str, to: &[&str], subject: &str) {
    wire.expect_to(&format!("MAIL FROM:<{from}>"), "250").unwrap();
    to.iter().for_each(|to| _ = wire.expect_to(&format!("RCPT TO:<{to}>"), "250").unwrap());
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to(&format!("From: <{from}>\r\nSubject: {subject}\r\n\r\nPage one.\r\n."), "250").unwrap();
}

/// A session that has said `EHLO`, behind STARTTLS if there is a `trust`.
pub(super) fn session(target: SocketAddr, [source, name]: [&str; 2], trust: Option<&Trust>) -> Wire {
    let (mut wire, hello) = (Wire::greeted(source, target).unwrap(), format!("EHLO {name}"));
    wire.expect_to(&hello, "250").unwrap();
    if let Some(trust) = trust {
        wire = wire.starttls(trust).unwrap();
        wire.expect_to(&hello, "250").unwrap();
    }
    wire
}

/// A handshake that fails because it offers only TLS 1.0.
pub(super) fn try_old_tls(target: SocketAddr, source: &str) {
    let words =
        format!("s_client -starttls smtp -tls1 -cipher AES128-SHA:@SECLEVEL=0 -bind {source}:0 -connect {target}");
    assert!(!std::process::Command::new("openssl").args(words.split(' ')).output().unwrap().status.success());
}

/// Adds a route for `domain` to a next hop that answers each recipient with `reply`.
pub(super) fn refusing_route(cluster: &TestCluster, domain: &str, reply: &'static str) -> NextHop {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let next_hop = NextHop::start(address);
    next_hop.refuses(Some(reply));
    let name = domain.split('.').next().unwrap();
    cluster.ctl.ok(&["route", "add", domain, "--name", name, "--to", &address.to_string()]);
    next_hop
}

/// Starts the nodes and the front again with these words before their command.
pub(super) fn restart_under(cluster: &mut TestCluster, under: &[String]) {
    for node in 0..cluster.procs.len() {
        cluster.procs[node].take().unwrap().terminate();
        cluster.nodes[node].under = under.to_vec();
        cluster.restart_node(node);
    }
    cluster.wait_healthy();
    cluster.front.take().unwrap().terminate();
    cluster.front_under = under.to_vec();
    cluster.start_front();
    cluster.wait_for_front();
}

/// A cluster whose clocks have gone through two weeks, with messages of three devices on each day.
pub(super) fn after_two_weeks() -> TestCluster {
    let mut cluster = TestCluster::start_with(CONSOLE);
    let clocks = Clocks::new(cluster.path());
    restart_under(&mut cluster, &clocks.under);
    let devices = [
        ["127.0.31.7", "mfp-floor3.corp.example"],
        ["127.0.31.8", "erp.corp.example"],
        [SILENT, "ups-basement.corp.example"],
    ];
    for day in 0..14 {
        clocks.move_by(Duration::from_secs(day * 86_400), Duration::ZERO);
        for device in devices.into_iter().filter(|[address, _]| day < 10 || *address != SILENT) {
            for number in 0..[3, 4, 3, 5, 4, 1, 1][day as usize % 7] {
                let from = format!("{}@corp.example", device[1].split('.').next().unwrap());
                let reply =
                    send(cluster.smtp, device, [&from, "office@corp.example"], &format!("Report {day}-{number}"));
                assert!(reply.starts_with("250"), "{reply}");
            }
        }
        // A message that waits while the clock jumps would be a day old.
        until(START, "an empty queue", || {
            (cluster.ctl.json(&["queue", "list"])["messages"] == json!([])).then_some(())
        });
    }
    cluster
}

/// Sends [`MARKUP`] in each field that a device or a next hop chooses: once deferred, once refused, and as a login.
pub(super) fn send_markup(cluster: &TestCluster) {
    refusing_route(cluster, "markup.example", "451 4.3.0 reply\"><img/src=x/id=hostile>\u{202e}txt.exe");
    let quoted = |field: &str| format!("\"{field}{}\"@markup.example", MARKUP.replace('"', "\\\""));
    let (name, from, to) = (format!("name{MARKUP}"), quoted("from"), quoted("to"));
    // U+202E, in an encoded word.
    let subject = format!("=subject{MARKUP} =?utf-8?Q?=E2=80=AEtxt.exe?= {}", "W".repeat(900));
    let reply = send(cluster.smtp, ["127.0.31.66", &name], [&from, &to], &subject);
    assert!(reply.starts_with("250"), "{reply}");
    let reply = send(cluster.smtp, ["127.0.66.1", &name], [&from, &to], &subject);
    assert!(is_expected(&reply, "550 5.7.54"), "{reply}");
    let mut wire = Wire::implicit("127.0.66.2", cluster.submissions, &cluster.trust()).unwrap();
    wire.command(&format!("EHLO {name}")).unwrap();
    assert!(wire.auth_plain(&format!("user{MARKUP}\u{202e}"), "wrong").unwrap().starts_with("535"));
    cluster.ctl.until_it_says("queue list --domain markup.example", "451");
}

/// The blocks of code in this language on a page of the manual.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    let text = std::fs::read_to_string(repository().join(page)).unwrap();
    text.split(&format!("```{language}\n"))
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0.trim_end().to_owned())
        .collect()
}

/// The token of a new script.
pub(crate) fn token(cluster: &TestCluster, name: &str, role: &str) -> String {
    let file = cluster.path().join(format!("{name}.toml"));
    cluster.ctl.ok(&["api-token", "create", name, "--role", role, "--out", file.to_str().unwrap()]);
    let text = std::fs::read_to_string(file).unwrap();
    text.lines().find_map(|line| line.strip_prefix("token = ")).unwrap().trim_matches('"').to_owned()
}

/// The revision of the newest change that no node made by itself.
pub(super) fn last_change(ctl: &Ctl) -> u64 {
    ctl.last_change()["revision"].as_u64().unwrap()
}

/// The fields that a browser sends with a form in which nothing was touched.
pub(crate) fn untouched(page: &Page) -> Vec<(String, String)> {
    page.untouched()
}

pub(crate) fn borrowed(fields: &[(String, String)]) -> Vec<(&str, &str)> {
    fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}
