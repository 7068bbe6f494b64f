//! The one way to look up a configured host: a member, directory, smart host, proxy or web service. A host has at most
//! one look-up at a time, which outlives the time limits of its callers. The last answer serves until there is a newer
//! one (RFC 8767), so a silent name server delays one look-up and not each connection.

mod connect;
mod file;
mod system_resolver;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

pub use connect::{connect, first_connection, host_and_port};

/// The time for a look-up on all name servers.
pub const LOOKUP_DEADLINE: Duration = Duration::from_secs(20);
/// A look-up that takes longer is slow, and its callers go on with the last answer.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// For this long after a slow look-up, callers that have an answer do not wait at all.
const SLOW_FOR: Duration = Duration::from_secs(600);
/// The shortest pause between two look-ups of a host.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The same for a host that no caller needs yet.
const PREFETCH_PAUSE: Duration = Duration::from_secs(60);
/// Hosts that are remembered, and so also look-ups at a time.
const HOSTS_MAX: usize = 1024;

/// The last answers of one resolver. Clones share them.
#[derive(Clone)]
pub struct Hosts {
    known: Arc<Mutex<BTreeMap<String, watch::Sender<Host>>>>,
    resolver: Arc<dyn Fn(Lookup) + Send + Sync>,
    /// Signals that the file is out of date.
    changed: Arc<Notify>,
}

/// Why a look-up has found no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    #[error("the name does not exist")]
    NoSuchName,
    #[error("the name has no address")]
    NoAddress,
    /// The machine's resolver does not tell which.
    #[error("the name does not exist, or the name servers fail")]
    NotFound,
    #[error("the name servers gave no answer: {0}")]
    NoAnswer(String),
}

impl HostError {
    #[must_use]
    pub fn timed_out() -> Self {
        Self::NoAnswer("no answer in time".to_owned())
    }
}

/// A host whose name cannot be found now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name {host} cannot be found: {error}")]
pub struct HostNotFound {
    pub host: String,
    pub error: HostError,
    /// Whether an earlier look-up has found an address.
    pub has_address: bool,
}

#[derive(Clone, Default)]
struct Host {
    /// From the last look-up that found any.
    addresses: Vec<IpAddr>,
    /// Why the last look-up failed.
    error: Option<HostError>,
    /// The name was deleted after `addresses` were found.
    is_deleted: bool,
    was_slow: bool,
    ended_at: Option<Instant>,
    running_since: Option<Instant>,
}

impl Hosts {
    /// `resolver` starts a look-up, and must not block.
    pub fn new(resolver: impl Fn(Lookup) + Send + Sync + 'static) -> Self {
        Self { known: Arc::default(), resolver: Arc::new(resolver), changed: Arc::default() }
    }

