//! Encodes mail data: dot-stuffing, only CRLF as line end, and one final dot (RFC 5321 §4.5.2, §2.3.8). This prevents
//! outbound SMTP smuggling: whatever a message contains, the next hop sees exactly one end of mail data, at the end.

use crate::smtp::plain::plain_run;

/// Encodes a message piece by piece.
#[derive(Debug)]
pub(super) struct DotStuffer {
    at_line_start: bool,
    /// The last byte was a CR that may belong to a CRLF.
    after_cr: bool,
}

impl DotStuffer {
    pub(super) fn new() -> Self {
        Self { at_line_start: true, after_cr: false }
    }

    /// Encodes `bytes`. Most messages need no change and are returned without copying.
    pub(super) fn stuff_all(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        let begins_odd = self.after_cr || (self.at_line_start && bytes.first() == Some(&b'.'));
        let (plain, line_start) = if begins_odd { (0, false) } else { plain_run(&bytes) };
        if plain > 0 {
            self.at_line_start = line_start;
        }
        if plain == bytes.len() {
            return bytes;
        }
        let mut out = Vec::with_capacity(bytes.len() + bytes.len() / 64);
        out.extend_from_slice(&bytes[..plain]);
        self.stuff(&bytes[plain..], &mut out);
        out
    }

    /// Encodes `bytes` into `out`. A bare CR, a bare LF and NUL become spaces. Accepted messages have none, so this is a
    /// second safeguard.
    fn stuff(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        out.reserve(bytes.len() + bytes.len() / 64);
        if self.after_cr && !bytes.is_empty() {
            self.after_cr = false;
            if bytes[0] == b'\n' {
                self.end_line(out);
                bytes = &bytes[1..];
            } else {
                self.put_space(out);
            }
        }
        while let Some(&first) = bytes.first() {
            if self.at_line_start && first == b'.' {
                out.push(b'.');
            }
            let (plain, line_start) = plain_run(bytes);
            if plain > 0 {
                out.extend_from_slice(&bytes[..plain]);
                self.at_line_start = line_start;
                bytes = &bytes[plain..];
                continue;
            }
            match (first, bytes.get(1)) {
                (b'\r', Some(b'\n')) => {
                    self.end_line(out);
                    bytes = &bytes[2..];
                }
                (b'\r', None) => {
                    self.after_cr = true;
                    bytes = &[];
                }
                _ => {
                    self.put_space(out);
                    bytes = &bytes[1..];
                }
            }
        }
    }

    /// Adds the final dot, and before it a CRLF if the last line has none.
    pub(super) fn finish(mut self, out: &mut Vec<u8>) {
        if self.after_cr {
            self.put_space(out);
        }
        if !self.at_line_start {
            self.end_line(out);
        }
        out.extend_from_slice(b".\r\n");
    }

    fn end_line(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\r\n");
        self.at_line_start = true;
    }

    fn put_space(&mut self, out: &mut Vec<u8>) {
        out.push(b' ');
        self.at_line_start = false;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wire(pieces: &[&[u8]]) -> Vec<u8> {
        let mut stuffer = DotStuffer::new();
        let mut out = Vec::new();
        for piece in pieces {
            out.append(&mut stuffer.stuff_all(piece.to_vec()));
        }
        stuffer.finish(&mut out);
        out
    }

    /// Decodes mail data, written from the RFC alone: lines up to the first lone dot.
    fn receive(data: &[u8]) -> (Vec<u8>, usize) {
        let mut message = Vec::new();
        let mut at = 0;
        loop {
            let end = data[at..].windows(2).position(|two| two == b"\r\n").expect("every line ends") + at;
            let line = &data[at..end];
            at = end + 2;
            if line == b"." {
                return (message, at);
            }
            message.extend_from_slice(line.strip_prefix(b".").unwrap_or(line));
            message.extend_from_slice(b"\r\n");
        }
    }

    /// The expected message, computed byte by byte.
    fn cleaned(message: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        for (at, &byte) in message.iter().enumerate() {
            let paired = match byte {
                b'\r' => message.get(at + 1) == Some(&b'\n'),
                b'\n' => at > 0 && message[at - 1] == b'\r',
                0 => false,
                _ => true,
            };
            out.push(if paired { byte } else { b' ' });
        }
        if !out.is_empty() && !out.ends_with(b"\r\n") {
            out.extend_from_slice(b"\r\n");
        }
        out
    }

    #[test]
    fn known_messages_become_known_bytes() {
        assert_eq!(wire(&[]), b".\r\n");
        assert_eq!(wire(&[b"a\r\n"]), b"a\r\n.\r\n");
        assert_eq!(wire(&[b"a"]), b"a\r\n.\r\n");
        assert_eq!(wire(&[b".\r\n..\r\n"]), b"..\r\n...\r\n.\r\n");
        assert_eq!(wire(&[b"a\r", b"\n.", b"\r\n"]), b"a\r\n..\r\n.\r\n");
        assert_eq!(wire(&[b"a\n.\nb\r.\rc\0"]), b"a . b . c \r\n.\r\n");
        assert_eq!(wire(&[b"a\r"]), b"a \r\n.\r\n");
        assert_eq!(wire(&[b"a\r\r\n.\r\n"]), b"a \r\n..\r\n.\r\n");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(10_000))]
        #[test]
        fn any_message_round_trips_with_one_end(
            pieces in proptest::collection::vec(
                proptest::collection::vec(
                    prop_oneof![Just(b'\r'), Just(b'\n'), Just(b'.'), Just(0u8), Just(b'a'), any::<u8>()], 0..12),
                0..8),
        ) {
            let message: Vec<u8> = pieces.concat();
            let pieces: Vec<&[u8]> = pieces.iter().map(Vec::as_slice).collect();
            let sent = wire(&pieces);
            let (received, used) = receive(&sent);
            prop_assert_eq!(used, sent.len(), "nothing follows the end of mail data");
            prop_assert_eq!(received, cleaned(&message));
            for (at, byte) in sent.iter().enumerate() {
                prop_assert!(*byte != 0);
                prop_assert!(*byte != b'\r' || sent.get(at + 1) == Some(&b'\n'));
                prop_assert!(*byte != b'\n' || (at > 0 && sent[at - 1] == b'\r'));
            }
        }
    }
}
