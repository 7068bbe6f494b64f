//! Finds addresses that may relay after a change and could not before, or only to fewer domains or as fewer senders. Removing a range hands
//! its addresses to the next wider range, which may have more rights; the administrator must learn this from the
//! command, not from a blocklist.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::connector::{Binding, ReceiveConnector, RemoteIpRange, has_more_senders, reaches_beyond};
use crate::state::{ClusterState, Entries, RelayGain};

/// Most ranges listed in an answer; the others are counted.
const SHOWN_MAX: usize = 100;

/// Ranges of a long change that are compared with the same connectors.
pub(in crate::state) const NEIGHBOURS: usize = 256;

/// The lowest and the highest address of some ranges.
pub(in crate::state) fn ends(ranges: &[RemoteIpRange]) -> Option<(IpAddr, IpAddr)> {
    let first = ranges.iter().map(RemoteIpRange::first).min()?;
    Some((first, ranges.iter().map(RemoteIpRange::last).max()?))
}

/// The ranges that gain relay by one change.
#[derive(Debug, Default)]
pub(in crate::state) struct Gains(Vec<RelayGain>);

impl Gains {
    /// Removes gains that connector `name` grants to its own listed ranges, because they were requested.
    pub(in crate::state) fn without_requested(mut self, name: &str, now: &ClusterState) -> Self {
        let is_listed =
            |range: &RemoteIpRange| now.allowlist.get(name).is_some_and(|entries| entries.contains_key(range));
        self.0.retain(|gain| gain.after != name || !is_listed(&gain.range));
        self
    }

    /// The ranges, grouped by the connector that matches them now.
    pub(in crate::state) fn by_winner(&self) -> BTreeMap<&str, Vec<RemoteIpRange>> {
        let mut found: BTreeMap<&str, Vec<RemoteIpRange>> = BTreeMap::new();
        for gain in &self.0 {
            found.entry(&gain.after).or_default().push(gain.range);
        }
        found
    }

    /// One warning for all of them.
    pub(in crate::state) fn warning(&self) -> Option<String> {
        let addresses = self.0.iter().fold(0_u128, |sum, gain| sum.saturating_add(gain.range.size()));
        match self.0.as_slice() {
            [] => None,
            [one] => Some(format!("gains relay: {one}")),
            many => Some(format!("{} ranges with {addresses} addresses gain relay", many.len())),
        }
    }

    /// The gains to list in the answer.
    pub(in crate::state) fn listed(mut self) -> Vec<RelayGain> {
        self.0.truncate(SHOWN_MAX);
        self.0
    }
}

/// Compares all ranges that the connectors in `changed` have or had.
pub(in crate::state) fn gains(
    before: &ClusterState,
    after: &ClusterState,
    changed: &BTreeSet<&str>,
    now_ms: i64,
) -> Gains {
    let mut by_binding = BTreeMap::<Binding, Vec<RemoteIpRange>>::new();
    for name in changed {
        let none = Entries::default();
        let (old, new) = (before.allowlist.get(*name).unwrap_or(&none), after.allowlist.get(*name).unwrap_or(&none));
        let added = new.keys().filter(|range| !old.contains_key(range));
        let ranges: Vec<RemoteIpRange> = old.keys().chain(added).copied().collect();
        for binding in bindings_of(before, after, name) {
            by_binding.entry(binding).or_default().extend(&ranges);
        }
    }
    compare(before, after, by_binding, now_ms)
}

/// Compares certain ranges of the connector `name`, and ranges of connectors that replace it on a binding.
pub(in crate::state) fn gains_of(
    before: &ClusterState,
    after: &ClusterState,
    name: &str,
    ranges: &[RemoteIpRange],
    now_ms: i64,
) -> Gains {
    compare(before, after, bindings_of(before, after, name).into_iter().map(|on| (on, ranges.to_vec())), now_ms)
}

