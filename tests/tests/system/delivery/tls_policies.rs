//! The TLS policies that recipients' domains publish: what administrators see of them, and what they do to messages.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::faults::strikes::node_address;
use posthouse_tests::servers::bind::Bind;
use posthouse_tests::servers::mail_server::MailServer;
use posthouse_tests::servers::signed_zones::{Signed, SignedZones, sign};
use posthouse_tests::servers::tls_server::{Talk, TestAuthority, TlsServer};
use posthouse_tests::tools::{Clocks, third_party};
use posthouse_tests::{Ability, Device, Outcome, TestCluster, needs, until};
use serde_json::Value;

/// Long enough for a second attempt, which follows after a minute.
const SOON: Duration = Duration::from_secs(150);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn route_test_says_what_a_domain_demands() {
    needs!("dnssec-keygen", "dnssec-signzone");
    let dir = tempfile::tempdir().unwrap();
    let wrong = "00".repeat(32);
    // The address is for documentation: nothing is sent there.
    let server = |name: &str| format!("{name} MX 10 mx.{name}\nmx.{name} A 192.0.2.9\n");
    let named = format!("{}_25._tcp.mx.named TLSA 3 1 1 {wrong}\n", server("named"));
    let policy = "_mta-sts.host TXT \"v=STSv1; id=1;\"\nmta-sts.host A 127.0.0.1\n";
    let zones = SignedZones::start(
        dir.path(),
        &[
            ("signed.example", Signed::Yes, &named),
            ("plain.example", Signed::No, &format!("{}{}{policy}", server("x"), server("host"))),
            ("expired.example", Signed::Expired, &server("x")),
            ("example", Signed::Yes, "ns A 127.0.0.1\nsigned NS ns\nplain NS ns\nexpired NS ns\n"),
            (".", Signed::Yes, "example. NS ns.example.\nns.example. A 127.0.0.1\n"),
        ],
    );
    let anchor = zones.trust_anchor.display();
    let cluster = TestCluster::one_node_with(&format!(
        "[dns]\nservers = [\"{}\"]\ntrust_anchor_file = \"{anchor}\"\n",
        zones.addr
    ));
    let domains = ["*.signed.example", "*.plain.example", "*.expired.example"];
    cluster.ctl.ok(&[&["route", "add"], &domains[..], &["--mx", "--name", "world"]].concat());
    let test = |domain: &str| cluster.ctl.json(&["route", "test", &format!("a@{domain}")]);
    let says = |found: &Value, words: &[&str]| {
        let text = found.as_str().unwrap_or_default();
        assert!(words.iter().all(|word| text.contains(word)), "{words:?}: {found}");
    };
    says(&test("named.signed.example")["hops"][0]["tls"], &["TLSA records of mx.named.signed.example", "(DANE)"]);
    says(&test("x.plain.example")["hops"][0]["tls"], &["TLS if it is offered (route)"]);
    says(&test("host.plain.example")["hops"][0]["tls"], &["no MTA-STS policy", "no request of ours"]);
    let expired = test("x.expired.example");
    assert_eq!(expired["deliverable"].as_bool(), Some(false), "{expired}");
    says(&expired["unusable"][0]["reply"], &["DANE: the DNSSEC signatures are not valid"]);

    cluster.ctl.ok(&["route", "set", "world", "--dane", "no"]);
    says(&test("named.signed.example")["hops"][0]["tls"], &["(route)"]);
    cluster.ctl.ok(&["settings", "set", "dane=off"]);
    cluster.ctl.ok(&["route", "set", "world", "--dane", ""]);
    says(&test("x.expired.example")["hops"][0]["tls"], &["(route)"]);
    cluster.ctl.ok(&["route", "set", "world", "--dane", "yes"]);
    says(&test("named.signed.example")["hops"][0]["tls"], &["(DANE)"]);
    let (_, said) = cluster.ctl.fails(&["route", "set", "default", "--dane", "yes"]);
    assert!(said.contains("dane belongs to a route that delivers by MX"), "{said}");
}

/// The name server, and the host of the MTA-STS policies.
const WORLD: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 1);
const FRONT: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 21);

/// The mail server of one domain.
struct Domain {
    name: &'static str,
    /// The last number of its address.
    host: u8,
    tls: Option<TlsServer>,
    /// Its TLSA record names this certificate.
    named: Option<TlsServer>,
    /// The mode of its MTA-STS policy.
    mode: &'static str,
}

