//! Gathers requests about different connectors into one change.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use posthouse_policy::address::RuleKey;
use posthouse_policy::advice::Warning;
use posthouse_policy::state::{
    CONNECTORS_OF_CHANGE_MAX, Change, ChangePart, ClusterState, Entries, HISTORY_OBJECTS_PER_CHANGE_MAX, Reach,
    StateView,
};
use posthouse_proto::v1;
use posthouse_proto::v1::configuration_change::Change as Requested;
use tonic::Status;

use super::{allowlist, connector};
use crate::context::Context;
use crate::convert;
use crate::rights::Actor;
use crate::write::write;

/// Changes that are made together or not at all.
#[derive(Default)]
pub(super) struct SharedRevision {
    changes: Vec<ChangePart>,
    options: Option<v1::WriteOptions>,
    warnings: Vec<Warning>,
}

impl SharedRevision {
    /// Takes the first of `requests`, if several can share a revision: of one kind, and no more than the history can undo.
    pub(super) fn gather(context: &Context, actor: &Actor, requests: &[v1::ConfigurationChange]) -> Option<Self> {
        let view = actor.view(context);
        if !view.state.supports(&Change::ChangeConnectors { changes: Vec::new() }) {
            return None;
        }
        let (mut shared, mut names, mut objects, mut rules) = (Self::default(), BTreeSet::new(), 0, None);
        let parsed = requests.iter().map_while(|request| parse(context, actor, &view, request.change.as_ref()?));
        for (part, options, warnings) in parsed.take(CONNECTORS_OF_CHANGE_MAX) {
            // A change without effect needs an answer of its own, which says so.
            let changed @ 1.. = changed_objects(&view.state, &part.change) else { break };
            objects += changed;
            if let Change::DeleteConnector { name } = &part.change {
                objects += rules.get_or_insert_with(|| count_rules(&view.state)).get(name.as_str()).unwrap_or(&0);
            }
            let is_alike = *shared.options.get_or_insert_with(|| options.clone()) == options
                && shared.changes.first().is_none_or(|first| discriminant(&first.change) == discriminant(&part.change));
            if !is_alike
                || objects > HISTORY_OBJECTS_PER_CHANGE_MAX
                || !names.insert(part.change.connector()?.to_owned())
            {
                break;
            }
            shared.changes.push(part);
            shared.warnings.extend(warnings);
        }
        (shared.len() > 1).then_some(shared)
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(super) async fn write(self, context: &Context, actor: &Actor) -> Result<v1::WriteReply, Status> {
        let Self { changes, options, mut warnings } = self;
        let (view, mut near) = (actor.view(context), None);
        let all = || changes.iter().map(|part| &part.change);
        for change in all() {
            if let Change::AddAllowlistEntries { connector, entries } = change {
                let near = near.get_or_insert_with(|| Reach::of(&view.state, all()).near(&view.state));
                warnings.extend(allowlist::moved(near, connector, entries).iter().map(Warning::remark));
            }
        }
        write(context, actor, options, Change::ChangeConnectors { changes }, warnings).await
    }
}

/// The change of a request, its other options and its warnings. `None` if it is about no connector, or not valid.
fn parse(
    context: &Context,
    actor: &Actor,
    view: &StateView,
    request: &Requested,
) -> Option<(ChangePart, v1::WriteOptions, Vec<Warning>)> {
    let (options, (change, based_on, warnings)) = match request {
        Requested::PutConnector(put) => (&put.options, connector::merge(context, &view.state, put).ok()?),
        Requested::DeleteConnector(delete) => {
            (&delete.options, (Change::DeleteConnector { name: delete.name.clone() }, None, Vec::new()))
        }
        Requested::AddAllowlistEntries(add) => {
            let (entries, warnings) = allowlist::requested(view, actor, add).ok()?;
            (&add.options, (Change::AddAllowlistEntries { connector: add.connector.clone(), entries }, None, warnings))
        }
        Requested::RemoveAllowlistEntries(remove) => {
            let ((ranges, warnings), connector) =
                (convert::stored_ranges(&remove.ranges).ok()?, remove.connector.clone());
            (&remove.options, (Change::RemoveAllowlistEntries { connector, ranges }, None, warnings))
        }
        _ => return None,
    };
    let mut options = options.clone().unwrap_or_default();
    Some((ChangePart { change, if_revision: options.if_revision.take().or(based_on) }, options, warnings))
}

/// How many connectors and ranges a change replaces.
fn changed_objects(state: &ClusterState, change: &Change) -> usize {
    match change {
        Change::PutConnector { connector, ranges, .. } => {
            let differs = state.connectors.get(&connector.name).is_none_or(|found| *found.value != **connector);
            let old = || BTreeSet::from_iter(state.ranges_of(&connector.name).map(|entry| &entry.range));
            let ranges = ranges.as_ref().map(|new| old().symmetric_difference(&new.iter().collect()).count());
            usize::from(differs) + ranges.unwrap_or(0)
        }
        Change::DeleteConnector { name } => 1 + state.allowlist.get(name).map_or(0, Entries::len),
        Change::AddAllowlistEntries { entries, .. } => entries.len(),
        Change::RemoveAllowlistEntries { ranges, .. } => ranges.len(),
        _ => 0,
    }
}

/// The aliases and rewrites of each connector, which are deleted with it.
fn count_rules(state: &ClusterState) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for name in state.aliases.keys().chain(state.rewrites.keys()).filter_map(|key| RuleKey::connector_of(key)) {
        *counts.entry(name).or_default() += 1;
    }
    counts
}
