//! Which records belong to messages that have failed and are kept, by id, in the order of failing, and in the
//! order in which they make room.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::spool::{MessageId, MessageRecord};

/// What the record of a message counts towards the bound on space. So tiny messages are bounded in number, too.
const RECORD_BYTES: u64 = 1024;
/// The keys of the two numbers of [`Evicted`].
pub(in crate::spool) const EVICTED_KEYS: [&[u8]; 2] = [b"evicted", b"evicted at"];

/// Failed messages that were deleted before their time, to make room for newer ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    pub messages: u64,
    /// When the last of them was deleted, in Unix milliseconds.
    pub at_ms: i64,
}

/// The messages that one node keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedTotals {
    pub messages: u64,
    pub bytes: u64,
    /// When the newest of them failed, in Unix milliseconds; zero without any.
    pub newest_ms: i64,
}

/// What the index has of a kept message.
#[derive(Clone, Copy, Debug)]
pub(in crate::spool) struct Kept {
    since_ms: i64,
    length: u64,
    is_taken_over: bool,
    is_reported: bool,
}

impl Kept {
    /// `None` if the message is not kept.
    pub(in crate::spool) fn of(record: &MessageRecord) -> Option<Self> {
        let MessageRecord { length, is_taken_over, is_reported, .. } = *record;
        Some(Self { since_ms: record.kept_since_ms?, length, is_taken_over, is_reported })
    }

    /// The lowest makes room first. A message whose sender was never told is the only trace of its failure.
    fn rank(self, id: MessageId) -> (bool, i64, MessageId) {
        (!self.is_reported, self.since_ms, id)
    }
}

/// Kept messages that share a bound on space.
#[derive(Debug, Default)]
struct Share {
    by_rank: BTreeSet<(bool, i64, MessageId)>,
    bytes: u64,
}

/// The kept messages in memory. Only the committer changes them, once their batch is written.
#[derive(Debug, Default)]
pub(in crate::spool) struct FailedIndex {
    by_id: BTreeMap<MessageId, Kept>,
    by_time: BTreeSet<(i64, MessageId)>,
    own: Share,
    taken_over: Share,
    pub(in crate::spool) evicted: Evicted,
    /// Messages that are being sent again.
    pub(in crate::spool) resending: BTreeSet<MessageId>,
}

impl FailedIndex {
    /// Notes that a message is kept, or that it has no record here any more.
    pub(in crate::spool) fn set(&mut self, id: MessageId, kept: Option<Kept>) {
        if let Some(before) = self.by_id.remove(&id) {
            self.by_time.remove(&(before.since_ms, id));
            let share = self.share_of(before);
            share.by_rank.remove(&before.rank(id));
            share.bytes -= before.length;
        }
        if let Some(kept) = kept {
            self.by_id.insert(id, kept);
            self.by_time.insert((kept.since_ms, id));
            let share = self.share_of(kept);
            share.by_rank.insert(kept.rank(id));
            share.bytes += kept.length;
        }
    }

    fn share_of(&mut self, kept: Kept) -> &mut Share {
        if kept.is_taken_over { &mut self.taken_over } else { &mut self.own }
    }

    pub(in crate::spool) fn contains(&self, id: MessageId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(in crate::spool) fn totals(&self) -> FailedTotals {
        let newest_ms = self.by_time.last().map_or(0, |(since_ms, _)| *since_ms);
        FailedTotals { messages: self.by_id.len() as u64, bytes: self.own.bytes + self.taken_over.bytes, newest_ms }
    }

    pub(in crate::spool) fn ids(&self, after: Option<MessageId>, max: usize) -> Vec<MessageId> {
        self.by_id
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .take(max)
            .map(|(id, _)| *id)
            .collect()
    }

    /// The next message in the order of failing, with its time.
    pub(in crate::spool) fn after(&self, last: (i64, MessageId)) -> Option<(i64, MessageId)> {
        self.by_time.range((Bound::Excluded(last), Bound::Unbounded)).next().copied()
    }

    /// The oldest messages that had failed by `until_ms`, at most `max`.
    pub(in crate::spool) fn until(&self, until_ms: i64, max: usize) -> Vec<MessageId> {
        self.by_time.range(..=(until_ms, MessageId(u64::MAX))).take(max).map(|(_, id)| *id).collect()
    }

    /// The messages without which this node's own fit into `own_max` bytes, and those that it has taken over into
    /// `taken_over_max`. At most `max`.
    pub(in crate::spool) fn beyond(&self, own_max: u64, taken_over_max: u64, max: usize) -> Vec<MessageId> {
        let mut found = Vec::new();
        for (share, bytes_max) in [(&self.own, own_max), (&self.taken_over, taken_over_max)] {
            let mut bytes = share.bytes + share.by_rank.len() as u64 * RECORD_BYTES;
            for (.., id) in &share.by_rank {
                if bytes <= bytes_max || found.len() >= max {
                    break;
                }
                bytes -= self.by_id.get(id).map_or(0, |kept| kept.length + RECORD_BYTES);
                found.push(*id);
            }
        }
        found
    }
}
