//! Tells the queue what the replies to a message show beyond that message: about our speed, a quota, our account or the
//! sender. Such refusals fail no message. One that came too early is queued again, as if it had not been tried.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use metrics::counter;
use posthouse_outbound::{
    ATTEMPTS_TOTAL, Outcome, ReplyClass, ReplyMeaning, ReplySubject, is_sending_limit, may_be_block,
    names_only_recipients, reply_meaning, reply_subject,
};
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Domain, HopName, Reply};
use posthouse_smtp::smtp::client::{Cause, FailedAttempt};
use posthouse_storage::spool::{MessageRecord, Recipient, RecipientsDigest};

use super::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::index::Job;
use crate::queue::scheduling::failure_watch::{Answered, FailureWatch, MailScope, REPEATED, Refused};
use crate::queue::scheduling::refusal::Refusal;
use crate::queue::shared::QueueShared;

/// Defers the recipients that the next hop refused for good, if the cause may not be theirs. Returns whether it refused
/// any for such a cause, for good or not.
pub(in crate::queue) fn keep_refused(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &mut AttemptResult,
) -> bool {
    let Some(route) = job.route.as_deref() else { return false };
    if result.outcomes.iter().all(is_delivered) {
        return false;
    }
    if explain_sandbox(record, indexes, result) {
        return false;
    }
    let doubtful = doubtful_refusals(route, record, indexes, result);
    let waits = !doubtful.is_empty() && watch_refusal(shared, job, record, &doubtful, result);

    let AttemptResult { next_hop, outcomes, is_repeated, .. } = result;
    let mut refused_any = false;
    for (place, outcome) in outcomes.iter_mut().enumerate() {
        let is_known = meaning_of(route, next_hop, outcome).is_some();
        let is_doubtful = doubtful.binary_search_by_key(&place, |(place, _)| *place).is_ok();
        if is_known || is_doubtful && (waits || is_sending_limit(outcome)) {
            *is_repeated |= !is_known;
            *outcome = Outcome::deferred(outcome.reply());
            refused_any = true;
        }
    }
    refused_any
}

/// The recipients whom a smart host has refused for what may be a block or a limit, with the places of their outcomes.
fn doubtful_refusals<'a>(
    route: &SendConnector,
    record: &'a MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
) -> Vec<(usize, &'a Recipient)> {
    if route.mx || result.unreached {
        return Vec::new();
    }
    let accepted = domains_with(record, indexes, result, is_delivered);
    let is_doubtful = |outcome: &Outcome, recipient: &Recipient| match meaning_of(route, &result.next_hop, outcome) {
        Some(meaning) => meaning.class != ReplyClass::SlowDown,
        // A limit can also be reached in the middle of the recipients.
        None => {
            is_sending_limit(outcome) || may_be_block(outcome) && !accepted.contains_key(recipient.path.filed_under())
        }
    };
    let all = answers(record, indexes, result).enumerate();
    let doubtful = all.filter(|(_, (recipient, outcome))| is_doubtful(outcome, recipient));
    doubtful.map(|(place, (recipient, _))| (place, recipient)).collect()
}

/// Tells the route's watch of a refusal. Returns whether its recipients wait.
fn watch_refusal(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    doubtful: &[(usize, &Recipient)],
    result: &AttemptResult,
) -> bool {
    let (Some(route), Some(&(place, first))) = (job.route.as_deref(), doubtful.first()) else { return false };
    let Some(outcome) = result.outcomes.get(place) else { return false };
    let meaning = meaning_of(route, &result.next_hop, outcome);
    // Another sender mends neither a blocked account, nor the one sender that the route gives to all mail.
    let is_beyond_rewrite = route.rewrite_from.is_some() || meaning.is_some_and(|one| one.class != ReplyClass::Sender);
    let subject = match reply_subject(outcome).unwrap_or_default() {
        ReplySubject::SenderAddress if is_beyond_rewrite => ReplySubject::SenderOrLimit,
        subject => subject,
    };
    let refused = Refused {
        reply: outcome.reply(),
        reason: meaning.map(|meaning| meaning.reason),
        subject,
        came_to_rcpt: matches!(outcome, Outcome::Failed { is_about_recipient: true, .. }),
        has_waited: matches!(FailedAttempt(&first.last_reply).first().cause, Cause::RefusesSeveral { .. }),
        is_trusted: shared.is_from_trusted_client(record),
    };
    let recipients = digest(doubtful.iter().map(|(_, recipient)| *recipient));
    let message = answered(job, record, &result.next_hop, first.path.filed_under(), recipients);

    shared.has_refusals.store(true, Ordering::Relaxed);
    let waits = shared.index().watch(job, |watch| watch.refused(&message, &refused, now_ms()));
    // After a change of the route, the new route decides.
    waits.unwrap_or(refused.has_waited)
}

