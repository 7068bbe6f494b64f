//! Splits input into lines with length limits (RFC 5321 §2.3.8, §4.5.3.1). CRLF ends a line. LF alone ends an invalid
//! one, or a valid one where the caller accepts it, so that each command gets its reply. CR alone is an error.

use memchr::{memchr, memchr2};

/// What ended a valid line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineEnd {
    CrLf,
    /// LF alone, or after two CR.
    Lf,
}

/// Why a line is invalid. The rest of it, up to its LF, is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// No line end within the limit.
    #[error("line longer than its limit")]
    TooLong,
    /// CR without LF, or LF without CR.
    #[error("bare CR or LF")]
    BareLineEnd,
}

/// Input that has not been processed. Its size is limited to one read plus one line, because callers add input only
/// after taking all complete lines.
#[derive(Debug, Default)]
pub struct LineBuffer {
    bytes: Vec<u8>,
    /// The first unprocessed byte.
    start: usize,
    /// No line end lies before this position.
    scanned: usize,
    /// Whether the rest of an invalid line is being skipped.
    skipping: bool,
}

impl LineBuffer {
    /// Appends input.
    pub fn push(&mut self, bytes: &[u8]) {
        self.forget_used();
        self.bytes.extend_from_slice(bytes);
    }

    /// The buffer, to append input directly; do nothing else with it. It has room for `octets`, or for at least half as
    /// many, so that an incomplete line does not force a reallocation. A much larger buffer is freed.
    pub fn room(&mut self, octets: usize) -> &mut Vec<u8> {
        self.forget_used();
        if self.bytes.capacity() - self.bytes.len() > 2 * octets {
            self.bytes.shrink_to(self.bytes.len() + octets);
        } else if self.bytes.capacity() - self.bytes.len() < octets / 2 {
            self.bytes.reserve_exact(octets);
        }
        &mut self.bytes
    }

    fn forget_used(&mut self) {
        if self.start == self.bytes.len() {
            self.bytes.clear();
            self.start = 0;
            self.scanned = 0;
        } else if self.start > self.bytes.len() / 2 {
            // Moving less than half of the buffer keeps the total cost linear.
            self.bytes.drain(..self.start);
            self.scanned = self.scanned.saturating_sub(self.start);
            self.start = 0;
        }
    }

