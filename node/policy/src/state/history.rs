//! The history: previous versions of the objects whose row in [`super::kinds`] asks for it, stored with each change
//! so that differences can be shown and changes rolled back. Limited; the oldest records are deleted first.
//!
//! Credentials, certificates, tokens and members are left out, because restoring one would undo a revocation. Their
//! changes are in the audit log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::apply::Done;
use super::changes::address_maps;
use super::changes::connectors::{
    check_certificate_name, check_conflicts, check_connector, guard, pass_gains, pass_virtual_addresses,
    warn_of_lost_postmasters, warn_of_missing_certificates, widens,
};
use super::changes::many_connectors::CONNECTORS_OF_CHANGE_MAX;
use super::changes::reach::Reach;
use super::refusals::{denied, invalid, not_found};
use super::warnings::relay_gains::gains;
use super::warnings::routes::warn_of_lost_routes;
use super::{ClusterState, Command, ObjectKey, Refusal, kinds};
use crate::address::RuleKey;
use crate::advice::{Warning, command};
use crate::state::Feature;

/// Characters of the undone change in the audit record, so that undoing an undo again and again stays short.
const UNDONE_CHARS_MAX: usize = 200;
/// Most changes kept.
pub const HISTORY_RECORDS_MAX: usize = 1_000;
/// Most objects kept in all records together.
pub const HISTORY_OBJECTS_MAX: usize = 20_000;
/// Of a change of more objects, such as an import, the ranges are not kept: it cannot be undone.
pub const HISTORY_OBJECTS_PER_CHANGE_MAX: usize = 2_000;

/// The objects that one change replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// Its revision.
    pub revision: u64,
    /// Each object with its previous JSON; `None`: it did not exist.
    pub replaced: Vec<(ObjectKey, Option<String>)>,
    /// Number of objects changed; larger than `replaced` if they were too many to keep.
    pub objects: usize,
    /// The connectors whose ranges were too many to keep; all other replaced objects are included. Feature level 2;
    /// below it, `replaced` is empty.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without_ranges_of: BTreeSet<String>,
}

impl HistoryRecord {
    /// Whether all replaced objects are included.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.replaced.len() == self.objects
    }

    /// Whether all replaced objects are included that `object` refers to; `None` refers to all.
    fn covers(&self, object: Option<&str>) -> bool {
        let is_missing =
            |object: &str| self.without_ranges_of.iter().any(|name| names(object, &ObjectKey::Connector(name.clone())));
        self.is_complete() || !self.without_ranges_of.is_empty() && object.is_some_and(|object| !is_missing(object))
    }
}

/// Records the previous versions of `touched` and deletes records over the limits. Returns the keys of both.
pub(super) fn remember(
    state: &mut ClusterState,
    before: &ClusterState,
    touched: &[ObjectKey],
    revision: u64,
) -> Vec<ObjectKey> {
    let mut kept: BTreeSet<&ObjectKey> = touched.iter().filter(|key| key.kind().has_history()).collect();
    if kept.is_empty() {
        return Vec::new();
    }
    let objects = kept.len();
    let mut without_ranges_of = BTreeSet::new();
    if objects > HISTORY_OBJECTS_PER_CHANGE_MAX {
        kept.retain(|key| match key {
            ObjectKey::AllowlistEntry(name, _) => {
                if !without_ranges_of.contains(name) {
                    without_ranges_of.insert(name.clone());
                }
                false
            }
            _ => true,
        });
        if !state.has(Feature::ReplacedObjects) || kept.len() > HISTORY_OBJECTS_PER_CHANGE_MAX {
            kept.clear();
            without_ranges_of.clear();
        }
    }
    let replaced = kept.into_iter().map(|key| (key.clone(), before.object_json(key))).collect();
    let history = Arc::make_mut(&mut state.history);
    history.insert(revision, Arc::new(HistoryRecord { revision, replaced, objects, without_ranges_of }));
    let mut keys = vec![ObjectKey::History(revision)];
    let mut held: usize = history.values().map(|record| record.replaced.len()).sum();
    while history.len() > HISTORY_RECORDS_MAX || held > HISTORY_OBJECTS_MAX {
        let Some((oldest, record)) = history.pop_first() else { break };
        held -= record.replaced.len();
        keys.push(ObjectKey::History(oldest));
    }
    keys
}

/// Whether `object`, such as `connector/scanners`, `domain/corp.example`, `route/default` or `settings`, refers to
/// `key`. A connector includes its ranges, aliases and rewrites; `alias` and `rewrite` alone mean all of that kind.
#[must_use]
pub fn names(object: &str, key: &ObjectKey) -> bool {
    let (kind, name) = object.split_once('/').unwrap_or((object, ""));
    let is_of_kind = key.kind().has_history() && kind == key.kind().word();
    match key {
        ObjectKey::AllowlistEntry(found, _) => kind == "connector" && found == name,
        ObjectKey::Alias(found) | ObjectKey::Rewrite(found) => {
            is_of_kind && (name.is_empty() || found == name)
                || kind == "connector" && RuleKey::connector_of(found) == Some(name)
        }
        ObjectKey::Settings => is_of_kind,
        _ => is_of_kind && key.name() == name,
    }
}

