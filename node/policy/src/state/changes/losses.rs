//! Notices when the cluster drops two disks that together may have had all copies of some messages: the disk of a
//! primary, and the disk of a holder. The record stays until one of the disks is back or an administrator accepts the
//! loss. Feature level 4.
//!
//! The state has no counts, so a loss is a possibility: the primary may have had no messages.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::missing::{self, LossSearch};
use super::shadow::{ShadowAssignment, change_all};
use crate::state::Feature;
use crate::state::apply::{Done, one};
use crate::state::{ClusterState, ObjectKey};

/// Most entries in each list; the oldest is forgotten.
const LOSSES_MAX: usize = 128;

/// The spool that a member had.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Disk {
    pub node_id: u64,
    pub name: String,
    /// Empty: not known.
    pub spool_id: String,
}

/// Two disks that were dropped before the messages on both had another copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub primary: Disk,
    pub holder: Disk,
    /// When the second disk was dropped, in unix milliseconds.
    pub at_ms: i64,
    /// Whether a successor may have ended some of the messages.
    pub is_taken_over: bool,
}

/// The losses of a cluster, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    pub open: Vec<Loss>,
    /// Disks that are back, or whose loss was accepted.
    pub settled: Vec<Disk>,
    /// Feature level 5.
    #[serde(default, skip_serializing_if = "LossSearch::is_empty")]
    pub search: LossSearch,
}

impl Losses {
    pub(in crate::state) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.settled.is_empty() && self.search.is_empty()
    }
}

impl Disk {
    /// The primary's disk, as far as its assignment knows it.
    pub(super) fn of(state: &ClusterState, assignment: &ShadowAssignment) -> Self {
        let member = state.members.get(&assignment.primary);
        let name = member.map_or(&assignment.former_name, |found| &found.value.name).clone();
        Self { node_id: assignment.primary, name, spool_id: assignment.spool_id.clone() }
    }

    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        self.node_id == other.node_id && self.spool_id == other.spool_id
    }
}

impl ClusterState {
    /// The losses that are not settled.
    pub fn losses(&self) -> impl Iterator<Item = &Loss> {
        self.facts.iter().flat_map(|facts| &facts.losses.open)
    }

    /// Whether this disk is back, or its loss was accepted.
    #[must_use]
    pub fn is_settled(&self, disk: &Disk) -> bool {
        self.facts.iter().flat_map(|facts| &facts.losses.settled).any(|settled| settled.is(disk))
    }
}

/// Notes in all assignments that disks are gone. Call it while the assignments still list their nodes. Returns the keys
/// of what has changed.
pub(super) fn note_lost_disks(
    state: &mut ClusterState,
    (revision, at_ms): (u64, i64),
    disks: &[Disk],
) -> Vec<ObjectKey> {
    if !state.has(Feature::Losses) {
        return Vec::new();
    }
    let (before, mut losses) = (state.clone(), Vec::new());
    let mut touched = change_all(state, revision, |assignment| {
        disks.iter().for_each(|disk| losses.extend(note_in(&before, assignment, disk, at_ms)));
    });
    if let Some(facts) = state.facts.as_mut().filter(|_| !losses.is_empty()) {
        let open = &mut Arc::make_mut(facts).losses.open;
        for loss in losses {
            match open.iter_mut().find(|known| known.primary.is(&loss.primary)) {
                Some(known) => known.is_taken_over |= loss.is_taken_over,
                None => push(open, loss),
            }
        }
        touched.push(ObjectKey::Facts);
    }
    if !disks.is_empty() {
        touched.extend(missing::request_search(state, revision));
    }
    touched
}

