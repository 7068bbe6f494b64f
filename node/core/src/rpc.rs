//! Serves gRPC on two sockets: a TLS port for members, fronts and administrators, where client certificates are
//! optional and each service decides who may call; and a local Unix socket, where the kernel identifies the caller.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use posthouse_runtime::shared_secret::binding;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::system::{TcpListener, TcpStream, UnixListener, UnixStream};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::transport::server::{Connected, Router};

use crate::accept::{ConnectionLimit, HasManyClients, Place};
use crate::pki::{
    PeerIdentity, PeerInfo, SeenIdentities, certificate_expires_at_ms, certificate_identity, public_key_sha256,
};
use crate::telemetry::LogThrottle;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections at once that are in their handshake or have no client certificate.
const UNKNOWN_MAX: usize = 64;
/// Finished handshakes waiting for the server task.
const ACCEPTED_MAX: usize = 16;
/// Bytes of one read. rustls alone reads 4 KiB at a time, and all copies of messages pass here.
const READ_BYTES: usize = 64 << 10;
/// How long open calls may go on after the end of the scope. Less than a node waits for its tasks.
const CLOSING_MAX: Duration = Duration::from_secs(5);

/// Identifies the caller.
#[must_use]
pub fn peer<T>(request: &Request<T>) -> PeerInfo {
    request.extensions().get::<PeerInfo>().cloned().unwrap_or_else(|| PeerInfo {
        identity: PeerIdentity::Anonymous,
        from: "unknown".to_owned(),
        key: String::new(),
        binding: None,
    })
}

/// The IP address of `address:port`.
#[must_use]
pub fn host_of(from: &str) -> Option<IpAddr> {
    from.parse::<SocketAddr>().ok().map(|from| from.ip().to_canonical())
}

