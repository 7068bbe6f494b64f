//! What a spool knows about its node: its own id, the node's epoch, and the membership under which it was last opened.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use posthouse_runtime::durable_file::{self, Access};
use rocksdb::{IteratorMode, WriteBatch};

use super::{COPY, CopyOwner, DISPLACED_AT, GONE_BACK_AT, copy_key, copy_value, parse_copy_key, scan};
use crate::spool::db::store::{META, Store, key};
use crate::spool::recovery::recover::scan_options;
use crate::spool::{FIRST_EPOCH, MessageId, MessageRecord, SpoolError};

/// The key of this node's epoch. The Raft state may be older after a power cut.
const EPOCH: &[u8] = b"epoch";
/// The key that exists once another node had copies.
const HAD_COPIES: &[u8] = b"link";
/// The keys of the node id and of the cluster's id with which the spool was last opened.
const NODE_ID: &[u8] = b"node";
const CLUSTER_ID: &[u8] = b"cluster";
/// The key of the nodes and epochs whose copies this node has queued without a takeover: two numbers for each.
const TAKEN_ALONE: &[u8] = b"taken alone";
/// What a repair keeps.
pub(super) const KEYS: [&[u8]; 5] = [EPOCH, HAD_COPIES, NODE_ID, CLUSTER_ID, TAKEN_ALONE];
/// Keys that belong to one membership. Only version 0.2.0 wrote the last two.
const OF_ONE_MEMBERSHIP: [&[u8]; 5] = [EPOCH, HAD_COPIES, TAKEN_ALONE, b"offered", b"given"];
/// The key of the spool's own id.
const SPOOL_ID: &[u8] = b"id";
const SPOOL_ID_BYTES: usize = 16;
/// This file exists from the end of a membership until the spool is opened under the next.
pub(in crate::spool) const LEFT_FILE: &str = "LEFT";

/// Notes in the spool at `dir`, if there is one, that its machine has left its cluster. The ids do not always show it: a
/// cluster from a backup gives out the same ids again. Blocking.
///
/// # Errors
/// When the file cannot be written.
pub fn note_leaving(dir: &Path) -> io::Result<()> {
    if dir.is_dir() { durable_file::replace(&dir.join(LEFT_FILE), Access::Owner, b"") } else { Ok(()) }
}

