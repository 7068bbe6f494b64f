//! Tests the virtual IPs that another machine holds, as a device would reach them. The holder cannot do that: its own
//! connections pass no switch, and no rule of a firewall for other machines.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_proto::v1::AddressCheck;
use posthouse_runtime::interfaces::local_addresses;
use posthouse_runtime::tick::tick;
use socket2::SockRef;
use tokio::net::TcpSocket;
use tokio::time::{Instant, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
/// A test of which the lowest port has passed counts for this time.
const PASSED_VALID: Duration = Duration::from_secs(5);
/// Allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Longer than nodes use the last report of a holder that has died.
const SETTLED_AFTER: Duration = Duration::from_secs(6);
/// A time in a report is rounded to this, because each change of the report is sent at once.
const ROUNDED_SECS: u64 = 10;

/// The latest results.
#[derive(Default)]
pub(crate) struct AddressChecks {
    /// Whether a client of another machine has connected since the last round.
    has_outside_client: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    own_addresses: Vec<IpAddr>,
    outside_client_at: Option<Instant>,
    seen: BTreeMap<IpAddr, Seen>,
}

#[derive(Clone)]
enum Seen {
    Held { since: Instant },
    Tested { at: Instant, open_ports: Vec<u32>, closed_ports: Vec<u32>, closed_since: Option<Instant> },
}

impl AddressChecks {
    /// Notes a new client. It takes no lock while clients of other machines keep coming.
    pub(crate) fn handle_client(&self, source: IpAddr) {
        if self.has_outside_client.load(Ordering::Relaxed) || source.is_loopback() {
            return;
        }
        let inner = self.inner();
        if !inner.own_addresses.is_empty() && !inner.own_addresses.contains(&source) {
            self.has_outside_client.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn outside_client_secs_ago(&self) -> Option<u64> {
        let secs = self.inner().outside_client_at?.elapsed().as_secs();
        Some(secs.next_multiple_of(ROUNDED_SECS).max(ROUNDED_SECS))
    }

    pub(crate) fn report(&self) -> Vec<AddressCheck> {
        let check = |(address, seen): (&IpAddr, &Seen)| {
            let check = AddressCheck { address: address.to_string(), ..AddressCheck::default() };
            match seen.clone() {
                Seen::Held { since } => AddressCheck { has_settled_here: since.elapsed() >= SETTLED_AFTER, ..check },
                Seen::Tested { open_ports, closed_ports, closed_since, .. } => {
                    let closed_secs = closed_since.map_or(0, |since| since.elapsed().as_secs());
                    AddressCheck { open_ports, closed_ports, closed_secs, ..check }
                }
            }
        };
        self.inner().seen.iter().map(check).collect()
    }

    /// Never ends. `virtual_ips` gives the cluster's present list.
    pub(crate) async fn run(&self, virtual_ips: impl Fn() -> Vec<IpAddr>, listeners: &[(SocketAddr, u16)]) {
        loop {
            tick(INTERVAL).await;
            self.round(&virtual_ips(), listeners).await;
        }
    }

    async fn round(&self, virtual_ips: &[IpAddr], listeners: &[(SocketAddr, u16)]) {
        let local = if virtual_ips.is_empty() { Vec::new() } else { local_addresses().unwrap_or_default() };
        let own_addresses: Vec<IpAddr> = local.iter().map(|local| local.network.addr()).collect();
        let near: Vec<IpAddr> =
            virtual_ips.iter().copied().filter(|vip| local.iter().any(|local| local.network.contains(vip))).collect();
        let before = {
            let mut inner = self.inner();
            if self.has_outside_client.swap(false, Ordering::Relaxed) {
                inner.outside_client_at = Some(Instant::now());
            }
            inner.own_addresses.clone_from(&own_addresses);
            inner.seen.clone()
        };

        let look = async |vip: IpAddr| {
            let seen = match (own_addresses.contains(&vip), before.get(&vip)) {
                (true, Some(held @ Seen::Held { .. })) => held.clone(),
                (true, _) => Seen::Held { since: Instant::now() },
                (false, Some(passed @ Seen::Tested { at, closed_since: None, .. })) if at.elapsed() < PASSED_VALID => {
                    passed.clone()
                }
                (false, Some(Seen::Tested { closed_since, .. })) => test(vip, listeners, *closed_since).await,
                (false, _) => test(vip, listeners, None).await,
            };
            (vip, seen)
        };
        let seen = futures_util::future::join_all(near.into_iter().map(look)).await;
        self.inner().seen = seen.into_iter().collect();
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tries the ports on which this front would serve the address.
async fn test(vip: IpAddr, listeners: &[(SocketAddr, u16)], closed_since: Option<Instant>) -> Seen {
    let serves = |own: IpAddr| own == vip || own.is_unspecified() && own.is_ipv4() == vip.is_ipv4();
    let mut ports: Vec<u16> = listeners.iter().filter(|(own, _)| serves(own.ip())).map(|(own, _)| own.port()).collect();
    ports.sort_unstable();

    let at = Instant::now();
    let tries = ports.iter().map(|port| timeout(CONNECT_TIMEOUT, half_open(SocketAddr::new(vip, *port))));
    let results = futures_util::future::join_all(tries).await;
    let passed: Vec<bool> = results.into_iter().map(|result| matches!(result, Ok(Ok(())))).collect();
    let with = |wanted: bool| {
        ports.iter().zip(&passed).filter(|(_, passed)| **passed == wanted).map(|(port, _)| u32::from(*port)).collect()
    };
    let is_closed = passed.first() == Some(&false);
    let closed_since = is_closed.then(|| closed_since.unwrap_or(at));
    Seen::Tested { at, open_ports: with(true), closed_ports: with(false), closed_since }
}

/// Resets the connection in place of the last step of its handshake, as HAProxy's checks do. So the holder never accepts
/// it, and no record has a session.
async fn half_open(target: SocketAddr) -> io::Result<()> {
    let socket = if target.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    SockRef::from(&socket).set_tcp_quickack(false)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.connect(target).await.map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[tokio::test]
    async fn a_test_tells_open_ports_and_makes_no_session() {
        let open = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        open.set_nonblocking(true).unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let listeners = [open.local_addr().unwrap(), closed.local_addr().unwrap()].map(|socket| (socket, 25));

        // If the machine pauses for 200 ms, the kernel completes that handshake.
        let mut sessions = 0;
        for _ in 0..10 {
            let seen = test(Ipv4Addr::LOCALHOST.into(), &listeners, None).await;
            let Seen::Tested { open_ports, closed_ports, .. } = seen else { unreachable!() };
            assert_eq!([open_ports, closed_ports], listeners.map(|(socket, _)| vec![u32::from(socket.port())]));
            sessions += usize::from(open.accept().is_ok());
        }
        assert!(sessions < 5, "{sessions}");
    }

    #[test]
    fn the_own_machine_is_no_outside_client() {
        let checks = AddressChecks::default();
        checks.inner().own_addresses = vec![[10, 20, 0, 11].into()];
        let is_outside = [[10, 20, 0, 11], [127, 0, 0, 1], [10, 20, 31, 7]].map(|source| {
            checks.handle_client(source.into());
            checks.has_outside_client.load(Ordering::Relaxed)
        });
        assert_eq!(is_outside, [false, false, true]);
    }
}
