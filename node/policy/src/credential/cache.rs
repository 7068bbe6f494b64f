//! Caches login results, because many devices log in for each message and hashing takes tens of milliseconds. Stores an
//! HMAC under a key of this process, never the password. Failures are cached too, so that a printer with an old
//! password does not slow down other logins.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;

use crate::connector::canonical_ip;

/// How long a success is cached.
const POSITIVE_TTL: Duration = Duration::from_secs(600);
/// How long a failure is cached: short, because an administrator may set the password that the device uses.
const NEGATIVE_TTL: Duration = Duration::from_secs(60);
/// Entries per kind.
pub const VERIFY_CACHE_ENTRIES: usize = 10_000;

/// The cache key of a login attempt: an HMAC over everything that decides its result.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CacheKey([u8; 32]);

impl fmt::Debug for CacheKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CacheKey")
    }
}

/// A cached result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cached {
    /// The password of the verifier with this id matched.
    Verified(u32),
    /// No password matched.
    Failed,
}

/// The cache of login results. It does not cover expiry, source ranges and `enabled`; check these each time. Successes
/// and failures have separate space, so that a flood of guesses evicts no success.
pub struct VerifyCache {
    key: hmac::Key,
    verified: Shelf<u32>,
    failed: Shelf<()>,
}

impl VerifyCache {
    /// Creates an empty cache with `capacity` entries of each kind. `process_key` must be random.
    #[must_use]
    pub fn new(process_key: &[u8; 32], capacity: usize) -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, process_key),
            verified: Shelf::new(capacity, POSITIVE_TTL),
            failed: Shelf::new(capacity, NEGATIVE_TTL),
        }
    }

    /// The same cache, in which a failure lasts this long.
    #[must_use]
    pub fn with_failures_for(mut self, time: Duration) -> Self {
        self.failed.ttl = time;
        self
    }

    /// The key of a login attempt. It changes with the credential's `revision` and passwords, so old results are never
    /// found. An unknown user has no verifiers and revision 0.
    #[must_use]
    pub fn key(&self, user: &str, source: IpAddr, verifiers: &[u32], revision: u64, password: &[u8]) -> CacheKey {
        let mut context = hmac::Context::with_key(&self.key);
        // Include the length of each part, so that different attempts never give the same input.
        let mut part = |bytes: &[u8]| {
            context.update(&(bytes.len() as u64).to_be_bytes());
            context.update(bytes);
        };
        part(user.as_bytes());
        match canonical_ip(source) {
            IpAddr::V4(ip) => part(&ip.octets()),
            IpAddr::V6(ip) => part(&ip.octets()),
        }
        part(&revision.to_be_bytes());
        part(&(verifiers.len() as u64).to_be_bytes());
        for id in verifiers {
            part(&id.to_be_bytes());
        }
        part(password);
        let mut key = [0; 32];
        // HMAC-SHA256 has 32 octets; `zip` instead of a copy that could panic.
        key.iter_mut().zip(context.sign().as_ref()).for_each(|(to, from)| *to = *from);
        CacheKey(key)
    }

    /// The cached result of an attempt.
    #[must_use]
    pub fn find(&self, key: &CacheKey, now: Instant) -> Option<Cached> {
        match self.verified.find(key, now) {
            Some(id) => Some(Cached::Verified(id)),
            None => self.failed.find(key, now).map(|()| Cached::Failed),
        }
    }

    /// Caches a result; evicts the oldest of its kind if there is no space.
    pub fn remember(&mut self, key: CacheKey, outcome: Cached, now: Instant) {
        match outcome {
            Cached::Verified(id) => self.verified.put(key, id, now),
            Cached::Failed => self.failed.put(key, (), now),
        }
    }

    /// Number of cached successes and failures.
    #[must_use]
    pub fn len(&self) -> (usize, usize) {
        (self.verified.entries.len(), self.failed.entries.len())
    }
}

impl fmt::Debug for VerifyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerifyCache").field("len", &self.len()).finish_non_exhaustive()
    }
}

/// Results of one kind with the same lifetime, so that the oldest expires first.
struct Shelf<T> {
    capacity: usize,
    ttl: Duration,
    entries: HashMap<CacheKey, (T, Instant)>,
    order: VecDeque<(CacheKey, Instant)>,
}

