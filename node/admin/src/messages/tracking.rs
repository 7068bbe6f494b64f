//! Message tracking in the Admin API: follows messages over all nodes.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use posthouse_client::messages::subject;
use posthouse_core::queue::MessageState;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::tracking::{RESCUE_LEVEL, merge};
use posthouse_proto::v1;
use posthouse_runtime::clock::rfc3339;
use posthouse_smtp::mail::AddressFilter;
use posthouse_storage::spool::{
    IdTest, MessageId, SpoolError, TrackingEventKind, TrackingFilter, TrackingRecord, TrackingStatus,
};
use tonic::{Request, Status};

use super::queue::{ago, domain, ids, limit, recipients, senders};
use crate::context::Context;
use crate::peers::{ask_some, unknown_node};
use crate::problem::{internal, reject};
use crate::rights::Right;
use crate::write::Actor;

/// The word for messages that have failed and are kept, in place of a status.
const KEPT: &str = "kept";

/// Lists the newest matching messages of all nodes, or the next page.
pub(crate) async fn trace(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::MessageTraceRequest,
) -> Result<v1::MessageTraceReply, Status> {
    let shows_subjects = actor.right >= Right::for_subjects(&context.view().state);
    let since_secs = if request.since_secs == 0 { 24 * 3600 } else { request.since_secs };
    let limit = limit(request.limit);
    let filter = messages(context, actor, request.letters.as_ref())?;
    let filter = TrackingFilter { since_ms: filter.since_ms.max(Some(ago(since_secs))), limit, ..filter };
    let before = one(request.after.get(&context.node_name).map_or("", String::as_str))?;
    let status = filter.status;
    let oldest_ms = filter.ids.iter().map(|id| id.made_at_ms()).min().max(filter.since_ms).unwrap_or_default();
    // While messages move, their old node leaves them out, and the new one may not have them yet.
    let arriving = if is_waiting(status) || filter.waiting.is_some() { context.arriving() } else { Vec::new() };
    let search = async {
        let (found, next) = if request.in_pages {
            context.spool.tracking().search_page(filter, before).await?
        } else {
            (context.spool.tracking().search(filter).await?, None)
        };
        Ok::<_, SpoolError>((without_moved(context, found, status).await?, next))
    };
    let goes_on = |name: &str| request.after.is_empty() || request.after.contains_key(name);
    let here = OptionFuture::from(goes_on(&context.node_name).then_some(search));
    let asked = v1::MessageTraceRequest { this_node_only: true, ..request.clone() };
    let wanted = |name: &str| !request.this_node_only && goes_on(name);
    let others = ask_some(context, wanted, |mut client| {
        let asked = asked.clone();
        async move { client.message_trace(Request::new(asked)).await }
    });
    // Searches here and asks the other nodes at the same time.
    let (here, (came, unreachable, _)) = tokio::join!(here, others);
    let mut reply = v1::MessageTraceReply { unreachable, arriving, ..Default::default() };
    if let Some(found) = here {
        let (records, next) = found.map_err(|error| internal("the traces cannot be read", error))?;
        let held =
            records.iter().map(|record| record.id).filter(|id| context.queue.state_of(*id) == Some(MessageState::Held));
        let held = context.spool.records(held.collect()).await.unwrap_or_default();
        let mut held: HashMap<_, _> = held.iter().map(|record| (record.id, context.queue.held_by(record))).collect();
        let with_hold = |record: TrackingRecord| v1::TracedMessage {
            held_by: held.remove(&record.id).unwrap_or_default(),
            ..trace_out(record)
        };
        reply.messages = records.into_iter().map(with_hold).collect();
        reply.gaps.extend(gap(context, oldest_ms).await?);
        if let Some(next) = next {
            reply.more.insert(context.node_name.clone(), next.to_string());
            reply.back_to = rfc3339(next.made_at_ms());
        }
    }
    for other in came {
        reply.messages.extend(other.messages);
        reply.gaps.extend(other.gaps);
        reply.arriving.extend(other.arriving);
        reply.more.extend(other.more);
        reply.back_to = reply.back_to.max(other.back_to);
    }
    reply.messages = merge(reply.messages);
    complete_subjects(&mut reply.messages, shows_subjects);
    reply.messages.sort_by(|a, b| a.received_at.cmp(&b.received_at).then_with(|| a.id.cmp(&b.id)));
    // Pages are not cut, because each node continues after all rows that it returned.
    if !request.in_pages {
        let beyond = reply.messages.len().saturating_sub(limit);
        reply.messages.drain(..beyond);
    }
    Ok(reply)
}

