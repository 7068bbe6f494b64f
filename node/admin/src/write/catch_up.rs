//! Waits until this node has the changes of the whole cluster.

use std::time::Duration;

use posthouse_policy::state::{Change, Command};
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use crate::context::Context;
use crate::problem::not_committed;

/// How long a request waits until this node has applied what the cluster has committed.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until this node has all changes that were made before now, through any node. Returns whether it has them.
pub(crate) async fn catch_up(context: &Context, who: &str, from: &str) -> Result<bool, Status> {
    // An empty change commits after all earlier changes.
    let empty = Command {
        who: who.to_owned(),
        from: from.to_owned(),
        at_ms: now_ms(),
        reason: String::new(),
        if_revision: None,
        accept_risk: false,
        change: Change::SetSettings { values: Vec::new() },
    };
    let revision = context.raft.propose(empty).await.map_err(|error| not_committed(&error))?.revision;
    Ok(context.raft.await_published(revision, CATCH_UP_TIMEOUT).await >= revision)
}
