//! What a browser may not change: it may have been left open. The rules compare the
//! state before and after a change, so they hold for an undo too. Tokens and certificates are exempt, so that no
//! script stops.

use posthouse_policy::state::{
    Administrator, AdministratorRole, Change, ClusterState, Command, Settings, SignInKind, StateView, apply,
};
use tonic::Status;

use crate::rights::Actor;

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
        | Change::Withdraw(_)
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
    Ok(())
}

/// Whether `new` is an admin who was none `before`, or had another secret or an earlier end.
fn gains_admin(before: &ClusterState, new: &Administrator, now_ms: i64) -> bool {
    let is_admin = |one: &Administrator| one.role == AdministratorRole::Admin && one.is_active(now_ms);
    let end_ms = |one: &Administrator| one.expires_at_ms.unwrap_or(i64::MAX);
    let had_as_much = before
        .administrators
        .get(&new.name)
        .map(|found| &found.value)
        .is_some_and(|old| is_admin(old) && !new.has_new_keys(old) && end_ms(old) >= end_ms(new));
    is_admin(new) && !had_as_much
}

/// Each of these can admit another person as admin. Links carry their secret to `console_url`.
fn sign_in_settings(settings: &Settings) -> impl PartialEq {
    let Settings { oidc_issuer, oidc_client_id, oidc_role_claim, oidc_roles, oidc_scopes, oidc_tls_ca, .. } = settings;
    let provider = (oidc_issuer, oidc_client_id, oidc_role_claim, oidc_roles, oidc_scopes, oidc_tls_ca);
    (provider, &settings.console_url, settings.console_passwords)
}
