//! Reads the TLS versions, cipher suites and server name that a device offered from the bytes of a failed handshake,
//! because an old printer disconnects without an error. Pure; the input is untrusted.

use std::fmt;

use rustls::CipherSuite;
use rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;

use super::old::OLD_SUITES;

/// Bytes kept of a handshake. A ClientHello with post-quantum key shares has about two kilobytes.
pub const HELLO_BYTES_MAX: usize = 8 * 1024;
/// More versions than exist.
const VERSIONS_MAX: usize = 16;

/// A protocol version as sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OfferedVersion(pub u16);

impl OfferedVersion {
    /// RFC 2246.
    pub const TLS10: Self = Self(0x0301);
    /// RFC 5246.
    pub const TLS12: Self = Self(0x0303);
    /// RFC 8446.
    pub const TLS13: Self = Self(0x0304);
}

impl fmt::Display for OfferedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0x0002 => f.write_str("SSL 2.0"),
            0x0300 => f.write_str("SSL 3.0"),
            0x0301 => f.write_str("TLS 1.0"),
            0x0302 => f.write_str("TLS 1.1"),
            0x0303 => f.write_str("TLS 1.2"),
            0x0304 => f.write_str("TLS 1.3"),
            other => write!(f, "0x{other:04x}"),
        }
    }
}

/// Whether a device offered a cipher suite of this server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OfferedCiphers {
    /// Yes, or there was no complete ClientHello.
    #[default]
    Usable,
    /// No: all its suites encrypt the key with the server's RSA key, which rustls does not support. Old printers do
    /// that.
    OnlyRsaKeyExchange,
    /// No, for another reason.
    Unusable,
}

impl OfferedCiphers {
    /// Reads the list of a ClientHello.
    fn read(list: &[u8]) -> Self {
        let numbers = list.as_chunks().0.iter().copied().map(u16::from_be_bytes);
        // Signals (RFC 5746 §3.3, RFC 7507 §2) and GREASE (RFC 8701) are no suites.
        let mut suites = numbers.filter(|number| !matches!(number, 0x00ff | 0x5600) && number & 0x0f0f != 0x0a0a);
        let is_ours = |suite: u16| DEFAULT_CIPHER_SUITES.iter().any(|ours| ours.suite() == CipherSuite::from(suite));
        if suites.clone().any(is_ours) {
            Self::Usable
        } else if suites.all(has_rsa_key_exchange) {
            Self::OnlyRsaKeyExchange
        } else {
            Self::Unusable
        }
    }
}

/// The suites `TLS_RSA_…` in the registry of IANA.
fn has_rsa_key_exchange(suite: u16) -> bool {
    matches!(
        suite,
        0x0001..=0x000a
            | 0x002f
            | 0x0035
            | 0x003b..=0x003d
            | 0x0041
            | 0x0084
            | 0x0096
            | 0x009c
            | 0x009d
            | 0x00ba
            | 0x00c0
            | 0xc09c
            | 0xc09d
            | 0xc0a0
            | 0xc0a1
    )
}

/// What a ClientHello offers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hello {
    /// Offered versions, oldest first; empty if there was no complete ClientHello.
    pub versions: Vec<OfferedVersion>,
    pub ciphers: OfferedCiphers,
    /// It has no suite of a connector with old TLS either: for example only RC4, or only DHE.
    pub lacks_old_ciphers: bool,
    /// It names signature algorithms, all with SHA-1 or MD5 (RFC 5246 §7.4.1.4.1).
    pub has_only_sha1: bool,
    /// The requested server name (SNI).
    pub server_name: Option<String>,
}

impl Hello {
    /// Whether it offers only versions below TLS 1.2, or no cipher suite or signature of this server.
    #[must_use]
    pub fn is_weak(&self) -> bool {
        let is_old = self.versions.iter().all(|version| *version < OfferedVersion::TLS12);
        !self.versions.is_empty() && (is_old || self.has_only_sha1 || self.ciphers != OfferedCiphers::Usable)
    }

    /// Reads a ClientHello. Other bytes give an empty result.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Self {
        ssl2(bytes).or_else(|| client_hello(&handshake(bytes))).unwrap_or_default()
    }
}

/// An SSL 2.0 hello, which clients of newer versions may also send first (RFC 5246 appendix E.2).
fn ssl2(bytes: &[u8]) -> Option<Hello> {
    let (&[first, _, kind, major, minor], _) = bytes.split_first_chunk::<5>()?;
    if first & 0x80 == 0 || kind != 1 {
        return None;
    }
    let highest = u16::from_be_bytes([major, minor]);
    let versions = match highest {
        0x0002 => vec![OfferedVersion(2)],
        0x0300..=0x0303 => (0x0300..=highest).map(OfferedVersion).collect(),
        _ => return None,
    };
    Some(Hello { versions, ..Hello::default() })
}

