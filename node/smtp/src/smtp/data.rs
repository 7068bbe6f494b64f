//! Decodes mail data (RFC 5321 §4.1.1.4, §4.5.2): removes dot-stuffing and finds the end, which is only CRLF `.` CRLF.
//! Accepting anything similar would allow SMTP smuggling: two servers that disagree about the end let one message hide
//! another.

use std::mem;

use super::chunk::{CRS_MAX, ChunkDecoder, ChunkText};
use super::plain::plain_run;
use super::stray_cr::HeaderPlace;
use crate::mail::trace_header::{HeaderEnd, HeaderFacts, HeaderScan};

/// An octet sequence that mail data must not contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataFault {
    /// CR without LF, or LF without CR (RFC 5321 §2.3.8).
    #[error("bare CR or LF in message")]
    BareLineEnd,
    /// NUL (RFC 2045 §2.7, §2.8).
    #[error("NUL in message")]
    Nul,
}

/// The position of the next byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum At {
    #[default]
    LineStart,
    /// After a dot at the start of a line.
    Dot,
    /// After a dot at the start of a line and a CR.
    DotCr,
    Text,
    /// After this many CRs, which are not written yet.
    Cr(u8),
    /// After a repaired line end.
    RepairedStart,
    /// After a dot that follows a repaired line end.
    RepairedDot,
    End,
}

/// Removes dot-stuffing from mail data that arrives in pieces of any size, and finds its end.
///
/// Neither a fault nor a repair moves the end. After a fault the message is read to its true end, so that nothing of it
/// is taken for a command. A repaired CR or LF begins a line: a doubled dot there becomes one dot. A single dot stays,
/// because not every client doubles it, and never ends the message.
#[derive(Debug, Default)]
pub struct DataDecoder {
    at: At,
    fault: Option<DataFault>,
    repair: bool,
    repaired: bool,
    place: HeaderPlace,
    /// The last octets of the input.
    tail: [u8; 12],
}

impl DataDecoder {
    /// Starts after the CRLF of `DATA`.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A decoder that turns a bare CR or LF into CRLF, and a stray CR in a header field into a space.
    #[must_use]
    pub fn repairing() -> Self {
        Self { repair: true, ..Self::default() }
    }

    /// Decodes `input` into `out`. Returns how many octets belonged to the mail data, including its end; the rest is
    /// the next command.
    pub fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> usize {
        let mut used = 0;
        while used < input.len() && self.at != At::End {
            let byte = input[used];
            if self.at == At::Text || (self.at == At::LineStart && byte != b'.') {
                // Fast path: copy whole lines up to the next octet that needs a decision.
                let tail = &input[used..];
                let (run, line_start) = plain_run(tail);
                if run > 0 {
                    out.extend_from_slice(&tail[..run]);
                    self.place.pass(&tail[..run]);
                    used += run;
                    self.at = if line_start { At::LineStart } else { At::Text };
                    continue;
                }
            }
            used += 1;
            self.step(byte, out);
            self.place.pass(&[byte]);
        }
        let last = &input[used.saturating_sub(self.tail.len())..used];
        self.tail.rotate_left(last.len());
        let kept = self.tail.len() - last.len();
        self.tail[kept..].copy_from_slice(last);
        used
    }

    /// Whether the last line is a dot with LF alone before or after it, or the `QUIT` after such a line. Some clients
    /// take that dot for the end of the message.
    #[must_use]
    pub fn ends_in_bare_dot(&self) -> bool {
        let tail = self.tail.map(|byte| byte.to_ascii_uppercase());
        let before_quit = tail.strip_suffix(b"QUIT\n").or_else(|| tail.strip_suffix(b"QUIT\r\n")).unwrap_or(&tail);
        !self.is_ended() && (before_quit.ends_with(b"\n.\n") || before_quit.ends_with(b"\n.\r\n"))
    }

