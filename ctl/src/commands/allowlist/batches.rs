//! Divides a long list of ranges into changes that fit into the Raft log, and the changes into trials that fit into a
//! request. Notes can be long, so bytes count as well as ranges.

use posthouse_policy::state::HISTORY_OBJECTS_MAX;

use crate::commands::shared::ranges::BATCH;

/// Ranges of one change in a list that is too long for the history.
pub(super) const LARGE_BATCH: usize = 5_000;
/// Their bytes. As JSON they stay below the 4 MiB of a Raft log entry.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Changes that are tried in one request.
const TRIED_MAX: usize = 8;
/// Their bytes. A request has at most 4 MiB.
const TRIED_BYTES_MAX: usize = 3 << 20;

/// The ranges of each change, for each trial. `bytes` is the size of a range with its texts.
pub(super) fn in_trials(ranges: &[String], bytes: impl Fn(&String) -> usize) -> Vec<Vec<&[String]>> {
    let is_short = ranges.len() <= HISTORY_OBJECTS_MAX / 2;
    let ranges_max = if is_short { BATCH } else { LARGE_BATCH };
    let batches = split(ranges, ranges_max, BATCH_BYTES_MAX, &bytes);
    let trials = split(&batches, TRIED_MAX, TRIED_BYTES_MAX, |batch| batch.iter().map(&bytes).sum());
    trials.into_iter().map(<[_]>::to_vec).collect()
}

/// Consecutive parts within both limits. An item above `bytes_max` is a part of its own.
fn split<T>(mut items: &[T], count_max: usize, bytes_max: usize, bytes: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut parts = Vec::new();
    while let Some(first) = items.first() {
        let mut count = 1;
        let mut total = bytes(first);
        for item in items.iter().take(count_max).skip(1) {
            total += bytes(item);
            if total > bytes_max {
                break;
            }
            count += 1;
        }
        let (part, rest) = items.split_at(count);
        parts.push(part);
        items = rest;
    }
    parts
}
