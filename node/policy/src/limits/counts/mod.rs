//! Cluster-wide counts for connection and rate limits: open sessions per connector and source, and messages of the last
//! minute per address and credential. Each node counts its own, sends changes to the others, and adds theirs. The Raft
//! log is not involved.
//!
//! Reports carry values, not differences, so a repeated or lost report does no harm. A limit can be exceeded by the
//! traffic between two exchanges.
//!
//! [`ClusterCounts::share_route`] divides the totals of routes in the same way.

mod quota;
mod route_totals;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use super::refusal::LimitRefusal;
use super::window::Window;
use crate::connector::{MessageRateSource, ReceiveConnector, canonical_ip, ipv6_network};
pub use quota::{HELD_QUOTAS_MAX, Quota, QuotaAccount, QuotaUse};
pub use route_totals::{RouteDemand, RouteShare};

/// Most keys that a node counts itself; then the one unchanged for the longest time is dropped.
const OWN_KEYS_MAX: usize = 65_536;
/// Most keys accepted from another node.
const OTHERS_KEYS_MAX: usize = 2 * OWN_KEYS_MAX;
/// After this time without a report, the open sessions of a node no longer count here.
const SILENT_MS: u64 = 3000;
/// After this time without a report, a node is forgotten: its messages have left every window.
const FORGOTTEN_MS: u64 = 70_000;
/// How long a count of zero is still reported.
const TOMBSTONE_MS: u64 = 10_000;

/// Failed logins of one address per minute, over all nodes and connectors, after which logins are temporarily refused.
/// A device with an old password tries a few times a minute; more means password guessing. This adds to
/// `max_logon_failures`, which ends one session, and to the tarpit.
pub const FAILED_LOGINS_MAX: u32 = 100;

/// Different wrong passwords for one user name from one address per minute, after which this pair is refused until a
/// minute has passed. A person who mistypes needs fewer.
pub const FAILED_LOGINS_OF_USER_MAX: u32 = 10;
/// Octets of a user name that are counted. A client can send any.
const USER_OCTETS_MAX: usize = 256;

/// An IPv6 /64 counts as this many sources: all printers of a floor share one, but a single host can also use all its
/// addresses.
pub const ADDRESSES_OF_NETWORK: u32 = 8;

/// What is counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CountKey {
    /// Open sessions of a connector.
    Connections { connector: Arc<str> },
    /// Open sessions of one address on a connector.
    Source {
        connector: Arc<str>,
        /// The device.
        source: IpAddr,
    },
    /// Messages of one address on a connector.
    MessagesOfAddress {
        connector: Arc<str>,
        /// The device.
        source: IpAddr,
    },
    /// Failed logins of one address.
    FailedLogins {
        /// The device.
        source: IpAddr,
    },
    /// Failed logins of one address with one user name, in lower case.
    FailedUser {
        /// The device.
        source: IpAddr,
        user: Arc<str>,
    },
    /// Messages of one credential on a connector.
    MessagesOfUser {
        connector: Arc<str>,
        /// The credential.
        user: Arc<str>,
    },
    /// Open connections to a destination of a route with totals.
    RouteConnections { destination: Arc<str> },
    /// Messages that wait for such a destination, or are being sent.
    RouteWaiting { destination: Arc<str> },
    /// Messages sent to such a destination.
    RouteMessages { destination: Arc<str> },
    /// The same, of the last hour.
    RouteMessagesOfHour { destination: Arc<str> },
    /// Recipients that such a destination has accepted in the last day.
    RouteRecipientsOfDay { destination: Arc<str> },
    /// Wrong passwords of an account that a server of its directory still counts.
    WrongPasswords { account: Arc<str>, server: Arc<str> },
    /// Recipients of the last hour. `owner` is the object that sets the quota, and `client` a login or an address.
    QuotaOfHour { owner: Arc<str>, client: Arc<str> },
    /// The same, of the last day.
    QuotaOfDay { owner: Arc<str>, client: Arc<str> },
}

