//! A next hop on loopback with configurable replies and faults, and what tests need to send to it.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_policy::credential::{Binding, ClientFirst, ScramKeys};
use posthouse_policy::route::{AddressSpace, SendConnector, SendTls, SmartHost};
use posthouse_runtime::certificate_rule::provider;
use posthouse_runtime::shutdown::Scope;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::{
    ClusterAddresses, Deadlines, Dns, DnsSettings, Learned, MxRules, NextHopHealth, Outbound, PolicySettings,
    TlsConfigs, TlsPolicies, Tokens,
};

/// How a next hop replies. Recipients named `refuse…` always get 550, and `defer…` 450. Messages of senders named
/// `foreign…` get the 550 of an account that may not send as them.
#[derive(Clone, Debug)]
pub struct FakeReplies {
    pub greeting: &'static str,
    pub ehlo: &'static str,
    /// The reply to `MAIL`.
    pub to_mail: &'static str,
    /// The reply to the end of mail data; empty: the connection is dropped instead.
    pub after_dot: &'static str,
    /// Stops replying at this command.
    pub stall_at: &'static str,
    /// Replies 220 to STARTTLS and then sends something that is not TLS.
    pub breaks_tls: bool,
    /// Sends this reply after the first bytes of mail data, and closes.
    pub interrupts: &'static str,
    pub greeting_delay: Duration,
    /// Before the reply to the end of mail data.
    pub message_delay: Duration,
    /// To a login with a wrong password.
    pub to_login: &'static str,
    /// Whether messages of `<>` get the 550 of an account that may not send as them.
    pub refuses_reports: bool,
    /// Messages at a time. The others get Microsoft's 432.
    pub at_once: usize,
    /// Messages on one connection. After the last one it closes without a reply.
    pub messages_max: usize,
    /// Connections at a time. The others are greeted with 421.
    pub connections_max: usize,
    /// Refused and deferred recipients on one connection. Then it replies 421 and closes.
    pub errors_max: usize,
    /// Recipients of one message. The others get 452.
    pub recipients_max: usize,
    /// Recipients after which the connection is cut, as some firewalls do.
    pub cut_after: usize,
    /// Requires a login by SCRAM-SHA-256 with this password.
    pub password: Option<&'static str>,
    pub tls: Option<Arc<ServerConfig>>,
}

impl Default for FakeReplies {
    fn default() -> Self {
        Self {
            greeting: "220 sink ESMTP",
            ehlo: "250-sink\r\n250-PIPELINING\r\n250 8BITMIME",
            to_mail: "250 ok",
            after_dot: "250 2.0.0 taken",
            stall_at: "",
            breaks_tls: false,
            interrupts: "",
            greeting_delay: Duration::ZERO,
            message_delay: Duration::ZERO,
            to_login: "535 5.7.8 who are you",
            refuses_reports: false,
            at_once: usize::MAX,
            messages_max: usize::MAX,
            connections_max: usize::MAX,
            errors_max: usize::MAX,
            recipients_max: usize::MAX,
            cut_after: usize::MAX,
            password: None,
            tls: None,
        }
    }
}

/// A message that the next hop took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    pub from: String,
    pub to: Vec<String>,
    pub data: Vec<u8>,
    pub secure: bool,
}

/// A running next hop.
#[derive(Clone)]
pub struct FakeNextHop {
    pub addr: SocketAddr,
    pub taken: Arc<Mutex<Vec<Taken>>>,
    /// Every MAIL and RCPT command.
    pub commands: Arc<Mutex<Vec<String>>>,
    pub connections: Arc<AtomicUsize>,
    /// Messages whose data has arrived, accepted or not.
    pub received: Arc<AtomicUsize>,
    /// Messages whose data has arrived and that have no reply yet.
    in_progress: Arc<AtomicUsize>,
    /// The highest number of concurrent connections.
    pub most_open: Arc<AtomicUsize>,
    open: Arc<AtomicUsize>,
    pub replies: Arc<Mutex<FakeReplies>>,
}

impl FakeNextHop {
    pub async fn start(scope: &Scope, replies: FakeReplies) -> Self {
        Self::start_on(scope, SocketAddr::from(([127, 0, 0, 1], 0)), replies).await
    }

