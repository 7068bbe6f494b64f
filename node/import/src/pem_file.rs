//! Certificates and private keys in files: PEM, DER and PKCS#7. The cluster gets the PEM blocks that it needs and nothing
//! else. Other kinds of files are refused with the command that converts them, and so is every block that would be
//! skipped: a missing CA is noticed only when its devices are refused.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pkcs8::EncryptedPrivateKeyInfoRef;
use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_proto::problem::{Exit, code};
use posthouse_runtime::text_file::{self, Foreign};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::{Any, Class, FromBer, Tag};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The cluster has the same limit.
pub(crate) const FILE_BYTES_MAX: u64 = 256 * 1024;
const ENCRYPTED_KEY: &str = "ENCRYPTED PRIVATE KEY";

/// Kinds of binary files that have certificates or keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Binary {
    Certificate,
    PrivateKey,
    EncryptedKey,
    /// `.pfx`, `.p12`.
    Pkcs12,
    /// `.p7b`.
    Pkcs7,
    JavaKeyStore,
}

/// One block of a PEM file.
struct Block {
    label: String,
    line: usize,
    /// With its first and last line.
    text: String,
}

impl Block {
    fn new(label: &str, line: usize, der: &[u8]) -> Self {
        Self { label: label.to_owned(), line, text: pem(label, der) }
    }

    fn der(&self) -> Option<Vec<u8>> {
        STANDARD.decode(self.text.lines().filter(|line| !line.starts_with("-----")).collect::<String>()).ok()
    }
}

/// The certificates of a file, all of them.
///
/// # Errors
/// When the file has another kind, no certificate, or a block that is not understood.
pub fn certificates(path: &Path) -> Result<String, InputError> {
    certificates_in(path, &read(path)?)
}

/// As [`certificates`], for a file that was read. It may be a pipe, which cannot be read twice.
pub fn certificates_in(path: &Path, bytes: &[u8]) -> Result<String, InputError> {
    Ok(each_certificate(path, bytes)?.concat())
}

/// The PEM block of each certificate in a file.
pub(crate) fn each_certificate(path: &Path, bytes: &[u8]) -> Result<Vec<String>, InputError> {
    let blocks = blocks(path, bytes)?;
    let mut pem = Vec::new();
    for Block { label, line, text } in &blocks {
        match label.as_str() {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                let text = text.replace(" X509 CERTIFICATE-----", " CERTIFICATE-----");
                let der = CertificateDer::from_pem_slice(text.as_bytes()).ok();
                if der.is_none_or(|der| X509Certificate::from_der(&der).is_err()) {
                    let cause = format!("the certificate that begins in line {line} is damaged");
                    return Err(refused(path, cause, "copy the file again"));
                }
                pem.push(text);
            }
            // Many programs keep the key with its certificate.
            label if label.ends_with("PRIVATE KEY") || label.ends_with("PARAMETERS") => {}
            "TRUSTED CERTIFICATE" => {
                let cause = format!("line {line} begins a certificate in OpenSSL's own format");
                let convert = command!("openssl storeutl -certs -out", target(path).display(), path.display());
                return Err(refused(path, cause, convert.to_string()));
            }
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
                let cause = format!("line {line} begins a certificate request, not a certificate");
                return Err(refused(path, cause, "use the file that the CA sent back"));
            }
            other => {
                let cause = format!("line {line} begins a block \"{other}\", which is not a certificate");
                return Err(refused(path, cause, "remove this block from the file"));
            }
        }
    }
    match (pem.is_empty(), blocks.is_empty()) {
        (false, _) => Ok(pem),
        (true, true) => Err(refused(path, "it has no line -----BEGIN CERTIFICATE-----", "use a PEM file")),
        (true, false) => {
            let fix = "name the file with the certificate; --cert and --key may be swapped";
            Err(refused(path, "it has a private key and no certificate", fix))
        }
    }
}

/// The private key of a PEM file.
///
/// # Errors
/// When the file has another kind, no key, several, or an encrypted one.
pub fn private_key(path: &Path) -> Result<String, InputError> {
    private_key_in(path, &read(path)?)
}

/// As [`private_key`], for a file that was read.
pub fn private_key_in(path: &Path, bytes: &[u8]) -> Result<String, InputError> {
    decrypted_key(path, bytes, |_| Err(needs_conversion(path)))
}

