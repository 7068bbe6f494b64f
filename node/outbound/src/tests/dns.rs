//! Hostile and broken name servers (RFC 5321 §5.1, RFC 7505). Only a definite answer is a permanent failure, and forged
//! answers are never used.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_policy::route::{AddressSpace, SendTls};
use posthouse_runtime::shutdown::Scope;
use posthouse_smtp::mail::{Domain, Reply};
use tokio::time::Instant;

use super::dns_stub::{
    A, AAAA, FORMERR, MX, NOERROR, NOTIMP, NS, NXDOMAIN, Packet, Query, REFUSED, SERVFAIL, Script, Stub, a, aaaa,
    cname, mx, question, record, record_of, wire,
};
use crate::connections::connect::CONNECTS_MAX;
use crate::dns::name_server::Silence;
use crate::dns::{MX_RECORDS_MAX, alternate_families};
use crate::fake::{FakeNextHop, FakeReplies, outbound};
use crate::*;

/// The address of the good next hop, and one without a listener.
const GOOD: [u8; 4] = [127, 0, 0, 1];
const DEAD: [u8; 4] = [127, 0, 0, 2];
/// The target of forged and forbidden answers. A next hop listens there and must never get a connection.
const EVIL: [u8; 4] = [127, 0, 0, 66];

