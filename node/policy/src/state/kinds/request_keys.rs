//! The keys of certificate requests. Any node may get the answer of the CA, days later, so they are cluster state.

use serde::{Deserialize, Serialize};

use super::secrets::{Holder, of_each};
use crate::state::apply::{self, Done, one};
use crate::state::refusals::invalid;
use crate::state::{ClusterState, ObjectKey, Objects, Refusal, SealedSecret, SecretName};

const REQUESTS_MAX: usize = 100;

/// The key of the last request for a certificate. It stays after the answer, so that the answer can be imported again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// RSA, PKCS#8 DER.
    pub sealed_key: SealedSecret,
    pub bits: u32,
}

pub(in crate::state) fn put(
    state: &mut ClusterState,
    revision: u64,
    name: &str,
    key: &RequestKey,
) -> Result<Done, Refusal> {
    match state.request_keys.get(name) {
        Some(found) if found.value == *key => return Ok(Done::default()),
        None if state.request_keys.len() >= REQUESTS_MAX => {
            let cause = format!("a cluster keeps the keys of at most {REQUESTS_MAX}");
            let fix = "delete a request that you have given up: posthousectl tls delete NAME";
            return Err(invalid("PH-TLS-002", "too many certificate requests", cause, fix));
        }
        _ => {}
    }
    apply::put(&mut state.request_keys, revision, name.to_owned(), key.clone());
    Ok(one(ObjectKey::RequestKey(name.to_owned()), format!("made a key for a request of certificate {name}")))
}

/// Deletes the key for a certificate, and returns its place if there was one.
pub(in crate::state) fn remove(state: &mut ClusterState, name: &str) -> Option<ObjectKey> {
    state.request_keys.get(name)?;
    std::sync::Arc::make_mut(&mut state.request_keys).remove(name);
    Some(ObjectKey::RequestKey(name.to_owned()))
}

pub(super) fn secrets(keys: &mut Objects<String, RequestKey>) -> Vec<Holder<'_>> {
    of_each(keys, ObjectKey::RequestKey, |name, found| vec![(SecretName::RequestKey { name }, &mut found.sealed_key)])
}