impl CountKey {
    /// The time at `now_ms` for the [`Window`] of this count: an hour is a minute on a clock that is sixty times
    /// slower.
    #[must_use]
    pub fn window_ms(&self, now_ms: u64) -> u64 {
        match self {
            Self::RouteMessagesOfHour { .. } | Self::QuotaOfHour { .. } => now_ms / 60,
            Self::RouteRecipientsOfDay { .. } | Self::QuotaOfDay { .. } => now_ms / (24 * 60),
            _ => now_ms,
        }
    }
}

/// A count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountValue {
    /// Sessions open now.
    Open(u32),
    /// Messages of the last minute, or hour.
    Messages(Window),
}

/// A report from one node to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Changed counts.
    pub entries: Vec<(CountKey, CountValue)>,
    /// The last change included.
    pub version: u64,
}

#[derive(Debug)]
struct Own {
    value: CountValue,
    /// Messages accepted before this node restarted, as reported by the others.
    earlier: Option<Window>,
    version: u64,
    changed_ms: u64,
}

impl Own {
    fn change_open(&mut self, change: impl FnOnce(u32) -> u32) {
        if let CountValue::Open(count) = &mut self.value {
            *count = change(*count);
        }
    }
}

#[derive(Debug, Default)]
struct Other {
    epoch: u64,
    reported_ms: u64,
    values: HashMap<CountKey, CountValue>,
}

impl Other {
    fn count(&self, key: &CountKey, now_ms: u64) -> u32 {
        match self.values.get(key) {
            Some(CountValue::Open(count)) if now_ms.saturating_sub(self.reported_ms) <= SILENT_MS => *count,
            Some(CountValue::Messages(window)) => window.total(key.window_ms(now_ms)),
            Some(CountValue::Open(_)) | None => 0,
        }
    }
}

/// The counts of this node and those reported by others.
#[derive(Debug, Default)]
pub struct ClusterCounts {
    own: HashMap<CountKey, Own>,
    /// Own keys by version, the oldest change first.
    changes: BTreeMap<u64, CountKey>,
    version: u64,
    others: BTreeMap<String, Other>,
    /// Names used in own keys, each stored once, so that counting a message allocates nothing.
    names: BTreeSet<Arc<str>>,
    /// Since when this node needs a share of each destination of a route with totals.
    needed_since: HashMap<Arc<str>, u64>,
}

/// Sessions and messages.
impl ClusterCounts {
    /// Counts a new session if the connector's limits allow it. Call [`Self::close`] with the same name and address
    /// when it ends.
    ///
    /// The limit reached; the session is then not counted.
    pub fn open(&mut self, connector: &ReceiveConnector, source: IpAddr, now_ms: u64) -> Result<(), LimitRefusal> {
        let name = self.name(&connector.name);
        let total_key = CountKey::Connections { connector: Arc::clone(&name) };
        let source_keys = keys_of(source, |source| CountKey::Source { connector: Arc::clone(&name), source });
        let (total, of_source) = (self.sum(&total_key, now_ms), self.sum_of_source(&source_keys, now_ms));
        super::refusal::check_connections(connector, total, of_source)?;
        for key in std::iter::once(total_key).chain(source_keys.into_iter().flatten()) {
            self.change(key, CountValue::Open(0), now_ms, |own| own.change_open(|count| count.saturating_add(1)));
        }
        Ok(())
    }

    /// Removes a session from the counts.
    pub fn close(&mut self, connector: &str, source: IpAddr, now_ms: u64) {
        let name = self.name(connector);
        let source_keys = keys_of(source, |source| CountKey::Source { connector: Arc::clone(&name), source });
        let total_key = CountKey::Connections { connector: name };
        for key in std::iter::once(total_key).chain(source_keys.into_iter().flatten()) {
            self.change_known(&key, now_ms, |own| own.change_open(|count| count.saturating_sub(1)));
        }
    }