    /// The answers of the machine's resolver, with its hosts file and search list.
    #[must_use]
    pub fn system() -> &'static Self {
        static SYSTEM: LazyLock<Hosts> = LazyLock::new(|| Hosts::new(system_resolver::start));
        &SYSTEM
    }

    /// The addresses of `host`: the current ones, or the last ones if the name servers are slow or fail.
    ///
    /// # Errors
    /// When the name does not exist, or has never been found.
    ///
    /// # Cancel safety
    /// Cancel safe: the look-up goes on, and its answer serves the next caller.
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, HostError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![ip]);
        }
        let found = self.current(host).await;
        if found.is_usable() { Ok(found.addresses) } else { Err(found.error.unwrap_or_else(HostError::timed_out)) }
    }

    /// Starts to look up a host that may be needed soon.
    pub fn prefetch(&self, host: &str) {
        if host.parse::<IpAddr>().is_err() {
            self.refresh(host, PREFETCH_PAUSE);
        }
    }

    /// Why the host of `address` (`host:port`) was not found, if its last look-up failed or its first one still runs.
    /// Starts the next look-up, and does not wait for it.
    #[must_use]
    pub fn failure(&self, address: &str) -> Option<HostNotFound> {
        let (host, _) = host_and_port(address).filter(|(host, _)| host.parse::<IpAddr>().is_err())?;
        let known = self.refresh(host, SLOW_AFTER).borrow().clone();
        let is_late = known.running_since.is_some_and(|since| since.elapsed() > PAUSE_MIN);
        (known.error.is_some() || (known.addresses.is_empty() && is_late)).then(|| known.not_found(host))
    }

    /// Looks `host` up, and waits for as long as that is better than the last answer.
    async fn current(&self, host: &str) -> Host {
        let mut known = self.refresh(host, PAUSE_MIN);
        let before = known.borrow_and_update().clone();
        let Some(since) = before.running_since else { return before };
        let is_slow = before.was_slow && before.ended_at.is_some_and(|at| at.elapsed() < SLOW_FOR);
        let patience = match (before.is_usable(), is_slow) {
            (true, true) => return before,
            (true, false) => SLOW_AFTER,
            (false, _) => LOOKUP_DEADLINE,
        };
        let _ = timeout_at(since + patience, known.changed()).await;
        known.borrow().clone()
    }

    /// Starts a look-up, unless one runs or has ended within `pause`. The receiver sees a change when a look-up ends.
    fn refresh(&self, host: &str, pause: Duration) -> watch::Receiver<Host> {
        let Some(entry) = self.entry(host) else {
            let error = Some(HostError::NoAnswer("too many look-ups are waiting".to_owned()));
            return watch::channel(Host { error, ..Host::default() }).1;
        };
        let mut is_due = false;
        entry.send_if_modified(|known| {
            is_due = known.running_since.is_none() && known.ended_at.is_none_or(|at| at.elapsed() >= pause);
            if is_due {
                known.running_since = Some(Instant::now());
            }
            false
        });
        let known = entry.subscribe();
        if is_due {
            (self.resolver)(Lookup { host: host.to_owned(), entry, changed: Arc::clone(&self.changed), answer: None });
        }
        known
    }

    /// In a full table, a new host replaces the host with the oldest look-up. `None` if all look-ups still run.
    fn entry(&self, host: &str) -> Option<watch::Sender<Host>> {
        let mut known = self.lock();
        if let Some(entry) = known.get(host) {
            return Some(entry.clone());
        }
        if known.len() >= HOSTS_MAX {
            let idle = known.iter().filter(|(_, entry)| entry.borrow().running_since.is_none());
            let oldest = idle.min_by_key(|(_, entry)| entry.borrow().ended_at)?.0.clone();
            known.remove(&oldest);
        }
        Some(known.entry(host.to_owned()).or_default().clone())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<Host>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Host {
    fn is_usable(&self) -> bool {
        !self.addresses.is_empty() && !self.is_deleted
    }

    fn not_found(self, host: &str) -> HostNotFound {
        let error = self.error.unwrap_or_else(HostError::timed_out);
        HostNotFound { host: host.to_owned(), error, has_address: !self.addresses.is_empty() }
    }

    /// Name servers rotate the order, which is no change.
    fn has_other_addresses(&self, addresses: &[IpAddr]) -> bool {
        self.addresses.len() != addresses.len() || self.addresses.iter().any(|ip| !addresses.contains(ip))
    }

    fn note(&mut self, answer: Result<Vec<IpAddr>, HostError>) {
        self.was_slow = self.running_since.take().is_some_and(|since| since.elapsed() >= SLOW_AFTER);
        self.ended_at = Some(Instant::now());
        self.error = answer.as_ref().err().cloned();
        match answer {
            Ok(addresses) => {
                self.addresses = addresses;
                self.is_deleted = false;
            }
            // A slow denial comes from a later name server, which may not have the internal names.
            Err(HostError::NoSuchName | HostError::NoAddress) => self.is_deleted |= !self.was_slow,
            Err(HostError::NotFound | HostError::NoAnswer(_)) => {}
        }
    }
}

/// A running look-up. It fails if it is dropped without an answer.
pub struct Lookup {
    host: String,
    entry: watch::Sender<Host>,
    changed: Arc<Notify>,
    answer: Option<Result<Vec<IpAddr>, HostError>>,
}

impl Lookup {
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn finish(mut self, answer: Result<Vec<IpAddr>, HostError>) {
        self.answer = Some(answer);
    }
}

impl Drop for Lookup {
    fn drop(&mut self) {
        let answer = match self.answer.take() {
            Some(Ok(addresses)) if addresses.is_empty() => Err(HostError::NoAddress),
            Some(answer) => answer,
            None => Err(HostError::NoAnswer("the look-up could not run".to_owned())),
        };
        let before = self.entry.borrow().clone();
        match (&before.error, &answer) {
            (None, Err(error)) => tracing::warn!(host = self.host, %error, "a host name cannot be found"),
            (Some(_), Ok(_)) => tracing::info!(host = self.host, "a host name is found again"),
            _ => {}
        }
        let has_moved = answer.as_ref().is_ok_and(|addresses| before.has_other_addresses(addresses));
        self.entry.send_modify(|known| known.note(answer));
        if has_moved {
            self.changed.notify_one();
        }
    }
}
