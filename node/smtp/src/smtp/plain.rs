//! The fast path for message text in both directions: finds how much can be copied unchanged. Every octet passes here,
//! so whole blocks are checked at once.

use memchr::memchr3;

/// Octets that are checked at once.
const BLOCK: usize = 128;

/// Length of the prefix of `text` that can be copied: complete CRLF line ends, no NUL, and no dot at the start of a
/// line after the first. Also returns whether the prefix ends with a line end.
pub(super) fn plain_run(text: &[u8]) -> (usize, bool) {
    let mut at = plain_blocks(text);
    let mut line_start = at > 0 && text[at - 1] == b'\n';
    loop {
        let Some(found) = memchr3(b'\r', b'\n', 0, &text[at..]) else {
            return (text.len(), line_start && at == text.len());
        };
        if text[at + found] != b'\r' || text.get(at + found + 1) != Some(&b'\n') {
            return (at + found, line_start && found == 0);
        }
        at += found + 2;
        line_start = true;
        if text.get(at) == Some(&b'.') {
            return (at, true);
        }
    }
}

/// Length of a prefix that can be copied, found block by block. It does not end between CR and LF.
fn plain_blocks(text: &[u8]) -> usize {
    if text.first() == Some(&b'\n') {
        return 0;
    }
    let mut at = 0;
    while let Some(block) = text[at..].first_chunk::<{ BLOCK + 1 }>() {
        // Without branches, so that the compiler uses vector instructions.
        let is_odd = |(&one, &next): (&u8, &u8)| {
            (one == 0) | ((one == b'\r') != (next == b'\n')) | ((one == b'\n') & (next == b'.'))
        };
        if block.iter().zip(&block[1..]).fold(0, |odd, pair| odd | u8::from(is_odd(pair))) != 0 {
            break;
        }
        at += BLOCK;
    }
    at - usize::from(at > 0 && text[at - 1] == b'\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_ends_before_special_octets() {
        for (text, expected) in [
            (&b""[..], (0, false)),
            (b"abc", (3, false)),
            (b"abc\r\n", (5, true)),
            (b"abc\r\nde", (7, false)),
            (b"abc\r\n.", (5, true)),
            (b".abc\r\n..", (6, true)),
            (b"abc\r", (3, false)),
            (b"\r\n\r\n\r", (4, true)),
            (b"\r\nx\n", (3, false)),
            (b"\n", (0, false)),
            (b"a\0", (1, false)),
            (b"\r\n\0", (2, true)),
        ] {
            assert_eq!(plain_run(text), expected, "{text:?}");
        }
    }

    /// A slow reference implementation.
    fn expected(text: &[u8]) -> (usize, bool) {
        let is_whole = |at: usize| match text[at] {
            0 => false,
            b'\r' => text.get(at + 1) == Some(&b'\n'),
            b'\n' => at > 0 && text[at - 1] == b'\r',
            b'.' => at == 0 || text[at - 1] != b'\n',
            _ => true,
        };
        let end = (0..text.len()).find(|at| !is_whole(*at)).unwrap_or(text.len());
        (end, end > 0 && text[end - 1] == b'\n')
    }

    #[test]
    fn plain_run_matches_the_slow_version() {
        let lines = b"0123456789\r\n\r\nabcdefg.\r\n".repeat(20);
        // Each octet of a line comes to lie at the end of a block.
        for first in 0..24 {
            let text = &lines[first..];
            assert_eq!(plain_run(text), expected(text), "from {first}");
            for at in 0..text.len() {
                for bad in [b'\r', b'\n', b'.', 0] {
                    let mut text = text.to_vec();
                    text[at] = bad;
                    assert_eq!(plain_run(&text), expected(&text), "{bad} at {at} from {first}");
                }
            }
        }
    }
}
