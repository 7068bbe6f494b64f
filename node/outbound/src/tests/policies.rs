//! What domains publish about TLS: DANE with signed zones, MTA-STS with a policy host, and messages with demands.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, unreachable_pub)]
#[path = "../../../../tests/src/servers/signed_zones.rs"]
mod signed_zones;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_policy::route::{AddressSpace, SendConnector, SendTls};
use posthouse_runtime::certificate_rule::provider;
use posthouse_runtime::shutdown::Scope;
use posthouse_smtp::mail::{Domain, TlsDemand};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use self::signed_zones::{Signed, SignedZones, TLSA};
use super::EHLO_TLS;
use super::dns_stub::{A, MX, NOERROR, NXDOMAIN, Packet, Query, SERVFAIL, Stub, a, mx, record};
use crate::fake::{FakeNextHop, FakeReplies, outbound, server_tls};
use crate::{Dns, DnsSettings, MxRules, Outbound, PolicySettings, TlsPolicies};

/// The type of TXT records.
const TXT: u16 = 16;

fn by_mx() -> SendConnector {
    let mut route = SendConnector::new("mx");
    (route.mx, route.address_spaces, route.tls) = (true, vec![AddressSpace::All], SendTls::Opportunistic);
    route
}

/// A node that asks this name server and connects to mail servers on loopback.
fn node(dns: SocketAddr, port: u16, trusted: Option<CertificateDer<'static>>, policies: TlsPolicies) -> Outbound {
    let dns = Dns::new(&DnsSettings { servers: vec![dns], ..DnsSettings::default() }).unwrap();
    Outbound { dns, policies, mx: MxRules { port, loopback_allowed: true }, ..outbound(trusted) }
}

/// `tls`, `clear`, or why the next hop was not used.
async fn outcome(outbound: &Outbound, route: &SendConnector, domain: &str, demand: Option<TlsDemand>) -> String {
    outbound.health.forget();
    match outbound.connect_except(route, Some(&Domain::parse(domain).unwrap()), &[], demand).await {
        Ok(connection) => {
            let is_secure = connection.is_secure();
            connection.quit().await;
            if is_secure { "tls" } else { "clear" }.to_owned()
        }
        Err(none) => none.reply.to_string(),
    }
}

