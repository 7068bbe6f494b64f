//! Makes changes of many connectors in one revision, because each revision takes time for all connectors of the cluster.
//! Each change is judged as if it were made alone.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::address_maps::delete_orphans;
use super::connectors::{check_count, check_total};
use super::reach::{Reach, copy_connector};
use crate::state::apply::Done;
use crate::state::refusals::invalid;
use crate::state::{AuditEvent, AuditVerb, Change, ClusterState, Command, Refusal};

/// Connectors whose neighbours are searched in one pass, and so the most that should share a revision.
pub const CONNECTORS_OF_CHANGE_MAX: usize = 250;

/// A part of [`Change::ChangeConnectors`] or [`Change::Atomic`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangePart {
    pub change: Change,
    /// As [`Command::if_revision`].
    pub if_revision: Option<u64>,
}

impl Change {
    /// The connector of a change that can share a revision with changes of other connectors.
    #[must_use]
    pub fn connector(&self) -> Option<&str> {
        match self {
            Self::PutConnector { connector, .. } => Some(&connector.name),
            Self::DeleteConnector { name }
            | Self::AddAllowlistEntries { connector: name, .. }
            | Self::RemoveAllowlistEntries { connector: name, .. } => Some(name),
            _ => None,
        }
    }
}

/// Makes all changes in their order, or none.
pub(in crate::state) fn change(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    changes: &[ChangePart],
) -> Result<Done, Refusal> {
    let mut all = Done { what: describe(changes), ..Done::default() };
    let mut near_all = Reach::of(state, changes.iter().map(|part| &part.change)).near(state);
    let (mut single, mut names) = (command.clone(), BTreeSet::new());
    for ChangePart { change, if_revision } in changes {
        let Some(name) = change.connector().filter(|name| names.insert(*name)) else {
            let cause = "each must be about a different connector";
            return Err(invalid("PH-CONN-003", "these changes cannot share a revision", cause, "make them one by one"));
        };
        (single.change, single.if_revision) = (change.clone(), *if_revision);
        let mut near = Reach::of(&near_all, [change]).near(&near_all);
        let done = Change::run(&mut near, &single, revision)?;
        all.touched.extend(done.touched);
        all.warnings.extend(done.warnings);
        all.gains.extend(done.gains);
        copy_connector(&near, &mut near_all, name);
        copy_connector(&near, state, name);
        if matches!(change, Change::PutConnector { create: true, .. }) {
            check_count(state.connectors.len())?;
        }
    }
    check_total(state)?;
    delete_orphans(state, &mut all);
    Ok(all)
}

