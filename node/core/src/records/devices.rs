//! A record for each client address: when it was seen, what it called itself, and its messages and refusals by day.
//! Sessions count in memory. Each journal has what was counted while it was written, and a reader adds the journals.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};

use posthouse_policy::connector::RemoteIpRange;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::journal::{DAY_MS, Entry, JournalError, JournalId, JournalStore, Kind, Retention};
use serde::{Deserialize, Serialize};

use super::refusals::Refusal;
use super::submissions::{self, Submission};
use super::waiting::{Waiting, lock};

/// Days with counts.
pub const DAYS: usize = 28;
const KINDS: [Kind; 2] = [Kind::DEVICE, Kind::REFUSED_DEVICE];

pub type DeviceList = BTreeMap<IpAddr, Device>;

/// The devices that this node counts. Clones share them.
#[derive(Clone, Default)]
pub struct Devices(Arc<DeviceTable>);

#[derive(Default)]
struct DeviceTable {
    sending: Waiting<IpAddr, Device, 50_000>,
    refused: Waiting<IpAddr, Device, 5_000>,
    /// Of the cluster's time zone, in which days are counted.
    offset_secs: AtomicI32,
    settled: Mutex<Arc<Settled>>,
}

/// The sum of the journals that are no longer written.
#[derive(Default)]
struct Settled {
    /// With their last changes.
    journals: BTreeMap<JournalId, u64>,
    devices: DeviceList,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Device {
    pub first_ms: i64,
    pub last_ms: i64,
    pub last_message: Option<LastMessage>,
    pub last_refusal: Option<Arc<Refusal>>,
    /// The node of that refusal. A reader sets it.
    #[serde(skip)]
    pub refused_by: String,
    /// The ids of the nodes that have seen it. A reader sets them.
    #[serde(skip)]
    pub nodes: Vec<u64>,
    /// The day of the first counts.
    pub day: i32,
    pub sent: [u32; DAYS],
    pub refused: [u32; DAYS],
    /// The connectors that it has sent through, the last used first.
    pub uses: Vec<ConnectorUse>,
    /// The newest first. Versions up to 0.4.0 record none.
    pub submissions: Vec<Submission>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectorUse {
    pub connector: String,
    pub last_ms: i64,
    /// The last message with a login, or to a domain that is not accepted.
    pub outside_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastMessage {
    pub at_ms: i64,
    pub helo: String,
    pub sender: String,
    pub connector: String,
    pub user: String,
    /// The name in an unchecked login.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub claimed_user: String,
}

impl Devices {
    /// Counts an accepted message. `is_outside`: a recipient is not in an accepted domain.
    pub fn count_message(&self, source: IpAddr, message: LastMessage, is_outside: bool, ways: Vec<Submission>) {
        self.0.sending.change(source.to_canonical(), |device| {
            let outside_ms = (is_outside || !message.user.is_empty()).then_some(message.at_ms);
            device.used(&message.connector, message.at_ms, outside_ms);
            device.seen(message.at_ms, self.day(message.at_ms));
            device.sent[0] = device.sent[0].saturating_add(1);
            device.last_message = Some(message);
            for way in ways {
                submissions::add(&mut device.submissions, way);
            }
        });
    }

    pub(super) fn count_refusal(&self, refusal: Refusal) {
        self.0.refused.change(refusal.source.to_canonical(), |device| {
            device.seen(refusal.at_ms, self.day(refusal.at_ms));
            device.refused[0] = device.refused[0].saturating_add(1);
            if !device.explains(&refusal) {
                device.last_refusal = Some(Arc::new(refusal));
            }
        });
    }

    /// The day of a time: days since 1970 in the cluster's zone.
    #[must_use]
    pub fn day(&self, at_ms: i64) -> i32 {
        let local_ms = at_ms.saturating_add(i64::from(self.0.offset_secs.load(Ordering::Relaxed)) * 1000);
        i32::try_from(local_ms.div_euclid(DAY_MS)).unwrap_or(0)
    }

    pub(super) fn set_offset(&self, offset_secs: i32) {
        self.0.offset_secs.store(offset_secs, Ordering::Relaxed);
    }

    /// Takes the counts, as the changed entries of `journal`. Returns the kinds of which counts were dropped. Blocking.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn take(
        &self,
        store: &JournalStore,
        journal: JournalId,
        entries: &mut Vec<Entry>,
    ) -> Result<Vec<Kind>, JournalError> {
        let mut dropped = Vec::new();
        for (kind, (counted, has_dropped)) in KINDS.into_iter().zip([self.0.sending.take(), self.0.refused.take()]) {
            dropped.extend(has_dropped.then_some(kind));
            for (address, more) in counted {
                let key = key(address);
                let mut device: Device = match store.get(kind, &key, journal)? {
                    Some(known) => serde_json::from_slice(known.value()).unwrap_or_default(),
                    None => Device { first_ms: first_seen(store, kind, &key)?, ..Device::default() },
                };
                device.seen(more.last_ms, more.day);
                device.last_message = None;
                device.uses.retain(|used| used.last_ms >= more.last_ms - Retention::DEVICE_MS);
                device.submissions.retain(|way| way.last_ms >= more.last_ms - Retention::DEVICE_MS);
                device.add(more);
                entries.push(device.entry(address));
            }
        }
        Ok(dropped)
    }

    /// The devices in `range`, by the journals of one `node` or of all. Blocking.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn list(
        &self,
        store: &JournalStore,
        range: Option<RemoteIpRange>,
        node: Option<&str>,
    ) -> Result<DeviceList, JournalError> {
        let replicas = store.replicas();
        if range.is_some() || node.is_some() {
            let is_wanted = |id| replicas.get(&id).is_some_and(|one| node.is_none_or(|node| one.head.node == node));
            return self.read(store, DeviceList::new(), range, is_wanted);
        }
        let old = replicas.values().filter(|replica| replica.head.complete_to_ms < now_ms() - 60_000);
        let journals: BTreeMap<_, _> = old.map(|replica| (replica.head.id, replica.changed)).collect();
        let mut settled = Arc::clone(&lock(&self.0.settled));
        if settled.journals != journals {
            let devices = self.read(store, DeviceList::new(), None, |id| journals.contains_key(&id))?;
            settled = Arc::new(Settled { journals, devices });
            *lock(&self.0.settled) = Arc::clone(&settled);
        }
        self.read(store, settled.devices.clone(), None, |id| !settled.journals.contains_key(&id))
    }

    fn read(
        &self,
        store: &JournalStore,
        mut found: DeviceList,
        range: Option<RemoteIpRange>,
        is_wanted: impl Fn(JournalId) -> bool,
    ) -> Result<DeviceList, JournalError> {
        let (first, last) = range.map_or(([0; 16], [u8::MAX; 16]), |range| (key(range.first()), key(range.last())));
        let tomorrow = self.day(now_ms()) + 1;
        for kind in KINDS {
            for row in store.scan(kind, (&first, &last), false)? {
                let row = row?;
                let Some(octets) = row.key().first_chunk::<16>().filter(|_| is_wanted(row.journal)) else { continue };
                let address = Ipv6Addr::from(*octets).to_canonical();
                let Ok(mut device) = serde_json::from_slice::<Device>(row.value()) else { continue };
                let replica = store.replica(row.journal).unwrap_or_default();
                device.refused_by.clone_from(&replica.head.node);
                // A clock that was far ahead must not move the counts of other journals out of the last days.
                device.day = if device.day > tomorrow { 0 } else { device.day };
                if range.is_none_or(|range| range.contains(address)) {
                    let sum = found.entry(address).or_default();
                    sum.add(device);
                    if !sum.nodes.contains(&replica.head.node_id) {
                        sum.nodes.push(replica.head.node_id);
                    }
                }
            }
        }
        Ok(found)
    }
}

impl Device {
    pub(super) fn entry(&self, address: IpAddr) -> Entry {
        let kind = if self.last_message.is_some() { Kind::DEVICE } else { Kind::REFUSED_DEVICE };
        Entry {
            kind,
            key: key(address).to_vec(),
            at_ms: self.last_ms,
            value: serde_json::to_vec(self).unwrap_or_default(),
        }
    }

