//! Takeovers: a successor makes the copies of a lost node its own messages and fetches what other nodes have of them; a
//! node whose messages were taken over keeps them until the successor has everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::shadow::{Claim, TakeoverTimer, deliverer_of, has_lost_disk, wants_copies};
use posthouse_policy::state::{Change, ClusterState};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::system::small_in_simulation;
use posthouse_runtime::tick::{tick, tick_or_change};
use posthouse_storage::spool::{CopyOwner, Disposal, Examined, MessageId, RecordKey, SpoolError};
use tokio::time::Instant;

use super::Shared;
use super::peer::{CallError, Peer};
use super::standing::{Told, ask_holders};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long messages that were taken over stay queued while next hops may still reply to what they got. New messages
/// wait meanwhile.
const REPLIES_WAIT: Duration = Duration::from_secs(5);
/// How long a copy waits for a newer record that a holder has. That holder may wait for replies first.
const NEWER_RECORD_WAIT: Duration = REPLIES_WAIT.saturating_mul(2);
/// Copies that are taken over at a time.
const PAGE_ENTRIES: usize = small_in_simulation(1_000, 5);
/// Pause before a node is asked again that had no answer: as long as that took, within these limits. A silent node holds
/// up the others, and one that starts is ready soon.
const HOLDER_PAUSE_MIN_MS: u64 = 500;
const HOLDER_PAUSE_MAX_MS: u64 = 5_000;

/// Moves messages that another node has taken over out of the queue. They are kept for that node.
pub(super) async fn give_up(shared: Arc<Shared>) {
    loop {
        let spool = &shared.deps.spool;
        let epoch = match spool.is_failing() {
            // A failed disk cannot note its epoch, but the messages can often be read.
            true => spool.copies().epoch().max(shared.asked_before.load(Ordering::SeqCst)),
            false => spool.copies().epoch(),
        };
        if !shared.has_given_up(epoch) {
            match give_up_before(&shared, epoch).await {
                Ok(given_up) => {
                    shared.gave_up_before.store(epoch, Ordering::SeqCst);
                    if given_up > 0 {
                        tracing::info!(
                            messages = given_up,
                            "these messages are kept for the node that has taken them over"
                        );
                    }
                }
                Err(error) => tracing::error!(%error, "messages that were taken over are still queued here"),
            }
        }
        tick(INTERVAL).await;
    }
}

/// Returns when no message of an epoch before this one is queued.
async fn give_up_before(shared: &Shared, epoch: u64) -> Result<u64, SpoolError> {
    let (spool, queue) = (&shared.deps.spool, &shared.deps.queue);
    // Then they stay where they are, and are read from there.
    let is_failing = spool.is_failing();
    // Messages that were being written with an earlier epoch are there after this.
    let written = spool.probe().await;
    if !is_failing {
        written?;
    }
    let began = Instant::now();
    let (mut given_up, mut after, mut is_busy) = (0, MessageId(0), false);
    loop {
        let page = spool.copies().list_before(epoch, after).await?;
        let Some(last) = page.last().copied() else {
            if !is_busy {
                if is_failing {
                    // The last deliveries are noted, though not written.
                    let _ = spool.probe().await;
                }
                return Ok(given_up);
            }
            // Next hops reply soon, or are silent.
            (after, is_busy) = (MessageId(0), false);
            tokio::time::sleep(INTERVAL).await;
            continue;
        };
        let all = page.len();
        let free = queue.give_up(page, began.elapsed() >= REPLIES_WAIT);
        is_busy |= free.len() < all;
        given_up += if is_failing { free.len() as u64 } else { spool.copies().give_up(free).await? };
        after = last;
    }
}

/// Makes the copies that this node has of lost nodes its own messages, where it is the successor. Waits only a moment
/// for other nodes.
pub(super) async fn adopt(shared: Arc<Shared>) {
    let (mut timer, mut views) = (TakeoverTimer::new(), shared.deps.raft.view());
    // Takeovers with outdated copies, and when these are queued after all.
    let mut waits: BTreeMap<(u64, u64), Instant> = BTreeMap::new();
    loop {
        tick_or_change(INTERVAL, &mut views).await;
        let (view, epoch) = (shared.deps.raft.current_view(), shared.deps.spool.copies().epoch());
        let due = timer.due(&view.state, shared.node_id(), uptime_ms());
        shared.adopted().retain(|takeover| due.contains(takeover));
        waits.retain(|takeover, _| due.contains(takeover));
        if !shared.may_take_over(&view.state, epoch) {
            continue;
        }
        for takeover in due {
            let has_waited = waits.get(&takeover).is_some_and(|until| Instant::now() >= *until);
            if shared.adopted().contains(&takeover) && !has_waited {
                continue;
            }
            let outdated = if has_waited { Outdated::Queue } else { Outdated::Leave };
            match shared.adopt_copies(&view.state, takeover, outdated, epoch).await {
                Ok(Adoption { has_left_some, .. }) => {
                    waits.remove(&takeover);
                    waits.extend(has_left_some.then(|| (takeover, Instant::now() + NEWER_RECORD_WAIT)));
                    // Its own shadow must also note what is finished from now on.
                    shared.note_change();
                    shared.adopted().insert(takeover);
                }
                Err(error) => tracing::error!(%error, "copies of a lost node's messages could not be taken over yet"),
            }
        }
    }
}

