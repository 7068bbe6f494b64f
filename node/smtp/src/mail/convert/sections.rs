//! Splits a message into sections as it passes (RFC 2045, RFC 2046): each header with the text behind it, and the text
//! after the last part of a multipart. Holds one header and one short line, whatever the size of the message.

use memchr::memchr;

use super::ConvertError;
use super::form::LINE_BYTES_MAX;
use super::parameters::{parameter, without_parameters};
use crate::mail::header_fields::values_of;

/// Longer than the header of any accepted message: `max_header_size` is 4 MiB at most.
pub const HEADER_BYTES_MAX: usize = 5 << 20;
/// Deepest nesting of parts, as Postfix's `mime_nesting_limit`.
const MIME_DEPTH_MAX: usize = 100;

/// Gets every octet of the message once, in order.
pub(super) trait Visitor {
    fn begin(&mut self, section: &Section<'_>);
    /// A line, or a piece of a line, without its CRLF.
    fn text(&mut self, text: &[u8]);
    fn line_end(&mut self);
    fn end(&mut self, end: End);
    /// A boundary line, or the CRLF that belongs to it.
    fn boundary(&mut self, bytes: &[u8]);
}

/// What ends a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The next part of the innermost multipart, or an attached message.
    NextPart,
    /// Any other boundary.
    Boundary,
    Message,
}

pub(super) struct Section<'a> {
    /// Whole lines.
    pub(super) header: &'a [u8],
    pub(super) has_empty_line: bool,
    pub(super) content: Content,
    pub(super) place: Place,
}

/// What follows a header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Content {
    /// Text that is not encoded.
    Text,
    /// Other octets that are not encoded.
    Octets,
    QuotedPrintable,
    Base64,
    /// Text before the first part, which readers do not show.
    Preamble,
    /// The same after the last part.
    Epilogue,
    /// Nothing: the header of an attached message is the next section.
    Message,
    /// Parts that are nested too deeply to be read.
    TooDeep,
    /// It cannot be encoded: uuencode, or parts that cannot be told apart.
    #[default]
    Opaque,
}

/// Where a header stands.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    /// It begins a message, not a part.
    pub(super) is_message: bool,
    /// Inside `multipart/signed`.
    pub(super) is_signed: bool,
    /// Inside an attached message.
    pub(super) is_attached: bool,
    /// Directly inside `multipart/digest`, whose parts are messages by default.
    is_digest: bool,
}

#[derive(Debug)]
pub(super) struct Sections {
    /// `None` behind the header.
    place: Option<Place>,
    header: Vec<u8>,
    line: Vec<u8>,
    /// The beginning of the line was passed on already.
    is_continued: bool,
    /// A CRLF is held back, because it belongs to the boundary if one follows (RFC 2046 §5.1.1).
    has_line_end: bool,
    /// Each open multipart: its boundary, and the place of its parts.
    open: Vec<(Vec<u8>, Place)>,
}

impl Sections {
    pub(super) fn new() -> Self {
        let place = Some(Place { is_message: true, ..Place::default() });
        Self { place, header: Vec::new(), line: Vec::new(), is_continued: false, has_line_end: false, open: Vec::new() }
    }