/// The text of the audit record, such as `changed 3 and created 60 connectors, erp first`.
fn describe(changes: &[ChangePart]) -> String {
    let mut counts = BTreeMap::<AuditVerb, usize>::new();
    for part in changes {
        let verb = match part.change {
            Change::PutConnector { create: true, .. } => AuditVerb::Created,
            Change::DeleteConnector { .. } => AuditVerb::Deleted,
            Change::AddAllowlistEntries { .. } => AuditVerb::AddedRanges,
            Change::RemoveAllowlistEntries { .. } => AuditVerb::RemovedRanges,
            _ => AuditVerb::Changed,
        };
        *counts.entry(verb).or_default() += 1;
    }
    let first = changes.first().and_then(|part| part.change.connector()).unwrap_or_default();
    AuditEvent::Connectors { counts, first: first.to_owned() }.to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::connector::{ReceiveConnector, RemoteIpRange};
    use crate::state::Outcome;
    use crate::state::changes::connectors::new_entry;
    use crate::state::tests::{cluster, command, put, refusal, relay, run, through_a_snapshot};
    use crate::state::warnings::relay_gains::{gains, gains_of};

    type Wanted = (Box<ReceiveConnector>, Vec<RemoteIpRange>);

    /// Connectors whose names, ranges and bindings often collide.
    fn connector() -> impl Strategy<Value = Wanted> {
        let range = (0..16_u32, 0..8_u32, 0..30_u32).prop_map(|(place, size, shape)| match shape {
            0 => format!("10.0.{place}.7-10.0.{}.9", place + size),
            1 => format!("10.{}.0.0/16", size % 2),
            2 => format!("fd00:{place}::/112"),
            _ => format!("10.0.{place}.0/{}", 24 + size),
        });
        (0..24_u32, vec(range, 1..4), any::<bool>(), 0..7_u32, 0..8_u32).prop_map(
            |(number, ranges, relays, bound, on)| {
                let (name, ranges) = (format!("c{number}"), ranges.iter().map(String::as_str).collect::<Vec<_>>());
                let change = if relays { relay(&name, &ranges) } else { put(&name, true, &ranges) };
                let Change::PutConnector { mut connector, ranges, .. } = change else { unreachable!() };
                if bound == 0 {
                    connector.bindings = ["192.0.2.1:25".parse().unwrap()].into();
                }
                connector.enabled = on > 0;
                (connector, ranges.unwrap())
            },
        )
    }

    /// Creates a connector that `state` lacks, or changes it in one of five ways.
    fn change_of(state: &ClusterState, (connector, ranges): Wanted, way: u32) -> Change {
        let name = connector.name.clone();
        let Some(first) = state.ranges_of(&name).next() else {
            return Change::PutConnector { create: true, connector, ranges: Some(ranges) };
        };
        let entry = |range| new_entry(range, &command(Change::Undo { revision: 0 }));
        match way {
            0 => Change::DeleteConnector { name },
            1 => Change::AddAllowlistEntries {
                connector: name,
                entries: BTreeSet::from_iter(ranges).into_iter().map(entry).collect(),
            },
            2 => Change::RemoveAllowlistEntries { connector: name, ranges: vec![first.range] },
            _ => Change::PutConnector { create: false, connector, ranges: (way == 3).then_some(ranges) },
        }
    }

    /// A cluster, and changes of different connectors.
    fn case() -> impl Strategy<Value = (ClusterState, Vec<Change>)> {
        (vec(connector(), 0..40), vec((connector(), 0..5_u32), 1..6)).prop_map(|(old, mut new)| {
            let (mut state, mut names) = (cluster(1), BTreeSet::new());
            for (revision, (connector, ranges)) in (10..).zip(old) {
                run(&mut state, revision, Change::PutConnector { create: true, connector, ranges: Some(ranges) });
            }
            new.retain(|((connector, _), _)| names.insert(connector.name.clone()));
            let changes = new.into_iter().map(|(wanted, way)| change_of(&state, wanted, way)).collect();
            (state, changes)
        })
    }

    fn shared(changes: Vec<Change>, if_revision: Option<u64>) -> Change {
        Change::ChangeConnectors {
            changes: changes.into_iter().map(|change| ChangePart { change, if_revision }).collect(),
        }
    }

    proptest! {
            #[test]
            fn many_connectors_are_judged_as_one_after_another((before, changes) in case()) {
                let (mut together, mut singly) = (before.clone(), before.clone());
                let (mut any_changed, mut all_warnings, mut all_gains, mut refusal) = (false, Vec::new(), Vec::new(), None);
                for change in changes.clone() {
                    match run(&mut singly, 99, change) {
                        Outcome::Applied { changed, warning_details, gains, .. } => {
    any_changed |= changed;
    all_warnings.extend(warning_details);
                            all_gains.extend(gains);
                        }
                        refused @ Outcome::Refused(_) => refusal = refusal.or(Some(refused)),
                    }
                }
                let outcome = run(&mut together, 99, shared(changes, None));
                let wanted = if refusal.is_some() { &before } else { &singly };
                prop_assert_eq!((&together.connectors, &together.allowlist), (&wanted.connectors, &wanted.allowlist));
                let applied =
                    Outcome::applied(any_changed, all_warnings, all_gains, None);
                prop_assert_eq!(outcome, refusal.unwrap_or(applied));
                prop_assert_eq!(through_a_snapshot(&together).digest, together.digest);
            }

            #[test]
            fn gains_of_many_are_the_gains_of_each((before, changes) in case()) {
                let mut after = before.clone();
                changes.iter().for_each(|change| drop(run(&mut after, 99, change.clone())));
                let names: BTreeSet<&str> = changes.iter().filter_map(Change::connector).collect();
                let of_each = names.iter().flat_map(|name| {
                    let ranges: Vec<_> = before.ranges_of(name).chain(after.ranges_of(name)).map(|entry| entry.range).collect();
                    gains_of(&before, &after, name, &ranges, 0).listed()
                });
                prop_assert_eq!(gains(&before, &after, &names, 0).listed(), Vec::from_iter(BTreeSet::from_iter(of_each)));
            }
        }

    #[test]
    fn a_stale_repeated_or_foreign_part_refuses_all() {
        let mut state = cluster(1);
        run(&mut state, 10, put("a", true, &["10.0.0.1"]));
        run(&mut state, 11, put("b", true, &["10.0.0.2"]));
        let delete = |name: &str| Change::DeleteConnector { name: name.to_owned() };
        for (second, code) in
            [(delete("b"), "PH-REV-001"), (delete("a"), "PH-CONN-003"), (Change::Undo { revision: 11 }, "PH-CONN-003")]
        {
            assert_eq!(refusal(run(&mut state, 12, shared(vec![delete("a"), second], Some(10)))).code, code);
            assert!(state.connectors.contains_key("a"));
        }
    }
}
