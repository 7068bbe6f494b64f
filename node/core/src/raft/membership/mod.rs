//! Adjusts the Raft group to the members in the cluster state, one step at a time, on the leader. New members join as
//! learners and are promoted once they have caught up. Members that move get their new address, and removed ones leave
//! the group. A removed voter whose replacement is catching up keeps its place until then, so that the group always
//! survives as many failures as before.

#[cfg(test)]
mod cluster_tests;
mod hand_over;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{ChangeMembers, RaftMetrics, ServerState};
use posthouse_policy::state::{ClusterState, MemberRole};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::tick::{TICK, tick};
use tokio::time::Instant;

use super::handle::RaftHandle;
use super::types::{Membership, RaftNode};

/// The longest pause after failed steps.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Deadline of one membership change. It needs a quorum of the new voters, too.
const CHANGE_DEADLINE: Duration = Duration::from_secs(5);
/// How long a removed voter keeps its place while a new one catches up. A dead replacement must not keep it for ever.
const SWAP_PATIENCE: Duration = Duration::from_secs(60);
/// A learner this close to the end of the log counts as caught up. Under steady writes it would never reach the end.
const CAUGHT_UP_ENTRIES: u64 = 16;
/// A learner that has not answered for this long, or for an election timeout if that is longer, is not promoted.
const CONTACT_MAX: Duration = Duration::from_secs(1);

/// One change of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Complete a change of voters that an election interrupted.
    Finish(BTreeSet<u64>),
    AddLearner(u64, RaftNode),
    Move(u64, RaftNode),
    Promote(u64),
    Demote(u64),
    RemoveVoter(u64),
    RemoveLearner(u64),
    /// Replace a removed voter by a new one in a single change.
    Swap {
        out: u64,
        into: u64,
        voters: BTreeSet<u64>,
    },
}

/// What to do now.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Next {
    /// The group is as the state demands, or nothing can be done yet.
    Nothing,
    /// A removed voter waits for its replacement.
    Wait,
    Take(Step),
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Finish(voters) => write!(f, "finish the change to voters {voters:?}"),
            Self::AddLearner(id, node) => write!(f, "add node {id} ({}) as a learner", node.name),
            Self::Move(id, node) => write!(f, "node {id} ({}) is now at {}", node.name, node.address),
            Self::Promote(id) => write!(f, "make node {id} a voter"),
            Self::Demote(id) => write!(f, "make node {id} a learner"),
            Self::RemoveVoter(id) => write!(f, "remove voter {id}"),
            Self::RemoveLearner(id) => write!(f, "remove learner {id}"),
            Self::Swap { out, into, .. } => write!(f, "replace voter {out} by node {into}"),
        }
    }
}

/// The next change, if one is needed. `behind` returns how many entries a learner lacks, if it is in contact. `waited`:
/// how long a removed voter has been waiting for its replacement.
fn next_step(state: &ClusterState, group: &Membership, behind: impl Fn(u64) -> Option<u64>, waited: Duration) -> Next {
    // Before `cluster init` is applied the state has no members, and the first voter must not remove itself.
    if state.facts.is_none() {
        return Next::Nothing;
    }
    if let [_, .., target] = group.get_joint_config().as_slice() {
        return Next::Take(Step::Finish(target.clone()));
    }
    let voters: BTreeSet<u64> = group.voter_ids().collect();
    let nodes: BTreeMap<u64, &RaftNode> = group.nodes().map(|(&id, node)| (id, node)).collect();
    let gone = nodes.keys().copied().filter(|id| !state.members.contains_key(id));
    let (gone_voters, gone_learners): (Vec<u64>, Vec<u64>) = gone.partition(|id| voters.contains(id));
    let mut is_voter_coming = false;
    for member in state.members.values().map(|member| &member.value) {
        let wanted = RaftNode { address: member.rpc_address.clone(), name: member.name.clone() };
        match nodes.get(&member.id) {
            None => return Next::Take(Step::AddLearner(member.id, wanted)),
            Some(node) if **node != wanted => return Next::Take(Step::Move(member.id, wanted)),
            Some(_) => {}
        }
        match (member.role, voters.contains(&member.id)) {
            (MemberRole::Voter, false) => {
                is_voter_coming = true;
                if behind(member.id).is_some_and(|entries| entries <= CAUGHT_UP_ENTRIES) {
                    return Next::Take(match gone_voters.first() {
                        Some(&out) => Step::swap(&voters, out, member.id),
                        None => Step::Promote(member.id),
                    });
                }
            }
            (MemberRole::Learner, true) if voters.len() > 1 => return Next::Take(Step::Demote(member.id)),
            _ => {}
        }
    }
    match (gone_voters.first(), gone_learners.first()) {
        (_, Some(&learner)) => Next::Take(Step::RemoveLearner(learner)),
        (Some(_), None) if is_voter_coming && waited < SWAP_PATIENCE => Next::Wait,
        (Some(&voter), None) if voters.len() > 1 => Next::Take(Step::RemoveVoter(voter)),
        _ => Next::Nothing,
    }
}

