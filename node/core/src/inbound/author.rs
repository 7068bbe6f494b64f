//! Checks the authors in a message's `From`. A client that logs in may send as some addresses only. Like Exchange, we
//! apply that right to `From` as well as to `MAIL FROM` (`550 5.7.60`), because people read `From`. Also finds the
//! sender that the tracking log shows.

use mail_parser::{HeaderForm, HeaderName, MessageParser};
use posthouse_smtp::mail::header_fields::values_of;
use posthouse_smtp::mail::{Mailbox, ReversePath, decoded_words};

/// Whether `From` names an author that the sender of `reverse_path` may not send as.
pub(crate) fn is_foreign(
    header: &[u8],
    reverse_path: &ReversePath,
    may_send_as: impl Fn(&ReversePath) -> bool,
) -> bool {
    let (authors, is_unclear) = authors(header);
    let mut authors = authors.into_iter().map(ReversePath::Mailbox);
    // The right to send as `reverse_path` ended after `MAIL`. The message may continue, with this author only.
    if !may_send_as(reverse_path) {
        return is_unclear || authors.any(|author| author != *reverse_path);
    }
    // An address that cannot be parsed is allowed only if the client may send as every address.
    let anybody = || "anybody@posthouse.invalid".parse().map(ReversePath::Mailbox);
    authors.any(|author| !may_send_as(&author)) || (is_unclear && !anybody().is_ok_and(|anybody| may_send_as(&anybody)))
}

/// The address in `Sender`, or else in `From`, unless it is that of the envelope: then, and without one, nothing.
pub(super) fn shown(header: &[u8], reverse_path: &ReversePath) -> String {
    let address = ["Sender", "From"].into_iter().find_map(|name| {
        // No parser of addresses: each `=?` of a stranger's message could cost it the rest of the field.
        values_of(header, name).find_map(|raw| first_address(&without_quotes(&String::from_utf8_lossy(raw))))
    });
    address.filter(|address| reverse_path.mailbox() != Some(address)).map(|address| address.text()).unwrap_or_default()
}

/// The first address in angle brackets, or else the first word with an `@`.
fn first_address(text: &str) -> Option<Mailbox> {
    let in_brackets = text.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map(|(address, _)| address);
    let mut words = in_brackets.unwrap_or(text).split([' ', '\t', '\r', '\n', ',', ';', ':']);
    words.find(|word| word.contains('@'))?.parse().ok()
}

/// Authors that are checked in one message. A `From` with more is unclear.
const AUTHORS_MAX: usize = 100;

/// The mailboxes in all `From` fields of a header, and whether a field contains an address that cannot be parsed. A
/// `From` without any address, such as a device's name, is allowed.
fn authors(header: &[u8]) -> (Vec<Mailbox>, bool) {
    let (mut found, mut is_unclear) = (Vec::new(), false);
    for raw in fields(header, HeaderName::From) {
        // Each `=?` may begin an encoded word, and the search for its end can read the rest of the field.
        if raw.matches("=?").count() > AUTHORS_MAX {
            return (Vec::new(), true);
        }
        let field = format!("From:{raw}\r\n\r\n");
        let parsed = parser().parse_headers(field.as_bytes());
        let list = parsed.as_ref().and_then(|parsed| parsed.from());
        for one in list.into_iter().flat_map(|list| list.mailboxes()).take(AUTHORS_MAX + 1) {
            // An unclosed quote or comment, or an encoded word, can hide an address from this parser that a mail client
            // shows. A name without any address comes from a device.
            let Some(address) = one.address().filter(|address| has_at(address)) else {
                is_unclear |= one.name().is_some_and(|name| has_at(name) || is_encoded(name))
                    || one.address().is_some_and(is_encoded);
                continue;
            };
            // Some devices write `'a@corp.example'` or `mailto:a@corp.example`.
            let address = address.trim_matches(['\'', ' ']);
            match address.strip_prefix("mailto:").unwrap_or(address).parse() {
                Ok(mailbox) => found.push(mailbox),
                Err(_) => is_unclear = true,
            }
        }
        is_unclear |= add_others(&raw, &mut found);
        if found.len() > AUTHORS_MAX {
            return (Vec::new(), true);
        }
    }
    (found, is_unclear)
}

/// The raw value of each field with this name, still folded.
fn fields(header: &[u8], name: HeaderName<'static>) -> Vec<String> {
    let Some(parsed) = parser().header(name.clone(), HeaderForm::Raw).parse_headers(header) else { return Vec::new() };
    let fields = parsed.headers().all(name);
    fields.map(|field| String::from_utf8_lossy(field.raw_value()).trim_end().to_owned()).collect()
}

