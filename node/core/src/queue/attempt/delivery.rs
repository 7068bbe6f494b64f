//! Sends one message: connects where necessary, and tries other next hops if the first one defers the message unseen.

use std::net::SocketAddr;

use metrics::counter;
use posthouse_outbound::{ATTEMPTS_TOTAL, Connection, Outcome, ReplyClass, Sent, reply_meaning};
use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Reply, TlsDemand};
use posthouse_storage::spool::MessageRecord;
use tokio::time::Instant;

use super::message_body::MessageBody;
use super::next_message::{ConnectionTarget, NextInQueue};
use super::outgoing::prepare;
use super::transaction::{mx_domain, no_route_reply, transaction};
use crate::queue::index::{Job, QueueIndex};
use crate::queue::results::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::shared::QueueShared;

/// Next hops that may defer a message in one attempt. Each may take minutes; Postfix tries two
/// (`smtp_mx_session_limit`).
const NEXT_HOPS_MAX: usize = 3;

/// Sends the message over `connection`, or a new one. `None` if the message was queued again, because the next hop
/// refused another connection of ours.
pub(in crate::queue) async fn deliver(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    body: &mut MessageBody,
    connection: &mut Option<Connection>,
    following: &mut NextInQueue<'_>,
) -> Option<AttemptResult> {
    let refused =
        |next_hop: String, reply: &Reply| AttemptResult::unsent(next_hop, vec![Outcome::refused(reply); indexes.len()]);
    let Some(route) = &job.route else {
        let no_route = |&index: &usize| Outcome::refused(&no_route_reply(shared, &record.recipients[index].path));
        return Some(AttemptResult::unsent(String::new(), indexes.iter().map(no_route).collect()));
    };
    loop {
        // The message may have been announced already, behind the last one.
        let is_announced = connection.as_ref().is_some_and(Connection::has_announced);
        // Messages with another demand need another connection.
        let demand = connection_demand(record);
        if let Some(used) = connection.take_if(|open| !is_announced && open.tls_demand() != demand) {
            used.quit().await;
        }
        if !is_announced && !connection.as_ref().is_some_and(Connection::is_open) {
            // Drop the closed one first: while it exists the next hop counts as serving us.
            *connection = None;
            let mx_domain = mx_domain(shared, job);
            // In a box, because it is large and rarely needed: otherwise each message would move its memory.
            let connect = Box::pin(shared.deps.outbound.connect_except(route, mx_domain.as_ref(), &[], demand));
            match shared.workload.connect(record, connect).await {
                Ok(new) => {
                    shared.deps.outbound.learned.note_offers(route, new.next_hop(), new.offers(), Instant::now());
                    let reached = |index: &mut QueueIndex| index.destination_reached(job.destination, now_ms());
                    let has_backlog = shared.index().unreached_on(job.destination) > 0;
                    if has_backlog {
                        shared.pass_over_index(reached)
                    } else {
                        reached(&mut shared.index())
                    }
                    shared.wake.notify_one();
                    *connection = Some(new);
                }
                Err(none) => {
                    if none.busy && shared.index().connection_refused(job, now_ms()) {
                        shared.wake.notify_one();
                        return None;
                    }
                    // It answered, and refuses every message for now: not a next hop that is down. If it refused the
                    // login, only our own reply quotes it.
                    let cause = none.cause.iter().map(|cause| (&cause.label, &cause.reply));
                    let mut refusals = cause.chain(std::iter::once((&none.next_hop, &none.reply)));
                    if let Some((label, reply)) = refusals.find(|(label, reply)| is_throttled(route, label, reply)) {
                        return Some(AttemptResult { refuses_all: true, ..refused(label.clone(), reply) });
                    }
                    counter!(ATTEMPTS_TOTAL, "outcome" => "unreachable").increment(1);
                    return Some(AttemptResult {
                        unreached: true,
                        cause: none.cause,
                        ..refused(none.next_hop, &none.reply)
                    });
                }
            }
        }
        let Some(open) = connection.as_mut() else { continue };
        let (next_hop, reused) = (open.next_hop().to_owned(), open.messages() > 0);
        open.note(|| format!("message {} {}", record.id, record.message_id));
        let sent = if is_announced {
            open.send_next(body, following).await
        } else {
            let mut transaction = transaction(shared, job, record, indexes);
            if let Err(reply) = prepare(shared, route, record, open.offers(), &mut transaction, body).await {
                return Some(refused(next_hop, &reply));
            }
            // BDAT needs a new connection: after other messages, a late reply could be taken for the reply to a chunk.
            if transaction.binary && reused {
                if let Some(used) = connection.take() {
                    used.quit().await;
                }
                continue;
            }
            open.send(transaction, body, following).await
        };
        let Sent { outcomes, unanswered } = sent;
        // A reused connection that was closed without a reply tells nothing about this message: try a new one.
        if !(reused && unanswered) || body.has_begun() {
            let (dsn_offered, is_tls) = (open.offers().dsn, open.is_secure());
            let changes = body.changes();
            return Some(AttemptResult { dsn_offered, is_tls, changes, ..AttemptResult::unsent(next_hop, outcomes) });
        }
        *connection = None;
    }
}