impl ClusterState {
    /// What the change at `revision` replaced, if all of it is kept and may be restored.
    #[must_use]
    pub fn undoable(&self, revision: u64) -> Option<&Arc<HistoryRecord>> {
        let is_final = self.audit.get(&revision).and_then(|audit| audit.event()).is_some_and(|event| event.is_final());
        self.history.get(&revision).filter(|record| record.is_complete() && !is_final)
    }

    /// The objects changed after revision `to`, with their JSON as of `to`.
    ///
    /// The oldest revision that can be restored, if `to` is older.
    pub fn as_of(&self, to: u64, object: Option<&str>) -> Result<BTreeMap<ObjectKey, Option<String>>, u64> {
        let oldest = self.history.keys().next().copied().unwrap_or(u64::MAX);
        let mut then = BTreeMap::new();
        let mut reach = oldest;
        // From newest to oldest, so that the value as of `to` is written last.
        for record in self.history.range(to.saturating_add(1)..).rev().map(|(_, record)| record) {
            if !record.covers(object) {
                reach = reach.max(record.revision);
                break;
            }
            for (key, before) in &record.replaced {
                if object.is_none_or(|object| names(object, key)) {
                    then.insert(key.clone(), before.clone());
                }
            }
        }
        if to < reach { Err(reach) } else { Ok(then) }
    }
}

/// Restores objects as of revision `to`.
pub(super) fn roll_back(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    to: u64,
    object: Option<&str>,
) -> Result<Done, Refusal> {
    let then = state.as_of(to, object).map_err(|oldest| {
        denied(
            "PH-HIST-001",
            format!("revision {to} cannot be restored"),
            format!("the history begins at revision {oldest}, or that change had too many objects to keep"),
            match object {
                Some(_) => format!("posthousectl history list; the oldest that can be restored is {oldest}"),
                None => format!(
                    "the oldest that can be restored is {oldest}; a single object may go further back: --object \
                     connector/NAME, domain/NAME, route/NAME or settings"
                ),
            },
        )
    })?;
    if then.is_empty() {
        return match object {
            Some(object) if !state.object_keys().iter().any(|key| names(object, key)) => {
                Err(not_found("PH-HIST-002", "object", object, "history list"))
            }
            _ => Ok(Done::default()),
        };
    }
    let what = match object {
        Some(object) => format!("rolled {object} back to revision {to}"),
        None => format!("rolled back to revision {to}"),
    };
    Ok(Done { what, ..restore(state, command, revision, to, &then)? })
}

/// Restores the objects that the change `undone` replaced, unless one of them has changed since.
pub(super) fn undo(state: &mut ClusterState, command: &Command, revision: u64, undone: u64) -> Result<Done, Refusal> {
    let refuse =
        |cause: String, fix: String| denied("PH-HIST-003", format!("revision {undone} cannot be undone"), cause, fix);
    let Some(audit) = state.audit.get(&undone).cloned() else {
        return Err(not_found("PH-HIST-002", "revision", &undone.to_string(), "history list"));
    };
    let Some(record) = state.undoable(undone).cloned() else {
        let cause = "the history keeps the past of the configuration without logins and certificates, for the \
                     newest changes that are not too large; never that of logins, certificates or members";
        return Err(refuse(cause.to_owned(), "make the opposite change".to_owned()));
    };
    if let Some(later) = record.replaced.iter().filter_map(|(key, _)| changed_since(state, key, undone)).max() {
        let cause = format!("revision {later} has changed the same object since");
        return Err(refuse(
            cause,
            format!("{}; undo that first, or make the opposite change", command!("posthousectl history show", later)),
        ));
    }
    let then = record.replaced.iter().cloned().collect();
    let done = restore(state, command, revision, undone.saturating_sub(1), &then)?;
    if let Some(name) = state.allowlist.keys().find(|name| !state.connectors.contains_key(*name)) {
        let has_made = record.replaced.iter().any(|(key, _)| matches!(key, ObjectKey::Connector(own) if own == name));
        let since = if has_made { "has ranges that were added later" } else { "was deleted since" };
        let cause = format!("connector \"{name}\" {since}");
        let list = command!("posthousectl history list --object", format!("connector/{name}"));
        return Err(refuse(cause, list.to_string()));
    }
    let what: String = audit.what.chars().take(UNDONE_CHARS_MAX).collect();
    Ok(Done { what: format!("undid revision {undone}: {what}"), ..done })
}

