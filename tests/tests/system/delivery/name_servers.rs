//! Routes by MX behind name servers that are dead, drop signatures, or are BIND. Mail servers have an address for
//! documentation, and no test connects to them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use posthouse_tests::servers::bind::Bind;
use posthouse_tests::servers::http_proxy::HttpProxy;
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::servers::signed_zones::{Signed, sign};
use posthouse_tests::servers::tls_server::{Talk, TestAuthority, TlsServer};
use posthouse_tests::tools::third_party;
use posthouse_tests::{TestCluster, claims, free_port, needs, until};

const SOON: Duration = Duration::from_secs(30);

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_dead_name_server_is_named_in_time() {
    let silent = UdpSocket::bind(local()).unwrap();
    let dns = silent.local_addr().unwrap();
    let cluster = TestCluster::one_node_with(&format!("[dns]\nservers = [\"{dns}\"]\n"));
    cluster.ctl.ok(&["route", "add", "partner.example", "--mx"]);
    let output = cluster.ctl.run(&["route", "test", "a@partner.example"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains(&format!("the name servers ({dns}) did not answer")), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

/// The warnings of `status` that have these words.
fn warnings(cluster: &TestCluster, words: &str) -> Vec<String> {
    let all: Vec<String> = serde_json::from_value(cluster.ctl.json(&["status"])["warnings"].take()).unwrap();
    all.into_iter().filter(|warning| warning.contains(words)).collect()
}

const UNSIGNED: &[(&str, Fact)] = &[
    ("plain.example", Fact::Mx(10, "mx.partner.example")),
    ("partner.example", Fact::Mx(10, "mx.partner.example")),
    ("mx.partner.example", Fact::Address(Ipv4Addr::new(192, 0, 2, 9))),
    ("_mta-sts.partner.example", Fact::Text("v=STSv1; id=1;")),
    ("mta-sts.partner.example", Fact::Address(Ipv4Addr::new(192, 0, 2, 9))),
];

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn policies_behind_a_plain_name_server() {
    needs!("openssl");
    let dns = local();
    name_server::start(dns, UNSIGNED);
    let mut cluster = TestCluster::start_with(&format!("[dns]\nservers = [\"{dns}\"]\n"));
    cluster.ctl.ok(&["route", "add", "plain.example", "partner.example", "--mx"]);
    claims! {
        cluster;
        status_and_test_say_that_dane_is_off,
        policies_come_through_the_proxy,
    }
}

fn status_and_test_say_that_dane_is_off(cluster: &mut TestCluster) {
    // No message was sent.
    let warning = until(SOON, "status warns", || warnings(cluster, "DANE is off on n1, n2, n3").pop());
    assert!(warning.contains("pass no DNSSEC signatures on") && warning.contains("[dns] servers"), "{warning}");
    let is_named = || cluster.ctl.ok(&["route", "test", "a@plain.example"]).contains("DANE is off");
    assert!(is_named());
    let (_, command) = warning.rsplit_once("posthousectl ").unwrap();
    cluster.ctl.ok(&command.split(' ').collect::<Vec<_>>());
    assert!(!is_named() && warnings(cluster, "DANE").is_empty());
}

fn policies_come_through_the_proxy(cluster: &mut TestCluster) {
    let authority = TestAuthority::new(cluster.path());
    let tls = TlsServer::named(cluster.path(), &["mta-sts.partner.example"], Some(&authority));
    let (host, proxy) = (TcpListener::bind(local()).unwrap(), HttpProxy::start());
    proxy.lead_to(host.local_addr().unwrap());
    proxy.require("relay", "horse");
    std::thread::spawn(move || {
        for mut stream in host.incoming().flatten().map(|stream| tls.accept(stream)) {
            while stream.line().is_ok_and(|line| !line.is_empty()) {}
            let policy = "version: STSv1\nmode: enforce\nmx: mx.partner.example\nmax_age: 86400\n";
            let _ = write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{policy}", policy.len());
            let _ = stream.flush();
        }
    });
    let setting = format!("https_proxy=relay@{}", proxy.addr());
    cluster.ctl.ok(&["settings", "set", &setting]);
    cluster.kill_node(0);
    cluster.nodes[0].under = vec!["env".to_owned(), format!("SSL_CERT_FILE={}", authority.certificate.display())];
    cluster.restart_node(0);
    cluster.wait_healthy();
    let rule = || cluster.own_ctl(0).json(&["route", "test", "a@partner.example"])["hops"][0]["tls"].to_string();

    assert!(rule().contains("no MTA-STS policy"), "{}", rule());
    let unread = warnings(cluster, "n1 could not read an MTA-STS policy");
    assert!(unread.len() == 1 && unread[0].contains("it needs a login"), "{unread:?}");
    let file = cluster.path().join("password");
    std::fs::write(&file, "horse\n").unwrap();
    cluster.ctl.ok(&["settings", "set", &setting, "--password-file", file.to_str().unwrap()]);
    until(SOON, "the policy applies", || rule().contains("valid certificate (MTA-STS)").then_some(()));
    assert_eq!(proxy.targets().last().unwrap(), "mta-sts.partner.example:443");
    assert!(warnings(cluster, "MTA-STS").is_empty());
}

/// Records of each signed zone. `KEY` stands for the data of a TLSA record, and `shut` becomes `open` after
/// signing.
const RECORDS: &str = "
dane TLSA KEY
wild MX 10 mx.wild
mx.wild A 192.0.2.9
*._tcp.mx.wild TLSA KEY
wildalias MX 10 mx.wildalias
mx.wildalias A 192.0.2.9
*._tcp.mx.wildalias CNAME dane
renamed MX 10 mx.renamed
mx.renamed A 192.0.2.9
_tcp.mx.renamed DNAME _tcp.other
_25._tcp.other TLSA KEY
emptied MX 10 mx.emptied
mx.emptied A 192.0.2.9
_tcp.mx.emptied DNAME _tcp.empty
*.any MX 10 mx.wild
implicit A 192.0.2.9
balanced MX 10 mx.lb
lb NS ns.example.
forged MX 10 mx.shut.example.
";
/// The three ways in which a signed zone proves that a name does not exist.
const SIGNED: [(&str, Signed); 3] =
    [("nsec.example", Signed::Yes), ("hashed.example", Signed::Hashed), ("optout.example", Signed::OptOut)];

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn dane_behind_bind() {
    needs!(third_party("usr/sbin/named"), "dnssec-keygen", "dnssec-signzone");
    let (dir, dns) = (tempfile::tempdir().unwrap(), local());
    let records = RECORDS.replace("KEY", &format!("3 1 1 {}", "00".repeat(32)));
    let mut zones: Vec<_> = SIGNED.iter().map(|(name, signed)| (*name, *signed, records.as_str())).collect();
    zones.extend([
        ("open.example", Signed::No, "@ MX 10 mx\nmx A 192.0.2.9\n"),
        ("example", Signed::Yes, "ns A 127.0.0.1\nnsec NS ns\nhashed NS ns\noptout NS ns\nopen NS ns\n"),
        (".", Signed::Yes, "example. NS ns.example.\nns.example. A 127.0.0.1\n"),
    ]);
    let anchor = sign(dir.path(), &zones);
    for index in 0..SIGNED.len() {
        let file = dir.path().join(format!("{index}.signed"));
        let mut zone = std::fs::read(&file).unwrap();
        let at = memchr::memmem::find(&zone, b"\x04shut").unwrap();
        zone[at + 1..at + 5].copy_from_slice(b"open");
        std::fs::write(&file, zone).unwrap();
    }
    let balancer = local();
    name_server::start_for_addresses(balancer, Ipv4Addr::new(192, 0, 2, 9));
    let forward = format!("{{ type forward; forward only; forwarders {{ 127.0.0.1 port {}; }}; }};", balancer.port());
    let forwarded = SIGNED.map(|(zone, _)| format!("zone \"lb.{zone}\" {forward}")).join("\n");
    let _bind = Bind::start(None, dir.path(), dns, &zones, &forwarded);
    let log = dir.path().join("named.log");
    until(SOON, "BIND runs", || std::fs::read_to_string(&log).ok()?.contains("all zones loaded").then_some(()));
    let lines = format!("[dns]\nservers = [\"{dns}\"]\ntrust_anchor_file = \"{}\"\n", anchor.display());
    let mut cluster = TestCluster::one_node_with(&lines);
    cluster.ctl.ok(&["route", "add", "*.example", "--mx", "--name", "world"]);
    claims! {
        cluster;
        wildcards_and_dname_lead_to_their_records,
        an_unsigned_sub_zone_needs_no_dane,
        a_changed_mx_record_makes_mail_wait,
    }
    assert!(warnings(&cluster, "DANE").is_empty());
}

/// What the mail server of `domain` must prove, or why it must not be used.
fn rule(cluster: &TestCluster, domain: &str) -> String {
    let tested = cluster.ctl.json(&["route", "test", &format!("a@{domain}")]);
    tested["hops"][0]["tls"].as_str().or_else(|| tested["verdict"].as_str()).unwrap().to_owned()
}

fn wildcards_and_dname_lead_to_their_records(cluster: &mut TestCluster) {
    // With opt-out, nothing proves that a wildcard applies (RFC 5155 §9.2).
    for (zone, _) in &SIGNED[..2] {
        for name in ["wild", "wildalias", "renamed", "x.any"] {
            let found = rule(cluster, &format!("{name}.{zone}"));
            assert!(found.ends_with("name (DANE)"), "{name}.{zone}: {found}");
        }
        assert_eq!(rule(cluster, &format!("emptied.{zone}")), "TLS if it is offered (route)", "{zone}");
    }
}

fn an_unsigned_sub_zone_needs_no_dane(cluster: &mut TestCluster) {
    for (zone, _) in SIGNED {
        assert_eq!(rule(cluster, &format!("balanced.{zone}")), "TLS if it is offered (route)", "{zone}");
    }
}

fn a_changed_mx_record_makes_mail_wait(cluster: &mut TestCluster) {
    let without_dane = "TLS if it is offered (route)";
    for (zone, _) in SIGNED {
        let found = rule(cluster, &format!("forged.{zone}"));
        assert!(found.starts_with("would wait") && found.contains("signatures are not valid (MX records"), "{found}");
    }
    for domain in ["open.example", "implicit.nsec.example", "implicit.hashed.example", "implicit.optout.example"] {
        assert_eq!(rule(cluster, domain), without_dane, "{domain}");
    }
    assert!(!rule(cluster, "x.any.optout.example").starts_with("would wait"));
    cluster.ctl.ok(&["route", "add", "forged.nsec.example", "--mx", "--dane", "no"]);
    assert_eq!(rule(cluster, "forged.nsec.example"), without_dane);
}
