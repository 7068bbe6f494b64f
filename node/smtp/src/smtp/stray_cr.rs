//! Tells a CR that ends a line from a stray CR in a header field. Scripts put values from Windows files into fields. As
//! a line end, such a CR would end the header early or begin another field, so it becomes a space, as in Postfix.

/// How far a message that is being repaired has come in its header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum HeaderPlace {
    /// Before the colon of the first line.
    #[default]
    FirstName,
    /// In the first line, which shows how the client ends its lines.
    FirstValue,
    /// In a header whose lines end with CR alone.
    CrLines,
    /// After an LF.
    LineStart,
    /// In a further line.
    Field,
    /// After the header, or in a message that has none.
    Body,
    /// The first line has ended with CR alone, and a later line with LF. The CR may have been a stray CR.
    Ambiguous,
}

impl HeaderPlace {
    /// Follows the octets of the message.
    pub(super) fn pass(&mut self, octets: &[u8]) {
        for octet in octets {
            *self = match (*self, octet) {
                (Self::Body | Self::Ambiguous, _) => return,
                (Self::FirstName, b':') => Self::FirstValue,
                (Self::FirstName | Self::LineStart, b'\n') => Self::Body,
                (Self::CrLines, b'\n') => Self::Ambiguous,
                (Self::FirstValue | Self::Field, b'\n') => Self::LineStart,
                (Self::LineStart, octet) if *octet != b'\r' => Self::Field,
                (place, _) => place,
            };
        }
    }

    /// Whether `count` CRs without an LF are stray CRs at this place. Otherwise each ends a line.
    pub(super) fn are_stray(&mut self, count: u8) -> bool {
        *self = match *self {
            Self::Field => return true,
            Self::FirstValue | Self::CrLines if count == 1 => Self::CrLines,
            Self::Ambiguous => Self::Ambiguous,
            _ => Self::Body,
        };
        false
    }
}

#[cfg(test)]
mod tests {
    use crate::smtp::chunk::{ChunkDecoder, ChunkText};
    use crate::smtp::data::{DataDecoder, DataFault};

    /// The repaired message by `DATA` and by `BDAT`, if it arrives in pieces of this size.
    fn repaired(message: &str, size: usize) -> [Result<String, DataFault>; 2] {
        let (mut data, mut by_data) = (DataDecoder::repairing(), Vec::new());
        let (mut chunks, mut by_chunks) = (ChunkDecoder::new(ChunkText::Repair), Vec::new());
        for piece in message.as_bytes().chunks(size) {
            data.decode(piece, &mut by_data);
            chunks.decode(piece, &mut by_chunks);
        }
        [(data.fault(), by_data), (chunks.fault(), by_chunks)].map(|(fault, out)| match fault {
            Some(fault) => Err(fault),
            None => Ok(String::from_utf8_lossy(&out).into_owned()),
        })
    }

    #[test]
    fn a_stray_cr_neither_ends_the_header_nor_adds_a_field() {
        for (message, expected) in [
            (
                "A: b\nSubject: [x\r] down\nTo: c\n\nd\re\r\n",
                Ok("A: b\r\nSubject: [x ] down\r\nTo: c\r\n\r\nd\r\ne\r\n"),
            ),
            ("A: b\r\nSubject: x\rReply-To: y\r\n\r\n", Ok("A: b\r\nSubject: x Reply-To: y\r\n\r\n")),
            ("A: b\rSubject: x\r\rd\re\r\n", Ok("A: b\r\nSubject: x\r\n\r\nd\r\ne\r\n")),
            ("A: b\r\r\nC: d\r\r\n\r\r\ne\rf\r\n", Ok("A: b\r\nC: d\r\n\r\ne\r\nf\r\n")),
            ("Subject: [x\r] down\r\nTo: c\r\n\r\n", Err(DataFault::BareLineEnd)),
        ] {
            let expected = expected.map(str::to_owned);
            for size in 1..=message.len() {
                assert_eq!(repaired(message, size), [expected.clone(), expected.clone()], "{message:?} by {size}");
            }
        }
    }
}
