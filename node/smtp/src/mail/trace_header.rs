//! The `Received` field (RFC 5321 §4.4), and a scanner for the header of a message: where it ends, its hops and its
//! `Subject`. The scanner works on a stream and stores only these facts.

use std::fmt::Write as _;
use std::net::IpAddr;

use memchr::memchr;

use super::header_repair::BYTE_ORDER_MARK;

/// The protocol by which a message arrived (RFC 3848, RFC 5321 §4.4, RFC 6531 §4.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferProtocol {
    /// `EHLO` rather than `HELO`.
    pub extended: bool,
    /// Inside TLS.
    pub tls: bool,
    /// After `AUTH`.
    pub authenticated: bool,
    /// `MAIL` asked for `SMTPUTF8`.
    pub smtp_utf8: bool,
}

impl TransferProtocol {
    /// The word after `with`. RFC 3848 has no name for `HELO` inside TLS.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match (self.extended, self.smtp_utf8, self.tls, self.authenticated) {
            (false, _, _, _) => "SMTP",
            (true, false, false, false) => "ESMTP",
            (true, false, true, false) => "ESMTPS",
            (true, false, false, true) => "ESMTPA",
            (true, false, true, true) => "ESMTPSA",
            (true, true, false, false) => "UTF8SMTP",
            (true, true, true, false) => "UTF8SMTPS",
            (true, true, false, true) => "UTF8SMTPA",
            (true, true, true, true) => "UTF8SMTPSA",
        }
    }
}

/// The contents of a `Received` field.
#[derive(Clone, Debug)]
pub struct ReceivedInfo<'a> {
    /// The client's name from `EHLO` or `HELO`.
    pub helo: &'a str,
    /// The device's address, from the PROXY header where there is one.
    pub source_addr: IpAddr,
    /// The connector's fqdn.
    pub by_fqdn: &'a str,
    pub protocol: TransferProtocol,
    /// The TLS version and cipher suite.
    pub tls: Option<&'a str>,
    /// The queue id.
    pub id: &'a str,
    /// Number of earlier hops whose `Received` fields were removed.
    pub earlier_hops: u32,
    /// From [`date_rfc5322`].
    pub date: &'a str,
}

/// Follows the number of removed hops in our `Received` field. Without it a mail loop between two clusters that remove
/// each other's fields would never be detected.
pub(super) const EARLIER_HOPS: &str = " earlier hops)";

/// Adds the number of removed hops to a `Received` field of ours, if there are any.
pub fn note_earlier_hops(field: &mut String, hops: u32) {
    if hops > 0 {
        let _ = write!(field, " ({hops}{EARLIER_HOPS}");
    }
}

/// Builds the folded field with its CRLF. Unexpected characters become `?`, so that a client's text cannot start a new
/// line.
#[must_use]
pub fn received(info: &ReceivedInfo<'_>) -> String {
    let mut line = String::with_capacity(LINE_ROOM);
    line.push_str("Received: from ");
    push_sanitized(&mut line, info.helo, b".-_[]:", "unknown");
    let _ = match info.source_addr.to_canonical() {
        IpAddr::V4(v4) => write!(line, " ([{v4}])"),
        IpAddr::V6(v6) => write!(line, " ([IPv6:{v6}])"),
    };
    line.push_str("\r\n\tby ");
    push_sanitized(&mut line, info.by_fqdn, b".-_[]:", "unknown");
    line.push_str(" with ");
    line.push_str(info.protocol.as_str());
    if let Some(tls) = info.tls {
        line.push_str(" (");
        push_sanitized(&mut line, tls, b" .-_/=", "TLS");
        line.push(')');
    }
    line.push_str("\r\n\tid ");
    push_sanitized(&mut line, info.id, b".-_", "unknown");
    note_earlier_hops(&mut line, info.earlier_hops);
    line.push_str("; ");
    push_sanitized(&mut line, info.date, b" ,:+-", "Thu, 1 Jan 1970 00:00:00 +0000");
    line.push_str("\r\n");
    line
}

/// RFC 5321 §4.5.3.1.2, in octets; keeps our lines far below 998.
const WORD_MAX: usize = 255;
/// Initial capacity, enough for most fields.
const LINE_ROOM: usize = 256;

fn push_sanitized(line: &mut String, text: &str, punctuation: &[u8], otherwise: &str) {
    if text.is_empty() {
        return line.push_str(otherwise);
    }
    let is_harmless = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    if text.len() <= WORD_MAX && text.bytes().all(is_harmless) {
        // The usual case.
        return line.push_str(text);
    }
    let harmless = |c: char| u8::try_from(c).ok().filter(|byte| is_harmless(*byte)).map_or('?', char::from);
    line.extend(text.chars().take(WORD_MAX).map(harmless));
}

