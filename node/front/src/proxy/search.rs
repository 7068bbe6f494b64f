//! Finds a backend for one device. SMTP servers speak first, so until a backend's greeting arrives the device has sent
//! nothing and another backend can take over. One that refuses or closes is replaced. One that is slow stays in the
//! race: the next one is tried beside it, and the first greeting wins. Each backend is tried once; only a backend that
//! has refused is tried again, for as long as the device waits for a slow backend anyway.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use metrics::counter;
use smallvec::SmallVec;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::debug;

use super::hello::Hello;
use super::pump::write_all;
use crate::backends::check::CheckFailure;
use crate::backends::pool::Pool;
use crate::backends::rotation::{BackendSession, Picked};
use crate::dial::{About, Outward, SessionId};
use crate::metrics_names::{RETRIES_TOTAL, RetryReason};

/// Bytes of a greeting (RFC 5321 §4.5.3.1.5). More are copied later.
const FIRST_BYTES_MAX: usize = 512;
/// Time for a backend to accept the PROXY header or a ClientHello, which fit into an empty socket buffer.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause before a backend that has refused the connection is tried again. It may be restarting.
const REDIAL_AFTER: Duration = Duration::from_millis(500);

/// The client connection that needs a backend.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub device: &'a TcpStream,
    pub source: SocketAddr,
    pub destination: SocketAddr,
    pub service: u16,
    pub session_id: SessionId,
}

/// A backend that sent its greeting.
pub(crate) struct Found {
    pub stream: TcpStream,
    pub backend: Arc<str>,
    pub session: BackendSession,
    pub first: Vec<u8>,
}

/// Why no backend was found.
#[derive(Debug)]
pub(crate) enum NotFound {
    /// The device left, or sent no ClientHello on a service with implicit TLS.
    Gone,
    /// No backend answered.
    Nobody,
}

/// A backend that has the PROXY header and has not sent its greeting.
struct Waiting {
    stream: TcpStream,
    backend: Arc<str>,
    session: BackendSession,
}

/// A backend that has missed its connect deadline and may still connect.
struct Dialling<'a> {
    picked: Picked,
    connecting: Connecting<'a>,
}

type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send + 'a>>;

/// Why a backend sent no greeting.
struct Fault(RetryReason, String);

