//! Records that the state does not list, and damaged records. This node asks all members about each, and does what
//! [`judge`] decides: deletes it on a receipt, mends it, queues or quarantines it, or reports it to its sender.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::shadow::{
    Claim, DELIVERY_LEASE, Receipt, Replacements, Standing, Verdict, assignment_digest, deliverer_of, judge,
};
use posthouse_policy::state::{ClusterState, Loss};
use posthouse_proto::v1 as pb;
use posthouse_runtime::system::small_in_simulation;
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{
    CopyOwner, Disposal, MessageFate, MessageId, QuarantineReason, RecordKey, Spool, SpoolError, UnknownCopy,
};
use tokio::time::Instant;

use super::peer::{CallError, Peer};
use super::standing::{Answer, Own, ask};
use super::{Shared, wire};

/// How often it is checked whether there is a reason for a round.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a round that has left something open doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// It is at least so many times as long as the round, which reads all that it asks about.
const PAUSE_TIMES: u32 = 4;
/// Without a reason there is a round at this interval.
const ROUND_INTERVAL: Duration = Duration::from_secs(600);
/// Messages, and their bytes, that are asked about at once.
const PAGE_ENTRIES: usize = small_in_simulation(500, 6);
const PAGE_BYTES: u64 = 32 << 20;
/// The same of those that wait for an administrator. Their size is not known.
const PARKED_AT_ONCE: usize = 20;
/// Time for the first answer of a member, which may lie behind a slow link, and for the answer about a page.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(3);
const PAGE_MAX: Duration = Duration::from_secs(30);
/// For so long no member must have a message whole before its sender is told: a read error may pass.
const BEYOND_REPAIR_AFTER: Duration = Duration::from_secs(30);
/// How often the members are asked about the replacements of replacements. A longer chain counts as lost.
const REPLACED_TIMES_MAX: usize = 16;
/// How often tombstones are looked at.
const FORGET_INTERVAL: Duration = Duration::from_secs(30);
const FOREIGN: RecordKey = RecordKey::Copy(CopyOwner::FOREIGN);

/// What the last round has left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// The digest of the assignments under which it ran.
    pub(super) asked_under: Option<u64>,
    /// The damage with which it began.
    pub(super) asked_about: (usize, u64),
    /// The digest again, if no record waits for a receipt.
    pub(super) settled_under: Option<u64>,
    /// Messages that this node has, and that no member is known to own whole.
    pub unclaimed: u64,
    /// Messages and copies that are damaged, and not mended yet.
    pub damaged: u64,
    /// Messages in quarantine whose senders were told.
    pub beyond_repair: Vec<MessageId>,
}

impl Leftovers {
    /// No member is known to have the records that the disk has brought. They stay unclaimed if a fault prevents the round.
    pub(super) fn before_first_round(spool: &Spool) -> Self {
        Self { unclaimed: spool.copies().brought(), ..Self::default() }
    }
}

/// One round of questions.
struct Round<'a> {
    shared: &'a Shared,
    state: &'a ClusterState,
    epoch: u64,
    /// The members that have answered so far.
    peers: Vec<Peer>,
    left: Leftovers,
    /// Primaries whose connection ends after the round, so that they compare their copies again.
    to_compare: BTreeSet<u64>,
    /// Whether the next round may do more.
    is_open: bool,
    /// Since when each damaged message has had no whole record, as far as rounds have seen it.
    hopeless_since: &'a mut BTreeMap<MessageId, Instant>,
}

