//! Writes most of a very large copy to table files, so that it fills neither log nor memtables. The first chunks go
//! through the log: a message that is delivered soon is then written only once, without the syncs of a file.
//!
//! Later chunks gather in memory, and each run of them becomes one file. RocksDB refuses a file whose keys it has already
//! or is compacting. Frames behind it must not wait, so such a run goes through the log after all, unless it is stored
//! already.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::small_in_simulation;

use super::frame::{CopiedChunk, Frame};
use crate::spool::db::store::{BODY, chunk_key};
use crate::spool::write::large_body::LargeBody;
use crate::spool::{Copies, MessageId, SpoolError};

/// Chunks of a copy that go through the log, 4 MiB. So do the last chunks, which fill no file.
const LOGGED_CHUNKS: u32 = small_in_simulation(16, 2) as u32;
/// Chunks of one file, 2 MiB.
const FILE_CHUNKS: usize = small_in_simulation(8, 2);
/// Chunks of all messages that gather. Further ones go through the log.
const GATHERED_CHUNKS_MAX: usize = 16 * FILE_CHUNKS;

/// Chunks of one connection that are not written yet. Nothing depends on them before their record is stored.
#[derive(Debug, Default)]
pub(super) struct LargeCopies {
    runs: BTreeMap<MessageId, Vec<CopiedChunk>>,
}

impl LargeCopies {
    /// Takes the chunks that belong into files out of `frame`, and puts all back that must be written with it.
    pub(super) async fn divert(&mut self, copies: Copies<'_>, frame: &mut Frame) -> Result<(), SpoolError> {
        for chunk in std::mem::take(&mut frame.chunks) {
            let (id, mut run) = (chunk.id, self.runs.remove(&chunk.id).unwrap_or_default());
            // A message may be sent again from its beginning.
            let follows = run.last().is_none_or(|last| last.chunk < chunk.chunk);
            let has_room = self.runs.values().map(Vec::len).sum::<usize>() + run.len() < GATHERED_CHUNKS_MAX;
            let gathers = chunk.chunk >= LOGGED_CHUNKS && follows && has_room;
            run.push(chunk);
            if gathers && run.len() < FILE_CHUNKS {
                self.runs.insert(id, run);
            } else if !gathers || !ingest(copies, id, run.clone()).await? {
                frame.chunks.append(&mut run);
            }
        }
        for record in &frame.records {
            frame.chunks.extend(self.runs.remove(&record.id).unwrap_or_default());
        }
        frame.finished.iter().for_each(|ended| drop(self.runs.remove(&ended.id)));
        Ok(())
    }
}

/// Stores a run of chunks as a file. Returns false if it must go through the log.
async fn ingest(copies: Copies<'_>, id: MessageId, run: Vec<CopiedChunk>) -> Result<bool, SpoolError> {
    // A deletion that is under way must not follow the file, and later ones must spare it.
    copies.spool.state.copies.note_arriving(id);
    copies.await_writes().await?;
    let store = Arc::clone(&copies.spool.store);
    let ingested = run_blocking(move || {
        let body = store.family(BODY)?;
        let is_stored = |one: &CopiedChunk| matches!(store.db.get_pinned_cf(&body, chunk_key(id, one.chunk)), Ok(Some(found)) if *found == *one.bytes);
        if run.iter().all(is_stored) {
            return Ok(());
        }
        let mut file = LargeBody::create_for_copy(Arc::clone(&store), id)?;
        run.iter().try_for_each(|one| file.put(one.chunk, &one.bytes))?;
        file.ingest()
    });
    match ingested.await {
        Err(SpoolError::Busy) => Ok(false),
        other => other.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_policy::connector::ShadowPolicy;

    use super::super::tests::{OWNER, adopt, open_second, send};
    use super::*;
    use crate::spool::tests::{open, outcome, read, update};
    use crate::spool::{CHUNK_BYTES, CopyLink, FrameStream, RecipientState, Spool};

    /// Stores frames in `second` until `work` is done.
    async fn copy_during<T>(work: impl Future<Output = T>, link: &CopyLink, second: &Spool) -> T {
        let copy = async {
            let mut stream = FrameStream::new(OWNER);
            loop {
                let frame = link.next().await.unwrap();
                let number = frame.number;
                second.copies().store_frame(&mut stream, frame).await.unwrap().await.unwrap().unwrap();
                link.confirm(number);
            }
        };
        tokio::select! {
            done = work => done,
            () = copy => unreachable!(),
        }
    }

    /// A body in which no two chunks are alike.
    fn body(chunks: usize) -> Vec<u8> {
        (0..chunks).flat_map(|chunk| vec![chunk as u8; CHUNK_BYTES]).chain(*b"end").collect()
    }

    fn chunks_in(spool: &Spool, property: &str) -> u64 {
        let body = spool.store.family(BODY).unwrap();
        spool.store.db.property_int_value_cf(&body, property).unwrap().unwrap_or(0) / CHUNK_BYTES as u64
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_large_copy_is_whole_in_files_and_when_sent_again() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
        let link = first.copies().open_link(1).await.unwrap().unwrap();
        let body = body(LOGGED_CHUNKS as usize + 2 * FILE_CHUNKS + 3);
        let (id, committed) = send(&first, &body, ShadowPolicy::Require).await;
        copy_during(committed, &link, &second).await.unwrap().unwrap();
        assert_eq!(chunks_in(&second, "rocksdb.live-sst-files-size"), 2 * FILE_CHUNKS as u64);
        assert_eq!(chunks_in(&second, "rocksdb.block-cache-usage"), 0);
        assert_eq!(second.verify().await.map(|_| second.copies().flawed()), Some(Vec::new()));

        // The first run is stored already. RocksDB refuses the file that would mend the second.
        let changed = chunk_key(id, LOGGED_CHUNKS + FILE_CHUNKS as u32 + 1);
        second.store.db.put_cf(&second.store.family(BODY).unwrap(), changed, b"changed").unwrap();
        assert!(copy_during(first.copies().send(vec![id], Vec::new()), &link, &second).await.unwrap());
        assert_eq!(adopt(&second, OWNER, 1).await.unwrap(), 1);
        assert!(read(&second, id).await.unwrap() == body);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_copy_of_a_delivered_message_is_not_written_again() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
        let link = first.copies().open_link(1).await.unwrap().unwrap();
        let (id, committed) = send(&first, &body(20), ShadowPolicy::Require).await;
        copy_during(committed, &link, &second).await.unwrap().unwrap();
        first.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
        let (_, behind_the_end) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
        copy_during(behind_the_end, &link, &second).await.unwrap().unwrap();
        second.store.db.flush_cf(&second.store.family(BODY).unwrap()).unwrap();
        assert_eq!(chunks_in(&second, "rocksdb.total-blob-file-size"), 0);
    }
}