impl Domain {
    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 98, 26, self.host)
    }

    /// Its records, relative to the zone.
    fn records(&self) -> String {
        let (name, address) = (self.name.split('.').next().unwrap(), self.address());
        let mut text = format!("{name} MX 10 mx.{name}\nmx.{name} A {address}\n");
        text += &format!("_smtp._tls.{name} TXT \"v=TLSRPTv1; rua=mailto:tls@{name}.reports.example\"\n");
        if let Some(named) = &self.named {
            text += &format!("_25._tcp.mx.{name} TLSA 3 1 1 {}\n", named.key_sha256());
        }
        if !self.mode.is_empty() {
            text += &format!("_mta-sts.{name} TXT \"v=STSv1; id=1;\"\nmta-sts.{name} A {WORLD}\n");
        }
        text
    }
}

/// Serves the MTA-STS policies of all domains.
fn serve_policies(tls: &TlsServer, domains: &[Domain]) {
    let listener = TcpListener::bind((WORLD, 443)).unwrap();
    let (tls, modes) = (tls.clone(), domains.iter().map(|domain| (domain.name, domain.mode)).collect::<Vec<_>>());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut stream = tls.accept(stream);
            let mut host = String::new();
            while let Some(line) = stream.line().ok().filter(|line| !line.is_empty()) {
                if let Some(value) = line.to_ascii_lowercase().strip_prefix("host: mta-sts.") {
                    host = value.to_owned();
                }
            }
            let Some((name, mode)) = modes.iter().find(|(name, _)| *name == host) else { continue };
            let policy = format!("version: STSv1\nmode: {mode}\nmx: mx.{name}\nmax_age: 86400\n");
            let head = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n", policy.len());
            let _ = stream.say(&head).and_then(|()| stream.write_all(policy.as_bytes())).and_then(|()| stream.flush());
        }
    });
}

/// The JSON in a message with a TLS report.
fn report_in(message: &str) -> Value {
    let message = message.replace("\r\n", "\n");
    let begin = message.find("Content-Type: application/tlsrpt+gzip").expect("the report is attached");
    let body = message[begin..].split("\n\n").nth(1).unwrap();
    let text: String = body.lines().take_while(|line| !line.starts_with("--")).collect();
    let mut unzip = Command::new("gzip").arg("-dc").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    unzip.stdin.take().unwrap().write_all(&STANDARD.decode(text).unwrap()).unwrap();
    let mut json = String::new();
    unzip.stdout.take().unwrap().read_to_string(&mut json).unwrap();
    assert!(unzip.wait().unwrap().success());
    serde_json::from_str(&json).unwrap()
}

