//! Which node has the copies of a node's messages, and which node took them over. This is all that Raft decides about
//! copies: it changes with a node, never with a message.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::losses::{Disk, note_lost_disks};
use crate::state::Feature;
use crate::state::apply::{Done, check_revision, each_once, one, put};
use crate::state::refusals::outdated;
use crate::state::{ClusterState, Command, ObjectKey, Refusal};

/// The epoch of a node whose messages were never taken over.
pub const FIRST_EPOCH: u64 = 1;
/// Takeovers of one node that are not finished. More would mean that it fails over and over while a node that may have
/// copies is away.
const TAKEOVERS_MAX: usize = 64;

/// Who has the copies of a node's messages, and who took them over. One object for each primary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShadowAssignment {
    /// The node that accepted the messages. It may have left the cluster.
    pub primary: u64,
    /// Its name, once it has left a cluster of feature level 3.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub former_name: String,
    /// Rises by one with each takeover. Messages of earlier epochs belong to a successor.
    pub epoch: u64,
    /// Of the primary's spool; empty: not known. With a new disk it is another one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub spool_id: String,
    /// The node that stores the second copy of each new message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shadow: Option<u64>,
    /// Shadows of before, whose copies are needed until the shadow has every message.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_shadows: BTreeSet<u64>,
    /// A holder whose disk is gone, until the shadow has every message again. Feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_holder: Option<Disk>,
    /// The revision since which the primary does not renew its delivery lease, because it does not answer the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced_since: Option<u64>,
    /// Takeovers that are not finished, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub takeovers: Vec<Takeover>,
}

/// All messages of a primary in one epoch go to one successor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Takeover {
    /// The epoch that ended.
    pub epoch: u64,
    pub successor: u64,
    /// The primary gave up its delivery lease before it proposed this, so the successor need not wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_handed_over: bool,
    /// No copies were expected on the successor when it was named. Those that it has are outdated: their messages may
    /// be done.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_copies: bool,
    /// Nodes that may have messages that the successor lacks, the old primary included. They keep them until the end.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub other_holders: BTreeSet<u64>,
    /// The revision since which no earlier owner of these messages renews its lease for them: that of a fence, or the
    /// revision that named the successor. The successor's wait counts from there. It rises with each new successor.
    #[serde(default)]
    pub since: u64,
    /// The first disk with these messages that is gone. Feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_disk: Option<Disk>,
}

/// Why a node's messages are taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TakeoverReason {
    /// It does not answer the leader.
    Silent,
    /// It was removed from the cluster.
    Removed,
    /// Its disk fails.
    DiskFailed,
    /// It has a new spool, so its disk has lost the messages.
    NewSpool,
    /// An administrator moves its queue.
    HandOver,
}

impl TakeoverReason {
    /// Whether the primary itself proposes it, after it has given up its delivery lease.
    #[must_use]
    pub fn is_own(self) -> bool {
        matches!(self, Self::DiskFailed | Self::NewSpool | Self::HandOver)
    }

    /// For the audit record, which is part of the state.
    fn words(self) -> &'static str {
        match self {
            Self::Silent => "which does not answer",
            Self::Removed => "which was removed",
            Self::DiskFailed => "whose disk fails",
            Self::NewSpool => "whose disk has lost them",
            Self::HandOver => "which hands them over",
        }
    }
}

impl ShadowAssignment {
    fn new(primary: u64) -> Self {
        Self {
            primary,
            former_name: String::new(),
            epoch: FIRST_EPOCH,
            spool_id: String::new(),
            shadow: None,
            former_shadows: BTreeSet::new(),
            lost_holder: None,
            fenced_since: None,
            takeovers: Vec::new(),
        }
    }

    /// The nodes that may have copies of the present epoch.
    pub fn holders(&self) -> impl Iterator<Item = u64> {
        self.shadow.iter().chain(&self.former_shadows).copied()
    }

    fn has_copies(&self) -> bool {
        self.holders().next().is_some()
    }
}

impl ClusterState {
    /// Who has the copies of a node's messages. `None`: no node, and they were never taken over.
    #[must_use]
    pub fn shadow_assignment(&self, primary: u64) -> Option<&ShadowAssignment> {
        self.shadows.get(&primary).map(|found| &found.value)
    }

