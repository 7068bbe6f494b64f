//! The first pass over a message: finds the sections that a next hop cannot take as they are.

use memchr::memchr3;

use super::fields::has_utf8;
use super::form::{LINE_BYTES_MAX, has_long_line};
use super::octets::Octets;
use super::sections::{Content, End, Section, Sections, Visitor};
use super::{Causes, ConvertError, Plan, SectionChange, Transport};
use crate::mail::header_fields::{fields, is_signed};

/// Sections that are changed in one message. Bounds the memory of a [`Plan`].
const CONVERTED_PARTS_MAX: usize = 100_000;

/// Reads a message in pieces of any size.
#[derive(Debug)]
pub struct Survey {
    sections: Sections,
    found: Findings,
}

#[derive(Debug, Default)]
struct Findings {
    plan: Plan,
    error: Option<ConvertError>,
    /// The message has a DKIM or ARC signature, which covers all of it.
    has_signature: bool,
    /// The present section, and whether a signature covers its text.
    number: usize,
    content: Content,
    is_covered: bool,
    change: SectionChange,
    causes: Causes,
    column: usize,
    /// Counted only for text, which has a choice of encodings.
    octets: Octets,
}

impl Survey {
    #[must_use]
    pub fn new(transport: Transport) -> Self {
        Self {
            sections: Sections::new(),
            found: Findings { plan: Plan { transport, ..Plan::default() }, ..Findings::default() },
        }
    }

    pub fn add(&mut self, bytes: &[u8]) {
        if self.found.error.is_none()
            && let Err(error) = self.sections.add(bytes, &mut self.found)
        {
            self.found.error = Some(error);
        }
    }

    /// What must change; `None` if nothing must.
    ///
    /// # Errors
    /// When the next hop cannot get the message without loss.
    pub fn finish(mut self) -> Result<Option<Plan>, ConvertError> {
        self.sections.finish(&mut self.found);
        let Findings { plan, error, .. } = self.found;
        error.map_or_else(|| Ok(Some(plan).filter(|plan| !plan.changes.is_empty())), Err)
    }
}

impl Visitor for Findings {
    fn begin(&mut self, section: &Section<'_>) {
        let (&Section { header, place, content, .. }, transport) = (section, self.plan.transport);
        let is_first = self.number == 0;
        self.has_signature |= is_first && is_signed(header);
        (self.content, self.is_covered) = (content, self.has_signature || place.is_signed);
        // The headers of parts belong to the body, for which 8BITMIME is enough. A client that sent UTF-8 without
        // SMTPUTF8 relies on servers that take it so.
        let is_forced = if is_first { transport.was_smtp_utf8 } else { !transport.eight_bit };
        let may_change = is_forced || !(self.is_covered || place.is_attached);
        let encodes_utf8 = !transport.smtp_utf8 && may_change && fields(header).any(has_utf8);
        let folds = !transport.binary && has_long_line(header);
        self.change = SectionChange { encodes_utf8, folds, ..SectionChange::default() };
        (self.causes, self.column) = (Causes::default(), 0);
        self.octets = Octets::default();
        let mut lines = header.split_inclusive(|byte| *byte == b'\n');
        if !transport.binary && lines.any(|line| is_binary(line.strip_suffix(b"\r\n").unwrap_or(line))) {
            self.error = Some(ConvertError::Binary);
        }
    }

    fn text(&mut self, text: &[u8]) {
        self.column = self.column.saturating_add(text.len());
        self.causes.long_line |= self.column > LINE_BYTES_MAX;
        self.causes.binary = self.causes.binary || (self.plan.transport.was_binary && is_binary(text));
        self.change.is_eight_bit = self.change.is_eight_bit || !text.is_ascii();
        if self.content == Content::Text {
            self.octets.text(text);
        }
    }

    fn line_end(&mut self) {
        self.column = 0;
        self.octets.line_end();
    }

    fn end(&mut self, end: End) {
        let (transport, mut causes) = (self.plan.transport, self.causes);
        causes.eight_bit = self.change.is_eight_bit && !transport.eight_bit;
        // `DATA` would add a line end.
        let is_raw = matches!(self.content, Content::Text | Content::Octets | Content::QuotedPrintable);
        causes.binary |= transport.was_binary && is_raw && end == End::Message && self.column > 0;
        // Without a first part, readers show the preamble.
        let is_too_deep = self.content == Content::TooDeep;
        let is_opaque = is_too_deep
            || self.content == Content::Opaque
            || (self.content == Content::Preamble && end != End::NextPart);
        match causes {
            _ if transport.binary => {}
            _ if is_too_deep && (causes.binary || causes.eight_bit) => self.error = Some(ConvertError::TooDeep),
            Causes { binary: true, .. } if is_opaque => self.error = Some(ConvertError::Binary),
            Causes { eight_bit: true, .. } if is_opaque => self.error = Some(ConvertError::EightBit),
            // A long line is left to the next hop: many accept it.
            _ if is_opaque => {}
            _ => self.change.text = causes,
        }
        self.change.is_utf8 = self.octets.is_utf8();
        self.change.is_shorter_in_base64 = self.octets.is_shorter_in_base64();
        if self.change.encodes_text() || self.change.encodes_utf8 || self.change.folds {
            self.plan.touches_signed |= self.is_covered;
            self.plan.changes.insert(self.number, self.change);
        }
        if self.plan.changes.len() > CONVERTED_PARTS_MAX {
            self.error = Some(ConvertError::TooComplex);
        }
        self.number += 1;
    }

    fn boundary(&mut self, _: &[u8]) {}
}

/// Whether a line without its CRLF has octets that `DATA` cannot carry.
fn is_binary(text: &[u8]) -> bool {
    memchr3(b'\r', b'\n', 0, text).is_some()
}