/// What this node lacks of the messages that were accepted since `since_ms`.
async fn gap(context: &Context, since_ms: i64) -> Result<Option<v1::RecordGap>, Status> {
    let read = tokio::try_join!(context.spool.copies().tracked_from(), context.spool.copies().displaced_at());
    let (first, displaced) = read.map_err(|error| internal("the tracking cannot be read", error))?;
    let cause = if first == displaced { "disk_replaced" } else { "deleted" };
    Ok((first.0 > 0 && first.made_at_ms() >= since_ms).then(|| v1::RecordGap {
        node: context.node_name.clone(),
        to: rfc3339(first.made_at_ms()),
        cause: cause.to_owned(),
    }))
}

/// Decodes the subjects, also those of older nodes, or removes them.
fn complete_subjects(messages: &mut [v1::TracedMessage], are_shown: bool) {
    for message in messages {
        if !are_shown {
            message.subject.clear();
        }
        message.decoded_subject = subject(&message.subject);
    }
}

/// Refuses `what` while a member may not know it.
pub(super) fn needs_new_nodes(context: &Context, what: &str) -> Result<(), Status> {
    if context.view().state.level() >= RESCUE_LEVEL {
        return Ok(());
    }
    Err(reject("PH-RAFT-007", format!("{what} needs a finished upgrade"), "older nodes would ignore it"))
}

fn is_waiting(status: Option<TrackingStatus>) -> bool {
    matches!(status, Some(TrackingStatus::Queued | TrackingStatus::Deferred))
}

/// Leaves out messages that another node has taken over, if `status` selects those that wait: that node knows their
/// status.
async fn without_moved(
    context: &Context,
    mut found: Vec<TrackingRecord>,
    status: Option<TrackingStatus>,
) -> Result<Vec<TrackingRecord>, SpoolError> {
    if !is_waiting(status) {
        return Ok(found);
    }
    let here = context.spool.records(found.iter().map(|record| record.id).collect()).await?;
    let here: HashSet<MessageId> = here.into_iter().map(|record| record.id).collect();
    let is_quarantined =
        |record: &TrackingRecord| record.events.iter().any(|event| event.event == TrackingEventKind::Quarantined);
    found.retain(|record| here.contains(&record.id) || is_quarantined(record));
    Ok(found)
}

/// Reads the filter that all tracking requests share.
pub(crate) fn messages(
    context: &Arc<Context>,
    actor: &Actor,
    asked: Option<&v1::LetterFilter>,
) -> Result<TrackingFilter, Status> {
    let Some(asked) = asked else { return Ok(TrackingFilter::default()) };
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    // A search by subject would reveal subjects.
    if !asked.subject.is_empty() {
        actor.needs(Right::for_subjects(&context.view().state))?;
    }
    if asked.needs_new_nodes() {
        needs_new_nodes(context, "this filter")?;
    }
    if !asked.node.is_empty() {
        unknown_node(context, &asked.node)?;
    }
    let queue = context.queue.clone();
    let waiting =
        MessageState::parse(&asked.status).map(|state| IdTest(Arc::new(move |id| queue.state_of(id) == Some(state))));
    let ids = ids(&asked.id.split_terminator(',').map(str::to_owned).collect::<Vec<_>>())?;
    let status = match asked.status.as_str() {
        _ if waiting.is_some() => None,
        "" | KEPT => None,
        word => Some(TrackingStatus::parse(word).ok_or_else(|| {
            reject(
                "PH-TRACE-002",
                format!("\"{word}\" is not a delivery status"),
                "it is queued, deferred, delivered, partial, failed, kept, deleted, discarded, or a state of the queue",
            )
        })?),
    };
    let (sender, recipient) = message_addresses(&asked.sender, &asked.recipient)?;
    Ok(TrackingFilter {
        id: ids.first().copied().filter(|_| ids.len() == 1),
        ids,
        waiting,
        node: some(&asked.node),
        domain: domain(&asked.domain)?,
        since_ms: asked.younger_than_secs.map(ago),
        before_ms: asked.older_than_secs.map(ago),
        message_id: some(&asked.message_id),
        sender,
        recipient,
        client: client(&asked.client_ip)?,
        connector: some(&asked.connector),
        user: some(&asked.credential),
        session_id: some(&asked.session_id),
        subject: some(&asked.subject),
        status,
        is_kept: asked.status == KEPT,
        error: some(&asked.error.to_lowercase()),
        ..TrackingFilter::default()
    })
}