pub(super) async fn run(shared: Arc<Shared>) {
    let (mut hopeless_since, mut known) = (BTreeMap::new(), None);
    let (mut pause, mut due_at) = (CHECK_INTERVAL, Instant::now());
    loop {
        tick(CHECK_INTERVAL).await;
        let (view, spool, began) = (shared.deps.raft.current_view(), &shared.deps.spool, Instant::now());
        let (state, epoch) = (&view.state, spool.copies().epoch());
        let (flawed, quarantined) = (spool.copies().flawed(), spool.stats().quarantined);
        let asked_about = (flawed.len(), quarantined);
        let reasons = Some((assignment_digest(state), flawed, quarantined));
        if known != reasons {
            (known, pause, due_at) = (reasons, CHECK_INTERVAL, began);
        }
        if spool.is_failing() {
            // It stays so until a restart.
            return;
        }
        if began < due_at || !shared.is_confirmed() || !shared.may_take_over(state, epoch) {
            continue;
        }
        let left = Leftovers { asked_under: Some(assignment_digest(state)), asked_about, ..Leftovers::default() };
        let (peers, to_compare, hopeless_since) = (Vec::new(), BTreeSet::new(), &mut hopeless_since);
        let mut round =
            Round { shared: &shared, state, epoch, peers, left, to_compare, is_open: false, hopeless_since };
        let ended = round.run().await;
        round.to_compare.iter().for_each(|primary| _ = shared.begin_receiving(*primary));
        match ended {
            // The round has passed over what the disk could not read or queue.
            Ok(()) if spool.is_failing() => {}
            Ok(()) => *shared.leftovers() = round.left,
            Err(CallError::Spool(SpoolError::Reassigned | SpoolError::TakenOver)) => round.is_open = true,
            Err(error) => {
                tracing::warn!(%error, "records that are left over or damaged wait for the next attempt");
                round.is_open = true;
            }
        }
        pause = (pause * 2).min(PAUSE_MAX);
        let rest = began.elapsed().saturating_sub(FIRST_ANSWER_MAX).saturating_mul(PAUSE_TIMES);
        due_at = Instant::now() + if round.is_open { rest.clamp(pause, ROUND_INTERVAL) } else { ROUND_INTERVAL };
    }
}

