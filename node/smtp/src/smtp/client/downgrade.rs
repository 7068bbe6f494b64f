//! Converts an 8-bit message for a next hop without 8BITMIME (RFC 6152 §3): text and parts declared as 8-bit become
//! quoted-printable, which decodes to the same bytes. A message that cannot be converted without loss is refused,
//! because a declared encoding is wrong or its structure is too complex.
//!
//! Header fields are not changed, because 8BITMIME concerns only bodies. A header in UTF-8 requires SMTPUTF8, which the
//! client checks.
//!
//! Works line by line and holds at most one header block in memory. The caller runs the message through it twice: first
//! to learn whether it can be converted and how large it becomes.

/// Longest header block of a part.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Longest line. RFC 5322 §2.1.1 allows 998.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Deepest nesting of parts.
const DEPTH_MAX: usize = 32;
/// RFC 2045 §6.7: encoded lines have at most 76 characters.
const ENCODED_LINE_MAX: usize = 76;

/// Why a message cannot be converted without loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DowngradeError {
    /// 8-bit bytes where no encoding is possible.
    #[error("it has 8-bit bytes between its parts, in base64, or in a part that is not text and not declared as 8bit")]
    Undeclared,
    /// Parts too deeply nested, or lines or headers too long.
    #[error("the message's parts are nested too deeply or its lines are too long to convert")]
    Shape,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    /// Copied unchanged; 8-bit bytes are an error.
    Plain,
    /// Encoded as quoted-printable.
    Encode,
    /// It is quoted-printable already, apart from its 8-bit bytes.
    Complete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Header { top: bool },
    Body(Body),
}

/// Converts a message to 7 bits.
#[derive(Debug)]
pub struct Downgrade {
    place: Place,
    line: Vec<u8>,
    header: Vec<u8>,
    boundaries: Vec<Vec<u8>>,
    was_needed: bool,
}

impl Default for Downgrade {
    fn default() -> Self {
        Self {
            place: Place::Header { top: true },
            line: Vec::new(),
            header: Vec::new(),
            boundaries: Vec::new(),
            was_needed: false,
        }
    }
}

