//! Addresses to which no message is sent. This node itself: that would be a loop. And, if only the DNS names them, the
//! local machine, the cluster and cloud metadata services: the owner of a domain controls its MX records, and must not
//! reach through them what only this node can reach.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Addresses of cloud services that give out credentials, beside the link-local ones.
const METADATA: [IpAddr; 3] = [
    // Alibaba Cloud.
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    // Azure's wire server.
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    // Amazon EC2: fd00:ec2::254.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// RFC 863. No packet is sent there.
const DISCARD_PORT: u16 = 9;

/// The names and addresses at which this cluster takes mail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterAddresses {
    /// The names that nodes and connectors use, and the host names of nodes and fronts; in lower case.
    pub names: BTreeSet<String>,
    /// Where nodes and fronts listen for mail, with the virtual addresses of fronts.
    pub sockets: BTreeSet<SocketAddr>,
}

impl ClusterAddresses {
    /// Whether `host`, a name from an MX record, belongs to the cluster.
    pub(super) fn has_name(&self, host: &str) -> bool {
        self.names.contains(&host.to_ascii_lowercase())
    }

    /// Whether `ip`, the address of an MX host, belongs to the cluster. On any port: an MX host cannot choose it.
    pub(super) fn has_address(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.sockets.iter().any(|socket| socket.ip().to_canonical() == ip)
    }
}

/// Whether a connection to `addr` would reach one of `own`, the sockets on which this node takes mail.
pub(super) fn is_own(addr: SocketAddr, own: &[SocketAddr]) -> bool {
    let ip = addr.ip().to_canonical();
    own.iter().filter(|listening| listening.port() == addr.port()).any(|listening| {
        let listening = listening.ip().to_canonical();
        listening == ip || (listening.is_unspecified() && is_local(ip))
    })
}

/// Whether `ip` is an address of this machine. Usually only those can be bound. With `ip_nonlocal_bind`, as beside
/// keepalived, all can be, but only a local one has a route. No packet is sent.
fn is_local(ip: IpAddr) -> bool {
    if ip.is_loopback() || ip.is_unspecified() {
        return true;
    }
    let Ok(bound) = UdpSocket::bind((ip, 0)) else { return false };
    if ip.is_ipv4() {
        return bound.connect((ip, DISCARD_PORT)).is_ok();
    }
    // RFC 6724 §5, rule 1: the source address towards a local address is that address.
    let from = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).and_then(|free| {
        free.connect((ip, DISCARD_PORT))?;
        free.local_addr()
    });
    from.is_ok_and(|from| from.ip() == ip)
}

/// Why no message is sent to an address from the DNS; `None` if it is allowed.
pub(super) fn forbidden(ip: IpAddr) -> Option<&'static str> {
    let ip = ip.to_canonical();
    let link_local = match ip {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast() || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    if ip.is_loopback() || ip.is_unspecified() {
        Some("an address of the machine itself")
    } else if ip.is_multicast() {
        Some("a multicast address")
    } else if link_local || METADATA.contains(&ip) {
        Some("an address of the local link or of a cloud's metadata service")
    } else {
        None
    }
}

/// The address from which this machine connects to `addr`. No packet is sent.
#[must_use]
pub fn own_ip(addr: SocketAddr) -> Option<IpAddr> {
    let any = if addr.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(addr).ok()?;
    socket.local_addr().ok().map(|addr| addr.ip())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn our_own_sockets_are_never_dialled() {
        let own = [addr("127.0.0.1:2525"), addr("0.0.0.0:25"), addr("[::]:465")];
        for loops in ["127.0.0.1:2525", "127.0.0.9:25", "[::1]:465", "[::ffff:127.0.0.1]:2525", "127.0.0.1:465"] {
            assert!(is_own(addr(loops), &own), "{loops}");
        }
        for other in ["127.0.0.1:2526", "127.0.0.2:2525", "192.0.2.1:25", "[2001:db8::1]:465"] {
            assert!(!is_own(addr(other), &own), "{other}");
        }
    }

    #[test]
    fn mx_to_internal_addresses_is_forbidden() {
        for ip in [
            "127.0.0.1",
            "127.255.0.1",
            "0.0.0.0",
            "0.1.2.3",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "169.254.169.254",
            "::ffff:169.254.169.254",
            "fe80::1",
            "fd00:ec2::254",
            "100.100.100.200",
            "168.63.129.16",
            "224.0.0.1",
            "ff02::1",
            "255.255.255.255",
        ] {
            assert!(forbidden(ip.parse().unwrap()).is_some(), "{ip}");
        }
        // Private networks are where many organisations keep their mail servers.
        for ip in ["192.0.2.8", "10.0.0.1", "192.168.1.1", "172.16.0.1", "fd12::1", "2001:db8::8"] {
            assert_eq!(forbidden(ip.parse().unwrap()), None, "{ip}");
        }
    }

    #[test]
    fn cluster_is_recognised_by_name_and_address() {
        let cluster = ClusterAddresses {
            names: ["n1.corp.example".to_owned()].into(),
            sockets: [addr("192.0.2.7:2525"), addr("[2001:db8::7]:25")].into(),
        };
        assert!(cluster.has_name("N1.Corp.example") && !cluster.has_name("corp.example"));
        for (ip, is_ours) in
            [("192.0.2.7", true), ("::ffff:192.0.2.7", true), ("2001:db8::7", true), ("192.0.2.8", false)]
        {
            assert_eq!(cluster.has_address(ip.parse().unwrap()), is_ours, "{ip}");
        }
    }
}
