//! Finds message chunks in RocksDB's blob files, also those that no table refers to any more.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use super::readable;
use crate::spool::MessageId;
use crate::spool::db::store::{ID_BYTES, chunk_key};

/// A blob file has a header of 30 bytes, then records: a header of 32 bytes, the key and the value
/// (db/blob/blob_log_format.h).
const BLOB_FILE_HEADER: usize = 30;
const BLOB_HEADER: usize = 32;
const CHUNK_KEY_BYTES: usize = ID_BYTES + 4;

/// Message chunks in blob files, by key.
#[derive(Default)]
pub(super) struct Blobs {
    files: Vec<PathBuf>,
    /// Index of the file, offset and length.
    chunks: BTreeMap<[u8; CHUNK_KEY_BYTES], (usize, u64, usize)>,
}

impl Blobs {
    pub(super) fn read(files: Vec<PathBuf>, unread: &mut Vec<String>) -> Self {
        let mut found = BTreeMap::new();
        for (number, file) in files.iter().enumerate() {
            for (stored, at, length) in chunks(&readable(file, unread)) {
                found.insert(stored, (number, at as u64, length));
            }
        }
        Self { files, chunks: found }
    }

    pub(super) fn get(&self, id: MessageId, chunk: u32) -> Option<Vec<u8>> {
        let (file, at, length) = *self.chunks.get(&chunk_key(id, chunk))?;
        let mut bytes = vec![0; length];
        File::open(self.files.get(file)?).and_then(|file| file.read_exact_at(&mut bytes, at)).ok()?;
        Some(bytes)
    }
}

/// The chunks in one blob file: key, offset and length. After a damaged record it searches for the next header.
fn chunks(bytes: &[u8]) -> Vec<([u8; CHUNK_KEY_BYTES], usize, usize)> {
    let key_length = (CHUNK_KEY_BYTES as u64).to_le_bytes();
    let mut found = Vec::new();
    let mut at = BLOB_FILE_HEADER;
    while let Some(rest) = bytes.get(at..) {
        if let Some((stored, length)) = chunk_at(rest) {
            let begin = at + BLOB_HEADER + CHUNK_KEY_BYTES;
            found.push((stored, begin, length));
            at = begin + length;
            continue;
        }
        let next = rest.get(1..).and_then(|rest| rest.windows(key_length.len()).position(|eight| eight == key_length));
        let Some(next) = next else { break };
        at += 1 + next;
    }
    found
}

/// The chunk at the start of `bytes`, if there is one: its key and length.
fn chunk_at(bytes: &[u8]) -> Option<([u8; CHUNK_KEY_BYTES], usize)> {
    let number = |at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let (key_length, length, expiration) = (number(0)?, usize::try_from(number(8)?).ok()?, number(16)?);
    let stored = *bytes.get(BLOB_HEADER..)?.first_chunk()?;
    let is_whole = bytes.len() - BLOB_HEADER - CHUNK_KEY_BYTES >= length;
    (key_length == CHUNK_KEY_BYTES as u64 && expiration == 0 && is_whole).then_some((stored, length))
}
