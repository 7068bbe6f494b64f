//! Reads the files that people bring: lists of ranges, configuration files, certificates, passwords. Any editor may
//! have saved them, so a byte order mark, CRLF and UTF-16 are accepted. What cannot be read for certain is refused.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

/// What octets mean that are not UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// The file is refused.
    Refused,
    /// They become U+FFFD. For lists of ranges and PEM, where everything that counts is ASCII: they can only be in
    /// comments, or make a line wrong.
    Replaced,
    /// A line that has them is Windows-1252, as Excel saves it.
    Windows,
}

/// More than any device can store; a longer first line is probably the wrong file.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// Reads a text file; `-` is standard input. Lines end with LF.
///
/// # Errors
/// When it cannot be read, has more than `bytes_max` bytes, or is not text.
pub fn read(path: &Path, bytes_max: u64, foreign: Foreign) -> io::Result<String> {
    decode(&read_bytes(path, bytes_max)?, foreign).map_err(io::Error::other)
}

/// Reads a TOML file; `-` is standard input. Comments may have another encoding than UTF-8, values may not.
///
/// # Errors
/// As [`read`].
pub fn read_toml(path: &Path, bytes_max: u64) -> io::Result<String> {
    decode_toml(&read_bytes(path, bytes_max)?).map_err(io::Error::other)
}

/// As [`read_toml`], for an open file.
///
/// # Errors
/// As [`read`].
pub fn read_toml_from(source: impl Read, bytes_max: u64) -> io::Result<String> {
    decode_toml(&limited(source, bytes_max)?).map_err(io::Error::other)
}

/// Reads the first line of a password file; `-` is standard input.
///
/// # Errors
/// When it cannot be read, is not text, or is too long for a password.
pub fn read_password(path: &Path) -> io::Result<String> {
    if path == Path::new("-") { first_line(io::stdin().lock()) } else { first_line(BufReader::new(File::open(path)?)) }
}

/// Reads the passphrase of a backup: the whole file without its last line end.
///
/// # Errors
/// As [`read`].
pub fn read_passphrase(path: &Path) -> io::Result<String> {
    /// Larger than any passphrase.
    const BYTES_MAX: u64 = 64 << 10;
    Ok(read(path, BYTES_MAX, Foreign::Refused)?.trim_end_matches('\n').to_owned())
}

/// The first line of a password file. It does not wait for a second one, because a person may be typing.
///
/// # Errors
/// As [`read_password`].
pub fn first_line(source: impl BufRead) -> io::Result<String> {
    // UTF-16 needs two bytes for most characters.
    let bytes_max = 2 * PASSWORD_BYTES_MAX + 4;
    let mut source = source.take(bytes_max as u64 + 1);
    let mut bytes = Vec::new();
    source.read_until(b'\n', &mut bytes)?;
    if bytes.starts_with(&UTF_16_LE) || bytes.starts_with(&UTF_16_BE) {
        source.read_to_end(&mut bytes)?;
        bytes.truncate(bytes_max);
    }
    let too_long = || io::Error::other(format!("it is longer than {PASSWORD_BYTES_MAX} bytes"));
    if bytes.len() > bytes_max {
        return Err(too_long());
    }
    let text = decode(&bytes, Foreign::Refused).map_err(io::Error::other)?;
    let line = text.lines().next().unwrap_or_default();
    if line.len() > PASSWORD_BYTES_MAX { Err(too_long()) } else { Ok(line.to_owned()) }
}

/// Reads a whole file; `-` is standard input.
///
/// # Errors
/// When it cannot be read, or has more than `bytes_max` bytes: a shortened file could have another meaning.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    if path == Path::new("-") { limited(io::stdin().lock(), bytes_max) } else { limited(File::open(path)?, bytes_max) }
}

fn limited(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("it is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// The byte order mark as a character.
const MARK: char = '\u{feff}';
const UTF_16_LE: [u8; 2] = [0xff, 0xfe];
const UTF_16_BE: [u8; 2] = [0xfe, 0xff];

/// The text of a file. Lines end with LF.
///
/// # Errors
/// When it is not text, with the way out.
pub fn decode(bytes: &[u8], foreign: Foreign) -> Result<String, String> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => utf_8(rest, foreign)?,
        _ => utf_8(bytes, foreign)?,
    };
    // Excel for Macintosh writes CR alone.
    let text = if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text };
    // Files that were joined each have their mark, as two CAs in one file.
    Ok(if text.contains(MARK) { text.trim_start_matches(MARK).replace("\n\u{feff}", "\n") } else { text })
}

fn decode_toml(bytes: &[u8]) -> Result<String, String> {
    decode(bytes, Foreign::Refused).or_else(|refusal| {
        let text = decode(bytes, Foreign::Replaced)?;
        // The parser knows what a comment is: a `#` may also be in a value.
        match text.parse::<toml::Table>() {
            Ok(table) if !table.to_string().contains(char::REPLACEMENT_CHARACTER) => Ok(text),
            _ => Err(refusal),
        }
    })
}

