//! Fits a message to what a next hop takes, so that each part decodes to the octets that the client sent: parts with
//! long lines, 8-bit text (RFC 6152 §3) or binary content (RFC 3030 §3) are encoded, and so is UTF-8 in a header.
//! Nothing else is changed.
//!
//! The header of a part names its encoding before its text shows the need. So a message is read twice, and never held
//! in memory: a [`Survey`] makes a [`Plan`], and a [`Converter`] follows it.

mod encoders;
mod fields;
mod form;
mod octets;
mod parameters;
mod sections;
mod survey;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::fmt;

pub use fields::with_short_lines;
pub(super) use form::LINE_BYTES_MAX;
pub use form::{FormScan, TextForm};
pub use sections::HEADER_BYTES_MAX;
pub use survey::Survey;
pub use writer::Converter;

/// How a message has arrived, and how it can leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transport {
    /// The client has declared `BODY=BINARYMIME`.
    pub was_binary: bool,
    /// The client has declared `SMTPUTF8`.
    pub was_smtp_utf8: bool,
    /// The message leaves as `BINARYMIME`, with any octets and lines.
    pub binary: bool,
    /// The next hop offers `8BITMIME`.
    pub eight_bit: bool,
    /// The next hop offers `SMTPUTF8`.
    pub smtp_utf8: bool,
}

impl Transport {
    /// Whether a message of this form certainly needs no conversion. `None`: its form is not known.
    #[must_use]
    pub fn carries(self, form: Option<TextForm>) -> bool {
        match form {
            _ if self.binary && self.smtp_utf8 => true,
            _ if self.was_binary => false,
            Some(TextForm::Ascii) => true,
            Some(TextForm::EightBit) => self.eight_bit && self.smtp_utf8,
            Some(TextForm::LongLines) | None => false,
        }
    }
}

/// What changes in one message. It is displayed as the words for tracking.
#[derive(Debug, Default)]
pub struct Plan {
    transport: Transport,
    /// By the number of the section.
    changes: BTreeMap<usize, SectionChange>,
    touches_signed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct SectionChange {
    /// Why its text is encoded.
    text: Causes,
    is_eight_bit: bool,
    is_utf8: bool,
    is_shorter_in_base64: bool,
    /// What happens to its header.
    encodes_utf8: bool,
    folds: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Causes {
    long_line: bool,
    eight_bit: bool,
    binary: bool,
}

impl SectionChange {
    fn encodes_text(&self) -> bool {
        self.text != Causes::default()
    }
}

impl Plan {
    /// The transport for which it was made.
    #[must_use]
    pub fn transport(&self) -> Transport {
        self.transport
    }

    /// About how much memory it takes. The nodes of the tree are half full.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        2 * self.changes.len() * size_of::<(usize, SectionChange)>()
    }

    /// Whether it changes something that the client has signed: by DKIM, ARC, S/MIME or PGP.
    #[must_use]
    pub fn touches_signed(&self) -> bool {
        self.touches_signed
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |is_meant: fn(&SectionChange) -> bool| self.changes.values().filter(|one| is_meant(one)).count();
        let counted = [
            (count(|one| one.text.binary), "binary part", "encoded (no BINARYMIME)"),
            (count(|one| one.text.long_line && !one.text.binary), "part", "with long lines encoded"),
            (
                count(|one| one.text == Causes { eight_bit: true, ..Causes::default() }),
                "8-bit part",
                "encoded (no 8BITMIME)",
            ),
            (count(|one| one.encodes_utf8), "header", "with UTF-8 encoded (no SMTPUTF8)"),
            (count(|one| one.folds), "header", "with long lines folded"),
        ];
        let words = |(count, noun, what)| format!("{count} {noun}{} {what}", if count == 1 { "" } else { "s" });
        let words: Vec<String> = counted.into_iter().filter(|(count, ..)| *count > 0).map(words).collect();
        let signature = if self.touches_signed { "; this may break the client's signature" } else { "" };
        write!(f, "converted: {}{signature}", words.join(", "))
    }
}

/// Why a message cannot be converted without loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    #[error("the next hop does not offer 8BITMIME, and the message has 8-bit text outside any valid MIME part")]
    EightBit,
    #[error("the next hop does not offer BINARYMIME, and the message has binary content outside any valid MIME part")]
    Binary,
    #[error("the message must be converted for the next hop, and its parts are nested more than 100 deep")]
    TooDeep,
    #[error("the message has too many parts, or too long a header in a part, to be converted for the next hop")]
    TooComplex,
}
