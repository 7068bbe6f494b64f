//! TLS of a session: the handshake and the session inside.

use std::sync::Arc;
use std::time::Duration;

use metrics::counter;
use posthouse_policy::connector::Exception;
use posthouse_policy::credential::Binding;
use posthouse_runtime::system::TcpStream;
use posthouse_smtp::smtp::Mechanism;
use posthouse_smtp::smtp::session::{Session, SessionConfig, SessionState};
use rustls::ServerConfig;
use tokio::io::AsyncWriteExt;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::{Driver, LoopExit, killed, now};
use crate::inbound::header;
use crate::inbound::metrics_names::HANDSHAKES;
use crate::inbound::opening::{connector_tls, old_server_tls};
use crate::inbound::prefixed::Prefixed;
use crate::inbound::recorder::{Heard, Recorder};
use crate::inbound::unfinished::Stop;
use crate::tls::{
    Agreed, HandshakeFacts, HandshakeFailure, Hello, OldTlsServer, OldTlsStream, describe_failure, server_end_point,
    with_handshake_facts,
};

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The same with old TLS, which waits up to 30 seconds after a fault of the client.
pub(in crate::inbound) const OLD_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(65);
/// A client that sends nothing for this long waits for a greeting. Port checks close earlier.
const SILENT_CLIENT: Duration = Duration::from_secs(5);

/// A connection after its handshake.
type Encrypted = Either<TlsStream<Socket>, OldTlsStream<Socket>>;
type Socket = Recorder<Prefixed<TcpStream>>;

/// The library that a session's handshake uses, with its certificate.
enum Server {
    Current(Arc<ServerConfig>),
    Old(OldTlsServer),
}

impl Server {
    fn timeout(&self) -> Duration {
        match self {
            Self::Current(_) => HANDSHAKE_TIMEOUT,
            Self::Old(_) => OLD_HANDSHAKE_TIMEOUT,
        }
    }

    async fn accept(self, socket: Socket) -> Result<Encrypted, HandshakeFailure> {
        match self {
            Self::Current(config) => {
                TlsAcceptor::from(config).accept(socket).await.map(Either::Left).map_err(HandshakeFailure::Error)
            }
            Self::Old(server) => server.accept(socket).await.map(Either::Right).map_err(HandshakeFailure::OldTls),
        }
    }
}

