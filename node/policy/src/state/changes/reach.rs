//! Finds the connectors that can affect a change of other connectors. The checks of a connector go through all others,
//! but only connectors with an overlapping range matter. So a change of many connectors runs the usual checks on a state
//! that has only these.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::connector::{Binding, RemoteIpRange};
use crate::state::{Change, ClusterState, Entries};

/// A connector with more ranges counts as near, because a search in them costs less than a pass through them.
const COMPARED_RANGES_MAX: usize = 256;

/// The connectors, addresses and bindings that some changes are about.
#[derive(Default)]
pub struct Reach {
    names: BTreeSet<String>,
    ranges: Vec<RemoteIpRange>,
    bindings: BTreeSet<Binding>,
}

impl Reach {
    /// The reach of changes of connectors that are made on `state`.
    pub fn of<'a>(state: &ClusterState, changes: impl IntoIterator<Item = &'a Change>) -> Self {
        let mut reach = Self::default();
        for change in changes {
            let Some(name) = change.connector() else { continue };
            reach.add_connector(state, name);
            match change {
                Change::PutConnector { connector, ranges, .. } => {
                    reach.bindings.extend(connector.bindings.iter());
                    reach.ranges.extend(ranges.iter().flatten());
                }
                Change::AddAllowlistEntries { entries, .. } => {
                    reach.ranges.extend(entries.iter().map(|entry| entry.range));
                }
                _ => {}
            }
        }
        reach
    }

    /// Adds a connector as `state` has it.
    pub(in crate::state) fn add_connector(&mut self, state: &ClusterState, name: &str) {
        self.names.insert(name.to_owned());
        self.ranges.extend(state.ranges_of(name).map(|entry| entry.range));
        self.bindings.extend(state.connectors.get(name).iter().flat_map(|found| found.value.bindings.iter()));
    }

    /// `state` with only the connectors that can affect the changes, and without aliases and rewrites.
    #[must_use]
    pub fn near(&self, state: &ClusterState) -> ClusterState {
        let mut near = ClusterState { aliases: Arc::default(), rewrites: Arc::default(), ..state.clone() };
        // The first and the last connector on a single address decide whether the wildcard's connectors apply there,
        // wherever their ranges are. An unchanged connector on that address shows that this does not change.
        let unchanged_on = |binding: &Binding| {
            let mut others = state.connectors.iter().filter(|(name, _)| !self.names.contains(*name));
            others
                .find(|(_, other)| other.value.enabled && other.value.bindings.contains(binding))
                .map(|(name, _)| name)
        };
        let single = self.bindings.iter().filter(|binding| !binding.is_wildcard());
        let Some(mut kept) = single.map(unchanged_on).collect::<Option<BTreeSet<&String>>>() else { return near };
        let covered = Covered::by(self.ranges.iter());
        let is_near = |entries: &Entries| {
            entries.len() > COMPARED_RANGES_MAX || entries.keys().any(|range| covered.overlaps(range))
        };
        kept.extend(state.allowlist.iter().filter(|(_, entries)| is_near(entries)).map(|(name, _)| name));
        kept.extend(&self.names);
        (near.connectors, near.allowlist) = Default::default();
        kept.into_iter().for_each(|name| copy_connector(state, &mut near, name));
        near
    }
}

/// Makes the connector `name` and its ranges in `to` as they are in `from`.
pub(super) fn copy_connector(from: &ClusterState, to: &mut ClusterState, name: &str) {
    let (connectors, allowlist) = (Arc::make_mut(&mut to.connectors), Arc::make_mut(&mut to.allowlist));
    connectors.remove(name);
    connectors.extend(from.connectors.get(name).map(|found| (name.to_owned(), found.clone())));
    allowlist.remove(name);
    allowlist.extend(from.allowlist.get(name).map(|found| (name.to_owned(), found.clone())));
}

/// The first addresses of ranges in order, each with the highest address that a range up to there reaches.
struct Covered(Vec<(IpAddr, IpAddr)>);

impl Covered {
    fn by<'a>(ranges: impl Iterator<Item = &'a RemoteIpRange>) -> Self {
        let mut spans: Vec<_> = ranges.map(|range| (range.first(), range.last())).collect();
        spans.sort_unstable();
        let mut reached = None;
        for (_, last) in &mut spans {
            *last = reached.unwrap_or(*last).max(*last);
            reached = Some(*last);
        }
        Self(spans)
    }

    fn overlaps(&self, range: &RemoteIpRange) -> bool {
        let begun = self.0.partition_point(|(first, _)| *first <= range.last());
        self.0.get(..begun).and_then(<[_]>::last).is_some_and(|(_, reached)| *reached >= range.first())
    }
}