impl Store {
    /// Identifies this spool. A new one has another id, and so has one that was repaired: it may lack messages.
    pub(super) fn load_id(&self) -> Result<String, SpoolError> {
        let id = match self.load(SPOOL_ID)?.filter(|id| id.len() == SPOOL_ID_BYTES) {
            Some(id) => id,
            None => {
                let id: [u8; SPOOL_ID_BYTES] = rand::random();
                self.save(SPOOL_ID, &id)?;
                id.to_vec()
            }
        };
        Ok(id.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// If the machine has joined again, sets its messages and copies apart as leftovers: the cluster may have delivered
    /// them, and has forgotten that this machine has them. Messages stay in the queue if no other node can have them.
    pub(in crate::spool) fn set_brought_apart(&self, cluster_id: &str) -> Result<(), SpoolError> {
        let (before, cluster) = (self.load_number(NODE_ID)?, self.load(CLUSTER_ID)?);
        let left_file = self.db.path().join(LEFT_FILE);
        // Older versions did not store the cluster.
        let is_same_cluster = cluster.as_deref().is_none_or(|known| known == cluster_id.as_bytes());
        let has_left = left_file.exists() || before.is_some_and(|id| id != self.node_id) || !is_same_cluster;
        let mut batch = WriteBatch::default();
        if has_left {
            self.set_copies_apart(before.unwrap_or(0), is_same_cluster)?;
            // With a failed disk, others may have got also the messages that have no copy.
            self.set_messages_apart(self.load(HAD_COPIES)?.is_some())?;
            OF_ONE_MEMBERSHIP.iter().for_each(|key| batch.delete(key));
        } else if before.is_some() && cluster.is_some() {
            return Ok(());
        }
        batch.put(NODE_ID, self.node_id.to_be_bytes());
        batch.put(CLUSTER_ID, cluster_id);
        self.write(batch, true)?;
        match std::fs::remove_file(left_file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(SpoolError::Io(error.to_string())),
            _ => Ok(()),
        }
    }

    /// For a spool that has gone back in time. Each of its messages and copies may have ended since, so all become
    /// leftovers. The spool gets a new id, so that another node takes over the messages that it lacks.
    pub(in crate::spool) fn set_all_apart(&self, now_ms: i64) -> Result<(), SpoolError> {
        self.set_copies_apart(self.node_id, true)?;
        self.set_messages_apart(true)?;

        // The clock may be behind these messages.
        let newest = self.newest_copy()?.unwrap_or(MessageId(0));
        let moment = key(MessageId::first_at(now_ms).max(MessageId(newest.0.saturating_add(1))));
        let mut batch = WriteBatch::default();
        batch.put(GONE_BACK_AT, moment);
        batch.put(DISPLACED_AT, moment);
        batch.delete(SPOOL_ID);
        self.write(batch, true)
    }

    fn newest_copy(&self) -> Result<Option<MessageId>, SpoolError> {
        for item in self.db.iterator_opt(IteratorMode::End, scan(COPY, MessageId(0))) {
            let (stored, _) = item.map_err(|error| self.unreadable(&error))?;
            // `CLUSTER_ID` begins with the same byte.
            if let Some((id, _)) = parse_copy_key(&stored) {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// `with_uncopied`: also the messages that were accepted without a copy.
    fn set_messages_apart(&self, with_uncopied: bool) -> Result<(), SpoolError> {
        let meta = self.family(META)?;
        for item in self.db.iterator_cf_opt(&meta, scan_options(), IteratorMode::Start) {
            let (stored, value) = item.map_err(|error| self.unreadable(&error))?;
            // `recover` finds damaged ones.
            let Ok(mut record) = MessageRecord::decode(&value) else { continue };
            let mut batch = WriteBatch::default();
            if record.wants_copy || with_uncopied {
                let owner = CopyOwner { node_id: record.owner, epoch: CopyOwner::BROUGHT };
                batch.delete_cf(&meta, &stored);
                batch.put(copy_key(record.id, owner), copy_value(record.length, record.chunks, &value));
            } else {
                // The new membership counts from the beginning.
                (record.owner, record.epoch) = (self.node_id, FIRST_EPOCH);
                batch.put_cf(&meta, &stored, record.stored()?);
            }
            self.write(batch, false)?;
        }
        Ok(())
    }

    /// Copies from another cluster must not be taken for those of its members, whose ids are the same. The messages of
    /// the earlier member `before` are this machine's own.
    fn set_copies_apart(&self, before: u64, is_same_cluster: bool) -> Result<(), SpoolError> {
        for item in self.db.iterator_opt(IteratorMode::Start, scan(COPY, MessageId(0))) {
            let (stored, value) = item.map_err(|error| self.unreadable(&error))?;
            let apart = match parse_copy_key(&stored) {
                Some((_, owner)) if owner.is_brought() || owner == CopyOwner::FOREIGN => continue,
                Some((id, CopyOwner { node_id, .. })) if is_same_cluster || node_id == before => {
                    copy_key(id, CopyOwner { node_id, epoch: CopyOwner::BROUGHT })
                }
                Some((id, _)) => copy_key(id, CopyOwner::FOREIGN),
                None => continue,
            };
            let mut batch = WriteBatch::default();
            batch.delete(&stored);
            batch.put(apart, value);
            self.write(batch, false)?;
        }
        Ok(())
    }

    /// Reads this node's epoch, and whether another node ever had copies.
    pub(in crate::spool) fn load_epoch(&self) -> Result<(u64, bool), SpoolError> {
        Ok((self.load_number(EPOCH)?.unwrap_or(FIRST_EPOCH), self.load(HAD_COPIES)?.is_some()))
    }

    pub(super) fn save_epoch(&self, epoch: u64) -> Result<(), SpoolError> {
        self.save(EPOCH, &epoch.to_be_bytes())
    }

    pub(super) fn save_had_copies(&self) -> Result<(), SpoolError> {
        self.save(HAD_COPIES, &[])
    }

    pub(super) fn load_taken_alone(&self) -> Result<BTreeSet<CopyOwner>, SpoolError> {
        let stored = self.load(TAKEN_ALONE)?.unwrap_or_default();
        let (owners, _) = stored.as_chunks().0.as_chunks();
        let owner = |[node_id, epoch]: &[[u8; 8]; 2]| CopyOwner {
            node_id: u64::from_be_bytes(*node_id),
            epoch: u64::from_be_bytes(*epoch),
        };
        Ok(owners.iter().map(owner).collect())
    }

    pub(super) fn save_taken_alone(&self, owners: &BTreeSet<CopyOwner>) -> Result<(), SpoolError> {
        let numbers = owners.iter().flat_map(|owner| [owner.node_id, owner.epoch]);
        self.save(TAKEN_ALONE, &numbers.flat_map(u64::to_be_bytes).collect::<Vec<u8>>())
    }

    pub(in crate::spool) fn load_number(&self, key: &[u8]) -> Result<Option<u64>, SpoolError> {
        Ok(self.load(key)?.and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes))
    }

    pub(super) fn load(&self, key: &[u8]) -> Result<Option<Vec<u8>>, SpoolError> {
        self.db.get(key).map_err(|error| self.unreadable(&error))
    }

    pub(super) fn save(&self, key: &[u8], value: &[u8]) -> Result<(), SpoolError> {
        let mut batch = WriteBatch::default();
        batch.put(key, value);
        self.write(batch, true)
    }
}
