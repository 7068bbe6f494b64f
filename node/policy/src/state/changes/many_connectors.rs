//! Creates many connectors in one change. The checks of a new connector go through all others, but only connectors with
//! an overlapping range can affect the result. So the usual checks run on a state that has only these.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::connectors::{check_count, check_total, put_connector};
use crate::connector::{ReceiveConnector, RemoteIpRange};
use crate::state::apply::Done;
use crate::state::{ClusterState, Command, Refusal};

/// A connector with its ranges.
type NewConnector = (ReceiveConnector, Vec<RemoteIpRange>);

/// Creates all of them, or none.
pub(in crate::state) fn create(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    new: &[NewConnector],
) -> Result<Done, Refusal> {
    check_count(state.connectors.len() + new.len())?;
    let first = new.first().map_or("", |(connector, _)| &connector.name);
    let mut all = Done { what: format!("created {} connectors, {first} first", new.len()), ..Done::default() };
    let mut near = near(state, new);
    for (connector, ranges) in new {
        let done = put_connector(&mut near, command, revision, true, connector, Some(ranges))?;
        all.touched.extend(done.touched);
        all.warnings.extend(done.warnings);
        all.gains.extend(done.gains);
        let name = &connector.name;
        Arc::make_mut(&mut state.connectors).extend(near.connectors.get(name).map(|made| (name.clone(), made.clone())));
        Arc::make_mut(&mut state.allowlist).extend(near.allowlist.get(name).map(|made| (name.clone(), made.clone())));
    }
    check_total(state)?;
    Ok(all)
}

/// The state without the connectors that have neither an address nor the name of one of `new`.
fn near(state: &ClusterState, new: &[NewConnector]) -> ClusterState {
    let mut near = state.clone();
    // A binding to a single address displaces connectors, wherever their ranges are.
    if new.iter().flat_map(|(connector, _)| &connector.bindings).any(|binding| !binding.is_wildcard()) {
        return near;
    }
    let names: BTreeSet<&String> = new.iter().map(|(connector, _)| &connector.name).collect();
    let covered = Covered::by(new.iter().flat_map(|(_, ranges)| ranges));
    Arc::make_mut(&mut near.allowlist)
        .retain(|name, entries| names.contains(name) || entries.keys().any(|range| covered.overlaps(range)));
    Arc::make_mut(&mut near.connectors).retain(|name, _| names.contains(name) || near.allowlist.contains_key(name));
    near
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::state::tests::{cluster, put, relay, run, through_a_snapshot};
    use crate::state::{Change, Outcome};

    /// Connectors whose names and ranges sometimes collide.
    fn connector() -> impl Strategy<Value = NewConnector> {
        let range = (0..120_u32, 0..4_u32, 0..30_u32).prop_map(|(place, size, shape)| match shape {
            0 => format!("10.0.{place}.7-10.0.{}.9", place + size),
            1 => format!("10.{}.0.0/16", size % 2),
            2 => format!("fd00:{place}::/112"),
            _ => format!("10.0.{place}.0/{}", 24 + size),
        });
        (0..200_u32, vec(range, 1..3), any::<bool>(), 0..20_u32).prop_map(|(number, ranges, relays, kind)| {
            let (name, ranges) = (format!("c{number}"), ranges.iter().map(String::as_str).collect::<Vec<_>>());
            let change = if relays { relay(&name, &ranges) } else { put(&name, true, &ranges) };
            let Change::PutConnector { mut connector, ranges, .. } = change else { unreachable!() };
            match kind {
                0 => connector.bindings = ["192.0.2.1:25".parse().unwrap()].into(),
                1 => connector.enabled = false,
                _ => {}
            }
            (*connector, ranges.unwrap())
        })
    }

    fn alone((connector, ranges): NewConnector) -> Change {
        Change::PutConnector { create: true, connector: Box::new(connector), ranges: Some(ranges) }
    }

    proptest! {
        #[test]
        fn many_connectors_are_judged_as_one_after_another(old in vec(connector(), 0..20), new in vec(connector(), 1..6)) {
            let mut together = cluster(1);
            for (revision, connector) in (10..).zip(old) {
                run(&mut together, revision, alone(connector));
            }
            let (before, mut singly) = (together.clone(), together.clone());
            let (mut all_warnings, mut all_gains, mut refusal) = (Vec::new(), Vec::new(), None);
            for connector in new.clone() {
                match run(&mut singly, 99, alone(connector)) {
                    Outcome::Applied { warnings, gains, .. } => {
                        all_warnings.extend(warnings);
                        all_gains.extend(gains);
                    }
                    refused @ Outcome::Refused(_) => refusal = refusal.or(Some(refused)),
                }
            }
            let outcome = run(&mut together, 99, Change::CreateConnectors { connectors: new });
            let wanted = if refusal.is_some() { &before } else { &singly };
            prop_assert_eq!((&together.connectors, &together.allowlist), (&wanted.connectors, &wanted.allowlist));
            let applied = Outcome::Applied { changed: true, warnings: all_warnings, gains: all_gains, assigned: None };
            prop_assert_eq!(outcome, refusal.unwrap_or(applied));
            prop_assert_eq!(through_a_snapshot(&together).digest, together.digest);
        }
    }
}