    /// The epoch in which a node delivers its messages.
    #[must_use]
    pub fn epoch_of(&self, primary: u64) -> u64 {
        self.shadow_assignment(primary).map_or(FIRST_EPOCH, |found| found.epoch)
    }

    /// Whether a node must not renew its delivery lease.
    #[must_use]
    pub fn is_fenced(&self, primary: u64) -> bool {
        self.shadow_assignment(primary).is_some_and(|found| found.fenced_since.is_some())
    }

    /// For [`Command::if_revision`] of a change of copies: a proposal that was delayed must not undo a later one.
    #[must_use]
    pub fn shadow_revision(&self, primary: u64) -> u64 {
        self.shadows.get(&primary).map_or(0, |found| found.revision)
    }

    /// All takeovers that are not finished, with their primaries.
    pub fn takeovers(&self) -> impl Iterator<Item = (u64, &Takeover)> {
        self.shadows
            .values()
            .flat_map(|found| found.value.takeovers.iter().map(|takeover| (found.value.primary, takeover)))
    }

    /// The name of a node, for texts. A node that was removed keeps it while its messages are taken over.
    #[must_use]
    pub fn node_name(&self, id: u64) -> String {
        match (self.members.get(&id), self.shadow_assignment(id)) {
            (Some(found), _) => found.value.name.clone(),
            (None, Some(found)) if !found.former_name.is_empty() => format!("the former {}", found.former_name),
            (None, _) => format!("node {id}"),
        }
    }
}

fn check_member(state: &ClusterState, id: u64) -> Result<(), Refusal> {
    if state.members.contains_key(&id) { Ok(()) } else { Err(outdated(format!("node {id} has left the cluster"))) }
}

/// The assignment that a change is for. Refused if the node's messages were taken over since.
fn at_epoch(state: &ClusterState, command: &Command, primary: u64, epoch: u64) -> Result<ShadowAssignment, Refusal> {
    let found = state.shadows.get(&primary);
    check_revision(found, command, "shadow of node", &state.node_name(primary))?;
    let assignment = found.map_or_else(|| ShadowAssignment::new(primary), |found| found.value.clone());
    match assignment.epoch == epoch {
        true => Ok(assignment),
        false => Err(outdated(format!(
            "it is for epoch {epoch} of {}, which has epoch {}",
            state.node_name(primary),
            assignment.epoch
        ))),
    }
}

/// Stores an assignment, or deletes it if it says nothing and its node has left.
fn store(state: &mut ClusterState, revision: u64, assignment: ShadowAssignment) -> ObjectKey {
    let primary = assignment.primary;
    let is_needed = state.members.contains_key(&primary) || assignment.has_copies() || !assignment.takeovers.is_empty();
    if is_needed {
        put(&mut state.shadows, revision, primary, assignment);
    } else {
        Arc::make_mut(&mut state.shadows).remove(&primary);
    }
    ObjectKey::ShadowAssignment(primary)
}

/// Names the shadow of a primary. The one before keeps its copies until the new one is complete. Without a shadow, the
/// state lists no copies.
pub(in crate::state) fn set_shadow(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    (primary, epoch): (u64, u64),
    spool_id: &str,
    shadow: Option<u64>,
) -> Result<Done, Refusal> {
    let mut before = at_epoch(state, command, primary, epoch)?;
    check_member(state, primary)?;
    let is_new_spool = !before.spool_id.is_empty() && before.spool_id != spool_id;
    if before.has_copies() && is_new_spool {
        // The copies are all that is left.
        return Err(outdated(format!(
            "{} has a new disk: its messages are taken over first",
            state.node_name(primary)
        )));
    }
    let mut touched = if is_new_spool { lose_spool(state, command, revision, &mut before) } else { Vec::new() };
    let mut assignment = before.clone();
    let what = match shadow {
        Some(new) if new == primary => return Err(outdated("a node cannot have the copies of its own messages")),
        Some(new) => {
            check_member(state, new)?;
            assignment.former_shadows.extend(before.shadow);
            assignment.former_shadows.remove(&new);
            format!("{} gets copies of the messages of {}", state.node_name(new), state.node_name(primary))
        }
        None => {
            assignment.former_shadows.clear();
            assignment.lost_holder = None;
            format!("no node has copies of the messages of {}", state.node_name(primary))
        }
    };
    assignment.shadow = shadow;
    spool_id.clone_into(&mut assignment.spool_id);
    if assignment == before {
        return Ok(Done::default());
    }
    touched.push(store(state, revision, assignment));
    Ok(Done { touched: each_once(touched), what, ..Done::default() })
}

