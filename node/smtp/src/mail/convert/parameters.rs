//! The parameters of `Content-Type` and `Content-Disposition` (RFC 2045 §5.1), and their encoding (RFC 2231).

use std::fmt::Write as _;

use crate::mail::header_fields::{unfolded, unquoted};

/// Octets of a value on one line, before the last character.
const PIECE_BYTES: usize = 48;

/// The first word of a value, in lower case.
pub(super) fn without_parameters(value: &[u8]) -> String {
    let is_end = |byte: &u8| byte.is_ascii_whitespace() || b";(\"".contains(byte);
    String::from_utf8_lossy(value.split(is_end).find(|word| !word.is_empty()).unwrap_or_default()).to_ascii_lowercase()
}

/// The value of a parameter, without quotes.
pub(super) fn parameter(value: &[u8], wanted: &str) -> Option<Vec<u8>> {
    split(&unfolded(value)).find_map(|item| {
        let (name, value) = item.split_at(item.iter().position(|byte| *byte == b'=')?);
        name.trim_ascii().eq_ignore_ascii_case(wanted.as_bytes()).then(|| unquoted(value[1..].trim_ascii()))
    })
}

/// Splits at each semicolon outside quotes.
fn split(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    value.split(move |byte| {
        if !std::mem::take(&mut is_escaped) {
            is_escaped = is_quoted && *byte == b'\\';
            is_quoted ^= *byte == b'"';
        }
        *byte == b';' && !is_quoted
    })
}

/// An unfolded value with each parameter encoded for which `needs_encoding` is true.
pub(super) fn encoded(value: &str, needs_encoding: impl Fn(&str) -> bool) -> String {
    let items: Vec<_> = split(value.as_bytes()).map(|item| String::from_utf8_lossy(item.trim_ascii())).collect();
    let pairs = || items.iter().filter_map(|item| item.split_once('='));
    let stem = |name: &str| name.split('*').next().unwrap_or_default().trim().to_ascii_lowercase();
    let stems = |is_meant: &dyn Fn(&str, &str) -> bool| -> std::collections::BTreeSet<String> {
        pairs().filter(|(name, text)| is_meant(name, text)).map(|(name, _)| stem(name)).collect()
    };
    let (needed, extended) = (stems(&|_, text| needs_encoding(text)), stems(&|name, _| name.contains('*')));
    let mut out = Vec::new();
    for item in items.iter().filter(|item| !item.is_empty()) {
        let pair = item.split_once('=').filter(|(name, _)| needed.contains(&stem(name)) && stem(name) != "boundary");
        let Some((name, text)) = pair.map(|(name, text)| (name.trim(), text.trim())) else {
            out.push(item.to_string());
            continue;
        };
        let text = String::from_utf8_lossy(&unquoted(text.as_bytes())).into_owned();
        let pieces = percent_encoded(&text, name.ends_with('*'));
        let charset = |is_first: bool| if is_first && !name.ends_with('*') { "utf-8''" } else { "" };
        match name.trim_end_matches('*') {
            // One piece of a value that the client has split.
            name if name.contains('*') => {
                out.push(format!("{name}*={}{}", charset(name.ends_with("*0")), pieces.concat()))
            }
            // The client gave both forms.
            plain if plain == name && extended.contains(&stem(name)) => {}
            name if pieces.len() == 1 => out.push(format!("{name}*={}{}", charset(true), pieces[0])),
            name => {
                let numbered = |(number, piece)| format!("{name}*{number}*={}{piece}", charset(number == 0));
                out.extend(pieces.iter().enumerate().map(numbered));
            }
        }
    }
    out.join("; ")
}

/// `text` in pieces that split no character. `is_extended`: it has a charset and escapes already.
fn percent_encoded(text: &str, is_extended: bool) -> Vec<String> {
    let (mut pieces, mut piece) = (Vec::new(), String::new());
    for c in text.chars() {
        if piece.len() >= PIECE_BYTES && !piece[piece.len() - 2..].contains('%') {
            pieces.push(std::mem::take(&mut piece));
        }
        if c.is_ascii_alphanumeric() || "-._".contains(c) || (is_extended && "%'".contains(c)) {
            piece.push(c);
        } else {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(piece, "%{byte:02X}");
            }
        }
    }
    pieces.push(piece);
    pieces
}
