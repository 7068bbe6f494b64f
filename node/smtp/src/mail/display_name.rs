//! Quotes the name in a `From` that a device has written without quotes: `Doe, Jane <jane@corp.example>` reads as two
//! authors, and providers refuse it.

use memchr::{memchr, memrchr};

use super::address_list::mailboxes;

/// RFC 5322 §3.2.3.
const SPECIALS: &[u8] = b"()<>[]:;@\\,.\"";

/// The value of an address field as one valid mailbox. `None` if it is valid already, or is not one name with one
/// address.
#[must_use]
pub fn with_quoted_name(value: &[u8]) -> Option<Vec<u8>> {
    let value = value.trim_ascii();
    let (name, address) = value.split_at(memrchr(b'<', value.strip_suffix(b">")?)?);
    if is_phrase(name) || memchr(b'@', address).is_none() || memchr(b'"', address).is_some() {
        return None;
    }
    // A list of authors stays. A name may be an address, but only without brackets and without a separator behind it.
    let may_be_list = name.iter().any(|byte| b",;<".contains(byte));
    if may_be_list && mailboxes(name).any(|one| one.mailbox().is_some()) {
        return None;
    }
    Some([&quoted_name(name), address].concat())
}

/// Any text as a display name, with a space behind it.
pub(super) fn quoted_name(name: &[u8]) -> Vec<u8> {
    let (mut phrase, mut plain) = (Vec::with_capacity(name.len() + 3), Vec::new());
    for word in name.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
        // RFC 2047 §5: an encoded word must not be quoted.
        match split_encoded_word(word.strip_prefix(b"\"").unwrap_or(word)) {
            Some((encoded, rest)) => {
                put_quoted(&mut phrase, &mut plain);
                put_encoded_word(&mut phrase, encoded);
                plain.push(rest);
            }
            None => plain.push(word),
        }
    }
    put_quoted(&mut phrase, &mut plain);
    phrase
}

/// Whether special characters are only in closed quotes and comments.
pub(super) fn is_phrase(name: &[u8]) -> bool {
    let (mut is_quoted, mut is_escaped, mut comments) = (false, false, 0_usize);
    for &byte in name {
        match byte {
            _ if std::mem::take(&mut is_escaped) => {}
            b'\\' if is_quoted || comments > 0 => is_escaped = true,
            b'"' if comments == 0 => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'(' => comments += 1,
            b')' if comments > 0 => comments -= 1,
            _ if comments == 0 && SPECIALS.contains(&byte) => return false,
            _ => {}
        }
    }
    !is_quoted && comments == 0
}

/// Splits `=?charset?encoding?text?=` from what follows it.
fn split_encoded_word(word: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut marks = word.strip_prefix(b"=?")?.iter().enumerate().filter(|(_, byte)| **byte == b'?');
    let (last, _) = marks.nth(2)?;
    word.split_at_checked(last + 4).filter(|(encoded, _)| encoded.ends_with(b"?="))
}

/// Only the `Q` encoding can have special characters, and it can also write them as numbers.
fn put_encoded_word(phrase: &mut Vec<u8>, word: &[u8]) {
    for &byte in word {
        if SPECIALS.contains(&byte) { phrase.extend(format!("={byte:02X}").bytes()) } else { phrase.push(byte) }
    }
    phrase.push(b' ');
}

fn put_quoted(phrase: &mut Vec<u8>, words: &mut Vec<&[u8]>) {
    let mut text = std::mem::take(words).join(&b' ');
    text.retain(|byte| *byte != b'"');
    if text.trim_ascii().is_empty() {
        return;
    }
    phrase.push(b'"');
    for &byte in text.trim_ascii() {
        phrase.extend((byte == b'\\').then_some(byte).into_iter().chain([byte]));
    }
    phrase.extend_from_slice(b"\" ");
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use mail_parser::MessageParser;

    use super::*;

    /// The names and addresses that another project's parser reads.
    fn read(value: &[u8]) -> Vec<(String, String)> {
        let field = [b"From: ", value, b"\r\n\r\n"].concat();
        let parsed = MessageParser::new().parse_headers(&field).unwrap();
        let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
        parsed.from().unwrap().mailboxes().map(|one| (text(one.name()), text(one.address()))).collect()
    }

    #[test]
    fn each_special_character_gives_one_mailbox_with_the_whole_name() {
        let with_special =
            SPECIALS.iter().filter(|byte| **byte != b'"').map(|byte| format!("Doe{} Jane", *byte as char));
        for name in with_special.chain(["scan@corp.example", "CORP\\scan", "Büro: 2"].map(str::to_owned)) {
            let value = with_quoted_name(format!("{name} <scan@corp.example>").as_bytes()).expect(&name);
            assert_eq!(read(&value), [(name, "scan@corp.example".to_owned())]);
            assert_eq!(with_quoted_name(&value), None);
        }
        for (value, expected) in [
            ("\"Doe <a@b.example>", "\"Doe\" <a@b.example>"),
            ("Doe,\r\n \"Jane\"<a@b.example>", "\"Doe, Jane\" <a@b.example>"),
            ("=?utf-8?q?M=C3=BCller,_J.?= <a@b.example>", "=?utf-8?q?M=C3=BCller=2C_J=2E?= <a@b.example>"),
            ("=?utf-8?b?w7w=?=, Jane <a@b.example>", "=?utf-8?b?w7w=?= \", Jane\" <a@b.example>"),
        ] {
            assert_eq!(String::from_utf8(with_quoted_name(value.as_bytes()).unwrap()).unwrap(), expected);
        }
    }

    #[test]
    fn valid_fields_and_lists_stay() {
        for value in [
            "Jane <a@b.example>",
            "\"Doe, \\\"J\\\"\" <a@b.example>",
            "Scanner (room 1, left) <a@b.example>",
            "a@b.example",
            "a@b.example, B <b@b.example>",
            "A <a@b.example>, B <b@b.example>",
            "<a@b.example> <b@b.example>",
            "team: A <a@b.example>;",
            "Doe, Jane <scanner>",
        ] {
            assert_eq!(with_quoted_name(value.as_bytes()), None, "{value}");
        }
    }
}