/// Notes that a primary has another spool than its `assignment` says, and brings that up to date.
fn lose_spool(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    assignment: &mut ShadowAssignment,
) -> Vec<ObjectKey> {
    let disk = Disk::of(state, assignment);
    let touched = note_lost_disks(state, (revision, command.at_ms), &[disk]);
    if let Some(newer) = state.shadow_assignment(assignment.primary) {
        newer.clone_into(assignment);
    }
    touched
}

/// The shadow has every message, so the copies of earlier ones are not needed.
pub(in crate::state) fn complete_shadow(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    (primary, epoch): (u64, u64),
    spool_id: &str,
    shadow: u64,
) -> Result<Done, Refusal> {
    let mut assignment = at_epoch(state, command, primary, epoch)?;
    if assignment.shadow != Some(shadow) || assignment.spool_id != spool_id {
        return Err(outdated(format!("{} has another shadow, or another disk, since", state.node_name(primary))));
    }
    if assignment.former_shadows.is_empty() && assignment.lost_holder.is_none() {
        return Ok(Done::default());
    }
    assignment.former_shadows.clear();
    assignment.lost_holder = None;
    let what = format!("{} has copies of all messages of {}", state.node_name(shadow), state.node_name(primary));
    Ok(one(store(state, revision, assignment), what))
}

/// Sets or lifts the fence of a primary. The assignment keeps its revision, because no record changes its role: receipts
/// and proposals stay valid.
pub(in crate::state) fn set_fence(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    (primary, epoch): (u64, u64),
    is_fenced: bool,
) -> Result<Done, Refusal> {
    let assignment = at_epoch(state, command, primary, epoch)?;
    check_member(state, primary)?;
    if assignment.fenced_since.is_some() == is_fenced {
        return Ok(Done::default());
    }
    let assignment = ShadowAssignment { fenced_since: is_fenced.then_some(revision), ..assignment };
    let unchanged = state.shadow_revision(primary);
    Ok(one(store(state, unchanged, assignment), String::new()))
}

/// Ends the epoch of a primary: all its messages go to one successor, also those that it was taking over itself.
pub(in crate::state) fn start_takeover(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    (primary, epoch): (u64, u64),
    (successor, reason): (u64, TakeoverReason),
    spool_id: &str,
) -> Result<Done, Refusal> {
    let mut lost = at_epoch(state, command, primary, epoch)?;
    check_member(state, successor)?;
    let is_holder = lost.holders().any(|holder| holder == successor);
    let has_copies = is_holder
        || state.takeovers().any(|(_, one)| one.successor == primary && one.other_holders.contains(&successor));
    // A queue that is moved needs no copies: its node sends everything.
    if successor == primary || !(has_copies || reason == TakeoverReason::HandOver) {
        return Err(outdated(format!("{} has no copies of these messages", state.node_name(successor))));
    }
    // A node that was removed cannot return to end what it had begun to take over. A node with a new spool ends nothing
    // before this takeover.
    let is_needed = reason == TakeoverReason::NewSpool && state.has(Feature::Losses);
    if lost.takeovers.len() >= TAKEOVERS_MAX && state.members.contains_key(&primary) && !is_needed {
        return Err(outdated(format!("{TAKEOVERS_MAX} takeovers of {} are not finished", state.node_name(primary))));
    }
    let (is_member, is_new_spool) = (state.members.contains_key(&primary), reason == TakeoverReason::NewSpool);
    let mut touched = if is_new_spool { lose_spool(state, command, revision, &mut lost) } else { Vec::new() };
    let is_gone = (is_new_spool || !is_member) && state.has(Feature::Losses);
    let lost_holder = lost.lost_holder.take();
    let lost_disk = if is_gone { Some(Disk::of(state, &lost)) } else { lost_holder };
    let mut other_holders: BTreeSet<u64> = lost.holders().filter(|holder| *holder != successor).collect();
    // Also with a new spool: the node may have accepted messages before this change.
    other_holders.extend(is_member.then_some(primary));
    let is_handed_over = reason.is_own();
    let lacks_copies = !is_holder;
    let since = lost.fenced_since.take().unwrap_or(revision);
    lost.takeovers.push(Takeover { epoch, successor, is_handed_over, lacks_copies, other_holders, since, lost_disk });
    lost.epoch += 1;
    lost.shadow = None;
    lost.former_shadows.clear();
    if is_new_spool {
        spool_id.clone_into(&mut lost.spool_id);
    }
    let what = format!(
        "{} takes over the messages of {}, {}",
        state.node_name(successor),
        state.node_name(primary),
        reason.words()
    );
    touched.push(store(state, revision, lost));
    touched.extend(change_all(state, revision, |assignment| {
        for takeover in assignment.takeovers.iter_mut().filter(|takeover| takeover.successor == primary) {
            takeover.successor = successor;
            let is_holder = takeover.other_holders.remove(&successor);
            // What the lost successor had made its own goes with its own messages.
            let had_copies = is_member && !takeover.lacks_copies;
            takeover.other_holders.extend(had_copies.then_some(primary));
            takeover.lacks_copies = !is_holder;
            // The lost successor may still be delivering these messages.
            takeover.is_handed_over &= is_handed_over;
            // An older fence does not cover the owner before the lost successor.
            takeover.since = if since > takeover.since { since } else { revision };
        }
    }));
    Ok(Done { touched: each_once(touched), what, ..Done::default() })
}

