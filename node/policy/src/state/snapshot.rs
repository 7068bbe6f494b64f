//! Encodes the objects of the state as key and value bytes, for disk, snapshots and hashes. A value is a version byte
//! and JSON, so that later versions can add fields that earlier ones ignore.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ClusterState, LEVEL, ObjectKey, ObjectKind, Settings};

/// Room for most encoded objects: a range with its note.
const OBJECT_BYTES: usize = 256;
/// The first byte of each encoded object.
const OBJECT_VERSION: u8 = 1;

/// Why bytes cannot be decoded: the store is damaged or from a newer version.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// From a newer version.
    #[error("object version {0} is not known here")]
    Version(u8),
    /// The cluster has features that this version does not have.
    #[error(
        "the cluster has feature level {level}, and this version supports {LEVEL}: install the newer version again"
    )]
    Level {
        /// The cluster's.
        level: u32,
    },
    /// An invalid key.
    #[error("object key cannot be decoded")]
    Key,
    /// An invalid value.
    #[error("object {key:?} cannot be decoded: {source}")]
    Value {
        /// Which.
        key: ObjectKey,
        /// Why.
        source: serde_json::Error,
    },
    /// An empty value.
    #[error("object is empty")]
    Empty,
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(OBJECT_BYTES);
    bytes.push(OBJECT_VERSION);
    serde_json::to_writer(&mut bytes, value).expect("objects have string keys only and a Vec takes every byte");
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(key: &ObjectKey, bytes: &[u8]) -> Result<T, SnapshotError> {
    match bytes.split_first() {
        None => Err(SnapshotError::Empty),
        Some((&OBJECT_VERSION, rest)) => {
            serde_json::from_slice(rest).map_err(|source| SnapshotError::Value { key: key.clone(), source })
        }
        Some((&version, _)) => Err(SnapshotError::Version(version)),
    }
}

impl ClusterState {
    /// Restores an object from its bytes, as read from disk or a snapshot.
    ///
    /// If key or value cannot be decoded; the state is then unchanged.
    pub fn restore_object(&mut self, key: &[u8], value: &[u8]) -> Result<(), SnapshotError> {
        let key = ObjectKey::from_bytes(key)?;
        let before = self.encode_object(&key);
        self.decode_object(&key, value)?;
        self.digest.replace(&key, before.as_deref(), self.encode_object(&key).as_deref());
        Ok(())
    }

    /// The keys of all objects, in order.
    #[must_use]
    pub fn object_keys(&self) -> Vec<ObjectKey> {
        ObjectKind::ALL.iter().flat_map(|kind| self.keys_of(*kind)).collect()
    }
}

/// A hash of the whole state, updated object by object: the word-wise sum of the SHA-256 of each object's key and
/// value. Equal states have equal digests in whatever order they were changed; `cluster status` uses this to show that
/// all nodes have the same state. It detects divergence, not manipulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateDigest([u64; 4]);

impl StateDigest {
    /// Replaces the encoded object `before` by `after`.
    pub fn replace(&mut self, key: &ObjectKey, before: Option<&[u8]>, after: Option<&[u8]>) {
        // Default settings are not counted, because they are never written.
        if let Some(value) = before
            && !(*key == ObjectKey::Settings && value == encode(&Settings::default()).as_slice())
        {
            for (word, hash) in self.0.iter_mut().zip(words(key, value)) {
                *word = word.wrapping_sub(hash);
            }
        }
        if let Some(value) = after
            && !(*key == ObjectKey::Settings && value == encode(&Settings::default()).as_slice())
        {
            for (word, hash) in self.0.iter_mut().zip(words(key, value)) {
                *word = word.wrapping_add(hash);
            }
        }
    }
}

/// Sixteen hexadecimal digits, short enough to compare by eye.
impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let folded = self.0.iter().fold(0_u64, |sum, word| sum.rotate_left(16) ^ word);
        write!(f, "{folded:016x}")
    }
}

fn words(key: &ObjectKey, value: &[u8]) -> [u64; 4] {
    let key = key.to_bytes();
    let mut hash = Context::new(&SHA256);
    hash.update(&u64::try_from(key.len()).unwrap_or(u64::MAX).to_be_bytes());
    hash.update(&key);
    hash.update(value);
    let hash = hash.finish();
    let mut words = [0_u64; 4];
    for (word, chunk) in words.iter_mut().zip(hash.as_ref().as_chunks().0) {
        *word = u64::from_be_bytes(*chunk);
    }
    words
}
