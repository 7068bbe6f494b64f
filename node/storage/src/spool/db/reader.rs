//! Reads a stored message for delivery, chunk by chunk. The checksum is verified on the way, and the last chunk is
//! withheld if it does not match: a next hop never receives damaged content as a complete message.

use std::sync::Arc;

use posthouse_runtime::shutdown::run_blocking;

use super::recent_cache::{CachedBody, SharedRecentCache};
use super::record::BodyHasher;
use super::store::Store;
use crate::spool::{MessageId, MessageRecord, SpoolError};

/// A message that is opened for reading.
pub struct StoredMessage {
    pub record: Arc<MessageRecord>,
    pub body: BodyReader,
}

/// Reads the content of a message in chunks of at most [`crate::spool::CHUNK_BYTES`].
pub struct BodyReader {
    store: Arc<Store>,
    id: MessageId,
    chunks: u32,
    length: u64,
    checksum: String,
    next: u32,
    /// The chunks from `next` on that are in memory: all from the cache, or the first, which is read with the record.
    cached: CachedBody,
    /// `None` if the content came from memory and needs no check.
    sum: Option<BodyHasher>,
}

/// Reads the record and the first chunk. Blocking.
pub(in crate::spool) fn open(store: &Arc<Store>, id: MessageId) -> Result<Option<StoredMessage>, SpoolError> {
    let Some(record) = store.record(id)? else { return Ok(None) };
    let record = Arc::new(record);
    let body = body_of(store, &record)?;
    Ok(Some(StoredMessage { record, body }))
}

/// Opens a message from the cache of recent ones.
pub(in crate::spool) fn open_recent(
    store: &Arc<Store>,
    cache: &SharedRecentCache,
    id: MessageId,
) -> Option<StoredMessage> {
    let (record, cached) = cache.lock().take_body(id)?;
    let body = body(store, &record, cached, true);
    Some(StoredMessage { record, body })
}

/// Opens the content that belongs to `record`, which may be in the queue or retained. Blocking.
pub(in crate::spool) fn body_of(store: &Arc<Store>, record: &MessageRecord) -> Result<BodyReader, SpoolError> {
    let first = match record.chunks {
        0 => None,
        _ => match store.chunk(record.id, 0) {
            // Read again when the message is sent. If that fails too, the message is deferred like any other.
            Err(SpoolError::Io(_)) if !store.is_failing() => None,
            found => found?,
        },
    };
    let mut cached = CachedBody::default();
    first.into_iter().for_each(|first| drop(cached.push(first)));
    Ok(body(store, record, cached, false))
}

fn body(store: &Arc<Store>, record: &MessageRecord, cached: CachedBody, recent: bool) -> BodyReader {
    BodyReader {
        store: Arc::clone(store),
        id: record.id,
        chunks: record.chunks,
        length: record.length,
        checksum: record.checksum.clone(),
        next: 0,
        cached,
        sum: (!recent).then(|| BodyHasher::like(&record.checksum)),
    }
}

impl BodyReader {
    /// Whether a chunk was returned already.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.next > 0
    }

    /// Whether all chunks were returned.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.next >= self.chunks
    }

    /// A second reader from the beginning. It shares the chunks in memory if this reader has not begun.
    #[must_use]
    pub fn share(&self) -> Self {
        let is_recent = self.sum.is_none() && !self.has_begun();
        Self {
            store: Arc::clone(&self.store),
            checksum: self.checksum.clone(),
            next: 0,
            cached: if self.has_begun() { CachedBody::default() } else { self.cached.clone() },
            sum: (!is_recent).then(|| BodyHasher::like(&self.checksum)),
            ..*self
        }
    }

    /// Reads the next chunk; `None` after the last. The last one is returned only if length and checksum of the whole
    /// content are right.
    ///
    /// # Errors
    /// [`SpoolError::Damaged`] when content is missing or changed, [`SpoolError::Gone`] when the message was removed
    /// meanwhile.
    ///
    /// # Cancel safety
    /// Not cancel safe: a cancelled read may have skipped a chunk.
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, SpoolError> {
        if self.has_ended() {
            return Ok(None);
        }
        let chunk = self.next;
        self.next += 1;
        let found = match self.cached.pop() {
            Some(bytes) => Some(bytes),
            None => {
                let (store, id) = (Arc::clone(&self.store), self.id);
                run_blocking(move || match store.chunk(id, chunk)? {
                    None if store.record(id)?.is_none() => Err(SpoolError::Gone { id }),
                    found => Ok(found),
                })
                .await?
            }
        };
        let Some(bytes) = found else { return Err(self.damaged(format!("chunk {chunk} is missing"))) };
        if let Some(sum) = &mut self.sum {
            sum.add(&bytes);
            if self.next == self.chunks {
                self.check()?;
            }
        }
        Ok(Some(bytes))
    }

    /// Reads the header block without the empty line that ends it: at most `bytes_max` bytes, cut after a complete
    /// line.
    ///
    /// # Errors
    /// As [`BodyReader::next_chunk`].
    pub async fn into_header(mut self, bytes_max: usize) -> Result<Vec<u8>, SpoolError> {
        let mut header = Vec::new();
        while header.len() < bytes_max {
            let Some(bytes) = self.next_chunk().await? else { break };
            header.extend_from_slice(&bytes);
            if header.windows(4).any(|window| window == b"\r\n\r\n") {
                break;
            }
        }
        Ok(header_block(header, bytes_max))
    }

    fn check(&mut self) -> Result<(), SpoolError> {
        let Some(sum) = self.sum.take() else { return Ok(()) };
        if sum.length() != self.length {
            let found = sum.length();
            return Err(self.damaged(format!("{found} bytes are stored, {} were accepted", self.length)));
        }
        if sum.finish(self.chunks).checksum != self.checksum {
            return Err(self.damaged("the checksum is wrong".to_owned()));
        }
        Ok(())
    }

    fn damaged(&self, reason: String) -> SpoolError {
        SpoolError::Damaged { id: self.id, reason }
    }
}

/// Cuts `bytes` to the header block: everything before the first empty line.
fn header_block(mut bytes: Vec<u8>, bytes_max: usize) -> Vec<u8> {
    if let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
        bytes.truncate(end + 2);
    }
    if bytes.len() > bytes_max {
        bytes.truncate(bytes_max);
        let end = bytes.windows(2).rposition(|window| window == b"\r\n").map_or(0, |at| at + 2);
        bytes.truncate(end);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_ends_at_the_empty_line_or_the_limit() {
        assert_eq!(header_block(b"A: 1\r\nB: 2\r\n\r\nbody".to_vec(), 100), b"A: 1\r\nB: 2\r\n");
        assert_eq!(header_block(b"A: 1\r\nB: 2\r\n\r\nbody".to_vec(), 8), b"A: 1\r\n");
        assert_eq!(header_block(b"A: 1\r\nB: 2\r\n".to_vec(), 100), b"A: 1\r\nB: 2\r\n");
        assert_eq!(header_block(b"AAAAAAAAAAAA".to_vec(), 5), b"");
    }
}
