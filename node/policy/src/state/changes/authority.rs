//! Replacing the cluster's CA and sealing all secrets with a new data key. The steps are decided by the node that
//! proposes them; here they only take effect as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::advice::Warning;
use crate::state::apply::Done;
use crate::state::kinds::{directories, holders};
use crate::state::refusals::{denied, uninitialised};
use crate::state::{ClusterState, ObjectKey, Refusal, Resealed, SealedSecret};

/// A CA to sign with, and all that are trusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAuthority {
    /// The CAs that all machines trust, PEM. The first one signs.
    pub ca_pem: String,
    /// The private key of the first one.
    pub sealed_ca_key: SealedSecret,
    /// The private key of the last one, if it is to sign next.
    pub next_ca_key: Option<SealedSecret>,
    /// See [`crate::state::ClusterFacts::ca_bridge`].
    pub ca_bridge: String,
    /// What happened, for the history.
    pub what: String,
    /// All secrets of the state, sealed with another data key; or none.
    pub resealed: Vec<Resealed>,
    /// The revision at which `resealed` was made.
    pub base: u64,
}

pub(in crate::state) fn put_authority(
    state: &mut ClusterState,
    revision: u64,
    new: &NewAuthority,
) -> Result<Done, Refusal> {
    let mut touched = vec![ObjectKey::Facts];
    if !new.resealed.is_empty() {
        touched.extend(replace_secrets(state, revision, new)?);
    }
    let Some(facts) = &mut state.facts else { return Err(uninitialised()) };
    let facts = Arc::make_mut(facts);
    facts.ca_pem.clone_from(&new.ca_pem);
    facts.sealed_ca_key.clone_from(&new.sealed_ca_key);
    facts.next_ca_key.clone_from(&new.next_ca_key);
    facts.ca_bridge.clone_from(&new.ca_bridge);
    let mut done = Done { touched, what: new.what.clone(), ..Done::default() };
    // Cached passwords are too many to seal again in one change, and the next login of each stores it anew.
    if !new.resealed.is_empty() && directories::remove_accounts(state, &mut done, |_| true) > 0 {
        done.warnings.push(Warning::remark("the cache of directory accounts is empty until each has logged in again"));
    }
    Ok(done)
}

/// Returns the objects that have got new secrets. Refuses if an object that may have a secret was changed since the
/// secrets were read: its new secret would be lost.
fn replace_secrets(state: &mut ClusterState, revision: u64, new: &NewAuthority) -> Result<Vec<ObjectKey>, Refusal> {
    let (holders, base) = (holders(state), new.base);
    if let Some(newest) = holders.iter().map(|holder| *holder.revision).max().filter(|newest| *newest > base) {
        return Err(denied(
            "PH-TLS-010",
            "a certificate, front, route or DKIM key was changed in the meantime",
            format!("revision {newest} is newer than {base}, at which the secrets were read"),
            "repeat the command",
        ));
    }
    let resealed: BTreeMap<_, _> = new.resealed.iter().map(Resealed::parts).collect();
    let mut touched = Vec::new();
    for holder in holders {
        for (name, stored) in holder.secrets {
            if let Some(sealed) = resealed.get(&name) {
                stored.clone_from(sealed);
                *holder.revision = revision;
                touched.push(holder.key.clone());
            }
        }
    }
    // The digest counts each key once.
    touched.dedup();
    Ok(touched)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{init, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome};

    fn authority(resealed: Vec<Resealed>, base: u64) -> Change {
        Change::PutAuthority(Box::new(NewAuthority {
            ca_pem: "new".to_owned(),
            sealed_ca_key: SealedSecret("new".to_owned()),
            next_ca_key: None,
            ca_bridge: String::new(),
            what: "replaced the cluster's CA".to_owned(),
            resealed,
            base,
        }))
    }

    #[test]
    fn secrets_are_replaced_unless_they_changed_meanwhile() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        let key = SealedSecret("resealed".to_owned());
        let resealed = || vec![Resealed::Certificate { name: "default".to_owned(), key: key.clone() }];
        assert_eq!(refusal(run(&mut state, 2, authority(resealed(), 0))).code, "PH-TLS-010");
        assert!(matches!(run(&mut state, 2, authority(resealed(), 1)), Outcome::Applied { changed: true, .. }));
        assert_eq!(state.certificates["default"].value.sealed_key, key);
        assert_eq!(state.facts.as_ref().unwrap().ca_pem, "new");
        assert_eq!(through_a_snapshot(&state).digest, state.digest);
    }
}
