//! The file format of backups: the cluster's state and data key, sealed with a passphrase. `posthouse` writes and
//! restores them, `posthousectl` verifies them.
//!
//! ```text
//! "PHBK" version:u8 | header:u32+JSON | salt:16 | (last:u8 length:u32 ciphertext)*
//! ```
//! Numbers are big-endian. The key is derived from passphrase and salt (argon2id, RFC 9106). Each piece is sealed with
//! AES-256-GCM; its number is the nonce, and the header and the mark of the last piece are authenticated with it. So
//! pieces cannot be changed, exchanged, repeated or cut off.

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 4] = b"PHBK";
const FORMAT_VERSION: u8 = 1;
const SALT_BYTES: usize = 16;
/// Plain bytes in a piece.
const PIECE_BYTES: usize = 64 << 10;
/// RFC 9106 §4, second recommendation: 64 MiB and three passes.
const KDF_MEMORY_KIB: u32 = if cfg!(feature = "simulation") { 8 } else { 64 << 10 };
const KDF_PASSES: u32 = 3;
/// How a snapshot file of a node begins; the rest of its format is described there.
const SNAPSHOT_MAGIC: &[u8; 4] = b"PHSN";
const SNAPSHOT_VERSION: u8 = 1;
/// Short enough to type, long enough against guessing at the costs above.
pub const PASSPHRASE_LENGTH_MIN: usize = 12;

/// Facts that can be read without the passphrase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    pub cluster: String,
    pub cluster_id: String,
    /// Revision of the configuration.
    pub revision: u64,
    /// RFC 3339, UTC.
    pub created_at: String,
    /// The version that wrote it.
    pub version: String,
}

/// What a backup contains. It has no messages, because a restored queue would be sent again.
#[derive(Clone, PartialEq, Eq)]
pub struct BackupContents {
    /// The cluster's data keys.
    pub data_key: Vec<u8>,
    /// The state, as a snapshot file.
    pub snapshot: Vec<u8>,
}

/// Why a backup cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("the passphrase is shorter than {PASSPHRASE_LENGTH_MIN} characters")]
    WeakPassphrase,
    #[error("this is not a backup of Posthouse")]
    Foreign,
    #[error("backup format {0} is not known here: a newer version wrote it")]
    Version(u8),
    #[error("the backup is cut off or damaged")]
    Damaged,
    /// The first piece does not open.
    #[error("the passphrase is wrong, or the backup is damaged")]
    WrongPassphrase,
    #[error("the key cannot be derived from the passphrase")]
    Key,
}

fn key(passphrase: &str, salt: &[u8]) -> Result<LessSafeKey, BackupError> {
    let params = Params::new(KDF_MEMORY_KIB, KDF_PASSES, 1, Some(32)).map_err(|_| BackupError::Key)?;
    let mut key = [0; 32];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(passphrase.as_bytes(), salt, &mut key)
        .map_err(|_| BackupError::Key)?;
    Ok(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).map_err(|_| BackupError::Key)?))
}

/// The salt makes the key unique, so that a counter is a safe nonce.
fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Everything before the pieces, and whether the piece is the last one.
fn associated(head: &[u8], is_last: bool) -> Aad<Vec<u8>> {
    Aad::from([head, &[u8::from(is_last)]].concat())
}

/// Seals a backup. `salt` must be random.
///
/// # Errors
/// When the passphrase is too short, or the library fails.
pub fn seal(
    passphrase: &str,
    salt: [u8; SALT_BYTES],
    header: &BackupHeader,
    contents: &BackupContents,
) -> Result<Vec<u8>, BackupError> {
    if passphrase.chars().count() < PASSPHRASE_LENGTH_MIN {
        return Err(BackupError::WeakPassphrase);
    }
    let header = serde_json::to_vec(header).map_err(|_| BackupError::Damaged)?;
    let length = u32::try_from(header.len()).map_err(|_| BackupError::Damaged)?;
    let head = [&MAGIC[..], &[FORMAT_VERSION], &length.to_be_bytes(), &header, &salt].concat();
    let key = key(passphrase, &salt)?;
    let key_length = u32::try_from(contents.data_key.len()).map_err(|_| BackupError::Damaged)?;
    let plain = [&key_length.to_be_bytes()[..], &contents.data_key, &contents.snapshot].concat();
    let mut file = head.clone();
    let pieces = plain.len().div_ceil(PIECE_BYTES);
    for (number, piece) in plain.chunks(PIECE_BYTES).enumerate() {
        let is_last = number + 1 == pieces;
        let mut sealed = piece.to_vec();
        key.seal_in_place_append_tag(nonce(number as u64), associated(&head, is_last), &mut sealed)
            .map_err(|_| BackupError::Damaged)?;
        file.push(u8::from(is_last));
        file.extend(u32::try_from(sealed.len()).map_err(|_| BackupError::Damaged)?.to_be_bytes());
        file.extend(sealed);
    }
    Ok(file)
}

/// Splits off the first `count` bytes.
fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8], BackupError> {
    let (taken, left) = rest.split_at_checked(count).ok_or(BackupError::Damaged)?;
    *rest = left;
    Ok(taken)
}

fn take_length(rest: &mut &[u8]) -> Result<usize, BackupError> {
    let bytes = take(rest, 4)?.try_into().map_err(|_| BackupError::Damaged)?;
    usize::try_from(u32::from_be_bytes(bytes)).map_err(|_| BackupError::Damaged)
}

/// Splits off bytes that follow their length.
fn take_field<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], BackupError> {
    let length = take_length(rest)?;
    take(rest, length)
}

/// Reads the facts that need no passphrase.
///
/// # Errors
/// When this is no backup, or one of a newer version.
pub fn header(file: &[u8]) -> Result<BackupHeader, BackupError> {
    Ok(split(file)?.header)
}

