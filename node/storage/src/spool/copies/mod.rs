//! What the spool keeps for other nodes: copies of their messages, and its own messages that another node has taken
//! over. They are never delivered from here. Their records lie in the default column family, which every version of the
//! database has, and their content with that of all messages, so that a takeover moves records only.

pub(super) mod frame;
pub(super) mod frame_queue;
#[cfg(test)]
mod held_tests;
mod large_copies;
pub(super) mod membership;
pub(super) mod records;
mod replacements;
#[cfg(test)]
mod replacements_tests;
pub(super) mod replication;
mod send_again;
pub(super) mod state;
#[cfg(test)]
mod takeover_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod wait_tests;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use rocksdb::{IteratorMode, ReadOptions};

use self::state::CopyState;
use super::db::record::MessageRecord;
use super::db::store::{ID_BYTES, META, Store, id_of, key};
use super::recovery::recover::scan_options;
use super::{MessageId, SpoolError};

/// First byte of the key of a copy. The message's id, its owner and the epoch follow.
const COPY: u8 = b'c';
const COPY_KEY_BYTES: usize = 1 + 3 * ID_BYTES;
/// First byte of the key of a tombstone: a finished message of which another node may still have a copy. The id follows.
const FINISHED: u8 = b'f';
/// First byte of the key of a tombstone's replacements. The id follows.
const REPLACED: u8 = b'r';
/// The key of the id below which message tracking was deleted.
pub(super) const TRACKED_FROM: &[u8] = b"tracked from";
/// The key of the id of the moment at which this spool took the place of another spool.
const DISPLACED_AT: &[u8] = b"displaced at";
/// The key of the id of the moment at which it was noticed that this spool had gone back in time.
const GONE_BACK_AT: &[u8] = b"gone back at";
/// Before the record of a copy: size and number of chunks of the message.
const HEAD_BYTES: usize = 12;

/// Whose messages copies are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CopyOwner {
    /// The node that accepted them, or took them over.
    pub node_id: u64,
    /// The node's epoch at that time.
    pub epoch: u64,
}

impl CopyOwner {
    /// The epoch of messages that a machine brought along when it joined again: the cluster has taken over those that
    /// had copies, and may have delivered them.
    const BROUGHT: u64 = u64::MAX;
    /// Copies from another cluster. No member has this id.
    pub const FOREIGN: Self = Self { node_id: 0, epoch: super::FIRST_EPOCH };

    /// Whether these messages come from an earlier membership of this machine, or from an older copy of its spool.
    #[must_use]
    pub fn is_brought(self) -> bool {
        self.epoch == Self::BROUGHT
    }
}

/// Where a record of a message lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKey {
    Queued,
    Quarantined,
    Copy(CopyOwner),
}

impl RecordKey {
    pub(super) fn is_own(self) -> bool {
        !matches!(self, Self::Copy(_))
    }
}

/// A message as another node is told of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyEntry {
    pub id: MessageId,
    pub epoch: u64,
    /// Of the stored record: a different one has changed.
    pub digest: u64,
    pub chunks: u32,
    pub length: u64,
}

pub(super) fn copy_key(id: MessageId, owner: CopyOwner) -> [u8; COPY_KEY_BYTES] {
    let mut out = [COPY; COPY_KEY_BYTES];
    out[1..=ID_BYTES].copy_from_slice(&key(id));
    out[1 + ID_BYTES..=2 * ID_BYTES].copy_from_slice(&owner.node_id.to_be_bytes());
    out[1 + 2 * ID_BYTES..].copy_from_slice(&owner.epoch.to_be_bytes());
    out
}

fn parse_copy_key(stored: &[u8]) -> Option<(MessageId, CopyOwner)> {
    let rest = stored.strip_prefix(&[COPY])?;
    let number = |at: usize| Some(u64::from_be_bytes(rest.get(at..at + ID_BYTES)?.try_into().ok()?));
    Some((id_of(rest)?, CopyOwner { node_id: number(ID_BYTES)?, epoch: number(2 * ID_BYTES)? }))
}

fn prefix(tag: u8, id: MessageId) -> [u8; 1 + ID_BYTES] {
    let mut out = [tag; 1 + ID_BYTES];
    out[1..].copy_from_slice(&key(id));
    out
}

