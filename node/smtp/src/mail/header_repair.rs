//! Repairs the header of an accepted message, as a submission server may (RFC 6409 §8): each message leaves with one
//! valid `Date`, `From` and `Message-ID`, with lines that other servers accept, and without fields that are not for its
//! recipients. A body is never changed.
//!
//! Where a signature (DKIM, ARC) may cover the header, fields are added, removed if no recipient may see them, and
//! folded if a line is too long. Nothing else is changed.

use std::borrow::Cow;

use jiff::fmt::rfc2822::DateTimeParser;
use memchr::memmem;

use super::address_list::ADDRESS_FIELDS;
use super::address_repair::{repaired_addresses, repaired_author};
use super::display_name::with_quoted_name;
use super::header_fields::{fields, is_one_of, is_signed, line_end, name_of};
use super::header_folding::fold;

/// Notepad and some scripts write it at the beginning of a file (U+FEFF in UTF-8).
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// The field that a mailbox line becomes, as in Postfix.
const MAILBOX_LINE: &[u8] = b"X-Mailbox-Line: ";

/// Postfix removes the same fields (`message_drop_headers`). `Bcc` names recipients whom the others must not see, the
/// final server writes `Return-Path` (RFC 5321 §4.4), and a `Content-Length` is wrong after any change.
const DROPPED: [&[u8]; 4] = [b"bcc", b"resent-bcc", b"return-path", b"content-length"];

/// Further fields that may occur once (RFC 5322 §3.6, RFC 2045). Amazon SES and Gmail refuse a message with two. The
/// first one stays; those with addresses get the addresses of the others.
const SINGLE: [&[u8]; 11] = [
    b"to",
    b"cc",
    b"reply-to",
    b"sender",
    b"subject",
    b"in-reply-to",
    b"references",
    b"mime-version",
    b"content-type",
    b"content-transfer-encoding",
    b"content-disposition",
];
/// How many of them, from the first, are lists of addresses.
const SINGLE_LISTS: usize = 3;

/// Longest `Message-ID`, with angle brackets. It must fit into a line of 998 octets, also after `In-Reply-To: `.
const MESSAGE_ID_MAX: usize = 900;

/// Values for fields that are missing or unusable.
#[derive(Clone, Copy)]
pub(super) struct DefaultFields<'a> {
    /// From [`date_rfc5322`](super::trace_header::date_rfc5322).
    pub(super) date: &'a str,
    /// The author's address.
    pub(super) from: &'a str,
    /// Without angle brackets.
    pub(super) message_id: &'a str,
    /// For addresses without a domain.
    pub(super) domain: &'a str,
    /// Whether the envelope has a recipient for this name without a domain.
    pub(super) is_recipient: &'a dyn Fn(&[u8]) -> bool,
}

/// A repaired header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairedHeader {
    /// Missing fields, to be put before the others.
    pub added: String,
    pub header: Vec<u8>,
    /// The `Message-ID` with which the message leaves.
    pub message_id: String,
}

/// Repairs what can precede the first field: removes a byte order mark, and makes fields of the lines with which
/// mailbox files separate messages. Call it before anything else reads the header.
#[must_use]
pub fn repair_start(header: Vec<u8>) -> Vec<u8> {
    let mut rest = header.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&header);
    if rest.len() == header.len() && !is_mailbox_line(rest) {
        return header;
    }
    let mut repaired = Vec::with_capacity(header.len() + MAILBOX_LINE.len());
    while is_mailbox_line(rest) {
        let (line, others) = rest.split_at(line_end(rest));
        repaired.extend_from_slice(MAILBOX_LINE);
        repaired.extend_from_slice(line);
        rest = others;
    }
    repaired.extend_from_slice(rest);
    repaired
}

/// Whether the first line is `From sender date`, in some files with `>` before it. `From : sender` is a field in
/// obsolete syntax (RFC 5322 §4.5).
fn is_mailbox_line(header: &[u8]) -> bool {
    let quotes = header.iter().take_while(|byte| **byte == b'>').count();
    let Some(rest) = header[quotes..].strip_prefix(b"From") else { return false };
    let spaces = rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
    spaces > 0 && rest.get(spaces) != Some(&b':')
}