impl Step {
    fn takes_vote_of(&self, id: u64) -> bool {
        matches!(self, Self::Demote(out) | Self::RemoveVoter(out) | Self::Swap { out, .. } if *out == id)
    }

    fn swap(voters: &BTreeSet<u64>, out: u64, into: u64) -> Self {
        let voters = voters.iter().copied().filter(|id| *id != out).chain([into]).collect();
        Self::Swap { out, into, voters }
    }
}

/// A leader that has removed itself steps down a moment later, and the next change is for its successor.
fn may_change_group(metrics: &RaftMetrics<u64, RaftNode>) -> bool {
    let is_in_group = metrics.membership_config.membership().get_node(&metrics.id).is_some();
    metrics.state == ServerState::Leader && is_in_group
}

fn entries_behind(metrics: &RaftMetrics<u64, RaftNode>, id: u64) -> Option<u64> {
    let matched = (*metrics.replication.as_ref()?.get(&id)?)?;
    Some(metrics.last_log_index?.saturating_sub(matched.index))
}

impl RaftHandle {
    /// The next change, if this member leads and has the whole state.
    fn membership_step(&self, waited: Duration) -> Next {
        let metrics = self.inner.raft.metrics().borrow().clone();
        if !may_change_group(&metrics) {
            return Next::Nothing;
        }
        // A new leader may not have applied all entries of earlier terms yet, and one of them may add a member. An
        // applied entry of its own term comes after all of those.
        let Some(applied) = metrics.last_applied.filter(|id| id.leader_id.term == metrics.current_term) else {
            return Next::Nothing;
        };
        let view = self.current_view();
        if view.revision < applied.index {
            return Next::Nothing;
        }
        // openraft keeps the last index of a member that is down.
        let (answered_ms, contact_max) = (self.answered_ms(), CONTACT_MAX.max(self.silence()));
        let is_recent = |at_ms: &u64| Duration::from_millis(uptime_ms().saturating_sub(*at_ms)) <= contact_max;
        let behind = |id| entries_behind(&metrics, id).filter(|_| answered_ms.get(&id).is_some_and(is_recent));
        next_step(&view.state, metrics.membership_config.membership(), behind, waited)
    }

    async fn take_step(&self, step: Step) -> Result<(), String> {
        let raft = &self.inner.raft;
        let change = async {
            match step {
                Step::AddLearner(id, node) => raft.add_learner(id, node, false).await,
                Step::Finish(voters) => raft.change_membership(voters, true).await,
                Step::Move(id, node) => {
                    raft.change_membership(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true).await
                }
                Step::Promote(id) => {
                    raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await
                }
                Step::Demote(id) => {
                    raft.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id])), true).await
                }
                Step::RemoveVoter(id) => {
                    raft.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id])), false).await
                }
                Step::RemoveLearner(id) => {
                    raft.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await
                }
                Step::Swap { voters, .. } => {
                    raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await
                }
            }
        };
        match tokio::time::timeout(CHANGE_DEADLINE, change).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("no quorum agreed in time".to_owned()),
        }
    }
}

