//! Connects to backends, for checks and devices alike, and writes the signed PROXY header that opens each connection.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use posthouse_runtime::hosts::Hosts;
use posthouse_runtime::system::bind_source;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::config::FrontConfig;
use crate::backends::check::CheckFailure;
use crate::clock;
use crate::proxy_protocol::{FrontKey, HeaderFacts, Signer};

/// How long data for a backend may stay unsent or unacknowledged. `TCP_USER_TIMEOUT` also ends a connection whose peer
/// is alive and reads nothing (tcp(7)). A client waits as long for a block of mail data (RFC 5321 §4.5.3.2.5).
const BACKEND_USER_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// Used while a device waits for a reply: a backend machine that does not respond is given up after a minute.
const BACKEND_KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10)).with_retries(3);
/// The kernel never assigns lower ports as local ports (ip(7): `ip_local_port_range`).
const PRIVILEGED_PORTS: u16 = 1024;

/// How this front connects to backends and identifies itself.
pub(super) struct Outward {
    signer: ArcSwap<Signer>,
    dial_from: Option<IpAddr>,
    connect_timeout: Duration,
    pub(super) sockets: SocketOptions,
}

/// Options of device connections.
#[derive(Clone, Copy)]
pub(super) struct SocketOptions {
    pub user_timeout: Duration,
    pub keepalive: Duration,
}

impl SocketOptions {
    /// Sets the options on a listening socket; accepted connections inherit them. Errors are ignored, here and below: a
    /// socket that refuses an option still carries mail.
    pub(super) fn apply_to_listener(&self, socket: &SockRef<'_>) {
        let _ = socket.set_tcp_nodelay(true);
        let _ = socket.set_tcp_user_timeout(Some(self.user_timeout));
        let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(self.keepalive).with_interval(self.keepalive));
    }
}

/// Sets the options of a backend connection, before it connects.
fn prepare(socket: &SockRef<'_>) {
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_user_timeout(Some(BACKEND_USER_TIMEOUT));
    // Saves two empty ACKs: the handshake ends with the PROXY header, and the device's next command acknowledges the
    // greeting (tcp(7)).
    let _ = socket.set_tcp_quickack(false);
}

/// Sets the options of a backend connection without recent traffic. Short sessions never get here and save the calls.
/// If data waits for the backend (`owes_reading`), it gets time to read; otherwise a reply is due and keepalive tests
/// whether the machine is alive. Never both, because `TCP_USER_TIMEOUT` would override the keepalive limits (tcp(7)).
pub(super) fn look_after(socket: &SockRef<'_>, owes_reading: bool) {
    let _ = socket.set_tcp_user_timeout(owes_reading.then_some(BACKEND_USER_TIMEOUT));
    let _ = socket.set_tcp_keepalive(&BACKEND_KEEPALIVE);
}

/// Contents of one PROXY header.
pub(super) struct About<'a> {
    pub node: &'a str,
    pub service_port: u16,
    pub session_id: SessionId,
    pub is_stale: bool,
    /// Source and destination of the device; `None` for a check.
    pub device: Option<(SocketAddr, SocketAddr)>,
    /// A check that logs in and begins a message.
    pub is_deep: bool,
}

impl Outward {
    pub(super) fn new(key: FrontKey, config: &FrontConfig) -> Self {
        Self {
            signer: ArcSwap::from_pointee(Signer::new(key)),
            dial_from: config.front.dial_from,
            connect_timeout: config.check.connect_timeout,
            sockets: SocketOptions { user_timeout: config.limits.user_timeout, keepalive: config.limits.keepalive },
        }
    }

    /// The id of the key that headers are signed with.
    pub(super) fn key_id(&self) -> String {
        self.signer.load().key_id().to_owned()
    }

    /// Replaces the signing key.
    pub(super) fn sign_with(&self, key: FrontKey) {
        self.signer.store(Arc::new(Signer::new(key)));
    }

    /// `check.connect_timeout`, which grows under overload.
    pub(super) fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    /// Connects within a deadline. The look-up of a name goes on after it.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is dropped.
    pub(super) async fn connect(&self, address: &str, deadline: Duration) -> Result<TcpStream, CheckFailure> {
        match timeout(deadline, self.connect_patiently(address)).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => Err(CheckFailure::Refused(error.to_string())),
            Err(_) => match Hosts::system().failure(address) {
                Some(failure) if !failure.has_address => Err(CheckFailure::Refused(failure.to_string())),
                _ => Err(CheckFailure::ConnectTimeout),
            },
        }
    }

    /// Connects without a deadline of its own.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is dropped.
    pub(super) async fn connect_patiently(&self, address: &str) -> std::io::Result<TcpStream> {
        Hosts::system().connect(address, |address| self.connect_to(address)).await
    }

    async fn connect_to(&self, address: SocketAddr) -> std::io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(from) = self.dial_from.filter(|from| from.is_ipv4() == address.is_ipv4()) {
            bind_source(&socket, from)?;
        }
        prepare(&SockRef::from(&socket));
        let stream = socket.connect(address).await?;
        // If nothing listens on a local port and the kernel picks that port as the source, the socket connects to
        // itself (RFC 9293 §3.5: simultaneous open). Privileged ports are never picked.
        if address.port() >= PRIVILEGED_PORTS && stream.local_addr()? == address {
            return Err(std::io::ErrorKind::ConnectionRefused.into());
        }
        Ok(stream)
    }

    /// The header that opens a connection to a backend.
    pub(super) fn header(&self, about: &About<'_>) -> Vec<u8> {
        let nobody = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
        let (source, destination) = about.device.unwrap_or((nobody, nobody));
        let facts = HeaderFacts {
            node: about.node,
            source,
            destination,
            service_port: about.service_port,
            time_ms: clock::now_ms(),
            // A cryptographic generator, seeded by the kernel.
            nonce: rand::random(),
            unique_id: &about.session_id.to_string(),
            local: about.device.is_none(),
            deep_probe: about.is_deep,
            stale: about.is_stale,
        };
        self.signer.load().header(&facts)
    }
}

/// Identifies a session in every log: 16 hexadecimal digits.
#[derive(Clone, Copy)]
pub(super) struct SessionId(u64);

impl SessionId {
    pub(super) fn new() -> Self {
        Self(rand::random())
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fake::{config, key};

    #[tokio::test]
    async fn a_backend_may_be_slow_to_read_and_not_dead_while_it_owes_an_answer() {
        let dir = tempfile::tempdir().unwrap();
        let outward = Outward::new(key(), &config(dir.path(), ""));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stream = outward.connect_patiently(&address).await.unwrap();
        let socket = SockRef::from(&stream);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(BACKEND_USER_TIMEOUT));
        look_after(&socket, false);
        assert_eq!((socket.tcp_user_timeout().unwrap(), socket.keepalive().unwrap()), (None, true));
        look_after(&socket, true);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(BACKEND_USER_TIMEOUT));
    }
}