/// A date in the format of RFC 5322 §3.3, in UTC. A time outside the calendar becomes the epoch.
#[must_use]
pub fn date_rfc5322(now_ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(now_ms).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    let time = time.to_zoned_datetime(jiff::tz::TimeZone::UTC);
    // Five times as fast as `strftime`. It fails only for years before 0.
    let mut date = String::with_capacity(32);
    let _ = jiff::fmt::rfc2822::DateTimePrinter::new().print_zoned_datetime(&time, &mut date);
    date
}

/// Where a header ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderEnd {
    /// At the empty line, which counts as part of the header.
    EmptyLine,
    /// At a line that is neither a field nor a continuation: the body began without an empty line.
    NotAField,
    /// The message ended before its header did.
    EndOfData,
}

/// Facts found in a header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderFacts {
    /// Number of `Received` fields: the hop count (RFC 5321 §6.3).
    pub received: u32,
    /// The first 255 characters of the `Subject`, unfolded, not decoded; control characters become spaces.
    pub subject: Option<String>,
    /// Octets of the header, the empty line included.
    pub bytes: u64,
    /// `None` until the header has ended.
    pub end: Option<HeaderEnd>,
}

const SUBJECT_MAX: usize = 255;
/// Most octets before the first field: a byte order mark and mailbox lines.
const START_MAX: u64 = 4096;
/// Longer than every name searched for; the rest of a longer name is not stored.
const NAME_MAX: usize = 16;
/// Holds 255 characters of four octets.
const VALUE_MAX: usize = 1024;
/// Initial capacity, enough for most subjects.
const VALUE_ROOM: usize = 128;

/// Scans a header that arrives in pieces of any size.
#[derive(Debug, Default)]
pub struct HeaderScan {
    facts: HeaderFacts,
    at: At,
    /// Octets read so far, including the current line.
    seen: u64,
    /// Where the current line began.
    line_start: u64,
    name: Vec<u8>,
    /// Whether a byte order mark or a mailbox line has begun.
    has_start: bool,
    /// Whether a field has begun.
    has_field: bool,
    field: Field,
    value: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum At {
    /// At the first octet of a line.
    #[default]
    LineStart,
    /// After the CR of a line that is empty so far.
    EmptyLineCr,
    Name,
    /// RFC 5322 §4.5 (obsolete syntax): white space between name and colon.
    NameSpace,
    /// In a line `From sender date` before the first field.
    MailboxLine,
    Value,
}

/// The fields that matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Field {
    #[default]
    None,
    Other,
    Subject,
}

impl HeaderScan {
    /// Starts at the first octet of a message.
    #[must_use]
    pub fn new() -> Self {
        // Filled octet by octet, so reserve once.
        let (name, value) = (Vec::with_capacity(NAME_MAX + 1), Vec::with_capacity(VALUE_ROOM));
        Self { name, value, ..Self::default() }
    }

    /// Scans the next piece. Once the header has ended, [`HeaderFacts::end`] is set and further input is ignored.
    pub fn push(&mut self, mut bytes: &[u8]) {
        while let Some((&byte, rest)) = bytes.split_first() {
            if self.facts.end.is_some() {
                return;
            }
            if self.at == At::Value && self.field == Field::Other {
                // The value is not needed: skip to the end of the line.
                let skipped = memchr(b'\n', bytes).unwrap_or(bytes.len());
                self.seen += skipped as u64;
                bytes = &bytes[skipped..];
                if let Some(rest) = bytes.strip_prefix(b"\n") {
                    (self.at, bytes) = (At::LineStart, rest);
                    self.seen += 1;
                }
                continue;
            }
            self.step(byte);
            self.seen += 1;
            bytes = rest;
        }
    }

    /// Call it at the end of the message.
    pub fn finish(&mut self) {
        if self.facts.end.is_none() {
            // An unfinished last line without a colon is not a field; the header ends before it.
            let unfinished = matches!(self.at, At::Name | At::NameSpace);
            let bytes = if unfinished { self.line_start } else { self.seen };
            self.end(HeaderEnd::EndOfData, bytes);
        }
    }

    /// The facts so far; complete once [`HeaderFacts::end`] is set.
    #[must_use]
    pub fn facts(&self) -> &HeaderFacts {
        &self.facts
    }

    /// Octets read so far.
    #[must_use]
    pub fn seen(&self) -> u64 {
        self.seen
    }