/// The bindings that a connector has or had.
fn bindings_of(before: &ClusterState, after: &ClusterState, name: &str) -> BTreeSet<Binding> {
    let found = [before, after].into_iter().filter_map(|state| state.connectors.get(name));
    found.flat_map(|connector| connector.value.bindings.iter().copied()).collect()
}

/// Compares the ranges of each binding, and the ranges of connectors that begin to apply there.
fn compare(
    before: &ClusterState,
    after: &ClusterState,
    by_binding: impl IntoIterator<Item = (Binding, Vec<RemoteIpRange>)>,
    now_ms: i64,
) -> Gains {
    let mut found = BTreeSet::new();
    // Lists of recipient domains and senders limit anonymous clients too, so falling to a connector with wider lists is a gain.
    // Compared once per pair of connectors.
    let mut reached = BTreeMap::new();
    for (binding, mut all) in by_binding {
        let (old, new) = (Listening::on(before, binding), Listening::on(after, binding));
        if !new.relays() {
            continue;
        }
        all.extend(new.relaying_beyond(&old));
        all.retain(|range| range.is_v4() == binding.addr.is_ipv4());
        all.sort_unstable();
        all.dedup();
        for neighbours in all.chunks(NEIGHBOURS) {
            let (old, new) = (old.near(neighbours), new.near(neighbours));
            for range in neighbours {
                let Some((connector, true)) = new.winner(range, now_ms) else { continue };
                let earlier = old.winner(range, now_ms);
                let gains = earlier.is_none_or(|(earlier, relays)| {
                    let pair = (earlier.name.as_str(), connector.name.as_str());
                    let may_do_more = || reaches_beyond(connector, earlier) || has_more_senders(connector, earlier);
                    !relays || *reached.entry(pair).or_insert_with(may_do_more)
                });
                if gains {
                    found.insert(RelayGain {
                        range: *range,
                        before: earlier.map(|(connector, _)| connector.name.clone()).unwrap_or_default(),
                        after: connector.name.clone(),
                    });
                }
            }
        }
    }
    Gains(found.into_iter().collect())
}

/// Warns of devices that a binding to a specific address shuts out, because connectors with a wildcard binding no
/// longer apply there.
pub(in crate::state) fn shut_out(
    before: &ClusterState,
    after: &ClusterState,
    connector: &ReceiveConnector,
    now_ms: i64,
) -> Vec<String> {
    let bound = connector.bindings.iter().filter(|binding| !binding.is_wildcard() && connector.enabled);
    let refused = bound.filter_map(|binding| {
        let (old, new) = (Listening::on(before, *binding), Listening::on(after, *binding));
        let is_refused = |range: &&RemoteIpRange| {
            range.is_v4() == binding.addr.is_ipv4() && new.winner(range, now_ms).is_none()
        };
        let others = old.0.iter().filter(|(other, _)| other.name != connector.name);
        let widest = others.filter_map(|(other, entries)| {
            Some((entries.keys().filter(is_refused).max_by_key(|range| range.size())?, &other.name))
        });
        let widest: Vec<(&RemoteIpRange, &String)> = widest.collect();
        let (range, other) = widest.iter().max_by_key(|(range, _)| range.size())?;
        let more = match widest.len() - 1 {
            0 => String::new(),
            more => format!(", and those of {more} others"),
        };
        Some(format!(
            "at {binding} only connectors bound to that address apply now: devices in {range}, which connector \"{other}\" \
             accepted there{more}, are refused unless a connector for them is bound to it too"
        ))
    });
    refused.collect()
}

/// Whether anonymous clients in one of `ranges` cannot relay through `connector` now, on one of its bindings; a
/// narrower range of another connector may match them.
pub(in crate::state) fn is_new_to(
    state: &ClusterState,
    connector: &ReceiveConnector,
    mut ranges: impl Iterator<Item = RemoteIpRange>,
    now_ms: i64,
) -> bool {
    let listening: Vec<_> =
        connector.bindings.iter().map(|binding| (binding.addr.is_ipv4(), Listening::on(state, *binding))).collect();
    let relays = |there: &Listening<'_>, range: &RemoteIpRange| {
        there.winner(range, now_ms).is_some_and(|(winner, relays)| relays && winner.name == connector.name)
    };
    ranges.any(|range| listening.iter().any(|(is_v4, there)| *is_v4 == range.is_v4() && !relays(there, &range)))
}

