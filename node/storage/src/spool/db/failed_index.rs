//! Which records belong to messages that have failed and are kept, by id and in the order of failing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::spool::MessageId;

/// What the record of a message counts towards the bound on space. So tiny messages are bounded in number, too.
const RECORD_BYTES: u64 = 1024;

/// The messages that one node keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedTotals {
    pub messages: u64,
    pub bytes: u64,
    /// When the newest of them failed, in Unix milliseconds; zero without any.
    pub newest_ms: i64,
}

/// The kept messages in memory. Only the committer changes them, once their batch is written.
#[derive(Debug, Default)]
pub(in crate::spool) struct FailedIndex {
    /// When each failed, and its size.
    by_id: BTreeMap<MessageId, (i64, u64)>,
    by_time: BTreeSet<(i64, MessageId)>,
    bytes: u64,
    /// Messages that are being sent again.
    pub(in crate::spool) resending: BTreeSet<MessageId>,
}

impl FailedIndex {
    /// Notes that a message is kept, since when and with which size, or that it has no record here any more.
    pub(in crate::spool) fn set(&mut self, id: MessageId, kept: Option<(i64, u64)>) {
        if let Some((since_ms, length)) = self.by_id.remove(&id) {
            self.by_time.remove(&(since_ms, id));
            self.bytes -= length;
        }
        if let Some((since_ms, length)) = kept {
            self.by_id.insert(id, (since_ms, length));
            self.by_time.insert((since_ms, id));
            self.bytes += length;
        }
    }

    pub(in crate::spool) fn contains(&self, id: MessageId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(in crate::spool) fn totals(&self) -> FailedTotals {
        let newest_ms = self.by_time.last().map_or(0, |(since_ms, _)| *since_ms);
        FailedTotals { messages: self.by_id.len() as u64, bytes: self.bytes, newest_ms }
    }

    /// The next message in the order of failing, with its time.
    pub(in crate::spool) fn after(&self, last: (i64, MessageId)) -> Option<(i64, MessageId)> {
        self.by_time.range((Bound::Excluded(last), Bound::Unbounded)).next().copied()
    }

    /// The oldest messages that had failed by `until_ms`, at most `max`.
    pub(in crate::spool) fn until(&self, until_ms: i64, max: usize) -> Vec<MessageId> {
        self.by_time.range(..=(until_ms, MessageId(u64::MAX))).take(max).map(|(_, id)| *id).collect()
    }

    /// The oldest messages without which the others fit into `bytes_max`, at most `max`.
    pub(in crate::spool) fn beyond(&self, bytes_max: u64, max: usize) -> Vec<MessageId> {
        let mut bytes = self.bytes + self.by_id.len() as u64 * RECORD_BYTES;
        let oldest = self.by_time.iter().map(|(_, id)| *id).take(max);
        let has_to_go = |id: &MessageId| {
            let before = bytes;
            bytes -= self.by_id.get(id).map_or(0, |(_, length)| length + RECORD_BYTES);
            before > bytes_max
        };
        oldest.take_while(has_to_go).collect()
    }
}
