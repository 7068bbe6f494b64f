//! Receivers of alerts, and what each was told. That is cluster state, so that a new leader repeats no alert and still
//! reports the end of each.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::secrets::{Holder, of_each};
use crate::route::Alert;
use crate::state::apply::{self, Done, audited, check_put, one};
use crate::state::refusals::{invalid, not_found};
use crate::state::{AuditVerb, ClusterState, Command, ObjectKey, Objects, Refusal, SecretName};

const ALERTS_MAX: usize = 10;
/// Warnings that a receiver is told of at a time.
pub const OPEN_WARNINGS_MAX: usize = 100;

/// The text of each warning, by its key.
pub type OpenWarnings = BTreeMap<String, String>;

pub(in crate::state) fn put(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    alert: &Alert,
) -> Result<Done, Refusal> {
    let (name, found) = (&alert.name, state.alerts.get(&alert.name));
    check_put(found, command, create, "alert", name, ("PH-ALERT-001", "PH-ALERT-002", "alert"))?;
    let is_full = create && state.alerts.len() >= ALERTS_MAX;
    let checked = if is_full { Err(format!("a cluster has at most {ALERTS_MAX}")) } else { alert.check() };
    checked
        .map_err(|cause| invalid("PH-ALERT-003", format!("alert \"{name}\" is not valid"), cause, "correct that"))?;
    if found.is_some_and(|found| *found.value == *alert) {
        return Ok(Done::default());
    }
    apply::put(&mut state.alerts, revision, name.clone(), Arc::new(alert.clone()));
    Ok(audited(AuditVerb::of_put(create), ObjectKey::Alert(name.clone())))
}

pub(in crate::state) fn delete(state: &mut ClusterState, command: &Command, name: &str) -> Result<Done, Refusal> {
    apply::delete(&mut state.alerts, command, name, "alert", "PH-ALERT-001", "alert list")?;
    let mut done = audited(AuditVerb::Deleted, ObjectKey::Alert(name.to_owned()));
    delete_orphans(state, &mut done);
    Ok(done)
}

pub(in crate::state) fn put_open(
    state: &mut ClusterState,
    revision: u64,
    name: &str,
    warnings: &OpenWarnings,
) -> Result<Done, Refusal> {
    if !state.alerts.contains_key(name) {
        return Err(not_found("PH-ALERT-001", "alert", name, "alert list"));
    }
    apply::put(&mut state.open_warnings, revision, name.to_owned(), warnings.clone());
    Ok(one(ObjectKey::OpenWarnings(name.to_owned()), String::new()))
}

/// Forgets what receivers were told that do not exist any more.
pub(in crate::state) fn delete_orphans(state: &mut ClusterState, done: &mut Done) {
    let orphans: Vec<String> =
        state.open_warnings.keys().filter(|name| !state.alerts.contains_key(*name)).cloned().collect();
    for name in orphans {
        Arc::make_mut(&mut state.open_warnings).remove(&name);
        done.touched.push(ObjectKey::OpenWarnings(name));
    }
}

pub(super) fn secrets(alerts: &mut Objects<String, Arc<Alert>>) -> Vec<Holder<'_>> {
    of_each(alerts, ObjectKey::Alert, |alert, found| {
        vec![(SecretName::AlertUrl { alert }, &mut Arc::make_mut(found).sealed_url)]
    })
}
