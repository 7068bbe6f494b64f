//! Adds up the pages of all journals. The tables of past days and months are cached on this disk. Each carries a hash
//! of the stamps of its hours, so a page that comes late or is deleted makes the table invalid. Blocking.

use std::ops::Range;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan, Unit};

use super::counts::decode;
use super::{Counts, Dimension, Table};
use crate::journal::{HOUR_MS, JournalError, JournalStore, Kind, time_key};

/// Names in the table of a period. Further names count as `OTHER`.
const NAMES_MAX: usize = 100_000;

/// Reports in a time zone.
pub struct Reports<'a> {
    pub store: &'a JournalStore,
    pub zone: TimeZone,
    pub now_ms: i64,
}

impl Reports<'_> {
    /// The month, day or else hour around a time.
    #[must_use]
    pub fn around(zone: &TimeZone, unit: Unit, at_ms: i64) -> Range<i64> {
        let time = Timestamp::from_millisecond(at_ms).unwrap_or_default();
        let date = zone.to_datetime(time).date();
        let (first, length) = match unit {
            Unit::Month => (date.first_of_month(), 1.month()),
            Unit::Day => (date, 1.day()),
            _ => {
                let start = at_ms - (at_ms + i64::from(zone.to_offset(time).seconds()) * 1000).rem_euclid(HOUR_MS);
                return start..start + HOUR_MS;
            }
        };
        let [start, end] = [first, first.saturating_add(length)]
            .map(|date| date.to_zoned_datetime(zone.clone()).map_or(at_ms, |time| time.timestamp().as_millisecond()));
        start..end.max(at_ms + 1)
    }

    /// The parts of `period` in each month, day or hour.
    pub fn split(zone: &TimeZone, unit: Unit, mut period: Range<i64>) -> impl Iterator<Item = Range<i64>> {
        std::iter::from_fn(move || {
            let part = period.start..Self::around(zone, unit, period.start).end.min(period.end);
            period.start = part.end;
            Some(part).filter(|part| !part.is_empty())
        })
    }

    /// The counts of the hours that begin in `period`.
    ///
    /// # Errors
    /// When the disk fails, as the following functions.
    pub fn total(&self, period: &Range<i64>) -> Result<Counts, JournalError> {
        let mut total = Counts::default();
        for row in self.store.scan(Kind::TOTALS, (&time_key(period.start), &time_key(period.end - 1)), false)? {
            decode(row?.value()).for_each(|(_, counts)| total.add(&counts));
        }
        Ok(total)
    }

    /// The same by name.
    pub fn by(&self, dimension: Dimension, period: &Range<i64>) -> Result<Table, JournalError> {
        let mut table = Table::default();
        self.add(&mut table, dimension, &[Unit::Month, Unit::Day], period, &self.store.stamps(period)?)?;
        Ok(table)
    }

    /// Deletes the cached tables that are invalid, or beyond `room` bytes.
    pub fn sweep_cache(&self, room: u64) -> Result<(), JournalError> {
        let stamps = self.store.stamps(&(0..i64::MAX))?;
        self.store.sweep_cache(room, |key, value| {
            let [start, end] = key.as_chunks().0 else { return false };
            value.starts_with(&hash(within(&stamps, &(i64::from_be_bytes(*start)..i64::from_be_bytes(*end)))))
        })
    }

    fn add(
        &self,
        table: &mut Table,
        dimension: Dimension,
        units: &[Unit],
        period: &Range<i64>,
        stamps: &[(i64, u64)],
    ) -> Result<(), JournalError> {
        let Some((unit, smaller)) = units.split_first() else {
            for (hour_ms, _) in stamps {
                let prefix = [&time_key(*hour_ms)[..], &[dimension as u8]].concat();
                for row in self.store.scan(Kind::NAMES, (&prefix, &prefix), false)? {
                    table.add_page(row?.value(), NAMES_MAX);
                }
            }
            return Ok(());
        };
        for part in Self::split(&self.zone, *unit, period.clone()) {
            let stamps = within(stamps, &part);
            if stamps.is_empty() {
                continue;
            }
            if part.end > self.now_ms || part != Self::around(&self.zone, *unit, part.start) {
                self.add(table, dimension, smaller, &part, stamps)?;
                continue;
            }
            let (key, hash) =
                ([&time_key(part.start)[..], &time_key(part.end), &[dimension as u8]].concat(), hash(stamps));
            let cached = match self.store.cached(&key)?.filter(|cached| cached.starts_with(&hash)) {
                Some(cached) => cached,
                None => {
                    let (mut whole, mut encoded) = (Table::default(), hash.to_vec());
                    self.add(&mut whole, dimension, smaller, &part, stamps)?;
                    whole.encode(&mut encoded);
                    // Without the cache the next report is only slower.
                    let _ = self.store.cache(&key, &encoded);
                    encoded
                }
            };
            table.add_page(&cached[hash.len()..], NAMES_MAX);
        }
        Ok(())
    }
}

fn within<'a>(stamps: &'a [(i64, u64)], period: &Range<i64>) -> &'a [(i64, u64)] {
    let place = |at_ms| stamps.partition_point(|(hour_ms, _)| *hour_ms < at_ms);
    stamps.get(place(period.start)..place(period.end)).unwrap_or_default()
}

/// Stamps are random, so their sum is enough.
fn hash(stamps: &[(i64, u64)]) -> [u8; 8] {
    stamps.iter().fold(0_u64, |sum, (_, stamp)| sum.wrapping_add(*stamp)).to_be_bytes()
}
