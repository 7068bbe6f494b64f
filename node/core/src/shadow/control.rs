//! Decisions about copies: which node has them, and which node is lost. `posthouse_policy::shadow` makes them; here they
//! get their facts and are proposed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::shadow::{
    PrimaryFacts, SilenceWatch, makes_copies, mends_placement, primary_change, wants_copies,
};
use posthouse_policy::state::{Change, ClusterState};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::tick::{TICK, tick, tick_or_change};
use posthouse_storage::spool::MessageId;
use tokio::time::Instant;

use super::Shared;
use super::placement::Placement;

/// How often messages are checked while some wait for their second copy.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
const DECISION_INTERVAL: Duration = Duration::from_millis(250);
/// Time for a synced write before a takeover is proposed.
const WRITE_MAX: Duration = Duration::from_secs(1);
/// How long a node that gives its messages away waits for the replies of next hops, so that nothing is delivered twice.
/// A next hop that is silent for longer may get its messages a second time.
const REPLIES_WAIT: Duration = Duration::from_secs(30);
/// A disk counts as failed while one write has not returned for so long.
const HANG_MAX: Duration = Duration::from_secs(15);
/// How often the queue is searched for messages with copies while no connector wants any.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Time for that search, which reads every record if it finds none.
const SEARCH_MAX: Duration = Duration::from_secs(10);
/// A leader whose quorum has not answered for so long cannot tell who is silent.
const QUORUM_SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// Room beyond the queue that a node must have which has refused copies, so that it does not refuse the next message.
const ROOM_MARGIN_BYTES: u64 = 64 << 20;
/// Heartbeats that a member must miss before it is fenced.
const FENCE_HEARTBEATS: u32 = 4;

/// Lets no message wait too long for its second copy.
pub(super) async fn expire(shared: Arc<Shared>) {
    let mut views = shared.deps.raft.view();
    loop {
        // A wait that begins meanwhile may last longer than a tick.
        let period = if shared.deps.spool.copies().are_settled() { TICK } else { EXPIRY_INTERVAL };
        tick_or_change(period, &mut views).await;
        shared.deps.spool.copies().set_wanted(shared.status().shadow.is_some());
        let may_get_copy = makes_copies(&shared.deps.raft.current_view().state, shared.node_id());
        shared.deps.spool.copies().expire(Instant::now(), may_get_copy).await;
    }
}

/// Proposes what this node decides about the copies of its own messages.
pub(super) async fn decide(shared: Arc<Shared>) {
    let mut resigned: Option<Instant> = None;
    let mut proposals = TakeoverProposals::default();
    let (mut placement, mut copied) = (Placement::new(), CopiedMessages::new());
    loop {
        tick(DECISION_INTERVAL).await;
        let has_copied_messages = copied.exist(&shared).await;
        let view = shared.deps.raft.current_view();
        let (id, link, spool) = (shared.node_id(), &shared.link, &shared.deps.spool);
        let spool_has_failed = spool.is_failing() || spool.hangs_for() >= HANG_MAX;
        placement.see(view.state.shadow_revision(id), Instant::now());
        let is_connected = link.is_connected.load(Ordering::Relaxed);
        let silent_ms = uptime_ms().saturating_sub(link.answered_ms.load(Ordering::Relaxed));
        // A takeover that was proposed must come about: until then this node delivers nothing that has copies.
        let is_wanted = shared.hands_over.load(Ordering::Relaxed) || shared.is_resigned(&view.state);
        let hands_over = is_wanted && shared.deps.queue.has_messages() && shared.stores_present_epoch(&view.state);
        let is_usable = |other| shared.is_usable(other);
        let change = primary_change(
            &view.state,
            &PrimaryFacts {
                id,
                spool_id: &shared.spool_id,
                spool_has_failed,
                has_copied_messages: has_copied_messages && shared.has_messages_to_give(&view.state, spool_has_failed),
                shadow_silent_for: if is_connected { Duration::ZERO } else { Duration::from_millis(silent_ms) },
                shadow_refuses: link.refuses.load(Ordering::Relaxed),
                is_complete: shared.is_complete(&view.state),
                hands_over,
                is_usable: &is_usable,
                may_replace: &|other| placement.allows(other, mends_placement(&view.state, id, other), Instant::now()),
            },
        );
        // The leader would give all messages back from a node that is down, and each turn leaves a takeover open.
        if let Some(Change::StartTakeover { successor, .. }) = change
            && spool_has_failed
            && !(is_connected && shared.status().shadow == Some(successor))
            && !shared.is_answering(successor).await
        {
            shared.avoid(successor);
            continue;
        }
        let is_resigning = matches!(change, Some(Change::StartTakeover { .. }));
        resigned = resigned.filter(|_| is_resigning);
        let Some(change) = change else { continue };
        if is_resigning {
            // First: the successor does not wait.
            shared.resigned_at.store(view.state.shadow_revision(id) + 1, Ordering::SeqCst);
            shared.deps.lease.set(0);
            // The successor does not wait, so it must know of every delivery. A failed disk cannot record any.
            let since = *resigned.get_or_insert_with(Instant::now);
            let may_wait = !spool_has_failed && since.elapsed() < REPLIES_WAIT;
            if may_wait && !shared.has_told_all().await {
                continue;
            }
        }
        if let Change::SetShadow { shadow: next, .. } = change {
            let before = view.state.shadow_assignment(id).and_then(|assignment| assignment.shadow);
            let works = is_connected && !link.refuses.load(Ordering::Relaxed);
            match (before, next) {
                (Some(_), Some(next)) if works && !shared.may_get_copies(&view.state, next, &placement).await => {
                    shared.avoid(next);
                    placement.note_silence(next, Instant::now());
                    continue;
                }
                (Some(before), Some(_)) if !works => {
                    placement.note_failure(before, link.refuses.load(Ordering::Relaxed), Instant::now());
                }
                _ => {}
            }
            link.answered_ms.store(uptime_ms(), Ordering::Relaxed);
            link.refuses.store(false, Ordering::Relaxed);
            shared.note_change();
        }
        let (revision, may_take_effect) =
            (view.state.shadow_revision(id), shared.propose(&view.state, id, change).await);
        if is_resigning {
            proposals.note(revision, may_take_effect);
            if proposals.are_all_refused(revision) {
                shared.resigned_at.store(0, Ordering::SeqCst);
            }
        }
    }
}

