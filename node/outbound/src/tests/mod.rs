//! Deliveries over real sockets to fake next hops that refuse, defer, stall, close or break TLS.
#![allow(clippy::unwrap_used)]

mod dns;
mod dns_stub;
mod policies;
mod smuggling;

use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::route::{RouteAuth, SendTls};
use posthouse_runtime::certificate_rule::provider;
use posthouse_runtime::shutdown::Scope;
use posthouse_smtp::mail::Reply;
use posthouse_smtp::smtp::client::Phase;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::connections::connect::CONNECTS_MAX;
use super::fake::*;
use super::*;

struct Pieces(Vec<Result<Vec<u8>, String>>);

impl BodySource for Pieces {
    async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        if self.0.is_empty() { Ok(None) } else { self.0.remove(0).map(Some) }
    }
}

fn to(recipients: &[&str]) -> Transaction {
    let recipients = recipients.iter().map(|name| format!("{name}@x.example")).collect();
    Transaction {
        reverse_path: String::new(),
        recipients,
        size: 10,
        eight_bit: false,
        binary: false,
        utf8_header: false,
        dsn_mail: String::new(),
        dsn_recipients: Vec::new(),
        require_tls: false,
    }
}

fn words(outcome: &Outcome) -> String {
    let word = match outcome {
        Outcome::Delivered { .. } => "delivered",
        Outcome::Deferred { .. } => "deferred",
        Outcome::Failed { .. } => "failed",
    };
    format!("{word}: {}", outcome.reply())
}

async fn send_one(outbound: &Outbound, route: &SendConnector, recipients: &[&str], pieces: Pieces) -> Vec<String> {
    let mut connection = match outbound.connect(route, None).await {
        Ok(connection) => connection,
        Err(none) => return vec![format!("unreachable: {}", none.reply)],
    };
    let mut pieces = pieces;
    let sent = connection.send(to(recipients), &mut pieces, &mut ()).await;
    connection.quit().await;
    sent.outcomes.iter().map(words).collect()
}

fn sample_message() -> Pieces {
    Pieces(vec![Ok(b"Subject: x\r\n\r\n.dot\r".to_vec()), Ok(b"\n..\r\nend".to_vec())])
}

const MESSAGE: &[u8] = b"Subject: x\r\n\r\n.dot\r\n..\r\nend\r\n";

fn certificate() -> (Arc<ServerConfig>, rustls::pki_types::CertificateDer<'static>) {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let chain = vec![made.cert.der().clone()];
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key.into())
        .unwrap();
    (Arc::new(config), made.cert.der().clone())
}

#[tokio::test]
async fn every_address_is_tried_eventually() {
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut hosts: Vec<SocketAddr> = (1..=CONNECTS_MAX as u8 + 3).map(|last| ([127, 0, 9, last], 1).into()).collect();
    // Failures are forgotten before the message is tried again.
    let outbound = Outbound { health: NextHopHealth::new(Duration::ZERO, Duration::ZERO), ..outbound(None) };
    hosts.push(hop.addr);
    let mut failures = 0;
    while outbound.connect(&route(&hosts, SendTls::Off), None).await.is_err() {
        failures += 1;
        assert!(failures < 10, "the last one is never tried");
    }
    assert_eq!(failures, 4, "one more with each attempt");
    // Another next hop works now, but has a recorded failure like the others.
    let revived = FakeNextHop::start(&scope, FakeReplies::default()).await;
    hosts.pop();
    hosts.insert(CONNECTS_MAX + 1, revived.addr);
    outbound.health.failed("out", revived.addr, &Reply::new(451, None, "no"), tokio::time::Instant::now());
    let mut failures = 0;
    while outbound.connect(&route(&hosts, SendTls::Off), None).await.is_err() {
        failures += 1;
        assert!(failures < 10, "it is never tried again");
    }
    scope.end();
}

#[tokio::test]
async fn unroutable_address_does_not_count_as_tried() {
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    // Linux returns ENETUNREACH for TCP to a multicast address, as for IPv6 on a machine without it.
    let mut hosts: Vec<SocketAddr> = (1..=CONNECTS_MAX as u8 + 1).map(|last| ([224, 0, 0, last], 25).into()).collect();
    hosts.push(hop.addr);
    assert!(outbound(None).connect(&route(&hosts, SendTls::Off), None).await.is_ok());
    scope.end();
}

