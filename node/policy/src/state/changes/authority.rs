//! Replacing the cluster's CA and sealing all secrets with a new data key. The steps are decided by the node that
//! proposes them; here they only take effect as a whole.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::advice::Warning;
use crate::credential::Directory;
use crate::route::Alert;
use crate::state::apply::{Done, put};
use crate::state::kinds::directories;
use crate::state::refusals::{denied, uninitialised};
use crate::state::{ClusterState, ObjectKey, Refusal, SealedSecret};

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

/// A secret that was sealed again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resealed {
    /// The private key of a certificate.
    Certificate { name: String, key: SealedSecret },
    /// A signing key of a front.
    FrontKey { front: String, id: String, key: SealedSecret },
    /// The password of a route.
    RoutePassword { route: String, password: String },
    /// A DKIM key.
    DkimKey { domain: String, selector: String, key: SealedSecret },
    /// The password of `https_proxy`, which exists from level 3 on.
    ProxyPassword { password: String },
    /// The client secret of `oidc_client_id`, which exists from level 3 on.
    OidcSecret { secret: String },
    /// The URL of a receiver of alerts.
    AlertUrl { alert: String, url: String },
    /// The password with which nodes search a directory.
    DirectoryPassword { directory: String, password: String },
}

pub(in crate::state) fn put_authority(
    state: &mut ClusterState,
    revision: u64,
    new: &NewAuthority,
) -> Result<Done, Refusal> {
    if !new.resealed.is_empty() {
        check_unchanged(state, new.base)?;
    }
    let Some(facts) = &mut state.facts else { return Err(uninitialised()) };
    let facts = Arc::make_mut(facts);
    facts.ca_pem.clone_from(&new.ca_pem);
    facts.sealed_ca_key.clone_from(&new.sealed_ca_key);
    facts.next_ca_key.clone_from(&new.next_ca_key);
    facts.ca_bridge.clone_from(&new.ca_bridge);
    let mut touched = vec![ObjectKey::Facts];
    for secret in &new.resealed {
        touched.extend(replace(state, revision, secret));
    }
    touched.sort();
    touched.dedup();
    let mut done = Done { touched, what: new.what.clone(), ..Done::default() };
    // Cached passwords are too many to seal again in one change, and the next login of each stores it anew.
    if !new.resealed.is_empty() && directories::remove_accounts(state, &mut done, |_| true) > 0 {
        done.warnings.push(Warning::remark("the cache of directory accounts is empty until each has logged in again"));
    }
    Ok(done)
}

/// Refuses if an object with a secret was changed since: its new secret would be lost.
fn check_unchanged(state: &ClusterState, base: u64) -> Result<(), Refusal> {
    let certificates = state.certificates.values().map(|found| found.revision);
    let fronts = state.fronts.values().map(|found| found.revision);
    let routes = state.routes.values().map(|found| found.revision);
    let dkim = state.dkim.values().map(|found| found.revision);
    let alerts = state.alerts.values().map(|found| found.revision);
    let directories = state.directories.values().map(|found| found.revision);
    let in_settings = [&state.settings.sealed_proxy_password, &state.settings.sealed_oidc_secret];
    let settings = in_settings.iter().any(|sealed| !sealed.is_empty()).then_some(state.settings.revision);
    match certificates.chain(fronts).chain(routes).chain(dkim).chain(alerts).chain(directories).chain(settings).max() {
        Some(newest) if newest > base => Err(denied(
            "PH-TLS-010",
            "a certificate, front, route or DKIM key was changed in the meantime",
            format!("revision {newest} is newer than {base}, at which the secrets were read"),
            "repeat the command",
        )),
        Some(_) | None => Ok(()),
    }
}

/// Replaces one secret. Returns its object, unless that does not exist.
fn replace(state: &mut ClusterState, revision: u64, secret: &Resealed) -> Option<ObjectKey> {
    match secret {
        Resealed::Certificate { name, key } => {
            let mut certificate = (*state.certificates.get(name)?.value).clone();
            certificate.sealed_key.clone_from(key);
            put(&mut state.certificates, revision, name.clone(), Arc::new(certificate));
            Some(ObjectKey::Certificate(name.clone()))
        }
        Resealed::FrontKey { front, id, key } => {
            let mut changed = state.fronts.get(front)?.value.clone();
            changed.keys.iter_mut().find(|known| known.id == *id)?.sealed_key.clone_from(key);
            put(&mut state.fronts, revision, front.clone(), changed);
            Some(ObjectKey::Front(front.clone()))
        }
        Resealed::RoutePassword { route, password } => {
            let mut changed = (*state.routes.get(route)?.value).clone();
            changed.auth.as_mut()?.sealed_password.clone_from(password);
            put(&mut state.routes, revision, route.clone(), Arc::new(changed));
            Some(ObjectKey::Route(route.clone()))
        }
        Resealed::DkimKey { domain, selector, key } => {
            let mut changed = state.dkim.get(domain)?.value.clone();
            changed.keys.iter_mut().find(|known| known.selector == *selector)?.sealed_key.clone_from(key);
            put(&mut state.dkim, revision, domain.clone(), changed);
            Some(ObjectKey::Dkim(domain.clone()))
        }
        Resealed::AlertUrl { alert, url } => {
            let changed = Alert { sealed_url: url.clone(), ..(*state.alerts.get(alert)?.value).clone() };
            put(&mut state.alerts, revision, alert.clone(), Arc::new(changed));
            Some(ObjectKey::Alert(alert.clone()))
        }
        Resealed::DirectoryPassword { directory, password } => {
            let changed =
                Directory { sealed_password: password.clone(), ..(*state.directories.get(directory)?.value).clone() };
            put(&mut state.directories, revision, directory.clone(), Arc::new(changed));
            Some(ObjectKey::Directory(directory.clone()))
        }
        Resealed::OidcSecret { .. } if state.settings.sealed_oidc_secret.is_empty() => None,
        Resealed::OidcSecret { secret } => {
            let settings = Arc::make_mut(&mut state.settings);
            (settings.sealed_oidc_secret, settings.revision) = (secret.clone(), revision);
            Some(ObjectKey::Settings)
        }
        Resealed::ProxyPassword { .. } if state.settings.sealed_proxy_password.is_empty() => None,
        Resealed::ProxyPassword { password } => {
            let settings = Arc::make_mut(&mut state.settings);
            (settings.sealed_proxy_password, settings.revision) = (password.clone(), revision);
            Some(ObjectKey::Settings)
        }
    }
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