    fn step(&mut self, byte: u8, out: &mut Vec<u8>) {
        if byte == 0 {
            self.fault.get_or_insert(DataFault::Nul);
        }
        self.at = match (self.at, byte) {
            (At::LineStart, b'.') => At::Dot,
            // RFC 5321 §4.5.2: a dot alone on its line is the end; any other leading dot is removed.
            (At::Dot, b'\r') => At::DotCr,
            (At::DotCr, b'\n') => At::End,
            (At::DotCr, _) => {
                self.at = At::Cr(1);
                return self.step(byte, out);
            }
            (At::Cr(_), b'\n') => {
                out.extend_from_slice(b"\r\n");
                At::LineStart
            }
            (At::Cr(count @ ..CRS_MAX), b'\r') => {
                self.bare_line_ends(0, out);
                At::Cr(count + 1)
            }
            (At::Cr(count), _) => {
                if self.place.are_stray(count) {
                    out.push(b' ');
                    self.bare_line_ends(0, out);
                    self.at = At::Text;
                } else {
                    self.bare_line_ends(count, out);
                    self.at = At::RepairedStart;
                }
                return self.step(byte, out);
            }
            (_, b'\r') => At::Cr(1),
            (_, b'\n') => {
                self.bare_line_ends(1, out);
                At::RepairedStart
            }
            (At::RepairedDot, b'.') => At::Text,
            (at, _) => {
                out.push(byte);
                if (at, byte) == (At::RepairedStart, b'.') { At::RepairedDot } else { At::Text }
            }
        };
    }

    /// Records a bare CR or LF, and writes `count` line ends.
    fn bare_line_ends(&mut self, count: u8, out: &mut Vec<u8>) {
        (0..count).for_each(|_| out.extend_from_slice(b"\r\n"));
        if self.repair {
            self.repaired = true;
        } else {
            // Replaces a NUL fault, because after a bare line end the connection is closed.
            self.fault = Some(DataFault::BareLineEnd);
        }
    }

    /// Whether a line end was repaired.
    #[must_use]
    pub fn has_repaired(&self) -> bool {
        self.repaired
    }

    /// Whether the end of mail data was found.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        self.at == At::End
    }

    /// The fault found so far. With a fault, the decoded octets are not a valid message.
    #[must_use]
    pub fn fault(&self) -> Option<DataFault> {
        if self.place == HeaderPlace::Ambiguous { Some(DataFault::BareLineEnd) } else { self.fault }
    }
}

/// Collects the header of a message, so that the driver can insert fields before it.
#[derive(Debug)]
pub struct HeaderCollector {
    scan: HeaderScan,
    bytes: Vec<u8>,
    limit: u64,
}

/// Checks a header alone: the header of a `BINARYMIME` message must consist of lines, its body need not (RFC 3030 §3).
#[must_use]
pub fn header_fault(header: &[u8]) -> Option<DataFault> {
    let mut decoder = ChunkDecoder::new(ChunkText::Lines);
    decoder.decode(header, &mut Vec::new());
    decoder.fault()
}

/// The state of the header after a piece of the message.
#[derive(Debug, PartialEq, Eq)]
pub enum Collected {
    /// The header is incomplete.
    More,
    /// The header is complete.
    Header {
        /// The unchanged header with an empty line at its end, added if the message has none.
        header: Vec<u8>,
        /// The beginning of the body.
        body: Vec<u8>,
        facts: HeaderFacts,
    },
    /// The header is longer than its limit.
    TooLarge,
}

