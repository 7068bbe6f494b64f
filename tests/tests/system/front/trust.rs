//! Nodes accept a front's signed header once and only while it is fresh. Health checks leave no trace, and one id finds
//! a session in every log.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::grpc::{self, OK, PERMISSION_DENIED};
use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::stalls::undisturbed;
use posthouse_tests::{Device, Outcome, TestCluster, needs, try_http_get, until};

/// Source address of the front's connections to nodes.
const FRONT: &str = "127.0.0.2";
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Which header is intercepted: the next one, of a check or device, or the next one of a device.
const ANY: usize = 1;
const DEVICE: usize = 2;

/// A proxy between the front and one socket of a node, at the front's own address. It can intercept a header.
struct Between {
    address: SocketAddr,
    /// [`ANY`] or [`DEVICE`].
    steal: Arc<AtomicUsize>,
    stolen: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Between {
    fn start(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (steal, stolen) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
        let (wanted, kept) = (Arc::clone(&steal), Arc::clone(&stolen));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (wanted, kept) = (Arc::clone(&wanted), Arc::clone(&kept));
                std::thread::spawn(move || carry(stream.unwrap(), node, &wanted, &kept));
            }
        });
        Self { address, steal, stolen }
    }

    /// Intercepts the next header that the front signs. The node never receives it.
    fn steal(&self) -> Vec<u8> {
        self.steal_that(ANY, || ())
    }

    /// Intercepts the header of a device that connects to the front meanwhile; the front gives that device to another
    /// node.
    fn steal_of_device(&self, front: SocketAddr) -> Vec<u8> {
        self.steal_that(DEVICE, || {
            let mut device = Dialog::connect("127.0.31.7".parse().unwrap(), front).unwrap();
            assert!(device.reply().unwrap().starts_with("220"));
        })
    }

    fn steal_that(&self, wanted: usize, meanwhile: impl Fn()) -> Vec<u8> {
        let before = self.stolen.lock().unwrap().len();
        self.steal.store(wanted, Ordering::SeqCst);
        until(Duration::from_secs(20), "a header to steal", || {
            meanwhile();
            self.stolen.lock().unwrap().get(before).cloned()
        })
    }
}

fn carry(mut front: TcpStream, node: SocketAddr, steal: &AtomicUsize, kept: &Mutex<Vec<Vec<u8>>>) {
    let mut first = [0; 4096];
    let Ok(count @ 1..) = front.read(&mut first) else { return };
    // doc/proxy-protocol.txt §2.2: version 2 and the command, LOCAL or PROXY.
    let kind = if first[12] == 0x21 { DEVICE } else { ANY };
    let takes = |wanted| (wanted == ANY || wanted == kind).then_some(0);
    let is_mine = steal.try_update(Ordering::SeqCst, Ordering::SeqCst, takes).is_ok();
    if is_mine {
        let length = 16 + usize::from(u16::from_be_bytes([first[14], first[15]]));
        assert!(first.starts_with(V2) && count >= length, "the front's first bytes are a whole header");
        return kept.lock().unwrap().push(first[..length].to_vec());
    }
    let Ok(dialog) = Dialog::connect(FRONT.parse().unwrap(), node) else { return };
    let mut to_node = dialog.stream;
    let _ = to_node.set_read_timeout(None);
    if to_node.write_all(&first[..count]).is_err() {
        return;
    }
    let (mut from_node, mut to_front) = (to_node.try_clone().unwrap(), front.try_clone().unwrap());
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut from_node, &mut to_front);
        let _ = to_front.shutdown(std::net::Shutdown::Write);
    });
    let _ = std::io::copy(&mut front, &mut to_node);
    let _ = to_node.shutdown(std::net::Shutdown::Write);
}

/// A node's response to these bytes from the front's address, until it is silent or closes.
fn answer(node: SocketAddr, bytes: &[u8]) -> String {
    let mut dialog = Dialog::connect(FRONT.parse().unwrap(), node).unwrap();
    dialog.stream.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    dialog.send(bytes).unwrap();
    let mut said = Vec::new();
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = dialog.stream.read(&mut buffer) {
        said.extend_from_slice(&buffer[..count]);
    }
    String::from_utf8_lossy(&said).into_owned()
}