    pub async fn start_on(scope: &Scope, addr: SocketAddr, replies: FakeReplies) -> Self {
        let listener = TcpListener::bind(addr).await.unwrap();
        let hop = Self {
            addr: listener.local_addr().unwrap(),
            taken: Arc::default(),
            commands: Arc::default(),
            connections: Arc::default(),
            received: Arc::default(),
            in_progress: Arc::default(),
            most_open: Arc::default(),
            open: Arc::default(),
            replies: Arc::new(Mutex::new(replies)),
        };
        let (inner, within) = (hop.clone(), scope.clone());
        scope.spawn_until_ended(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                inner.connections.fetch_add(1, Ordering::SeqCst);
                let open = inner.open.fetch_add(1, Ordering::SeqCst) + 1;
                inner.most_open.fetch_max(open, Ordering::SeqCst);
                let hop = inner.clone();
                within.spawn_until_ended(async move {
                    let mut replies = hop.replies.lock().unwrap().clone();
                    if open > replies.connections_max {
                        replies.greeting = "421 4.3.2 too many connections";
                    }
                    hop.serve(stream, replies).await;
                    hop.open.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        hop
    }

    pub fn taken(&self) -> Vec<Taken> {
        self.taken.lock().unwrap().clone()
    }

    async fn serve(&self, mut stream: TcpStream, replies: FakeReplies) {
        if replies.stall_at == "greeting" {
            return std::future::pending().await;
        }
        tokio::time::sleep(replies.greeting_delay).await;
        stream.write_all(format!("{}\r\n", replies.greeting).as_bytes()).await.ok();
        if self.serve_commands(&mut stream, &replies, false).await != Some("STARTTLS") {
            return;
        }
        if replies.breaks_tls {
            // Before the client has begun its handshake this would count as command injection.
            let _ = stream.read(&mut [0; 64]).await;
            stream.write_all(b"this is not TLS\r\n").await.ok();
            return;
        }
        let acceptor = tokio_rustls::TlsAcceptor::from(replies.tls.clone().unwrap());
        if let Ok(mut stream) = acceptor.accept(stream).await {
            self.serve_commands(&mut stream, &replies, true).await;
        }
    }

    async fn serve_commands<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        replies: &FakeReplies,
        secure: bool,
    ) -> Option<&'static str> {
        let mut stream = BufReader::new(stream);
        let (mut from, mut to, mut messages, mut errors) = (String::new(), Vec::new(), 0, 0);
        let mut logged_in = replies.password.is_none();
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).await.ok()? == 0 {
                return None;
            }
            let line = line.trim_end();
            let verb = line.split([' ', ':']).next()?.to_ascii_uppercase();
            if verb == replies.stall_at {
                std::future::pending::<()>().await;
            }
            let path = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
            if matches!(verb.as_str(), "MAIL" | "RCPT") {
                self.commands.lock().unwrap().push(line.to_owned());
            }
            let mut close = false;
            let reply = match verb.as_str() {
                "EHLO" => replies.ehlo,
                "AUTH" => {
                    logged_in = log_in(&mut stream, line, replies.password?).await?;
                    if logged_in { "235 2.7.0 welcome" } else { replies.to_login }
                }
                "MAIL" if !logged_in => "530 5.7.0 log in first",
                "STARTTLS" => {
                    stream.write_all(b"220 go\r\n").await.ok()?;
                    return Some("STARTTLS");
                }
                "MAIL" => {
                    from = path;
                    replies.to_mail
                }
                "RCPT" if !replies.to_mail.starts_with('2') => "503 5.5.1 no sender",
                "RCPT" if path.starts_with("refuse") => "550 5.1.1 no such user",
                "RCPT" if path.starts_with("defer") => "450 4.2.0 mailbox busy",
                "RCPT" if to.len() >= replies.cut_after => return None,
                "RCPT" if to.len() >= replies.recipients_max => "452 4.5.3 too many recipients",
                "RCPT" => {
                    to.push(path);
                    "250 ok"
                }
                "RSET" => {
                    to.clear();
                    "250 ok"
                }
                "DATA" if to.is_empty() => "503 5.5.1 no recipients",
                "DATA" => {
                    stream.write_all(b"354 go\r\n").await.ok()?;
                    if !replies.interrupts.is_empty() {
                        let mut some = [0; 10];
                        stream.read_exact(&mut some).await.ok()?;
                        stream.write_all(format!("{}\r\n", replies.interrupts).as_bytes()).await.ok()?;
                        return None;
                    }
                    let data = read_data(&mut stream).await?;
                    messages += 1;
                    self.received.fetch_add(1, Ordering::SeqCst);
                    if replies.stall_at == "dot" {
                        std::future::pending::<()>().await;
                    }
                    let has_room = self.in_progress.fetch_add(1, Ordering::SeqCst) < replies.at_once;
                    tokio::time::sleep(replies.message_delay).await;
                    self.in_progress.fetch_sub(1, Ordering::SeqCst);
                    // Read the current value, because a test may change it while the connection is open.
                    let after_dot = match self.replies.lock().unwrap().after_dot {
                        _ if !has_room => "432 4.3.2 STOREDRV.ClientSubmit; sender thread limit exceeded",
                        _ if from.starts_with("foreign") || (replies.refuses_reports && from.is_empty()) => {
                            "550 5.7.60 SMTP; Client does not have permissions to send as this sender"
                        }
                        after_dot => after_dot,
                    };
                    if after_dot.is_empty() {
                        return None;
                    }
                    let taken = Taken { from: from.clone(), to: std::mem::take(&mut to), data, secure };
                    if after_dot.starts_with('2') {
                        self.taken.lock().unwrap().push(taken);
                    }
                    close = messages >= replies.messages_max;
                    after_dot
                }
                "QUIT" => {
                    close = true;
                    "221 bye"
                }
                _ => "500 what",
            };
            errors += usize::from(verb == "RCPT" && !reply.starts_with('2'));
            // Postfix's smtpd_hard_error_limit.
            let reply = if errors > replies.errors_max { "421 4.7.0 too many errors" } else { reply };
            stream.write_all(format!("{reply}\r\n").as_bytes()).await.ok()?;
            if close || errors > replies.errors_max {
                return None;
            }
        }
    }
}

