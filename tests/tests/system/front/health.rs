//! Devices are not affected by an unhealthy node, and no peer can forge a device's address.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::visits::{is_avoided, one_on_each, session_with};
use posthouse_tests::cluster::START;
use posthouse_tests::stalls::undisturbed;
use posthouse_tests::{Device, Harm, Outcome, TestCluster, claims, http_get, until};
use rustix::process::Signal;

/// A PROXY v2 header without a signature, for a device at 127.0.31.7.
fn unsigned_v2() -> Vec<u8> {
    let mut header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
    header.extend([127, 0, 31, 7, 127, 0, 0, 1, 0x30, 0x39, 0, 25]);
    header
}

/// The server's response to these first bytes, until it closes or is silent for two seconds.
fn answer_to(source: &str, target: SocketAddr, bytes: &[u8]) -> String {
    let mut dialog = Dialog::connect(source.parse().unwrap(), target).unwrap();
    dialog.stream.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    dialog.send(bytes).unwrap();
    let mut said = Vec::new();
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = dialog.stream.read(&mut buffer) {
        said.extend_from_slice(&buffer[..count]);
    }
    String::from_utf8_lossy(&said).into_owned()
}

/// One balancer range contains the front's address, which must sign its headers nevertheless.
const CONFIG: &str = "[proxy_protocol]\ntrusted = [\"127.0.0.2/31\", \"127.0.7.0/30\"]\n";

#[test]
fn fronts_on_one_cluster() {
    let mut cluster = TestCluster::start_with(CONFIG);
    claims! {
        cluster;
        forged_proxy_headers_are_refused,
        listed_balancers_must_send_a_header,
        a_hanging_node_is_invisible_to_devices,
        a_drained_node_keeps_only_its_sessions,
        a_front_starts_without_the_cluster,
    }
}

fn forged_proxy_headers_are_refused(cluster: &TestCluster) {
    let message = "EHLO x\r\nMAIL FROM:<a@corp.example>\r\nRCPT TO:<b@partner.example>\r\n";
    let v1 = b"PROXY TCP4 127.0.31.7 127.0.0.1 12345 25\r\n".to_vec();
    for node in &cluster.nodes {
        for header in [v1.clone(), unsigned_v2()] {
            let with_message = [&header[..], message.as_bytes()].concat();
            // From an address that may not send PROXY headers: the connection is closed.
            let said = answer_to("127.0.0.1", node.smtp, &with_message);
            Harm::Relayed.rule_out(|| {
                assert!(!said.contains("250 2.1.5"), "a stranger's header was believed by {}: {said}", node.name);
            });
            // From the front's own address without the key, as another process on that machine would send.
            let said = answer_to("127.0.0.2", node.smtp, &with_message);
            Harm::Relayed.rule_out(|| {
                assert_eq!(said, "", "an unsigned header from the front's address was answered by {}", node.name);
            });
        }
        // From the front's address without a header: not accepted as a device.
        assert_eq!(answer_to("127.0.0.2", node.smtp, message.as_bytes()), "");
    }
    let metrics: String = cluster.nodes.iter().map(|node| http_get(node.http, "/metrics").1).collect();
    for result in ["unlisted", "unsigned"] {
        let counted = metrics.lines().any(|line| {
            line.starts_with("posthouse_proxy_headers_total{")
                && line.contains(&format!("result=\"{result}\""))
                && !line.ends_with(" 0")
        });
        assert!(counted, "{result} headers are counted");
    }
    let logs: String = cluster.procs.iter().flatten().map(posthouse_tests::Proc::log_text).collect();
    assert!(logs.contains("proxy_protocol.trusted"), "the log names the setting to change");
    // Two or three headers from each of two addresses, logged once per address, so that headers cannot fill the log.
    for node in cluster.procs.iter().flatten() {
        let said = node.log_text().matches("connection closed: PROXY header").count();
        assert_eq!(said, 2, "{}", node.name);
    }
}

