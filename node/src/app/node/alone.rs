//! The answers to `node deliver-alone`.

use posthouse_admin::{Context, failure};
use posthouse_core::shadow::{CopiesToTake, TakeError};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use tonic::Status;

pub(super) async fn deliver_copies(context: &Context, is_dry_run: bool) -> Result<v1::DeliverCopiesReply, Status> {
    let CopiesToTake { messages, elsewhere } = context.shadows.deliver_copies(is_dry_run).await.map_err(refusal)?;
    let copies = messages.into_iter().map(|(node, messages)| v1::TakenCopies { node, messages }).collect();
    Ok(v1::DeliverCopiesReply { name: context.node_name.clone(), copies, elsewhere })
}

pub(super) fn no_cluster() -> Status {
    let (message, cause) = ("this node belongs to no cluster", "it has no messages of one");
    failure(Exit::Conflict, code::NO_CLUSTER, message, cause, "posthousectl status")
}

fn refusal(error: TakeError) -> Status {
    let message = "this node does not deliver the copies of other nodes";
    let cause = match error {
        TakeError::HasQuorum => format!("{error}, so the messages of a silent node are taken over without a command"),
        TakeError::IsOutdated | TakeError::Spool(_) => error.to_string(),
    };
    failure(Exit::Conflict, "PH-NODE-022", message, cause, "posthousectl status")
}
