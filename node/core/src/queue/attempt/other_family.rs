//! Offers a message over the other of IPv4 and IPv6 when a next hop may have refused our address. PTR records, SPF
//! records and allowlists often have only one of a node's two addresses.

use posthouse_outbound::{
    Connection, NoOtherFamily, Outcome, ReplyClass, is_sending_limit, may_be_block, reply_meaning,
};
use posthouse_storage::spool::MessageRecord;

use super::delivery::{connection_demand, deliver};
use super::message_body::MessageBody;
use super::next_message::{ConnectionTarget, NextInQueue, OpenedMessage};
use crate::queue::index::Job;
use crate::queue::results::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::shared::QueueShared;

/// Retries for which a refused message waits for a final reply over the other family. Enough for greylisting.
const WAITING_RETRIES_MAX: u32 = 6;

/// Whether an outcome may be about our address. Few replies say so, so this only rules out other causes.
pub(super) fn may_refuse_our_address(job: &Job, next_hop: &str, outcome: &Outcome) -> bool {
    let is_refusal = match outcome {
        Outcome::Delivered { .. } => false,
        // RFC 3463 §3.8: X.7.X, security or policy.
        Outcome::Deferred { reply } => reply.is_received && reply.enhanced.is_some_and(|code| code.subject == 7),
        Outcome::Failed { .. } => may_be_block(outcome) && !is_sending_limit(outcome),
    };
    if !is_refusal {
        return false;
    }
    let Some(route) = job.route.as_deref() else { return false };
    match reply_meaning(route, next_hop, outcome.reply()).map(|meaning| meaning.class) {
        None => true,
        Some(ReplyClass::SlowDown | ReplyClass::Quota) => false,
        // Providers block accounts that go on trying.
        Some(_) => route.auth.is_none(),
    }
}

/// Sends the message once more to the recipients that were refused on `connection`, and updates their outcomes in
/// `result`. If the other family works, `connection` is closed, and the next messages begin with that family.
///
/// The caller keeps the returned body until the result is recorded, because it holds a final step.
pub(super) async fn try_other_family(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    connection: &mut Option<Connection>,
    result: &mut AttemptResult,
) -> Option<Box<MessageBody>> {
    let route = job.route.as_deref()?;
    let first = connection.as_ref().filter(|open| open.through().is_none())?.hop().clone();
    let has_delivered = result.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. }));
    let is_refused = |(outcome, _): &(&mut Outcome, usize)| may_refuse_our_address(job, &result.next_hop, outcome);
    let (mut refused, again): (Vec<&mut Outcome>, RecipientIndexes) =
        result.outcomes.iter_mut().zip(indexes.iter().copied()).filter(is_refused).unzip();
    let may_wait = again.iter().any(|&index| record.recipients[index].attempts < WAITING_RETRIES_MAX);

    let outbound = &shared.deps.outbound;
    if has_delivered || shared.is_stopping() {
        // A delivery is recorded at once, or a crash would repeat it. The next attempt has only the refused recipients.
        if !outbound.other_family(route, &first).await.is_empty() {
            defer(&mut refused);
        }
        return None;
    }
    let target = ConnectionTarget::of(shared, job);
    let other = match outbound.connect_other_family(route, target.mx_domain(), &first, connection_demand(record)).await
    {
        Ok(other) => other,
        // IPv4 mostly comes back. IPv6 that does not connect is mostly blocked for good.
        Err(NoOtherFamily::Unreachable) if may_wait && first.addr.is_ipv6() => {
            defer(&mut refused);
            return None;
        }
        Err(_) => return None,
    };
    let hop = other.hop().clone();
    let Some((second, body)) = send_again(shared, job, record, &again, &target, other).await else {
        defer(&mut refused);
        return None;
    };

    if let Some(reply) = refused.first().map(|outcome| outcome.reply()) {
        let next_hop = result.next_hop.as_str();
        tracing::info!(message.id = %record.id, next_hop, %reply, "message refused and offered over the other IP version");
    }
    for (outcome, newer) in refused.into_iter().zip(&second.outcomes) {
        if replaces(outcome, newer, may_wait) {
            outcome.clone_from(newer);
        }
    }
    let is_delivered = second.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. }));
    if is_delivered || result.outcomes == second.outcomes {
        *result = AttemptResult { outcomes: std::mem::take(&mut result.outcomes), ..second };
    }
    if is_delivered {
        outbound.prefer_family(route, &hop);
        // Without QUIT, whose reply would delay the record of the delivery.
        *connection = None;
    }
    Some(body)
}

/// Sends the message from its beginning, as the only one on `other`. `None` if it cannot be read.
pub(super) async fn send_again(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    target: &ConnectionTarget,
    other: Connection,
) -> Option<(AttemptResult, Box<MessageBody>)> {
    let stored = shared.workload.open(&shared.spool, job).await.ok()??;
    let mut body = Box::new(OpenedMessage::new(shared, job, stored)?.body);
    let mut nothing = NextInQueue { shared, target, destination: job.destination, messages_max: 0, taken: None };
    let mut connection = Some(other);
    let result = deliver(shared, job, record, indexes, &mut body, &mut connection, &mut nothing).await?;
    if let Some(other) = connection {
        other.quit().await;
    }
    Some((result, body))
}

/// Whether the `second` outcome of a recipient counts in place of the `first`.
fn replaces(first: &Outcome, second: &Outcome, may_wait: bool) -> bool {
    match (first, second) {
        (_, Outcome::Delivered { .. }) => true,
        // Without a reply, the next hop may have the message.
        (Outcome::Failed { .. }, Outcome::Deferred { reply }) => may_wait || !reply.is_received,
        // A reply about the recipient or the message tells the sender more.
        (Outcome::Failed { .. }, Outcome::Failed { .. }) => !may_be_block(second),
        _ => false,
    }
}

fn defer(outcomes: &mut [&mut Outcome]) {
    for outcome in outcomes {
        **outcome = Outcome::deferred(outcome.reply());
    }
}