/// Notes the first lost disk of each epoch of one primary. Returns the losses of which `disk` is the second.
fn note_in(state: &ClusterState, assignment: &mut ShadowAssignment, disk: &Disk, at_ms: i64) -> Vec<Loss> {
    let (primary, id, mut losses) = (assignment.primary, disk.node_id, Vec::new());
    let mut lose = |primary: &Disk, holder: &Disk, is_taken_over| {
        losses.push(Loss { primary: primary.clone(), holder: holder.clone(), at_ms, is_taken_over });
    };
    let is_holder = assignment.holders().any(|holder| holder == id);
    match &assignment.lost_holder {
        Some(holder) if id == primary => lose(disk, holder, false),
        _ if is_holder && !state.members.contains_key(&primary) => lose(&Disk::of(state, assignment), disk, false),
        None if is_holder => assignment.lost_holder = Some(disk.clone()),
        _ => {}
    }
    let takeovers = assignment.takeovers.iter_mut();
    for takeover in takeovers.filter(|one| one.successor == id || one.other_holders.contains(&id)) {
        let first = takeover.lost_disk.get_or_insert_with(|| disk.clone());
        match (first.node_id == primary, id == primary) {
            (true, false) => lose(first, disk, true),
            (false, true) => lose(disk, first, true),
            _ => {}
        }
    }
    losses
}

/// Ends the losses of the messages of `disks`, and of the `missing` messages of some nodes.
pub(in crate::state) fn settle(
    state: &mut ClusterState,
    disks: &[Disk],
    missing: &[String],
    is_accepted: bool,
) -> Done {
    let mut more = missing::accept(state, missing);
    let is_open = |disk: &&Disk| !state.is_settled(disk) || state.losses().any(|loss| loss.primary.is(disk));
    let disks: Vec<&Disk> = disks.iter().filter(is_open).collect();
    let Some(facts) = state.facts.as_mut().filter(|_| !disks.is_empty() || !more.is_empty()) else {
        return Done::default();
    };
    let Losses { open, settled, .. } = &mut Arc::make_mut(facts).losses;
    for disk in &disks {
        open.retain(|loss| !loss.primary.is(disk));
        settled.retain(|known| !known.is(disk));
        push(settled, (*disk).clone());
    }
    more.retain(|name| disks.iter().all(|disk| disk.name != *name));
    let names = disks.iter().map(|disk| disk.name.clone()).chain(more).collect::<Vec<_>>().join(" and ");
    let what = match is_accepted {
        true => format!("accepted the loss of the messages of {names}"),
        false => format!("a disk with the messages of {names} is back"),
    };
    one(ObjectKey::Facts, what)
}

