//! What is known about a journal besides its entries. The field names are a storage format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{GapCause, JournalId, Kind};

/// Holes of one kind in a head. Further holes extend the last.
const HOLES_MAX: usize = 8;

/// What the writer of a journal states about it. Times are those of the writer's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Head {
    pub id: JournalId,
    pub node: String,
    pub node_id: u64,
    pub began_ms: i64,
    /// Grows with each change of the head.
    pub revision: u64,
    /// The number of the last entry.
    pub position: u64,
    /// The entries have everything that happened before this time.
    pub complete_to_ms: i64,
    /// The process has stopped in order.
    pub is_ended: bool,
    /// It has a file of a version before 0.4.0, and covers no time of its own.
    pub is_import: bool,
    /// It was compared with the tracking in the spool.
    pub is_refilled: bool,
    /// The disk has gone back in time. The process before this one began with the old data, and noticed that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_gone_back: bool,
    /// The run of the spool in which it was written. Versions before 0.6.0 do not note that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_id: Option<u64>,
    /// The journal before it on the same disk, with the position that the disk had.
    pub previous: Option<(JournalId, u64)>,
    /// Times before `began_ms` from which the node lacks nothing.
    pub covers_from_ms: BTreeMap<Kind, i64>,
    /// Why records before that may be missing.
    pub cause_before: GapCause,
    /// Periods in which the writer had to drop records.
    pub holes: BTreeMap<Kind, Vec<(i64, i64)>>,
    /// Other nodes, each with the time at which it was removed.
    pub removals: BTreeMap<String, i64>,
    /// Other members that had no journal yet, by id: each with its name and the time at which it joined.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub admissions: BTreeMap<u64, (String, i64)>,
}

impl Head {
    /// Whether the disk had all of `earlier` when this journal began. An old copy of a disk has less.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self.previous.is_some_and(|(id, position)| id == earlier.id && position >= earlier.position)
    }

    /// Whether the disk had entries of `earlier` that this replica of it lacks.
    #[must_use]
    pub fn has_seen_more_of(&self, earlier: &Self) -> bool {
        self.previous.is_some_and(|(id, position)| id == earlier.id && position > earlier.position)
    }

    /// Whether its node has written no journal before under this id.
    #[must_use]
    pub fn is_first_of_member(&self) -> bool {
        self.previous.is_none() && self.cause_before != GapCause::RecordsLost
    }

    #[must_use]
    pub fn covers_from(&self, kind: Kind) -> i64 {
        // Version 0.4.0 has its searches in the audit trail.
        let kind = if kind == Kind::SEARCH { Kind::AUDIT } else { kind };
        self.covers_from_ms.get(&kind).map_or(self.began_ms, |from_ms| self.began_ms.min(*from_ms))
    }

    pub fn add_hole(&mut self, kind: Kind, from_ms: i64, to_ms: i64) {
        let holes = self.holes.entry(kind).or_default();
        let is_full = holes.len() >= HOLES_MAX;
        match holes.last_mut() {
            Some(last) if is_full || last.1 >= from_ms => *last = (last.0.min(from_ms), last.1.max(to_ms)),
            _ => holes.push((from_ms, to_ms)),
        }
    }

    /// The head of a replica that is not complete to any point yet.
    #[must_use]
    pub fn unfetched(&self) -> Self {
        let &Self { id, node_id, began_ms, is_import, cause_before, .. } = self;
        let node = self.node.clone();
        Self { id, node, node_id, began_ms, complete_to_ms: began_ms, is_import, cause_before, ..Self::default() }
    }
}

/// What one disk has of a journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replica {
    /// The disk has each entry up to its position, or a later entry with the same key, or has deleted the entry.
    pub head: Head,
    /// The highest number that was stored. After half a pull it is beyond the position.
    pub highest: u64,
    pub deleted: BTreeMap<Kind, Deleted>,
    /// Number and bytes of the entries.
    pub sizes: BTreeMap<Kind, (u64, u64)>,
    /// Counts the changes of all replicas since the database was opened.
    #[serde(skip)]
    pub changed: u64,
}

/// How far the entries of a kind were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Deleted {
    pub before_ms: i64,
    /// The highest number among them.
    pub number: u64,
    pub cause: GapCause,
    /// Grows with each deletion, so that a pull notices if entries that it has brought are deleted again.
    pub count: u64,
}

impl Replica {
    pub(super) fn note_deleted(&mut self, kind: Kind, deleted: Deleted) {
        let known = self.deleted.entry(kind).or_insert(deleted);
        *known = Deleted { number: known.number.max(deleted.number), count: known.count + 1, ..deleted.max(*known) };
    }

    /// Whether the journal has entries, here or on a disk of which this disk has heard.
    #[must_use]
    pub fn shows_entries(&self) -> bool {
        let is_only_noted = self.head.revision == 0;
        self.highest > 0 || is_only_noted
    }

    /// Whether `source` has entries of a kind that were deleted here.
    #[must_use]
    pub fn can_refetch(&self, kind: Kind, source: &Self) -> bool {
        self.deleted.get(&kind).is_some_and(|here| {
            source.head.position >= here.number
                && source.deleted.get(&kind).is_none_or(|there| there.before_ms < here.before_ms)
        })
    }

    /// Notes that all entries of `source` after the number `after` are stored. `before` is this replica at the
    /// beginning of that pull.
    pub fn complete(&mut self, source: Self, after: u64, before: &Self) {
        for kind in Kind::all().filter(|kind| after == 0 && before.can_refetch(*kind, &source)) {
            if self.deleted.get(&kind) == before.deleted.get(&kind) {
                self.deleted.remove(&kind);
                self.deleted.extend(source.deleted.get_key_value(&kind));
            }
        }
        // Only a position that moves would claim the entries that the source has deleted.
        for (kind, deleted) in source.deleted {
            if deleted.number.min(source.head.position) > self.head.position {
                self.note_deleted(kind, deleted);
            }
        }
        if source.head.revision > self.head.revision {
            self.head = source.head;
        }
    }

    /// Whether nothing is left of it, and no question reaches back to it.
    #[must_use]
    pub fn is_spent(&self, now_ms: i64) -> bool {
        self.head.complete_to_ms < now_ms - super::KEPT_MS && self.sizes.values().all(|(entries, _)| *entries == 0)
    }
}
