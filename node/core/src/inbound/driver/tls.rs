//! TLS of a session: the handshake and the session inside.

use std::sync::Arc;
use std::time::Duration;

use metrics::counter;
use posthouse_policy::credential::Binding;
use posthouse_runtime::system::TcpStream;
use posthouse_smtp::smtp::Mechanism;
use posthouse_smtp::smtp::session::{Session, SessionConfig, SessionState};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::{Driver, LoopExit, killed, now};
use crate::inbound::header;
use crate::inbound::metrics_names::HANDSHAKES;
use crate::inbound::prefixed::Prefixed;
use crate::inbound::recorder::{Heard, Recorder};
use crate::inbound::unfinished::Stop;
use crate::tls::{HandshakeFacts, HandshakeFailure, describe_failure, server_end_point, with_handshake_facts};

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// A client that sends nothing for this long waits for a greeting. Port checks close earlier.
const SILENT_CLIENT: Duration = Duration::from_secs(5);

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

    async fn run_inside_tls(&mut self, mut stream: TlsStream<Recorder<Prefixed<TcpStream>>>, mut session: Session) {
        self.list_user();
        session.handle_tls_facts(self.possible(), self.certificate_user.clone());
        // STARTTLS is not offered inside TLS.
        let LoopExit::Closed(last) = self.converse(&mut session, &mut stream).await else { return };
        let ended = async {
            stream.write_all(&last).await?;
            stream.shutdown().await
        };
        self.with_write_timeout(ended).await;
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        stream: S,
        implicit_tls: bool,
    ) -> Option<TlsStream<Recorder<S>>> {
        let Some(tls) = &self.certificate else {
            if self.is_check {
                return None;
            }
            tracing::warn!(session.id = %self.session_id, "TLS is not possible: the cluster has no usable certificate");
            return None;
        };
        let acceptor = TlsAcceptor::from(Arc::clone(tls));
        let heard = Heard::default();
        let accepting = with_handshake_facts(acceptor.accept(Recorder::new(stream, heard.clone())));
        let began = now();
        if let Some(entry) = &self.entry {
            entry.update(SessionState::Tls, 0);
        }
        let shaken = tokio::select! {
            shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting) => shaken,
            () = killed(self.entry.as_ref()) => {
                self.note("", "Ended by an administrator");
                return None;
            }
        };
        let (failed, server_key) = match shaken {
            Ok((Ok(mut stream), facts)) => {
                stream.get_mut().0.stop();
                if !self.is_check {
                    counter!(HANDSHAKES, "result" => "ok").increment(1);
                }
                let connection = stream.get_ref().1;
                let version = connection.protocol_version().map(|version| format!("{version:?}")).unwrap_or_default();
                let suite = connection.negotiated_cipher_suite().map(|suite| format!("{:?}", suite.suite()));
                let tls = format!("version={} cipher={}", version, suite.unwrap_or_default());
                self.note(&tls, "TLS handshake");
                if let Some(entry) = &self.entry {
                    entry.change(|facts| facts.tls = Some(tls.clone()));
                }
                self.tls = Some(tls);
                self.binding = channel_binding(connection, &facts);
                let shown = connection.peer_certificates();
                if shown.is_some() && !facts.client_is_proven {
                    self.note("its signature cannot be verified", "Client certificate ignored");
                }
                self.certificate_user = self.user_of_certificate(shown.filter(|_| facts.client_is_proven));
                return Some(stream);
            }
            Ok((Err(error), facts)) => (HandshakeFailure::Error(error), facts.server_key_type()),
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
