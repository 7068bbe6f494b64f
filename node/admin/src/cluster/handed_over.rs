//! A drained node notes in the state that its queue has moved. After it is switched off, `status` and the queue commands
//! then do not wait for it.

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::state::{Change, ClusterState, Command, Member, StateView};

use crate::context::Context;

const INTERVAL: Duration = Duration::from_millis(250);
/// Time for the change to arrive here, so that it is not proposed again.
const PUBLISHED_WAIT: Duration = Duration::from_secs(1);

/// Keeps the note true, also if the node gets messages again. Runs until the scope ends.
pub async fn note_handed_over(context: Arc<Context>) {
    let mut views = context.raft.view();
    let moves_queue =
        |view: &Arc<StateView>| view.state.members.get(&context.node_id).is_some_and(|own| own.value.moves_queue());
    while views.wait_for(moves_queue).await.is_ok() {
        tokio::time::sleep(INTERVAL).await;
        let view = context.view();
        let Some(own) = view.state.members.get(&context.node_id).filter(|own| own.value.moves_queue()) else {
            continue;
        };
        let (facts, was_done) = ((context.local_facts)(), own.value.has_handed_over());
        let takes_part = view.state.takeovers().any(|(_, takeover)| {
            takeover.successor == context.node_id || takeover.other_holders.contains(&context.node_id)
        });
        let has_messages = facts.queued + facts.mail.kept + facts.copies.unclaimed > 0 || takes_part;
        // A session may bring a message, and after a start the queue is read in steps.
        let may_get_some = facts.sessions > 0 || context.spool.backlog_next().is_some();
        let value = match was_done {
            true if has_messages => Member::QUEUE_MOVES,
            false if !has_messages && !may_get_some => Member::QUEUE_MOVED,
            _ => continue,
        };
        let labels = vec![(Member::MOVE_QUEUE.to_owned(), Some(value.to_owned()))];
        let change = Change::SetMember { name: context.node_name.clone(), role: None, labels };
        // An administrator may have resumed the node meanwhile.
        let command = Command { if_revision: Some(own.revision), ..context.raft.own_command(change) };
        match context.raft.propose(command).await {
            Ok(committed) => {
                context.raft.await_published(committed.revision, PUBLISHED_WAIT).await;
            }
            Err(error) => tracing::debug!(%error, "the state of this node's queue could not be noted yet"),
        }
    }
}

/// Whether the member with this name has no messages left.
pub(crate) fn has_handed_over(state: &ClusterState, name: &str) -> bool {
    state.member_named(name).is_some_and(Member::has_handed_over)
}

impl Context {
    /// The nodes whose messages are on their way to another one, so that no queue may have them.
    pub(crate) fn arriving(&self) -> Vec<String> {
        let (view, mut names) = (self.view(), self.shadows.arriving());
        names.retain(|name| !has_handed_over(&view.state, name));
        names
    }
}
