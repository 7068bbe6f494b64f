//! What the committer can write, and the callers that wait for the result.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::message_update::{MessageUpdate, UpdateResult};
use super::write_batch::BatchBuilder;
use crate::spool::copies::frame::{FinishedMessage, Frame, FrameSource};
use crate::spool::db::recent_cache::CachedBody;
use crate::spool::db::record::{Held, Redirect};
use crate::spool::{MessageId, MessageRecord, QuarantineReason, SpoolError};

/// Receives the result of a change.
pub(in crate::spool) type Answer<T> = oneshot::Sender<Result<T, SpoolError>>;

/// A rare change that moves or deletes records. Returns how many messages it concerned.
pub(in crate::spool) type Work = Box<dyn FnOnce(&mut BatchBuilder<'_>) -> Result<u64, SpoolError> + Send>;

/// A message that is sent to the node with the copies again.
pub(in crate::spool) struct CopyToSend {
    pub(in crate::spool) id: MessageId,
    /// Its only chunk.
    pub(in crate::spool) body: Vec<u8>,
    /// The connection on which the other node has its chunks, if there are several.
    pub(in crate::spool) sent_on: Option<u64>,
}

/// One change, and the caller that waits until it is durable.
pub(in crate::spool) enum Change {
    /// A chunk of a message that is still arriving: written without a sync.
    Chunk { id: MessageId, chunk: u32, bytes: Bytes, done: Answer<()> },
    /// A complete message: its record and its last chunk. `needs_copy`: it is accepted only with two copies. `sent_on`:
    /// the connection on which another node has the chunks before. `cached`: those chunks, if all are still in memory.
    Commit {
        record: Arc<MessageRecord>,
        tail: Option<(u32, Vec<u8>)>,
        cached: CachedBody,
        needs_copy: bool,
        sent_on: Option<u64>,
        done: Answer<()>,
    },
    /// The result of a delivery attempt.
    Update { update: Box<MessageUpdate>, done: Answer<UpdateResult> },
    /// The result of an attempt that delivered to every recipient. Answered when it is written; the sync may follow
    /// later.
    RecordDelivery { update: Box<MessageUpdate>, done: Answer<UpdateResult> },
    /// An administrator deletes a message.
    Delete { id: MessageId, at_ms: i64, by: String, done: Answer<bool> },
    /// An administrator holds a message, or releases it.
    Hold { id: MessageId, at_ms: i64, held: Option<Held>, by: String, done: Answer<bool> },
    /// An administrator sets another next hop, or returns to the routes.
    Redirect { id: MessageId, at_ms: i64, redirect: Redirect, by: String, done: Answer<bool> },
    /// A message crashed a delivery worker.
    Crashed { id: MessageId, at_ms: i64, done: Answer<bool> },
    /// A message is damaged and goes to quarantine.
    Quarantine { id: MessageId, at_ms: i64, reason: QuarantineReason, done: Answer<bool> },
    /// Another node sent changes of its messages.
    StoreFrame { stream: FrameSource, frame: Frame, done: Answer<()> },
    /// The node with the copies lacks these messages, or the ends of others. Answered when it has them.
    SendCopies { messages: Vec<CopyToSend>, finished: Vec<FinishedMessage>, done: Answer<bool> },
    /// It gets a batch of its own: it reads all earlier changes from the database, and leaves nothing if it fails.
    Alone { work: Work, done: Answer<u64> },
    /// A message that must have two copies did not get the second one.
    Withdraw { id: MessageId, done: Answer<()> },
    /// A synced write without content, to measure the disk.
    Probe { done: Answer<()> },
    /// A sync of what was written before; no caller waits for it.
    Sync,
    /// Wakes the committer to write waiting deliveries.
    Wake,
    /// The last change: ends the committer.
    Close { done: Answer<()> },
}

impl Change {
    /// The id of a complete new message. No other change of its group concerns that message.
    pub(super) fn new_message_id(&self) -> Option<MessageId> {
        match self {
            Self::Commit { record, .. } => Some(record.id),
            _ => None,
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        matches!(self, Self::Alone { .. })
    }

    /// Answers with `error` if the change stores a new message. Returns any other change.
    pub(in crate::spool) fn refuse_message(self, error: &SpoolError) -> Option<Self> {
        match self {
            // The receiver may be gone because its session ended.
            Self::Chunk { done, .. } | Self::Commit { done, .. } => {
                drop(done.send(Err(error.clone())));
                None
            }
            Self::StoreFrame { stream, frame, done, .. } if frame.has_new() => {
                stream.break_off();
                drop(done.send(Err(error.clone())));
                None
            }
            other => Some(other),
        }
    }

    /// Bytes of message content in it.
    pub(super) fn content_bytes(&self) -> usize {
        match self {
            Self::Chunk { bytes, .. } => bytes.len(),
            Self::Commit { tail, .. } => tail.as_ref().map_or(0, |(_, bytes)| bytes.len()),
            Self::Update { update, .. } | Self::RecordDelivery { update, .. } => {
                update.reports.iter().map(|report| report.bytes.len()).sum()
            }
            Self::StoreFrame { frame, .. } => frame.bytes(),
            Self::SendCopies { messages, .. } => messages.iter().map(|one| one.body.len()).sum(),
            Self::Delete { .. }
            | Self::Alone { .. }
            | Self::Withdraw { .. }
            | Self::Hold { .. }
            | Self::Redirect { .. }
            | Self::Crashed { .. }
            | Self::Quarantine { .. }
            | Self::Probe { .. }
            | Self::Sync
            | Self::Wake
            | Self::Close { .. } => 0,
        }
    }
}

/// A result that is sent once its batch is written, and synced where the batch needs that.
pub(in crate::spool) enum PendingAnswer {
    Done(Answer<()>),
    Found(Answer<bool>, bool),
    Counted(Answer<u64>, u64),
    Updated(Answer<UpdateResult>, UpdateResult),
}

impl PendingAnswer {
    // The receiver may be gone because its session ended. The change stays.
    pub(in crate::spool) fn succeed(self) {
        match self {
            Self::Done(done) => drop(done.send(Ok(()))),
            Self::Found(done, found) => drop(done.send(Ok(found))),
            Self::Counted(done, count) => drop(done.send(Ok(count))),
            Self::Updated(done, updated) => drop(done.send(Ok(updated))),
        }
    }

    pub(in crate::spool) fn fail(self, error: &SpoolError) {
        match self {
            Self::Done(done) => drop(done.send(Err(error.clone()))),
            Self::Found(done, _) => drop(done.send(Err(error.clone()))),
            Self::Counted(done, _) => drop(done.send(Err(error.clone()))),
            Self::Updated(done, _) => drop(done.send(Err(error.clone()))),
        }
    }
}