/// Replaces the reply of Amazon SES about recipients that are not verified, which reads as a refusal of the sender.
/// Returns whether it was that reply.
fn explain_sandbox(record: &MessageRecord, indexes: &RecipientIndexes, result: &mut AttemptResult) -> bool {
    let Some(Outcome::Failed { reply, .. }) = result.outcomes.first() else { return false };
    let recipients = indexes.iter().filter_map(|index| record.recipients.get(*index));
    if !names_only_recipients(reply, &recipients.map(|one| one.path.text()).collect::<Vec<_>>()) {
        return false;
    }
    let named = reply.text().rsplit_once(": ").map(|(_, named)| named.to_owned()).unwrap_or_default();
    let text = format!("the account at Amazon SES is in the sandbox, where recipients must be verified too: {named}");
    let mut reply = Reply::new(550, None, text);
    reply.is_received = true;
    result.outcomes.fill(Outcome::Failed { reply, is_about_recipient: true });
    true
}

/// Lets messages go on after the next hop has accepted a message, or refused it for a reason of its own. `waits`: other
/// recipients of the message are refused for now.
fn note_answer(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
    waits: bool,
) {
    let has_delivered = result.outcomes.iter().any(is_delivered);
    if !has_delivered && (waits || !result.outcomes.iter().any(is_refused_for_good)) {
        return;
    }
    if !has_delivered && job.mx_domain.is_none() {
        shared.has_refusals.store(true, Ordering::Relaxed);
    } else if !shared.has_refusals.load(Ordering::Relaxed) {
        return;
    }

    let domains = domains_with(record, indexes, result, if has_delivered { is_delivered } else { is_refused_for_good });
    let mut index = shared.index();
    if !waits {
        index.keep_pace(job, now_ms());
    }
    let has_waiting = index.watch(job, |watch| {
        let has_waiting = watch.holds_any();
        for (domain, recipients) in domains {
            let message = answered(job, record, &result.next_hop, domain, recipients);
            if has_delivered { watch.accepted(&message) } else { watch.answered(&message) }
        }
        if has_delivered && !waits {
            watch.delivered(job.id);
        }
        has_waiting
    });
    if has_waiting == Some(true) {
        shared.wake.notify_one();
    }
}

/// Keeps mail like the refused message back, so that the provider does not see it. Returns whether that is new.
fn spare_provider(
    watch: &mut FailureWatch,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
    meaning: ReplyMeaning,
) -> bool {
    let sender = &record.reverse_path;
    let mail = if result.refuses_all {
        MailScope::default()
    } else {
        let recipients = digest(answers(record, indexes, result).map(|(recipient, _)| recipient));
        MailScope::of(record.source_addr, sender, &job.domains, recipients)
    };
    // With `rewrite_from` the next hop gets all messages from the same sender, except reports.
    let is_rewritten = job.route.as_ref().is_some_and(|route| route.rewrite_from.is_some()) && !sender.is_null();
    let may_be_account = meaning.class != ReplyClass::Sender || is_rewritten;
    watch.sparing.refused((job.id, &mail), Refusal::new(&result.next_hop, meaning), may_be_account, now_ms())
}