pub(super) fn finished_key(id: MessageId) -> [u8; 1 + ID_BYTES] {
    prefix(FINISHED, id)
}

pub(super) fn replaced_key(id: MessageId) -> [u8; 1 + ID_BYTES] {
    prefix(REPLACED, id)
}

pub(super) fn copy_value(length: u64, chunks: u32, record: &[u8]) -> Vec<u8> {
    [&length.to_be_bytes()[..], &chunks.to_be_bytes(), record].concat()
}

/// A copy as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredCopy {
    pub(super) length: u64,
    pub(super) chunks: u32,
    pub(super) record: Vec<u8>,
}

fn parse_copy(value: &[u8]) -> Option<(u64, u32, &[u8])> {
    let (length, rest) = value.split_first_chunk()?;
    let (chunks, record) = rest.split_first_chunk()?;
    debug_assert_eq!(value.len() - record.len(), HEAD_BYTES);
    Some((u64::from_be_bytes(*length), u32::from_be_bytes(*chunks), record))
}

/// Whether a key of the default column family belongs to another node's messages, or to this node's membership.
pub(super) fn is_kept_for_others(stored: &[u8]) -> bool {
    matches!(stored.first(), Some(&COPY | &FINISHED | &REPLACED)) || kept_parts().any(|first| first == stored)
}

/// The single keys among them, and the first bytes of the others.
pub(super) fn kept_parts() -> impl Iterator<Item = &'static [u8]> {
    let parts: [&[u8]; 6] = [&[COPY], &[FINISHED], &[REPLACED], TRACKED_FROM, DISPLACED_AT, GONE_BACK_AT];
    parts.into_iter().chain(membership::KEYS)
}

/// The message of a stored copy, and the number of its chunks.
pub(super) fn copied_chunks(stored: &[u8], value: &[u8]) -> Option<(MessageId, u32)> {
    let (id, _) = parse_copy_key(stored)?;
    parse_copy(value).map(|(_, chunks, _)| (id, chunks))
}

fn digest(record: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(record)
}

/// Options for the keys from `from` on that begin with `tag`.
fn scan(tag: u8, from: MessageId) -> ReadOptions {
    let mut options = scan_options();
    options.set_iterate_lower_bound(prefix(tag, from));
    options.set_iterate_upper_bound([tag + 1]);
    options
}

impl Store {
    pub(super) fn copy(&self, id: MessageId, owner: CopyOwner) -> Result<Option<StoredCopy>, SpoolError> {
        if let Some(value) = self.db.get_pinned(copy_key(id, owner)).map_err(|error| self.unreadable(&error))? {
            let copy = |(length, chunks, record): (_, _, &[u8])| StoredCopy { length, chunks, record: record.to_vec() };
            return Ok(parse_copy(&value).map(copy));
        }
        if !self.is_stuck(owner) {
            return Ok(None);
        }
        let Some(record) = self.copied_record(id)?.filter(|record| record.epoch == owner.epoch) else {
            return Ok(None);
        };
        let encoded = record.stored()?;
        Ok(Some(StoredCopy { length: record.length, chunks: record.chunks, record: encoded }))
    }

    /// Whether messages that another node has taken over lie among the queued ones, because this disk takes no more
    /// writes.
    fn is_stuck(&self, owner: CopyOwner) -> bool {
        owner.node_id == self.node_id && self.is_failing()
    }

    /// Copies of messages of `owner` after `after`, at most `max`. The second value tells where the next page starts;
    /// `None` after the last.
    pub(super) fn list_copies(
        &self,
        state: &CopyState,
        owner: CopyOwner,
        after: MessageId,
        max: usize,
    ) -> Result<(Vec<CopyEntry>, Option<MessageId>), SpoolError> {
        let (mut found, next) = self.list_set_apart(owner, after, max)?;
        if !self.is_stuck(owner) {
            return Ok((found, next));
        }
        let (queued, more) = self.list_queued(state, owner.epoch, after, max)?;
        found.extend(queued);
        // The page ends where the shorter list does.
        let next = next.into_iter().chain(more).min();
        found.retain(|entry| next.is_none_or(|end| entry.id <= end));
        found.sort_by_key(|entry| entry.id);
        Ok((found, next))
    }

