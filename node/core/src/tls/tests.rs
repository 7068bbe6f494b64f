//! Handshakes in memory between a client and the configurations that connectors get.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};

use posthouse_policy::credential::{CertificatePattern, X500Name};
use posthouse_policy::state::{Certificate, ClusterState, SecretName, Settings, StateView, Versioned};
use posthouse_runtime::certificate_rule::verifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, ServerConfig, ServerConnection};
use time::OffsetDateTime;

use super::handshake_facts::sync_with_handshake_facts;
use super::*;
use crate::pki::{Authority, DataKey, IdentityRole, IssuedKey, certificate_details};

struct House {
    authority: Authority,
    data_key: DataKey,
}

impl House {
    fn new() -> Self {
        let (authority, _) = Authority::create("test", "id", OffsetDateTime::now_utc()).unwrap();
        Self { authority, data_key: DataKey::generate() }
    }

    fn certificate(&self, name: &str, names: &[&str]) -> Certificate {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let made = self.authority.issue_server(&names, crate::pki::KeyType::Ecdsa, OffsetDateTime::now_utc()).unwrap();
        let (subject, issuer, names, not_after_ms) = certificate_details(&made.chain_pem).unwrap();
        let sealed_key = self.data_key.seal(&SecretName::Certificate { name }.context(), &made.key_der).unwrap();
        Certificate {
            name: name.to_owned(),
            chain_pem: made.chain_pem,
            sealed_key,
            names,
            subject,
            issuer,
            not_after_ms,
        }
    }

    fn view(&self, certificates: &[(&Certificate, u64)], client_ca_pem: &str) -> StateView {
        let certificates = certificates
            .iter()
            .map(|&(found, revision)| (found.name.clone(), Versioned { revision, value: Arc::new(found.clone()) }))
            .collect();
        let settings = Settings { client_ca_pem: client_ca_pem.to_owned(), ..Settings::default() };
        let state = ClusterState {
            certificates: Arc::new(certificates),
            settings: Arc::new(settings),
            ..ClusterState::default()
        };
        StateView::build(state, 1, None)
    }

    fn tls(&self) -> DeviceTls {
        DeviceTls::new(self.data_key.clone())
    }
}

/// Both ends of one connection.
struct Pair {
    client: ClientConnection,
    server: ServerConnection,
}

impl Pair {
    fn connect(server: &Arc<ServerConfig>, sni: &str, own: Option<&IssuedKey>) -> Self {
        Self::connect_as(server, sni, &client_config(own.map(|own| shown_with(own, own))))
    }

    fn connect_as(server: &Arc<ServerConfig>, sni: &str, config: &Arc<ClientConfig>) -> Self {
        let name = ServerName::try_from(sni.to_owned()).unwrap();
        let client = ClientConnection::new(Arc::clone(config), name).unwrap();
        let server = ServerConnection::new(Arc::clone(server)).unwrap();
        let mut pair = Self { client, server };
        pair.settle();
        pair
    }

    fn settle(&mut self) {
        while self.client.is_handshaking() || self.server.is_handshaking() || self.client.wants_write() {
            self.carry();
        }
        self.carry();
    }

    fn carry(&mut self) {
        let mut wire = Vec::new();
        while self.client.wants_write() {
            self.client.write_tls(&mut wire).unwrap();
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            self.server.read_tls(&mut rest).unwrap();
            self.server.process_new_packets().unwrap();
        }
        let mut wire = Vec::new();
        while self.server.wants_write() {
            self.server.write_tls(&mut wire).unwrap();
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            self.client.read_tls(&mut rest).unwrap();
            self.client.process_new_packets().unwrap();
        }
    }

    /// The leaf certificate that the client received.
    fn shown(&self) -> String {
        let leaf = self.client.peer_certificates().unwrap()[0].clone();
        sha256_hex(&leaf)
    }

    /// Sends text to the server and returns the echo.
    fn echo(&mut self, text: &str) -> String {
        self.client.writer().write_all(text.as_bytes()).unwrap();
        self.carry();
        let mut heard = vec![0; text.len()];
        self.server.reader().read_exact(&mut heard).unwrap();
        self.server.writer().write_all(&heard).unwrap();
        self.carry();
        let mut back = vec![0; text.len()];
        self.client.reader().read_exact(&mut back).unwrap();
        String::from_utf8(back).unwrap()
    }
}

