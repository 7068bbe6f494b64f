//! Regular upkeep of a spool: deletes old tracking and retained messages, and returns the disk space of delivered mail.
//! RocksDB alone would not compact for that, because the deletions of delivered messages take too little space. Nor
//! does it check whether the disk has room for what a compaction writes before it deletes. Upkeep does, because a log
//! that finds no space stops all deliveries.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::thread;
use posthouse_runtime::tick::tick;
use rocksdb::{CompactOptions, IteratorMode, WriteBatch};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::large_body::BATCHED_CHUNKS_MAX;
use super::write_batch::PROBE;
use crate::spool::copies::TRACKED_FROM;
use crate::spool::db::store::{BODY, ID_BYTES, META, Store, TRACKING, chunk_key, id_of, key};
use crate::spool::state::SpoolState;
use crate::spool::tracking::{TrackingLimits, entry_bytes};
use crate::spool::{MessageId, SpoolError};

const INTERVAL: Duration = Duration::from_secs(60);
/// The interval while the disk is short of space that can be freed.
const SHORT_INTERVAL: Duration = Duration::from_secs(3);
/// How often free space is checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The disk is short of space when less than this many reserves are free.
const SHORT_BELOW: u64 = 4;
/// A compaction starts when this much was deleted, and at least as much as is still stored. On a full disk it starts
/// when half as much was deleted as there is room for messages.
const COMPACT_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// The part of the blob files, oldest first, from which a compaction moves the remaining messages: RocksDB's default.
const BLOB_GC_AGE_CUTOFF: &str = "0.25";
/// Tables deleted per round. Each costs a sync, and a stopping node waits for the round.
const TABLES_PER_ROUND: usize = 500;

/// Runs upkeep at intervals, or when `wanted` is notified, until the spool is closed.
pub(in crate::spool) async fn run(
    store: Weak<Store>,
    state: Weak<SpoolState>,
    wanted: Arc<Notify>,
    limits: TrackingLimits,
) {
    let mut last_round = Instant::now();
    loop {
        let is_wanted = tokio::select! {
            biased;
            () = wanted.notified() => true,
            () = tick(LOOK_INTERVAL) => false,
        };
        let (Some(store), Some(state)) = (store.upgrade(), state.upgrade()) else { return };
        let since = last_round.elapsed();
        let is_due = run_blocking(move || {
            if store.failing().is_some() {
                return false;
            }
            if let Err(error) = store.update_compactions() {
                tracing::warn!(%error, "compactions cannot be stopped or continued");
            }
            if !is_wanted && since < INTERVAL && !(since >= SHORT_INTERVAL && can_relieve(&store)) {
                return false;
            }
            state.recent.evict_all_old();
            let limits = TrackingLimits { bytes: limits.bytes.min(store.plan.tracking_bytes_max()), ..limits };
            if let Err(error) = prune_tracking(&store, posthouse_runtime::clock::now_ms(), limits) {
                tracing::warn!(%error, "old message tracking was not deleted");
            }
            if let Err(error) = state.retention.prune(&store, posthouse_runtime::clock::now_ms(), store.free_bytes()) {
                tracing::warn!(%error, "old retained messages were not deleted");
            }
            let free = store.free_bytes();
            let freed = update_blob_gc(&store, free).and_then(|()| delete_large_body_tables(&store, &state));
            if let Err(error) = freed.and_then(|()| compact(&store, free)) {
                tracing::warn!(%error, "disk space of delivered messages was not freed");
            }
            true
        });
        if is_due.await {
            last_round = Instant::now();
        }
    }
}

/// Whether the disk is short of space, and deleted messages take much of it.
fn can_relieve(store: &Store) -> bool {
    let (free, freed_bytes) = (store.free_bytes(), store.counters.freed_bytes.load(Ordering::Relaxed));
    let room = free.saturating_sub(store.plan.reserve());
    free < store.plan.reserve() * SHORT_BELOW && is_worthwhile(freed_bytes, stored_bytes(store), room)
}

