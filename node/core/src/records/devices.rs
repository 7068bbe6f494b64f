//! A record for each client address: when it was seen, what it called itself, and its messages and refusals by day.
//! Each node keeps its own records in memory and writes them to a file. A killed process loses the newest counts.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_runtime::clock::now_ms;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use serde::{Deserialize, Serialize};

use super::refusals::Refusal;

/// Days with counts.
pub const DAYS: usize = 28;
pub const DAY_MS: i64 = 24 * 3600 * 1000;
/// Each has a lock of its own, so that a session never waits for a copy of all records.
const SHARDS: usize = 32;
/// Devices that have sent a message.
const SENDING_MAX: usize = 50_000;
/// Addresses that were only refused. They have their own limit, so that a port scan displaces no device.
const REFUSED_MAX: usize = 5_000;
/// A device is forgotten after so long without a session.
const KEPT_MS: i64 = 90 * DAY_MS;
/// Connectors in the record of one device.
const USES_MAX: usize = 8;
/// Shortest time between two writes of the file.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// The file is written whole, so the time between two writes grows by this for each device.
const WRITE_INTERVAL_PER_DEVICE: Duration = Duration::from_millis(5);

/// The devices of this node. Clones share them.
#[derive(Clone, Default)]
pub struct Devices(Arc<DeviceTable>);

#[derive(Default)]
struct DeviceTable {
    shards: [Mutex<Shard>; SHARDS],
    /// Of the cluster's time zone, in which days are counted.
    offset_secs: AtomicI32,
    is_changed: AtomicBool,
    /// Messages before this time may be missing in the records: the file is newer, or a table was full.
    complete_since_ms: AtomicI64,
}

/// The first line of the file. Versions without it drop the uses of connectors, and this line with them.
#[derive(Serialize, Deserialize)]
struct Header {
    complete_since_ms: i64,
}

#[derive(Default)]
struct Shard {
    sending: HashMap<IpAddr, Device>,
    refused: HashMap<IpAddr, Device>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Device {
    pub first_ms: i64,
    pub last_ms: i64,
    pub last_message: Option<LastMessage>,
    pub last_refusal: Option<Arc<Refusal>>,
    /// The day of the first counts.
    pub day: i32,
    pub sent: [u32; DAYS],
    pub refused: [u32; DAYS],
    /// The connectors that it has sent through, the last used first.
    pub uses: Vec<ConnectorUse>,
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
}

impl Devices {
    /// Loads the file, and writes changes to it until `scope` ends. `offset_secs` gives that of the cluster's zone.
    pub async fn start(path: PathBuf, offset_secs: impl Fn() -> i32 + Send + 'static, scope: &Scope) -> Self {
        let (devices, path) = (Self::default(), Arc::new(path));
        devices.0.offset_secs.store(offset_secs(), Ordering::Relaxed);
        let (loading, from) = (devices.clone(), Arc::clone(&path));
        run_blocking(move || loading.load(&from)).await;
        let (kept, ended) = (devices.clone(), scope.clone());
        scope.spawn(async move {
            let mut due = tokio::time::Instant::now();
            while !ended.is_ended() {
                tokio::select! {
                    () = tick(WRITE_INTERVAL) => {}
                    () = ended.ended() => {}
                }
                kept.0.offset_secs.store(offset_secs(), Ordering::Relaxed);
                let is_due = ended.is_ended() || tokio::time::Instant::now() >= due;
                if is_due && kept.0.is_changed.swap(false, Ordering::Relaxed) {
                    let (devices, path) = (kept.clone(), Arc::clone(&path));
                    let count = run_blocking(move || devices.save(&path)).await;
                    due = tokio::time::Instant::now() + WRITE_INTERVAL_PER_DEVICE * count;
                }
            }
        });
        devices
    }