/// The certificate of `shown`, signed for with the key of `signer`.
fn shown_with(shown: &IssuedKey, signer: &IssuedKey) -> CertifiedKey {
    let chain = CertificateDer::pem_slice_iter(shown.chain_pem.as_bytes()).map(|der| der.unwrap()).collect();
    let key = PrivateKeyDer::from_pem_slice(signer.key_pem.as_bytes()).unwrap();
    CertifiedKey::new(chain, provider().key_provider.load_private_key(key).unwrap())
}

/// A client that verifies nothing and presents `own`.
fn client_config(own: Option<CertifiedKey>) -> Arc<ClientConfig> {
    let mut config = ClientConfig::clone(&*opportunistic_client_config().unwrap());
    if let Some(own) = own {
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
    }
    Arc::new(config)
}

fn leaf_hash(certificate: &Certificate) -> String {
    sha256_hex(&CertificateDer::from_pem_slice(certificate.chain_pem.as_bytes()).unwrap())
}

fn shown_for(tls: &DeviceTls, view: &StateView, wanted: Wanted<'_>, sni: &str) -> String {
    Pair::connect(&tls.server_config(view, wanted).unwrap().unwrap(), sni, None).shown()
}

#[test]
fn the_device_gets_the_certificate_for_the_name_it_asks_for() {
    let house = House::new();
    let (default, a, wild) = (
        house.certificate("default", &["mx.example"]),
        house.certificate("a", &["a.example"]),
        house.certificate("wild", &["*.corp.example"]),
    );
    let view = house.view(&[(&default, 1), (&a, 1), (&wild, 1)], "");
    let tls = house.tls();
    let any = Wanted::default();
    assert_eq!(shown_for(&tls, &view, any, "a.example"), leaf_hash(&a));
    assert_eq!(shown_for(&tls, &view, any, "A.Example"), leaf_hash(&a));
    assert_eq!(shown_for(&tls, &view, any, "printers.corp.example"), leaf_hash(&wild));
    assert_eq!(shown_for(&tls, &view, any, "x.printers.corp.example"), leaf_hash(&default));
    assert_eq!(shown_for(&tls, &view, any, "unknown.example"), leaf_hash(&default));
    // Without SNI (an address): the connector's own name decides, then the default.
    assert_eq!(shown_for(&tls, &view, any, "192.0.2.1"), leaf_hash(&default));
    let named = Wanted { fqdn: Some("a.example"), ..any };
    assert_eq!(shown_for(&tls, &view, named, "192.0.2.1"), leaf_hash(&a));
    assert_eq!(shown_for(&tls, &view, named, "printers.corp.example"), leaf_hash(&wild));
}

#[test]
fn a_connector_that_names_a_certificate_shows_it_whatever_is_asked_for() {
    let house = House::new();
    let (default, a) = (house.certificate("default", &["mx.example"]), house.certificate("a", &["a.example"]));
    let view = house.view(&[(&default, 1), (&a, 1)], "");
    let tls = house.tls();
    let by_name = Wanted { certificate: Some("a"), ..Wanted::default() };
    assert_eq!(shown_for(&tls, &view, by_name, "mx.example"), leaf_hash(&a));
    // Exchange's form: most specific attribute first, different spaces.
    let mut subject: Vec<&str> = a.subject.split(", ").collect();
    subject.reverse();
    let exchange = format!("<I>{}<S>{}", a.issuer.to_uppercase(), subject.join(","));
    let by_subject = Wanted { certificate: Some(&exchange), ..Wanted::default() };
    assert_eq!(shown_for(&tls, &view, by_subject, "mx.example"), leaf_hash(&a));
    let unknown = Wanted { certificate: Some("<I>CN=x<S>CN=y"), ..Wanted::default() };
    assert!(tls.server_config(&view, unknown).unwrap().is_none());
    assert!(tls.server_config(&house.view(&[], ""), Wanted::default()).unwrap().is_none());
}