/// CRC32C (RFC 3720 §12.1), as required by doc/proxy-protocol.txt §2.2.2.
fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82F6_3B78 & 0u32.wrapping_sub(crc & 1)))
    })
}

/// The same header with an unknown key id and a correct checksum.
fn with_unknown_key(header: &[u8], key_id: &str) -> Vec<u8> {
    let mut header = header.to_vec();
    let at = header.windows(key_id.len()).position(|bytes| bytes == key_id.as_bytes()).expect("the key id is in it");
    let last = at + key_id.len() - 1;
    header[last] = if header[last] == b'z' { b'y' } else { b'z' };
    let mut tlv = 16;
    while header[tlv] != 3 {
        tlv += 3 + usize::from(u16::from_be_bytes([header[tlv + 1], header[tlv + 2]]));
    }
    header[tlv + 3..tlv + 7].fill(0);
    let sum = crc32c(&header).to_be_bytes();
    header[tlv + 3..tlv + 7].copy_from_slice(&sum);
    header
}

fn line(cluster: &TestCluster, node: &str) -> String {
    let (_, text) = cluster.front_page("/readyz?verbose");
    text.lines().find(|line| line.contains(&format!("backend/{node} "))).unwrap_or_default().to_owned()
}

fn until_in(cluster: &TestCluster, node: &str) {
    until(Duration::from_secs(40), "it is in rotation", || line(cluster, node).starts_with("[+]").then_some(()));
}

#[test]
fn signed_headers_cannot_be_replayed() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let node = cluster.nodes[2].clone();
    let between = Between::start(node.smtp);
    let file = node.dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let advertised = format!("service_port = 25\nadvertise = \"{}\"\n", between.address);
    std::fs::write(&file, text.replacen("service_port = 25\n", &advertised, 1)).unwrap();
    cluster.kill_node(2);
    cluster.restart_node(2);
    let clocks = node.dir.join("data/front-clocks.json");
    until_in(&cluster, "n3");
    until(Duration::from_secs(30), "the node keeps how the front's clock goes: as its own", || {
        let kept: std::collections::BTreeMap<String, i64> =
            serde_json::from_slice(&std::fs::read(&clocks).ok()?).ok()?;
        // The node keeps the delay of the first header, unless a later header is 100 ms faster.
        kept.values().any(|ahead| (-150..=50).contains(ahead)).then_some(())
    });

    let header = between.steal();
    let introduced = |header: &[u8]| answer(node.smtp, &[header, b"EHLO x\r\n"].concat());
    assert!(introduced(&header).contains("250"), "a fresh header of the front");
    assert_eq!(answer(node.smtp, &header), "", "the same once more");
    let before = between.steal();
    let other = &cluster.nodes[0];
    assert_eq!(answer(other.smtp, &before), "", "one that is meant for another node");

    // Signed before the restart and not received by the node. Only the previous process could know whether the header
    // was used, so it is refused.
    std::thread::sleep(Duration::from_millis(100));
    cluster.kill_node(2);
    cluster.restart_node(2);
    until(Duration::from_secs(60), "it is ready", || {
        try_http_get(node.http, "/readyz").is_ok_and(|(status, _)| status == 200).then_some(())
    });
    assert_eq!(answer(node.smtp, &before), "", "a header from before the restart");
    let began = Instant::now();
    until_in(&cluster, "n3");
    println!("in rotation {} ms after the node was ready", began.elapsed().as_millis());
    let refused = counted(&cluster.node_page(2, "/metrics").1, "posthouse_proxy_headers_total", "\"unsigned\"");
    assert_eq!(refused, 1, "fresh headers were refused after the restart");

    // An unknown key: the node may lag behind, so the front should try other nodes.
    let shown = cluster.ctl.json(&["front", "show", "front1"]);
    let key_id = shown["key_ids"][0].as_str().unwrap().to_owned();
    let unknown = with_unknown_key(&between.steal(), &key_id);
    let (status, page) = until(START, "an unknown key makes the node unready", || {
        assert_eq!(answer(node.smtp, &unknown), "");
        let (status, page) = try_http_get(node.http, "/readyz?verbose").ok()?;
        (status == 503).then_some((status, page))
    });
    assert!(page.contains("signs with key"), "{status}: {page}");
    until(START, "the front knows", || line(&cluster, "n3").contains("signs with key").then_some(()));
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("unknown-key", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    until_in(&cluster, "n3");

    // A node that is not ready closes a front's connection without a reply, so that the front can try another node.
    // Direct clients get a reply.
    let of_device = between.steal_of_device(cluster.smtp);
    cluster.ctl.ok(&["node", "drain", "n3"]);
    until(START, "a device that comes by itself is told", || {
        let told = Device::new("127.0.31.7", node.smtp).send("by-itself", "x@partner.example");
        matches!(&told, Outcome::Refused(reply) if reply.starts_with("421 4.3.2 Service not active")).then_some(())
    });
    let refused =
        || counted(&cluster.node_page(2, "/metrics").1, "posthouse_inbound_connections_total", "\"not_ready\"");
    let before = refused();
    assert_eq!(answer(node.smtp, &[&of_device[..], b"EHLO x\r\n"].concat()), "", "a device that the front brings");
    assert!(refused() > before, "it was not its header that was refused");
    cluster.ctl.ok(&["node", "resume", "n3"]);
    until_in(&cluster, "n3");

    // After its removal, no node accepts the front's signature.
    let mut open = Dialog::connect("127.0.31.8".parse().unwrap(), cluster.smtp).unwrap();
    open.reply().unwrap();
    assert!(open.command("EHLO device.example").unwrap().starts_with("250"));
    assert!(open.command("MAIL FROM:<scan@corp.example>").unwrap().starts_with("250"));
    cluster.ctl.ok(&["front", "remove", "front1", "--yes"]);
    let said = open.command("RCPT TO:<x@partner.example>").unwrap();
    assert!(said.starts_with("421 4.3.2"), "a session that it vouched for goes on: {said}");
    // The address belongs to no front any more, so a header from there closes the connection.
    let after = introduced(&between.steal());
    assert!(!after.contains("250"), "what a removed front signs is believed: {after}");
    for number in 0..6 {
        let outcome = Device::new("127.0.31.7", cluster.smtp).send(&format!("removed-{number}"), "x@partner.example");
        assert!(!matches!(outcome, Outcome::Promised(_)), "a node took a message through a front that was removed");
    }
}

