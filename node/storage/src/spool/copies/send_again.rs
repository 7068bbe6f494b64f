//! Sends what lies in the spool to other nodes: messages to the one that has the copies, and copies to the one that
//! takes them over. Each is verified first: a damaged one must not replace a whole one, nor keep it from being fetched.

use std::sync::Arc;
use std::time::Duration;

use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;

use super::frame::FinishedMessage;
use super::frame_queue::{AGAIN_BYTES_MAX, REQUIRED_COPY_WAIT_MAX};
use super::{CopyOwner, StoredCopy};
use crate::spool::db::record::BodyHasher;
use crate::spool::db::store::Store;
use crate::spool::write::change::{Change, CopyToSend};
use crate::spool::{CHUNK_BYTES, Copies, CopyPart, MessageId, MessageRecord, SpoolError};

/// How long a chunk waits for room in the connection.
const CHUNK_WAIT_MAX: Duration = REQUIRED_COPY_WAIT_MAX;

/// What became of one message.
enum Prepared {
    /// Only its record is left to send, and its content if that is one chunk.
    Ready(CopyToSend),
    /// It was finished meanwhile.
    Gone,
    /// The connection did not take its chunks.
    NotSent,
}

fn read_chunk(store: &Store, id: MessageId, chunk: u32) -> Result<Vec<u8>, SpoolError> {
    let missing = || SpoolError::Damaged { id, reason: format!("chunk {chunk} is missing") };
    store.copied_chunk(id, chunk)?.ok_or_else(missing)
}

/// Reads the whole content of a message, and returns its last chunk. Blocking.
fn verify(store: &Store, record: &MessageRecord) -> Result<Vec<u8>, SpoolError> {
    let (mut sum, mut bytes) = (BodyHasher::like(&record.checksum), Vec::new());
    for chunk in 0..record.chunks {
        bytes = read_chunk(store, record.id, chunk)?;
        sum.add(&bytes);
    }
    if sum.finish(record.chunks).checksum != record.checksum {
        return Err(SpoolError::Damaged { id: record.id, reason: "the checksum is wrong".to_owned() });
    }
    Ok(bytes)
}

/// A message of this node with its last chunk. Blocking.
fn read_verified(store: &Store, id: MessageId) -> Result<Option<(MessageRecord, Vec<u8>)>, SpoolError> {
    store.copied_record(id)?.map(|record| verify(store, &record).map(|last| (record, last))).transpose()
}

/// A copy with its last chunk. Blocking.
fn read_verified_copy(
    store: &Store,
    id: MessageId,
    owner: CopyOwner,
) -> Result<Option<(StoredCopy, Vec<u8>)>, SpoolError> {
    let Some(copy) = store.copy(id, owner)? else { return Ok(None) };
    let record =
        MessageRecord::decode(&copy.record).map_err(|error| SpoolError::Damaged { id, reason: error.to_string() })?;
    Ok(Some((copy, verify(store, &record)?)))
}

impl Copies<'_> {
    /// Sends messages again, as they are now, and the ends of others. Returns when the other node has stored them, or
    /// the connection is closed, and whether all were sent. A damaged message goes to quarantine, from where its copy
    /// replaces it.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn send(self, ids: Vec<MessageId>, finished: Vec<FinishedMessage>) -> Result<bool, SpoolError> {
        let (mut messages, mut is_everything) = (Vec::new(), true);
        let (mut bytes, mut ends) = (0, Some(finished));
        for id in ids {
            match self.prepare(id).await {
                Ok(Prepared::Ready(message)) => {
                    bytes += message.body.len();
                    messages.push(message);
                }
                Ok(Prepared::Gone) => {}
                Ok(Prepared::NotSent) => is_everything = false,
                Err(SpoolError::Damaged { reason, .. }) => {
                    is_everything = false;
                    self.quarantine_if_queued(id, reason).await?;
                }
                Err(error) => return Err(error),
            }
            if bytes >= CHUNK_BYTES * 2 {
                let (messages, finished) = (std::mem::take(&mut messages), ends.take().unwrap_or_default());
                is_everything &= self.spool.change(|done| Change::SendCopies { messages, finished, done }).await?;
                bytes = 0;
            }
        }
        let finished = ends.unwrap_or_default();
        if messages.is_empty() && finished.is_empty() {
            return Ok(is_everything);
        }
        Ok(self.spool.change(|done| Change::SendCopies { messages, finished, done }).await? && is_everything)
    }

    /// Reads a copy to send it to the node that takes it over: calls `send` with each part until it returns false.
    ///
    /// # Errors
    /// When the disk fails, or the copy is damaged.
    pub async fn read<S: Future<Output = bool>>(
        self,
        id: MessageId,
        owner: CopyOwner,
        mut send: impl FnMut(CopyPart) -> S,
    ) -> Result<bool, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        let Some((copy, mut last)) = run_blocking(move || read_verified_copy(&store, id, owner)).await? else {
            return Ok(true);
        };
        for chunk in 0..copy.chunks {
            let store = Arc::clone(&self.spool.store);
            let bytes = match chunk + 1 == copy.chunks {
                true => std::mem::take(&mut last),
                false => run_blocking(move || read_chunk(&store, id, chunk)).await?,
            };
            if !send(CopyPart::Chunk { id, chunk, bytes }).await {
                return Ok(false);
            }
        }
        Ok(send(CopyPart::Record(copy.record)).await)
    }

    /// Reads a message. A large one is read twice, because each chunk that is sent overwrites the one there.
    async fn prepare(self, id: MessageId) -> Result<Prepared, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        let Some((record, body)) = run_blocking(move || read_verified(&store, id)).await? else {
            return Ok(Prepared::Gone);
        };
        if record.chunks <= 1 {
            return Ok(Prepared::Ready(CopyToSend { id, body, sent_on: None }));
        }
        let mut sent_on = None;
        for chunk in 0..record.chunks {
            let store = Arc::clone(&self.spool.store);
            let bytes = run_blocking(move || read_chunk(&store, id, chunk)).await?;
            let sent = (id, chunk, bytes.as_slice());
            sent_on = self.spool.state.copies.frames.send_chunk(sent_on, sent, AGAIN_BYTES_MAX, CHUNK_WAIT_MAX).await;
            if sent_on.is_none() {
                return Ok(Prepared::NotSent);
            }
        }
        Ok(Prepared::Ready(CopyToSend { id, body: Vec::new(), sent_on }))
    }

    /// A message that was delivered while it was read also lacks its chunks.
    async fn quarantine_if_queued(self, id: MessageId, reason: String) -> Result<(), SpoolError> {
        let logged = reason.clone();
        if self.spool.change(|done| Change::Quarantine { id, at_ms: now_ms(), reason, done }).await? {
            tracing::error!(message.id = %id, reason = logged, "damaged message quarantined");
            metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
        }
        Ok(())
    }
}
