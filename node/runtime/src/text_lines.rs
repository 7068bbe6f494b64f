//! Reads a text file of any size line by line, in bounded memory. It takes what [`crate::text_file`] takes: a byte
//! order mark, CRLF and UTF-16. It is made for logs, so bytes that are not UTF-8 become U+FFFD, and the NUL bytes that
//! a crash or a rotation leaves between lines are skipped.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Of a longer line only the beginning is read.
pub const TEXT_LINE_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES: usize = 64 << 10;

/// The lines of a file.
pub struct TextLines {
    source: BufReader<Box<dyn Read>>,
    bytes: Vec<u8>,
    number: u64,
}

/// A line without its end.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// The first line has number 1.
    pub number: u64,
    pub text: Cow<'a, str>,
    /// It is longer than [`TEXT_LINE_BYTES_MAX`].
    pub is_too_long: bool,
    /// The file ends within this line.
    pub is_unfinished: bool,
}

/// Reads the first `count` bytes, and returns them with a reader that still has them.
///
/// # Errors
/// When `source` cannot be read.
pub fn peek(mut source: Box<dyn Read>, count: u64) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut first = Vec::new();
    source.by_ref().take(count).read_to_end(&mut first)?;
    Ok((first.clone(), Box::new(Cursor::new(first).chain(source))))
}

impl TextLines {
    #[must_use]
    pub fn new(source: Box<dyn Read>) -> Self {
        let decoded = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(source);
        Self { source: BufReader::with_capacity(BUFFER_BYTES, Box::new(decoded)), bytes: Vec::new(), number: 0 }
    }

    /// The lines that were read so far.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.number
    }

    /// The next line; `None` at the end of the file.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn next_line(&mut self) -> io::Result<Option<Line<'_>>> {
        while let zeros @ 1.. = self.source.fill_buf()?.iter().take_while(|byte| **byte == 0).count() {
            self.source.consume(zeros);
        }
        self.bytes.clear();
        let read = self.source.by_ref().take(TEXT_LINE_BYTES_MAX as u64).read_until(b'\n', &mut self.bytes)?;
        if read == 0 {
            return Ok(None);
        }
        let is_ended = self.bytes.ends_with(b"\n");
        let is_too_long = !is_ended && read == TEXT_LINE_BYTES_MAX;
        if is_too_long {
            self.source.skip_until(b'\n')?;
        }
        self.number += 1;
        // Files that were joined each have their mark.
        let mut bytes = self.bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.bytes);
        while let [rest @ .., b'\n' | b'\r' | 0] = bytes {
            bytes = rest;
        }
        let text = encoding_rs::UTF_8.decode_without_bom_handling(bytes).0;
        Ok(Some(Line { number: self.number, text, is_too_long, is_unfinished: !is_ended && !is_too_long }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Each line with whether it is too long, and whether it is unfinished.
    fn lines(bytes: Vec<u8>) -> Vec<(String, bool, bool)> {
        let mut lines = TextLines::new(Box::new(Cursor::new(bytes)));
        let next =
            || lines.next_line().unwrap().map(|line| (line.text.into_owned(), line.is_too_long, line.is_unfinished));
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn every_encoding_of_a_log_is_read_alike() {
        // A surrogate pair lies across the end of a piece.
        let long = format!("ab{}", "🖨".repeat(BUFFER_BYTES));
        let (text, marked) = (format!("{long}\r\n\r\nBürö"), format!("\u{feff}{long}\r\n\r\nBürö"));
        let utf_16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        for bytes in [
            text.replace('\r', "").into_bytes(),
            marked.clone().into_bytes(),
            format!("\0\0\0\0\0{text}\0\0").into_bytes(),
            utf_16(&marked, u16::to_le_bytes),
            utf_16(&marked, u16::to_be_bytes),
        ] {
            let expected =
                [(long.clone(), false, false), (String::new(), false, false), ("Bürö".to_owned(), false, true)];
            assert!(lines(bytes) == expected);
        }
    }

    #[test]
    fn a_line_over_the_limit_is_cut_and_marked() {
        let found = lines(format!("{}\nnext\n", "a".repeat(3 * TEXT_LINE_BYTES_MAX)).into_bytes());
        let found: Vec<_> = found.iter().map(|(text, is_too_long, _)| (text.len(), *is_too_long)).collect();
        assert_eq!(found, [(TEXT_LINE_BYTES_MAX, true), (4, false)]);
    }
}
