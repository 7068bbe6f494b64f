//! Receives a VRRP advertisement (RFC 5798 §5), and sends none. A raw socket gets only what the firewall lets through, as
//! keepalived's does.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use socket2::{Domain, Protocol, Socket, Type};

use crate::setup::files;

const PROTOCOL: i32 = 112;
const HEADER_BYTES: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// The virtual router id and the addresses, on which all fronts must agree.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub id: u8,
    pub addresses: BTreeSet<IpAddr>,
}

impl Group {
    /// Reads the instance of a `keepalived.conf` that includes the list of peers.
    pub(super) fn of_file(text: &str) -> Option<Self> {
        let instance = text.split("vrrp_instance").find(|instance| files::includes_peer_list(instance))?;
        let id = files::words(instance).find(|words| words[0] == "virtual_router_id")?.get(1)?.parse().ok()?;
        let addresses = files::words(instance).filter_map(|words| words[0].parse::<IpNet>().ok());
        Some(Self { id, addresses: addresses.map(|network| network.addr()).collect() })
    }

    /// An advertisement has only the addresses of its sender's IP version.
    pub(super) fn advertised_from(&self, sender: IpAddr) -> Self {
        let addresses = self.addresses.iter().copied().filter(|address| address.is_ipv4() == sender.is_ipv4());
        Self { id: self.id, addresses: addresses.collect() }
    }
}

/// The next advertisement for `vip`; `None` if there is none within `limit`.
pub(super) fn receive(vip: IpAddr, interface: &str, limit: Duration) -> io::Result<Option<Group>> {
    let mut socket =
        Socket::new(Domain::for_address(SocketAddr::new(vip, 0)), Type::RAW, Some(Protocol::from(PROTOCOL)))?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let began = Instant::now();
    let mut packet = [0; 1500];
    while began.elapsed() < limit {
        match socket.read(&mut packet).map(|length| parse(&packet[..length], vip.is_ipv4())) {
            Ok(Some(group)) if group.addresses.contains(&vip) => return Ok(Some(group)),
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(None)
}

/// The last byte of the address, so that two clusters in one network are unlikely to share an id.
pub(super) fn default_id(vip: IpAddr) -> u8 {
    let last = match vip {
        IpAddr::V4(vip) => vip.octets()[3],
        IpAddr::V6(vip) => vip.octets()[15],
    };
    if last == 0 { u8::MAX } else { last }
}

fn parse(packet: &[u8], is_ipv4: bool) -> Option<Group> {
    // raw(7): only IPv4 packets come with their IP header.
    let ip_header = if is_ipv4 { usize::from(packet.first()? & 0x0f) * 4 } else { 0 };
    let ([_, id, _, count, ..], rest) = packet.get(ip_header..)?.split_first_chunk::<HEADER_BYTES>()?;
    let count = usize::from(*count);
    let addresses = if is_ipv4 {
        rest.as_chunks::<4>().0.iter().take(count).copied().map(IpAddr::from).collect()
    } else {
        rest.as_chunks::<16>().0.iter().take(count).copied().map(IpAddr::from).collect()
    };
    Some(Group { id: *id, addresses })
}
