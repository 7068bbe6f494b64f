//! The passwords of a credential and their rotation. During a rotation two are valid, so that devices can be changed
//! one by one without losing messages.

use serde::{Deserialize, Serialize};

use super::scram::ScramKeys;
use super::{Credential, VERIFIERS_MAX};
use crate::secret::HashedPassword;

/// A stored password: its hash and, if requested, its SCRAM keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    /// Unique within the credential, never reused.
    pub id: u32,
    /// The argon2id hash in PHC string format.
    pub phc: HashedPassword,
    /// When it was set, in unix milliseconds.
    #[serde(default)]
    pub created_at_ms: i64,
    /// When it expires, in unix milliseconds: the old password of a rotation with a deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<i64>,
    /// Keys for SCRAM-SHA-256, if an administrator requested them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scram: Option<ScramKeys>,
}

/// A newly hashed password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSecret {
    /// The argon2id hash in PHC string format.
    pub phc: HashedPassword,
    /// Keys for SCRAM-SHA-256, if requested.
    pub scram: Option<ScramKeys>,
    /// When, in unix milliseconds.
    pub created_at_ms: i64,
}

/// Identifies the password with which a session logged in, so that the session ends with it. A credential that was
/// deleted and created again reuses ids, but not times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SecretId {
    /// Within the credential.
    pub id: u32,
    /// When it was set, in unix milliseconds.
    pub created_at_ms: i64,
}

/// A rotation cannot start because another is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("two passwords are valid already: an earlier rotation is not finished")]
pub struct RotationUnderWay;

impl Verifier {
    /// Whether it is still valid.
    #[must_use]
    pub fn is_live(&self, now_ms: i64) -> bool {
        self.expires_at_ms.is_none_or(|at| at > now_ms)
    }

    #[must_use]
    pub fn secret_id(&self) -> SecretId {
        SecretId { id: self.id, created_at_ms: self.created_at_ms }
    }
}

impl Credential {
    /// The valid passwords, the newest last.
    pub fn live_verifiers(&self, now_ms: i64) -> impl Iterator<Item = &Verifier> {
        self.verifiers.iter().filter(move |verifier| verifier.is_live(now_ms)).take(VERIFIERS_MAX)
    }

    /// Whether the password of a session is still valid.
    #[must_use]
    pub fn is_secret_live(&self, secret: SecretId, now_ms: i64) -> bool {
        self.live_verifiers(now_ms).any(|verifier| verifier.secret_id() == secret)
    }

    /// Replaces all passwords by `secret`.
    pub fn set_secret(&mut self, secret: NewSecret) {
        let id = self.next_secret_id();
        self.verifiers = vec![secret.verifier(id)];
    }

