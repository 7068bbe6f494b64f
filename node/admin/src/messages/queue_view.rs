//! Two views of the queue: totals by a common property and age over all nodes, and one message in detail.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_core::queue::{MessageState, SHAPE_MINUTES, SHAPE_ROWS_MAX, ShapeBy, ShownMessage};
use posthouse_policy::route::{QueueAction, QueueRule};
use posthouse_proto::words::DeliveryState;
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::rfc3339;
use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::{RecipientState, Redirect};
use tonic::Status;

use super::queue::{ask_all, message_out, more, own, stretch};
use super::queue_filter::filter;
use crate::context::Context;
use crate::input::ids;
use crate::peers::{ask, unknown_node};
use crate::problem::reject;
use crate::rights::{Actor, Right};

/// Counts the messages of all nodes by a common property and by age.
pub(crate) async fn shape(
    context: &Arc<Context>,
    request: v1::QueueShapeRequest,
) -> Result<v1::QueueShapeReply, Status> {
    let wanted = request.filter.clone().unwrap_or_default();
    let (meant, stretch) = stretch(context, &wanted, filter(&wanted)?)?;
    let by = ShapeBy::parse(&request.by).ok_or_else(|| {
        reject(
            "PH-QUEUE-005",
            format!("messages cannot be counted by \"{}\"", request.by),
            "choose domain, connector, sender, node, route or error",
        )
    })?;
    let by = if by == ShapeBy::Domain && request.counts_once { ShapeBy::AllDomains } else { by };
    if !wanted.node.is_empty() {
        unknown_node(context, &wanted.node)?;
    }
    let inner = v1::QueueRequest { this_node_only: true, ..wanted.clone() };
    let asked = v1::QueueShapeRequest { filter: Some(inner), ..request };
    // A page keeps every row: a small one here may be the largest over all pages.
    let rows_max = if wanted.in_pages { usize::MAX } else { SHAPE_ROWS_MAX };
    let arriving = context.arriving();
    let search = context.queue.shape(&meant, by, stretch, rows_max);
    let (own, came, unreachable) = ask_all(context, &wanted, search, rpc::QueueShape, &asked).await?;
    let mut rows: BTreeMap<String, v1::QueueShapeRow> = BTreeMap::new();
    let mut reply = v1::QueueShapeReply { unreachable, ..Default::default() };
    if let Some((own, messages, next)) = own {
        reply.arriving = arriving;
        reply.more.extend(more(context, &meant, next));
        reply.letters = messages;
        for row in own {
            let by_age = row.by_age.to_vec();
            let row = v1::QueueShapeRow { key: row.key, total: row.total, by_age, last_error: row.last_error };
            add(&mut rows, row);
        }
    }
    for other in came {
        reply.letters += other.letters;
        other.rows.into_iter().for_each(|row| add(&mut rows, row));
        reply.arriving.extend(other.arriving);
        reply.unreachable.extend(other.unreachable);
        reply.more.extend(other.more);
    }
    reply.rows = rows.into_values().collect();
    reply.rows.sort_by(|a, b| b.total.cmp(&a.total).then_with(|| a.key.cmp(&b.key)));
    reply.is_cut = reply.rows.len() >= rows_max || !reply.more.is_empty();
    reply.rows.truncate(rows_max);
    Ok(reply)
}

fn add(rows: &mut BTreeMap<String, v1::QueueShapeRow>, row: v1::QueueShapeRow) {
    let known = rows.entry(row.key.clone()).or_insert_with(|| v1::QueueShapeRow {
        key: row.key.clone(),
        by_age: vec![0; SHAPE_MINUTES.len() + 1],
        ..Default::default()
    });
    known.total += row.total;
    known.by_age.iter_mut().zip(row.by_age).for_each(|(sum, more)| *sum += more);
    if known.last_error.is_empty() {
        known.last_error = row.last_error;
    }
}

