//! Several changes in one call, for `posthousectl apply`: made one after another, or tried on a copy of the state, so
//! that refusals are known before anything is changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_client::advice;
use posthouse_policy::state::{ClusterState, StateView, Task};
use posthouse_proto::v1::{self, configuration_change::Change as Requested};
use tonic::{Code, Status};

use super::shared_revision::SharedRevision;
use crate::context::Context;
use crate::problem::carried;
use crate::write::{Actor, MERGE_ATTEMPTS, MERGE_PAUSE, Trial};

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
    if request.dry_run {
        actor.trial = Some(Arc::new(Trial::new(context.view())));
    }
    let mut results = Vec::with_capacity(request.changes.len());
    let mut about_state = BTreeSet::new();
    let mut attempts = 1;
    let mut alone_until = if request.share_revisions { 0 } else { usize::MAX };
    while let Some(rest @ [next, ..]) = request.changes.get(results.len()..) {
        let shared = if results.len() < alone_until { None } else { SharedRevision::gather(context, &actor, rest) };
        let (count, written) = match shared {
            Some(shared) => (shared.len(), shared.write(context, &actor).await),
            None => (1, super::dispatch(context, &actor, next.change.clone()).await),
        };
        match written {
            Ok(write) => {
                if request.dry_run && !write.warnings.is_empty() {
                    let holding = lasting_warnings(&actor.view(context).state);
                    about_state.extend(write.warnings.iter().filter(|warning| holding.contains(*warning)).cloned());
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
    let mut outdated_warnings = Vec::new();
    if !about_state.is_empty() {
        outdated_warnings.extend(about_state.difference(&lasting_warnings(&actor.view(context).state)).cloned());
    }
    for write in results.iter_mut().filter_map(|result| result.write.as_mut()) {
        let warnings = advice::of_change(write).into_iter();
        advice::set(write, warnings.filter(|warning| !outdated_warnings.contains(&advice::sentence(warning))));
    }
    Ok(v1::ChangeConfigurationReply { results, outdated_warnings })
}

/// The warnings that describe a state, and not the change that led to it.
fn lasting_warnings(state: &ClusterState) -> BTreeSet<String> {
    let all = state.route_warnings().into_iter().chain(state.missing_certificates()).chain(state.unencrypted_logins());
    all.map(|warning| warning.to_string()).collect()
}
