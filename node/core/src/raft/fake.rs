//! Commands for tests, also for those of other crates.

use std::collections::BTreeMap;

use posthouse_policy::state::{
    Certificate, Change, ClusterFacts, Command, Member, MemberRole, MemberState, NewCluster, SealedSecret,
};

pub const CLUSTER: &str = "cluster-id";

#[must_use]
pub fn command(change: Change) -> Command {
    Command {
        who: "test".to_owned(),
        from: "unix".to_owned(),
        at_ms: 1_700_000_000_000,
        reason: String::new(),
        if_revision: None,
        accept_risk: false,
        change,
    }
}

#[must_use]
pub fn init_cluster(name: &str, address: &str) -> Command {
    command(Change::InitCluster(Box::new(NewCluster {
        facts: ClusterFacts {
            name: "test".to_owned(),
            id: CLUSTER.to_owned(),
            ca_pem: String::new(),
            sealed_ca_key: SealedSecret(String::new()),
            next_node_id: 2,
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
        },
        member: Member {
            id: 1,
            name: name.to_owned(),
            rpc_address: address.to_owned(),
            services: Vec::new(),
            role: MemberRole::Voter,
            state: MemberState::Active,
            version: String::new(),
            http_address: String::new(),
            joined_at_ms: 0,
            weight: posthouse_policy::state::MEMBER_WEIGHT_DEFAULT,
            fqdn: String::new(),
            balancers: Vec::new(),
            public_keys: Vec::new(),
            labels: BTreeMap::new(),
        },
        connectors: Vec::new(),
        certificate: Certificate {
            name: "default".to_owned(),
            chain_pem: String::new(),
            sealed_key: SealedSecret(String::new()),
            names: Vec::new(),
            subject: String::new(),
            issuer: String::new(),
            not_after_ms: 0,
        },
        administrators: Vec::new(),
    })))
}
