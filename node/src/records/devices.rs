//! A record for each client address: when it was seen, what it called itself, and its messages and refusals by day.
//! Each node keeps its own records in memory and writes them to a file. A killed process loses the newest counts.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_runtime::clock::now_ms;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::{Scope, run_blocking};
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
                    () = tokio::time::sleep(WRITE_INTERVAL) => {}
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

    /// Counts an accepted message.
    pub fn count_message(&self, source: IpAddr, message: LastMessage) {
        let (source, day) = (source.to_canonical(), self.day(message.at_ms));
        let mut shard = self.shard(source);
        let Shard { sending, refused } = &mut *shard;
        let known = refused.remove(&source);
        let device = place(sending, source, SENDING_MAX, known);
        device.seen(message.at_ms, day);
        device.sent[0] = device.sent[0].saturating_add(1);
        device.last_message = Some(message);
        self.0.is_changed.store(true, Ordering::Relaxed);
    }

    pub(super) fn count_refusal(&self, refusal: Refusal) {
        let (source, day) = (refusal.source.to_canonical(), self.day(refusal.at_ms));
        let mut shard = self.shard(source);
        let Shard { sending, refused } = &mut *shard;
        let device = sending.get_mut(&source).unwrap_or_else(|| place(refused, source, REFUSED_MAX, None));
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

    /// The day of a time: days since 1970 in the cluster's zone.
    #[must_use]
    pub fn day(&self, at_ms: i64) -> i32 {
        let local_ms = at_ms.saturating_add(i64::from(self.0.offset_secs.load(Ordering::Relaxed)) * 1000);
        i32::try_from(local_ms.div_euclid(DAY_MS)).unwrap_or(0)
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
        let file = match std::fs::File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Err(error) => return tracing::warn!(path = %path.display(), %error, "the file of devices cannot be read"),
        };
        for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
            let Ok((address, device)) = serde_json::from_slice::<(IpAddr, Device)>(&line) else { continue };
            let mut shard = self.shard(address);
            match device.last_message {
                Some(_) => place(&mut shard.sending, address, SENDING_MAX, Some(device)),
                None => place(&mut shard.refused, address, REFUSED_MAX, Some(device)),
            };
        }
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

/// The record of `source` in a shard of a table with at most `max` records. A new record is `known`, and replaces the
/// record that was seen longest ago if the shard is full.
fn place(shard: &mut HashMap<IpAddr, Device>, source: IpAddr, max: usize, known: Option<Device>) -> &mut Device {
    // Addresses do not spread evenly over the shards.
    if shard.len() >= max / SHARDS * 9 / 8 && !shard.contains_key(&source) {
        let oldest = shard.iter().map(|(address, device)| (device.last_ms, *address)).min();
        oldest.map(|(_, address)| shard.remove(&address));
    }
    shard.entry(source).or_insert_with(|| known.unwrap_or_default())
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
            devices.count_message(source, message(1000 * DAY_MS + hour * 3_600_000));
        }
        let (_, device) = &devices.list(|_| true)[0];
        assert_eq!((device.day, &device.sent[..5]), (1003, &[1, 0, 1, 2, 0][..]));
    }

    #[test]
    fn refused_addresses_displace_no_device() {
        let devices = Devices::default();
        devices.count_refusal(refusal("10.0.0.1", "A", 5));
        devices.count_message("10.0.0.1".parse().unwrap(), message(6));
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
            devices.count_message(source.parse().unwrap(), message(at_ms));
        }
        assert_eq!(devices.save(&path), 2);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[3] = 0xff;
        std::fs::write(&path, bytes).unwrap();
        let loaded = Devices::default();
        loaded.load(&path);
        assert_eq!(loaded.list(|_| true), devices.list(|address| address.to_string() == "10.0.0.2"));
    }
}