/// Repairs the fields of a header.
#[must_use]
pub(super) fn repair(header: Vec<u8>, defaults: &DefaultFields<'_>) -> RepairedHeader {
    let mut found = Found { is_signed: is_signed(&header), ..Found::default() };
    // Most headers need no change and are not copied.
    let (mut repaired, mut copied, mut at) = (Vec::new(), 0, 0);
    for field in fields(&header) {
        let end = at + field.len();
        let replacement = match found.check(field, defaults) {
            Verdict::Keep => fold(field),
            Verdict::Drop => Some(Vec::new()),
            Verdict::Replace(line) => Some(line),
        };
        if let Some(replacement) = replacement {
            repaired.extend_from_slice(&header[copied..at]);
            repaired.extend_from_slice(&replacement);
            copied = end;
        }
        at = end;
    }
    let Found { date, from, message_id, more, .. } = found;
    let has_author = from.is_some();
    let header = if copied == 0 {
        header
    } else {
        repaired.extend_from_slice(&header[copied..]);
        repaired
    };
    let header = if more.iter().all(Vec::is_empty) { header } else { with_more_addresses(&header, more) };
    let mut added = String::with_capacity(if date && has_author && message_id.is_some() { 0 } else { 192 });
    if !date {
        added.extend(["Date: ", defaults.date, "\r\n"]);
    }
    if !has_author {
        added.extend(["From: <", defaults.from, ">\r\n"]);
    }
    let message_id = message_id.unwrap_or_else(|| {
        let generated = ["<", defaults.message_id, ">"].concat();
        added.extend(["Message-ID: ", generated.as_str(), "\r\n"]);
        generated
    });
    RepairedHeader { added, header, message_id }
}

/// The required fields found so far.
#[derive(Debug, Default)]
struct Found<'a> {
    is_signed: bool,
    date: bool,
    /// The value with which the first usable `From` leaves.
    from: Option<Cow<'a, [u8]>>,
    message_id: Option<String>,
    single: [bool; SINGLE.len()],
    /// The values of repeated lists of addresses, each after a comma.
    more: [Vec<u8>; SINGLE_LISTS],
}

/// What happens to a field.
enum Verdict {
    Keep,
    Drop,
    /// With this line.
    Replace(Vec<u8>),
}

impl<'a> Found<'a> {
    fn check(&mut self, field: &'a [u8], defaults: &DefaultFields<'_>) -> Verdict {
        let (name, value) = (name_of(field), value_of(field));
        let is = |wanted: &[u8]| name.eq_ignore_ascii_case(wanted);
        let is_signed = self.is_signed && !value.is_empty();
        let has_addresses = !self.is_signed && !is(b"from") && is_one_of(name, &ADDRESS_FIELDS);
        // The envelope says nothing about `Reply-To`.
        let is_user =
            |word: &[u8]| (defaults.is_recipient)(word) || (is(b"reply-to") && word.iter().all(u8::is_ascii_lowercase));
        let repaired = has_addresses.then(|| repaired_addresses(value, Some(defaults.domain), &is_user)).flatten();
        if is_one_of(name, &DROPPED) || repaired.as_ref().is_some_and(Vec::is_empty) {
            Verdict::Drop
        } else if is(b"date") {
            // The first usable one counts. Some servers refuse a message with two.
            let is_usable = is_signed || (!self.date && is_date(value));
            let is_first = !self.date;
            self.date |= is_usable;
            match is_usable {
                true => Verdict::Keep,
                // The client's time may matter, as that of an alarm.
                false if is_first && !value.is_empty() => with_value(b"X-Original-Date", value),
                false => Verdict::Drop,
            }
        } else if is(b"from") {
            self.check_author(name, value, is_signed, defaults.from)
        } else if is(b"message-id") {
            self.check_message_id(value, is_signed)
        } else if let Some(at) = SINGLE.iter().position(|single| is(single))
            && std::mem::replace(&mut self.single[at], true)
            && !self.is_signed
        {
            if let Some(more) = self.more.get_mut(at).filter(|_| !value.is_empty()) {
                more.extend([b",\r\n ", repaired.as_deref().unwrap_or(value)].concat());
            }
            Verdict::Drop
        } else {
            repaired.map_or(Verdict::Keep, |value| with_value(name, &value))
        }
    }

