//! Holds an admin's change of people, tokens and settings to the policy's rules: an admin remains, and the author is still
//! an admin. From feature level 6 `apply` decides. Below that level this node checks before and after the commit.

use posthouse_policy::state::{Administrator, Change, ClusterState, Command, Feature, SignInKind, StateView, apply};
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use super::catch_up::CATCH_UP_TIMEOUT;
use crate::context::Context;
use crate::problem::{not_committed, refused};
use crate::rights::{Actor, Right, is_administrator_name};

/// Whether the rules hold for this change. They hold for no change of root, of a node or of the OpenID provider.
fn holds(actor: &Actor, state: &ClusterState, change: &Change) -> bool {
    let is_admin = actor.has(Right::Administer) && is_administrator_name(&actor.who);
    let concerns_access = match change {
        Change::PutSignIn(new) => new.sign_in.kind == SignInKind::Invitation,
        Change::PutAdministrator { .. }
        | Change::DeleteAdministrator { .. }
        | Change::Withdraw(_)
        | Change::CreateJoinToken { .. }
        | Change::SetSettings { .. }
        | Change::Undo { .. }
        | Change::Rollback { .. } => true,
        _ => false,
    };
    is_admin && concerns_access && state.has(Feature::ListedAdministrators)
}

/// Refuses a command that would lock out the last admin of this node's state.
pub(super) fn check(actor: &Actor, view: &StateView, command: &Command) -> Result<(), Status> {
    if !holds(actor, &view.state, &command.change) {
        return Ok(());
    }
    let mut after = view.state.clone();
    apply(&mut after, command, view.revision + 1);
    view.state.keep_an_admin(&after, command.at_ms).map_err(refused)
}

/// The command as it is proposed.
pub(super) fn guarded(actor: &Actor, state: &ClusterState, command: Command) -> Command {
    if !(state.has(Feature::Withdrawals) && holds(actor, state, &command.change)) {
        return command;
    }
    Command { change: Change::ByAdmin(Box::new(command.change)), ..command }
}

/// Whether [`check_afterwards`] must follow the commit of this change.
pub(super) fn needs_check_afterwards(actor: &Actor, state: &ClusterState, change: &Change) -> bool {
    !state.has(Feature::Withdrawals) && holds(actor, state, change)
}

/// Refuses a committed command that has met a change of another node. `before` is the state that [`check`] has seen.
pub(super) async fn check_afterwards(context: &Context, before: &ClusterState, command: Command) -> Result<(), Status> {
    let after = &context.view().state;
    if gives_a_secret(before, &command) {
        // The secret is only in the reply, so without the reply it is of no use.
        return after.check_admin(&command.who, now_ms()).map_err(refused);
    }
    let (Change::DeleteAdministrator { name }
    | Change::PutAdministrator { administrator: Administrator { name, .. }, .. }) = &command.change
    else {
        return Ok(());
    };
    let (Some(old), Err(refusal)) = (before.administrators.get(name), before.keep_an_admin(after, now_ms())) else {
        return Ok(());
    };
    let found = after.administrators.get(name);
    let restore = Command {
        reason: "no admin would be left".to_owned(),
        if_revision: found.map(|found| found.revision),
        change: Change::PutAdministrator { create: found.is_none(), administrator: old.value.clone() },
        ..command
    };
    let restored = context.raft.propose(restore).await.map_err(|error| not_committed(&error))?;
    context.raft.await_published(restored.revision, CATCH_UP_TIMEOUT).await;
    Err(refused(refusal))
}

fn gives_a_secret(before: &ClusterState, command: &Command) -> bool {
    match &command.change {
        Change::CreateJoinToken { .. } | Change::PutSignIn(_) => true,
        Change::PutAdministrator { administrator, .. } if administrator.name != command.who => {
            before.administrators.get(&administrator.name).is_none_or(|old| administrator.has_new_keys(&old.value))
        }
        _ => false,
    }
}