    /// Counts a message if the connector's rate limit allows it.
    ///
    /// If the rate is reached; the message is then not counted.
    pub fn message(
        &mut self,
        connector: &ReceiveConnector,
        source: IpAddr,
        user: Option<&str>,
        now_ms: u64,
    ) -> Result<(), LimitRefusal> {
        let limit = connector.message_rate_limit;
        if limit == 0 {
            return Ok(());
        }
        let name = self.name(&connector.name);
        let of_user = user.map(|user| CountKey::MessagesOfUser { connector: Arc::clone(&name), user: self.name(user) });
        let of_address = keys_of(source, |source| CountKey::MessagesOfAddress { connector: Arc::clone(&name), source });
        let (of_user, of_address) = match connector.message_rate_source {
            MessageRateSource::None => return Ok(()),
            MessageRateSource::IpAddress => (None, of_address),
            // Anonymous clients count by address, otherwise they would have no limit.
            MessageRateSource::User if of_user.is_none() => (None, of_address),
            MessageRateSource::User => (of_user, [None, None]),
            MessageRateSource::All => (of_user, of_address),
        };
        let is_reached = |count: u32| count >= limit;
        if of_user.as_ref().is_some_and(|key| is_reached(self.sum(key, now_ms)))
            || is_reached(self.sum_of_source(&of_address, now_ms))
        {
            return Err(LimitRefusal::MessageRate(limit));
        }
        for key in of_user.into_iter().chain(of_address.into_iter().flatten()) {
            self.add_to_window(key, now_ms);
        }
        Ok(())
    }

    /// Counts a failed login.
    pub fn failed_login(&mut self, source: IpAddr, user: &str, now_ms: u64) {
        let of_source = keys_of(source, |source| CountKey::FailedLogins { source });
        for key in of_source.into_iter().flatten().chain(failed_user(source, user)) {
            self.add_to_window(key, now_ms);
        }
    }

    /// Whether an address may log in as this user: not after [`FAILED_LOGINS_OF_USER_MAX`] failures within a minute, or
    /// [`FAILED_LOGINS_MAX`] with any user name.
    #[must_use]
    pub fn may_log_in(&self, source: IpAddr, user: &str, now_ms: u64) -> bool {
        let keys = keys_of(source, |source| CountKey::FailedLogins { source });
        self.sum_of_source(&keys, now_ms) < FAILED_LOGINS_MAX
            && failed_user(source, user).is_none_or(|key| self.sum(&key, now_ms) < FAILED_LOGINS_OF_USER_MAX)
    }

    /// The count of the address, or the share of its network if that is larger.
    fn sum_of_source(&self, [of_address, of_network]: &[Option<CountKey>; 2], now_ms: u64) -> u32 {
        let sum = |key: &Option<CountKey>| key.as_ref().map_or(0, |key| self.sum(key, now_ms));
        sum(of_address).max(sum(of_network) / ADDRESSES_OF_NETWORK)
    }

    fn add_to_window(&mut self, key: CountKey, now_ms: u64) {
        let at_ms = key.window_ms(now_ms);
        self.change(key, CountValue::Messages(Window::default()), now_ms, |own| {
            if let CountValue::Messages(window) = &mut own.value {
                window.add(at_ms);
            }
        });
    }

    /// The cluster-wide count known to this node.
    #[must_use]
    pub fn sum(&self, key: &CountKey, now_ms: u64) -> u32 {
        let others = self.others.values().map(|other| other.count(key, now_ms));
        others.fold(self.own_count(key, now_ms), u32::saturating_add)
    }

    /// What this node has counted itself.
    fn own_count(&self, key: &CountKey, now_ms: u64) -> u32 {
        let at_ms = key.window_ms(now_ms);
        self.own.get(key).map_or(0, |own| match own.value {
            CountValue::Open(count) => count,
            CountValue::Messages(window) => window.plus(at_ms, &own.earlier.unwrap_or_default()).total(at_ms),
        })
    }