/// A connection with the identity of its peer.
struct Conn<S> {
    stream: S,
    info: PeerInfo,
    /// Of a caller without a certificate: the connection ends when another one needs the place.
    place: Option<Place>,
    /// Ends [`CLOSING_MAX`] after the scope; `None` from then on.
    closing: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl<S> Conn<S> {
    fn new(stream: S, info: PeerInfo, place: Option<Place>, scope: Scope) -> Self {
        let closing = async move {
            scope.ended().await;
            tokio::time::sleep(CLOSING_MAX).await;
        };
        Self { stream, info, place, closing: Some(Box::pin(closing)) }
    }

    /// Fails a read or write that still waits after the end of the scope. HTTP/2 closes a connection only when the peer
    /// has answered, and until then the services keep the stores of the node open.
    fn unless_closed<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        if let Some(closing) = &mut self.closing {
            ready!(closing.as_mut().poll(cx));
            self.closing = None;
        }
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S> Connected for Conn<S> {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.info.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Conn<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.place.as_mut().is_some_and(|place| place.poll_replaced(cx).is_ready()) {
            self.place = None;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.unless_closed(cx, polled)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Conn<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.unless_closed(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.unless_closed(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.unless_closed(cx, polled)
    }
}

/// Serves `router` on a TLS port until the scope ends. New connections use the newest value of `tls`. `identities` gets
/// the ends of the callers' certificates. `cluster_id` is empty on a node that waits for a cluster.
pub fn serve_tls(
    listener: TcpListener,
    tls: watch::Receiver<Arc<ServerConfig>>,
    cluster_id: String,
    identities: Arc<SeenIdentities>,
    router: Router,
    has_many_clients: HasManyClients,
    scope: &Scope,
) {
    let (sender, receiver) = mpsc::channel::<io::Result<Conn<TlsStream<BufReader<TcpStream>>>>>(ACCEPTED_MAX);
    let (accepting, is_member) = (scope.clone(), !cluster_id.is_empty());
    scope.spawn_until_ended(async move {
        let unknown = ConnectionLimit::new(UNKNOWN_MAX, has_many_clients);
        let throttle = Arc::new(LogThrottle::default());
        loop {
            let (tcp, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a cluster connection");
                    // Usually no file descriptors are left; accepting again at once would only use CPU.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let mut place = unknown.admit(from.ip());
            let acceptor = TlsAcceptor::from(Arc::clone(&tls.borrow()));
            let (sender, cluster_id) = (sender.clone(), cluster_id.clone());
            let (identities, throttle) = (Arc::clone(&identities), Arc::clone(&throttle));
            let serving = accepting.clone();
            accepting.spawn_until_ended(async move {
                let _ = tcp.set_nodelay(true);
                let tcp = BufReader::with_capacity(READ_BYTES, tcp);
                let handshake = place.run(tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp))).await;
                match handshake {
                    Some(Ok(Ok(stream))) => {
                        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                        let identity =
                            certificate.map_or(PeerIdentity::Anonymous, |der| certificate_identity(der, &cluster_id));
                        let key = certificate.map(|der| public_key_sha256(der)).unwrap_or_default();
                        let info =
                            PeerInfo { identity, from: from.to_string(), key, binding: binding(stream.get_ref().1) };
                        if let Some(expires_at_ms) = certificate.and_then(|der| certificate_expires_at_ms(der)) {
                            identities.note_peer(&info, expires_at_ms);
                        }
                        let place = (info.identity == PeerIdentity::Anonymous).then_some(place);
                        let _ = sender.send(Ok(Conn::new(stream, info, place, serving))).await;
                    }
                    Some(Ok(Err(error)))
                        if is_member && is_of_another_cluster(&error) && throttle.is_due(from.ip()) =>
                    {
                        let cause = "the caller belongs to another cluster: its CA is not this cluster's";
                        tracing::info!(source.addr = %from.ip(), cause, %error, "cluster connection refused");
                    }
                    Some(Ok(Err(error))) => tracing::debug!(%from, %error, "cluster connection refused"),
                    Some(Err(_)) => tracing::debug!(%from, "cluster connection timed out in the handshake"),
                    None => tracing::debug!(%from, "cluster connection ended in the handshake: there are too many"),
                }
            });
        }
    });
    let ended = scope.clone();
    scope.spawn(async move {
        let incoming = ReceiverStream::new(receiver);
        if let Err(error) = router.serve_with_incoming_shutdown(incoming, async move { ended.ended().await }).await {
            tracing::error!(%error, "the cluster port stopped answering");
        }
    });
}

/// Whether a handshake failed because one side does not trust the CA of the other.
fn is_of_another_cluster(error: &io::Error) -> bool {
    use rustls::{AlertDescription as Alert, CertificateError as Cause, Error};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()),
        // The CAs of two clusters with the same name differ only in their keys, so that a signature is wrong.
        Some(
            Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError)
                | Error::InvalidCertificate(Cause::UnknownIssuer | Cause::BadSignature)
        )
    )
}

/// Binds the local administration socket with mode 0600, replacing one that a dead process left.
///
/// # Errors
/// When the path cannot be bound, or a running process answers on it.
pub fn bind_local(path: &Path) -> io::Result<UnixListener> {
    if path.exists() {
        if std::os::unix::net::UnixStream::connect(path).is_ok() {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "another process answers on it"));
        }
        std::fs::remove_file(path)?;
    }
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Serves `router` on the local socket until the scope ends.
pub fn serve_local(listener: UnixListener, router: Router, scope: &Scope) {
    let (sender, receiver) = mpsc::channel::<io::Result<Conn<UnixStream>>>(ACCEPTED_MAX);
    let serving = scope.clone();
    scope.spawn_until_ended(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    // If the kernel does not identify the caller, it has no rights.
                    let identity = stream
                        .peer_cred()
                        .map_or(PeerIdentity::Anonymous, |peer| PeerIdentity::Local { uid: peer.uid() });
                    let info = PeerInfo { identity, from: "unix".to_owned(), key: String::new(), binding: None };
                    if sender.send(Ok(Conn::new(stream, info, None, serving.clone()))).await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a local connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    });
    let ended = scope.clone();
    scope.spawn(async move {
        let incoming = ReceiverStream::new(receiver);
        if let Err(error) = router.serve_with_incoming_shutdown(incoming, async move { ended.ended().await }).await {
            tracing::error!(%error, "the local socket stopped answering");
        }
    });
}