/// As [`addresses`], for accepted messages.
pub(super) fn message_addresses(
    sender: &str,
    recipient: &str,
) -> Result<(Option<AddressFilter>, Option<AddressFilter>), Status> {
    // A recipient such as `root` is stored with the domain that it was given.
    let is_name = recipient.starts_with(char::is_alphanumeric)
        && !recipient.contains(['@', '*', '.', ' '])
        && !recipient.eq_ignore_ascii_case("postmaster");
    let recipient = format!("{recipient}{}", if is_name { "@*" } else { "" });
    addresses(sender, &recipient)
}

/// Reads the filters for sender and recipient, which may be patterns.
pub(crate) fn addresses(
    sender: &str,
    recipient: &str,
) -> Result<(Option<AddressFilter>, Option<AddressFilter>), Status> {
    let sender = AddressFilter::pattern(sender).map_or_else(|| senders(sender), |found| Ok(Some(found)))?;
    let recipient = AddressFilter::pattern(recipient).map_or_else(|| recipients(recipient), |found| Ok(Some(found)))?;
    Ok((sender, recipient))
}

/// Reads a message id, if there is one.
fn one(id: &str) -> Result<Option<MessageId>, Status> {
    let named = (!id.is_empty()).then(|| id.to_owned());
    Ok(ids(&named.into_iter().collect::<Vec<_>>())?.into_iter().next())
}

/// Reads the source filter as first and last address.
fn client(text: &str) -> Result<Option<(IpAddr, IpAddr)>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let range: RemoteIpRange = text
        .parse()
        .map_err(|error| reject("PH-TRACE-001", format!("\"{text}\" is not an address or a range"), error))?;
    Ok(Some((range.first(), range.last())))
}

/// Exports the next page of tracking data of all nodes, in the order in which messages were accepted.
pub(crate) async fn export(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::MessageExportRequest,
) -> Result<v1::MessageExportReply, Status> {
    let shows_subjects = actor.right >= Right::for_subjects(&context.view().state);
    let filter = messages(context, actor, request.letters.as_ref())?;
    let mut reply = v1::MessageExportReply::default();
    // Ids have a fixed length and so sort as text.
    let mut through: Option<String> = None;
    let mut until = |next: String| {
        if !next.is_empty() && through.as_ref().is_none_or(|known| next < *known) {
            through = Some(next);
        }
    };
    if !request.without.contains(&context.node_name) {
        let page =
            context.spool.tracking().export(filter, (request.since_ms, request.until_ms), one(&request.after)?).await;
        let page = page.map_err(|error| internal("the tracking cannot be read", error))?;
        until(page.next.map(|id| id.to_string()).unwrap_or_default());
        reply.messages = page.messages.into_iter().map(trace_out).collect();
        reply.gaps.extend(gap(context, request.since_ms).await?);
    }
    if !request.this_node_only {
        let asked = v1::MessageExportRequest { this_node_only: true, ..request.clone() };
        let wanted = |name: &str| !request.without.iter().any(|without| without == name);
        let (came, unreachable, _) = ask_some(context, wanted, |mut client| {
            let asked = asked.clone();
            async move { client.message_export(Request::new(asked)).await }
        })
        .await;
        for other in came {
            until(other.next);
            reply.messages.extend(other.messages);
            reply.gaps.extend(other.gaps);
        }
        reply.unreachable = unreachable;
    }
    // The page ends at the lowest id that an unfinished node has reached, because that node may have messages between
    // those of others. The rest comes with the next page.
    if let Some(through) = &through {
        reply.messages.retain(|message| message.id <= *through);
    }
    reply.messages = merge(reply.messages);
    complete_subjects(&mut reply.messages, shows_subjects);
    reply.next = through.unwrap_or_default();
    Ok(reply)
}

fn trace_out(record: TrackingRecord) -> v1::TracedMessage {
    let events = record.events.into_iter().map(|event| v1::TraceEvent {
        time: rfc3339(event.at_ms),
        event: event.event.as_str().to_owned(),
        node: event.node,
        next_hop: event.next_hop,
        recipient: event.recipient,
        reply: event.reply,
        detail: event.detail,
    });
    v1::TracedMessage {
        id: record.id.to_string(),
        message_id: record.message_id,
        client_ip: record.client_ip.to_string(),
        connector: record.connector,
        sender: record.sender,
        recipients: record.recipients,
        status: record.status.as_str().to_owned(),
        kept: record.is_kept,
        held_by: String::new(),
        decoded_subject: String::new(),
        node: record.node,
        events: events.collect(),
        session_id: record.session_id,
        size: record.size,
        received_at: rfc3339(record.received_at_ms),
        front: record.front.unwrap_or_default(),
        user: record.user.unwrap_or_default(),
        subject: record.subject,
        header_sender: record.header_sender,
        internal_id: record.id.0,
    }
}