const EHLO_TLS: &str = "250-sink\r\n250 STARTTLS";

#[tokio::test]
async fn each_recipient_has_its_own_outcome() {
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let route = route(&[hop.addr], SendTls::Off);
    let outcomes = send_one(&outbound(None), &route, &["a", "refuse", "defer"], sample_message()).await;
    assert_eq!(
        outcomes,
        ["delivered: 250 2.0.0 taken", "failed: 550 5.1.1 no such user", "deferred: 450 4.2.0 mailbox busy"]
    );
    let expected =
        Taken { from: String::new(), to: vec!["a@x.example".to_owned()], data: MESSAGE.to_vec(), secure: false };
    assert_eq!(hop.taken(), [expected]);
    scope.end();
}

#[tokio::test]
async fn one_connection_carries_several_messages() {
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut connection = outbound(None).connect(&route(&[hop.addr], SendTls::Off), None).await.unwrap();
    for recipients in [&["a"][..], &["refuse"], &["b", "defer"]] {
        assert!(connection.is_open());
        connection.send(to(recipients), &mut sample_message(), &mut ()).await;
    }
    assert_eq!(connection.messages(), 3);
    connection.quit().await;
    assert_eq!(hop.taken().len(), 2);
    assert_eq!(hop.taken()[1].to, ["b@x.example"]);
    assert_eq!(hop.connections.load(Ordering::SeqCst), 1);
    scope.end();
}

#[tokio::test]
async fn unusable_smart_host_is_followed_by_the_next() {
    let scope = Scope::new();
    let busy = FakeNextHop::start(&scope, FakeReplies { greeting: "421 busy", ..FakeReplies::default() }).await;
    let rude = FakeNextHop::start(&scope, FakeReplies { greeting: "554 go away", ..FakeReplies::default() }).await;
    let silent = FakeNextHop::start(&scope, FakeReplies { stall_at: "greeting", ..FakeReplies::default() }).await;
    let good = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let all = [unused_address(), busy.addr, rude.addr, silent.addr, good.addr];
    // Enough for the good one on a slow test machine.
    let greeting = Duration::from_secs(3);
    let deadlines = Deadlines { greeting, with_alternative: greeting, ..Deadlines::default() };
    let outbound = Outbound { deadlines, ..outbound(None) };
    let outcomes = send_one(&outbound, &route(&all, SendTls::Off), &["a"], sample_message()).await;
    assert_eq!(outcomes, ["delivered: 250 2.0.0 taken"]);
    outbound.health.forget();
    let none = send_one(&outbound, &route(&all[..4], SendTls::Off), &["a"], sample_message()).await;
    let outcomes = &none[0];
    for part in ["unreachable: 451 4.4.1", "refused", "421 busy", "554 go away", "timed out waiting for the greeting"] {
        assert!(outcomes.contains(part), "{outcomes:?} lacks {part:?}");
    }
    scope.end();
}

#[tokio::test]
async fn a_greeting_cannot_pose_as_a_fault_of_ours() {
    let scope = Scope::new();
    let greeting = "451 4.7.8 TLS handshake failed: its certificate is not from a trusted authority";
    let hop = FakeNextHop::start(&scope, FakeReplies { greeting, ..FakeReplies::default() }).await;
    let (outbound, route) = (outbound(None), route(&[hop.addr], SendTls::Off));
    let none = outbound.connect(&route, None).await.unwrap_err();
    assert!(!none.reply.text().contains("--tls-ca-file"), "{}", none.reply);
    assert_eq!(none.cause.unwrap().reply.text(), greeting, "no login has failed, so a report quotes the next hop");
    scope.end();
}

#[tokio::test]
async fn silent_smart_host_is_skipped_for_another() {
    let scope = Scope::new();
    let silent = FakeNextHop::start(&scope, FakeReplies { stall_at: "greeting", ..FakeReplies::default() }).await;
    let good = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut outbound = outbound(None);
    (outbound.deadlines.greeting, outbound.deadlines.with_alternative) =
        (Duration::from_secs(600), Duration::from_millis(50));
    let both = route(&[silent.addr, good.addr], SendTls::Off);
    assert_eq!(send_one(&outbound, &both, &["a"], sample_message()).await, ["delivered: 250 2.0.0 taken"]);
    // Without an alternative, the silent next hop gets the full timeout.
    outbound.health.forget();
    let alone = route(&[silent.addr], SendTls::Off);
    let waited = tokio::time::timeout(Duration::from_secs(1), send_one(&outbound, &alone, &["a"], sample_message()));
    assert!(waited.await.is_err());
    scope.end();
}

