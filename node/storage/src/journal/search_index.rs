//! Lets a search skip the times in which tracking has nothing for it. Each Bloom filter covers consecutive entries of
//! one journal. Entries of tracking never change, so a filter stays true, and the writers of journals need not know of
//! the index. Only one task may extend and sweep it; it needs no turn.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use posthouse_runtime::system::small_in_simulation;
use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

use super::bloom::BloomFilter;
use super::store::{FILTER, LOCAL, local_key};
use super::{JournalError, JournalId, JournalStore, Kind, time_key};

/// It follows the filters, so that one iterator reads both as of the same moment.
const COVERAGE_KEY: [u8; 2] = [FILTER, u8::MAX];
/// The time that one filter covers at most. A search reads all of it if the filter has its terms.
const FILTER_MS_MAX: i64 = 15 * 60_000;
/// Entries that one step of the work reads at most, and their bytes.
const STEP_ENTRIES_MAX: usize = if cfg!(test) { 7 } else { 20_000 };
const STEP_BYTES_MAX: usize = 4 << 20;
/// A search that meets so many entries without a filter asks for filters.
const WANTED_FROM: usize = small_in_simulation(1_000, 10);
/// With more entries that no filter covers, listing them would take too long, and a search reads its whole period.
const UNCOVERED_MAX: usize = if cfg!(test) { 2 * WANTED_FROM } else { 250_000 };
/// Times that lie closer together are read with one iterator.
const PAUSE_MS_MIN: i64 = 60_000;

/// Which entries the filters cover.
#[derive(Default, Serialize, Deserialize)]
struct IndexCoverage {
    /// Older entries were deleted once. Another node may send them again, so they are not covered.
    from_ms: i64,
    /// The last number that is covered.
    numbers: BTreeMap<JournalId, u64>,
}

impl JournalStore {
    /// Whether a search has asked for more filters since the last call. It does not block.
    pub fn take_wish_for_index(&self) -> bool {
        self.is_index_wanted.swap(false, Ordering::Relaxed)
    }

    /// Covers the next entries of a journal. `add` adds the terms of a value to the filter, and returns whether it had
    /// any. Returns whether more entries are left.
    pub(crate) fn extend_index(
        &self,
        id: JournalId,
        add: impl Fn(&[u8], &mut BloomFilter) -> bool,
    ) -> Result<bool, JournalError> {
        let mut coverage = self.index_coverage()?.unwrap_or_default();
        let replicas = self.replicas();
        coverage.numbers.retain(|id, _| replicas.contains_key(id));
        // Beyond the position, entries with smaller numbers can still arrive.
        let position = replicas.get(&id).map_or(0, |replica| replica.head.position);
        if position <= coverage.last(id) {
            return Ok(false);
        }
        // Deletions are read before the entries and after them, because a repeated pull takes them back.
        coverage.from_ms = coverage.from_ms.max(self.tracking_deleted_before());

        let mut covered = position;
        let mut filter = BloomFilter::default();
        let mut times: Option<RangeInclusive<i64>> = None;
        let mut bytes = 0;
        for (count, item) in self.ordered(id, coverage.last(id) + 1..position.saturating_add(1))?.enumerate() {
            let (number, kind, key) = item?;
            if count >= STEP_ENTRIES_MAX || bytes >= STEP_BYTES_MAX || filter.is_full() {
                covered = number - 1;
                break;
            }
            if kind != Kind::TRACKING {
                continue;
            }
            let Some(row) = self.get(kind, &key, id)? else { continue };
            bytes += row.value().len();
            if !add(row.value(), &mut filter) {
                continue;
            }
            let (first, last) = times.clone().map_or((row.at_ms, row.at_ms), RangeInclusive::into_inner);
            let wider = first.min(row.at_ms)..=last.max(row.at_ms);
            if wider.end().saturating_sub(*wider.start()) > FILTER_MS_MAX {
                covered = number - 1;
                break;
            }
            times = Some(wider);
        }

        let mut batch = WriteBatch::default();
        if let Some(times) = times {
            let key = [time_key(*times.end()), time_key(*times.start()), id.to_be_bytes(), covered.to_be_bytes()];
            batch.put(local_key(FILTER, key.as_flattened()), filter.into_bytes());
        }
        coverage.numbers.insert(id, covered);
        self.write_index(batch, coverage)?;
        Ok(covered < position)
    }

