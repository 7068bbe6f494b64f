//! Takeovers: a successor makes the copies of a lost node its own messages and fetches what other nodes have of them; a
//! node whose messages were taken over keeps them until the successor has everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::counter;
use posthouse_policy::shadow::{TakeoverTimer, has_lost_disk, keeps_copies, wants_copies};
use posthouse_policy::state::{Change, ClusterState};
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::shadow_client::ShadowClient;
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::system::small_in_simulation;
use posthouse_storage::spool::{CopyEntry, CopyOwner, MessageFate, MessageId, SpoolError};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::{Shared, TAKEN_OVER_TOTAL, wire};

const INTERVAL: Duration = Duration::from_millis(250);
/// How long messages that were taken over stay queued while next hops may still reply to what they got. New messages
/// wait meanwhile.
const REPLIES_WAIT: Duration = Duration::from_secs(5);
/// Time for a page of another node's copies.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the next part of a message.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// Messages fetched with one call.
pub(super) const FETCHED_AT_ONCE: usize = small_in_simulation(500, 3);
/// Pause before a node is asked again that had no answer: as long as that took, within these limits. A silent node holds
/// up the others, and one that starts is ready soon.
const HOLDER_PAUSE_MIN_MS: u64 = 500;
const HOLDER_PAUSE_MAX_MS: u64 = 5_000;

/// Why messages could not be taken over now. It is tried again.
#[derive(Debug, thiserror::Error)]
pub(super) enum TakeoverError {
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error("{0}")]
    Call(#[from] tonic::Status),
    #[error("no answer in time")]
    Timeout,
}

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
        tokio::time::sleep(INTERVAL).await;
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

