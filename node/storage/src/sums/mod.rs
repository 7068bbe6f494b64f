//! The counts behind reports. Sessions and the spool add to a table in memory; the journal's writer takes that table
//! each second and adds it to the pages of the hour.

mod counts;
mod names;
mod report;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use posthouse_smtp::mail::ReversePath;

pub use counts::{Count, Counts, DELIVERY_BOUNDS_MS, OTHER, Table};
pub use report::Reports;

use crate::journal::{Entry, HOUR_MS, JournalError, JournalId, JournalStore, Kind, time_key};

/// Names of a dimension that a node counts in an hour. Further names count as [`OTHER`].
const NAMES_MAX: usize = 5_000;
/// Names on a page. A page is written whole when one of them changes.
const PAGE_NAMES: usize = 32;
/// Devices whose counts wait beside the tables of an hour.
const DEVICES_MAX: usize = 256;
/// Hours that may wait in memory while the disk takes no writes.
const HOURS_MAX: usize = 3;

/// What names are counted by. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dimension {
    Device = 0,
    Login = 1,
    Connector = 2,
    Sender = 3,
    Domain = 4,
    Route = 5,
}

impl Dimension {
    pub const ALL: [Self; 6] = [Self::Device, Self::Login, Self::Connector, Self::Sender, Self::Domain, Self::Route];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        ["device", "login", "connector", "sender", "domain", "route"][self as usize]
    }
}

/// What was counted and is not in the journal yet.
#[derive(Default)]
pub struct Sums(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    hours: BTreeMap<i64, Hour>,
    /// Of the cluster's time zone. In some zones an hour does not begin with an hour of UTC.
    offset_ms: i64,
    has_dropped: bool,
}

/// The counts of an hour.
#[derive(Default)]
pub struct Hour {
    pub total: Counts,
    names: [Table; 6],
    /// Not in `total` and `names` yet. A device mostly repeats its names, so a message changes one row instead of five.
    devices: BTreeMap<IpAddr, DeviceCounts>,
}

struct DeviceCounts {
    login: String,
    connector: String,
    sender: ReversePath,
    counts: Counts,
}

impl Hour {
    /// The counts of a name, in lower case.
    pub fn of(&mut self, dimension: Dimension, name: &str) -> &mut Counts {
        let table = &mut self.names[dimension as usize];
        match dimension {
            Dimension::Login | Dimension::Sender | Dimension::Domain
                if name.bytes().any(|byte| byte.is_ascii_uppercase()) =>
            {
                table.row(name.to_ascii_lowercase().as_bytes(), NAMES_MAX)
            }
            _ => table.row(name.as_bytes(), NAMES_MAX),
        }
    }

    pub fn other(&mut self, dimension: Dimension) -> &mut Counts {
        self.names[dimension as usize].row(OTHER, usize::MAX)
    }

    /// Adds to the total, and to the device, login, connector and sender.
    pub fn add(&mut self, names: [&str; 4], counts: &Counts) {
        self.total.add(counts);
        Dimension::ALL.into_iter().zip(names).for_each(|(dimension, name)| self.of(dimension, name).add(counts));
    }

    /// The same for a message.
    pub(crate) fn add_message(
        &mut self,
        device: IpAddr,
        (login, connector, sender): (&str, &str, &ReversePath),
        counts: Counts,
    ) {
        let known = self.devices.get_mut(&device);
        if let Some(known) =
            known.filter(|known| known.login == login && known.connector == connector && known.sender == *sender)
        {
            return known.counts.add(&counts);
        }
        let new =
            DeviceCounts { login: login.to_owned(), connector: connector.to_owned(), sender: sender.clone(), counts };
        if let Some(earlier) = self.devices.insert(device, new) {
            self.add_device(device, &earlier);
        } else if self.devices.len() >= DEVICES_MAX {
            self.add_devices();
        }
    }

    fn add_devices(&mut self) {
        std::mem::take(&mut self.devices).iter().for_each(|(device, known)| self.add_device(*device, known));
    }

    fn add_device(&mut self, device: IpAddr, known: &DeviceCounts) {
        self.add([&device.to_string(), &known.login, &known.connector, &known.sender.text()], &known.counts);
    }
}

/// The page of each name in the last hours of one journal.
#[derive(Default)]
pub struct Pages(BTreeMap<i64, [Places; 6]>);

type Places = HashMap<Box<[u8]>, usize>;

impl Sums {
    pub fn set_offset(&self, offset_secs: i32) {
        self.lock().offset_ms = i64::from(offset_secs) * 1000;
    }

    /// Counts in the hour of a time.
    pub fn count(&self, at_ms: i64, count: impl FnOnce(&mut Hour)) {
        let mut waiting = self.lock();
        let hour_ms = at_ms - (at_ms + waiting.offset_ms).rem_euclid(HOUR_MS);
        if waiting.hours.len() >= HOURS_MAX && !waiting.hours.contains_key(&hour_ms) {
            waiting.has_dropped = true;
        } else {
            count(waiting.hours.entry(hour_ms).or_default());
        }
    }

    /// Takes the counts, as the changed pages of `journal`. Returns whether counts were dropped. Blocking.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn take(
        &self,
        store: &JournalStore,
        journal: JournalId,
        pages: &mut Pages,
        entries: &mut Vec<Entry>,
    ) -> Result<bool, JournalError> {
        let (hours, has_dropped) = {
            let mut waiting = self.lock();
            (std::mem::take(&mut waiting.hours), std::mem::take(&mut waiting.has_dropped))
        };
        for (at_ms, mut hour) in hours {
            hour.add_devices();
            let mut add = |kind, key: Vec<u8>, rows: Vec<(&[u8], &Counts)>| {
                let known = store.get(kind, &key, journal)?;
                let value = counts::added(known.as_ref().map_or(&[], |known| known.value()), rows);
                entries.push(Entry { kind, key, at_ms, value });
                Ok::<_, JournalError>(())
            };
            add(Kind::TOTALS, time_key(at_ms).to_vec(), vec![(b"", &hour.total)])?;
            // A name on two pages still adds up, so old hours can be forgotten.
            pages.0.retain(|known_ms, _| known_ms.abs_diff(at_ms) <= HOUR_MS as u64);
            let places = pages.0.entry(at_ms).or_default();
            for ((dimension, table), places) in (0_u8..).zip(&hour.names).zip(places) {
                let mut changed = BTreeMap::<u16, Vec<_>>::new();
                for (name, counts) in table.rows() {
                    let next = places.len();
                    let (name, place) = match places.get(name) {
                        Some(place) => (name, *place),
                        None if next < NAMES_MAX => (name, *places.entry(name.into()).or_insert(next)),
                        None => (OTHER, NAMES_MAX),
                    };
                    changed.entry((place / PAGE_NAMES) as u16).or_default().push((name, counts));
                }
                for (page, rows) in changed {
                    add(Kind::NAMES, [&time_key(at_ms)[..], &[dimension], &page.to_be_bytes()].concat(), rows)?;
                }
            }
        }
        Ok(has_dropped)
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