/// Shows one message from the node that has it.
async fn show(context: &Arc<Context>, request: v1::QueueShowRequest) -> Result<v1::QueueShowReply, Status> {
    let id = ids(std::slice::from_ref(&request.id))?.into_iter().next();
    let Some(id) = id else { return Ok(v1::QueueShowReply::default()) };
    let mut reply = v1::QueueShowReply { arriving: context.arriving(), ..Default::default() };
    let here = own(context, context.queue.show(id, request.header).await, &mut reply.unreachable)?;
    if let Some(shown) = here.flatten() {
        let rule = context.queue.rule_about(&shown.record);
        return Ok(shown_out(shown, rule.as_deref()));
    }
    if request.this_node_only {
        return Ok(reply);
    }
    let asked = v1::QueueShowRequest { this_node_only: true, ..request };
    let (came, unreachable) = ask(context, "", rpc::QueueShow, &asked).await;
    reply.unreachable.extend(unreachable);
    for other in came {
        if other.found {
            return Ok(other);
        }
        reply.arriving.extend(other.arriving);
        reply.unreachable.extend(other.unreachable);
    }
    Ok(reply)
}

fn shown_out(shown: ShownMessage, rule: Option<&QueueRule>) -> v1::QueueShowReply {
    let ShownMessage { listed, record, header } = shown;
    // A message that is due can be kept back.
    let earliest_ms =
        if listed.state == MessageState::Ready { listed.next_attempt_at_ms } else { record.received_at_ms };
    let recipients = record.recipients.iter().map(|recipient| {
        let (state, waits) = match recipient.state {
            RecipientState::Pending => (DeliveryState::Pending, true),
            RecipientState::Delivered => (DeliveryState::Delivered, false),
            RecipientState::Failed => (DeliveryState::Failed, false),
        };
        let next = recipient.next_attempt_ms.max(earliest_ms);
        v1::QueuedRecipient {
            address: recipient.path.to_string(),
            state: state.into(),
            attempts: recipient.attempts,
            next_attempt_at: if waits { rfc3339(next) } else { String::new() },
            last_reply: recipient.last_reply.clone(),
        }
    });
    let (held_by, held_at) = match (&record.held, rule) {
        (Some(held), _) => (held.by.clone(), rfc3339(held.at_ms)),
        (None, Some(rule)) if rule.action == QueueAction::Hold => {
            let by = format!("queue rule {} of {} until {}", rule.id, rule.made_by, rfc3339(rule.expires_at_ms));
            let why = if rule.reason.is_empty() { String::new() } else { format!(": {}", rule.reason) };
            (by + &why, rfc3339(rule.made_at_ms))
        }
        _ => (String::new(), String::new()),
    };
    let mut redirections = record.redirect.iter().flat_map(|newest| std::iter::once(newest).chain(&newest.before));
    let newest = redirections.next().map(redirection_out).unwrap_or_default();
    let redirected_before = redirections.map(redirection_out).collect();
    v1::QueueShowReply {
        found: true,
        message: Some(message_out(listed)),
        recipients: recipients.collect(),
        subject: record.subject,
        user: record.user.unwrap_or_default(),
        session_id: record.session_id,
        held_by,
        held_at,
        header: String::from_utf8_lossy(&header).into_owned(),
        redirected_to: newest.to,
        redirected_domains: newest.domains,
        redirected_by: newest.by,
        redirected_at: newest.at,
        redirected_before,
        original_sender: record.original_sender.as_ref().map(ReversePath::text).unwrap_or_default(),
        unreachable: Vec::new(),
        arriving: Vec::new(),
    }
}

fn redirection_out(said: &Redirect) -> v1::Redirection {
    v1::Redirection {
        to: said.to.clone(),
        domains: said.domains.iter().map(ToString::to_string).collect(),
        by: said.by.clone(),
        at: rfc3339(said.at_ms),
    }
}

/// As [`show`], without subject and header for a caller who may not see them.
pub(crate) async fn show_to(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::QueueShowRequest,
) -> Result<v1::QueueShowReply, Status> {
    let mut reply = show(context, request).await?;
    if !actor.has(Right::for_subjects(&context.view().state)) {
        (reply.subject, reply.header) = Default::default();
    }
    Ok(reply)
}