#[test]
fn a_renewal_is_shown_at_once_and_drops_no_open_session() {
    let house = House::new();
    let old = house.certificate("default", &["mx.example"]);
    let tls = house.tls();
    let before = house.view(&[(&old, 1)], "");
    let config = tls.server_config(&before, Wanted::default()).unwrap().unwrap();
    let mut open = Pair::connect(&config, "mx.example", None);
    assert_eq!(open.echo("MAIL FROM:<a@b.example>"), "MAIL FROM:<a@b.example>");

    let new = house.certificate("default", &["mx.example"]);
    let after = house.view(&[(&new, 2)], "");
    assert_eq!(shown_for(&tls, &after, Wanted::default(), "mx.example"), leaf_hash(&new));
    assert_ne!(leaf_hash(&old), leaf_hash(&new));
    assert_eq!(open.echo("RCPT TO:<c@d.example>"), "RCPT TO:<c@d.example>", "the open session goes on");
    assert_eq!(open.shown(), leaf_hash(&old));
}

#[test]
fn a_route_shows_the_newest_certificate_of_the_name_that_it_gives() {
    let house = House::new();
    let (old, renewed) = (house.certificate("relay", &["a.example"]), house.certificate("relay", &["a.example"]));
    let tls = house.tls();
    let shown = |view: &StateView, name: &str| tls.client_key(view, name).unwrap().map(|key| sha256_hex(&key.cert[0]));
    assert_eq!(shown(&house.view(&[(&old, 1)], ""), "relay"), Some(leaf_hash(&old)));
    let view = house.view(&[(&renewed, 2)], "");
    let exchange = format!("<I>{}<S>{}", renewed.issuer, renewed.subject);
    assert_eq!(shown(&view, "relay"), Some(leaf_hash(&renewed)));
    assert_eq!(shown(&view, &exchange), Some(leaf_hash(&renewed)));
    assert_eq!(shown(&view, "another"), None);
    // A node with another data key returns an error.
    assert!(matches!(House::new().tls().client_key(&view, "relay"), Err(TlsError::Sealed(_))));
}

#[test]
fn an_unchanged_state_makes_no_new_configuration() {
    let house = House::new();
    let certificate = house.certificate("default", &["mx.example"]);
    let tls = house.tls();
    let view = house.view(&[(&certificate, 1)], "");
    let config = || tls.server_config(&view, Wanted::default()).unwrap().unwrap();
    assert!(Arc::ptr_eq(&config(), &config()), "resumption lives in the configuration");
}

#[test]
fn a_certificate_that_cannot_be_opened_spoils_only_itself() {
    let house = House::new();
    let good = house.certificate("good", &["good.example"]);
    let mut broken = house.certificate("default", &["mx.example"]);
    broken.sealed_key = House::new().data_key.seal("x", b"y").unwrap();
    let tls = house.tls();
    let view = house.view(&[(&good, 1), (&broken, 1)], "");
    assert_eq!(shown_for(&tls, &view, Wanted::default(), "mx.example"), leaf_hash(&good));
    let alone = house.view(&[(&broken, 1)], "");
    assert!(matches!(house.tls().server_config(&alone, Wanted::default()), Err(TlsError::Sealed(_))));
}