    /// What `node` has reported.
    fn count_of(&self, node: &str, key: &CountKey, now_ms: u64) -> u32 {
        self.others.get(node).map_or(0, |other| other.count(key, now_ms))
    }

    /// Returns the shared copy of a name.
    fn name(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.names.get(name) {
            return Arc::clone(known);
        }
        let new: Arc<str> = name.into();
        self.names.insert(Arc::clone(&new));
        new
    }

    /// Changes the count of a key, which starts as `new`, and marks it as changed.
    fn change(&mut self, key: CountKey, new: CountValue, now_ms: u64, change: impl Fn(&mut Own)) {
        if self.change_known(&key, now_ms, &change) {
            return;
        }
        if self.own.len() >= OWN_KEYS_MAX {
            self.forget_quietest();
        }
        self.version += 1;
        let mut own = Own { value: new, earlier: None, version: self.version, changed_ms: now_ms };
        change(&mut own);
        self.changes.insert(own.version, key.clone());
        self.own.insert(key, own);
    }

    /// Changes an existing key in place, because each connection changes four keys and lookups dominate the cost.
    /// Returns whether the key existed.
    fn change_known(&mut self, key: &CountKey, now_ms: u64, change: impl Fn(&mut Own)) -> bool {
        let Some(own) = self.own.get_mut(key) else { return false };
        change(own);
        self.version += 1;
        let listed = self.changes.remove(&own.version).unwrap_or_else(|| key.clone());
        self.changes.insert(self.version, listed);
        (own.version, own.changed_ms) = (self.version, now_ms);
        true
    }

    /// Drops the key that is unchanged for the longest time and has no open session.
    fn forget_quietest(&mut self) {
        let own = &self.own;
        let holds_session = |key: &CountKey| own.get(key).is_some_and(|own| matches!(own.value, CountValue::Open(1..)));
        let found = self.changes.iter().find(|(_, key)| !holds_session(key)).map(|(version, _)| *version);
        if let Some(key) = found.and_then(|version| self.changes.remove(&version)) {
            self.own.remove(&key);
        }
    }
}

/// None without a user name or a known address: such logins have nothing in common.
fn failed_user(source: IpAddr, user: &str) -> Option<CountKey> {
    let user = &user[..user.floor_char_boundary(USER_OCTETS_MAX)];
    let is_known = !user.is_empty() && !source.is_unspecified();
    is_known.then(|| CountKey::FailedUser { source: canonical_ip(source), user: user.to_lowercase().into() })
}

/// The keys of a source: its address and, for IPv6, its /64 network. None if the address is unknown (`0.0.0.0`),
/// because such clients have nothing in common.
fn keys_of(source: IpAddr, key: impl Fn(IpAddr) -> CountKey) -> [Option<CountKey>; 2] {
    if source.is_unspecified() {
        return [None, None];
    }
    [Some(key(canonical_ip(source))), ipv6_network(source).map(key)]
}

/// Exchange of reports.
impl ClusterCounts {
    /// Changes after version `since`, oldest first, at most `max`.
    #[must_use]
    pub fn report(&self, since: u64, max: usize, now_ms: u64) -> Report {
        let mut report = Report { entries: Vec::new(), version: since };
        for (version, key) in self.changes.range(since.saturating_add(1)..).take(max) {
            let Some(own) = self.own.get(key) else { continue };
            let value = match own.value {
                CountValue::Messages(window) => {
                    CountValue::Messages(window.plus(key.window_ms(now_ms), &own.earlier.unwrap_or_default()))
                }
                open @ CountValue::Open(_) => open,
            };
            report.entries.push((key.clone(), value));
            report.version = *version;
        }
        report
    }