/// The parts of a file.
struct Parts<'a> {
    header: BackupHeader,
    /// Everything before the pieces.
    head: &'a [u8],
    salt: &'a [u8],
    pieces: &'a [u8],
}

fn split(file: &[u8]) -> Result<Parts<'_>, BackupError> {
    let mut rest = file;
    if take(&mut rest, MAGIC.len()).ok() != Some(&MAGIC[..]) {
        return Err(BackupError::Foreign);
    }
    match take(&mut rest, 1)? {
        [FORMAT_VERSION] => {}
        version => return Err(BackupError::Version(version[0])),
    }
    let length = take_length(&mut rest)?;
    let header = serde_json::from_slice(take(&mut rest, length)?).map_err(|_| BackupError::Damaged)?;
    let salt = take(&mut rest, SALT_BYTES)?;
    Ok(Parts { header, head: &file[..file.len() - rest.len()], salt, pieces: rest })
}

/// Opens a backup and checks every byte of it.
///
/// # Errors
/// When the passphrase is wrong, or the file is damaged, cut off or of a newer version.
pub fn open(passphrase: &str, file: &[u8]) -> Result<(BackupHeader, BackupContents), BackupError> {
    let Parts { header, head, salt, pieces: mut rest } = split(file)?;
    let key = key(passphrase, salt)?;
    let mut plain = Vec::with_capacity(rest.len());
    for number in 0_u64.. {
        let is_last = match take(&mut rest, 1)? {
            [0] => false,
            [1] => true,
            _ => return Err(BackupError::Damaged),
        };
        let length = take_length(&mut rest)?;
        if length > PIECE_BYTES + MAX_TAG_LEN {
            return Err(BackupError::Damaged);
        }
        let mut sealed = take(&mut rest, length)?.to_vec();
        let opened = key.open_in_place(nonce(number), associated(head, is_last), &mut sealed);
        let refusal = if number == 0 { BackupError::WrongPassphrase } else { BackupError::Damaged };
        plain.extend_from_slice(opened.map_err(|_| refusal)?);
        if is_last {
            break;
        }
    }
    if !rest.is_empty() {
        return Err(BackupError::Damaged);
    }
    let mut snapshot = plain.as_slice();
    let key_length = take_length(&mut snapshot)?;
    let data_key = take(&mut snapshot, key_length)?.to_vec();
    Ok((header, BackupContents { data_key, snapshot: snapshot.to_vec() }))
}

/// Key and value of a stored object.
pub type StoredObject<'a> = (&'a [u8], &'a [u8]);

/// The objects in [`BackupContents::snapshot`]. Their checksum is not compared, because the seal covers every byte.
///
/// # Errors
/// When it is no snapshot, or one of a newer version.
pub fn objects(snapshot: &[u8]) -> Result<Vec<StoredObject<'_>>, BackupError> {
    let mut rest = snapshot;
    if take(&mut rest, SNAPSHOT_MAGIC.len())? != SNAPSHOT_MAGIC {
        return Err(BackupError::Damaged);
    }
    match take(&mut rest, 1)? {
        [SNAPSHOT_VERSION] => {}
        version => return Err(BackupError::Version(version[0])),
    }
    take_field(&mut rest)?;
    let count = u64::from_be_bytes(take(&mut rest, 8)?.try_into().map_err(|_| BackupError::Damaged)?);
    let mut objects = Vec::new();
    for _ in 0..count {
        objects.push((take_field(&mut rest)?, take_field(&mut rest)?));
    }
    Ok(objects)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const PASSPHRASE: &str = "correct horse battery";

    fn sealed(length: usize) -> (BackupHeader, BackupContents, Vec<u8>) {
        let header = BackupHeader {
            cluster: "prod".to_owned(),
            cluster_id: "id".to_owned(),
            revision: 41,
            created_at: "2026-12-22T00:00:00Z".to_owned(),
            version: "1".to_owned(),
        };
        let contents = BackupContents { data_key: vec![7; 32], snapshot: vec![9; length] };
        let file = seal(PASSPHRASE, [3; 16], &header, &contents).unwrap();
        (header, contents, file)
    }

    #[test]
    fn a_backup_opens_with_its_passphrase_only() {
        for length in [0, PIECE_BYTES - 36, PIECE_BYTES, 3 * PIECE_BYTES + 5] {
            let (told, contents, file) = sealed(length);
            assert_eq!(header(&file).unwrap(), told);
            let (read, opened) = open(PASSPHRASE, &file).unwrap();
            assert!(read == told && opened == contents);
        }
        let (header, contents, file) = sealed(5);
        assert_eq!(open("another passphrase", &file).err(), Some(BackupError::WrongPassphrase));
        assert_eq!(seal("short", [3; 16], &header, &contents).err(), Some(BackupError::WeakPassphrase));
    }

    #[test]
    fn changed_cut_and_exchanged_bytes_are_found() {
        let (_, _, file) = sealed(2 * PIECE_BYTES);
        for position in [0, 4, 5, 20, 140, 170, PIECE_BYTES, 2 * PIECE_BYTES, file.len() - 1] {
            let mut damaged = file.clone();
            damaged[position] ^= 1;
            assert!(open(PASSPHRASE, &damaged).is_err(), "a flipped bit at {position}");
        }
        for length in [0, 3, 40, file.len() / 2, file.len() - 1] {
            assert!(open(PASSPHRASE, &file[..length]).is_err(), "cut at {length}");
        }
        assert_eq!(open(PASSPHRASE, &[&file[..], b"x"].concat()).err(), Some(BackupError::Damaged));
        assert_eq!(open(PASSPHRASE, b"hello").err(), Some(BackupError::Foreign));
    }
}
