//! Whether every message has its copies, whether a node may stop, and whether its disk may go. All three answers come
//! from one list of obstacles, and the obstacles from what the members have just answered. Silence is an obstacle.

use std::collections::BTreeMap;

use super::choice::makes_copies;
use crate::connector::ShadowPolicy;
use crate::state::{ClusterState, MemberRole, MemberState};

/// What one member has just answered about itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence {
    /// Queued and kept messages.
    pub messages: u64,
    /// The part of `messages` that was accepted with `--shadow off`.
    pub uncopied: u64,
    /// Copies of other nodes' messages, and leftovers.
    pub copies: u64,
    pub quarantined: u64,
    /// Leftovers that no member is known to own.
    pub unclaimed: u64,
    pub damaged: u64,
    /// It has other assignments than the node that asks.
    pub is_behind: bool,
    /// It has not asked the members about its records since the assignments or its damage changed.
    pub is_asking: bool,
    /// Its shadow has every message, and has just answered as the process that stored them.
    pub is_complete: bool,
    /// It has fetched what its copies had beyond its own disk.
    pub has_compared: bool,
    /// Its spool is not the spool that its copies came from.
    pub has_lost_disk: bool,
    pub has_disk_fault: bool,
    /// Its shadow has refused copies.
    pub finds_no_room: bool,
    /// It is a successor, and has not queued its copies yet.
    pub is_adopting: bool,
    pub can_vote: bool,
    pub accepts_mail: bool,
    pub has_sessions: bool,
    pub is_stopping: bool,
}

/// A reason for "no". The number is the id of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Silent(u64),
    DiskFault(u64),
    /// Its answer proves nothing yet.
    Unproved(u64),
    /// The voters are changing, or there is no leader.
    Regrouping,
    /// The messages of this primary are being taken over, or are about to be.
    Takeover(u64),
    /// Messages of this node may have one copy.
    Incomplete(u64),
    /// It has no messages, and new messages would get one copy.
    NoShadow(u64),
    Unclaimed(u64),
    Damaged(u64),
    /// Another node is about to be silent.
    Stopping(u64),
    /// Without it there is no quorum.
    LastVote(u64),
    /// No other node accepts mail.
    LastServing(u64),
    /// It has so many messages that are not meant to have a second copy.
    Uncopied(u64, u64),
    /// It may accept such messages at any moment.
    AcceptsUncopied(u64),
    Quarantined(u64),
}

/// The answers of the members to one round of questions.
pub struct Inquiry<'a> {
    pub state: &'a ClusterState,
    /// By id; a member that is missing has not answered.
    pub answers: BTreeMap<u64, Evidence>,
    /// The voters of Raft, which follow the state with a delay.
    pub voters: Vec<u64>,
    /// There is a leader, and no change of the voters is under way.
    pub is_steady: bool,
}

