//! Reconciles ids between this node and another one that the state lists as having its messages: the shadow, or a holder
//! in a takeover. What this node lacks or has damaged is fetched. The shadow also gets what it lacks, and the ends.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::counter;
use posthouse_proto::v1 as pb;
use posthouse_runtime::system::small_in_simulation;
use posthouse_storage::spool::{CopyEntry, CopyOwner, FinishedMessage, MessageFate, MessageId, SpoolError};

use super::peer::{CallError, Peer, within};
use super::standing::ask_holders;
use super::{Shared, TAKEN_OVER_TOTAL, wire};

/// Messages of this node that are compared at a time.
const PAGE_ENTRIES: usize = small_in_simulation(10_000, 7);
/// Messages sent at a time. New messages go between them.
const SENT_AT_ONCE: usize = small_in_simulation(200, 4);
/// Messages fetched with one call.
const FETCHED_AT_ONCE: usize = small_in_simulation(500, 3);
/// Pause between two pages: new messages come first.
const PAGE_PAUSE: Duration = Duration::from_millis(50);
/// Time for a page from the shadow, which may be behind a slow link full of new messages...
const SHADOW_PAGE_MAX: Duration = Duration::from_secs(30);
/// ...and from a holder, which holds up other holders while it is silent.
const HOLDER_PAGE_MAX: Duration = Duration::from_secs(5);
/// Time for the next part of a message.
const PART_MAX: Duration = Duration::from_secs(30);

impl Shared {
    /// Reconciles the copies that `peer` has of the messages of `owner`, which this node delivers in its `epoch`.
    /// Returns whether nothing is missing on either side now.
    pub(super) async fn reconcile(&self, peer: &mut Peer, owner: CopyOwner, epoch: u64) -> Result<bool, CallError> {
        let (copies, is_shadow) = (self.deps.spool.copies(), owner == CopyOwner { node_id: self.node_id(), epoch });
        let (mut after, mut is_everything, mut reported) = (MessageId(0), true, Vec::new());
        loop {
            let request = pb::ListCopiesRequest { primary: owner.node_id, epoch: owner.epoch, after: after.0 };
            let time_max = if is_shadow { SHADOW_PAGE_MAX } else { HOLDER_PAGE_MAX };
            let reply = within(time_max, peer.client.list_copies(request)).await?.into_inner();
            if !reply.is_ready {
                return Err(CallError::NotReady);
            }
            let mut there: BTreeMap<MessageId, CopyEntry> =
                reply.entries.iter().map(wire::read_entry).map(|one| (one.id, one)).collect();
            let (mut until, mut missing) = (reply.next.map_or(MessageId(u64::MAX), MessageId), Vec::new());
            if is_shadow {
                // A frame leaves before this disk has it, so the shadow may list a message that is being written.
                copies.await_writes().await?;
                let mut own = copies.list_own(after, until, PAGE_ENTRIES).await?;
                until = own.get(PAGE_ENTRIES - 1).map_or(until, |last| last.id);
                there.retain(|id, _| *id <= until);
                // Older messages belong to a successor. A new copy would give them a second owner at the next takeover.
                own.retain(|one| one.epoch >= epoch);
                let differs = |one: &CopyEntry| there.remove(&one.id).is_none_or(|copy| copy.digest != one.digest);
                missing = own.into_iter().filter(differs).map(|one| one.id).collect();
            }
            let (mut finished, mut lost) = (Vec::new(), Vec::new());
            for (copy, fate) in there.values().zip(copies.fates(there.keys().copied().collect()).await?) {
                let end = FinishedMessage::new(copy.id, copy.chunks, copy.length);
                match fate {
                    MessageFate::Unknown | MessageFate::Damaged => lost.push(*copy),
                    MessageFate::Finished if is_shadow => finished.push(end),
                    MessageFate::Reported { is_queued: true } if is_shadow => reported.push(end),
                    MessageFate::Reported { is_queued: false } if is_shadow => is_everything = false,
                    MessageFate::Here | MessageFate::Finished | MessageFate::Reported { .. } => {}
                }
            }
            if is_shadow {
                // First, because they make room.
                copies.send(Vec::new(), finished).await?;
                is_everything &= self.send(&missing).await?;
            }
            is_everything &= self.fetch_lost(peer, owner, &lost, epoch).await?;
            if until == MessageId(u64::MAX) {
                break;
            }
            after = until;
            tokio::time::sleep(PAGE_PAUSE).await;
        }
        if is_shadow && is_everything {
            // Only now the shadow has the reports for which these copies stood.
            copies.note_reconciled();
            copies.send(Vec::new(), reported).await?;
            self.send_tombstones().await?;
        }
        Ok(is_everything)
    }

