//! The second pass over a message: makes the changes of a [`Plan`], and copies everything else.

use std::sync::Arc;

use super::encoders::Encoder;
use super::fields::put_field;
use super::sections::{Content, End, Section, Sections, Visitor, transfer_encoding};
use super::{ConvertError, Plan, SectionChange};
use crate::mail::address_list::is_named;
use crate::mail::header_fields::{fields, values_of};

/// Converts a message in pieces of any size.
#[derive(Debug)]
pub struct Converter {
    sections: Sections,
    writer: Writer,
}

#[derive(Debug)]
struct Writer {
    plan: Arc<Plan>,
    /// Whether the text of any section is encoded.
    encodes_any: bool,
    number: usize,
    encoder: Option<Encoder>,
    out: Vec<u8>,
}

impl Converter {
    #[must_use]
    pub fn new(plan: Arc<Plan>) -> Self {
        let encodes_any = plan.changes.values().any(SectionChange::encodes_text);
        Self {
            sections: Sections::new(),
            writer: Writer { plan, encodes_any, number: 0, encoder: None, out: Vec::new() },
        }
    }

    /// Converts the next piece.
    ///
    /// # Errors
    /// When it is not the message for which the plan was made.
    pub fn add(&mut self, bytes: &[u8]) -> Result<Vec<u8>, ConvertError> {
        self.sections.add(bytes, &mut self.writer)?;
        Ok(std::mem::take(&mut self.writer.out))
    }

    /// What follows the last piece.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.sections.finish(&mut self.writer);
        self.writer.out
    }
}

impl Visitor for Writer {
    fn begin(&mut self, section: &Section<'_>) {
        let (&Section { header, content, place, has_empty_line }, out) = (section, &mut self.out);
        let (change, transport) =
            (self.plan.changes.get(&self.number).copied().unwrap_or_default(), self.plan.transport);
        let may_relabel = self.encodes_any && (self.plan.touches_signed || !place.is_signed);
        let content = if content == Content::Text && change.is_shorter_in_base64 { Content::Octets } else { content };
        let encoding = match content {
            Content::Text if change.encodes_text() => Some("quoted-printable"),
            // Receivers would change the line ends of quoted-printable to those of their system.
            Content::Octets if change.encodes_text() => Some("base64"),
            Content::Preamble | Content::Message if may_relabel => match transfer_encoding(header).as_str() {
                "8bit" | "binary" if !transport.eight_bit => Some("7bit"),
                "binary" => Some("8bit"),
                _ => None,
            },
            _ => None,
        };
        for field in fields(header).filter(|field| encoding.is_none() || !is_named(field, "content-transfer-encoding"))
        {
            if change.encodes_utf8 || change.folds {
                put_field(field, change.encodes_utf8, out);
            } else {
                out.extend_from_slice(field);
            }
        }
        let lacks = |name| values_of(header, name).next().is_none();
        let needs_mime = if self.number == 0 { self.encodes_any } else { place.is_message && encoding.is_some() };
        if needs_mime && lacks("mime-version") {
            out.extend_from_slice(b"MIME-Version: 1.0\r\n");
            if change.is_eight_bit && lacks("content-type") {
                // RFC 1428 §3.
                let charset = if change.is_utf8 { "utf-8" } else { "unknown-8bit" };
                out.extend(format!("Content-Type: text/plain; charset={charset}\r\n").bytes());
            }
        }
        if let Some(encoding) = encoding {
            out.extend(format!("Content-Transfer-Encoding: {encoding}\r\n").bytes());
        }
        if has_empty_line || (change.encodes_text() && content != Content::Epilogue) {
            out.extend_from_slice(b"\r\n");
        }
        self.encoder = change.encodes_text().then(|| Encoder::new(content));
    }

    fn text(&mut self, text: &[u8]) {
        match &mut self.encoder {
            Some(encoder) => encoder.text(text, &mut self.out),
            None => self.out.extend_from_slice(text),
        }
    }

    fn line_end(&mut self) {
        match &mut self.encoder {
            Some(encoder) => encoder.line_end(&mut self.out),
            None => self.out.extend_from_slice(b"\r\n"),
        }
    }

    fn end(&mut self, end: End) {
        if let Some(encoder) = self.encoder.take() {
            encoder.finish(end, &mut self.out);
        }
        self.number += 1;
    }

    fn boundary(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }
}