impl Downgrade {
    /// Converts more bytes into `out`.
    ///
    /// # Errors
    /// When it cannot be done without loss.
    pub fn add(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), DowngradeError> {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if self.line.ends_with(b"\r\n") {
                let line = std::mem::take(&mut self.line);
                self.take_line(&line, out)?;
            } else if self.line.len() > LINE_BYTES_MAX {
                return Err(DowngradeError::Shape);
            }
        }
        Ok(())
    }

    /// The end of the message.
    ///
    /// # Errors
    /// When it cannot be done without loss.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), DowngradeError> {
        if !self.line.is_empty() {
            let mut line = std::mem::take(&mut self.line);
            line.extend_from_slice(b"\r\n");
            self.take_line(&line, out)?;
        }
        if let Place::Header { top } = self.place {
            self.end_header(top, out)?;
        }
        Ok(())
    }

    /// Whether a body contained 8-bit bytes; known at the end of the message.
    #[must_use]
    pub fn was_needed(&self) -> bool {
        self.was_needed
    }

    fn take_line(&mut self, line: &[u8], out: &mut Vec<u8>) -> Result<(), DowngradeError> {
        if let Some((depth, last)) = self.boundary(line) {
            if let Place::Header { top } = self.place {
                self.end_header(top, out)?;
            }
            self.boundaries.truncate(if last { depth } else { depth + 1 });
            self.place = if last { Place::Body(Body::Plain) } else { Place::Header { top: false } };
            return plain(line, out);
        }
        match self.place {
            Place::Header { top } if line == b"\r\n" => {
                self.end_header(top, out)?;
                out.extend_from_slice(line);
                Ok(())
            }
            Place::Header { .. } => {
                if self.header.len() + line.len() > HEADER_BYTES_MAX {
                    return Err(DowngradeError::Shape);
                }
                self.header.extend_from_slice(line);
                Ok(())
            }
            Place::Body(Body::Plain) => plain(line, out),
            Place::Body(Body::Encode) => {
                self.was_needed |= !line.is_ascii();
                encode_line(line.strip_suffix(b"\r\n").unwrap_or(line), out);
                Ok(())
            }
            Place::Body(Body::Complete) if line.is_ascii() => plain(line, out),
            Place::Body(Body::Complete) => {
                self.was_needed = true;
                complete_line(line.strip_suffix(b"\r\n").unwrap_or(line), out);
                Ok(())
            }
        }
    }

    /// If `line` is a boundary: its depth, and whether it is the closing one (RFC 2046 §5.1.1).
    fn boundary(&self, line: &[u8]) -> Option<(usize, bool)> {
        let rest = line.strip_prefix(b"--")?;
        let (depth, rest) = self
            .boundaries
            .iter()
            .enumerate()
            .rev()
            .find_map(|(depth, boundary)| rest.strip_prefix(boundary.as_slice()).map(|rest| (depth, rest)))?;
        let last = rest.strip_prefix(b"--");
        let padding = last.unwrap_or(rest);
        padding.iter().all(u8::is_ascii_whitespace).then_some((depth, last.is_some()))
    }

    /// Ends a header block: writes it and decides how to treat the body.
    fn end_header(&mut self, top: bool, out: &mut Vec<u8>) -> Result<(), DowngradeError> {
        let header = std::mem::take(&mut self.header);
        let fields = fields(&header);
        let value = |name: &str| {
            let field = fields.iter().find(|field| named(field, name))?;
            let value = String::from_utf8_lossy(&field[name.len() + 1..]).replace("\r\n", "");
            Some(value.trim().to_owned())
        };
        let knows_mime = !top || value("MIME-Version").is_some();
        // Respect a declared encoding even without `MIME-Version`, except `7bit`: programs that omit the version often
        // declare it without checking.
        let encoding = value("Content-Transfer-Encoding").map(|word| word.to_ascii_lowercase());
        let encoding = encoding.filter(|word| knows_mime || word != "7bit");
        let kind = value("Content-Type").unwrap_or_else(|| "text/plain".to_owned());
        let main = kind.split(['/', ';']).next().unwrap_or_default().trim().to_ascii_lowercase();
        let is_composite = matches!(main.as_str(), "multipart" | "message");
        let wide = matches!(encoding.as_deref(), Some("8bit" | "8-bit" | "8bits"));
        // Devices declare text as 7-bit or binary without looking at it.
        let is_plain_text =
            main == "text" && matches!(encoding.as_deref(), Some("7bit" | "7-bit" | "7bits" | "binary"));
        let encode = !is_composite && (wide || encoding.is_none() || is_plain_text);
        let rewrite = encode || (is_composite && wide);
        for field in &fields {
            if !(rewrite && named(field, "Content-Transfer-Encoding")) {
                out.extend_from_slice(field);
            }
        }
        if !knows_mime {
            out.extend_from_slice(b"MIME-Version: 1.0\r\n");
            if value("Content-Type").is_none() {
                // A message without MIME: its character set is unknown (RFC 1428 §3).
                out.extend_from_slice(b"Content-Type: text/plain; charset=unknown-8bit\r\n");
            }
        }
        if encode {
            out.extend_from_slice(b"Content-Transfer-Encoding: quoted-printable\r\n");
        }
        self.place = Place::Body(match encoding.as_deref() {
            _ if encode => Body::Encode,
            Some("quoted-printable") if !is_composite => Body::Complete,
            _ => Body::Plain,
        });
        if main == "multipart" {
            let boundary = boundary_of(&kind).ok_or(DowngradeError::Shape)?;
            if self.boundaries.len() >= DEPTH_MAX {
                return Err(DowngradeError::Shape);
            }
            self.boundaries.push(boundary);
        } else if main == "message" && wide {
            // An embedded message: its header follows.
            self.place = Place::Header { top: false };
        }
        Ok(())
    }
}

fn plain(line: &[u8], out: &mut Vec<u8>) -> Result<(), DowngradeError> {
    if !line.is_ascii() {
        return Err(DowngradeError::Undeclared);
    }
    out.extend_from_slice(line);
    Ok(())
}

/// The fields of a header block, each with its continuation lines.
fn fields(header: &[u8]) -> Vec<Vec<u8>> {
    let mut fields: Vec<Vec<u8>> = Vec::new();
    for line in header.split_inclusive(|byte| *byte == b'\n') {
        match fields.last_mut() {
            Some(field) if matches!(line.first(), Some(b' ' | b'\t')) => field.extend_from_slice(line),
            _ => fields.push(line.to_vec()),
        }
    }
    fields
}

fn named(field: &[u8], name: &str) -> bool {
    field.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
        && field.get(name.len()) == Some(&b':')
}

/// The boundary parameter of a `Content-Type`, at most 70 characters (RFC 2046 §5.1.1).
fn boundary_of(kind: &str) -> Option<Vec<u8>> {
    let at = kind.to_ascii_lowercase().find("boundary=")? + "boundary=".len();
    let rest = &kind[at..];
    let value = match rest.strip_prefix('"') {
        Some(quoted) => quoted.split('"').next()?,
        None => rest.split([';', ' ', '\t']).next()?,
    };
    (1..=70).contains(&value.len()).then(|| value.as_bytes().to_vec())
}

