//! Lists, releases and deletes quarantined messages on all nodes.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::spool::{MessageId, QuarantineReason, QuarantinedMessage};
use tonic::Status;

use crate::context::Context;
use crate::input::ids;
use crate::peers::{Wanted, ask_some, others};
use crate::problem::{internal, reject};
use crate::rights::Actor;

/// Lists quarantined messages, returns them to the queue, or deletes them.
pub(crate) async fn decide(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::QuarantineRequest,
) -> Result<v1::QuarantineReply, Status> {
    let wanted = ids(&request.ids)?;
    let goes_on = match request.verb.as_str() {
        "" => None,
        "release" => Some(true),
        "delete" => Some(false),
        other => {
            return Err(reject(
                "PH-QUEUE-009",
                format!("\"{other}\" cannot be done to a quarantined message"),
                "it can only be released or deleted",
            ));
        }
    };
    if goes_on.is_some() && wanted.is_empty() {
        return Err(reject(
            "PH-QUEUE-010",
            "no message id was given",
            "quarantined messages are released or deleted by their ids only",
        ));
    }
    let options = request.options.clone().unwrap_or_default();
    let failed = |error| internal("messages that were set aside cannot be read or changed", error);
    let mut here = context.spool.quarantine().list().await.map_err(failed)?;
    here.retain(|message| wanted.is_empty() || wanted.contains(&message.id));
    if let Some(goes_on) = goes_on {
        let who = if actor.is_member && !options.reason.is_empty() { "" } else { actor.who.as_str() };
        let by = format!("{who} {}", options.reason).trim().to_owned();
        let mut queued = BTreeSet::new();
        if goes_on {
            let unknown = here.iter().filter(|message| matches!(message.reason, QuarantineReason::Unknown(_)));
            let unknown: Vec<MessageId> = unknown.map(|message| message.id).collect();
            queued = context.shadows.queued_elsewhere(&unknown).await;
        }
        for message in std::mem::take(&mut here) {
            // It is in a queue already, and must not get a second owner. This record goes on a receipt.
            if queued.contains(&message.id) {
                here.push(message);
                continue;
            }
            let resolved = match options.dry_run {
                true => context.spool.dry_run().resolve(message.id, goes_on).await,
                false => context.spool.quarantine().resolve(message.id, now_ms(), goes_on, &by).await,
            };
            // A message that another node has taken over is not released here.
            if !resolved.map_err(failed)? {
                continue;
            }
            if !options.dry_run {
                tracing::info!(message.id = %message.id, goes_on, %by, "a person decided about a message that was set aside");
            }
            here.push(message);
        }
    }
    let mut reply = v1::QuarantineReply {
        messages: here.into_iter().map(|message| message_out(&context.node_name, message)).collect(),
        unreachable: Vec::new(),
        dry_run: options.dry_run,
        errors: HashMap::new(),
    };
    if !request.this_node_only {
        let mut said = options;
        said.reason = format!("{} {}", actor.who, said.reason).trim().to_owned();
        let asked = v1::QuarantineRequest { this_node_only: true, options: Some(said), ..request };
        match goes_on {
            Some(true) => release_in_turn(context, &wanted, asked, &mut reply).await,
            _ => add_answers(context, &|_| true, &asked, &mut reply).await,
        }
    }
    reply.messages.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(reply)
}

/// Two restored machines may both have a message. Only the first node releases it; the other record goes on a receipt.
async fn release_in_turn(
    context: &Context,
    wanted: &[MessageId],
    mut asked: v1::QuarantineRequest,
    reply: &mut v1::QuarantineReply,
) {
    asked.ids = wanted.iter().map(MessageId::to_string).collect();
    for member in others(context) {
        let released: HashSet<&String> = reply.messages.iter().map(|message| &message.id).collect();
        asked.ids.retain(|id| !released.contains(id));
        if asked.ids.is_empty() {
            return;
        }
        add_answers(context, &|name| name == member.name, &asked, reply).await;
    }
}

async fn add_answers(
    context: &Context,
    nodes: Wanted<'_>,
    asked: &v1::QuarantineRequest,
    reply: &mut v1::QuarantineReply,
) {
    let (came, unreachable, errors) = ask_some(context, nodes, rpc::QueueQuarantine, asked).await;
    reply.messages.extend(came.into_iter().flat_map(|other| other.messages));
    reply.unreachable.extend(unreachable);
    reply.errors.extend(errors);
}

fn message_out(node: &str, message: QuarantinedMessage) -> v1::QuarantinedMessage {
    let known = v1::QuarantinedMessage {
        id: message.id.to_string(),
        node: node.to_owned(),
        reason: message.reason.to_string(),
        ..Default::default()
    };
    let Some(record) = message.record else { return known };
    v1::QuarantinedMessage {
        sender: record.reverse_path.to_string(),
        recipients: record.pending().map(|(_, recipient)| recipient.path.to_string()).collect(),
        connector: record.connector,
        client_ip: record.source_addr.to_string(),
        size: record.length,
        received_at: rfc3339(record.received_at_ms),
        message_id: record.message_id,
        ..known
    }
}