    fn step(&mut self, byte: u8) {
        match (self.at, byte) {
            (At::LineStart, _) if self.is_in_mark(byte) => self.has_start = true,
            // The mark is incomplete.
            (At::LineStart, _) if matches!(self.seen, 1 | 2) => self.end(HeaderEnd::NotAField, 0),
            (At::LineStart, b' ' | b'\t') if self.field != Field::None => {
                self.at = At::Value;
                self.keep(b' ');
            }
            (At::LineStart, b'\r') => self.at = At::EmptyLineCr,
            (At::LineStart, _) => {
                self.close_field();
                self.line_start = self.seen;
                self.name.clear();
                self.at = At::Name;
                self.step_name(byte);
            }
            (At::EmptyLineCr, b'\n') => self.end(HeaderEnd::EmptyLine, self.seen + 1),
            (At::EmptyLineCr, _) => self.end(HeaderEnd::NotAField, self.seen - 1),
            (At::Name, _) => self.step_name(byte),
            (At::NameSpace, b' ' | b'\t') => {}
            (At::NameSpace, b':') => self.open_field(),
            (At::NameSpace, _) if byte != b'\n' && self.is_mailbox_line() => {
                (self.at, self.has_start) = (At::MailboxLine, true);
            }
            (At::NameSpace, _) => self.end(HeaderEnd::NotAField, self.line_start),
            (At::MailboxLine, b'\n') => self.at = At::LineStart,
            (At::MailboxLine, _) if self.seen < START_MAX => {}
            (At::MailboxLine, _) => self.end(HeaderEnd::NotAField, 0),
            (At::Value, b'\n') => self.at = At::LineStart,
            (At::Value, b'\r') => {}
            (At::Value, _) => self.keep(byte),
        }
    }

    /// Whether `byte` belongs to a byte order mark at the beginning of the message.
    fn is_in_mark(&self, byte: u8) -> bool {
        usize::try_from(self.seen).ok().and_then(|at| BYTE_ORDER_MARK.get(at)) == Some(&byte)
    }

    /// Whether the name that was read begins a line with which mailbox files separate messages.
    fn is_mailbox_line(&self) -> bool {
        let quotes = self.name.iter().take_while(|byte| **byte == b'>').count();
        !self.has_field && self.name[quotes..] == *b"From"
    }

    fn step_name(&mut self, byte: u8) {
        match byte {
            b':' if self.seen > self.line_start => self.open_field(),
            b' ' | b'\t' if self.seen > self.line_start => self.at = At::NameSpace,
            // RFC 5322 §2.2: printable ASCII without the colon.
            b'!'..=b'9' | b';'..=b'~' => {
                if self.name.len() <= NAME_MAX {
                    self.name.push(byte);
                }
            }
            _ => self.end(HeaderEnd::NotAField, self.line_start),
        }
    }

    fn open_field(&mut self) {
        self.at = At::Value;
        self.has_field = true;
        self.value.clear();
        self.field = if self.name.eq_ignore_ascii_case(b"subject") && self.facts.subject.is_none() {
            Field::Subject
        } else {
            Field::Other
        };
        let is_hop = self.name.eq_ignore_ascii_case(b"received");
        self.facts.received = self.facts.received.saturating_add(u32::from(is_hop));
    }

    fn keep(&mut self, byte: u8) {
        if self.field == Field::Subject && self.value.len() < VALUE_MAX {
            self.value.push(byte);
        }
    }

    fn close_field(&mut self) {
        if self.field == Field::Subject {
            let text = String::from_utf8_lossy(&self.value);
            let clean = text.trim().chars().map(|c| if c.is_control() { ' ' } else { c });
            self.facts.subject = Some(clean.take(SUBJECT_MAX).collect());
        }
        self.field = Field::None;
        self.value.clear();
    }

