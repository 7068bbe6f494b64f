//! Follows messages over all nodes. What has happened comes from the journals; what waits or is kept right now comes
//! from the spools. Tracking is a set, so a spool is also asked whenever the journals may lack what it has.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use posthouse_client::messages::subject;
use posthouse_core::queue::MessageState;
use posthouse_policy::state::Feature;
use posthouse_proto::rpc;
use posthouse_proto::tracking::merge;
use posthouse_proto::v1::{self, MessageTraceReply, MessageTraceRequest, TracedMessage};
use posthouse_proto::words::{MessageEvent, MessageStatus};
use posthouse_runtime::clock::rfc3339;
use posthouse_runtime::search_words::SearchWords;
use posthouse_storage::journal::{GapCause, Kind};
use posthouse_storage::spool::{
    JournalSearch, MessageId, SpoolError, TrackingEventKind, TrackingFilter, TrackingRecord, TrackingStatus,
};
use tonic::Status;

use super::lost::{self, LOST};
use super::tracking::messages;
use crate::context::Context;
use crate::input::ids;
use crate::messages::trace_filter::{WAITED_MAX_MS, has_terms, narrowed};
use crate::peers::ask_some;
use crate::problem::internal;
use crate::records::device_names;
use crate::records::reading::Reading;
use crate::rights::{Actor, Right};
use crate::words;

/// Lists the newest matching messages of all nodes, or the next page.
pub(crate) async fn trace(
    context: &Arc<Context>,
    actor: &Actor,
    request: MessageTraceRequest,
) -> Result<MessageTraceReply, Status> {
    match request.letters.as_ref().is_some_and(|letters| letters.status == LOST) {
        true => Box::pin(trace_lost(context, actor, request)).await,
        false => trace_any(context, actor, request).await,
    }
}

/// Finds the lost messages, and then traces their ids with the other conditions.
async fn trace_lost(
    context: &Arc<Context>,
    actor: &Actor,
    mut request: MessageTraceRequest,
) -> Result<MessageTraceReply, Status> {
    let letters = v1::LetterFilter { status: String::new(), ..request.letters.take().unwrap_or_default() };
    let named = messages(context, actor, Some(&letters))?.ids;
    let before = one(request.after.values().max().map_or("", String::as_str))?;
    let (mut ids, has_more) = lost::newest(context, before).await?;
    let oldest = ids.last().copied();
    ids.retain(|id| named.is_empty() || named.contains(id));

    let mut reply = MessageTraceReply::default();
    if !ids.is_empty() {
        let id = ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        request.letters = Some(v1::LetterFilter { id, ..letters });
        reply = trace_any(context, actor, request).await?;
    }
    if let Some(oldest) = oldest
        && has_more
        && reply.more.is_empty()
    {
        let view = context.view();
        reply.more = view.state.members.values().map(|found| (found.value.name.clone(), oldest.to_string())).collect();
        reply.back_to = rfc3339(oldest.made_at_ms());
    }
    Ok(reply)
}

