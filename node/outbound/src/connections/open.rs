//! Opens a connection to a next hop: TCP, greeting, `EHLO`, and TLS and login where the route asks for them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Arc;

use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::TcpStream;
use posthouse_smtp::mail::{ConnectFault, EnhancedCode, Reply, ReplyCode};
use posthouse_smtp::smtp::client::{Client, ClientConfig as SmtpConfig, ClientLogin, OUTCOME_BYTES_MAX, Phase, TlsUse};
use rustix::io::Errno;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, InvalidMessage};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::connection::{Connection, Event};
use super::handshake::{HandshakeFault, handshake_fault};
use super::hangs::{Wait, Watch};
use super::send_log::{LoggedSession, SendEvent};
use super::stream::Stream;
use crate::Deadlines;
use crate::resolve::NextHop;

/// How to connect to a next hop.
pub(crate) struct ConnectOptions {
    /// The name for `EHLO`.
    pub(super) helo: String,
    /// The local address to connect from.
    pub(crate) source: Option<IpAddr>,
    pub(crate) auth: Option<ClientLogin>,
    pub(crate) tls: TlsUse,
    pub(super) tls_config: Arc<ClientConfig>,
    /// The name for SNI; `None`: that of the host.
    pub(crate) server_name: Option<String>,
    pub(super) log: Option<Arc<LoggedSession>>,
    pub(super) watch: Arc<Watch>,
}

/// Why a connection could not be opened.
#[derive(Clone)]
pub(crate) enum OpenError {
    /// The TLS handshake failed, or the next hop closed the connection right after it.
    Handshake(Reply),
    /// This machine has no route to the address.
    NoNetworkRoute(Reply),
    /// The address did not answer in time.
    ConnectTimeout(Reply),
    /// The next hop accepted the connection and did not send its greeting in time.
    NoGreeting(Reply),
    /// The next hop greeted in clear text where TLS was to begin.
    ClearGreeting(Reply),
    /// The next hop refused our login.
    Login {
        reply: Reply,
        /// Another login with the same credential cannot succeed.
        is_permanent: bool,
    },
    /// What the recipient's domain publishes, or the message demands, forbids this next hop.
    Policy(Reply),
    Other(Reply),
}

impl OpenError {
    pub(super) fn into_reply(self) -> Reply {
        match self {
            Self::Handshake(reply)
            | Self::NoNetworkRoute(reply)
            | Self::ConnectTimeout(reply)
            | Self::NoGreeting(reply)
            | Self::ClearGreeting(reply)
            | Self::Login { reply, .. }
            | Self::Policy(reply)
            | Self::Other(reply) => reply,
        }
    }
}

impl Connection {
    /// Connects to `hop` until messages can be sent.
    pub(crate) async fn open(hop: &NextHop, options: ConnectOptions, deadlines: Deadlines) -> Result<Self, OpenError> {
        let log = options.log.clone();
        log.iter().for_each(|log| log.log(SendEvent::Connect));
        let opened = Self::greet(hop, options, deadlines).await;
        if let (Some(log), Err(error)) = (log, &opened) {
            log.log(SendEvent::Note(error.clone().into_reply().reason()));
        }
        opened
    }

