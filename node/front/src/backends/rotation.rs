//! Picks the backend for a new connection from what the pool has published. Accepting threads read it without a lock.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::backend::Standing;
use super::balance::{Algorithm, Candidate, FEW, affinity, pick};

/// The published backends, and how to choose among them.
pub(crate) struct Rotation {
    algorithm: Algorithm,
    slowstart: Duration,
    published: ArcSwap<Vec<Published>>,
    turn: AtomicUsize,
}

pub(crate) struct Published {
    pub name: Arc<str>,
    pub services: Vec<PublishedService>,
    pub weight: u32,
    pub sessions: Arc<AtomicUsize>,
}

pub(crate) struct PublishedService {
    pub port: u16,
    pub address: Arc<str>,
    pub standing: Standing,
    /// Start of its slow start.
    pub well_since: Option<Instant>,
}

/// The backend picked for one device. Counts as a session until it is dropped.
pub(crate) struct Picked {
    pub name: Arc<str>,
    pub address: Arc<str>,
    /// No better backend is available, and this one has no Raft leader, so its configuration may be old.
    pub is_stale: bool,
    pub session: BackendSession,
}

/// Counts as one session of a backend until it is dropped.
pub(crate) struct BackendSession(Arc<AtomicUsize>);

impl BackendSession {
    fn new(sessions: &Arc<AtomicUsize>) -> Self {
        sessions.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(sessions))
    }
}

impl Drop for BackendSession {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Scales weights up so that a slow start has steps.
const WEIGHT_SCALE: u32 = 100;
/// Share of the full weight at the beginning of a slow start.
const SLOWSTART_MIN_PERCENT: u32 = 10;

/// A backend's weight at `now`, times [`WEIGHT_SCALE`].
fn effective_weight(weight: u32, well_since: Option<Instant>, slowstart: Duration, now: Instant) -> u32 {
    let Some(since) = well_since.map(|at| now.saturating_duration_since(at)).filter(|since| *since < slowstart) else {
        return weight.saturating_mul(WEIGHT_SCALE);
    };
    let percent = (since.as_secs_f64() / slowstart.as_secs_f64() * 100.0) as u32;
    weight.saturating_mul(WEIGHT_SCALE) * percent.max(SLOWSTART_MIN_PERCENT) / 100
}

impl Rotation {
    pub(crate) fn new(algorithm: Algorithm, slowstart: Duration) -> Self {
        Self { algorithm, slowstart, published: ArcSwap::default(), turn: AtomicUsize::new(0) }
    }

    /// Replaces the backends for new connections.
    pub(super) fn publish(&self, backends: Vec<Published>) {
        self.published.store(Arc::new(backends));
    }

    /// A backend's current weight, times [`WEIGHT_SCALE`].
    pub(crate) fn share(&self, weight: u32, well_since: Option<Instant>) -> u32 {
        effective_weight(weight, well_since, self.slowstart, Instant::now())
    }

    /// A number that grows with each device, so that equal backends take turns.
    pub(crate) fn turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Picks a backend that serves `port` and is not in `tried`, for the device at `source`.
    pub(crate) fn pick(&self, port: u16, source: IpAddr, turn: usize, tried: &[Arc<str>]) -> Option<Picked> {
        let (published, now) = (self.published.load(), Instant::now());
        let (backends, candidates): (SmallVec<_, FEW>, SmallVec<_, FEW>) = published
            .iter()
            .filter_map(|backend| {
                let service = backend.services.iter().find(|service| service.port == port)?;
                let candidate = Candidate {
                    standing: service.standing,
                    weight: effective_weight(backend.weight, service.well_since, self.slowstart, now),
                    sessions: backend.sessions.load(Ordering::Relaxed),
                    tried: tried.contains(&backend.name),
                    affinity: match self.algorithm {
                        Algorithm::SourceHash => affinity(source, &backend.name),
                        Algorithm::LeastConnections | Algorithm::RoundRobin => 0,
                    },
                };
                Some(((backend, service), candidate))
            })
            .unzip();
        let index = pick(self.algorithm, &candidates, turn)?;
        let (backend, service) = backends[index];
        Some(Picked {
            name: Arc::clone(&backend.name),
            address: Arc::clone(&service.address),
            is_stale: service.standing == Standing::Leaderless,
            session: BackendSession::new(&backend.sessions),
        })
    }

    /// Number of backends that are not draining.
    pub(crate) fn wanted(&self) -> usize {
        let is_wanted = |one: &&Published| one.services.iter().any(|service| service.standing != Standing::Draining);
        self.published.load().iter().filter(is_wanted).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_that_came_up_gets_its_share_by_and_by() {
        let (now, slow) = (Instant::now(), Duration::from_secs(10));
        let at = |seconds| effective_weight(2, Some(now), slow, now + Duration::from_secs(seconds));
        assert_eq!((at(0), at(5), at(10), at(99)), (20, 100, 200, 200));
        assert_eq!(effective_weight(1, Some(now), Duration::ZERO, now), 100, "no slow start");
    }
}
