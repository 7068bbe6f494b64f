//! Finds addresses that many devices share: a source NAT, or a load balancer that hides its devices. What such an
//! address may do, every device behind it may do, and they share the limits of one device. Recognised by many names in
//! `HELO` and many senders within a day. Kept for two days.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_policy::connector::RemoteIpRange;
use serde::{Deserialize, Serialize};

/// Names, and senders, within a day from which an address counts as shared. A single device, or a server with a few
/// services, has fewer.
const SHARED_MIN: usize = 10;
/// Names, and senders, from which an address is reported to the other nodes: together they may have seen enough.
const SEEN_MIN: usize = 3;
/// Addresses reported to the other nodes and kept over a restart at most, those with the most names.
const SEEN_ADDRESSES_MAX: usize = 32;
/// Names, and senders, counted per address at most.
const COUNTED_MAX: usize = 100;
/// Addresses watched at most. When there are more, the tenth that was inactive for the longest time is removed.
const ADDRESSES_MAX: usize = 4096;
const DAY_MS: i64 = 24 * 3600 * 1000;

/// An address that many devices seem to share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedAddress {
    pub source: IpAddr,
    /// The connector that accepts it.
    pub connector: Arc<str>,
    /// The matching range of the connector.
    pub range: RemoteIpRange,
    /// Different names in `HELO` or `EHLO` within a day, up to 100.
    pub names: usize,
    /// Different senders within a day, up to 100.
    pub senders: usize,
}

/// What this node has seen of an address today.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenAddress {
    pub source: IpAddr,
    pub connector: Arc<str>,
    pub range: RemoteIpRange,
    /// Hashes of its names in `HELO` or `EHLO`, up to 100.
    pub names: Vec<u64>,
    /// Hashes of its senders, up to 100.
    pub senders: Vec<u64>,
}

/// Names and senders by address, as far as this node has seen them.
#[derive(Debug, Default)]
pub struct SharedAddresses {
    activity: Mutex<HashMap<IpAddr, Activity>>,
    /// Whether the counts have changed since they were written to the file.
    is_changed: AtomicBool,
}

/// The activity of one address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Activity {
    connector: Arc<str>,
    range: RemoteIpRange,
    /// Hashes of the names since `day_began_ms`.
    names: Vec<u64>,
    senders: Vec<u64>,
    day_began_ms: i64,
    last_ms: i64,
    /// Numbers of names and senders on the day before.
    yesterday: (usize, usize),
}

impl SharedAddresses {
    /// Records the name and sender of a message. Returns the address if it has just become a shared one: at most once a
    /// day.
    pub fn record(
        &self,
        source: IpAddr,
        (connector, range): (&str, RemoteIpRange),
        helo: &str,
        sender: &impl Hash,
        now_ms: i64,
    ) -> Option<SharedAddress> {
        let (name, sender) = (hash(&helo.to_ascii_lowercase()), hash(sender));
        let source = source.to_canonical();
        let mut all = self.lock();
        if all.len() >= ADDRESSES_MAX && !all.contains_key(&source) {
            remove_inactive(&mut all);
        }
        let activity = all.entry(source).or_insert_with(|| Activity::new(connector, range, now_ms));
        activity.begin_day(now_ms);
        if activity.range != range || *activity.connector != *connector {
            (activity.connector, activity.range) = (connector.into(), range);
        }
        let was_shared = activity.is_shared();
        if add(&mut activity.names, name) | add(&mut activity.senders, sender) {
            self.mark_changed();
        }
        (activity.is_shared() && !was_shared).then(|| activity.report(source))
    }

    /// The addresses that were shared today or the day before, those with the most names first.
    #[must_use]
    pub fn list(&self, now_ms: i64) -> Vec<SharedAddress> {
        let all = self.lock();
        let recent = all.iter().filter(|(_, activity)| now_ms.saturating_sub(activity.last_ms) < 2 * DAY_MS);
        let mut found: Vec<_> = recent
            .map(|(source, activity)| activity.report(*source))
            .filter(|address| is_shared(address.names, address.senders))
            .collect();
        found.sort_by_key(|address| (std::cmp::Reverse(address.names), address.source));
        found
    }

