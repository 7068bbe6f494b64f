//! Receives a VRRP advertisement (RFC 5798 §5), and sends none. A raw socket gets only what the firewall lets through, as
//! keepalived's does.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

const PROTOCOL: i32 = 112;
const HEADER_BYTES: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Advertisement {
    /// The card on which it has arrived.
    pub interface: String,
    pub id: u8,
    pub addresses: BTreeSet<IpAddr>,
}

/// The next advertisement for `vip`; `None` if there is none within `limit`.
pub(super) fn receive(vip: IpAddr, interface: &str, limit: Duration) -> io::Result<Option<Advertisement>> {
    let mut socket =
        Socket::new(Domain::for_address(SocketAddr::new(vip, 0)), Type::RAW, Some(Protocol::from(PROTOCOL)))?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let began = Instant::now();
    let mut packet = [0; 1500];
    while began.elapsed() < limit {
        match socket.read(&mut packet).map(|length| parse(&packet[..length], vip.is_ipv4(), interface)) {
            Ok(Some(group)) if group.addresses.contains(&vip) => return Ok(Some(group)),
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(None)
}

fn parse(packet: &[u8], is_ipv4: bool, interface: &str) -> Option<Advertisement> {
    // raw(7): only IPv4 packets come with their IP header.
    let ip_header = if is_ipv4 { usize::from(packet.first()? & 0x0f) * 4 } else { 0 };
    let ([_, id, _, count, ..], rest) = packet.get(ip_header..)?.split_first_chunk::<HEADER_BYTES>()?;
    let count = usize::from(*count);
    let addresses = if is_ipv4 {
        rest.as_chunks::<4>().0.iter().take(count).copied().map(IpAddr::from).collect()
    } else {
        rest.as_chunks::<16>().0.iter().take(count).copied().map(IpAddr::from).collect()
    };
    Some(Advertisement { interface: interface.to_owned(), id: *id, addresses })
}