/// As [`private_key_in`]. `password` is asked for if the key is encrypted (RFC 5958 §3).
pub(crate) fn decrypted_key<E: From<InputError>>(
    path: &Path,
    bytes: &[u8],
    password: impl Fn(&Path) -> Result<String, E>,
) -> Result<String, E> {
    let key = only_key(path, bytes)?;
    if key.label != ENCRYPTED_KEY {
        return Ok(key.text);
    }
    let (password, der) = (password(path)?, key.der().unwrap_or_default());
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(der.as_slice()).map_err(|_| needs_conversion(path))?;
    // A wrong password yields valid padding now and then.
    let plain = encrypted.decrypt(password).ok().filter(|plain| PrivateKeyDer::try_from(plain.as_bytes()).is_ok());
    let wrong =
        || refused(path, "the password is wrong, or the cipher is unknown", "try again with the right password");
    Ok(pem("PRIVATE KEY", plain.ok_or_else(wrong)?.as_bytes()))
}

fn needs_conversion(path: &Path) -> InputError {
    refused(path, "the private key has a password", converted(path, "pkey -in"))
}

fn only_key(path: &Path, bytes: &[u8]) -> Result<Block, InputError> {
    let blocks = blocks(path, bytes)?;
    let has_certificate = blocks.iter().any(|block| block.label.ends_with("CERTIFICATE"));
    let mut keys = blocks.into_iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    let Some(key) = keys.next() else {
        return Err(if has_certificate {
            let fix = "name the file with the key: --key FILE; --cert and --key may be swapped";
            refused(path, "it has a certificate and no private key", fix)
        } else {
            refused(path, "it has no private key", "use a PEM file with a line -----BEGIN PRIVATE KEY-----")
        });
    };
    if let Some(second) = keys.next() {
        let cause = format!("it has several private keys, in lines {} and {}", key.line, second.line);
        return Err(refused(path, cause, "use a file with the key of this certificate only"));
    }
    // RFC 1421 §4.6.1.1: old encrypted keys have the same label as others.
    if key.text.contains("\nProc-Type: 4,ENCRYPTED") {
        return Err(needs_conversion(path));
    }
    if key.label == "OPENSSH PRIVATE KEY" {
        return Err(refused(path, "it is a key of SSH", "use the key for which the certificate was made"));
    }
    Ok(key)
}

/// Whether a PEM file has a private key, and whether it has anything else.
pub(crate) fn has_key_and_more(path: &Path, bytes: &[u8]) -> Result<(bool, bool), InputError> {
    let blocks = blocks(path, bytes)?;
    let is_key = |block: &Block| block.label.ends_with("PRIVATE KEY");
    Ok((blocks.iter().any(is_key), blocks.iter().any(|block| !is_key(block) && !block.label.ends_with("PARAMETERS"))))
}

/// Whether these are the octets of a PKCS#12 file (`.pfx`, `.p12`).
pub fn is_pkcs12(bytes: &[u8]) -> bool {
    binary(bytes) == Some(Binary::Pkcs12)
}

/// The error for a PKCS#12 file beside another file with a key.
pub(crate) fn has_own_key(path: &Path) -> InputError {
    let fix = format!("leave out --key, or take only the certificate: {}", converted(path, "pkcs12 -nokeys -in"));
    refused(path, "it is a PKCS#12 file (.pfx, .p12), which has its own private key", fix)
}

/// The octets of a file with certificates or keys.
///
/// # Errors
/// When it cannot be read or is too large.
pub fn read(path: &Path) -> Result<Vec<u8>, InputError> {
    text_file::read_bytes(path, FILE_BYTES_MAX)
        .map_err(|error| refused(path, error.to_string(), "use a PEM file that you may read"))
}

/// The error of a file with certificates or keys.
pub fn refused(path: &Path, cause: impl Into<String>, fix: impl Into<String>) -> InputError {
    InputError::new(Exit::Invalid, code::FILE, format!("{} cannot be used", path.display()), cause, fix)
}

/// The `openssl` command that makes a PEM file of another one. `words` end with the option for that other file.
fn converted(path: &Path, words: &'static str) -> String {
    command!("openssl").words(words).value(&path.display()).option("-out", [target(path).display()]).to_string()
}

