//! Identities in the cluster: its certificate authority, the identity files of a machine, join tokens, and encryption
//! of secrets before they enter the log. It identifies callers and never decides what they may do.

mod authority;
mod identity;
mod import;
mod peer;
mod request;
mod seal;
mod seen;
mod server_names;
mod token;

pub use authority::{
    Authority, IssuedKey, KeyType, PkiError, SUBMISSION_CERTIFICATE_NAME, certificate_details, first_certificate,
    is_issued_by, is_renewal_due,
};
pub use identity::{Identity, IdentityError, IdentityRole, Redacted, chain_public_key};
pub use import::{CheckedCertificate, ImportError, can_serve, check_certificate};
pub use peer::{
    PeerIdentity, PeerInfo, certificate_cluster_id, certificate_expires_at_ms, certificate_identity,
    certificate_starts_at_ms, public_key_sha256,
};
pub use request::{key_pem, request_key, request_pem};
pub use seal::{CA_KEY_CONTEXT, DataKey, SealError, refresh_token_context};
pub use seen::{SeenIdentities, SeenIdentity};
pub use server_names::{exact_names, server_names};
pub use token::{JoinTokenText, TokenError};

/// Every member's certificate has this name besides its own, so that an administrator can connect to any member.
pub const MEMBER_DNS_NAME: &str = "node.posthouse.internal";

/// The name that only this member's certificate has.
#[must_use]
pub fn member_dns_name(node: &str) -> String {
    format!("{node}.{MEMBER_DNS_NAME}")
}

/// SHA-256 in hexadecimal.
#[must_use]
pub fn sha256_hex(bytes: &[u8]) -> String {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Random bytes from the system.
///
/// # Panics
/// When the system has no random numbers: no secret can be created then.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0_u8; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system's random number generator works");
    bytes
}
