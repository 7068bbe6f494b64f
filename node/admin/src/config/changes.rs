//! Several changes in one call, for `posthousectl apply`: made one after another or as one revision, or tried on a copy
//! of the state, so that refusals are known before anything is changed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use posthouse_client::advice;
use posthouse_policy::advice::Warning;
use posthouse_policy::state::{Change, ChangePart, ClusterState, StateView, Task};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_proto::v1::configuration_change::Change as Requested;
use tonic::{Code, Status};

use super::shared_revision::SharedRevision;
use super::{address_maps, allowlist, connector, credential, directory, domain, restore, route, settings, tls};
use crate::alerts;
use crate::context::Context;
use crate::problem::{carried, invalid, reject};
use crate::rights::Actor;
use crate::trial::Trial;
use crate::write::catch_up::catch_up;
use crate::write::stopped::stopped_devices;
use crate::write::{MERGE_ATTEMPTS, MERGE_PAUSE, write, write_by_name};

/// Changes of one revision. No other change of the cluster is applied meanwhile.
const ATOMIC_CHANGES_MAX: usize = 500;

/// Refuses a caller who may not make these changes. Ranges need the same role as in their own calls.
pub(crate) fn authorize(
    view: &StateView,
    actor: &Actor,
    request: &v1::ChangeConfigurationRequest,
) -> Result<(), Status> {
    if let [v1::ConfigurationChange { change: Some(Requested::AddAllowlistEntries(add)) }] = request.changes.as_slice()
    {
        return actor.may_add(view, add);
    }
    let is_of_ranges = |change: &v1::ConfigurationChange| {
        matches!(change.change, Some(Requested::AddAllowlistEntries(_) | Requested::RemoveAllowlistEntries(_)))
    };
    actor.needs(if request.changes.iter().all(is_of_ranges) { Task::ChangeRanges } else { Task::Administer })
}

/// Makes or tries the changes in their order.
pub(crate) async fn change(
    context: &Arc<Context>,
    mut actor: Actor,
    request: v1::ChangeConfigurationRequest,
) -> Result<v1::ChangeConfigurationReply, Status> {
    if request.atomic {
        let write = Some(change_atomically(context, &actor, request).await?);
        return Ok(v1::ChangeConfigurationReply { write, ..Default::default() });
    }
    let before = context.view();
    if request.dry_run {
        actor.trial = Some(Arc::new(Trial::new(Arc::clone(&before))));
    }
    let mut results = Vec::with_capacity(request.changes.len());
    let mut about_state = BTreeSet::new();
    let mut attempts = 1;
    let mut alone_until = if request.share_revisions { 0 } else { usize::MAX };
    while let Some(rest @ [next, ..]) = request.changes.get(results.len()..) {
        let shared = if results.len() < alone_until { None } else { SharedRevision::gather(context, &actor, rest) };
        let (count, written) = match shared {
            Some(shared) => (shared.len(), shared.write(context, &actor).await),
            None => (1, dispatch(context, &actor, next.change.clone()).await),
        };
        match written {
            Ok(write) => {
                if request.dry_run && !write.warnings.is_empty() {
                    about_state.extend(lasting_warnings_of(&write, &actor.view(context).state));
                }
                let (revision, changed, dry_run) = (write.revision, write.changed, write.dry_run);
                let others = (1..count).map(|_| v1::WriteReply { revision, changed, dry_run, ..Default::default() });
                let writes = std::iter::once(write).chain(others);
                results.extend(writes.map(|write| v1::ConfigurationChangeResult { write: Some(write), problem: None }));
            }
            // A connector may have changed between the read and the write.
            Err(status)
                if count > 1 && !request.dry_run && status.code() == Code::Aborted && attempts < MERGE_ATTEMPTS =>
            {
                attempts += 1;
                tokio::time::sleep(MERGE_PAUSE).await;
            }
            Err(status) if !request.dry_run => return Err(status),
            // Finds out which of them are refused.
            Err(_) if count > 1 => alone_until = results.len() + count,
            Err(status) => {
                let problem = carried(&status)
                    .unwrap_or_else(|| v1::Problem { message: status.message().to_owned(), ..v1::Problem::default() });
                results.push(v1::ConfigurationChangeResult { write: None, problem: Some(problem) });
            }
        }
        // A trial has no other point at which it waits.
        tokio::task::yield_now().await;
    }
    let mut outdated_warnings = BTreeSet::new();
    if !about_state.is_empty() {
        outdated_warnings = &about_state - &lasting_warnings(&actor.view(context).state);
    }
    for write in results.iter_mut().filter_map(|result| result.write.as_mut()) {
        let warnings = advice::of_change(write).into_iter();
        advice::set(write, warnings.filter(|warning| !outdated_warnings.contains(&advice::sentence(warning))));
    }
    let mut stopped = None;
    if request.dry_run && request.names_devices {
        stopped = stopped_devices(context, before, actor.view(context).state.clone()).await;
    }
    let outdated_warnings = outdated_warnings.into_iter().collect();
    Ok(v1::ChangeConfigurationReply { results, outdated_warnings, write: None, stopped })
}