/// Runs until the handle's scope ends.
pub(crate) async fn reconcile(handle: RaftHandle) {
    let mut view = handle.view();
    let mut pause = TICK;
    let mut last_failed: Option<Step> = None;
    let mut waiting_since: Option<Instant> = None;
    loop {
        tokio::select! {
            () = tick(TICK), if last_failed.is_none() => {}
            () = tokio::time::sleep(pause), if last_failed.is_some() => {}
            // After a failure the pause is kept, because a change of the state does not help.
            changed = view.changed(), if last_failed.is_none() => {
                if changed.is_err() {
                    return;
                }
            }
        }
        let step = match handle.membership_step(waiting_since.map_or(Duration::ZERO, |since| since.elapsed())) {
            Next::Take(step) => step,
            next => {
                // A new leader waits from the beginning.
                waiting_since = (next == Next::Wait).then(|| waiting_since.unwrap_or_else(Instant::now));
                (pause, last_failed) = (TICK, None);
                continue;
            }
        };
        // The next leader takes the step. After a failure this one is not silent a second time.
        if step.takes_vote_of(handle.node_id()) && last_failed.is_none() && handle.step_down().await.is_some() {
            continue;
        }
        match handle.take_step(step.clone()).await {
            Ok(()) => {
                tracing::info!(%step, "raft membership changed");
                pause = TICK;
                last_failed = None;
            }
            Err(reason) => {
                // Logged once per step, not for every attempt.
                if last_failed.as_ref() != Some(&step) {
                    tracing::warn!(%step, %reason, "raft membership change failed; will retry");
                }
                pause = (pause * 2).min(PAUSE_MAX);
                last_failed = Some(step);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_policy::state::{ClusterFacts, Member, MemberState, SealedSecret, Versioned};

    use MemberRole::{Learner, Voter};

    use super::*;
    use crate::raft::types::StoredMembership;

    fn state(members: &[(u64, MemberRole)]) -> ClusterState {
        let facts = ClusterFacts {
            name: "c".to_owned(),
            id: "c".to_owned(),
            ca_pem: String::new(),
            sealed_ca_key: SealedSecret(String::new()),
            next_node_id: 10,
            created_at_ms: 0,
            is_unconfigured: false,
            level: posthouse_policy::state::LEVEL,
            generation: 0,
            lineage: 0,
            next_ca_key: None,
            ca_bridge: String::new(),
            removed: Vec::new(),
            losses: Default::default(),
            former_labels: Default::default(),
        };
        let member = |&(id, role): &(u64, MemberRole)| {
            let value = Member {
                id,
                name: format!("n{id}"),
                rpc_address: format!("10.0.0.{id}:7000"),
                services: Vec::new(),
                role,
                state: MemberState::Active,
                version: String::new(),
                http_address: String::new(),
                joined_at_ms: 0,
                weight: posthouse_policy::state::MEMBER_WEIGHT_DEFAULT,
                fqdn: String::new(),
                balancers: Vec::new(),
                public_keys: Vec::new(),
                labels: BTreeMap::new(),
            };
            (id, Versioned { revision: 1, value })
        };
        ClusterState {
            facts: Some(Arc::new(facts)),
            members: Arc::new(members.iter().map(member).collect()),
            ..ClusterState::default()
        }
    }

    fn no_members() -> ClusterState {
        state(&[])
    }

    fn group(configs: &[&[u64]], nodes: &[u64]) -> Membership {
        let nodes: BTreeMap<u64, RaftNode> = nodes
            .iter()
            .map(|&id| (id, RaftNode { address: format!("10.0.0.{id}:7000"), name: format!("n{id}") }))
            .collect();
        Membership::new(configs.iter().map(|ids| ids.iter().copied().collect()).collect(), nodes)
    }

    /// The next step if every learner lacks `behind` entries.
    fn next(state: &ClusterState, group: &Membership, behind: Option<u64>) -> Option<Step> {
        match next_step(state, group, |_| behind, Duration::ZERO) {
            Next::Take(step) => Some(step),
            Next::Nothing | Next::Wait => None,
        }
    }

    #[test]
    fn a_learner_is_promoted_when_caught_up() {
        let state = state(&[(1, Voter), (2, Voter)]);
        let step = next(&state, &group(&[&[1]], &[1]), None);
        assert!(matches!(step, Some(Step::AddLearner(2, _))));
        let joined = group(&[&[1]], &[1, 2]);
        assert_eq!(next(&state, &joined, None), None);
        assert_eq!(next(&state, &joined, Some(CAUGHT_UP_ENTRIES + 1)), None);
        assert_eq!(next(&state, &joined, Some(CAUGHT_UP_ENTRIES)), Some(Step::Promote(2)));
        assert_eq!(next(&state, &group(&[&[1, 2]], &[1, 2]), Some(0)), None);
    }

    #[test]
    fn a_learner_by_role_is_never_promoted() {
        let state = state(&[(1, Voter), (2, Learner)]);
        assert_eq!(next(&state, &group(&[&[1]], &[1, 2]), Some(0)), None);
        assert_eq!(next(&state, &group(&[&[1, 2]], &[1, 2]), Some(0)), Some(Step::Demote(2)));
    }

    #[test]
    fn removed_members_leave_except_the_last_voter() {
        let state = state(&[(1, Voter)]);
        assert_eq!(next(&state, &group(&[&[1]], &[1, 2]), Some(0)), Some(Step::RemoveLearner(2)));
        assert_eq!(next(&state, &group(&[&[1, 2]], &[1, 2]), Some(0)), Some(Step::RemoveVoter(2)));
        assert_eq!(next(&no_members(), &group(&[&[1]], &[1]), Some(0)), None);
    }

    #[test]
    fn a_replaced_voter_leaves_when_the_new_one_has_caught_up() {
        let state = state(&[(1, Voter), (2, Voter), (4, Voter)]);
        let group = group(&[&[1, 2, 3]], &[1, 2, 3, 4]);
        assert_eq!(next_step(&state, &group, |_| Some(99), Duration::ZERO), Next::Wait);
        assert_eq!(next_step(&state, &group, |_| None, SWAP_PATIENCE), Next::Take(Step::RemoveVoter(3)));
        let swap = Step::Swap { out: 3, into: 4, voters: BTreeSet::from([1, 2, 4]) };
        assert_eq!(next(&state, &group, Some(0)), Some(swap));
    }

    #[test]
    fn an_interrupted_change_is_completed_first() {
        let state = state(&[(1, Voter), (2, Voter)]);
        let mut moved = group(&[&[1, 2]], &[1]);
        assert!(matches!(next(&state, &moved, Some(0)), Some(Step::Move(2, _))));
        moved = group(&[&[1], &[1, 2]], &[1, 2]);
        assert_eq!(next(&state, &moved, Some(0)), Some(Step::Finish(BTreeSet::from([1, 2]))));
    }

    #[test]
    fn nothing_changes_before_cluster_init() {
        assert_eq!(next(&ClusterState::default(), &group(&[&[1]], &[1]), Some(0)), None);
    }

    /// What openraft makes of a step.
    fn take(group: &Membership, step: Step) -> Membership {
        let mut voters: BTreeSet<u64> = group.voter_ids().collect();
        let mut nodes: BTreeMap<u64, RaftNode> = group.nodes().map(|(&id, node)| (id, node.clone())).collect();
        match step {
            Step::Finish(target) => voters = target,
            Step::AddLearner(id, node) | Step::Move(id, node) => drop(nodes.insert(id, node)),
            Step::Promote(id) => drop(voters.insert(id)),
            Step::Demote(id) => drop(voters.remove(&id)),
            Step::RemoveVoter(id) | Step::RemoveLearner(id) => {
                voters.remove(&id);
                nodes.remove(&id);
            }
            Step::Swap { out, voters: new, .. } => {
                voters = new;
                nodes.remove(&out);
            }
        }
        Membership::new(vec![voters], nodes)
    }

    /// Failures that the voters alive survive.
    fn spare(group: &Membership, dead: &BTreeSet<u64>) -> i64 {
        let voters: Vec<u64> = group.voter_ids().collect();
        let alive = voters.iter().filter(|id| !dead.contains(id)).count();
        i64::try_from(alive).unwrap() - i64::try_from(voters.len() / 2 + 1).unwrap()
    }

    #[test]
    fn any_order_of_joins_and_removals_ends_as_the_state_demands() {
        use rand::{RngExt as _, SeedableRng as _};
        for seed in 0..500 {
            let mut dice = rand::rngs::StdRng::seed_from_u64(seed);
            let mut wanted: Vec<(u64, MemberRole)> = vec![(1, Voter), (2, Voter), (3, Voter)];
            let mut now = group(&[&[1, 2, 3]], &[1, 2, 3]);
            for id in 4..12 {
                // A replacement, a removal, or a new learner. The replaced node is dead.
                let (index, kind) = (dice.random_range(0..wanted.len()), dice.random_range(0..3));
                let mut dead = BTreeSet::new();
                if kind == 0 || wanted.len() > 4 {
                    dead.insert(wanted.remove(index).0);
                }
                if kind < 2 {
                    wanted.push((id, Voter));
                } else {
                    wanted.push((id, Learner));
                }
                if !wanted.iter().any(|(_, role)| *role == Voter) {
                    wanted.push((id + 100, Voter));
                }
                let state = state(&wanted);
                let mut steps = 0;
                while let Some(step) = next(&state, &now, Some(0)) {
                    let before = spare(&now, &dead);
                    let after = take(&now, step.clone());
                    if kind == 0 && wanted.len() > 2 {
                        assert!(spare(&after, &dead) >= before.min(0), "seed {seed}: {step} weakens {now:?}");
                    }
                    now = after;
                    steps += 1;
                    assert!(steps < 50, "seed {seed}: it never ends");
                }
                let voters: BTreeSet<u64> = now.voter_ids().collect();
                let demanded = wanted.iter().filter(|(_, role)| *role == Voter).map(|(id, _)| *id).collect();
                assert_eq!(voters, demanded, "seed {seed}");
                assert_eq!(now.nodes().count(), wanted.len(), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_leader_that_has_left_changes_nothing() {
        let leader_of = |voters: &[u64]| RaftMetrics {
            state: ServerState::Leader,
            membership_config: Arc::new(StoredMembership::new(None, group(&[voters], voters))),
            ..RaftMetrics::new_initial(1)
        };
        assert!(may_change_group(&leader_of(&[1, 2, 3])));
        assert!(!may_change_group(&leader_of(&[2, 3, 4])));
    }
}