/// The demand that a connection must meet. Reports are not lost because a next hop lacks `REQUIRETLS` (RFC 8689 §5).
pub(super) fn connection_demand(record: &MessageRecord) -> Option<TlsDemand> {
    record.tls_demand.filter(|demand| *demand == TlsDemand::Waived || !record.reverse_path.is_null())
}

/// Whether a next hop refused the connection or the login because of our speed or a quota.
fn is_throttled(route: &SendConnector, next_hop: &str, reply: &Reply) -> bool {
    let meaning = reply_meaning(route, next_hop, reply);
    meaning.is_some_and(|meaning| matches!(meaning.class, ReplyClass::SlowDown | ReplyClass::Quota))
}

/// Offers a message to other next hops after the one at `first` has deferred it without seeing its data (RFC 5321
/// §5.1). Otherwise it would wait for days for a smart host whose disk is full, beside a standby that works. A host
/// that refused us and not the message is left out with all its addresses: `refused_by`.
///
/// Returns the result of the first next hop that read any of the message; `None` if none did, and the first result
/// stands.
pub(super) async fn try_other_next_hops(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    body: &mut MessageBody,
    first: SocketAddr,
    refused_by: Option<&str>,
) -> Option<AttemptResult> {
    let route = job.route.as_deref()?;
    let others = refused_by.map(|host| {
        let is_other = |other: &&SmartHost| !other.host.eq_ignore_ascii_case(host);
        SendConnector { smart_hosts: route.smart_hosts.iter().filter(is_other).cloned().collect(), ..route.clone() }
    });
    let route = others.as_ref().unwrap_or(route);
    if refused_by.is_some() && route.smart_hosts.is_empty() {
        return None;
    }
    let target = ConnectionTarget::of(shared, job);
    // The next message starts with the preferred next hop again: nothing may follow on these connections.
    let mut nothing =
        NextInQueue { shared, target: &target, destination: job.destination, messages_max: 0, taken: None };
    let mut tried = vec![first];
    while tried.len() < NEXT_HOPS_MAX && !body.has_begun() && body.error.is_none() && !shared.is_stopping() {
        let demand = connection_demand(record);
        let other =
            Box::pin(shared.deps.outbound.connect_except(route, target.mx_domain(), &tried, demand)).await.ok()?;
        tried.push(other.addr());
        if !other.is_open() {
            // It sent 421 behind its greeting. `deliver` would connect to any next hop in its place.
            continue;
        }
        let mut connection = Some(other);
        let result = deliver(shared, job, record, indexes, body, &mut connection, &mut nothing).await?;
        if let Some(other) = connection {
            other.quit().await;
        }
        // Once it has read any data its result counts: it may have the message, whatever became of the connection.
        if body.has_begun() || result.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. })) {
            return Some(result);
        }
    }
    None
}