#[tokio::test]
async fn only_slow_smart_host_gets_the_full_timeout() {
    let scope = Scope::new();
    let slow = FakeReplies { greeting_delay: Duration::from_millis(500), ..FakeReplies::default() };
    let slow = FakeNextHop::start(&scope, slow).await;
    let mut outbound = outbound(None);
    outbound.deadlines.with_alternative = Duration::from_millis(50);
    let both = route(&[slow.addr, unused_address()], SendTls::Off);
    assert_eq!(send_one(&outbound, &both, &["a"], sample_message()).await, ["delivered: 250 2.0.0 taken"]);
    scope.end();
}

#[tokio::test]
async fn slow_reply_bytes_do_not_extend_the_deadline() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let scope = Scope::new();
    scope.spawn_until_ended(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        for byte in b"220 ".iter().chain(std::iter::repeat(&b'x')) {
            stream.write_all(&[*byte]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let outbound = Outbound { deadlines: short_deadlines(), ..outbound(None) };
    let slow = route(&[addr], SendTls::Off);
    let sent = send_one(&outbound, &slow, &["a"], sample_message());
    let outcomes = tokio::time::timeout(Duration::from_secs(30), sent).await.expect("the deadline applies");
    assert!(outcomes[0].contains("timed out waiting for the greeting"), "{outcomes:?}");
    scope.end();
}

#[test]
fn each_step_has_its_own_deadline() {
    let secs = Duration::from_secs;
    let deadlines = Deadlines {
        connect: secs(1),
        greeting: secs(2),
        with_alternative: secs(3),
        hang: secs(3),
        ehlo: secs(4),
        mail: secs(5),
        rcpt: secs(6),
        data_initiation: secs(7),
        data_block: secs(8),
        data_termination: secs(9),
        quit: secs(10),
    };
    let of = [
        Phase::Greeting,
        Phase::Ehlo,
        Phase::Mail,
        Phase::Rcpt,
        Phase::Data,
        Phase::Body,
        Phase::EndOfData,
        Phase::Quit,
    ];
    assert_eq!(of.map(|phase| deadlines.of(phase).as_secs()), [2, 4, 5, 6, 7, 8, 9, 10]);
    // RFC 5321 §4.5.3.2, and our own values.
    assert_eq!(of.map(|phase| Deadlines::default().of(phase).as_secs()), [300, 300, 300, 300, 120, 180, 600, 5]);
}

#[tokio::test]
async fn stalls_and_lost_connections_defer() {
    let scope = Scope::new();
    let mut outbound = outbound(None);
    for (replies, expected) in [
        (FakeReplies { after_dot: "", ..FakeReplies::default() }, "possible duplicate"),
        (
            FakeReplies { stall_at: "dot", ..FakeReplies::default() },
            "timed out waiting for the reply to the end of mail data",
        ),
        (FakeReplies { stall_at: "MAIL", ..FakeReplies::default() }, "timed out waiting for the reply to MAIL"),
        (FakeReplies { after_dot: "452 4.3.1 full", ..FakeReplies::default() }, "deferred: 452 4.3.1 full"),
        (FakeReplies { after_dot: "421 bye", ..FakeReplies::default() }, "deferred: 421 bye"),
        (FakeReplies { interrupts: "421 4.3.0 shutting down", ..FakeReplies::default() }, "421 4.3.0 shutting down"),
    ] {
        // Only the tested step has a short deadline.
        let (short, patient) = (Duration::from_millis(400), Deadlines::default());
        outbound.deadlines = match replies.stall_at {
            "dot" => Deadlines { data_termination: short, ..patient },
            "MAIL" => Deadlines { mail: short, ..patient },
            _ => patient,
        };
        let hop = FakeNextHop::start(&scope, replies).await;
        // Larger than all buffers, so that the interruption comes during a write.
        let large = Pieces(vec![Ok(vec![b'x'; 8 * 1024 * 1024])]);
        let pieces = if expected.contains("shutting") { large } else { sample_message() };
        let outcomes = send_one(&outbound, &route(&[hop.addr], SendTls::Off), &["a"], pieces).await;
        assert!(outcomes[0].starts_with("deferred: 4") && outcomes[0].contains(expected), "{outcomes:?}");
        assert!(hop.taken().is_empty());
    }
    scope.end();
}

#[tokio::test]
async fn unreadable_message_is_never_completed() {
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let damaged = Pieces(vec![Ok(b"Subject: x\r\n".to_vec()), Err("the checksum is wrong".to_owned())]);
    let outcomes = send_one(&outbound(None), &route(&[hop.addr], SendTls::Off), &["a"], damaged).await;
    assert!(outcomes[0].contains("deferred: 451 4.3.0 message could not be read: the checksum is wrong"));
    assert!(hop.taken().is_empty());
    scope.end();
}

#[tokio::test]
async fn closed_idle_connection_is_reported_as_unanswered() {
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { messages_max: 1, ..FakeReplies::default() }).await;
    let mut connection = outbound(None).connect(&route(&[hop.addr], SendTls::Off), None).await.unwrap();
    assert!(!connection.send(to(&["a"]), &mut sample_message(), &mut ()).await.unanswered);
    let second = connection.send(to(&["b"]), &mut sample_message(), &mut ()).await;
    assert!(second.unanswered, "{second:?}");
    assert!(!connection.is_open());
    scope.end();
}

#[tokio::test]
async fn clear_text_is_used_only_if_tls_is_optional() {
    let scope = Scope::new();
    let (server, trusted) = certificate();
    let good =
        FakeNextHop::start(&scope, FakeReplies { ehlo: EHLO_TLS, tls: Some(server), ..FakeReplies::default() }).await;
    let broken =
        FakeNextHop::start(&scope, FakeReplies { ehlo: EHLO_TLS, breaks_tls: true, ..FakeReplies::default() }).await;
    let plain = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let trusting = outbound(Some(trusted));
    let doubting = outbound(None);
    for tls in [SendTls::Opportunistic, SendTls::Verified] {
        send_one(&trusting, &route(&[good.addr], tls), &["a"], sample_message()).await;
    }
    send_one(&trusting, &route(&[good.addr], SendTls::Off), &["a"], sample_message()).await;
    // `Required` does not verify the certificate.
    send_one(&doubting, &route(&[good.addr], SendTls::Required), &["a"], sample_message()).await;
    assert_eq!(good.taken().iter().map(|taken| taken.secure).collect::<Vec<_>>(), [true, true, false, true]);

    // With opportunistic TLS, a failed handshake costs a connection, not the message.
    let outcomes = send_one(&trusting, &route(&[broken.addr], SendTls::Opportunistic), &["a"], sample_message()).await;
    assert_eq!(outcomes, ["delivered: 250 2.0.0 taken"]);
    assert_eq!(broken.connections.load(Ordering::SeqCst), 2);
    // A rejection in clear text is temporary: TLS may work again a moment later.
    let strict = FakeReplies { ehlo: EHLO_TLS, breaks_tls: true, password: Some("unknown"), ..FakeReplies::default() };
    let strict = FakeNextHop::start(&scope, strict).await;
    let outcomes = send_one(&trusting, &route(&[strict.addr], SendTls::Opportunistic), &["a"], sample_message()).await;
    assert_eq!(outcomes, ["deferred: 530 5.7.0 log in first"]);

    // `Required` sends nothing in clear text, `Verified` nothing to an unverified next hop either.
    let before = (good.taken().len(), broken.taken().len());
    for (outbound, hop, tls) in [
        (&trusting, &broken, SendTls::Required),
        (&trusting, &plain, SendTls::Required),
        (&trusting, &broken, SendTls::Verified),
        (&trusting, &plain, SendTls::Verified),
        (&doubting, &good, SendTls::Verified),
    ] {
        let outcomes = send_one(outbound, &route(&[hop.addr], tls), &["a"], sample_message()).await;
        assert!(outcomes[0].starts_with("unreachable: 451 4.7."), "{outcomes:?}");
    }
    assert_eq!((good.taken().len(), broken.taken().len(), plain.taken().len()), (before.0, before.1, 0));
    scope.end();
}

/// The certificate has version 1, as from `openssl x509 -req`, which rustls cannot read.
#[tokio::test]
async fn unreadable_ca_matters_only_if_tls_is_verified() {
    let scope = Scope::new();
    let outbound = outbound(Some(certificate().1));
    let key = Arc::clone(&own_certificate().key);
    let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![b"not version 3".to_vec().into()], key)));
    for version in [&TLS12, &TLS13] {
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth();
        let tls = Some(Arc::new(server.with_cert_resolver(shown.clone())));
        let hop = FakeNextHop::start(&scope, FakeReplies { ehlo: EHLO_TLS, tls, ..FakeReplies::default() }).await;
        for (tls, is_taken) in [(SendTls::Required, true), (SendTls::Opportunistic, true), (SendTls::Verified, false)] {
            let outcomes = send_one(&outbound, &route(&[hop.addr], tls), &["a"], sample_message()).await;
            assert_eq!(outcomes[0].starts_with("delivered"), is_taken, "{tls}: {outcomes:?}");
        }
        assert_eq!(hop.taken().iter().map(|taken| taken.secure).collect::<Vec<_>>(), [true, true]);
    }
    scope.end();
}

