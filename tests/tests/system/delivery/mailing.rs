//! One signed and converted message for many destinations: each gets it once, and the node stays responsive.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Result};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Context, SHA256};
use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::START;
use posthouse_tests::dice::is_full;
use posthouse_tests::servers::tls_server::{Talk, TlsServer};
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Device, Harm, Outcome, TestCluster, needs, until};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
/// From a printer's connection until the next hop has its message.
const PRINTER_WAIT_MAX: Duration = Duration::from_secs(1);
/// For 200 connections and the spool's buffers, whatever the size of the message. An optimised node is faster than the
/// next hop, so the buffers of all its connections fill.
const RISE_MIB_MAX: u64 = 400;

/// With `POSTHOUSE_TEST_FULL=1`: 36 MiB for 200 domains instead of 1 MiB for 100.
#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn a_large_mailing_stalls_nothing() {
    // The default limits of a connector.
    let (domains, kib) = if is_full() { (200, 36 * KIB) } else { (100, KIB) };
    let kib = std::env::var("POSTHOUSE_MAILING_KIB").map_or(kib, |kib| kib.parse().unwrap());
    check_mailing(domains, kib * KIB, false);
}

#[test]
#[ignore = "full: CI has a mailing for 100 domains"]
fn the_longest_alias_stalls_nothing() {
    check_mailing(1000, 8 * KIB, true);
}

fn check_mailing(domains: usize, bytes: usize, is_alias: bool) {
    needs!("openssl");
    let cluster = TestCluster::start();
    let hop = Hop::start(TlsServer::new(cluster.path()));
    add_routes(&cluster, domains, hop.addr);
    cluster.ctl.ok(&["dkim", "add", "corp.example"]);
    let members: Vec<String> = (1..=domains).map(|number| format!("buyer@d{number}.example")).collect();
    let alias = ["buyers@corp.example".to_owned()];
    if is_alias {
        cluster.ctl.ok(&["alias", "add", &alias[0], "--to", &members.join(",")]);
    }
    let leader = cluster.leader();
    let (node, target) = (cluster.procs[leader].as_ref().unwrap(), cluster.nodes[leader].smtp);
    print_one(&hop, target, 0);

    let (before, resident, began) = (terms_and_takeovers(&cluster), node.resident(), Instant::now());
    let deadline = 3 * START + Duration::from_millis((500 * domains * bytes / MIB) as u64);
    let (mut waits, mut rise) = (Vec::new(), 0);
    std::thread::scope(|scope| {
        scope.spawn(|| send_mailing(target, if is_alias { &alias } else { &members }, bytes));
        until(deadline, "each domain has the mailing, and the queue is empty", || {
            waits.push(print_one(&hop, target, waits.len() + 1));
            rise = rise.max(node.resident().saturating_sub(resident));
            assert_eq!(terms_and_takeovers(&cluster), before, "an election or a takeover");
            let has_arrived = members.iter().all(|member| !hop.arrivals(member).is_empty());
            (has_arrived && metric(&cluster, leader, "posthouse_queue_messages") == 0).then_some(())
        });
    });
    let took = began.elapsed();
    waits.sort();
    let (median, longest, rise_mib) = (waits[waits.len() / 2], waits[waits.len() - 1], rise / MIB as u64);
    println!("{bytes} bytes for {domains} domains: {took:.1?}, {rise_mib} MiB more memory");
    println!("{} messages of the printer: median {median:.0?}, longest {longest:.0?}", waits.len());

    let arrivals: Vec<Arrival> = members.iter().flat_map(|member| hop.arrivals(member)).collect();
    Harm::Repeated.rule_out(|| assert_eq!(arrivals.len(), domains, "duplicates"));
    let Arrival { start, bytes: arrived_bytes, .. } = &arrivals[0];
    assert!(start.starts_with("DKIM-Signature:") && start.contains("quoted-printable"), "{start}");
    assert!(*arrived_bytes > bytes * 9 / 10);
    // The handshakes for all members fill the processors of a slow machine. A stall would last as long as the mailing.
    let wait_max = if is_alias { PRINTER_WAIT_MAX.max(took / 8) } else { PRINTER_WAIT_MAX };
    assert!(longest <= wait_max, "the printer has waited for {longest:?}");
    assert!(rise_mib <= RISE_MIB_MAX, "memory has risen by {rise_mib} MiB");
    // Each signature has its time.
    assert_eq!(arrivals.iter().map(|arrival| &arrival.digest).collect::<BTreeSet<_>>().len(), 1, "signed once");
}

/// A route for each domain makes it a destination of its own, as by MX. `d0.example` is for the printer.
fn add_routes(cluster: &TestCluster, domains: usize, to: SocketAddr) {
    let route = |number| format!("[route.d{number}]\naddress_spaces = \"d{number}.example\"\nto = \"{to}\"\n");
    let file = cluster.path().join("routes.toml");
    std::fs::write(&file, (0..=domains).map(route).collect::<String>()).unwrap();
    cluster.ctl.ok(&["apply", "-f", file.to_str().unwrap(), "--yes"]);
}