#[test]
fn a_devices_certificate_is_asked_for_only_where_it_counts_and_judged_afterwards() {
    let (house, factory) = (House::new(), House::new());
    let server = house.certificate("default", &["mx.example"]);
    let ca = house.authority.ca_pem().to_owned();
    let view = house.view(&[(&server, 1)], &ca);
    let tls = house.tls();
    let wanted = Wanted { client_certificates: true, ..Wanted::default() };
    let now = OffsetDateTime::now_utc();
    let now_ms = now.unix_timestamp() * 1000;
    let own = house.authority.issue_identity(IdentityRole::Node, "printer7", now).unwrap();
    let foreign = factory.authority.issue_identity(IdentityRole::Node, "printer7", now).unwrap();

    let judged = |own: Option<&IssuedKey>, wanted| {
        let config = tls.server_config(&view, wanted).unwrap().unwrap();
        let mut pair = Pair::connect(&config, "mx.example", own);
        assert_eq!(pair.echo("hello"), "hello", "no certificate makes the handshake fail");
        pair.server.peer_certificates().and_then(|chain| judge_client_certificate(chain, &ca, now_ms))
    };
    let mine = judged(Some(&own), wanted).unwrap();
    assert!(mine.is_trusted && mine.dns_names.iter().any(|name| name.starts_with("printer7.")), "{mine:?}");
    let theirs = judged(Some(&foreign), wanted).unwrap();
    assert!(!theirs.is_trusted, "the same names under an authority that we do not trust");
    assert_ne!(theirs.fingerprint, mine.fingerprint);
    assert!(judged(None, wanted).is_none());
    assert!(judged(Some(&own), Wanted::default()).is_none(), "it was not asked for");

    let chain: Vec<_> = CertificateDer::pem_slice_iter(own.chain_pem.as_bytes()).map(|der| der.unwrap()).collect();
    assert!(!judge_client_certificate(&chain, "", now_ms).unwrap().is_trusted, "without authorities nobody is");
    let later = now_ms + 4000 * 24 * 3_600_000;
    let expired = judge_client_certificate(&chain, &ca, later).unwrap();
    assert!(!expired.is_trusted, "it has expired");
    assert!(CertificatePattern::Fingerprint(mine.fingerprint).matches(&expired), "a pinned one has no dates");
    let server_only: Vec<_> =
        CertificateDer::pem_slice_iter(server.chain_pem.as_bytes()).map(|der| der.unwrap()).collect();
    let judged = judge_client_certificate(&server_only, &ca, now_ms).unwrap();
    assert!(!judged.is_trusted, "a server's certificate is not a client's");
    let foreign: Vec<_> =
        CertificateDer::pem_slice_iter(foreign.chain_pem.as_bytes()).map(|der| der.unwrap()).collect();
    for (chain, at_ms, why) in
        [(&chain, later, "expired"), (&server_only, now_ms, "clientAuth"), (&foreign, now_ms, "another CA")]
    {
        assert!(distrust_client_certificate(chain, &ca, at_ms).unwrap().contains(why), "{why}");
    }
}

#[test]
fn a_certificate_without_proof_counts_for_nothing() {
    let house = House::new();
    let server = house.certificate("default", &["mx.example"]);
    let view = house.view(&[(&server, 1)], house.authority.ca_pem());
    let wanted = Wanted { client_certificates: true, ..Wanted::default() };
    let config = house.tls().server_config(&view, wanted).unwrap().unwrap();
    let now = OffsetDateTime::now_utc();
    let own = house.authority.issue_identity(IdentityRole::Node, "printer7", now).unwrap();
    let other = house.authority.issue_identity(IdentityRole::Node, "printer8", now).unwrap();
    // An X.509 certificate of version 1 is one that rustls cannot read.
    let unreadable =
        CertifiedKey { cert: vec![CertificateDer::from(vec![0x30, 3, 2, 1, 1])], ..shown_with(&own, &own) };
    for (shown, is_proven) in [(shown_with(&own, &own), true), (shown_with(&own, &other), false), (unreadable, false)] {
        let client = client_config(Some(shown));
        // The second connection would resume the session of the first.
        for _ in 0..2 {
            let (mut pair, facts) = sync_with_handshake_facts(|| Pair::connect_as(&config, "mx.example", &client));
            assert_eq!(pair.echo("hello"), "hello");
            assert!(pair.server.peer_certificates().is_some());
            assert_eq!(facts.client_is_proven, is_proven);
            assert_eq!(facts.server_certificate().map(|der| sha256_hex(der)), Some(leaf_hash(&server)));
        }
    }
}