#[tokio::test]
async fn clear_text_login_error_names_the_tls_error() {
    let scope = Scope::new();
    let ehlo = "250-sink\r\n250-STARTTLS\r\n250 AUTH PLAIN";
    let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, breaks_tls: true, ..FakeReplies::default() }).await;
    let mut login = route(&[hop.addr], SendTls::Opportunistic);
    login.auth = Some(RouteAuth {
        user: "relay".to_owned(),
        sealed_password: posthouse_policy::secret::SealedSecret("sealed".to_owned()),
        oauth: None,
    });
    let outcomes = send_one(&outbound(None), &login, &["a"], sample_message()).await;
    for part in [": TLS handshake failed", "in clear text: the next hop offers PLAIN without TLS"] {
        assert!(outcomes[0].contains(part), "{outcomes:?} lacks {part:?}");
    }
    scope.end();
}

#[tokio::test]
async fn scram_login_needs_the_right_password() {
    let scope = Scope::new();
    let ehlo = "250-sink\r\n250-AUTH SCRAM-SHA-256\r\n250 8BITMIME";
    let knowing = |password| FakeReplies { ehlo, password: Some(password), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, knowing("secret")).await;
    let other = FakeNextHop::start(&scope, knowing("another")).await;
    let (outbound, mut login) = (outbound(None), route(&[hop.addr], SendTls::Off));
    // SCRAM does not send the password, so it needs no TLS.
    assert_eq!(send_one(&outbound, &login, &["a"], sample_message()).await, ["deferred: 530 5.7.0 log in first"]);
    login.auth = Some(RouteAuth {
        user: "relay,1=a".to_owned(),
        sealed_password: posthouse_policy::secret::SealedSecret("sealed".to_owned()),
        oauth: None,
    });
    assert_eq!(send_one(&outbound, &login, &["a"], sample_message()).await, ["delivered: 250 2.0.0 taken"]);
    assert_eq!((hop.taken().len(), hop.taken()[0].secure), (1, false));
    login.smart_hosts = route(&[other.addr], SendTls::Off).smart_hosts;
    let refused = send_one(&outbound, &login, &["a"], sample_message()).await;
    assert!(refused[0].contains("refused our login: 535 5.7.8 who are you"), "{refused:?}");
    assert!(other.taken().is_empty() && other.commands.lock().unwrap().is_empty());
    scope.end();
}

