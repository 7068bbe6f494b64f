//! Copies bytes between a device and a backend until both have closed, one small future per session. An idle session
//! holds no buffer and no pipe: all sessions of a thread share one buffer, because each read is written on at once. A
//! read that fills the buffer means a long stream, which continues through a pipe without copying (`splice(2)`). Bytes
//! that the receiver does not accept yet stay on the heap or in the pipe, and reading pauses until they are written.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::net::{SendFlags, send};
use rustix::pipe::{SpliceFlags, splice};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::pipes::{PIPE_BYTES, Pipe};
use crate::dial::look_after;
use crate::lifecycle::idle::{Idle, Mark};

/// Bytes per read. A larger buffer would only help long streams, and those are spliced.
const BUFFER_BYTES: usize = 64 * 1024;
/// Reads and writes of one session in a row before other sessions of the thread get a turn.
const MOVES_MAX: u32 = 16;

thread_local! {
    /// Shared by all sessions of a worker: a read is written on within the same poll.
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER_BYTES].into_boxed_slice());
}

/// After the backend has closed, how long the device may take to read the rest and close.
const FIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) enum End {
    /// Both sides finished.
    Finished,
    /// No traffic within the idle limit, or the front ended the session.
    Over,
    DeviceBroke(io::Error),
    BackendBroke(io::Error),
    /// The backend had closed the session after its last reply, as nodes do after a timeout, and the device sent more.
    DeviceLate,
}

/// One session.
pub(crate) struct Pump {
    device: TcpStream,
    backend: TcpStream,
    up: Way,
    down: Way,
    last_word: LastWord,
    idle: Arc<Idle>,
    mark: Arc<Mark>,
}

/// Which side sent the last bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastWord {
    /// The backend may owe a reply.
    Device,
    Backend,
    /// The backend, which has closed since.
    ClosedBackend,
}

/// One direction of a session.
#[derive(Default)]
struct Way {
    state: WayState,
    /// Whether bytes were read since [`Pump`] last asked.
    has_moved: bool,
    held: Held,
}

/// Bytes that were read and not yet written.
#[derive(Default)]
enum Held {
    /// All bytes are written.
    #[default]
    Nothing,
    /// The rest of a read that the receiver did not accept.
    Bytes(Box<Rest>),
    /// `bytes` wait in the pipe. At 0 the pipe is about to be filled again or given back.
    Piped { pipe: Box<Pipe>, bytes: usize },
}

struct Rest {
    bytes: Box<[u8]>,
    written: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum WayState {
    #[default]
    Copying,
    /// The sender has closed; the receiver must be sent a FIN.
    Closing,
    Closed,
}

/// Which side's connection failed.
enum Broke {
    Reading(io::Error),
    Writing(io::Error),
}

impl Pump {
    /// `called` is the local address that the device connected to.
    pub(crate) fn new(device: TcpStream, backend: TcpStream, idle: &Arc<Idle>, called: IpAddr) -> Self {
        let (idle, mark) = (Arc::clone(idle), idle.watch(called));
        // The greeting was passed on before.
        Self { device, backend, up: Way::default(), down: Way::default(), last_word: LastWord::Backend, idle, mark }
    }

    /// Records who sent the last bytes. A backend that has closed keeps the last word.
    fn note_last_word(&mut self) {
        let (device, backend) = (std::mem::take(&mut self.up.has_moved), std::mem::take(&mut self.down.has_moved));
        self.last_word = match self.last_word {
            LastWord::ClosedBackend => return,
            _ if backend => LastWord::Backend,
            _ if device => LastWord::Device,
            before => before,
        };
        if self.last_word == LastWord::Backend && self.down.state != WayState::Copying {
            self.last_word = LastWord::ClosedBackend;
        }
    }

