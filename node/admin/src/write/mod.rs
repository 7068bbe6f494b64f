//! Proposes changes to the cluster. A dry run applies the change to a copy of the state. A change is repeated if its
//! object changed between read and write.

mod admin_guard;
mod browser_guard;
pub(crate) mod catch_up;
pub(crate) mod differences;
pub(crate) mod public_suffix;
pub(crate) mod repeated;
mod replay;
mod rights_lost;
pub(crate) mod stopped;
pub(crate) mod stored_secret;

use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_client::advice;
use posthouse_policy::advice::Warning;
use posthouse_policy::state::{Applied, Change, Command, Outcome, Task, apply};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::turns::in_place;
use tonic::Status;

use crate::context::Context;
use crate::convert;
use crate::problem::{invalid, not_committed, refused};
use crate::rights::Actor;
use catch_up::CATCH_UP_TIMEOUT;

/// Proposes a change, or for a dry run applies it to a copy of the state.
pub(super) async fn write(
    context: &Context,
    actor: &Actor,
    options: Option<v1::WriteOptions>,
    mut change: Change,
    mut warnings: Vec<Warning>,
) -> Result<v1::WriteReply, Status> {
    let dry_run = actor.is_dry_run(options.as_ref());
    let options = options.unwrap_or_default();
    if options.accept_risk && options.reason.trim().is_empty() {
        return Err(invalid(
            "PH-ALLOW-008",
            "the override of the open-relay guard needs a reason",
            "--accept-risk is recorded in the history with its reason",
            "add --reason TEXT",
        ));
    }
    repeated::keep_equal_secrets(context, &actor.view(context).state, &mut change);
    // Every override passes here, also those in a batch or an undo. A change that the guard accepts does not need it.
    let may_override = actor.has(Task::OverrideGuard);
    let command = Command {
        who: actor.who.clone(),
        from: actor.from.clone(),
        at_ms: now_ms(),
        reason: options.reason,
        if_revision: options.if_revision,
        accept_risk: options.accept_risk && may_override,
        change,
    };
    if matches!(command.change, Change::Rollback { .. } | Change::Undo { .. }) && !command.accept_risk {
        public_suffix::check_rollback(&context.view(), &command)?;
    }
    browser_guard::check(actor, &actor.view(context), &command)?;
    let checked = actor.view(context);
    admin_guard::check(actor, &checked, &command)?;
    if dry_run {
        context.raft.check(&command).map_err(|error| not_committed(&error))?;
    }
    let (mut differences, mut has_more_differences, mut guard) = (Vec::new(), false, None);
    let mut stopped = None;
    let unchanged = repeated::unchanged(context, &actor.view(context), &command, dry_run).await?;
    let (revision, outcome) = if let Some(trial) = &actor.trial {
        trial.was_dry_run_asked.fetch_or(options.dry_run, Ordering::Relaxed);
        unchanged.unwrap_or_else(|| trial.apply(&command))
    } else if let Some(unchanged) = unchanged {
        unchanged
    } else if options.dry_run {
        let view = context.view();
        let mut state = view.state.clone();
        let Applied { outcome, touched } = in_place(|| apply(&mut state, &command, view.revision + 1));
        (differences, has_more_differences) = in_place(|| differences::differences(&view.state, &state, &touched));
        if let Change::AddAllowlistEntries { connector, entries } = &command.change {
            guard = differences::guard_count(&state, connector, entries);
        }
        let revision = view.revision;
        if options.names_devices && matches!(outcome, Outcome::Applied { changed: true, .. }) {
            stopped = stopped::stopped_devices(context, view, state).await;
        }
        (revision, outcome)
    } else {
        let before = &checked.state;
        let unsure = admin_guard::needs_check_afterwards(actor, before, &command.change).then(|| command.clone());
        let command = admin_guard::guarded(actor, before, command);
        let committed = context.raft.propose(command).await.map_err(|error| not_committed(&error))?;
        // The leader answers before a follower has applied the change, and the caller's next request reads it here.
        context.raft.await_published(committed.revision, CATCH_UP_TIMEOUT).await;
        if let (Some(command), Outcome::Applied { changed: true, .. }) = (unsure, &committed.outcome) {
            admin_guard::check_afterwards(context, before, command).await?;
        }
        (committed.revision, committed.outcome)
    };
    warnings.extend(outcome.warnings());
    match outcome {
        Outcome::Applied { changed, gains, .. } => {
            let gains = gains.iter().map(convert::gain_out).collect();
            let mut reply = v1::WriteReply {
                revision,
                dry_run,
                changed,
                gains,
                differences,
                guard,
                has_more_differences,
                stopped,
                ..Default::default()
            };
            advice::set(&mut reply, warnings.iter().map(advice::warning_out));
            Ok(reply)
        }
        Outcome::Refused(mut refusal) if !may_override && code::OF_GUARD.contains(&refusal.code.as_str()) => {
            if options.accept_risk {
                let why = format!("only an admin overrides the open-relay guard: {}", refusal.cause);
                return Err(actor.refusal(Task::OverrideGuard, Some(&why)));
            }
            "narrow the ranges, or ask an admin to override the guard".clone_into(&mut refusal.fix);
            Err(refused(refusal))
        }
        Outcome::Refused(refusal) => Err(refused(refusal)),
    }
}

/// As [`write`], for a change that needs only the name of its object.
pub(super) async fn write_by_name(
    context: &Context,
    actor: &Actor,
    request: v1::NameRequest,
    change: fn(String) -> Change,
) -> Result<v1::WriteReply, Status> {
    write(context, actor, request.options, change(request.name), vec![]).await
}

/// Attempts of a read-modify-write whose object keeps changing.
pub(super) const MERGE_ATTEMPTS: usize = 20;
pub(super) const MERGE_PAUSE: Duration = Duration::from_millis(20);

/// Repeats a read-modify-write whose object changed between the read and the write. If the caller named a revision, the
/// conflict is returned instead.
macro_rules! merged_write {
    ($context:expr, $actor:expr, $options:expr, |$view:ident| $build:block) => {{
        let named = $options.as_ref().is_some_and(|options| options.if_revision.is_some());
        let mut attempt = 0;
        loop {
            attempt += 1;
            let $view = $actor.view($context);
            let (change, revision, warnings): (Change, Option<u64>, Vec<posthouse_policy::advice::Warning>) = $build;
            let mut options = $options.clone().unwrap_or_default();
            if !named {
                options.if_revision = revision;
            }
            match $crate::write::write($context, $actor, Some(options), change, warnings).await {
                Err(status)
                    if status.code() == tonic::Code::Aborted && !named && attempt < $crate::write::MERGE_ATTEMPTS =>
                {
                    tokio::time::sleep($crate::write::MERGE_PAUSE).await;
                }
                result => break result,
            }
        }
    }};
}

pub(super) use merged_write;