    fn end(&mut self, end: HeaderEnd, bytes: u64) {
        self.close_field();
        // Without a field there is no header, and what seemed to precede it is text.
        let is_text = self.has_start && !self.has_field;
        (self.facts.end, self.facts.bytes) = if is_text { (Some(HeaderEnd::NotAField), 0) } else { (Some(end), bytes) };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn scan(message: &[u8]) -> HeaderFacts {
        let mut scan = HeaderScan::new();
        scan.push(message);
        scan.finish();
        scan.facts().clone()
    }

    const MESSAGE: &[u8] = b"Received: from a\r\n\tby b; x\r\nreceived : from c\r\nDATE: now\r\nFrom: a@b\r\n\
        Message-Id:\r\n <x.y@z>\r\nSubject: one\r\n two\r\nX-Received: no\r\n\r\nReceived: in the body\r\n";

    #[test]
    fn facts_are_independent_of_splitting() {
        let whole = scan(MESSAGE);
        assert_eq!(whole.received, 2);
        assert_eq!(whole.subject.as_deref(), Some("one two"));
        assert_eq!(whole.end, Some(HeaderEnd::EmptyLine));
        assert!(MESSAGE[usize::try_from(whole.bytes).unwrap()..].starts_with(b"Received: in the body"));
        for at in 0..MESSAGE.len() {
            let mut pieces = HeaderScan::new();
            pieces.push(&MESSAGE[..at]);
            pieces.push(&MESSAGE[at..]);
            pieces.finish();
            assert_eq!(*pieces.facts(), whole, "split at {at}");
        }
    }

    #[test]
    fn body_may_start_without_empty_line() {
        for (message, end, bytes) in [
            (&b"hello world\r\n"[..], HeaderEnd::NotAField, 0),
            (b"Subject: x\r\nhello world\r\n", HeaderEnd::NotAField, 12),
            (b"Subject: x\r\n: y\r\n", HeaderEnd::NotAField, 12),
            (b" folded nothing\r\n", HeaderEnd::NotAField, 0),
            (b"From now on\r\n\r\nhello\r\n", HeaderEnd::NotAField, 0),
            (b"From now on\r\nhello world\r\n", HeaderEnd::NotAField, 0),
            (b"From now on\r\n", HeaderEnd::NotAField, 0),
            (b"from a Mon\r\nSubject: x\r\n", HeaderEnd::NotAField, 0),
            (b"Subject: x\r\nFrom a Mon\r\n", HeaderEnd::NotAField, 12),
            (b"\xEF\xBB\xBFhello world\r\n", HeaderEnd::NotAField, 0),
            (b"\xEF\xBB\xBF\r\nbody\r\n", HeaderEnd::NotAField, 0),
            (b"\xEF\xBBx: y\r\n", HeaderEnd::NotAField, 0),
            (b"\xEF", HeaderEnd::NotAField, 0),
            (b"\xffx: y\r\n", HeaderEnd::NotAField, 0),
            (b"Subject: x\r\n", HeaderEnd::EndOfData, 12),
            (b"\r\nbody\r\n", HeaderEnd::EmptyLine, 2),
            (b"", HeaderEnd::EndOfData, 0),
        ] {
            let facts = scan(message);
            assert_eq!((facts.end, facts.bytes), (Some(end), bytes), "{message:?}");
        }
    }

    #[test]
    fn header_may_follow_a_mark_or_mailbox_lines() {
        let long = format!("From {}\r\n", "x".repeat(4096));
        for (start, is_header) in [
            ("From a@b Mon\r\n", true),
            (">From a\tMon\r\n>>From b Tue\r\n", true),
            ("\u{feff}", true),
            ("\u{feff}From a Mon\r\n", true),
            (long.as_str(), false),
        ] {
            let message = format!("{start}Subject: x\r\n\r\nbody\r\n");
            let whole = scan(message.as_bytes());
            let expected = if is_header { (Some("x"), start.len() as u64 + 14) } else { (None, 0) };
            assert_eq!((whole.subject.as_deref(), whole.bytes), expected, "{start:.20}");
            for at in 0..message.len() {
                let mut pieces = HeaderScan::new();
                pieces.push(&message.as_bytes()[..at]);
                pieces.push(&message.as_bytes()[at..]);
                assert_eq!(*pieces.facts(), whole, "split at {at}");
            }
        }
    }

    #[test]
    fn client_text_cannot_add_a_line() {
        let info = ReceivedInfo {
            helo: "x)\r\nBcc: y",
            source_addr: "::ffff:192.0.2.7".parse().unwrap(),
            by_fqdn: "mx.example",
            protocol: TransferProtocol { extended: true, tls: true, authenticated: true, smtp_utf8: false },
            tls: Some("TLSv1_3 TLS13_AES_256_GCM_SHA384"),
            id: "0123456789ABC",
            earlier_hops: 0,
            date: &date_rfc5322(1_700_000_000_123),
        };
        assert_eq!(
            received(&info),
            "Received: from x???Bcc:?y ([192.0.2.7])\r\n\tby mx.example with ESMTPSA \
             (TLSv1_3 TLS13_AES_256_GCM_SHA384)\r\n\tid 0123456789ABC; Tue, 14 Nov 2023 22:13:20 +0000\r\n"
        );
        let own = scan(format!("{}\r\n", received(&info)).as_bytes());
        assert_eq!((own.received, own.end), (1, Some(HeaderEnd::EmptyLine)));
    }
}
