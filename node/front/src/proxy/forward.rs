//! A device's connection: accept it, find a backend that sends a greeting, pass that on, and copy in both directions. A
//! backend's `421` is passed on too.

use std::future::Future;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::hello::Hello;
use super::pump::{End, Pump, write_all};
use super::search::{Caller, Found, NotFound, Search};
use super::sources::{SourceLimits, Sources, TooMany};
use crate::address_checks::AddressChecks;
use crate::backends::pool::Pool;
use crate::backends::rotation::BackendSession;
use crate::config::FrontConfig;
use crate::dial::{Outward, SessionId};
use crate::lifecycle::idle::Idle;
use crate::metrics_names::{ConnectionResult, Counted};
use crate::shutdown::Scope;

/// Reply if no backend is available (RFC 5321 §3.8), with Exchange's text.
const SERVICE_NOT_AVAILABLE: &str = "421 4.3.2 Service not available, closing transmission channel";
/// Reply if the device has too many connections, with Exchange's text.
const PER_SOURCE_LIMIT: &str = "421 4.3.2 The maximum number of concurrent server connections has exceeded a \
    per-source limit, closing transmission channel";
/// Reply if the device connects too often. Exchange has no such limit.
const PER_SOURCE_RATE: &str = "421 4.3.2 The rate of new server connections has exceeded a per-source limit, \
    closing transmission channel";
/// How long a device may take to accept a few bytes.
const DEVICE_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed accept, which is mostly caused by too few file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// One bound socket for devices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServiceSocket {
    pub port: u16,
    pub implicit_tls: bool,
}

/// Shared state of all connections.
pub(crate) struct Forwarder {
    pool: Arc<Pool>,
    outward: Arc<Outward>,
    max_attempts: usize,
    pub(crate) idle: Arc<Idle>,
    pub(crate) address_checks: AddressChecks,
    hello_timeout: Duration,
    sources: Mutex<Sources>,
    places: AtomicUsize,
    places_max: usize,
    counted: Counted,
    sessions: Scope,
}

impl Forwarder {
    pub(crate) fn new(pool: Arc<Pool>, outward: Arc<Outward>, config: &FrontConfig, sessions: Scope) -> Self {
        Self {
            pool,
            outward,
            max_attempts: config.check.max_attempts,
            idle: Idle::new(config.limits.idle_timeout),
            address_checks: AddressChecks::default(),
            hello_timeout: config.limits.hello_timeout,
            sources: Mutex::new(Sources::new(SourceLimits {
                connections: config.limits.max_connections_per_source,
                per_second: config.limits.connections_per_source_per_second,
            })),
            places: AtomicUsize::new(0),
            places_max: config.limits.max_connections,
            counted: Counted::new(),
            sessions,
        }
    }

    /// Devices that are connected now.
    pub(crate) fn sessions(&self) -> usize {
        self.places.load(Ordering::Relaxed)
    }

    fn sources(&self) -> MutexGuard<'_, Sources> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts devices until `scope` ends. Sessions live on in the scope that [`Forwarder::new`] was given, on the
    /// runtime that accepted them.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, service: ServiceSocket, scope: Scope) {
        let mut ended = pin!(scope.ended());
        loop {
            let accepted = tokio::select! {
                () = &mut ended => return,
                accepted = listener.accept() => accepted,
            };
            let (device, source) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, service = service.port, "accept failed");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            self.address_checks.handle_client(source.ip());
            match Place::take(&self, source.ip()) {
                Ok(place) => {
                    if !service.implicit_tls {
                        expect_silence(&device);
                    }
                    // Ended by its own deadlines, or with its worker.
                    self.sessions.spawn(Session::Beginning(Box::pin(begin(device, source, service, place))));
                }
                Err(refusal) => {
                    let id = SessionId::new();
                    self.counted.connection(refusal.result());
                    debug!(session.id = %id, source.addr = %source, service = service.port, ?refusal, "too many connections");
                    if !service.implicit_tls {
                        // Never blocks, because the buffer of a new socket is empty.
                        let _ = device.try_write(&refusal_line(refusal.words(), id));
                    }
                }
            }
        }
    }

    async fn find(&self, caller: Caller<'_>, implicit_tls: bool) -> Result<Found, NotFound> {
        let hello = implicit_tls.then(|| Hello::new(Instant::now() + self.hello_timeout));
        Search::new(&self.pool, &self.outward, caller, hello, self.max_attempts).run().await
    }
}

/// A refusal with the session id at its end, as nodes send it.
fn refusal_line(words: &str, id: SessionId) -> Vec<u8> {
    format!("{words} [{id}]\r\n").into_bytes()
}

/// Clears tokio's readiness of a new socket. tokio assumes that a new connection is readable, but an SMTP client waits
/// for the greeting, so the first read would be wasted. Real input is reported again.
fn expect_silence(device: &TcpStream) {
    let _ = device.try_io(Interest::READABLE, || Err::<(), _>(ErrorKind::WouldBlock.into()));
}

/// A device's connection. The state for finding a backend is freed when one is found, so idle sessions are small.
#[allow(clippy::large_enum_variant, reason = "the small variant is short-lived")]
enum Session {
    Beginning(Pin<Box<dyn Future<Output = Option<Carried>> + Send>>),
    Carried(Carried),
}

