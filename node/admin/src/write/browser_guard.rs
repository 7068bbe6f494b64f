//! What a browser may not change: it may have been left open, and its user may have no shell. The rules compare the
//! state before and after a change, so they hold for an undo too. Tokens and certificates are exempt, so that no
//! script stops.

use posthouse_policy::state::{
    Administrator, AdministratorRole, Change, ClusterState, Command, Settings, SignInKind, StateView, apply,
};
use posthouse_storage::journal::DAY_MS;
use tonic::Status;

use crate::problem::reject;
use crate::rights::{Actor, missing_for_oidc};

/// Refuses the command of a browser if it breaks a rule.
pub(super) fn check(actor: &Actor, view: &StateView, command: &Command) -> Result<(), Status> {
    if actor.signed_in_at_ms.is_none() {
        return Ok(());
    }
    let before = &view.state;
    match &command.change {
        Change::CreateJoinToken { .. } => actor.needs_fresh_sign_in("a join token"),
        Change::AllowAgain { .. } => actor.needs_fresh_sign_in("the return of a removed machine"),
        Change::PutSignIn(new) if new.sign_in.kind == SignInKind::Invitation => {
            match before.administrators.get(&new.sign_in.user) {
                Some(found) if found.value.role == AdministratorRole::Admin => {
                    actor.needs_fresh_sign_in("the invitation of an admin")
                }
                _ => Ok(()),
            }
        }
        Change::PutAdministrator { .. }
        | Change::DeleteAdministrator { .. }
        | Change::SetSettings { .. }
        | Change::Undo { .. }
        | Change::Rollback { .. } => {
            let mut after = before.clone();
            apply(&mut after, command, view.revision + 1);
            compare(actor, before, &after, command.at_ms)
        }
        _ => Ok(()),
    }
}

fn compare(actor: &Actor, before: &ClusterState, after: &ClusterState, now_ms: i64) -> Result<(), Status> {
    if after.administrators.values().any(|found| gains_admin(before, &found.value, now_ms)) {
        actor.needs_fresh_sign_in("access with the role admin")?;
    }
    if sign_in_settings(&before.settings) != sign_in_settings(&after.settings) {
        actor.needs_fresh_sign_in("a change of how people sign in")?;
    }
    keep_an_admin(before, after, now_ms)
}

/// Refuses a change after which no person can act as admin. A token does not count, because it opens no console, nor does
/// an invitation that may never be accepted.
pub(crate) fn keep_an_admin(before: &ClusterState, after: &ClusterState, now_ms: i64) -> Result<(), Status> {
    if locks_out(before, after, now_ms) {
        return Err(reject("PH-USER-006", "no admin would be left", "no other person with the role admin can sign in"));
    }
    Ok(())
}

/// Whether the last admin loses access, now or within a day.
pub(crate) fn locks_out(before: &ClusterState, after: &ClusterState, now_ms: i64) -> bool {
    let has_admin = |state: &ClusterState, at_ms| {
        state.administrators.values().any(|found| can_act(&found.value, &state.settings, at_ms))
    };
    [now_ms, now_ms + DAY_MS].into_iter().any(|at_ms| has_admin(before, at_ms) && !has_admin(after, at_ms))
}

fn can_act(person: &Administrator, settings: &Settings, now_ms: i64) -> bool {
    let has_password = settings.console_passwords && !person.password_phc.is_empty();
    let has_provider = !person.oidc_subject.is_empty() && missing_for_oidc(settings).is_none();
    person.role == AdministratorRole::Admin
        && person.is_active(now_ms)
        && (has_password || has_provider || !person.public_key.is_empty())
}

/// Whether `new` is an admin who was none `before`, or had another secret or an earlier end.
fn gains_admin(before: &ClusterState, new: &Administrator, now_ms: i64) -> bool {
    let is_admin = |one: &Administrator| one.role == AdministratorRole::Admin && one.is_active(now_ms);
    let end_ms = |one: &Administrator| one.expires_at_ms.unwrap_or(i64::MAX);
    let had_as_much = before.administrators.get(&new.name).map(|found| &found.value).is_some_and(|old| {
        is_admin(old)
            && (&old.token_sha256, &old.public_key) == (&new.token_sha256, &new.public_key)
            && end_ms(old) >= end_ms(new)
    });
    is_admin(new) && !had_as_much
}

/// Each of these can admit another person as admin. Links carry their secret to `console_url`.
fn sign_in_settings(settings: &Settings) -> impl PartialEq {
    let Settings { oidc_issuer, oidc_client_id, oidc_role_claim, oidc_roles, oidc_scopes, oidc_tls_ca, .. } = settings;
    let provider = (oidc_issuer, oidc_client_id, oidc_role_claim, oidc_roles, oidc_scopes, oidc_tls_ca);
    (provider, &settings.console_url, settings.console_passwords)
}
