//! Delivery without a quorum, on the word of an administrator that the other nodes are off. It ends with the next quorum.
//!
//! On a further order the node also queues its copies of the silent nodes' messages. It stores whose copies these were,
//! and proposes their takeover with the next quorum. A node that returns asks for that before it delivers, so the
//! ordinary takeover tells it which of its messages have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_policy::shadow::{is_holder, may_take_alone};
use posthouse_policy::state::{Change, ClusterState, TakeoverReason};
use posthouse_proto::v1::FindMessagesRequest;
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::tick::{TICK, tick_or_change};
use posthouse_storage::spool::{CopyOwner, SpoolError};

use super::peer::{ANSWER_MAX, Peer, within};
use super::takeover::Outdated;
use super::{Shadows, Shared};

/// What a node without a quorum has of the messages of silent nodes.
#[derive(Debug, Default)]
pub struct CopiesToTake {
    /// By the name of a silent node, its messages of which this node has copies.
    pub messages: BTreeMap<String, u64>,
    /// The silent nodes whose copies are on another node.
    pub elsewhere: Vec<String>,
}

/// Why a node does not queue the copies of other nodes.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    #[error("this node has a quorum")]
    HasQuorum,
    #[error("its own messages are being taken over, or its disk was replaced")]
    IsOutdated,
    #[error(transparent)]
    Spool(#[from] SpoolError),
}

impl Shadows {
    /// Delivers messages of which other nodes have copies, until a quorum confirms this node's state again or the
    /// process ends. What another node has taken over by the state of the cluster stays with it.
    pub fn deliver_alone(&self) {
        tracing::warn!("an administrator lets this node deliver without a quorum, until it has one again");
        *self.shared.alone_since_ms() = Some(uptime_ms());
    }

    /// Whether this node delivers without fencing.
    #[must_use]
    pub fn delivers_alone(&self) -> bool {
        self.shared.is_alone()
    }

    /// Like [`Self::deliver_alone`], and queues the copies of the nodes that do not answer. A dry run only counts them.
    ///
    /// # Errors
    /// When the node has a quorum, may take over nothing, or its disk fails.
    pub async fn deliver_copies(&self, is_dry_run: bool) -> Result<CopiesToTake, TakeError> {
        let (shared, id) = (&self.shared, self.shared.node_id());
        let (view, copies) = (shared.deps.raft.current_view(), shared.deps.spool.copies());
        let (state, epoch) = (&view.state, copies.epoch());
        let (answering, silent) = shared.sort_members(state).await;
        let counts = copies.count().await?;
        if shared.is_confirmed() {
            return Err(TakeError::HasQuorum);
        }
        if !shared.may_take_over(state, epoch) || shared.deps.raft.calls().marks().has_gone_back() {
            return Err(TakeError::IsOutdated);
        }

        let (mut found, mut owners, mut marks) = (CopiesToTake::default(), Vec::new(), BTreeSet::new());
        for (owner, (messages, _)) in counts {
            let Some(deliverer) = may_take_alone(state, id, (owner.node_id, owner.epoch), &silent) else { continue };
            *found.messages.entry(state.node_name(deliverer)).or_default() += messages;
            owners.push(owner);
            marks.insert(CopyOwner { node_id: deliverer, epoch: state.epoch_of(deliverer) });
        }
        let is_elsewhere =
            |other: &&u64| may_take_alone(state, id, (**other, state.epoch_of(**other)), &silent).is_none();
        let has_copies =
            |other: &&u64| state.shadow_assignment(**other).is_some_and(|one| one.holders().next().is_some());
        let may_have_messages = |other: &&u64| state.members.get(other).is_some_and(|one| !one.value.has_handed_over());
        let elsewhere = silent.iter().filter(is_elsewhere).filter(has_copies).filter(may_have_messages);
        found.elsewhere = elsewhere.map(|other| state.node_name(*other)).collect();
        if is_dry_run {
            return Ok(found);
        }

        // First, so that no restart forgets a takeover that is needed.
        shared.taken_alone.send_modify(|known| known.extend(marks));
        shared.save_taken_alone().await?;
        self.deliver_alone();
        for owner in owners {
            shared.queue_copies(state, owner, answering.clone(), Outdated::Queue, epoch).await?;
        }
        Ok(found)
    }
}

