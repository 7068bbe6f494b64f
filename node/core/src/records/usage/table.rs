//! The usage table in memory. Sessions wait for its lock, so each call touches one key or one chunk of them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use posthouse_policy::connector::RemoteIpRange;
use posthouse_smtp::smtp::Leniency;

use super::file::UsageRecord;
use super::{LeniencyKey, Usage, UsageKey, secs};

/// Leniency entries at most. When there are more, the tenth that was not needed for the longest time is removed.
pub(super) const LENIENCIES_MAX: usize = 20_000;
/// Keys at most: those that the cluster state may have, and room for some that have left it.
const KEYS_MAX: usize = 2_200_000;
/// Entries read under one lock.
const CHUNK: usize = 2_000;

#[derive(Clone, Copy)]
pub(super) struct UsageEntry {
    pub(super) usage: Usage,
    /// Changed since it was written to the file.
    dirty: bool,
}

#[derive(Default)]
pub(super) struct UsageTable {
    pub(super) connectors: BTreeMap<Arc<str>, UsageEntry>,
    pub(super) ranges: BTreeMap<Arc<str>, BTreeMap<RemoteIpRange, UsageEntry>>,
    pub(super) credentials: BTreeMap<Arc<str>, UsageEntry>,
    pub(super) leniencies: BTreeMap<LeniencyKey, UsageEntry>,
    /// The number of all entries.
    pub(super) keys: usize,
    dirty: Vec<UsageKey>,
    /// An entry was not added because the table is full.
    pub(super) is_full: bool,
}

impl UsageTable {
    pub(super) fn count_connector(&mut self, name: &str, now_ms: i64, count: u64) {
        let now_secs = secs(now_ms);
        match self.connectors.get_mut(name) {
            Some(entry) => {
                if entry.add(now_secs, count)
                    && let Some((name, _)) = self.connectors.get_key_value(name)
                {
                    self.dirty.push(UsageKey::Connector(Arc::clone(name)));
                }
            }
            None => self.add_new(UsageKey::Connector(name.into()), now_secs, count),
        }
    }

    pub(super) fn count_range(&mut self, connector: &str, range: RemoteIpRange, now_ms: i64, count: u64) {
        let now_secs = secs(now_ms);
        match self.ranges.get_mut(connector).and_then(|ranges| ranges.get_mut(&range)) {
            Some(entry) => {
                if entry.add(now_secs, count)
                    && let Some((name, _)) = self.ranges.get_key_value(connector)
                {
                    self.dirty.push(UsageKey::Range(Arc::clone(name), range));
                }
            }
            None => {
                // All ranges of a connector share its name in memory.
                let name = self.ranges.get_key_value(connector).map(|(name, _)| Arc::clone(name));
                let name = name.unwrap_or_else(|| connector.into());
                self.add_new(UsageKey::Range(name, range), now_secs, count);
            }
        }
    }

    pub(super) fn count_credential(&mut self, user: &str, now_ms: i64, count: u64) {
        let now_secs = secs(now_ms);
        match self.credentials.get_mut(user) {
            Some(entry) => {
                if entry.add(now_secs, count)
                    && let Some((user, _)) = self.credentials.get_key_value(user)
                {
                    self.dirty.push(UsageKey::Credential(Arc::clone(user)));
                }
            }
            None => self.add_new(UsageKey::Credential(user.into()), now_secs, count),
        }
    }

    /// Returns how often the device has needed the leniency, with this time.
    pub(super) fn count_leniency(&mut self, connector: &str, leniency: Leniency, source: IpAddr, now_ms: i64) -> u64 {
        let (now_secs, key) = (secs(now_ms), (Arc::from(connector), leniency, source));
        if let Some(entry) = self.leniencies.get_mut(&key) {
            let (is_newly_dirty, count) = (entry.add(now_secs, 1), entry.usage.count);
            if is_newly_dirty {
                self.dirty.push(UsageKey::Leniency(key.0, key.1, key.2));
            }
            return count;
        }
        self.add_new(UsageKey::Leniency(Arc::clone(&key.0), leniency, source), now_secs, 1);
        self.leniencies.get(&key).map_or(0, |entry| entry.usage.count)
    }

