//! Whether a change may take a right away from any client. It never decides which devices are named, only whether
//! "no device" and the gaps of the records are worth saying.

use std::sync::Arc;

use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::Credential;
use posthouse_policy::state::ClusterState;

/// Whether the states may differ in an object that decides about the rights of clients.
pub(super) fn concerns_rights(before: &ClusterState, after: &ClusterState) -> bool {
    !(Arc::ptr_eq(&before.connectors, &after.connectors)
        && Arc::ptr_eq(&before.allowlist, &after.allowlist)
        && Arc::ptr_eq(&before.credentials, &after.credentials)
        && Arc::ptr_eq(&before.directories, &after.directories)
        && Arc::ptr_eq(&before.domains, &after.domains))
}

pub(super) fn may_lose_rights(before: &ClusterState, after: &ClusterState) -> bool {
    let has_stricter_connector = before
        .connectors
        .iter()
        .any(|(name, old)| after.connectors.get(name).is_none_or(|new| is_connector_stricter(&old.value, &new.value)));
    let has_stricter_login = before.credentials.iter().any(|(user, old)| {
        after.credentials.get(user).is_none_or(|new| is_credential_stricter(&old.value, &new.value))
    });
    // A new range takes its addresses from a connector that may give more.
    let gives_less = |name: &str| after.connectors.get(name).is_some_and(|found| !found.value.relays_anonymously());
    has_stricter_connector
        || has_stricter_login
        || before.domains.keys().any(|name| !after.domains.contains_key(name))
        || before.directories.keys().any(|name| !after.directories.contains_key(name))
        || before.allowlist.keys().any(|name| has_other_range(before, after, name))
        || after.allowlist.keys().any(|name| gives_less(name) && has_other_range(after, before, name))
}

/// Whether a connector has a range in `state` that it lacks in `other`.
fn has_other_range(state: &ClusterState, other: &ClusterState, connector: &str) -> bool {
    let others = other.allowlist.get(connector);
    state.ranges_of(connector).any(|entry| others.is_none_or(|others| !others.contains_key(&entry.range)))
}

fn is_connector_stricter(old: &ReceiveConnector, new: &ReceiveConnector) -> bool {
    old.enabled && !new.enabled
        || new.require_tls && !old.require_tls
        || new.max_message_size < old.max_message_size
        || old.bindings.iter().any(|binding| !new.bindings.contains(binding))
        || [false, true].into_iter().any(|tls| old.takes_passwords(tls) && !new.takes_passwords(tls))
        || !old.auth_mechanism.is_subset(&new.auth_mechanism)
        || old.old_tls && !new.old_tls
        || is_narrower(&old.senders.0, &new.senders.0)
        || !old.permission_groups.is_subset(&new.permission_groups)
        || !old.rights.is_subset(&new.rights)
        || !new.denied_recipient_domains.is_subset(&old.denied_recipient_domains)
        || is_narrower(&old.allowed_recipient_domains, &new.allowed_recipient_domains)
}

fn is_credential_stricter(old: &Credential, new: &Credential) -> bool {
    old.enabled && !new.enabled
        || old.own_addresses && !new.own_addresses
        || old.senders.0.iter().any(|sender| !new.senders.0.contains(sender))
        || is_narrower(&old.source_ranges, &new.source_ranges)
        || is_narrower(&old.connectors, &new.connectors)
}

/// For lists that allow everything when they are empty.
fn is_narrower<'a, T: PartialEq + 'a>(
    old: impl IntoIterator<Item = &'a T>,
    new: impl IntoIterator<Item = &'a T>,
) -> bool {
    let old = Vec::from_iter(old);
    let new = Vec::from_iter(new);
    !new.is_empty() && (old.is_empty() || old.iter().any(|entry| !new.contains(entry)))
}
