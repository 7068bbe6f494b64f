//! Connections that send nothing. One address that opens many of them delays no other client, and not even its own next
//! request, on any port of a node.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Read;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{TestCluster, Wire, free_port, http_get, until};

/// More than every limit for connections without an answer.
const SILENT: usize = 128;
const AT_ONCE: Duration = Duration::from_secs(1);

/// Runs `ask` while one address holds [`SILENT`] connections to `target`.
fn beside_silent_connections(target: SocketAddr, ask: impl FnOnce()) {
    let silent: Vec<TcpStream> = (0..SILENT).map(|_| TcpStream::connect(target).unwrap()).collect();
    // The node has accepted them by now.
    std::thread::sleep(Duration::from_millis(300));
    let began = Instant::now();
    ask();
    let took = ran_since(began);
    assert!(took < AT_ONCE, "{target} answered only after {took:?}");
    drop(silent);
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn silent_connections_delay_no_other_client() {
    let agent_port = free_port();
    // All agents have the same port, so each node has its own address.
    let place = |name: &str, _: &Path| {
        let last = match name {
            "sink" => 1,
            "front" => 2,
            node => 10 + node.as_bytes()[1] - b'0',
        };
        Place { address: IpAddr::from([127, 0, 0, last]), netns: None }
    };
    let node_lines = "[xclient]\ntrusted = [\"127.0.7.1\"]\n";
    let stage = Stage { place: &place, agent_port: Some(agent_port), node_lines, ..Stage::loopback() };
    let cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    let node = &cluster.nodes[0];
    for page in ["/livez", "/readyz", "/metrics"] {
        beside_silent_connections(node.http, || assert_eq!(http_get(node.http, page).0, 200, "{page}"));
    }
    beside_silent_connections(cluster.front_http, || assert_eq!(http_get(cluster.front_http, "/livez").0, 200));
    let agent = SocketAddr::new(node.http.ip(), agent_port);
    beside_silent_connections(agent, || {
        let mut line = String::new();
        TcpStream::connect(agent).unwrap().read_to_string(&mut line).unwrap();
        assert!(line.starts_with("ready up"), "{line}");
    });
    beside_silent_connections(node.rpc, || {
        // Members and administrators get through as well.
        assert!(cluster.ctl.status().contains("n1"));
    });
    let trust = cluster.trust();
    beside_silent_connections(node.smtp, || drop(Wire::greeted("127.0.31.7", node.smtp).unwrap()));
    beside_silent_connections(node.submissions, || {
        drop(Wire::implicit("127.0.31.7", node.submissions, &trust).unwrap());
    });
    // All clients of an SMTP proxy come from its address, and no limit for one client applies to it.
    let proxied = (0..SILENT).map(|_| Wire::greeted("127.0.7.1", node.smtp).unwrap());
    assert_eq!(proxied.collect::<Vec<_>>().len(), SILENT);
    until(AT_ONCE * 20, "all members answer", || cluster.agrees().then_some(()));
}
