//! Looks for the other members while this one is in contact with no leader. Members that moved at the same time do not
//! have each other's new addresses: each call carries the caller's own, and each answer the leader's.

use std::time::Duration;

use futures_util::future::join_all;
use posthouse_proto::v1 as pb;
use posthouse_runtime::tick::tick;

use crate::raft::handle::RaftHandle;

/// How often the others are asked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Without a leader for this long, the others are asked. An election takes less.
const PATIENCE: Duration = Duration::from_secs(2);
/// Without a leader for this long, `cluster.seed_addresses` are asked as well.
const SEED_PATIENCE: Duration = Duration::from_secs(5);
/// Time limit for an answer.
const DEADLINE: Duration = Duration::from_secs(1);

/// Runs until the handle's scope ends.
pub(crate) async fn run(handle: RaftHandle) {
    let mut alone = Duration::ZERO;
    loop {
        tick(INTERVAL).await;
        handle.note_removal().await;
        if handle.is_in_contact(PATIENCE) {
            alone = Duration::ZERO;
            continue;
        }
        alone += INTERVAL;
        handle.search(alone >= SEED_PATIENCE).await;
    }
}

impl RaftHandle {
    async fn search(&self, with_seeds: bool) {
        let peers = &self.inner.peers;
        let members = self.other_nodes();
        let known = members.iter().map(|(id, node)| (Some(*id), peers.address(*id, node), node.name.as_str()));
        let seeds = peers.seed_addresses().iter().filter(|_| with_seeds).map(|seed| (None, seed.clone(), ""));
        let calls = known.chain(seeds).map(|(id, address, name)| async move {
            let reply = peers.member_status(id, &address, name, DEADLINE).await?;
            Some((address, reply))
        });
        for (called, reply) in join_all(calls).await.into_iter().flatten() {
            let pb::MemberStatusReply { id, address, leader, leader_address, .. } = reply;
            // Older versions do not report their own address.
            let address = if address.is_empty() { called } else { address };
            self.note_address(id, &address);
            if let Some(leader) = leader.filter(|_| !leader_address.is_empty()) {
                self.note_address(leader, &leader_address);
            }
        }
    }
}