/// The proposals of this node to have its own messages taken over.
#[derive(Default)]
pub(super) struct TakeoverProposals {
    /// The revision of the assignment on which a proposal was last made and not refused.
    open_on: Option<u64>,
}

impl TakeoverProposals {
    pub(super) fn note(&mut self, revision: u64, may_take_effect: bool) {
        // A repeated proposal is refused if the first has taken effect, which the state here may not show yet.
        if may_take_effect {
            self.open_on = Some(revision);
        }
    }

    /// Whether no proposal on this revision takes effect, so that the node may have its lease again.
    pub(super) fn are_all_refused(&self, revision: u64) -> bool {
        self.open_on != Some(revision)
    }
}

/// Whether messages may be queued that were accepted with a copy. They keep it, whatever connectors want by now.
struct CopiedMessages {
    may_exist: bool,
    /// When the queue may be searched next, and the number of gaps at the last search: each message from another node adds one.
    search: (Instant, u64),
}

impl CopiedMessages {
    fn new() -> Self {
        Self { may_exist: true, search: (Instant::now(), 0) }
    }

    async fn exist(&mut self, shared: &Shared) -> bool {
        let (spool, state) = (&shared.deps.spool, &shared.deps.raft.current_view().state);
        let (at, gaps) = (self.search.0, spool.copies().gaps());
        if wants_copies(state) {
            (self.may_exist, self.search) = (true, (Instant::now() + SEARCH_INTERVAL, gaps));
        } else if (self.may_exist || gaps != self.search.1) && Instant::now() >= at && spool.hangs_for() < WRITE_MAX {
            let first =
                tokio::time::timeout(SEARCH_MAX, spool.copies().list_own(MessageId(0), MessageId(u64::MAX), 1)).await;
            self.may_exist = !matches!(first, Ok(Ok(found)) if found.is_empty());
            self.search = (Instant::now() + SEARCH_INTERVAL, gaps);
        }
        self.may_exist
    }
}

impl Shared {
    /// Whether a node can replace a shadow that works.
    async fn may_get_copies(&self, state: &ClusterState, id: u64, placement: &Placement) -> bool {
        if !placement.must_show_room(id, Instant::now()) || !mends_placement(state, self.node_id(), id) {
            return self.is_answering(id).await;
        }
        // Twice the queue, because another node may move its copies there at the same time.
        let bytes = self.deps.spool.stats().bytes + self.deps.spool.failed().totals().bytes;
        self.has_room_for(id, bytes.saturating_mul(2).saturating_add(ROOM_MARGIN_BYTES)).await
    }