/// Applies what the replies to a message show about its destination. Returns true if the message was queued again, and
/// there is no result to record.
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
    let meaning = |outcome: &Outcome| {
        let is_repeated =
            result.is_repeated && matches!(outcome, Outcome::Deferred { reply } if reply.code.is_permanent());
        meaning_of(route, next_hop, outcome).or_else(|| is_repeated.then_some(REPEATED))
    };
    let meanings = || outcomes.iter().map(meaning);
    let gravest = meanings().flatten().max_by_key(|meaning| meaning.class);
    note_answer(shared, job, record, indexes, result, gravest.is_some());
    let Some(gravest) = gravest else { return false };

    shared.has_refusals.store(true, Ordering::Relaxed);
    let now_ms = now_ms();
    let has_expired = now_ms >= shared.schedule(now_ms).on(Some(route)).expires_at_ms(record.received_at_ms);
    let is_early = !has_expired && meanings().all(|one| one.is_some_and(|one| one.class == ReplyClass::SlowDown));
    let reply = outcomes.iter().find(|one| meaning(one) == Some(gravest)).map(Outcome::reply);
    let is_news = if gravest.class == ReplyClass::SlowDown {
        let mut index = shared.index();
        index.slow_down(job, Refusal::new(next_hop, gravest), now_ms);
        if !result.refuses_all && index.end_long_pause(job, now_ms) {
            index.watch(job, |watch| spare_provider(watch, job, record, indexes, result, gravest));
        }
        if is_early {
            index.requeue_job(job, now_ms);
        }
        false
    } else {
        // Mail like a message that was accepted for some recipients needs its attempt.
        let is_counted = gravest != REPEATED && !outcomes.iter().any(is_delivered);
        let tell = |watch: &mut FailureWatch| {
            if let Some(reply) = reply {
                watch.quote(next_hop, reply);
            }
            is_counted && spare_provider(watch, job, record, indexes, result, gravest)
        };
        shared.index().watch(job, tell).unwrap_or(false)
    };
    let reply = reply.map(ToString::to_string).unwrap_or_default();
    if is_news {
        report(&route.name, &record.reverse_path.text(), next_hop, gravest, &reply);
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

fn answered<'a>(
    job: &Job,
    record: &MessageRecord,
    next_hop: &'a str,
    domain: &Domain,
    recipients: RecipientsDigest,
) -> Answered<'a> {
    let scope = MailScope::of(record.source_addr, &record.reverse_path, Some(domain), recipients);
    Answered { id: job.id, next_hop: HopName::parse(next_hop).host_and_port, scope, began_ms: job.began.at_ms }
}

/// Each recipient of an attempt with its outcome.
fn answers<'a, 'b>(
    record: &'a MessageRecord,
    indexes: &'b RecipientIndexes,
    result: &'b AttemptResult,
) -> impl Iterator<Item = (&'a Recipient, &'b Outcome)> {
    indexes.iter().filter_map(|index| record.recipients.get(*index)).zip(&result.outcomes)
}

/// The recipients with such an outcome, by their domains.
fn domains_with<'a>(
    record: &'a MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
    is_wanted: fn(&Outcome) -> bool,
) -> BTreeMap<&'a Domain, RecipientsDigest> {
    let mut domains = BTreeMap::<_, RecipientsDigest>::new();
    for (recipient, _) in answers(record, indexes, result).filter(|(_, outcome)| is_wanted(outcome)) {
        let others = domains.entry(recipient.path.filed_under()).or_default();
        *others = others.and(RecipientsDigest::of(&recipient.path));
    }
    domains
}

fn digest<'a>(recipients: impl Iterator<Item = &'a Recipient>) -> RecipientsDigest {
    recipients.map(|one| RecipientsDigest::of(&one.path)).fold(RecipientsDigest::default(), RecipientsDigest::and)
}

fn is_delivered(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Delivered { .. })
}

/// Whether the next hop itself has refused a recipient for good.
fn is_refused_for_good(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed { reply, .. } if reply.is_received)
}
