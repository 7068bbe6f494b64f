//! Conversion between the spool's types and those of `shadow.proto`.

use posthouse_policy::shadow::{Claim, Standing};
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::message_standing::Claim as WireClaim;
use posthouse_storage::spool::{CopiedChunk, CopiedRecord, CopyEntry, CopyPart, FinishedMessage, Frame, MessageId};

/// Largest message of this service: a frame has 1 MiB, or a single record with thousands of recipients.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;

pub(super) fn frame(primary: u64, epoch: u64, frame: Frame) -> pb::ShadowFrame {
    let Frame { number, chunks, records, finished, notes_ends } = frame;
    let chunk = |one: CopiedChunk| pb::CopiedChunk { id: one.id.0, chunk: one.chunk, bytes: one.bytes };
    let record = |one: CopiedRecord| pb::CopiedRecord {
        id: one.id.0,
        length: one.length,
        chunks: one.chunks,
        is_new: one.is_new,
        record: one.record,
        body: one.body,
    };
    let end = |one: FinishedMessage| pb::FinishedMessage {
        id: one.id.0,
        chunks: one.chunks,
        length: one.length,
        replacements: numbers(&one.replacements),
    };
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
    let end = |one: pb::FinishedMessage| FinishedMessage {
        id: MessageId(one.id),
        chunks: one.chunks,
        length: one.length,
        replacements: one.replacements.into_iter().map(MessageId).collect(),
    };
    Frame {
        number: frame.number,
        chunks: frame.chunks.into_iter().map(chunk).collect(),
        records: frame.records.into_iter().map(record).collect(),
        finished: frame.finished.into_iter().map(end).collect(),
        notes_ends: frame.notes_ends,
    }
}

pub(super) fn numbers(ids: &[MessageId]) -> Vec<u64> {
    ids.iter().map(|id| id.0).collect()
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

pub(super) fn standing(standing: &Standing, replacements: &[MessageId]) -> pb::MessageStanding {
    let Standing { claim, is_whole, checksum, events, wants_copy, .. } = *standing;
    let (claim, deliverer) = match claim {
        Claim::Nothing => (WireClaim::Nothing, 0),
        Claim::Ended => (WireClaim::Ended, 0),
        Claim::Ending | Claim::Unreported => (WireClaim::Ending, 0),
        Claim::Owns => (WireClaim::Owns, 0),
        Claim::Shadows(node) => (WireClaim::Shadows, node),
        Claim::Keeps(node) => (WireClaim::Keeps, node),
        Claim::Leftover => (WireClaim::Leftover, 0),
        Claim::Parked => (WireClaim::Parked, 0),
    };
    pb::MessageStanding {
        claim: claim.into(),
        deliverer,
        is_whole,
        checksum,
        events,
        wants_copy,
        replacements: numbers(replacements),
    }
}

pub(super) fn read_standing(node: u64, standing: &pb::MessageStanding) -> Standing {
    let pb::MessageStanding { claim, deliverer, is_whole, checksum, events, wants_copy, .. } = *standing;
    let claim = match WireClaim::try_from(claim) {
        Ok(WireClaim::Nothing) => Claim::Nothing,
        // The members have yet to answer for them.
        Ok(WireClaim::Ended) if !standing.replacements.is_empty() => Claim::Ending,
        Ok(WireClaim::Ended) => Claim::Ended,
        // A claim of a later version is neither a receipt nor "unknown".
        Ok(WireClaim::Ending) | Err(_) => Claim::Ending,
        Ok(WireClaim::Owns) => Claim::Owns,
        Ok(WireClaim::Shadows) => Claim::Shadows(deliverer),
        Ok(WireClaim::Keeps) => Claim::Keeps(deliverer),
        Ok(WireClaim::Leftover) => Claim::Leftover,
        Ok(WireClaim::Parked) => Claim::Parked,
    };
    Standing { node, claim, is_whole, checksum, events, wants_copy }
}