/// One search.
pub(crate) struct Search<'a> {
    pool: &'a Pool,
    outward: &'a Outward,
    caller: Caller<'a>,
    /// The device's ClientHello, on a service with implicit TLS.
    hello: Option<Hello>,
    attempts_max: usize,
    turn: usize,
    tried: SmallVec<Arc<str>, 4>,
    /// The newest is last. More than one is rare.
    waiting: SmallVec<Waiting, 1>,
    dialling: Vec<Dialling<'a>>,
    /// Backends whose machines run, and whose port was closed.
    refused: Vec<Picked>,
    /// Reused for all deadlines, because resetting a timer is cheaper than creating one.
    timer: Pin<Box<Sleep>>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        pool: &'a Pool,
        outward: &'a Outward,
        caller: Caller<'a>,
        hello: Option<Hello>,
        attempts_max: usize,
    ) -> Self {
        let (tried, waiting, dialling, refused) = (SmallVec::new(), SmallVec::new(), Vec::new(), Vec::new());
        let timer = Box::pin(sleep_until(Instant::now()));
        Self {
            pool,
            outward,
            caller,
            hello,
            attempts_max,
            turn: pool.rotation.turn(),
            tried,
            waiting,
            dialling,
            refused,
            timer,
        }
    }

    /// Tries one backend after the other until one sends its greeting.
    ///
    /// # Errors
    /// No backend answered, or the device left.
    pub(crate) async fn run(mut self) -> Result<Found, NotFound> {
        loop {
            let is_last = !self.offer().await;
            if self.is_alone() {
                return Err(NotFound::Nobody);
            }
            if let Some(end) = self.listen(is_last).await {
                return end;
            }
        }
    }

    /// Connects to one more backend. Returns false if there is none.
    async fn offer(&mut self) -> bool {
        while self.tried.len() < self.attempts_max {
            let Some(picked) =
                self.pool.rotation.pick(self.caller.service, self.caller.source.ip(), self.turn, &self.tried)
            else {
                return false;
            };
            self.tried.push(Arc::clone(&picked.name));
            let deadline = self.pool.connect_deadline(self.outward.connect_timeout());
            let mut connecting = self.dial(&picked);
            self.timer.as_mut().reset(Instant::now() + deadline);
            let connected = tokio::select! {
                biased;
                connected = &mut connecting => Some(connected),
                () = &mut self.timer => None,
            };
            match connected {
                Some(Ok(stream)) => {
                    let backend = Arc::clone(&picked.name);
                    match self.tell(picked, stream).await {
                        Ok(waiting) => {
                            self.waiting.push(waiting);
                            return true;
                        }
                        Err(fault) => self.blame(&backend, &fault),
                    }
                }
                Some(Err(error)) => self.note_refusal(picked, &error),
                None => {
                    let cause = format!("no connection in {} ms", deadline.as_millis());
                    self.blame(&picked.name, &Fault(RetryReason::ConnectTimeout, cause));
                    self.dialling.push(Dialling { picked, connecting });
                }
            }
        }
        false
    }

    /// Boxed, because it may go on while other backends are tried.
    fn dial(&self, picked: &Picked) -> Connecting<'a> {
        let (outward, address) = (self.outward, Arc::clone(&picked.address));
        Box::pin(async move { outward.connect_patiently(&address).await })
    }

    fn note_refusal(&mut self, picked: Picked, error: &io::Error) {
        self.blame(&picked.name, &Fault(RetryReason::Refused, error.to_string()));
        if error.kind() == io::ErrorKind::ConnectionRefused {
            self.refused.push(picked);
        }
    }

    fn redial(&mut self) {
        for picked in std::mem::take(&mut self.refused) {
            let connecting = self.dial(&picked);
            self.dialling.push(Dialling { picked, connecting });
        }
    }

    /// Whether no backend is left that could answer.
    fn is_alone(&self) -> bool {
        self.waiting.is_empty() && self.dialling.is_empty()
    }

    async fn tell(&mut self, picked: Picked, mut stream: TcpStream) -> Result<Waiting, Fault> {
        let mut bytes = self.outward.header(&About {
            node: &picked.name,
            service_port: self.caller.service,
            session_id: self.caller.session_id,
            is_stale: picked.is_stale,
            device: Some((self.caller.source, self.caller.destination)),
            is_deep: false,
        });
        // Repeat what the device has sent so far.
        bytes.extend_from_slice(self.hello.as_ref().map_or(&[], Hello::bytes));
        write_all(&mut stream, &bytes, WRITE_TIMEOUT).await.map_err(broken)?;
        Ok(Waiting { stream, backend: picked.name, session: picked.session })
    }

    /// Handles a slow backend that has connected or failed.
    async fn is_dialled(&mut self, index: usize, connected: io::Result<TcpStream>) {
        let Dialling { picked, .. } = self.dialling.remove(index);
        let backend = Arc::clone(&picked.name);
        let told = match connected {
            Ok(stream) => self.tell(picked, stream).await,
            Err(error) => return self.note_refusal(picked, &error),
        };
        match told {
            // Not last: the deadline belongs to the newest backend.
            Ok(waiting) => self.waiting.insert(0, waiting),
            Err(fault) => self.blame(&backend, &fault),
        }
    }

    /// Waits for a greeting. `None`: try another backend too; never returned if `is_last`.
    async fn listen(&mut self, is_last: bool) -> Option<Result<Found, NotFound>> {
        let patience = self.pool.banner_deadline(is_last);
        // With implicit TLS, the backend's time starts when the device has sent its ClientHello.
        let mut deadline = self.spoken().then(|| Instant::now() + patience);
        loop {
            if let Some(found) = self.must_commit() {
                return Some(Ok(found));
            }
            let until = deadline.unwrap_or_else(|| self.hello.as_ref().map_or_else(Instant::now, Hello::deadline));
            let redial_at = (is_last && !self.refused.is_empty()).then(|| Instant::now() + REDIAL_AFTER);
            let redial_at = redial_at.filter(|at| *at < until);
            self.timer.as_mut().reset(redial_at.unwrap_or(until));
            let (waiting, dialling, device) = (&mut self.waiting, &mut self.dialling, self.caller.device);
            tokio::select! {
                // A greeting takes priority over a device that leaves at the same moment.
                biased;
                (index, first) = first_bytes(waiting) => {
                    let Waiting { stream, backend, session } = self.waiting.remove(index);
                    let was_newest = index == self.waiting.len();
                    let fault = match first {
                        Ok(first) => {
                            // An earlier backend has missed its deadline, so its greeting does not count as in time.
                            if was_newest && !is_last {
                                self.pool.was_in_time(&backend);
                            }
                            return Some(Ok(Found { stream, backend, session, first }));
                        }
                        Err(fault) => fault,
                    };
                    self.blame(&backend, &fault);
                    if !is_last && was_newest {
                        return None;
                    }
                    if self.is_alone() {
                        return is_last.then_some(Err(NotFound::Nobody));
                    }
                }
                (index, connected) = first_dialled(dialling) => {
                    // Boxed, like the next: rare, and its state would enlarge every search.
                    Box::pin(self.is_dialled(index, connected)).await;
                    if self.is_alone() {
                        return is_last.then_some(Err(NotFound::Nobody));
                    }
                }
                said = device_speaks(self.hello.as_mut(), device) => {
                    let Ok(from) = said else { return Some(Err(NotFound::Gone)) };
                    Box::pin(self.pass_on(from)).await;
                    if deadline.is_none() && self.spoken() {
                        deadline = Some(Instant::now() + patience);
                    }
                }
                () = &mut self.timer => match redial_at {
                    Some(_) => self.redial(),
                    None => return self.is_over(deadline.is_some(), is_last, patience),
                },
            }
        }
    }

    /// Chooses the newest backend if the ClientHello is too long to be repeated to another.
    fn must_commit(&mut self) -> Option<Found> {
        self.hello.as_ref().filter(|hello| hello.is_too_long())?;
        let Waiting { stream, backend, session } = self.waiting.pop()?;
        Some(Found { stream, backend, session, first: Vec::new() })
    }

    /// Handles a missed deadline. `None`: try another backend.
    fn is_over(&self, has_spoken: bool, is_last: bool, patience: Duration) -> Option<Result<Found, NotFound>> {
        if !has_spoken {
            return Some(Err(NotFound::Gone));
        }
        if is_last {
            return Some(Err(NotFound::Nobody));
        }
        if let Some(newest) = self.waiting.last() {
            let fault = Fault(RetryReason::Silent, format!("nothing in {} ms", patience.as_millis()));
            self.blame(&newest.backend, &fault);
        }
        None
    }

    /// Whether backends have all they need to answer.
    fn spoken(&self) -> bool {
        self.hello.as_ref().is_none_or(Hello::is_complete)
    }

    /// Passes on what the device sent. A write error shows up again at the next read.
    async fn pass_on(&mut self, from: usize) {
        let Some(hello) = &self.hello else { return };
        for waiting in &mut self.waiting {
            let _ = write_all(&mut waiting.stream, &hello.bytes()[from..], WRITE_TIMEOUT).await;
        }
    }

    /// Counts a failed attempt and reports it to the health checks.
    fn blame(&self, backend: &str, Fault(reason, cause): &Fault) {
        counter!(RETRIES_TOTAL, "reason" => reason.as_str()).increment(1);
        debug!(session.id = %self.caller.session_id, backend, reason = reason.as_str(), cause, "backend did not speak");
        let service = self.caller.service;
        match reason {
            RetryReason::Refused => _ = self.pool.failed(backend, service, &CheckFailure::Refused(cause.clone())),
            RetryReason::ConnectTimeout => return self.pool.was_late(backend, service, &CheckFailure::ConnectTimeout),
            RetryReason::Silent => return self.pool.was_late(backend, service, &CheckFailure::Silent),
            // A device can cause this, so only a check decides about the backend.
            RetryReason::Reset | RetryReason::Closed => {}
        }
        self.pool.check_soon(backend, service);
    }
}