    /// Counts an accepted message. `is_outside`: a recipient is not in an accepted domain.
    pub fn count_message(&self, source: IpAddr, message: LastMessage, is_outside: bool) {
        let (source, day) = (source.to_canonical(), self.day(message.at_ms));
        let mut shard = self.shard(source);
        let Shard { sending, refused } = &mut *shard;
        let known = refused.remove(&source);
        let device = self.place(sending, source, SENDING_MAX, known);
        if let Some(forgotten) = device.used(&message, is_outside) {
            self.incomplete_until(forgotten.last_ms);
        }
        device.seen(message.at_ms, day);
        device.sent[0] = device.sent[0].saturating_add(1);
        device.last_message = Some(message);
        self.0.is_changed.store(true, Ordering::Relaxed);
    }

    pub(super) fn count_refusal(&self, refusal: Refusal) {
        let (source, day) = (refusal.source.to_canonical(), self.day(refusal.at_ms));
        let mut shard = self.shard(source);
        let Shard { sending, refused } = &mut *shard;
        let device = sending.get_mut(&source).unwrap_or_else(|| self.place(refused, source, REFUSED_MAX, None));
        device.seen(refusal.at_ms, day);
        device.refused[0] = device.refused[0].saturating_add(1);
        // The commands that a client sends after a refusal are refused too, and would hide the cause.
        let follows = |last: &Arc<Refusal>| last.session_id == refusal.session_id && refusal.reply.starts_with("503 ");
        if !device.last_refusal.as_ref().is_some_and(follows) {
            device.last_refusal = Some(Arc::new(refusal));
        }
        self.0.is_changed.store(true, Ordering::Relaxed);
    }

    /// A copy of the records whose addresses are `wanted`. Blocking: it may be large.
    #[must_use]
    pub fn list(&self, wanted: impl Fn(IpAddr) -> bool) -> Vec<(IpAddr, Device)> {
        let mut found = Vec::new();
        for shard in &self.0.shards {
            let shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            let all = shard.sending.iter().chain(&shard.refused).filter(|(address, _)| wanted(**address));
            found.extend(all.map(|(address, device)| (*address, device.clone())));
        }
        found
    }

    /// The time from which the records have every device that has sent a message.
    #[must_use]
    pub fn complete_since_ms(&self) -> i64 {
        self.0.complete_since_ms.load(Ordering::Relaxed).max(now_ms().saturating_sub(KEPT_MS))
    }

    fn incomplete_until(&self, at_ms: i64) {
        self.0.complete_since_ms.fetch_max(at_ms.saturating_add(1), Ordering::Relaxed);
        self.0.is_changed.store(true, Ordering::Relaxed);
    }

    /// The day of a time: days since 1970 in the cluster's zone.
    #[must_use]
    pub fn day(&self, at_ms: i64) -> i32 {
        let local_ms = at_ms.saturating_add(i64::from(self.0.offset_secs.load(Ordering::Relaxed)) * 1000);
        i32::try_from(local_ms.div_euclid(DAY_MS)).unwrap_or(0)
    }

