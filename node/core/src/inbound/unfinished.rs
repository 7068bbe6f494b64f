//! Counts the transfers that devices begin and never end, for each front, until a message passes that front again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use posthouse_proto::v1;
use tokio::time::Instant;

/// A device whose last transfer failed longer ago is forgotten.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);
/// A smaller message fits into one packet, and also passes a link that loses large packets.
const PACKET_BYTES: u64 = 1500;
/// Failed transfers beside those of the device that has the most, which may have a bad cable.
const OF_OTHER_DEVICES_MIN: u64 = 2;
const FRONTS_MAX: usize = 64;
/// For each front. The device that has failed longest ago makes room.
const DEVICES_MAX: usize = 16;

/// Where and how a transfer has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    SilentInHandshake,
    SilentInData,
    BrokenInData,
}

/// By the name of the front; the empty name stands for clients that connect to the node itself.
#[derive(Debug, Default)]
pub(super) struct Unfinished(BTreeMap<String, Way>);

#[derive(Debug)]
struct Way {
    transfers: u64,
    first: Instant,
    last: Instant,
    newest: (IpAddr, Stop),
    /// Whether a client went silent, as it seems to when its packets are lost.
    has_silence: bool,
    /// The failed transfers of each device, and the time of the last.
    devices: BTreeMap<IpAddr, (u64, Instant)>,
}

impl Stop {
    pub(super) fn cause(self) -> &'static str {
        match self {
            Self::SilentInHandshake => "nothing more arrived in the TLS handshake",
            Self::SilentInData => "nothing more arrived in the middle of a message",
            Self::BrokenInData => "the connection ended in the middle of a message",
        }
    }
}

impl Unfinished {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, front: &str, device: IpAddr, stop: Stop, now: Instant) {
        self.forget(now);
        if self.0.len() >= FRONTS_MAX && !self.0.contains_key(front) {
            return;
        }
        let (newest, devices) = ((device, stop), BTreeMap::new());
        let none = Way { transfers: 0, first: now, last: now, newest, has_silence: false, devices };
        let way = self.0.entry(front.to_owned()).or_insert(none);
        way.transfers += 1;
        way.last = now;
        way.newest = newest;
        way.has_silence |= stop != Stop::BrokenInData;
        way.count_device(device, now);
    }

    /// A message of so many bytes has arrived through this front.
    pub(super) fn passed(&mut self, front: &str, bytes: u64) {
        if self.0.get(front).is_some_and(|way| bytes > PACKET_BYTES || !way.has_silence) {
            self.0.remove(front);
        }
    }

    /// The fronts through which transfers of several devices have failed.
    pub(super) fn list(&mut self, now: Instant) -> Vec<v1::Refusing> {
        self.forget(now);
        let ways = self.0.iter().filter(|(_, way)| way.of_other_devices() >= OF_OTHER_DEVICES_MIN);
        let told = ways.map(|(front, way)| v1::Refusing {
            noun: "front".to_owned(),
            name: front.clone(),
            refusals: way.transfers,
            first_secs_ago: now.duration_since(way.first).as_secs(),
            last_secs_ago: now.duration_since(way.last).as_secs(),
            cause: format!("{}, last from {}", way.newest.1.cause(), way.newest.0),
        });
        told.collect()
    }

    fn forget(&mut self, now: Instant) {
        for way in self.0.values_mut() {
            way.devices.retain(|_, (_, last)| now.duration_since(*last) < REMEMBERED_FOR);
        }
        self.0.retain(|_, way| !way.devices.is_empty());
    }
}

impl Way {
    fn count_device(&mut self, device: IpAddr, now: Instant) {
        let (transfers, last) = self.devices.entry(device).or_insert((0, now));
        *transfers += 1;
        *last = now;

        if self.devices.len() > DEVICES_MAX
            && let Some((&oldest, _)) = self.devices.iter().min_by_key(|(_, (_, last))| *last)
        {
            self.devices.remove(&oldest);
        }
    }

    fn of_other_devices(&self) -> u64 {
        let counts = || self.devices.values().map(|(transfers, _)| *transfers);
        counts().sum::<u64>() - counts().max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(devices: impl IntoIterator<Item = u8>, stop: Stop, now: Instant) -> Unfinished {
        let mut unfinished = Unfinished::default();
        for device in devices {
            unfinished.add("f1", [10, 0, 0, device].into(), stop, now);
        }
        unfinished
    }

    #[test]
    fn the_device_with_most_failures_proves_nothing() {
        let now = Instant::now();
        let cases = [(&[1, 1, 1, 1][..], 0), (&[1, 1, 1, 2], 0), (&[1, 1, 2, 2], 1), (&[1, 2, 3], 1)];
        for (devices, fronts) in cases {
            let mut unfinished = failed(devices.iter().copied(), Stop::SilentInData, now);
            assert_eq!(unfinished.list(now).len(), fronts, "{devices:?}");
        }
    }

    #[test]
    fn only_a_large_message_through_the_same_front_ends_silence() {
        for (stop, front, bytes, is_ended) in [
            (Stop::SilentInData, "f1", 3000, true),
            (Stop::SilentInData, "f1", 500, false),
            (Stop::SilentInData, "f2", 3000, false),
            (Stop::BrokenInData, "f1", 500, true),
        ] {
            let mut unfinished = failed([1, 2, 3], stop, Instant::now());
            unfinished.passed(front, bytes);
            assert_eq!(unfinished.is_empty(), is_ended, "{stop:?} {front} {bytes}");
        }
    }

    #[test]
    fn the_table_is_bounded_and_forgets() {
        let now = Instant::now();
        let mut unfinished = failed(0..200, Stop::SilentInData, now);
        assert_eq!((unfinished.0["f1"].devices.len(), unfinished.list(now)[0].refusals), (DEVICES_MAX, 200));

        for front in 0..200 {
            unfinished.add(&front.to_string(), [10, 0, 0, 1].into(), Stop::SilentInData, now);
        }
        assert_eq!(unfinished.0.len(), FRONTS_MAX);

        unfinished.list(now + REMEMBERED_FOR);
        assert!(unfinished.is_empty());
    }
}