fn with_dane(trust_anchor: Option<&Path>) -> TlsPolicies {
    let settings = PolicySettings { dane: true, reports: false };
    TlsPolicies::open(None, trust_anchor, Arc::new(move || settings)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn dane_decides_by_what_dnssec_proves() {
    crate::needs!("dnssec-keygen", "dnssec-signzone");
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let (tls, certificate) = server_tls(&["unknown.example"]);
    let replies = FakeReplies { ehlo: EHLO_TLS, tls: Some(tls), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, replies).await;
    let port = hop.addr.port();
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &certificate);
    let hash: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let wrong = "00".repeat(32);
    let server = |name: &str, tlsa: &str| {
        format!("{name} MX 10 mx.{name}\nmx.{name} A 127.0.0.1\n_{port}._tcp.mx.{name} {tlsa}\n")
    };
    let signed = [
        server("match", &format!("TLSA 3 0 1 {hash}")),
        server("wrong", &format!("TLSA 3 0 1 {wrong}")),
        server("changed", &format!("TLSA 3 0 1 {hash}")),
        server("unusable", &format!("TLSA 1 0 1 {wrong}")),
        server("denied", "TXT nothing"),
        server("unproved", "TXT nothing"),
        server("elsewhere", &format!("CNAME _{port}._tcp.mx.wrong")),
        server("nowhere", "CNAME nothing"),
        "alias MX 10 mx.alias\nmx.alias CNAME mx.match\n".to_owned(),
        "nothing MX 10 mx.nothing\nmx.nothing A 127.0.0.1\n".to_owned(),
    ]
    .concat();
    let other = server("x", &format!("TLSA 3 0 1 {wrong}"));
    let delegations = "ns A 127.0.0.1\nsigned NS ns\nplain NS ns\nexpired NS ns\n";
    let zones = SignedZones::start(
        dir.path(),
        &[
            ("signed.example", Signed::Yes, &signed),
            ("plain.example", Signed::No, &other),
            ("expired.example", Signed::Expired, &other),
            ("example", Signed::Yes, delegations),
            (".", Signed::Yes, "example. NS ns.example.\nns.example. A 127.0.0.1\n"),
        ],
    );
    zones.forge(&format!("_{port}._tcp.mx.changed.signed.example"), TLSA);
    zones.forge_signature("mx.unproved.signed.example", A);
    let strict = node(zones.addr, port, None, with_dane(Some(&zones.trust_anchor)));
    let table = [
        ("match.signed.example", "tls"),
        ("alias.signed.example", "tls"),
        ("wrong.signed.example", "matches no TLSA record"),
        ("changed.signed.example", "DANE: the DNSSEC signatures are not valid"),
        ("unusable.signed.example", "tls"),
        ("denied.signed.example", "tls"),
        ("unproved.signed.example", "tls"),
        ("elsewhere.signed.example", "matches no TLSA record"),
        ("nowhere.signed.example", "tls"),
        ("nothing.signed.example", "tls"),
        ("x.plain.example", "tls"),
        ("x.expired.example", "DANE: the DNSSEC signatures are not valid"),
    ];
    for (domain, expected) in table {
        let found = outcome(&strict, &by_mx(), domain, None).await;
        assert!(found.contains(expected), "{domain}: {found}");
    }
    // Without encryption, only domains without records get mail.
    *hop.replies.lock().unwrap() = FakeReplies::default();
    for (domain, expected) in [
        ("match.signed.example", "DANE: the next hop does not offer TLS"),
        ("unusable.signed.example", "DANE: the next hop does not offer TLS"),
        ("denied.signed.example", "clear"),
        ("unproved.signed.example", "clear"),
        ("nowhere.signed.example", "clear"),
    ] {
        let found = outcome(&strict, &by_mx(), domain, None).await;
        assert!(found.contains(expected), "{domain}: {found}");
    }
    assert_eq!(outcome(&strict, &by_mx(), "match.signed.example", Some(TlsDemand::Waived)).await, "clear");
    let off = SendConnector { dane: Some(false), ..by_mx() };
    assert_eq!(outcome(&strict, &off, "wrong.signed.example", None).await, "clear");
    // Behind name servers that drop signatures, mail leaves as without DANE.
    zones.drop_signatures();
    let blind = node(zones.addr, port, None, with_dane(Some(&zones.trust_anchor)));
    for (domain, _) in table {
        assert_eq!(outcome(&blind, &by_mx(), domain, None).await, "clear", "{domain}");
    }
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn required_tls_needs_proof_and_support() {
    crate::needs!("dnssec-keygen", "dnssec-signzone");
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let (tls, certificate) = server_tls(&["mx.signed.example", "mx.plain.example"]);
    let ehlo = "250-sink\r\n250-STARTTLS\r\n250 REQUIRETLS";
    let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, tls: Some(tls.clone()), ..FakeReplies::default() }).await;
    let records = "@ MX 10 mx\nmx A 127.0.0.1\n";
    let zones = SignedZones::start(
        dir.path(),
        &[
            ("signed.example", Signed::Yes, records),
            ("plain.example", Signed::No, records),
            ("example", Signed::Yes, "ns A 127.0.0.1\nsigned NS ns\nplain NS ns\n"),
            (".", Signed::Yes, "example. NS ns.example.\nns.example. A 127.0.0.1\n"),
        ],
    );
    let port = hop.addr.port();
    let trusting = node(zones.addr, port, Some(certificate), with_dane(Some(&zones.trust_anchor)));
    let required = Some(TlsDemand::Required);
    assert_eq!(outcome(&trusting, &by_mx(), "signed.example", required).await, "tls");
    let found = outcome(&trusting, &by_mx(), "plain.example", required).await;
    assert!(found.starts_with("550 5.7.10 REQUIRETLS: neither DNSSEC nor MTA-STS"), "{found}");
    let (_, other) = server_tls(&["other.example"]);
    let doubting = node(zones.addr, port, Some(other), with_dane(Some(&zones.trust_anchor)));
    let found = outcome(&doubting, &by_mx(), "signed.example", required).await;
    assert!(found.starts_with("550 5.7.10 REQUIRETLS: its certificate"), "{found}");
    *hop.replies.lock().unwrap() = FakeReplies { ehlo: EHLO_TLS, tls: Some(tls), ..FakeReplies::default() };
    let found = outcome(&trusting, &by_mx(), "signed.example", required).await;
    assert!(found.starts_with("550 5.7.30 REQUIRETLS: the next hop does not offer it"), "{found}");
    scope.end();
}

/// The policy host of all domains.
#[derive(Clone)]
struct PolicyHost {
    port: u16,
    /// Status line, media type and text.
    answer: Arc<Mutex<(&'static str, &'static str, String)>>,
    connections: Arc<AtomicUsize>,
}

