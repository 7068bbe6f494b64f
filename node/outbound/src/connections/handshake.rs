//! Why a TLS handshake with a server failed, in words for administrators.

use std::{fmt, io};

use rustls::{AlertDescription, CertificateError};

use super::open::describe;

/// What rustls supports.
const NEEDED: &str = "a server needs TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20";

/// The cause of a failed handshake. Those for which there is advice have a variant.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HandshakeFault {
    Untrusted,
    OtherNames,
    Closed,
    Certificate(String),
    Other(String),
}

impl fmt::Display for HandshakeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Untrusted => f.write_str("its certificate is not from a trusted authority"),
            Self::OtherNames => f.write_str("its certificate is for other names"),
            Self::Closed => write!(f, "the server closed the connection: {NEEDED}"),
            Self::Certificate(words) | Self::Other(words) => f.write_str(words),
        }
    }
}

/// Classifies the error of a handshake.
pub(crate) fn handshake_fault(error: &io::Error) -> HandshakeFault {
    use AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(error)) => certificate_fault(error),
        Some(rustls::Error::AlertReceived(alert @ (HandshakeFailure | InsufficientSecurity | ProtocolVersion))) => {
            HandshakeFault::Other(format!("the server refused it ({alert:?}): {NEEDED}"))
        }
        Some(rustls::Error::PeerIncompatible(_)) => {
            HandshakeFault::Other(format!("the server's TLS is too old: {NEEDED}"))
        }
        // Windows sends no alert if it has no common cipher.
        None if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            HandshakeFault::Closed
        }
        _ => HandshakeFault::Other(describe(error)),
    }
}

/// What is wrong with a server's certificate.
pub(crate) fn certificate_fault(error: &CertificateError) -> HandshakeFault {
    // rustls has no variants for the last two errors of webpki.
    let is = |name: &str| format!("{error:?}").contains(name);
    let other = |words: &str| HandshakeFault::Certificate(words.to_owned());
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => other("its certificate has expired"),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            other("its certificate has no subject alternative name")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            HandshakeFault::OtherNames
        }
        // The signature is wrong if the issuer only has the name of a trusted authority.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => HandshakeFault::Untrusted,
        _ if is("UnsupportedSignatureAlgorithm") => {
            other("its certificate is signed with SHA-1, or another unsupported algorithm")
        }
        _ if is("CaUsedAsEndEntity") => other("its certificate is that of a CA, as many self-signed ones are"),
        _ if is("UnsupportedCertVersion") => other("its certificate has the outdated X.509 version 1"),
        _ => HandshakeFault::Certificate(format!("its certificate is not accepted: {error}")),
    }
}
