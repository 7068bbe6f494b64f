//! Refusals that are not about a message, but about our speed, a quota, our account or the sender. None of them fails a
//! message. One that came too early is queued again, as if it had not been tried.

use std::sync::atomic::Ordering;

use metrics::counter;
use posthouse_outbound::{ATTEMPTS_TOTAL, Outcome, ReplyClass, ReplyMeaning, reply_meaning};
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::MessageRecord;
use tokio::time::Instant;

use super::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::index::Job;
use crate::queue::shared::QueueShared;

/// Defers the recipients that the next hop refused for good for a reason of ours. Returns whether it refused any, for
/// good or not.
pub(in crate::queue) fn keep_refused(job: &Job, result: &mut AttemptResult) -> bool {
    let Some(route) = job.route.as_deref() else { return false };
    let AttemptResult { next_hop, outcomes, .. } = result;
    let mut refused_any = false;
    for outcome in outcomes {
        if meaning_of(route, next_hop, outcome).is_none() {
            continue;
        }
        refused_any = true;
        if let Outcome::Failed { reply, .. } = outcome {
            *outcome = Outcome::deferred(reply);
        }
    }
    refused_any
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
    if !route.mx {
        let now = Instant::now();
        for (&index, outcome) in indexes.iter().zip(outcomes) {
            if let Some(recipient) = record.recipients.get(index).and_then(|recipient| recipient.path.mailbox()) {
                shared.deps.outbound.learned.note_outcome(route, recipient, outcome, now);
            }
        }
    }
    let (now_ms, sender) = (now_ms(), &record.reverse_path);
    let meanings = || outcomes.iter().map(|outcome| meaning_of(route, next_hop, outcome));
    let Some(gravest) = meanings().flatten().max_by_key(|meaning| meaning.class) else {
        if shared.has_refusals.load(Ordering::Relaxed)
            && outcomes.iter().any(is_about_message)
            && shared.index().note_accepted(job, sender, now_ms)
        {
            shared.wake.notify_one();
        }
        return false;
    };
    shared.has_refusals.store(true, Ordering::Relaxed);
    let has_expired = now_ms >= shared.schedule(now_ms).on(Some(route)).expires_at_ms(record.received_at_ms);
    let is_early = !has_expired && meanings().all(|one| one.is_some_and(|one| one.class == ReplyClass::SlowDown));
    let is_news = {
        let mut index = shared.index();
        let is_news = index.note_refusal(job, sender, next_hop, gravest, now_ms);
        if is_early {
            index.requeue_job(job, now_ms);
        }
        is_news
    };
    let reply = outcomes.iter().find(|one| meaning_of(route, next_hop, one) == Some(gravest)).map(Outcome::reply);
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
        ReplyClass::SlowDown => {}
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
