//! Reads the filter of a request about the queue.

use posthouse_core::queue::{MessageState, QueueFilter};
use posthouse_policy::advice::command;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::problem::Exit;
use posthouse_proto::v1;
use posthouse_storage::spool::TrackingStatus;
use tonic::Status;

use crate::input::{ago, domain, ids, message_addresses};
use crate::problem::{problem, reject, status};

pub(crate) fn filter(request: &v1::QueueRequest) -> Result<QueueFilter, Status> {
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    let (state, status) = match (MessageState::parse(&request.state), TrackingStatus::parse(&request.state)) {
        (state @ Some(_), _) => (state, None),
        (_, status @ Some(TrackingStatus::Queued | TrackingStatus::Deferred)) => (None, status),
        (_, status @ Some(TrackingStatus::Failed | TrackingStatus::Partial)) => (Some(MessageState::Kept), status),
        (_, Some(status)) => {
            let (what, fix) = (
                format!("{} messages are not in the queue", status.as_str()),
                command!("posthousectl message trace --status", status.as_str()),
            );
            return Err(self::status(problem(
                Exit::Invalid,
                "PH-QUEUE-003",
                what,
                "only tracking has them",
                &fix.to_string(),
            )));
        }
        _ if request.state == MessageState::Kept.as_str() => (Some(MessageState::Kept), None),
        _ if request.state.is_empty() => (None, None),
        _ => {
            return Err(reject(
                "PH-QUEUE-003",
                "the state is not valid",
                format!("\"{}\" is not ready, retry, active, held, queued, deferred or kept", request.state),
            ));
        }
    };
    let (sender, recipient) = message_addresses(&request.sender, &request.recipient)?;
    let client = match some(&request.client_ip) {
        None => None,
        Some(text) => Some(
            text.parse::<RemoteIpRange>()
                .map_err(|error| reject("PH-QUEUE-007", format!("\"{text}\" is not an address or a range"), error))?,
        ),
    };
    Ok(QueueFilter {
        ids: ids(&request.ids)?,
        domain: domain(&request.domain)?,
        sender,
        recipient,
        ignores_aliases: request.with_aliases == Some(false),
        status,
        message_id: some(&request.message_id),
        session_id: some(&request.session_id),
        subject: some(&request.subject),
        connector: some(&request.connector),
        client,
        credential: some(&request.credential),
        accepted_before_ms: request.older_than_secs.map(ago),
        accepted_since_ms: request.younger_than_secs.map(ago),
        error: some(&request.error),
        before: None,
        state,
        all: request.all || !request.node.is_empty(),
    })
}
