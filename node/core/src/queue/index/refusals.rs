//! What refusals that are not about a message mean for the others: those of the same destination, or of the same
//! sender.

use std::cmp::Reverse;

use posthouse_outbound::ReplyMeaning;
use posthouse_runtime::clock::rfc3339;
use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::MessageId;

use super::{Job, NextAttempt, QueueIndex};
use crate::queue::scheduling::destinations::RouteBlock;
use crate::queue::scheduling::failure_watch::FailureWatch;
use crate::queue::scheduling::refusal::Refusal;
use crate::queue::{MessageState, ShareTotals};

impl QueueIndex {
    /// The next hop refused the message of `job` for a reason of ours. Returns whether an administrator should know.
    pub(in crate::queue) fn note_refusal(
        &mut self,
        job: &Job,
        sender: &ReversePath,
        next_hop: &str,
        meaning: ReplyMeaning,
        now_ms: i64,
    ) -> bool {
        // An attempt that began before the route was changed says nothing about the new one.
        if !self.destinations.has_route(job.destination, job.route.as_ref()) {
            return false;
        }
        let refusal = Refusal::new(next_hop, meaning);
        self.destinations.note_refusal(job.destination, (sender, job.id), refusal, job.began, now_ms)
    }

    /// The next hop accepted the message of `job`, or refused it for a reason of its own. Returns whether other
    /// messages waited for that.
    pub(in crate::queue) fn note_accepted(&mut self, job: &Job, sender: &ReversePath, now_ms: i64) -> bool {
        self.destinations.note_accepted(job.destination, sender, job.began, now_ms)
    }

    /// What the smart hosts of `job` have replied so far. `None` on a route by MX, and after a change of the route.
    pub(in crate::queue) fn watch(&mut self, job: &Job) -> Option<&mut FailureWatch> {
        let is_current = job.mx_domain.is_none() && self.destinations.has_route(job.destination, job.route.as_ref());
        self.destinations.watch(job.destination).filter(|_| is_current)
    }

    pub(in crate::queue) fn blocks(&self, now_ms: i64) -> Vec<RouteBlock> {
        self.destinations.blocks(now_ms)
    }

    pub(in crate::queue) fn count_recipients(&mut self, job: &Job, recipients: usize) {
        self.destinations.count_recipients(job.destination, u32::try_from(recipients).unwrap_or(u32::MAX));
    }

    /// Queues the message of `job` again, as if it had not been tried.
    pub(in crate::queue) fn requeue_job(&mut self, job: &Job, now_ms: i64) {
        self.finish_job(job, job.domains.iter().map(|domain| (domain.clone(), Some(NextAttempt::at(now_ms)))));
    }

    /// Makes the refused messages due whose turn as a probe has come.
    pub(super) fn probe_refused(&mut self, now_ms: i64) {
        let Self { destinations, messages, due, .. } = self;
        destinations.probe_refused(now_ms, |destination, id| {
            let (parts, mut is_sent) = (messages.get_mut(&id).into_iter().flat_map(|entry| &mut entry.parts), false);
            for part in parts.filter(|part| part.destination == destination && part.state != MessageState::Held) {
                // The refusal of an active message is still being stored.
                part.rerouted |= part.state == MessageState::Active;
                (part.due_ms, is_sent) = (part.due_ms.min(now_ms), true);
            }
            due.extend(is_sent.then_some(Reverse((now_ms, id))));
            is_sent
        });
    }

    /// Prepares for new attempts: queues the probes of held senders, and takes this node's shares of the routes'
    /// totals.
    pub(in crate::queue) fn refresh_limits(&mut self, share: &ShareTotals, now_ms: i64) {
        self.destinations.queue_probes(now_ms);
        self.destinations.share_totals(share, now_ms);
    }

    /// Why a message that is ready waits, if its next hop refused others before it.
    pub(in crate::queue) fn obstacle(&self, id: MessageId, now_ms: i64) -> Option<String> {
        let entry = self.messages.get(&id)?;
        let sender = &self.origins.get(entry.origin)?.sender;
        let mut ready = entry.parts.iter().filter(|part| part.state == MessageState::Ready);
        if let Some(limit) = ready.clone().find_map(|part| self.destinations.get(part.destination)?.daily_limit()) {
            return Some(limit);
        }
        let (refusal, next_ms) =
            ready.find_map(|part| self.destinations.get(part.destination)?.obstacle(sender, now_ms))?;
        Some(refusal.with_details(&match next_ms {
            Some(next_ms) => format!("next attempt at {}", rfc3339(next_ms)),
            None => "it is sent in turn".to_owned(),
        }))
    }
}