/// The connector by which anonymous clients at `range` may relay on any port, with its matching range.
pub(in crate::state) fn relaying_at(
    state: &ClusterState,
    range: &RemoteIpRange,
    now_ms: i64,
) -> Option<(String, RemoteIpRange)> {
    let relays = state.connectors.values().map(|found| &found.value).filter(|found| found.relays_anonymously());
    relays.into_iter().find_map(|connector| {
        // First, because the search for the winner goes through all connectors.
        let around = state.allowlist.get(&connector.name)?.around(range)?;
        let wins = |binding: &&Binding| {
            let winner = Listening::on(state, **binding).winner(range, now_ms);
            winner.is_some_and(|(winner, relays)| relays && winner.name == connector.name)
        };
        connector.bindings.iter().filter(|binding| binding.addr.is_ipv4() == range.is_v4()).find(wins)?;
        Some((connector.name.clone(), around.value.range))
    })
}

/// The enabled connectors that apply to one binding, in the order of their names.
pub(super) struct Listening<'a>(Vec<(&'a ReceiveConnector, &'a Entries)>);

impl<'a> Listening<'a> {
    pub(super) fn on(state: &'a ClusterState, binding: Binding) -> Self {
        let exactly = Self::bound(state, binding);
        if !exactly.0.is_empty() || binding.is_wildcard() {
            return exactly;
        }
        // No connector is bound to this address: the wildcard applies.
        let everywhere = Binding::everywhere(binding.port).into_iter();
        let wildcard = everywhere.filter(|any| any.addr.is_ipv4() == binding.addr.is_ipv4());
        Self(wildcard.flat_map(|any| Self::bound(state, any).0).collect())
    }

    fn bound(state: &'a ClusterState, binding: Binding) -> Self {
        let enabled = state.connectors.values().map(|found| &*found.value).filter(|found| found.enabled);
        let bound = enabled.filter(|connector| connector.bindings.contains(&binding));
        Self(bound.filter_map(|connector| Some((connector, state.allowlist.get(&connector.name)?))).collect())
    }

    /// Without the connectors that have no range near these.
    fn near(&self, ranges: &[RemoteIpRange]) -> Self {
        let Some(ends) = ends(ranges) else { return Self(Vec::new()) };
        Self(self.0.iter().filter(|(_, entries)| entries.is_near(ends)).copied().collect())
    }

    fn relays(&self) -> bool {
        self.0.iter().any(|(connector, _)| connector.relays_anonymously())
    }

    /// The relaying ranges of connectors that did not apply there before: when the last connector bound to an address
    /// is removed, the wildcard applies, possibly with narrower ranges.
    fn relaying_beyond(&self, old: &Self) -> Vec<RemoteIpRange> {
        let listened = |connector: &ReceiveConnector| {
            old.0.binary_search_by(|(before, _)| before.name.cmp(&connector.name)).is_ok()
        };
        let relaying = self.0.iter().filter(|(connector, _)| connector.relays_anonymously());
        let came = relaying.filter(|(connector, _)| !listened(connector));
        came.flat_map(|(_, entries)| entries.keys().copied()).collect()
    }

    /// The connector with the smallest range around `range`, and whether anonymous clients may relay there.
    pub(super) fn winner(&self, range: &RemoteIpRange, now_ms: i64) -> Option<(&'a ReceiveConnector, bool)> {
        let around = self.0.iter().filter_map(|(connector, entries)| Some((*connector, &entries.around(range)?.value)));
        let (connector, entry) = around.min_by_key(|(_, entry)| entry.range.size())?;
        let expired = entry.expires_at_ms.is_some_and(|at| at <= now_ms);
        Some((connector, !expired && connector.relays_anonymously()))
    }
}