    fn add_new(&mut self, key: UsageKey, now_secs: u32, count: u64) {
        self.is_full |= self.keys >= KEYS_MAX;
        if !self.is_full {
            let usage = Usage { first_secs: now_secs, last_secs: now_secs, count };
            self.insert(key.clone(), UsageEntry { usage, dirty: true });
            self.dirty.push(key);
        }
    }

    /// Adds a record of the file. A later one replaces an earlier one.
    pub(super) fn load(&mut self, record: UsageRecord) {
        if self.get(&record.key).is_some() || self.keys < KEYS_MAX {
            self.insert(record.key, UsageEntry { usage: record.usage, dirty: false });
        }
    }

    fn insert(&mut self, key: UsageKey, entry: UsageEntry) {
        let before = match key {
            UsageKey::Connector(name) => self.connectors.insert(name, entry),
            UsageKey::Range(connector, range) => self.ranges.entry(connector).or_default().insert(range, entry),
            UsageKey::Credential(user) => self.credentials.insert(user, entry),
            UsageKey::Leniency(connector, leniency, source) => {
                let key = (connector, leniency, source);
                if self.leniencies.len() >= LENIENCIES_MAX && !self.leniencies.contains_key(&key) {
                    self.remove_oldest_leniencies();
                }
                self.leniencies.insert(key, entry)
            }
        };
        self.keys += usize::from(before.is_none());
    }

    fn remove_oldest_leniencies(&mut self) {
        let mut all: Vec<_> = self.leniencies.iter().map(|(key, entry)| (entry.usage.last_secs, key.clone())).collect();
        let tenth = all.len() / 10;
        all.select_nth_unstable(tenth);
        for (_, (connector, leniency, source)) in all.drain(..=tenth) {
            self.remove(&UsageKey::Leniency(connector, leniency, source));
        }
    }

    pub(super) fn remove(&mut self, key: &UsageKey) {
        let before = match key {
            UsageKey::Connector(name) => self.connectors.remove(name),
            UsageKey::Range(connector, range) => {
                let Some(ranges) = self.ranges.get_mut(connector) else { return };
                let before = ranges.remove(range);
                if ranges.is_empty() {
                    self.ranges.remove(connector);
                }
                before
            }
            UsageKey::Credential(user) => self.credentials.remove(user),
            UsageKey::Leniency(connector, leniency, source) => {
                self.leniencies.remove(&(Arc::clone(connector), *leniency, *source))
            }
        };
        self.keys -= usize::from(before.is_some());
    }

    fn get(&self, key: &UsageKey) -> Option<UsageEntry> {
        match key {
            UsageKey::Connector(name) => self.connectors.get(name),
            UsageKey::Range(connector, range) => self.ranges.get(connector)?.get(range),
            UsageKey::Credential(user) => self.credentials.get(user),
            UsageKey::Leniency(connector, leniency, source) => {
                self.leniencies.get(&(Arc::clone(connector), *leniency, *source))
            }
        }
        .copied()
    }

    fn get_mut(&mut self, key: &UsageKey) -> Option<&mut UsageEntry> {
        match key {
            UsageKey::Connector(name) => self.connectors.get_mut(name),
            UsageKey::Range(connector, range) => self.ranges.get_mut(connector)?.get_mut(range),
            UsageKey::Credential(user) => self.credentials.get_mut(user),
            UsageKey::Leniency(connector, leniency, source) => {
                self.leniencies.get_mut(&(Arc::clone(connector), *leniency, *source))
            }
        }
    }

