//! Finds the sealed secrets in the objects, so that a rotation of the CA seals all of them with the new data key.
//!
//! Three secrets are in no row. The key of the CA is a part of the rotation itself, a refresh token is sealed anew each
//! time that it is stored, and cached passwords of directories are deleted.

use std::sync::Arc;

use super::{ClusterState, ObjectKey, Resealed, SecretName};
use crate::route::SendConnector;
use crate::state::{Certificate, DkimDomain, FrontMember, Objects, SealedSecret, Settings, Versioned};

/// An object of a kind that has secrets.
pub(in crate::state) struct Holder<'a> {
    pub(in crate::state) key: ObjectKey,
    pub(in crate::state) revision: &'a mut u64,
    pub(in crate::state) secrets: Vec<Slot<'a>>,
}

/// A secret, and the field that has it in sealed form.
type Slot<'a> = (SecretName<'a>, &'a mut SealedSecret);

impl ClusterState {
    /// All secrets, each as `again` seals it. `again` gets the [context](SecretName::context) and the stored secret.
    ///
    /// # Errors
    /// The first error of `again`.
    pub fn resealed<E>(
        &self,
        again: impl Fn(&str, &SealedSecret) -> Result<SealedSecret, E>,
    ) -> Result<Vec<Resealed>, E> {
        let mut copy = self.clone();
        let secrets = super::holders(&mut copy).into_iter().flat_map(|holder| holder.secrets);
        secrets.map(|(name, sealed)| Ok(name.with(again(&name.context(), sealed)?))).collect()
    }
}

/// Each of `objects`, with the secrets that `slots` finds in it.
pub(super) fn of_each<'a, V: Clone>(
    objects: &'a mut Objects<String, V>,
    key: fn(String) -> ObjectKey,
    slots: fn(&'a str, &'a mut V) -> Vec<Slot<'a>>,
) -> Vec<Holder<'a>> {
    let objects = Arc::make_mut(objects).iter_mut();
    objects
        .map(|(name, Versioned { revision, value })| Holder {
            key: key(name.clone()),
            revision,
            secrets: slots(name, value),
        })
        .collect()
}

/// Settings without a secret are left out: their changes do not disturb a rotation.
pub(super) fn of_settings(settings: &mut Arc<Settings>) -> Vec<Holder<'_>> {
    let Settings { revision, sealed_proxy_password, sealed_oidc_secret, sealed_backup_passphrase, .. } =
        Arc::make_mut(settings);
    let mut secrets = vec![
        (SecretName::ProxyPassword {}, sealed_proxy_password),
        (SecretName::OidcSecret {}, sealed_oidc_secret),
        (SecretName::BackupPassphrase {}, sealed_backup_passphrase),
    ];
    secrets.retain(|(_, sealed)| !sealed.is_empty());
    if secrets.is_empty() { Vec::new() } else { vec![Holder { key: ObjectKey::Settings, revision, secrets }] }
}

pub(super) fn of_routes(routes: &mut Objects<String, Arc<SendConnector>>) -> Vec<Holder<'_>> {
    of_each(routes, ObjectKey::Route, |route, found| {
        let logins = Arc::make_mut(found).auth.iter_mut();
        logins.map(|auth| (SecretName::RoutePassword { route }, &mut auth.sealed_password)).collect()
    })
}

pub(super) fn of_certificates(certificates: &mut Objects<String, Arc<Certificate>>) -> Vec<Holder<'_>> {
    of_each(certificates, ObjectKey::Certificate, |name, found| {
        vec![(SecretName::Certificate { name }, &mut Arc::make_mut(found).sealed_key)]
    })
}

pub(super) fn of_fronts(fronts: &mut Objects<String, FrontMember>) -> Vec<Holder<'_>> {
    of_each(fronts, ObjectKey::Front, |front, found| {
        found.keys.iter_mut().map(|key| (SecretName::FrontKey { front, id: &key.id }, &mut key.sealed_key)).collect()
    })
}

pub(super) fn of_dkim(domains: &mut Objects<String, DkimDomain>) -> Vec<Holder<'_>> {
    of_each(domains, ObjectKey::Dkim, |domain, found| {
        let keys = found.keys.iter_mut();
        keys.map(|key| (SecretName::DkimKey { domain, selector: &key.selector }, &mut key.sealed_key)).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ObjectKind;

    /// Nodes of released versions apply these commands, and open what this version has sealed.
    #[test]
    fn secrets_keep_their_released_forms() {
        for (json, context) in [
            (r#"{"certificate":{"name":"a","key":"x"}}"#, "certificate:a"),
            (r#"{"front_key":{"front":"a","id":"b","key":"x"}}"#, "front-key:a:b"),
            (r#"{"route_password":{"route":"a","password":"x"}}"#, "route-password:a"),
            (r#"{"dkim_key":{"domain":"a","selector":"b","key":"x"}}"#, "dkim-key:a:b"),
            (r#"{"proxy_password":{"password":"x"}}"#, "proxy-password"),
            (r#"{"oidc_secret":{"secret":"x"}}"#, "oidc-secret"),
            (r#"{"alert_url":{"alert":"a","url":"x"}}"#, "alert-url:a"),
            (r#"{"directory_password":{"directory":"a","password":"x"}}"#, "directory-password:a"),
        ] {
            let resealed: Resealed = serde_json::from_str(json).unwrap();
            let (name, sealed) = resealed.parts();
            assert_eq!(name.context(), context);
            assert_eq!(serde_json::to_string(&name.with(sealed.clone())).unwrap(), json);
        }
    }

    #[test]
    fn rows_name_each_sealed_field_of_a_table() {
        let mut all = 0;
        for kind in ObjectKind::ALL.iter().filter(|kind| kind.title().is_some() && **kind != ObjectKind::Settings) {
            let (mut state, key) = (ClusterState::default(), [kind.byte(), b'a']);
            state.restore_object(&key, b"\x01{\"revision\":1,\"value\":{}}").unwrap();
            let stored = state.encode_object(&ObjectKey::from_bytes(&key).unwrap()).unwrap();
            let fields = String::from_utf8(stored).unwrap().matches("\"sealed_").count();
            let named = state.resealed(|_, sealed| Ok::<_, ()>(sealed.clone())).unwrap();
            assert_eq!(named.len(), fields, "the row of {kind:?} must name its secrets");
            all += fields;
        }
        assert!(all >= 2, "receivers of alerts and directories have secrets");
    }
}