/// Makes the copies that this node has of lost nodes its own messages, where it is the successor. Never waits for
/// another node.
pub(super) async fn adopt(shared: Arc<Shared>) {
    let mut timer = TakeoverTimer::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (view, epoch) = (shared.deps.raft.current_view(), shared.deps.spool.copies().epoch());
        let due = timer.due(&view.state, shared.node_id(), uptime_ms());
        shared.adopted().retain(|takeover| due.contains(takeover));
        if !shared.may_take_over(&view.state, epoch) {
            continue;
        }
        for takeover in due {
            if shared.adopted().contains(&takeover) {
                continue;
            }
            match shared.adopt_copies(&view.state, takeover, epoch).await {
                Ok(_) => {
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
        tokio::time::sleep(INTERVAL).await;
        let (view, epoch) = (shared.deps.raft.current_view(), shared.deps.spool.copies().epoch());
        if !shared.may_take_over(&view.state, epoch) {
            continue;
        }
        let due = shared.adopted().clone();
        progress.collected.retain(|(primary, ended, _)| due.contains(&(*primary, *ended)));
        progress.asked_again.retain(|takeover| due.contains(takeover));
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

/// What this node has fetched so far.
#[derive(Default)]
struct Progress {
    /// Primary, epoch and holder whose messages this node has.
    collected: BTreeSet<(u64, u64, u64)>,
    /// Takeovers whose holders were asked a second time, for messages that have turned out to be damaged here.
    asked_again: BTreeSet<(u64, u64)>,
    /// The uptime before which a node is not asked again that was not ready.
    paused: BTreeMap<u64, u64>,
}

fn name_of(state: &ClusterState, id: u64) -> String {
    state.members.get(&id).map_or_else(|| format!("node {id}"), |found| found.value.name.clone())
}

impl Shared {
    /// Takeovers (primary, epoch that ended) whose copies on this node are its own messages.
    fn adopted(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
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
        let mut names: Vec<String> = missing.map(|(primary, _)| name_of(state, primary)).collect();
        names.dedup();
        names
    }

    /// Whether this node may take over messages in its `epoch`. Not before it has given up its own that another node
    /// has. With a new disk, it may have delivered the same messages before.
    pub(super) fn may_take_over(&self, state: &ClusterState, epoch: u64) -> bool {
        let id = self.node_id();
        state.epoch_of(id) == epoch && self.has_given_up(epoch) && !has_lost_disk(state, id, &self.spool_id)
    }

    /// Makes the copies that this node has of a lost one its own messages, in its `epoch`. Returns how many there were.
    async fn adopt_copies(
        &self,
        state: &ClusterState,
        (primary, ended): (u64, u64),
        epoch: u64,
    ) -> Result<u64, SpoolError> {
        // It may have copies from an earlier time as a shadow: they are outdated.
        if !keeps_copies(state, self.node_id(), primary, ended) {
            return Ok(0);
        }
        let (owner, from) = (CopyOwner { node_id: primary, epoch: ended }, name_of(state, primary));
        let adopted = self.deps.spool.copies().adopt(owner, &from, epoch).await?;
        self.note_taken_over(adopted, &from);
        Ok(adopted)
    }

    /// Fetches what other nodes have of one epoch of a lost node. Returns whether that is everything, and another node
    /// has copies of it.
    async fn collect_all(
        &self,
        state: &ClusterState,
        (primary, ended): (u64, u64),
        epoch: u64,
        progress: &mut Progress,
    ) -> Result<bool, TakeoverError> {
        let takeover = state.takeovers().find(|(of, takeover)| *of == primary && takeover.epoch == ended);
        let Some((_, takeover)) = takeover else { return Ok(false) };
        let mut is_everything = true;
        for &holder in takeover.other_holders.iter().filter(|holder| **holder != self.node_id()) {
            let key = (primary, ended, holder);
            if progress.collected.contains(&key) {
                continue;
            }
            is_everything = false;
            let Some(member) = state.members.get(&holder).map(|found| &found.value) else { continue };
            if progress.paused.get(&holder).is_some_and(|until_ms| uptime_ms() < *until_ms) {
                continue;
            }
            let (owner, began_ms) = (CopyOwner { node_id: primary, epoch: ended }, uptime_ms());
            match self.collect(owner, &member.rpc_address, &member.name, epoch).await {
                Ok(true) => {
                    progress.collected.insert(key);
                    continue;
                }
                Ok(false) => {}
                Err(TakeoverError::Spool(error)) => return Err(error.into()),
                Err(error) => {
                    tracing::debug!(node = member.name, %error, "a node that may have messages of a lost one did not answer");
                }
            }
            let now_ms = uptime_ms();
            let pause_ms = now_ms.saturating_sub(began_ms).clamp(HOLDER_PAUSE_MIN_MS, HOLDER_PAUSE_MAX_MS);
            progress.paused.insert(holder, now_ms + pause_ms);
        }
        if is_everything {
            self.collected().insert((primary, ended));
        }
        // The other holders delete what they have after this.
        let has_shadow = state.shadow_assignment(self.node_id()).is_some_and(|found| found.shadow.is_some());
        let is_copied = if has_shadow { self.is_complete(state) } else { !wants_copies(state) };
        // A copy may have been stored while the first ones were taken over.
        if !is_everything || !is_copied || self.adopt_copies(state, (primary, ended), epoch).await? > 0 {
            return Ok(false);
        }
        // Each message was read for its copy by now, so the damaged ones are known.
        if self.deps.spool.stats().quarantined > 0 && progress.asked_again.insert((primary, ended)) {
            progress.collected.retain(|(of, epoch, _)| (*of, *epoch) != (primary, ended));
            return Ok(false);
        }
        if keeps_copies(state, self.node_id(), primary, ended) {
            self.deps.spool.copies().quarantine_incomplete(CopyOwner { node_id: primary, epoch: ended }).await?;
        }
        Ok(true)
    }

    fn note_taken_over(&self, messages: u64, from: &str) {
        if messages == 0 {
            return;
        }
        tracing::info!(messages, from, "messages of a lost node were taken over");
        counter!(TAKEN_OVER_TOTAL).increment(messages);
        // They have no copy yet.
        self.note_change();
    }

    /// Fetches from a node what it has of `owner`'s messages and this node lacks. Returns false if it is not ready.
    async fn collect(&self, owner: CopyOwner, address: &str, name: &str, epoch: u64) -> Result<bool, TakeoverError> {
        let mut client = self.client(address, name);
        let (mut after, mut has_all) = (0, true);
        loop {
            let request = pb::ListCopiesRequest { primary: owner.node_id, epoch: owner.epoch, after };
            let reply = tokio::time::timeout(PAGE_TIMEOUT, client.list_copies(request)).await;
            let reply = reply.map_err(|_| TakeoverError::Timeout)??.into_inner();
            if !reply.is_ready {
                return Ok(false);
            }
            let entries: Vec<CopyEntry> = reply.entries.iter().map(wire::read_entry).collect();
            let fates = self.deps.spool.copies().fates(entries.iter().map(|entry| entry.id).collect()).await?;
            let missing: BTreeSet<MessageId> =
                fates.into_iter().filter(|found| self.is_missing(*found)).map(|(id, _)| id).collect();
            let wanted: Vec<CopyEntry> = entries.into_iter().filter(|entry| missing.contains(&entry.id)).collect();
            for part in wanted.chunks(FETCHED_AT_ONCE) {
                let fetched = match self.fetch(&mut client, owner.node_id, part, name, epoch).await {
                    // One that cannot be read must not hold up those after it.
                    Err(TakeoverError::Timeout) => {
                        has_all = false;
                        continue;
                    }
                    fetched => fetched?,
                };
                self.note_taken_over(fetched, name);
                // A node that stops ends its answer early, and one message may be unreadable there.
                has_all &= self.has_all(part).await?;
            }
            match reply.next {
                Some(next) => after = next,
                None => return Ok(has_all),
            }
        }
    }

    /// Whether a message is worth fetching from another node.
    fn is_missing(&self, (id, fate): (MessageId, MessageFate)) -> bool {
        match fate {
            MessageFate::Unknown => true,
            MessageFate::Damaged => !self.was_repaired(id),
            MessageFate::Here | MessageFate::Finished => false,
        }
    }

    /// Whether none of these messages is left to fetch.
    pub(super) async fn has_all(&self, entries: &[CopyEntry]) -> Result<bool, SpoolError> {
        let fates = self.deps.spool.copies().fates(entries.iter().map(|entry| entry.id).collect()).await?;
        Ok(!fates.into_iter().any(|found| self.is_missing(found)))
    }

    /// Fetches messages of `primary` from another node and queues them here, in this node's `epoch`. Returns how many
    /// were missing.
    pub(super) async fn fetch(
        &self,
        client: &mut ShadowClient<Channel>,
        primary: u64,
        entries: &[CopyEntry],
        from: &str,
        epoch: u64,
    ) -> Result<u64, TakeoverError> {
        let fates = self.deps.spool.copies().fates(entries.iter().map(|entry| entry.id).collect()).await?;
        let damaged: BTreeSet<MessageId> =
            fates.into_iter().filter(|(_, fate)| *fate == MessageFate::Damaged).map(|(id, _)| id).collect();
        let request = pb::FetchCopiesRequest { primary, entries: entries.iter().map(wire::entry).collect() };
        let call = tokio::time::timeout(PART_TIMEOUT, client.fetch_copies(request)).await;
        let mut parts = call.map_err(|_| TakeoverError::Timeout)??.into_inner();
        let mut fetched = 0;
        loop {
            let part =
                tokio::time::timeout(PART_TIMEOUT, parts.message()).await.map_err(|_| TakeoverError::Timeout)??;
            let Some(part) = part else { return Ok(fetched) };
            let part = wire::read_part(part);
            let ended = part.ended_message();
            fetched += u64::from(self.deps.spool.copies().adopt_part(part, from, epoch).await?);
            self.repaired
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend(ended.filter(|id| damaged.contains(id)));
        }
    }
}