    /// Starts a rotation: `secret` is the new password. The old one stays valid until `keep_old_until_ms`, or if that
    /// is `None`, until [`Credential::finish_rotation`].
    ///
    /// If two are already valid: a third would end one that devices may still use.
    pub fn rotate(
        &mut self,
        secret: NewSecret,
        keep_old_until_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<(), RotationUnderWay> {
        let id = self.next_secret_id();
        self.verifiers.retain(|verifier| verifier.is_live(now_ms));
        if self.verifiers.len() >= VERIFIERS_MAX {
            return Err(RotationUnderWay);
        }
        for old in &mut self.verifiers {
            old.expires_at_ms = keep_old_until_ms;
        }
        self.verifiers.retain(|verifier| verifier.is_live(now_ms));
        self.verifiers.push(secret.verifier(id));
        Ok(())
    }

    /// Ends a rotation: only the newest password stays valid. Returns whether there was another.
    pub fn finish_rotation(&mut self) -> bool {
        let Some(newest) = self.verifiers.iter().max_by_key(|verifier| verifier.id).cloned() else { return false };
        let others = self.verifiers.len() > 1;
        self.verifiers = vec![Verifier { expires_at_ms: None, ..newest }];
        others
    }

    /// Deletes all SCRAM keys; the passwords stay.
    pub fn forget_scram(&mut self) {
        self.verifiers.iter_mut().for_each(|verifier| verifier.scram = None);
    }

    /// The SCRAM keys of the newest valid password that has some. Their salt and iterations are sent to the client. A
    /// rotation keeps both, so that one exchange can be checked against both passwords.
    #[must_use]
    pub fn scram(&self, now_ms: i64) -> Option<&ScramKeys> {
        self.live_verifiers(now_ms).filter_map(|verifier| verifier.scram.as_ref()).last()
    }

    fn next_secret_id(&self) -> u32 {
        self.verifiers.iter().map(|verifier| verifier.id).max().unwrap_or(0).saturating_add(1)
    }
}

impl NewSecret {
    fn verifier(self, id: u32) -> Verifier {
        let Self { phc, scram, created_at_ms } = self;
        Verifier { id, phc, created_at_ms, expires_at_ms: None, scram }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn secret(phc: &str, created_at_ms: i64) -> NewSecret {
        NewSecret { phc: HashedPassword(phc.to_owned()), scram: None, created_at_ms }
    }

    fn live(credential: &Credential, now_ms: i64) -> Vec<&str> {
        credential.live_verifiers(now_ms).map(|verifier| verifier.phc.as_str()).collect()
    }

    #[test]
    fn rotation_keeps_two_valid_until_finished() {
        let mut credential = Credential::new("u");
        credential.set_secret(secret("old", 1));
        credential.rotate(secret("new", 2), None, 2).unwrap();
        assert_eq!(live(&credential, 1_000_000), ["old", "new"]);
        assert_eq!(credential.rotate(secret("third", 3), None, 3), Err(RotationUnderWay));
        assert!(credential.finish_rotation());
        assert_eq!(live(&credential, 3), ["new"]);
        assert!(!credential.finish_rotation());
        credential.rotate(secret("third", 4), None, 4).unwrap();
        assert_eq!(live(&credential, 4), ["new", "third"]);
    }

    #[test]
    fn old_password_expires_at_its_deadline() {
        let mut credential = Credential::new("u");
        credential.set_secret(secret("old", 1));
        credential.rotate(secret("new", 2), Some(100), 2).unwrap();
        assert_eq!(live(&credential, 99), ["old", "new"]);
        assert_eq!(live(&credential, 100), ["new"]);
        credential.rotate(secret("third", 101), Some(101), 101).unwrap();
        assert_eq!(live(&credential, 101), ["third"], "kept until now means not kept");
    }

    #[test]
    fn session_ends_with_its_password() {
        let mut credential = Credential::new("u");
        credential.set_secret(secret("first", 1));
        let first = credential.verifiers[0].secret_id();
        credential.rotate(secret("second", 2), Some(10), 2).unwrap();
        assert!(credential.is_secret_live(first, 9));
        assert!(!credential.is_secret_live(first, 10));
        let mut anew = Credential::new("u");
        anew.set_secret(secret("other", 5));
        assert!(!anew.is_secret_live(first, 5), "the same id of another credential of that name");
    }

    #[test]
    fn ids_are_not_used_twice() {
        let mut credential = Credential::new("u");
        let mut seen = Vec::new();
        for round in 0..10 {
            credential.rotate(secret("x", round), Some(round), round).unwrap();
            seen.push(credential.verifiers.last().unwrap().id);
        }
        assert!(seen.windows(2).all(|pair| pair[0] < pair[1]), "{seen:?}");
    }

    #[test]
    fn records_without_rotation_round_trip() {
        let old = r#"{"id":3,"phc":"x","created_at_ms":7}"#;
        let read: Verifier = serde_json::from_str(old).unwrap();
        assert!(read.is_live(i64::MAX - 1) && read.scram.is_none());
        assert_eq!(serde_json::to_string(&read).unwrap(), old, "digests of two versions must agree");
    }
}
