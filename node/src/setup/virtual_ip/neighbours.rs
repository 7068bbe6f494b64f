//! Asks a network which other machines have an address, by ARP (RFC 826) and neighbour discovery (RFC 4861). That also finds
//! a machine that ignores ping. Unlike the kernel's table, it works for an address that this machine has too, and has no
//! old entries.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use nix::sys::socket::LinkAddr;
use posthouse_client::keepalived::HeldAddress;
use posthouse_runtime::interfaces::local_addresses;
use posthouse_runtime::shutdown::run_blocking;
use socket2::{Domain, Protocol, Socket, Type};

/// Linux delays the answer of a proxy by up to 0.8 s.
const ANSWER_WAIT: Duration = Duration::from_millis(900);
/// The request is repeated within that time, so that one lost packet does not make an address look free.
const REPEAT_INTERVAL: Duration = Duration::from_millis(300);
const READ_TIMEOUT: Duration = Duration::from_millis(50);
const MACS_MAX: usize = 4;

const ETHER_TYPE_ARP: u16 = 0x0806;
/// Ethernet and IPv4, with the lengths of their addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 0x08, 0x00, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

type Mac = [u8; 6];

/// Who answers for an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::setup) struct Answers {
    /// The MAC addresses of other machines, without a machine that answers for every address.
    pub macs: Vec<String>,
    /// A router or a cloud answers for every address, so its answer tells nothing.
    pub network_answers_all: bool,
}

/// Takes a second, or two if a machine answers.
pub(in crate::setup) async fn ask(held: HeldAddress) -> io::Result<Answers> {
    run_blocking(move || {
        let card = Card::find(&held)?;
        let mut macs = card.ask(&[held.address])?.remove(&held.address).unwrap_or_default();
        let others = other_addresses(&held);
        let mut network_answers_all = false;
        if !macs.is_empty() && others.len() > 1 {
            let answers = card.ask(&others)?;
            let answers_all =
                |mac: &Mac| others.iter().all(|other| answers.get(other).is_some_and(|macs| macs.contains(mac)));
            network_answers_all = macs.iter().any(answers_all);
            macs.retain(|mac| !answers_all(mac));
        }
        let text = |mac: &Mac| mac.map(|byte| format!("{byte:02x}")).join(":");
        Ok(Answers { macs: macs.iter().map(text).collect(), network_answers_all })
    })
    .await
}

/// Addresses far apart in the same network. No single machine has all of them.
fn other_addresses(held: &HeldAddress) -> Vec<IpAddr> {
    let Ok(network) = IpNet::new(held.address, held.prefix_length) else { return Vec::new() };
    let step = (1_u128 << (network.max_prefix_len() - network.prefix_len()).min(31)) / 7;
    let at = |offset: u128| match network.network() {
        IpAddr::V4(first) => IpAddr::V4(Ipv4Addr::from_bits(first.to_bits() + u32::try_from(offset).unwrap_or(0))),
        IpAddr::V6(first) => IpAddr::V6(Ipv6Addr::from_bits(first.to_bits() + offset)),
    };
    let own: Vec<IpAddr> = local_addresses().unwrap_or_default().iter().map(|local| local.network.addr()).collect();
    let spread = [2, 3, 5, 6].into_iter().filter(|_| step > 0).map(|share| at(share * step));
    spread.filter(|other| *other != held.address && !own.contains(other)).collect()
}

struct Card {
    name: String,
    link: LinkAddr,
    mac: Mac,
    /// Of all cards of this machine: a switch may answer in their name.
    own_macs: Vec<Mac>,
    /// The sender in ARP requests. With the sender 0.0.0.0, Windows would take the request for a conflict while it starts.
    sender: Ipv4Addr,
}

impl Card {
    fn find(held: &HeldAddress) -> io::Result<Self> {
        let links = nix::ifaddrs::getifaddrs()?.filter_map(|found| {
            let link = *found.address?.as_link_addr()?;
            Some((found.interface_name, link, link.addr().filter(|_| link.halen() == 6)?))
        });
        let links: Vec<_> = links.collect();
        let own = links.iter().find(|(name, ..)| *name == held.interface);
        let (name, link, mac) = own.cloned().ok_or_else(|| io::Error::other("the card has no MAC address"))?;

        let mut senders = local_addresses()?;
        senders.retain(|local| local.interface == name && local.network.addr() != held.address);
        senders.sort_by_key(|local| !local.network.contains(&held.address));
        let sender = senders.iter().find_map(|local| match local.network.addr() {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        });
        let own_macs = links.iter().map(|(.., mac)| *mac).collect();
        Ok(Self { name, link, mac, own_macs, sender: sender.unwrap_or(Ipv4Addr::UNSPECIFIED) })
    }

