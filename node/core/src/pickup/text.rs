//! Makes lines with CRLF of the text files of all systems (RFC 5321 §2.3.8).

use encoding_rs::{Decoder, Encoding, UTF_8};

/// Converts a file piece by piece. A line feed ends a line, with or without carriage returns before it. A carriage
/// return alone becomes a space, as in mail from devices. UTF-16 with a byte order mark becomes UTF-8; all other files
/// keep their bytes, because their header may name any charset.
#[derive(Default)]
pub(super) struct Text {
    removes_doubled_dots: bool,
    has_begun: bool,
    utf_16: Option<Decoder>,
    after_cr: bool,
    /// Bytes of the line so far, and whether they are one dot.
    column: usize,
    after_first_dot: bool,
}

/// Why a file is not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TextError {
    #[error("the file has a NUL byte: encode binary parts as base64, and save text as UTF-8")]
    Nul,
    #[error("the file begins as UTF-16, and is not: save it as UTF-8")]
    Utf16,
}

impl Text {
    pub(super) fn new(removes_doubled_dots: bool) -> Self {
        Self { removes_doubled_dots, ..Self::default() }
    }

    pub(super) fn is_utf_16(&self) -> bool {
        self.utf_16.is_some()
    }

    /// The first piece must have the first two bytes of the file.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Result<Vec<u8>, TextError> {
        if !std::mem::replace(&mut self.has_begun, true) {
            let marked = Encoding::for_bom(bytes).map(|(encoding, _)| encoding);
            self.utf_16 = marked.filter(|encoding| *encoding != UTF_8).map(Encoding::new_decoder_without_bom_handling);
        }
        match &mut self.utf_16 {
            None => self.lines(bytes),
            Some(decoder) => {
                let text = decoded(decoder, bytes, false)?;
                self.lines(text.as_bytes())
            }
        }
    }

    fn lines(&mut self, bytes: &[u8]) -> Result<Vec<u8>, TextError> {
        let mut lines = Vec::with_capacity(bytes.len() + bytes.len() / 32);
        for &byte in bytes {
            if std::mem::take(&mut self.after_cr) && !matches!(byte, b'\r' | b'\n') {
                lines.push(b' ');
                self.column += 1;
            }
            let is_doubled = std::mem::take(&mut self.after_first_dot) && self.removes_doubled_dots;
            match byte {
                0 => return Err(TextError::Nul),
                b'\r' => self.after_cr = true,
                b'\n' => {
                    lines.extend_from_slice(b"\r\n");
                    self.column = 0;
                }
                b'.' if is_doubled => {}
                byte => {
                    lines.push(byte);
                    self.after_first_dot = byte == b'.' && self.column == 0;
                    self.column += 1;
                }
            }
        }
        Ok(lines)
    }

    /// What the last line lacks.
    pub(super) fn finish(&mut self) -> Result<&'static [u8], TextError> {
        if let Some(decoder) = &mut self.utf_16 {
            decoded(decoder, &[], true)?;
        }
        Ok(if self.column > 0 || self.after_cr { b"\r\n" } else { b"" })
    }
}

fn decoded(decoder: &mut Decoder, bytes: &[u8], is_last: bool) -> Result<String, TextError> {
    let mut text = String::with_capacity(decoder.max_utf8_buffer_length(bytes.len()).ok_or(TextError::Utf16)?);
    let (_, _, is_damaged) = decoder.decode_to_string(bytes, &mut text, is_last);
    if is_damaged { Err(TextError::Utf16) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result, which must be the same wherever the file is cut into pieces.
    fn converted(file: &[u8], removes_doubled_dots: bool) -> Result<String, TextError> {
        let at = |cut: usize| {
            let (mut text, (first, second)) = (Text::new(removes_doubled_dots), file.split_at(cut));
            let lines = [text.add(first)?, text.add(second)?, text.finish()?.to_vec()].concat();
            Ok(String::from_utf8_lossy(&lines).into_owned())
        };
        (file.len().min(2)..file.len()).for_each(|cut| assert_eq!(at(cut), at(file.len()), "{cut}"));
        at(file.len())
    }

    #[test]
    fn every_line_ends_with_crlf() {
        for (file, lines) in
            [("a\nb\r\n\nc", "a\r\nb\r\n\r\nc\r\n"), ("a\rb\r", "a b\r\n"), ("a\r\r\n\r\r\n", "a\r\n\r\n"), ("", "")]
        {
            assert_eq!(converted(file.as_bytes(), false).as_deref(), Ok(lines));
        }
    }

    #[test]
    fn doubled_dots_are_removed_on_request() {
        let file = "portal=\r\n..corp.example..\r\n...\r\n.a\r\n.\r\n";
        assert_eq!(converted(file.as_bytes(), false).as_deref(), Ok(file));
        assert_eq!(converted(file.as_bytes(), true).as_deref(), Ok("portal=\r\n.corp.example..\r\n..\r\n.a\r\n.\r\n"));
    }

    #[test]
    fn utf_16_becomes_utf_8_and_nul_is_refused() {
        let text = "\u{feff}Subject: Grüße \u{1F4E0}\r\n";
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
            assert_eq!(converted(&file, false).as_deref(), Ok(text));
            assert_eq!(converted(&file[..file.len() - 1], false), Err(TextError::Utf16));
            assert_eq!(converted(&file[2..], false), Err(TextError::Nul));
        }
    }
}
