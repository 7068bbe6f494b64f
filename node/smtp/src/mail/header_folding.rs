//! Folds fields with overlong lines (RFC 5322 §2.2.3) between addresses or message ids. Other overlong fields are
//! folded for the next hop, by `convert`.

use super::convert::LINE_BYTES_MAX;
use super::header_fields::name_of;

/// Fields that are lists of addresses or message ids.
const LISTS: [&[u8]; 10] = [
    b"to",
    b"cc",
    b"from",
    b"reply-to",
    b"resent-to",
    b"resent-cc",
    b"resent-from",
    b"references",
    b"in-reply-to",
    b"disposition-notification-to",
];

/// The field with its overlong lines broken, if it is a list and has any.
pub(super) fn fold(field: &[u8]) -> Option<Vec<u8>> {
    let is_list = || LISTS.iter().any(|name| name_of(field).eq_ignore_ascii_case(name));
    if field.len() <= LINE_BYTES_MAX || !is_list() {
        return None;
    }
    let (mut folded, mut copied) = (Vec::new(), 0);
    // Where the current line begins, as if a space that a break inserts were part of the field.
    let mut line_start = 0_usize;
    let (mut syntax, mut break_at) = (Syntax::default(), None);
    // The last comma of any kind: an unclosed quote must not cause a break inside an address.
    let mut comma = None;
    for (at, &byte) in field.iter().enumerate() {
        if byte == b'\n' {
            (line_start, break_at, comma) = (at + 1, None, None);
        }
        // White space alone is no reason for a break, because the new line must have other text.
        if !byte.is_ascii_whitespace()
            && at + 1 - line_start.min(at) > LINE_BYTES_MAX
            && let Some(place) = break_at.or(comma)
        {
            (break_at, comma) = (None, comma.filter(|comma| *comma > place));
            folded.extend_from_slice(&field[copied..place]);
            folded.extend_from_slice(b"\r\n");
            let has_space = matches!(field[place], b' ' | b'\t');
            if !has_space {
                folded.push(b' ');
            }
            (copied, line_start) = (place, place - usize::from(!has_space));
        }
        if syntax.ends_item(byte, field.get(at + 1).copied()) {
            break_at = Some(at + 1);
        }
        if byte == b',' {
            comma = Some(at + 1);
        }
    }
    if copied == 0 {
        return None;
    }
    folded.extend_from_slice(&field[copied..]);
    Some(folded)
}

/// Finds the ends of a list's items: outside quoted strings, comments and encoded words.
#[derive(Debug, Default)]
struct Syntax {
    is_quoted: bool,
    is_escaped: bool,
    comments: u32,
    /// Question marks seen of an encoded word (RFC 2047 §2), which has four; zero outside.
    marks: u8,
    before: u8,
}

