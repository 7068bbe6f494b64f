//! Records the results of jobs: recipients' states, tracking events and reports to the sender in one batch. A retry or
//! a report is durable before anything follows from it. Only that all recipients have a message is synced later, with
//! the next writes: after a crash it is sent again, never lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use metrics::counter;
use posthouse_outbound::{ATTEMPTS_TOTAL, Outcome, Unreachable};
use posthouse_runtime::clock;
use posthouse_smtp::mail::Domain;
use posthouse_smtp::mail::dsn::ReportKind;
use posthouse_storage::spool::{
    MessageId, MessageRecord, MessageUpdate, PendingUpdate, Recipient, RecipientOutcome, RecipientState, SpoolError,
    TrackingStatus, UpdateResult, Via,
};

use super::decisions::{Decisions, JobFacts};
use super::dsn::{build_reports, is_own_report};
use super::failures::retry_after_disk_error;
use crate::queue::index::{Job, NextAttempt};
use crate::queue::scheduling::failure_watch::PROBE_MS;
use crate::queue::shared::QueueShared;
use crate::queue::{DSN_TOTAL, FINISHED_TOTAL};

/// Deliveries of one connection that are not synced yet, at most. Bounds what a crash makes us send twice, however slow
/// the disk is.
const PENDING_WRITES_MAX: usize = 8;

/// Recipients of one job, by their positions in the record.
pub(in crate::queue) type RecipientIndexes = Vec<usize>;

/// The result of a job.
pub(in crate::queue) struct AttemptResult {
    pub(in crate::queue) next_hop: String,
    /// One for each recipient of the job, in order.
    pub(in crate::queue) outcomes: Vec<Outcome>,
    /// No next hop could be reached.
    pub(in crate::queue) unreached: bool,
    /// What reports quote in place of the outcomes, which name routes and addresses.
    pub(in crate::queue) cause: Option<Unreachable>,
    /// The next hop offers DSN, and reports to the sender itself.
    pub(in crate::queue) dsn_offered: bool,
    /// The connection to the next hop was encrypted.
    pub(in crate::queue) is_tls: bool,
    /// No attempt was made. The message is still ready, and stays so unless it has expired.
    pub(in crate::queue) still_ready: bool,
    /// The next hop gives the same refusal to several messages.
    pub(in crate::queue) is_repeated: bool,
    /// The next hop has refused the connection or the login, and so each message.
    pub(in crate::queue) refuses_all: bool,
    /// How the next hop got the message, for tracking; empty if as it is stored.
    pub(in crate::queue) changes: String,
    /// The node that opened the connection, unless that is this node.
    pub(in crate::queue) through: Option<String>,
    /// No other node opened a connection, although the destination had a detour.
    pub(in crate::queue) has_tried_detour: bool,
    /// The next hop refuses this node, and not the others.
    pub(in crate::queue) is_own_refusal: bool,
    pub(in crate::queue) has_wrong_login: bool,
    /// The attempt was ended early, because the message has a better way now.
    pub(in crate::queue) is_called_off: bool,
}

impl AttemptResult {
    /// The result where no next hop has seen the message.
    pub(in crate::queue) fn unsent(next_hop: String, outcomes: Vec<Outcome>) -> Self {
        Self {
            next_hop,
            outcomes,
            unreached: false,
            cause: None,
            dsn_offered: false,
            is_tls: false,
            still_ready: false,
            is_repeated: false,
            refuses_all: false,
            changes: String::new(),
            through: None,
            has_tried_detour: false,
            is_own_refusal: false,
            has_wrong_login: false,
            is_called_off: false,
        }
    }

    pub(in crate::queue) fn has_delivered(&self) -> bool {
        self.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. }))
    }
}