/// Encodes the 8-bit bytes in a line of quoted-printable text.
fn complete_line(line: &[u8], out: &mut Vec<u8>) {
    let (mut width, mut rest) = (0, line);
    while let Some((&byte, tail)) = rest.split_first() {
        // What is encoded already must not be split.
        let taken =
            if byte == b'=' { tail.iter().take(2).take_while(|one| one.is_ascii_hexdigit()).count() } else { 0 };
        let piece = if byte.is_ascii() { rest[..=taken].to_vec() } else { format!("={byte:02X}").into_bytes() };
        if width + piece.len() > ENCODED_LINE_MAX - 1 {
            out.extend_from_slice(b"=\r\n");
            width = 0;
        }
        width += piece.len();
        out.extend(piece);
        rest = &tail[taken..];
    }
    out.extend_from_slice(b"\r\n");
}

/// Encodes one line as quoted-printable (RFC 2045 §6.7).
fn encode_line(line: &[u8], out: &mut Vec<u8>) {
    let mut width = 0;
    for (at, &byte) in line.iter().enumerate() {
        let last = at + 1 == line.len();
        let literal = matches!(byte, b'!'..=b'<' | b'>'..=b'~') || (matches!(byte, b' ' | b'\t') && !last);
        let needed = if literal { 1 } else { 3 };
        // The soft line break takes one character.
        if width + needed > ENCODED_LINE_MAX - 1 {
            out.extend_from_slice(b"=\r\n");
            width = 0;
        }
        if literal {
            out.push(byte);
        } else {
            out.extend_from_slice(format!("={byte:02X}").as_bytes());
        }
        width += needed;
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn downgrade(message: &[u8]) -> Result<Vec<u8>, DowngradeError> {
        let (mut downgrade, mut out) = (Downgrade::default(), Vec::new());
        for piece in message.chunks(7) {
            downgrade.add(piece, &mut out)?;
        }
        downgrade.finish(&mut out)?;
        Ok(out)
    }

    /// Decodes quoted-printable text, written from RFC 2045 §6.7 alone.
    fn decode(encoded: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut at = 0;
        while at < encoded.len() {
            if encoded[at] == b'=' {
                let two = &encoded[at + 1..at + 3];
                if two != b"\r\n" {
                    out.push(u8::from_str_radix(std::str::from_utf8(two).unwrap(), 16).unwrap());
                }
                at += 3;
            } else {
                out.push(encoded[at]);
                at += 1;
            }
        }
        out
    }

    const HEAD: &str = "MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n";

    #[test]
    fn eight_bit_text_round_trips() {
        let message = format!("{HEAD}Content-Transfer-Encoding: 8bit\r\n\r\nGrüße = .\r\n\r\nEnde \r\n");
        let out = String::from_utf8(downgrade(message.as_bytes()).unwrap()).unwrap();
        assert!(out.is_ascii());
        let (header, body) = out.split_once("\r\n\r\n").unwrap();
        assert_eq!(header, format!("{HEAD}Content-Transfer-Encoding: quoted-printable"));
        assert_eq!(decode(body.as_bytes()), "Grüße = .\r\n\r\nEnde \r\n".as_bytes());
    }

    #[test]
    fn only_8_bit_parts_are_converted() {
        let message = "MIME-Version: 1.0\r\nContent-Type: multipart/mixed;\r\n boundary=\"b 1\"\r\n\
            Content-Transfer-Encoding: 8bit\r\n\r\npreamble\r\n--b 1\r\nContent-Type: text/plain\r\n\
            content-transfer-encoding: 8BIT\r\n\r\nö\r\n--b 1\r\nContent-Type: image/png\r\n\
            Content-Transfer-Encoding: base64\r\n\r\niVBORw0KGgo=\r\n--b 1--\r\nend\r\n";
        let out = String::from_utf8(downgrade(message.as_bytes()).unwrap()).unwrap();
        let expected = "MIME-Version: 1.0\r\nContent-Type: multipart/mixed;\r\n boundary=\"b 1\"\r\n\r\n\
            preamble\r\n--b 1\r\nContent-Type: text/plain\r\n\
            Content-Transfer-Encoding: quoted-printable\r\n\r\n=C3=B6\r\n--b 1\r\nContent-Type: image/png\r\n\
            Content-Transfer-Encoding: base64\r\n\r\niVBORw0KGgo=\r\n--b 1--\r\nend\r\n";
        assert_eq!(out, expected);
    }

    #[test]
    fn message_without_mime_gets_a_charset() {
        let out = String::from_utf8(downgrade(b"Subject: x\r\n\r\n\xe4\r\n").unwrap()).unwrap();
        assert_eq!(
            out,
            "Subject: x\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=unknown-8bit\r\n\
             Content-Transfer-Encoding: quoted-printable\r\n\r\n=E4\r\n"
        );
    }

    #[test]
    fn missing_mime_version_keeps_parts() {
        let message = "Content-Type: multipart/mixed; boundary=\"=b\"\r\n\r\n--=b\r\nContent-Type: text/plain\r\n\
            Content-Transfer-Encoding: 8bit\r\n\r\nö\r\n--=b\r\nContent-Type: image/png\r\n\
            Content-Transfer-Encoding: base64\r\n\r\niVBORw0KGgo=\r\n--=b--\r\n";
        let out = String::from_utf8(downgrade(message.as_bytes()).unwrap()).unwrap();
        let expected = message.replacen("\r\n\r\n", "\r\nMIME-Version: 1.0\r\n\r\n", 1);
        assert_eq!(out, expected.replace("8bit\r\n\r\nö", "quoted-printable\r\n\r\n=C3=B6"));
        let message = "Content-Type: text/plain\r\nContent-Transfer-Encoding: 7bit\r\n\r\nö\r\n";
        let out = String::from_utf8(downgrade(message.as_bytes()).unwrap()).unwrap();
        let expected =
            "Content-Type: text/plain\r\nMIME-Version: 1.0\r\nContent-Transfer-Encoding: quoted-printable\r\n";
        assert_eq!(out, format!("{expected}\r\n=C3=B6\r\n"));
    }

    #[test]
    fn header_fields_are_unchanged() {
        let message = format!("Subject: grün\r\n{HEAD}Content-Transfer-Encoding: 8bit\r\n\r\nö\r\n");
        let out = String::from_utf8(downgrade(message.as_bytes()).unwrap()).unwrap();
        assert_eq!(out, message.replace("8bit\r\n\r\nö", "quoted-printable\r\n\r\n=C3=B6"));
    }

    #[test]
    fn text_is_encoded_whatever_it_declares() {
        let text = format!("{}=3D{}", "ö".repeat(12), "ü".repeat(30));
        for declared in ["7bit", "binary", "8-bit", "Quoted-Printable"] {
            let head = "MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding";
            let out = downgrade(format!("{head}: {declared}\r\n\r\n{text}\r\n").as_bytes()).unwrap();
            assert!(out.is_ascii() && out.split(|byte| *byte == b'\n').all(|line| line.len() <= 77), "{declared}");
            let meant = if declared == "Quoted-Printable" { text.replace("=3D", "=") } else { text.clone() };
            let read = mail_parser::MessageParser::new().parse(&out).unwrap();
            assert_eq!(read.body_text(0).unwrap().trim_end(), meant, "{declared}");
        }
    }

    #[test]
    fn lossy_conversion_is_refused() {
        for (message, expected) in [
            (format!("{HEAD}Content-Transfer-Encoding: base64\r\n\r\nö\r\n"), DowngradeError::Undeclared),
            (
                "Content-Type: image/png\r\nContent-Transfer-Encoding: binary\r\n\r\nö\r\n".to_owned(),
                DowngradeError::Undeclared,
            ),
            ("MIME-Version: 1.0\r\nContent-Type: multipart/mixed\r\n\r\nö\r\n".to_owned(), DowngradeError::Shape),
            (format!("X: {}", "x".repeat(LINE_BYTES_MAX + 1)), DowngradeError::Shape),
        ] {
            assert_eq!(downgrade(message.as_bytes()), Err(expected), "{message:.60}");
        }
    }

    #[test]
    fn embedded_message_is_converted() {
        let inner = "Subject: inner\r\nMIME-Version: 1.0\r\nContent-Transfer-Encoding: 8bit\r\n\r\nü\r\n";
        let message = format!(
            "MIME-Version: 1.0\r\nContent-Type: message/rfc822\r\nContent-Transfer-Encoding: 8bit\r\n\r\n{inner}"
        );
        let out = String::from_utf8(downgrade(message.as_bytes()).unwrap()).unwrap();
        assert!(out.ends_with("Content-Transfer-Encoding: quoted-printable\r\n\r\n=C3=BC\r\n"), "{out}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        #[test]
        fn any_8_bit_body_round_trips(
            lines in proptest::collection::vec(
                proptest::collection::vec(any::<u8>().prop_filter("no line end", |b| !b"\r\n".contains(b)), 0..300),
                0..6),
        ) {
            let body: Vec<u8> = lines.iter().flat_map(|line| [line.as_slice(), b"\r\n"].concat()).collect();
            let message = [format!("{HEAD}Content-Transfer-Encoding: 8bit\r\n\r\n").as_bytes(), &body].concat();
            let out = downgrade(&message).unwrap();
            prop_assert!(out.is_ascii());
            let at = out.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
            prop_assert_eq!(decode(&out[at..]), body);
            prop_assert!(out[at..].split(|byte| *byte == b'\n').all(|line| line.len() <= ENCODED_LINE_MAX + 1));
        }

        #[test]
        fn nothing_panics(message in proptest::collection::vec(any::<u8>(), 0..600)) {
            let _ = downgrade(&message);
        }
    }
}
