//! Makes a repeated request change nothing. `apply` recognises an equal object, but not equal ranges and weights, and it
//! must stay the same as on older nodes. Nor can it compare secrets, which differ each time that they are sealed.

use posthouse_policy::state::{
    Applied, Change, ClusterState, Command, OIDC_SECRET_KEY, ObjectKey, Outcome, PROXY_PASSWORD_KEY, SealedSecret,
    SecretName, StateView, apply,
};
use tonic::Status;

use super::catch_up::catch_up;
use crate::context::Context;

/// Replaces each sealed secret of `change` by the stored one, if both have the same content.
pub(crate) fn keep_equal_secrets(context: &Context, state: &ClusterState, change: &mut Change) {
    let keep = |name: SecretName<'_>, new: Option<&mut String>, stored: Option<&SealedSecret>| {
        let open = |sealed: &str| context.data_key.open(&name.context(), &SealedSecret(sealed.to_owned())).ok();
        if let Some((new, stored)) = new.zip(stored)
            && open(new).is_some_and(|secret| Some(secret) == open(&stored.0))
        {
            new.clone_from(&stored.0);
        }
    };
    match change {
        Change::PutRoute { route, .. } => keep(
            SecretName::RoutePassword { route: &route.name },
            route.auth.as_mut().map(|auth| &mut auth.sealed_password.0),
            state.routes.get(&route.name).and_then(|found| Some(&found.value.auth.as_ref()?.sealed_password)),
        ),
        Change::PutAlert { alert, .. } => keep(
            SecretName::AlertUrl { alert: &alert.name },
            Some(&mut alert.sealed_url.0),
            state.alerts.get(&alert.name).map(|found| &found.value.sealed_url),
        ),
        Change::PutDirectory { directory, .. } => keep(
            SecretName::DirectoryPassword { directory: &directory.name },
            Some(&mut directory.sealed_password.0),
            state.directories.get(&directory.name).map(|found| &found.value.sealed_password),
        ),
        Change::SetDailyBackup { sealed_passphrase } => keep(
            SecretName::BackupPassphrase {},
            Some(&mut sealed_passphrase.0),
            Some(&state.settings.sealed_backup_passphrase),
        ),
        Change::SetSettings { values } => {
            for (key, value) in values {
                let (name, stored) = match key.as_str() {
                    PROXY_PASSWORD_KEY => (SecretName::ProxyPassword {}, &state.settings.sealed_proxy_password),
                    OIDC_SECRET_KEY => (SecretName::OidcSecret {}, &state.settings.sealed_oidc_secret),
                    _ => continue,
                };
                keep(name, value.as_mut(), Some(stored));
            }
        }
        _ => {}
    }
}

/// The revision and the outcome of a command that would only store equal values again. It need not be proposed.
pub(crate) async fn unchanged(
    context: &Context,
    view: &StateView,
    command: &Command,
    is_dry_run: bool,
) -> Result<Option<(u64, Outcome)>, Status> {
    let found = unchanged_in(view, command);
    if found.is_none() || is_dry_run {
        return Ok(found);
    }
    // This node may not have the removal of a range yet. If it stays behind, the change is made again.
    let is_current = catch_up(context, &command.who, &command.from).await?;
    Ok(unchanged_in(&context.view(), command).filter(|_| is_current))
}

fn unchanged_in(view: &StateView, command: &Command) -> Option<(u64, Outcome)> {
    if !may_repeat(&view.state, &command.change) {
        return None;
    }
    let mut after = view.state.clone();
    let Applied { mut outcome, touched } = apply(&mut after, command, view.revision + 1);
    let Outcome::Applied { changed, .. } = &mut outcome else { return None };
    *changed = false;
    let states = [&view.state, &after];
    let is_equal = |key: &ObjectKey| match key {
        ObjectKey::AllowlistEntry(name, range) => {
            let [old, new] = states.map(|state| Some(&state.allowlist.get(name)?.get(range)?.value));
            old == new
        }
        ObjectKey::Member(id) => {
            let [old, new] = states.map(|state| Some(&state.members.get(id)?.value));
            old == new
        }
        other => matches!(other, ObjectKey::Audit(_) | ObjectKey::History(_)),
    };
    touched.iter().all(is_equal).then_some((view.revision, outcome))
}

/// Whether `change` has a part that `apply` would store even if it is equal. Other changes are spared the comparison.
fn may_repeat(state: &ClusterState, change: &Change) -> bool {
    match change {
        Change::AddAllowlistEntries { connector, entries } => state
            .allowlist
            .get(connector)
            .is_some_and(|listed| entries.iter().all(|one| listed.contains_key(&one.range))),
        Change::ChangeConnectors { changes } => changes.iter().any(|part| may_repeat(state, &part.change)),
        Change::SetMemberWeight { .. } => true,
        _ => false,
    }
}
