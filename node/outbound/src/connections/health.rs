//! Remembers which next hops failed, so that a dead one is skipped for a while and costs each message no time. Failures
//! count for one route only: a wrong password or certificate name is a mistake of that route.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_smtp::mail::Reply;
use tokio::time::Instant;

use super::counts::{ConnectionCounts, ConnectionTicket, HopKey};
use super::families::Families;
use super::hangs::Hangs;
use super::logins::Logins;

/// How long a next hop is skipped after its first failure. Doubled with each further one.
const SKIP_FIRST: Duration = Duration::from_secs(5);
/// The longest time: a next hop that works again is found within it.
const SKIP_MAX: Duration = Duration::from_secs(60);
/// Next hops remembered at most. A domain by MX has a few.
const REMEMBERED_MAX: usize = 10_000;

/// The next hops that failed.
#[derive(Debug)]
pub struct NextHopHealth {
    failures: Mutex<HashMap<HopKey, Failure>>,
    connections: ConnectionCounts,
    pub(super) logins: Logins,
    pub(crate) families: Families,
    pub hangs: Hangs,
    skip_first: Duration,
    skip_max: Duration,
}

impl Default for NextHopHealth {
    fn default() -> Self {
        Self::new(SKIP_FIRST, SKIP_MAX)
    }
}

#[derive(Debug)]
struct Failure {
    count: u32,
    last_at: Instant,
    skip_until: Instant,
    reply: Reply,
}

/// Whether to try a next hop now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HopVerdict {
    Try,
    /// It failed lately, with this reply.
    Skip(Reply),
}

impl NextHopHealth {
    /// Skips a next hop for `skip_first` after its first failure, doubled with each further one up to `skip_max`.
    #[must_use]
    pub fn new(skip_first: Duration, skip_max: Duration) -> Self {
        Self {
            failures: Mutex::default(),
            connections: ConnectionCounts::default(),
            logins: Logins::default(),
            families: Families::default(),
            hangs: Hangs::default(),
            skip_first,
            skip_max,
        }
    }

    /// Decides whether to try `addr`. After a failure only one caller at a time is told to try it again.
    pub(crate) fn check(&self, route: &str, addr: SocketAddr, now: Instant) -> HopVerdict {
        match self.lock().get_mut(&key(route, addr)) {
            None => HopVerdict::Try,
            Some(failure) if failure.skip_until <= now => {
                failure.skip_until = now + self.skip_first;
                HopVerdict::Try
            }
            Some(failure) => HopVerdict::Skip(failure.reply.clone()),
        }
    }

    /// Whether `addr` is skipped now. Changes nothing.
    pub(super) fn is_skipped(&self, route: &str, addr: SocketAddr, now: Instant) -> bool {
        self.lock().get(&key(route, addr)).is_some_and(|failure| failure.skip_until > now)
    }

    /// When `addr` failed last, if it has failed and is not skipped now.
    pub(super) fn failed_at(&self, route: &str, addr: SocketAddr, now: Instant) -> Option<Instant> {
        self.lock().get(&key(route, addr)).filter(|failure| failure.skip_until <= now).map(|failure| failure.last_at)
    }

    /// Counts a connection to `addr` that is being made.
    pub(super) fn begin_connection(&self, route: &str, addr: SocketAddr, now: Instant) -> ConnectionTicket {
        self.connections.begin(key(route, addr), now)
    }

    /// Whether a connection to `addr` is being made.
    pub(super) fn is_connecting(&self, route: &str, addr: SocketAddr) -> bool {
        self.connections.is_connecting(&key(route, addr))
    }

    /// The next hop accepted a connection.
    pub(crate) fn succeeded(&self, ticket: &mut ConnectionTicket) {
        ticket.opened();
        self.lock().remove(ticket.key());
    }

    pub(crate) fn failed(&self, route: &str, addr: SocketAddr, reply: &Reply, now: Instant) {
        let (mut failures, key) = (self.lock(), key(route, addr));
        if failures.len() >= REMEMBERED_MAX && !failures.contains_key(&key) {
            failures.retain(|_, known| known.skip_until > now);
            if failures.len() >= REMEMBERED_MAX {
                return;
            }
        }
        let known = failures.entry(key).or_insert_with(|| Failure {
            count: 0,
            last_at: now,
            skip_until: now,
            reply: reply.clone(),
        });
        let skip_for = self.skip_first.saturating_mul(1 << known.count.min(10)).min(self.skip_max);
        known.count = known.count.saturating_add(1);
        (known.last_at, known.skip_until) = (now, now + skip_for);
        known.reply = reply.clone();
    }

    /// Lets the next connection try each next hop of a route. A refused login still waits, because it can lock the account.
    pub(crate) fn end_skips(&self, route: &str, now: Instant) {
        let mut failures = self.lock();
        failures.iter_mut().filter(|((of, _), _)| of == route).for_each(|(_, failure)| failure.skip_until = now);
    }

    /// Forgets the failures of one route.
    pub(crate) fn forget_route(&self, route: &str) {
        self.lock().retain(|(of, _), _| of != route);
        self.logins.forget_route(route);
    }

    /// Forgets all failures, so that every next hop is tried again.
    pub fn forget(&self) {
        self.lock().clear();
        self.logins.forget();
        self.hangs.forget();
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<HopKey, Failure>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(route: &str, addr: SocketAddr) -> HopKey {
    (route.to_owned(), addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 25))
    }

    #[test]
    fn failing_next_hop_is_skipped_longer_each_time() {
        let (health, mut now) = (NextHopHealth::default(), Instant::now());
        let reply = Reply::new(451, None, "connection refused");
        assert_eq!(health.check("out", addr(1), now), HopVerdict::Try);
        for secs in [5, 10, 20, 40, 60, 60] {
            health.failed("out", addr(1), &reply, now);
            now += Duration::from_secs(secs) - Duration::from_millis(1);
            assert_eq!(health.check("out", addr(1), now), HopVerdict::Skip(reply.clone()), "{secs}");
            now += Duration::from_millis(1);
            assert_eq!(health.check("out", addr(1), now), HopVerdict::Try);
            assert_ne!(health.check("out", addr(1), now), HopVerdict::Try, "one at a time");
        }
        assert_eq!(health.check("out", addr(2), now), HopVerdict::Try);
        health.succeeded(&mut health.begin_connection("out", addr(1), now));
        assert_eq!(health.check("out", addr(1), now), HopVerdict::Try);
        health.failed("out", addr(1), &reply, now);
        health.forget();
        assert!(!health.is_skipped("out", addr(1), now));
    }

    #[test]
    fn failures_count_for_one_route_only() {
        let (health, now) = (NextHopHealth::default(), Instant::now());
        health.failed("out", addr(1), &Reply::new(451, None, "535 who are you"), now);
        assert!(health.is_skipped("out", addr(1), now) && !health.is_skipped("other", addr(1), now));
        assert_eq!(health.check("other", addr(1), now), HopVerdict::Try);
    }

    #[test]
    fn number_of_remembered_failures_is_limited() {
        let (health, now) = (NextHopHealth::default(), Instant::now());
        let reply = Reply::new(451, None, "no");
        for index in 0..REMEMBERED_MAX + 500 {
            let [a, b] = u16::try_from(index).unwrap_or(0).to_be_bytes();
            health.failed("out", SocketAddr::from(([10, 0, a, b], 25)), &reply, now);
        }
        assert_eq!(health.lock().len(), REMEMBERED_MAX);
        health.failed("out", addr(1), &reply, now + SKIP_MAX);
        assert_eq!(health.lock().len(), 1, "expired ones make room");
    }
}