    /// The addresses with several names and senders today, for the other nodes.
    #[must_use]
    pub fn seen(&self, now_ms: i64) -> Vec<SeenAddress> {
        let all = self.lock();
        let today = all.iter().filter(|(_, activity)| now_ms.saturating_sub(activity.day_began_ms) < DAY_MS);
        let several = today.filter(|(_, activity)| activity.names.len().min(activity.senders.len()) >= SEEN_MIN);
        let seen = with_most_names(several).map(|(source, activity)| SeenAddress {
            source: *source,
            connector: Arc::clone(&activity.connector),
            range: activity.range,
            names: activity.names.clone(),
            senders: activity.senders.clone(),
        });
        seen.collect()
    }

    /// Continues with the counts of the previous process.
    pub(super) fn from_activity(activity: HashMap<IpAddr, Activity>) -> Self {
        Self { activity: Mutex::new(activity), is_changed: AtomicBool::new(false) }
    }

    /// The counts to keep over a restart, if they have changed since the last call.
    pub(super) fn take_changed(&self) -> Option<BTreeMap<IpAddr, Activity>> {
        if !self.is_changed.swap(false, Ordering::Relaxed) {
            return None;
        }
        let all = self.lock();
        let several = all.iter().filter(|(_, activity)| {
            let (names, senders) = (activity.names.len(), activity.senders.len());
            names.min(senders) >= SEEN_MIN || is_shared(activity.yesterday.0, activity.yesterday.1)
        });
        Some(with_most_names(several).map(|(source, activity)| (*source, activity.clone())).collect())
    }

    /// The counts must be written to the file.
    pub(super) fn mark_changed(&self) {
        self.is_changed.store(true, Ordering::Relaxed);
    }

