//! Receives a VRRP advertisement (RFC 5798 §5), and sends none. A raw socket gets only what the firewall lets through, as
//! keepalived's does.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

const PROTOCOL: i32 = 112;
const HEADER_BYTES: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// The virtual router id in the next advertisement for `vip`; `None` if there is none within `limit`.
pub(super) fn receive_id(vip: IpAddr, limit: Duration) -> io::Result<Option<u8>> {
    let mut socket =
        Socket::new(Domain::for_address(SocketAddr::new(vip, 0)), Type::RAW, Some(Protocol::from(PROTOCOL)))?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let began = Instant::now();
    let mut packet = [0; 1500];
    while began.elapsed() < limit {
        match socket.read(&mut packet).map(|length| id_in(&packet[..length], vip)) {
            Ok(Some(id)) => return Ok(Some(id)),
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Err(error),
            Ok(None) | Err(_) => {}
        }
    }
    Ok(None)
}

/// The last byte of the address, so that two clusters in one network are unlikely to share an id.
pub(super) fn default_id(vip: IpAddr) -> u8 {
    octets(vip).pop().filter(|last| *last != 0).unwrap_or(u8::MAX)
}

fn id_in(packet: &[u8], vip: IpAddr) -> Option<u8> {
    // raw(7): only IPv4 packets come with their IP header.
    let ip_header = if vip.is_ipv4() { usize::from(packet.first()? & 0x0f) * 4 } else { 0 };
    let ([_, id, _, count, ..], addresses) = packet.get(ip_header..)?.split_first_chunk::<HEADER_BYTES>()?;
    let vip = octets(vip);
    addresses.chunks(vip.len()).take(usize::from(*count)).any(|address| address == vip).then_some(*id)
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}
