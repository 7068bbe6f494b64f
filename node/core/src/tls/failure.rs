//! Says why the TLS handshake of a client failed, in words that help an administrator.

use std::io;

use rustls::{AlertDescription, Error, PeerIncompatible, SignatureAlgorithm};

use super::client_hello::{Hello, OfferedCiphers, OfferedVersion};

/// A client that speaks SMTP without TLS on port 465.
const EXPECTS_SMTP: &str = "no TLS: the client expects port 25 or STARTTLS on 587";
const ONLY_SHA1: &str = "the client accepts only SHA-1 signatures";
/// TLS record types (RFC 8446 §5.1).
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=24;

/// How a handshake ended.
#[derive(Debug)]
pub enum HandshakeFailure {
    /// The error of rustls or of the connection.
    Error(io::Error),
    /// The error of a handshake with old TLS.
    OldTls(io::Error),
    TimedOut,
}

/// Why a handshake failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureCause {
    pub text: String,
    /// `rsa` or `ecdsa`, if the client would work with a certificate that has such a key.
    pub needs_key_type: Option<&'static str>,
    /// Whether the client may work on a connector with old TLS.
    pub needs_old_tls: bool,
}

impl From<&str> for FailureCause {
    fn from(text: &str) -> Self {
        Self { text: text.to_owned(), needs_key_type: None, needs_old_tls: false }
    }
}

/// Explains `failure`. `heard` is what the client sent, `implicit_tls` whether TLS starts with the first byte,
/// `server_key` the key of the certificate that was chosen for the client.
#[must_use]
pub fn describe_failure(
    failure: &HandshakeFailure,
    heard: &[u8],
    implicit_tls: bool,
    server_key: Option<SignatureAlgorithm>,
) -> FailureCause {
    match heard.first() {
        // An SMTP client waits for the greeting.
        None if implicit_tls => return EXPECTS_SMTP.into(),
        None => return "the client sent nothing after STARTTLS".into(),
        // The first octet of an SSL 2.0 hello has its highest bit set.
        Some(first) if first & 0x80 != 0 || RECORD_TYPES.contains(first) => {}
        Some(_) if implicit_tls => return EXPECTS_SMTP.into(),
        Some(_) => return "no TLS: the client sent plain text after STARTTLS".into(),
    }
    let hello = Hello::read(heard);
    let error = match failure {
        HandshakeFailure::OldTls(error) => return super::old::describe(error, &hello).as_str().into(),
        HandshakeFailure::TimedOut => return "the client stopped answering".into(),
        HandshakeFailure::Error(error) => error,
    };
    let too_old = |text: &str| FailureCause { needs_old_tls: !hello.lacks_old_ciphers, ..text.into() };
    if let Some(newest) = hello.versions.last().filter(|newest| **newest < OfferedVersion::TLS12) {
        let text = format!("no common version: only {newest}");
        return if *newest >= OfferedVersion::TLS10 { too_old(&text) } else { text.as_str().into() };
    }
    match hello.ciphers {
        OfferedCiphers::Usable if hello.has_only_sha1 => return too_old(ONLY_SHA1),
        OfferedCiphers::Usable => {}
        OfferedCiphers::OnlyRsaKeyExchange => return too_old("no common cipher: only RSA key exchange"),
        OfferedCiphers::Unusable => return too_old("no common cipher: none has both ECDHE and AEAD"),
    }
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::AlertReceived(alert)) => refused_by_client(*alert).as_str().into(),
        Some(Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon)) => {
            too_old("no common elliptic curve for the key exchange")
        }
        // RFC 5246 §7.4.1.4.1: a client without the extension means SHA-1.
        Some(Error::PeerIncompatible(PeerIncompatible::SignatureAlgorithmsExtensionRequired)) => too_old(ONLY_SHA1),
        // The client has a cipher suite of ours, but none for this key.
        Some(Error::PeerIncompatible(
            PeerIncompatible::NoSignatureSchemesInCommon | PeerIncompatible::NoCipherSuitesInCommon,
        )) => {
            let (key_type, text) = match server_key {
                Some(SignatureAlgorithm::RSA) => ("ecdsa", "the client needs an ECDSA certificate"),
                _ => ("rsa", "the client needs an RSA certificate"),
            };
            // Windows Server 2012 R2 has GCM only with ECDSA, and CBC with RSA.
            FailureCause { needs_key_type: Some(key_type), ..too_old(text) }
        }
        Some(other) => other.to_string().as_str().into(),
        None if hello.versions.is_empty() => "the client closed the connection before its hello was complete".into(),
        None => "the client closed the connection; often it does not trust the certificate".into(),
    }
}

fn refused_by_client(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA => "the client does not trust the CA of the certificate".to_owned(),
        AlertDescription::CertificateExpired => "the client calls the certificate expired; check its clock".to_owned(),
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRevoked
        | AlertDescription::UnsupportedCertificate => {
            "the client refuses the certificate: another name, or an unknown CA".to_owned()
        }
        other => format!("the client ended the handshake: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::client_hello::tests::{hello_with, records};
    use super::*;

    fn rustls(error: Error) -> HandshakeFailure {
        HandshakeFailure::Error(io::Error::new(io::ErrorKind::InvalidData, error))
    }

    #[test]
    fn the_hello_explains_before_rustls_does() {
        let generic = rustls(Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon));
        let rsa = records(&hello_with(0x0303, &[0x002f, 0x009c, 0x00ff]), 4096);
        assert_eq!(describe_failure(&generic, &rsa, true, None).text, "no common cipher: only RSA key exchange");
        let cbc = records(&hello_with(0x0303, &[0xc013, 0x002f]), 4096);
        assert!(describe_failure(&generic, &cbc, true, None).text.starts_with("no common cipher: none has"));
        let old = records(&hello_with(0x0301, &[0xc013]), 4096);
        assert_eq!(describe_failure(&generic, &old, false, None).text, "no common version: only TLS 1.0");
        let good = records(&hello_with(0x0303, &[0xc02f]), 4096);
        assert!(describe_failure(&generic, &good, true, None).text.contains("elliptic curve"));
        let distrust = rustls(Error::AlertReceived(AlertDescription::UnknownCA));
        assert!(describe_failure(&distrust, &good, true, None).text.contains("does not trust"));
    }

    #[test]
    fn a_client_without_a_common_signature_needs_the_other_key() {
        let failure = rustls(Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon));
        let hello = records(&hello_with(0x0303, &[0xc02f]), 4096);
        for (has, needs) in [(SignatureAlgorithm::RSA, "ecdsa"), (SignatureAlgorithm::ECDSA, "rsa")] {
            assert_eq!(describe_failure(&failure, &hello, true, Some(has)).needs_key_type, Some(needs));
        }
    }

    #[test]
    fn a_client_without_tls_is_sent_to_the_right_port() {
        let corrupt = rustls(Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType));
        for heard in [&b""[..], b"EHLO printer.example\r\n", b"\r\n"] {
            for failure in [&corrupt, &HandshakeFailure::TimedOut] {
                assert_eq!(describe_failure(failure, heard, true, None).text, EXPECTS_SMTP, "{heard:?}");
            }
            assert!(describe_failure(&corrupt, heard, false, None).text.contains("after STARTTLS"), "{heard:?}");
        }
    }
}
