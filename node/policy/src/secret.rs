//! The types of stored secrets. Whatever shows an object hides its secrets by these types, whatever their fields are
//! called: logs by `Debug`, which prints no content, and differences by `secrets_read_by`.

use std::cell::RefCell;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize};

/// Stands for a secret wherever an object is shown.
pub const HIDDEN: &str = "<hidden>";

/// Bytes encrypted with the cluster's data key (see `pki::seal`), in base64. Empty: there is no secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SealedSecret(#[serde(deserialize_with = "noted")] pub String);

/// The argon2id hash of a password, in PHC string format. Empty: there is no password.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HashedPassword(#[serde(deserialize_with = "noted")] pub String);

impl SealedSecret {
    /// Whether there is no secret.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl HashedPassword {
    /// Whether there is no password.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Deref for HashedPassword {
    type Target = String;

    fn deref(&self) -> &String {
        &self.0
    }
}

impl fmt::Debug for SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

impl fmt::Debug for HashedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

thread_local! {
    /// The secrets that were read during [`secrets_read_by`]. Serde passes no context to the type of a field.
    static NOTED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// The stored forms of all secrets that `read` deserializes, at any depth. `None` if `read` fails.
pub(crate) fn secrets_read_by<T, E>(read: impl FnOnce() -> Result<T, E>) -> Option<Vec<String>> {
    NOTED.set(Some(Vec::new()));
    let result = read();
    let secrets = NOTED.take();
    result.ok().and(secrets)
}

fn noted<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let stored = String::deserialize(deserializer)?;
    NOTED.with_borrow_mut(|noted| {
        if let Some(secrets) = noted
            && !stored.is_empty()
        {
            secrets.push(stored.clone());
        }
    });
    Ok(stored)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_secret_is_found_and_hidden_under_any_name() {
        type Nested = BTreeMap<String, Vec<(String, Option<SealedSecret>, HashedPassword)>>;
        let json = r#"{"colour":[["password","c2VhbGVk","$argon2id$"],["x",null,""]]}"#;
        assert_eq!(secrets_read_by(|| serde_json::from_str::<Nested>(json)).unwrap(), ["c2VhbGVk", "$argon2id$"]);
        assert_eq!(secrets_read_by(|| serde_json::from_str::<Nested>("[]")), None);

        let read: Nested = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), json);
        let logged = format!("{read:?}");
        assert!(logged.contains("password") && !logged.contains("c2VhbGVk") && !logged.contains("argon2"), "{logged}");
    }
}
