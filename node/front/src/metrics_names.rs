//! Names and labels of the front's metrics. Every series with a closed set of labels is registered at zero at start;
//! those per backend as soon as the backend is known.

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

/// 1 while all services of the backend pass their checks; label `backend`.
pub const BACKEND_UP: &str = "posthouse_front_backend_up";
/// 1 while the backend takes new connections for at least one of its services: up, ready, not draining, and no other is
/// better; label `backend`.
pub const BACKEND_ELIGIBLE: &str = "posthouse_front_backend_eligible";
/// Open sessions.
pub const SESSIONS: &str = "posthouse_front_sessions";
/// Device connections by how they began; label `result`.
pub const CONNECTIONS_TOTAL: &str = "posthouse_front_connections_total";
/// Devices that were given another backend, by what the first one did; label `reason`.
pub const RETRIES_TOTAL: &str = "posthouse_front_retries_total";
/// Sessions whose connection a backend broke after its greeting.
pub const SESSIONS_BROKEN_TOTAL: &str = "posthouse_front_sessions_broken_total";
/// Failed checks; labels `backend` and `reason`.
pub const CHECK_FAILURES_TOTAL: &str = "posthouse_front_check_failures_total";
/// How long a backend may currently take to send its greeting.
pub const BANNER_TIMEOUT_SECONDS: &str = "posthouse_front_banner_timeout_seconds";

/// 1 while no backend of the service is up and ready and the least bad one is used; label `service`.
pub const PANIC: &str = "posthouse_front_panic";

/// 1 while every backend in rotation of the service may use old configuration; labels `service` and `reason`.
pub const STALE: &str = "posthouse_front_stale";

/// Why the configuration that a service's backends use may be old.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StaleReason {
    /// None of them has a Raft leader, so there is no quorum.
    Leaderless,
    /// No node stream reaches this front.
    Unheard,
}

impl StaleReason {
    pub(super) const ALL: [Self; 2] = [Self::Leaderless, Self::Unheard];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Leaderless => "leaderless",
            Self::Unheard => "unheard",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionResult {
    /// A backend sent its greeting and the device received it.
    Served,
    /// No backend was available.
    Unserved,
    /// More than `limits.max_connections`.
    Limit,
    /// Too many connections, or too many new ones per second, from one source.
    SourceLimit,
    /// The device left, or sent no ClientHello on an implicit TLS port.
    Gone,
}

impl ConnectionResult {
    /// In the order of declaration, because variants index the array in [`Counted`].
    const ALL: [Self; 5] = [Self::Served, Self::Unserved, Self::Limit, Self::SourceLimit, Self::Gone];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::Unserved => "unserved",
            Self::Limit => "limit",
            Self::SourceLimit => "source_limit",
            Self::Gone => "gone",
        }
    }
}

/// Handles for the metrics that every connection updates. They are looked up once, because a lookup by name costs more
/// than an update.
pub(super) struct Counted {
    results: [Counter; ConnectionResult::ALL.len()],
    sessions: Gauge,
    broken: Counter,
}

impl Counted {
    pub(super) fn new() -> Self {
        let results = ConnectionResult::ALL.map(|result| counter!(CONNECTIONS_TOTAL, "result" => result.as_str()));
        Self { results, sessions: gauge!(SESSIONS), broken: counter!(SESSIONS_BROKEN_TOTAL) }
    }

    pub(super) fn connection(&self, result: ConnectionResult) {
        self.results[result as usize].increment(1);
    }

    pub(super) fn session_opened(&self) {
        self.sessions.increment(1.0);
    }

    pub(super) fn session_closed(&self) {
        self.sessions.decrement(1.0);
    }

    pub(super) fn session_broken(&self) {
        self.broken.increment(1);
    }
}

/// Why a backend did not greet a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryReason {
    /// The connection was refused or failed.
    Refused,
    /// No connection within `check.connect_timeout`.
    ConnectTimeout,
    /// Reset before its first byte.
    Reset,
    /// Closed before its first byte.
    Closed,
    /// No greeting within the deadline.
    Silent,
}

impl RetryReason {
    const ALL: [Self; 5] = [Self::Refused, Self::ConnectTimeout, Self::Reset, Self::Closed, Self::Silent];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::ConnectTimeout => "connect_timeout",
            Self::Reset => "reset",
            Self::Closed => "closed",
            Self::Silent => "silent",
        }
    }
}

/// Describes every metric and registers those with closed label sets at zero.
pub(super) fn register() {
    describe_gauge!(BACKEND_UP, "1 while all services of the backend pass their checks.");
    describe_gauge!(BACKEND_ELIGIBLE, "1 while the backend takes new connections, for one service at least.");
    describe_gauge!(SESSIONS, "Sessions of devices that are open now.");
    describe_counter!(CONNECTIONS_TOTAL, "Connections of devices, by how they began.");
    describe_counter!(RETRIES_TOTAL, "Times a device was given to another backend before it heard anything.");
    describe_counter!(SESSIONS_BROKEN_TOTAL, "Sessions that a backend reset after it had spoken.");
    describe_counter!(CHECK_FAILURES_TOTAL, "Checks of backends that failed.");
    describe_gauge!(BANNER_TIMEOUT_SECONDS, Unit::Seconds, "How long a backend may be silent now.");
    describe_gauge!(PANIC, "1 while no backend of the service is well and the least sick one is used.");
    describe_gauge!(STALE, "1 while every backend in rotation of the service may act on old state.");
    gauge!(SESSIONS).set(0.0);
    counter!(SESSIONS_BROKEN_TOTAL).absolute(0);
    for result in ConnectionResult::ALL {
        counter!(CONNECTIONS_TOTAL, "result" => result.as_str()).absolute(0);
    }
    for reason in RetryReason::ALL {
        counter!(RETRIES_TOTAL, "reason" => reason.as_str()).absolute(0);
    }
}

/// Registers the series of one service.
pub(super) fn register_service(port: u16) {
    gauge!(PANIC, "service" => port.to_string()).set(0.0);
    for reason in StaleReason::ALL {
        gauge!(STALE, "service" => port.to_string(), "reason" => reason.as_str()).set(0.0);
    }
}

/// Registers the series of one backend.
pub(super) fn register_backend(backend: &str) {
    gauge!(BACKEND_UP, "backend" => backend.to_owned()).set(0.0);
    gauge!(BACKEND_ELIGIBLE, "backend" => backend.to_owned()).set(0.0);
    for reason in crate::backends::check::CheckFailure::REASONS {
        counter!(CHECK_FAILURES_TOTAL, "backend" => backend.to_owned(), "reason" => reason).absolute(0);
    }
}
