//! Writes the text of a section in short lines of ASCII (RFC 2045 §6.7, §6.8), piece by piece.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::sections::{Content, End};

/// Characters of an encoded line.
const WIDTH: usize = 76;
/// Up to this width, a line that the client has encoded is not broken before white space, which may be padding.
const PADDED_WIDTH: usize = 900;

#[derive(Debug)]
pub(super) struct Encoder {
    content: Content,
    width: usize,
    /// Octets whose encoding depends on the octets that follow.
    held: Vec<u8>,
}

impl Encoder {
    pub(super) fn new(content: Content) -> Self {
        Self { content, width: 0, held: Vec::new() }
    }

    pub(super) fn text(&mut self, text: &[u8], out: &mut Vec<u8>) {
        self.held.extend_from_slice(text);
        self.write(false, out);
    }

    pub(super) fn line_end(&mut self, out: &mut Vec<u8>) {
        if self.content == Content::Octets {
            return self.text(b"\r\n", out);
        }
        self.write(true, out);
        self.end_line(b"\r\n", out);
    }

    pub(super) fn finish(mut self, end: End, out: &mut Vec<u8>) {
        self.write(true, out);
        if end == End::Message && self.width > 0 {
            // `DATA` needs a last line end, which the content must not get.
            let is_base64 = matches!(self.content, Content::Octets | Content::Base64);
            self.end_line(if is_base64 { b"\r\n" } else { b"=\r\n" }, out);
        }
    }

    /// Writes the held octets: all of them if `is_complete`.
    fn write(&mut self, is_complete: bool, out: &mut Vec<u8>) {
        let mut held = std::mem::take(&mut self.held);
        let used = match self.content {
            Content::Octets => {
                let used = if is_complete { held.len() } else { held.len() - held.len() % 3 };
                self.put_base64(STANDARD.encode(&held[..used]).as_bytes(), out);
                used
            }
            Content::Base64 => {
                // Decoders ignore all other characters.
                held.retain(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(byte));
                self.put_base64(&held, out);
                held.len()
            }
            _ => {
                let mut used = 0;
                while used + if is_complete { 0 } else { 2 } < held.len() {
                    used += match self.put_literal(&held[used..], out) {
                        0 => self.put_quoted(&held[used..], out),
                        length => length,
                    };
                }
                used
            }
        };
        held.drain(..used);
        self.held = held;
    }

    fn put_base64(&mut self, mut encoded: &[u8], out: &mut Vec<u8>) {
        while !encoded.is_empty() {
            if self.width == WIDTH {
                self.end_line(b"\r\n", out);
            }
            let (line, rest) = encoded.split_at(encoded.len().min(WIDTH - self.width));
            out.extend_from_slice(line);
            (encoded, self.width) = (rest, self.width + line.len());
        }
    }

    /// The fast path of quoted-printable: copies the beginning of `rest` that needs neither an escape nor a line break,
    /// and returns its length. The beginning and the end of a line are left to [`Self::put_quoted`].
    fn put_literal(&mut self, rest: &[u8], out: &mut Vec<u8>) -> usize {
        if self.width == 0 {
            return 0;
        }
        let room = (WIDTH - 1).saturating_sub(self.width).min(rest.len().saturating_sub(2));
        let mut length = 0;
        while length < room && matches!(rest[length], b' '..=b'<' | b'>'..=b'~') {
            length += 1;
        }
        out.extend_from_slice(&rest[..length]);
        self.width += length;
        length
    }

    /// Writes the first character of `rest` as quoted-printable, and returns its length. `rest` has three octets or
    /// more, unless the line ends.
    fn put_quoted(&mut self, rest: &[u8], out: &mut Vec<u8>) -> usize {
        let is_encoded = self.content == Content::QuotedPrintable;
        // How many octets stay as they are, and the width of the line without its soft line break.
        let (kept, width) = match rest {
            [b'=', high, low, ..] if is_encoded && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (3, WIDTH - 1)
            }
            [b'='] | [b'=', b' ' | b'\t', ..] | [b' ' | b'\t', ..] if is_encoded => (1, PADDED_WIDTH),
            // At the beginning of a line it could begin a boundary.
            [b'-', ..] if self.width == 0 || self.width >= WIDTH - 1 => (0, WIDTH - 1),
            [b' ' | b'\t', _, ..] | [b'!'..=b'<' | b'>'..=b'~', ..] => (1, WIDTH - 1),
            _ => (0, WIDTH - 1),
        };
        let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value)];
        let escape = [b'=', digit(rest[0] >> 4), digit(rest[0] & 15)];
        let written = if kept == 0 { &escape } else { &rest[..kept] };
        if self.width + written.len() > width {
            self.end_line(b"=\r\n", out);
        }
        out.extend_from_slice(written);
        self.width += written.len();
        kept.max(1)
    }

    fn end_line(&mut self, with: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(with);
        self.width = 0;
    }
}
