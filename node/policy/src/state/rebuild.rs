//! The state of a cluster that goes on with a single member: after the majority was lost, or from a backup.

use std::sync::Arc;

use super::changes::shadow::forget_removed_members;
use super::{AuditRecord, ClusterState, Member, Versioned};
use crate::state::Feature;

/// A rebuild skips at least so many node ids, which the old cluster may have given out since, and up to so many more.
const SKIPPED_IDS_MIN: u64 = 1_000;
const SKIPPED_IDS_RANGE: u64 = 1 << 20;

impl ClusterState {
    /// The first step of a rebuild: makes this state unlike every other rebuild of it, by the number `random`.
    #[must_use]
    pub fn with_new_lineage(mut self, random: u64) -> Self {
        if let Some(facts) = self.facts.as_mut().filter(|facts| Feature::Lineages.is_in(facts.level)) {
            let facts = Arc::make_mut(facts);
            facts.lineage = random.max(1);
            facts.next_node_id += SKIPPED_IDS_MIN + random % SKIPPED_IDS_RANGE;
        }
        self.with_new_digest()
    }

    /// This state with `member` as the only node, as of the revision in `record`. The new generation shuts out the
    /// other members, should they return. A cluster of an older feature level keeps it, and then has no generation: the
    /// certificate of its administrator is not in the state yet.
    #[must_use]
    pub fn rebuilt_with(&self, member: Member, record: AuditRecord) -> Self {
        let mut state = self.clone();
        let revision = record.revision;
        if let Some(facts) = &mut state.facts {
            let facts = Arc::make_mut(facts);
            facts.next_node_id = facts.next_node_id.max(member.id + 1);
            if Feature::UniqueMemberIds.is_in(facts.level) {
                facts.generation += 1;
            }
        }
        let others = self.members.values().map(|found| &found.value).filter(|other| other.id != member.id);
        let removed: Vec<(u64, &str)> = others.map(|other| (other.id, other.name.as_str())).collect();
        state.members = Arc::new([(member.id, Versioned { revision, value: member })].into());
        // A backup may have sign-ins that were ended after it was made.
        state.sign_ins = Arc::default();
        forget_removed_members(&mut state, (revision, record.at_ms), &removed);
        Arc::make_mut(&mut state.audit).insert(revision, Arc::new(record));
        state.with_new_digest()
    }

    /// The digest is a sum over all objects.
    fn with_new_digest(mut self) -> Self {
        self.digest = super::StateDigest::default();
        for key in self.object_keys() {
            self.digest.replace(&key, None, self.encode_object(&key).as_deref());
        }
        self
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::tests::{init, put, run, through_a_snapshot};
    use super::*;

    #[test]
    fn a_rebuilt_state_has_one_member_and_everything_else() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        run(&mut state, 2, put("scanners", true, &["10.0.0.0/24"]));
        let mut survivor = state.members[&1].value.clone();
        survivor.id = 7;
        let record = AuditRecord {
            accepted_risk: false,
            revision: 1_000_002,
            at_ms: 1,
            who: "local".to_owned(),
            from: "unix".to_owned(),
            what: "recovered".to_owned(),
            reason: String::new(),
        };
        let rebuilt = state.rebuilt_with(survivor, record);
        assert_eq!(rebuilt.members.keys().copied().collect::<Vec<_>>(), [7]);
        assert_eq!((&rebuilt.connectors, &rebuilt.allowlist), (&state.connectors, &state.allowlist));
        let facts = rebuilt.facts.as_ref().unwrap();
        assert_eq!((facts.generation, facts.next_node_id), (1, 8));
        assert_eq!(through_a_snapshot(&rebuilt), rebuilt, "the digest is right");
    }

    #[test]
    fn two_rebuilds_share_no_lineage_and_no_id() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        let drawn = |state: &ClusterState, random| {
            let facts = state.clone().with_new_lineage(random).facts.unwrap();
            (facts.lineage, facts.next_node_id)
        };
        assert_eq!([drawn(&state, 0), drawn(&state, 500)], [(1, 1_002), (500, 1_502)]);
        Arc::make_mut(state.facts.as_mut().unwrap()).level = 4;
        assert_eq!(drawn(&state, 500), (0, 2), "older versions would drop the field");
    }
}