    async fn greet(hop: &NextHop, options: ConnectOptions, deadlines: Deadlines) -> Result<Self, OpenError> {
        let stream = connect(hop.addr, options.source, &deadlines, &options.watch).await?;
        // Commands are small and each waits for its reply. A failure here only costs speed.
        let _ = stream.set_nodelay(true);
        // Only SCRAM derives a key, and it needs a password.
        let password = match &options.auth {
            Some(ClientLogin::Password(auth)) => auth.password.clone(),
            Some(ClientLogin::Token(_)) | None => String::new(),
        };
        let mut client = Client::new(SmtpConfig { helo: options.helo, tls: options.tls, auth: options.auth });
        if let Some(log) = &options.log {
            client.record_dialogue();
            let _ = stream.local_addr().map(|local| log.local.set(local));
        }
        let mut connection = Self::new(Stream::Plain(stream), client, hop, deadlines, options.watch);
        connection.log = options.log;
        let (mut replies_before_tls, connected) = (None, Instant::now());
        loop {
            match connection.drive().await {
                Event::Ready => {
                    connection.opening = connected.elapsed();
                    return Ok(connection);
                }
                Event::Hangs => {}
                Event::StartTls => {
                    let name = options.server_name.as_deref().unwrap_or(&hop.host);
                    connection = connection.start_tls(name, &options.tls_config).await?;
                    replies_before_tls = Some(connection.client.heard());
                }
                Event::Derive(salt, iterations) => {
                    // The smart host chooses the number of rounds; they may take half a second.
                    let password = password.clone();
                    let salted = run_blocking(move || derive(&password, &salt, iterations)).await;
                    connection.client.handle_salted(&salted);
                }
                Event::Closed(Some(reply)) if connection.client.login_refusal().is_some() => {
                    let is_permanent = connection.client.login_refusal().is_some_and(ReplyCode::is_permanent);
                    return Err(OpenError::Login { reply: reply.shortened(OUTCOME_BYTES_MAX), is_permanent });
                }
                Event::Closed(Some(reply))
                    if connection.client.heard() == 0 && connected.elapsed() >= deadlines.greeting =>
                {
                    return Err(OpenError::NoGreeting(reply));
                }
                Event::Closed(Some(reply)) if connection.watch.has_given_up() => return Err(OpenError::Other(reply)),
                // RFC 8446 §2: our handshake ends before the next hop has checked our certificate, so its refusal of it
                // looks like a closed connection.
                Event::Closed(Some(reply)) if replies_before_tls == Some(connection.client.heard()) => {
                    return Err(OpenError::Handshake(reply));
                }
                // Shortened because it is remembered for each address.
                Event::Closed(Some(reply)) => return Err(OpenError::Other(reply.shortened(OUTCOME_BYTES_MAX))),
                Event::NeedBody | Event::Finished(_) | Event::Closed(None) => {
                    return Err(OpenError::Other(network_error(2, "connection closed".to_owned())));
                }
            }
        }
    }