/// Fetches what other nodes have of the messages that this one takes over.
pub(super) async fn collect(shared: Arc<Shared>) {
    let mut progress = Progress::default();
    loop {
        tick(INTERVAL).await;
        let (view, epoch) = (shared.deps.raft.current_view(), shared.deps.spool.copies().epoch());
        if !shared.may_take_over(&view.state, epoch) {
            continue;
        }
        let due = shared.adopted().clone();
        progress.collected.retain(|(primary, ended, _), _| due.contains(&(*primary, *ended)));
        progress.paused.retain(|_, until_ms| uptime_ms() < *until_ms);
        shared.collected().retain(|takeover| due.contains(takeover));
        for (primary, ended) in due {
            match shared.collect_all(&view.state, (primary, ended), epoch, &mut progress).await {
                Ok(true) => {
                    let change = Change::FinishTakeover { primary, epoch: ended };
                    shared.propose(&view.state, primary, change).await;
                }
                Ok(false) => {}
                Err(error) => tracing::error!(%error, "messages of a lost node could not be taken over yet"),
            }
        }
    }
}

/// What becomes of a copy if a holder has a newer record of its message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outdated {
    /// The newer record is about to be fetched.
    Leave,
    /// Some recipients may get the message again.
    Queue,
}

/// The result of one pass over the copies of a takeover.
#[derive(Default)]
pub(super) struct Adoption {
    queued: u64,
    /// Whether outdated copies are left.
    has_left_some: bool,
}

/// What this node has fetched so far.
#[derive(Default)]
struct Progress {
    /// Primary, epoch and holder whose messages this node has, and how many were in quarantine then.
    collected: BTreeMap<(u64, u64, u64), u64>,
    /// The uptime before which a holder is not asked again about one takeover or, if it was silent, about any.
    paused: BTreeMap<(u64, Option<(u64, u64)>), u64>,
}