#[tokio::test]
async fn route_may_set_tls_authorities_and_names() {
    let scope = Scope::new();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "Partner CA");
    let authority = rcgen::CertifiedIssuer::self_signed(authority, rcgen::KeyPair::generate().unwrap()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let own = rcgen::CertificateParams::new(["mx.partner.example".to_owned()]).unwrap();
    let own = own.signed_by(&key, &authority).unwrap();
    let server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let server = server.with_single_cert(vec![own.der().clone()], key.into()).unwrap();
    let hop = FakeNextHop::start(
        &scope,
        FakeReplies { ehlo: EHLO_TLS, tls: Some(Arc::new(server)), ..FakeReplies::default() },
    )
    .await;
    let outbound = outbound(None);
    let mut route = route(&[hop.addr], SendTls::Verified);
    let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    for (pem, tls_names, trusted) in [
        ("", &[][..], false),
        ("", &["mx.partner.example"], false),
        (&*authority.pem(), &[], false),
        (&*authority.pem(), &["other.example"], false),
        (&*authority.pem(), &["other.example", "mx.partner.example"], true),
        (&*own.pem(), &[], true),
        (&*own.pem(), &["other.example"], false),
        (&*own.pem(), &["other.example", "mx.partner.example"], true),
        ("-----BEGIN CERTIFICATE-----\nnonsense\n-----END CERTIFICATE-----\n", &["mx.partner.example"], false),
    ] {
        (route.tls_ca_pem, route.tls_names) = (pem.to_owned(), names(tls_names));
        outbound.health.forget();
        let outcomes = send_one(&outbound, &route, &["a"], sample_message()).await;
        assert_eq!(outcomes[0].starts_with("delivered"), trusted, "{tls_names:?}: {outcomes:?}");
    }
    assert!(hop.taken().iter().all(|taken| taken.secure));
    scope.end();
}