    fn backend_broke(&self, error: io::Error) -> End {
        match self.last_word {
            LastWord::ClosedBackend => End::DeviceLate,
            LastWord::Device | LastWord::Backend => End::BackendBroke(error),
        }
    }
}

impl Future for Pump {
    type Output = End;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<End> {
        let this = self.get_mut();
        let up = this.up.poll(cx, &mut this.device, &this.backend, &this.mark, this.down.state);
        if let Poll::Ready(Err(broke)) = up {
            return Poll::Ready(match broke {
                Broke::Reading(error) => End::DeviceBroke(error),
                Broke::Writing(error) => this.backend_broke(error),
            });
        }
        let backend_was_copying = this.down.state == WayState::Copying;
        let down = this.down.poll(cx, &mut this.backend, &this.device, &this.mark, this.up.state);
        this.note_last_word();
        if let Poll::Ready(Err(broke)) = down {
            return Poll::Ready(match broke {
                Broke::Reading(error) => this.backend_broke(error),
                Broke::Writing(error) => End::DeviceBroke(error),
            });
        }
        if up.is_ready() && down.is_ready() {
            return Poll::Ready(End::Finished);
        }
        if backend_was_copying && this.down.state != WayState::Copying {
            this.idle.hurry(&this.mark, FIN_TIMEOUT);
        }
        if this.mark.has_stalled() {
            look_after(&SockRef::from(&this.backend), this.up.holds_bytes());
        }
        this.mark.poll_over(cx).map(|()| End::Over)
    }
}

impl Way {
    /// Copies until nothing moves. Ready when this direction is closed; `other` is the state of the opposite direction.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &TcpStream,
        mark: &Mark,
        other: WayState,
    ) -> Poll<Result<(), Broke>> {
        let mut moves = 0;
        loop {
            if moves >= MOVES_MAX {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if self.holds_bytes() {
                ready!(to.poll_write_ready(cx)).map_err(Broke::Writing)?;
                if self.write_on(to).map_err(Broke::Writing)? {
                    mark.moved();
                    moves += 1;
                }
                continue;
            }
            match self.state {
                WayState::Closed => return Poll::Ready(Ok(())),
                WayState::Closing => {
                    self.state = WayState::Closed;
                    self.let_go();
                    // RFC 9293 §3.6: after one direction is closed, the other may still carry data. If it is closed
                    // too, both sockets are about to be dropped. An error here can be ignored: a peer that has reset
                    // shows it in the other direction.
                    if other != WayState::Closed {
                        let _ = SockRef::from(to).shutdown(std::net::Shutdown::Write);
                    }
                }
                WayState::Copying => match self.read_once(cx, from, to) {
                    Poll::Ready(Ok(has_moved)) => {
                        if has_moved {
                            mark.moved();
                            moves += 1;
                            self.has_moved = true;
                        }
                    }
                    Poll::Ready(Err(broke)) => return Poll::Ready(Err(broke)),
                    Poll::Pending => {
                        self.let_go();
                        return Poll::Pending;
                    }
                },
            }
        }
    }

    fn holds_bytes(&self) -> bool {
        !matches!(self.held, Held::Nothing | Held::Piped { bytes: 0, .. })
    }

    /// Returns an empty pipe to the thread.
    fn let_go(&mut self) {
        if let Held::Piped { pipe, bytes: 0 } = std::mem::take(&mut self.held) {
            pipe.give_back();
        }
    }

    /// Writes some of the held bytes. Returns whether any were written.
    fn write_on(&mut self, to: &TcpStream) -> io::Result<bool> {
        let moved = match &mut self.held {
            Held::Nothing => return Ok(false),
            Held::Bytes(rest) => to.try_write(&rest.bytes[rest.written..]).inspect(|count| rest.written += count),
            Held::Piped { pipe, bytes } => {
                // SPLICE_F_MORE is not set: the last segment of a message must not wait for more data.
                let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
                let moved = to.try_io(Interest::WRITABLE, || Ok(splice(&pipe.read, None, to, None, *bytes, flags)?));
                moved.inspect(|count| *bytes = bytes.saturating_sub(*count))
            }
        };
        if let Held::Bytes(rest) = &self.held
            && rest.written >= rest.bytes.len()
        {
            self.held = Held::Nothing;
        }
        match moved {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads once: into the pipe if one is held, otherwise into the thread's buffer. Returns whether bytes were read.
    fn read_once(&mut self, cx: &mut Context<'_>, from: &mut TcpStream, to: &TcpStream) -> Poll<Result<bool, Broke>> {
        if let Held::Piped { pipe, bytes } = &mut self.held {
            ready!(from.poll_read_ready(cx)).map_err(Broke::Reading)?;
            let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
            // The pipe is empty, so `WouldBlock` means that the socket has no data.
            let read =
                from.try_io(Interest::READABLE, || Ok(splice(&*from, None, &pipe.write, None, PIPE_BYTES, flags)?));
            return Poll::Ready(match read {
                Ok(0) => {
                    self.state = WayState::Closing;
                    Ok(false)
                }
                Ok(count) => {
                    *bytes = count;
                    Ok(true)
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
                Err(error) => Err(Broke::Reading(error)),
            });
        }
        BUFFER.with_borrow_mut(|buffer| {
            ready!(from.poll_read_ready(cx)).map_err(Broke::Reading)?;
            let has_ended = has_ended(from);
            // Not `try_read`: `poll_read` takes a read that does not fill the buffer as the end of the data and saves a
            // system call.
            let mut space = ReadBuf::new(buffer);
            ready!(Pin::new(from).poll_read(cx, &mut space)).map_err(Broke::Reading)?;
            let mut bytes = space.filled();
            if bytes.is_empty() {
                self.state = WayState::Closing;
                return Poll::Ready(Ok(false));
            }
            let is_full = bytes.len() == BUFFER_BYTES;
            // The FIN arrived before this read, and the read took all data.
            let is_last = has_ended && !is_full;
            if is_last {
                self.state = WayState::Closing;
            }
            while !bytes.is_empty() {
                match write(to, bytes, is_last) {
                    Ok(written) => bytes = &bytes[written..],
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        self.held = Held::Bytes(Box::new(Rest { bytes: bytes.into(), written: 0 }));
                        return Poll::Ready(Ok(true));
                    }
                    Err(error) => return Poll::Ready(Err(Broke::Writing(error))),
                }
            }
            if is_full && let Some(pipe) = Pipe::borrow() {
                self.held = Held::Piped { pipe: Box::new(pipe), bytes: 0 };
            }
            Poll::Ready(Ok(true))
        })
    }
}

/// Whether the peer has sent a FIN. Data from before it may still be unread.
fn has_ended(from: &TcpStream) -> bool {
    from.ready(Interest::READABLE).now_or_never().is_some_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed()))
}

/// Writes as much as the socket accepts. The last bytes are held back for the FIN that follows at once, so that the
/// peer gets one packet and wakes once.
fn write(to: &TcpStream, bytes: &[u8], is_last: bool) -> io::Result<usize> {
    if !is_last {
        return to.try_write(bytes);
    }
    to.try_io(Interest::WRITABLE, || Ok(send(to, bytes, SendFlags::MORE | SendFlags::NOSIGNAL)?))
}

/// Writes all bytes within `limit`.
///
/// # Errors
/// When the connection broke or `limit` passed.
pub(crate) async fn write_all(to: &mut TcpStream, bytes: &[u8], limit: Duration) -> io::Result<()> {
    let written = match to.try_write(bytes) {
        Ok(count) if count == bytes.len() => return Ok(()),
        Ok(count) => count,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
        Err(error) => return Err(error),
    };
    // Rare, so the future for it is boxed and takes no space in every session.
    Box::pin(write_rest(to, &bytes[written..], limit)).await
}

async fn write_rest(to: &mut TcpStream, bytes: &[u8], limit: Duration) -> io::Result<()> {
    tokio::time::timeout(limit, to.write_all(bytes)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::fake::eventually;
    use crate::shutdown::Scope;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn all_bytes_arrive_both_ways_also_when_the_reader_is_slow_and_after_a_half_close() {
        let (mut device, device_side) = pair().await;
        let (backend_side, mut backend) = pair().await;
        let idle = Idle::new(Duration::from_secs(20));
        let pump = Pump::new(device_side, backend_side, &idle, HERE);
        let message: Vec<u8> = (0..8_000_000u32).map(|at| (at % 251) as u8).collect();
        let sent = message.clone();
        let device_task = async move {
            let (mut read, mut write) = device.split();
            let mut reply = Vec::new();
            let write_all = async {
                write.write_all(&sent).await.unwrap();
                write.shutdown().await.unwrap();
            };
            tokio::join!(write_all, async { read.read_to_end(&mut reply).await.unwrap() });
            reply
        };
        let backend_task = async move {
            sleep(Duration::from_millis(50)).await;
            let mut got = Vec::new();
            backend.read_to_end(&mut got).await.unwrap();
            backend.write_all(b"250 after your half-close\r\n").await.unwrap();
            got
        };
        let (end, reply, got) = tokio::join!(pump, device_task, backend_task);
        assert!(matches!(end, End::Finished), "{end:?}");
        assert!(got == message, "{} of {} bytes", got.len(), message.len());
        assert_eq!(reply, b"250 after your half-close\r\n");
    }

    #[tokio::test]
    async fn a_session_that_says_nothing_ends_and_one_that_does_lives() {
        let (_device, device_side) = pair().await;
        let (backend_side, mut backend) = pair().await;
        let (idle, scope) = (Idle::new(Duration::from_millis(200)), Scope::new());
        scope.spawn(Arc::clone(&idle).sweep(scope.clone()));
        let pump = Pump::new(device_side, backend_side, &idle, HERE);
        let started = Instant::now();
        let speak = async {
            for _ in 0..5 {
                sleep(Duration::from_millis(80)).await;
                backend.write_all(b"x").await.unwrap();
            }
        };
        let (end, ()) = tokio::join!(pump, speak);
        assert!(matches!(end, End::Over), "{end:?}");
        assert!(started.elapsed() >= Duration::from_millis(500), "{:?}", started.elapsed());
    }

    #[tokio::test]
    async fn a_backend_that_owes_an_answer_is_asked_whether_it_is_there_and_one_that_is_slow_has_time() {
        let (mut device, device_side) = pair().await;
        let (backend_side, backend) = pair().await;
        let socket = SockRef::from(&backend_side).try_clone().unwrap();
        let (idle, scope) = (Idle::new(Duration::from_secs(4)), Scope::new());
        scope.spawn(Arc::clone(&idle).sweep(scope.clone()));
        let pump = Pump::new(device_side, backend_side, &idle, HERE);
        let rest = async {
            device.write_all(b"DATA\r\n").await.unwrap();
            sleep(Duration::from_millis(100)).await;
            assert!(!socket.keepalive().unwrap(), "short sessions cost nothing more");
            eventually("it is asked", || socket.keepalive().unwrap()).await;
            assert!(socket.tcp_user_timeout().unwrap().is_none());
            // More than the socket buffers hold.
            let block = vec![b'x'; 64 * 1024];
            while let Ok(written) = tokio::time::timeout(Duration::from_secs(1), device.write_all(&block)).await {
                written.unwrap();
            }
            eventually("it has time", || socket.tcp_user_timeout().unwrap().is_some()).await;
            drop((device, backend));
        };
        tokio::join!(pump, rest);
        scope.end();
    }

    #[tokio::test]
    async fn the_last_words_of_a_backend_come_at_once_and_the_device_may_go_on() {
        let (mut device, device_side) = pair().await;
        let (backend_side, mut backend) = pair().await;
        backend.write_all(b"221 2.0.0 bye\r\n").await.unwrap();
        backend.shutdown().await.unwrap();
        // Data and FIN have both arrived before the first poll.
        sleep(Duration::from_millis(50)).await;
        let pump = Pump::new(device_side, backend_side, &Idle::new(Duration::from_secs(20)), HERE);
        let rest = async {
            let (began, mut heard) = (Instant::now(), Vec::new());
            device.read_to_end(&mut heard).await.unwrap();
            assert_eq!(heard, b"221 2.0.0 bye\r\n");
            // The kernel sends held-back data after 200 ms (tcp(7): `TCP_CORK`).
            assert!(began.elapsed() < Duration::from_millis(150), "{:?}", began.elapsed());
            device.write_all(b"NOOP\r\n").await.unwrap();
            drop(device);
            heard.clear();
            backend.read_to_end(&mut heard).await.unwrap();
            assert_eq!(heard, b"NOOP\r\n");
        };
        let (end, ()) = tokio::join!(pump, rest);
        assert!(matches!(end, End::Finished), "{end:?}");
    }

    #[tokio::test]
    async fn a_backend_that_resets_is_told_from_a_device_that_does() {
        let (_device, device_side) = pair().await;
        let (backend_side, backend) = pair().await;
        SockRef::from(&backend).set_linger(Some(Duration::ZERO)).unwrap();
        drop(backend);
        let end = Pump::new(device_side, backend_side, &Idle::new(Duration::from_secs(20)), HERE).await;
        assert!(matches!(end, End::BackendBroke(_)), "{end:?}");
    }

    /// The end of a session in which the device writes after the backend has closed. `command` is sent before that, and
    /// `last` is the backend's last reply.
    async fn end_after_close(command: &[u8], last: &[u8]) -> End {
        let (mut device, device_side) = pair().await;
        let (backend_side, mut backend) = pair().await;
        let pump = Pump::new(device_side, backend_side, &Idle::new(Duration::from_secs(20)), HERE);
        let rest = async {
            let mut heard = vec![0; command.len()];
            device.write_all(command).await.unwrap();
            backend.read_exact(&mut heard).await.unwrap();
            backend.write_all(last).await.unwrap();
            drop(backend);
            let mut heard = Vec::new();
            device.read_to_end(&mut heard).await.unwrap();
            assert_eq!(heard, last);
            // The first write is answered by a reset, which the next one meets.
            while device.write_all(b"NOOP\r\n").await.is_ok() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::join!(pump, rest).0
    }

    #[tokio::test]
    async fn a_device_that_writes_after_a_timeout_is_not_a_broken_backend() {
        let end = end_after_close(b"", b"421 4.7.0 Timeout waiting for client input\r\n").await;
        assert!(matches!(end, End::DeviceLate), "{end:?}");
        let end = end_after_close(b"QUIT\r\n", b"221 2.0.0 bye\r\n").await;
        assert!(matches!(end, End::DeviceLate), "{end:?}");
        let end = end_after_close(b"DATA\r\n", b"").await;
        assert!(matches!(end, End::BackendBroke(_)), "it owed a reply: {end:?}");
    }

    #[tokio::test]
    async fn a_pipe_that_is_half_drained_loses_and_repeats_nothing() {
        // The reader reads in steps with pauses, so that the pipe is often half full.
        let (device, device_side) = pair().await;
        let (backend_side, mut backend) = pair().await;
        let pump = Pump::new(device_side, backend_side, &Idle::new(Duration::from_secs(20)), HERE);
        let message: Vec<u8> = (0..12_000_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let sent = message.clone();
        let device_task = async move {
            let mut device = device;
            device.write_all(&sent).await.unwrap();
            device.shutdown().await.unwrap();
            let mut rest = Vec::new();
            device.read_to_end(&mut rest).await.unwrap();
        };
        let backend_task = async move {
            let (mut got, mut buffer) = (Vec::new(), vec![0; 300_000]);
            for round in 0.. {
                match backend.read(&mut buffer).await.unwrap() {
                    0 => break,
                    count => got.extend_from_slice(&buffer[..count]),
                }
                if round % 7 == 0 {
                    sleep(Duration::from_millis(1)).await;
                }
            }
            got
        };
        let (end, (), got) = tokio::join!(pump, device_task, backend_task);
        assert!(matches!(end, End::Finished), "{end:?}");
        assert!(got == message, "{} of {} bytes", got.len(), message.len());
        assert!(Pipe::kept() > 0, "nothing was spliced");
    }
}
