//! Tries a plan on a copy of the cluster's state before anything is changed. Refusals are known then, and so is an
//! order in which the cluster accepts all changes.

use std::collections::BTreeSet;
use std::time::Duration;

use posthouse_client::advice;
use posthouse_import::configuration::kinds::{Id, Kind};
use posthouse_import::configuration::plan::{Plan, Step};
use posthouse_policy::advice::WarningKind;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    ChangeConfigurationReply, ChangeConfigurationRequest, ConfigurationChange, ConfigurationChangeResult, Problem,
    RelayGain, StoppedDevices, WriteReply,
};
use prost::Message;

use crate::client::Client;
use crate::console::Console;
use crate::error::Failure;

/// Nodes accept requests of 4 MiB. Ranges beyond that are checked only when they are added.
const REQUEST_BYTES_MAX: usize = 3 << 20;
/// More time for each change: a password takes 20 ms to hash.
const STEP_TIME: Duration = Duration::from_millis(50);
/// Changes of so many connectors share revisions, because each revision takes time for all connectors of the cluster.
const SHARING_CONNECTORS_MIN: usize = 50;

/// What the cluster said to a plan.
#[derive(Debug, Default)]
pub(super) struct Tried {
    pub(super) refused: Vec<(Id, Problem)>,
    pub(super) warnings: Vec<String>,
    /// Warnings of a change that a later one ends.
    pub(super) outdated_warnings: Vec<String>,
    /// Addresses that may relay afterwards.
    pub(super) gains: Vec<RelayGain>,
    pub(super) stopped: Option<StoppedDevices>,
}

/// Tries the steps of a plan, puts them into an order that works, and removes those that would change nothing.
/// `names_devices` also asks whom the plan would stop.
///
/// # Errors
/// When the cluster does not answer.
pub(super) async fn run(
    client: &mut Client,
    console: &Console,
    plan: &mut Plan,
    names_devices: bool,
) -> Result<Tried, Failure> {
    let patience = STEP_TIME.saturating_mul(u32::try_from(plan.steps.len()).unwrap_or(u32::MAX));
    client.set_timeout(console.global.timeout.saturating_add(patience));
    let mut fewest = usize::MAX;
    let (results, reply) = loop {
        let (results, reply) = ask(client, &plan.steps, names_devices).await?;
        let is_refused =
            |result: &Option<ConfigurationChangeResult>| result.as_ref().is_some_and(|result| result.problem.is_some());
        let refused = results.iter().filter(|result| is_refused(result)).count();
        if refused == 0 || refused >= fewest {
            break (results, reply);
        }
        fewest = refused;
        // A later change may make room for a refused one, as when a range moves to another connector. So these go last.
        let steps = std::mem::take(&mut plan.steps).into_iter().zip(results);
        let (last, first): (Vec<_>, Vec<_>) = steps.partition(|(_, result)| is_refused(result));
        plan.steps = first.into_iter().chain(last).map(|(step, _)| step).collect();
    };
    client.set_timeout(console.global.timeout);
    Ok(Tried { outdated_warnings: reply.outdated_warnings, stopped: reply.stopped, ..settle(plan, results) })
}

/// The result of each step; `None` for ranges that were too many to be tried. Also the rest of the reply.
async fn ask(
    client: &mut Client,
    steps: &[Step],
    names_devices: bool,
) -> Result<(Vec<Option<ConfigurationChangeResult>>, ChangeConfigurationReply), Failure> {
    let mut size = 0;
    let mut changes = Vec::new();
    let is_tried: Vec<bool> = steps
        .iter()
        .map(|step| {
            let change = ConfigurationChange { change: Some(step.change.clone()) };
            let is_tried = size + change.encoded_len() <= REQUEST_BYTES_MAX;
            if is_tried {
                size += change.encoded_len();
                changes.push(change);
            }
            is_tried
        })
        .collect();
    if changes.is_empty() {
        return Ok((vec![None; steps.len()], ChangeConfigurationReply::default()));
    }
    let connectors: BTreeSet<&Id> = steps.iter().map(|step| &step.id).filter(|id| id.0 == Kind::Connector).collect();
    let share_revisions = connectors.len() >= SHARING_CONNECTORS_MIN;
    let request = ChangeConfigurationRequest { changes, dry_run: true, share_revisions, names_devices, atomic: false };
    let mut reply = client.read(rpc::ChangeConfiguration, &request).await?;
    let mut results = std::mem::take(&mut reply.results).into_iter();
    let results = is_tried.into_iter().map(|is_tried| if is_tried { results.next() } else { None }).collect();
    Ok((results, reply))
}

fn settle(plan: &mut Plan, results: Vec<Option<ConfigurationChangeResult>>) -> Tried {
    let mut tried = Tried::default();
    plan.joined.clear();
    let (mut steps, mut revision) = (Vec::new(), None);
    for (step, result) in std::mem::take(&mut plan.steps).into_iter().zip(results) {
        let ConfigurationChangeResult { write, problem } = result.unwrap_or_default();
        if let Some(problem) = problem {
            tried.refused.push((step.id.clone(), problem));
        }
        if let Some(write) = write {
            if !write.changed {
                continue;
            }
            if revision.replace(write.revision) == Some(write.revision) {
                plan.joined.insert(steps.len());
            }
            tried.warnings.extend(news(&write));
            tried.gains.extend(write.gains);
        }
        steps.push(step);
    }
    plan.steps = steps;
    let changing: BTreeSet<&Id> = plan.steps.iter().map(|step| &step.id).collect();
    let missing = |id: &Id| plan.missing.iter().any(|missing| missing.id == *id);
    plan.objects.retain(|object| changing.contains(&object.id) || missing(&object.id));
    // A refusal of one object may have others as its consequence; the first of each object is enough.
    let mut seen = BTreeSet::new();
    tried.refused.retain(|(id, _)| seen.insert(id.clone()));
    tried
}

/// The warnings that say something to who applies a file.
pub(super) fn news(reply: &WriteReply) -> Vec<String> {
    let warnings = advice::of_change(reply);
    warnings.iter().filter(|warning| !advice::is(warning, WarningKind::ListedAlready)).map(advice::sentence).collect()
}