/// Waits for the first greeting or error of the waiting backends.
///
/// # Cancel safety
/// Cancel safe: bytes are taken only when the future is ready.
async fn first_bytes(waiting: &mut [Waiting]) -> (usize, Result<Vec<u8>, Fault>) {
    poll_fn(|cx| {
        for (index, Waiting { stream, .. }) in waiting.iter_mut().enumerate() {
            let mut space = [0; FIRST_BYTES_MAX];
            let mut first = ReadBuf::new(&mut space);
            // Not `try_read`: see `Way::read_once`.
            if let Poll::Ready(read) = Pin::new(stream).poll_read(cx, &mut first) {
                let said = match read {
                    Ok(()) if first.filled().is_empty() => {
                        Err(Fault(RetryReason::Closed, "closed without a byte".to_owned()))
                    }
                    Ok(()) => Ok(first.filled().to_vec()),
                    Err(error) => Err(broken(error)),
                };
                return Poll::Ready((index, said));
            }
        }
        Poll::Pending
    })
    .await
}

/// Waits for the first slow backend to connect or fail.
///
/// # Cancel safety
/// Cancel safe: what is ready is answered at once.
async fn first_dialled(dialling: &mut [Dialling<'_>]) -> (usize, io::Result<TcpStream>) {
    poll_fn(|cx| {
        for (index, one) in dialling.iter_mut().enumerate() {
            if let Poll::Ready(connected) = one.connecting.as_mut().poll(cx) {
                return Poll::Ready((index, connected));
            }
        }
        Poll::Pending
    })
    .await
}

/// Waits for the device. With implicit TLS, returns when it has sent more, with the position of the new bytes.
/// Otherwise returns only when it has left; early input stays in its socket.
///
/// # Errors
/// When the device has left.
///
/// # Cancel safety
/// Cancel safe.
async fn device_speaks(hello: Option<&mut Hello>, device: &TcpStream) -> io::Result<usize> {
    match hello {
        Some(hello) if !hello.is_full() => hello.read(device).await,
        Some(_) => std::future::pending().await,
        None => match poll_fn(|cx| device.poll_peek(cx, &mut ReadBuf::new(&mut [0]))).await {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) => Err(error),
            Ok(_) => std::future::pending().await,
        },
    }
}

fn broken(error: io::Error) -> Fault {
    let reason = if error.kind() == io::ErrorKind::TimedOut { RetryReason::Silent } else { RetryReason::Reset };
    Fault(reason, error.to_string())
}
