//! Identifies the peer of a connection, by a certificate that the cluster's authority signed or, on the local socket,
//! by the user id from the kernel.

use posthouse_runtime::shared_secret::Binding;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{IdentityRole, sha256_hex};

/// The identity of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// Another member.
    Node {
        /// Its name.
        name: String,
    },
    /// A front.
    Front {
        /// Its name.
        name: String,
    },
    /// An administrator.
    Admin {
        /// Their name.
        name: String,
    },
    /// A process on the local socket, as identified by the kernel.
    Local {
        /// Its user id.
        uid: u32,
    },
    /// No valid client certificate.
    Anonymous,
}

impl std::fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node { name } => write!(f, "node:{name}"),
            Self::Front { name } => write!(f, "front:{name}"),
            Self::Admin { name } => write!(f, "{name}"),
            Self::Local { uid } => write!(f, "local:{uid}"),
            Self::Anonymous => f.write_str("anonymous"),
        }
    }
}

/// The identity and address of a caller, stored in the extensions of every request.
#[derive(Clone, Debug)]
pub struct PeerInfo {
    pub identity: PeerIdentity,
    /// `address:port`, or `unix`.
    pub from: String,
    /// SHA-256 of the public key in its certificate, in hexadecimal; empty without one.
    pub key: String,
    /// The exporter value of its TLS connection, for proofs of secrets.
    pub binding: Option<Binding>,
}

/// SHA-256 of the public key (SubjectPublicKeyInfo) in a certificate, in hexadecimal. It identifies the holder, because
/// names can be used again. Empty if the certificate cannot be read.
#[must_use]
pub fn public_key_sha256(der: &[u8]) -> String {
    X509Certificate::from_der(der).map(|(_, parsed)| sha256_hex(parsed.public_key().raw)).unwrap_or_default()
}

/// Reads role and name from a certificate that is verified against the cluster's authority.
///
/// Returns [`PeerIdentity::Anonymous`] for a certificate of another cluster or without a known role. The same authority
/// also signs server certificates for devices, which identify no caller.
#[must_use]
pub fn certificate_identity(der: &[u8], cluster_id: &str) -> PeerIdentity {
    let Ok((_, parsed)) = X509Certificate::from_der(der) else { return PeerIdentity::Anonymous };
    let subject = parsed.subject();
    let text = |attribute: Option<&x509_parser::x509::AttributeTypeAndValue<'_>>| {
        attribute.and_then(|attribute| attribute.as_str().ok()).unwrap_or_default().to_owned()
    };
    if text(subject.iter_organization().next()) != cluster_id {
        return PeerIdentity::Anonymous;
    }
    let name = text(subject.iter_common_name().next());
    match IdentityRole::parse(&text(subject.iter_organizational_unit().next())) {
        Some(IdentityRole::Node) => PeerIdentity::Node { name },
        Some(IdentityRole::Front) => PeerIdentity::Front { name },
        Some(IdentityRole::Admin) => PeerIdentity::Admin { name },
        None => PeerIdentity::Anonymous,
    }
}

/// The id of the cluster that a certificate claims to be of.
#[must_use]
pub fn certificate_cluster_id(der: &[u8]) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let id = parsed.subject().iter_organization().next()?.as_str().ok()?;
    Some(id.to_owned())
}

/// Start of validity of the first certificate of a chain, in unix milliseconds.
#[must_use]
pub fn certificate_starts_at_ms(chain_pem: &str) -> Option<i64> {
    let der = CertificateDer::from_pem_slice(chain_pem.as_bytes()).ok()?;
    X509Certificate::from_der(&der)
        .ok()
        .map(|(_, parsed)| parsed.validity().not_before.timestamp().saturating_mul(1000))
}

/// End of validity of a certificate, in unix milliseconds.
#[must_use]
pub fn certificate_expires_at_ms(der: &[u8]) -> Option<i64> {
    X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed.validity().not_after.timestamp().saturating_mul(1000))
}