    pub(super) fn add(&mut self, mut bytes: &[u8], visitor: &mut impl Visitor) -> Result<(), ConvertError> {
        let mut line = std::mem::take(&mut self.line);
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at(memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1));
            bytes = rest;
            line.extend_from_slice(piece);
            if self.header.len() + line.len() > HEADER_BYTES_MAX && self.place.is_some() {
                return Err(ConvertError::TooComplex);
            } else if line.ends_with(b"\r\n") {
                self.take_line(&line, visitor);
                line.clear();
            } else if self.place.is_none() && line.len() > LINE_BYTES_MAX {
                // The last octet stays, because it may be the CR of a line end.
                self.take_text(line.drain(..line.len() - 1).as_slice(), visitor);
                self.is_continued = true;
            }
        }
        self.line = line;
        Ok(())
    }

    pub(super) fn finish(&mut self, visitor: &mut impl Visitor) {
        let line = std::mem::take(&mut self.line);
        if !line.is_empty() {
            self.take_line(&line, visitor);
        }
        self.take_text(b"", visitor);
        visitor.end(End::Message);
    }

    fn take_line(&mut self, line: &[u8], visitor: &mut impl Visitor) {
        let text = line.strip_suffix(b"\r\n").unwrap_or(line);
        let is_whole = !std::mem::take(&mut self.is_continued);
        if self.place.is_some() && self.boundary(text).is_none() {
            if text.is_empty() {
                return self.end_header(true, visitor);
            } else if is_header_line(text) {
                return self.header.extend([text, b"\r\n"].concat());
            }
        }
        self.end_header(false, visitor);
        let Some((depth, is_last)) = self.boundary(text).filter(|_| is_whole) else {
            self.take_text(text, visitor);
            return self.has_line_end = text.len() < line.len();
        };
        visitor.end(if depth + 1 == self.open.len() && !is_last { End::NextPart } else { End::Boundary });
        if std::mem::take(&mut self.has_line_end) {
            visitor.boundary(b"\r\n");
        }
        visitor.boundary(line);
        let place = self.open[depth].1;
        self.open.truncate(depth + usize::from(!is_last));
        if is_last {
            visitor.begin(&Section { header: b"", has_empty_line: false, content: Content::Epilogue, place });
        } else {
            self.place = Some(place);
        }
    }

    fn take_text(&mut self, text: &[u8], visitor: &mut impl Visitor) {
        self.end_header(false, visitor);
        if std::mem::take(&mut self.has_line_end) {
            visitor.line_end();
        }
        visitor.text(text);
    }

    /// If `line` is a boundary: its depth, and whether it closes its multipart.
    fn boundary(&self, line: &[u8]) -> Option<(usize, bool)> {
        let name = line.strip_prefix(b"--").filter(|_| line.len() < LINE_BYTES_MAX)?.trim_ascii_end();
        self.open.iter().enumerate().rev().find_map(|(depth, (boundary, _))| {
            let rest = name.strip_prefix(boundary.as_slice())?;
            matches!(rest, b"" | b"--").then_some((depth, !rest.is_empty()))
        })
    }

    /// Begins the section whose header is being read, if there is one.
    fn end_header(&mut self, has_empty_line: bool, visitor: &mut impl Visitor) {
        let Some(place) = self.place.take() else { return };
        let header = std::mem::take(&mut self.header);
        let default: &[u8] = if place.is_digest { b"message/rfc822" } else { b"text/plain" };
        let content_type = values_of(&header, "content-type").next().unwrap_or(default);
        let kind = without_parameters(content_type);
        let content = match transfer_encoding(&header).as_str() {
            _ if kind.starts_with("multipart/") => match parameter(content_type, "boundary") {
                Some(_) if self.open.len() >= MIME_DEPTH_MAX => Content::TooDeep,
                Some(boundary) if boundary.len() < LINE_BYTES_MAX => {
                    let is_signed = place.is_signed || kind == "multipart/signed";
                    let inside = Place { is_message: false, is_signed, is_digest: kind == "multipart/digest", ..place };
                    self.open.push((boundary.trim_ascii_end().to_vec(), inside));
                    Content::Preamble
                }
                _ => Content::Opaque,
            },
            "base64" => Content::Base64,
            "quoted-printable" => Content::QuotedPrintable,
            "uuencode" | "x-uuencode" | "uue" | "x-uue" => Content::Opaque,
            _ if kind == "message/rfc822" && has_empty_line => Content::Message,
            // Readers take every other word, such as `8-bit` or `utf-8`, for no encoding.
            _ if kind.starts_with("text") || kind.starts_with("message/") => Content::Text,
            _ => Content::Octets,
        };
        visitor.begin(&Section { header: &header, has_empty_line, content, place });
        if content == Content::Message {
            visitor.end(End::NextPart);
            self.place = Some(Place { is_message: true, is_attached: true, is_digest: false, ..place });
        }
    }
}

/// The declared encoding in lower case; empty if there is none.
pub(super) fn transfer_encoding(header: &[u8]) -> String {
    values_of(header, "content-transfer-encoding").next().map(without_parameters).unwrap_or_default()
}

/// Whether a line is a field, its continuation, or the first line of a mailbox file.
fn is_header_line(line: &[u8]) -> bool {
    let has_name =
        memchr(b':', line).is_some_and(|colon| line[..colon].trim_ascii_end().iter().all(u8::is_ascii_graphic));
    has_name || matches!(line.first(), Some(b' ' | b'\t')) || line.starts_with(b"From ")
}