    /// The record of `source` in a shard of a table with at most `max` records. A new record is `known`, and replaces
    /// the record that was seen longest ago if the shard is full.
    fn place<'a>(
        &self,
        shard: &'a mut HashMap<IpAddr, Device>,
        source: IpAddr,
        max: usize,
        known: Option<Device>,
    ) -> &'a mut Device {
        // Addresses do not spread evenly over the shards.
        if shard.len() >= max / SHARDS * 9 / 8 && !shard.contains_key(&source) {
            let oldest = shard.iter().map(|(address, device)| (device.last_ms, *address)).min();
            if let Some(message) = oldest.and_then(|(_, address)| shard.remove(&address)?.last_message) {
                self.incomplete_until(message.at_ms);
            }
        }
        shard.entry(source).or_insert_with(|| known.unwrap_or_default())
    }

    fn shard(&self, source: IpAddr) -> MutexGuard<'_, Shard> {
        let hash = match source {
            IpAddr::V4(address) => xxhash_rust::xxh3::xxh3_64(&address.octets()),
            IpAddr::V6(address) => xxhash_rust::xxh3::xxh3_64(&address.octets()),
        };
        self.0.shards[hash as usize % SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a line of JSON for each device, and skips what is damaged. Blocking.
    fn load(&self, path: &Path) {
        let is_whole = self.read(path).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "the file of devices cannot be read");
            }
            false
        });
        if !is_whole {
            self.incomplete_until(now_ms());
        }
    }

    /// Returns whether the file has its header and no damaged line.
    fn read(&self, path: &Path) -> std::io::Result<bool> {
        let (mut has_header, mut is_damaged) = (false, false);
        for line in BufReader::new(std::fs::File::open(path)?).split(b'\n') {
            let line = line?;
            if !has_header && let Ok(header) = serde_json::from_slice::<Header>(&line) {
                self.0.complete_since_ms.fetch_max(header.complete_since_ms, Ordering::Relaxed);
                has_header = true;
                continue;
            }
            let Ok((address, device)) = serde_json::from_slice::<(IpAddr, Device)>(&line) else {
                is_damaged = true;
                continue;
            };
            let mut shard = self.shard(address);
            match device.last_message {
                Some(_) => self.place(&mut shard.sending, address, SENDING_MAX, Some(device)),
                None => self.place(&mut shard.refused, address, REFUSED_MAX, Some(device)),
            };
        }
        Ok(has_header && !is_damaged)
    }

    /// Forgets old devices and replaces the file. Returns the number of devices. Blocking.
    fn save(&self, path: &Path) -> u32 {
        let oldest_ms = now_ms().saturating_sub(KEPT_MS);
        for shard in &self.0.shards {
            let mut shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            shard.sending.retain(|_, device| device.last_ms >= oldest_ms);
            shard.refused.retain(|_, device| device.last_ms >= oldest_ms);
        }
        let mut all = self.list(|_| true);
        all.sort_unstable_by_key(|(address, _)| *address);
        let written = durable_file::replace_with(path, Access::Umask, |file| {
            let complete_since_ms = self.0.complete_since_ms.load(Ordering::Relaxed);
            serde_json::to_writer(&mut *file, &Header { complete_since_ms })?;
            file.write_all(b"\n")?;
            all.iter().try_for_each(|device| {
                serde_json::to_writer(&mut *file, device)?;
                file.write_all(b"\n")
            })
        });
        if let Err(error) = written {
            tracing::debug!(path = %path.display(), %error, "the file of devices cannot be written yet");
            self.0.is_changed.store(true, Ordering::Relaxed);
        }
        u32::try_from(all.len()).unwrap_or(u32::MAX)
    }
}

impl Device {
    /// Notes the connector of a message. Returns the use that had to make room.
    fn used(&mut self, message: &LastMessage, is_outside: bool) -> Option<ConnectorUse> {
        let known = self.uses.iter().position(|used| used.connector == message.connector);
        let mut used = match known {
            Some(at) => self.uses.remove(at),
            None => ConnectorUse { connector: message.connector.clone(), ..ConnectorUse::default() },
        };
        used.last_ms = used.last_ms.max(message.at_ms);
        if is_outside || !message.user.is_empty() {
            used.outside_ms = used.outside_ms.max(Some(message.at_ms));
        }
        self.uses.insert(0, used);
        if self.uses.len() > USES_MAX { self.uses.pop() } else { None }
    }