/// The answers, by the first label of the domain.
fn script() -> Script {
    Arc::new(|query: &Query| {
        let labels: Vec<&str> = query.name.split('.').collect();
        let name = query.name.as_str();
        let ok = |answers: Vec<Vec<u8>>| vec![Packet::to(query, NOERROR, answers).bytes()];
        let code = |code| vec![Packet::to(query, code, vec![]).bytes()];
        let forged = || Packet::to(query, NOERROR, vec![mx(name, 1, "evil.hosts.example")]);
        // Hosts, by their first label.
        if query.name.ends_with("hosts.example") {
            return match (labels[0], query.kind) {
                ("good" | "good2" | "plain", A) => ok(vec![a(name, GOOD)]),
                ("dead" | "dead2", A) => ok(vec![a(name, DEAD)]),
                ("evil", A) => ok(vec![a(name, EVIL)]),
                ("zero", A) => ok(vec![a(name, [0, 0, 0, 0])]),
                ("metadata", A) => ok(vec![a(name, [169, 254, 169, 254])]),
                ("multicast", A) => ok(vec![a(name, [224, 0, 0, 1])]),
                ("linklocal", AAAA) => ok(vec![aaaa(name, "fe80::1")]),
                ("member", A) => ok(vec![a(name, [192, 0, 2, 77])]),
                ("alias", A | AAAA) => {
                    let target = "good.hosts.example";
                    let mut answers = vec![cname(name, target)];
                    answers.extend((query.kind == A).then(|| a(target, GOOD)));
                    ok(answers)
                }
                ("broken", _) => code(SERVFAIL),
                ("halfbroken", A) => code(SERVFAIL),
                ("six" | "both", AAAA) => ok(vec![aaaa(name, "::1")]),
                ("both", A) => ok(vec![a(name, GOOD)]),
                ("missing", _) => code(NXDOMAIN),
                (many, A) if many.starts_with("many") => {
                    let number: u8 = many[4..].parse().unwrap_or(0);
                    ok(vec![a(name, [127, 0, 1, number])])
                }
                _ => ok(vec![]),
            };
        }
        let to = |hosts: &[(u16, &str)]| {
            let full = |host: &str| if host.is_empty() { String::new() } else { format!("{host}.hosts.example") };
            ok(hosts.iter().map(|(preference, host)| mx(name, *preference, &full(host))).collect())
        };
        match (labels[0], query.kind) {
            ("plain", MX) => to(&[(10, "good")]),
            ("second", MX) => to(&[(10, "dead"), (20, "good")]),
            ("equal", MX) => to(&[(10, "dead"), (10, "good"), (10, "dead2")]),
            ("unsorted", MX) => to(&[(30, "evil"), (5, "good")]),
            ("twice", MX) => to(&[(5, "good"), (10, "good"), (10, "good")]),
            ("implicit" | "refusedmx", A) => ok(vec![a(name, GOOD)]),
            ("implicit", _) => ok(vec![]),
            ("refusedmx", MX) => code(REFUSED),
            ("null", MX) => to(&[(0, "")]),
            ("nullten", MX) => to(&[(10, "")]),
            ("nullandmore", MX) => to(&[(0, ""), (10, "good")]),
            ("nxdomain", _) => code(NXDOMAIN),
            ("nothing", _) => ok(vec![]),
            ("servfail", _) => code(SERVFAIL),
            ("formerr", _) => code(FORMERR),
            ("notimp", _) => code(NOTIMP),
            ("refused", _) => code(REFUSED),
            ("referral", _) => {
                let authority = vec![record("example", NS, &wire("ns.example"))];
                vec![Packet { authority, ..Packet::to(query, NOERROR, vec![]) }.bytes()]
            }
            ("silent", _) => vec![],
            ("servfaila", MX) => ok(vec![]),
            ("servfaila", _) => code(SERVFAIL),
            ("wrongid", _) => vec![Packet { id: query.id ^ 1, ..forged() }.bytes()],
            ("everyid", MX) => {
                // Forged answers with every id but the right one, then the real answer.
                let mut packets: Vec<_> =
                    (1..200).map(|guess| Packet { id: query.id.wrapping_add(guess), ..forged() }.bytes()).collect();
                packets.extend(to(&[(10, "good")]));
                packets
            }
            ("otherquestion", MX) => {
                let mut packets = vec![Packet { question: question("other.example", MX), ..forged() }.bytes()];
                packets.extend(to(&[(10, "good")]));
                packets
            }
            ("otherkind", MX) => {
                let mut packets = vec![Packet { question: question(name, A), ..forged() }.bytes()];
                packets.extend(to(&[(10, "good")]));
                packets
            }
            ("elsewhere", MX) => {
                // Forged answers with the right id, from another port and another address, before the real one.
                for forger in [SocketAddr::new(query.server.ip(), 0), SocketAddr::from((EVIL, query.server.port()))] {
                    let socket = UdpSocket::bind(forger).unwrap();
                    socket.send_to(&forged().bytes(), query.from).unwrap();
                }
                to(&[(10, "good")])
            }
            ("othername", MX) => ok(vec![mx("unasked.example", 1, "evil.hosts.example")]),
            ("echo", _) => vec![Packet { flags: 0x0100, ..forged() }.bytes()],
            ("truncated", MX) if !query.tcp => vec![Packet { flags: 0x8380, ..Packet::to(query, 0, vec![]) }.bytes()],
            ("truncated", MX) => to(&[(10, "good")]),
            ("truncatedonly", _) if !query.tcp => {
                vec![Packet { flags: 0x8380, ..Packet::to(query, 0, vec![]) }.bytes()]
            }
            ("truncatedonly", _) => vec![],
            ("garbage", _) => vec![[&query.id.to_be_bytes()[..], b"not a name server at all"].concat()],
            ("short", _) => vec![query.id.to_be_bytes().to_vec()],
            ("headeronly", _) => vec![Packet::to(query, 0, vec![]).bytes()[..12].to_vec()],
            ("pointerloop", _) => {
                // A compression pointer to itself (RFC 1035 §4.1.4).
                let at = u16::try_from(Packet::to(query, 0, vec![]).question.len() + 12).unwrap();
                let owner = (0xc000 | at).to_be_bytes();
                let rest = &record("", MX, &[0, 10, 0xc0, 12])[1..];
                let mut packet = Packet::to(query, 0, vec![[&owner[..], rest].concat()]);
                packet.authority.clear();
                vec![packet.bytes()]
            }
            ("longdata", _) => {
                let mut packet = forged().bytes();
                let at = packet.len() - wire("evil.hosts.example").len() - 4;
                packet[at..at + 2].copy_from_slice(&60_000_u16.to_be_bytes());
                vec![packet]
            }
            ("manysaid", _) => vec![Packet { answer_count: Some(65_535), ..forged() }.bytes()],
            ("chaos", MX) => {
                let data = [vec![0, 1], wire("evil.hosts.example")].concat();
                ok(vec![record_of(name, MX, 3, 60, &data)])
            }
            ("forever", MX) => {
                let data = [vec![0, 10], wire("good.hosts.example")].concat();
                ok(vec![record_of(name, MX, 1, u32::MAX, &data)])
            }
            ("alias", MX) => to(&[(10, "alias")]),
            ("six" | "both", MX) => to(&[(10, labels[0])]),
            ("renamed", MX) => ok(vec![cname(name, "plain.example"), mx("plain.example", 10, "good.hosts.example")]),
            ("renamedloop", _) => ok(vec![cname(name, "renamedloop2.example"), cname("renamedloop2.example", name)]),
            ("missinghost", MX) => to(&[(10, "missing")]),
            ("brokenhost", MX) => to(&[(10, "broken")]),
            ("mixed", MX) => to(&[(10, "missing"), (20, "broken")]),
            ("halfbrokenhost", MX) => to(&[(10, "halfbroken")]),
            ("missingandgood", MX) => to(&[(10, "missing"), (20, "good")]),
            ("zero", MX) => to(&[(10, "zero")]),
            ("metadata", MX) => to(&[(10, "metadata")]),
            ("multicast", MX) => to(&[(10, "multicast")]),
            ("linklocal", MX) => to(&[(10, "linklocal")]),
            ("member", MX) => to(&[(10, "member")]),
            ("memberandgood", MX) => to(&[(10, "member"), (20, "good")]),
            ("self", MX) => ok(vec![mx(name, 10, "relay.example")]),
            ("selflower", MX) => {
                let mut hosts = vec![mx(name, 10, "relay.example"), mx(name, 20, "evil.hosts.example")];
                hosts.insert(0, mx(name, 5, "dead.hosts.example"));
                ok(hosts)
            }
            ("ourname", MX) => ok(vec![mx(name, 10, "N1.relay.example"), mx(name, 20, "evil.hosts.example")]),
            ("selfequal", MX) => ok(vec![mx(name, 10, "RELAY.example"), mx(name, 10, "evil.hosts.example")]),
            ("hundred", MX) => {
                let answers = (0..100).map(|index| mx(name, index, &format!("many{index}.hosts.example"))).collect();
                match query.tcp {
                    true => ok(answers),
                    // Too large for UDP: the truncated flag.
                    false => vec![Packet { flags: 0x8380, ..Packet::to(query, 0, vec![]) }.bytes()],
                }
            }
            _ => code(NXDOMAIN),
        }
    })
}

