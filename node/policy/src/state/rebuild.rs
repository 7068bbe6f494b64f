//! The state of a cluster that goes on with a single member: after the majority was lost, or from a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::changes::shadow::forget_removed_members;
use super::{AuditRecord, ClusterState, Losses, Member, Versioned};
use crate::route::{QueueAction, QueueRule, RuleFilter};
use crate::state::Feature;

/// A rebuild skips at least so many node ids, which the old cluster may have given out since, and up to so many more.
const SKIPPED_IDS_MIN: u64 = 1_000;
const SKIPPED_IDS_RANGE: u64 = 1 << 20;
/// Nodes of earlier rebuilds whose labels are kept.
const EARLIER_NODES_MAX: usize = 64;
/// Longer than a forgotten machine runs.
const TRIAL_HOLDS_MS: i64 = 20 * 365 * 24 * 3_600_000;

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
    pub fn rebuilt_with(&self, mut member: Member, record: AuditRecord) -> Self {
        let mut state = self.clone();
        let revision = record.revision;
        if let Some(facts) = &mut state.facts {
            let facts = Arc::make_mut(facts);
            facts.next_node_id = facts.next_node_id.max(member.id + 1);
            if Feature::UniqueMemberIds.is_in(facts.level) {
                facts.generation += 1;
            }
            if Feature::KeptLabels.is_in(facts.level) {
                facts.former_labels = self.labels_to_keep();
                // A restored node is a new member, which may have the name of a former member.
                member.labels = facts.former_labels.remove(&member.name).unwrap_or_default();
                // The only node must serve.
                member.labels.remove(Member::WITNESS);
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

    /// For the trial of a backup beside the running cluster: nothing leaves, and no address is taken. A rule holds all mail.
    #[must_use]
    pub fn for_trial(mut self, revision: u64, at_ms: i64) -> Self {
        self.alerts = Arc::default();
        self.open_warnings = Arc::default();
        // The nodes of the original have their messages.
        if let Some(facts) = &mut self.facts {
            Arc::make_mut(facts).losses = Losses::default();
        }
        let settings = Arc::make_mut(&mut self.settings);
        settings.virtual_addresses.clear();
        settings.served_addresses = None;
        settings.console_url.clear();
        settings.tls_report_sender = None;

        let rule = QueueRule {
            id: revision,
            action: QueueAction::Hold,
            filter: RuleFilter::default(),
            made_by: "local".to_owned(),
            reason: "this cluster is the trial of a backup".to_owned(),
            made_at_ms: at_ms,
            expires_at_ms: at_ms.saturating_add(TRIAL_HOLDS_MS),
        };
        self.queue_rules = Arc::new([(revision, Versioned { revision, value: Arc::new(rule) })].into());
        self.with_new_digest()
    }

    /// By name, the labels of the members, and of the nodes that have not returned since the last rebuild.
    fn labels_to_keep(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let earlier = self.facts.iter().flat_map(|facts| facts.former_labels.clone()).take(EARLIER_NODES_MAX);
        let members = self.members.values().map(|found| (found.value.name.clone(), found.value.labels.clone()));
        let mut kept: BTreeMap<_, _> = earlier.chain(members).collect();
        for labels in kept.values_mut() {
            labels.remove(Member::MOVE_QUEUE);
        }
        kept.retain(|_, labels| !labels.is_empty());
        kept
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
    use super::super::tests::{cluster, init, join_as, put, run, through_a_snapshot};
    use super::*;
    use crate::state::Change;

    fn record() -> AuditRecord {
        AuditRecord {
            accepted_risk: false,
            revision: 1_000_002,
            at_ms: 1,
            who: "local".to_owned(),
            from: "unix".to_owned(),
            what: "recovered".to_owned(),
            reason: String::new(),
        }
    }

    #[test]
    fn labels_survive_a_rebuild_from_level_5() {
        for (level, expected) in [(4, ["", "", ""]), (5, ["north", "east", "south"])] {
            let mut state = cluster(3);
            Arc::make_mut(state.facts.as_mut().unwrap()).level = level;
            let mut state = through_a_snapshot(&state);
            for (revision, (name, site)) in (10..).zip([("n1", "north"), ("n2", "east"), ("n3", "south")]) {
                let labels = vec![("site".to_owned(), Some(site.to_owned()))];
                run(&mut state, revision, Change::SetMember { name: name.to_owned(), role: None, labels });
            }
            // Restored on n3, and then once more.
            for id in [7, 8] {
                let restored = Member { id, labels: BTreeMap::new(), ..state.member_named("n3").unwrap().clone() };
                state = through_a_snapshot(&state.rebuilt_with(restored, record()));
            }
            for (revision, name) in (2_000_000..).zip(["n1", "n2"]) {
                run(&mut state, revision, Change::AdmitBySecret(Box::new(join_as(name, None))));
            }
            assert_eq!(["n1", "n2", "n3"].map(|name| state.member_named(name).unwrap().site()), expected);
            assert!(state.facts.as_ref().unwrap().former_labels.is_empty());
            assert_eq!(through_a_snapshot(&state), state);
        }
    }

    #[test]
    fn a_rebuilt_state_has_one_member_and_everything_else() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        run(&mut state, 2, put("scanners", true, &["10.0.0.0/24"]));
        let mut survivor = state.members[&1].value.clone();
        survivor.id = 7;
        let rebuilt = state.rebuilt_with(survivor, record());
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