    /// Moves the counts on to `day`. What a clock that was set back counts goes to the newest day.
    fn seen(&mut self, at_ms: i64, day: i32) {
        if self.first_ms == 0 {
            self.first_ms = at_ms;
        }
        self.last_ms = at_ms;
        // A clock that was far ahead must not keep the counts there.
        let passed = if day < self.day - 1 { DAYS } else { usize::try_from(day - self.day).unwrap_or(0).min(DAYS) };
        if passed > 0 {
            self.day = day;
            for counts in [&mut self.sent, &mut self.refused] {
                counts.rotate_right(passed);
                counts[..passed].fill(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use super::*;
    use crate::records::refusals::tests::refusal;

    fn message(at_ms: i64) -> LastMessage {
        LastMessage { at_ms, helo: "scanner".to_owned(), ..LastMessage::default() }
    }

    #[test]
    fn days_are_those_of_the_zone() {
        let (devices, source) = (Devices::default(), "10.0.0.1".parse().unwrap());
        devices.0.offset_secs.store(7200, Ordering::Relaxed);
        for hour in [1, 21, 23, 24 * 3] {
            devices.count_message(source, message(1000 * DAY_MS + hour * 3_600_000), false);
        }
        let (_, device) = &devices.list(|_| true)[0];
        assert_eq!((device.day, &device.sent[..5]), (1003, &[1, 0, 1, 2, 0][..]));
    }

    #[test]
    fn refused_addresses_displace_no_device() {
        let devices = Devices::default();
        devices.count_refusal(refusal("10.0.0.1", "A", 5));
        devices.count_message("10.0.0.1".parse().unwrap(), message(6), false);
        for number in 0..10_000 {
            devices.count_refusal(refusal(&Ipv4Addr::from_bits(number).to_string(), "B", 7));
        }
        let all = devices.list(|_| true);
        assert!((REFUSED_MAX..REFUSED_MAX * 9 / 8).contains(&all.len()), "{}", all.len());
        let (_, kept) = all.iter().find(|(_, device)| device.last_message.is_some()).unwrap();
        assert_eq!((kept.first_ms, kept.refused[0], kept.sent[0]), (5, 1, 1));
    }

    #[test]
    fn a_damaged_line_loses_one_device() {
        let (dir, devices) = (tempfile::tempdir().unwrap(), Devices::default());
        let path = dir.path().join("devices.jsonl");
        for (source, at_ms) in [("10.0.0.1", now_ms()), ("10.0.0.2", now_ms()), ("10.0.0.3", now_ms() - KEPT_MS - 1)] {
            devices.count_message(source.parse().unwrap(), message(at_ms), false);
        }
        assert_eq!(devices.save(&path), 2);
        let mut bytes = std::fs::read(&path).unwrap();
        let second_line = bytes.iter().position(|byte| *byte == b'\n').unwrap();
        bytes[second_line + 4] = 0xff;
        std::fs::write(&path, bytes).unwrap();
        let (loaded, began_ms) = (Devices::default(), now_ms());
        loaded.load(&path);
        assert!(loaded.complete_since_ms() > began_ms, "the lost device may have sent until now");
        assert_eq!(loaded.list(|_| true), devices.list(|address| address.to_string() == "10.0.0.2"));
    }

    #[test]
    fn a_full_table_shortens_the_complete_time() {
        let (dir, began_ms) = (tempfile::tempdir().unwrap(), now_ms() - DAY_MS);
        let (many_devices, many_connectors) = (Devices::default(), Devices::default());
        for number in 0..60_000 {
            many_devices.count_message(Ipv4Addr::from_bits(number).into(), message(began_ms), false);
        }
        for number in 0..=USES_MAX {
            assert!(many_connectors.complete_since_ms() < began_ms);
            let message = LastMessage { connector: number.to_string(), ..message(began_ms) };
            many_connectors.count_message(Ipv4Addr::LOCALHOST.into(), message, false);
        }
        assert_eq!(many_devices.complete_since_ms(), began_ms + 1);
        let (loaded, path) = (Devices::default(), dir.path().join("devices.jsonl"));
        many_connectors.save(&path);
        loaded.load(&path);
        assert_eq!(loaded.complete_since_ms(), began_ms + 1);
    }
}