struct TestSetup {
    outbound: Outbound,
    good: FakeNextHop,
    evil: FakeNextHop,
    stub: Stub,
}

/// A DNS client that uses `stub`.
fn dns_client(stub: &Stub, timeout: Duration) -> Dns {
    Dns::new(&DnsSettings { servers: vec![stub.addr], timeout, attempts: 1 }).unwrap()
}

async fn test_setup(scope: &Scope) -> TestSetup {
    let stub = Stub::start(scope, script()).await;
    let good = FakeNextHop::start(scope, FakeReplies::default()).await;
    let evil = FakeNextHop::start_on(scope, SocketAddr::from((EVIL, good.addr.port())), FakeReplies::default()).await;
    let mut outbound = outbound(None);
    outbound.dns = dns_client(&stub, DnsSettings::default().timeout);
    outbound.mx = MxRules { port: good.addr.port(), loopback_allowed: true };
    outbound.cluster = Arc::new(|| ClusterAddresses {
        names: ["n1.relay.example".to_owned()].into(),
        sockets: ["192.0.2.77:2525".parse().unwrap()].into(),
    });
    TestSetup { outbound, good, evil, stub }
}

fn by_mx() -> SendConnector {
    let mut route = SendConnector::new("mx");
    (route.mx, route.address_spaces, route.tls) = (true, vec![AddressSpace::All], SendTls::Off);
    route.check().unwrap();
    route
}

