//! When the certificates of members, fronts and administrators end, as far as this node has seen them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::{IdentityRole, PeerIdentity, PeerInfo};

/// More identities than a cluster has; further ones are ignored.
const IDENTITIES_MAX: usize = 4096;

/// The identities that this node has seen: its own, and those with which others have connected to it. Members and
/// fronts connect to each node, so it knows theirs; of administrators it knows only those who use it.
#[derive(Debug, Default)]
pub struct SeenIdentities(Mutex<BTreeMap<String, SeenIdentity>>);

/// The certificate for a public key.
#[derive(Clone, Debug)]
pub struct SeenIdentity {
    pub role: IdentityRole,
    pub name: String,
    pub expires_at_ms: i64,
}

impl SeenIdentities {
    /// Notes until when (unix milliseconds) the certificate for a public key (SHA-256 in hexadecimal) is valid.
    pub fn note(&self, role: IdentityRole, name: &str, key: &str, expires_at_ms: i64) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() < IDENTITIES_MAX || seen.contains_key(key) {
            seen.insert(key.to_owned(), SeenIdentity { role, name: name.to_owned(), expires_at_ms });
        }
    }

    /// Notes the certificate of a caller.
    pub(crate) fn note_peer(&self, peer: &PeerInfo, expires_at_ms: i64) {
        match &peer.identity {
            PeerIdentity::Node { name } => self.note(IdentityRole::Node, name, &peer.key, expires_at_ms),
            PeerIdentity::Front { name } => self.note(IdentityRole::Front, name, &peer.key, expires_at_ms),
            PeerIdentity::Admin { name } => self.note(IdentityRole::Admin, name, &peer.key, expires_at_ms),
            PeerIdentity::Local { .. } | PeerIdentity::Anonymous => {}
        }
    }

    /// Each public key with its certificate.
    #[must_use]
    pub fn all(&self) -> BTreeMap<String, SeenIdentity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