    /// Deletes the filters of tracking that was deleted.
    pub fn sweep_index(&self) -> Result<(), JournalError> {
        let Some(mut coverage) = self.index_coverage()? else { return Ok(()) };
        coverage.from_ms = coverage.from_ms.max(self.tracking_deleted_before());
        let mut batch = WriteBatch::default();
        for item in self.range(LOCAL, vec![FILTER]..local_key(FILTER, &time_key(coverage.from_ms)), false)? {
            batch.delete(item?.0);
        }
        if batch.is_empty() { Ok(()) } else { self.write_index(batch, coverage) }
    }

    /// The parts of `period` that a search must read, oldest first: those whose filter passes `may_match`, and those
    /// that no filter covers.
    pub(crate) fn times_to_search(
        &self,
        period: RangeInclusive<i64>,
        may_match: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<RangeInclusive<i64>>, JournalError> {
        let mut stored = self.range(LOCAL, local_key(FILTER, &time_key(*period.start()))..vec![FILTER + 1], true)?;
        let coverage = stored.next().transpose()?.and_then(|(_, value)| IndexCoverage::parse(&value));
        let Some(mut times) = self.uncovered_times(&coverage.unwrap_or_default())? else { return Ok(vec![period]) };
        for item in stored {
            let (key, filter) = item?;
            if let [last, first, ..] = key[1..].as_chunks().0
                && may_match(&filter)
            {
                times.push(i64::from_be_bytes(*first)..=i64::from_be_bytes(*last));
            }
        }
        Ok(joined(times, &period))
    }

    /// `None` if they are too many.
    fn uncovered_times(&self, coverage: &IndexCoverage) -> Result<Option<Vec<RangeInclusive<i64>>>, JournalError> {
        let replicas = self.replicas();
        let untouched = replicas.iter().filter(|(id, _)| coverage.last(**id) == 0);
        let sizes = untouched.filter_map(|(_, replica)| replica.sizes.get(&Kind::TRACKING));
        if sizes.map(|(entries, _)| entries).sum::<u64>() > UNCOVERED_MAX as u64 {
            self.is_index_wanted.store(true, Ordering::Relaxed);
            return Ok(None);
        }

        let before_index = 0..=coverage.from_ms - 1;
        let mut times = vec![before_index];
        let mut count = 0;
        for (id, _) in replicas.iter().filter(|(id, replica)| replica.highest > coverage.last(**id)) {
            for item in self.ordered(*id, coverage.last(*id) + 1..u64::MAX)? {
                let (_, kind, key) = item?;
                count += 1;
                if count == WANTED_FROM {
                    self.is_index_wanted.store(true, Ordering::Relaxed);
                }
                if count > UNCOVERED_MAX {
                    return Ok(None);
                }
                if kind == Kind::TRACKING
                    && let Some(time) = key.first_chunk()
                {
                    let at_ms = i64::from_be_bytes(*time);
                    times.push(at_ms..=at_ms);
                }
            }
        }
        Ok(Some(times))
    }

    fn tracking_deleted_before(&self) -> i64 {
        let replicas = self.lock();
        let deleted = replicas.values().filter_map(|replica| replica.deleted.get(&Kind::TRACKING));
        deleted.map(|deleted| deleted.before_ms).max().unwrap_or(0)
    }

    fn index_coverage(&self) -> Result<Option<IndexCoverage>, JournalError> {
        Ok(self.db.get(COVERAGE_KEY)?.and_then(|value| IndexCoverage::parse(&value)))
    }

    fn write_index(&self, mut batch: WriteBatch, mut coverage: IndexCoverage) -> Result<(), JournalError> {
        coverage.from_ms = coverage.from_ms.max(self.tracking_deleted_before());
        batch.put(COVERAGE_KEY, serde_json::to_vec(&coverage).map_err(|error| JournalError::Io(error.to_string()))?);
        self.write(batch, [])
    }
}

impl IndexCoverage {
    fn parse(stored: &[u8]) -> Option<Self> {
        serde_json::from_slice(stored).ok()
    }

    fn last(&self, journal: JournalId) -> u64 {
        self.numbers.get(&journal).copied().unwrap_or(0)
    }
}

/// Cuts times to a period, sorts them, and joins neighbours.
fn joined(mut times: Vec<RangeInclusive<i64>>, period: &RangeInclusive<i64>) -> Vec<RangeInclusive<i64>> {
    times.sort_unstable_by_key(|time| *time.start());
    let cut = times.into_iter().map(|time| *time.start().max(period.start())..=*time.end().min(period.end()));
    let mut joined: Vec<RangeInclusive<i64>> = Vec::new();
    for time in cut.filter(|time| !time.is_empty()) {
        match joined.last_mut() {
            Some(last) if time.start().saturating_sub(*last.end()) < PAUSE_MS_MIN => {
                *last = *last.start()..=*last.end().max(time.end());
            }
            _ => joined.push(time),
        }
    }
    joined
}
