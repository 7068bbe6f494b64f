//! What a change makes of the state, for a dry run and for the history.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_policy::connector::{RemoteIpRange, guard_counts};
use posthouse_policy::setting::Record;
use posthouse_policy::state::{AllowlistEntry, ClusterState, ObjectKey, Settings};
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
    let (before, after) = (fields(key, before), fields(key, after));
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let fields = names.into_iter().filter(|name| before.get(*name) != after.get(*name)).map(|name| v1::FieldDiff {
        field: name.clone(),
        before: shown(name, before.get(name)),
        after: shown(name, after.get(name)),
    });
    let fields: Vec<_> = fields.collect();
    // The same values, stored differently by an older version.
    if change == ObjectChange::Changed && fields.is_empty() {
        return None;
    }
    Some(v1::ObjectDiff { object: key.to_string(), change: change.into(), fields })
}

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
pub(crate) fn setting_fields(settings: &Settings) -> BTreeMap<String, Value> {
    let keys = Settings::fields().iter().map(|key| (key.name.to_owned(), Value::String(key.value(settings))));
    let authorities = ("client_ca_pem".to_owned(), Value::String(settings.client_ca_pem.clone()));
    keys.chain([authorities]).collect()
}

/// A value as text. Encrypted and hashed values are hidden too.
fn shown(name: &str, value: Option<&Value>) -> String {
    let hidden = ["sealed", "secret", "password"].iter().any(|word| name.contains(word));
    match value {
        None | Some(Value::Null) => String::new(),
        Some(_) if hidden => "<hidden>".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

/// What the open-relay guard counts in a `state` that has the new `entries`, for their family of addresses.
pub(crate) fn guard_count(state: &ClusterState, connector: &str, entries: &[AllowlistEntry]) -> Option<v1::GuardCount> {
    state.connectors.get(connector).filter(|found| found.value.relays_anonymously())?;
    let ranges: Vec<RemoteIpRange> = state.ranges_of(connector).map(|entry| entry.range).collect();
    let (count, unit) = guard_counts(&ranges)[usize::from(entries.first()?.range.first().is_ipv6())];
    let (addresses, addresses_max) = (u64::try_from(count).unwrap_or(u64::MAX), state.settings.relay_addresses_max);
    Some(v1::GuardCount { addresses, addresses_max, unit: unit.to_owned() })
}