async fn trace_any(
    context: &Arc<Context>,
    actor: &Actor,
    mut request: MessageTraceRequest,
) -> Result<MessageTraceReply, Status> {
    let (view, is_cut_here) = (context.view(), !request.in_pages);
    let sees_subjects = actor.right >= Right::for_subjects(&view.state);
    // Other nodes get this request from a member, which may see subjects.
    request.without_subjects |= !sees_subjects;
    request.in_pages |= !request.after.is_empty();
    let filter = narrowed(context, &request, messages(context, actor, request.letters.as_ref())?).await?;
    // A node of 0.5.0 reads numbers and quotes differently. It gets one word, and its pages are narrowed here.
    let is_one_part = matches!(filter.words.as_slice(), [only] if only.text.part.as_part().is_some());
    let is_widened = !filter.words.is_empty() && !is_one_part && !view.state.has(Feature::SearchPhrases);
    if is_widened {
        let words = SearchWords::parse(&request.text);
        request.text = words.longest().split_whitespace().max_by_key(|word| word.len()).unwrap_or_default().to_owned();
    }
    let mut reply = if request.this_node_only {
        of_spool(context, &request, filter.clone()).await?
    } else if filter.is_about_queues() {
        of_queues(context, &request, filter.clone(), is_widened).await?
    } else {
        of_journals(context, &request, filter.clone(), is_widened).await?
    };
    if is_widened {
        reply.messages.retain(|message| has_terms(&filter, message));
    }
    // Pages are not cut, because each node continues after all its rows.
    if is_cut_here && !request.this_node_only {
        let nodes: Vec<String> = view.state.members.values().map(|member| member.value.name.clone()).collect();
        reply.cut(filter.limit, &nodes);
        // A search stops at its limit, so older messages may follow a full reply.
        let is_full = reply.messages.len() == filter.limit && !(1..=filter.limit).contains(&filter.ids.len());
        if let Some(oldest) = reply.messages.first().filter(|_| is_full) {
            reply.more = nodes.into_iter().map(|node| (node, oldest.id.clone())).collect();
            reply.back_to.clone_from(&oldest.received_at);
        }
    }
    complete_subjects(&mut reply.messages, sees_subjects);
    reply.messages.sort_by(|a, b| a.received_at.cmp(&b.received_at).then_with(|| a.id.cmp(&b.id)));
    if request.with_device_names && !request.this_node_only {
        let addresses = reply.messages.iter().filter_map(|message| message.client_ip.parse().ok()).collect();
        reply.device_names = device_names::of(context, addresses).await;
    }
    Ok(reply)
}

async fn of_journals(
    context: &Context,
    request: &MessageTraceRequest,
    filter: TrackingFilter,
    is_widened: bool,
) -> Result<MessageTraceReply, Status> {
    let period = filter.ids.iter().map(|id| id.made_at_ms()).min().max(filter.since_ms).unwrap_or_default()..i64::MAX;
    // All nodes have the same place, so that any node can answer the next page. Ids sort as text.
    let before = one(request.after.values().max().map_or("", String::as_str))?;
    let mut reading = Reading::begin(context, false).await;
    let members: Vec<String> = reading.coverage.members.keys().cloned().collect();
    let places =
        |id: Option<MessageId>| members.iter().filter_map(|name| Some((name.clone(), id?.to_string()))).collect();
    let (found, mut next) = search(&mut reading, &filter, before, request.in_pages).await;
    let (spools, mut reply) =
        (spools_with_more(&reading, &period), MessageTraceReply { messages: found, ..Default::default() });
    let asked = &MessageTraceRequest { after: places(before), ..for_one_spool(request, is_widened) };
    let others = reading.ask(&spools, rpc::MessageTrace, asked);
    let here =
        OptionFuture::from(spools.contains(&context.node_name).then(|| of_spool(context, asked, filter.clone())));
    let (here, others) = tokio::join!(here, others);
    for other in here.and_then(Result::ok).into_iter().chain(others) {
        reply.messages.extend(other.messages);
        next = next.max(other.more.values().filter_map(|place| place.parse().ok()).max());
    }
    reply.messages = merge(reply.messages);
    if let Some(next) = next {
        reply.messages.retain(|message| message.id >= next.to_string());
        (reply.more, reply.back_to) = (places(Some(next)), rfc3339(next.made_at_ms()));
    }
    ask_queues(context, &reading, &mut reply.messages).await;
    let ended = reply.messages.iter().filter(|message| !is_open(message) && message.status() != MessageStatus::Unknown);
    // No gap hides anything about messages whose ends are known.
    if filter.ids.is_empty() || ended.count() < filter.ids.len() {
        v1::UsageScope { gaps: reply.gaps, unreachable: reply.unreachable, .. } =
            reading.scope(&[Kind::TRACKING], &period);
    }
    // The search for ends in a period begins before that period. Ordinary expiry there is no gap of the period.
    if let Some(end) = &filter.end {
        let since = rfc3339(end.at_ms.start);
        reply.gaps.retain(|gap| gap.cause() != words::gap_cause(GapCause::Expired) || gap.to > since);
    }
    Ok(reply)
}