impl PolicyHost {
    async fn start(scope: &Scope, tls: Arc<ServerConfig>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let host = Self { port, answer: Arc::default(), connections: Arc::default() };
        let (running, acceptor) = (host.clone(), TlsAcceptor::from(tls));
        scope.spawn_until_ended(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                running.connections.fetch_add(1, Ordering::SeqCst);
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n")
                    && stream.read_buf(&mut request).await.is_ok_and(|count| count > 0)
                {}
                assert!(request.starts_with(b"GET /.well-known/mta-sts.txt HTTP/1.1\r\n"));
                // As the common rules of AWS WAF.
                let has_agent = String::from_utf8_lossy(&request).to_ascii_lowercase().contains("\r\nuser-agent: p");
                let (status, media_type, text) = running.answer.lock().unwrap().clone();
                let status = if has_agent { status } else { "403 Forbidden" };
                let length = text.len();
                let head =
                    format!("HTTP/1.1 {status}\r\nContent-Type: {media_type}\r\nContent-Length: {length}\r\n\r\n");
                let _ = stream.write_all((head + &text).as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        });
        host
    }

    fn publish(&self, mode: &str, mx: &str) {
        let text = format!("version: STSv1\r\nmode: {mode}\r\nmx: {mx}\r\nmax_age: 86400\r\n");
        *self.answer.lock().unwrap() = ("200 OK", "text/plain; charset=utf-8", text);
    }
}

/// The names below `DOMAIN.example`: the mail server and the policy host are on loopback.
async fn sts_names(scope: &Scope, mx_ip: [u8; 4]) -> (Stub, Arc<Mutex<Option<&'static str>>>) {
    let id = Arc::new(Mutex::new(Some("1")));
    let published = Arc::clone(&id);
    let script = move |query: &Query| {
        let name = query.name.as_str();
        let ok = |answers| vec![Packet::to(query, NOERROR, answers).bytes()];
        let id = *published.lock().unwrap();
        match (name.split('.').next().unwrap_or_default(), query.kind) {
            ("_mta-sts", TXT) => match id {
                Some(id) => {
                    let text = format!("v=STSv1; id={id};");
                    ok(vec![record(name, TXT, &[&[u8::try_from(text.len()).unwrap()][..], text.as_bytes()].concat())])
                }
                None => vec![Packet::to(query, SERVFAIL, vec![]).bytes()],
            },
            ("mta-sts", A) if id.is_some() => ok(vec![a(name, [127, 0, 0, 1])]),
            ("mx", A) => ok(vec![a(name, mx_ip)]),
            ("mx", _) => ok(vec![]),
            (_, MX) => ok(vec![mx(name, 10, &format!("mx.{name}"))]),
            _ => vec![Packet::to(query, NXDOMAIN, vec![]).bytes()],
        }
    };
    (Stub::start(scope, Arc::new(script)).await, id)
}

fn keeping(dir: &Path, port: u16) -> TlsPolicies {
    let mut policies = TlsPolicies::open(Some(dir), None, Arc::new(PolicySettings::default)).unwrap();
    policies.sts.port = port;
    policies
}

