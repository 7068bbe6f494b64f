//! The socket of the console: TLS, the limits of a connection, and which host and client a request is for and from.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use posthouse_console::{Arrival, Console, Transfer};
use posthouse_core::accept::ConnectionLimit;
use posthouse_core::config::ConsoleSection;
use posthouse_core::telemetry::LogThrottle;
use posthouse_core::tls::{DeviceTls, Wanted};
use posthouse_policy::state::{CertificateName, ClusterState};
use posthouse_runtime::system::{TcpListener, TcpStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::config::address_names::is_for_host;
use crate::context::Context;

/// Connections at once. A browser opens up to six.
const CONNECTIONS_MAX: usize = 256;
/// Time limit for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the header of a request, and for a pause between two requests. PowerShell checks the certificate
/// after the handshake, which takes many seconds on a busy machine.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Largest header of a request. Browsers send the cookies of other programs on the same host, too.
const HEADER_BYTES_MAX: usize = 32 * 1024;
/// After this time a connection gets no further request, and after the same time again it is closed, unless
/// a download runs.
const CONNECTION_TIME: Duration = Duration::from_secs(120);
/// How long input is still read after the last answer, and the pause in it that ends the reading earlier.
const LINGER_TIME: Duration = Duration::from_secs(30);
const LINGER_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The first byte of a TLS handshake (RFC 8446 §5.1).
const HANDSHAKE_RECORD: u8 = 22;
const USE_HTTPS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 34\r\nConnection: close\r\n\r\n\
                         Open this address with https://.\r\n";

struct Socket {
    context: Arc<Context>,
    section: ConsoleSection,
    console: Console,
    tls: DeviceTls,
    throttle: LogThrottle,
}

/// Serves the console until the member stops.
pub fn serve(listener: TcpListener, section: ConsoleSection, context: &Arc<Context>, console: Console) {
    let proxies = section.trusted_proxies.clone();
    let connections =
        ConnectionLimit::new(CONNECTIONS_MAX, Arc::new(move |peer| proxies.iter().any(|proxy| proxy.contains(peer))));
    let tls = DeviceTls::new(context.data_key.clone());
    let socket =
        Arc::new(Socket { context: Arc::clone(context), section, console, tls, throttle: LogThrottle::default() });
    context.scope.spawn_until_ended(async move {
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                // Usually no file descriptors are left.
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let (mut place, own) = (connections.admit(peer.ip()), Arc::clone(&socket));
            socket.context.scope.spawn_until_ended(async move {
                place.run(own.connection(stream, peer.ip().to_canonical())).await;
            });
        }
    });
}

impl Socket {
    async fn connection(&self, mut stream: TcpStream, peer: IpAddr) {
        let _ = stream.set_nodelay(true);
        self.converse(&mut stream, peer).await;
        // Closing with unread input resets the connection, and a client that still sends would miss its refusal
        // (RFC 9112 §9.6).
        let linger = async {
            let _ = stream.shutdown().await;
            let mut discarded = vec![0; 16 * 1024];
            while let Ok(Ok(1..)) = timeout(LINGER_PAUSE_MAX, stream.read(&mut discarded)).await {}
        };
        let _ = timeout(LINGER_TIME, linger).await;
    }

    async fn converse(&self, stream: &mut TcpStream, peer: IpAddr) {
        if !self.section.tls {
            return self.requests(stream, peer).await;
        }
        let wanted = Wanted { certificate: self.section.certificate.as_deref(), ..Wanted::default() };
        let Ok(Some(config)) = self.tls.server_config(&self.context.view(), wanted) else {
            if self.throttle.is_due(peer) {
                let (certificate, fix) =
                    (wanted.certificate, "name one of posthousectl tls list in console.certificate");
                tracing::error!(certificate, fix, "the console has no usable certificate");
            }
            return;
        };
        let handshake = async {
            let mut stream = tokio::io::BufReader::new(stream);
            if tokio::io::AsyncBufReadExt::fill_buf(&mut stream).await?.first() != Some(&HANDSHAKE_RECORD) {
                stream.write_all(USE_HTTPS.as_bytes()).await?;
                return Err(std::io::ErrorKind::InvalidData.into());
            }
            TlsAcceptor::from(config).accept(stream).await
        };
        if let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, handshake).await {
            self.requests(stream, peer).await;
        }
    }

    async fn requests(&self, stream: impl AsyncRead + AsyncWrite + Unpin, peer: IpAddr) {
        let transfer = Transfer::default();
        let service = service_fn(async |request: Request<Incoming>| {
            let host = request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
            let origin = origin(&self.context.view().state, &self.section, self.context.console_url.as_deref(), host);
            let arrival = Arrival { client: client(&self.section, peer, request.headers()), origin };
            Ok::<_, Infallible>(transfer.watch(self.console.answer(request, arrival).await))
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEADER_BYTES_MAX);
        let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
        // Errors only mean that the client has left, or has got its refusal.
        tokio::select! {
            biased;
            () = transfer.expired() => return,
            _ = connection.as_mut() => return,
            () = sleep(CONNECTION_TIME) => {}
        }
        connection.as_mut().graceful_shutdown();
        let last_answer = async {
            sleep(CONNECTION_TIME).await;
            transfer.finished().await;
        };
        tokio::select! {
            biased;
            () = transfer.expired() => {}
            _ = connection => {}
            () = last_answer => {}
        }
    }
}