/// The successor has everything that the other holders had.
pub(in crate::state) fn finish_takeover(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    primary: u64,
    epoch: u64,
) -> Result<Done, Refusal> {
    let found = state.shadows.get(&primary);
    check_revision(found, command, "shadow of node", &state.node_name(primary))?;
    let Some(mut assignment) = found.map(|found| found.value.clone()) else { return Ok(Done::default()) };
    let Some(position) = assignment.takeovers.iter().position(|takeover| takeover.epoch == epoch) else {
        return Ok(Done::default());
    };
    let finished = assignment.takeovers.remove(position);
    let what =
        format!("{} has taken over all messages of {}", state.node_name(finished.successor), state.node_name(primary));
    Ok(one(store(state, revision, assignment), what))
}

/// Removes nodes that have left the cluster from all assignments: their copies are gone, and they cannot be asked. The
/// leader finds a successor for their own messages. `removed` has their names.
pub(in crate::state) fn forget_removed_members(
    state: &mut ClusterState,
    (revision, at_ms): (u64, i64),
    removed: &[(u64, &str)],
) -> Vec<ObjectKey> {
    let (members, keeps_names) = (Arc::clone(&state.members), state.has(Feature::RemovedNames));
    let is_member = |id: &u64| members.contains_key(id);
    let disk = |(node_id, name): &(u64, &str)| {
        let spool_id = state.shadow_assignment(*node_id).map(|found| found.spool_id.clone()).unwrap_or_default();
        Disk { node_id: *node_id, name: (*name).to_owned(), spool_id }
    };
    let disks: Vec<Disk> = removed.iter().map(disk).collect();
    let mut touched = Vec::new();
    for disk in disks.iter().filter(|_| keeps_names) {
        if let Some(found) = state.shadow_assignment(disk.node_id) {
            let named = ShadowAssignment { former_name: disk.name.clone(), ..found.clone() };
            put(&mut state.shadows, revision, disk.node_id, named);
            touched.push(ObjectKey::ShadowAssignment(disk.node_id));
        }
    }
    touched.extend(note_lost_disks(state, (revision, at_ms), &disks));
    touched.extend(change_all(state, revision, |assignment| {
        assignment.shadow = assignment.shadow.filter(is_member);
        assignment.former_shadows.retain(is_member);
        for takeover in &mut assignment.takeovers {
            takeover.other_holders.retain(is_member);
        }
        // No node is left that could have a message of these.
        assignment.takeovers.retain(|takeover| is_member(&takeover.successor) || !takeover.other_holders.is_empty());
    }));
    touched
}

