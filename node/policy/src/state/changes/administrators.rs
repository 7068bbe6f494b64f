//! Changes of administrators. `last_admin` and `withdrawal` have the rules that concern other administrators.

use super::sign_ins;
use crate::advice::{Warning, WarningKind};
use crate::state::Feature;
use crate::state::apply::{Done, check_put, delete as delete_object, one, put as put_object};
use crate::state::refusals::invalid;
use crate::state::{
    Administrator, AdministratorRole, ClusterState, Command, ObjectKey, Refusal, Settings, role_mapping,
};

/// Most administrators, tokens included.
const ADMINISTRATORS_MAX: usize = 1_000;

pub(in crate::state) fn put(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    administrator: &Administrator,
) -> Result<Done, Refusal> {
    let name = &administrator.name;
    let found = state.administrators.get(name);
    check_put(found, command, create, "user", name, ("PH-USER-001", "PH-USER-002", "user"))?;
    if found.is_none() && state.administrators.len() >= ADMINISTRATORS_MAX {
        let cause = format!("a cluster has at most {ADMINISTRATORS_MAX}, tokens included");
        return Err(invalid("PH-USER-003", "too many users", cause, "delete one: posthousectl user remove NAME"));
    }
    if found.is_some_and(|found| found.value == *administrator) {
        return Ok(Done::default());
    }
    let has_expired = found.is_some_and(|found| !found.value.is_active(command.at_ms));
    // The certificate before may be lost, and its finder signed in.
    let has_new_key = found.is_some_and(|found| found.value.public_key != administrator.public_key);
    // Nodes of all versions must write the same words.
    let is_switched =
        state.has(Feature::NotedDisabling) && found.is_some_and(|found| found.value.disabled != administrator.disabled);
    let verb = match administrator.disabled {
        _ if create => "added",
        true if is_switched => "disabled",
        false if is_switched => "enabled",
        _ => "changed",
    };
    let what = format!("{verb} user {name} ({})", administrator.role_name());
    put_object(&mut state.administrators, revision, name.clone(), administrator.clone());
    let warnings = warn_of_no_admin(state, command.at_ms);
    let mut done = Done { warnings, ..one(ObjectKey::Administrator(name.clone()), what) };
    if administrator.disabled || has_expired || has_new_key {
        done.touched.extend(sign_ins::end_all(state, name));
    }
    Ok(done)
}

pub(in crate::state) fn delete(state: &mut ClusterState, command: &Command, name: &str) -> Result<Done, Refusal> {
    delete_object(&mut state.administrators, command, name, "user", "PH-USER-001", "user list")?;
    let warnings = warn_of_no_admin(state, command.at_ms);
    let mut done = Done { warnings, ..one(ObjectKey::Administrator(name.to_owned()), format!("removed user {name}")) };
    done.touched.extend(sign_ins::end_all(state, name));
    Ok(done)
}

/// Withdraws the roles that may rest on the settings `before`, whichever change has replaced these settings.
pub(in crate::state) fn withdraw_roles(state: &mut ClusterState, before: &Settings, revision: u64) -> Vec<ObjectKey> {
    let now = &state.settings;
    if !state.has(Feature::WithdrawnRoles) || now.revision == before.revision {
        return Vec::new();
    }
    let source = |one: &Settings| [&one.oidc_issuer, &one.oidc_client_id, &one.oidc_role_claim].map(String::clone);
    let gone =
        before.oidc_roles.iter().filter(|entry| source(now) != source(before) || !now.oidc_roles.contains(entry));
    let roles: Vec<_> = gone.filter_map(|entry| Some(role_mapping(entry)?.1)).collect();
    let people = state.administrators.values().map(|found| &found.value);
    let people: Vec<_> =
        people.filter(|one| !one.oidc_subject.is_empty() && roles.contains(&one.role)).cloned().collect();
    let mut touched = Vec::new();
    for person in people {
        // A certificate must still mend a mistyped setting.
        let has_lost_role = person.has_lost_role || person.public_key.is_empty();
        touched.extend(sign_ins::end_all(state, &person.name));
        touched.push(ObjectKey::Administrator(person.name.clone()));
        put_object(&mut state.administrators, revision, person.name.clone(), Administrator { has_lost_role, ..person });
    }
    touched
}

fn warn_of_no_admin(state: &ClusterState, now_ms: i64) -> Vec<Warning> {
    let mut all = state.administrators.values().map(|found| &found.value);
    if all.any(|one| one.role == AdministratorRole::Admin && one.is_active(now_ms)) {
        return Vec::new();
    }
    vec![Warning::new(WarningKind::NoAdmin, "no user with the role admin is left: only root on a node can add one")]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{init, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome, SignIn, SignInKind, Versioned};

    fn anna(role: AdministratorRole) -> Administrator {
        Administrator {
            name: "anna".to_owned(),
            role,
            public_key: "00".to_owned(),
            token_sha256: String::new(),
            expires_at_ms: Some(5_000),
            disabled: false,
            created_by: "admin".to_owned(),
            created_at_ms: 1_000,
            ..Administrator::default()
        }
    }

    #[test]
    fn a_new_certificate_ends_the_sessions_and_a_new_role_does_not() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        run(&mut state, 2, Change::PutAdministrator { create: true, administrator: anna(AdministratorRole::Admin) });
        let (user, from) = ("anna".to_owned(), String::new());
        let sign_in = SignIn { user, kind: SignInKind::Session, from, created_at_ms: 0, expires_at_ms: i64::MAX };
        let value = Versioned { value: sign_in, revision: 2 };
        std::sync::Arc::make_mut(&mut state.sign_ins).insert("hash".to_owned(), value);
        for (revision, key, sessions) in [(3, "00", 1), (4, "11", 0)] {
            let administrator = Administrator { public_key: key.to_owned(), ..anna(AdministratorRole::Viewer) };
            run(&mut state, revision, Change::PutAdministrator { create: false, administrator });
            assert_eq!(through_a_snapshot(&state).sign_ins.len(), sessions);
        }
    }

    #[test]
    fn administrators_are_added_changed_and_removed() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        let put = |create, role| Change::PutAdministrator { create, administrator: anna(role) };
        assert_eq!(refusal(run(&mut state, 2, put(false, AdministratorRole::Admin))).code, "PH-USER-001");
        let Outcome::Applied { warnings, .. } = run(&mut state, 2, put(true, AdministratorRole::Admin)) else {
            panic!("it is new")
        };
        assert!(warnings.is_empty(), "{warnings:?}");
        assert_eq!(refusal(run(&mut state, 3, put(true, AdministratorRole::Admin))).code, "PH-USER-002");
        assert_eq!(through_a_snapshot(&state), state);
        let Outcome::Applied { warnings, .. } = run(&mut state, 3, put(false, AdministratorRole::Viewer)) else {
            panic!("it may change")
        };
        assert!(warnings[0].contains("root"), "{warnings:?}");
        run(&mut state, 4, Change::DeleteAdministrator { name: "anna".to_owned() });
        assert!(state.administrators.is_empty());
        assert_eq!(state.audit[&4].what, "removed user anna");
    }

    #[test]
    fn access_ends_at_its_time_or_when_disabled() {
        let mut anna = anna(AdministratorRole::Viewer);
        assert!(anna.is_active(4_999) && !anna.is_active(5_000));
        (anna.expires_at_ms, anna.disabled) = (None, true);
        assert!(!anna.is_active(0));
    }
}