impl Driver<'_> {
    pub(super) async fn run_implicit_tls(&mut self, stream: Prefixed<TcpStream>, config: SessionConfig) {
        let Some(encrypted) = self.handshake(stream, true).await else { return };
        let session = Session::new(config, now());
        self.user = self.certificate_user.clone();
        self.run_inside_tls(encrypted, session).await;
    }

    pub(super) async fn run_start_tls(&mut self, stream: Prefixed<TcpStream>, mut session: Session) {
        let Some(encrypted) = self.handshake(stream, false).await else { return };
        // RFC 3207 §4.2: the server discards all knowledge about the client.
        (self.user, self.secret, self.account, self.scram) = (self.certificate_user.clone(), None, None, None);
        session.handle_tls_established(now());
        self.run_inside_tls(encrypted, session).await;
    }

    async fn run_inside_tls(&mut self, mut stream: Encrypted, mut session: Session) {
        self.list_user();
        session.handle_tls_facts(self.possible(), self.certificate_user.clone());
        // STARTTLS is not offered inside TLS.
        let LoopExit::Closed(last) = self.converse(&mut session, &mut stream).await else { return };
        let ended = async {
            // Also after an error, because old TLS then waits in `shutdown`.
            let _ = stream.write_all(&last).await;
            stream.shutdown().await
        };
        self.with_write_timeout(ended).await;
    }

    /// The connector decides, never what the client sends. After `XCLIENT` the handshake is that of the proxy.
    async fn server(&self) -> Option<Server> {
        match &self.opened {
            Some(opened) if opened.has_old_tls() && self.counted.is_none() => {
                old_server_tls(self.shared, connector_tls(&opened.connector)).await.map(Server::Old)
            }
            _ => self.certificate.clone().map(Server::Current),
        }
    }

    /// Takes over the facts of a handshake that has succeeded. `heard` is what the client has sent in it.
    fn established(&mut self, stream: &mut Encrypted, facts: &HandshakeFacts, heard: &Heard) {
        if !self.is_check {
            counter!(HANDSHAKES, "result" => "ok").increment(1);
        }
        match stream {
            Either::Left(stream) => {
                let (socket, connection) = stream.get_mut();
                socket.stop();
                let version = connection.protocol_version().map(|version| format!("{version:?}")).unwrap_or_default();
                let suite = connection.negotiated_cipher_suite().map(|suite| format!("{:?}", suite.suite()));
                self.note_tls(&version, &suite.unwrap_or_default());
                self.binding = channel_binding(connection, facts);
                let shown = connection.peer_certificates();
                if shown.is_some() && !facts.client_is_proven {
                    self.note("its signature cannot be verified", "Client certificate ignored");
                }
                self.certificate_user = self.user_of_certificate(shown.filter(|_| facts.client_is_proven));
            }
            Either::Right(stream) => {
                stream.get_mut().stop();
                let agreed = Agreed::of(stream);
                self.note_tls(agreed.version, &agreed.cipher);
                self.needs_old_tls = agreed.needs_old_tls(&Hello::read(&heard.take()));
                if self.needs_old_tls {
                    self.count_leniency(Exception::OldTls.as_str());
                }
            }
        }
    }

    fn note_tls(&mut self, version: &str, cipher: &str) {
        let tls = format!("version={version} cipher={cipher}");
        self.note(&tls, "TLS handshake");
        if let Some(entry) = &self.entry {
            entry.change(|facts| facts.tls = Some(tls.clone()));
        }
        self.tls = Some(tls);
    }

    async fn handshake(&mut self, stream: Prefixed<TcpStream>, implicit_tls: bool) -> Option<Encrypted> {
        let Some(server) = self.server().await else {
            if self.is_check {
                return None;
            }
            tracing::warn!(session.id = %self.session_id, "TLS is not possible: the cluster has no usable certificate");
            return None;
        };
        let heard = Heard::default();
        let timeout = server.timeout();
        let accepting = with_handshake_facts(server.accept(Recorder::new(stream, heard.clone())));
        let began = now();
        if let Some(entry) = &self.entry {
            entry.update(SessionState::Tls, 0);
        }
        let shaken = tokio::select! {
            shaken = tokio::time::timeout(timeout, accepting) => shaken,
            () = killed(self.entry.as_ref()) => {
                self.note("", "Ended by an administrator");
                return None;
            }
        };
        let (failed, server_key) = match shaken {
            Ok((Ok(mut stream), facts)) => {
                self.established(&mut stream, &facts, &heard);
                return Some(stream);
            }
            Ok((Err(failure), facts)) => (failure, facts.server_key_type()),
            Err(_) => (HandshakeFailure::TimedOut, None),
        };
        // On a port with implicit TLS, a client that is set up wrongly is silent too.
        if matches!(failed, HandshakeFailure::TimedOut) && !implicit_tls {
            self.count_stop(Stop::SilentInHandshake);
        }
        let heard = heard.take();
        let failed = describe_failure(&failed, &heard, implicit_tls, server_key);
        if self.is_check {
            tracing::trace!(session.id = %self.session_id, error = %failed.text, "TLS handshake of a check failed");
            return None;
        }
        counter!(HANDSHAKES, "result" => "failed").increment(1);
        self.note(&failed.text, "TLS handshake failed");
        if let Some(peer) = self.watch_for_header.take()
            && header::is_header(&heard)
        {
            header::refuse_unlisted(self.shared, peer);
            return None;
        }
        let is_port_check = heard.is_empty() && now() - began < SILENT_CLIENT;
        self.handshake_failed(&heard, &failed, is_port_check);
        None
    }

    /// Login mechanisms that depend on this TLS connection.
    fn possible(&self) -> Vec<Mechanism> {
        let plus = self.binding.tls_exporter.map(|_| Mechanism::ScramSha256Plus);
        let external = self.certificate_user.as_ref().map(|_| Mechanism::External);
        plus.into_iter().chain(external).collect()
    }
}

/// The channel bindings `tls-exporter` (RFC 9266) and `tls-server-end-point` (RFC 5929 §4). Only TLS 1.3 has them here:
/// with TLS 1.2 the first is unique only with the extended master secret, which not every client can check, and clients
/// that read an offer of SCRAM-SHA-256-PLUS would choose `tls-unique`, which rustls does not have.
fn channel_binding(connection: &rustls::ServerConnection, facts: &HandshakeFacts) -> Binding {
    if connection.protocol_version() != Some(rustls::ProtocolVersion::TLSv1_3) {
        return Binding::default();
    }
    Binding {
        tls_exporter: connection.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", Some(b"")).ok(),
        tls_server_end_point: facts.server_certificate().and_then(server_end_point),
        plus: false,
    }
}
