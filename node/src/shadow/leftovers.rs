//! What is left after takeovers: copies that no node needs are deleted, and messages of this machine that no successor
//! has got are queued again. An own message is deleted only if another node has had it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use posthouse_policy::shadow::{DELIVERY_LEASE, keeps_copies};
use posthouse_policy::state::{ShadowAssignment, Versioned};
use posthouse_proto::v1 as pb;
use posthouse_storage::spool::{CopyOwner, MessageFate, MessageId, SpoolError};
use tokio::time::Instant;

use super::Shared;
use super::takeover::{FETCHED_AT_ONCE, PAGE_TIMEOUT, TakeoverError};

/// The assignments of all nodes.
type Shadowed = BTreeMap<u64, Versioned<ShadowAssignment>>;

const RECLAIM_INTERVAL: Duration = Duration::from_secs(2);
const CLEAN_INTERVAL: Duration = Duration::from_secs(30);
/// The same for a node that starts or was cut off: it may soon be the shadow again of a node that has delivered the old
/// copies long ago, and would take them for messages that its disk has lost.
const RETURN_INTERVAL: Duration = Duration::from_millis(500);
/// Copies are counted, which reads all their keys, after a change of the assignments and at this interval.
const CLEAN_AGAIN: Duration = Duration::from_secs(600);

/// Queues messages that this machine brought along from an earlier membership, if no member knows them: the cluster has
/// taken over those that had copies.
pub(super) async fn reclaim(shared: Arc<Shared>) {
    loop {
        match reclaim_all(&shared).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "messages of this machine's earlier membership wait for all members; remove those that are gone for good")
            }
        }
        tokio::time::sleep(RECLAIM_INTERVAL).await;
    }
}

/// Returns whether none is left.
async fn reclaim_all(shared: &Shared) -> Result<bool, TakeoverError> {
    let spool = &shared.deps.spool;
    let owners: Vec<CopyOwner> = spool.copies().count().await?.into_keys().filter(|owner| owner.is_brought()).collect();
    if owners.is_empty() {
        return Ok(true);
    }
    if shared.deps.raft.state_age().confirmed_ago > DELIVERY_LEASE {
        return Ok(false);
    }
    for owner in owners {
        reclaim_unknown(shared, owner).await?;
    }
    Ok(true)
}

/// Queues those messages of `owner` that no member knows, and deletes the others. All members must answer.
async fn reclaim_unknown(shared: &Shared, owner: CopyOwner) -> Result<(), TakeoverError> {
    let (spool, view) = (&shared.deps.spool, shared.deps.raft.current_view());
    let others = view.state.members.values().map(|found| &found.value).filter(|member| member.id != shared.node_id());
    let mut clients: Vec<_> = others.map(|member| shared.client(&member.rpc_address, &member.name)).collect();
    let mut after = Some(MessageId(0));
    while let Some(from) = after {
        let (page, next) = spool.copies().list(owner, from, FETCHED_AT_ONCE).await?;
        let ids: Vec<MessageId> = page.iter().map(|entry| entry.id).collect();
        // A later takeover may have brought them back to this node.
        let finished =
            spool.copies().fates(ids.clone()).await?.into_iter().filter(|(_, fate)| *fate == MessageFate::Finished);
        let mut known: BTreeSet<u64> = finished.map(|(id, _)| id.0).collect();
        for client in &mut clients {
            let request = pb::FindMessagesRequest { ids: ids.iter().map(|id| id.0).collect() };
            let reply = tokio::time::timeout(PAGE_TIMEOUT, client.find_messages(request)).await;
            known.extend(reply.map_err(|_| TakeoverError::Timeout)??.into_inner().known);
        }
        let (others, own): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| known.contains(&id.0));
        tracing::info!(queued = own.len(), known = others.len(), "messages that no member knows are queued again");
        spool.copies().reclaim(owner, own, others).await?;
        // They have no copy yet.
        shared.note_change();
        after = next;
    }
    // An administrator finds those that cannot be read.
    Ok(spool.copies().quarantine_incomplete(owner).await?)
}