impl Syntax {
    /// Whether an item ends with `byte`.
    fn ends_item(&mut self, byte: u8, next: Option<u8>) -> bool {
        let before = std::mem::replace(&mut self.before, byte);
        if std::mem::take(&mut self.is_escaped) {
            return false;
        }
        match byte {
            b'\\' => self.is_escaped = self.is_quoted || self.comments > 0,
            b'"' if self.comments == 0 => self.is_quoted = !self.is_quoted,
            b'(' if !self.is_quoted => self.comments = self.comments.saturating_add(1),
            b')' if !self.is_quoted => self.comments = self.comments.saturating_sub(1),
            b'?' if self.marks > 0 || before == b'=' => self.marks = (self.marks + 1) % 4,
            byte if byte.is_ascii_whitespace() => self.marks = 0,
            _ => {}
        }
        let is_outside = !self.is_quoted && self.comments == 0 && self.marks == 0;
        is_outside && (matches!(byte, b',' | b';') || (byte == b'>' && next == Some(b'<')))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn folded(field: &str) -> String {
        String::from_utf8(fold(field.as_bytes()).unwrap_or_else(|| field.into())).unwrap()
    }

    fn longest(field: &str) -> usize {
        field.split("\r\n").map(str::len).max().unwrap()
    }

    #[test]
    fn long_list_is_folded_between_its_items() {
        let meters: Vec<String> = (0..200).map(|number| format!("meter-{number:03}@corp.example")).collect();
        let named: Vec<String> = meters.iter().map(|meter| format!("\"Meter, at \\\" door\" <{meter}>")).collect();
        let encoded: Vec<String> =
            meters.iter().map(|meter| format!("=?utf-8?q?M=C3=BC,a?= (b,c) <{meter}>")).collect();
        let ids: Vec<String> = meters.iter().map(|meter| format!("<{meter}>")).collect();
        for (name, items, separator) in [
            ("To", &meters, ","),
            ("cc", &meters, ", "),
            ("Reply-To ", &meters, ";"),
            ("From", &named, ","),
            ("To", &encoded, ","),
            ("References", &ids, ""),
        ] {
            let field = format!("{name}: {}\r\n", items.join(separator));
            let folded = folded(&field);
            assert!(longest(&folded) <= LINE_BYTES_MAX && longest(&folded) > 900, "{folded}");
            for item in items {
                assert!(folded.contains(item.as_str()), "{item} was split in\n{folded}");
            }
            assert_eq!(folded.replace("\r\n ", if separator == ", " { " " } else { "" }), field);
        }
    }

    #[test]
    fn unclosed_quote_does_not_split_an_address() {
        let meters: Vec<String> = (0..200).map(|number| format!("meter-{number:03}@corp.example")).collect();
        for start in ["\"Meters ", "(Meters ", "=?utf-8?q?Meters"] {
            let folded = folded(&format!("To: {start}{}\r\n", meters.join(",")));
            assert!(longest(&folded) <= LINE_BYTES_MAX, "{folded}");
            assert!(meters.iter().all(|meter| folded.contains(meter.as_str())), "{folded}");
        }
    }

    #[test]
    fn line_of_998_octets_is_unchanged() {
        let field = |length: usize| format!("To: a@b,{}\r\n", "x".repeat(length - 8));
        assert_eq!(fold(field(998).as_bytes()), None);
        assert_eq!(folded(&field(999)), field(999).replace(',', ",\r\n "));
    }

    #[test]
    fn other_long_fields_are_unchanged() {
        assert_eq!(fold(format!("Subject: {}\r\n", "a,".repeat(1_000)).as_bytes()), None);
        // Many lines, none of them long.
        assert_eq!(fold(format!("To: {}a@b\r\n", "a@b,\r\n ".repeat(1_000)).as_bytes()), None);
    }

    proptest! {
        #[test]
        fn every_address_survives_in_short_lines(
            items in proptest::collection::vec("(\"[a-z, ]{0,20}\" )?<?[a-z]{1,60}@[a-z.]{1,200}>?", 5..40),
            separator in "[,;] ?",
        ) {
            let folded = folded(&format!("Cc: {}\r\n", items.join(&separator)));
            prop_assert!(longest(&folded) <= LINE_BYTES_MAX, "{folded}");
            prop_assert!(items.iter().all(|item| folded.contains(item.as_str())), "{folded}");
        }

        #[test]
        fn folding_adds_only_line_ends_and_spaces(
            items in proptest::collection::vec("[a-c\"(),;<>?= \\\\]{1,90}", 10..60),
            separator in "(,|, |><|,\r\n )",
        ) {
            let field = format!("To: {}\r\n", items.join(&separator));
            let folded = folded(&field);
            let plain = |text: &str| text.replace(['\r', '\n', ' '], "");
            prop_assert_eq!(plain(&folded), plain(&field));
            // No folded line is empty, or the header would end there.
            prop_assert!(folded.split("\r\n").skip(1).all(|line| line.is_empty() || line.starts_with(' ')));
            prop_assert!(folded.ends_with("\r\n") && !folded.contains("\r\n\r\n"));
        }
    }
}