    /// Whether this node has messages of its present epoch. A disk that has failed must be able to give some.
    fn has_messages_to_give(&self, state: &ClusterState, spool_has_failed: bool) -> bool {
        let spool = &self.deps.spool;
        spool.copies().epoch() == state.epoch_of(self.node_id())
            && (!spool_has_failed || spool.is_failing() && self.deps.queue.has_messages())
    }

    /// Whether the spool has messages that no takeover covers yet. The queue also lists messages that are being given up,
    /// and a message that was quarantined since its last attempt.
    fn stores_present_epoch(&self, state: &ClusterState) -> bool {
        let spool = &self.deps.spool;
        self.has_given_up(state.epoch_of(self.node_id()))
            && spool.stats().messages + spool.failed().totals().messages > 0
    }

    /// Whether the shadow knows of each delivery, once this node has no lease and begins none.
    async fn has_told_all(&self) -> bool {
        let (queue, spool) = (&self.deps.queue, &self.deps.spool);
        if queue.awaits_replies() {
            return false;
        }
        // This write has the last results, which may have waited for one.
        let written = tokio::time::timeout(WRITE_MAX, spool.probe()).await;
        matches!(written, Ok(Ok(()))) && spool.copies().are_settled()
    }
}

/// While this node leads, fences members that do not answer, and has their messages taken over.
pub(super) async fn watch_members(shared: Arc<Shared>) {
    let mut watch: Option<(u64, SilenceWatch)> = None;
    loop {
        tick(DECISION_INTERVAL).await;
        let now_ms = uptime_ms();
        // A proposal without a quorum would take effect when the others return, and silence counts from then.
        let confirmed_ago = shared.deps.raft.state_age().confirmed_ago;
        let has_quorum = confirmed_ago <= QUORUM_SILENCE_MAX;
        let Some(term) = shared.deps.raft.status().leads_in().filter(|_| has_quorum) else {
            watch = None;
            continue;
        };
        let (_, watch) = match watch.take().filter(|(known, _)| *known == term) {
            Some(same) => watch.insert(same),
            None => watch.insert((term, SilenceWatch::new(now_ms, shared.deps.raft.last_leader()))),
        };
        let view = shared.deps.raft.current_view();
        let mut answered_ms = shared.deps.raft.answered_ms();
        answered_ms.insert(shared.node_id(), now_ms);
        let mut changes = watch.changes(&view.state, &answered_ms, now_ms);
        let patience = shared.deps.raft.heartbeat() * FENCE_HEARTBEATS;
        changes.extend(watch.fences(&view.state, &answered_ms, now_ms, (confirmed_ago, patience)));
        for change in changes {
            let primary = match change {
                Change::StartTakeover { primary, successor, .. } => {
                    tracing::warn!(
                        node.id = primary,
                        successor_id = successor,
                        "a node is lost: another one takes over its messages"
                    );
                    primary
                }
                Change::SetFence { primary, is_fenced, .. } => {
                    match is_fenced {
                        true => {
                            tracing::info!(node.id = primary, "a node is silent: its delivery lease is not renewed")
                        }
                        false => tracing::info!(node.id = primary, "the delivery lease of a node is renewed again"),
                    }
                    primary
                }
                _ => continue,
            };
            shared.propose(&view.state, primary, change).await;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_storage::spool::{CopyOwner, Disposal, RecordKey};

    use super::*;
    use crate::shadow::fixtures::cluster;

    #[tokio::test]
    async fn an_adopted_message_wants_its_copy_without_connectors() {
        let (_, [lost, successor]) = cluster().await;
        let owner = CopyOwner { node_id: lost.id(), epoch: 1 };
        let id = successor.copy_new_message(&lost, owner).await;
        let gaps = successor.spool.copies().gaps();
        // The last search has found an empty queue, and the next search is due.
        let mut copied = CopiedMessages { may_exist: false, search: (Instant::now(), gaps) };
        assert!(!copied.exist(&successor.shared).await);

        let adoption = (id, Disposal::Adopt(RecordKey::Copy(owner)));
        successor.spool.copies().dispose((1, None), "n1", vec![adoption]).await.unwrap();
        assert!(copied.exist(&successor.shared).await);
    }
}