    fn add(&mut self, mut other: Self) {
        self.first_ms = if self.first_ms == 0 { other.first_ms } else { self.first_ms.min(other.first_ms) };
        self.last_ms = self.last_ms.max(other.last_ms);
        self.move_to(other.day);
        other.move_to(self.day);
        for (sums, counts) in [(&mut self.sent, other.sent), (&mut self.refused, other.refused)] {
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        }
        other.uses.iter().for_each(|used| self.used(&used.connector, used.last_ms, used.outside_ms));
        for way in other.submissions {
            submissions::add(&mut self.submissions, way);
        }
        self.last_message =
            self.last_message.take().into_iter().chain(other.last_message).max_by_key(|last| last.at_ms);
        let is_newer =
            |refusal: &Arc<Refusal>| self.last_refusal.as_ref().is_none_or(|last| last.at_ms <= refusal.at_ms);
        if other.last_refusal.as_ref().is_some_and(|refusal| is_newer(refusal) && !self.explains(refusal)) {
            (self.last_refusal, self.refused_by) = (other.last_refusal, other.refused_by);
        }
    }

    /// The commands that a client sends after a refusal are refused too, and would hide the cause.
    fn explains(&self, refusal: &Refusal) -> bool {
        refusal.reply.starts_with("503 ")
            && self.last_refusal.as_ref().is_some_and(|last| last.session_id == refusal.session_id)
    }

    fn used(&mut self, connector: &str, last_ms: i64, outside_ms: Option<i64>) {
        match self.uses.iter_mut().find(|used| used.connector == connector) {
            Some(used) => {
                (used.last_ms, used.outside_ms) = (used.last_ms.max(last_ms), used.outside_ms.max(outside_ms))
            }
            None => self.uses.push(ConnectorUse { connector: connector.to_owned(), last_ms, outside_ms }),
        }
        self.uses.sort_by_key(|used| std::cmp::Reverse(used.last_ms));
    }

    /// Moves the counts on to `day`. What a clock that was set back counts goes to the newest day.
    fn seen(&mut self, at_ms: i64, day: i32) {
        if self.first_ms == 0 {
            self.first_ms = at_ms;
        }
        self.last_ms = at_ms;
        // A clock that was far ahead must not keep the counts there.
        if day < self.day - 1 {
            self.day = 0;
        }
        self.move_to(day);
    }

    fn move_to(&mut self, day: i32) {
        let passed = usize::try_from(day.saturating_sub(self.day)).unwrap_or(0).min(DAYS);
        self.day = self.day.max(day);
        for counts in [&mut self.sent, &mut self.refused] {
            counts.rotate_right(passed);
            counts[..passed].fill(0);
        }
    }
}

/// By the newest entry of another journal, which may expire before the new entry does; 0 without one.
fn first_seen(store: &JournalStore, kind: Kind, key: &[u8]) -> Result<i64, JournalError> {
    let rows: Vec<_> = store.scan(kind, (key, key), false)?.collect::<Result<_, _>>()?;
    let newest = rows.iter().max_by_key(|row| row.at_ms);
    Ok(newest.and_then(|row| serde_json::from_slice::<Device>(row.value()).ok()).map_or(0, |device| device.first_ms))
}

fn key(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}
