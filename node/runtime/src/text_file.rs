//! Reads the files that people bring: lists of ranges, configuration files, certificates, passwords. Any editor may
//! have saved them, so a byte order mark, CRLF and UTF-16 are accepted. What cannot be read for certain is refused.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8};

/// What octets mean that are not UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// The file is refused.
    Refused,
    /// They become U+FFFD. For lists of ranges and PEM, where everything that counts is ASCII: they can only be in
    /// comments, or make a line wrong.
    Replaced,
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
    if Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8) {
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

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark. Lines end with LF.
///
/// # Errors
/// When it is not text, with the way out.
pub fn decode(bytes: &[u8], foreign: Foreign) -> Result<String, String> {
    let (text, encoding, has_foreign) = UTF_8.decode(bytes);
    let text = lines_of(&text)?;
    if has_foreign && foreign == Foreign::Refused {
        let line = text.lines().take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER)).count() + 1;
        return Err(format!("line {line} is not {}: save the file as UTF-8", encoding.name()));
    }
    Ok(text)
}

/// The text of a spreadsheet, which Excel saves in the code page of its machine. Also returns the name of the encoding,
/// if that is a guess.
///
/// # Errors
/// As [`decode`].
pub fn decode_sheet(bytes: &[u8]) -> Result<(String, Option<&'static str>), String> {
    /// A domain of Western Europe, so that Windows-1252 wins where a few letters allow several code pages.
    const REGION: &[u8] = b"de";
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(bytes, true);
    let (text, encoding, has_foreign) = detector.guess(Some(REGION), Utf8Detection::Allow).decode(bytes);
    let is_guessed = has_foreign || encoding.output_encoding() != UTF_8;
    Ok((lines_of(&text)?, is_guessed.then(|| encoding.name())))
}

fn lines_of(text: &str) -> Result<String, String> {
    if text.starts_with("PK\x03\x04") {
        return Err("it is a ZIP file or an Excel workbook: unpack it, or save the sheet as CSV UTF-8".to_owned());
    }
    if text.contains('\0') {
        return Err(
            "it is not a text file, or UTF-16 without a byte order mark: save it as UTF-8, a sheet as CSV".to_owned()
        );
    }
    // Excel for Macintosh writes CR alone. Files that were joined each have their byte order mark.
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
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
            (b"\xff\xfea\0b".to_vec(), "is not UTF-16LE"),
            (b"\xff\xfe\0\xd8".to_vec(), "is not UTF-16LE"),
        ] {
            let refusal = decode(&bytes, Foreign::Refused).unwrap_err();
            assert!(refusal.contains(words) && refusal.contains("save"), "{refusal}");
        }
    }

    #[test]
    fn a_sheet_is_read_in_the_code_page_of_its_machine() {
        let western = [
            "Büro",
            "Süd",
            "Größe",
            "Ø",
            "Año",
            "Café",
            "São João",
            "Città",
            "Åre",
            "3°",
            "5 €",
            "a – b",
            "Nº 1",
            "Île",
        ];
        let western = western.map(|note| (note, encoding_rs::WINDOWS_1252));
        let others = [
            ("Принтер на третьем этаже, бухгалтерия", encoding_rs::WINDOWS_1251),
            ("三階のプリンター、経理部の複合機です", encoding_rs::SHIFT_JIS),
        ];
        for (note, encoding) in western.into_iter().chain(others) {
            let text = format!("address;note\n10.20.31.7;{note}\n");
            assert_eq!(decode_sheet(&encoding.encode(&text).0).unwrap(), (text.clone(), Some(encoding.name())));
            assert_eq!(decode_sheet(text.as_bytes()).unwrap(), (text.clone(), None));
            assert_eq!(decode_sheet(&notepad(&text, u16::to_le_bytes)).unwrap(), (text, None));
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
