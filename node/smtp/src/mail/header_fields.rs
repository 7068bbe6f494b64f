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