/// A widened search can fill its limit with messages that are dropped later. Only a page says where it has stopped.
fn for_one_spool(request: &MessageTraceRequest, is_widened: bool) -> MessageTraceRequest {
    MessageTraceRequest { this_node_only: true, in_pages: request.in_pages || is_widened, ..request.clone() }
}

/// The newest matching messages in the journals, and where the next page begins.
async fn search(
    reading: &mut Reading<'_>,
    filter: &TrackingFilter,
    mut before: Option<MessageId>,
    in_pages: bool,
) -> (Vec<TracedMessage>, Option<MessageId>) {
    let mut found = Vec::new();
    loop {
        let rest = TrackingFilter { limit: filter.limit - found.len(), ..filter.clone() };
        let page = reading.read(move |store| JournalSearch::new(store, &rest).newest(before)).await;
        found.extend(page.messages.into_iter().map(trace_out));
        before = page.next;
        if in_pages || before.is_none() || found.len() >= filter.limit {
            return (found, before.filter(|_| in_pages));
        }
    }
}

/// The members that answer, and whose spools may have tracking of a period that the journals here lack.
fn spools_with_more(reading: &Reading<'_>, period: &Range<i64>) -> Vec<String> {
    let mut gaps = reading.coverage.gaps(Kind::TRACKING, period);
    gaps.retain(|gap| !matches!(gap.cause, GapCause::DiskReplaced | GapCause::Removed | GapCause::Expired));
    let has_more =
        |name: &String| reading.is_unreadable || gaps.iter().any(|gap| gap.node.is_empty() || gap.node == *name);
    reading.coverage.members.keys().filter(|name| answers(reading, name) && has_more(name)).cloned().collect()
}

fn answers(reading: &Reading<'_>, node: &str) -> bool {
    !reading.is(node, GapCause::Silent) && !reading.is(node, GapCause::Stopped)
}

fn is_open(message: &TracedMessage) -> bool {
    message.kept || message.status().is_waiting()
}

/// Replaces what the records say about messages that wait or are kept by what the spools have now.
async fn ask_queues(context: &Context, reading: &Reading<'_>, found: &mut [TracedMessage]) {
    let open: Vec<String> = found.iter().filter(|message| is_open(message)).map(|message| message.id.clone()).collect();
    let Some(ids) = ids(&open).ok().filter(|ids| !ids.is_empty()) else { return };
    let letters = Some(v1::LetterFilter { id: open.join(","), ..Default::default() });
    let asked = &MessageTraceRequest {
        this_node_only: true,
        letters,
        since_secs: u64::MAX,
        limit: u32::MAX,
        ..Default::default()
    };
    let is_asked = |name: &str| answers(reading, name);
    let others = ask_some(context, &is_asked, rpc::MessageTrace, asked);
    let was_moving = !context.arriving().is_empty();
    let here = of_spool(context, asked, TrackingFilter { limit: ids.len(), ids, ..Default::default() });
    let (here, (mut spools, ..)) = tokio::join!(here, others);
    spools.extend(here);
    let has_all = spools.len() == reading.coverage.members.len() && !was_moving && context.arriving().is_empty();
    let stored: HashSet<String> = spools.iter().flat_map(|spool| spool.stored.iter().cloned()).collect();
    let mut parts = Vec::new();
    for spool in spools {
        let there: HashSet<String> = spool.stored.into_iter().collect();
        let counts = |part: &TracedMessage| there.contains(&part.id) || !is_open(part) && !stored.contains(&part.id);
        parts.extend(spool.messages.into_iter().filter(counts));
    }
    // Merged, so that the result does not depend on which node asks.
    let mut newest: HashMap<String, TracedMessage> =
        merge(parts).into_iter().map(|part| (part.id.clone(), part)).collect();
    for message in found.iter_mut().filter(|message| is_open(message)) {
        if let Some(mut part) = newest.remove(&message.id) {
            part.events.retain(|event| event.event() != MessageEvent::Accepted && !message.events.contains(event));
            message.events.extend(part.events);
            (message.status, message.held_by, message.kept) =
                (part.status, part.held_by, part.kept || message.kept && !has_all);
        } else if has_all && !stored.contains(&message.id) && !has_event(message, MessageEvent::Quarantined) {
            message.kept = false;
            if is_open(message) {
                message.status = MessageStatus::Unknown.into();
            }
        }
    }
}

