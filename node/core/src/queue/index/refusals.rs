//! What refusals that are not about a message mean for the other messages of its destination.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use posthouse_runtime::clock::rfc3339;
use posthouse_storage::spool::MessageId;

use super::{Job, NextAttempt, QueueIndex};
use crate::queue::scheduling::destinations::{DestinationId, RouteBlock};
use crate::queue::scheduling::failure_watch::{FailureWatch, MailScope};
use crate::queue::scheduling::refusal::Refusal;
use crate::queue::{MessageState, ShareTotals};

/// Why a message that is due is not tried.
pub(in crate::queue) struct Obstacle {
    pub(in crate::queue) reason: String,
    /// When mail like it is tried next, if that is known.
    pub(in crate::queue) next_ms: Option<i64>,
}

impl QueueIndex {
    /// The next hop of `job` asked for fewer connections or messages at a time.
    pub(in crate::queue) fn slow_down(&mut self, job: &Job, refusal: Refusal, now_ms: i64) {
        if self.has_route_of(job) {
            self.destinations.slow_down(job.destination, refusal, job.began, now_ms);
        }
    }

    pub(in crate::queue) fn end_long_pause(&mut self, job: &Job, now_ms: i64) -> bool {
        self.has_route_of(job) && self.destinations.end_long_pause(job.destination, now_ms)
    }

    /// The next hop accepted the message of `job`, or refused it for a reason of its own.
    pub(in crate::queue) fn keep_pace(&mut self, job: &Job, now_ms: i64) {
        self.destinations.keep_pace(job.destination, job.began, now_ms);
    }

    /// Tells the watch of the smart hosts of `job` about their replies. `None` on a route by MX, and after a change of
    /// the route.
    pub(in crate::queue) fn watch<T>(&mut self, job: &Job, tell: impl FnOnce(&mut FailureWatch) -> T) -> Option<T> {
        if job.mx_domain.is_some() || !self.has_route_of(job) {
            return None;
        }
        self.destinations.watch(job.destination, tell)
    }

    /// An attempt that began before its route was changed says nothing about the new route.
    fn has_route_of(&self, job: &Job) -> bool {
        self.destinations.has_route(job.destination, job.route.as_ref())
    }

    pub(super) fn scope(&self, id: MessageId, destination: DestinationId) -> Option<MailScope> {
        let entry = self.messages.get(&id)?;
        Some(entry.scope(destination, self.origins.get(entry.origin)?, &self.domains))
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

    /// Makes the message of `job` due when its attempt ends.
    pub(in crate::queue) fn retry_at_once(&mut self, job: &Job) {
        let parts = self.messages.get_mut(&job.id).into_iter().flat_map(|entry| &mut entry.parts);
        for part in parts.filter(|part| part.destination == job.destination) {
            part.rerouted |= part.state == MessageState::Active;
        }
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

    /// Prepares for new attempts: queues the probes of messages that are kept back, and takes this node's shares of the routes'
    /// totals.
    pub(in crate::queue) fn refresh_limits(&mut self, share: &ShareTotals, now_ms: i64) {
        self.destinations.queue_probes(now_ms);
        self.destinations.share_totals(share, now_ms);
    }

    /// Why a message that is ready waits, if its next hop hangs, or refused others before it.
    pub(in crate::queue) fn obstacle(&self, id: MessageId, now_ms: i64) -> Option<Obstacle> {
        let entry = self.messages.get(&id)?;
        let mut in_use = entry.parts.iter().filter_map(|part| self.destinations.get(part.destination_in_use()?));
        if let Some(reason) = in_use.find_map(|destination| destination.hanging.cause.clone()) {
            return Some(Obstacle { reason, next_ms: None });
        }
        let ready = entry.parts.iter().filter(|part| part.state == MessageState::Ready);
        let ready: BTreeSet<DestinationId> = ready.map(|part| part.destination).collect();
        if let Some(limit) = ready.iter().find_map(|one| self.destinations.get(*one)?.daily_limit()) {
            return Some(Obstacle { reason: limit, next_ms: None });
        }
        let (refusal, next_ms) = ready.into_iter().find_map(|one| {
            let destination = self.destinations.get(one).filter(|destination| destination.is_limited())?;
            destination.obstacle(&self.scope(id, one)?, now_ms)
        })?;
        let reason = refusal.with_details(&match next_ms {
            Some(next_ms) => format!("next attempt at {}", rfc3339(next_ms)),
            None => "it is sent in turn".to_owned(),
        });
        Some(Obstacle { reason, next_ms })
    }
}
