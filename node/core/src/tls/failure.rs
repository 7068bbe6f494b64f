//! Says why the TLS handshake of a client failed, in words that help an administrator.

use std::io;

use posthouse_proto::words::{NEEDS_ECDSA, NEEDS_RSA};
use rustls::{AlertDescription, Error, PeerIncompatible, SignatureAlgorithm};

use super::client_hello::{Hello, OfferedCiphers, OfferedVersion};

/// A client that speaks SMTP without TLS on port 465.
const EXPECTS_SMTP: &str = "no TLS: the client expects port 25 or STARTTLS on 587";
/// TLS record types (RFC 8446 §5.1).
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=24;

/// How a handshake ended.
#[derive(Debug)]
pub enum HandshakeFailure {
    /// The error of rustls or of the connection.
    Error(io::Error),
    TimedOut,
}

/// Explains `failure`. `heard` is what the client sent, `implicit_tls` whether TLS starts with the first byte,
/// `server_key` the key of the certificate that was chosen for the client.
#[must_use]
pub fn describe_failure(
    failure: &HandshakeFailure,
    heard: &[u8],
    implicit_tls: bool,
    server_key: Option<SignatureAlgorithm>,
) -> String {
    match heard.first() {
        // An SMTP client waits for the greeting.
        None if implicit_tls => return EXPECTS_SMTP.to_owned(),
        None => return "the client sent nothing after STARTTLS".to_owned(),
        // The first octet of an SSL 2.0 hello has its highest bit set.
        Some(first) if first & 0x80 != 0 || RECORD_TYPES.contains(first) => {}
        Some(_) if implicit_tls => return EXPECTS_SMTP.to_owned(),
        Some(_) => return "no TLS: the client sent plain text after STARTTLS".to_owned(),
    }
    let hello = Hello::read(heard);
    if let Some(newest) = hello.versions.last().filter(|newest| **newest < OfferedVersion::TLS12) {
        return format!("no common version: only {newest}");
    }
    match hello.ciphers {
        OfferedCiphers::Usable => {}
        OfferedCiphers::OnlyRsaKeyExchange => return "no common cipher: only RSA key exchange".to_owned(),
        OfferedCiphers::Unusable => return "no common cipher: none has both ECDHE and AEAD".to_owned(),
    }
    let error = match failure {
        HandshakeFailure::TimedOut => return "the client stopped answering".to_owned(),
        HandshakeFailure::Error(error) => error,
    };
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::AlertReceived(alert)) => refused_by_client(*alert),
        Some(Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon)) => {
            "no common elliptic curve for the key exchange".to_owned()
        }
        // The client has a cipher suite of ours, but none for this key.
        Some(Error::PeerIncompatible(
            PeerIncompatible::NoSignatureSchemesInCommon | PeerIncompatible::NoCipherSuitesInCommon,
        )) => match server_key {
            Some(SignatureAlgorithm::RSA) => NEEDS_ECDSA.to_owned(),
            _ => NEEDS_RSA.to_owned(),
        },
        Some(other) => other.to_string(),
        None if hello.versions.is_empty() => {
            "the client closed the connection before its hello was complete".to_owned()
        }
        None => "the client closed the connection; often it does not trust the certificate".to_owned(),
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
        assert_eq!(describe_failure(&generic, &rsa, true, None), "no common cipher: only RSA key exchange");
        let cbc = records(&hello_with(0x0303, &[0xc013, 0x002f]), 4096);
        assert!(describe_failure(&generic, &cbc, true, None).starts_with("no common cipher: none has"));
        let old = records(&hello_with(0x0301, &[0xc013]), 4096);
        assert_eq!(describe_failure(&generic, &old, false, None), "no common version: only TLS 1.0");
        let good = records(&hello_with(0x0303, &[0xc02f]), 4096);
        assert!(describe_failure(&generic, &good, true, None).contains("elliptic curve"));
        let distrust = rustls(Error::AlertReceived(AlertDescription::UnknownCA));
        assert!(describe_failure(&distrust, &good, true, None).contains("does not trust"));
    }

    #[test]
    fn a_client_without_tls_is_sent_to_the_right_port() {
        let corrupt = rustls(Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType));
        for heard in [&b""[..], b"EHLO printer.example\r\n", b"\r\n"] {
            for failure in [&corrupt, &HandshakeFailure::TimedOut] {
                assert_eq!(describe_failure(failure, heard, true, None), EXPECTS_SMTP, "{heard:?}");
            }
            assert!(describe_failure(&corrupt, heard, false, None).contains("after STARTTLS"), "{heard:?}");
        }
    }
}
