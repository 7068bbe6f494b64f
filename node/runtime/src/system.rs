//! What a member needs of the operating system besides its clocks and small files: sockets, threads and free space.
//! With the feature `simulation` the same names refer to a simulated machine (`docs/internals/simulation.md`).

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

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

/// [`Receiver::recv_timeout`]. A simulated thread cannot block on a channel, so it sleeps for the whole time.
///
/// # Errors
/// When nothing arrives in time, or all senders are gone.
pub fn recv_timeout<T>(receiver: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
    if !cfg!(feature = "simulation") {
        return receiver.recv_timeout(timeout);
    }
    receiver.try_recv().or_else(|_| {
        thread::sleep(timeout);
        receiver.recv_timeout(Duration::ZERO)
    })
}

/// A size that is small in the simulation, so that a few short messages reach it.
#[must_use]
pub const fn small_in_simulation(real: usize, simulated: usize) -> usize {
    if cfg!(feature = "simulation") { simulated } else { real }
}
