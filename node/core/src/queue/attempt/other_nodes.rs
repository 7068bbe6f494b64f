//! What an attempt has to do with detours. It asks other nodes about a refusal before that refusal fails a message, and
//! it tells of failures that may be this node's alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_outbound::{Connection, Outcome, host_of};
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::client::FailedAttempt;
use posthouse_storage::spool::MessageRecord;
use tokio::time::Instant;

use super::delivery::connection_demand;
use super::message_body::MessageBody;
use super::next_message::ConnectionTarget;
use super::other_family::send_again;
use super::transaction::transaction;
use crate::queue::detour::tunnel::{NoTunnel, Wanted};
use crate::queue::detour::ways::{Addresses, Failure, FailureKind, WayKey};
use crate::queue::detour::{self, may_refuse_this_node, open_through, other_nodes};
use crate::queue::index::Job;
use crate::queue::results::outcomes::{AttemptResult, RecipientIndexes};
use crate::queue::shared::QueueShared;

/// Other nodes that try a refused message. Only one does if the next hop has read the mail data: spam must not cost all
/// nodes their reputation.
const OPINIONS_MAX: usize = 2;
/// Until this age, a refused message waits for a node that cannot be asked. Enough for a reboot.
const AWAITS_NODE_MS: i64 = 15 * 60_000;

fn way_of(job: &Job) -> Option<(WayKey, &Arc<SendConnector>)> {
    let route = job.route.as_ref()?;
    Some(((route.name.clone(), job.mx_domain.clone()), route))
}

/// A connection by the detour of the job's destination. [`NoTunnel::Failed`] also if it has no detour.
pub(super) async fn connect_by_detour(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
) -> Result<Connection, NoTunnel> {
    let (key, route) = way_of(job).filter(|(key, _)| shared.detours.node_for(key).is_some()).ok_or(NoTunnel::Failed)?;
    let target = ConnectionTarget::of(shared, job);
    let wanted = Wanted { route, mx_domain: target.mx_domain(), host: None, demand: connection_demand(record) };
    detour::connect(shared, &key, route, &wanted).await
}

/// Whether the next hop may have refused a recipient only because of the node that connected.
pub(super) fn may_be_own_refusal(job: &Job, result: &AttemptResult) -> bool {
    let is_refused = |route| result.outcomes.iter().any(|one| may_refuse_this_node(route, &result.next_hop, one));
    !result.unreached && !result.refuses_all && job.route.as_deref().is_some_and(is_refused)
}

