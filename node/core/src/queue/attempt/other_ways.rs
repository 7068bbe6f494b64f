//! What follows in the same attempt when a next hop has not taken a message: the other IP version, other nodes, and other
//! next hops.

use std::net::SocketAddr;

use posthouse_outbound::{Connection, Outcome, host_of};
use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_smtp::mail::HopName;
use posthouse_smtp::smtp::client::FailedAttempt;
use posthouse_storage::spool::MessageRecord;

use super::delivery::{connection_demand, deliver};
use super::message_body::MessageBody;
use super::next_message::{ConnectionTarget, NextInQueue, OpenedMessage};
use super::other_family::{may_refuse_our_address, try_other_family};
use super::other_nodes::{ask_other_nodes, may_be_own_refusal};
use crate::queue::index::Job;
use crate::queue::results::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::results::reply_actions::keep_refused;
use crate::queue::shared::QueueShared;

/// Next hops that may defer a message in one attempt. Each may take minutes; Postfix tries two
/// (`smtp_mx_session_limit`).
const NEXT_HOPS_MAX: usize = 3;

/// Updates `result`. The caller keeps the returned bodies until it is recorded, because they hold final steps.
pub(super) async fn try_other_ways(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    body: &mut MessageBody,
    connection: &mut Option<Connection>,
    result: &mut AttemptResult,
) -> Vec<MessageBody> {
    let mut bodies = Vec::new();
    if result.outcomes.iter().any(|outcome| may_refuse_our_address(job, &result.next_hop, outcome)) {
        let further = Box::pin(try_other_family(shared, job, record, indexes, connection, result)).await;
        bodies.extend(further.map(|body| *body));
    }
    if may_be_own_refusal(job, result) && !result.outcomes.iter().any(Outcome::is_broken) {
        let further = Box::pin(ask_other_nodes(shared, job, record, indexes, body.has_begun(), result)).await;
        bodies.extend(further.map(|body| *body));
        if result.is_own_refusal || result.through.is_some() && result.has_delivered() {
            // Without QUIT, whose reply would delay the record of a delivery.
            *connection = None;
        }
    }

    // Another address of a provider that refuses us would refuse us too. Another host may not.
    let is_refused = keep_refused(shared, job, record, indexes, result);
    let mut refused_by = is_refused.then(|| host_of(&result.next_hop).to_owned());
    let is_deferred = result.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Deferred { .. }));
    let Some(first) = connection.as_ref().map(Connection::addr).filter(|_| is_deferred) else { return bodies };
    if body.has_begun() || bodies.iter().any(MessageBody::has_begun) {
        let Some(reopened) = reopen(shared, job, result).await else { return bodies };
        *body = reopened;
        refused_by.get_or_insert_with(|| HopName::parse(&result.next_hop).host_and_port.to_owned());
    }
    let other = Box::pin(try_other_next_hops(shared, job, record, indexes, body, first, refused_by.as_deref())).await;
    let Some(other) = other else { return bodies };

    // Tracking shows the other next hop only: this line is the trace of a smart host with a full disk.
    if let Some(reply) = result.outcomes.first().map(Outcome::reply) {
        let next_hop = result.next_hop.as_str();
        tracing::info!(message.id = %record.id, next_hop, %reply, "message deferred and offered to another next hop");
    }
    *result = other;
    // A recipient that the other next hop rejects may be known to the first: not a final failure.
    for outcome in &mut result.outcomes {
        if let Outcome::Failed { reply, .. } = outcome {
            *outcome = Outcome::deferred(reply);
        }
    }
    bodies
}

/// Opens a message again for the other smart hosts, after a smart host has read some of it and does not have it.
async fn reopen(shared: &QueueShared, job: &Job, result: &AttemptResult) -> Option<MessageBody> {
    let has_other_host = job.route.as_deref().is_some_and(|route| !route.mx && route.smart_hosts.len() > 1);
    let lacks_it = |outcome: &Outcome| {
        outcome.reply().is_received || outcome.is_broken() && !FailedAttempt(&outcome.reply().reason()).may_have_it()
    };
    if !has_other_host || !result.outcomes.iter().all(lacks_it) {
        return None;
    }
    let stored = shared.workload.open(&shared.spool, job).await.ok()??;
    Some(OpenedMessage::new(shared, job, stored)?.body)
}

/// Offers a message to other next hops after the one at `first` has deferred it (RFC 5321
/// §5.1). Otherwise it would wait for days for a smart host whose disk is full, beside a standby that works. A host
/// that refused us and not the message is left out with all its addresses: `refused_by`, which may have a port.
///
/// Returns the result of the first next hop that read any of the message; `None` if none did, and the first result
/// stands.
async fn try_other_next_hops(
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
        let is_other = |other: &&SmartHost| !other.host.eq_ignore_ascii_case(host) && other.address() != host;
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