    /// A client that called itself `name` in `HELO` today.
    #[must_use]
    pub fn client_named(&self, name: &str) -> Option<IpAddr> {
        let name = hash(&name.to_ascii_lowercase());
        let all = self.lock();
        all.iter().filter(|(_, activity)| activity.names.contains(&name)).map(|(source, _)| *source).min()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, Activity>> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Activity {
    fn new(connector: &str, range: RemoteIpRange, now_ms: i64) -> Self {
        Self {
            connector: connector.into(),
            range,
            names: Vec::new(),
            senders: Vec::new(),
            day_began_ms: now_ms,
            last_ms: now_ms,
            yesterday: (0, 0),
        }
    }

    /// Starts new counts if a day has passed.
    fn begin_day(&mut self, now_ms: i64) {
        self.last_ms = now_ms;
        let age_ms = now_ms.saturating_sub(self.day_began_ms);
        if age_ms >= DAY_MS {
            self.yesterday = if age_ms < 2 * DAY_MS { (self.names.len(), self.senders.len()) } else { (0, 0) };
            self.names.clear();
            self.senders.clear();
            self.day_began_ms = now_ms;
        }
    }

    fn is_shared(&self) -> bool {
        is_shared(self.names.len(), self.senders.len())
    }

    /// The counts of today, or of the day before if only those are high enough.
    fn report(&self, source: IpAddr) -> SharedAddress {
        let was_shared = is_shared(self.yesterday.0, self.yesterday.1);
        let today = (self.names.len(), self.senders.len());
        let (names, senders) = if was_shared && !self.is_shared() { self.yesterday } else { today };
        SharedAddress { source, connector: Arc::clone(&self.connector), range: self.range, names, senders }
    }
}

/// Whether an address with so many names and senders within a day belongs to many devices.
#[must_use]
pub fn is_shared(names: usize, senders: usize) -> bool {
    names >= SHARED_MIN && senders >= SHARED_MIN
}

/// The same on every node, so that names can be counted over all of them. A client that chooses names with equal hashes
/// gains nothing: it could use one name.
fn hash(value: &impl Hash) -> u64 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns whether the hash is new.
fn add(known: &mut Vec<u64>, hash: u64) -> bool {
    let is_new = known.len() < COUNTED_MAX && !known.contains(&hash);
    if is_new {
        known.push(hash);
    }
    is_new
}

/// The first [`SEEN_ADDRESSES_MAX`] addresses.
fn with_most_names<'a>(
    addresses: impl Iterator<Item = (&'a IpAddr, &'a Activity)>,
) -> impl Iterator<Item = (&'a IpAddr, &'a Activity)> {
    let mut found: Vec<_> = addresses.collect();
    found.sort_by_key(|(source, activity)| (std::cmp::Reverse(activity.names.len()), **source));
    found.into_iter().take(SEEN_ADDRESSES_MAX)
}

fn remove_inactive(all: &mut HashMap<IpAddr, Activity>) {
    let mut last: Vec<(i64, IpAddr)> = all.iter().map(|(source, activity)| (activity.last_ms, *source)).collect();
    let tenth = last.len() / 10;
    last.select_nth_unstable(tenth);
    for (_, source) in last.drain(..=tenth) {
        all.remove(&source);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const PRINTERS: &str = "printers";

    fn ip(number: u32) -> IpAddr {
        IpAddr::from(number.to_be_bytes())
    }

    /// Records messages with `names` HELO names and `senders` senders from one address. Returns the messages after
    /// which it counted as shared, and the list of shared addresses.
    fn send(names: u32, senders: u32, at_ms: i64) -> (Vec<u32>, Vec<SharedAddress>) {
        let (addresses, range) = (SharedAddresses::default(), "10.0.0.0/24".parse().unwrap());
        let reported = (0..names.max(senders) * 3).filter(|turn| {
            let helo = format!("Printer-{}.example", turn % names);
            addresses.record(ip(7), (PRINTERS, range), &helo, &(turn % senders), at_ms).is_some()
        });
        (reported.collect(), addresses.list(at_ms))
    }

    #[test]
    fn many_names_and_many_senders_mean_many_devices() {
        let (reported, known) = send(12, 30, 5);
        assert_eq!(reported, [9], "once, as soon as there are ten of both");
        let range = "10.0.0.0/24".parse().unwrap();
        let expected = SharedAddress { source: ip(7), connector: PRINTERS.into(), range, names: 12, senders: 30 };
        assert_eq!(known, [expected]);
        // A server with many users has one name. A device that numbers its own names has one sender.
        assert_eq!(send(1, 90, 5), (vec![], vec![]));
        assert_eq!(send(90, 1, 5), (vec![], vec![]));
    }

    #[test]
    fn nodes_count_the_same_names_once() {
        let seen = |names: std::ops::Range<u32>| {
            let (addresses, range) = (SharedAddresses::default(), "10.0.0.0/24".parse().unwrap());
            for name in names {
                addresses.record(ip(7), (PRINTERS, range), &format!("pc{name}"), &name, 5);
            }
            assert_eq!(addresses.seen(DAY_MS + 5), [], "another day");
            addresses.seen(5)
        };
        let (one, other) = (seen(0..8), seen(4..12));
        let all: std::collections::BTreeSet<_> = one[0].names.iter().chain(&other[0].names).collect();
        assert_eq!((one[0].names.len(), all.len()), (8, 12));
        assert_eq!(seen(0..2), [], "two names are no sign of many devices");
    }

    #[test]
    fn names_ignore_case_and_are_counted_up_to_100() {
        let (addresses, range) = (SharedAddresses::default(), "10.0.0.7".parse().unwrap());
        for turn in 0..20_u8 {
            let helo = if turn % 2 == 0 { "SCANNER" } else { "scanner" };
            assert_eq!(addresses.record(ip(7), (PRINTERS, range), helo, &turn, 0), None);
        }
        assert_eq!(send(500, 500, 0).1[0].names, COUNTED_MAX);
    }

    #[test]
    fn shared_address_is_reported_daily_and_listed_for_two_days() {
        let (addresses, range) = (SharedAddresses::default(), "10.0.0.7".parse().unwrap());
        let record =
            |turn: u32, at_ms| addresses.record(ip(7), (PRINTERS, range), &turn.to_string(), &turn, at_ms).is_some();
        assert!((0..20).any(|turn| record(turn, 0)));
        assert!(!record(1, DAY_MS), "a new day starts with one name");
        assert_eq!(addresses.list(DAY_MS).len(), 1, "it was shared yesterday");
        assert!((2..20).any(|turn| record(turn, DAY_MS + 1)));
        assert!(!record(1, 2 * DAY_MS + 1));
        assert!(!record(1, 3 * DAY_MS + 1));
        assert_eq!(addresses.list(3 * DAY_MS + 1), [], "two quiet days");
        assert_eq!(addresses.list(9 * DAY_MS), []);
    }

    #[test]
    fn inactive_addresses_are_removed_first() {
        let (addresses, range) = (SharedAddresses::default(), RemoteIpRange::all_v4());
        let flood = u32::try_from(3 * ADDRESSES_MAX).unwrap();
        for number in 0..flood {
            addresses.record(ip(number), ("default", range), "x", &0, i64::from(number));
        }
        let all = addresses.lock();
        assert!(all.len() <= ADDRESSES_MAX && all.len() > ADDRESSES_MAX / 2);
        assert!(all.contains_key(&ip(flood - 1)) && !all.contains_key(&ip(0)));
    }
}