/// Sends 8-bit HTML with lines of 2,000 octets, nearly `bytes` long.
fn send_mailing(target: SocketAddr, recipients: &[String], bytes: usize) {
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), target).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    let opening = ["EHLO erp.example", "MAIL FROM:<sales@corp.example> BODY=8BITMIME"].map(str::to_owned);
    for line in opening.into_iter().chain(recipients.iter().map(|to| format!("RCPT TO:<{to}>"))) {
        let reply = dialog.command(&line).unwrap();
        assert!(reply.starts_with("250"), "{line}: {reply}");
    }
    assert!(dialog.command("DATA").unwrap().starts_with("354"));
    let header = "From: sales@corp.example\r\nSubject: Prices\r\nMIME-Version: 1.0\r\n\
                  Content-Type: text/html; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n\r\n";
    let line = "<tr><td>Schl\u{fc}ssel 4711</td><td>1,234.89</td></tr>".repeat(40) + "\r\n";
    let reply = dialog.command(&format!("{header}{}.", line.repeat((bytes - header.len()) / line.len()))).unwrap();
    assert!(reply.starts_with("250"), "{reply}");
}

/// How long a small message takes to reach the next hop.
fn print_one(hop: &Hop, target: SocketAddr, number: usize) -> Duration {
    let (began, to) = (Instant::now(), format!("desk{number}@d0.example"));
    let outcome = Device::new("127.0.31.8", target).send(&format!("scan{number}"), &to);
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    until(START, "the printer's message arrives", || hop.arrivals(&to).pop());
    ran_since(began)
}

fn terms_and_takeovers(cluster: &TestCluster) -> [[u64; 2]; 3] {
    let names = ["posthouse_raft_term", "posthouse_shadow_taken_over_total"];
    [0, 1, 2].map(|node| names.map(|name| metric(cluster, node, name)))
}

/// The sum over all labels.
fn metric(cluster: &TestCluster, node: usize, name: &str) -> u64 {
    let (_, page) = cluster.node_page(node, "/metrics");
    let lines = page.lines().filter(|line| line.starts_with(name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).reduce(|sum, one| sum + one).expect(name)
}

/// A next hop with STARTTLS that keeps no whole message in memory.
struct Hop {
    addr: SocketAddr,
    tls: TlsServer,
    by_recipient: Mutex<BTreeMap<String, Vec<Arrival>>>,
}

#[derive(Clone)]
struct Arrival {
    start: String,
    bytes: usize,
    digest: Vec<u8>,
}

impl Hop {
    fn start(tls: TlsServer) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // It stands for many servers. A full backlog would delay the printer's message by a second.
        socket2::SockRef::from(&listener).listen(2048).unwrap();
        let hop = Arc::new(Self { addr: listener.local_addr().unwrap(), tls, by_recipient: Mutex::default() });
        let serving = Arc::clone(&hop);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let hop = Arc::clone(&serving);
                std::thread::spawn(move || hop.converse(stream));
            }
        });
        hop
    }

    fn arrivals(&self, recipient: &str) -> Vec<Arrival> {
        self.by_recipient.lock().unwrap().get(recipient).cloned().unwrap_or_default()
    }

    fn converse(&self, mut plain: TcpStream) -> Result<()> {
        plain.set_nodelay(true)?;
        plain.say("220 hop.example")?;
        plain.line()?;
        plain.say("250-hop.example\r\n250 STARTTLS")?;
        assert_eq!(plain.line()?, "STARTTLS");
        plain.say("220 go on")?;
        let (mut stream, mut recipient) = (self.tls.accept(plain), String::new());
        loop {
            let line = stream.line()?;
            match line.get(..4) {
                Some("EHLO") => stream.say("250-hop.example\r\n250-8BITMIME")?,
                Some("RCPT") => recipient = line.split(['<', '>']).nth(1).unwrap().to_owned(),
                Some("DATA") => {
                    stream.say("354 go on")?;
                    let arrival = mail_data(&mut stream)?;
                    self.by_recipient.lock().unwrap().entry(recipient.clone()).or_default().push(arrival);
                }
                Some("QUIT") => return stream.say("221 bye"),
                _ => {}
            }
            stream.say("250 OK")?;
        }
    }
}

/// Without PIPELINING nothing follows the end of mail data.
fn mail_data(stream: &mut impl Read) -> Result<Arrival> {
    const END: &[u8] = b"\r\n.\r\n";
    let (mut buffer, mut hash) = (vec![0; 16 * KIB], Context::new(&SHA256));
    let (mut start, mut tail, mut bytes) = (String::new(), Vec::new(), 0);
    while !tail.ends_with(END) {
        let count @ 1.. = stream.read(&mut buffer)? else { return Err(ErrorKind::UnexpectedEof.into()) };
        if start.len() < 2 * KIB {
            start.push_str(&String::from_utf8_lossy(&buffer[..count.min(2 * KIB)]));
        }
        hash.update(&buffer[..count]);
        bytes += count;
        tail.drain(..tail.len().saturating_sub(END.len()));
        tail.extend_from_slice(&buffer[..count]);
    }
    Ok(Arrival { start, bytes, digest: hash.finish().as_ref().to_vec() })
}