fn has_event(message: &TracedMessage, kind: MessageEvent) -> bool {
    message.events.iter().any(|event| event.event() == kind)
}

/// Searches the spools of all nodes, each from its own place.
async fn of_queues(
    context: &Context,
    request: &MessageTraceRequest,
    filter: TrackingFilter,
    is_widened: bool,
) -> Result<MessageTraceReply, Status> {
    let goes_on = |name: &str| request.after.is_empty() || request.after.contains_key(name);
    let asked = &for_one_spool(request, is_widened);
    let here = OptionFuture::from(goes_on(&context.node_name).then(|| of_spool(context, request, filter)));
    let others = ask_some(context, &goes_on, rpc::MessageTrace, asked);
    let (here, (came, unreachable, _)) = tokio::join!(here, others);
    let mut reply = MessageTraceReply { unreachable, ..Default::default() };
    for other in here.transpose()?.into_iter().chain(came) {
        reply.messages.extend(other.messages);
        reply.arriving.extend(other.arriving);
        reply.more.extend(other.more);
        reply.back_to = reply.back_to.max(other.back_to);
    }
    // The journals have what happened before a takeover.
    let moved = reply.messages.iter().filter(|message| has_event(message, MessageEvent::TakenOver));
    let ids = Vec::from_iter(moved.filter_map(|message| message.id.parse().ok()).collect::<BTreeSet<MessageId>>());
    if !ids.is_empty() {
        let filter = TrackingFilter { limit: ids.len(), ids, ..Default::default() };
        let (earlier, _) = search(&mut Reading::begin(context, true).await, &filter, None, false).await;
        reply.messages.splice(..0, earlier.into_iter().map(|message| TracedMessage { kept: false, ..message }));
    }
    Ok(MessageTraceReply { messages: merge(reply.messages), ..reply })
}

/// Searches the spool of this node.
async fn of_spool(
    context: &Context,
    request: &MessageTraceRequest,
    filter: TrackingFilter,
) -> Result<MessageTraceReply, Status> {
    let before = one(request.after.get(&context.node_name).map_or("", String::as_str))?;
    let (spool, status) = (&context.spool, filter.status);
    // While messages move, their old node leaves them out, and the new one may not have them yet.
    let arriving = if is_waiting(status) || filter.waiting.is_some() { context.arriving() } else { Vec::new() };
    let search = async {
        // Before the tracking, which then has the end of each message that is missing here.
        let stored = spool.records(filter.ids.clone()).await?;
        let (found, next) = match request.in_pages {
            true => spool.tracking().search_page(filter, before).await?,
            false => (spool.tracking().search(filter).await?, None),
        };
        Ok::<_, SpoolError>((stored, without_moved(context, found, status).await?, next))
    };
    let (stored, records, next) = search.await.map_err(|error| internal("the traces cannot be read", error))?;
    let held =
        records.iter().map(|record| record.id).filter(|id| context.queue.state_of(*id) == Some(MessageState::Held));
    let held = spool.records(held.collect()).await.unwrap_or_default();
    let mut held: HashMap<_, _> = held.iter().map(|record| (record.id, context.queue.held_by(record))).collect();
    let with_hold = |record: TrackingRecord| TracedMessage {
        held_by: held.remove(&record.id).unwrap_or_default(),
        ..trace_out(record)
    };
    Ok(MessageTraceReply {
        messages: records.into_iter().map(with_hold).collect(),
        more: next.iter().map(|next| (context.node_name.clone(), next.to_string())).collect(),
        back_to: next.map(|next| rfc3339(next.made_at_ms())).unwrap_or_default(),
        stored: stored.iter().map(|record| record.id.to_string()).collect(),
        arriving,
        ..Default::default()
    })
}