/// The connector bounds the header. Beyond a limit of its own, the parser would leave an author out.
fn parser() -> MessageParser {
    MessageParser::new().max_headers(usize::MAX).max_header_size(usize::MAX).max_header_values(usize::MAX)
}

/// Adds every address in a `From` outside quotes and comments, because mail clients parse malformed fields differently
/// and one of them may show it: a group named like an address, an encoded word with spaces, two addresses for one name.
/// Returns whether one of them cannot be parsed.
fn add_others(raw: &str, found: &mut Vec<Mailbox>) -> bool {
    let (text, mut is_unclear) = without_encoded_words(&without_quotes(raw).replace('\u{FF20}', "@"));
    for part in text.split(['<', '>', ',', ';', ':', '(', ')', '"', '\\']).filter(|part| part.contains('@')) {
        for word in joined(part).into_iter().filter(Word::is_address).take(AUTHORS_MAX + 1) {
            match word.text.trim_matches('\'').parse() {
                Ok(mailbox) => found.push(mailbox),
                Err(_) => is_unclear = true,
            }
        }
        if found.len() > AUTHORS_MAX {
            break;
        }
    }
    is_unclear
}

/// A word of a `From`, with the words that some mail clients join to it.
#[derive(Default)]
struct Word {
    text: String,
    /// Whether a space followed one of its dots, as in `2. Stock`.
    is_loose: bool,
}

impl Word {
    /// Whether it is an address, not a name. `MFP@Office` and `Scanner @ 3rd floor` have no dot in the domain, and
    /// `Scanner @ 2. Stock` has no known top-level domain.
    fn is_address(&self) -> bool {
        let Some((_, domain)) = self.text.rsplit_once('@') else { return false };
        let domain = domain.trim_end_matches('.').to_lowercase();
        domain.contains(['.', '[']) && (!self.is_loose || posthouse_public_suffix::has_known_suffix(&domain))
    }
}

/// The words of a part, joined where spaces surround an `@` or a dot, as some mail clients do (RFC 5322 §4.4).
fn joined(part: &str) -> Vec<Word> {
    let mut words: Vec<Word> = Vec::new();
    for text in part.split_whitespace() {
        match words.last_mut() {
            Some(last) if last.text.ends_with(['@', '.']) || text.starts_with(['@', '.']) => {
                last.is_loose |= last.text.ends_with('.');
                last.text.push_str(text);
            }
            _ => words.push(Word { text: text.to_owned(), is_loose: false }),
        }
    }
    words
}

/// The text without its encoded words (RFC 2047 §2), and whether one of them could be taken for the address. Before an
/// address in angle brackets an encoded word is always a name; elsewhere some mail clients show it as the address.
fn without_encoded_words(text: &str) -> (String, bool) {
    let (mut rest, mut plain, mut is_address) = (text, String::with_capacity(text.len()), false);
    while let Some(at) = rest.find("=?") {
        plain.push_str(&rest[..at]);
        let from = &rest[at..];
        let mut length = 0;
        while let Some(word) = encoded_word_len(&from[length..]) {
            length += word;
            length += from[length..].len() - from[length..].trim_start().len();
        }
        if length == 0 {
            plain.push_str("=?");
            rest = &from[2..];
            continue;
        }
        plain.push(' ');
        rest = &from[length..];
        is_address |= !rest.starts_with('<') && has_at(&decoded_words(&from[..length]));
    }
    plain.push_str(rest);
    (plain, is_address)
}

/// Length of the encoded word at the start of `text`.
fn encoded_word_len(text: &str) -> Option<usize> {
    let mut parts = text.strip_prefix("=?")?.splitn(4, '?');
    let (charset, encoding, content, end) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    let is_word =
        end.starts_with('=') && !charset.contains(char::is_whitespace) && !content.contains(char::is_whitespace);
    (is_word && encoding.len() == 1).then(|| 2 + charset.len() + 1 + encoding.len() + 1 + content.len() + 2)
}

/// The text outside quoted strings and comments (RFC 5322 §3.2). After an unclosed one, all text counts as outside.
fn without_quotes(raw: &str) -> String {
    let (mut outside, mut rest) = (String::with_capacity(raw.len()), raw);
    while let Some(at) = rest.find(['"', '(']) {
        let (before, from) = rest.split_at(at);
        outside.push_str(before);
        outside.push(' ');
        // Stop here: searching on after each unclosed quote would take quadratic time.
        let Some(length) = quoted_len(from) else {
            rest = &from[1..];
            break;
        };
        rest = &from[length..];
    }
    outside.push_str(rest);
    outside
}