/// The newest change after `revision` that left the object `key` different from what `revision` made of it.
fn changed_since(state: &ClusterState, key: &ObjectKey, revision: u64) -> Option<u64> {
    let later = || state.history.range(revision.saturating_add(1)..).map(|(_, record)| record);
    // Of a large change the ranges are not kept. Only a range that still has its revision is known to be unchanged.
    if let ObjectKey::AllowlistEntry(name, range) = key
        && let Some(large) = later().rfind(|record| !record.covers(Some(&format!("connector/{name}"))))
    {
        let entry = state.allowlist.get(name).and_then(|entries| entries.get(range));
        return entry.is_none_or(|entry| entry.revision != revision).then_some(large.revision);
    }
    let mut changes =
        later().filter_map(|record| Some((record.revision, record.replaced.iter().find(|(other, _)| other == key)?)));
    let (first, (_, made)) = changes.next()?;
    (*made != state.object_json(key)).then(|| changes.next_back().map_or(first, |(last, _)| last))
}

/// Gives objects the JSON that they had at revision `to`, with the checks of any change.
fn restore(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    to: u64,
    then: &BTreeMap<ObjectKey, Option<String>>,
) -> Result<Done, Refusal> {
    let before = state.clone();
    let mut touched = Vec::new();
    let mut connectors: BTreeSet<&str> = BTreeSet::new();
    for (key, value) in then {
        if before.object_json(key) == *value {
            continue;
        }
        state.restore_json(key, value.as_deref(), revision).map_err(|error| {
            invalid("PH-HIST-001", format!("revision {to} cannot be restored"), error, "choose a newer revision")
        })?;
        // Unchanged, because the client certificate authorities are not rolled back.
        if state.object_json(key) == before.object_json(key) {
            continue;
        }
        touched.push(key.clone());
        if let ObjectKey::Connector(name) | ObjectKey::AllowlistEntry(name, _) = key {
            connectors.insert(name);
        }
    }
    let mut warnings = Vec::new();
    for names in Vec::from_iter(connectors.iter().copied()).chunks(CONNECTORS_OF_CHANGE_MAX) {
        let mut reach = Reach::default();
        for name in names {
            reach.add_connector(&before, name);
            reach.add_connector(state, name);
        }
        warnings.extend(check_restored(&reach.near(&before), &reach.near(state), command, names)?);
    }
    for key in &touched {
        if let ObjectKey::Route(name) = key
            && let Some(route) = state.routes.get(name)
        {
            check_certificate_name(state, route.value.tls_certificate_name.as_deref())?;
        }
    }
    let (known, held) = (&before.settings.virtual_addresses, &state.settings.virtual_addresses);
    warnings.extend(pass_virtual_addresses(state, command, known, held)?);
    warnings.extend(warn_of_missing_certificates(&before, state));
    warnings.extend(warn_of_lost_postmasters(&before, state));
    warnings.extend(warn_of_lost_routes(&before, state));
    let gained = gains(&before, state, &connectors, command.at_ms);
    let gained = pass_gains(state, command, gained, &mut warnings)?;
    address_maps::check(&before, state, command, &touched)?;
    let mut done = Done { touched, warnings, gains: gained, ..Done::default() };
    address_maps::delete_orphans(state, &mut done);
    kinds::delete_orphans(state, &mut done);
    let groups = state.credentials.values().map(|found| &found.value).filter(|one| one.is_group());
    for one in groups.filter(|one| {
        before.directories.contains_key(&one.directory) && !state.directories.contains_key(&one.directory)
    }) {
        done.warnings.push(Warning::remark(format!(
            "credential \"{}\" has no directory any more: its accounts cannot log in",
            one.user
        )));
    }
    Ok(done)
}

/// Checks restored connectors and their ranges. Returns the warnings of the guard.
fn check_restored(
    before: &ClusterState,
    state: &ClusterState,
    command: &Command,
    names: &[&str],
) -> Result<Vec<Warning>, Refusal> {
    let mut warnings = Vec::new();
    for name in names {
        let (Some(connector), entries) = (state.connectors.get(*name), state.allowlist.get(*name)) else { continue };
        let Some(entries) = entries.filter(|entries| !entries.is_empty()) else {
            return Err(invalid(
                "PH-CONN-004",
                format!("connector \"{name}\" would have no remote IP range"),
                "without one it could never accept a connection",
                "roll back the connector as a whole, or to another revision",
            ));
        };
        check_connector(state, &connector.value)?;
        check_conflicts(state, &connector.value, entries)?;
        let earlier = before.connectors.get(*name).zip(before.allowlist.get(*name));
        if earlier
            .is_none_or(|(found, old)| widens(before, (&found.value, old), (&connector.value, entries), command.at_ms))
        {
            warnings.extend(guard(state, command, &connector.value, entries)?);
        }
    }
    Ok(warnings)
}
