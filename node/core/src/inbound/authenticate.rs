//! Checks user names and passwords: argon2id outside the async workers, with a bounded queue and a cache of results. An
//! unknown user costs the same time as a wrong password.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use posthouse_policy::connector::{canonical_ip, ipv6_network};
use posthouse_policy::credential::{
    CacheKey, Cached, Credential, SecretId, VERIFY_CACHE_ENTRIES, Verifier, VerifyCache, verify_any, verify_dummy,
};
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Concurrent hashes. Each takes 19 MiB and 17 ms of one core.
const HASHES_MAX: usize = 2;
/// Logins that may wait for a hash; further ones get `454`.
const WAITING_MAX: usize = 64;
/// Logins of one address that may wait, so that a device with an old password delays only itself.
const WAITING_PER_SOURCE_MAX: u32 = 8;
/// Logins of one IPv6 network that may wait: half of all places.
const WAITING_PER_NETWORK_MAX: u32 = 32;
/// How long a login may wait for a hash.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Why a login is refused.
pub(super) const WRONG_LOGIN: &str = "unknown user or wrong password";
/// The password is right, but not for this address, connector or time.
pub(super) const NOT_USABLE: &str = "not usable here";

/// Result of a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Login {
    /// The credential's user name, and the secret that matched.
    Verified(String, SecretId),
    /// Unknown user, wrong password, or not usable here. The reason is logged and not sent.
    Refused(&'static str),
    /// As [`Login::Refused`], and the same wrong password came from this address before.
    RefusedAgain(&'static str),
    /// Too many logins are waiting.
    Busy,
}

/// Checks passwords.
pub(super) struct Authenticator {
    cache: Mutex<VerifyCache>,
    hashes: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// The same for a directory, so that a slow one takes no place of other logins.
    waiting_for_directory: Semaphore,
    waiting_by_source: Mutex<HashMap<IpAddr, u32>>,
}

impl Authenticator {
    pub(super) fn new() -> Self {
        Self {
            cache: Mutex::new(VerifyCache::new(&crate::pki::random(), VERIFY_CACHE_ENTRIES)),
            hashes: Arc::new(Semaphore::new(HASHES_MAX)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            waiting_for_directory: Semaphore::new(WAITING_MAX),
            waiting_by_source: Mutex::default(),
        }
    }

    /// Checks a login from `source` on `connector`.
    pub(super) async fn check(
        &self,
        view: &StateView,
        source: IpAddr,
        connector: &str,
        user: &str,
        password: Vec<u8>,
    ) -> Login {
        let user = Credential::canonical_user(user);
        let found = view.state.credentials.get(&user);
        let now_ms = now_ms();
        // The cache key contains the live secrets, so a result does not outlive its secret.
        let live: Vec<Verifier> =
            found.map(|found| found.value.live_verifiers(now_ms).cloned().collect()).unwrap_or_default();
        let ids: Vec<u32> = live.iter().map(|verifier| verifier.id).collect();
        let revision = found.map_or(0, |found| found.revision);
        let key = self.cache().key(&user, source, &ids, revision, &password);
        let cached = self.remembered(&key);
        let outcome = match cached {
            Some(outcome) => outcome,
            None => match self.hash(source, key, live.clone(), found.is_some(), password).await {
                Some(outcome) => outcome,
                None => return Login::Busy,
            },
        };
        let (Cached::Verified(id), Some(found)) = (outcome, found) else {
            return if cached.is_some() { Login::RefusedAgain(WRONG_LOGIN) } else { Login::Refused(WRONG_LOGIN) };
        };
        let Some(secret) = live.iter().find(|verifier| verifier.id == id).map(Verifier::secret_id) else {
            return Login::Refused(WRONG_LOGIN);
        };
        match found.value.facts_ok(source, connector, now_ms) {
            Ok(()) => Login::Verified(user, secret),
            // The reason is for the log only.
            Err(_) => Login::Refused(NOT_USABLE),
        }
    }

    /// Runs a check that may have to ask a directory; `None` if too many wait.
    pub(super) async fn ask_directory<T>(&self, source: IpAddr, check: impl Future<Output = T>) -> Option<T> {
        // Boxed, because a session's task is as large as its largest state.
        let mut check = Box::pin(check);
        if let Some(remembered) = check.as_mut().now_or_never() {
            return Some(remembered);
        }
        let _places = (self.waiting_for_directory.try_acquire().ok()?, self.wait_for(source)?);
        Some(check.await)
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, VerifyCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remembered(&self, key: &CacheKey) -> Option<Cached> {
        self.cache().find(key, Instant::now().into_std())
    }

    /// Hashes the password and caches the result; `None` if too many logins wait.
    async fn hash(
        &self,
        source: IpAddr,
        key: CacheKey,
        live: Vec<Verifier>,
        known: bool,
        password: Vec<u8>,
    ) -> Option<Cached> {
        let _waiting = Arc::clone(&self.waiting).try_acquire_owned().ok()?;
        let _own = self.wait_for(source)?;
        let permit = tokio::time::timeout(WAIT_MAX, Arc::clone(&self.hashes).acquire_owned()).await.ok()?.ok()?;
        // Another connection of the same device may have computed it meanwhile.
        if let Some(outcome) = self.remembered(&key) {
            return Some(outcome);
        }
        let verified = run_blocking(move || {
            let _permit = permit;
            if known {
                verify_any(&password, live.iter().map(|verifier| (verifier.id, verifier.phc.as_str())))
            } else {
                verify_dummy(&password);
                None
            }
        })
        .await;
        let outcome = verified.map_or(Cached::Failed, Cached::Verified);
        self.cache().remember(key, outcome, Instant::now().into_std());
        Some(outcome)
    }

    /// Counts a waiting login of `source` until the result is dropped.
    fn wait_for(&self, source: IpAddr) -> Option<WaitingSource<'_>> {
        let mut waiting = self.waiting_by_source.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |(source, most): &(IpAddr, u32)| waiting.get(source).is_some_and(|count| count >= most);
        let places = places_of(source);
        if places.iter().flatten().any(is_full) {
            return None;
        }
        for (source, _) in places.into_iter().flatten() {
            *waiting.entry(source).or_default() += 1;
        }
        Some(WaitingSource { authenticator: self, source })
    }
}

/// The addresses that a waiting login counts for, with their limits.
fn places_of(source: IpAddr) -> [Option<(IpAddr, u32)>; 2] {
    let network = ipv6_network(source).map(|network| (network, WAITING_PER_NETWORK_MAX));
    [Some((canonical_ip(source), WAITING_PER_SOURCE_MAX)), network]
}

/// A waiting login, counted by address.
struct WaitingSource<'a> {
    authenticator: &'a Authenticator,
    source: IpAddr,
}

impl Drop for WaitingSource<'_> {
    fn drop(&mut self) {
        let mut waiting = self.authenticator.waiting_by_source.lock().unwrap_or_else(PoisonError::into_inner);
        for (source, _) in places_of(self.source).into_iter().flatten() {
            if let Some(count) = waiting.get_mut(&source) {
                *count -= 1;
                if *count == 0 {
                    waiting.remove(&source);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "authenticate_tests.rs"]
mod tests;