    /// Whether a recent report of `node` exists.
    #[must_use]
    pub fn knows(&self, node: &str) -> bool {
        self.others.contains_key(node)
    }

    /// Handles a report of `node`, whose process started as `epoch`. `first` marks a complete report from the
    /// beginning.
    ///
    /// If the node has restarted, returns its earlier message counts, at most `max`, so that it can continue from them.
    pub fn handle_report(
        &mut self,
        node: &str,
        epoch: u64,
        first: bool,
        entries: Vec<(CountKey, CountValue)>,
        max: usize,
        now_ms: u64,
    ) -> Vec<(CountKey, Window)> {
        let other = self.others.entry(node.to_owned()).or_default();
        let mut earlier = Vec::new();
        if other.epoch != epoch {
            let values = std::mem::take(&mut other.values);
            earlier = values
                .into_iter()
                .filter_map(|(key, value)| match value {
                    CountValue::Messages(window) if window.total(key.window_ms(now_ms)) > 0 => Some((key, window)),
                    CountValue::Messages(_) | CountValue::Open(_) => None,
                })
                .collect();
            // Keep the highest counts, in an order that does not depend on hashing.
            earlier.sort_by_key(|(key, window)| (u32::MAX - window.total(key.window_ms(now_ms)), key.clone()));
            earlier.truncate(max);
            other.epoch = epoch;
        } else if first {
            other.values.clear();
        }
        other.reported_ms = now_ms;
        for (key, value) in entries {
            if value == CountValue::Open(0) {
                other.values.remove(&key);
            } else if other.values.len() < OTHERS_KEYS_MAX || other.values.contains_key(&key) {
                other.values.insert(key, value);
            }
        }
        earlier
    }

    /// Restores the message counts from before this node's restart, as reported by another.
    pub fn restore(&mut self, earlier: Vec<(CountKey, Window)>, now_ms: u64) {
        for (key, window) in earlier {
            let is_quota = key.quota().is_some() || matches!(key, CountKey::RouteRecipientsOfDay { .. });
            let at_ms = key.window_ms(now_ms);
            self.change(key, CountValue::Messages(Window::default()), now_ms, |own| {
                let earlier = own.earlier.get_or_insert_default();
                // The slots of two nodes begin at different times, so both may have the same recipients in different
                // ones.
                if !is_quota {
                    earlier.raise_to(at_ms, &window);
                } else if window.total(at_ms) > earlier.total(at_ms) {
                    *earlier = window;
                }
            });
        }
    }

    /// Drops ended sessions that were reported, messages older than a minute, and nodes that are gone.
    pub fn sweep(&mut self, now_ms: u64) {
        for other in self.others.values_mut() {
            other.values.retain(|key, value| match value {
                CountValue::Open(_) => true,
                CountValue::Messages(window) => window.total(key.window_ms(now_ms)) > 0,
            });
        }
        self.others.retain(|_, other| {
            let counts_longer = || other.values.values().any(|value| matches!(value, CountValue::Messages(_)));
            now_ms.saturating_sub(other.reported_ms) < FORGOTTEN_MS || counts_longer()
        });
        let changes = &mut self.changes;
        self.own.retain(|key, own| {
            let quiet_ms = now_ms.saturating_sub(own.changed_ms);
            let keep = match own.value {
                CountValue::Open(count) => count > 0 || quiet_ms < TOMBSTONE_MS,
                CountValue::Messages(_) => key.window_ms(quiet_ms) < FORGOTTEN_MS,
            };
            if !keep {
                changes.remove(&own.version);
            }
            keep
        });
        self.names.retain(|name| Arc::strong_count(name) > 1);
    }

    /// Number of keys held, own and others'.
    #[must_use]
    pub fn len(&self) -> usize {
        self.own.len() + self.others.values().map(|other| other.values.len()).sum::<usize>()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
#[path = "counts_tests.rs"]
mod tests;