impl Round<'_> {
    async fn run(&mut self) -> Result<(), CallError> {
        let (spool, id) = (&self.shared.deps.spool, self.shared.node_id());
        let (mut damaged, mut parked, mut owners) = (spool.copies().flawed(), Vec::new(), Vec::new());
        for entry in spool.quarantine().entries().await.unwrap_or_default() {
            match entry.reason {
                QuarantineReason::Unknown(_) => parked.push(entry.id),
                QuarantineReason::BeyondRepair(_) => self.left.beyond_repair.push(entry.id),
                QuarantineReason::Crashed { .. } | QuarantineReason::Damaged(_) => damaged.push(entry.id),
            }
        }
        damaged.sort();
        damaged.dedup();
        self.hopeless_since.retain(|id, _| damaged.binary_search(id).is_ok());
        owners.extend(spool.copies().count().await?.into_keys());
        owners.retain(|owner| deliverer_of(self.state, id, owner.node_id, owner.epoch).is_none());
        self.left.settled_under = self.left.asked_under;
        if damaged.is_empty() && parked.is_empty() && owners.is_empty() {
            return Ok(());
        }
        self.peers = self.shared.other_members(self.state);
        ask(self.state, &mut self.peers, (&[], true), FIRST_ANSWER_MAX).await;
        // One at a time, because their size is not known.
        for id in &damaged {
            self.settle(vec![*id]).await?;
        }
        for owner in owners {
            let mut after = MessageId(0);
            loop {
                let (page, _) = spool.copies().list(owner, after, PAGE_ENTRIES).await?;
                let mut bytes = 0;
                let fitting = page.iter().take_while(|entry| {
                    let fits = bytes < PAGE_BYTES;
                    bytes += entry.length;
                    fits
                });
                let mut ids: Vec<MessageId> = fitting.map(|entry| entry.id).collect();
                let Some(last) = ids.last().copied() else { break };
                ids.retain(|id| damaged.binary_search(id).is_err());
                self.settle(ids).await?;
                after = last;
            }
        }
        for page in parked.chunks(PARKED_AT_ONCE) {
            self.settle(page.to_vec()).await?;
        }
        Ok(())
    }

    /// Asks all members about some messages, and acts on the answers.
    async fn settle(&mut self, ids: Vec<MessageId>) -> Result<(), CallError> {
        self.check_assignments()?;
        let (shared, state) = (self.shared, self.state);
        let all_own = shared.examine(state, ids.clone(), true).await;
        let mut answers = ask(state, &mut self.peers, (&ids, true), PAGE_MAX).await;
        let (replacements, are_all_found) = self.find_replacements(named(&all_own, &answers)).await;
        answers.iter_mut().for_each(|answer| answer.weigh_ends(&ids, &replacements));
        let are_all = self.are_all(&answers) && are_all_found;
        let mut disposals = Vec::new();
        for (index, mut own) in all_own.into_iter().enumerate().filter(|(_, own)| !own.found.records.is_empty()) {
            let others: Vec<Standing> = answers.iter().map(|answer| answer.standing(index)).collect();
            let next = wire::numbers(&own.found.replacements);
            if !next.is_empty() {
                own.standing.claim = replacements.claim(own.found.id.0, &next);
            } else if own.standing.claim == Claim::Ending {
                // The report of this node's own end is stored here.
                own.standing.claim = Claim::Ended;
            }
            let verdict = judge(&own.standing, !own.leftovers.is_empty(), &others, are_all);
            debug_assert!(
                verdict != Verdict::Adopt && verdict != Verdict::BeyondRepair || are_all,
                "silence is no answer"
            );
            debug_assert!(
                verdict != Verdict::Delete(Receipt::Whole) || others.iter().chain([&own.standing]).any(vouches),
                "a copy alone is no receipt"
            );
            let disposal = self.act(&own, verdict, &answers, index).await?;
            self.count(&own, verdict);
            disposals.extend(disposal.map(|disposal| (own.found.id, disposal)));
        }
        self.dispose(disposals).await
    }

    /// Whether all other members have answered under these assignments.
    fn are_all(&self, answers: &[Answer]) -> bool {
        answers.iter().filter(|answer| answer.is_current).count() + 1 == self.state.members.len()
    }

    /// Asks all members about the messages that have taken the place of others. Also returns whether all answered.
    async fn find_replacements(&mut self, mut open: BTreeSet<u64>) -> (Replacements, bool) {
        let (mut found, mut are_all) = (BTreeMap::new(), true);
        for _ in 0..REPLACED_TIMES_MAX {
            let ids: Vec<MessageId> = std::mem::take(&mut open).into_iter().map(MessageId).collect();
            for page in ids.chunks(PAGE_ENTRIES) {
                let all_own = self.shared.examine(self.state, page.to_vec(), true).await;
                let answers = ask(self.state, &mut self.peers, (page, true), PAGE_MAX).await;
                are_all &= self.are_all(&answers);
                open.extend(named(&all_own, &answers));
                for (index, own) in all_own.iter().enumerate() {
                    found.insert(own.found.id.0, standings(own, &answers, index));
                }
            }
            open.retain(|id| !found.contains_key(id));
        }
        (Replacements::judge(self.shared.node_id(), &found), are_all)
    }

    /// Does what needs the network or the queue, for the message at `index` of the answers. Returns what the spool is
    /// to do.
    async fn act(
        &mut self,
        own: &Own,
        verdict: Verdict,
        answers: &[Answer],
        index: usize,
    ) -> Result<Option<Disposal>, CallError> {
        let (shared, id) = (self.shared, own.found.id);
        if verdict != Verdict::BeyondRepair && own.standing.claim == Claim::Owns {
            self.hopeless_since.remove(&id);
        }
        match verdict {
            Verdict::Delete(Receipt::Whole) => return Ok(Some(Disposal::Delete(own.leftovers.clone()))),
            Verdict::Delete(Receipt::Ended) => {
                // The tombstone here must say no more than the end on which it rests.
                let ends = standings(own, answers, index).into_iter();
                let ends = ends.filter(|(one, _)| matches!(one.claim, Claim::Ended | Claim::Unreported));
                let best = ends.min_by_key(|(one, next)| (one.claim != Claim::Ended, next.len()));
                return Ok(Some(Disposal::End(best.into_iter().flat_map(|(_, next)| next).map(MessageId).collect())));
            }
            Verdict::Park => return Ok(Some(Disposal::Park(best_record(own), UnknownCopy::ReplacementLost))),
            Verdict::Adopt => return self.adoption(own, answers).await.map(Some),
            Verdict::Rest if own.found.fate == MessageFate::Damaged && own.standing.claim == Claim::Owns => {
                tracing::info!(message.id = %id, "damaged message mended");
                return Ok(Some(Disposal::Adopt(RecordKey::Quarantined)));
            }
            Verdict::MendFrom(node) => {
                let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == node) else { return Ok(None) };
                let request = pb::FetchCopiesRequest {
                    primary: 0,
                    entries: vec![pb::CopyEntry { id: id.0, ..Default::default() }],
                };
                let detail = format!("from {}", peer.name);
                match shared.fetch(peer, request, None).await {
                    Ok(()) => tracing::info!(message.id = %id, detail, "damaged content was fetched again"),
                    Err(error) => {
                        tracing::warn!(message.id = %id, detail, %error, "damaged content could not be fetched")
                    }
                }
                // If its record is damaged, the primary must send it.
                if !shared.deps.spool.copies().examine(vec![id], true).await.iter().all(|found| found.is_whole) {
                    self.compare_later(own.standing.claim);
                }
            }
            Verdict::BeyondRepair => {
                let since = *self.hopeless_since.entry(id).or_insert_with(Instant::now);
                if since.elapsed() >= BEYOND_REPAIR_AFTER && shared.deps.lease.is_valid() {
                    shared.deps.queue.report_damaged(id).await?;
                }
            }
            // A comparison makes the primary send a damaged copy again.
            Verdict::Wait if !own.standing.is_whole && own.standing.claim != Claim::Owns => {
                if self.hopeless_since.insert(id, Instant::now()).is_none() {
                    self.compare_later(own.standing.claim);
                }
            }
            Verdict::Rest | Verdict::Wait => {}
        }
        Ok(None)
    }

    fn compare_later(&mut self, claim: Claim) {
        if let Claim::Shadows(primary) = claim {
            self.to_compare.insert(primary);
        }
    }

    /// Queues the best record of a message, unless it may have ended without any member knowing of it. That concerns only
    /// records that a disk has brought: tombstones wait for the records that a member has stored as a member.
    async fn adoption(&self, own: &Own, answers: &[Answer]) -> Result<Disposal, CallError> {
        let key = best_record(own);
        let is_brought = |key| matches!(key, RecordKey::Copy(owner) if owner.is_brought() || key == FOREIGN);
        if !own.found.records.iter().all(|record| is_brought(record.key)) {
            return Ok(Disposal::Adopt(key));
        }

        let mut tracked_from = answers.iter().map(|answer| answer.tracked_from).max();
        if own.standing.wants_copy {
            // It may have ended on the disk that this machine had meanwhile.
            tracked_from = tracked_from.max(Some(self.shared.deps.spool.copies().displaced_at().await?));
        }
        // Or on this disk, before an older copy of it was put back.
        tracked_from = tracked_from.max(Some(self.shared.deps.spool.copies().gone_back_at().await?));
        // No other node has had a turn at the messages of a disk that was dropped with its holder.
        let is_own = |loss: &&Loss| loss.primary.spool_id == self.shared.spool_id && !loss.is_taken_over;
        let is_untouched = |id| self.state.losses().filter(is_own).any(|loss| loss.primary.node_id == id);
        Ok(match key {
            FOREIGN => Disposal::Park(key, UnknownCopy::FromAnotherCluster),
            RecordKey::Copy(owner) if !is_untouched(owner.node_id) && Some(own.found.id) < tracked_from => {
                Disposal::Park(key, UnknownCopy::OlderThanTracking)
            }
            _ => Disposal::Adopt(key),
        })
    }

    fn count(&mut self, own: &Own, verdict: Verdict) {
        let (is_parked, is_done) = (
            own.standing.claim == Claim::Parked,
            matches!(verdict, Verdict::Delete(_) | Verdict::Adopt | Verdict::Park),
        );
        let is_left = !own.leftovers.is_empty() && !is_done;
        self.is_open |= is_left || !own.standing.is_whole || verdict == Verdict::Adopt;
        if is_parked || is_done {
            return;
        }
        if is_left {
            self.left.settled_under = None;
        }
        self.left.unclaimed += u64::from(is_left && verdict == Verdict::Wait && own.standing.is_whole);
        self.left.damaged += u64::from(!own.standing.is_whole && verdict != Verdict::Rest);
    }

    /// Ends the round when its answers no longer count.
    fn check_assignments(&self) -> Result<(), SpoolError> {
        let is_same = Some(assignment_digest(&self.shared.deps.raft.current_view().state)) == self.left.asked_under;
        if is_same && self.shared.is_confirmed() { Ok(()) } else { Err(SpoolError::Reassigned) }
    }

    async fn dispose(&self, disposals: Vec<(MessageId, Disposal)>) -> Result<(), CallError> {
        let (shared, assignments) = (self.shared, self.left.asked_under);
        if disposals.is_empty() {
            return Ok(());
        }
        self.check_assignments()?;
        let count = |is_meant: fn(&Disposal) -> bool| disposals.iter().filter(|(_, one)| is_meant(one)).count();
        let (deleted, parked) = (
            count(|one| matches!(one, Disposal::Delete(_) | Disposal::End(_))),
            count(|one| matches!(one, Disposal::Park(..))),
        );
        let queued = shared
            .deps
            .spool
            .copies()
            .dispose((self.epoch, assignments), "a record that was left over", disposals)
            .await?;
        if deleted > 0 {
            tracing::info!(messages = deleted, "copies are not needed any more");
        }
        if parked > 0 {
            tracing::warn!(messages = parked, "messages that no member knows wait in quarantine for an administrator");
        }
        if queued > 0 {
            tracing::info!(queued, "messages that no member delivers are queued again");
            shared.note_change();
        }
        Ok(())
    }
}

