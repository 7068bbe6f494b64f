//! When and how often connectors, allowlist entries, credentials and leniencies were used. Each node counts for itself,
//! and `posthousectl` merges the counts; nothing goes through the Raft log.
//!
//! The counts are written to a file every five seconds and when the node stops. A killed process loses at most five
//! seconds, a power failure what the kernel has not written yet (usually half a minute).

mod address_file;
mod file;
mod shared_address;
mod table;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use posthouse_policy::connector::RemoteIpRange;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use posthouse_smtp::smtp::Leniency;

use file::UsageFile;
use table::UsageTable;

pub use shared_address::{SeenAddress, SharedAddress, SharedAddresses, is_shared};

const WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// The file of addresses that may be shared, beside the usage file.
const ADDRESSES_FILE: &str = "shared-addresses.json";

/// Entries in the table.
const KEYS: &str = "posthouse_usage_keys";
/// Writes to the file, by `result`: ok, failed.
const WRITES: &str = "posthouse_usage_writes_total";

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
    /// A connector, a protocol error that it tolerated, and the device that made it.
    Leniency(Arc<str>, Leniency, IpAddr),
}

/// The parts of [`UsageKey::Leniency`].
pub type LeniencyKey = (Arc<str>, Leniency, IpAddr);

/// Counts what is used on this node. Clones share the counts.
#[derive(Clone)]
pub struct UsageTracker(Arc<TrackerState>);

struct TrackerState {
    table: Mutex<UsageTable>,
    since_ms: i64,
    addresses: SharedAddresses,
    addresses_path: PathBuf,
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

impl UsageTracker {
    /// Loads the file at `path`. Starts empty if it is missing or invalid. Blocking.
    #[must_use]
    fn load(path: PathBuf) -> (Self, UsageFile) {
        let mut table = UsageTable::default();
        let addresses_path = path.with_file_name(ADDRESSES_FILE);
        let file = UsageFile::open(path, now_ms(), |record| table.load(record));
        let since_ms = file.since_ms();
        let addresses = address_file::load(&addresses_path);
        let state = TrackerState { table: Mutex::new(table), since_ms, addresses, addresses_path };
        (Self(Arc::new(state)), file)
    }

    /// Loads the file and writes changes to it until `scope` ends. `exists` tells whether the cluster state still has
    /// an object; if the table is full, entries of others are removed.
    pub async fn start(
        path: PathBuf,
        exists: impl Fn(&UsageKey) -> bool + Send + Sync + 'static,
        scope: &Scope,
    ) -> Self {
        describe_gauge!(
            KEYS,
            "Connectors, allowlist entries, credentials and lenient devices whose use this node has seen."
        );
        describe_counter!(WRITES, "Times that the use of allowlist entries and credentials was written, by result.");
        for result in ["ok", "failed"] {
            counter!(WRITES, "result" => result).absolute(0);
        }
        let (usages, mut file) = run_blocking(move || Self::load(path)).await;
        gauge!(KEYS).set(usages.lock().keys as f64);
        let (kept, ended, exists) = (usages.clone(), scope.clone(), Arc::new(exists));
        scope.spawn(async move {
            while !ended.is_ended() {
                tokio::select! {
                    () = tick(WRITE_INTERVAL) => {}
                    () = ended.ended() => {}
                }
                let (usages, exists) = (kept.clone(), Arc::clone(&exists));
                file = run_blocking(move || {
                    usages.write(&mut file, &*exists);
                    file
                })
                .await;
            }
        });
        usages
    }

    /// Counts a connection that matched `range` of a connector.
    pub fn count_connection(&self, connector: &str, range: RemoteIpRange, now_ms: i64) {
        let mut table = self.lock();
        table.count_connector(connector, now_ms, 1);
        table.count_range(connector, range, now_ms, 1);
    }

    pub fn count_login(&self, user: &str, now_ms: i64) {
        self.lock().count_credential(user, now_ms, 1);
    }

    /// Counts a tolerated protocol error. Returns how often this node has tolerated it from the device.
    pub fn count_leniency(&self, connector: &str, leniency: Leniency, source: IpAddr, now_ms: i64) -> u64 {
        self.lock().count_leniency(connector, leniency, source.to_canonical(), now_ms)
    }

    /// Updates the time of the last use for a session that is still open, without counting it again.
    pub fn session_active(&self, connector: &str, range: RemoteIpRange, user: Option<&str>, now_ms: i64) {
        let mut table = self.lock();
        table.count_connector(connector, now_ms, 0);
        table.count_range(connector, range, now_ms, 0);
        if let Some(user) = user {
            table.count_credential(user, now_ms, 0);
        }
    }

    /// The use of a connector on this node.
    #[must_use]
    pub fn of_connector(&self, name: &str) -> Option<Usage> {
        self.lock().connectors.get(name).map(|entry| entry.usage)
    }

    /// The use of a range of a connector on this node.
    #[must_use]
    pub fn of_range(&self, connector: &str, range: &RemoteIpRange) -> Option<Usage> {
        self.lock().ranges.get(connector)?.get(range).map(|entry| entry.usage)
    }

    /// The use of a credential on this node.
    #[must_use]
    pub fn of_credential(&self, user: &str) -> Option<Usage> {
        self.lock().credentials.get(user).map(|entry| entry.usage)
    }

    /// The protocol errors that this node has tolerated.
    #[must_use]
    pub fn leniencies(&self) -> Vec<(LeniencyKey, Usage)> {
        self.lock().leniencies.iter().map(|(key, entry)| (key.clone(), entry.usage)).collect()
    }

    /// The addresses that several devices share.
    #[must_use]
    pub fn addresses(&self) -> &SharedAddresses {
        &self.0.addresses
    }

    /// When this node began to count, in unix milliseconds.
    #[must_use]
    pub fn since_ms(&self) -> i64 {
        self.0.since_ms
    }

    fn lock(&self) -> MutexGuard<'_, UsageTable> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends the changes to the file, and rewrites it when it has grown too long. Blocking.
    fn write(&self, file: &mut UsageFile, exists: &dyn Fn(&UsageKey) -> bool) {
        let dirty = self.lock().take_dirty();
        let mut result = file.append(&dirty);
        if result.is_err() {
            self.lock().mark_dirty(&dirty);
        }
        if self.lock().is_full {
            self.remove_deleted(exists);
        }
        if result.is_ok() && file.needs_rewrite(self.lock().keys) {
            result = file.rewrite(|after| self.lock().chunk(after));
        }
        counter!(WRITES, "result" => if result.is_ok() { "ok" } else { "failed" }).increment(1);
        file.log_result(result);
        address_file::save(&self.0.addresses, &self.0.addresses_path);
        gauge!(KEYS).set(self.lock().keys as f64);
    }

    /// Removes the entries of objects that the cluster state no longer has.
    fn remove_deleted(&self, exists: &dyn Fn(&UsageKey) -> bool) {
        let mut after = None;
        loop {
            let chunk = self.lock().chunk(after.as_ref());
            let Some(last) = chunk.last() else { break };
            let deleted: Vec<&UsageKey> = chunk.iter().map(|record| &record.key).filter(|key| !exists(key)).collect();
            let mut table = self.lock();
            deleted.into_iter().for_each(|key| table.remove(key));
            drop(table);
            after = Some(last.key.clone());
        }
        self.lock().is_full = false;
    }
}

#[cfg(test)]
mod tests;
