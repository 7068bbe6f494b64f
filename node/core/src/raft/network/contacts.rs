//! What other members reported directly to this one: their present addresses, whether they consider this member
//! removed, and when they last answered it as their leader. The cluster state has the same facts, but a member without
//! a leader does not receive them. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub(in crate::raft) struct Contacts {
    /// By node id.
    moved: BTreeMap<u64, Moved>,
    /// Refusals because this member was removed, by the id of the member at whose address they came; `None`: at another
    /// address.
    refusals: BTreeMap<Option<u64>, Removal>,
    /// The uptime at which members last answered this leader, in milliseconds.
    answered_ms: BTreeMap<u64, u64>,
    /// The id of the last leader that this member followed, and the uptime of its last message.
    pub(in crate::raft) last_leader: Option<(u64, u64)>,
}

/// The answer of a member that this member was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Removal {
    /// Of the cluster that has answered.
    pub generation: u64,
    /// Whether that cluster has a newer member with this member's name.
    pub is_replaced: bool,
}

/// A member that does not have the recorded address.
#[derive(Debug)]
struct Moved {
    address: String,
    /// The address in the Raft membership at that time. A later one there is newer.
    recorded: String,
}

impl Contacts {
    /// A member reported its address. `recorded` is the one in the Raft membership.
    pub(in crate::raft) fn report_address(&mut self, id: u64, address: &str, recorded: &str) {
        if address.is_empty() || address == recorded {
            self.moved.remove(&id);
        } else {
            let moved = Moved { address: address.to_owned(), recorded: recorded.to_owned() };
            self.moved.insert(id, moved);
        }
    }

    /// The address at which to call a member.
    pub(in crate::raft) fn address<'a>(&'a self, id: u64, recorded: &'a str) -> &'a str {
        match self.moved.get(&id) {
            Some(moved) if moved.recorded == recorded => &moved.address,
            _ => recorded,
        }
    }

    /// The node at the address of member `id` refused this member because it was removed.
    pub(super) fn report_removal(&mut self, id: Option<u64>, removal: Removal) {
        let known = self.refusals.entry(id).or_insert(removal);
        *known = removal.max(*known);
    }

    /// Whether this member was removed. While it has a leader, a majority of the `others` that vote must say so, because
    /// a single member may have a damaged state. One member is enough if this member `is_alone`, because the other
    /// voters may be gone too, or if its cluster is of a later generation: it was rebuilt without this member. An earlier
    /// generation does not count, because ids may have been given out again since.
    pub(in crate::raft) fn is_removed(&self, others: &[u64], generation: u64, is_alone: bool) -> bool {
        // The only voter is about to lead. It may come from a backup that an older cluster came from, too.
        let is_alone = is_alone && !others.is_empty();
        let counts = |removal: &Removal| removal.generation >= generation;
        let refusing = others.iter().filter(|id| self.refusals.get(&Some(**id)).is_some_and(counts)).count();
        self.refusals.values().any(|removal| removal.generation > generation || is_alone && counts(removal))
            || refusing > others.len() / 2
    }

    /// Whether a member has answered that a newer member has this member's name.
    pub(super) fn is_replaced(&self) -> bool {
        self.refusals.values().any(|removal| removal.is_replaced)
    }

    /// The member `id` has answered this leader.
    pub(super) fn report_answer(&mut self, id: u64, uptime_ms: u64) {
        self.answered_ms.insert(id, uptime_ms);
    }

    /// The uptime at which members last answered this leader, in milliseconds.
    pub(in crate::raft) fn answered_ms(&self) -> BTreeMap<u64, u64> {
        self.answered_ms.clone()
    }

    /// How many of these `voters` may still fail before the cluster has no quorum. `own` is the leader, which asks.
    pub(in crate::raft) fn may_fail(&self, voters: &[u64], own: u64, uptime_ms: u64, recent: Duration) -> usize {
        let is_recent = |at_ms: &u64| u128::from(uptime_ms.saturating_sub(*at_ms)) <= recent.as_millis();
        let answers = |id: &&u64| **id == own || self.answered_ms.get(id).is_some_and(is_recent);
        voters.iter().filter(answers).count().saturating_sub(voters.len() / 2 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_address_counts_until_a_newer_one_is_recorded() {
        let mut contacts = Contacts::default();
        assert_eq!(contacts.address(2, "old:1"), "old:1");
        contacts.report_address(2, "new:1", "old:1");
        assert_eq!(contacts.address(2, "old:1"), "new:1");
        assert_eq!(contacts.address(3, "old:1"), "old:1");
        assert_eq!(contacts.address(2, "newest:1"), "newest:1");
        contacts.report_address(2, "old:1", "old:1");
        assert_eq!(contacts.address(2, "old:1"), "old:1");
    }

    #[test]
    fn members_that_answer_decide_how_many_may_fail() {
        let mut contacts = Contacts::default();
        let recent = Duration::from_secs(5);
        assert_eq!(contacts.may_fail(&[1], 1, 10_000, recent), 0);
        assert_eq!(contacts.may_fail(&[1, 2, 3], 1, 10_000, recent), 0, "no quorum");
        contacts.report_answer(2, 10_000);
        assert_eq!(contacts.may_fail(&[1, 2, 3], 1, 10_000, recent), 0);
        contacts.report_answer(3, 12_000);
        assert_eq!(contacts.may_fail(&[1, 2, 3], 1, 15_000, recent), 1);
        assert_eq!(contacts.may_fail(&[1, 2, 3], 1, 15_001, recent), 0, "2 has not answered for five seconds");
        (4..=5).for_each(|id| contacts.report_answer(id, 12_000));
        assert_eq!(contacts.may_fail(&[1, 2, 3, 4, 5], 1, 12_000, recent), 2);
    }

    fn refused_by(ids: &[Option<u64>], generation: u64) -> Contacts {
        let mut contacts = Contacts::default();
        ids.iter().for_each(|id| contacts.report_removal(*id, Removal { generation, is_replaced: false }));
        contacts
    }

    #[test]
    fn a_majority_or_a_later_generation_removes_a_member() {
        assert!(!refused_by(&[], 0).is_removed(&[], 0, false) && !refused_by(&[], 0).is_removed(&[1, 2], 0, false));
        assert!(!refused_by(&[Some(1), None], 0).is_removed(&[1, 2], 0, false), "one of two");
        assert!(refused_by(&[Some(1)], 0).is_removed(&[1], 0, false));
        assert!(refused_by(&[Some(1), Some(2)], 0).is_removed(&[1, 2], 0, false));
        let rebuilt = refused_by(&[Some(1)], 1);
        assert!(rebuilt.is_removed(&[1, 2], 0, false) && !rebuilt.is_removed(&[1, 2], 1, false));
    }

    #[test]
    fn one_answer_removes_a_member_that_is_alone() {
        assert!(!refused_by(&[], 0).is_removed(&[1, 2], 0, true), "silence is no answer");
        assert!(refused_by(&[Some(1)], 0).is_removed(&[1, 2], 0, true));
        assert!(refused_by(&[None], 0).is_removed(&[1, 2], 0, true));
        assert!(!refused_by(&[None], 0).is_removed(&[], 0, true), "the only voter, just after a restore");
        assert!(!refused_by(&[Some(1), Some(2), None], 0).is_removed(&[1, 2], 1, true), "an earlier generation");
    }
}
