//! Reads the filters of requests about message tracking.

use std::net::IpAddr;
use std::sync::Arc;

use posthouse_core::queue::MessageState;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::v1;
use posthouse_storage::spool::{IdTest, TrackingFilter, TrackingStatus};
use tonic::Status;

use super::lost::LOST;
use crate::context::Context;
use crate::input::{ago, domain, ids, message_addresses, needs_new_nodes};
use crate::peers::unknown_node;
use crate::problem::reject;
use crate::rights::{Actor, Right};

/// The word for messages that have failed and are kept, in place of a status.
const KEPT: &str = "kept";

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
        LOST => {
            let cause = "no node has them";
            return Err(reject("PH-TRACE-002", "lost messages can only be listed by message trace", cause));
        }
        word => Some(TrackingStatus::parse(word).ok_or_else(|| {
            reject(
                "PH-TRACE-002",
                format!("\"{word}\" is not a delivery status"),
                "it is queued, deferred, delivered, partial, failed, kept, deleted, discarded, lost, or a state of the queue",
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
