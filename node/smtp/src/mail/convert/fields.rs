//! Fits header fields to a next hop: UTF-8 becomes encoded words (RFC 2047, RFC 6857), and long lines are folded. After
//! decoding, a field reads as before. Other 8-bit text stays, because its character set is not known.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::form::{LINE_BYTES_MAX, has_long_line};
use super::parameters;
use crate::mail::address_list::{ADDRESS_FIELDS, ListItem, items, value_of};
use crate::mail::decoded_words;
use crate::mail::header_fields::{fields, is_one_of, name_of, unfolded, unquoted};
use crate::mail::header_folding::fold;

/// RFC 2047 §2: the length of a line with encoded words.
const FOLDED_BYTES: usize = 76;
/// Octets in one encoded word, so that it fits on such a line behind `Subject: `.
const ENCODED_BYTES: usize = 39;
/// A longer word may not fit on a line behind the name of its field.
const WORD_BYTES_MAX: usize = 900;

const WITH_PARAMETERS: [&[u8]; 2] = [b"content-type", b"content-disposition"];
/// Programs read these fields and do not decode them. White space in a long word does less harm there.
const STRUCTURED: [&[u8]; 14] = [
    b"date",
    b"resent-date",
    b"received",
    b"mime-version",
    b"message-id",
    b"in-reply-to",
    b"references",
    b"content-id",
    b"content-location",
    b"list-unsubscribe",
    b"dkim-signature",
    b"arc-seal",
    b"arc-message-signature",
    b"autocrypt",
];

/// Whether a field has UTF-8 that can be encoded. A `Content-ID` must stay as the body names it.
pub(super) fn has_utf8(field: &[u8]) -> bool {
    !field.is_ascii() && std::str::from_utf8(field).is_ok() && !name_of(field).eq_ignore_ascii_case(b"content-id")
}

/// Appends a field with short lines, and with `encodes_utf8` in ASCII.
pub(super) fn put_field(field: &[u8], encodes_utf8: bool, out: &mut Vec<u8>) {
    let encodes_utf8 = encodes_utf8 && has_utf8(field);
    if !encodes_utf8 && !has_long_line(field) {
        return out.extend_from_slice(field);
    }
    let (name, value) = (name_of(field), unfolded(value_of(field)));
    let is_foreign = |text: &str| encodes_utf8 && !text.is_ascii();
    let needs_encoding = |text: &str| is_foreign(text) || text.len() > WORD_BYTES_MAX;
    let is_structured = is_one_of(name, &STRUCTURED);
    let encoded = std::str::from_utf8(value.trim_ascii()).ok().filter(|_| !name.is_empty()).and_then(|value| {
        let encoded = if is_one_of(name, &ADDRESS_FIELDS) {
            items(value.as_bytes()).map(|item| encoded_item(&item, needs_encoding)).collect()
        } else if is_one_of(name, &WITH_PARAMETERS) {
            parameters::encoded(value, needs_encoding)
        } else if name.to_ascii_lowercase().starts_with(b"list-") && value.starts_with('<') {
            // Links (RFC 2369, RFC 3987 §3.1).
            value
                .bytes()
                .map(|byte| if byte.is_ascii() { char::from(byte).to_string() } else { format!("%{byte:02X}") })
                .collect()
        } else if is_structured {
            encoded_comments(value, is_foreign)
        } else {
            // Some readers garble a field that has both encoded words and 8-bit text.
            let has_any = value.split([' ', '\t']).any(needs_encoding);
            encoded_text(value, |word| needs_encoding(word) || (has_any && !word.is_ascii()))
        };
        (encoded != value).then(|| [name, b": ", encoded.trim_start().as_bytes(), b"\r\n"].concat())
    });
    let (field, width) = encoded.as_deref().map_or((field, LINE_BYTES_MAX), |encoded| (encoded, FOLDED_BYTES));
    let listed = fold(field);
    for line in listed.as_deref().unwrap_or(field).split_inclusive(|byte| *byte == b'\n') {
        put_folded(line.strip_suffix(b"\r\n").unwrap_or(line), width, out);
    }
}

/// A header without lines that are too long.
#[must_use]
pub fn with_short_lines(header: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(header.len());
    fields(header).for_each(|field| put_field(field, false, &mut out));
    out
}

