//! A DNS server inside the test. It answers over UDP with only the records that the test defines.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

const A: u16 = 1;
const SOA: u16 = 6;
const MX: u16 = 15;
const TXT: u16 = 16;
const AAAA: u16 = 28;

/// A DNS record.
#[derive(Clone, Copy)]
pub enum Fact {
    /// A mail server with this preference.
    Mx(u16, &'static str),
    Address(Ipv4Addr),
    Address6(Ipv6Addr),
    /// A text, sent in strings of 255 octets.
    Text(&'static str),
}

/// Serves until the process ends.
pub fn start(addr: SocketAddr, facts: &'static [(&'static str, Fact)]) {
    let socket = UdpSocket::bind(addr).unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            if let Some(answer) = answer(&buffer[..length], facts) {
                let _ = socket.send_to(&answer, from);
            }
        }
    });
}

/// RFC 1035 §4.1: a header of 12 octets, then the question, which the answer repeats.
fn answer(asked: &[u8], facts: &[(&str, Fact)]) -> Option<Vec<u8>> {
    let (mut at, mut labels) = (12, Vec::new());
    while let length @ 1.. = usize::from(*asked.get(at)?) {
        labels.push(std::str::from_utf8(asked.get(at + 1..=at + length)?).ok()?);
        at += 1 + length;
    }
    let (name, question) = (labels.join("."), asked.get(12..at + 5)?);
    let kind = u16::from_be_bytes([asked[at + 1], asked[at + 2]]);
    let known: Vec<Fact> =
        facts.iter().filter(|(owner, _)| owner.eq_ignore_ascii_case(&name)).map(|found| found.1).collect();
    let found = known.iter().filter_map(|fact| match (fact, kind) {
        (Fact::Mx(preference, host), MX) => Some([preference.to_be_bytes().to_vec(), wire(host)].concat()),
        (Fact::Address(address), A) => Some(address.octets().to_vec()),
        (Fact::Address6(address), AAAA) => Some(address.octets().to_vec()),
        (Fact::Text(text), TXT) => Some(strings(text)),
        _ => None,
    });
    let found: Vec<Vec<u8>> = found.collect();
    // A response with recursion available; NXDOMAIN for unknown names.
    let mut out = [&asked[..2], &[0x81, if known.is_empty() { 0x83 } else { 0x80 }]].concat();
    for count in [1, found.len(), usize::from(found.is_empty()), 0] {
        out.extend(u16::try_from(count).ok()?.to_be_bytes());
    }
    out.extend(question);
    found.iter().for_each(|data| out.extend(record(kind, data)));
    if found.is_empty() {
        // RFC 2308 §3: negative answers include the zone's SOA record.
        let numbers = [1_u32, 60, 60, 60, 1].map(u32::to_be_bytes).concat();
        out.extend(record(SOA, &[wire("ns.example"), wire("root.example"), numbers].concat()));
    }
    Some(out)
}

/// A resource record for the requested name.
fn record(kind: u16, data: &[u8]) -> Vec<u8> {
    let (class, seconds, length) = (1_u16, 60_u32, u16::try_from(data.len()).unwrap());
    let fields = [&kind.to_be_bytes()[..], &class.to_be_bytes(), &seconds.to_be_bytes(), &length.to_be_bytes()];
    // A pointer to the question (RFC 1035 §4.1.4).
    [&[0xc0, 12][..], &fields.concat(), data].concat()
}

/// RFC 1035 §3.3.14: each string after its length.
fn strings(text: &str) -> Vec<u8> {
    let one = |part: &[u8]| [&[u8::try_from(part.len()).unwrap()], part].concat();
    text.as_bytes().chunks(255).flat_map(one).collect()
}

fn wire(name: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for label in name.split('.') {
        out.push(u8::try_from(label.len()).unwrap());
        out.extend(label.as_bytes());
    }
    out.push(0);
    out
}

/// Serves as the name server of a load balancer does: `address` for every name, and `SERVFAIL` for all other types.
pub fn start_for_addresses(addr: SocketAddr, address: Ipv4Addr) {
    let socket = UdpSocket::bind(addr).unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let Some(name) = buffer[12..length].iter().position(|byte| *byte == 0) else { continue };
            let question = &buffer[12..12 + name + 5];
            let is_address = question[name + 1..name + 3] == A.to_be_bytes();
            let (code, found) = if is_address { (0x80, record(A, &address.octets())) } else { (0x82, Vec::new()) };
            let header = [0x81, code, 0, 1, 0, u8::from(is_address), 0, 0, 0, 0];
            let _ = socket.send_to(&[&buffer[..2], &header, question, &found].concat(), from);
        }
    });
}
