//! What one write of the spool changes in the copies that another node has of its messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::CopyOwner;
use super::large_copies::LargeCopies;
use crate::spool::MessageId;
use crate::spool::db::record::MessageRecord;

/// The changes of one write, in the order in which they must be stored: chunks, records, ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// From 1 on for each connection, without gaps.
    pub number: u64,
    /// Chunks of large messages. Their records follow.
    pub chunks: Vec<CopiedChunk>,
    /// New messages, and changed records of earlier ones.
    pub records: Vec<CopiedRecord>,
    /// Messages that are done.
    pub finished: Vec<FinishedMessage>,
    /// Whether they get tombstones, because a third node may have a record.
    pub notes_ends: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedChunk {
    pub id: MessageId,
    pub chunk: u32,
    pub bytes: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedRecord {
    pub id: MessageId,
    /// Size of the message in bytes.
    pub length: u64,
    pub chunks: u32,
    /// False for a changed record. It is only stored where the message is.
    pub is_new: bool,
    /// As it is stored.
    pub record: Bytes,
    /// The first chunk of a new message, if it was not sent before.
    pub body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedMessage {
    pub id: MessageId,
    pub chunks: u32,
    pub length: u64,
    /// The messages that have taken its place. The other node deletes its copy only if it has them.
    pub replacements: Vec<MessageId>,
}

impl FinishedMessage {
    /// An end without replacements.
    #[must_use]
    pub fn new(id: MessageId, chunks: u32, length: u64) -> Self {
        Self { id, chunks, length, replacements: Vec::new() }
    }
}

/// The frames of one connection from another node, in order. After one that was refused no later one is stored, because
/// a message could lack a part.
#[derive(Debug)]
pub struct FrameStream {
    pub(super) source: FrameSource,
    pub(super) large: LargeCopies,
}

/// The stream that a frame belongs to.
#[derive(Clone, Debug)]
pub(in crate::spool) struct FrameSource {
    pub(in crate::spool) owner: CopyOwner,
    is_broken: Arc<AtomicBool>,
}

impl FrameStream {
    /// Begins with messages of `owner`.
    #[must_use]
    pub fn new(owner: CopyOwner) -> Self {
        Self { source: FrameSource { owner, is_broken: Arc::default() }, large: LargeCopies::default() }
    }
}

impl FrameSource {
    pub(in crate::spool) fn break_off(&self) {
        self.is_broken.store(true, Ordering::SeqCst);
    }

    pub(in crate::spool) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::SeqCst)
    }
}

/// Bytes of a frame at most, except for a single record or chunk. The other node confirms each one, and that must not
/// take three seconds on a slow link.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// What an entry without content takes, roughly.
const ENTRY_BYTES: usize = 32;

impl Frame {
    /// Whether it has new messages or parts of them.
    #[must_use]
    pub fn has_new(&self) -> bool {
        !self.chunks.is_empty() || self.records.iter().any(|one| one.is_new)
    }

    /// Its size in memory and on the network, roughly.
    pub(in crate::spool) fn bytes(&self) -> usize {
        let chunks: usize = self.chunks.iter().map(|chunk| chunk.bytes.len() + ENTRY_BYTES).sum();
        let records: usize = self.records.iter().map(|one| one.record.len() + one.body.len() + ENTRY_BYTES).sum();
        chunks + records + self.finished.len() * ENTRY_BYTES
    }
}

/// Collects the frames of one write.
pub(in crate::spool) struct FrameBuilder {
    /// The connection that they are for.
    pub(in crate::spool) link: u64,
    full: Vec<Frame>,
    open: Frame,
    open_bytes: usize,
}

impl FrameBuilder {
    pub(in crate::spool) fn new(link: u64) -> Self {
        Self { link, full: Vec::new(), open: Frame::default(), open_bytes: 0 }
    }

    pub(in crate::spool) fn add_message(&mut self, record: &MessageRecord, encoded: Vec<u8>, body: Bytes) {
        self.add_record(record, encoded, body, true);
    }

    pub(in crate::spool) fn add_change(&mut self, record: &MessageRecord, encoded: Vec<u8>) {
        self.add_record(record, encoded, Bytes::new(), false);
    }

    fn add_record(&mut self, record: &MessageRecord, encoded: Vec<u8>, body: Bytes, is_new: bool) {
        self.make_room(encoded.len() + body.len() + ENTRY_BYTES);
        let MessageRecord { id, length, chunks, .. } = *record;
        self.open.records.push(CopiedRecord { id, length, chunks, is_new, record: encoded.into(), body });
    }

    pub(in crate::spool) fn add_end(&mut self, finished: FinishedMessage, is_noted: bool) {
        self.make_room(ENTRY_BYTES);
        self.open.notes_ends |= is_noted;
        self.open.finished.push(finished);
    }

    fn make_room(&mut self, bytes: usize) {
        // A record of the same write may follow its end, so each order needs a frame of its own; ids are never reused,
        // so only the size matters here.
        if self.open_bytes > 0 && self.open_bytes + bytes > FRAME_BYTES_MAX {
            self.full.push(std::mem::take(&mut self.open));
            self.open_bytes = 0;
        }
        self.open_bytes += bytes;
    }

    /// How many entries it has.
    pub(in crate::spool) fn len(&self) -> usize {
        let count = |frame: &Frame| frame.records.len() + frame.finished.len();
        self.full.iter().map(count).sum::<usize>() + count(&self.open)
    }

    /// The frames in order; none if nothing was added.
    pub(super) fn into_frames(mut self) -> Vec<Frame> {
        if self.open_bytes > 0 {
            self.full.push(self.open);
        }
        self.full
    }
}