impl<T: Copy> Shelf<T> {
    fn new(capacity: usize, ttl: Duration) -> Self {
        Self { capacity: capacity.max(1), ttl, entries: HashMap::new(), order: VecDeque::new() }
    }

    fn find(&self, key: &CacheKey, now: Instant) -> Option<T> {
        let (value, entered) = self.entries.get(key)?;
        (now.saturating_duration_since(*entered) < self.ttl).then_some(*value)
    }

    fn put(&mut self, key: CacheKey, value: T, now: Instant) {
        while let Some((oldest, entered)) = self.order.front().copied() {
            let ended = now.saturating_duration_since(entered) >= self.ttl;
            if !ended && self.order.len() < self.capacity {
                break;
            }
            self.order.pop_front();
            // A renewed entry has a later place in the order.
            if self.entries.get(&oldest).is_some_and(|(_, current)| *current == entered) {
                self.entries.remove(&oldest);
            }
        }
        self.entries.insert(key, (value, now));
        self.order.push_back((key, now));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn cache(capacity: usize) -> VerifyCache {
        VerifyCache::new(&[9; 32], capacity)
    }

    #[test]
    fn a_success_lives_ten_minutes_and_a_failure_one() {
        let (mut cache, now) = (cache(10), Instant::now());
        let good = cache.key("u", ip("10.0.0.1"), &[1], 7, b"right");
        let bad = cache.key("u", ip("10.0.0.1"), &[1], 7, b"wrong");
        cache.remember(good, Cached::Verified(1), now);
        cache.remember(bad, Cached::Failed, now);
        let after = |secs| now + Duration::from_secs(secs);
        assert_eq!(cache.find(&good, after(599)), Some(Cached::Verified(1)));
        assert_eq!(cache.find(&good, after(600)), None);
        assert_eq!(cache.find(&bad, after(59)), Some(Cached::Failed));
        assert_eq!(cache.find(&bad, after(60)), None);
    }

    #[test]
    fn whatever_decides_an_attempt_is_in_its_key() {
        let cache = cache(10);
        let base = cache.key("user", ip("10.0.0.1"), &[1, 2], 7, b"pw");
        assert_eq!(base, cache.key("user", ip("::ffff:10.0.0.1"), &[1, 2], 7, b"pw"));
        let others = [
            cache.key("user2", ip("10.0.0.1"), &[1, 2], 7, b"pw"),
            cache.key("user", ip("10.0.0.2"), &[1, 2], 7, b"pw"),
            cache.key("user", ip("10.0.0.1"), &[1], 7, b"pw"),
            cache.key("user", ip("10.0.0.1"), &[2, 1], 7, b"pw"),
            cache.key("user", ip("10.0.0.1"), &[1, 2], 8, b"pw"),
            cache.key("user", ip("10.0.0.1"), &[1, 2], 7, b"pw2"),
            VerifyCache::new(&[8; 32], 10).key("user", ip("10.0.0.1"), &[1, 2], 7, b"pw"),
        ];
        assert!(others.iter().all(|other| *other != base));
    }

    #[test]
    fn failures_evict_no_success() {
        let (mut cache, now) = (cache(100), Instant::now());
        let good = cache.key("u", ip("10.0.0.1"), &[1], 7, b"right");
        cache.remember(good, Cached::Verified(1), now);
        for guess in 0..10_000_u32 {
            let key = cache.key("u", ip("10.0.0.1"), &[1], 7, &guess.to_be_bytes());
            cache.remember(key, Cached::Failed, now);
        }
        assert_eq!(cache.len(), (1, 100));
        assert_eq!(cache.find(&good, now), Some(Cached::Verified(1)));
        let newest = cache.key("u", ip("10.0.0.1"), &[1], 7, &9_999_u32.to_be_bytes());
        assert_eq!(cache.find(&newest, now), Some(Cached::Failed));
    }

    #[test]
    fn renewed_entry_stays_longer() {
        let (mut cache, now) = (cache(10), Instant::now());
        let key = cache.key("u", ip("10.0.0.1"), &[1], 7, b"right");
        for second in 0..100 {
            cache.remember(key, Cached::Verified(1), now + Duration::from_secs(second * 30));
        }
        assert_eq!(cache.find(&key, now + Duration::from_secs(99 * 30 + 599)), Some(Cached::Verified(1)));
        assert!(cache.verified.order.len() <= 11);
    }
}
