//! The state of all backends: what the cluster configured, what each node reports about itself, and what checks and
//! device connections found. Updates take a short lock and publish a [`Rotation`], which accepting threads read without
//! a lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{Gauge, counter, gauge};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use super::adaptive_timeout::AdaptiveTimeout;
use super::alarm::Alarms;
use super::backend::{Administrative, CheckPolicy, Counter, Flip, Readiness, Standing, standing};
use super::balance::Algorithm;
use super::check::CheckFailure;
use super::known::{Known, KnownSet};
use super::rotation::{Published, PublishedService, Rotation};
use crate::metrics_names::{self, BACKEND_ELIGIBLE, BACKEND_UP, BANNER_TIMEOUT_SECONDS, CHECK_FAILURES_TOTAL};
use crate::status::{BackendStatus, ServiceStatus};

/// The backends of this front. Everything that changes their state goes through its methods.
pub(crate) struct Pool {
    policy: CheckPolicy,
    inner: Mutex<Inner>,
    /// The backends that new connections are given to.
    pub(crate) rotation: Rotation,
    known: watch::Sender<Arc<KnownSet>>,
    patience: Mutex<AdaptiveTimeout>,
    /// Looked up by name once, because every connection sets it.
    banner_timeout: Gauge,
}

#[derive(Default)]
struct Inner {
    /// Whether the set came from a node and not from the file on disk.
    is_live: bool,
    entries: BTreeMap<String, Entry>,
    alarms: Alarms,
}

/// One backend.
struct Entry {
    known: Known,
    readiness: Readiness,
    /// Whether the node's own stream has delivered a report or failed.
    was_asked: bool,
    sessions: Arc<AtomicUsize>,
    /// By port. Each service is up or down by itself.
    services: BTreeMap<u16, Health>,
}

/// Results of checks and device connections for one service of a backend.
#[derive(Default)]
struct Health {
    counter: Counter,
    /// Start of the time in rotation, and so of the slow start.
    well_since: Option<Instant>,
    last_failure: String,
    check_now: Arc<Notify>,
}

impl Entry {
    fn new(known: &Known) -> Self {
        let mut entry = Self {
            known: Known { services: Vec::new(), ..known.clone() },
            readiness: Readiness::Unknown,
            was_asked: false,
            sessions: Arc::default(),
            services: BTreeMap::new(),
        };
        entry.learn(known);
        entry
    }

    /// Applies the cluster's description. Check results of services that remain are kept.
    fn learn(&mut self, known: &Known) {
        self.known = known.clone();
        self.services.retain(|port, _| known.service(*port).is_some());
        for service in &known.services {
            self.services.entry(service.port).or_default();
        }
    }

    fn standing(&self, health: &Health) -> Standing {
        standing(&health.counter, Administrative::from_wire(&self.known.state), &self.readiness)
    }

    fn standings(&self) -> impl Iterator<Item = (u16, Standing)> {
        self.services.iter().map(|(port, health)| (*port, self.standing(health)))
    }

    /// The services for which this backend takes new connections: those that are up and ready, if no other backend is
    /// better.
    fn in_rotation(&self, best: &BTreeMap<u16, Standing>) -> Vec<u16> {
        let eligible = |(port, standing): &(u16, Standing)| standing.is_well() && best.get(port) == Some(standing);
        self.standings().filter(eligible).map(|(port, _)| port).collect()
    }

    /// Whether its state is known. A backend that passes its checks may still be unable to accept messages, so its own
    /// report is needed as well.
    fn is_known(&self) -> bool {
        let is_asked = self.was_asked || self.known.rpc_address.is_empty();
        self.services.values().all(|health| health.counter.is_known() && (is_asked || !health.counter.is_up()))
    }

    fn is_up(&self) -> bool {
        !self.services.is_empty() && self.services.values().all(|health| health.counter.is_up())
    }
}

/// The kernel repeats the SYN after 1 and 3 s (RFC 6298 §2, tcp(7)) when the backend's accept queue was full. A longer
/// deadline would only help with a machine that is booting (ADR 0013).
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_millis(3_500);