    /// As [`Self::list_copies`], of the messages of one epoch that are queued or were quarantined because they crashed
    /// workers. Without those whose delivery could not be recorded.
    fn list_queued(
        &self,
        state: &CopyState,
        epoch: u64,
        after: MessageId,
        max: usize,
    ) -> Result<(Vec<CopyEntry>, Option<MessageId>), SpoolError> {
        let mut options = scan_options();
        options.set_iterate_lower_bound(key(MessageId(after.0.saturating_add(1))));
        let (mut found, mut next) = (Vec::new(), None);
        let entry = |MessageRecord { id, chunks, length, .. }, digest| CopyEntry { id, epoch, digest, chunks, length };
        for item in self.db.iterator_cf_opt(&self.family(META)?, options, IteratorMode::Start) {
            let (_, value) = item.map_err(|error| self.unreadable(&error))?;
            let Ok(record) = MessageRecord::decode(&value) else { continue };
            if record.epoch != epoch || state.is_delivered_unrecorded(record.id) {
                continue;
            }
            if found.len() >= max {
                next = Some(MessageId(record.id.0 - 1));
                break;
            }
            found.push(entry(record, digest(&value)));
        }
        let is_on_page = |id: MessageId| id > after && next.is_none_or(|end| id <= end);
        let held = self.readable_quarantine().into_iter();
        found.extend(held.filter(|one| one.epoch == epoch && is_on_page(one.id)).map(|record| entry(record, 0)));
        Ok((found, next))
    }

    fn list_set_apart(
        &self,
        owner: CopyOwner,
        after: MessageId,
        max: usize,
    ) -> Result<(Vec<CopyEntry>, Option<MessageId>), SpoolError> {
        let mut found = Vec::new();
        let from = MessageId(after.0.saturating_add(1));
        for item in self.db.iterator_opt(IteratorMode::Start, scan(COPY, from)) {
            let (stored, value) = item.map_err(|error| self.unreadable(&error))?;
            let (Some((id, of)), Some((length, chunks, record))) = (parse_copy_key(&stored), parse_copy(&value)) else {
                continue;
            };
            if of != owner {
                continue;
            }
            if found.len() >= max {
                return Ok((found, Some(MessageId(id.0 - 1))));
            }
            found.push(CopyEntry { id, epoch: of.epoch, digest: digest(record), chunks, length });
        }
        Ok((found, None))
    }

    /// The messages of this node after `after` and up to `until` of which another node should have a copy, at most
    /// `max`.
    pub(super) fn list_own(
        &self,
        after: MessageId,
        until: MessageId,
        max: usize,
    ) -> Result<Vec<CopyEntry>, SpoolError> {
        let mut options = scan_options();
        options.set_iterate_lower_bound(key(MessageId(after.0.saturating_add(1))));
        let mut found = Vec::new();
        for item in self.db.iterator_cf_opt(&self.family(META)?, options, IteratorMode::Start) {
            let (stored, value) = item.map_err(|error| self.unreadable(&error))?;
            let Some(id) = id_of(&stored).filter(|id| *id <= until) else { break };
            // Damaged records are found by others.
            let Ok(record) = MessageRecord::decode(&value) else { continue };
            if record.wants_copy {
                let MessageRecord { epoch, chunks, length, .. } = record;
                found.push(CopyEntry { id, epoch, digest: digest(&value), chunks, length });
                if found.len() >= max {
                    break;
                }
            }
        }
        for held in self.readable_quarantine() {
            if held.wants_copy && held.owner == self.node_id && held.id > after && held.id <= until {
                let encoded = held.stored()?;
                let MessageRecord { id, epoch, chunks, length, .. } = held;
                found.push(CopyEntry { id, epoch, digest: digest(&encoded), chunks, length });
            }
        }
        found.sort_by_key(|entry| entry.id);
        found.truncate(max);
        Ok(found)
    }

