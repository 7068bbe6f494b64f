//! Refusals that are not about a message, but about our speed, a quota, our account or the sender. None of them fails a
//! message. One that came too early is queued again, as if it had not been tried.

use std::sync::atomic::Ordering;

use metrics::counter;
use posthouse_outbound::{ATTEMPTS_TOTAL, Outcome, ReplyClass, ReplyMeaning, names_only_recipients, reply_meaning};
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{HopName, Reply};
use posthouse_smtp::smtp::client::{Cause, FailedAttempt};
use posthouse_storage::spool::MessageRecord;
use tokio::time::Instant;

use super::dsn::is_own_report;
use super::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::index::Job;
use crate::queue::scheduling::failure_watch::{Answered, MailScope, REPEATED, Refused, is_sending_limit, may_be_block};
use crate::queue::shared::QueueShared;

/// Defers the recipients that the next hop refused for good for a reason of ours. Returns whether it refused any, for
/// good or not.
pub(in crate::queue) fn keep_refused(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &mut AttemptResult,
) -> bool {
    let Some(route) = job.route.as_deref() else { return false };
    explain_sandbox(record, indexes, result);
    result.is_repeated = is_repeated(shared, job, record, indexes, result);
    let AttemptResult { next_hop, outcomes, is_repeated, .. } = result;
    let mut refused_any = false;
    for outcome in outcomes {
        // A limit can also be reached in the middle of the recipients.
        let is_limit = !route.mx && is_sending_limit(outcome);
        if !*is_repeated && !is_limit && meaning_of(route, next_hop, outcome).is_none() {
            continue;
        }
        refused_any = true;
        if let Outcome::Failed { reply, .. } = outcome {
            *outcome = Outcome::deferred(reply);
        }
    }
    refused_any
}

/// Replaces the reply of Amazon SES about recipients that are not verified, which reads as a refusal of the sender.
fn explain_sandbox(record: &MessageRecord, indexes: &RecipientIndexes, result: &mut AttemptResult) {
    let Some(Outcome::Failed { reply, .. }) = result.outcomes.first() else { return };
    let recipients = indexes.iter().filter_map(|index| record.recipients.get(*index));
    if !names_only_recipients(reply, &recipients.map(|one| one.path.text()).collect::<Vec<_>>()) {
        return;
    }
    let named = reply.text().rsplit_once(": ").map(|(_, named)| named.to_owned()).unwrap_or_default();
    let text = format!("the account at Amazon SES is in the sandbox, where recipients must be verified too: {named}");
    let mut reply = Reply::new(550, None, text);
    reply.is_received = true;
    result.outcomes.fill(Outcome::Failed { reply, is_about_recipient: true });
}

/// Whether a smart host has refused the whole message as it refused the messages before, with a reply that is in no
/// table.
fn is_repeated(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
) -> bool {
    let AttemptResult { next_hop, outcomes, .. } = result;
    let (Some(route), Some(Outcome::Failed { reply, is_about_recipient })) = (&job.route, outcomes.first()) else {
        return false;
    };
    let is_limit = outcomes.iter().all(is_sending_limit);
    if !(is_limit || outcomes.iter().all(may_be_block)) || reply_meaning(route, next_hop, reply).is_some() {
        return false;
    }
    let Some(first) = indexes.first().and_then(|index| record.recipients.get(*index)) else { return false };
    let refused = Refused {
        is_limit,
        reply,
        recipient: is_about_recipient.then(|| first.path.text()),
        has_waited: matches!(FailedAttempt(&first.last_reply).first().cause, Cause::RefusesSeveral { .. }),
        is_trusted: shared.is_from_trusted_client(record),
    };
    shared.has_refusals.store(true, Ordering::Relaxed);
    shared.index().watch(job).is_some_and(|watch| watch.is_block(&answered(job, record, next_hop), refused, now_ms()))
}

fn answered<'a>(job: &Job, record: &MessageRecord, next_hop: &'a str) -> Answered<'a> {
    let scope = MailScope {
        client: Some(record.source_addr).filter(|_| !is_own_report(record)),
        sender: Some(record.reverse_path.clone()),
        domain: job.domains.first().filter(|_| job.domains.len() == 1).cloned(),
    };
    Answered { id: job.id, next_hop: HopName::parse(next_hop).host_and_port, scope, began_ms: job.began.at_ms }
}