/// Deletes tracking of messages that are too old, and of the oldest while all together are too large.
pub(in crate::spool) fn prune_tracking(store: &Store, now_ms: i64, limits: TrackingLimits) -> Result<(), SpoolError> {
    let tracking = store.family(TRACKING)?;
    let age_ms = i64::try_from(limits.age.as_millis()).unwrap_or(i64::MAX);
    let too_old = MessageId::first_at(now_ms.saturating_sub(age_ms));
    let excess = store.counters.tracking_bytes.load(Ordering::Relaxed).saturating_sub(limits.bytes);
    let (mut removed, mut removed_bytes) = (0, 0);
    let (mut first, mut keep_from) = (None, None);
    for item in store.db.iterator_cf(&tracking, IteratorMode::Start) {
        let (stored, value) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
        let Some(id) = id_of(&stored) else { break };
        // The steps of the last deleted message follow its head under the same id.
        let belongs = keep_from.is_some_and(|next| id < next);
        if id >= too_old && removed_bytes >= excess && !belongs {
            break;
        }
        removed_bytes += entry_bytes(&stored, &value);
        if stored.len() == ID_BYTES {
            removed += 1;
        }
        first = first.or(Some(id));
        keep_from = Some(MessageId(id.0.saturating_add(1)));
    }
    let (Some(first), Some(keep_from)) = (first, keep_from) else { return Ok(()) };
    let mut batch = WriteBatch::default();
    // From the first existing key, because overlapping range deletions cost RocksDB quadratic time.
    batch.delete_range_cf(&tracking, key(first), key(keep_from));
    // An old message that is still queued adds steps below what was deleted before.
    batch.put(TRACKED_FROM, key(keep_from.max(MessageId(store.load_number(TRACKED_FROM)?.unwrap_or(0)))));
    store.write(batch, false)?;
    // Soon after a start, deleted entries may not be counted yet.
    for (counter, removed) in [(&store.counters.tracked, removed), (&store.counters.tracking_bytes, removed_bytes)] {
        counter.update(Ordering::Relaxed, Ordering::Relaxed, |all| all.saturating_sub(removed));
    }
    Ok(())
}

/// Deletes table files of large messages that were delivered. Each has only one message, so nothing has to be
/// rewritten.
fn delete_large_body_tables(store: &Store, state: &SpoolState) -> Result<(), SpoolError> {
    let freed_bytes = &store.counters.freed_bytes;
    if freed_bytes.load(Ordering::Relaxed) == 0 {
        return Ok(());
    }
    let io = |error: rocksdb::Error| SpoolError::Io(error.to_string());
    let mut gone = Vec::new();
    for table in store.db.live_files().map_err(io)? {
        let (Some(first), Some(last)) = (table.start_key, table.end_key) else { continue };
        let Some(id) = id_of(&last).filter(|_| table.column_family_name == BODY && table.level > 0) else { continue };
        if first == chunk_key(id, BATCHED_CHUNKS_MAX) && is_deleted(store, id, &last)? {
            gone.push((id, first, last, table.size as u64));
        }
        if gone.len() >= TABLES_PER_ROUND {
            // The next round deletes the others.
            state.upkeep_wanted.notify_one();
            break;
        }
    }
    if gone.is_empty() {
        return Ok(());
    }
    // After a power cut there must be no record without its chunks.
    let mut probe = WriteBatch::default();
    probe.put(PROBE, []);
    store.write(probe, true)?;
    let body = store.family(BODY)?;
    for (id, first, last, size) in gone {
        // The committer may be waiting for the lock.
        thread::sleep(Duration::from_millis(1));
        // A message that leaves the quarantine gets its chunks again. The next round deletes these tables.
        let Some(_alone) = state.quarantine.try_lock() else { return Ok(()) };
        if !is_deleted(store, id, &last)? {
            continue;
        }
        store.db.delete_file_in_range_cf(&body, &first, &last).map_err(io)?;
        freed_bytes.update(Ordering::Relaxed, Ordering::Relaxed, |all| all.saturating_sub(size));
    }
    Ok(())
}

/// Whether a message has no record and no `last` chunk. Its chunks are deleted together. If it was quarantined with an
/// unreadable chunk, that one and all after it are still here.
fn is_deleted(store: &Store, id: MessageId, last: &[u8]) -> Result<bool, SpoolError> {
    let record = store.db.get_pinned_cf(&store.family(META)?, key(id));
    if record.map_err(|error| SpoolError::Io(error.to_string()))?.is_some() || store.is_retained(id)? {
        return Ok(false);
    }
    Ok(matches!(store.db.get_pinned_cf(&store.family(BODY)?, last), Ok(None)))
}

/// Whether as much was deleted as is still stored, or half of the `room` for more messages: a full disk cannot wait for
/// half of a long queue.
fn is_worthwhile(freed_bytes: u64, kept: u64, room: u64) -> bool {
    freed_bytes > 0 && freed_bytes >= kept.max(COMPACT_BYTES_MIN).min(room / 2)
}

/// Lets compactions, also automatic ones, move messages out of the oldest blob files only if there is room for a second
/// copy of all messages. Otherwise a file is deleted once all its messages are gone.
pub(in crate::spool) fn update_blob_gc(store: &Store, free: u64) -> Result<(), SpoolError> {
    let allowed = free > stored_bytes(store);
    if store.blob_gc_enabled.load(Ordering::Relaxed) == allowed {
        return Ok(());
    }
    let part = if allowed { BLOB_GC_AGE_CUTOFF } else { "0" };
    let set = store.db.set_options_cf(&store.family(BODY)?, &[("blob_garbage_collection_age_cutoff", part)]);
    set.map_err(|error| SpoolError::Io(error.to_string()))?;
    // Stored only now, so that the next round tries again if RocksDB refused.
    store.blob_gc_enabled.store(allowed, Ordering::Relaxed);
    Ok(())
}

