//! Counts what the text of a section consists of, in pieces of any size, to choose its encoding and name its charset.

/// Characters of an encoded line (RFC 2045 §6.7, §6.8).
const WIDTH: usize = 76;

#[derive(Debug, Default)]
pub(super) struct Octets {
    /// With the line ends.
    count: usize,
    /// The length as quoted-printable, and that of the present line in it.
    quoted: usize,
    quoted_line: usize,
    /// The beginning of a character whose end is in the next piece.
    unfinished: Vec<u8>,
    is_not_utf8: bool,
}

impl Octets {
    pub(super) fn text(&mut self, text: &[u8]) {
        let escapes = text.iter().filter(|byte| !matches!(byte, b'\t' | b' '..=b'<' | b'>'..=b'~')).count();
        self.count += text.len();
        self.quoted_line += text.len() + 2 * escapes;
        if !self.is_not_utf8 && (escapes > 0 || !self.unfinished.is_empty()) {
            self.unfinished.extend_from_slice(text);
            match std::str::from_utf8(&self.unfinished) {
                Ok(_) => self.unfinished.clear(),
                Err(error) if error.error_len().is_none() => drop(self.unfinished.drain(..error.valid_up_to())),
                Err(_) => self.is_not_utf8 = true,
            }
        }
    }

    pub(super) fn line_end(&mut self) {
        self.is_not_utf8 |= !self.unfinished.is_empty();
        self.count += 2;
        self.quoted = self.quoted_length() + 2;
        self.quoted_line = 0;
    }

    pub(super) fn is_shorter_in_base64(&self) -> bool {
        let encoded = self.count.div_ceil(3) * 4;
        encoded + 2 * encoded.div_ceil(WIDTH) < self.quoted_length()
    }

    pub(super) fn is_utf8(&self) -> bool {
        !self.is_not_utf8 && self.unfinished.is_empty()
    }

    /// With a soft line break of three characters wherever a line is full.
    fn quoted_length(&self) -> usize {
        self.quoted + self.quoted_line + 3 * (self.quoted_line / (WIDTH - 1))
    }
}
