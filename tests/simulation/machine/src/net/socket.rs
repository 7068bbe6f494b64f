//! Sockets, with the interface of `tokio::net`.

use std::fmt::Display;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use super::{Connecting, Connection, NETWORK, Segment, send};
use crate::{Machine, lock};

/// Connections that wait to be accepted.
const BACKLOG: usize = 1024;

pub struct TcpListener {
    address: SocketAddr,
    backlog: tokio::sync::Mutex<mpsc::Receiver<TcpStream>>,
}

impl TcpListener {
    /// # Errors
    /// When the address is in use.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_now(address)
    }

    /// # Errors
    /// When the address is in use.
    pub fn bind_now(address: SocketAddr) -> io::Result<Self> {
        if super::is_listening(address) {
            return Err(Errno::ADDRINUSE.into());
        }
        NETWORK.with_borrow_mut(|network| {
            let (listener, backlog) = mpsc::channel(BACKLOG);
            network.listeners.insert(address, listener);
            network.machines.insert(address.ip(), Machine::running());
            Ok(Self { address, backlog: backlog.into() })
        })
    }

    /// # Errors
    /// When the process has ended.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let stream = self.backlog.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
        let peer = lock(&stream.connection).0[0].address;
        Ok((stream, peer))
    }

    /// # Errors
    /// Never.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

pub struct TcpStream {
    connection: Arc<Mutex<Connection>>,
    side: usize,
}

impl TcpStream {
    pub(super) fn new(connection: Arc<Mutex<Connection>>, side: usize) -> Self {
        Self { connection, side }
    }

    /// # Errors
    /// When the connection is refused. There are no host names.
    pub async fn connect(address: impl Display) -> io::Result<Self> {
        let to: SocketAddr = address.to_string().parse().map_err(io::Error::other)?;
        let (from, (done, connected)) = (Machine::running(), oneshot::channel());
        NETWORK.with_borrow_mut(|network| {
            let due_ms = network.due_ms(from.ip(), to.ip());
            network.connecting.push(Connecting { from, to, due_ms, done });
            network.next_ms = network.next_ms.min(due_ms);
        });
        connected.await.map_err(|_| Errno::CONNREFUSED.into())
    }

    /// # Errors
    /// Never.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(lock(&self.connection).0[self.side].address)
    }

    /// # Errors
    /// Never.
    pub fn set_nodelay(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// The user of a local socket's peer: the owner of the process.
    ///
    /// # Errors
    /// Never.
    pub fn peer_cred(&self) -> io::Result<Credentials> {
        Ok(Credentials)
    }
}

impl std::fmt::Debug for TcpStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.local_addr().fmt(f)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let end = &mut lock(&self.connection).0[self.side];
        if !end.arrived.is_empty() {
            let room = buffer.initialize_unfilled_to(buffer.remaining().min(end.arrived.len()));
            let length = room.len();
            end.arrived.read_exact(room)?;
            buffer.advance(length);
        } else if end.is_reset {
            return Poll::Ready(Err(Errno::CONNRESET.into()));
        } else if !end.has_end_of_file {
            end.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let (from, to) = {
            let ends = &lock(&self.connection).0;
            if ends[self.side].is_reset {
                return Poll::Ready(Err(Errno::PIPE.into()));
            }
            (ends[self.side].address, ends[1 - self.side].address)
        };
        if let Some(tap) = NETWORK.with_borrow(|network| network.tap) {
            tap(from, to, bytes);
        }
        send(&self.connection, self.side, Segment::Data(bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        send(&self.connection, self.side, Segment::EndOfFile);
        Poll::Ready(Ok(()))
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        lock(&self.connection).0[self.side].is_closed = true;
        send(&self.connection, self.side, Segment::EndOfFile);
    }
}

pub type UnixStream = TcpStream;

/// The one local socket of a machine. It is a port, so that the administrator reaches it.
pub struct UnixListener(TcpListener);

impl UnixListener {
    pub const PORT: u16 = 1;

    /// # Errors
    /// When the machine has such a socket already, or its file cannot be made.
    pub fn bind(path: &Path) -> io::Result<Self> {
        std::fs::write(path, "")?;
        TcpListener::bind_now(SocketAddr::new(Machine::running().ip(), Self::PORT)).map(Self)
    }

    /// # Errors
    /// When the process has ended.
    pub async fn accept(&self) -> io::Result<(UnixStream, SocketAddr)> {
        self.0.accept().await
    }
}

pub struct Credentials;

impl Credentials {
    #[must_use]
    pub fn uid(&self) -> u32 {
        rustix::process::geteuid().as_raw()
    }
}
