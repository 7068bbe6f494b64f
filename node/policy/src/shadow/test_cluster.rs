//! A cluster state for the tests of this module. Changes go through the real `apply`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::connector::{ReceiveConnector, ShadowPolicy};
use crate::state::{
    Change, ClusterFacts, ClusterState, Command, LEVEL, MEMBER_WEIGHT_DEFAULT, Member, MemberRole, MemberState,
    Outcome, SealedSecret, ShadowAssignment, Takeover, Versioned, apply,
};

/// The revision of all changes, so that states that differ in nothing else are equal.
const REVISION: u64 = 100;

/// The voters `n1` to `n{count}`, whose ids are their numbers, and a connector that wants copies.
pub(super) fn cluster(count: u64) -> ClusterState {
    let member = |id| Member {
        id,
        name: format!("n{id}"),
        rpc_address: String::new(),
        services: vec![],
        role: MemberRole::Voter,
        state: MemberState::Active,
        version: String::new(),
        http_address: String::new(),
        joined_at_ms: 0,
        weight: MEMBER_WEIGHT_DEFAULT,
        fqdn: String::new(),
        balancers: vec![],
        public_keys: vec![],
        labels: BTreeMap::new(),
    };
    let sealed_ca_key = SealedSecret(String::new());
    let facts = ClusterFacts {
        name: "test".to_owned(),
        id: "id".to_owned(),
        ca_pem: String::new(),
        sealed_ca_key,
        next_node_id: count + 1,
        created_at_ms: 0,
        is_unconfigured: false,
        level: LEVEL,
        generation: 0,
        lineage: 0,
        next_ca_key: None,
        ca_bridge: String::new(),
        removed: Vec::new(),
        losses: Default::default(),
        former_labels: Default::default(),
    };
    let members = (1..=count).map(|id| (id, Versioned { revision: 1, value: member(id) })).collect();
    let mut state =
        ClusterState { facts: Some(Arc::new(facts)), members: Arc::new(members), ..ClusterState::default() };
    policy(&mut state, ShadowPolicy::Prefer);
    state
}

/// Gives the only connector another policy.
pub(super) fn policy(state: &mut ClusterState, shadow: ShadowPolicy) {
    let connector = Arc::new(ReceiveConnector { shadow, ..ReceiveConnector::default_receive() });
    state.connectors = Arc::new([("default".to_owned(), Versioned { revision: 1, value: connector })].into());
}

/// Stores an assignment whose epoch follows the last takeover.
pub(super) fn assignment(
    state: &mut ClusterState,
    primary: u64,
    shadow: Option<u64>,
    former_shadows: &[u64],
    takeovers: Vec<Takeover>,
) {
    let epoch = takeovers.iter().map(|takeover| takeover.epoch).max().unwrap_or(0) + 1;
    let former_shadows = former_shadows.iter().copied().collect();
    let (former_name, spool_id) = (String::new(), "spool".to_owned());
    let value = ShadowAssignment {
        primary,
        former_name,
        epoch,
        spool_id,
        shadow,
        former_shadows,
        fenced_since: None,
        lost_holder: None,
        takeovers,
    };
    Arc::make_mut(&mut state.shadows).insert(primary, Versioned { revision: REVISION, value });
}

pub(super) fn takeover(epoch: u64, successor: u64, other_holders: &[u64]) -> Takeover {
    let other_holders = other_holders.iter().copied().collect();
    Takeover {
        epoch,
        successor,
        is_handed_over: false,
        lacks_copies: false,
        other_holders,
        since: REVISION,
        lost_disk: None,
    }
}

pub(super) fn command(change: Change) -> Command {
    Command {
        who: "test".to_owned(),
        from: String::new(),
        at_ms: 0,
        reason: String::new(),
        if_revision: None,
        accept_risk: false,
        change,
    }
}

pub(super) fn propose(state: &mut ClusterState, change: Change) -> Outcome {
    apply(state, &command(change), REVISION).outcome
}

fn must(state: &mut ClusterState, change: Change) {
    let outcome = propose(state, change);
    assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
}

pub(super) fn label(state: &mut ClusterState, id: u64, site: &str) {
    let labels = vec![("site".to_owned(), Some(site.to_owned()))];
    must(state, Change::SetMember { name: format!("n{id}"), role: None, labels });
}

pub(super) fn drain(state: &mut ClusterState, id: u64, wanted: MemberState) {
    must(state, Change::SetMemberState { name: format!("n{id}"), state: wanted, force: true });
}

pub(super) fn set(state: &mut ClusterState, key: &str, value: &str) {
    must(state, Change::SetSettings { values: vec![(key.to_owned(), Some(value.to_owned()))] });
}

pub(super) fn remove(state: &mut ClusterState, id: u64) {
    must(state, Change::RemoveMember { name: format!("n{id}") });
}