/// Lets messages go on after the next hop has accepted a message, or refused it for a reason of its own.
fn note_answer(shared: &QueueShared, job: &Job, record: &MessageRecord, result: &AttemptResult, now_ms: i64) {
    let AttemptResult { next_hop, outcomes, .. } = result;
    if !outcomes.iter().any(is_about_message) {
        return;
    }
    let is_delivered = outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. }));
    if !is_delivered && job.mx_domain.is_none() {
        shared.has_refusals.store(true, Ordering::Relaxed);
    } else if !shared.has_refusals.load(Ordering::Relaxed) {
        return;
    }
    let mut index = shared.index();
    let mut has_released = index.note_accepted(job, &record.reverse_path, now_ms);
    if is_delivered && let Some(watch) = index.watch(job) {
        watch.delivered(&answered(job, record, next_hop));
        has_released |= watch.holds_any();
    }
    if has_released {
        shared.wake.notify_one();
    }
}

/// Applies what the replies to a message show about its destination, and about the recipients of a smart host. Returns
/// true if the message was queued again, and there is no result to record.
pub(in crate::queue) fn note_replies(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
) -> bool {
    let Some(route) = job.route.as_deref().filter(|_| !result.unreached) else { return false };
    let AttemptResult { next_hop, outcomes, .. } = result;
    if route.recipients_per_day_total.is_some() {
        shared
            .index()
            .count_recipients(job, outcomes.iter().filter(|one| matches!(one, Outcome::Delivered { .. })).count());
    }
    if !route.mx {
        let now = Instant::now();
        for (&index, outcome) in indexes.iter().zip(outcomes) {
            if let Some(recipient) = record.recipients.get(index).and_then(|recipient| recipient.path.mailbox()) {
                shared.deps.outbound.learned.note_outcome(route, recipient, outcome, now);
            }
        }
    }
    let (now_ms, sender) = (now_ms(), &record.reverse_path);
    let meaning = |outcome| meaning_of(route, next_hop, outcome).or_else(|| result.is_repeated.then_some(REPEATED));
    let meanings = || outcomes.iter().map(meaning);
    let Some(gravest) = meanings().flatten().max_by_key(|meaning| meaning.class) else {
        note_answer(shared, job, record, result, now_ms);
        return false;
    };
    shared.has_refusals.store(true, Ordering::Relaxed);
    let has_expired = now_ms >= shared.schedule(now_ms).on(Some(route)).expires_at_ms(record.received_at_ms);
    let is_early = !has_expired && meanings().all(|one| one.is_some_and(|one| one.class == ReplyClass::SlowDown));
    let reply = outcomes.iter().find(|one| meaning(one) == Some(gravest)).map(Outcome::reply);
    let is_news = {
        let mut index = shared.index();
        if let (Some(watch), Some(reply)) = (index.watch(job), reply.filter(|_| gravest.class != ReplyClass::SlowDown))
        {
            watch.quote(next_hop, reply);
        }
        let is_news = index.note_refusal(job, sender, next_hop, gravest, now_ms);
        if is_early {
            index.requeue_job(job, now_ms);
        }
        is_news
    };
    let reply = reply.map(ToString::to_string).unwrap_or_default();
    if is_news {
        report(&route.name, &sender.text(), next_hop, gravest, &reply);
    }
    if is_early {
        let next_hop = next_hop.as_str();
        tracing::info!(message.id = %job.id, next_hop, %reply, "next hop asked to slow down, message queued again");
        counter!(ATTEMPTS_TOTAL, "outcome" => "deferred").increment(outcomes.len() as u64);
        shared.wake.notify_one();
    }
    is_early
}

/// Logs what an administrator should know, once until it has ended.
fn report(route: &str, sender: &str, next_hop: &str, meaning: ReplyMeaning, reply: &str) {
    let reason = meaning.reason;
    match meaning.class {
        ReplyClass::SlowDown | ReplyClass::Repeated => {}
        ReplyClass::Quota => tracing::warn!(route, next_hop, reason, reply, "quota used up, messages wait"),
        ReplyClass::Account => tracing::error!(route, next_hop, reason, reply, "account refused, messages wait"),
        ReplyClass::Sender => {
            tracing::error!(route, sender, next_hop, reason, reply, "sender refused, its messages wait");
        }
    }
}

fn meaning_of(route: &SendConnector, next_hop: &str, outcome: &Outcome) -> Option<ReplyMeaning> {
    match outcome {
        Outcome::Delivered { .. } => None,
        Outcome::Deferred { reply } | Outcome::Failed { reply, .. } => reply_meaning(route, next_hop, reply),
    }
}

/// Whether the next hop has accepted the message, or refused it for good for a reason of its own.
fn is_about_message(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Delivered { .. } => true,
        Outcome::Failed { reply, .. } => reply.is_received,
        Outcome::Deferred { .. } => false,
    }
}
