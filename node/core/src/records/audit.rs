//! The audit trail: who has signed in, searched, read or changed messages. Changes of the configuration are in the
//! history of the cluster state instead.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use posthouse_storage::journal::{Entry, JournalError, JournalStore, Kind, time_key};
use serde::{Deserialize, Serialize};

use super::waiting::{Waiting, lock};

/// For so long, further pages and repeats of a search belong to its entry.
const RECENT_MS: u64 = 10 * 60 * 1000;
const RECENT_MAX: usize = 256;
/// Further recent failed sign-ins, or refusals by role, are only counted.
const FAILURES_MAX: usize = 50;

/// What a person or script did. The field names are a storage format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Action {
    pub at_ms: i64,
    pub who: String,
    pub role: String,
    pub from: String,
    pub action: String,
    pub filter: String,
    /// The period that was asked for.
    pub since_ms: Option<i64>,
    pub until_ms: Option<i64>,
    /// What was found or changed.
    pub count: u64,
    /// Empty if it has succeeded.
    pub error: String,
}

/// How a call relates to earlier calls with the same filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// It has its own entry.
    Never,
    /// It has no entry unless it finds more, because pages and `--watch` repeat their searches by themselves.
    Search,
    /// Its count is added.
    NextPage,
    /// The same for a page of a search.
    NextOfSearch,
    /// The same for a failed sign-in or a refusal by role, which must not fill the trail.
    Failure,
}

/// The actions that this node records. Clones share them.
#[derive(Clone, Default)]
pub struct AuditTrail {
    /// Sign-ins, exports, changes and refusals.
    deeds: Arc<Part>,
    /// They are kept apart, because a script can make any number of them.
    searches: Arc<Part>,
    /// The number of the next entry.
    next: Arc<AtomicU64>,
}

#[derive(Default)]
struct Part {
    waiting: Waiting<u64, Action, 10_000>,
    /// The newest first, with their numbers.
    recent: Mutex<VecDeque<(u64, Action)>>,
}

impl AuditTrail {
    /// Logs and keeps an action.
    pub fn record(&self, mut new: Action, repeat: Repeat) {
        let part = if matches!(repeat, Repeat::Search | Repeat::NextOfSearch) { &self.searches } else { &self.deeds };
        let mut recent = lock(&part.recent);
        let failures = recent.iter().filter(|(_, known)| {
            known.action == new.action && !known.error.is_empty() && known.at_ms.abs_diff(new.at_ms) < RECENT_MS
        });
        if repeat == Repeat::Failure && failures.count() >= FAILURES_MAX {
            (new.who, new.role, new.from, new.filter) = Default::default();
        }
        let (number, action) = match (recent.iter_mut().find(|(_, known)| known.is_like(&new)), repeat) {
            (Some((_, known)), Repeat::Search) if new.count <= known.count => return,
            (Some(_), Repeat::NextPage | Repeat::NextOfSearch) if new.count == 0 => return,
            (Some(known), Repeat::NextPage | Repeat::NextOfSearch | Repeat::Failure) => {
                known.1.count += new.count;
                known.clone()
            }
            _ => {
                let next = self.next.fetch_add(1, Ordering::Relaxed);
                recent.push_front((next, new.clone()));
                recent.truncate(RECENT_MAX);
                (next, new.clone())
            }
        };
        part.waiting.change(number, |place| *place = action);
        drop(recent);
        // Without the filter, because every role reads the log, and a filter may have a subject.
        tracing::info!(
            caller = new.who,
            from = new.from,
            action = new.action,
            count = new.count,
            error = new.error,
            "audit"
        );
    }

    /// Takes the actions as entries, the searches as the kind `of_searches`. Returns the kinds of which some were dropped.
    pub(super) fn take(&self, of_searches: Kind, entries: &mut Vec<Entry>) -> Vec<Kind> {
        let mut dropped = Vec::new();
        for (part, kind) in [(&self.deeds, Kind::AUDIT), (&self.searches, of_searches)] {
            let (waiting, has_dropped) = part.waiting.take();
            entries.extend(waiting.into_iter().map(|(number, action)| Entry {
                kind,
                key: [time_key(action.at_ms), number.to_be_bytes()].concat(),
                at_ms: action.at_ms,
                value: serde_json::to_vec(&action).unwrap_or_default(),
            }));
            if has_dropped {
                dropped.push(kind);
            }
        }
        dropped
    }
}

impl Action {
    fn is_like(&self, other: &Self) -> bool {
        let times = |one: &Self| [one.at_ms, one.since_ms.unwrap_or(0), one.until_ms.unwrap_or(0)];
        [&self.who, &self.from, &self.action, &self.filter, &self.error]
            == [&other.who, &other.from, &other.action, &other.filter, &other.error]
            && times(self).into_iter().zip(times(other)).all(|(one, other)| one.abs_diff(other) < RECENT_MS)
    }
}

/// The newest actions of these kinds in a period that are wanted, each with its node. Blocking.
///
/// # Errors
/// When the disk fails.
pub fn read_actions(
    store: &JournalStore,
    kinds: &[Kind],
    period: &Range<i64>,
    limit: usize,
    is_wanted: impl Fn(&Action) -> bool,
) -> Result<Vec<(String, Action)>, JournalError> {
    let mut found = Vec::new();
    for kind in kinds {
        let end = found.len().saturating_add(limit);
        for row in store.scan(*kind, (&time_key(period.start), &time_key(period.end.saturating_sub(1))), true)? {
            let row = row?;
            if let Some(action) = serde_json::from_slice(row.value()).ok().filter(&is_wanted) {
                found.push((store.replica(row.journal).map(|one| one.head.node.clone()).unwrap_or_default(), action));
            }
            if found.len() >= end {
                break;
            }
        }
    }
    found.sort_by_key(|(_, action)| Reverse(action.at_ms));
    found.truncate(limit);
    Ok(found)
}