/// Size of all queued and retained messages, and of copies.
fn stored_bytes(store: &Store) -> u64 {
    let counters = &store.counters;
    let parts = [&counters.bytes, &counters.copy_bytes, &counters.retained_bytes];
    parts.into_iter().fold(0, |sum, part| sum.saturating_add(part.load(Ordering::Relaxed)))
}

/// Compacts bodies and records if that is worthwhile and the result fits into the `free` bytes.
pub(in crate::spool) fn compact(store: &Store, free: u64) -> Result<(), SpoolError> {
    let freed_bytes = store.counters.freed_bytes.load(Ordering::Relaxed);
    let (kept, body) = (stored_bytes(store), store.family(BODY)?);
    let size = |name: &str| store.db.property_int_value_cf(&body, name).ok().flatten().unwrap_or(0);
    // What remains of the tables and memtables. Blob files are bounded by `update_blob_gc`.
    let tables = size("rocksdb.live-sst-files-size");
    let written = tables.saturating_add(size("rocksdb.cur-size-all-mem-tables")).min(kept);
    let room = free.saturating_sub(store.plan.reserve());
    if !is_worthwhile(freed_bytes, kept, room) || written > room.max(free / 2) {
        return Ok(());
    }
    store.counters.freed_bytes.fetch_sub(freed_bytes, Ordering::Relaxed);
    let mut options = CompactOptions::default();
    // Allows automatic compactions at the same time, so that commits do not wait for this one.
    options.set_exclusive_manual_compaction(false);
    for family in [BODY, META] {
        store.db.compact_range_cf_opt(&store.family(family)?, None::<&[u8]>, None::<&[u8]>, &options);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spool::tests::{WITH_FILE_BYTES, open, outcome, read, shrinks_to, store_message, update, used};
    use crate::spool::{RecipientState, Spool, VerifyReport};

    async fn deliver(spool: &Spool, id: MessageId) {
        spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    }

    #[test]
    fn a_full_disk_is_compacted_earlier() {
        const GIB: u64 = 1 << 30;
        for (freed_bytes, kept, room, expected) in [
            (GIB, 90 * GIB, 2 * GIB, true),
            (GIB - 1, 90 * GIB, 2 * GIB, false),
            (GIB, 90 * GIB, 100 * GIB, false),
            (90 * GIB, 90 * GIB, 100 * GIB, true),
            // A small gain is not worth a compaction, unless there is hardly more room.
            (GIB / 5, 0, 100 * GIB, false),
            (GIB / 5, 0, GIB / 5, true),
            (1, 0, 0, true),
            (0, 0, 0, false),
        ] {
            assert_eq!(
                is_worthwhile(freed_bytes, kept, room),
                expected,
                "{freed_bytes} of {kept} with room for {room}"
            );
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_delivered_large_message_takes_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, _) = open(dir.path()).await;
        let bytes = vec![1; WITH_FILE_BYTES];
        let stays = store_message(&spool, &bytes, &["a@x.example"]).await;
        let leaves = store_message(&spool, &bytes, &["a@x.example"]).await;
        let before = used(dir.path());
        deliver(&spool, leaves).await;
        delete_large_body_tables(&spool.store, &spool.state).unwrap();
        shrinks_to(dir.path(), before * 3 / 4).await;
        drop(spool);
        let (spool, _) = open(dir.path()).await;
        assert_eq!(spool.verify().await.unwrap(), VerifyReport { whole: 1, ..VerifyReport::default() });
        assert!(read(&spool, stays).await.unwrap() == bytes);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn blobs_are_moved_only_if_all_messages_fit() {
        for has_room in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (spool, _) = open(dir.path()).await;
            let mut leave = Vec::new();
            for _ in 0..40 {
                store_message(&spool, &[1; 200_000], &["a@x.example"]).await;
                leave.push(store_message(&spool, &[2; 200_000], &["a@x.example"]).await);
                // Puts each pair of messages into a file of its own.
                spool.store.db.flush_cf(&spool.store.family(BODY).unwrap()).unwrap();
            }
            for id in leave {
                deliver(&spool, id).await;
            }
            let stay = spool.stats().bytes;
            let free = if has_room { u64::MAX } else { stay };
            spool.store.counters.freed_bytes.store(1 << 30, Ordering::Relaxed);
            update_blob_gc(&spool.store, free).unwrap();
            compact(&spool.store, free).unwrap();
            assert_eq!(spool.store.counters.freed_bytes.load(Ordering::Relaxed), 0);
            if has_room {
                // A quarter of the files is gone.
                shrinks_to(dir.path(), stay * 19 / 10).await;
            } else {
                assert!(used(dir.path()) > stay * 2);
            }
        }
    }
}