impl Inquiry<'_> {
    /// Why it is not proved that every message has the copies that it should have.
    #[must_use]
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let mut found = Vec::new();
        for id in self.state.members.keys().copied() {
            match self.answers.get(&id) {
                None => found.extend((!self.is_switched_off(id)).then_some(Obstacle::Silent(id))),
                Some(answer) if answer.has_disk_fault => {
                    found.push(Obstacle::DiskFault(id));
                    found.extend((answer.unclaimed > 0).then_some(Obstacle::Unclaimed(id)));
                }
                Some(answer) => {
                    let is_asking = answer.is_asking && answer.copies + answer.quarantined > 0;
                    found.extend((answer.is_behind || is_asking).then_some(Obstacle::Unproved(id)));
                    found.extend(self.lack_of_copies(id, answer));
                    found.extend((answer.unclaimed > 0).then_some(Obstacle::Unclaimed(id)));
                    found.extend((answer.damaged > 0).then_some(Obstacle::Damaged(id)));
                }
            }
        }
        for assignment in self.state.shadows.values().map(|found| &found.value) {
            let id = assignment.primary;
            if self.awaits_takeover(id) || !assignment.takeovers.is_empty() && !self.is_switched_off(id) {
                found.push(Obstacle::Takeover(id));
            }
        }
        let members = self.state.members.values().map(|found| &found.value);
        let wanted: Vec<u64> = members.filter(|one| one.role == MemberRole::Voter).map(|one| one.id).collect();
        if !self.is_steady || wanted.len() != self.voters.len() || !wanted.iter().all(|id| self.voters.contains(id)) {
            found.push(Obstacle::Regrouping);
        }
        found
    }

    /// Why a node may not stop. One or two voters never survive a stop, and must be upgraded all the same.
    #[must_use]
    pub fn to_stop(&self, id: u64) -> Vec<Obstacle> {
        let mut found = self.obstacles();
        let Some(own) = self.answers.get(&id) else {
            found.retain(|obstacle| *obstacle != Obstacle::Silent(id));
            found.insert(0, Obstacle::Silent(id));
            return found;
        };
        let is_listed = self.holders(id).next().is_some() || self.state.shadows.keys().any(|of| self.holds(id, *of));
        if own.messages == 0 && !is_listed {
            // A failed disk that has given everything away is the usual reason to stop a node.
            found.retain(|obstacle| *obstacle != Obstacle::DiskFault(id));
        }
        let stopping = self.answers.iter().filter(|(other, answer)| **other != id && answer.is_stopping);
        found.extend(stopping.map(|(other, _)| Obstacle::Stopping(*other)));
        if self.voters.len() > 2 && !self.has_quorum_without(Some(id)) {
            found.push(Obstacle::LastVote(id));
        }
        let mut others = self.answers.iter().filter(|(other, _)| **other != id).peekable();
        if own.accepts_mail && others.peek().is_some() && !others.any(|(_, answer)| answer.accepts_mail) {
            found.push(Obstacle::LastServing(id));
        }
        found
    }

    /// Why the disk of a node may not go.
    #[must_use]
    pub fn to_destroy(&self, id: u64) -> Vec<Obstacle> {
        let mut found = self.to_stop(id);
        let Some(own) = self.answers.get(&id) else { return found };
        if self.voters.len() <= 2 && !self.has_quorum_without(Some(id)) {
            found.push(Obstacle::LastVote(id));
        }
        let is_active = self.state.members.get(&id).is_some_and(|own| own.value.state == MemberState::Active);
        let mut connectors = self.state.connectors.values().map(|found| &found.value).filter(|one| one.enabled);
        let accepts_uncopied = connectors.any(|one| one.shadow == ShadowPolicy::Off || !makes_copies(self.state, id));
        let uncopied = if makes_copies(self.state, id) { own.uncopied } else { own.messages };
        if uncopied > 0 {
            found.push(Obstacle::Uncopied(id, uncopied));
        } else if accepts_uncopied && (is_active || own.has_sessions) && !own.has_disk_fault {
            found.push(Obstacle::AcceptsUncopied(id));
        }
        found.extend((own.quarantined > 0).then_some(Obstacle::Quarantined(id)));
        found
    }

    /// Whether an obstacle means that the disk of `id` may have the last record of a message.
    #[must_use]
    pub fn endangers(&self, obstacle: Obstacle, id: u64) -> bool {
        // A failed disk keeps its leftovers without asking about them. They may be all that is whole of a damaged message.
        let has_unasked = self.answers.get(&id).is_some_and(|own| own.has_disk_fault && own.copies > 0);
        match obstacle {
            Obstacle::Unproved(_) | Obstacle::Damaged(_) if has_unasked => true,
            Obstacle::Silent(node) | Obstacle::Unproved(node) => node == id || self.holds(id, node),
            Obstacle::DiskFault(node) | Obstacle::Damaged(node) => self.holds(id, node),
            Obstacle::Takeover(primary) => self.participants(primary).contains(&id),
            Obstacle::Incomplete(node) => {
                node == id || self.holds(id, node) && self.answers.get(&node).is_some_and(|one| !one.has_compared)
            }
            Obstacle::Unclaimed(node) | Obstacle::Uncopied(node, _) | Obstacle::Quarantined(node) => node == id,
            Obstacle::Regrouping
            | Obstacle::NoShadow(_)
            | Obstacle::Stopping(_)
            | Obstacle::LastVote(_)
            | Obstacle::LastServing(_)
            | Obstacle::AcceptsUncopied(_) => false,
        }
    }

    /// Whether a node that is stopping should go on for a moment, because copies of its records are being made.
    #[must_use]
    pub fn is_completing(&self, id: u64) -> bool {
        let Some(own) = self.answers.get(&id).filter(|own| own.messages + own.copies > 0) else { return false };
        let has_help = self.answers.iter().any(|(other, answer)| *other != id && !answer.has_disk_fault);
        let ends = |obstacle: Obstacle| match obstacle {
            Obstacle::Incomplete(_) => true,
            // A takeover that waits for a silent node stays open, and has done what it can.
            Obstacle::Takeover(primary) => {
                own.is_adopting || self.participants(primary).iter().all(|one| self.answers.contains_key(one))
            }
            _ => false,
        };
        let can_copy = has_help && self.has_quorum_without(None) && !self.lacks_room() && !own.has_disk_fault;
        can_copy && self.obstacles().into_iter().any(|obstacle| self.endangers(obstacle, id) && ends(obstacle))
    }

    /// How many of a node's own messages and leftovers no other disk is known to have.
    #[must_use]
    pub fn only_on(&self, id: u64) -> u64 {
        let own = self.answers.get(&id).copied().unwrap_or_default();
        (if own.is_complete { own.uncopied } else { own.messages }) + own.unclaimed
    }

    /// The primaries and epochs of which a node may have copies while no node is known to own their messages.
    #[must_use]
    pub fn orphaned(&self, id: u64) -> Vec<(u64, u64)> {
        let is_away = |of: &u64| !self.answers.contains_key(of) || self.awaits_takeover(*of);
        let present = self.state.shadows.keys().copied().filter(|of| self.holds(id, *of)).filter(is_away);
        let open = self.state.takeovers().filter(|(_, one)| one.successor == id || one.other_holders.contains(&id));
        present.map(|of| (of, self.state.epoch_of(of))).chain(open.map(|(of, one)| (of, one.epoch))).collect()
    }

    /// Whether the takeovers of a primary have queued all copies, and stay open only for silent nodes that `is_excused`.
    #[must_use]
    pub fn only_awaits(&self, primary: u64, is_excused: impl Fn(u64) -> bool) -> bool {
        let participants = self.participants(primary);
        let is_done = |id: &u64| self.answers.get(id).map_or_else(|| is_excused(*id), |answer| !answer.is_adopting);
        let mut successors = self.state.takeovers().filter(|(of, _)| *of == primary).map(|(_, one)| one.successor);
        !self.awaits_takeover(primary)
            && successors.all(|id| self.answers.contains_key(&id))
            && participants.iter().any(|id| !self.answers.contains_key(id))
            && participants.iter().all(is_done)
    }

    /// Whether copies cannot be made until a disk has room.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.answers.values().any(|answer| answer.finds_no_room)
    }

    /// Whether any member that has answered has a message or a copy.
    #[must_use]
    pub fn has_records(&self) -> bool {
        self.answers.values().any(|answer| answer.messages + answer.copies + answer.quarantined > 0)
    }

    /// Whether a quorum of the voters has answered, not counting `absent`.
    #[must_use]
    pub fn has_quorum_without(&self, absent: Option<u64>) -> bool {
        let votes = |id: &&u64| Some(**id) != absent && self.answers.get(*id).is_some_and(|answer| answer.can_vote);
        self.voters.iter().filter(votes).count() > self.voters.len() / 2
    }

    fn lack_of_copies(&self, id: u64, answer: &Evidence) -> Option<Obstacle> {
        let has_lost_holder = self.state.shadow_assignment(id).is_some_and(|found| found.lost_holder.is_some());
        // A message keeps the copies that it was accepted with, whatever connectors want now.
        let has_copied = self.state.members.len() > 1 && answer.messages > answer.uncopied;
        if !(makes_copies(self.state, id) || has_copied) || answer.is_complete && !has_lost_holder {
            return None;
        }
        // An old spool may have been put back.
        let has_copies = |holder| self.answers.get(&holder).is_some_and(|holder| holder.copies > 0);
        let may_lack_some = !answer.has_compared && self.holders(id).any(has_copies);
        let is_at_stake = answer.messages > answer.uncopied || may_lack_some || has_lost_holder;
        Some(if is_at_stake { Obstacle::Incomplete(id) } else { Obstacle::NoShadow(id) })
    }

    /// Whether a member has moved its queue away, and does not answer.
    fn is_switched_off(&self, id: u64) -> bool {
        !self.answers.contains_key(&id) && self.state.members.get(&id).is_some_and(|one| one.value.has_handed_over())
    }

    /// Whether the copies are all that is left of the present epoch of a primary.
    fn awaits_takeover(&self, primary: u64) -> bool {
        let is_removed = !self.state.members.contains_key(&primary) && self.holders(primary).next().is_some();
        is_removed || self.answers.get(&primary).is_some_and(|answer| answer.has_lost_disk)
    }

    /// The nodes that may have messages of the takeovers of a primary.
    fn participants(&self, primary: u64) -> Vec<u64> {
        let open = self.state.takeovers().filter(|(of, _)| *of == primary).map(|(_, takeover)| takeover);
        let open = open.flat_map(|takeover| takeover.other_holders.iter().copied().chain([takeover.successor]));
        open.chain(self.holders(primary).filter(|_| self.awaits_takeover(primary))).collect()
    }

    fn holders(&self, primary: u64) -> impl Iterator<Item = u64> {
        self.state.shadow_assignment(primary).into_iter().flat_map(|assignment| assignment.holders())
    }

    fn holds(&self, id: u64, primary: u64) -> bool {
        self.holders(primary).any(|holder| holder == id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{assignment, cluster, drain, policy, remove, takeover};
    use super::Obstacle::*;
    use super::*;

    /// Each node is the shadow of the node before it.
    fn ring(count: u64) -> ClusterState {
        let mut state = cluster(count);
        (1..=count).filter(|_| count > 1).for_each(|id| assignment(&mut state, id, Some(id % count + 1), &[], vec![]));
        state
    }

    /// All members answer, each with five messages and their copies.
    fn whole(state: &ClusterState) -> Inquiry<'_> {
        let well = Evidence {
            messages: 5,
            copies: 5,
            is_complete: true,
            has_compared: true,
            can_vote: true,
            accepts_mail: true,
            ..Evidence::default()
        };
        let voters: Vec<u64> = state.members.keys().copied().collect();
        Inquiry { state, answers: voters.iter().map(|id| (*id, well)).collect(), voters, is_steady: true }
    }

    fn with(state: &ClusterState, id: u64, change: fn(&mut Evidence)) -> Inquiry<'_> {
        let mut inquiry = whole(state);
        inquiry.answers.entry(id).and_modify(change);
        inquiry
    }

    fn without(state: &ClusterState, id: u64) -> Inquiry<'_> {
        let mut inquiry = whole(state);
        inquiry.answers.remove(&id);
        inquiry
    }

    fn endangered(inquiry: &Inquiry<'_>) -> Vec<u64> {
        let is_endangered = |id: &u64| inquiry.obstacles().into_iter().any(|one| inquiry.endangers(one, *id));
        inquiry.state.members.keys().copied().filter(is_endangered).collect()
    }

    #[test]
    fn each_doubt_about_one_node_is_a_no_for_all() {
        let state = ring(5);
        assert_eq!(whole(&state).to_destroy(1), []);
        for (inquiry, obstacle, disks) in [
            (without(&state, 2), Silent(2), vec![2, 3]),
            (with(&state, 2, |one| one.is_complete = false), Incomplete(2), vec![2]),
            (with(&state, 2, |one| (one.is_complete, one.messages) = (false, 0)), NoShadow(2), vec![]),
            (
                with(&state, 2, |one| (one.is_complete, one.messages, one.has_compared) = (false, 0, false)),
                Incomplete(2),
                vec![2, 3],
            ),
            (with(&state, 2, |one| one.is_behind = true), Unproved(2), vec![2, 3]),
            (with(&state, 2, |one| one.is_asking = true), Unproved(2), vec![2, 3]),
            (with(&state, 2, |one| one.has_disk_fault = true), DiskFault(2), vec![3]),
            (with(&state, 2, |one| one.has_lost_disk = true), Takeover(2), vec![3]),
            (with(&state, 2, |one| one.unclaimed = 1), Unclaimed(2), vec![2]),
            (with(&state, 2, |one| one.damaged = 1), Damaged(2), vec![3]),
            (Inquiry { voters: vec![1, 2, 3, 4, 5, 9], ..whole(&state) }, Regrouping, vec![]),
        ] {
            for id in 1..=5 {
                assert_eq!(inquiry.to_stop(id), [obstacle], "node {id}");
            }
            assert_eq!(endangered(&inquiry), disks, "{obstacle:?}");
        }
    }

    #[test]
    fn a_replacement_is_a_no_before_its_takeover_begins() {
        let mut state = ring(4);
        remove(&mut state, 2);
        // Node 1 has not noticed yet that its shadow is gone.
        let inquiry = whole(&state);
        assert_eq!(inquiry.obstacles(), [Incomplete(1), Takeover(2)]);
        assert_eq!(endangered(&inquiry), [1, 3]);
    }

    #[test]
    fn older_messages_need_their_copies_when_no_connector_wants_any() {
        let mut state = ring(3);
        policy(&mut state, ShadowPolicy::Off);
        assignment(&mut state, 1, None, &[], vec![]);
        assert_eq!(with(&state, 1, |one| one.is_complete = false).obstacles(), [Incomplete(1)]);
        assert_eq!(with(&state, 1, |one| (one.is_complete, one.uncopied) = (false, 5)).obstacles(), []);
    }

    #[test]
    fn no_node_may_stop_while_another_node_stops() {
        let state = ring(3);
        let inquiry = with(&state, 2, |one| one.is_stopping = true);
        assert_eq!((inquiry.to_stop(1), inquiry.to_stop(2)), (vec![Stopping(2)], vec![]));
    }

    #[test]
    fn small_clusters_may_stop_and_keep_their_disks() {
        let (one, two) = (ring(1), ring(2));
        assert_eq!((whole(&one).to_stop(1), whole(&two).to_stop(1)), (vec![], vec![]));
        assert_eq!(whole(&one).to_destroy(1), [LastVote(1), Uncopied(1, 5)]);
        assert_eq!(whole(&two).to_destroy(1), [LastVote(1)]);
        assert_eq!(with(&two, 2, |one| one.accepts_mail = false).to_stop(1), [LastServing(1)]);
        assert_eq!(with(&ring(3), 2, |one| one.can_vote = false).to_stop(1), [LastVote(1)]);
    }

    #[test]
    fn messages_without_a_copy_keep_the_disk() {
        let mut state = ring(3);
        let inquiry = with(&state, 1, |one| (one.uncopied, one.quarantined) = (2, 1));
        assert_eq!((inquiry.to_stop(1), inquiry.to_destroy(1)), (vec![], vec![Uncopied(1, 2), Quarantined(1)]));
        policy(&mut state, ShadowPolicy::Off);
        assert_eq!(whole(&state).to_destroy(1), [AcceptsUncopied(1)]);
        drain(&mut state, 1, MemberState::Draining);
        assert_eq!(whole(&state).to_destroy(1), []);
        assert_eq!(with(&state, 1, |one| one.has_sessions = true).to_destroy(1), [AcceptsUncopied(1)]);
    }

    #[test]
    fn a_failed_disk_may_go_when_it_has_given_everything() {
        let mut state = ring(3);
        let failed = |one: &mut Evidence| (one.has_disk_fault, one.messages) = (true, 0);
        assert_eq!(with(&state, 1, failed).to_destroy(1), [DiskFault(1)]);
        assignment(&mut state, 1, None, &[], vec![]);
        assignment(&mut state, 3, Some(2), &[], vec![]);
        assert_eq!(with(&state, 1, failed).to_destroy(1), []);
        assert_eq!(with(&state, 1, failed).to_stop(2), [DiskFault(1)]);
        let inquiry = with(&state, 1, |one| (one.has_disk_fault, one.messages, one.unclaimed) = (true, 0, 1));
        assert_eq!((inquiry.to_destroy(1), endangered(&inquiry)), (vec![Unclaimed(1)], vec![1]));
    }

    #[test]
    fn a_failed_disk_stays_while_a_message_may_need_its_leftovers() {
        let mut state = ring(3);
        assignment(&mut state, 1, None, &[], vec![]);
        assignment(&mut state, 3, Some(2), &[], vec![]);
        let doubts: [fn(&mut Evidence); 2] = [|one| one.damaged = 1, |one| one.is_asking = true];
        for doubt in doubts {
            for copies in [0, 1] {
                let mut inquiry = with(&state, 3, doubt);
                inquiry.answers.insert(1, Evidence { has_disk_fault: true, copies, ..Evidence::default() });
                assert_eq!(endangered(&inquiry).contains(&1), copies > 0, "{:?}", inquiry.obstacles());
            }
        }
    }

    #[test]
    fn a_stopping_node_waits_only_for_what_can_end() {
        let mut state = ring(3);
        assert!(!whole(&state).is_completing(2));
        let mut inquiry = with(&state, 2, |one| one.is_complete = false);
        assert!(inquiry.is_completing(2) && !inquiry.is_completing(1));
        inquiry.answers.retain(|id, _| *id == 2);
        assert!(!inquiry.is_completing(2), "no other node answers");
        assert!(!with(&state, 2, |one| (one.is_complete, one.finds_no_room) = (false, true)).is_completing(2));

        assignment(&mut state, 1, None, &[], vec![takeover(1, 2, &[1])]);
        assert!(whole(&state).is_completing(2));
        let mut inquiry = without(&state, 1);
        assert!(!inquiry.is_completing(2), "the takeover waits for node 1");
        inquiry.answers.entry(2).and_modify(|one| one.is_adopting = true);
        assert!(inquiry.is_completing(2));
    }

    #[test]
    fn a_stopping_node_counts_what_only_it_has() {
        let state = ring(3);
        assert_eq!((whole(&state).only_on(2), whole(&state).orphaned(2)), (0, vec![]));
        assert_eq!(with(&state, 2, |one| (one.uncopied, one.unclaimed) = (2, 1)).only_on(2), 3);
        assert_eq!(with(&state, 2, |one| one.is_complete = false).only_on(2), 5);
        assert_eq!((without(&state, 1).orphaned(2), without(&state, 1).orphaned(3)), (vec![(1, 1)], vec![]));
    }
}