/// When the quorum is back, has the state record the takeovers that this node has made without it.
pub(super) async fn propose_takeovers(shared: Arc<Shared>) {
    let (mut taken, mut views) = (shared.taken_alone.subscribe(), shared.deps.raft.view());
    while taken.wait_for(|owners| !owners.is_empty()).await.is_ok() {
        tick_or_change(TICK, &mut views).await;
        if !shared.is_confirmed() {
            continue;
        }
        let owners = taken.borrow().clone();
        for owner @ CopyOwner { node_id: primary, epoch } in owners {
            let (state, successor) = (&shared.deps.raft.current_view().state, shared.node_id());
            if state.epoch_of(primary) == epoch && is_holder(state, successor, primary) {
                let reason = TakeoverReason::Silent;
                let change = Change::StartTakeover { primary, epoch, successor, reason, spool_id: String::new() };
                shared.propose(state, primary, change).await;
                continue;
            }
            // It was taken over, or it has gone on without this node.
            shared.taken_alone.send_modify(|known| _ = known.remove(&owner));
            if let Err(error) = shared.save_taken_alone().await {
                tracing::warn!(%error, "the end of a delivery without a quorum could not be stored");
            }
        }
    }
}

impl Shared {
    fn alone_since_ms(&self) -> MutexGuard<'_, Option<u64>> {
        self.alone_since_ms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn save_taken_alone(&self) -> Result<(), SpoolError> {
        let owners = self.taken_alone.borrow().clone();
        self.deps.spool.copies().set_taken_alone(owners).await
    }

    /// The other members that answer, and the ids of those that do not.
    async fn sort_members(&self, state: &ClusterState) -> (Vec<Peer>, BTreeSet<u64>) {
        let peers = self.other_members(state);
        let answers = join_all(peers.iter().map(|peer| self.is_answering(peer.id))).await;
        let silent: BTreeSet<u64> =
            peers.iter().zip(answers).filter(|(_, answers)| !answers).map(|(peer, _)| peer.id).collect();
        (peers.into_iter().filter(|peer| !silent.contains(&peer.id)).collect(), silent)
    }

    /// Whether a node with copies of this node's messages says that it has queued them. Silence counts as no.
    pub(super) async fn is_taken_by_holder(&self) -> bool {
        let (view, id) = (self.deps.raft.current_view(), self.node_id());
        let Some(assignment) = view.state.shadow_assignment(id) else { return false };
        let epoch = assignment.epoch;
        let has_taken = |mut peer: Peer| async move {
            // With `reads_back`, a node whose disk has failed answers too.
            let request = FindMessagesRequest { reads_back: true, ..Default::default() };
            let reply = within(ANSWER_MAX, peer.client.find_messages(request)).await;
            reply.is_ok_and(|reply| reply.get_ref().taken_alone.get(&id) == Some(&epoch))
        };
        let holders: Vec<Peer> = assignment.holders().filter_map(|holder| self.peer(holder)).collect();
        join_all(holders.into_iter().map(has_taken)).await.contains(&true)
    }

    pub(super) fn is_alone(&self) -> bool {
        self.alone_since_ms().is_some()
    }

    /// Ends the delivery without a quorum if a quorum has answered since the order: the other nodes are not off any more.
    pub(super) fn end_alone_after_quorum(&self, now_ms: u64, confirmed_ago: Duration) {
        let confirmed_ms = Duration::from_millis(now_ms).saturating_sub(confirmed_ago).as_millis();
        let ended = self.alone_since_ms().take_if(|since_ms| confirmed_ms > u128::from(*since_ms));
        if ended.is_some() {
            tracing::info!("this node has a quorum again, so deliver-alone has ended");
        }
    }
}
