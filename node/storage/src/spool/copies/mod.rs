//! What the spool keeps for other nodes: copies of their messages, and its own messages that another node has taken
//! over. They are never delivered from here. Their records lie in the default column family, which every version of the
//! database has, and their content with that of all messages, so that a takeover moves records only.

pub(super) mod frame;
pub(super) mod frame_queue;
#[cfg(test)]
mod held_tests;
pub(super) mod replication;
mod send_again;
pub(super) mod state;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod wait_tests;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use rocksdb::{IteratorMode, ReadOptions};

use self::state::CopyState;
use super::db::record::MessageRecord;
use super::db::store::{BODY, ID_BYTES, META, Store, TRACKING, chunk_key, id_of, key, step_key};
use super::recovery::recover::scan_options;
use super::tracking::{TrackingStatus, TrackingStep};
use super::{MessageId, SpoolError};

/// First byte of the key of a copy. The message's id, its owner and the epoch follow.
const COPY: u8 = b'c';
const COPY_KEY_BYTES: usize = 1 + 3 * ID_BYTES;
/// First byte of the key of a finished message, of which another node may still have a copy. The id follows.
const FINISHED: u8 = b'f';
/// The key of this node's epoch. The Raft state may be older after a power cut.
const EPOCH: &[u8] = b"epoch";
/// The key that exists once another node had copies.
const HAD_COPIES: &[u8] = b"link";
/// The key of the last epochs whose messages a successor has asked for after they had left the queue here.
const OFFERED: &[u8] = b"offered";
/// The same, once their takeovers are finished.
const GIVEN: &[u8] = b"given";
/// Epochs kept under each of these keys: as many as takeovers of one node can be open.
const EPOCHS_MAX: usize = 64;
/// The keys of the node id and of the cluster's id with which the spool was last opened.
const NODE_ID: &[u8] = b"node";
const CLUSTER_ID: &[u8] = b"cluster";
/// The key of the spool's own id.
const SPOOL_ID: &[u8] = b"id";
const SPOOL_ID_BYTES: usize = 16;
/// Before the record of a copy: size and number of chunks of the message.
const HEAD_BYTES: usize = 12;
/// Stands for the size of a copy that lacks a chunk.
const INCOMPLETE: u64 = 0;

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
    /// Copies from another cluster. No member has this id, so they are deleted as copies that are not needed.
    const FOREIGN: Self = Self { node_id: 0, epoch: super::FIRST_EPOCH };

    /// Whether these messages come from an earlier membership of this machine.
    #[must_use]
    pub fn is_brought(self) -> bool {
        self.epoch == Self::BROUGHT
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

impl StoredCopy {
    /// Whether it may be here without all its chunks: they came before it, or a repair has not found them.
    pub(super) fn may_lack_chunks(&self) -> bool {
        self.chunks > 1 || self.length == INCOMPLETE
    }
}

/// A stored copy with the mark that a chunk of it is missing.
pub(super) fn marked_incomplete(value: &[u8]) -> Option<Vec<u8>> {
    parse_copy(value).map(|(_, chunks, record)| copy_value(INCOMPLETE, chunks, record))
}

fn parse_copy(value: &[u8]) -> Option<(u64, u32, &[u8])> {
    let (length, rest) = value.split_first_chunk()?;
    let (chunks, record) = rest.split_first_chunk()?;
    debug_assert_eq!(value.len() - record.len(), HEAD_BYTES);
    Some((u64::from_be_bytes(*length), u32::from_be_bytes(*chunks), record))
}

/// Whether a key of the default column family belongs to another node's messages, or to this node's membership.
pub(super) fn is_kept_for_others(stored: &[u8]) -> bool {
    matches!(stored.first(), Some(&COPY | &FINISHED)) || [EPOCH, HAD_COPIES, NODE_ID, CLUSTER_ID].contains(&stored)
}

/// The message of a stored copy, and the number of its chunks.
pub(super) fn copied_chunks(stored: &[u8], value: &[u8]) -> Option<(MessageId, u32)> {
    let (id, _) = parse_copy_key(stored)?;
    parse_copy(value).map(|(_, chunks, _)| (id, chunks))
}

fn digest(record: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(record)
}

fn io(error: rocksdb::Error) -> SpoolError {
    SpoolError::Io(error.to_string())
}

/// Options for the keys from `from` on that begin with `tag`.
fn scan(tag: u8, from: MessageId) -> ReadOptions {
    let mut options = scan_options();
    options.set_iterate_lower_bound(prefix(tag, from));
    options.set_iterate_upper_bound([tag + 1]);
    options
}

impl Store {
    /// Identifies this spool. A new one has another id, and so has one that was repaired: it may lack messages.
    pub(super) fn load_id(&self) -> Result<String, SpoolError> {
        let found = self.db.get(SPOOL_ID).map_err(io)?;
        let id = match found.filter(|id| id.len() == SPOOL_ID_BYTES) {
            Some(id) => id,
            None => {
                let id: [u8; SPOOL_ID_BYTES] = rand::random();
                let mut batch = rocksdb::WriteBatch::default();
                batch.put(SPOOL_ID, id);
                self.write(batch, true)?;
                id.to_vec()
            }
        };
        Ok(id.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Sets messages apart that were accepted under another node id or in another cluster, because the machine has joined
    /// again: nothing delivers them until all members have told whether they know them. If no other node ever had copies,
    /// they stay in the queue.
    pub(super) fn set_brought_apart(&self, cluster_id: &str) -> Result<(), SpoolError> {
        let before = self.load_number(NODE_ID)?;
        let cluster = self.db.get(CLUSTER_ID).map_err(io)?;
        // Older versions did not store it.
        let is_same_cluster = cluster.as_deref().is_none_or(|known| known == cluster_id.as_bytes());
        if before == Some(self.node_id) && is_same_cluster {
            return match cluster {
                Some(_) => Ok(()),
                None => self.save(CLUSTER_ID, cluster_id.as_bytes()),
            };
        }
        let meta = self.family(META)?;
        if let Some(before) = before {
            self.set_copies_apart(before, is_same_cluster)?;
            let had_copies = self.db.get_pinned(HAD_COPIES).map_err(io)?.is_some();
            for item in self.db.iterator_cf_opt(&meta, scan_options(), IteratorMode::Start) {
                let (stored, value) = item.map_err(io)?;
                // `recover` finds damaged ones.
                let Ok(mut record) = MessageRecord::decode(&value) else { continue };
                if record.owner == self.node_id && is_same_cluster {
                    continue;
                }
                let mut batch = rocksdb::WriteBatch::default();
                // With a failed disk, others may have got also those that have no copy.
                if record.wants_copy || had_copies {
                    let owner = CopyOwner { node_id: record.owner, epoch: CopyOwner::BROUGHT };
                    batch.delete_cf(&meta, &stored);
                    batch.put(copy_key(record.id, owner), copy_value(record.length, record.chunks, &value));
                } else if record.epoch > super::FIRST_EPOCH {
                    // The new membership counts from the beginning.
                    record.epoch = super::FIRST_EPOCH;
                    let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
                    batch.put_cf(&meta, &stored, encoded);
                }
                self.write(batch, false)?;
            }
        }
        let mut batch = rocksdb::WriteBatch::default();
        batch.put(NODE_ID, self.node_id.to_be_bytes());
        batch.put(CLUSTER_ID, cluster_id);
        if before.is_some() {
            // These belong to the earlier membership.
            batch.delete(EPOCH);
            batch.delete(HAD_COPIES);
            batch.delete(OFFERED);
            batch.delete(GIVEN);
        }
        self.write(batch, true)
    }

    /// Messages that the earlier member `before` kept for a successor which may lack them count as brought along. So do
    /// its copies for other nodes: the cluster has forgotten that it has them, and they may be the last. Copies from
    /// another cluster must not be taken for those of its members, whose ids are the same.
    fn set_copies_apart(&self, before: u64, is_same_cluster: bool) -> Result<(), SpoolError> {
        let given = self.load_epochs(GIVEN)?;
        for item in self.db.iterator_opt(IteratorMode::Start, scan(COPY, MessageId(0))) {
            let (stored, value) = item.map_err(io)?;
            let Some((id, owner)) = parse_copy_key(&stored) else { continue };
            let apart = match owner {
                _ if owner.is_brought() || owner == CopyOwner::FOREIGN => continue,
                CopyOwner { node_id, epoch } if node_id == before && !given.contains(&epoch) => {
                    CopyOwner { node_id, epoch: CopyOwner::BROUGHT }
                }
                CopyOwner { node_id, .. } if is_same_cluster && node_id == before => continue,
                CopyOwner { node_id, .. } if is_same_cluster => CopyOwner { node_id, epoch: CopyOwner::BROUGHT },
                _ => CopyOwner::FOREIGN,
            };
            let mut batch = rocksdb::WriteBatch::default();
            batch.delete(&stored);
            batch.put(copy_key(id, apart), value);
            self.write(batch, false)?;
        }
        Ok(())
    }

    pub(super) fn count_kept(&self) -> Result<(u64, u64), SpoolError> {
        let (given, mut own, mut others) = (self.load_epochs(GIVEN)?, 0, 0);
        for (owner, (messages, _)) in self.count_copies()? {
            if owner.is_brought() || owner.node_id == self.node_id && !given.contains(&owner.epoch) {
                own += messages;
            } else if owner.node_id != self.node_id {
                others += messages;
            }
        }
        Ok((own, others))
    }

    pub(super) fn load_offered(&self) -> Result<Vec<u64>, SpoolError> {
        self.load_epochs(OFFERED)
    }

    pub(super) fn save_offered(&self, epoch: u64) -> Result<(), SpoolError> {
        self.add_epoch(OFFERED, epoch)
    }

    pub(super) fn save_given(&self, epoch: u64) -> Result<(), SpoolError> {
        self.add_epoch(GIVEN, epoch)
    }

    fn load_number(&self, key: &[u8]) -> Result<Option<u64>, SpoolError> {
        Ok(self.db.get(key).map_err(io)?.and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes))
    }

    fn load_epochs(&self, key: &[u8]) -> Result<Vec<u64>, SpoolError> {
        let stored = self.db.get(key).map_err(io)?.unwrap_or_default();
        Ok(stored.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
    }

    /// Of two calls at the same time one may have no effect. All members are then asked about that epoch's messages.
    fn add_epoch(&self, key: &[u8], epoch: u64) -> Result<(), SpoolError> {
        let known = self.load_epochs(key)?;
        if known.contains(&epoch) {
            return Ok(());
        }
        let newest = std::iter::once(epoch).chain(known).take(EPOCHS_MAX);
        self.save(key, &newest.flat_map(u64::to_be_bytes).collect::<Vec<u8>>())
    }

    /// Reads this node's epoch, and whether another node ever had copies.
    pub(super) fn load_epoch(&self) -> Result<(u64, bool), SpoolError> {
        let epoch = self.load_number(EPOCH)?.unwrap_or(super::FIRST_EPOCH);
        Ok((epoch, self.db.get_pinned(HAD_COPIES).map_err(io)?.is_some()))
    }

    pub(super) fn save_epoch(&self, epoch: u64) -> Result<(), SpoolError> {
        self.save(EPOCH, &epoch.to_be_bytes())
    }

    pub(super) fn save_had_copies(&self) -> Result<(), SpoolError> {
        self.save(HAD_COPIES, &[])
    }

    fn save(&self, key: &[u8], value: &[u8]) -> Result<(), SpoolError> {
        let mut batch = rocksdb::WriteBatch::default();
        batch.put(key, value);
        self.write(batch, true)
    }

    /// Whether all chunks of a message can be read here. A bad sector must not hold up other messages.
    pub(super) fn has_chunks(&self, id: MessageId, chunks: u32) -> Result<bool, SpoolError> {
        let body = self.family(BODY)?;
        Ok((0..chunks).all(|chunk| matches!(self.db.get_pinned_cf(&body, chunk_key(id, chunk)), Ok(Some(_)))))
    }

    pub(super) fn copy(&self, id: MessageId, owner: CopyOwner) -> Result<Option<StoredCopy>, SpoolError> {
        if let Some(value) = self.db.get_pinned(copy_key(id, owner)).map_err(io)? {
            let copy = |(length, chunks, record): (_, _, &[u8])| StoredCopy { length, chunks, record: record.to_vec() };
            return Ok(parse_copy(&value).map(copy));
        }
        if !self.is_stuck(owner) {
            return Ok(None);
        }
        let Some(record) = self.copied_record(id)?.filter(|record| record.epoch == owner.epoch) else {
            return Ok(None);
        };
        let encoded = record.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
        Ok(Some(StoredCopy { length: record.length, chunks: record.chunks, record: encoded }))
    }

    /// Whether messages that another node has taken over lie among the queued ones, because this disk takes no more
    /// writes.
    fn is_stuck(&self, owner: CopyOwner) -> bool {
        owner.node_id == self.node_id && self.is_failing()
    }

    /// Whose copies of a message there are.
    pub(super) fn copy_owners(&self, id: MessageId) -> Result<Vec<CopyOwner>, SpoolError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(prefix(COPY, id));
        options.set_iterate_upper_bound(prefix(COPY, MessageId(id.0.saturating_add(1))));
        let mut owners = Vec::new();
        for item in self.db.iterator_opt(IteratorMode::Start, options) {
            owners.extend(parse_copy_key(&item.map_err(io)?.0).map(|(_, owner)| owner));
        }
        Ok(owners)
    }

    /// Whether message tracking has the head of a message.
    pub(super) fn is_tracked(&self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.db.get_pinned_cf(&self.family(TRACKING)?, key(id)).map_err(io)?.is_some())
    }

    pub(super) fn is_queued(&self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.db.get_pinned_cf(&self.family(META)?, key(id)).map_err(io)?.is_some())
    }

    /// Whether a message was finished here while another node could have a copy.
    pub(super) fn is_noted_finished(&self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.db.get_pinned(finished_key(id)).map_err(io)?.is_some())
    }

    /// Whether a message that is not queued was finished here, as far as message tracking goes back.
    pub(super) fn is_tracked_as_finished(&self, id: MessageId) -> Result<bool, SpoolError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(step_key(id, 0));
        options.set_iterate_upper_bound(key(MessageId(id.0.saturating_add(1))));
        let mut last = None;
        for item in self.db.iterator_cf_opt(&self.family(TRACKING)?, options, IteratorMode::Start) {
            let (_, value) = item.map_err(io)?;
            last = serde_json::from_slice::<TrackingStep>(&value).ok().and_then(|step| step.status).or(last);
        }
        Ok(last.is_some_and(|status| !matches!(status, TrackingStatus::Queued | TrackingStatus::Deferred)))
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
            let (_, value) = item.map_err(io)?;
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
            let (stored, value) = item.map_err(io)?;
            let (Some((id, of)), Some((length, chunks, record))) = (parse_copy_key(&stored), parse_copy(&value)) else {
                continue;
            };
            if of != owner {
                continue;
            }
            if found.len() >= max {
                return Ok((found, Some(MessageId(id.0 - 1))));
            }
            // With another digest, its node sends it again.
            let digest = if length == INCOMPLETE && chunks > 0 { 0 } else { digest(record) };
            found.push(CopyEntry { id, epoch: of.epoch, digest, chunks, length });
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
            let (stored, value) = item.map_err(io)?;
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
        for held in self.all_held_in_quarantine()? {
            if held.wants_copy && held.id > after && held.id <= until {
                let encoded = held.encode().map_err(|error| SpoolError::Encode(error.to_string()))?;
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
            let (_, value) = item.map_err(io)?;
            found.extend(MessageRecord::decode(&value).ok().filter(|record| record.epoch < epoch).map(|one| one.id));
            if found.len() >= max {
                break;
            }
        }
        found.extend(
            self.readable_quarantine()
                .iter()
                .filter(|record| record.epoch < epoch && record.id > after)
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
            found.extend(item.map_err(io)?.0.get(1..).and_then(id_of));
        }
        Ok(found)
    }

    /// How many copies there are for each owner, and their size in bytes.
    pub(super) fn count_copies(&self) -> Result<BTreeMap<CopyOwner, (u64, u64)>, SpoolError> {
        let mut counts: BTreeMap<CopyOwner, (u64, u64)> = BTreeMap::new();
        for item in self.db.iterator_opt(IteratorMode::Start, scan(COPY, MessageId(0))) {
            let (stored, value) = item.map_err(io)?;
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
        Ok(counts)
    }
}