/// The value of a metric with this text in its labels.
fn counted(page: &str, name: &str, label: &str) -> u64 {
    let lines = page.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// One authority signs certificates of nodes and fronts; the role in the certificate decides what it may call.
fn a_certificate_opens_what_its_role_needs(cluster: &TestCluster) {
    let (front, node) = (cluster.path().join("front/data"), cluster.nodes[1].dir.join("data"));
    for (identity, method, status) in [
        (&front, "FrontLink/Report", OK),
        (&front, "Admin/ListNodes", PERMISSION_DENIED),
        (&front, "Admin/RemoveFront", PERMISSION_DENIED),
        (&node, "FrontLink/Report", PERMISSION_DENIED),
        (&node, "FrontLink/Watch", PERMISSION_DENIED),
    ] {
        let answers = grpc::call(cluster.nodes[0].rpc, identity, &[method.to_owned()], &[]);
        assert_eq!(answers, [status], "{method} with {}", identity.display());
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn one_id_finds_a_session_in_every_log() {
    needs!("curl");
    let debug = "[log]\nlevel = \"debug\"\n";
    let stage = Stage { node_lines: debug, front_lines: debug, ..Stage::loopback() };
    let cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (1..4).for_each(|node| until_in(&cluster, &format!("n{node}")));
    let session = Device::new("127.0.31.7", cluster.smtp).send("one-string", "x@partner.example");
    assert!(matches!(session, Outcome::Promised(_)), "{session:?}");
    cluster.message_with("one-string@device.example");
    let traced = cluster.ctl.json(&["message", "trace", "--message-id", "<one-string@device.example>"]);
    let id = traced["messages"][0]["session_id"].as_str().expect("its session").to_owned();
    assert_eq!(id.len(), 16, "{id}");
    let found = cluster.ctl.json(&["message", "trace", "--session-id", &id]);
    let messages = found["messages"].as_array().unwrap();
    assert!(messages.len() == 1 && messages[0]["id"] == traced["messages"][0]["id"], "{found}");
    until(START, "the front's log has it", || {
        let log = cluster.front.as_ref().unwrap().log_text();
        log.lines().any(|line| line.contains(&id) && line.contains("session opened")).then_some(())
    });
    until(START, "a node's log has it", || {
        let logs = cluster.procs.iter().flatten().map(posthouse_tests::Proc::log_text);
        let having: Vec<_> = logs.filter(|log| log.contains(&id)).collect();
        assert!(having.len() < 2, "two nodes had the session");
        having.first().map(drop)
    });

    a_certificate_opens_what_its_role_needs(&cluster);

    // From here on there are only health checks, which must not be logged or counted as connections.
    let inbound = |page: &str| {
        let lines = page.lines().filter(|line| line.starts_with("posthouse_inbound_"));
        lines.map(str::to_owned).collect::<std::collections::BTreeSet<_>>()
    };
    let checks = |page: &str| counted(page, "posthouse_proxy_headers_total", "command=\"local\"");
    let mentions = |index: usize| {
        let log = cluster.procs[index].as_ref().unwrap().log_text();
        log.lines().filter(|line| line.contains("inbound") || line.contains(FRONT)).count()
    };
    let page = |index: usize| cluster.node_page(index, "/metrics").1;
    // Checks that take too long are logged, so this is repeated after a pause of the machine.
    undisturbed(|| {
        let before: Vec<_> = (0..3).map(|index| (page(index), mentions(index))).collect();
        for (index, (first, lines)) in before.iter().enumerate() {
            // Every fourth check uses STARTTLS.
            let now = until(Duration::from_secs(20), "ten checks", || {
                let now = page(index);
                (checks(&now) >= checks(first) + 10).then_some(now)
            });
            if (inbound(&now), mentions(index)) != (inbound(first), *lines) {
                return Err(format!("n{}: checks are counted or logged: {now}", index + 1));
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn implicit_tls_survives_sick_nodes() {
    // Without slow start, each node has its full share from the first device.
    let front_lines = "[check]\nslowstart = \"0s\"\n";
    let cluster = TestCluster::start_on(&Stage { front_lines, ..Stage::loopback() });
    cluster.wait_healthy();
    (1..4).for_each(|node| until_in(&cluster, &format!("n{node}")));
    let source: IpAddr = "127.0.31.7".parse().unwrap();
    // The front keeps up to 16 KiB to replay them to another node: sizes below and above that.
    for size in [256, 15 * 1024, 24 * 1024] {
        let trust = cluster.trust().with_hello_of(size);
        for round in 0..3 {
            let mut wire = posthouse_tests::Wire::implicit(&source.to_string(), cluster.submissions, &trust)
                .unwrap_or_else(|error| panic!("a ClientHello of {size} bytes, {round}: {error}"));
            wire.expect_to("EHLO device.example", "250").unwrap();
            wire.expect_to("QUIT", "221").unwrap();
        }
    }
    // One node hangs and two do not: the front gives its devices to another node and replays their ClientHello.
    let stopped = (cluster.leader() + 1) % 3;
    cluster.procs[stopped].as_ref().unwrap().signal(rustix::process::Signal::STOP);
    let began = Instant::now();
    for (round, size) in [256, 256, 256, 15 * 1024, 15 * 1024, 15 * 1024].into_iter().enumerate() {
        let trust = cluster.trust().with_hello_of(size);
        let mut wire = posthouse_tests::Wire::implicit(&source.to_string(), cluster.submissions, &trust)
            .unwrap_or_else(|error| panic!("beside a node that hangs, {round}: {error}"));
        wire.expect_to("EHLO device.example", "250").unwrap();
        wire.expect_to("QUIT", "221").unwrap();
    }
    println!("6 sessions beside a node that hangs: {} ms", began.elapsed().as_millis());
    let (_, metrics) = cluster.front_page("/metrics");
    assert!(counted(&metrics, "posthouse_front_retries_total", "silent") > 0, "nobody met the node that hangs");
    cluster.procs[stopped].as_ref().unwrap().signal(rustix::process::Signal::CONT);
}
