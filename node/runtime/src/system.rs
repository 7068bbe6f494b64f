//! What a member needs of the operating system besides its clocks and small files: sockets, threads and free space.
//! With the feature `simulation` the same names refer to a simulated machine (`docs/internals/simulation.md`).

use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpSocket;

#[cfg(feature = "simulation")]
pub use posthouse_simulated_machine::{
    drive::{fallocate, statvfs},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    thread,
};
#[cfg(not(feature = "simulation"))]
pub use {
    rustix::fs::{fallocate, statvfs},
    std::thread,
    tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream},
};

/// Sets the source address of a connection, and leaves the choice of the port to `connect` (ip(7):
/// `IP_BIND_ADDRESS_NO_PORT`). A port that `bind` chooses serves no other destination, until a minute after the
/// connection: 470 connections a second would use up all ports.
///
/// # Errors
/// When this machine does not have the address.
pub fn bind_source(socket: &TcpSocket, source: IpAddr) -> std::io::Result<()> {
    // The connection also works without the option, which some sandboxes lack.
    let _ = setsockopt(socket, sockopt::IpBindAddressNoPort, &true);
    socket.bind(SocketAddr::new(source, 0))
}

/// A size that is small in the simulation, so that a few short messages reach it.
#[must_use]
pub const fn small_in_simulation(real: usize, simulated: usize) -> usize {
    if cfg!(feature = "simulation") { simulated } else { real }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_source_address_reserves_no_port() -> std::io::Result<()> {
        let (socket, source) = (TcpSocket::new_v4()?, IpAddr::from([127, 0, 0, 2]));
        bind_source(&socket, source)?;
        assert_eq!(socket.local_addr()?.port(), 0);
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let _connection = socket.connect(listener.local_addr()?).await?;
        assert_eq!(listener.accept()?.1.ip(), source);
        Ok(())
    }
}
