//! Binds the sockets for devices: one per worker for each address, so that the kernel gives every connection to one
//! thread and wakes no other (`SO_REUSEPORT`, socket(7)). Each socket has its own accept queue. A successor process
//! gets all sockets, so that none is closed with connections in its queue.

use std::net::{SocketAddr, TcpListener};

use socket2::{Domain, Protocol, SockRef, Socket, Type};

use crate::dial::SocketOptions;

/// The kernel limits this to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Binds `count` sockets to one address. An IPv6 wildcard does not accept IPv4; each family needs its own entry.
///
/// # Errors
/// When the address is in use, even by another front of the same user, or is not local.
pub(crate) fn listen(address: SocketAddr, count: usize) -> std::io::Result<Vec<TcpListener>> {
    let mut sockets: Vec<Socket> = Vec::new();
    for number in 0..count {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_nonblocking(true)?;
        // The first socket binds without sharing, so that a conflict with another process is detected. Sharing is
        // allowed afterwards.
        socket.set_reuse_port(number > 0)?;
        let port = sockets.first().map(Socket::local_addr).transpose()?.and_then(|first| first.as_socket());
        socket.bind(&port.unwrap_or(address).into())?;
        socket.set_reuse_port(true)?;
        sockets.push(socket);
    }
    for socket in &sockets {
        socket.listen(BACKLOG)?;
    }
    Ok(sockets.into_iter().map(TcpListener::from).collect())
}

/// Sets the options that accepted connections inherit.
pub(crate) fn prepare(listeners: &[TcpListener], options: SocketOptions) {
    for socket in listeners.iter().map(SockRef::from) {
        options.apply_to_listener(&socket);
        // The previous process may have ended while its filter blocked new connections (see `address_release`).
        let _ = socket.detach_filter();
    }
}

/// Gives each of `count` workers a socket. Sockets from the previous process may be fewer, and then workers share them,
/// or more, and then the result is longer than `count`, so that every queue is served.
///
/// # Errors
/// When there are too many open files.
pub(crate) fn share_out(listeners: &[TcpListener], count: usize) -> std::io::Result<Vec<TcpListener>> {
    (0..count.max(listeners.len())).map(|number| listeners[number % listeners.len()].try_clone()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::TcpStream;
    use std::time::{Duration, Instant};

    use super::*;

    const ANY: &str = "127.0.0.1:0";

    /// Accepts `count` connections. A connected device may appear in the queue a little later.
    fn accept(listeners: &[TcpListener], count: usize) -> Vec<TcpStream> {
        let (mut accepted, until) = (Vec::new(), Instant::now() + Duration::from_secs(10));
        while accepted.len() < count && Instant::now() < until {
            accepted.extend(listeners.iter().filter_map(|listener| Some(listener.accept().ok()?.0)));
        }
        accepted
    }

    #[test]
    fn an_address_is_shared_with_nobody_else() {
        let ours = listen(ANY.parse().unwrap(), 3).unwrap();
        let address = ours[0].local_addr().unwrap();
        assert!(ours.iter().all(|listener| listener.local_addr().unwrap() == address));
        for count in [1, 3] {
            let error = listen(address, count).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse, "another front of the same user");
        }
    }

    #[test]
    fn every_queue_is_accepted_from_however_many_workers_there_are() {
        let ours = listen(ANY.parse().unwrap(), 3).unwrap();
        for workers in [1, 2, 3, 5] {
            let shared = share_out(&ours, workers).unwrap();
            assert_eq!(shared.len(), workers.max(3));
            let devices: Vec<_> = (0..60).map(|_| TcpStream::connect(ours[0].local_addr().unwrap()).unwrap()).collect();
            assert_eq!(accept(&shared, devices.len()).len(), devices.len(), "{workers} workers");
        }
    }

    #[test]
    fn connections_have_their_options_from_the_socket_that_accepts_them() {
        let ours = listen(ANY.parse().unwrap(), 1).unwrap();
        let options = SocketOptions { user_timeout: Duration::from_secs(31), keepalive: Duration::from_secs(61) };
        prepare(&ours, options);
        let _device = TcpStream::connect(ours[0].local_addr().unwrap()).unwrap();
        let accepted = accept(&ours, 1);
        let socket = SockRef::from(&accepted[0]);
        assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(options.user_timeout));
        assert_eq!(socket.tcp_keepalive_time().unwrap(), options.keepalive);
    }
}
