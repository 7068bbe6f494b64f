//! Encrypts ("seals") secrets with the cluster's data key (AES-256-GCM) before they are proposed, so that logs,
//! snapshots and backups never contain them in clear text. The context, which names the secret's purpose, is
//! authenticated too, so that one secret cannot be used in place of another. Secrets of objects have their contexts in
//! [`SecretName`](posthouse_policy::state::SecretName).

use std::sync::{Arc, PoisonError, RwLock};

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_policy::state::SealedSecret;

/// Context of the authority's private key.
pub const CA_KEY_CONTEXT: &str = "ca-key";

/// Context of a refresh token that a provider has given for a route.
#[must_use]
pub fn refresh_token_context(route: &str) -> String {
    format!("refresh-token:{route}")
}

/// Bytes of one key.
const KEY_BYTES: usize = 32;
/// More keys than rotations of the CA in the life of a cluster.
const KEYS_MAX: usize = 64;

/// The cluster's data keys, the newest first. Every node has them in its data directory (mode 0600); no log or snapshot
/// contains them. Secrets are sealed with the newest. The others open what the history still has. Clones share the
/// keys.
#[derive(Clone)]
pub struct DataKey(Arc<RwLock<Vec<[u8; KEY_BYTES]>>>);

/// A secret cannot be decrypted: the key is another cluster's, or the state is damaged. Retrying does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a sealed secret cannot be opened with this cluster's data key")]
pub struct SealError;

impl std::fmt::Debug for DataKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DataKey(<redacted>)")
    }
}

impl DataKey {
    #[must_use]
    pub fn generate() -> Self {
        Self(Arc::new(RwLock::new(vec![super::random()])))
    }

    /// Uses existing keys.
    ///
    /// # Errors
    /// When there is no key, or a part of one.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SealError> {
        let (keys, rest) = bytes.as_chunks::<KEY_BYTES>();
        if keys.is_empty() || keys.len() > KEYS_MAX || !rest.is_empty() {
            return Err(SealError);
        }
        Ok(Self(Arc::new(RwLock::new(keys.to_vec()))))
    }

    fn keys(&self) -> Vec<[u8; KEY_BYTES]> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// All keys, for the key file and for a joining node.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.keys().concat()
    }

    /// The newest key.
    #[must_use]
    pub fn newest(&self) -> [u8; KEY_BYTES] {
        self.keys().first().copied().unwrap_or_default()
    }

    /// The same keys and a newer one. Does not change this keyring.
    #[must_use]
    pub fn with_new_key(&self) -> Self {
        let mut keys = vec![super::random()];
        keys.extend(self.keys());
        keys.truncate(KEYS_MAX);
        Self(Arc::new(RwLock::new(keys)))
    }

    /// Takes over the keys of `other`, in this keyring and all its clones.
    pub fn replace(&self, other: &Self) {
        let keys = other.keys();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = keys;
    }

    /// Encrypts `secret` for `context`.
    ///
    /// # Errors
    /// When the secret is too long for the cipher (64 GiB).
    pub fn seal(&self, context: &str, secret: &[u8]) -> Result<SealedSecret, SealError> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, &self.newest()).map_err(|_| SealError)?;
        let mut sealed = secret.to_vec();
        let nonce = key.seal_in_place_append_tag(Aad::from(context.as_bytes()), &mut sealed).map_err(|_| SealError)?;
        let mut bytes = nonce.as_ref().to_vec();
        bytes.extend(sealed);
        Ok(SealedSecret(STANDARD.encode(bytes)))
    }

    /// Decrypts a secret that was encrypted for the same `context`.
    ///
    /// # Errors
    /// When the key, the context or the data does not match.
    pub fn open(&self, context: &str, sealed: &SealedSecret) -> Result<Vec<u8>, SealError> {
        let bytes = STANDARD.decode(&sealed.0).map_err(|_| SealError)?;
        let (nonce, rest) = bytes.split_at_checked(NONCE_LEN).ok_or(SealError)?;
        let open = |key: &[u8; KEY_BYTES]| {
            let key = RandomizedNonceKey::new(&AES_256_GCM, key).ok()?;
            let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
            let mut rest = rest.to_vec();
            let opened = key.open_in_place(nonce, Aad::from(context.as_bytes()), &mut rest).ok()?;
            Some(opened.to_vec())
        };
        self.keys().iter().find_map(open).ok_or(SealError)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn what_is_sealed_opens_with_the_same_key_and_context_only() {
        let key = DataKey::generate();
        let sealed = key.seal("ca", b"secret").unwrap();
        assert_eq!(key.open("ca", &sealed).unwrap(), b"secret");
        assert!(key.open("tls", &sealed).is_err());
        assert!(DataKey::generate().open("ca", &sealed).is_err());
        assert!(!sealed.0.contains("secret"));
    }

    #[test]
    fn a_new_key_seals_and_the_old_one_still_opens() {
        let ring = DataKey::generate();
        let (shared, before) = (ring.clone(), ring.seal("ca", b"old").unwrap());
        let (alone, next) = (DataKey::from_bytes(&ring.to_bytes()).unwrap(), ring.with_new_key());
        ring.replace(&next);
        let after = shared.seal("ca", b"new").unwrap();
        assert_eq!(shared.open("ca", &before).unwrap(), b"old");
        assert_eq!(DataKey::from_bytes(&shared.to_bytes()).unwrap().open("ca", &after).unwrap(), b"new");
        assert!(alone.open("ca", &after).is_err(), "a node that was removed before has only the old key");
        assert!(DataKey::from_bytes(&[0; 33]).is_err() && DataKey::from_bytes(&[]).is_err());
    }
}