/// Tries the changes on a copy, and then makes one revision of those that changed something.
async fn change_atomically(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::ChangeConfigurationRequest,
) -> Result<v1::WriteReply, Status> {
    let refuse =
        |cause: &str| invalid(code::USAGE, "these changes cannot share a revision", cause, "posthousectl apply -f DIR");
    if request.changes.len() > ATOMIC_CHANGES_MAX {
        return Err(refuse(&format!("they are {}, and the limit is {ATOMIC_CHANGES_MAX}", request.changes.len())));
    }
    // On an old state, a part could seem to change nothing, and would be left out.
    if !request.dry_run && !catch_up(context, &actor.who, &actor.from).await? {
        let cause = "this node has not applied the latest changes; repeat the request, or send it to another node";
        return Err(reject("PH-RAFT-003", "the change was not made", cause));
    }
    let view = context.view();
    let trial = Arc::new(Trial::new(Arc::clone(&view)));
    let trying = Actor { trial: Some(Arc::clone(&trial)), ..actor.clone() };
    let warnings = try_all(context, &trying, request.changes).await?;
    let commands = trial.take_commands();
    let dry_run = request.dry_run || trial.was_dry_run_asked();
    let (reason, accept_risk) =
        commands.first().map(|first| (first.reason.clone(), first.accept_risk)).unwrap_or_default();
    if commands.iter().any(|command| command.reason != reason || command.accept_risk != accept_risk) {
        return Err(refuse("they differ in reason or accept_risk"));
    }
    // A later revision exists only in the trial: an earlier part has changed that object.
    let changes = commands.into_iter().map(|command| ChangePart {
        change: command.change,
        if_revision: command.if_revision.filter(|revision| *revision <= view.revision),
    });
    let names_devices = request.names_devices;
    let options = v1::WriteOptions { reason, accept_risk, dry_run, names_devices, ..Default::default() };
    let mut reply = write(context, actor, Some(options), Change::Atomic { changes: changes.collect() }, vec![]).await?;
    let own = advice::of_change(&reply);
    advice::set(&mut reply, warnings.into_iter().chain(own));
    Ok(reply)
}

/// Tries all changes, and returns the warnings that hold at the end. A refused change is tried once more after the
/// others, which may make room for it, as when a range moves to another connector.
async fn try_all(
    context: &Arc<Context>,
    trying: &Actor,
    changes: Vec<v1::ConfigurationChange>,
) -> Result<Vec<v1::Warning>, Status> {
    let mut waiting: VecDeque<_> = changes.into_iter().map(|one| (one.change, false)).collect();
    let (mut warnings, mut about_state) = (Vec::new(), BTreeSet::new());
    while let Some((change, was_refused)) = waiting.pop_front() {
        match dispatch(context, trying, change.clone()).await {
            Ok(write) if write.warnings.is_empty() => {}
            Ok(write) => {
                about_state.extend(lasting_warnings_of(&write, &trying.view(context).state));
                warnings.extend(advice::of_change(&write));
            }
            Err(status) if was_refused => return Err(status),
            Err(_) => waiting.push_back((change, true)),
        }
        tokio::task::yield_now().await;
    }
    let mut needless = &about_state - &lasting_warnings(&trying.view(context).state);
    warnings.retain(|warning| needless.insert(advice::sentence(warning)));
    Ok(warnings)
}

