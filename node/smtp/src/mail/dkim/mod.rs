//! Signs messages with DKIM (RFC 6376; Ed25519: RFC 8463). Header and body are signed in relaxed form, so that a next
//! hop may fold lines anew. The signer must get a message as its receiver gets it: every change comes before.

use aws_lc_rs::digest::{Context, SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use memchr::{memchr, memchr3, memmem};

use super::Domain;
use super::dkim_key::SigningKey;
use super::header_fields::{fields, name_of};

/// The signed fields. RFC 6376 §5.4.1 recommends them, RFC 8058 §4 `List-Unsubscribe-Post`.
const SIGNED: [&str; 20] = [
    "from",
    "to",
    "cc",
    "subject",
    "date",
    "message-id",
    "reply-to",
    "content-type",
    "in-reply-to",
    "references",
    "mime-version",
    "content-transfer-encoding",
    "list-id",
    "list-help",
    "list-subscribe",
    "list-unsubscribe",
    "list-unsubscribe-post",
    "list-owner",
    "list-post",
    "list-archive",
];
/// The first fields of [`SIGNED`] are listed once more than they occur: another one breaks the signature (RFC 6376
/// §8.15).
const PROTECTED: usize = 8;
/// Longest line of the signature's own field (RFC 5322 §2.1.1 recommends 78).
const LINE_BYTES: usize = 76;

/// Reads a message, and then signs it with any number of keys.
#[derive(Default)]
pub struct Signer {
    header: Vec<u8>,
    /// `None` until the end of the header is found.
    body: Option<RelaxedBody>,
}

impl Signer {
    /// Reads the next part of the message. Lines must end with CRLF.
    pub fn add(&mut self, bytes: &[u8]) {
        if let Some(body) = &mut self.body {
            return body.add(bytes);
        }
        // The end may lie across two parts.
        let searched = self.header.len().saturating_sub(3);
        self.header.extend_from_slice(bytes);
        if let Some(at) = memmem::find(&self.header[searched..], b"\r\n\r\n") {
            let end = searched + at + 2;
            let mut body = RelaxedBody::default();
            body.add(&self.header[end + 2..]);
            self.header.truncate(end);
            self.body = Some(body);
        }
    }

    /// The signatures, each a whole field, to be put before the message. `at_secs`: the time of signing, in Unix
    /// seconds.
    ///
    /// # Errors
    /// When a key cannot sign.
    pub fn sign<'a>(self, keys: impl IntoIterator<Item = &'a SigningKey>, at_secs: i64) -> Result<String, SignError> {
        let body_hash = STANDARD.encode(self.body.unwrap_or_default().finish());
        let (names, signed) = signed_fields(&self.header);
        let mut signatures = String::new();
        for key in keys {
            let mut field = format!(
                "DKIM-Signature: v=1; a={}; c=relaxed/relaxed; d={};\r\n s={}; t={at_secs};\r\n h=",
                key.algorithm().signature_name(),
                key.domain(),
                key.selector(),
            );
            fold_into(&mut field, &names, ":");
            field.push_str(";\r\n bh=");
            field.push_str(&body_hash);
            field.push_str(";\r\n b=");
            let mut input = signed.clone();
            relax_field(field.as_bytes(), &mut input);
            let signature = STANDARD.encode(key.sign(&input).ok_or(SignError)?);
            let pieces: Vec<&str> = pieces(&signature, LINE_BYTES - 4).collect();
            fold_into(&mut field, &pieces, "");
            field.push_str("\r\n");
            signatures.push_str(&field);
        }
        Ok(signatures)
    }
}

/// A key that was accepted before cannot sign now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message cannot be signed")]
pub struct SignError;

/// Appends `parts`, with `between` after each but the last, and a line break where the line becomes too long.
fn fold_into(field: &mut String, parts: &[&str], between: &str) {
    let mut width = field.len() - field.rfind('\n').map_or(0, |at| at + 1);
    for (index, part) in parts.iter().enumerate() {
        let between = if index + 1 == parts.len() { "" } else { between };
        if index > 0 && width + part.len() + between.len() > LINE_BYTES {
            field.push_str("\r\n  ");
            width = 2;
        }
        field.push_str(part);
        field.push_str(between);
        width += part.len() + between.len();
    }
}

/// ASCII text in pieces of at most `length`.
pub(super) fn pieces(text: &str, length: usize) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (piece, tail) = rest.split_at_checked(length).unwrap_or((rest, ""));
        rest = tail;
        (!piece.is_empty()).then_some(piece)
    })
}