#[test]
fn a_subject_means_what_the_certificate_says_and_not_how_it_could_be_read() {
    use rcgen::{CertificateParams, DnType, KeyPair};
    let key = KeyPair::generate().unwrap();
    let subject = |attributes: &[(DnType, &str)]| {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        attributes.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
        let made = params.self_signed(&key).unwrap();
        judge_client_certificate(&[made.der().clone()], "", 0).unwrap().subject
    };
    let wanted = Some(X500Name::parse("CN=printer7, O=Corp"));
    let corp = (DnType::OrganizationName, "Corp");
    assert_eq!(subject(&[corp.clone(), (DnType::CommonName, "Printer7")]), wanted);
    for other in ["printer\\7", "\"printer7\"", "printer7 \\", "printer8"] {
        assert_ne!(subject(&[corp.clone(), (DnType::CommonName, other)]), wanted, "{other}");
    }
    for other in ["printer7, O=Corp", "printer7+O=Corp", "printer7\nO=Corp"] {
        assert_ne!(subject(&[(DnType::CommonName, other)]), wanted, "{other}");
    }
    // Attributes without a short form are part of the name too.
    let unknown = DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 99999, 1]);
    let typed = X500Name::parse("CN=printer7, 1.3.6.1.4.1.99999.1=x");
    assert_eq!(subject(&[(DnType::CommonName, "printer7"), (unknown, "x")]), Some(typed));
    assert_eq!(subject(&[]), None);
}

#[test]
fn a_real_hello_is_read_from_its_bytes() {
    let config = opportunistic_client_config().unwrap();
    let mut client = ClientConnection::new(config, ServerName::try_from("mx.example").unwrap()).unwrap();
    let mut wire = Vec::new();
    client.write_tls(&mut wire).unwrap();
    let hello = Hello::read(&wire);
    assert_eq!(hello.versions, [OfferedVersion::TLS12, OfferedVersion::TLS13]);
    assert_eq!(hello.server_name.as_deref(), Some("mx.example"));
    assert!(wire.len() < HELLO_BYTES_MAX && !hello.is_weak());
}

/// Whether a machine that joins with a token for the cluster of `wanted` accepts a server with `chain`.
fn joiner_accepts(chain: &[CertificateDer<'static>], wanted: &Authority) -> bool {
    let ca = CertificateDer::from_pem_slice(wanted.ca_pem().as_bytes()).unwrap();
    let verifier = verifier(Arc::new(AuthorityByHash { ca_sha256: sha256_hex(&ca) }));
    let name = ServerName::try_from(MEMBER_DNS_NAME).unwrap();
    verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()).is_ok()
}

#[test]
fn a_joiner_tells_its_secret_to_a_member_of_its_tokens_cluster_and_to_nobody_else() {
    let (house, other) = (House::new(), House::new());
    let chain = |pem: &str| -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(pem.as_bytes()).map(|der| der.unwrap()).collect()
    };
    let now = OffsetDateTime::now_utc();
    let issue = |house: &House, role| chain(&house.authority.issue_identity(role, "n1", now).unwrap().chain_pem);
    let member = issue(&house, IdentityRole::Node);
    assert!(joiner_accepts(&member, &house.authority));
    assert!(!joiner_accepts(&issue(&other, IdentityRole::Node), &house.authority), "another cluster");
    // The authority's certificate is public, so presenting it proves nothing. The server's own certificate must be
    // signed by it.
    let liar = [&issue(&other, IdentityRole::Node)[..1], &member[1..]].concat();
    assert!(!joiner_accepts(&liar, &house.authority), "somebody else's certificate beside our authority's");
    assert!(!joiner_accepts(&member[..1], &house.authority), "without its authority");
    // Client identities must not be accepted as servers.
    assert!(!joiner_accepts(&issue(&house, IdentityRole::Admin), &house.authority), "an administrator is no member");
    assert!(!joiner_accepts(&issue(&house, IdentityRole::Front), &house.authority), "nor is a front");
}

#[tokio::test]
async fn little_waits_in_the_kernel_for_a_slow_link() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    socket2::SockRef::from(&listener).set_recv_buffer_size(64 << 10).unwrap();
    let tcp = connect_to_member(&listener.local_addr().unwrap().to_string()).await.unwrap();
    tcp.writable().await.unwrap();

    let piece = vec![0; 64 << 10];
    let taken: usize = std::iter::from_fn(|| tcp.try_write(&piece).ok()).sum();
    assert!((256 << 10..1 << 20).contains(&taken), "a ping would wait behind {taken} bytes");
}