    /// Different `From` fields stay: which of them is the author's is not known.
    fn check_author(&mut self, name: &[u8], value: &'a [u8], is_signed: bool, default: &str) -> Verdict {
        if is_signed {
            self.from.get_or_insert(Cow::Borrowed(value));
            return Verdict::Keep;
        }
        if matches!(value, b"" | b"<>") {
            return Verdict::Drop;
        }

        let verdict = if has_address(value) {
            let repaired = with_quoted_name(value).or_else(|| repaired_author(value));
            repaired.map_or(Verdict::Keep, |value| with_value(name, &value))
        } else {
            Verdict::Replace(with_address(value, default))
        };
        // Two fields may become equal by their repair.
        let leaving = match &verdict {
            Verdict::Replace(line) => Cow::Owned(value_of(line).to_vec()),
            Verdict::Keep | Verdict::Drop => Cow::Borrowed(value),
        };
        if self.from.as_ref() == Some(&leaving) {
            return Verdict::Drop;
        }
        self.from.get_or_insert(leaving);
        verdict
    }

    fn check_message_id(&mut self, value: &[u8], is_signed: bool) -> Verdict {
        let id = message_id(value);
        if is_signed {
            self.message_id.get_or_insert_with(|| id.unwrap_or_else(|| clean(value)));
            return Verdict::Keep;
        }
        let Some(id) = id.filter(|_| self.message_id.is_none()) else { return Verdict::Drop };
        let verdict = match id.as_bytes() == value {
            true => Verdict::Keep,
            false => Verdict::Replace(["Message-ID: ", id.as_str(), "\r\n"].concat().into_bytes()),
        };
        self.message_id = Some(id);
        verdict
    }
}

fn with_value(name: &[u8], value: &[u8]) -> Verdict {
    let line = [name, b": ", value, b"\r\n"].concat();
    Verdict::Replace(fold(&line).unwrap_or(line))
}

/// Adds the addresses of repeated fields to the first field of each name.
fn with_more_addresses(header: &[u8], more: [Vec<u8>; SINGLE_LISTS]) -> Vec<u8> {
    let mut merged = Vec::with_capacity(header.len());
    for field in fields(header) {
        let found = SINGLE.iter().zip(&more).find(|(name, _)| name.eq_ignore_ascii_case(name_of(field)));
        let Some((_, more)) = found.filter(|(_, more)| !more.is_empty()) else {
            merged.extend_from_slice(field);
            continue;
        };
        let more = &more[usize::from(value_of(field).is_empty())..];
        let line = [field.trim_ascii_end(), more, b"\r\n"].concat();
        merged.extend(fold(&line).unwrap_or(line));
    }
    merged
}

/// The value of a field, without white space around it; still folded.
fn value_of(field: &[u8]) -> &[u8] {
    let colon = field.iter().position(|byte| *byte == b':');
    colon.map_or(&[][..], |at| &field[at + 1..]).trim_ascii()
}

/// Whether `value` is a date (RFC 5322 §3.3, §4.3). Devices often write the wrong day of the week.
pub(super) fn is_date(value: &[u8]) -> bool {
    DateTimeParser::new().relaxed_weekday(true).parse_timestamp(value).is_ok()
}

/// Whether the value of a `From` may have an address. Some mail clients also read the second character as an `@`.
fn has_address(value: &[u8]) -> bool {
    value.contains(&b'@') || memmem::find(value, "\u{FF20}".as_bytes()).is_some()
}

/// A `From` for a value without an address, such as the name of a device or of a user. Many servers refuse it as it is.
fn with_address(value: &[u8], address: &str) -> Vec<u8> {
    let name = value.split(|byte| *byte == b'<').next().unwrap_or_default();
    let words: Vec<&[u8]> = name.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    let mut name = words.join(&b' ');
    // RFC 2047 §5: an encoded word must not be quoted.
    if memmem::find(&name, b"=?").is_none() {
        name.retain(|byte| !matches!(byte, b'"' | b'\\'));
        if !name.is_empty() {
            name = [b"\"", name.as_slice(), b"\""].concat();
        }
    }
    let space: &[u8] = if name.is_empty() { b"" } else { b" " };
    [b"From: ", name.as_slice(), space, b"<", address.as_bytes(), b">\r\n"].concat()
}