/// The record that knows most of a message.
fn best_record(own: &Own) -> RecordKey {
    let records = own.found.records.iter();
    let best = records.max_by_key(|one| (one.key != FOREIGN, one.record.as_ref().map(|record| record.events)));
    best.map_or(FOREIGN, |best| best.key)
}

/// What each member says about the message at `index`, with the replacements that it names.
fn standings(own: &Own, answers: &[Answer], index: usize) -> Vec<(Standing, Vec<u64>)> {
    let others = answers.iter().map(|answer| (answer.standing(index), answer.replacements[index].clone()));
    std::iter::once((own.standing, wire::numbers(&own.found.replacements))).chain(others).collect()
}

/// All replacements that the members name.
fn named(all_own: &[Own], answers: &[Answer]) -> BTreeSet<u64> {
    let own = all_own.iter().flat_map(|own| wire::numbers(&own.found.replacements));
    own.chain(answers.iter().flat_map(|answer| answer.replacements.concat())).collect()
}

/// Whether an answer can be part of a receipt for a message that has not ended.
fn vouches(answer: &Standing) -> bool {
    answer.claim == Claim::Owns && answer.is_whole
}

/// Deletes tombstones once no member has a record that could need them.
pub(super) async fn forget_ends(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(FORGET_INTERVAL).await;
        let (copies, mut after) = (shared.deps.spool.copies(), Some(MessageId(0)));
        // Each page is read before the members are asked, so the answers are about these ends.
        while let Some(first) = after
            && let Ok((page, next)) = copies.noted_ends(first).await
            && !page.is_empty()
            && shared.is_all_settled().await
            && copies.forget_ends(page).await.is_ok()
        {
            after = next;
        }
    }
}

