//! When and how often connectors, allowlist entries, credentials and leniencies were used. Sessions count in memory.
//! Each journal has what was counted while it was written, and a reader adds the journals.

mod address_file;
mod shared_address;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_policy::connector::{Exception, RemoteIpRange};
use posthouse_policy::state::ClusterState;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use posthouse_smtp::smtp::Leniency;
use posthouse_storage::journal::{Entry, JournalError, JournalId, JournalStore, Kind, Row};

use super::waiting::{Waiting, lock};

pub use shared_address::{SeenAddress, SharedAddress, SharedAddresses, is_shared};

/// Of the file of addresses that may be shared.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
const LENIENCIES_MAX: usize = 20_000;

/// When and how often something was used, to the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    first_secs: u32,
    last_secs: u32,
    /// Connections, or logins.
    pub count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UsageKey {
    Connector(Arc<str>),
    /// A connector, and a range of its allowlist.
    Range(Arc<str>, RemoteIpRange),
    Credential(Arc<str>),
    /// A connector, the name of a protocol error that it tolerated or of an exception, and the device that needed it.
    Leniency(Arc<str>, &'static str, IpAddr),
}

/// Counts what is used on this node. Clones share the counts.
#[derive(Clone, Default)]
pub struct UsageTracker(Arc<TrackerState>);

#[derive(Default)]
struct TrackerState {
    objects: Waiting<UsageKey, Option<Usage>, 100_000>,
    leniencies: Waiting<UsageKey, Option<Usage>, LENIENCIES_MAX>,
    /// Since the start of the process, for the log.
    tolerated: Mutex<BTreeMap<UsageKey, u64>>,
    addresses: SharedAddresses,
}

fn secs(ms: i64) -> u32 {
    u32::try_from(ms / 1000).unwrap_or(if ms < 0 { 0 } else { u32::MAX })
}

impl Usage {
    /// `count` uses between these times, in unix milliseconds.
    #[must_use]
    pub fn new(first_ms: i64, last_ms: i64, count: u64) -> Self {
        Self { first_secs: secs(first_ms), last_secs: secs(last_ms), count }
    }

    /// The first use, in unix milliseconds.
    #[must_use]
    pub fn first_ms(self) -> i64 {
        i64::from(self.first_secs) * 1000
    }

    /// The last use, in unix milliseconds.
    #[must_use]
    pub fn last_ms(self) -> i64 {
        i64::from(self.last_secs) * 1000
    }

    fn of(row: &Row) -> Option<Self> {
        let (first_secs, last_secs, count) = serde_json::from_slice(row.value()).ok()?;
        Some(Self { first_secs, last_secs, count })
    }

    /// Adds this to a sum.
    pub fn add_to(self, sum: &mut Option<Self>) {
        *sum = Some(sum.map_or(self, |sum| sum.and(self)));
    }

    /// Merges the counts of two nodes.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            first_secs: self.first_secs.min(other.first_secs),
            last_secs: self.last_secs.max(other.last_secs),
            count: self.count.saturating_add(other.count),
        }
    }
}

impl UsageKey {
    /// From a letter for its kind, a name, and the rest.
    pub(super) fn parse([kind, name, rest]: [&str; 3]) -> Option<Self> {
        Some(match kind {
            "c" => Self::Connector(name.into()),
            "r" => Self::Range(name.into(), rest.parse().ok()?),
            "u" => Self::Credential(name.into()),
            "l" => {
                let (leniency, source) = rest.split_once(' ')?;
                let exception = || leniency.parse().ok().map(Exception::as_str);
                let known = Leniency::find(leniency).map(Leniency::as_str).or_else(exception)?;
                Self::Leniency(name.into(), known, source.parse().ok()?)
            }
            _ => return None,
        })
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.split('\0');
        Self::parse([parts.next()?, parts.next()?, parts.next()?])
    }

    fn encode(&self) -> (Kind, Vec<u8>) {
        let (kind, key) = match self {
            Self::Connector(name) => (Kind::USAGE, format!("c\0{name}\0\0")),
            Self::Range(name, range) => (Kind::USAGE, format!("r\0{name}\0{range}\0")),
            Self::Credential(user) => (Kind::USAGE, format!("u\0{user}\0\0")),
            Self::Leniency(name, leniency, source) => (Kind::LENIENCY, format!("l\0{name}\0{leniency} {source}\0")),
        };
        (kind, key.into_bytes())
    }

    pub(super) fn entry(&self, usage: Usage) -> Entry {
        let ((kind, key), Usage { first_secs, last_secs, count }) = (self.encode(), usage);
        Entry { kind, key, at_ms: usage.last_ms(), value: format!("[{first_secs},{last_secs},{count}]").into_bytes() }
    }

    /// Whether the cluster still has the connector, range or credential.
    pub(super) fn exists_in(&self, state: &ClusterState) -> bool {
        match self {
            Self::Connector(name) | Self::Leniency(name, ..) => state.connectors.contains_key(&**name),
            Self::Range(name, range) => state.allowlist.get(&**name).is_some_and(|all| all.contains_key(range)),
            Self::Credential(user) => state.credentials.contains_key(&**user),
        }
    }