impl Shared {
    /// Takeovers (primary, epoch that ended) whose copies on this node are its own messages.
    pub(super) fn adopted(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
        self.adopted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takeovers of which this node has everything.
    fn collected(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
        self.collected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The nodes whose messages move to another one, as far as this one is concerned. Between the two no queue has them.
    pub(super) fn arriving(&self) -> Vec<String> {
        let (state, id, collected) = (&self.deps.raft.current_view().state, self.node_id(), self.collected());
        // The successor may not know of the takeover yet, and later pages of a long answer do not ask it again. So the
        // node that gives its messages away names itself until the end.
        let missing = state.takeovers().filter(|(primary, takeover)| {
            *primary == id || takeover.successor == id && !collected.contains(&(*primary, takeover.epoch))
        });
        let mut names: Vec<String> = missing.map(|(primary, _)| state.node_name(primary)).collect();
        names.dedup();
        names
    }

    /// Whether this node may take over messages in its `epoch`. Not before it has given up its own that another node
    /// has. With a new disk, it may have delivered the same messages before.
    pub(super) fn may_take_over(&self, state: &ClusterState, epoch: u64) -> bool {
        let id = self.node_id();
        state.epoch_of(id) == epoch && self.has_given_up(epoch) && !has_lost_disk(state, id, &self.spool_id)
    }

    /// Makes the copies that this node has of a lost one its own messages, in its `epoch`.
    async fn adopt_copies(
        &self,
        state: &ClusterState,
        (primary, ended): (u64, u64),
        outdated: Outdated,
        epoch: u64,
    ) -> Result<Adoption, SpoolError> {
        debug_assert!(self.has_given_up(epoch), "a node gives up its old epoch before it takes over messages");
        // It may have copies from an earlier time as a shadow: they are outdated.
        if deliverer_of(state, self.node_id(), primary, ended) != Some(self.node_id()) {
            return Ok(Adoption::default());
        }
        let holders = self.other_holders(state, (primary, ended));
        self.queue_copies(state, CopyOwner { node_id: primary, epoch: ended }, holders, outdated, epoch).await
    }

    /// Queues the copies of `owner` in this node's `epoch`, except those of messages that have ended on one of the
    /// `holders`.
    pub(super) async fn queue_copies(
        &self,
        state: &ClusterState,
        owner: CopyOwner,
        mut holders: Vec<Peer>,
        outdated: Outdated,
        epoch: u64,
    ) -> Result<Adoption, SpoolError> {
        let (copies, from) = (self.deps.spool.copies(), state.node_name(owner.node_id));
        let (mut adoption, mut after) = (Adoption::default(), Some(MessageId(0)));
        while let Some(first) = after {
            let (page, next) = copies.list(owner, first, PAGE_ENTRIES).await?;
            let ids: Vec<MessageId> = page.iter().map(|entry| entry.id).collect();
            if ids.is_empty() {
                break;
            }
            let told = ask_holders(state, &mut holders, &ids).await;
            let left =
                if outdated == Outdated::Leave { self.outdated_among(&ids, &told).await } else { BTreeSet::new() };
            adoption.has_left_some |= !left.is_empty();
            let disposal = |(id, told): (MessageId, Told)| match told.end {
                Some(Claim::Ended) => Some((id, Disposal::End(Vec::new()))),
                None if !left.contains(&id) => Some((id, Disposal::Adopt(RecordKey::Copy(owner)))),
                _ => None,
            };
            let queued =
                copies.dispose((epoch, None), &from, ids.into_iter().zip(told).filter_map(disposal).collect()).await?;
            self.note_adopted(queued, &from);
            adoption.queued += queued;
            after = next;
        }
        Ok(adoption)
    }

    /// The messages of which a holder has a newer record than this node.
    async fn outdated_among(&self, ids: &[MessageId], told: &[Told]) -> BTreeSet<MessageId> {
        let attempted = ids.iter().zip(told).filter(|(_, told)| told.events > 0);
        let (ids, events): (Vec<MessageId>, Vec<u32>) = attempted.map(|(id, told)| (*id, told.events)).unzip();
        let is_older = |(own, events): &(Examined, u32)| {
            own.records.iter().filter_map(|one| one.record.as_ref()).all(|record| u32::from(record.events) < *events)
        };
        let own = self.deps.spool.copies().examine(ids, false).await;
        own.into_iter().zip(events).filter(is_older).map(|(own, _)| own.id).collect()
    }

    /// The other members that may have messages of a takeover.
    pub(super) fn other_holders(&self, state: &ClusterState, (primary, ended): (u64, u64)) -> Vec<Peer> {
        let takeovers = state.takeovers().filter(|(of, takeover)| *of == primary && takeover.epoch == ended);
        let holders = takeovers.flat_map(|(_, takeover)| &takeover.other_holders);
        holders.filter(|holder| **holder != self.node_id()).filter_map(|holder| self.peer(*holder)).collect()
    }

    /// Fetches what other nodes have of one epoch of a lost node. Returns whether that is everything, and another node
    /// has copies of it.
    async fn collect_all(
        &self,
        state: &ClusterState,
        (primary, ended): (u64, u64),
        epoch: u64,
        progress: &mut Progress,
    ) -> Result<bool, SpoolError> {
        let takeover = state.takeovers().find(|(of, takeover)| *of == primary && takeover.epoch == ended);
        let Some((_, takeover)) = takeover else { return Ok(false) };
        // Each message was read for its copy by then, so the damaged ones are known.
        let has_shadow = state.shadow_assignment(self.node_id()).is_some_and(|found| found.shadow.is_some());
        let is_copied =
            if has_shadow { self.is_complete(state) } else { !wants_copies(state) || state.members.len() < 2 };
        let (mut is_everything, quarantined) = (true, self.deps.spool.stats().quarantined);
        for &holder in takeover.other_holders.iter().filter(|holder| **holder != self.node_id()) {
            // A holder is asked again when more messages here have turned out to be damaged.
            let key = (primary, ended, holder);
            if progress.collected.get(&key).is_some_and(|before| *before >= quarantined) {
                continue;
            }
            is_everything = false;
            let is_paused =
                [None, Some((primary, ended))].iter().any(|about| progress.paused.contains_key(&(holder, *about)));
            let Some(mut peer) = (!is_paused).then_some(holder).and_then(|holder| self.peer(holder)) else {
                continue;
            };
            let began_ms = uptime_ms();
            let has_failed = match self.reconcile(&mut peer, CopyOwner { node_id: primary, epoch: ended }, epoch).await
            {
                Ok(true) => {
                    progress.collected.insert(key, quarantined);
                    continue;
                }
                Ok(false) => false,
                Err(CallError::Spool(error)) => return Err(error),
                Err(error) => {
                    tracing::debug!(node = peer.name, %error, "a node that may have messages of a lost one did not answer");
                    true
                }
            };
            let now_ms = uptime_ms();
            let pause_ms = now_ms.saturating_sub(began_ms).clamp(HOLDER_PAUSE_MIN_MS, HOLDER_PAUSE_MAX_MS);
            // A holder that refuses one takeover may be ready for the next.
            let is_silent = has_failed && pause_ms > HOLDER_PAUSE_MIN_MS;
            progress.paused.insert((holder, (!is_silent).then_some((primary, ended))), now_ms + pause_ms);
        }
        if is_everything {
            self.collected().insert((primary, ended));
        }
        // A copy may have been stored while the first ones were taken over.
        Ok(is_everything
            && is_copied
            && self.adopt_copies(state, (primary, ended), Outdated::Queue, epoch).await?.queued == 0)
    }
}