/// Joins the handshake message from its records (RFC 8446 §5.1: a ClientHello may span several).
fn handshake(bytes: &[u8]) -> Vec<u8> {
    let (mut rest, mut whole) = (bytes, Vec::new());
    while let Some((&[22, 3, _, high, low], after)) = rest.split_first_chunk::<5>() {
        let length = usize::from(u16::from_be_bytes([high, low])).min(after.len());
        let (fragment, next) = after.split_at(length);
        whole.extend_from_slice(fragment);
        rest = next;
    }
    whole
}

/// Reads fields from the start of a message.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// A big-endian number of up to four octets.
    fn number(&mut self, octets: usize) -> Option<usize> {
        let taken = self.take(octets)?;
        Some(taken.iter().fold(0, |number, octet| (number << 8) | usize::from(*octet)))
    }

    /// A field that follows its length.
    fn field(&mut self, octets: usize) -> Option<&'a [u8]> {
        let length = self.number(octets)?;
        self.take(length)
    }
}

/// RFC 8446 §4.1.2.
fn client_hello(message: &[u8]) -> Option<Hello> {
    let mut outer = Reader(message);
    if outer.number(1)? != 1 {
        return None;
    }
    let mut hello = Reader(outer.field(3)?);
    let legacy = u16::try_from(hello.number(2)?).ok()?;
    hello.take(32)?;
    hello.field(1)?;
    let list = hello.field(2)?;
    let ciphers = OfferedCiphers::read(list);
    let lacks_old_ciphers = !list.as_chunks().0.iter().any(|suite| OLD_SUITES.contains(&u16::from_be_bytes(*suite)));
    hello.field(1)?;
    let mut found = Hello { versions: up_to(legacy), ciphers, lacks_old_ciphers, ..Hello::default() };
    let Some(extensions) = hello.field(2) else { return Some(found) };
    let mut extensions = Reader(extensions);
    while let (Some(kind), Some(body)) = (extensions.number(2), extensions.field(2)) {
        match kind {
            0 => found.server_name = server_name(body),
            13 => found.has_only_sha1 = body.iter().step_by(2).skip(1).all(|hash| *hash <= 2),
            43 => found.versions = supported_versions(body),
            _ => {}
        }
    }
    Some(found)
}

/// Without `supported_versions`, a client offers its highest version and all below (RFC 8446 appendix D). The highest
/// one decides what could have been negotiated.
fn up_to(highest: u16) -> Vec<OfferedVersion> {
    match highest {
        0x0300..=0x0303 => vec![OfferedVersion(highest)],
        _ => Vec::new(),
    }
}

/// RFC 8446 §4.2.1. GREASE (RFC 8701) is left out.
fn supported_versions(body: &[u8]) -> Vec<OfferedVersion> {
    let list = Reader(body).field(1).unwrap_or_default();
    let numbers = list.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    let mut versions: Vec<OfferedVersion> =
        numbers.filter(|number| number >> 8 == 3 || *number == 2).take(VERSIONS_MAX).map(OfferedVersion).collect();
    versions.sort();
    versions.dedup();
    versions
}

