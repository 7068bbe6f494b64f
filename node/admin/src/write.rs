//! Proposes changes to the cluster. A dry run applies the change to a copy of the state. A change is repeated if its
//! object changed between read and write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_client::advice;
use posthouse_policy::advice::Warning;
use posthouse_policy::state::{Applied, Change, Command, Outcome, StateView, Task, apply};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::turns::in_place;
use tonic::Status;

use super::context::Context;
use super::problem::{invalid, not_committed, refused};
use super::rights::Right;
use super::{convert, repeated};

/// How long a request waits until this node has applied what the cluster has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Who requests a change, and from where.
#[derive(Clone)]
pub(super) struct Actor {
    pub(super) who: String,
    pub(super) right: Right,
    pub(super) from: String,
    /// The caller is a member that forwards an authenticated request.
    pub(super) is_member: bool,
    /// SHA-256 of the public key in an administrator's certificate.
    pub(super) administrator_key: Option<String>,
    /// A stored secret must be given again for a new server. It holds for browsers, and for tests of changes.
    pub(super) repeats_secrets: bool,
    /// If present, changes are tried on this copy of the state and not proposed.
    pub(super) trial: Option<Arc<Trial>>,
}

impl Actor {
    /// The state that the next change is made on.
    pub(super) fn view(&self, context: &Context) -> Arc<StateView> {
        self.trial.as_ref().map_or_else(|| context.view(), |trial| trial.view())
    }

    /// Whether a change with these options is only tried. Then nothing beside the state may change either.
    pub(super) fn is_dry_run(&self, options: Option<&v1::WriteOptions>) -> bool {
        self.trial.is_some() || options.is_some_and(|options| options.dry_run)
    }
}

/// A copy of the state on which several changes are tried, each on the result of those before it.
pub(super) struct Trial {
    view: Mutex<Arc<StateView>>,
    /// The commands that changed it.
    commands: Mutex<Vec<Command>>,
    was_dry_run_asked: AtomicBool,
}

impl Trial {
    pub(super) fn new(view: Arc<StateView>) -> Self {
        Self { view: Mutex::new(view), commands: Mutex::default(), was_dry_run_asked: AtomicBool::default() }
    }

    /// Whether a change had `dry_run` in its own options.
    pub(super) fn was_dry_run_asked(&self) -> bool {
        self.was_dry_run_asked.load(Ordering::Relaxed)
    }

    pub(super) fn take_commands(&self) -> Vec<Command> {
        std::mem::take(&mut self.commands.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn view(&self) -> Arc<StateView> {
        Arc::clone(&self.view.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn apply(&self, command: &Command) -> (u64, Outcome) {
        let mut view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut state, revision) = (view.state.clone(), view.revision + 1);
        let outcome = apply(&mut state, command, revision).outcome;
        if matches!(outcome, Outcome::Applied { changed: true, .. }) {
            self.commands.lock().unwrap_or_else(PoisonError::into_inner).push(command.clone());
        }
        // Changes depend on the state only, so the lookup tables may stay old.
        let (table, routes) = (Arc::clone(&view.table), Arc::clone(&view.routes));
        *view = Arc::new(StateView { revision, state, table, routes });
        (revision, outcome)
    }
}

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
        super::config::public_suffix::check_rollback(&context.view(), &command)?;
    }
    if dry_run {
        context.raft.check(&command).map_err(|error| not_committed(&error))?;
    }
    let (mut differences, mut has_more_differences, mut guard) = (Vec::new(), false, None);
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
        (differences, has_more_differences) =
            in_place(|| super::config::history::differences(&view.state, &state, &touched));
        if let Change::AddAllowlistEntries { connector, entries } = &command.change {
            guard = super::config::allowlist::guard_count(&state, connector, entries);
        }
        (view.revision, outcome)
    } else {
        let committed = context.raft.propose(command).await.map_err(|error| not_committed(&error))?;
        // The leader answers before a follower has applied the change, and the caller's next request reads it here.
        context.raft.await_published(committed.revision, CATCH_UP_TIMEOUT).await;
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

/// Waits until this node has all changes that were made before now, through any node. Returns whether it has them.
pub(super) async fn catch_up(context: &Context, who: &str, from: &str) -> Result<bool, Status> {
    // An empty change commits after all earlier changes.
    let empty = Command {
        who: who.to_owned(),
        from: from.to_owned(),
        at_ms: now_ms(),
        reason: String::new(),
        if_revision: None,
        accept_risk: false,
        change: Change::SetSettings { values: Vec::new() },
    };
    let revision = context.raft.propose(empty).await.map_err(|error| not_committed(&error))?.revision;
    Ok(context.raft.await_published(revision, CATCH_UP_TIMEOUT).await >= revision)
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
