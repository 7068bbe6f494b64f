//! A stream whose first bytes were read already, together with the PROXY header.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use posthouse_runtime::system::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// Returns `rest` first, then reads the stream.
pub(super) struct Prefixed<S> {
    rest: Vec<u8>,
    read: usize,
    stream: S,
}

impl<S> Prefixed<S> {
    pub(super) fn new(rest: Vec<u8>, stream: S) -> Self {
        Self { rest, read: 0, stream }
    }
}

impl Prefixed<TcpStream> {
    /// Sends `last` and closes the connection.
    #[cfg(feature = "simulation")]
    pub(super) async fn end(mut self, last: &[u8]) -> io::Result<()> {
        self.stream.write_all(last).await
    }

    /// Sends `last` and closes the connection, with one packet if the socket buffer has room.
    #[cfg(not(feature = "simulation"))]
    pub(super) async fn end(mut self, last: &[u8]) -> io::Result<()> {
        use std::io::Read as _;
        use std::net::Shutdown;

        use rustix::net::{SendFlags, send};
        /// Bytes of one read that discards input at the end of a connection...
        const UNHEARD_BYTES: usize = 1024;
        /// ...and how many such reads are made before the connection is reset.
        const UNHEARD_READS: u32 = 64;

        // MORE holds the data back until the shutdown below. An error is reported again by `write_all`.
        let flags = SendFlags::MORE | SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        let sent = if last.is_empty() { 0 } else { send(&self.stream, last, flags).unwrap_or(0) };
        self.stream.write_all(&last[sent..]).await?;
        // Deregister the socket from tokio, because closing it would wake a thread for nothing.
        let mut stream = self.stream.into_std()?;
        stream.shutdown(Shutdown::Write)?;
        // Closing a socket with unread input resets the connection, and some clients then discard received data,
        // perhaps a 250. So read the input first.
        let mut unheard = [0; UNHEARD_BYTES];
        for _ in 0..UNHEARD_READS {
            if !matches!(stream.read(&mut unheard), Ok(1..)) {
                break;
            }
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Prefixed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.read < self.rest.len() {
            let take = buf.remaining().min(self.rest.len() - self.read);
            buf.put_slice(&self.rest[self.read..self.read + take]);
            self.read += take;
            if self.read == self.rest.len() {
                self.rest = Vec::new();
                self.read = 0;
            }
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Prefixed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
