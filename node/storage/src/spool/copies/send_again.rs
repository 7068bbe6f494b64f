//! Sends what lies in the spool to other nodes: messages to the one that has the copies, and copies to the one that
//! takes them over. Each is verified first: a damaged one must not replace a whole one, nor keep it from being fetched.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;

use super::CopyOwner;
use super::frame::FinishedMessage;
use super::frame_queue::{AGAIN_BYTES_MAX, REQUIRED_COPY_WAIT_MAX};
use crate::spool::db::store::Store;
use crate::spool::write::change::{Change, CopyToSend};
use crate::spool::{CHUNK_BYTES, Copies, CopyPart, MessageId, MessageRecord, QuarantineReason, SpoolError};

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

/// A message with its last chunk; `None` if it is finished.
type Verified = Result<Option<(MessageRecord, Vec<u8>)>, SpoolError>;

/// Reads the first of `ids`, and more while they are small: a change of threads costs more than such a read. Blocking.
fn read_some(store: &Store, ids: &[MessageId]) -> VecDeque<Verified> {
    let (mut read, mut bytes) = (VecDeque::new(), 0);
    for id in ids {
        let found = read_verified(store, *id);
        bytes += found.as_ref().ok().and_then(Option::as_ref).map_or(0, |(record, _)| record.length);
        let is_enough = found.is_err() || bytes >= CHUNK_BYTES as u64;
        read.push_back(found);
        if is_enough {
            break;
        }
    }
    read
}

/// Reads a message of this node. Blocking.
fn read_verified(store: &Store, id: MessageId) -> Verified {
    store.copied_record(id)?.map(|record| store.read_back(&record).map(|last| (record, last))).transpose()
}

/// The copy for `owner`, or else any record of a message, with the last chunk. Blocking.
fn read_verified_copy(store: &Store, id: MessageId, owner: Option<CopyOwner>) -> Verified {
    let record = match owner {
        Some(owner) => store.copy(id, owner)?.map(|copy| MessageRecord::decode(&copy.record).ok()),
        None => store.records_of(id)?.into_iter().find_map(|found| found.record).map(Some),
    };
    let damaged = || SpoolError::Damaged { id, reason: "its record cannot be read".to_owned() };
    let read = |record: Option<MessageRecord>| {
        let record = record.ok_or_else(damaged)?;
        store.read_back(&record).map(|last| (record, last))
    };
    record.map(read).transpose().inspect_err(|_| _ = store.flawed().insert(id))
}

impl Copies<'_> {
    /// Sends messages again, as they are now, and the ends of others with their replacements. Returns when the other node
    /// has stored them, or the connection is closed, and whether all were sent. A message that is damaged or cannot be
    /// read is left out until it is mended.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn send(self, ids: Vec<MessageId>, finished: Vec<FinishedMessage>) -> Result<bool, SpoolError> {
        let (mut messages, mut is_everything) = (Vec::new(), true);
        let (mut bytes, mut ends) = (0, Some(self.with_replacements(finished).await?));
        let (ids, mut read) = (Arc::new(ids), VecDeque::new());
        for (place, &id) in ids.iter().enumerate() {
            if read.is_empty() {
                let (store, ids) = (Arc::clone(&self.spool.store), Arc::clone(&ids));
                read = run_blocking(move || read_some(&store, &ids[place..])).await;
            }
            match self.prepare(id, read.pop_front().expect("at least one message was read")).await {
                Ok(Prepared::Ready(message)) => {
                    // The chunks of a large message are sent, and count only with its record.
                    bytes += if message.sent_on.is_some() { CHUNK_BYTES * 2 } else { message.body.len() };
                    messages.push(message);
                }
                Ok(Prepared::Gone) => {}
                Ok(Prepared::NotSent) => is_everything = false,
                Err(SpoolError::Damaged { reason, .. }) => {
                    is_everything = false;
                    self.quarantine_if_queued(id, reason).await?;
                }
                Err(SpoolError::Io(_)) if !self.spool.is_failing() => is_everything = false,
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

    async fn with_replacements(self, finished: Vec<FinishedMessage>) -> Result<Vec<FinishedMessage>, SpoolError> {
        if finished.is_empty() {
            return Ok(finished);
        }
        let store = Arc::clone(&self.spool.store);
        let named = move |end: FinishedMessage| {
            store.replacements_of(end.id).map(|replacements| FinishedMessage { replacements, ..end })
        };
        run_blocking(move || finished.into_iter().map(named).collect()).await
    }

    /// Reads the copy for `owner`, or any record of a message, for another node: calls `send` with each part until it
    /// returns false.
    ///
    /// # Errors
    /// When the disk fails, or the copy is damaged.
    pub async fn read<S: Future<Output = bool>>(
        self,
        id: MessageId,
        owner: Option<CopyOwner>,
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
                false => run_blocking(move || store.copied_chunk(id, chunk)).await?,
            };
            if !send(CopyPart::Chunk { id, chunk, bytes }).await {
                return Ok(false);
            }
        }
        Ok(send(CopyPart::Record(copy.stored()?)).await)
    }

    /// Sends the chunks of a large message. It is read twice, because each chunk that is sent overwrites the one there.
    async fn prepare(self, id: MessageId, read: Verified) -> Result<Prepared, SpoolError> {
        let Some((record, body)) = read? else {
            return Ok(Prepared::Gone);
        };
        if record.chunks <= 1 {
            return Ok(Prepared::Ready(CopyToSend { id, body, sent_on: None }));
        }
        let mut sent_on = None;
        for chunk in 0..record.chunks {
            let store = Arc::clone(&self.spool.store);
            let bytes = run_blocking(move || store.copied_chunk(id, chunk)).await?;
            let sent = (id, chunk, bytes.into());
            sent_on = self.spool.state.copies.frames.send_chunk(sent_on, sent, AGAIN_BYTES_MAX, CHUNK_WAIT_MAX).await;
            if sent_on.is_none() {
                return Ok(Prepared::NotSent);
            }
        }
        Ok(Prepared::Ready(CopyToSend { id, body: Vec::new(), sent_on }))
    }

    /// A message that was delivered while it was read also lacks its chunks.
    async fn quarantine_if_queued(self, id: MessageId, fault: String) -> Result<(), SpoolError> {
        let reason = QuarantineReason::Damaged(fault.clone());
        if self.spool.change(|done| Change::Quarantine { id, at_ms: now_ms(), reason, done }).await? {
            tracing::error!(message.id = %id, reason = fault, "damaged message quarantined");
            metrics::counter!(crate::spool::QUARANTINED_TOTAL).increment(1);
        }
        Ok(())
    }
}
