//! Opens messages for a worker, also the one that is announced to the next hop behind the current one (pipelining).

use std::sync::Arc;

use posthouse_outbound::{Extensions, NextTransaction, Transaction};
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::Domain;
use posthouse_smtp::smtp::client::{FailedAttempt, Phase};
use posthouse_storage::spool::{MessageRecord, StoredMessage};
use tokio::time::Instant;

use super::fence::FinalStep;
use super::idle_connections::is_same_route;
use super::message_body::MessageBody;
use super::new_sender::with_sender;
use super::outgoing::is_sent_unchanged;
use super::transaction::{mx_domain, transaction};
use crate::queue::index::Job;
use crate::queue::results::outcomes::{RecipientIndexes, pending_recipients, retry_at};
use crate::queue::scheduling::destinations::DestinationId;
use crate::queue::shared::QueueShared;

/// Recipients of one transaction at most; the others follow in the next one. Postfix's `smtpd_recipient_limit`: it
/// closes the connection on clients that exceed it by far, before any recipient has the message.
const RECIPIENTS_MAX: u32 = 1000;
/// The limit after a connection was lost during `RCPT`: Cisco firewalls cut it at the 101st recipient.
const RECIPIENTS_AFTER_LOSS: u32 = 100;

/// A message that is ready to be sent to the recipients at `indexes`.
pub(in crate::queue) struct OpenedMessage {
    pub(in crate::queue) record: Arc<MessageRecord>,
    pub(in crate::queue) indexes: RecipientIndexes,
    pub(in crate::queue) body: MessageBody,
}

impl OpenedMessage {
    /// Selects the recipients of `job` for the next transaction; `None` if none is pending.
    ///
    /// Those with the fewest attempts go first. So do those that were cut off because the next hop had deferred too
    /// many others (Postfix's `smtpd_hard_error_limit`): together with the others they would never get the message.
    pub(in crate::queue) fn new(shared: &QueueShared, job: &Job, message: StoredMessage) -> Option<Self> {
        let StoredMessage { mut record, body } = message;
        let mut indexes = pending_recipients(job, &record);
        let fewest_attempts = indexes.iter().map(|&index| record.recipients[index].attempts).min();
        indexes.retain(|&index| Some(record.recipients[index].attempts) == fewest_attempts);
        let last_attempt = |index: &usize| FailedAttempt(&record.recipients[*index].last_reply);
        let was_cut_off = |index: &usize| last_attempt(index).was_cut_off();
        if indexes.iter().any(was_cut_off) {
            indexes.retain(was_cut_off);
        }
        if indexes.len() > 1 {
            let was_lost = |index: &usize| last_attempt(index).is_lost_in(Phase::Rcpt);
            let recipients_max = if indexes.iter().any(was_lost) { RECIPIENTS_AFTER_LOSS } else { RECIPIENTS_MAX };
            indexes.truncate(recipients_max.min(recipients_allowed(shared, job)) as usize);
        }
        let mut body = MessageBody::new(body, shared.workload.of(job, &record));
        let final_step = FinalStep::new(&shared.final_steps, job.id, job.copy, &shared.deps.has_lease);
        body.final_step = Some(final_step.among(job.siblings.clone()));
        if let Some(sender) = &job.sender_today {
            let today = Arc::new(with_sender(&record, sender));
            body.new_sender = Some((std::mem::replace(&mut record, today), sender.clone()));
        }
        (!indexes.is_empty()).then(|| Self { record, indexes, body })
    }
}

/// Recipients that the route and its next hops allow in one transaction.
fn recipients_allowed(shared: &QueueShared, job: &Job) -> u32 {
    let Some(route) = job.route.as_deref() else { return u32::MAX };
    let offered = shared.deps.outbound.learned.recipients_max(route, Instant::now());
    route.max_recipients_per_message.into_iter().chain(offered).min().unwrap_or(u32::MAX)
}

/// What a connection was made for.
#[derive(Clone)]
pub(in crate::queue) struct ConnectionTarget {
    route: Option<Arc<SendConnector>>,
    mx_domain: Option<Domain>,
}

impl ConnectionTarget {
    pub(in crate::queue) fn of(shared: &QueueShared, job: &Job) -> Self {
        Self { route: job.route.clone(), mx_domain: mx_domain(shared, job) }
    }

    /// Messages that its route allows on one connection.
    pub(in crate::queue) fn messages_max(&self) -> u32 {
        self.route.as_ref().map_or(1, |route| route.max_messages_per_connection)
    }

    pub(in crate::queue) fn mx_domain(&self) -> Option<&Domain> {
        self.mx_domain.as_ref()
    }

    /// Whether the connection can be used for `other`. Not after a change of the route or the postmaster address.
    pub(in crate::queue) fn serves(&self, other: &Self) -> bool {
        is_same_route(self.route.as_ref(), other.route.as_ref()) && self.mx_domain == other.mx_domain
    }
}

/// Takes the next job for a connection while a message is being sent on it.
pub(in crate::queue) struct NextInQueue<'a> {
    pub(in crate::queue) shared: &'a QueueShared,
    pub(super) target: &'a ConnectionTarget,
    pub(in crate::queue) destination: DestinationId,
    pub(in crate::queue) messages_max: u32,
    /// The job that was taken. It must be sent next, whether it was announced or not, unless the current message hangs.
    pub(in crate::queue) taken: Option<(Job, Option<OpenedMessage>)>,
}

impl NextTransaction for NextInQueue<'_> {
    fn next(&mut self, offers: &Extensions, messages: u32) -> Option<Transaction> {
        let messages_max = self.messages_max.min(offers.transactions_max.unwrap_or(u32::MAX));
        if self.taken.is_some() || messages >= messages_max || self.shared.is_stopping() {
            return None;
        }
        let job = self.shared.index().next_job_for(self.destination, now_ms())?;
        let (job, opened) = self.taken.insert((job, None));
        if !self.target.serves(&ConnectionTarget::of(self.shared, job)) {
            return None;
        }
        // Only messages in memory that need no change: the current message must not wait for the disk.
        *opened =
            self.shared.spool.open_recent(job.id).and_then(|message| OpenedMessage::new(self.shared, job, message));
        let route = self.target.route.as_deref();
        // A message with a demand may need another connection.
        let is_ordinary = |opened: &&OpenedMessage| {
            opened.record.tls_demand.is_none()
                && is_sent_unchanged(self.shared, route, &opened.record, &opened.body, offers)
        };
        let announced = opened.as_ref().filter(is_ordinary);
        announced.map(|opened| transaction(self.shared, job, &opened.record, &opened.indexes))
    }

    fn take_back(&mut self) {
        if let Some((job, _)) = self.taken.take() {
            retry_at(self.shared, &job, now_ms());
        }
    }
}