/// The origin that a browser has with this `Host`, if the console has that name. A foreign name that resolves to this
/// node must get no page (DNS rebinding). `own_url` is the address of this node, which links have without `console_url`.
fn origin(state: &ClusterState, section: &ConsoleSection, own_url: Option<&str>, host: &str) -> Option<String> {
    let host = host.to_ascii_lowercase();
    for url in [state.settings.console_url.as_str()].into_iter().chain(own_url) {
        // Browsers leave the usual port out.
        let url = url.trim_end_matches('/').to_ascii_lowercase();
        let url = url.strip_suffix(if url.starts_with("https:") { ":443" } else { ":80" }).unwrap_or(&url);
        if url.split_once("://").is_some_and(|(_, own)| own == host) {
            return Some(url.to_owned());
        }
    }
    let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'))?;
    let name = authority.host().trim_matches(['[', ']']);
    if !section.tls {
        let is_loopback = name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        return is_loopback.then(|| format!("http://{host}"));
    }
    let wanted = section.certificate.as_deref().map(CertificateName::parse);
    let certificates = state.certificates.values().map(|found| &found.value);
    let mut certificates =
        certificates.filter(|certificate| wanted.as_ref().is_none_or(|wanted| wanted.selects(certificate)));
    certificates.any(|certificate| is_for_host(certificate, name)).then(|| format!("https://{host}"))
}

/// The address of the browser: the last one in `X-Forwarded-For` that trusted proxies vouch for.
fn client(section: &ConsoleSection, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
    let fields = headers.get_all("x-forwarded-for").iter().rev();
    let mut named = fields.flat_map(|field| field.to_str().unwrap_or_default().rsplit(',')).map(str::trim);
    let mut client = peer;
    while section.trusted_proxies.iter().any(|proxy| proxy.contains(client)) {
        // Azure's gateway adds the port.
        let read = |text: &str| {
            text.parse().or_else(|_| text.parse().map(|with_port: std::net::SocketAddr| with_port.ip())).ok()
        };
        let Some(before) = named.next().and_then(read) else { break };
        client = IpAddr::to_canonical(&before);
    }
    client
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_address_of_a_link_is_a_name_of_the_console() {
        let (listen, state) = ("0.0.0.0:443".parse().unwrap(), ClusterState::default());
        let section = ConsoleSection { listen, tls: true, certificate: None, trusted_proxies: Vec::new() };
        let at = |host| origin(&state, &section, Some("https://N1.corp.example:443"), host);
        assert_eq!(at("n1.corp.example").as_deref(), Some("https://n1.corp.example"));
        assert_eq!([at("n2.corp.example"), at("")], [None, None]);
    }

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let trusted_proxies = vec!["10.0.0.0/30".to_owned().try_into().unwrap()];
        let section =
            ConsoleSection { listen: "127.0.0.1:1".parse().unwrap(), tls: true, certificate: None, trusted_proxies };
        for (peer, field, expected) in [
            ("10.9.9.9", "10.1.1.1", "10.9.9.9"),
            ("10.0.0.1", "10.6.6.6, 10.1.1.1", "10.1.1.1"),
            ("10.0.0.1", "10.6.6.6, 10.1.1.1:5000, 10.0.0.2", "10.1.1.1"),
            ("10.0.0.1", "10.6.6.6, unknown", "10.0.0.1"),
        ] {
            let headers = HeaderMap::from_iter([("x-forwarded-for".parse().unwrap(), field.parse().unwrap())]);
            assert_eq!(client(&section, peer.parse().unwrap(), &headers).to_string(), expected, "{field}");
        }
    }
}