fn push<T>(list: &mut Vec<T>, entry: T) {
    if list.len() >= LOSSES_MAX {
        list.remove(0);
    }
    list.push(entry);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::state::tests::{cluster, run, through_a_snapshot};
    use crate::state::{Change, ClusterFacts, Outcome, TakeoverReason};

    use super::*;

    fn shadow(primary: u64, shadow: u64) -> Change {
        Change::SetShadow { primary, epoch: 1, spool_id: format!("disk of {primary}"), shadow: Some(shadow) }
    }

    fn complete(primary: u64, shadow: u64) -> Change {
        Change::CompleteShadow { primary, epoch: 1, spool_id: format!("disk of {primary}"), shadow }
    }

    fn remove(id: u64) -> Change {
        Change::RemoveMember { name: format!("n{id}") }
    }

    fn take_over(primary: u64, successor: u64, reason: TakeoverReason) -> Change {
        let spool_id = if reason == TakeoverReason::NewSpool { "new disk".to_owned() } else { String::new() };
        Change::StartTakeover { primary, epoch: 1, successor, reason, spool_id }
    }

    /// Five nodes, each the shadow of the node before it, after `changes`.
    fn ring_after(level: u32, changes: &[Change]) -> ClusterState {
        let mut state = cluster(5);
        state.facts = Some(Arc::new(ClusterFacts { level, ..ClusterFacts::clone(state.facts.as_ref().unwrap()) }));
        let mut state = through_a_snapshot(&state);
        let ring = (1..=5).map(|id| shadow(id, id % 5 + 1));
        for (revision, change) in (10..).zip(ring.chain(changes.iter().cloned())) {
            let outcome = run(&mut state, revision, change.clone());
            assert!(matches!(outcome, Outcome::Applied { changed: true, .. }), "{change:?}: {outcome:?}");
            assert_eq!(through_a_snapshot(&state).digest, state.digest, "{change:?}");
        }
        state
    }

    #[test]
    fn a_primary_and_its_holder_are_a_loss() {
        use TakeoverReason::{NewSpool, Removed, Silent};
        let finish = Change::FinishTakeover { primary: 1, epoch: 1 };
        for (changes, lost) in [
            (vec![remove(1), remove(2)], Some(false)),
            (vec![remove(2), remove(1)], Some(false)),
            (vec![remove(2), shadow(1, 3), remove(1)], Some(false)),
            (vec![remove(2), shadow(1, 3), take_over(1, 3, Silent), remove(1)], Some(true)),
            (vec![remove(1), take_over(1, 2, Removed), remove(2)], Some(true)),
            (vec![take_over(1, 2, Silent), remove(2), remove(1)], Some(true)),
            (vec![take_over(1, 2, Silent), remove(1), remove(2)], Some(true)),
            (vec![take_over(1, 2, NewSpool), take_over(2, 3, NewSpool)], Some(true)),
            (vec![take_over(2, 3, NewSpool), take_over(1, 2, NewSpool)], Some(false)),
            (vec![remove(1), remove(3)], None),
            (vec![remove(2), shadow(1, 4), remove(4)], None),
            (vec![remove(2), shadow(1, 3), complete(1, 3), remove(1)], None),
            (vec![take_over(1, 2, Silent), remove(1), finish, remove(2)], None),
            (vec![take_over(1, 2, NewSpool), remove(1)], None),
        ] {
            let state = ring_after(Feature::Losses.level(), &changes);
            let found: Vec<_> = state
                .losses()
                .map(|loss| (&*loss.primary.name, &*loss.primary.spool_id, &*loss.holder.spool_id, loss.is_taken_over))
                .collect();
            let expected = lost.map(|is_taken_over| ("n1", "disk of 1", "disk of 2", is_taken_over));
            assert_eq!(found, Vec::from_iter(expected), "{changes:?}");
        }
    }

    #[test]
    fn a_rebuilt_cluster_records_its_losses() {
        let state = ring_after(Feature::Losses.level(), &[]);
        let record = (**state.audit.values().next_back().unwrap()).clone();
        let rebuilt = state.rebuilt_with(state.members[&3].value.clone(), record);
        let mut lost: Vec<&str> = rebuilt.losses().map(|loss| loss.primary.name.as_str()).collect();
        lost.sort_unstable();
        assert_eq!(lost, ["n1", "n4", "n5"], "n3 has the copies of n2");
    }

    #[test]
    fn a_loss_is_settled_once() {
        let mut state = ring_after(Feature::Losses.level(), &[remove(1), remove(2)]);
        let disk = state.losses().next().unwrap().primary.clone();
        let accept = Change::SettleLosses { disks: vec![disk.clone()], is_accepted: true, missing: vec![] };
        assert!(matches!(run(&mut state, 50, accept.clone()), Outcome::Applied { changed: true, .. }));
        assert!(state.losses().next().is_none() && state.is_settled(&disk));
        assert_eq!(state.audit[&50].what, "accepted the loss of the messages of n1");
        assert!(matches!(run(&mut state, 51, accept), Outcome::Applied { changed: false, .. }));
    }

    #[test]
    fn level_3_stores_nothing_of_it() {
        let changes = [remove(3), take_over(3, 4, TakeoverReason::Removed), remove(1), remove(2)];
        let state = ring_after(Feature::Losses.level() - 1, &changes);
        for key in state.object_keys() {
            let stored = String::from_utf8_lossy(&state.encode_object(&key).unwrap()).into_owned();
            assert!(!stored.contains("\"lost_") && !stored.contains("\"losses"), "{stored}");
        }
    }
}
