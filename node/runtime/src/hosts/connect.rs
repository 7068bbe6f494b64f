//! Connects to a member by its name, and to the first of several addresses that answers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::{Hosts, PAUSE_MIN};
use crate::system::TcpStream;

/// The pause between look-ups of a member while its address accepts connections.
const CONNECTED_PAUSE: Duration = Duration::from_secs(1);
/// After this time the next address is tried as well (RFC 8305 §5). Less than a front waits for a node.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// Connects to the member at `address`, with the machine's resolver.
///
/// # Errors
/// As [`Hosts::connect`].
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    Hosts::system().connect(address, TcpStream::connect).await
}

impl Hosts {
    /// Connects to the member at `address` (`host:port`) with `dial`. Begins at once with the last known addresses, even
    /// if the name was deleted, and changes over as soon as a look-up finds others. The caller limits the time.
    ///
    /// # Errors
    /// When the name has never been found, or no address accepts the connection.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is dropped, and the look-up goes on.
    pub async fn connect<T, F>(&self, address: &str, dial: impl Fn(SocketAddr) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        match address.parse() {
            Ok(address) => dial(address).await,
            // Boxed, so that a connection by address does not carry this state.
            Err(_) => Box::pin(self.connect_by_name(address, dial)).await,
        }
    }

    async fn connect_by_name<T, F>(&self, address: &str, dial: impl Fn(SocketAddr) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let Some((host, port)) = host_and_port(address) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the address is not HOST:PORT"));
        };
        let mut known = self.refresh(host, CONNECTED_PAUSE).borrow().clone();
        if known.addresses.is_empty() {
            known = self.current(host).await;
        }
        if known.addresses.is_empty() {
            return Err(io::Error::other(known.not_found(host)));
        }

        let with_port = |ips: &[IpAddr]| ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect::<Vec<_>>();
        let last = with_port(&known.addresses);
        let newer = tokio::select! {
            biased;
            connected = first_connection(&last, &dial) => match connected {
                Ok(stream) => return Ok(stream),
                Err(error) => self.moved_from(host, &known.addresses).await.ok_or(error)?,
            },
            newer = self.until_moved(host, &known.addresses) => newer,
        };
        first_connection(&with_port(&newer), &dial).await
    }

    async fn moved_from(&self, host: &str, last: &[IpAddr]) -> Option<Vec<IpAddr>> {
        let found = self.current(host).await;
        (found.is_usable() && found.has_other_addresses(last)).then_some(found.addresses)
    }

    async fn until_moved(&self, host: &str, last: &[IpAddr]) -> Vec<IpAddr> {
        loop {
            sleep(PAUSE_MIN).await;
            if let Some(newer) = self.moved_from(host, last).await {
                return newer;
            }
        }
    }
}

/// The first connection that `dial` makes to one of `addresses`. They are tried in order, and a silent address does not
/// hold up the next one. The caller limits the time.
///
/// # Errors
/// The first error, when all addresses have failed.
pub async fn first_connection<T, F>(addresses: &[SocketAddr], dial: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut untried = addresses.iter();
    let mut running = FuturesUnordered::new();
    let mut first_error = None;
    loop {
        if let Some(address) = untried.next() {
            running.push(dial(*address));
        }
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => first_error = first_error.or(Some(error)),
                None => return Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into())),
            },
            () = sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

/// The parts of `host:port` or `[address]:port`.
#[must_use]
pub fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}