impl HeaderCollector {
    /// Starts at the first octet of a message. `limit` is in octets.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { scan: HeaderScan::new(), bytes: Vec::new(), limit }
    }

    /// Adds the next piece of the message, without dot-stuffing.
    pub fn push(&mut self, mut piece: Vec<u8>) -> Collected {
        self.scan.push(&piece);
        if self.bytes.is_empty() {
            self.bytes = piece;
        } else {
            self.bytes.append(&mut piece);
        }
        if self.scan.facts().end.is_some() {
            return self.split();
        }
        if self.scan.seen() > self.limit {
            self.bytes = Vec::new();
            return Collected::TooLarge;
        }
        Collected::More
    }

    /// Call it if the message ends within its header.
    pub fn finish(&mut self) -> Collected {
        self.scan.finish();
        self.split()
    }

    fn split(&mut self) -> Collected {
        let facts = self.scan.facts().clone();
        if facts.bytes > self.limit {
            return Collected::TooLarge;
        }
        let mut body = mem::take(&mut self.bytes);
        let at = usize::try_from(facts.bytes).unwrap_or(usize::MAX).min(body.len());
        // Copy the header, not the body: it is usually smaller, and a line may be added to it.
        let mut header = Vec::with_capacity(at + 2);
        header.extend(body.drain(..at));
        if facts.end != Some(HeaderEnd::EmptyLine) {
            header.extend_from_slice(b"\r\n");
        }
        Collected::Header { header, body, facts }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(pieces: &[&[u8]]) -> (Vec<u8>, bool, Option<DataFault>, usize) {
        let mut decoder = DataDecoder::new();
        let (mut out, mut used) = (Vec::new(), 0);
        for piece in pieces {
            used += decoder.decode(piece, &mut out);
        }
        (out, decoder.is_ended(), decoder.fault(), used)
    }

    #[test]
    fn only_crlf_dot_crlf_ends_mail_data() {
        let bare = Some(DataFault::BareLineEnd);
        for (name, bytes, fault) in [
            ("lflf", &b"\n.\n"[..], bare),
            ("crcr", b"\r.\r", bare),
            ("crlf", b"\r.\n", bare),
            ("lfcr", b"\n.\r", bare),
            ("lfcrlf", b"\n.\r\n", bare),
            ("crlflf", b"\r\n.\n", bare),
            ("crcrlf", b"\r.\r\n", bare),
            ("crlfcr", b"\r\n.\r", bare),
            ("nullbefore", b"\r\n\0.\r\n", Some(DataFault::Nul)),
            ("nullafter", b"\r\n.\0\r\n", Some(DataFault::Nul)),
            ("out-1", b"\r\n.\r\r\n", bare),
            ("out-2", b"\r\r\n.\r\r\n", bare),
            ("exim", b"\r\n.\nMAIL FROM:<a@b>\r\n", bare),
            ("dot cr text", b"\r\n.\rx\r\n", bare),
        ] {
            let mut stream = b"text".to_vec();
            stream.extend_from_slice(bytes);
            stream.extend_from_slice(b"x\r\n");
            assert!(!decode(&[&stream]).1, "{name} is not an end");
            let before = stream.len();
            stream.extend_from_slice(b".\r\nNEXT");
            for at in 0..stream.len() {
                let (_, ended, found, used) = decode(&[&stream[..at], &stream[at..]]);
                assert_eq!((ended, found, used), (true, fault, before + 3), "{name} split at {at}");
            }
        }
    }

    #[test]
    fn repair_makes_lines_and_never_an_end() {
        for (wire, message) in [
            (&b"a\nb\r\n"[..], &b"a\r\nb\r\n"[..]),
            (b"a\rb\r\n", b"a\r\nb\r\n"),
            (b"a\r\rb\r\n", b"a\r\n\r\nb\r\n"),
            (b"a\n\n\r\n", b"a\r\n\r\n\r\n"),
            (b"a\n.\n\r\n", b"a\r\n.\r\n\r\n"),
            (b"a\n.\r\nMAIL FROM:<x@y>\r\n", b"a\r\n.\r\nMAIL FROM:<x@y>\r\n"),
            (b"a\r.\r\n", b"a\r\n.\r\n"),
            (b"a\r\n.\n\r\n", b"a\r\n\r\n\r\n"),
            (b"a\r\n.\rb\r\n", b"a\r\n\r\nb\r\n"),
            (b"a\r\n.\r\r\n", b"a\r\n\r\n"),
            (b"4711=\n..pdf\r...\n..\n\r\n", b"4711=\r\n.pdf\r\n..\r\n.\r\n\r\n"),
            (b"a\n.pdf\r\n", b"a\r\n.pdf\r\n"),
            (b"A: b\r\r\nC: d\r\r\r\n\r\r\n..\r\r\n", b"A: b\r\nC: d\r\n\r\n.\r\n"),
        ] {
            let stream = [wire, b".\r\nNEXT"].concat();
            for at in 0..stream.len() {
                let (mut decoder, mut out) = (DataDecoder::repairing(), Vec::new());
                let used = decoder.decode(&stream[..at], &mut out) + decoder.decode(&stream[at..], &mut out);
                assert!(decoder.is_ended() && decoder.fault().is_none() && decoder.has_repaired());
                assert_eq!((out.as_slice(), used), (message, wire.len() + 3), "{wire:?} split at {at}");
            }
        }
        let mut decoder = DataDecoder::repairing();
        decoder.decode(b"x\r\n\0\r\n.\r\n", &mut Vec::new());
        assert_eq!(decoder.fault(), Some(DataFault::Nul));
        assert!(!decoder.has_repaired());
    }

    #[test]
    fn first_dots_are_taken_away() {
        for (wire, message) in [
            (&b".\r\n"[..], &b""[..]),
            (b"\r\n.\r\n", b"\r\n"),
            (b"..\r\n.\r\n", b".\r\n"),
            (b".x\r\n.\r\n", b"x\r\n"),
            (b"...\r\n.\r\n", b"..\r\n"),
            (b"a.\r\n.\r\n", b"a.\r\n"),
            (b"a\r\n..b\r\n.\r\n", b"a\r\n.b\r\n"),
        ] {
            for at in 0..wire.len() {
                assert_eq!(decode(&[&wire[..at], &wire[at..]]), (message.to_vec(), true, None, wire.len()), "{wire:?}");
            }
        }
    }

    #[test]
    fn header_and_body_part_where_the_header_ends() {
        for (message, header, body) in [
            ("A: b\r\n\r\nbody\r\n", "A: b\r\n\r\n", "body\r\n"),
            ("hello\r\n", "\r\n", "hello\r\n"),
            ("A: b\r\nhello you\r\n", "A: b\r\n\r\n", "hello you\r\n"),
            ("A: b\r\n", "A: b\r\n\r\n", ""),
            ("A: b\r\nhalf", "A: b\r\n\r\n", "half"),
            ("", "\r\n", ""),
        ] {
            for size in 1..=message.len().max(1) {
                let mut collector = HeaderCollector::new(100);
                let (mut found, mut tail) = (Collected::More, Vec::new());
                for piece in message.as_bytes().chunks(size) {
                    if found == Collected::More {
                        found = collector.push(piece.to_vec());
                    } else {
                        tail.extend_from_slice(piece);
                    }
                }
                if found == Collected::More {
                    found = collector.finish();
                }
                assert!(
                    matches!(&found, Collected::Header { header: h, body: b, .. }
                        if h == header.as_bytes() && [b.as_slice(), &tail].concat() == body.as_bytes()),
                    "{message:?} in pieces of {size}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn oversize_header_is_discarded() {
        let mut collector = HeaderCollector::new(10);
        assert_eq!(collector.push(b"A: bcdefghi".to_vec()), Collected::TooLarge);
        assert!(collector.bytes.is_empty());
        let mut collector = HeaderCollector::new(10);
        assert_eq!(collector.push(b"A: b\r\nC: d\r\n\r\nbody".to_vec()), Collected::TooLarge);
        let mut collector = HeaderCollector::new(10);
        assert!(matches!(collector.push(b"A: b\r\n\r\na long body".to_vec()), Collected::Header { .. }));
    }

    proptest! {
        #[test]
        fn dot_stuffing_round_trips(lines in proptest::collection::vec("[.a-c]{0,5}", 0..20), size in 1usize..9) {
            let message: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
            let stuffed: String = lines.iter()
                .map(|line| if line.starts_with('.') { format!(".{line}\r\n") } else { format!("{line}\r\n") })
                .collect();
            let wire = format!("{stuffed}.\r\nQUIT\r\n");
            let mut decoder = DataDecoder::new();
            let mut out = Vec::new();
            let used: usize = wire.as_bytes().chunks(size).map(|piece| decoder.decode(piece, &mut out)).sum();
            prop_assert!(decoder.is_ended());
            prop_assert_eq!(decoder.fault(), None);
            prop_assert_eq!(out, message.into_bytes());
            prop_assert_eq!(used, stuffed.len() + 3);
        }
    }
}