/// The PEM file beside a file.
fn target(path: &Path) -> PathBuf {
    let mut target = path.with_extension("pem");
    if target == path {
        target = path.with_extension("new.pem");
    }
    target
}

/// RFC 7468 §2: lines of 64 characters.
pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut pem = format!("-----BEGIN {label}-----\n");
    for line in text.as_bytes().chunks(64) {
        pem.extend(line.iter().copied().map(char::from));
        pem.push('\n');
    }
    pem.push_str(&format!("-----END {label}-----\n"));
    pem
}

/// The blocks of a PEM file, or what a binary file has as such blocks.
fn blocks(path: &Path, bytes: &[u8]) -> Result<Vec<Block>, InputError> {
    if let Some(kind) = binary(bytes) {
        let (cause, fix) = match kind {
            Binary::Certificate => match X509Certificate::from_der(bytes) {
                Ok((rest, _)) if rest.trim_ascii().is_empty() => {
                    return Ok(vec![Block::new("CERTIFICATE", 1, &bytes[..bytes.len() - rest.len()])]);
                }
                _ => ("it has more data after its certificate in DER", "use one file for each certificate".to_owned()),
            },
            Binary::PrivateKey => match PrivateKeyDer::try_from(bytes) {
                Ok(PrivateKeyDer::Pkcs1(_)) => return Ok(vec![Block::new("RSA PRIVATE KEY", 1, bytes)]),
                Ok(PrivateKeyDer::Sec1(_)) => return Ok(vec![Block::new("EC PRIVATE KEY", 1, bytes)]),
                Ok(PrivateKeyDer::Pkcs8(_)) => return Ok(vec![Block::new("PRIVATE KEY", 1, bytes)]),
                _ => ("it is an unknown kind of private key in DER", converted(path, "pkey -inform der -in")),
            },
            Binary::EncryptedKey => return Ok(vec![Block::new(ENCRYPTED_KEY, 1, bytes)]),
            Binary::Pkcs7 => return pkcs7_blocks(path, 1, bytes),
            Binary::Pkcs12 => {
                let command = converted(path, "pkcs12 -nodes -in");
                ("it is a PKCS#12 file (.pfx, .p12)", format!("{command}; tls import --cert reads such a file itself"))
            }
            Binary::JavaKeyStore => {
                let convert = command!("keytool -importkeystore -deststoretype pkcs12 -destkeystore new.pfx");
                ("it is a Java key store", convert.option("-srckeystore", [path.display()]).to_string())
            }
        };
        return Err(refused(path, cause, fix));
    }
    let text = text_file::decode(bytes, Foreign::Replaced)
        .map_err(|cause| refused(path, cause, "use a PEM file with a line -----BEGIN CERTIFICATE-----"))?;
    // Files that were joined may lack a last line end.
    let text = text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    let mut blocks = Vec::new();
    for block in split(&text).map_err(|cause| refused(path, cause, "copy the file again"))? {
        // The content decides, because PKCS#7 has several labels, among them CERTIFICATE.
        match block.der().filter(|der| binary(der) == Some(Binary::Pkcs7)) {
            Some(der) => blocks.extend(pkcs7_blocks(path, block.line, &der)?),
            None => blocks.push(block),
        }
    }
    Ok(blocks)
}

fn pkcs7_blocks(path: &Path, line: usize, ber: &[u8]) -> Result<Vec<Block>, InputError> {
    let cause = "it is a PKCS#7 file (.p7b) that is damaged or has no certificate";
    let all = pkcs7_certificates(ber).ok_or_else(|| refused(path, cause, "copy the file again"))?;
    Ok(all.into_iter().map(|der| Block::new("CERTIFICATE", line, der)).collect())
}

/// RFC 2315 §7 and §9.1: `SignedData` is the field `[0]` of `ContentInfo`, and has the certificates in its own field `[0]`.
fn pkcs7_certificates(ber: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = field_zero(field_zero(ber)?)?;
    let mut all = Vec::new();
    loop {
        let (after, _) = X509Certificate::from_der(rest).ok()?;
        all.push(&rest[..rest.len() - after.len()]);
        if after.is_empty() {
            return Some(all);
        }
        rest = after;
    }
}

