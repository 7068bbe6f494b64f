//! Decisions about copies: which node has them, and which node is lost. `posthouse_policy::shadow` makes them; here they
//! get their facts and are proposed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::shadow::{PrimaryFacts, SilenceWatch, primary_change};
use posthouse_policy::state::{Change, TakeoverReason};
use posthouse_runtime::clock::uptime_ms;
use tokio::time::Instant;

use super::Shared;
use super::placement::Placement;

const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
const DECISION_INTERVAL: Duration = Duration::from_millis(250);
/// Time for a synced write before a takeover is proposed.
const WRITE_MAX: Duration = Duration::from_secs(1);
/// How long a node that gives its messages away waits for the replies of next hops, so that nothing is delivered twice.
/// A next hop that is silent for longer may get its messages a second time.
const REPLIES_WAIT: Duration = Duration::from_secs(30);

/// Lets no message wait too long for its second copy.
pub(super) async fn expire(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let has_shadow = shared.status().shadow.is_some();
        shared.deps.spool.copies().set_wanted(has_shadow);
        shared.deps.spool.copies().expire(Instant::now(), has_shadow).await;
    }
}

/// Proposes what this node decides about the copies of its own messages.
pub(super) async fn decide(shared: Arc<Shared>) {
    let mut resigned: Option<Instant> = None;
    let mut placement = Placement::new();
    loop {
        tokio::time::sleep(DECISION_INTERVAL).await;
        let view = shared.deps.raft.current_view();
        let (id, link) = (shared.node_id(), &shared.link);
        placement.see(view.state.shadow_revision(id), Instant::now());
        let is_connected = link.is_connected.load(Ordering::Relaxed);
        let silent_ms = uptime_ms().saturating_sub(link.answered_ms.load(Ordering::Relaxed));
        // A takeover that was proposed must come about: until then this node delivers nothing that has copies.
        let is_wanted = shared.hands_over.load(Ordering::Relaxed) || shared.is_resigned(&view.state);
        let hands_over = is_wanted && !shared.deps.queue.is_empty();
        let is_usable = |other| shared.is_usable(other);
        let change = primary_change(
            &view.state,
            &PrimaryFacts {
                id,
                spool_id: &shared.spool_id,
                spool_has_failed: shared.deps.spool.is_failing(),
                shadow_silent_for: if is_connected { Duration::ZERO } else { Duration::from_millis(silent_ms) },
                shadow_refuses: link.refuses.load(Ordering::Relaxed),
                is_complete: shared.is_complete(&view.state),
                hands_over,
                is_usable: &is_usable,
                may_replace: &|other| placement.allows(other, Instant::now()),
            },
        );
        // The leader would give all messages back from a node that is down, and each turn leaves a takeover open.
        if let Some(Change::StartTakeover { successor, reason: TakeoverReason::DiskFailed, .. }) = change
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
            let may_wait = !shared.deps.spool.is_failing() && since.elapsed() < REPLIES_WAIT;
            if may_wait && !shared.has_told_all().await {
                continue;
            }
        }
        if let Change::SetShadow { shadow: next, .. } = change {
            let before = view.state.shadow_assignment(id).and_then(|assignment| assignment.shadow);
            let works = is_connected && !link.refuses.load(Ordering::Relaxed);
            match (before, next) {
                (Some(_), Some(next)) if works && !shared.is_answering(next).await => {
                    shared.avoid(next);
                    placement.note_failure(next, false, Instant::now());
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
        if !shared.propose(&view.state, id, change).await && is_resigning {
            shared.resigned_at.store(0, Ordering::SeqCst);
        }
    }
}

impl Shared {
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

/// While this node leads, has the messages of members that do not answer taken over.
pub(super) async fn watch_members(shared: Arc<Shared>) {
    let mut watch: Option<(u64, SilenceWatch)> = None;
    loop {
        tokio::time::sleep(DECISION_INTERVAL).await;
        let now_ms = uptime_ms();
        let Some(term) = shared.deps.raft.status().leads_in() else {
            watch = None;
            continue;
        };
        let (_, watch) = match watch.take().filter(|(known, _)| *known == term) {
            Some(same) => watch.insert(same),
            None => watch.insert((term, SilenceWatch::new(now_ms))),
        };
        let view = shared.deps.raft.current_view();
        let mut answered_ms = shared.deps.raft.answered_ms();
        answered_ms.insert(shared.node_id(), now_ms);
        for change in watch.changes(&view.state, &answered_ms, now_ms) {
            if let Change::StartTakeover { primary, successor, .. } = change {
                tracing::warn!(
                    node.id = primary,
                    successor_id = successor,
                    "a node is lost: another one takes over its messages"
                );
                shared.propose(&view.state, primary, change).await;
            }
        }
    }
}
