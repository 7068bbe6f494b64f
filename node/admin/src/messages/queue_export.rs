//! Exports a queued or kept message, envelope first and then its content, from the node that has it. The message
//! stays. One part at a time is in memory; the next is read when the receiver is ready.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use posthouse_proto::problem::code;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::{
    MessageUpdate, REPLY_BYTES_MAX, SpoolError, StoredMessage, TrackingEvent, TrackingEventKind, cut,
};
use tonic::Status;

use crate::context::Context;
use crate::input::ids;
use crate::peers::{client_on, includes_us, others, unknown_node};
use crate::problem::{internal, reject, said};
use crate::rights::Actor;

/// Time limit for another node's first answer and for each part.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the entry in tracking.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) type Parts = Pin<Box<dyn Stream<Item = Result<v1::LetterPart, Status>> + Send>>;

/// Reads the message here, or from the node that has it.
pub(crate) async fn read(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::QueueReadRequest,
) -> Result<Parts, Status> {
    let parts = if includes_us(context, &request.node) {
        here(context, actor, &request).await?
    } else {
        unknown_node(context, &request.node)?;
        there(context, actor, request).await?
    };
    let scope = context.scope.clone();
    // Ends the stream when the node stops. Readers know the size and so notice a missing part.
    Ok(Box::pin(parts.take_until(Box::pin(async move { scope.ended().await }))))
}

/// Streams a message of this node.
async fn here(context: &Context, actor: &Actor, request: &v1::QueueReadRequest) -> Result<Parts, Status> {
    let missing = || missing(&request.id);
    let id = ids(std::slice::from_ref(&request.id))?.into_iter().next().ok_or_else(missing)?;
    let opened = context.spool.open_message(id).await;
    let opened = opened.map_err(|error| internal("the message cannot be read", error))?;
    let StoredMessage { record, body } = opened.ok_or_else(missing)?;
    let who = if actor.is_member && !request.reason.is_empty() { "" } else { actor.who.as_str() };
    let by = format!("{who} {}", request.reason).trim().to_owned();
    // Access to other people's mail must be traceable.
    tracing::info!(message.id = %id, %by, "message exported by an administrator");
    let (at_ms, node, detail) = (now_ms(), context.node_name.clone(), cut(&by, REPLY_BYTES_MAX).to_owned());
    let event = TrackingEvent { at_ms, event: TrackingEventKind::Exported, node, detail, ..Default::default() };
    // An export also saves messages from a disk that takes no writes.
    let noted = context.spool.update(MessageUpdate { events: vec![event], ..MessageUpdate::new(id, at_ms) });
    if !matches!(tokio::time::timeout(NOTE_TIMEOUT, noted).await, Ok(Ok(_))) {
        tracing::warn!(message.id = %id, "tracking may lack this export");
    }
    let envelope = v1::LetterPart {
        sender: record.reverse_path.to_string(),
        recipients: record.open_recipients().map(|recipient| recipient.path.to_string()).collect(),
        size: record.length,
        data: Vec::new(),
    };
    let pieces = stream::unfold(Some((body, request.id.clone())), |reading| async move {
        let (mut body, id) = reading?;
        match body.next_chunk().await {
            Ok(Some(data)) => Some((Ok(v1::LetterPart { data, ..Default::default() }), Some((body, id)))),
            Err(SpoolError::Gone { .. }) => Some((Err(self::missing(&id)), None)),
            Ok(None) => None,
            Err(error) => Some((Err(internal("the message cannot be read", error)), None)),
        }
    });
    Ok(Box::pin(stream::iter([Ok(envelope)]).chain(pieces)))
}

fn missing(id: &str) -> Status {
    reject(
        code::NOT_QUEUED,
        format!("message {id} is not in the queue"),
        "it was delivered, returned, deleted or quarantined",
    )
}

/// Passes on the stream of the node that has the message.
async fn there(context: &Context, actor: &Actor, request: v1::QueueReadRequest) -> Result<Parts, Status> {
    let name = request.node.clone();
    let Some(member) = others(context).into_iter().find(|member| member.name == name) else {
        return Err(silent(&name));
    };
    let reason = format!("{} {}", actor.who, request.reason).trim().to_owned();
    // An empty node name makes the other node read its own message and not forward the request again.
    let asked = v1::QueueReadRequest { node: String::new(), reason, ..request };
    // A connection of its own, so that a slow reader does not delay traffic between members.
    let client = client_on(context.dialer.own_channel(&member.rpc_address, &member.name));
    let begun = tokio::time::timeout(NODE_TIMEOUT, client.open(rpc::QueueRead, &asked)).await;
    let parts = begun.map_err(|_| silent(&name))?.map_err(|status| told(&name, status))?;
    Ok(Box::pin(stream::unfold(Some((parts, name)), |reading| async move {
        let (mut parts, name) = reading?;
        match tokio::time::timeout(NODE_TIMEOUT, parts.message()).await {
            Ok(Ok(Some(part))) => Some((Ok(part), Some((parts, name)))),
            Ok(Ok(None)) => None,
            Ok(Err(status)) => Some((Err(told(&name, status)), None)),
            Err(_) => Some((Err(silent(&name)), None)),
        }
    })))
}

/// The node's own error, or a timeout error if only the connection failed.
fn told(name: &str, status: Status) -> Status {
    if said(&status).is_some() { status } else { silent(name) }
}

fn silent(name: &str) -> Status {
    reject(
        "PH-QUEUE-013",
        format!("{name} did not answer, so its messages cannot be read"),
        "a message's content is only on its node",
    )
}