#[tokio::test(flavor = "multi_thread")]
async fn mta_sts_policies_are_enforced_and_survive_a_restart() {
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let hosts = ["mx.good.example", "mta-sts.good.example", "mta-sts.name.example", "mta-sts.tests.example"];
    let (tls, certificate) = server_tls(&hosts);
    let (stub, id) = sts_names(&scope, [127, 0, 0, 1]).await;
    let policy_host = PolicyHost::start(&scope, tls.clone()).await;
    let good = FakeReplies { ehlo: EHLO_TLS, tls: Some(tls), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, good.clone()).await;
    let start = || node(stub.addr, hop.addr.port(), Some(certificate.clone()), keeping(dir.path(), policy_host.port));
    let first = start();
    // A policy that is not valid, or a page instead of it, changes nothing.
    policy_host.publish("enforce", "*.example");
    for (status, media_type) in [("302 Found", "text/plain"), ("200 OK", "text/html")] {
        let text = policy_host.answer.lock().unwrap().2.clone();
        *policy_host.answer.lock().unwrap() = (status, media_type, text);
        assert_eq!(outcome(&start(), &by_mx(), "name.example", None).await, "tls", "{status} {media_type}");
    }
    policy_host.publish("enforce", "mx.good.example");
    assert_eq!(outcome(&first, &by_mx(), "good.example", None).await, "tls");
    policy_host.publish("enforce", "mx.name.example");
    let found = outcome(&first, &by_mx(), "name.example", None).await;
    assert!(found.contains("MTA-STS: its certificate is for other names"), "{found}");
    policy_host.publish("testing", "mx.other.example");
    assert_eq!(outcome(&first, &by_mx(), "tests.example", None).await, "tls");
    // The policy host of this domain shows a certificate for others: there is no policy.
    assert_eq!(outcome(&first, &by_mx(), "untrusted.example", None).await, "tls");
    let asked = policy_host.connections.load(Ordering::SeqCst);
    assert_eq!(outcome(&first, &by_mx(), "good.example", None).await, "tls");
    assert_eq!(policy_host.connections.load(Ordering::SeqCst), asked, "a known policy is not read again");

    // An attacker hides the policy and the certificate. A restarted node still knows the policy.
    *id.lock().unwrap() = None;
    hop.replies.lock().unwrap().tls = Some(server_tls(&["mx.good.example"]).0);
    let restarted = start();
    let found = outcome(&restarted, &by_mx(), "good.example", None).await;
    assert!(found.contains("MTA-STS: its certificate is self-signed"), "{found}");
    *hop.replies.lock().unwrap() = FakeReplies::default();
    let found = outcome(&restarted, &by_mx(), "good.example", None).await;
    assert!(found.contains("MTA-STS: the next hop does not offer TLS"), "{found}");
    assert_eq!(outcome(&restarted, &by_mx(), "good.example", Some(TlsDemand::Waived)).await, "clear");

    // The domain now names another server.
    (*id.lock().unwrap(), *hop.replies.lock().unwrap()) = (Some("2"), good);
    policy_host.publish("enforce", "mx2.good.example");
    let found = outcome(&start(), &by_mx(), "good.example", None).await;
    assert!(found.contains("MTA-STS: the domain's policy does not list this server"), "{found}");
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn required_tls_waits_while_the_dns_hides_a_policy() {
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let (stub, id) = sts_names(&scope, [127, 0, 0, 1]).await;
    *id.lock().unwrap() = None;
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let outbound = node(stub.addr, hop.addr.port(), None, keeping(dir.path(), hop.addr.port()));
    let found = outcome(&outbound, &by_mx(), "hidden.example", Some(TlsDemand::Required)).await;
    assert!(found.starts_with("451 4.7.5"), "{found}");
    assert_eq!(outcome(&outbound, &by_mx(), "hidden.example", None).await, "clear", "other messages do not wait");
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_policy_host_delays_only_the_first_message() {
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let (tls, certificate) = server_tls(&["mx.silent.example"]);
    let (stub, _) = sts_names(&scope, [127, 0, 0, 1]).await;
    let hop =
        FakeNextHop::start(&scope, FakeReplies { ehlo: EHLO_TLS, tls: Some(tls), ..FakeReplies::default() }).await;
    // The system accepts its connections, and no program answers.
    let policy_host = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut policies = keeping(dir.path(), policy_host.local_addr().unwrap().port());
    policies.sts.fetch_timeout = Duration::from_millis(300);
    let outbound = node(stub.addr, hop.addr.port(), Some(certificate), policies);
    for _ in 0..2 {
        assert_eq!(outcome(&outbound, &by_mx(), "silent.example", None).await, "tls");
    }
    policy_host.accept().await.unwrap();
    assert!(timeout(Duration::from_millis(100), policy_host.accept()).await.is_err(), "asked once");
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_host_on_this_machine_is_never_asked() {
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let (tls, certificate) = server_tls(&["mta-sts.guarded.example"]);
    let policy_host = PolicyHost::start(&scope, tls).await;
    // Nothing is sent to the mail server: its address is for documentation.
    let (stub, _) = sts_names(&scope, [192, 0, 2, 9]).await;
    let mut outbound = node(stub.addr, 25, Some(certificate), keeping(dir.path(), policy_host.port));
    outbound.mx.loopback_allowed = false;
    let probe = outbound.probe(&by_mx(), Some(&Domain::parse("guarded.example").unwrap())).await;
    assert!(probe.tls[0].contains("no MTA-STS policy") && probe.tls[0].contains("no request of ours"), "{probe:?}");
    assert_eq!(policy_host.connections.load(Ordering::SeqCst), 0);
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn self_signed_certificates_are_called_so() {
    let (scope, dir) = (Scope::new(), tempfile::tempdir().unwrap());
    let (stub, id) = sts_names(&scope, [127, 0, 0, 1]).await;
    *id.lock().unwrap() = None;
    // `openssl req -x509` marks its certificate as a CA.
    for is_ca in [IsCa::Ca(BasicConstraints::Unconstrained), IsCa::NoCa] {
        let (mut params, key) =
            (CertificateParams::new(["mx.own.example".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.is_ca = is_ca;
        let chain = vec![params.self_signed(&key).unwrap().der().clone()];
        let (_, other) = server_tls(&["other.example"]);
        let tls = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key.into())
            .unwrap();
        let replies = FakeReplies { ehlo: EHLO_TLS, tls: Some(Arc::new(tls)), ..FakeReplies::default() };
        let port = FakeNextHop::start(&scope, replies).await.addr.port();
        let outbound = node(stub.addr, port, Some(other), keeping(dir.path(), port));
        let connection = outbound.connect_again(&by_mx(), Some(&Domain::parse("own.example").unwrap())).await.unwrap();
        assert_eq!(connection.tls_findings().shown, "its certificate is self-signed; not checked on this route");
    }
    scope.end();
}