/// The server side of a SCRAM login. `None` if the exchange ends early.
async fn log_in(stream: &mut (impl AsyncBufReadExt + AsyncWrite + Unpin), line: &str, password: &str) -> Option<bool> {
    let keys = ScramKeys::derive(password.as_bytes(), b"0123456789abcdef").unwrap();
    let first = STANDARD.decode(line.strip_prefix("AUTH SCRAM-SHA-256 ")?).ok()?;
    let first = ClientFirst::parse(&first, &Binding::default()).ok()?;
    let (exchange, challenge) = first.challenge(&keys, &[7; 18]);
    let answer = answer_to(stream, &challenge).await?;
    let Ok(((), proof)) = exchange.finish(&answer, &keys, [((), &keys)]) else { return Some(false) };
    Some(answer_to(stream, &proof).await?.is_empty())
}

async fn answer_to(stream: &mut (impl AsyncBufReadExt + AsyncWrite + Unpin), challenge: &[u8]) -> Option<Vec<u8>> {
    stream.write_all(format!("334 {}\r\n", STANDARD.encode(challenge)).as_bytes()).await.ok()?;
    let mut line = String::new();
    stream.read_line(&mut line).await.ok()?;
    STANDARD.decode(line.trim_end()).ok()
}

async fn read_data(stream: &mut (impl AsyncBufReadExt + Unpin)) -> Option<Vec<u8>> {
    let mut message = Vec::new();
    loop {
        let mut line = Vec::new();
        if stream.read_until(b'\n', &mut line).await.ok()? == 0 {
            return None;
        }
        if line == b".\r\n" {
            return Some(message);
        }
        message.extend_from_slice(line.strip_prefix(b".").unwrap_or(&line));
    }
}

/// An address without a listener. The socket stays bound, so that no other program gets the port.
pub fn unused_address() -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let addr = socket.local_addr().unwrap();
    std::mem::forget(socket);
    addr
}

/// A route to `hosts`, in order.
pub fn route(hosts: &[SocketAddr], tls: SendTls) -> SendConnector {
    let mut route = SendConnector::new("out");
    route.enabled = true;
    route.address_spaces = vec![AddressSpace::All];
    let host = |addr: &SocketAddr| SmartHost { host: addr.ip().to_string(), port: addr.port(), weight: 0 };
    route.smart_hosts = hosts.iter().map(host).collect();
    route.tls = tls;
    route
}

/// An [`Outbound`] that trusts only the certificate `trusted`. Has the real deadlines, for slow test machines.
pub fn outbound(trusted: Option<CertificateDer<'static>>) -> Outbound {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut roots = RootCertStore::empty();
    if let Some(trusted) = trusted {
        roots.add(trusted).unwrap();
    }
    Outbound {
        send_log: Default::default(),
        fqdn: "relay.example".to_owned(),
        own: Vec::new(),
        cluster: Arc::new(ClusterAddresses::default),
        open_secret: Arc::new(|_| Ok("secret".to_owned())),
        tokens: Tokens::default(),
        find_certificate: Arc::new(|_| Ok(None)),
        find_proxy: Arc::new(|_| Ok(None)),
        tls: TlsConfigs::new(posthouse_runtime::client_tls::opportunistic_client_config().unwrap(), roots),
        policies: TlsPolicies::open(None, None, Arc::new(PolicySettings::default)).unwrap(),
        dns: Dns::new(&DnsSettings { servers: vec!["127.0.0.1:1".parse().unwrap()], ..DnsSettings::default() })
            .unwrap(),
        mx: MxRules::default(),
        health: NextHopHealth::default(),
        learned: Learned::default(),
        deadlines: Deadlines::default(),
    }
}

/// TLS with a new self-signed certificate.
pub fn server_tls(names: &[&str]) -> (Arc<ServerConfig>, CertificateDer<'static>) {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let made =
        rcgen::generate_simple_self_signed(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()).unwrap();
    let (key, certificate) = (PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()), made.cert.der().clone());
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key.into());
    (Arc::new(config.unwrap()), certificate)
}

/// Short deadlines, for next hops that do not reply.
pub fn short_deadlines() -> Deadlines {
    let short = Duration::from_millis(400);
    Deadlines {
        connect: short,
        greeting: short,
        with_alternative: short,
        hang: short,
        ehlo: short,
        mail: short,
        rcpt: short,
        data_initiation: short,
        data_block: short,
        data_termination: short,
        quit: short,
    }
}