/// `delivers`, `bounces CODE ENHANCED`, or `defers`.
async fn outcome(outbound: &Outbound, label: &str) -> (String, String) {
    // Failures of other domains' servers must not matter.
    outbound.health.forget();
    let domain = Domain::parse(&format!("{label}.example")).unwrap();
    match outbound.connect(&by_mx(), Some(&domain)).await {
        Ok(connection) => {
            let hop = connection.next_hop().to_owned();
            connection.quit().await;
            ("delivers".to_owned(), hop)
        }
        Err(none) if none.reply.code.is_permanent() => {
            let enhanced = none.reply.enhanced.map(|code| code.to_string()).unwrap_or_default();
            (format!("bounces {} {enhanced}", none.reply.code.0), none.reply.to_string())
        }
        Err(none) => ("defers".to_owned(), none.reply.to_string()),
    }
}

#[tokio::test]
async fn only_definite_dns_answers_are_permanent() {
    let scope = Scope::new();
    let TestSetup { mut outbound, good, evil, stub } = test_setup(&scope).await;
    // Short timeouts only where no answer is expected, because the test machine may be slow.
    let (patient, hasty) = (outbound.dns.clone(), dns_client(&stub, Duration::from_millis(300)));
    let table = [
        ("plain", "delivers"),
        ("second", "delivers"),
        ("equal", "delivers"),
        ("unsorted", "delivers"),
        ("twice", "delivers"),
        ("implicit", "delivers"),
        ("nullandmore", "delivers"),
        ("everyid", "delivers"),
        ("otherquestion", "delivers"),
        ("otherkind", "delivers"),
        ("elsewhere", "delivers"),
        ("truncated", "delivers"),
        ("forever", "delivers"),
        ("alias", "delivers"),
        ("renamed", "delivers"),
        ("missingandgood", "delivers"),
        ("null", "bounces 556 5.1.10"),
        ("nullten", "bounces 556 5.1.10"),
        ("nxdomain", "bounces 550 5.1.2"),
        ("nothing", "bounces 550 5.4.4"),
        ("missinghost", "bounces 550 5.4.4"),
        ("zero", "bounces 550 5.4.4"),
        ("metadata", "bounces 550 5.4.4"),
        ("multicast", "bounces 550 5.4.4"),
        ("linklocal", "bounces 550 5.4.4"),
        ("member", "bounces 554 5.4.6"),
        ("memberandgood", "bounces 554 5.4.6"),
        ("self", "bounces 554 5.4.6"),
        ("ourname", "bounces 554 5.4.6"),
        ("selfequal", "bounces 554 5.4.6"),
        ("selflower", "defers"),
        ("servfail", "defers"),
        ("formerr", "defers"),
        ("notimp", "defers"),
        ("refused", "defers"),
        ("refusedmx", "defers"),
        ("referral", "defers"),
        ("silent", "defers"),
        ("servfaila", "defers"),
        ("wrongid", "defers"),
        ("echo", "defers"),
        ("truncatedonly", "defers"),
        ("garbage", "defers"),
        ("short", "defers"),
        ("headeronly", "defers"),
        ("pointerloop", "defers"),
        ("longdata", "defers"),
        ("manysaid", "defers"),
        ("renamedloop", "bounces 550 5.4.4"),
        ("brokenhost", "defers"),
        ("mixed", "defers"),
        ("halfbrokenhost", "defers"),
        ("hundred", "defers"),
    ];
    let mut wrong = Vec::new();
    for (label, expected) in table {
        outbound.dns = if expected == "defers" { hasty.clone() } else { patient.clone() };
        let (found, words) = outcome(&outbound, label).await;
        if found != expected {
            wrong.push(format!("{label}: {found}, not {expected}: {words}"));
        }
    }
    // Answers to other questions are not used. The resolver library decides what follows from that.
    for label in ["othername", "chaos"] {
        let (found, words) = outcome(&outbound, label).await;
        if found == "delivers" {
            wrong.push(format!("{label}: {words}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(evil.connections.load(Ordering::SeqCst), 0, "forged and forbidden hosts get no connection");
    assert_eq!(good.connections.load(Ordering::SeqCst), 16);
    // With many dead servers at most twenty records are used and five addresses tried.
    let is_many = |query: &&Query| query.name.starts_with("many") && query.kind == A;
    let many = stub.queries.lock().unwrap().iter().filter(is_many).count();
    assert!((CONNECTS_MAX..=MX_RECORDS_MAX).contains(&many), "{many}");
    outbound.dns = patient;
    let (_, words) = outcome(&outbound, "hundred").await;
    assert_eq!(words.matches(": connection refused").count(), CONNECTS_MAX, "{words}");
    scope.end();
}

/// A public name server has no internal names, and must not overrule the internal one.
#[tokio::test]
async fn second_name_server_is_asked_only_without_answer() {
    let scope = Scope::new();
    let TestSetup { mut outbound, stub, .. } = test_setup(&scope).await;
    let saying = async |code: Option<u8>| {
        let packets = move |query: &Query| -> Vec<Vec<u8>> {
            code.iter().map(|&code| Packet::to(query, code, vec![]).bytes()).collect()
        };
        Stub::start(&scope, Arc::new(packets)).await
    };
    let asking_both = |first: &Stub, second: &Stub| {
        let servers = vec![first.addr, second.addr];
        Dns::new(&DnsSettings { servers, ..DnsSettings::default() }).unwrap()
    };
    let public = saying(Some(NXDOMAIN)).await;
    outbound.dns = asking_both(&stub, &public);
    assert_eq!(outcome(&outbound, "plain").await.0, "delivers");
    assert!(public.queries.lock().unwrap().is_empty());
    outbound.dns = asking_both(&public, &stub);
    assert_eq!(outcome(&outbound, "plain").await.0, "bounces 550 5.1.2");
    for code in [REFUSED, SERVFAIL] {
        outbound.dns = asking_both(&saying(Some(code)).await, &stub);
        assert_eq!(outcome(&outbound, "plain").await.0, "delivers", "{code}");
    }
    // Enough for the second one on a slow test machine.
    let (servers, timeout) = (vec![saying(None).await.addr, stub.addr], Duration::from_secs(2));
    outbound.dns = Dns::new(&DnsSettings { servers, timeout, attempts: 0 }).unwrap();
    // The silent server may have the name, so its absence on the other one is not definite.
    for (label, expected) in [("plain", "delivers"), ("nxdomain", "defers"), ("nothing", "defers")] {
        assert_eq!(outcome(&outbound, label).await.0, expected, "{label} behind a silent one");
    }
    scope.end();
}

#[test]
fn name_server_silent_for_an_hour_is_gone() {
    let (mut silence, begin) = (Silence::default(), Instant::now());
    let questions = [(0, true, true), (59, true, true), (60, true, false), (61, false, false), (62, true, true)];
    for (minute, is_silent, may_return) in questions {
        assert_eq!(silence.note(is_silent, begin + Duration::from_secs(minute * 60)), may_return, "minute {minute}");
    }
}

#[tokio::test]
async fn equal_mx_hosts_are_looked_up_concurrently() {
    let scope = Scope::new();
    let TestSetup { mut outbound, .. } = test_setup(&scope).await;
    let (say, hosts) = (script(), Mutex::new(BTreeSet::new()));
    // Answers only after it has received queries for all three hosts.
    let together = move |query: &Query| {
        let mut hosts = hosts.lock().unwrap();
        if query.name.ends_with("hosts.example") {
            hosts.insert(query.name.clone());
        }
        if matches!(hosts.len(), 0 | 3) { say(query) } else { vec![] }
    };
    outbound.dns = dns_client(&Stub::start(&scope, Arc::new(together)).await, DnsSettings::default().timeout);
    let probe = outbound.probe(&by_mx(), Some(&Domain::parse("equal.example").unwrap())).await;
    assert!(probe.hops.len() == 3 && probe.unusable.is_empty(), "{probe:?}");
    scope.end();
}

#[tokio::test]
async fn changed_resolv_conf_is_used_at_once() {
    let scope = Scope::new();
    let TestSetup { mut outbound, stub, .. } = test_setup(&scope).await;
    let (file, port) = (tempfile::NamedTempFile::new().unwrap(), stub.addr.port());
    let name = |server: &str| std::fs::write(file.path(), format!("nameserver {server}\n")).unwrap();
    name("127.0.0.2");
    let servers = vec![SocketAddr::from((DEAD, port))];
    outbound.dns = Dns::new(&DnsSettings { servers, timeout: Duration::from_millis(300), attempts: 0 }).unwrap();
    let (dns, path) = (outbound.dns.clone(), file.path().to_owned());
    scope.spawn_until_ended(async move { dns.follow(&path, port, Duration::from_millis(10)).await });
    assert_eq!(outcome(&outbound, "plain").await.0, "defers");
    name("127.0.0.1");
    let delivers = async { while outcome(&outbound, "plain").await.0 != "delivers" {} };
    tokio::time::timeout(Duration::from_secs(30), delivers).await.expect("the new server is used");
    scope.end();
}

/// RFC 5321 §5.1: neither our own address nor any host with the same or a worse preference gets a connection.
#[tokio::test]
async fn mx_pointing_to_self_is_skipped() {
    let scope = Scope::new();
    let TestSetup { mut outbound, good, evil, .. } = test_setup(&scope).await;
    // `unsorted` has the good host before the evil one, `second` a dead one before the good one.
    let expected = [("plain", "bounces 554 5.4.6"), ("unsorted", "bounces 554 5.4.6"), ("second", "defers")];
    outbound.own = vec![good.addr];
    for (label, expected) in expected {
        let (found, words) = outcome(&outbound, label).await;
        assert_eq!(found, expected, "{label}: {words}");
        assert!(words.contains("the next hop is this node itself: a loop"), "{label}: {words}");
    }
    outbound.own.clear();
    let address = good.addr;
    outbound.cluster = Arc::new(move || ClusterAddresses { sockets: [address].into(), ..ClusterAddresses::default() });
    for (label, expected) in expected {
        let (found, words) = outcome(&outbound, label).await;
        assert_eq!(found, expected, "{label}: {words}");
        assert!(words.contains("the next hop is this cluster itself: a loop"), "{label}: {words}");
    }
    // A smart host at our own address is skipped, but one on another port of the machine is used.
    let mut route = SendConnector::new("smart");
    route.address_spaces = vec![AddressSpace::All];
    let smart_host = |port: u16| format!("good.hosts.example:{port}").parse().unwrap();
    route.smart_hosts = vec![smart_host(address.port())];
    let none = outbound.connect(&route, None).await.unwrap_err();
    assert!(
        none.reply.to_string().contains("451 4.4.6") && none.reply.to_string().contains("a loop"),
        "{}",
        none.reply
    );
    assert_eq!((good.connections.load(Ordering::SeqCst), evil.connections.load(Ordering::SeqCst)), (0, 0));
    let neighbour = FakeNextHop::start(&scope, FakeReplies::default()).await;
    route.smart_hosts.push(smart_host(neighbour.addr.port()));
    outbound.connect(&route, None).await.unwrap().quit().await;
    assert_eq!(neighbour.connections.load(Ordering::SeqCst), 1);
    scope.end();
}

#[tokio::test]
async fn ipv6_is_tried_after_ipv4_fails() {
    let scope = Scope::new();
    let TestSetup { outbound, good, .. } = test_setup(&scope).await;
    let (found, words) = outcome(&outbound, "six").await;
    assert_eq!(found, "defers", "there is no listener yet: {words}");
    let hop_of = async |label: &str| {
        let (found, hop) = outcome(&outbound, label).await;
        assert_eq!(found, "delivers", "{label}: {hop}");
        hop
    };
    let port = good.addr.port();
    let six = FakeNextHop::start_on(&scope, format!("[::1]:{port}").parse().unwrap(), FakeReplies::default()).await;
    assert_eq!(hop_of("both").await, format!("both.hosts.example:{port} [127.0.0.1]"));
    assert_eq!(hop_of("six").await, format!("six.hosts.example:{port} [::1]"));
    outbound.health.failed(&by_mx().name, good.addr, &Reply::new(451, None, "no"), Instant::now());
    outbound.connect(&by_mx(), Some(&Domain::parse("both.example").unwrap())).await.unwrap().quit().await;
    outbound.health.forget();
    assert_eq!((six.connections.load(Ordering::SeqCst), good.connections.load(Ordering::SeqCst)), (2, 1));
    // A route with a source address uses only that family, even while the host is skipped there.
    let (mut route, both) = (by_mx(), Domain::parse("both.example").unwrap());
    route.source_addresses = vec!["127.0.0.1".parse().unwrap()];
    outbound.connect(&route, Some(&both)).await.unwrap().quit().await;
    outbound.health.failed(&route.name, good.addr, &Reply::new(451, None, "no"), Instant::now());
    assert!(outbound.connect(&route, Some(&both)).await.is_err());
    assert_eq!((six.connections.load(Ordering::SeqCst), good.connections.load(Ordering::SeqCst)), (2, 2));
    scope.end();
}

#[test]
fn addresses_alternate_between_families() {
    let addresses = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpAddr>>();
    let many = addresses(&["::1", "::2", "::3", "::4", "::5", "192.0.2.1", "192.0.2.2", "192.0.2.3"]);
    assert_eq!(alternate_families(many), addresses(&["192.0.2.1", "::1", "192.0.2.2", "::2"]));
    assert_eq!(
        alternate_families(addresses(&["192.0.2.1", "192.0.2.2", "::1"])),
        addresses(&["192.0.2.1", "::1", "192.0.2.2"])
    );
}

#[tokio::test]
async fn mx_on_loopback_is_refused_smart_host_is_not() {
    let scope = Scope::new();
    let TestSetup { mut outbound, good, .. } = test_setup(&scope).await;
    outbound.mx.loopback_allowed = false;
    let (found, words) = outcome(&outbound, "plain").await;
    assert_eq!(found, "bounces 550 5.4.4", "{words}");
    assert!(words.contains("an address of the machine itself"), "{words}");
    assert_eq!(good.connections.load(Ordering::SeqCst), 0);
    let mut route = SendConnector::new("smart");
    route.address_spaces = vec![AddressSpace::All];
    route.smart_hosts = vec![format!("good.hosts.example:{}", good.addr.port()).parse().unwrap()];
    outbound.connect(&route, None).await.unwrap().quit().await;
    // Messages wait, because the name of a smart host can be corrected.
    route.smart_hosts = vec!["missing.hosts.example:25".parse().unwrap()];
    let none = outbound.connect(&route, None).await.unwrap_err();
    assert!(none.reply.code.0 == 451, "{}", none.reply);
    scope.end();
}

#[tokio::test]
async fn skipped_servers_are_reported_with_their_replies() {
    let scope = Scope::new();
    let TestSetup { outbound, .. } = test_setup(&scope).await;
    let domain = Domain::parse("hundred.example").unwrap();
    let first = outbound.connect(&by_mx(), Some(&domain)).await.unwrap_err();
    let second = outbound.connect(&by_mx(), Some(&domain)).await.unwrap_err();
    // The second attempt continues where the first stopped.
    let labels = |none: &NoConnection| none.next_hop.split(", ").map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(labels(&first).len(), CONNECTS_MAX);
    assert_eq!(labels(&second)[..CONNECTS_MAX], labels(&first)[..], "skipped, but still reported");
    assert_eq!(labels(&second).len(), 2 * CONNECTS_MAX);
    scope.end();
}