fn utf_8(bytes: &[u8], foreign: Foreign) -> Result<String, String> {
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err("it is an Excel workbook or an archive: save the sheet as CSV UTF-8".to_owned());
    }
    if bytes.contains(&0) {
        return Err("it is not a text file, or UTF-16 without a byte order mark: save it as UTF-8".to_owned());
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) if foreign == Foreign::Windows => {
            Ok(bytes.split_inclusive(|byte| *byte == b'\n').map(utf_8_or_windows).collect())
        }
        Err(_) if foreign == Foreign::Replaced => Ok(String::from_utf8_lossy(bytes).into_owned()),
        Err(error) => {
            let before = bytes.iter().take(error.valid_up_to());
            let line = before.filter(|byte| **byte == b'\n').count() + 1;
            Err(format!("line {line} is not UTF-8: save the file as UTF-8"))
        }
    }
}

/// Text that is UTF-8, or else Windows-1252, as old devices and Excel write it.
#[must_use]
pub fn utf_8_or_windows(bytes: &[u8]) -> String {
    const FROM_0X80: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
    let one = |byte: &u8| {
        byte.checked_sub(0x80).and_then(|at| FROM_0X80.chars().nth(at.into())).unwrap_or_else(|| char::from(*byte))
    };
    std::str::from_utf8(bytes).map_or_else(|_| bytes.iter().map(one).collect(), str::to_owned)
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err("it is damaged UTF-16: save it as UTF-8".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The text as Windows Notepad saves it.
    fn notepad(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn every_encoding_of_a_text_is_read_alike() {
        let text = "a = \"Bürö 🖨\"\n\nb = 1\n";
        let windows = text.replace('\n', "\r\n");
        for bytes in [
            text.as_bytes().to_vec(),
            windows.as_bytes().to_vec(),
            text.replace('\n', "\r").into_bytes(),
            [b"\xef\xbb\xbf", windows.as_bytes()].concat(),
            format!("\u{feff}{}", text.replacen("\n\n", "\n\n\u{feff}", 1)).into_bytes(),
            notepad(text, u16::to_le_bytes),
            notepad(text, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes, Foreign::Refused).unwrap(), text);
        }
        assert_eq!(decode(b"", Foreign::Refused).unwrap(), "");
    }

    #[test]
    fn ambiguous_bytes_are_refused_with_the_way_out() {
        for (bytes, words) in [
            (b"a\nb\xfcro\n".to_vec(), "line 2 is not UTF-8"),
            (notepad("a", u16::to_le_bytes)[2..].to_vec(), "without a byte order mark"),
            (b"\xff\xfea\0b".to_vec(), "damaged UTF-16"),
            (b"\xff\xfe\0\xd8".to_vec(), "damaged UTF-16"),
        ] {
            let refusal = decode(&bytes, Foreign::Refused).unwrap_err();
            assert!(refusal.contains(words) && refusal.contains("save"), "{refusal}");
        }
    }

    #[test]
    fn toml_may_have_foreign_comments_and_no_foreign_values() {
        let text = decode_toml(b"# B\xfcro\na = \"#\" # 3. Stock, T\xfcr links\n").unwrap();
        assert!(text.starts_with("# B\u{fffd}ro\na = \"#\" "), "{text}");
        for bytes in [b"a = \"# B\xfcro\"\n".as_slice(), b"a = '''\n# B\xfcro'''\n", b"'B\xfcro' = 1\n"] {
            assert!(decode_toml(bytes).unwrap_err().contains("is not UTF-8"));
        }
    }

    #[test]
    fn a_password_is_the_first_line_in_every_encoding() {
        let windows = notepad("Größe 12#\nsecond line\n", u16::to_le_bytes);
        for bytes in
            ["Größe 12#".as_bytes(), "Größe 12#\r\nsecond line".as_bytes(), "\u{feff}Größe 12#\n".as_bytes(), &windows]
        {
            assert_eq!(first_line(bytes).unwrap(), "Größe 12#");
        }
        assert_eq!(first_line(b"\n".as_slice()).unwrap(), "");
        assert!(first_line(b"Gr\xf6\xdfe".as_slice()).is_err(), "its bytes are another password");
        let longest = "a".repeat(PASSWORD_BYTES_MAX);
        assert_eq!(first_line(longest.as_bytes()).unwrap(), longest);
        for count in [1, 10_000] {
            let refusal = first_line(format!("{longest}{}", "a".repeat(count)).as_bytes()).unwrap_err();
            assert!(refusal.to_string().contains("longer than"), "{refusal}");
        }
    }

    #[test]
    fn a_passphrase_is_that_which_a_person_types() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}correct horse\r\n").unwrap();
        assert_eq!(read_passphrase(file.path()).unwrap(), "correct horse");
    }

    #[test]
    fn a_file_over_the_limit_is_not_shortened() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "10.0.0.12").unwrap();
        assert_eq!(read(file.path(), 9, Foreign::Refused).unwrap(), "10.0.0.12");
        assert!(read(file.path(), 8, Foreign::Refused).unwrap_err().to_string().contains("larger than 8 bytes"));
    }
}
