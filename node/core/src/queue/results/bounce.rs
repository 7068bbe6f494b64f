//! Returns messages to their senders on behalf of an administrator or a queue rule.

use std::sync::Arc;

use posthouse_outbound::Outcome;
use posthouse_policy::route::QueueRule;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{EnhancedCode, Reply};
use posthouse_storage::spool::{MessageRecord, SpoolError};

use super::failures::{catch_crash, handle_unreadable};
use super::outcomes::{AttemptResult, PendingWrites, RecipientIndexes, pending_recipients, record_outcomes, retry_at};
use crate::queue::QueueFilter;
use crate::queue::index::Job;
use crate::queue::shared::QueueShared;

/// Time until a rule returns a message for which this node has no delivery lease.
const LEASE_RETRY_MS: i64 = 1_000;

/// Returns a message to its sender for the recipients of the job that match `filter`. Returns whether any was pending.
/// Only with the lease of [`QueueShared::may_report`].
pub(in crate::queue) async fn bounce(
    shared: &QueueShared,
    job: &Job,
    filter: &QueueFilter,
    reason: &str,
) -> Result<bool, SpoolError> {
    let Some(message) = shared.spool.open_message(job.id).await? else {
        shared.index().remove(job.id);
        return Ok(false);
    };
    let indexes = returned_recipients(job, &message.record, filter);
    let text = if reason.is_empty() {
        "returned by an administrator".to_owned()
    } else {
        format!("returned by an administrator: {reason}")
    };
    let reply = Reply::new(550, Some(EnhancedCode::new(5, 7, 1)), text);
    let result = AttemptResult::unsent(String::new(), vec![Outcome::refused(&reply); indexes.len()]);
    record_outcomes(shared, job, &message.record, &indexes, result, &mut PendingWrites::default()).await?;
    Ok(!indexes.is_empty())
}

/// What [`bounce`] would return.
pub(in crate::queue) async fn would_bounce(
    shared: &QueueShared,
    job: &Job,
    filter: &QueueFilter,
) -> Result<bool, SpoolError> {
    shared.spool.check_writes()?;
    let records = shared.spool.records(vec![job.id]).await?;
    Ok(records.iter().any(|record| !returned_recipients(job, record, filter).is_empty()))
}

fn returned_recipients(job: &Job, record: &MessageRecord, filter: &QueueFilter) -> RecipientIndexes {
    let mut indexes = pending_recipients(job, record);
    let conditions = filter.conditions();
    indexes.retain(|&index| conditions.means(&record.recipients[index]));
    indexes
}

/// Returns the recipients of `job` because of `rule`.
pub(in crate::queue) async fn bounce_by_rule(shared: Arc<QueueShared>, job: Job, rule: Arc<QueueRule>) {
    let reason = if rule.reason.is_empty() { "a rule for messages like this one" } else { rule.reason.as_str() };
    let all_recipients = QueueFilter::default();
    if !shared.may_report(&job) {
        retry_at(&shared, &job, now_ms().saturating_add(LEASE_RETRY_MS));
        shared.index().rule_bounce_done();
        return;
    }
    match catch_crash(&shared, &job, bounce(&shared, &job, &all_recipients, reason)).await {
        Some(Ok(_)) => tracing::info!(message.id = %job.id, rule = rule.id, "message returned by a rule"),
        Some(Err(error)) => handle_unreadable(&shared, &job, error).await,
        None => {}
    }
    shared.index().rule_bounce_done();
    shared.wake.notify_one();
}