    /// All addresses have one IP version.
    fn ask(&self, addresses: &[IpAddr]) -> io::Result<BTreeMap<IpAddr, BTreeSet<Mac>>> {
        let is_ipv4 = addresses.iter().all(IpAddr::is_ipv4);
        let mut socket = if is_ipv4 { self.arp_socket()? } else { self.icmp_socket()? };
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.set_write_timeout(Some(READ_TIMEOUT))?;

        let mut answers = BTreeMap::<IpAddr, BTreeSet<Mac>>::new();
        let mut packet = [0; 1500];
        let began = Instant::now();
        let mut next_request = began;
        while began.elapsed() < ANSWER_WAIT {
            if Instant::now() >= next_request {
                addresses.iter().try_for_each(|address| self.request(&socket, *address))?;
                next_request += REPEAT_INTERVAL;
            }
            let answer = match socket.read(&mut packet) {
                Ok(length) if is_ipv4 => arp_reply(&packet[..length]),
                Ok(length) => advertisement(&packet[..length]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => None,
                Err(error) => return Err(error),
            };
            let Some((address, mac)) = answer else { continue };
            if addresses.contains(&address) && !self.own_macs.contains(&mac) {
                let macs = answers.entry(address).or_default();
                macs.extend((macs.len() < MACS_MAX).then_some(mac));
            }
        }
        Ok(answers)
    }

    fn arp_socket(&self) -> io::Result<Socket> {
        let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(i32::from(ETHER_TYPE_ARP.to_be()))))?;
        nix::sys::socket::bind(socket.as_raw_fd(), &self.link)?;
        Ok(socket)
    }

    fn icmp_socket(&self) -> io::Result<Socket> {
        let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
        socket.bind_device(Some(self.name.as_bytes()))?;
        // RFC 4861 §7.1.1: only this hop limit is accepted.
        socket.set_multicast_hops_v6(255)?;
        socket.set_multicast_loop_v6(false)?;
        Ok(socket)
    }

    fn request(&self, socket: &Socket, address: IpAddr) -> io::Result<()> {
        let sent = match address {
            IpAddr::V4(target) => {
                let ethernet = [&[0xff; 6][..], &self.mac, &ETHER_TYPE_ARP.to_be_bytes()].concat();
                let addresses = [&self.mac[..], &self.sender.octets(), &[0; 6], &target.octets()].concat();
                socket.send(&[&ethernet[..], &ARP_HEADER, &ARP_REQUEST, &addresses].concat())
            }
            IpAddr::V6(target) => {
                // RFC 4291 §2.7.1: the group of all machines whose address ends like this. The kernel adds the checksum.
                let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits() | target.to_bits() & 0xff_ffff;
                let index = u32::try_from(self.link.ifindex()).map_err(io::Error::other)?;
                let header = [NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
                let packet = [&header[..], &target.octets(), &[1, 1], &self.mac].concat();
                socket.send_to(&packet, &SocketAddrV6::new(group.into(), 0, 0, index).into())
            }
        };
        sent.map(drop)
    }
}

/// The address and its MAC address, from an Ethernet frame.
fn arp_reply(frame: &[u8]) -> Option<(IpAddr, Mac)> {
    let body = frame.get(14..)?.strip_prefix(&ARP_HEADER)?.strip_prefix(&ARP_REPLY)?;
    let (mac, rest) = body.split_first_chunk::<6>()?;
    Some((IpAddr::from(*rest.first_chunk::<4>()?), *mac))
}

/// The same from an ICMPv6 message. The answer to a multicast request must have the option with the MAC address.
fn advertisement(message: &[u8]) -> Option<(IpAddr, Mac)> {
    let ([NEIGHBOUR_ADVERTISEMENT, 0, ..], rest) = message.split_first_chunk::<8>()? else { return None };
    let (target, options) = rest.split_first_chunk::<16>()?;
    let mac = options.as_chunks::<8>().0.iter().find_map(|option| option.strip_prefix(&[2, 1])?.first_chunk::<6>())?;
    Some((IpAddr::from(*target), *mac))
}