/// Applies `change` to all assignments. Returns the keys of those that differ.
pub(super) fn change_all(
    state: &mut ClusterState,
    revision: u64,
    mut change: impl FnMut(&mut ShadowAssignment),
) -> Vec<ObjectKey> {
    let before = Arc::clone(&state.shadows);
    let mut touched = Vec::new();
    for found in before.values() {
        let mut assignment = found.value.clone();
        change(&mut assignment);
        let is_left = !state.members.contains_key(&assignment.primary);
        if assignment != found.value || is_left && !assignment.has_copies() && assignment.takeovers.is_empty() {
            touched.push(store(state, revision, assignment));
        }
    }
    touched
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{cluster, command, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome, apply};

    fn shadow(primary: u64, epoch: u64, shadow: Option<u64>) -> Change {
        Change::SetShadow { primary, epoch, spool_id: format!("disk of {primary}"), shadow }
    }

    fn complete(primary: u64, epoch: u64, shadow: u64) -> Change {
        Change::CompleteShadow { primary, epoch, spool_id: format!("disk of {primary}"), shadow }
    }

    fn take_over(primary: u64, epoch: u64, successor: u64, reason: TakeoverReason) -> Change {
        let spool_id = if reason == TakeoverReason::NewSpool { "new disk".to_owned() } else { String::new() };
        Change::StartTakeover { primary, epoch, successor, reason, spool_id }
    }

    /// Applies changes that must have an effect, from revision 10 on.
    fn apply_all(state: &mut ClusterState, changes: impl IntoIterator<Item = Change>) {
        for (revision, change) in (10..).zip(changes) {
            let outcome = run(state, revision, change.clone());
            assert!(matches!(outcome, Outcome::Applied { changed: true, .. }), "{change:?}: {outcome:?}");
            assert_eq!(through_a_snapshot(state).digest, state.digest, "{change:?}");
        }
    }

    /// Epoch, shadow and former shadows.
    fn assigned(state: &ClusterState, primary: u64) -> (u64, Option<u64>, Vec<u64>) {
        let found = state.shadow_assignment(primary).unwrap();
        (found.epoch, found.shadow, found.former_shadows.iter().copied().collect())
    }

    /// Primary, epoch, successor and other holders of each takeover.
    fn takeovers(state: &ClusterState) -> Vec<(u64, u64, u64, Vec<u64>)> {
        let all = state.takeovers();
        all.map(|(primary, one)| (primary, one.epoch, one.successor, one.other_holders.iter().copied().collect()))
            .collect()
    }

    #[test]
    fn former_shadows_stay_until_the_new_one_is_complete() {
        let mut state = cluster(4);
        assert_eq!(state.epoch_of(1), FIRST_EPOCH);
        apply_all(&mut state, [shadow(1, 1, Some(2)), shadow(1, 1, Some(3)), shadow(1, 1, Some(4))]);
        assert_eq!(assigned(&state, 1), (1, Some(4), vec![2, 3]));
        apply_all(&mut state, [shadow(1, 1, Some(3))]);
        assert_eq!(assigned(&state, 1), (1, Some(3), vec![2, 4]));
        assert_eq!(refusal(run(&mut state, 20, complete(1, 1, 4))).code, "PH-SHADOW-001", "3 is the shadow");
        apply_all(&mut state, [complete(1, 1, 3)]);
        assert_eq!(assigned(&state, 1), (1, Some(3), vec![]));
        apply_all(&mut state, [shadow(1, 1, Some(2)), shadow(1, 1, None)]);
        assert_eq!(assigned(&state, 1), (1, None, vec![]), "all copies are given up");
        assert_eq!(state.audit[&10].what, "n2 gets copies of the messages of n1");
    }

    #[test]
    fn a_takeover_ends_the_epoch() {
        let mut state = cluster(4);
        apply_all(&mut state, [shadow(1, 1, Some(2)), shadow(1, 1, Some(3))]);
        apply_all(&mut state, [take_over(1, 1, 2, TakeoverReason::Silent)]);
        assert_eq!(assigned(&state, 1), (2, None, vec![]));
        assert_eq!(takeovers(&state), [(1, 1, 2, vec![1, 3])], "the shadow was passed over, and may have more");
        assert_eq!(state.audit[&10].what, "n2 takes over the messages of n1, which does not answer");
        for late in [
            shadow(1, 1, Some(2)),
            complete(1, 1, 3),
            take_over(1, 1, 3, TakeoverReason::Silent),
            take_over(1, 2, 3, TakeoverReason::Silent),
            take_over(1, 2, 9, TakeoverReason::HandOver),
            shadow(1, 2, Some(1)),
            shadow(1, 2, Some(9)),
        ] {
            assert_eq!(refusal(run(&mut state, 20, late.clone())).code, "PH-SHADOW-001", "{late:?}");
        }
        apply_all(&mut state, [shadow(1, 2, Some(4)), Change::FinishTakeover { primary: 1, epoch: 1 }]);
        assert_eq!((takeovers(&state), assigned(&state, 1)), (vec![], (2, Some(4), vec![])));
        let again = run(&mut state, 20, Change::FinishTakeover { primary: 1, epoch: 1 });
        assert!(matches!(again, Outcome::Applied { changed: false, .. }));
    }

    #[test]
    fn a_lost_successor_is_replaced_everywhere() {
        let mut state = cluster(4);
        apply_all(&mut state, [shadow(1, 1, Some(2)), take_over(1, 1, 2, TakeoverReason::HandOver)]);
        assert!(state.takeovers().all(|(_, one)| one.is_handed_over));
        let lost = [shadow(2, 1, Some(4)), shadow(2, 1, Some(3)), take_over(2, 1, 3, TakeoverReason::Silent)];
        apply_all(&mut state, lost);
        assert_eq!(takeovers(&state), [(1, 1, 3, vec![1, 2]), (2, 1, 3, vec![2, 4])]);
        assert!(!state.takeovers().any(|(_, one)| one.is_handed_over), "node 2 may still deliver");
        assert!(state.takeovers().all(|(_, one)| one.since == 12));
        let lacks_copies =
            |state: &ClusterState| state.takeovers().map(|(_, one)| one.lacks_copies).collect::<Vec<_>>();
        assert_eq!(lacks_copies(&state), [true, false], "node 3 was a shadow of node 2, and not of node 1");
        // Node 3 has no shadow yet, so a node from which it takes over follows it, and gets its own messages back.
        apply_all(&mut state, [take_over(3, 1, 1, TakeoverReason::Silent)]);
        assert_eq!(takeovers(&state), [(1, 1, 1, vec![2]), (2, 1, 1, vec![2, 3, 4]), (3, 1, 1, vec![3])]);
        assert_eq!(lacks_copies(&state), [false, true, true]);
    }

    #[test]
    fn a_takeover_counts_from_a_fence_that_still_stands() {
        let fence = |primary, is_fenced| Change::SetFence { primary, epoch: 1, is_fenced };
        let take = |primary| take_over(primary, 1, primary + 1, TakeoverReason::Silent);
        // Changes from revision 12 on, and since when the takeovers of nodes 1 and 2 count.
        for (changes, expected) in [
            (vec![fence(1, true), take(1)], &[12][..]),
            (vec![fence(1, true), fence(1, false), take(1)], &[14]),
            (vec![fence(1, true), fence(1, false), fence(1, true), take(1)], &[14]),
            (vec![take(1), fence(2, true), take(2)], &[13, 13]),
            (vec![fence(2, true), take(1), take(2)], &[14, 12]),
        ] {
            let mut state = cluster(3);
            apply_all(&mut state, [shadow(1, 1, Some(2)), shadow(2, 1, Some(3))].into_iter().chain(changes.clone()));
            assert_eq!(state.takeovers().map(|(_, one)| one.since).collect::<Vec<_>>(), expected, "{changes:?}");
            assert!(!state.is_fenced(1) && !state.is_fenced(2), "the new epoch has no fence");
            assert_eq!(refusal(run(&mut state, 20, fence(1, true))).code, "PH-SHADOW-001");
        }
    }

    #[test]
    fn a_fence_changes_no_revision_and_is_not_audited() {
        let mut state = cluster(3);
        apply_all(&mut state, [shadow(1, 1, Some(2))]);
        for revision in [20, 21] {
            run(&mut state, revision, Change::SetFence { primary: 1, epoch: 1, is_fenced: true });
        }
        assert_eq!(state.shadow_assignment(1).unwrap().fenced_since, Some(20));
        assert_eq!((state.shadow_revision(1), state.audit.keys().next_back()), (10, Some(&10)));
    }

    #[test]
    fn a_new_disk_is_no_reason_to_forget_the_copies() {
        let mut state = cluster(3);
        apply_all(&mut state, [shadow(1, 1, Some(2))]);
        let new = |shadow| Change::SetShadow { primary: 1, epoch: 1, spool_id: "new disk".to_owned(), shadow };
        for lost in [new(Some(3)), new(Some(2)), new(None)] {
            assert_eq!(refusal(run(&mut state, 20, lost)).code, "PH-SHADOW-001");
        }
        apply_all(&mut state, [take_over(1, 1, 2, TakeoverReason::NewSpool)]);
        assert_eq!(state.shadow_assignment(1).unwrap().spool_id, "new disk");
        assert_eq!(takeovers(&state), [(1, 1, 2, vec![1])], "it may have accepted messages since");
    }

    #[test]
    fn removed_nodes_are_no_holders() {
        let remove = |name: &str| Change::RemoveMember { name: name.to_owned() };
        let mut state = cluster(4);
        apply_all(&mut state, [shadow(1, 1, Some(2)), shadow(1, 1, Some(3)), shadow(4, 1, Some(2)), remove("n2")]);
        assert_eq!((assigned(&state, 1), assigned(&state, 4)), ((1, Some(3), vec![]), (1, None, vec![])));
        apply_all(&mut state, [remove("n1")]);
        assert_eq!(assigned(&state, 1), (1, Some(3), vec![]), "its messages are left");
        apply_all(&mut state, [take_over(1, 1, 3, TakeoverReason::Removed)]);
        assert_eq!(takeovers(&state), [(1, 1, 3, vec![])]);
        assert_eq!(state.audit[&10].what, "n3 takes over the messages of the former n1, which was removed");
        apply_all(&mut state, [Change::FinishTakeover { primary: 1, epoch: 1 }]);
        assert!(state.shadow_assignment(1).is_none(), "nothing is left of it");
        // With the last node that had any, a takeover is over, too.
        apply_all(&mut state, [shadow(3, 1, Some(4)), take_over(3, 1, 4, TakeoverReason::HandOver), remove("n4")]);
        assert_eq!(takeovers(&state), [(3, 1, 4, vec![3])], "node 3 has them still");
    }

    #[test]
    fn a_delayed_proposal_is_refused_by_revision() {
        let mut state = cluster(3);
        assert_eq!(state.shadow_revision(1), 0);
        apply_all(&mut state, [shadow(1, 1, Some(2)), shadow(1, 1, Some(3))]);
        let mut late = command(complete(1, 1, 3));
        late.if_revision = Some(10);
        assert_eq!(refusal(apply(&mut state, &late, 20).outcome).code, "PH-REV-001");
        late.if_revision = Some(state.shadow_revision(1));
        assert!(matches!(apply(&mut state, &late, 20).outcome, Outcome::Applied { changed: true, .. }));
    }

    #[test]
    fn a_lost_disk_is_taken_over_however_often_it_was_before() {
        let mut state = cluster(3);
        let again = |epoch| [shadow(1, epoch, Some(2)), take_over(1, epoch, 2, TakeoverReason::Silent)];
        let next = TAKEOVERS_MAX as u64 + 1;
        apply_all(&mut state, (1..next).flat_map(again).chain([shadow(1, next, Some(2))]));
        assert_eq!(refusal(run(&mut state, 500, take_over(1, next, 2, TakeoverReason::Silent))).code, "PH-SHADOW-001");
        for level in [3, 4] {
            let mut state = state.clone();
            Arc::make_mut(state.facts.as_mut().unwrap()).level = level;
            let outcome = run(&mut state, 501, take_over(1, next, 2, TakeoverReason::NewSpool));
            assert_eq!(matches!(outcome, Outcome::Applied { .. }), level == 4, "{outcome:?}");
        }
        Arc::make_mut(&mut state.members).remove(&1);
        let outcome = run(&mut state, 501, take_over(1, next, 2, TakeoverReason::Removed));
        assert!(matches!(outcome, Outcome::Applied { changed: true, .. }), "{outcome:?}");
    }
}