    async fn start_tls(mut self, host: &str, config: &Arc<ClientConfig>) -> Result<Self, OpenError> {
        let failed = |text: String| OpenError::Handshake(tls_error(text));
        let wait = self.wait_in(Phase::Handshake);
        let Stream::Plain(stream) = self.stream else {
            return Err(failed("TLS is already in use".to_owned()));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(|error| failed(format!("{host}: {error}")))?;
        let handshake = TlsConnector::from(Arc::clone(config)).connect(name, stream);
        // Without STARTTLS the handshake is the first sign of life, as the greeting is otherwise.
        let is_first = self.client.heard() == 0;
        let deadline = if is_first { self.deadlines.greeting } else { self.deadlines.ehlo };
        match self.watch.during(wait, deadline, handshake).await {
            Some(Ok(stream)) => {
                let suite = stream.get_ref().1.negotiated_cipher_suite();
                self.stream = Stream::Tls(Box::new(stream));
                suite.iter().for_each(|suite| self.note(|| format!("TLS with {host}: {:?}", suite.suite())));
            }
            Some(Err(error)) if is_first && is_clear_text(&error) => {
                let text = "the next hop greeted in clear text: its port needs --tls-on-connect no".to_owned();
                return Err(OpenError::ClearGreeting(tls_error(text)));
            }
            Some(Err(error)) => {
                let cause = handshake_fault(&error);
                let fault = match cause {
                    HandshakeFault::Untrusted => Some(ConnectFault::UntrustedCertificate),
                    HandshakeFault::OtherNames | HandshakeFault::Certificate(_) => {
                        Some(ConnectFault::InvalidCertificate)
                    }
                    HandshakeFault::Closed | HandshakeFault::Other(_) => None,
                };
                let reply = tls_error(format!("TLS handshake failed: {cause}"));
                return Err(OpenError::Handshake(Reply { fault, ..reply }));
            }
            None if is_first => return Err(OpenError::NoGreeting(network_error(2, TIMED_OUT.to_owned()))),
            // No reason to fall back to clear text: the message has another way.
            None if self.watch.has_given_up() => return Err(OpenError::Other(network_error(2, TIMED_OUT.to_owned()))),
            None => return Err(failed(TIMED_OUT.to_owned())),
        }
        self.client.handle_tls_established();
        Ok(self)
    }
}

const TIMED_OUT: &str = "TLS handshake timed out";

/// Whether the peer sent something that is not TLS, such as `220 mx.example`.
fn is_clear_text(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

async fn connect(
    addr: SocketAddr,
    source: Option<IpAddr>,
    deadlines: &Deadlines,
    watch: &Watch,
) -> Result<TcpStream, OpenError> {
    let wait = Wait { phase: None, since: Instant::now(), is_patient: true };
    match watch.during(wait, deadlines.connect, dial(addr, source)).await {
        Some(Ok(stream)) => Ok(stream),
        Some(Err(error)) => {
            // The errors of a machine without IPv6, depending on how it is disabled.
            let is_unroutable =
                matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::AddrNotAvailable)
                    || error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error());
            // Only `dial` makes an error with a text of its own. Its cause is the route, not the network.
            let reply = match error.get_ref() {
                Some(why) => Reply::new(451, Some(EnhancedCode::new(4, 3, 5)), why.to_string()),
                None => network_error(1, describe(&error)),
            };
            Err(if is_unroutable { OpenError::NoNetworkRoute(reply) } else { OpenError::Other(reply) })
        }
        None => {
            // Most clouds and many firewalls drop it.
            let hint = if addr.port() == 25 { ", outgoing port 25 may be blocked" } else { "" };
            Err(OpenError::ConnectTimeout(network_error(1, format!("connection timed out{hint}"))))
        }
    }
}

/// A simulated machine has one address.
#[cfg(feature = "simulation")]
async fn dial(addr: SocketAddr, _: Option<IpAddr>) -> io::Result<TcpStream> {
    TcpStream::connect(addr).await
}

/// Connects from `source`, if the route has a source address.
#[cfg(not(feature = "simulation"))]
async fn dial(addr: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    use posthouse_runtime::system::bind_source;
    use tokio::net::TcpSocket;

    let Some(source) = source else { return TcpStream::connect(addr).await };
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    bind_source(&socket, source).map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("the route's source address {source} cannot be used: {}", describe(&error)),
        )
    })?;
    socket.connect(addr).await
}

/// The words of an error: `connection refused` for `Connection refused (os error 111)`.
pub(crate) fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    let Some((words, _)) = text.split_once(" (os error") else { return text };
    let mut letters = words.chars();
    letters.next().into_iter().flat_map(char::to_lowercase).chain(letters).collect()
}

/// RFC 3463 §3.5: X.4.`detail`, network and routing status.
fn network_error(detail: u16, text: String) -> Reply {
    Reply::new(451, Some(EnhancedCode::new(4, 4, detail)), text)
}

/// RFC 3463 §3.8: X.7.5, cryptographic failure.
fn tls_error(text: String) -> Reply {
    Reply::new(451, Some(EnhancedCode::new(4, 7, 5)), text)
}

/// RFC 5802 §2.2: Hi(password, salt, iterations).
fn derive(password: &str, salt: &[u8], iterations: u32) -> [u8; 32] {
    let mut salted = [0; 32];
    let rounds = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    aws_lc_rs::pbkdf2::derive(aws_lc_rs::pbkdf2::PBKDF2_HMAC_SHA256, rounds, salt, password.as_bytes(), &mut salted);
    salted
}