/// Length of the quoted string or comment at the start of `text`; `None` if it is not closed.
fn quoted_len(text: &str) -> Option<usize> {
    let (mut depth, mut is_escaped) = (0_usize, false);
    let is_string = text.starts_with('"');
    for (at, c) in text.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' if is_string && at > 0 => return Some(at + 1),
            '(' if !is_string => depth += 1,
            ')' if !is_string => {
                depth -= 1;
                if depth == 0 {
                    return Some(at + 1);
                }
            }
            _ => {}
        }
    }
    None
}

/// Whether `text` contains an `@`, also a full-width one.
fn has_at(text: &str) -> bool {
    text.contains(['@', '\u{FF20}'])
}

/// Whether `text` may contain an encoded word (RFC 2047 §2).
fn is_encoded(text: &str) -> bool {
    text.contains("=?")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_message_has_the_authors_that_its_sender_may_be() {
        let path = |text: &str| ReversePath::Mailbox(text.parse().expect("a mailbox"));
        let (own, hidden) = (path("a@corp.example"), "From: \"Boss <boss@evil.example>");
        let late = format!("{}From: boss@evil.example", "X-Filler: 0123456789\r\n".repeat(70_000));
        for (from, own_domain, anybody, ended) in [
            ("From: a@corp.example", false, false, false),
            ("From: b@corp.example", false, false, true),
            ("From: a@corp.example, boss@evil.example", true, false, true),
            (hidden, true, false, true),
            (&late, true, false, true),
            ("From: <boss@evil.example\0>", true, false, true),
            ("From: Scanner", false, false, false),
        ] {
            let header = format!("{from}\r\n\r\n");
            let is_foreign = |may: &dyn Fn(&ReversePath) -> bool| is_foreign(header.as_bytes(), &own, may);
            let ours = |sender: &ReversePath| sender.to_string().contains("@corp.example");
            assert_eq!(
                (is_foreign(&ours), is_foreign(&|_| true), is_foreign(&|_| false)),
                (own_domain, anybody, ended),
                "{from}"
            );
        }
    }

    #[test]
    fn the_shown_sender_is_that_of_the_header() {
        let path: ReversePath = ReversePath::Mailbox("scan@corp.example".parse().expect("a mailbox"));
        for (header, found) in [
            ("From: Author <author@corp.example>\r\nSender: <secretary@corp.example>", "secretary@corp.example"),
            ("From: \"a@b.example\" <author@corp.example>", "author@corp.example"),
            ("From: (x@y.example) author@corp.example, b@corp.example", "author@corp.example"),
            ("Sender: Scanner\r\nFrom: author@corp.example", "author@corp.example"),
            ("From: <scan@corp.example>", ""),
            ("From: Scanner", ""),
            ("Subject: x", ""),
        ] {
            assert_eq!(shown(format!("{header}\r\n\r\n").as_bytes(), &path), found, "{header}");
        }
    }

    #[test]
    fn a_from_with_more_authors_than_a_message_has_is_not_looked_at_for_long() {
        let began = std::time::Instant::now();
        let many: String = (0..40_000).map(|number| format!("{number}@x.eu,")).collect();
        for field in [
            many.clone(),
            many.replace(',', " "),
            "=?a?q?b@c?=,".repeat(20_000),
            "(\"=?".repeat(60_000),
            " =?aa?q?\r\n".repeat(25_000),
        ] {
            let (found, is_unclear) = authors(format!("From: {field}\r\n\r\n").as_bytes());
            assert!(found.is_empty() && is_unclear, "{}", found.len());
            let _ = shown(format!("Sender: {field}\r\nFrom: {field}\r\n\r\n").as_bytes(), &ReversePath::Null);
            // `To` is not checked.
            assert!(!authors(format!("To: {field}\r\nFrom: a@corp.example\r\n\r\n").as_bytes()).1);
        }
        assert!(began.elapsed() < std::time::Duration::from_secs(20), "{:?}", began.elapsed());
    }

    #[test]
    fn every_address_of_every_from_is_found() {
        for (header, expected, is_unclear) in [
            ("From: a@corp.example\r\n", &["a@corp.example"][..], false),
            (
                "Subject: x\r\nfrom: \"Boss, the\" <a@corp.example>, b@corp.example (two)\r\n",
                &["a@corp.example", "b@corp.example"],
                false,
            ),
            ("From : Boss\r\n <a@corp.example>\r\nTo: c@corp.example\r\n", &["a@corp.example"], false),
            ("From: a@corp.example\r\nFrom: b@corp.example\r\n", &["a@corp.example", "b@corp.example"], false),
            ("From: us: a@corp.example, b@corp.example;\r\n", &["a@corp.example", "b@corp.example"], false),
            ("From: Scanner\r\n", &[], false),
            ("From: <>\r\n", &[], false),
            ("From: \"Boss <boss@evil.example>\r\n", &["boss@evil.example"], true),
            ("From: (Boss <boss@evil.example>\r\n", &["boss@evil.example"], true),
            ("From: =?utf-8?Q?boss=40evil.example?=\r\n", &[], true),
            ("From: <=?utf-8?Q?boss=40evil.example?=>\r\n", &[], true),
            ("From: 'a@corp.example'\r\n", &["a@corp.example"], false),
            ("From: a@corp.example <a@corp.example>\r\n", &["a@corp.example"], false),
            ("From: \"it@corp.example (x\" <a@corp.example> (for b@corp.example)\r\n", &["a@corp.example"], false),
            ("From: =?utf-8?q?it@corp.example?= <a@corp.example>\r\n", &["a@corp.example"], false),
            // Common in mail from shops and copiers.
            ("From: b@corp.example <a@corp.example>\r\n", &["a@corp.example", "b@corp.example"], false),
            ("From: MFP@Office <a@corp.example>\r\n", &["a@corp.example"], false),
            ("From: Scanner @ 3rd floor <a@corp.example>\r\n", &["a@corp.example"], false),
            ("From: Drucker @ 2. Stock <a@corp.example>\r\n", &["a@corp.example"], false),
            ("From: Scanner @ St. Gallen <a@corp.example>\r\n", &["a@corp.example"], false),
            (
                "From: =?utf-8?Q?Caf=C3=A9_@_Corp,_Inc.?= =?utf-8?Q?_x?= <a@corp.example>\r\n",
                &["a@corp.example"],
                false,
            ),
            ("From: =?utf-8?q?M=C3=BCller?= GmbH <a@corp.example>\r\n", &["a@corp.example"], false),
            // Some mail clients show these as the author, others do not.
            ("From: Boss <boss@evil.example>:\r\n", &["boss@evil.example"], false),
            ("From: boss@evil.example:;\r\n", &["boss@evil.example"], false),
            ("From: boss @ evil. com <a@corp.example>\r\n", &["a@corp.example", "boss@evil.com"], false),
            ("From: boss@evil .example <a@corp.example>\r\n", &["a@corp.example", "boss@evil.example"], false),
            ("From: Boss <boss@evil.example>: a@corp.example\r\n", &["a@corp.example", "boss@evil.example"], false),
            (
                "From: =?utf-8?q?Boss <boss@evil.example> ?= <a@corp.example>\r\n",
                &["a@corp.example", "boss@evil.example"],
                false,
            ),
            (
                "From: \\\" <boss@evil.example> \\\" <a@corp.example>\r\n",
                &["a@corp.example", "boss@evil.example"],
                true,
            ),
            ("From: =?utf-8?q?boss=40evil.example?= a@corp.example\r\n", &["a@corp.example"], true),
            ("From: =?utf-8?q?boss=40evil.example?=\\ <a@corp.example>\r\n", &["a@corp.example"], true),
            ("From: '=?utf-8?q?boss=40evil.example?=\r\n", &[], true),
            ("From: <a@b@corp.example>\r\n", &[], true),
            ("To: c@corp.example\r\n", &[], false),
            ("", &[], false),
        ] {
            let (found, unclear) = authors(format!("{header}\r\n").as_bytes());
            let mut found: Vec<String> = found.iter().map(ToString::to_string).collect();
            found.sort();
            found.dedup();
            assert_eq!(
                (found.as_slice(), unclear),
                (expected.iter().map(ToString::to_string).collect::<Vec<_>>().as_slice(), is_unclear),
                "{header}"
            );
        }
    }

    proptest! {
        #[test]
        fn whatever_stands_in_a_from_is_read(text in r#"(=\?|\?=|utf-8\?q\?|[ =?"()<>@.,:;\\'a-zé\u{FF20}\r\n]){0,60}"#) {
            authors(format!("From: {text}\r\n\r\n").as_bytes());
        }
    }
}