    /// Takes what has changed since the last call.
    pub(super) fn take_dirty(&mut self) -> Vec<UsageRecord> {
        let keys = std::mem::take(&mut self.dirty);
        let records = keys.into_iter().filter_map(|key| {
            let entry = self.get_mut(&key)?;
            entry.dirty = false;
            let usage = entry.usage;
            Some(UsageRecord { key, usage })
        });
        records.collect()
    }

    /// Marks records from [`UsageTable::take_dirty`] as dirty again: they could not be written.
    pub(super) fn mark_dirty(&mut self, records: &[UsageRecord]) {
        for record in records {
            if let Some(entry) = self.get_mut(&record.key)
                && !std::mem::replace(&mut entry.dirty, true)
            {
                self.dirty.push(record.key.clone());
            }
        }
    }

    /// The next entries after `after`, in the order of keys. Empty at the end.
    pub(super) fn chunk(&self, after: Option<&UsageKey>) -> Vec<UsageRecord> {
        let mut found = Vec::new();
        let record = |key, entry: &UsageEntry| UsageRecord { key, usage: entry.usage };
        let mut after = after;
        if matches!(after, None | Some(UsageKey::Connector(_))) {
            let from = match after {
                Some(UsageKey::Connector(name)) => Bound::Excluded(Arc::clone(name)),
                _ => Bound::Unbounded,
            };
            let rest = self.connectors.range((from, Bound::Unbounded));
            let left = CHUNK - found.len();
            found.extend(rest.take(left).map(|(name, entry)| record(UsageKey::Connector(Arc::clone(name)), entry)));
            after = None;
        }
        if matches!(after, None | Some(UsageKey::Range(..))) {
            let start = match after {
                Some(UsageKey::Range(connector, _)) => Bound::Included(Arc::clone(connector)),
                _ => Bound::Unbounded,
            };
            for (connector, ranges) in self.ranges.range((start, Bound::Unbounded)) {
                let from = match after {
                    Some(UsageKey::Range(same, range)) if same == connector => Bound::Excluded(*range),
                    _ => Bound::Unbounded,
                };
                let left = CHUNK - found.len();
                let rest = ranges.range((from, Bound::Unbounded)).take(left);
                found.extend(rest.map(|(range, entry)| record(UsageKey::Range(Arc::clone(connector), *range), entry)));
                if found.len() >= CHUNK {
                    return found;
                }
            }
            after = None;
        }
        if matches!(after, None | Some(UsageKey::Credential(_))) {
            let from = match after {
                Some(UsageKey::Credential(user)) => Bound::Excluded(Arc::clone(user)),
                _ => Bound::Unbounded,
            };
            let left = CHUNK - found.len();
            let rest = self.credentials.range((from, Bound::Unbounded)).take(left);
            found.extend(rest.map(|(user, entry)| record(UsageKey::Credential(Arc::clone(user)), entry)));
            after = None;
        }
        let from = match after {
            Some(UsageKey::Leniency(connector, leniency, source)) => {
                Bound::Excluded((Arc::clone(connector), *leniency, *source))
            }
            _ => Bound::Unbounded,
        };
        let left = CHUNK - found.len();
        let rest = self.leniencies.range((from, Bound::Unbounded)).take(left);
        found.extend(rest.map(|((connector, leniency, source), entry)| {
            record(UsageKey::Leniency(Arc::clone(connector), *leniency, *source), entry)
        }));
        found
    }
}

impl UsageEntry {
    /// Counts uses. Returns whether the entry has become dirty.
    fn add(&mut self, now_secs: u32, count: u64) -> bool {
        if count == 0 && self.usage.last_secs >= now_secs {
            return false;
        }
        // Minimum and maximum, in case the clock was set back.
        self.usage.first_secs = self.usage.first_secs.min(now_secs);
        self.usage.last_secs = self.usage.last_secs.max(now_secs);
        self.usage.count = self.usage.count.saturating_add(count);
        !std::mem::replace(&mut self.dirty, true)
    }
}