/// The warnings that describe a state, and not the change that led to it.
fn lasting_warnings(state: &ClusterState) -> BTreeSet<String> {
    with_other_lasting_warnings(state.route_warnings(), state)
}

/// The lasting warnings among those of one change. Of the domains only those that it names are judged.
fn lasting_warnings_of(write: &v1::WriteReply, state: &ClusterState) -> Vec<String> {
    let domains = write.warning_details.iter().filter_map(|warning| warning.object.strip_prefix("domain/"));
    let about_routes = domains.filter_map(|domain| state.route_warning_of(domain)).collect();
    let lasting = with_other_lasting_warnings(about_routes, state);
    write.warnings.iter().filter(|warning| lasting.contains(*warning)).cloned().collect()
}

fn with_other_lasting_warnings(about_routes: Vec<Warning>, state: &ClusterState) -> BTreeSet<String> {
    let all = about_routes.into_iter().chain(state.missing_certificates()).chain(state.unencrypted_logins());
    all.map(|warning| warning.to_string()).collect()
}

/// Passes one change of a configuration file to the module of its kind.
async fn dispatch(context: &Arc<Context>, actor: &Actor, change: Option<Requested>) -> Result<v1::WriteReply, Status> {
    let delete = |request, change| write_by_name(context, actor, request, change);
    match change {
        Some(Requested::PutConnector(request)) => connector::put(context, actor, request).await,
        Some(Requested::DeleteConnector(request)) => delete(request, |name| Change::DeleteConnector { name }).await,
        Some(Requested::AddAllowlistEntries(request)) => allowlist::add(context, actor, request, None).await,
        Some(Requested::RemoveAllowlistEntries(request)) => allowlist::remove(context, actor, request).await,
        Some(Requested::PutDomain(request)) => domain::put(context, actor, request).await,
        Some(Requested::DeleteDomain(request)) => domain::delete(context, actor, request).await,
        Some(Requested::PutRoute(request)) => route::put(context, actor, request).await,
        Some(Requested::DeleteRoute(request)) => delete(request, |name| Change::DeleteRoute { name }).await,
        Some(Requested::PutCredential(request)) => {
            credential::put(context, actor, request).await.map(|reply| reply.write.unwrap_or_default())
        }
        Some(Requested::DeleteCredential(request)) => delete(request, credential::deletion).await,
        Some(Requested::ImportCertificate(request)) => tls::import(context, actor, request).await,
        Some(Requested::DeleteCertificate(request)) => tls::delete(context, actor, request).await,
        Some(Requested::PutClientAuthorities(request)) => tls::put_client_authorities(context, actor, request).await,
        Some(Requested::SetSettings(request)) => settings::set(context, actor, request, Vec::new()).await,
        Some(Requested::PutAddressRules(request)) => address_maps::put(context, actor, request).await,
        Some(Requested::PutAlert(request)) => alerts::put(context, actor, request).await,
        Some(Requested::DeleteAlert(request)) => delete(request, |name| Change::DeleteAlert { name }).await,
        Some(Requested::PutDirectory(request)) => directory::put(context, actor, request).await,
        Some(Requested::DeleteDirectory(request)) => delete(request, |name| Change::DeleteDirectory { name }).await,
        Some(Requested::RestoreObject(request)) => restore::restore(context, actor, request).await,
        None => Err(reject(code::INTERNAL, "the change is not known here", "posthousectl is newer than this node")),
    }
}