/// Offers the refused recipients to the same next hop through other nodes, and updates their outcomes in `result`.
///
/// The caller keeps the returned body until the result is recorded, because it holds a final step.
pub(super) async fn ask_other_nodes(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    has_sent_data: bool,
    result: &mut AttemptResult,
) -> Option<Box<MessageBody>> {
    let (key, route) = way_of(job)?;
    let domain = |place: usize| record.recipients.get(*indexes.get(place)?).map(|one| one.path.filed_under());
    let delivered = result.outcomes.iter().enumerate().filter(|(_, one)| matches!(one, Outcome::Delivered { .. }));
    // A next hop that takes one recipient of a domain relays to that domain for this node.
    let served: BTreeSet<_> = delivered.map(|(place, _)| domain(place)).collect();
    let is_refused = |place: &usize| {
        may_refuse_this_node(route, &result.next_hop, &result.outcomes[*place]) && !served.contains(&domain(*place))
    };
    let places: Vec<usize> = (0..result.outcomes.len().min(indexes.len())).filter(is_refused).collect();
    let again: RecipientIndexes = places.iter().map(|place| indexes[*place]).collect();
    let refusal = result.outcomes[*places.first()?].reply().clone();
    let mut members = other_nodes(shared, &key, route);
    members.retain(|member| Some(&member.name) != result.through.as_ref());
    if members.is_empty() || shared.detours.with(|ways| ways.is_shared(&key, &refusal, Instant::now())) {
        return None;
    }

    let cause = FailedAttempt::write_one(&result.next_hop, &refusal);
    let failure = Failure { kind: FailureKind::Refused, cause, addresses: addresses(shared, job, record, &again) };
    if result.through.is_none() {
        shared.detours.with(|ways| ways.failed(&key, route, failure, Instant::now()));
    }
    let host = (!route.mx).then(|| smart_host_of(route, &result.next_hop)).flatten();
    let defer = |result: &mut AttemptResult| {
        for place in &places {
            result.outcomes[*place] = Outcome::deferred(result.outcomes[*place].reply());
        }
        result.is_own_refusal = true;
    };
    if result.has_delivered() || shared.is_stopping() {
        // A delivery is recorded at once, or a crash would repeat it. The next attempt has only the refused recipients.
        let is_final = |place: &usize| matches!(result.outcomes[*place], Outcome::Failed { .. });
        if places.iter().any(is_final) {
            defer(result);
            shared.index().retry_at_once(job);
        }
        return None;
    }

    let target = ConnectionTarget::of(shared, job);
    let wanted = Wanted { route, mx_domain: target.mx_domain(), host, demand: connection_demand(record) };
    let mut opinions = usize::from(result.through.is_some());
    let mut is_in_doubt = false;
    for member in members {
        let opened = open_through(shared, &member, &wanted).await;
        is_in_doubt |= matches!(opened, Err(NoTunnel::Unasked | NoTunnel::Busy));
        let Ok(other) = opened else { continue };
        let Some((second, body)) = send_again(shared, job, record, &again, &target, other).await else { continue };
        let is_refused_too = |outcome: &Outcome| may_refuse_this_node(route, &second.next_hop, outcome);
        if !second.outcomes.iter().all(is_refused_too) {
            if second.has_delivered() {
                detour::begin(shared, &key, &member.name);
            }
            let mut outcomes = std::mem::take(&mut result.outcomes);
            for (place, newer) in places.iter().zip(&second.outcomes) {
                outcomes[*place].clone_from(newer);
            }
            *result = AttemptResult { outcomes, ..second };
            return Some(body);
        }
        opinions += 1;
        if has_sent_data || opinions == OPINIONS_MAX {
            break;
        }
    }

    // The node that would get through may be away for a while.
    let awaits_node = is_in_doubt && now_ms().saturating_sub(record.received_at_ms) < AWAITS_NODE_MS;
    let is_own_fault = result.through.is_some() || shared.detours.with(|ways| ways.is_own_fault(&key));
    if is_own_fault && (opinions == 0 || awaits_node) || opinions == 0 && awaits_node {
        defer(result);
    } else {
        shared.detours.with(|ways| ways.share_refusal(&key, &refusal, Instant::now()));
    }
    None
}

/// The name of the smart host, as the route has it.
fn smart_host_of<'a>(route: &'a SendConnector, next_hop: &str) -> Option<&'a str> {
    let named = route.smart_hosts.iter().find(|host| host.host.eq_ignore_ascii_case(host_of(next_hop)));
    named
        .or_else(|| route.smart_hosts.iter().find(|host| next_hop.starts_with(&host.address())))
        .map(|host| &*host.host)
}

fn addresses(shared: &QueueShared, job: &Job, record: &MessageRecord, indexes: &RecipientIndexes) -> Option<Addresses> {
    let mut transaction = transaction(shared, job, record, &vec![*indexes.first()?]);
    Some(Addresses { sender: transaction.reverse_path, recipient: transaction.recipients.pop()? })
}

/// Tells the detours what an attempt shows about the way that it took.
pub(super) fn note_way(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
) {
    let has_delivered = result.has_delivered();
    if has_delivered && !shared.detours.has_ways() {
        return;
    }
    let (Some((key, route)), Some(outcome)) = (way_of(job), result.outcomes.first()) else { return };
    let now = Instant::now();
    if has_delivered {
        return shared.detours.with(|ways| match result.through {
            Some(_) => ways.delivered_by_detour(&key, now),
            None => ways.delivered(&key, now),
        });
    }

    let (kind, cause) = match outcome {
        // Each further node would try the login, and could lock the account.
        _ if result.through.is_some() || result.has_wrong_login => return,
        Outcome::Deferred { reply } if result.unreached => (FailureKind::Unreached, reply.reason()),
        _ if outcome.is_broken() => (FailureKind::Broken, FailedAttempt::write_one(&result.next_hop, outcome.reply())),
        _ => return,
    };
    if !other_nodes(shared, &key, route).is_empty() {
        let failure = Failure { kind, cause, addresses: addresses(shared, job, record, indexes) };
        shared.detours.with(|ways| ways.failed(&key, route, failure, now));
    }
}

/// Whether an attempt has failed on this node's own way, and the destination has got a detour meanwhile.
pub(super) fn has_missed_detour(shared: &QueueShared, job: &Job, result: &AttemptResult) -> bool {
    result.unreached
        && !result.has_tried_detour
        && way_of(job).is_some_and(|(key, _)| shared.detours.node_for(&key).is_some())
}