    /// Its use by the journals of one `node` or of all. Blocking.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn read(&self, store: &JournalStore, node: Option<&str>) -> Result<Option<Usage>, JournalError> {
        let ((kind, key), mut sum) = (self.encode(), None);
        for row in store.scan(kind, (&key, &key), false)? {
            counted(store, &row?, node).inspect(|usage| usage.add_to(&mut sum));
        }
        Ok(sum)
    }
}

/// The protocol errors that one `node` or all have tolerated, once for each journal. Blocking.
///
/// # Errors
/// When the disk fails.
pub fn read_leniencies(store: &JournalStore, node: Option<&str>) -> Result<Vec<(UsageKey, Usage)>, JournalError> {
    let rows = store.scan(Kind::LENIENCY, (&[], &[]), false)?;
    rows.filter_map(|row| row.map(|row| UsageKey::decode(row.key()).zip(counted(store, &row, node))).transpose())
        .collect()
}

fn counted(store: &JournalStore, row: &Row, node: Option<&str>) -> Option<Usage> {
    Usage::of(row)
        .filter(|_| node.is_none_or(|node| store.replica(row.journal).is_some_and(|one| one.head.node == node)))
}

impl UsageTracker {
    /// Loads the file of addresses that may be shared, and writes changes to it until `scope` ends.
    pub async fn start(path: PathBuf, scope: &Scope) -> Self {
        let from = path.clone();
        let addresses = run_blocking(move || address_file::load(&from)).await;
        let usages = Self(Arc::new(TrackerState { addresses, ..TrackerState::default() }));
        let (kept, ended) = (usages.clone(), scope.clone());
        scope.spawn(async move {
            while !ended.is_ended() {
                tokio::select! {
                    () = tick(WRITE_INTERVAL) => {}
                    () = ended.ended() => {}
                }
                let (usages, path) = (kept.clone(), path.clone());
                run_blocking(move || address_file::save(usages.addresses(), &path)).await;
            }
        });
        usages
    }

    /// Counts a connection that matched `range` of a connector.
    pub fn count_connection(&self, connector: &str, range: RemoteIpRange, now_ms: i64) {
        self.count(UsageKey::Range(connector.into(), range), now_ms, 1);
    }

    pub fn count_login(&self, user: &str, now_ms: i64) {
        self.count(UsageKey::Credential(user.into()), now_ms, 1);
    }

    /// Counts a tolerated protocol error. Returns how often this process has lately tolerated it from the device.
    pub fn count_leniency(&self, connector: &str, leniency: &'static str, source: IpAddr, now_ms: i64) -> u64 {
        let key = UsageKey::Leniency(connector.into(), leniency, source.to_canonical());
        self.0.leniencies.change(key.clone(), |sum| Usage::new(now_ms, now_ms, 1).add_to(sum));
        let mut tolerated = lock(&self.0.tolerated);
        if tolerated.len() >= LENIENCIES_MAX {
            tolerated.clear();
        }
        *tolerated.entry(key).and_modify(|count| *count += 1).or_insert(1)
    }

    /// Updates the time of the last use for a session that is still open, without counting it again.
    pub fn session_active(&self, connector: &str, range: RemoteIpRange, user: Option<&str>, now_ms: i64) {
        self.count(UsageKey::Range(connector.into(), range), now_ms, 0);
        if let Some(user) = user {
            self.count(UsageKey::Credential(user.into()), now_ms, 0);
        }
    }

    /// The addresses that several devices share.
    #[must_use]
    pub fn addresses(&self) -> &SharedAddresses {
        &self.0.addresses
    }

    fn count(&self, key: UsageKey, now_ms: i64, count: u64) {
        self.0.objects.change(key, |sum| Usage::new(now_ms, now_ms, count).add_to(sum));
    }

    /// Takes the counts, as the changed entries of `journal`. Returns the kinds of which counts were dropped. Blocking.
    pub(super) fn take(
        &self,
        store: &JournalStore,
        journal: JournalId,
        entries: &mut Vec<Entry>,
    ) -> Result<Vec<Kind>, JournalError> {
        let ((objects, lacks_objects), (leniencies, lacks_leniencies)) =
            (self.0.objects.take(), self.0.leniencies.take());
        let mut connectors = BTreeMap::new();
        for (key, usage) in &objects {
            if let (UsageKey::Range(name, _), Some(usage)) = (key, usage) {
                usage.add_to(connectors.entry(UsageKey::Connector(Arc::clone(name))).or_default());
            }
        }
        for (key, mut sum) in objects.into_iter().chain(connectors).chain(leniencies) {
            let (kind, stored) = key.encode();
            store.get(kind, &stored, journal)?.as_ref().and_then(Usage::of).inspect(|known| known.add_to(&mut sum));
            entries.extend(sum.map(|sum| key.entry(sum)));
        }
        Ok(lacks_objects.then_some(Kind::USAGE).into_iter().chain(lacks_leniencies.then_some(Kind::LENIENCY)).collect())
    }
}
