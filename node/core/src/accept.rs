//! Limits the connections of a socket so that one address cannot keep the others out. A silent connection is not worth
//! a refused one: when all places are taken, a new connection replaces the oldest of the address that has the most.
//! Fronts and trusted proxies are exempt, because all their clients come from one address.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::sync::oneshot;

/// Whether many clients come from an address: that of a front or of a trusted proxy.
pub type HasManyClients = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// The connections of one socket.
pub struct ConnectionLimit {
    max: usize,
    has_many_clients: HasManyClients,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    /// By number, the oldest first. Dropping a sender ends its connection.
    connections: BTreeMap<u64, Connection>,
}

#[derive(Debug)]
struct Connection {
    /// `None` if many clients have the address. The connection then counts as the only one of its client.
    client: Option<IpAddr>,
    _replaced: oneshot::Sender<()>,
}

/// The place of one connection, free again when this is dropped.
pub struct Place {
    limit: Arc<ConnectionLimit>,
    number: u64,
    replaced: oneshot::Receiver<()>,
}

impl ConnectionLimit {
    /// Allows `max` connections at once.
    #[must_use]
    pub fn new(max: usize, has_many_clients: HasManyClients) -> Arc<Self> {
        Arc::new(Self { max, has_many_clients, open: Mutex::default() })
    }

    /// Gives a new connection a place, if necessary that of another one.
    pub fn admit(self: &Arc<Self>, peer: IpAddr) -> Place {
        let client = (!(self.has_many_clients)(peer)).then(|| network(peer));
        let (sender, replaced) = oneshot::channel();
        let mut open = self.open();
        while open.connections.len() >= self.max.max(1) {
            open.end_one();
        }
        let number = open.next;
        open.next += 1;
        open.connections.insert(number, Connection { client, _replaced: sender });
        Place { limit: Arc::clone(self), number, replaced }
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Open {
    /// Ends the oldest connection of the address that has the most.
    fn end_one(&mut self) {
        let mut counts = HashMap::<IpAddr, usize>::new();
        for client in self.connections.values().filter_map(|connection| connection.client) {
            *counts.entry(client).or_default() += 1;
        }
        let count = |client: Option<IpAddr>| client.and_then(|client| counts.get(&client)).copied().unwrap_or(1);
        let most = self.connections.values().map(|connection| count(connection.client)).max();
        let mut oldest = self.connections.iter().filter(|(_, connection)| Some(count(connection.client)) == most);
        if let Some(number) = oldest.next().map(|(number, _)| *number) {
            self.connections.remove(&number);
        }
    }
}

impl Place {
    /// Runs a connection until it ends (its result) or another one needs its place (`None`).
    pub async fn run<T>(&mut self, connection: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = connection => Some(result),
            _ = &mut self.replaced => None,
        }
    }

    /// Ready when another connection needs the place. Not polled again after that.
    pub fn poll_replaced(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.replaced).poll(context).map(drop)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.limit.open().connections.remove(&self.number);
    }
}

/// What counts as one address: an IPv6 client has a whole /64 (RFC 6177 §2).
fn network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn limit() -> Arc<ConnectionLimit> {
        ConnectionLimit::new(4, Arc::new(|address| address == ip("10.0.0.254")))
    }

    fn is_replaced(place: &mut Place) -> bool {
        place.poll_replaced(&mut Context::from_waker(std::task::Waker::noop())).is_ready()
    }

    #[test]
    fn the_address_with_the_most_connections_gives_way() {
        let limit = limit();
        let mut monitor = limit.admit(ip("10.0.0.1"));
        let mut silent: Vec<Place> = (0..200).map(|_| limit.admit(ip("10.0.0.9"))).collect();
        let mut other = limit.admit(ip("10.0.0.2"));
        assert!(!is_replaced(&mut monitor) && !is_replaced(&mut other));
        assert!(is_replaced(&mut silent[0]) && is_replaced(&mut silent[197]));
        assert!(!is_replaced(&mut silent[199]), "the newest stays");
        assert_eq!(limit.open().connections.len(), 4);
        drop((monitor, silent, other));
        assert_eq!(limit.open().connections.len(), 0);
    }

    #[test]
    fn clients_of_a_proxy_do_not_count_as_one() {
        let limit = limit();
        let mut silent = [1, 2].map(|_| limit.admit(ip("10.0.0.9")));
        let mut proxied = [1, 2, 3].map(|_| limit.admit(ip("10.0.0.254")));
        assert!(is_replaced(&mut silent[0]) && !proxied.iter_mut().any(is_replaced));
        // Without an address that has several, the oldest connection goes.
        let _other = limit.admit(ip("10.0.0.2"));
        assert!(is_replaced(&mut silent[1]) && !proxied.iter_mut().any(is_replaced));
    }

    #[test]
    fn one_ipv6_client_cannot_use_many_addresses() {
        assert_eq!(network(ip("2001:db8::1")), network(ip("2001:db8::ffff:1")));
        assert_ne!(network(ip("2001:db8:0:1::1")), network(ip("2001:db8:0:2::1")));
        assert_eq!(network(ip("::ffff:10.0.0.1")), ip("10.0.0.1"));
    }
}