/// The names for `h=`, and the fields that they refer to in relaxed form. Of several fields with one name the last is
/// signed first (RFC 6376 §5.4.2).
fn signed_fields(header: &[u8]) -> (Vec<&'static str>, Vec<u8>) {
    let mut found: Vec<(usize, &[u8])> = fields(header)
        .filter_map(|field| {
            let name = name_of(field);
            let index = SIGNED.iter().position(|signed| name.eq_ignore_ascii_case(signed.as_bytes()))?;
            Some((index, field))
        })
        .collect();
    found.reverse();
    let (mut names, mut signed) = (Vec::new(), Vec::new());
    for (index, name) in SIGNED.into_iter().enumerate() {
        for (_, field) in found.iter().filter(|(of, _)| *of == index) {
            names.push(name);
            relax_field(field, &mut signed);
            signed.extend_from_slice(b"\r\n");
        }
        if index < PROTECTED {
            names.push(name);
        }
    }
    (names, signed)
}

/// Appends a field in relaxed form without its line end (RFC 6376 §3.4.2).
fn relax_field(field: &[u8], out: &mut Vec<u8>) {
    let colon = memchr(b':', field).unwrap_or(field.len());
    out.extend(field[..colon].trim_ascii_end().iter().map(u8::to_ascii_lowercase));
    out.push(b':');
    let value = field.get(colon + 1..).unwrap_or_default();
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let mut words = value.split(is_space).filter(|word| !word.is_empty());
    out.extend_from_slice(words.next().unwrap_or_default());
    for word in words {
        out.push(b' ');
        out.extend_from_slice(word);
    }
}

/// Hashes a body in relaxed form (RFC 6376 §3.4.4).
struct RelaxedBody {
    hash: Context,
    /// Line ends that count only if text follows.
    line_ends: usize,
    /// White space that counts only if text follows on its line.
    has_space: bool,
    is_empty: bool,
    /// Reused for each part.
    relaxed: Vec<u8>,
}

impl Default for RelaxedBody {
    fn default() -> Self {
        Self { hash: Context::new(&SHA256), line_ends: 0, has_space: false, is_empty: true, relaxed: Vec::new() }
    }
}

impl RelaxedBody {
    fn add(&mut self, mut rest: &[u8]) {
        self.relaxed.clear();
        while let Some(&first) = rest.first() {
            match first {
                b'\n' => {
                    (self.has_space, self.line_ends) = (false, self.line_ends + 1);
                    rest = &rest[1..];
                }
                b'\r' => rest = &rest[1..],
                b' ' | b'\t' => {
                    self.has_space = true;
                    rest = &rest[1..];
                }
                _ => {
                    // A body of nothing but line ends must not fill memory.
                    while self.line_ends > 0 {
                        self.relaxed.extend_from_slice(b"\r\n");
                        self.line_ends -= 1;
                        if self.relaxed.len() >= HASHED_BYTES {
                            self.hash_relaxed();
                        }
                    }
                    if std::mem::take(&mut self.has_space) {
                        self.relaxed.push(b' ');
                    }
                    let word = memchr3(b' ', b'\t', b'\r', rest).unwrap_or(rest.len());
                    self.relaxed.extend_from_slice(&rest[..word]);
                    self.is_empty = false;
                    rest = &rest[word..];
                }
            }
        }
        self.hash_relaxed();
    }

    fn hash_relaxed(&mut self) {
        self.hash.update(&self.relaxed);
        self.relaxed.clear();
    }

    fn finish(mut self) -> impl AsRef<[u8]> {
        if !self.is_empty {
            self.hash.update(b"\r\n");
        }
        self.hash.finish()
    }
}

/// Relaxed text that is hashed at once.
const HASHED_BYTES: usize = 64 * 1024;

/// The domain whose keys sign for `domain`: the first of itself and its parents for which `has_keys` is true. DMARC
/// accepts the signature of a parent for its subdomains (RFC 7489 §3.1.1).
#[must_use]
pub fn signing_domain(domain: &Domain, has_keys: impl Fn(&str) -> bool) -> Option<&str> {
    if domain.is_literal() {
        return None;
    }
    let mut name = domain.as_str();
    loop {
        if has_keys(name) {
            return Some(name);
        }
        name = name.split_once('.')?.1;
    }
}

/// The SHA-256 that Ed25519 signs (RFC 8463 §3).
pub(super) fn sha256(bytes: &[u8]) -> impl AsRef<[u8]> {
    digest(&SHA256, bytes)
}

#[cfg(test)]
mod tests;
