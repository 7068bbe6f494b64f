//! Whether the process at the other end of a connection has read what was sent. A test that splits its bytes over two
//! segments must send the second one after the first was read, which a pause cannot guarantee.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

/// TCP states in which a socket may hold unread octets.
const ESTABLISHED: u8 = 1;
const CLOSE_WAIT: u8 = 8;

/// Waits until the process at `server` has read everything that `client` has sent, or has closed.
///
/// # Panics
/// When it has not after 30 seconds.
#[track_caller]
pub fn until_read(server: SocketAddr, client: SocketAddr) {
    let asked = Instant::now();
    while unread(server, client) > 0 {
        assert!(asked.elapsed() < Duration::from_secs(30), "{server} does not read what {client} sent");
        // Many threads that ask often would take the processor from the server.
        std::thread::sleep(asked.elapsed().clamp(Duration::from_micros(200), Duration::from_millis(10)));
    }
}

/// Octets that the socket with these addresses has received and its process has not read.
fn unread(own: SocketAddr, far: SocketAddr) -> u32 {
    match diagnose(own, far) {
        Ok((ESTABLISHED | CLOSE_WAIT, unread)) => unread,
        Ok(_) => 0,
        // A kernel without this service answers that there is no such socket.
        Err(_) => in_table(own, far),
    }
}

/// Queries one socket (sock_diag(7)). Returns its state and the number of unread octets.
fn diagnose(own: SocketAddr, far: SocketAddr) -> std::io::Result<(u8, u32)> {
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    // struct nlmsghdr, struct inet_diag_req_v2
    const REQUEST_BYTES: u32 = 16 + 56;
    // Offsets in struct inet_diag_msg, after the header: the state and the receive queue.
    const STATE: usize = 16 + 1;
    const UNREAD: usize = 16 + 4 + 48 + 4;

    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend([SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST].map(u16::to_ne_bytes).concat());
    request.extend([0; 8]);
    // AF_INET, IPPROTO_TCP, no extensions, all states
    request.extend([2, 6, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    request.extend([own.port(), far.port()].map(u16::to_be_bytes).concat());
    for end in [own, far] {
        let std::net::IpAddr::V4(address) = end.ip() else { return Err(std::io::ErrorKind::Unsupported.into()) };
        request.extend(address.octets());
        request.extend([0; 12]);
    }
    // Any interface, no cookie
    request.extend([0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);
    let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    (&socket).write_all(&request)?;
    let mut answer = [0; 1024];
    let length = (&socket).read(&mut answer)?;
    if length < UNREAD + 4 {
        return Err(std::io::ErrorKind::NotFound.into());
    }
    let unread = answer[UNREAD..UNREAD + 4].try_into().expect("four octets");
    Ok((answer[STATE], u32::from_ne_bytes(unread)))
}

/// Finds the socket in `/proc/net/tcp`, which takes the kernel some milliseconds. Format: `sl local_address rem_address
/// st tx_queue:rx_queue …`, with addresses as hexadecimal words in native byte order.
fn in_table(own: SocketAddr, far: SocketAddr) -> u32 {
    let text = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let end = |address: SocketAddr| match address.ip() {
        std::net::IpAddr::V4(host) => format!("{:08X}:{:04X}", u32::from_ne_bytes(host.octets()), address.port()),
        std::net::IpAddr::V6(_) => panic!("{address} is in another table"),
    };
    let found = text.split_once(&format!(" {} {} ", end(own), end(far)));
    let mut words = found.map_or("", |(_, rest)| rest).split_ascii_whitespace();
    let (state, queues) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let unread = queues.split_once(':').and_then(|(_, unread)| u32::from_str_radix(unread, 16).ok());
    if matches!(state, "01" | "08") { unread.expect("a length") } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn unread_octets_are_counted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, far) = listener.accept().unwrap();
        let own = server.local_addr().unwrap();
        client.write_all(b"hello").unwrap();
        assert_eq!((unread(own, far), in_table(own, far)), (5, 5));
        server.read_exact(&mut [0; 5]).unwrap();
        assert_eq!((unread(own, far), in_table(own, far)), (0, 0));
        client.write_all(b"more").unwrap();
        drop(server);
        assert_eq!((unread(own, far), in_table(own, far)), (0, 0), "a closed socket holds nothing");
    }
}