/// Stores the result of a job for the recipients at `indexes`, reports it to the sender where necessary, and schedules
/// the next attempt. The last happens even if the spool fails.
///
/// # Errors
/// When the spool cannot store the result. The error is logged already.
pub(in crate::queue) async fn record_outcomes(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: AttemptResult,
    pending_writes: &mut PendingWrites,
) -> Result<(), SpoolError> {
    let AttemptResult {
        next_hop,
        outcomes,
        unreached,
        cause,
        dsn_offered,
        is_tls,
        still_ready,
        is_repeated,
        mut changes,
        through,
        ..
    } = result;
    if let Some(node) = through {
        let separator = if changes.is_empty() { "" } else { "; " };
        changes = format!("{changes}{separator}through {node}");
    }
    let _turn = shared.workload.rewrite(record, indexes.len()).await;
    let now_ms = clock::now_ms();
    let backlog = if unreached { shared.index().unreached_on(job.destination) } else { 0 };
    let facts = JobFacts {
        node: &shared.deps.node,
        record,
        route: job.route.as_deref(),
        settings: shared.schedule(now_ms).on(job.route.as_deref()).behind(backlog),
        next_hop: &next_hop,
        unreached,
        cause: cause.as_ref(),
        dsn_offered,
        still_ready,
        is_repeated,
        changes: &changes,
        now_ms,
        accepted_some: outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. })),
        chance: rand::random(),
    };
    if !still_ready {
        count_attempts(shared, &outcomes);
    }
    if facts.accepted_some {
        shared.times.record_delivery(now_ms.saturating_sub(record.received_at_ms));
    }
    let mut decisions = Decisions::default();
    decisions.outcomes.reserve_exact(indexes.len());
    decisions.events.reserve_exact(indexes.len());
    for (&index, outcome) in indexes.iter().zip(outcomes) {
        if let Some(recipient) = record.recipients.get(index) {
            facts.decide(index, recipient, outcome, &mut decisions);
        }
    }
    let Decisions { mut outcomes, events, failed, delayed, relayed } = decisions;
    let until_ms = facts.settings.expires_at_ms(record.received_at_ms);
    let quoted_hop = cause.as_ref().map_or(&next_hop, |cause| &cause.label);
    let mut reports = Vec::new();
    for (kind, recipients) in
        [(ReportKind::Failed, failed), (ReportKind::Delayed { until_ms }, delayed), (ReportKind::Relayed, relayed)]
    {
        if !recipients.is_empty() {
            // Boxed, because its large state would be part of every delivery.
            reports.extend(Box::pin(build_reports(shared, record, quoted_hop, kind, &recipients, now_ms)).await);
        }
    }
    let via = Via { route: job.route.as_ref().map(|route| route.name.clone()).unwrap_or_default(), is_tls };
    let is_delivered = |outcome: &RecipientOutcome| outcome.state == RecipientState::Delivered;
    if reports.is_empty() && outcomes.len() == record.recipients.len() && outcomes.iter().all(is_delivered) {
        let update = MessageUpdate { outcomes, events, via, ..MessageUpdate::new(job.id, now_ms) };
        record_delivered(shared, update, pending_writes).await;
        return Ok(());
    }
    let due = next_attempts(job, record, &outcomes, now_ms);
    if is_repeated {
        // Probes are known only in memory. After a restart or a takeover, the next attempt must not be an hour away.
        outcomes
            .iter_mut()
            .for_each(|one| one.next_attempt_ms = one.next_attempt_ms.min(now_ms.saturating_add(PROBE_MS)));
    }
    // A report that fails is not kept: the message that it is about is.
    let keeps_failed = !is_own_report(record) && shared.deps.view.borrow().state.keeps_failed();
    let update = MessageUpdate { id: job.id, at_ms: now_ms, outcomes, events, reports, keeps_failed, via };
    match shared.spool.update(update).await {
        Ok(updated) => {
            count_finished(&updated);
            // The job may have been about some recipients of its domains only.
            if facts.is_delayed() && indexes.len() == pending_recipients(job, record).len() {
                shared.index().delay_notice_sent(job);
            }
            // The index adjusts only the times that it has when the clock is set back, and the write may have taken long.
            let set_back_ms = now_ms.saturating_sub(clock::now_ms()).max(0);
            let next = |domain| {
                due.get(domain).map(|due_ms| NextAttempt { due_ms: due_ms.saturating_sub(set_back_ms), unreached })
            };
            finish_job(shared, job, job.domains.iter().map(|domain| (domain.clone(), next(domain))));
            Ok(())
        }
        Err(error) => {
            // What was delivered is sent again: a duplicate, never a loss.
            tracing::error!(message.id = %job.id, %error, "the result of a delivery attempt could not be stored");
            retry_after_disk_error(shared, job);
            Err(error)
        }
    }
}

/// Records the common case, a message that all recipients have, without waiting for the disk.
async fn record_delivered(shared: &QueueShared, update: MessageUpdate, pending_writes: &mut PendingWrites) {
    let id = update.id;
    shared.delivered.messages.increment(1);
    match shared.spool.record_delivery(update).await {
        Ok(settling) => pending_writes.add(id, settling).await,
        Err(error) => tracing::error!(message.id = %id, %error, "a delivery could not be stored"),
    }
    // A spool that fails still has the message, and the next start finds it.
    shared.index().remove(id);
}

/// The pending recipients that `job` is about.
pub(in crate::queue) fn pending_recipients(job: &Job, record: &MessageRecord) -> RecipientIndexes {
    let has_domain = has_domain(job);
    let is_in_job = |recipient: &Recipient| has_domain(recipient.path.filed_under());
    record.pending().filter(|(_, recipient)| is_in_job(recipient)).map(|(index, _)| index).collect()
}