/// The content of the field `[0]` of a SEQUENCE.
fn field_zero(sequence: &[u8]) -> Option<&[u8]> {
    let mut rest = Any::from_ber(sequence).ok()?.1.data;
    loop {
        let (after, field) = Any::from_ber(rest).ok()?;
        if field.class() == Class::ContextSpecific && field.tag() == Tag(0) {
            return Some(field.data);
        }
        rest = after;
    }
}

/// The blocks of a PEM text. Lines between them are comments (RFC 7468 §2).
fn split(text: &str) -> Result<Vec<Block>, String> {
    let (mut found, mut open) = (Vec::new(), None::<Block>);
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        let label = |edge: &str| line.strip_prefix(edge).and_then(|rest| rest.strip_suffix("-----"));
        let is_damaged = line.contains("-----BEGIN") || line.contains("BEGIN ") && line.contains("CERTIFICATE");
        if label("-----BEGIN ").is_none() && is_damaged {
            return Err(format!("line {} is not exactly -----BEGIN CERTIFICATE-----", index + 1));
        }
        if let Some(label) = label("-----BEGIN ") {
            if let Some(before) = open {
                return Err(format!("the block that begins in line {} has no end", before.line));
            }
            open = Some(Block { label: label.to_owned(), line: index + 1, text: String::new() });
        }
        let Some(block) = &mut open else { continue };
        block.text.push_str(line);
        block.text.push('\n');
        if let Some(label) = label("-----END ") {
            if label != block.label {
                return Err(format!("the block that begins in line {} has no end", block.line));
            }
            found.extend(open.take());
        }
    }
    match open {
        Some(block) => Err(format!("the block that begins in line {} has no end", block.line)),
        None => Ok(found),
    }
}

