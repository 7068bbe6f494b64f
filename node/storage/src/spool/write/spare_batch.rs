//! What is needed to write a batch again after a full disk, because RocksDB takes the batch. Content is most of a batch
//! and is in memory anyway, so only the rest is copied.

use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::spool::MessageId;
use crate::spool::db::store::{Family, chunk_key};

/// The chunks in a batch, each with its offset there.
#[derive(Default)]
pub(super) struct BatchedChunks(Vec<(usize, Bytes)>);

impl BatchedChunks {
    /// Adds a chunk to `batch`.
    pub(super) fn put(&mut self, batch: &mut WriteBatch, body: &Family<'_>, id: MessageId, chunk: u32, bytes: Bytes) {
        batch.put_cf(body, chunk_key(id, chunk), &bytes);
        // This is the format of RocksDB's log.
        debug_assert!(batch.data().ends_with(&bytes), "a value is the end of its entry");
        self.0.push((batch.size_in_bytes() - bytes.len(), bytes));
    }
}

pub(super) struct SpareBatch {
    chunks: BatchedChunks,
    /// The batch without the chunks.
    rest: Vec<u8>,
}

impl SpareBatch {
    pub(super) fn of(batch: &WriteBatch, chunks: BatchedChunks) -> Self {
        let (data, shared) = (batch.data(), chunks.0.iter().map(|(_, bytes)| bytes.len()).sum::<usize>());
        let (mut rest, mut from) = (Vec::with_capacity(data.len() - shared), 0);
        for (offset, bytes) in &chunks.0 {
            rest.extend_from_slice(&data[from..*offset]);
            from = offset + bytes.len();
        }
        rest.extend_from_slice(&data[from..]);
        Self { chunks, rest }
    }

    pub(super) fn rebuild(&self) -> WriteBatch {
        let (mut data, mut rest) = (Vec::new(), self.rest.as_slice());
        for (offset, bytes) in &self.chunks.0 {
            let (before, after) = rest.split_at(offset - data.len());
            data.extend_from_slice(before);
            data.extend_from_slice(bytes);
            rest = after;
        }
        data.extend_from_slice(rest);
        WriteBatch::from_data(&data)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spool::db::store::{BODY, Store};

    #[test]
    fn a_batch_is_rebuilt_without_a_copy_of_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1, "n1").unwrap();
        let (body, id) = (store.family(BODY).unwrap(), MessageId(7));
        // Each order of five entries, of which any may be a chunk. The lengths take one to three bytes in a batch.
        for is_chunk in 0..32 {
            let (mut batch, mut chunks) = (WriteBatch::default(), BatchedChunks::default());
            for (place, length) in (0..).zip([300, 0, 1, 70_000, 128]) {
                match is_chunk >> place & 1 {
                    1 => chunks.put(&mut batch, &body, id, place, vec![place as u8; length].into()),
                    _ => batch.delete_cf(&body, chunk_key(id, 0)),
                }
            }
            let spare = SpareBatch::of(&batch, chunks);
            assert!(spare.rebuild().data() == batch.data() && spare.rest.len() < 120, "{is_chunk:05b}");
        }
    }
}