/// Folds a line before white space (RFC 5322 §2.2.3). A word that fits on no line gets a space.
fn put_folded(line: &[u8], width: usize, out: &mut Vec<u8>) {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t');
    let mut column = 0;
    for (number, word) in line.chunk_by(|one, next| is_blank(one) || !is_blank(next)).enumerate() {
        // The first word of the value stays behind the name: some readers would keep the space before it.
        let width = if number < 2 { LINE_BYTES_MAX } else { width };
        if column > 0 && column + word.len() > width && !word.iter().all(is_blank) {
            out.extend_from_slice(b"\r\n");
            column = 0;
        }
        for &byte in word {
            if column == LINE_BYTES_MAX {
                out.extend_from_slice(b"\r\n ");
                column = 1;
            }
            out.push(byte);
            column += 1;
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Encodes the words that need it. Readers drop white space between encoded words, so it is encoded with them.
fn encoded_text(text: &str, needs_encoding: impl Fn(&str) -> bool) -> String {
    let is_encoded = |word: &str| word.starts_with("=?") && word.ends_with("?=");
    // `run` is the text for the next encoded words, and `blanks` is the white space before the present word.
    let (mut out, mut run, mut blanks, mut follows_encoded) = (String::new(), String::new(), String::new(), false);
    for piece in text.split_inclusive([' ', '\t']) {
        let word = piece.trim_end_matches([' ', '\t']);
        if !word.is_empty() {
            let blanks = std::mem::take(&mut blanks);
            let shown = if follows_encoded && is_encoded(word) { "" } else { blanks.as_str() };
            if needs_encoding(word) {
                match (run.is_empty(), follows_encoded) {
                    (true, false) => out.push_str(&blanks),
                    (is_first, _) => {
                        out.extend(is_first.then_some(' '));
                        run.push_str(shown);
                    }
                }
                run.push_str(&if is_encoded(word) { decoded_words(word) } else { word.to_owned() });
            } else {
                run.extend((!run.is_empty() && is_encoded(word)).then_some(shown));
                out.extend([encoded_words(&std::mem::take(&mut run)).as_str(), &blanks, word]);
            }
            follows_encoded = is_encoded(word);
        }
        blanks.push_str(&piece[word.len()..]);
    }
    out + &encoded_words(&run) + &blanks
}

/// As [`encoded_text`], but parentheses and semicolons stay.
fn encoded_comments(text: &str, needs_encoding: impl Fn(&str) -> bool) -> String {
    const MARKS: [char; 3] = ['(', ')', ';'];
    let encoded = |piece: &str| {
        let inside = piece.trim_end_matches(MARKS);
        encoded_text(inside, &needs_encoding) + &piece[inside.len()..]
    };
    text.split_inclusive(MARKS).map(encoded).collect()
}

fn encoded_words(mut text: &str) -> String {
    let mut words = Vec::new();
    while !text.is_empty() {
        let (word, rest) = text.split_at(text.floor_char_boundary(ENCODED_BYTES));
        words.push(format!("=?utf-8?b?{}?=", STANDARD.encode(word)));
        text = rest;
    }
    words.join(" ")
}

/// One mailbox, or the name of a group, with its separator.
fn encoded_item(item: &ListItem<'_>, needs_encoding: impl Fn(&str) -> bool) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let phrase = |name: &[u8]| encoded_words(&decoded_words(&text(&unquoted(name))));
    let (one, whole) = (item.mailbox, text(item.text));
    let mut encoded = match one.mailbox().filter(|mailbox| mailbox.is_ascii() || !needs_encoding(&mailbox.text())) {
        _ if !needs_encoding(&whole) => whole,
        _ if item.separator == Some(b':') => format!(" {} ", phrase(item.text)),
        // The domain is in its ASCII form here.
        Some(mailbox) => {
            let name = if one.name.is_empty() { one.comment } else { one.name };
            let behind = encoded_comments(&text(item.behind), &needs_encoding);
            format!(" {} <{}>{behind}", phrase(name), mailbox.text())
        }
        // RFC 6857 §3.1.8: an address without an ASCII form becomes the name of an empty group. Groups do not nest.
        None if item.is_in_group => format!(" ({})", phrase(item.text)),
        None => format!(" {} :;", phrase(item.text)),
    };
    encoded.extend(item.separator.map(char::from));
    encoded
}
