//! Conversion between the spool's types and those of `shadow.proto`.

use posthouse_proto::v1 as pb;
use posthouse_storage::spool::{CopiedChunk, CopiedRecord, CopyEntry, CopyPart, FinishedMessage, Frame, MessageId};

/// Largest message of this service: a frame has 1 MiB, or a single record with thousands of recipients.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;

pub(super) fn frame(primary: u64, epoch: u64, notes_ends: bool, frame: Frame) -> pb::ShadowFrame {
    let Frame { number, chunks, records, finished } = frame;
    let chunk = |one: CopiedChunk| pb::CopiedChunk { id: one.id.0, chunk: one.chunk, bytes: one.bytes };
    let record = |one: CopiedRecord| pb::CopiedRecord {
        id: one.id.0,
        length: one.length,
        chunks: one.chunks,
        is_new: one.is_new,
        record: one.record,
        body: one.body,
    };
    let end = |one: FinishedMessage| pb::FinishedMessage { id: one.id.0, chunks: one.chunks, length: one.length };
    pb::ShadowFrame {
        primary,
        epoch,
        number,
        chunks: chunks.into_iter().map(chunk).collect(),
        records: records.into_iter().map(record).collect(),
        finished: finished.into_iter().map(end).collect(),
        notes_ends,
    }
}

pub(super) fn read_frame(frame: pb::ShadowFrame) -> Frame {
    let chunk = |one: pb::CopiedChunk| CopiedChunk { id: MessageId(one.id), chunk: one.chunk, bytes: one.bytes };
    let record = |one: pb::CopiedRecord| CopiedRecord {
        id: MessageId(one.id),
        length: one.length,
        chunks: one.chunks,
        is_new: one.is_new,
        record: one.record,
        body: one.body,
    };
    let end =
        |one: pb::FinishedMessage| FinishedMessage { id: MessageId(one.id), chunks: one.chunks, length: one.length };
    Frame {
        number: frame.number,
        chunks: frame.chunks.into_iter().map(chunk).collect(),
        records: frame.records.into_iter().map(record).collect(),
        finished: frame.finished.into_iter().map(end).collect(),
    }
}

pub(super) fn entry(entry: &CopyEntry) -> pb::CopyEntry {
    let CopyEntry { id, epoch, digest, chunks, length } = *entry;
    pb::CopyEntry { id: id.0, epoch, digest, chunks, length }
}

pub(super) fn read_entry(entry: &pb::CopyEntry) -> CopyEntry {
    let pb::CopyEntry { id, epoch, digest, chunks, length } = *entry;
    CopyEntry { id: MessageId(id), epoch, digest, chunks, length }
}

pub(super) fn part(part: CopyPart) -> pb::CopyPart {
    match part {
        CopyPart::Chunk { id, chunk, bytes } => pb::CopyPart { id: Some(id.0), chunk, bytes },
        CopyPart::Record(bytes) => pb::CopyPart { id: None, chunk: 0, bytes },
    }
}

pub(super) fn read_part(part: pb::CopyPart) -> CopyPart {
    match part.id {
        Some(id) => CopyPart::Chunk { id: MessageId(id), chunk: part.chunk, bytes: part.bytes },
        None => CopyPart::Record(part.bytes),
    }
}
