//! Tracking as entries of the journal. A block has heads and steps, as the spool stores them, of messages whose ids
//! were made in the same second. So all events of a message lie together, whichever node wrote them and when.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::PoisonError;

use rocksdb::{Direction, IteratorMode, ReadOptions};

use super::query::Tracking;
use crate::journal::{Entry, JournalError, JournalStore, Kind, time_key};
use crate::spool::MessageId;
use crate::spool::db::store::{ID_BYTES, TRACKING, id_of, key};

const BLOCK_BYTES: usize = 64 << 10;
/// RocksDB compresses smaller blocks better, because it takes several together.
const COMPRESSED_FROM: usize = 4 << 10;
/// What may wait for the journal's writer. The refill gets the rest from the spool.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// What one round of the refill reads.
const REFILL_BYTES: usize = 4 << 20;
/// The first byte of a block.
const PLAIN: u8 = 0;
const LZ4: u8 = 1;

/// A head or a step.
#[derive(Clone, Copy, Debug)]
pub struct TrackingItem<'a> {
    pub id: MessageId,
    /// 0: the head.
    pub step: u64,
    pub json: &'a [u8],
}

/// Tracking on its way to the journal.
#[derive(Debug, Default)]
pub struct TrackingBlocks {
    by_second: BTreeMap<i64, Vec<Vec<u8>>>,
    bytes: usize,
    pub has_dropped: bool,
}

impl TrackingBlocks {
    pub fn add(&mut self, TrackingItem { id, step, json }: TrackingItem<'_>) {
        if self.bytes >= WAITING_BYTES_MAX {
            self.has_dropped = true;
            return;
        }
        let parts = [&key(id)[..], &step.to_be_bytes(), &(json.len() as u32).to_be_bytes(), json];
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let blocks = self.by_second.entry(second_of(id)).or_default();
        if blocks.last().is_none_or(|last| last.len() + length > BLOCK_BYTES) {
            blocks.push(Vec::with_capacity(if blocks.is_empty() { length } else { BLOCK_BYTES }));
        }
        if let Some(block) = blocks.last_mut() {
            parts.iter().for_each(|part| block.extend_from_slice(part));
        }
        self.bytes += length;
    }

    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.by_second.into_iter().flat_map(|(at_ms, blocks)| {
            blocks.into_iter().map(move |block| {
                let value = match (block.len() >= COMPRESSED_FROM).then(|| lz4::block::compress(&block, None, true)) {
                    Some(Ok(compressed)) => [&[LZ4], compressed.as_slice()].concat(),
                    _ => [&[PLAIN], block.as_slice()].concat(),
                };
                Entry::block(Kind::TRACKING, at_ms, value)
            })
        })
    }
}

impl Tracking<'_> {
    /// What the spool has written since the last call.
    #[must_use]
    pub fn take_blocks(self) -> TrackingBlocks {
        std::mem::take(&mut self.spool.state.tracking_blocks.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// One round of the refill: what the spool has of the first `ids`, and no journal of this node has. Advances `ids`.
    /// `None` if the spool cannot be read. Blocking.
    ///
    /// # Errors
    /// When the journals cannot be read.
    pub fn missing_in(
        self,
        journals: &JournalStore,
        ids: &mut Range<MessageId>,
    ) -> Result<Option<TrackingBlocks>, JournalError> {
        let (store, replicas, start) = (&self.spool.store, journals.replicas(), key(ids.start));
        let Ok(family) = store.family(TRACKING) else { return Ok(None) };
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(key(ids.end));
        let (mut missing, mut known, mut known_second, mut read) = (TrackingBlocks::default(), HashSet::new(), None, 0);
        for item in store.db.iterator_cf_opt(&family, options, IteratorMode::From(&start, Direction::Forward)) {
            let Ok((stored, json)) = item else { return Ok(None) };
            let Some(id) = id_of(&stored) else { continue };
            if std::mem::replace(&mut ids.start, id) != id && read >= REFILL_BYTES {
                return Ok(Some(missing));
            }
            let second = time_key(second_of(id));
            if known_second.replace(second) != Some(second) {
                known.clear();
                for row in journals.scan(Kind::TRACKING, (&second, &second), false)? {
                    let row = row?;
                    if replicas.get(&row.journal).is_some_and(|replica| replica.head.node == store.node_name) {
                        known.extend(items(&unpack(row.value())).map(|item| (item.id, item.step)));
                    }
                }
            }
            let step = stored[ID_BYTES..].first_chunk().map_or(0, |step| u64::from_be_bytes(*step));
            if !known.contains(&(id, step)) {
                missing.add(TrackingItem { id, step, json: &json });
            }
            read += json.len();
        }
        ids.start = ids.end;
        Ok(Some(missing))
    }
}

/// The beginning of the 1,024 ms in which an id was made.
pub(super) fn second_of(id: MessageId) -> i64 {
    MessageId(id.0 >> 32 << 32).made_at_ms()
}

/// Empty for a form of a later version.
pub(super) fn unpack(value: &[u8]) -> Cow<'_, [u8]> {
    match value {
        [PLAIN, block @ ..] => block.into(),
        [LZ4, block @ ..] => lz4::block::decompress(block, None).unwrap_or_default().into(),
        _ => Cow::default(),
    }
}

pub(super) fn items(mut block: &[u8]) -> impl Iterator<Item = TrackingItem<'_>> {
    std::iter::from_fn(move || {
        let id = id_of(block.split_off(..ID_BYTES)?)?;
        let step = u64::from_be_bytes(*block.split_off(..8)?.first_chunk()?);
        let length = u32::from_be_bytes(*block.split_off(..4)?.first_chunk()?);
        Some(TrackingItem { id, step, json: block.split_off(..length as usize)? })
    })
}