impl Shared {
    pub(super) fn leftovers(&self) -> MutexGuard<'_, Leftovers> {
        self.leftovers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a quorum has just confirmed a state with this node as a member. An older state may lack members and
    /// assignments, and the members do not answer a removed node.
    pub(super) fn is_confirmed(&self) -> bool {
        let is_member = self.deps.raft.current_view().state.members.contains_key(&self.node_id());
        is_member && self.deps.raft.state_age().confirmed_ago <= DELIVERY_LEASE
    }

    pub(super) fn other_members(&self, state: &ClusterState) -> Vec<Peer> {
        state.members.keys().filter(|id| **id != self.node_id()).filter_map(|id| self.peer(*id)).collect()
    }

    /// Whether each message is only with its owner and the owner's shadow.
    async fn is_all_settled(&self) -> bool {
        let state = &self.deps.raft.current_view().state;
        let has_others = state
            .shadows
            .values()
            .any(|found| !found.value.former_shadows.is_empty() || !found.value.takeovers.is_empty());
        let has_shadow = state.shadow_assignment(self.node_id()).is_some_and(|found| found.shadow.is_some());
        let is_settled = self.leftovers().settled_under == Some(assignment_digest(state));
        if has_others || !is_settled || has_shadow && !self.is_complete(state) || !self.is_confirmed() {
            return false;
        }
        let answers = ask(state, &mut self.other_members(state), (&[], true), FIRST_ANSWER_MAX).await;
        answers.iter().filter(|answer| answer.is_current && answer.is_settled).count() + 1 == state.members.len()
    }
}
