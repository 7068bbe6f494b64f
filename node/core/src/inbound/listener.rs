//! Accepts connections, finds the device and its receive connector, checks limits, and starts the session.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::counter;
use posthouse_policy::connector::Match;
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::system::TcpStream;
use posthouse_smtp::mail::{Reply, reply};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use super::driver;
use super::header::{self, PeerInfo, ProxyHeaderPolicy};
use super::intake::Gate;
use super::metrics_names::{CONNECTIONS, count_limit, count_refusals};
use super::opening::{Opened, connector_tls, old_server_tls, server_tls, transcript};
use super::prefixed::Prefixed;
use super::{Bound, ListenerInfo, SESSIONS_MAX, Shared};
use crate::records::protocol_log::Transcript;
use crate::records::refusals::{Refusal, RefusalKind};
use crate::tls::Wanted;

/// How long refusing a device may take, with the TLS handshake before the reply.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// TLS handshakes per second that are made only to refuse a device. Each takes a millisecond or two of CPU time.
const REFUSAL_HANDSHAKES_PER_SECOND: u32 = 20;
const SECOND: Duration = Duration::from_secs(1);
/// Pause after a failed accept, which is mostly caused by too few file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts until dropped.
pub(super) async fn run(shared: Arc<Shared>, bound: Bound, sessions: Scope) {
    let address = Some(bound.address.ip()).filter(|ip| !ip.is_unspecified());
    let door = ListenerInfo { address, service_port: bound.service_port, implicit_tls: bound.implicit_tls };
    loop {
        let Ok(permit) = Arc::clone(&shared.permits).acquire_owned().await else { return };
        match bound.listener.accept().await {
            Ok((tcp, peer)) => {
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let (shared, ended) = (Arc::clone(&shared), sessions.clone());
                sessions.spawn(async move {
                    connection(&shared, tcp, peer, door, permit, ended).await;
                });
            }
            Err(error) => {
                tracing::warn!(%error, address = %bound.address, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    shared: &Arc<Shared>,
    mut tcp: TcpStream,
    peer: SocketAddr,
    door: ListenerInfo,
    _permit: OwnedSemaphorePermit,
    ended: Scope,
) {
    let view = shared.view();
    let policy = header::policy_for(shared, &view, peer.ip());
    let refusing = shared.refusing();
    if let Some(reason) = refusing.as_ref().filter(|_| !shared.accepts_while_draining(policy)) {
        return refuse_unready(shared, &view, tcp, peer, door, policy, reason).await;
    }
    let found = header::read_proxy_header(shared, &view, &mut tcp, peer, policy, door).await;
    let Some(peer_info) = found else { return };
    // `PROXY UNKNOWN` may be a client or a health check, which must fail while this node drains.
    let is_check = peer_info.probe || (peer_info.source.ip().is_unspecified() && refusing.is_some());
    if !is_check {
        return serve(shared, &view, tcp, peer, peer_info, door, ended).await;
    }
    if let Some(reason) = refusing {
        // A draining node still serves the balancer's devices, but fails its checks, because not every balancer has an
        // agent.
        tracing::debug!(%peer, %reason, "check by a balancer refused");
        return;
    }
    if peer_info.signed {
        tracing::trace!(%peer, "check by a front");
    } else {
        tracing::debug!(%peer, "check by a balancer");
    }
    driver::probe(shared, tcp, peer_info, door.implicit_tls, ended).await;
}

/// Refuses a connection because this node is not ready.
async fn refuse_unready(
    shared: &Shared,
    view: &StateView,
    mut tcp: TcpStream,
    peer: SocketAddr,
    door: ListenerInfo,
    policy: ProxyHeaderPolicy,
    reason: &str,
) {
    let is_catching_up = shared.options.admission.borrow().is_catching_up;
    if policy == ProxyHeaderPolicy::Signed && header::is_check(shared, view, &mut tcp).await {
        tracing::trace!(%peer, %reason, "check by a front refused");
        return;
    }
    counter!(CONNECTIONS, "connector" => "", "result" => "not_ready").increment(1);
    let session_id = header::new_session_id();
    tracing::debug!(%peer, session.id = %session_id, %reason, "connection refused: this node is not ready");
    // A front tries another node if it gets no byte. Other peers do not, so the device gets a reply.
    let (source, dialled, rest) = match policy {
        ProxyHeaderPolicy::Signed => return,
        ProxyHeaderPolicy::Forbidden => (peer, header::dialled(&tcp, peer, door), Vec::new()),
        ProxyHeaderPolicy::Required => {
            match header::read_proxy_header(shared, view, &mut tcp, peer, policy, door).await {
                Some(peer_info) if !peer_info.probe => (peer_info.source, peer_info.dialled, peer_info.rest),
                _ => return,
            }
        }
    };
    let found = choose_connector(view, SocketAddr::new(dialled, door.service_port), source.ip());
    let tls = door.implicit_tls.then(|| found.as_ref().map_or_else(RefusalTls::default, RefusalTls::of));
    // Fronts check it all the time. Without the newest state it cannot tell a new front from a device.
    let may_be_front = view.state.facts.is_none() || policy == ProxyHeaderPolicy::Forbidden && is_catching_up;
    let from = if may_be_front { None } else { Some((source, door.service_port)) };
    let refused = Refused { tcp, rest, tls, session_id, connector: "", from };
    refused.tell(shared, reply::service_not_active(), reason.to_owned(), None).await;
}

/// Finds the connector for a client. One without a known address has the rights of strangers: only a range of all
/// addresses includes it.
pub(super) fn choose_connector(view: &StateView, local: SocketAddr, source: IpAddr) -> Option<Match> {
    let found = view.table.find(local, source, now_ms())?;
    (!source.is_unspecified() || found.range.is_all()).then_some(found)
}

/// Chooses the connector, checks its limits and runs the session.
async fn serve(
    shared: &Arc<Shared>,
    view: &StateView,
    tcp: TcpStream,
    peer: SocketAddr,
    peer_info: PeerInfo,
    door: ListenerInfo,
    ended: Scope,
) {
    let ListenerInfo { service_port, implicit_tls, .. } = door;
    let local = SocketAddr::new(peer_info.dialled, service_port);
    let found = choose_connector(view, local, peer_info.source.ip());
    let Some(found) = found else {
        // A check by a balancer that does not send its own address.
        if peer_info.source.ip().is_unspecified() {
            return driver::probe(shared, tcp, peer_info, implicit_tls, ended).await;
        }
        counter!(CONNECTIONS, "connector" => "", "result" => "no_connector").increment(1);
        let PeerInfo { rest, session_id, source, .. } = peer_info;
        let (tls, from) = (implicit_tls.then(RefusalTls::default), Some((source, service_port)));
        let refused = Refused { tcp, rest, tls, session_id, connector: "", from };
        refused.tell(shared, reply::service_not_available(), "no connector has this address".to_owned(), None).await;
        return;
    };
    let Match { connector, range, expired } = found.clone();
    // Counted even if a limit refuses the connection, because the allowlist entry is in use.
    shared.options.usages.count_connection(&connector.name, range, now_ms());
    let Ok(_place) = shared.places.try_acquire() else {
        return refuse_full(shared, tcp, peer_info, door, &found).await;
    };
    let peer_source = peer_info.source;
    let (source, source_port) = (peer_source.ip(), peer_source.port());
    let PeerInfo { front, signed, session_id, rest, .. } = peer_info;
    let is_fresh = shared.is_fresh();
    let taken = shared.counters.taken_by(&connector.name);
    let opened = Opened {
        connector,
        range,
        expired,
        local,
        source,
        source_port,
        peer,
        front,
        signed,
        session_id,
        implicit_tls,
        is_fresh,
        taken,
    };
    let connector = &opened.connector;
    // A listed SMTP proxy names its clients later, in XCLIENT. Until then they are not counted together.
    let is_proxy = shared.options.xclient.trusted.iter().any(|peer| peer.contains(source));
    let client = if is_proxy { Ipv4Addr::UNSPECIFIED.into() } else { source };
    let _counted = match shared.options.counts.open_again(connector, client).await {
        Ok(counted) => counted,
        Err(refusal) => {
            count_limit(&connector.name, refusal.reason());
            counter!(CONNECTIONS, "connector" => connector.name.clone(), "result" => "limit").increment(1);
            let (name, session_id) = (&connector.name, opened.session_id.clone());
            let (tls, from) = (implicit_tls.then(|| RefusalTls::of(&found)), Some((peer_source, service_port)));
            let refused = Refused { tcp, rest, tls, session_id, connector: name, from };
            refused.tell(shared, refusal.reply(), refusal.to_string(), transcript(shared, &opened)).await;
            return;
        }
    };
    opened.taken.connections.increment(1);
    let _open = OpenSession::new(shared);
    driver::session(shared, tcp, rest, opened, ended).await;
}

/// Refuses a client because this node has all the sessions that it can have.
async fn refuse_full(shared: &Shared, tcp: TcpStream, peer_info: PeerInfo, door: ListenerInfo, found: &Match) {
    let connector = &found.connector;
    let cause = match shared.options.sessions_max {
        SESSIONS_MAX => format!("the node has its maximum of {SESSIONS_MAX} sessions"),
        most => format!("the node's limit of open files allows only {most} sessions"),
    };
    shared.options.intake.refused(Gate::Connector(&connector.name), &cause);
    counter!(CONNECTIONS, "connector" => connector.name.clone(), "result" => "limit").increment(1);
    // A front tries another node if it gets no byte.
    if peer_info.signed {
        return;
    }
    let PeerInfo { rest, session_id, source, .. } = peer_info;
    let (tls, from) = (door.implicit_tls.then(|| RefusalTls::of(found)), Some((source, door.service_port)));
    let refused = Refused { tcp, rest, tls, session_id, connector: &connector.name, from };
    refused.tell(shared, reply::too_many_connections(), cause, None).await;
}

/// A connection that is refused.
struct Refused<'a> {
    tcp: TcpStream,
    /// Bytes read beyond the PROXY header.
    rest: Vec<u8>,
    /// The certificate to use, on a socket with implicit TLS.
    tls: Option<RefusalTls<'a>>,
    session_id: String,
    /// Empty if no connector matched.
    connector: &'a str,
    /// The client, and the service that it used. None: the refusal is not kept.
    from: Option<(SocketAddr, u16)>,
}

/// The handshake before a refusal.
#[derive(Default)]
struct RefusalTls<'a> {
    wanted: Wanted<'a>,
    is_old: bool,
}

impl<'a> RefusalTls<'a> {
    fn of(found: &'a Match) -> Self {
        Self { wanted: connector_tls(&found.connector), is_old: found.connector.old_tls && !found.expired }
    }
}

impl Refused<'_> {
    /// Sends the refusal in place of a greeting and closes the connection.
    async fn tell(self, shared: &Shared, refusal: Reply, cause: String, transcript: Option<Transcript>) {
        let mut bytes = Vec::new();
        if let Some((source, port)) = self.from {
            shared.options.refusals.record(Refusal {
                at_ms: now_ms(),
                kind: RefusalKind::Connection,
                source: source.ip(),
                session_id: self.session_id.clone(),
                port,
                connector: self.connector.to_owned(),
                front: String::new(),
                helo: String::new(),
                user: String::new(),
                sender: String::new(),
                recipient: String::new(),
                reply: refusal.to_string(),
                cause,
                left_out: 0,
                is_tls: false,
                needs: None,
            });
        }
        refusal.with_suffix(&format!("[{}]", self.session_id)).write_to(&mut bytes, true);
        count_refusals(self.connector, &bytes);
        // The connection is closed whatever happens to the reply.
        let Some(RefusalTls { wanted, is_old }) = self.tls else {
            let _ = timeout(REFUSAL_TIMEOUT, send_refusal(self.tcp, &bytes, transcript)).await;
            return;
        };
        let stream = Prefixed::new(self.rest, self.tcp);
        let is_due = shared.refusal_handshakes.is_due();
        if is_due
            && is_old
            && let Ok(_place) = shared.old_tls_refusals.try_acquire()
            && let Some(server) = old_server_tls(shared, wanted).await
        {
            let told = async { send_refusal(server.accept(stream).await?, &bytes, transcript).await };
            let _ = timeout(driver::OLD_HANDSHAKE_TIMEOUT, told).await;
        } else if is_due
            && !is_old
            && let Some(config) = server_tls(shared, wanted)
        {
            let told =
                async { send_refusal(TlsAcceptor::from(config).accept(stream).await?, &bytes, transcript).await };
            let _ = timeout(REFUSAL_TIMEOUT, told).await;
        } else if let Some(mut transcript) = transcript {
            transcript.close("refused without a reply");
        }
    }
}

async fn send_refusal<S: AsyncWrite + Unpin>(
    mut stream: S,
    bytes: &[u8],
    transcript: Option<Transcript>,
) -> std::io::Result<()> {
    if let Some(mut transcript) = transcript {
        transcript.sent(bytes);
        transcript.close("refused");
    }
    stream.write_all(bytes).await?;
    stream.shutdown().await
}

/// Counts the TLS handshakes of the present second that were made only to refuse a device.
#[derive(Default)]
pub(super) struct RefusalHandshakeLimit(Mutex<Option<(Instant, u32)>>);

impl RefusalHandshakeLimit {
    /// Whether one more is allowed. A flood of refused connections must not use up the CPU.
    fn is_due(&self) -> bool {
        let mut second = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let (began, made) = second.filter(|(began, _)| now - *began < SECOND).unwrap_or((now, 0));
        *second = Some((began, made.saturating_add(1)));
        made < REFUSAL_HANDSHAKES_PER_SECOND
    }
}

/// Counts an open session until it is dropped.
struct OpenSession {
    shared: Arc<Shared>,
}

impl OpenSession {
    fn new(shared: &Arc<Shared>) -> Self {
        shared.options.sessions.fetch_add(1, Ordering::Relaxed);
        shared.counters.sessions.increment(1.0);
        Self { shared: Arc::clone(shared) }
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.shared.options.sessions.fetch_sub(1, Ordering::Relaxed);
        self.shared.counters.sessions.decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn refusal_handshakes_are_limited_per_second() {
        let refusal_handshakes = RefusalHandshakeLimit::default();
        let made = || (0..1000).filter(|_| refusal_handshakes.is_due()).count();
        assert_eq!(made(), REFUSAL_HANDSHAKES_PER_SECOND as usize);
        *refusal_handshakes.0.lock().unwrap() = Some((Instant::now() - SECOND, u32::MAX));
        assert_eq!(made(), REFUSAL_HANDSHAKES_PER_SECOND as usize, "the next second has its own");
    }
}