/// Tests whether `job` is about a domain. A job can have a thousand domains; one domain needs no allocation.
fn has_domain(job: &Job) -> impl Fn(&Domain) -> bool {
    let others: BTreeSet<&Domain> = job.domains.iter().skip(1).collect();
    move |domain| job.domains.first() == Some(domain) || others.contains(domain)
}

/// The next attempt for each domain of `job` that still has pending recipients: the earliest that any of them needs.
fn next_attempts(
    job: &Job,
    record: &MessageRecord,
    outcomes: &[RecipientOutcome],
    now_ms: i64,
) -> BTreeMap<Domain, i64> {
    let mut due: BTreeMap<Domain, i64> = BTreeMap::new();
    let outcomes: BTreeMap<usize, &RecipientOutcome> =
        outcomes.iter().map(|outcome| (outcome.index, outcome)).collect();
    let tried = outcomes.keys().filter_map(|&index| record.recipients.get(index));
    let fewest_attempts = tried.clone().map(|recipient| recipient.attempts).min();
    let tried_domains: BTreeSet<&Domain> = tried.map(|recipient| recipient.path.filed_under()).collect();
    for index in pending_recipients(job, record) {
        let recipient = &record.recipients[index];
        let domain = recipient.path.filed_under();
        let at_ms = match outcomes.get(&index) {
            Some(outcome) if outcome.state == RecipientState::Pending => outcome.next_attempt_ms,
            Some(_) => continue,
            // Due, but the transaction had no room for it: it follows at once. The record has its old time, which a
            // retry by an administrator does not change. A job without a route made no attempt and leaves others alone.
            None if job.route.is_some()
                && (!tried_domains.contains(domain) || Some(recipient.attempts) <= fewest_attempts) =>
            {
                now_ms
            }
            None => recipient.next_attempt_ms,
        };
        due.entry(domain.clone()).and_modify(|due| *due = at_ms.min(*due)).or_insert(at_ms);
    }
    due
}

/// Ends a job: for each domain with the time of its next attempt, or `None` if it is done.
pub(in crate::queue) fn finish_job(
    shared: &QueueShared,
    job: &Job,
    domains: impl IntoIterator<Item = (Domain, Option<NextAttempt>)>,
) {
    shared.index().finish_job(job, domains);
    // It may be due before anything that the dispatcher waits for.
    shared.wake.notify_one();
}

/// Ends a job with one time for the next attempt of all its domains.
pub(in crate::queue) fn retry_at(shared: &QueueShared, job: &Job, due_ms: i64) {
    finish_job(shared, job, job.domains.iter().map(|domain| (domain.clone(), Some(NextAttempt::at(due_ms)))));
}

fn count_attempts(shared: &QueueShared, outcomes: &[Outcome]) {
    for outcome in outcomes {
        match outcome {
            Outcome::Delivered { .. } => shared.delivered.recipients.increment(1),
            Outcome::Deferred { .. } => counter!(ATTEMPTS_TOTAL, "outcome" => "deferred").increment(1),
            Outcome::Failed { .. } => counter!(ATTEMPTS_TOTAL, "outcome" => "failed").increment(1),
        }
    }
}

fn count_finished(updated: &UpdateResult) {
    let result = match updated.status {
        Some(TrackingStatus::Delivered) => Some("delivered"),
        Some(TrackingStatus::Failed) => Some("failed"),
        Some(TrackingStatus::Partial) => Some("partial"),
        _ => None,
    };
    if let Some(result) = result {
        counter!(FINISHED_TOTAL, "result" => result).increment(1);
    }
    counter!(DSN_TOTAL).increment(updated.reports.len() as u64);
}

/// Deliveries that are being stored.
#[derive(Default)]
pub(in crate::queue) struct PendingWrites(VecDeque<(MessageId, PendingUpdate)>);

impl PendingWrites {
    /// Adds a delivery. Waits for the oldest if there are more than [`PENDING_WRITES_MAX`].
    async fn add(&mut self, id: MessageId, settling: PendingUpdate) {
        self.0.push_back((id, settling));
        if self.0.len() > PENDING_WRITES_MAX {
            self.wait_for_oldest().await;
        }
    }

    /// Waits until all are stored.
    pub(in crate::queue) async fn wait(&mut self) {
        while !self.0.is_empty() {
            self.wait_for_oldest().await;
        }
    }

    async fn wait_for_oldest(&mut self) {
        let Some((id, settling)) = self.0.pop_front() else { return };
        if let Err(error) = settling.written().await {
            // The message is sent again after the next start: a duplicate, never a loss.
            tracing::error!(message.id = %id, %error, "a delivery could not be stored");
        }
    }
}
