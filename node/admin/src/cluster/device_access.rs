//! Names the logins and receivers of alerts that an administrator has made or changed. The administrator may know their
//! secrets, but devices and monitoring depend on them, so they never end with a person. The history is the only source.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_policy::advice::{Warning, command};
use posthouse_policy::credential::Credential;
use posthouse_policy::state::{AuditEvent, AuditRecord, AuditVerb, ClusterState, ObjectKind};

/// Logins that get a notice of their own; the rest is counted.
const LOGINS_NAMED_MAX: usize = 50;

/// A notice for each login and receiver of these `makers`, with the way to end it.
pub(super) fn notices(state: &ClusterState, makers: &[&str]) -> Vec<Warning> {
    let mut authors: BTreeMap<(ObjectKind, String), &str> = BTreeMap::new();
    let mut created_alone = BTreeSet::new();
    let mut sheets = Vec::new();
    for record in state.audit.values() {
        match record.event() {
            Some(AuditEvent::CreatedCredentials { .. }) => sheets.push(record.as_ref()),
            Some(AuditEvent::Object { verb, kind: kind @ (ObjectKind::Credential | ObjectKind::Alert), name }) => {
                let key = (kind, name);
                if verb == AuditVerb::Deleted {
                    authors.remove(&key);
                    created_alone.remove(&key);
                    continue;
                }
                if verb == AuditVerb::Created {
                    created_alone.insert(key.clone());
                }
                if makers.contains(&record.who.as_str()) {
                    authors.insert(key, &record.who);
                }
            }
            _ => {}
        }
    }

    let mut notices = Vec::new();
    for login in state.credentials.values().map(|found| &found.value).filter(|login| login.enabled) {
        let key = (ObjectKind::Credential, login.user.clone());
        let of_sheet = if created_alone.contains(&key) { None } else { sheet_author(login, &sheets) };
        let of_sheet = of_sheet.filter(|author| makers.contains(author));
        if let Some(author) = authors.get(&key).copied().or(of_sheet) {
            let warning = Warning::remark(format!("login {}, made or changed by {author}, keeps working", login.user));
            let disable = command!("posthousectl credential disable", login.user);
            notices.push(warning.about("credential", &login.user).remedy("to end it", disable));
        }
    }
    if notices.len() > LOGINS_NAMED_MAX {
        let rest = notices.split_off(LOGINS_NAMED_MAX);
        let names: Vec<&str> = rest.iter().filter_map(|notice| notice.name_of("credential")).collect();
        let warning = Warning::remark(format!("{} more of their logins keep working", names.len()));
        notices.push(
            warning.because(names.join(", ")).remedy("to end one", command!("posthousectl credential disable USER")),
        );
    }
    for name in state.alerts.keys() {
        if let Some(author) = authors.get(&(ObjectKind::Alert, name.clone())) {
            let warning = Warning::remark(format!("alert {name}, made or changed by {author}, keeps getting notices"));
            notices.push(warning.about("alert", name).remedy("to end it", command!("posthousectl alert remove", name)));
        }
    }
    notices
}

/// The record of a sheet names only its first login. Its passwords were hashed just before the change.
fn sheet_author<'a>(login: &Credential, sheets: &[&'a AuditRecord]) -> Option<&'a str> {
    let hashed_at_ms = login.verifiers.iter().map(|verifier| verifier.created_at_ms).min()?;
    sheets.iter().find(|sheet| sheet.at_ms >= hashed_at_ms).map(|sheet| sheet.who.as_str())
}