    /// Sends messages to the shadow, before each part those for which clients wait. Returns whether all were sent.
    pub(super) async fn send(&self, ids: &[MessageId]) -> Result<bool, SpoolError> {
        let copies = self.deps.spool.copies();
        let mut is_everything = copies.send(copies.unsent(), Vec::new()).await?;
        for part in ids.chunks(SENT_AT_ONCE) {
            is_everything &= copies.send([&copies.unsent(), part].concat(), Vec::new()).await?;
        }
        Ok(is_everything)
    }

    /// Sends all tombstones, also those from other nodes, so that they outlive this node.
    async fn send_tombstones(&self) -> Result<(), SpoolError> {
        let (copies, mut after) = (self.deps.spool.copies(), Some(MessageId(0)));
        while let Some(first) = after {
            let (mut page, next) = copies.noted_ends(first).await?;
            // An old data directory or an administrator may have queued a message again. It keeps its copy.
            let mut fates = copies.fates(page.clone()).await?.into_iter();
            page.retain(|_| fates.next() != Some(MessageFate::Here));
            let ends = page.into_iter().map(|id| FinishedMessage::new(id, 0, 0));
            copies.send(Vec::new(), ends.collect()).await?;
            after = next;
        }
        Ok(())
    }

    /// Fetches messages that this node lacks or has damaged. Returns whether it has them all now.
    async fn fetch_lost(
        &self,
        peer: &mut Peer,
        owner: CopyOwner,
        lost: &[CopyEntry],
        epoch: u64,
    ) -> Result<bool, CallError> {
        if lost.is_empty() {
            return Ok(true);
        }
        let state = &self.deps.raft.current_view().state;
        let (mut holders, mut has_all) = (self.other_holders(state, (owner.node_id, owner.epoch)), true);
        holders.retain(|holder| holder.id != peer.id);
        for part in lost.chunks(FETCHED_AT_ONCE) {
            // The copy of a message that has ended waits for its receipt.
            let told = ask_holders(state, &mut holders, &part.iter().map(|entry| entry.id).collect::<Vec<_>>()).await;
            let part: Vec<CopyEntry> =
                part.iter().zip(told).filter_map(|(one, told)| told.end.is_none().then_some(*one)).collect();
            let request =
                pb::FetchCopiesRequest { primary: owner.node_id, entries: part.iter().map(wire::entry).collect() };
            match self.fetch(peer, request, Some(epoch)).await {
                // A message that cannot be read there must not hold up those after it.
                Ok(()) | Err(CallError::Timeout) => {}
                Err(error) => return Err(error),
            }
            // A node that stops ends its answer early, and a damaged message is left out.
            let fates = self.deps.spool.copies().fates(part.iter().map(|entry| entry.id).collect()).await?;
            has_all &= !fates.iter().any(|fate| matches!(fate, MessageFate::Unknown | MessageFate::Damaged));
        }
        Ok(has_all)
    }

    /// Fetches messages. With an `epoch` they are queued here; without, only their content is replaced.
    pub(super) async fn fetch(
        &self,
        peer: &mut Peer,
        request: pb::FetchCopiesRequest,
        epoch: Option<u64>,
    ) -> Result<(), CallError> {
        let mut queued = 0;
        let fetched = async {
            let mut parts = within(PART_MAX, peer.client.fetch_copies(request)).await?.into_inner();
            while let Some(part) = within(PART_MAX, parts.message()).await? {
                queued +=
                    u64::from(self.deps.spool.copies().store_part(wire::read_part(part), &peer.name, epoch).await?);
            }
            Ok(())
        }
        .await;
        self.note_adopted(queued, &peer.name);
        fetched
    }

    /// Counts messages that this node has queued from a record of another node.
    pub(super) fn note_adopted(&self, messages: u64, from: &str) {
        if messages > 0 {
            tracing::info!(messages, from, "messages of a lost node were taken over");
            counter!(TAKEN_OVER_TOTAL).increment(messages);
            // They have no copy yet.
            self.note_change();
        }
    }
}