/// The kind of a binary file, from its first elements; `None` for text and for what is not known.
fn binary(bytes: &[u8]) -> Option<Binary> {
    if bytes.starts_with(&[0xfe, 0xed, 0xfe, 0xed]) {
        return Some(Binary::JavaKeyStore);
    }
    // All others are an ASN.1 SEQUENCE. Its length takes one octet, or as many more as the first one says.
    let (&[tag, length], _) = bytes.split_first_chunk::<2>()?;
    let skipped = if length < 0x80 { 2 } else { 2 + usize::from(length & 0x7f) };
    let content = bytes.get(skipped..).filter(|_| tag == 0x30)?;
    /// The object identifier 1.2.840.113549.1.7.2, signedData (RFC 2315 §14).
    const SIGNED_DATA: [u8; 11] = [0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07, 0x02];
    match content {
        // RFC 7292 §4: version 3. Keys have version 0 or 1 (RFC 5958 §2, RFC 8017 §A.1.2, RFC 5915 §3).
        [0x02, 0x01, 3, ..] => Some(Binary::Pkcs12),
        [0x02, 0x01, 0 | 1, ..] => Some(Binary::PrivateKey),
        _ if content.starts_with(&SIGNED_DATA) => Some(Binary::Pkcs7),
        _ if X509Certificate::from_der(bytes).is_ok() => Some(Binary::Certificate),
        // RFC 5958 §3: the algorithm, a SEQUENCE with an object identifier, and then the encrypted key.
        [0x30, _, 0x06, ..] => Some(Binary::EncryptedKey),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::PathBuf;
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;

    fn certificate(name: &str) -> (String, String) {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    struct Folder(TempDir);

    impl Folder {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
            let path = self.0.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path
        }

        /// Runs the command that a refusal proposes, and returns the file that it makes.
        fn repair(&self, failure: &InputError) -> PathBuf {
            let command = failure.0.fix.split(';').next().unwrap();
            assert!(command.starts_with("openssl "), "{failure}");
            let done = Command::new("sh").args(["-c", &format!("{command} 2>&1")]).output().unwrap();
            assert!(done.status.success(), "{command}: {}", String::from_utf8_lossy(&done.stdout));
            PathBuf::from(command.split_once("-out ").unwrap().1.split(' ').next().unwrap())
        }
    }

    fn count(pem: &str) -> usize {
        CertificateDer::pem_slice_iter(pem.as_bytes()).filter(Result::is_ok).count()
    }

    #[test]
    fn every_certificate_of_a_file_is_used() {
        let folder = Folder::new();
        let ((first, key), (second, _)) = (certificate("a.example"), certificate("b.example"));
        let both = format!("{first}{second}");
        let utf_16: Vec<u8> = format!("\u{feff}{both}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let with_names = [b"friendlyName: B\xfcro\n".as_slice(), both.as_bytes()].concat();
        for bytes in [
            both.clone().into_bytes(),
            format!("\u{feff}{both}").into_bytes(),
            both.replace('\n', "\r\n").into_bytes(),
            both.replace('\n', "\n  ").into_bytes(),
            format!("\u{feff}{first}\u{feff}{second}").into_bytes(),
            utf_16,
            with_names,
            format!("{first}{key}{second}").into_bytes(),
            both.replacen(" CERTIFICATE", " X509 CERTIFICATE", 2).into_bytes(),
        ] {
            let found = certificates(&folder.file("ca.pem", &bytes)).unwrap();
            assert_eq!(found, both, "{}", String::from_utf8_lossy(&bytes));
        }
    }

    #[test]
    fn no_block_is_skipped() {
        let folder = Folder::new();
        let (first, key) = certificate("a.example");
        let body = |pem: &str| pem.lines().nth(1).unwrap().to_owned();
        for (text, words) in [
            (format!("{first}{}", first.replace(" CERTIFICATE", " TRUSTED CERTIFICATE")), "OpenSSL's own format"),
            (format!("{first}{}", first.replace(" CERTIFICATE", " X509 CRL")), "a block \"X509 CRL\""),
            (format!("{first}{}", first.replace(&body(&first), "")), "is damaged"),
            (format!("{first}{}", first.replace("-----END", "----END")), "has no end"),
            (format!("{first}{}", first.replace("-----BEGIN", "> -----BEGIN")), "is not exactly"),
            (format!("{first}{}", first.replace("-----BEGIN", "—–BEGIN")), "is not exactly"),
            (first.replace('\n', "\\n"), "is not exactly"),
            (first.replace(" CERTIFICATE", " CERTIFICATE REQUEST"), "a certificate request"),
            (key.clone(), "a private key and no certificate"),
            ("first".to_owned(), "no line -----BEGIN CERTIFICATE-----"),
            (String::new(), "no line -----BEGIN CERTIFICATE-----"),
        ] {
            let failure = certificates(&folder.file("ca.pem", &text)).unwrap_err();
            assert!(failure.to_string().contains(words), "{words}: {failure:?}");
        }
    }

    #[test]
    fn a_key_is_one_and_has_no_password() {
        let folder = Folder::new();
        let (certificate, key) = certificate("a.example");
        let both = folder.file("both.pem", format!("{certificate}{key}"));
        assert_eq!(private_key(&both).unwrap(), key.replace("\r\n", "\n"));
        for (text, words) in [
            (certificate, "a certificate and no private key"),
            (format!("{key}{key}"), "several private keys, in lines 1 and "),
            (key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "has a password"),
            (key.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n", 1), "has a password"),
        ] {
            let failure = private_key(&folder.file("key.pem", text)).unwrap_err();
            assert!(failure.to_string().contains(words), "{words}: {failure:?}");
        }
    }

    #[test]
    fn the_proposed_command_makes_the_right_file() {
        crate::needs!("openssl");
        let folder = Folder::new();
        let ((first, key), (second, _)) = (certificate("a.example"), certificate("b.example"));
        let pem = folder.file("all.pem", format!("{first}{second}"));
        let key_file = folder.file("key.pem", &key);
        let openssl = |arguments: &str, to: &str| {
            let target = folder.0.path().join(to);
            let done = Command::new("openssl").args(arguments.split(' ')).arg("-out").arg(&target).output().unwrap();
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
            target
        };
        let (pem, key_path) = (pem.display(), key_file.display());
        let trusted = openssl(&format!("x509 -in {pem} -trustout -addtrust clientAuth"), "trusted.crt");
        let made = folder.repair(&certificates(&trusted).unwrap_err());
        assert_eq!(count(&certificates(&made).unwrap()), 1);
        let encrypted = openssl(&format!("pkcs8 -topk8 -in {key_path} -outform der -passout pass:x"), "encrypted.key");
        let refusal = private_key(&encrypted).unwrap_err().to_string();
        assert!(refusal.contains("has a password") && refusal.contains("openssl pkey"), "{refusal}");
    }
}
