//! What a change makes of the state, for a dry run and for the history.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_policy::connector::{RemoteIpRange, guard_counts};
use posthouse_policy::secret::HIDDEN;
use posthouse_policy::setting::Record;
use posthouse_policy::state::{AllowlistEntry, ClusterState, OIDC_SECRET_KEY, ObjectKey, PROXY_PASSWORD_KEY, Settings};
use posthouse_proto::v1;
use posthouse_proto::words::ObjectChange;
use serde_json::Value;

/// Objects in the answer to a dry run.
const DIFFERENCES_SHOWN: usize = 50;

/// What a change of these objects makes of the state `before`, and whether that is only the first part.
pub(crate) fn differences(
    before: &ClusterState,
    after: &ClusterState,
    keys: &[ObjectKey],
) -> (Vec<v1::ObjectDiff>, bool) {
    let mut found = keys.iter().filter_map(|key| difference(key, before.object_json(key), after.object_json(key)));
    (found.by_ref().take(DIFFERENCES_SHOWN).collect(), found.next().is_some())
}

/// The fields that differ between two stored versions of an object; `None` if there are none.
pub(crate) fn difference(key: &ObjectKey, before: Option<String>, after: Option<String>) -> Option<v1::ObjectDiff> {
    let change = match (&before, &after) {
        _ if before == after => return None,
        (None, _) => ObjectChange::Created,
        (_, None) => ObjectChange::Deleted,
        _ => ObjectChange::Changed,
    };
    let (before, after) = (Fields::of(key, before), Fields::of(key, after));
    let names: BTreeSet<&String> = before.values.keys().chain(after.values.keys()).collect();
    let changed = names.into_iter().filter(|name| before.get(name) != after.get(name));
    let fields =
        changed.map(|name| v1::FieldDiff { field: name.clone(), before: before.shown(name), after: after.shown(name) });
    let fields: Vec<_> = fields.collect();
    // The same values, stored differently by an older version.
    if change == ObjectChange::Changed && fields.is_empty() {
        return None;
    }
    Some(v1::ObjectDiff { object: key.to_string(), change: change.into(), fields })
}

/// One version of an object.
struct Fields {
    /// A field with a secret somewhere in it is taken apart: `auth.user`, `auth.sealed_password`.
    values: BTreeMap<String, Value>,
    /// As they are stored. `None`: the object cannot be read, so any value may be a secret.
    secrets: Option<Vec<String>>,
}

impl Fields {
    fn of(key: &ObjectKey, json: Option<String>) -> Self {
        let secrets = json.as_deref().and_then(|json| key.kind().secrets_in(json));
        let mut all = Self { values: BTreeMap::new(), secrets };
        for (name, value) in fields(key, json) {
            let is_taken_apart = all.has_secret(&value);
            all.add(name, value, is_taken_apart);
        }
        all
    }

    fn add(&mut self, name: String, value: Value, is_taken_apart: bool) {
        match value {
            Value::Object(parts) if is_taken_apart => {
                parts.into_iter().for_each(|(part, value)| self.add(format!("{name}.{part}"), value, true));
            }
            _ => _ = self.values.insert(name, value),
        }
    }

    fn has_secret(&self, value: &Value) -> bool {
        match value {
            Value::String(text) => self.secrets.as_ref().is_none_or(|secrets| secrets.contains(text)),
            Value::Array(items) => items.iter().any(|item| self.has_secret(item)),
            Value::Object(parts) => parts.values().any(|part| self.has_secret(part)),
            Value::Null | Value::Bool(_) | Value::Number(_) => false,
        }
    }

    fn get(&self, name: &str) -> Option<&Value> {
        self.values.get(name).filter(|value| !value.is_null())
    }

    fn shown(&self, name: &str) -> String {
        match self.get(name) {
            None => String::new(),
            Some(value) if self.has_secret(value) => HIDDEN.to_owned(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        }
    }
}

/// The stored fields of an object, secrets included.
pub(crate) fn fields(key: &ObjectKey, json: Option<String>) -> BTreeMap<String, Value> {
    if *key == ObjectKey::Settings {
        return json.and_then(|json| serde_json::from_str(&json).ok()).as_ref().map(setting_fields).unwrap_or_default();
    }
    match json.map(|json| serde_json::from_str(&json)) {
        Some(Ok(Value::Object(fields))) => fields.into_iter().collect(),
        _ => BTreeMap::new(),
    }
}

/// The settings as administrators type them, and those without a key.
fn setting_fields(settings: &Settings) -> BTreeMap<String, Value> {
    let keys = Settings::fields().iter().map(|key| (key.name.to_owned(), Value::String(key.value(settings))));
    let others = [
        ("client_ca_pem", &settings.client_ca_pem),
        (PROXY_PASSWORD_KEY, &settings.sealed_proxy_password.0),
        (OIDC_SECRET_KEY, &settings.sealed_oidc_secret.0),
        ("sealed_backup_passphrase", &settings.sealed_backup_passphrase.0),
    ];
    keys.chain(others.map(|(name, value)| (name.to_owned(), Value::String(value.clone())))).collect()
}

/// What the open-relay guard counts in a `state` that has the new `entries`, for their family of addresses.
pub(crate) fn guard_count(state: &ClusterState, connector: &str, entries: &[AllowlistEntry]) -> Option<v1::GuardCount> {
    state.connectors.get(connector).filter(|found| found.value.relays_anonymously())?;
    let ranges: Vec<RemoteIpRange> = state.ranges_of(connector).map(|entry| entry.range).collect();
    let (count, unit) = guard_counts(&ranges)[usize::from(entries.first()?.range.first().is_ipv6())];
    let (addresses, addresses_max) = (u64::try_from(count).unwrap_or(u64::MAX), state.settings.relay_addresses_max);
    Some(v1::GuardCount { addresses, addresses_max, unit: unit.to_owned() })
}