    /// The unprocessed input.
    #[must_use]
    pub fn rest(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Octets of unprocessed input.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Whether all input is processed. The rest of a skipped line counts as processed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Consumes `count` bytes of [`LineBuffer::rest`] that are not a line, such as mail data.
    pub fn consume(&mut self, count: usize) {
        self.start = (self.start + count).min(self.bytes.len());
        self.scanned = self.start;
    }

    /// Discards all input and frees the memory.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Reads the next line into `line`, without its end, or returns `None` if it is incomplete. `limit` gets the
    /// beginning of the line and returns its maximum length, including CRLF. `bare_lf`: whether LF alone ends a valid
    /// line, too.
    ///
    /// # Errors
    /// As soon as the line is known to be invalid, without waiting for its end. `line` is then empty.
    pub fn next_line(
        &mut self,
        limit: impl FnOnce(&[u8]) -> usize,
        bare_lf: bool,
        line: &mut Vec<u8>,
    ) -> Option<Result<LineEnd, LineError>> {
        line.clear();
        if self.skipping && !self.skip() {
            return None;
        }
        let limit = limit(self.rest());
        let from = self.scanned.max(self.start);
        let found = memchr2(b'\r', b'\n', &self.bytes[from..]).map(|at| from + at);
        let Some(at) = found else {
            self.scanned = self.bytes.len();
            // At least CR and LF are still missing.
            return (self.len() + 2 > limit).then(|| Err(self.refuse(LineError::TooLong)));
        };
        if at - self.start + 2 > limit {
            return Some(Err(self.refuse(LineError::TooLong)));
        }
        let (end, length) = match (self.bytes[at], self.bytes.get(at + 1)) {
            (b'\r', Some(b'\n')) => (LineEnd::CrLf, 2),
            (b'\r', None) => {
                self.scanned = at;
                return None;
            }
            // A client that adds CR to each LF of lines that have one.
            (b'\r', Some(b'\r')) if bare_lf && self.bytes.get(at + 2).is_none_or(|next| *next == b'\n') => {
                if self.bytes.len() == at + 2 {
                    self.scanned = at;
                    return None;
                }
                (LineEnd::Lf, 3)
            }
            (b'\n', _) if bare_lf => (LineEnd::Lf, 1),
            _ => return Some(Err(self.refuse(LineError::BareLineEnd))),
        };
        line.extend_from_slice(&self.bytes[self.start..at]);
        self.consume(at + length - self.start);
        Some(Ok(end))
    }

    fn refuse(&mut self, error: LineError) -> LineError {
        self.skipping = true;
        self.skip();
        error
    }

    /// Discards input up to and including the next LF. Returns whether it was found.
    fn skip(&mut self) -> bool {
        let found = memchr(b'\n', self.rest());
        self.consume(found.map_or(self.len(), |at| at + 1));
        self.skipping = found.is_none();
        found.is_some()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_large_read_leaves_no_large_buffer() {
        let mut buffer = LineBuffer::default();
        buffer.room(4096).extend_from_slice(b"data\r\n.\r\nQU");
        buffer.consume(9);
        assert!((512..1024).contains(&buffer.room(512).capacity()));
        assert_eq!(buffer.rest(), b"QU");
    }

    fn next(buffer: &mut LineBuffer, limit: usize, bare_lf: bool) -> Option<Result<String, LineError>> {
        let mut line = Vec::new();
        let read = buffer.next_line(|_| limit, bare_lf, &mut line)?;
        Some(read.map(|_| String::from_utf8(line).unwrap()))
    }

    fn lines(pieces: &[&[u8]], limit: usize, bare_lf: bool) -> Vec<Result<String, LineError>> {
        let mut buffer = LineBuffer::default();
        let mut found = Vec::new();
        for piece in pieces {
            buffer.push(piece);
            while let Some(line) = next(&mut buffer, limit, bare_lf) {
                found.push(line);
            }
        }
        found
    }

    #[test]
    fn two_cr_end_a_line_only_with_the_repair() {
        for pieces in [&[&b"NOOP\r\r\n"[..]][..], &[b"NOOP\r", b"\r", b"\n"]] {
            assert_eq!(lines(pieces, 20, true), [Ok("NOOP".to_owned())]);
            assert_eq!(lines(pieces, 20, false), [Err(LineError::BareLineEnd)]);
        }
        assert_eq!(lines(&[b"NOOP\r\rRSET\r\n"], 20, true), [Err(LineError::BareLineEnd)]);
    }

    #[test]
    fn lines_are_independent_of_splitting() {
        let stream = b"EHLO a\r\n\r\nNOOP b\r\nbare\nrest\r\nbare\rrest\r\n\n\r\ntoo long for us\r\nQUIT\r\n";
        let text = |text: &str| Ok(text.to_owned());
        let strict = [
            text("EHLO a"),
            text(""),
            text("NOOP b"),
            Err(LineError::BareLineEnd),
            text("rest"),
            Err(LineError::BareLineEnd),
            Err(LineError::BareLineEnd),
            text(""),
            Err(LineError::TooLong),
            text("QUIT"),
        ];
        let mut repaired = strict.clone();
        (repaired[3], repaired[6]) = (text("bare"), text(""));
        for (bare_lf, whole) in [(false, strict), (true, repaired)] {
            assert_eq!(lines(&[stream], 12, bare_lf), whole);
            for at in 0..stream.len() {
                assert_eq!(lines(&[&stream[..at], &stream[at..]], 12, bare_lf), whole, "split at {at}");
            }
            let single: Vec<&[u8]> = stream.chunks(1).collect();
            assert_eq!(lines(&single, 12, bare_lf), whole);
        }
    }

    #[test]
    fn input_written_to_room_is_read() {
        let (mut buffer, mut found) = (LineBuffer::default(), Vec::new());
        for piece in b"EHLO a\r\nNOOP b\r\nQUIT\r\n".chunks(3) {
            buffer.room(16).extend_from_slice(piece);
            while let Some(line) = next(&mut buffer, 512, false) {
                found.push(line.unwrap());
            }
        }
        assert_eq!(found, ["EHLO a", "NOOP b", "QUIT"]);
        assert!(buffer.bytes.capacity() <= 32, "it was asked for again and again");
    }

    #[test]
    fn limit_includes_crlf() {
        assert_eq!(lines(&[b"12345678\r\n"], 10, false), [Ok("12345678".to_owned())]);
        assert_eq!(lines(&[b"123456789\r\n"], 10, false), [Err(LineError::TooLong)]);
    }

    #[test]
    fn a_megabyte_without_a_line_end_is_answered_at_once_and_not_kept() {
        let mut buffer = LineBuffer::default();
        let mut errors = 0;
        for _ in 0..1024 {
            buffer.push(&[b'x'; 1024]);
            errors += usize::from(next(&mut buffer, 512, false).is_some());
            assert!(buffer.len() <= 1024);
        }
        assert_eq!(errors, 1);
        assert!(buffer.bytes.capacity() < 8192);
    }
}