/// Notes in the spool when a successor has all messages that it has asked for. If this machine joins a cluster again,
/// they are not taken for messages that it brings along.
pub(super) async fn note_given(shared: Arc<Shared>) {
    let (spool, id, mut views) = (&shared.deps.spool, shared.node_id(), shared.deps.raft.view());
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let is_finished = |epoch: &u64| view.state.epoch_of(id) > *epoch && !keeps_copies(&view.state, id, id, *epoch);
        // Without the note, all members are asked about these messages.
        for epoch in spool.copies().offered().await.unwrap_or_default().into_iter().rev().filter(is_finished) {
            let _ = spool.copies().note_given(epoch).await;
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

impl Shared {
    /// Whether these copies are messages of this machine that no successor may have got. If one has read a failed disk,
    /// or this is an old copy of the data directory, this node may have accepted more messages in that epoch before it
    /// learned of the takeover.
    pub(super) async fn is_unclaimed(&self, owner: CopyOwner) -> Result<bool, SpoolError> {
        let id = self.node_id();
        let is_left = owner.node_id == id && !keeps_copies(&self.deps.raft.current_view().state, id, id, owner.epoch);
        Ok(owner.is_brought() || is_left && !self.deps.spool.copies().offered().await?.contains(&owner.epoch))
    }

    pub(super) fn is_discarding(&self, owner: CopyOwner) -> bool {
        *self.discarding.lock().unwrap_or_else(PoisonError::into_inner) == Some(owner)
    }

    /// Deletes the copies of `owner`, unless this node has just become its shadow again.
    async fn discard(&self, owner: CopyOwner) -> Result<(), SpoolError> {
        let note = |owner| *self.discarding.lock().unwrap_or_else(PoisonError::into_inner) = owner;
        // First the note, then the state. A connection does it the other way round, so one sees the other.
        note(Some(owner));
        let is_kept = keeps_copies(&self.deps.raft.current_view().state, self.node_id(), owner.node_id, owner.epoch);
        let discarded = if is_kept { Ok(()) } else { self.deps.spool.copies().discard(owner).await };
        note(None);
        discarded
    }
}

/// Deletes copies, and notes of finished messages, that no node needs any more. Only by a state that a quorum has
/// confirmed since this process started: an older one may not list a node that got copies later.
pub(super) async fn clean(shared: Arc<Shared>) {
    // What the last round went by, and when.
    let mut last: Option<(Arc<Shadowed>, Instant)> = None;
    let mut is_confirmed = false;
    loop {
        tokio::time::sleep(if is_confirmed { CLEAN_INTERVAL } else { RETURN_INTERVAL }).await;
        is_confirmed = shared.deps.raft.state_age().confirmed_ago <= DELIVERY_LEASE;
        if !is_confirmed {
            continue;
        }
        let view = shared.deps.raft.current_view();
        let is_done =
            |(by, at): &(Arc<Shadowed>, Instant)| Arc::ptr_eq(by, &view.state.shadows) && at.elapsed() < CLEAN_AGAIN;
        if last.as_ref().is_some_and(is_done) {
            continue;
        }
        let began = (Arc::clone(&view.state.shadows), Instant::now());
        match clean_now(&shared).await {
            Ok(is_complete) => last = is_complete.then_some(began),
            Err(error) => {
                tracing::warn!(%error, "copies that are not needed were not deleted");
                last = Some(began);
            }
        }
    }
}

/// Returns false if messages of this node are left that must be looked at again soon.
async fn clean_now(shared: &Shared) -> Result<bool, SpoolError> {
    let (spool, id) = (&shared.deps.spool, shared.node_id());
    let is_settled = shared.may_take_over(&shared.deps.raft.current_view().state, spool.copies().epoch());
    let mut is_complete = is_settled;
    // First the copies, then the state: this node may become a shadow in between.
    for (owner, (messages, _)) in spool.copies().count().await? {
        let state = &shared.deps.raft.current_view().state;
        if owner.is_brought() || keeps_copies(state, id, owner.node_id, owner.epoch) {
            continue;
        }
        if !shared.is_unclaimed(owner).await? {
            tracing::info!(messages, node.id = owner.node_id, epoch = owner.epoch, "copies are not needed any more");
            shared.discard(owner).await?;
        } else if is_settled && let Err(error) = reclaim_unknown(shared, owner).await {
            tracing::warn!(%error, messages, "messages from before a takeover wait for all members; remove those that are gone for good");
            is_complete = false;
        }
    }
    forget_ends(shared).await?;
    Ok(is_complete)
}

/// Deletes the notes of finished messages, once no older copy of them can arrive.
async fn forget_ends(shared: &Shared) -> Result<(), SpoolError> {
    let (spool, id) = (&shared.deps.spool, shared.node_id());
    let state = &shared.deps.raft.current_view().state;
    let is_shadow_of = |primary: u64| state.shadow_assignment(primary).is_some_and(|found| found.shadow == Some(id));
    // Their copies may still arrive here.
    let takes_over =
        state.takeovers().any(|(_, takeover)| takeover.successor == id || is_shadow_of(takeover.successor));
    let has_former = state.shadows.values().any(|found| {
        let assignment = &found.value;
        !assignment.former_shadows.is_empty() && (assignment.primary == id || assignment.shadow == Some(id))
    });
    let is_complete = state.shadow_assignment(id).is_none() || shared.is_complete(state);
    if takes_over || has_former || !is_complete {
        return Ok(());
    }
    loop {
        let page = spool.copies().noted_ends(MessageId(0)).await?;
        if page.is_empty() {
            return Ok(());
        }
        spool.copies().forget_ends(page).await?;
    }
}
