//! The network interfaces of this machine, and their addresses.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::sys::socket::SockaddrStorage;

/// An address of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAddress {
    pub interface: String,
    /// The address with its prefix length.
    pub network: IpNet,
}

/// All addresses but loopback and link-local addresses. An interface's first address comes before those added later.
///
/// # Errors
/// When the kernel does not list them.
pub fn local_addresses() -> io::Result<Vec<LocalAddress>> {
    let all = nix::ifaddrs::getifaddrs()?.filter_map(|found| {
        let network = IpNet::with_netmask(ip_of(&found.address?)?, ip_of(&found.netmask?)?).ok()?;
        // "eth0:1" is the label of an address on eth0.
        let interface = found.interface_name.split(':').next()?.to_owned();
        Some(LocalAddress { interface, network })
    });
    Ok(all.filter(|local| is_machine_address(local.network.addr())).collect())
}

#[must_use]
pub fn has_interface(name: &str) -> bool {
    nix::net::if_::if_nametoindex(name).is_ok()
}

/// Whether other machines can reach a single machine by this address alone.
#[must_use]
pub fn is_machine_address(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

fn ip_of(socket: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = socket.as_sockaddr_in().map(|socket| IpAddr::V4(socket.ip()));
    v4.or_else(|| socket.as_sockaddr_in6().map(|socket| IpAddr::V6(socket.ip())))
}
