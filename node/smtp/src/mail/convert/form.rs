//! Finds out, while a message is stored, whether any next hop could need a conversion. Most messages need none, and are
//! then never parsed.

use memchr::memrchr;
use serde::{Deserialize, Serialize};

/// Longest line, without its CRLF (RFC 5321 §4.5.3.1.6).
pub(in crate::mail) const LINE_BYTES_MAX: usize = 998;

/// What the lines of a message are like. The names are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TextForm {
    /// Short lines of ASCII.
    #[default]
    Ascii,
    /// Short lines with octets above 127.
    EightBit,
    /// At least one line is too long for `DATA`.
    LongLines,
}

/// Reads a message in pieces of any size.
#[derive(Debug, Default)]
pub struct FormScan {
    form: TextForm,
    /// Octets since the last LF.
    column: usize,
}

impl FormScan {
    pub fn add(&mut self, mut bytes: &[u8]) {
        if self.form == TextForm::Ascii && !bytes.is_ascii() {
            self.form = TextForm::EightBit;
        }
        while !bytes.is_empty() && self.form != TextForm::LongLines {
            let room = LINE_BYTES_MAX + 2 - self.column;
            // Backwards: with lines of normal length this reads few octets.
            match memrchr(b'\n', &bytes[..room.min(bytes.len())]) {
                Some(end) => (bytes, self.column) = (&bytes[end + 1..], 0),
                None if bytes.len() >= room => self.form = TextForm::LongLines,
                None => self.column += std::mem::take(&mut bytes).len(),
            }
        }
    }

    #[must_use]
    pub fn form(&self) -> TextForm {
        if self.column > LINE_BYTES_MAX { TextForm::LongLines } else { self.form }
    }
}

pub(super) fn has_long_line(text: &[u8]) -> bool {
    let mut scan = FormScan::default();
    scan.add(text);
    scan.form() == TextForm::LongLines
}
