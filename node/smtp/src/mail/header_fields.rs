//! Splits a header, a block of whole lines, into its fields (RFC 5322 §2.2).

use memchr::memchr;

/// The fields, each with its folded lines and line ends.
pub fn fields(header: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = header;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let mut end = line_end(rest);
        while matches!(rest.get(end), Some(b' ' | b'\t')) {
            end += line_end(&rest[end..]);
        }
        let (field, tail) = rest.split_at(end);
        rest = tail;
        Some(field)
    })
}

/// The name of a field, without the white space that obsolete syntax has before the colon (RFC 5322 §4.5).
#[must_use]
pub fn name_of(field: &[u8]) -> &[u8] {
    let end = memchr(b':', field).unwrap_or(0);
    field[..end].trim_ascii_end()
}

/// The values of all fields with this name, still folded.
pub fn values_of<'a>(header: &'a [u8], name: &str) -> impl Iterator<Item = &'a [u8]> {
    let is_wanted = move |field: &&[u8]| name_of(field).eq_ignore_ascii_case(name.as_bytes());
    fields(header).filter(is_wanted).map(|field| &field[memchr(b':', field).map_or(0, |colon| colon + 1)..])
}

/// The length of the first line, with its line end.
pub(super) fn line_end(bytes: &[u8]) -> usize {
    memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1)
}

pub(super) fn is_one_of(name: &[u8], names: &[&[u8]]) -> bool {
    names.iter().any(|wanted| name.eq_ignore_ascii_case(wanted))
}

/// The fields with which a signature covers other fields (RFC 6376 §3.5, RFC 8617 §4.1.2).
pub(super) const SIGNATURES: [&[u8]; 2] = [b"dkim-signature", b"arc-message-signature"];

/// Whether a signature may cover the header and the body.
#[must_use]
pub fn is_signed(header: &[u8]) -> bool {
    fields(header).any(|field| is_one_of(name_of(field), &SIGNATURES))
}

/// A value in one line (RFC 5322 §2.2.3).
pub(super) fn unfolded(value: &[u8]) -> Vec<u8> {
    value.iter().copied().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect()
}

/// Text without its quotes, and without the backslashes before quotes and backslashes.
pub(super) fn unquoted(text: &[u8]) -> Vec<u8> {
    let (mut plain, mut bytes) = (Vec::with_capacity(text.len()), text.iter().copied().peekable());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => {}
            b'\\' => plain.push(bytes.next_if(|next| matches!(next, b'"' | b'\\')).unwrap_or(byte)),
            _ => plain.push(byte),
        }
    }
    plain
}