impl Future for Session {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Self::Beginning(beginning) = &mut *self {
            let Some(carried) = ready!(beginning.as_mut().poll(cx)) else { return Poll::Ready(()) };
            *self = Self::Carried(carried);
        }
        match &mut *self {
            Self::Carried(carried) => Pin::new(carried).poll(cx),
            Self::Beginning(_) => Poll::Pending,
        }
    }
}

/// Finds a backend and passes its greeting on. `None`: the connection has ended.
async fn begin(mut device: TcpStream, source: SocketAddr, service: ServiceSocket, mut place: Place) -> Option<Carried> {
    let (forwarder, id) = (Arc::clone(&place.forwarder), SessionId::new());
    let over = |result| {
        forwarder.counted.connection(result);
        None
    };
    // Fails only for a broken socket.
    let Ok(destination) = device.local_addr() else { return over(ConnectionResult::Gone) };
    let caller = Caller { device: &device, source, destination, service: service.port, session_id: id };
    let found = match forwarder.find(caller, service.implicit_tls).await {
        Ok(found) => found,
        Err(NotFound::Gone) => {
            debug!(session.id = %id, source.addr = %source, service = service.port, "device left before a greeting");
            return over(ConnectionResult::Gone);
        }
        Err(NotFound::Nobody) => {
            over(ConnectionResult::Unserved);
            warn!(session.id = %id, source.addr = %source, service = service.port, "no backend available");
            if !service.implicit_tls {
                let _ = write_all(&mut device, &refusal_line(SERVICE_NOT_AVAILABLE, id), DEVICE_WRITE_TIMEOUT).await;
            }
            return None;
        }
    };
    if let Err(error) = write_all(&mut device, &found.first, DEVICE_WRITE_TIMEOUT).await {
        debug!(session.id = %id, source.addr = %source, %error, "device left before a greeting");
        return over(ConnectionResult::Gone);
    }
    forwarder.counted.connection(ConnectionResult::Served);
    let Found { stream, backend, session, .. } = found;
    debug!(session.id = %id, source.addr = %source, service = service.port, %backend, "session opened");
    place.is_served();
    let pump = Pump::new(device, stream, &forwarder.idle, destination.ip());
    Some(Carried { pump, id, backend, _session: session, place })
}

/// A session whose data is being copied. Written as a future by hand, because an `async` block would be twice as large.
struct Carried {
    pump: Pump,
    id: SessionId,
    backend: Arc<str>,
    _session: BackendSession,
    place: Place,
}

impl Future for Carried {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let end = ready!(Pin::new(&mut this.pump).poll(cx));
        let (id, backend) = (this.id, &this.backend);
        match end {
            End::Finished => debug!(session.id = %id, %backend, "session closed"),
            End::Over => debug!(session.id = %id, %backend, "session closed: idle, or cut"),
            End::DeviceBroke(error) => debug!(session.id = %id, %backend, %error, "session broken by the device"),
            End::BackendBroke(error) => {
                this.place.forwarder.counted.session_broken();
                warn!(session.id = %id, %backend, %error, "session broken by the backend");
            }
            End::DeviceLate => {
                info!(session.id = %id, %backend, "the node closed the session, mostly after a timeout; then the client sent more");
            }
        }
        Poll::Ready(())
    }
}

/// Counts a connection against the limits until it is dropped.
struct Place {
    forwarder: Arc<Forwarder>,
    address: IpAddr,
    is_served: bool,
}

/// Which limit refuses a connection.
#[derive(Clone, Copy, Debug)]
enum Refusal {
    /// `limits.max_connections`.
    Full,
    /// A limit per source address.
    OfSource(TooMany),
}

impl Refusal {
    fn result(self) -> ConnectionResult {
        match self {
            Self::Full => ConnectionResult::Limit,
            Self::OfSource(_) => ConnectionResult::SourceLimit,
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::Full => SERVICE_NOT_AVAILABLE,
            Self::OfSource(TooMany::Connections) => PER_SOURCE_LIMIT,
            Self::OfSource(TooMany::Rate) => PER_SOURCE_RATE,
        }
    }
}

impl Place {
    fn take(forwarder: &Arc<Forwarder>, address: IpAddr) -> Result<Self, Refusal> {
        forwarder.sources().open(address, Instant::now()).map_err(Refusal::OfSource)?;
        // From here on, dropping it releases the counts.
        let place = Self { forwarder: Arc::clone(forwarder), address, is_served: false };
        let before = forwarder.places.fetch_add(1, Ordering::Relaxed);
        if before < forwarder.places_max { Ok(place) } else { Err(Refusal::Full) }
    }

    /// The device has received the greeting.
    fn is_served(&mut self) {
        self.is_served = true;
        self.forwarder.counted.session_opened();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.forwarder.places.fetch_sub(1, Ordering::Relaxed);
        self.forwarder.sources().close(self.address);
        if self.is_served {
            self.forwarder.counted.session_closed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Memory of an idle session beside its two sockets.
    #[test]
    fn idle_session_is_small() {
        assert!(size_of::<Session>() <= 256, "{}", size_of::<Session>());
    }
}
