//! Why a TLS handshake with a server failed, in words for administrators.

use std::io;

use rustls::{AlertDescription, CertificateError};

use super::open::describe;

pub(crate) const UNTRUSTED: &str = "its certificate is not from a trusted authority";
/// What rustls supports.
const NEEDED: &str = "a server needs TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20";

/// The cause of a failed handshake.
pub(crate) fn handshake_fault(error: &io::Error) -> String {
    use AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(error)) => certificate_fault(error),
        Some(rustls::Error::AlertReceived(alert @ (HandshakeFailure | InsufficientSecurity | ProtocolVersion))) => {
            format!("the server refused it ({alert:?}): {NEEDED}")
        }
        Some(rustls::Error::PeerIncompatible(_)) => format!("the server's TLS is too old: {NEEDED}"),
        // Windows sends no alert if it has no common cipher.
        None if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            format!("the server closed the connection: {NEEDED}")
        }
        _ => describe(error),
    }
}

/// What is wrong with a server's certificate.
pub(crate) fn certificate_fault(error: &CertificateError) -> String {
    // rustls has no variants for the last two errors of webpki.
    let is = |name: &str| format!("{error:?}").contains(name);
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "its certificate has expired",
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "its certificate is for other names"
        }
        // The signature is wrong if the issuer only has the name of a trusted authority.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => UNTRUSTED,
        _ if is("CaUsedAsEndEntity") => "its certificate is that of a CA, as many self-signed ones are",
        _ if is("UnsupportedCertVersion") => "its certificate has the outdated X.509 version 1",
        other => return format!("its certificate is not accepted: {other}"),
    }
    .to_owned()
}