fn listed_balancers_must_send_a_header(cluster: &TestCluster) {
    let message = "EHLO x\r\nMAIL FROM:<a@corp.example>\r\nRCPT TO:<b@partner.example>\r\nQUIT\r\n";
    let node = &cluster.nodes[0];
    for header in [b"PROXY TCP4 127.0.31.7 127.0.0.1 12345 25\r\n".to_vec(), unsigned_v2()] {
        let said = answer_to("127.0.7.1", node.smtp, &[&header[..], message.as_bytes()].concat());
        assert!(said.contains("250 2.1.5"), "the device's address decides: {said}");
    }
    let stranger = b"PROXY TCP4 127.0.9.9 127.0.0.1 12345 25\r\n";
    let said = answer_to("127.0.7.1", node.smtp, &[&stranger[..], message.as_bytes()].concat());
    Harm::Relayed.rule_out(|| assert!(!said.contains("250 2.1.5"), "{said}"));
    assert!(said.contains("550 5.7.54"), "{said}");
    for _ in 0..2 {
        assert_eq!(answer_to("127.0.7.1", node.smtp, message.as_bytes()), "", "no header: closed without a byte");
    }
    let log = cluster.procs[0].as_ref().unwrap().log_text();
    let said: Vec<_> = log
        .lines()
        .filter(|line| line.contains("connection closed: PROXY header") && line.contains("127.0.7.1"))
        .collect();
    assert!(
        said.len() == 1 && said[0].contains("proxy_protocol.trusted"),
        "twice refused, and once said which setting to change: {said:?}"
    );
}

fn a_hanging_node_is_invisible_to_devices(cluster: &TestCluster) {
    cluster.wait_healthy();
    let device = Device::new("127.0.31.7", cluster.smtp);
    // The process is stopped, so the kernel still accepts its connections.
    let stopped = (cluster.leader() + 1) % 3;
    cluster.procs[stopped].as_ref().unwrap().signal(Signal::STOP);
    // `drills` measures how long these devices wait.
    for index in 0..30 {
        let outcome = device.send(&format!("hang-{index}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "message {index}: {outcome:?}");
    }
    cluster.procs[stopped].as_ref().unwrap().signal(Signal::CONT);
    until(Duration::from_secs(30), "the node is used again", || {
        let (_, text) = http_get(cluster.front_http, "/readyz?verbose");
        text.contains(&format!("[+]backend/{}", cluster.nodes[stopped].name)).then_some(())
    });
}

fn a_drained_node_keeps_only_its_sessions(cluster: &TestCluster) {
    cluster.wait_healthy();
    let source: IpAddr = "127.0.31.9".parse().unwrap();
    let mut on_n2 = session_with(cluster, source, 1);
    let beside = one_on_each(cluster, source, &[0, 2]);
    on_n2.command("EHLO device.example").unwrap();
    undisturbed(|| {
        let began = Instant::now();
        cluster.ctl.ok(&["node", "drain", "n2"]);
        println!("node drain returned after {:?}", began.elapsed());
        std::thread::sleep(Duration::from_secs(1).saturating_sub(began.elapsed()));
        is_avoided(cluster, source, 1, 40).map_err(|wrong| {
            // Resumed and drained again for the next attempt; a late drain has reached the front by then.
            cluster.ctl.ok(&["node", "resume", "n2"]);
            format!("a drained node: {wrong}")
        })
    });
    drop(beside);
    // The open session continues to its end.
    assert!(on_n2.command("MAIL FROM:<scan@corp.example>").unwrap().starts_with("250"));
    assert!(on_n2.command("RCPT TO:<x@partner.example>").unwrap().starts_with("250"));
    assert!(on_n2.command("DATA").unwrap().starts_with("354"));
    on_n2.send(b"Message-ID: <drained@device.example>\r\n\r\nhello\r\n.\r\n").unwrap();
    assert!(on_n2.reply().unwrap().starts_with("250 2.6.0"));
    cluster.message_with("drained@device.example");
    // The open session would make n2 the busiest of three idle backends.
    on_n2.command("QUIT").unwrap();
    drop(on_n2);
    cluster.ctl.ok(&["node", "resume", "n2"]);
    session_with(cluster, source, 1);
}

fn a_front_starts_without_the_cluster(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let known = cluster.path().join("front/data/backends.json");
    until(START, "the set of backends is kept on disk", || known.exists().then_some(()));
    let mut front = cluster.front.take().unwrap();
    assert_eq!(front.terminate(), Some(0), "SIGTERM ends a front cleanly");
    drop(front);
    // Without a majority there is no leader; the remaining node still relays, through a front that starts now.
    cluster.kill_node(0);
    cluster.kill_node(1);
    cluster.start_front();
    cluster.wait_for_front();
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("alone", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    cluster.message_with("alone@device.example");
    // No node is left: the reply ends with the session id from the front's log.
    cluster.kill_node(2);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("nobody", "x@partner.example");
    let Outcome::Refused(told) = &outcome else { panic!("{outcome:?}") };
    let words = "421 4.3.2 Service not available, closing transmission channel [";
    let id = told.strip_prefix(words).and_then(|rest| rest.strip_suffix(']')).unwrap_or_else(|| panic!("{told}"));
    assert!(id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{told}");
    let log = cluster.front.as_ref().unwrap().log_text();
    assert!(log.lines().any(|line| line.contains("no backend available") && line.contains(id)), "{id} is not logged");
}