/// Exports the next page of tracking data of all nodes, in the order in which messages were accepted.
pub(crate) async fn export(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::MessageExportRequest,
) -> Result<v1::MessageExportReply, Status> {
    let (filter, after) = (messages(context, actor, request.letters.as_ref())?, one(&request.after)?);
    let (period, mut reply) = (request.since_ms..request.until_ms, v1::MessageExportReply::default());
    let (mut pages, mut others, mut spools) = (Vec::new(), Vec::new(), vec![context.node_name.clone()]);
    if !request.this_node_only {
        // Events are deleted with their message, which may be days older.
        let accepted = period.start.saturating_sub(WAITED_MAX_MS)..period.end;
        let mut reading = Reading::begin(context, false).await;
        if filter.is_about_queues() {
            spools = reading.coverage.members.keys().cloned().collect();
        } else {
            let (filter, events_in) = (filter.clone(), period.clone());
            pages.push(reading.read(move |store| JournalSearch::new(store, &filter).export(events_in, after)).await);
            spools = spools_with_more(&reading, &accepted);
        }
        let asked = &v1::MessageExportRequest { this_node_only: true, ..request.clone() };
        let wanted: Vec<String> = spools.iter().filter(|node| !request.without.contains(node)).cloned().collect();
        others = reading.ask(&wanted, rpc::MessageExport, asked).await;
        v1::UsageScope { gaps: reply.gaps, unreachable: reply.unreachable, .. } =
            reading.scope(&[Kind::TRACKING], &period);
        let earlier = reading.scope(&[Kind::TRACKING], &accepted).gaps.into_iter();
        let deleted = earlier.filter(|gap| gap.node.is_empty() && !reply.gaps.contains(gap));
        reply.gaps.extend(deleted.collect::<Vec<_>>());
        reply.unreachable.retain(|node| !request.without.contains(node));
    }
    if spools.contains(&context.node_name) {
        let page = context.spool.tracking().export(filter, (period.start, period.end), after).await;
        pages.push(page.map_err(|error| internal("the tracking cannot be read", error))?);
    }
    // The page ends at the lowest id that an unfinished source has reached, because that source may have messages
    // between the messages of other sources. Ids sort as text.
    let ends = pages
        .iter()
        .filter_map(|page| Some(page.next?.to_string()))
        .chain(others.iter().map(|other| other.next.clone()));
    reply.next = ends.filter(|next| !next.is_empty()).min().unwrap_or_default();
    let found = pages
        .into_iter()
        .flat_map(|page| page.messages)
        .map(trace_out)
        .chain(others.into_iter().flat_map(|other| other.messages));
    reply.messages = merge(found.filter(|message| reply.next.is_empty() || message.id <= reply.next).collect());
    complete_subjects(&mut reply.messages, actor.right >= Right::for_subjects(&context.view().state));
    Ok(reply)
}

/// Decodes the subjects, or removes them.
fn complete_subjects(messages: &mut [TracedMessage], are_shown: bool) {
    for message in messages {
        if !are_shown {
            message.subject.clear();
        }
        message.decoded_subject = subject(&message.subject);
    }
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

/// Reads a message id, if there is one.
fn one(id: &str) -> Result<Option<MessageId>, Status> {
    let named = (!id.is_empty()).then(|| id.to_owned());
    Ok(ids(&named.into_iter().collect::<Vec<_>>())?.into_iter().next())
}

fn trace_out(record: TrackingRecord) -> TracedMessage {
    let events = record.events.into_iter().map(|event| v1::TraceEvent {
        made_id: event.new_message().map(|id| id.to_string()).unwrap_or_default(),
        time: rfc3339(event.at_ms),
        event: words::event(event.event).into(),
        node: event.node,
        next_hop: event.next_hop,
        recipient: event.recipient,
        reply: event.reply,
        detail: event.detail,
    });
    TracedMessage {
        id: record.id.to_string(),
        message_id: record.message_id,
        client_ip: record.client_ip.to_string(),
        helo: record.helo,
        connector: record.connector,
        sender: record.sender,
        recipients: record.recipients,
        status: words::status(record.status).into(),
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
        internal_id_text: record.id.0.to_string(),
    }
}
