//! Finds MIME parts with `Content-Transfer-Encoding: binary` (RFC 2045 §6.2) in a message that does not declare
//! `BODY=BINARYMIME`. A CR or LF in such a part is data, and a repair of line ends would damage it.

use memchr::memchr_iter;

/// Octets of a line that are compared.
const LINE_START: usize = 64;
/// Types that consist of lines, whatever their encoding says. MIME::Lite calls each multipart binary.
const TYPES_WITH_LINES: [&[u8]; 3] = [b"text/", b"multipart/", b"message/"];

/// Reads a message in pieces of any size. Each paragraph counts as a header, so boundaries need not be known.
#[derive(Debug, Default)]
pub(super) struct BinaryParts {
    /// The start of a line whose end has not arrived.
    line: Vec<u8>,
    /// Of the current paragraph.
    has_binary_encoding: bool,
    has_binary_type: bool,
    is_found: bool,
}

impl BinaryParts {
    pub(super) fn push(&mut self, piece: &[u8]) {
        let mut start = 0;
        for end in memchr_iter(b'\n', piece) {
            let line = &piece[start..end];
            start = end + 1;
            if self.line.is_empty() {
                self.read_line(line);
            } else {
                self.keep(line);
                let whole = std::mem::take(&mut self.line);
                self.read_line(&whole);
            }
        }
        self.keep(&piece[start..]);
    }

    pub(super) fn is_found(&self) -> bool {
        self.is_found
    }

    fn keep(&mut self, text: &[u8]) {
        self.line.extend(text.iter().take(LINE_START - self.line.len()));
    }

    fn read_line(&mut self, line: &[u8]) {
        let line = &line[..line.len().min(LINE_START)];
        if line == b"\r" {
            self.has_binary_encoding = false;
            self.has_binary_type = false;
        } else if !matches!(line.first(), Some(b'c' | b'C')) {
            // Nearly every line of a scan.
            return;
        } else if let Some(encoding) = after(line, b"content-transfer-encoding:") {
            self.has_binary_encoding = after(encoding, b"binary").is_some();
        } else if let Some(media_type) = after(line, b"content-type:") {
            self.has_binary_type = TYPES_WITH_LINES.iter().all(|start| after(media_type, start).is_none());
        }
        self.is_found |= self.has_binary_encoding && self.has_binary_type;
    }
}

/// What follows `start` and any spaces, if `text` begins so in any case.
fn after<'a>(text: &'a [u8], start: &[u8]) -> Option<&'a [u8]> {
    let (first, rest) = text.split_at_checked(start.len())?;
    first.eq_ignore_ascii_case(start).then(|| rest.trim_ascii_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_part_has_both_type_and_encoding() {
        for (message, is_binary) in [
            ("Content-Type: application/pdf\r\nContent-Transfer-Encoding: binary\r\n\r\n", true),
            ("A: b\r\n\r\n--x\r\ncontent-transfer-encoding:BINARY\r\nCONTENT-TYPE: image/png\r\n\r\n", true),
            ("Content-Type: application/pdf\r\nContent-Transfer-Encoding: base64\r\n\r\n", false),
            ("Content-Type: text/plain\r\nContent-Transfer-Encoding: binary\r\n\r\n", false),
            ("Content-Transfer-Encoding: binary\r\n\r\n--x\r\nContent-Type: image/png\r\n\r\n", false),
        ] {
            for size in 1..=message.len() {
                let mut parts = BinaryParts::default();
                message.as_bytes().chunks(size).for_each(|piece| parts.push(piece));
                assert_eq!(parts.is_found(), is_binary, "{message:?} in pieces of {size}");
            }
        }
    }
}