/// The best standing of any backend, by service.
fn best_of(entries: &BTreeMap<String, Entry>) -> BTreeMap<u16, Standing> {
    let mut best = BTreeMap::new();
    for entry in entries.values() {
        for (port, standing) in entry.standings() {
            let found = best.entry(port).or_insert(standing);
            *found = standing.min(*found);
        }
    }
    best
}

impl Pool {
    pub(crate) fn new(
        policy: CheckPolicy,
        algorithm: Algorithm,
        slowstart: Duration,
        patience: AdaptiveTimeout,
    ) -> Self {
        Self {
            policy,
            inner: Mutex::default(),
            rotation: Rotation::new(algorithm, slowstart),
            known: watch::Sender::default(),
            patience: Mutex::new(patience),
            banner_timeout: gauge!(BANNER_TIMEOUT_SECONDS),
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The set of backends, with notice of changes.
    pub(crate) fn known(&self) -> watch::Receiver<Arc<KnownSet>> {
        self.known.subscribe()
    }

    /// Uses the set from disk until a node sends one.
    pub(crate) fn restore(&self, set: KnownSet) {
        let mut inner = self.inner();
        if !inner.is_live {
            self.install(&mut inner, set);
        }
    }

    /// Uses the set that a node sent, unless a newer revision is known. It does not matter which node sent it.
    pub(super) fn learn(&self, set: KnownSet) {
        let mut inner = self.inner();
        let current = Arc::clone(&self.known.borrow());
        if !current.cluster_id.is_empty() && current.cluster_id != set.cluster_id {
            warn!(ours = %current.cluster_id, theirs = %set.cluster_id, "backends of another cluster ignored");
            return;
        }
        if inner.is_live && set.revision < current.revision {
            return;
        }
        inner.is_live = true;
        if *current != set {
            self.install(&mut inner, set);
        }
    }

    /// Replaces the set of backends. Those that remain keep their check results and sessions.
    fn install(&self, inner: &mut Inner, mut set: KnownSet) {
        // Nodes with the same state may list it in different order.
        set.backends.sort_by(|left, right| left.node.cmp(&right.node));
        inner.entries.retain(|name, _| {
            let stays = set.backends.iter().any(|known| known.node == *name);
            if !stays {
                info!(backend = %name, "backend removed");
                gauge!(BACKEND_UP, "backend" => name.clone()).set(0.0);
                gauge!(BACKEND_ELIGIBLE, "backend" => name.clone()).set(0.0);
            }
            stays
        });
        for known in &set.backends {
            if let Some(entry) = inner.entries.get_mut(&known.node) {
                let state = Administrative::from_wire(&known.state).as_str();
                if Administrative::from_wire(&entry.known.state).as_str() != state {
                    info!(backend = %known.node, state, "backend's administrative state changed");
                }
                entry.learn(known);
                continue;
            }
            info!(backend = %known.node, state = %known.state, "backend added");
            metrics_names::register_backend(&known.node);
            inner.entries.insert(known.node.clone(), Entry::new(known));
        }
        self.publish(inner);
        self.known.send_replace(Arc::new(set));
    }

    /// Computes every backend's standing anew and publishes it to the rotation, the alarms and the metrics.
    fn publish(&self, inner: &mut Inner) {
        let now = Instant::now();
        for entry in inner.entries.values_mut() {
            let (state, readiness) = (Administrative::from_wire(&entry.known.state), &entry.readiness);
            for health in entry.services.values_mut() {
                match (standing(&health.counter, state, readiness).is_well(), health.well_since) {
                    (true, None) => health.well_since = Some(now),
                    (false, Some(_)) => health.well_since = None,
                    _ => {}
                }
            }
        }
        let best = best_of(&inner.entries);
        inner.alarms.look(&best, now);
        let published = inner.entries.iter().map(|(name, entry)| {
            let is_eligible = !entry.in_rotation(&best).is_empty();
            gauge!(BACKEND_UP, "backend" => name.clone()).set(f64::from(u8::from(entry.is_up())));
            gauge!(BACKEND_ELIGIBLE, "backend" => name.clone()).set(f64::from(u8::from(is_eligible)));
            let services = entry.services.iter().filter_map(|(port, health)| {
                let address = entry.known.service(*port)?.address.as_str().into();
                let standing = entry.standing(health);
                Some(PublishedService { port: *port, address, standing, well_since: health.well_since })
            });
            Published {
                name: name.as_str().into(),
                services: services.collect(),
                weight: entry.known.weight,
                sessions: Arc::clone(&entry.sessions),
            }
        });
        self.rotation.publish(published.collect());
    }

    /// Records what a node reports about itself on its own stream; [`Readiness::Unknown`] if the stream is lost.
    pub(super) fn node_said(&self, node: &str, readiness: Readiness) {
        let mut inner = self.inner();
        let Some(entry) = inner.entries.get_mut(node) else { return };
        entry.was_asked = true;
        if entry.readiness == readiness {
            return;
        }
        match &readiness {
            Readiness::Unknown => info!(backend = %node, "backend's readiness is unknown"),
            Readiness::Ready { has_leader } => info!(backend = %node, has_leader, "backend is ready"),
            Readiness::NotReady { reason, refuses } => {
                info!(backend = %node, %reason, refuses, "backend is not ready");
            }
        }
        entry.readiness = readiness;
        self.publish(&mut inner);
    }

    /// Counts a passed check of a service. Returns whether the service's state is still changing.
    pub(crate) fn succeeded(&self, node: &str, port: u16) -> bool {
        self.observe(node, port, None)
    }

    /// Counts a failed check or device connection of a service. Returns whether the service's state is still changing.
    pub(crate) fn failed(&self, node: &str, port: u16, failure: &CheckFailure) -> bool {
        counter!(CHECK_FAILURES_TOTAL, "backend" => node.to_owned(), "reason" => failure.reason()).increment(1);
        self.observe(node, port, Some(failure))
    }

    /// Counts a lost node stream as a failure of each of its services, and checks all of them now.
    pub(super) fn was_lost(&self, node: &str, failure: &CheckFailure) {
        counter!(CHECK_FAILURES_TOTAL, "backend" => node.to_owned(), "reason" => failure.reason()).increment(1);
        let ports: Vec<u16> =
            self.inner().entries.get(node).map(|entry| entry.services.keys().copied().collect()).unwrap_or_default();
        for port in ports {
            self.observe(node, port, Some(failure));
            self.check_soon(node, port);
        }
    }

    /// Counts one result, where `None` is a success. Returns whether the service's state is still changing.
    fn observe(&self, node: &str, port: u16, failure: Option<&CheckFailure>) -> bool {
        let mut inner = self.inner();
        let Some(entry) = inner.entries.get_mut(node) else { return false };
        let (state, readiness) = (Administrative::from_wire(&entry.known.state), &entry.readiness);
        let Some(health) = entry.services.get_mut(&port) else { return false };
        if let Some(failure) = failure {
            health.last_failure = failure.to_string();
        }
        let before = standing(&health.counter, state, readiness);
        match health.counter.observe(failure.is_none(), self.policy) {
            Some(Flip::Up) => info!(backend = %node, service = port, "backend up"),
            Some(Flip::Down) => warn!(backend = %node, service = port, reason = %health.last_failure, "backend down"),
            None => {}
        }
        let is_moved = before != standing(&health.counter, state, readiness);
        let is_changing = health.counter.is_changing();
        if is_moved {
            self.publish(&mut inner);
        }
        is_changing
    }

    /// Requests an immediate check of a service.
    pub(crate) fn check_soon(&self, node: &str, port: u16) {
        if let Some(signal) = self.check_signal(node, port) {
            signal.notify_one();
        }
    }

    /// Notified when a service should be checked immediately.
    pub(super) fn check_signal(&self, node: &str, port: u16) -> Option<Arc<Notify>> {
        let inner = self.inner();
        inner.entries.get(node)?.services.get(&port).map(|health| Arc::clone(&health.check_now))
    }

    /// How long a backend may take to send its greeting. After that another one is tried beside it, or, if `is_last`,
    /// the device is given up.
    pub(crate) fn banner_deadline(&self, is_last: bool) -> Duration {
        let mut patience = self.patience();
        let now = Instant::now();
        self.banner_timeout.set(patience.deadline(now, false).as_secs_f64());
        patience.deadline(now, is_last)
    }

    /// Current time limit for connecting to a backend: `base`, longer under overload.
    pub(crate) fn connect_deadline(&self, base: Duration) -> Duration {
        self.patience().grown(base, CONNECT_TIMEOUT_MAX, Instant::now())
    }

    /// Current time limit for each step of a check: `base`, longer under overload.
    pub(super) fn check_deadline(&self, base: Duration) -> Duration {
        let mut patience = self.patience();
        let (now, most) = (Instant::now(), patience.deadline(Instant::now(), true));
        patience.grown(base, most, now)
    }

    fn patience(&self) -> MutexGuard<'_, AdaptiveTimeout> {
        self.patience.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a backend did not connect or greet a device in time. It counts as a failure unless most backends
    /// are late, which means overload.
    pub(crate) fn was_late(&self, node: &str, port: u16, failure: &CheckFailure) {
        let wanted = self.rotation.wanted();
        let is_overload = self.patience().was_late(node, wanted, Instant::now());
        if !is_overload {
            self.failed(node, port, failure);
        }
        self.check_soon(node, port);
    }

    /// Records that a backend greeted a device in time.
    pub(crate) fn was_in_time(&self, node: &str) {
        self.patience().was_in_time(node, Instant::now());
    }

    /// Records the result of a check. Only a whole SMTP dialogue (`is_whole`) is used to detect overload. Returns
    /// whether the service's state is still changing.
    pub(crate) fn checked(&self, node: &str, port: u16, is_whole: bool, result: &Result<(), CheckFailure>) -> bool {
        match result {
            _ if !is_whole => {}
            Err(CheckFailure::ConnectTimeout | CheckFailure::Silent) => {
                let wanted = self.rotation.wanted();
                self.patience().was_late_for_check(node, wanted, Instant::now());
            }
            _ => self.patience().was_in_time_for_check(node, Instant::now()),
        }
        match result {
            Ok(()) => self.succeeded(node, port),
            Err(failure) => self.failed(node, port, failure),
        }
    }

    /// Whether the state of every backend is known. Until then a broken one cannot be told from the others.
    pub(crate) fn is_settled(&self) -> bool {
        let inner = self.inner();
        !inner.entries.is_empty() && inner.entries.values().all(Entry::is_known)
    }

    /// Logs problems of whole services that have lasted for a while.
    pub(crate) fn say_alarms(&self) {
        self.inner().alarms.say(Instant::now());
    }

    /// The state of every backend, for status pages.
    pub(crate) fn status(&self) -> Vec<BackendStatus> {
        let inner = self.inner();
        let best = best_of(&inner.entries);
        let of = |(name, entry): (&String, &Entry)| {
            let (is_ready, reason, has_leader) = match &entry.readiness {
                Readiness::Unknown => (None, "its stream is not there".to_owned(), None),
                Readiness::Ready { has_leader: false } => (Some(true), "it hears no leader".to_owned(), Some(false)),
                Readiness::Ready { has_leader: true } => (Some(true), String::new(), Some(true)),
                Readiness::NotReady { reason, .. } => (Some(false), reason.clone(), None),
            };
            let in_rotation = entry.in_rotation(&best);
            let services = entry.services.iter().map(|(port, health)| ServiceStatus {
                port: *port,
                up: health.counter.is_up(),
                eligible: in_rotation.contains(port),
                failures: health.counter.failures(),
                last_failure: health.last_failure.clone(),
            });
            let worst = entry.services.values().max_by_key(|health| health.counter.failures());
            BackendStatus {
                name: name.clone(),
                state: Administrative::from_wire(&entry.known.state).as_str(),
                up: entry.is_up(),
                eligible: !in_rotation.is_empty(),
                weight: entry.known.weight,
                effective_weight_percent: self
                    .rotation
                    .share(entry.known.weight, entry.services.values().filter_map(|health| health.well_since).max()),
                ready: is_ready,
                reason,
                has_leader,
                sessions: entry.sessions.load(Ordering::Relaxed),
                failures: worst.map_or(0, |health| health.counter.failures()),
                last_failure: worst.map(|health| health.last_failure.clone()).unwrap_or_default(),
                services: services.collect(),
            }
        };
        inner.entries.iter().map(of).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
