//! Checks mail data sent with `BDAT` (RFC 3030), which has a length instead of a final dot. A bare CR or LF is still
//! refused or repaired, also across chunks, because a next hop that gets the message by `DATA` could take it for the
//! end of mail data.

use super::data::DataFault;
use super::plain::plain_run;
use super::stray_cr::HeaderPlace;

/// CRs before an LF that are one line end with it. Programs that convert line ends twice write CR CR LF.
pub(super) const CRS_MAX: u8 = 4;

/// How to treat the octets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkText {
    /// Lines that end with CRLF.
    Lines,
    /// Lines; a bare CR or LF becomes CRLF.
    Repair,
    /// `BODY=BINARYMIME`: any octets.
    Binary,
}

/// Checks a message that arrives in chunks, in pieces of any size.
#[derive(Debug)]
pub struct ChunkDecoder {
    text: ChunkText,
    /// CRs that are not written yet; their LF may be in the next chunk.
    crs: u8,
    fault: Option<DataFault>,
    repaired: bool,
    place: HeaderPlace,
}

impl ChunkDecoder {
    #[must_use]
    pub fn new(text: ChunkText) -> Self {
        Self { text, crs: 0, fault: None, repaired: false, place: HeaderPlace::default() }
    }

    /// Checks the next octets and appends them to `out`.
    pub fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) {
        if self.text == ChunkText::Binary {
            out.extend_from_slice(input);
            return;
        }
        let mut rest = input;
        while let Some(&first) = rest.first() {
            let mut used = 1;
            match (self.crs, first) {
                (0, b'\n') => self.bare_line_ends(1, out),
                (_, b'\n') => {
                    self.crs = 0;
                    out.extend_from_slice(b"\r\n");
                }
                (0, b'\r') => self.crs = 1,
                (..CRS_MAX, b'\r') => {
                    self.bare_line_ends(0, out);
                    self.crs += 1;
                }
                (count @ 1.., _) => {
                    if self.place.are_stray(count) {
                        out.push(b' ');
                        self.crs = 0;
                        self.bare_line_ends(0, out);
                    }
                    self.finish(out);
                    used = 0;
                }
                (0, 0) => {
                    self.fault.get_or_insert(DataFault::Nul);
                    out.push(first);
                }
                (0, _) => {
                    (used, _) = plain_run(rest);
                    out.extend_from_slice(&rest[..used]);
                }
            }
            self.place.pass(&rest[..used]);
            rest = &rest[used..];
        }
    }

    /// Call it at the end of the message.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        if let count @ 1.. = std::mem::take(&mut self.crs) {
            self.bare_line_ends(count, out);
        }
    }

    /// Records a bare CR or LF, and writes `count` line ends.
    fn bare_line_ends(&mut self, count: u8, out: &mut Vec<u8>) {
        (0..count).for_each(|_| out.extend_from_slice(b"\r\n"));
        if self.text == ChunkText::Repair {
            self.repaired = true;
        } else {
            self.fault = Some(DataFault::BareLineEnd);
        }
    }

    /// The fault found so far. With a fault, the decoded octets are not a valid message.
    #[must_use]
    pub fn fault(&self) -> Option<DataFault> {
        if self.place == HeaderPlace::Ambiguous { Some(DataFault::BareLineEnd) } else { self.fault }
    }

    /// Whether a line end was repaired.
    #[must_use]
    pub fn has_repaired(&self) -> bool {
        self.repaired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(text: ChunkText, pieces: &[&[u8]]) -> (Vec<u8>, Option<DataFault>, bool) {
        let (mut decoder, mut out) = (ChunkDecoder::new(text), Vec::new());
        for piece in pieces {
            decoder.decode(piece, &mut out);
        }
        decoder.finish(&mut out);
        (out, decoder.fault(), decoder.has_repaired())
    }

    #[test]
    fn crlf_rule_holds_across_chunks() {
        let bare = Some(DataFault::BareLineEnd);
        for (message, fault, repaired) in [
            (&b"a\r\nb\r\n"[..], None, &b"a\r\nb\r\n"[..]),
            (b"", None, b""),
            (b"no end", None, b"no end"),
            (b".\r\n..\r\n", None, b".\r\n..\r\n"),
            (b"a\nb", bare, b"a\r\nb"),
            (b"a\rb", bare, b"a\r\nb"),
            (b"a\r", bare, b"a\r\n"),
            (b"\n", bare, b"\r\n"),
            (b"\r\r\n", bare, b"\r\n"),
            (b"\r\ra", bare, b"\r\n\r\na"),
            (b"\r\n\n", bare, b"\r\n\r\n"),
            (b"\r\n.\n\r\n", bare, b"\r\n.\r\n\r\n"),
            (b"a\0b", Some(DataFault::Nul), b"a\0b"),
            (b"a\0\nb", bare, b"a\0\r\nb"),
        ] {
            for at in 0..=message.len() {
                let pieces = [&message[..at], &message[at..]];
                let (out, found, _) = decode(ChunkText::Lines, &pieces);
                assert!(found == fault && (fault.is_some() || out == message), "{message:?} split at {at}");
                let (out, found, did) = decode(ChunkText::Repair, &pieces);
                let nul = message.contains(&0).then_some(DataFault::Nul);
                assert_eq!((out.as_slice(), found), (repaired, nul), "{message:?} split at {at}, repaired");
                assert_eq!(did, fault == bare, "{message:?}");
                assert_eq!(decode(ChunkText::Binary, &pieces), (message.to_vec(), None, false));
            }
        }
    }
}
