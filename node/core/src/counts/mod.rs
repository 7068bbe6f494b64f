//! Cluster-wide counts of open sessions and messages per minute, and of what routes with totals use. Each node counts
//! its own in memory and sends changes to the others within a quarter second. Limits belong to connectors and routes,
//! and the counting itself is in `posthouse_policy::limits`.
//!
//! Limits can be exceeded briefly: the other nodes learn of a message one exchange and one network round trip later, at
//! most 500 ms while all members respond. A node that is cut off counts alone, and after three seconds of silence the
//! others ignore its open sessions.

mod exchange;
mod quotas;
mod wire;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::limits::{ClusterCounts, CountKey, LimitRefusal, RouteDemand, RouteShare};
use posthouse_policy::state::ClusterState;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

pub use exchange::{CountsService, start};
pub use quotas::Quotas;

/// Pause between two checks of a new connection that is over a limit; see [`Counts::open_again`].
const LOOK: Duration = Duration::from_millis(100);
/// Number of such checks. The other members' changes come with every exchange, and a busy node answers late.
const LOOKS: u32 = 8;
/// Connections that may wait like this at once. Further ones are refused immediately.
const WAITING_MAX: usize = 1000;
/// Reports sent to other members, by result.
const EXCHANGES: &str = "posthouse_counts_exchanges_total";
/// Keys counted by this node and by others.
const KEYS: &str = "posthouse_counts_keys";

/// Describes the metrics and registers them at zero.
pub fn describe_metrics() {
    describe_counter!(EXCHANGES, "Reports of counts to other members, by result.");
    for result in ["ok", "failed"] {
        counter!(EXCHANGES, "result" => result).absolute(0);
    }
    describe_gauge!(KEYS, "Connectors, addresses and credentials counted, here and by other members.");
    gauge!(KEYS).set(0.0);
    quotas::describe_metrics();
}

/// The counts of this process. Clones share them.
#[derive(Clone)]
pub struct Counts {
    shared: Arc<Shared>,
}

struct Shared {
    counts: Mutex<ClusterCounts>,
    began: Instant,
    /// Differs after each restart.
    epoch: u64,
    waiting: Semaphore,
    /// Changes when the others need a report at once.
    urgent: watch::Sender<()>,
}

impl Default for Counts {
    fn default() -> Self {
        Self::new()
    }
}

impl Counts {
    #[must_use]
    pub fn new() -> Self {
        let epoch = u64::from_le_bytes(crate::pki::random()).max(1);
        let waiting = Semaphore::new(WAITING_MAX);
        Self {
            shared: Arc::new(Shared {
                counts: Mutex::default(),
                began: Instant::now(),
                epoch,
                waiting,
                urgent: watch::Sender::default(),
            }),
        }
    }

    /// Counts a session until the returned value is dropped.
    ///
    /// # Errors
    /// The limit that was reached.
    pub fn open(&self, connector: &ReceiveConnector, source: IpAddr) -> Result<OpenCount, LimitRefusal> {
        let now_ms = self.now_ms();
        self.lock().open(connector, source, now_ms)?;
        Ok(OpenCount { counts: self.clone(), connector: connector.name.clone(), source })
    }

    /// Like [`Counts::open`], but waits briefly if a limit is reached. A device that reconnects at once may arrive
    /// before the end of its last session has been counted, here or on another node.
    ///
    /// # Errors
    /// The limit that was reached.
    pub async fn open_again(&self, connector: &ReceiveConnector, source: IpAddr) -> Result<OpenCount, LimitRefusal> {
        let mut counted = self.open(connector, source);
        if counted.is_ok() {
            return counted;
        }
        let Ok(_waits) = self.shared.waiting.try_acquire() else { return counted };
        for _ in 0..LOOKS {
            tokio::time::sleep(LOOK).await;
            counted = self.open(connector, source);
            if counted.is_ok() {
                break;
            }
        }
        counted
    }

    /// Counts a message.
    ///
    /// # Errors
    /// When `message_rate_limit` is reached.
    pub fn message(
        &self,
        connector: &ReceiveConnector,
        source: IpAddr,
        user: Option<&str>,
    ) -> Result<(), LimitRefusal> {
        // Most connectors have no limit, and all sessions share the lock.
        if connector.message_rate_limit == 0 {
            return Ok(());
        }
        let now_ms = self.now_ms();
        self.lock().message(connector, source, user, now_ms)
    }

    /// Counts a failed login.
    pub fn failed_login(&self, source: IpAddr, user: &str) {
        let now_ms = self.now_ms();
        self.lock().failed_login(source, user, now_ms);
    }

    /// Whether an address may try to log in as this user, given its failures in the last minute.
    #[must_use]
    pub fn may_log_in(&self, source: IpAddr, user: &str) -> bool {
        let now_ms = self.now_ms();
        self.lock().may_log_in(source, user, now_ms)
    }

    /// Tells the other nodes how many wrong passwords an account has on a server.
    pub(crate) fn set_wrong_passwords(&self, place: &(String, String), count: u32) {
        self.lock().set_open(&wrong_passwords_key(place), count, self.now_ms());
    }

    /// The sum of what all nodes have told.
    pub(crate) fn wrong_passwords(&self, place: &(String, String)) -> u32 {
        self.lock().sum(&wrong_passwords_key(place), self.now_ms())
    }

    /// Reports what `node` needs of a route's totals, and returns what it may use.
    #[must_use]
    pub fn share_route(&self, state: &ClusterState, node: &str, demand: &RouteDemand<'_>) -> RouteShare {
        let members: Vec<&str> = state.members.values().map(|member| member.value.name.as_str()).collect();
        let now_ms = self.now_ms();
        self.lock().share_route(&members, node, demand, now_ms)
    }

    fn lock(&self) -> MutexGuard<'_, ClusterCounts> {
        self.shared.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Milliseconds since the process started, from a monotonic clock.
    fn now_ms(&self) -> u64 {
        u64::try_from(self.shared.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The key of an account can be longer than a report allows.
fn wrong_passwords_key((account, server): &(String, String)) -> CountKey {
    CountKey::WrongPasswords {
        account: crate::pki::sha256_hex(account.as_bytes()).into(),
        server: server.as_str().into(),
    }
}

/// Counts one session until it is dropped.
pub struct OpenCount {
    counts: Counts,
    connector: String,
    source: IpAddr,
}

impl Drop for OpenCount {
    fn drop(&mut self) {
        let now_ms = self.counts.now_ms();
        self.counts.lock().close(&self.connector, self.source, now_ms);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_device_is_not_refused_for_its_own_session_that_is_just_ending() {
        let connector = ReceiveConnector { max_inbound_connection_per_source: 1, ..ReceiveConnector::new("one") };
        let (counts, source) = (Counts::new(), "192.0.2.7".parse().unwrap());
        let ending = counts.open(&connector, source).unwrap();
        let ends = async {
            tokio::time::sleep(LOOK / 2).await;
            drop(ending);
        };
        let (again, ()) = tokio::join!(counts.open_again(&connector, source), ends);
        let held = again.unwrap();
        assert!(counts.open_again(&connector, source).await.is_err(), "one at a time all the same");
        drop(held);
        // During a flood, connections are refused without a wait.
        let _held = counts.open(&connector, source).unwrap();
        let _others = counts.shared.waiting.try_acquire_many(u32::try_from(WAITING_MAX).unwrap()).unwrap();
        let began = Instant::now();
        assert!(counts.open_again(&connector, source).await.is_err());
        assert!(began.elapsed() < LOOK);
    }
}