/// The first id in the value of a `Message-ID`, with angle brackets. Without an `@` it is not unique, and servers that
/// remove duplicates would delete messages of other devices.
fn message_id(value: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(value).ok()?;
    let inside = text.split_once('<').map_or(text, |(_, inside)| inside);
    let inside = inside.split_once('>').map_or(inside, |(inside, _)| inside).trim();
    let (left, right) = inside.split_once('@')?;
    let is_usable = !left.is_empty()
        && !right.is_empty()
        && inside.len() + 2 <= MESSAGE_ID_MAX
        && inside.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'<');
    is_usable.then(|| ["<", inside, ">"].concat())
}

/// An unusable id as text for tracking.
fn clean(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    text.chars().filter(|c| !c.is_control()).take(MESSAGE_ID_MAX).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DEFAULTS: DefaultFields<'static> = DefaultFields {
        date: "Tue, 22 Dec 2026 14:00:00 +0000",
        from: "scan@corp.example",
        message_id: "new@relay.example",
        domain: "corp.example",
        is_recipient: &|_| false,
    };

    /// A complete header, without its `Message-ID`, `Date` and empty line.
    const FROM: &str = "From: <scan@corp.example>\r\n";

    /// The whole header as it leaves, and its id.
    fn repaired(header: &str) -> (String, String) {
        let RepairedHeader { added, header, message_id } = repair(repair_start(header.into()), &DEFAULTS);
        (added + &String::from_utf8(header).unwrap(), message_id)
    }

    #[test]
    fn good_header_is_unchanged() {
        let header = format!(
            "Received: from a\r\n\tby b; x\r\n{FROM}Date: Tue, 22 Dec 2026 15:00:00 +0100 (CET)\r\n\
             Message-Id:\r\n <a.b@c>\r\nTo: x@y\r\n\r\n"
        );
        assert_eq!(repaired(&header), (header.clone(), "<a.b@c>".to_owned()));
    }

    #[test]
    fn missing_fields_are_added() {
        let (header, id) = repaired("Subject: x\r\n\r\n");
        assert_eq!(
            header,
            "Date: Tue, 22 Dec 2026 14:00:00 +0000\r\nFrom: <scan@corp.example>\r\nMessage-ID: <new@relay.example>\r\n\
             Subject: x\r\n\r\n"
        );
        assert_eq!(id, "<new@relay.example>");
    }

    #[test]
    fn message_leaves_with_one_valid_message_id() {
        let rest = format!("{FROM}Date: 1 Jan 2026 00:00 GMT\r\n");
        for (given, leaves) in [
            ("Message-ID: 20261222-17\r\n", "<new@relay.example>"),
            ("Message-ID: <20261222-17>\r\n", "<new@relay.example>"),
            ("Message-ID:\r\n", "<new@relay.example>"),
            ("Message-ID: <>\r\n", "<new@relay.example>"),
            ("Message-ID: <a b@c>\r\n", "<new@relay.example>"),
            ("Message-ID: <\u{fc}@c>\r\n", "<new@relay.example>"),
            ("Message-ID: a@b\r\n", "<a@b>"),
            ("Message-ID: <a@b\r\n", "<a@b>"),
            ("Message-ID: <a@b> (added by c@d)\r\n", "<a@b>"),
            ("Message-ID: <a@b>\r\nMessage-ID: <c@d>\r\n", "<a@b>"),
            ("Message-ID: 7\r\nmessage-id : <c@d>\r\n", "<c@d>"),
        ] {
            let (header, id) = repaired(&format!("{given}{rest}\r\n"));
            let ids: Vec<&str> = header.lines().filter(|line| line.to_lowercase().starts_with("message-id")).collect();
            assert_eq!((id.as_str(), ids.len()), (leaves, 1), "{given}");
            assert!(ids[0].ends_with(&format!(": {leaves}")), "{given} became {ids:?}");
            assert!(header.ends_with(&format!("{rest}\r\n")), "{header}");
        }
    }

    #[test]
    fn an_invalid_date_stays_in_another_field() {
        let (header, _) = repaired(&format!("Date: Fri, 1 Jan 2027 4:00:00 +01:00\r\n{FROM}\r\n"));
        assert!(header.contains("\r\nX-Original-Date: Fri, 1 Jan 2027 4:00:00 +01:00\r\n"), "{header}");
    }

    #[test]
    fn message_leaves_with_one_valid_date() {
        for (given, leaves) in [
            ("Date:\r\n", DEFAULTS.date),
            ("Date: 22.12.2026 14:00\r\n", DEFAULTS.date),
            ("Date: Tue, 32 Dec 2026 14:00:00 +0000\r\n", DEFAULTS.date),
            ("Date: Mon, 22 Dec 2026 14:00:00 +0000\r\n", "Mon, 22 Dec 2026 14:00:00 +0000"),
            ("Date: 22 Dec 26 14:00 EST\r\n", "22 Dec 26 14:00 EST"),
            ("Date: Tue, 22 Dec 2026 14:00:00\r\n", DEFAULTS.date),
            ("Date: Tue, 22 Dec 2026 14:00:00 GMT+1\r\n", DEFAULTS.date),
            ("Date: 2026-12-22T14:00:00Z\r\n", DEFAULTS.date),
            ("Date: now\r\nDate: 1 Jan 2026 00:00:00 Z\r\nDate: 2 Jan 2026 00:00:00 Z\r\n", "1 Jan 2026 00:00:00 Z"),
        ] {
            let (header, _) = repaired(&format!("{given}{FROM}Message-ID: <a@b>\r\n\r\n"));
            let dates: Vec<&str> = header.lines().filter_map(|line| line.strip_prefix("Date: ")).collect();
            assert_eq!(dates, [leaves], "{given}");
        }
    }

    #[test]
    fn empty_from_is_replaced() {
        for given in ["From:\r\n", "From: <>\r\n", "from :\r\n \r\n"] {
            let (header, _) = repaired(&format!("{given}\r\n"));
            assert_eq!(header.to_lowercase().matches("from").count(), 1, "{header}");
            assert!(header.contains(FROM), "{header}");
        }
    }

    #[test]
    fn author_without_address_gets_one() {
        for (given, leaves) in [
            ("Scanner", "\"Scanner\" <scan@corp.example>"),
            ("root (Cron Daemon)", "\"root (Cron Daemon)\" <scan@corp.example>"),
            ("\"Scanner, 2nd floor\" <>", "\"Scanner, 2nd floor\" <scan@corp.example>"),
            ("B\u{fc}ro\r\n Nord <scanner>", "\"B\u{fc}ro Nord\" <scan@corp.example>"),
            ("=?utf-8?q?B=C3=BCro?=", "=?utf-8?q?B=C3=BCro?= <scan@corp.example>"),
            ("<root>", "<scan@corp.example>"),
            ("\"\"", "<scan@corp.example>"),
            ("a@b", "a@b"),
            ("a\u{ff20}b", "a\u{ff20}b"),
        ] {
            let (header, _) =
                repaired(&format!("From: {given}\r\nDate: 1 Jan 2026 00:00 Z\r\nMessage-ID: <a@b>\r\n\r\n"));
            assert!(header.starts_with(&format!("From: {leaves}\r\nDate")), "{given:?} became {header}");
        }
    }

    #[test]
    fn fields_not_for_recipients_are_removed() {
        let (header, _) = repaired(
            "Return-Path: <a@b>\r\nBcc: <works-council@corp.example>,\r\n <other@corp.example>\r\nTo: <ops@corp.example>\r\n\
             RESENT-BCC : x\r\nContent-Length: 17\r\nX-Bcc: stays\r\n\r\n",
        );
        assert!(header.ends_with("\r\nTo: <ops@corp.example>\r\nX-Bcc: stays\r\n\r\n"), "{header}");
        assert!(!header.contains("council") && !header.contains("other@") && !header.contains("Return"), "{header}");
    }

    #[test]
    fn mailbox_line_becomes_a_field() {
        let fields = "From: <scan@corp.example>\r\nSubject: A scan\r\n\r\n";
        for (start, repaired) in [
            ("From root Tue Dec 22 14:00:00 2026\r\n", "X-Mailbox-Line: From root Tue Dec 22 14:00:00 2026\r\n"),
            (">From a@b Tue\r\n>>From c Mon\r\n", "X-Mailbox-Line: >From a@b Tue\r\nX-Mailbox-Line: >>From c Mon\r\n"),
            ("\u{feff}", ""),
            ("\u{feff}From root Tue\r\n", "X-Mailbox-Line: From root Tue\r\n"),
            ("From : x@y\r\n", "From : x@y\r\n"),
            ("", ""),
        ] {
            let header = String::from_utf8(repair_start(format!("{start}{fields}").into())).unwrap();
            assert_eq!(header, format!("{repaired}{fields}"));
        }
    }

    #[test]
    fn signed_fields_are_unchanged() {
        for signature in ["DKIM-Signature: v=1; b=x\r\n", "ARC-Message-Signature: i=1; b=x\r\n"] {
            let signed =
                format!("Date: today\r\n{FROM}To: root\r\nMessage-ID: 17\r\nMessage-ID: <a@b>\r\n{signature}\r\n");
            assert_eq!(repaired(&signed), (signed.clone(), "17".to_owned()));
            let with_bcc = signed.replace("Message-ID: 17", "Bcc: x@y\r\nMessage-ID: 17");
            assert_eq!(repaired(&with_bcc).0, signed);
        }
    }

    proptest! {
        #[test]
        fn any_header_leaves_with_one_valid_date_and_id(
            lines in proptest::collection::vec(
                "(From|date|Date|Message-Id|Message-ID|X): ?[<>@ab, .\u{fc}]{0,6}(1 Jan 2026 00:00 Z)?", 0..9),
        ) {
            let header: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
            let (header, id) = repaired(&format!("{header}\r\n"));
            let values = |name: &str| -> Vec<&str> {
                let fields = header.lines().filter_map(|line| line.split_once(':'));
                fields.filter(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim()).collect()
            };
            let (dates, ids) = (values("Date"), values("Message-ID"));
            prop_assert!(matches!(dates[..], [date] if is_date(date.as_bytes())), "{header}");
            prop_assert_eq!(ids, [id.as_str()]);
            let (left, right) = id.strip_prefix('<').unwrap().strip_suffix('>').unwrap().split_once('@').unwrap();
            prop_assert!(id.is_ascii() && !left.is_empty() && !right.is_empty() && !id.contains(' '), "{id}");
            prop_assert!(!values("From").is_empty() && values("From").iter().all(|from| from.contains('@')), "{header}");
        }

        #[test]
        fn repaired_header_needs_no_repair(
            lines in proptest::collection::vec(
                "(From|Date|Message-ID|Bcc|DKIM-Signature|X: a\r\n\t): ?[<>@a, ]{0,6}(1 Jan 2026 00:00 Z)?|\
                 To:( (a|a@b|A <a@b>|<a>)[,;]){0,3}", 0..9),
        ) {
            let header: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
            let (once, id) = repaired(&format!("Subject: x\r\n{header}\r\n"));
            prop_assert_eq!(repaired(&once), (once.clone(), id));
            prop_assert!(once.ends_with("\r\n\r\n"));
        }
    }

    #[test]
    fn authors_that_become_equal_leave_once() {
        for twice in ["From:<\r\nFrom:<<\r\n", "From: <scan@corp.example>\r\nFrom: <scanner>\r\n"] {
            let (header, _) = repaired(&format!("{twice}\r\n"));
            assert_eq!(header.matches("From:").count(), 1, "{header}");
            assert!(header.contains(FROM), "{header}");
        }
    }

    #[test]
    fn fields_that_may_occur_once_leave_once() {
        let repaired = |header: &str| {
            let defaults = DefaultFields { date: "", from: "a@corp.example", message_id: "1@corp.example", ..DEFAULTS };
            String::from_utf8(repair(header.as_bytes().to_vec(), &defaults).header).unwrap()
        };
        let twice = "Subject: a\r\nTo: a@x.example\r\nContent-Type: text/html\r\nSUBJECT: b\r\nComments: 1\r\n\
                     to: b@x.example\r\nContent-Type: text/plain\r\nComments: 2\r\nFrom: Doe, Jane <j@corp.example>\r\n";
        let once = "Subject: a\r\nTo: a@x.example,\r\n b@x.example\r\nContent-Type: text/html\r\nComments: 1\r\n\
                    Comments: 2\r\nFrom: \"Doe, Jane\" <j@corp.example>\r\n";
        assert_eq!(repaired(twice), once);
        let signed = format!("DKIM-Signature: v=1\r\n{twice}");
        assert_eq!(repaired(&signed), signed);
    }
}
