//! Looks for the other members while this one is in contact with no leader. Members that moved at the same time do not
//! have each other's new addresses: each call carries the caller's own, and each answer the leader's. A member that
//! was removed while it was away learns it from the answers.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_proto::v1 as pb;
use posthouse_runtime::tick::tick;

use super::contacts::Removal;
use crate::raft::handle::RaftHandle;

/// How often the others are asked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Without a leader for this long, the others are asked.
const PATIENCE: Duration = Duration::from_secs(2);
/// From this round of questions on, the member counts as alone: `cluster.seed_addresses` are asked as well, and a single
/// answer proves its removal. In the first round, a member that starts may not have heard its leader yet.
const ALONE_FROM_ROUND: u32 = 2;
/// Time limit for an answer.
const DEADLINE: Duration = Duration::from_secs(1);

/// Runs until the handle's scope ends.
pub(crate) async fn run(handle: RaftHandle) {
    let mut round = 0_u32;
    loop {
        tick(INTERVAL).await;
        round = if handle.is_in_contact(PATIENCE) { 0 } else { round.saturating_add(1) };
        let is_alone = round >= ALONE_FROM_ROUND;
        handle.note_removal(is_alone).await;
        if round == 0 && handle.status().is_leader() {
            handle.end_catch_up();
        }
        if round > 0 {
            handle.search(is_alone).await;
            handle.note_removal(is_alone).await;
            handle.inner.has_searched.fetch_or(is_alone, Ordering::SeqCst);
        }
    }
}

impl RaftHandle {
    /// Whether this member was alone since its start, and has asked all addresses that it has whether it was removed.
    #[must_use]
    pub fn has_searched(&self) -> bool {
        self.inner.has_searched.load(Ordering::SeqCst)
    }

    /// Whether this member was removed, and a newer member has its name.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.is_removed() && self.inner.peers.contacts().is_replaced()
    }

    /// A member that was asked in another way has answered that this member was removed.
    pub async fn report_removal(&self, removal: Removal) {
        self.inner.peers.contacts().report_removal(None, removal);
        self.note_removal(!self.is_in_contact(PATIENCE)).await;
    }

    async fn search(&self, with_seeds: bool) {
        let peers = &self.inner.peers;
        let members = self.other_nodes();
        let known = members.iter().map(|(id, node)| (Some(*id), peers.address(*id, node), node.name.as_str()));
        let seeds = peers.seed_addresses().iter().filter(|_| with_seeds).map(|seed| (None, seed.clone(), ""));
        let calls = known
            .chain(seeds)
            .map(|(id, address, name)| async move { peers.member_status(id, &address, name, DEADLINE).await });
        let mut answers = BTreeMap::new();
        for reply in join_all(calls).await.into_iter().flatten() {
            let pb::MemberStatusReply { id, address, leader, leader_address, .. } = reply.clone();
            answers.insert(id, reply);
            self.note_address(id, &address);
            if let Some(leader) = leader.filter(|_| !leader_address.is_empty()) {
                self.note_address(leader, &leader_address);
            }
        }
        answers.remove(&self.node_id());
        self.weigh_answers(&Vec::from_iter(answers.into_values()));
    }
}