/// A client certificate with its key.
fn own_certificate() -> Arc<CertifiedKey> {
    let made = rcgen::generate_simple_self_signed(vec!["relay.example".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    Arc::new(CertifiedKey::from_der(vec![made.cert.der().clone()], key.into(), &provider).unwrap())
}

#[tokio::test]
async fn next_hop_gets_the_newest_client_certificate() {
    let scope = Scope::new();
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let (old, renewed) = (own_certificate(), own_certificate());
    let mut known = RootCertStore::empty();
    known.add(renewed.cert[0].clone()).unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(Arc::new(known), provider()).build().unwrap(),
        )
        .with_single_cert(vec![made.cert.der().clone()], key.into())
        .unwrap();
    let hop = FakeNextHop::start(
        &scope,
        FakeReplies { ehlo: EHLO_TLS, tls: Some(Arc::new(server)), ..FakeReplies::default() },
    )
    .await;

    let shown: Arc<Mutex<Option<Arc<CertifiedKey>>>> = Arc::default();
    let newest = Arc::clone(&shown);
    let outbound = Outbound {
        find_certificate: Arc::new(move |_| Ok(newest.lock().unwrap().clone())),
        ..outbound(Some(made.cert.der().clone()))
    };
    for tls in [SendTls::Required, SendTls::Verified] {
        let wanted = route(&[hop.addr], tls);
        // The old certificate comes again at the end, because it must not resume a session of the new one.
        for (own, is_taken) in [(None, false), (Some(&old), false), (Some(&renewed), true), (Some(&old), false)] {
            *shown.lock().unwrap() = own.cloned();
            outbound.health.forget();
            let outcomes = send_one(&outbound, &wanted, &["a"], sample_message()).await;
            assert_eq!(outcomes[0].starts_with("delivered"), is_taken, "{tls}: {outcomes:?}");
        }
    }
    // With optional TLS a message needs no certificate.
    *shown.lock().unwrap() = None;
    outbound.health.forget();
    let outcomes = send_one(&outbound, &route(&[hop.addr], SendTls::Opportunistic), &["a"], sample_message()).await;
    assert_eq!(outcomes, ["delivered: 250 2.0.0 taken"]);
    assert_eq!(hop.taken().iter().map(|taken| taken.secure).collect::<Vec<_>>(), [true, true, false]);
    scope.end();
}

#[tokio::test]
async fn route_sets_source_address_and_ehlo_name() {
    let scope = Scope::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut wanted = route(&[addr], SendTls::Off);
    wanted.source_addresses = vec!["127.0.0.9".parse().unwrap(), "::1".parse().unwrap()];
    wanted.fqdn = Some("out.corp.example".to_owned());
    let outbound = outbound(None);
    let (_, seen) = tokio::join!(outbound.connect(&wanted, None), async {
        let (mut stream, from) = listener.accept().await.unwrap();
        stream.write_all(b"220 hello\r\n").await.unwrap();
        let mut line = String::new();
        BufReader::new(&mut stream).read_line(&mut line).await.unwrap();
        (from.ip().to_string(), line)
    });
    assert_eq!(seen, ("127.0.0.9".to_owned(), "EHLO out.corp.example\r\n".to_owned()));
    // If this machine does not have the source address, the reply names it and the message waits.
    outbound.health.forget();
    wanted.source_addresses = vec!["192.0.2.1".parse().unwrap()];
    let outcomes = send_one(&outbound, &wanted, &["a"], sample_message()).await;
    assert!(outcomes[0].contains("source address 192.0.2.1 cannot be used"), "{outcomes:?}");
    scope.end();
}