/// RFC 6066 §3: the first host name, if it is safe to log.
fn server_name(body: &[u8]) -> Option<String> {
    let mut list = Reader(Reader(body).field(2)?);
    while let (Some(kind), Some(name)) = (list.number(1), list.field(2)) {
        let plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        if kind == 0 && (1..=255).contains(&name.len()) && name.iter().all(plain) {
            return std::str::from_utf8(name).ok().map(str::to_ascii_lowercase);
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    fn extension(kind: u16, body: &[u8]) -> Vec<u8> {
        let mut out = kind.to_be_bytes().to_vec();
        out.extend(u16::try_from(body.len()).unwrap().to_be_bytes());
        out.extend(body);
        out
    }

    /// A ClientHello with these cipher suites and without extensions.
    pub(in super::super) fn hello_with(legacy: u16, ciphers: &[u16]) -> Vec<u8> {
        message_with(legacy, ciphers, None)
    }

    fn message(legacy: u16, extensions: Option<&[u8]>) -> Vec<u8> {
        message_with(legacy, &[0xc02f], extensions)
    }

    fn message_with(legacy: u16, ciphers: &[u16], extensions: Option<&[u8]>) -> Vec<u8> {
        let mut body = legacy.to_be_bytes().to_vec();
        body.extend([7; 32]);
        body.push(0);
        body.extend(u16::try_from(2 * ciphers.len()).unwrap().to_be_bytes());
        body.extend(ciphers.iter().flat_map(|suite| suite.to_be_bytes()));
        body.extend([1, 0]);
        if let Some(extensions) = extensions {
            body.extend(u16::try_from(extensions.len()).unwrap().to_be_bytes());
            body.extend(extensions);
        }
        let mut out = vec![1];
        out.extend(&u32::try_from(body.len()).unwrap().to_be_bytes()[1..]);
        out.extend(body);
        out
    }

    pub(in super::super) fn records(message: &[u8], size: usize) -> Vec<u8> {
        let mut out = Vec::new();
        for fragment in message.chunks(size) {
            out.extend([22, 3, 1]);
            out.extend(u16::try_from(fragment.len()).unwrap().to_be_bytes());
            out.extend(fragment);
        }
        out
    }

    fn words(hello: &Hello) -> Vec<String> {
        hello.versions.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn an_old_device_is_known_by_its_hello() {
        for (legacy, name) in [(0x0300, "SSL 3.0"), (0x0301, "TLS 1.0"), (0x0302, "TLS 1.1")] {
            let hello = Hello::read(&records(&message(legacy, None), 4096));
            assert_eq!(words(&hello), [name]);
            assert!(hello.is_weak());
        }
        let hello = Hello::read(&records(&message(0x0303, None), 4096));
        assert_eq!(words(&hello), ["TLS 1.2"]);
        assert!(!hello.is_weak());
        assert_eq!(words(&Hello::read(&[0x80, 0x2e, 1, 3, 1, 0, 0x15])), ["SSL 3.0", "TLS 1.0"]);
        assert!(Hello::read(&[0x80, 0x2e, 1, 0, 2, 0, 0x15]).is_weak());
    }

    #[test]
    fn a_device_without_a_common_cipher_is_weak() {
        let read = |ciphers: &[u16]| Hello::read(&records(&hello_with(0x0303, ciphers), 4096));
        for (ciphers, offered) in [
            (&[0x002f, 0x000a, 0x00ff][..], OfferedCiphers::OnlyRsaKeyExchange),
            (&[0x0033, 0x002f], OfferedCiphers::Unusable),
            (&[0x2a2a, 0xc013], OfferedCiphers::Unusable),
            (&[0x2a2a, 0x002f, 0xc030], OfferedCiphers::Usable),
            (&[0x1301], OfferedCiphers::Usable),
        ] {
            let hello = read(ciphers);
            assert_eq!((hello.ciphers, hello.is_weak()), (offered, offered != OfferedCiphers::Usable), "{ciphers:x?}");
        }
    }

    #[test]
    fn supported_versions_and_the_name_are_read_from_any_fragmentation() {
        let mut extensions = extension(0, b"\0\x0f\0\0\x0cSMTP.example");
        extensions.extend(extension(43, &[8, 0x7a, 0x7a, 3, 4, 3, 3, 3, 1]));
        let whole = message(0x0303, Some(&extensions));
        for size in [1, 2, 5, 40, 4096] {
            let hello = Hello::read(&records(&whole, size));
            assert_eq!(words(&hello), ["TLS 1.0", "TLS 1.2", "TLS 1.3"], "fragments of {size}");
            assert_eq!(hello.server_name.as_deref(), Some("smtp.example"));
            assert!(!hello.is_weak());
        }
        let old = extension(43, &[4, 3, 1, 3, 2]);
        assert!(Hello::read(&records(&message(0x0303, Some(&old)), 4096)).is_weak());
    }

    #[test]
    fn what_is_no_hello_says_nothing() {
        let whole = records(&message(0x0301, None), 4096);
        for end in 0..whole.len() {
            assert!(Hello::read(&whole[..end]).versions.is_empty(), "{end}");
        }
        for bytes in
            [&b"EHLO printer\r\n"[..], b"GET / HTTP/1.1\r\n", b"", &[22, 3, 1, 0xff, 0xff], &[0x80, 0, 2, 3, 1]]
        {
            let hello = Hello::read(bytes);
            assert!(hello.versions.is_empty() && !hello.is_weak(), "{bytes:?}");
        }
        let steering = extension(0, b"\0\x08\0\0\x05a\x1b[0m");
        assert_eq!(Hello::read(&records(&message(0x0303, Some(&steering)), 4096)).server_name, None);
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..600), size in 1_usize..50) {
            let _ = Hello::read(&bytes);
            let _ = Hello::read(&records(&bytes, size));
            let mut looks_right = message(0x0303, Some(&bytes));
            let _ = Hello::read(&records(&looks_right, size));
            looks_right.truncate(looks_right.len() / 2);
            let _ = Hello::read(&records(&looks_right, size));
        }
    }
}