/// Uses separate machines, because mail servers listen on port 25 and not on loopback. Needs root.
#[test]
#[ignore = "extended: needs a large server"]
fn mail_leaves_as_domains_demand() {
    needs!(Ability::Networks, third_party("usr/sbin/named"), "dnssec-keygen", "dnssec-signzone", "openssl");
    let dir = tempfile::tempdir().unwrap();
    let authority = TestAuthority::new(dir.path());
    let server = |name: &str, authority| Some(TlsServer::named(dir.path(), &[&format!("mx.{name}")], authority));
    let (ours, other) = (server("right.signed.example", None), server("other.example", None));
    let domain = |name, host, tls, named, mode| Domain { name, host, tls, named, mode };
    let [right, wrong, clear] = ["right.signed.example", "wrong.signed.example", "clear.signed.example"];
    let [enforced, broken, tested] = ["enforced.plain.example", "broken.plain.example", "tested.plain.example"];
    let domains = [
        domain(right, 1, ours.clone(), ours.clone(), ""),
        domain(wrong, 2, other, ours.clone(), ""),
        domain(clear, 3, None, ours, ""),
        domain(enforced, 4, server(enforced, Some(&authority)), None, "enforce"),
        domain(broken, 5, server(broken, None), None, "enforce"),
        domain(tested, 6, server(tested, None), None, "testing"),
    ];
    let hosts: Vec<String> = domains.iter().map(|domain| format!("mta-sts.{}", domain.name)).collect();
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let policies = TlsServer::named(dir.path(), &hosts, Some(&authority));
    let records = |zone: &str| -> String {
        domains.iter().filter(|domain| domain.name.ends_with(zone)).map(Domain::records).collect()
    };
    let delegations = format!("ns A {WORLD}\nsigned NS ns\nplain NS ns\n");
    let root = format!("example. NS ns.example.\nns.example. A {WORLD}\n");
    let (signed, plain) = (records(".signed.example"), records(".plain.example"));
    let zones = [
        ("signed.example", Signed::Yes, signed.as_str()),
        ("plain.example", Signed::No, &plain),
        ("example", Signed::Yes, &delegations),
        (".", Signed::Yes, &root),
    ];
    let anchor = sign(dir.path(), &zones);

    let mut lab = Lab::new();
    lab.host("n1", &[node_address(0)]);
    let addresses: Vec<Ipv4Addr> = [WORLD, FRONT].into_iter().chain(domains.iter().map(Domain::address)).collect();
    lab.host("world", &addresses);
    lab.owns("world", "10.98.31.0/24");
    let _bind = Bind::start(Some(&lab.netns("world")), dir.path(), (WORLD, 53).into(), &zones, "");
    let place = |name: &str, _: &Path| {
        let (host, address) = match name {
            "sink" => ("world", WORLD),
            "front" => ("world", FRONT),
            node => (node, node_address(0)),
        };
        Place { address: address.into(), netns: Some(lab.netns(host)) }
    };
    let lines = format!("[dns]\nservers = [\"{WORLD}:53\"]\ntrust_anchor_file = \"{}\"\n", anchor.display());
    let mut cluster = TestCluster::start_on(&Stage {
        nodes: 1,
        place: &place,
        listen: FRONT.into(),
        target: FRONT.into(),
        devices: "10.98.31.0/24",
        node_lines: &lines,
        ..Stage::loopback()
    });
    let (servers, authority) = cluster.at_devices(|| {
        serve_policies(&policies, &domains);
        let start = |domain: &Domain| MailServer::start(SocketAddr::from((domain.address(), 25)), domain.tls.as_ref());
        (domains.each_ref().map(start), authority.certificate.display().to_string())
    });
    cluster.ctl.ok(&["route", "add", "*.signed.example", "*.plain.example", "--mx", "--name", "world"]);
    cluster.ctl.ok(&["settings", "set", "tls_report_sender=tls@corp.example"]);
    // The node trusts the authority, and its clocks can be moved.
    let clocks = Clocks::new(dir.path());
    cluster.kill_node(0);
    cluster.nodes[0].under = [&clocks.under[..], &[format!("SSL_CERT_FILE={authority}")]].concat();
    cluster.restart_node(0);
    cluster.wait_healthy();

    let device = Device::new("10.98.31.7", cluster.nodes[0].smtp);
    for domain in &domains {
        let outcome = cluster.at_devices(|| device.send(domain.name, &format!("a@{}", domain.name)));
        assert!(matches!(outcome, Outcome::Promised(_)), "{}: {outcome:?}", domain.name);
    }
    for (domain, server, expected) in [
        (right, &servers[0], ""),
        (wrong, &servers[1], "DANE: its certificate is not accepted: it matches no TLSA record"),
        (clear, &servers[2], "DANE: the next hop does not offer TLS"),
        (enforced, &servers[3], ""),
        (broken, &servers[4], "MTA-STS: its certificate"),
        (tested, &servers[5], ""),
    ] {
        if expected.is_empty() {
            let arrived = until(SOON, domain, || server.messages().pop());
            assert!(arrived.over_tls && arrived.text.contains(&format!("message {domain}\n")), "{arrived:?}");
            continue;
        }
        until(SOON, &format!("{domain} is refused: {expected}"), || {
            let listed = cluster.ctl.json(&["queue", "list", "--domain", domain]);
            listed["messages"][0]["last_error"].as_str()?.contains(expected).then_some(())
        });
        assert!(server.messages().is_empty(), "{domain}");
    }

    // The next day, each domain learns how connections to it went.
    clocks.move_by(Duration::from_secs(30 * 3600), Duration::from_secs(301));
    for (domain, kind, result) in [
        (right, "tlsa", ""),
        (wrong, "tlsa", "validation-failure"),
        (clear, "tlsa", "starttls-not-supported"),
        (enforced, "sts", ""),
        (broken, "sts", "certificate-not-trusted"),
        (tested, "sts", "certificate-not-trusted"),
    ] {
        let report = report_in(&cluster.message_with(&format!("Subject: Report Domain: {domain}")));
        assert_eq!(report["contact-info"], "tls@corp.example", "{report}");
        // Name servers that are late for a moment count under another policy.
        let mut policies = report["policies"].as_array().unwrap().iter();
        let policy = policies.find(|policy| policy["policy"]["policy-type"] == kind).expect(domain);
        let has = |field: &str| policy["summary"][format!("total-{field}-session-count")].as_u64().unwrap() > 0;
        assert_eq!([has("successful"), has("failure")], [result.is_empty(), !result.is_empty()], "{report}");
        let first = policy["failure-details"][0]["result-type"].as_str();
        assert_eq!(first.unwrap_or_default(), result, "{report}");
    }
}
