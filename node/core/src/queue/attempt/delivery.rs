//! Sends one message to one next hop, and connects where necessary.

use metrics::counter;
use posthouse_outbound::{ATTEMPTS_TOTAL, ConnectStage, Connection, Outcome, ReplyClass, Sent, reply_meaning};
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Reply, TlsDemand};
use posthouse_smtp::smtp::client::FailedAttempt;
use posthouse_storage::spool::MessageRecord;
use tokio::time::Instant;

use super::message_body::MessageBody;
use super::next_message::NextInQueue;
use super::other_nodes::connect_by_detour;
use super::outgoing::prepare;
use super::transaction::{mx_domain, no_route_reply, transaction};
use crate::queue::detour::tunnel::NoTunnel;
use crate::queue::index::{Job, QueueIndex};
use crate::queue::results::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::shared::QueueShared;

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
            // In a box, because it is large and rarely needed: otherwise each message would move its memory.
            match Box::pin(connect(shared, job, route, record, indexes)).await {
                Ok(new) => *connection = Some(new),
                Err(result) => return result.map(|result| *result),
            }
        }
        let Some(open) = connection.as_mut() else { continue };
        let (next_hop, reused) = (open.next_hop().to_owned(), open.messages() > 0);
        open.note(|| format!("message {} {}", record.id, record.message_id));
        // A message that is slow everywhere must get its full time in the end.
        open.set_patient(
            indexes.iter().any(|index| FailedAttempt(&record.recipients[*index].last_reply).has_timed_out()),
        );
        let sent = if is_announced {
            open.send_next(body, following).await
        } else {
            let mut transaction = transaction(shared, job, record, indexes);
            if let Err(reply) = prepare(shared, route, record, open.offers(), &mut transaction, body).await {
                return Some(refused(next_hop, &reply, indexes));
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
        // A next hop that hangs on it would do so again.
        let is_stale = reused && unanswered && !body.has_begun() && !has_timed_out(&outcomes);
        if !is_stale {
            return Some(AttemptResult {
                dsn_offered: open.offers().dsn,
                is_tls: open.is_secure(),
                changes: body.changes(),
                through: open.through().map(ToOwned::to_owned),
                is_called_off: open.was_called_off(),
                ..AttemptResult::unsent(next_hop, outcomes)
            });
        }
        *connection = None;
    }
}

fn has_timed_out(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(|outcome| outcome.is_broken() && FailedAttempt(&outcome.reply().reason()).has_timed_out())
}

fn refused(next_hop: String, reply: &Reply, indexes: &RecipientIndexes) -> AttemptResult {
    AttemptResult::unsent(next_hop, vec![Outcome::refused(reply); indexes.len()])
}

/// Connects by the destination's detour, or else on this node's own way. The error is the result of [`deliver`].
async fn connect(
    shared: &QueueShared,
    job: &Job,
    route: &SendConnector,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
) -> Result<Connection, Option<Box<AttemptResult>>> {
    let waits_for_open_connection = || {
        let waits = shared.index().connection_refused(job, now_ms());
        shared.wake.notify_one();
        waits
    };
    let mut has_tried_detour = false;
    if shared.detours.has_ways() {
        has_tried_detour = shared.detours.node_for(&(route.name.clone(), job.mx_domain.clone())).is_some();
        match connect_by_detour(shared, job, record).await {
            Ok(new) => return Ok(note_connection(shared, job, route, new)),
            Err(NoTunnel::Busy) if waits_for_open_connection() => return Err(None),
            Err(_) => {}
        }
    }

    let mx_domain = mx_domain(shared, job);
    let connect = shared.deps.outbound.connect_except(route, mx_domain.as_ref(), &[], connection_demand(record));
    let none = match shared.workload.connect(record, Box::pin(connect)).await {
        Ok(new) => return Ok(note_connection(shared, job, route, new)),
        Err(none) if none.busy && waits_for_open_connection() => return Err(None),
        Err(none) => none,
    };
    // It answered, and refuses every message for now: not a next hop that is down. If it refused the login, only our own
    // reply quotes it.
    let cause = none.cause.iter().map(|cause| (&cause.label, &cause.reply));
    let mut refusals = cause.chain(std::iter::once((&none.next_hop, &none.reply)));
    if let Some((label, reply)) = refusals.find(|(label, reply)| is_throttled(route, label, reply)) {
        return Err(Some(Box::new(AttemptResult { refuses_all: true, ..refused(label.clone(), reply, indexes) })));
    }
    counter!(ATTEMPTS_TOTAL, "outcome" => "unreachable").increment(1);
    Err(Some(Box::new(AttemptResult {
        unreached: true,
        cause: none.cause,
        has_tried_detour,
        has_wrong_login: none.stage == ConnectStage::Login || shared.deps.outbound.tokens.needs_fix(&route.name),
        is_called_off: none.is_called_off,
        ..refused(none.next_hop, &none.reply, indexes)
    })))
}

fn note_connection(shared: &QueueShared, job: &Job, route: &SendConnector, new: Connection) -> Connection {
    shared.deps.outbound.learned.note_offers(route, new.next_hop(), new.offers(), Instant::now());
    let reached = |index: &mut QueueIndex| index.destination_reached(job.destination, now_ms());
    let has_backlog = shared.index().unreached_on(job.destination) > 0;
    if has_backlog {
        shared.pass_over_index(reached)
    } else {
        reached(&mut shared.index())
    }
    shared.wake.notify_one();
    new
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