    /// Quarantined messages that crashed workers. None if they cannot be read: that must not hold up the queue.
    fn readable_quarantine(&self) -> Vec<MessageRecord> {
        self.all_held_in_quarantine().unwrap_or_else(|error| {
            tracing::error!(%error, "the quarantine cannot be read");
            Vec::new()
        })
    }

    /// Messages of epochs before this one that are queued, or quarantined because they crashed workers.
    pub(super) fn list_before(&self, epoch: u64, after: MessageId, max: usize) -> Result<Vec<MessageId>, SpoolError> {
        let mut options = scan_options();
        options.set_iterate_lower_bound(key(MessageId(after.0.saturating_add(1))));
        let mut found = Vec::new();
        for item in self.db.iterator_cf_opt(&self.family(META)?, options, IteratorMode::Start) {
            let (_, value) = item.map_err(|error| self.unreadable(&error))?;
            found.extend(MessageRecord::decode(&value).ok().filter(|record| record.epoch < epoch).map(|one| one.id));
            if found.len() >= max {
                break;
            }
        }
        found.extend(
            self.readable_quarantine()
                .iter()
                .filter(|record| record.owner == self.node_id && record.epoch < epoch && record.id > after)
                .map(|record| record.id),
        );
        found.sort();
        found.truncate(max);
        Ok(found)
    }

    /// Finished messages after `after` that were noted for other nodes.
    pub(super) fn list_finished(&self, after: MessageId, max: usize) -> Result<Vec<MessageId>, SpoolError> {
        let from = MessageId(after.0.saturating_add(1));
        let mut found = Vec::new();
        for item in self.db.iterator_opt(IteratorMode::Start, scan(FINISHED, from)).take(max) {
            found.extend(item.map_err(|error| self.unreadable(&error))?.0.get(1..).and_then(id_of));
        }
        Ok(found)
    }

    /// How many copies there are for each owner, and their size in bytes.
    pub(super) fn count_copies(&self) -> Result<BTreeMap<CopyOwner, (u64, u64)>, SpoolError> {
        let mut counts: BTreeMap<CopyOwner, (u64, u64)> = BTreeMap::new();
        for item in self.db.iterator_opt(IteratorMode::Start, scan(COPY, MessageId(0))) {
            let (stored, value) = item.map_err(|error| self.unreadable(&error))?;
            if let (Some((_, owner)), Some((length, ..))) = (parse_copy_key(&stored), parse_copy(&value)) {
                let (messages, bytes) = counts.entry(owner).or_default();
                *messages += 1;
                *bytes += length;
            }
        }
        let (messages, bytes) = counts.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        // The committer counts on, so a few may be missing until the next count.
        self.counters.copies.store(messages, Ordering::Relaxed);
        self.counters.copy_bytes.store(bytes, Ordering::Relaxed);

        let brought = counts.iter().filter(|(owner, _)| owner.is_brought() || **owner == CopyOwner::FOREIGN);
        self.counters.brought_copies.store(brought.map(|(_, (messages, _))| messages).sum(), Ordering::Relaxed);
        Ok(counts)
    }

    /// Calls `visit` with the stored records of `max` copies from the message `from` on. Returns where the next page
    /// starts; `None` after the last.
    pub(super) fn visit_copies(
        &self,
        from: MessageId,
        max: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<Option<MessageId>, SpoolError> {
        for (read, item) in self.db.iterator_opt(IteratorMode::Start, scan(COPY, from)).enumerate() {
            let (stored, value) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
            let (Some((id, _)), Some((.., record))) = (parse_copy_key(&stored), parse_copy(&value)) else { continue };
            if read >= max && id > from {
                return Ok(Some(id));
            }
            visit(record);
        }
        Ok(None)
    }

    /// The messages after `after` of which there is a copy, each once, at most `max`.
    pub(super) fn list_copied(&self, after: MessageId, max: usize) -> Result<Vec<MessageId>, SpoolError> {
        let mut found = Vec::new();
        for item in
            self.db.iterator_opt(IteratorMode::Start, scan(COPY, MessageId(after.0.saturating_add(1)))).take(max)
        {
            found.extend(parse_copy_key(&item.map_err(|error| self.unreadable(&error))?.0).map(|(id, _)| id));
        }
        found.dedup();
        Ok(found)
    }
}
