//! The leader searches the records for lost messages after each lost disk, and keeps the result in the state. While
//! messages are missing it looks again, because their disk may return.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::advice::{Warning, WarningKind};
use posthouse_policy::state::{Change, ClusterState, LossSearch, Missing};
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{MessageId, OpenMessage};
use tokio::time::Instant;

use crate::context::Context;
use crate::messages::lost::{self, SearchError};
use crate::risk_words::mail_risk;

const INTERVAL: Duration = Duration::from_millis(500);
/// Between two looks at messages that are missing.
const REPEAT_PAUSE: Duration = Duration::from_secs(10);
/// The pause after a search is at least so many times as long as the search.
const PAUSE_TIMES: u32 = 4;

/// Runs until the scope ends.
pub async fn watch_missing(context: Arc<Context>) {
    let mut rests_until = Instant::now();
    let mut repeat_at = Instant::now();
    loop {
        tick(INTERVAL).await;
        let view = context.view();
        let Some(search) = view.state.loss_search() else { continue };
        let began = Instant::now();
        let is_repeat_due = !search.missing.messages.is_empty() && began >= repeat_at;
        if search.due_since.is_none() && !is_repeat_due || began < rests_until || !context.raft.status().is_leader() {
            continue;
        }

        match find(&context, &view.state, search).await {
            Ok(missing) if search.due_since.is_none() && missing == search.missing => {}
            Ok(missing) => {
                let change = Change::NoteMissing { before: search.clone(), missing };
                _ = context.raft.propose(context.raft.own_command(change)).await;
            }
            Err(error) => tracing::debug!(%error, "the records cannot be searched for lost messages yet"),
        }
        // Waiting for a silent member is no work.
        rests_until = Instant::now() + began.elapsed().saturating_sub(REPEAT_PAUSE) * PAUSE_TIMES;
        repeat_at = Instant::now() + REPEAT_PAUSE.max(began.elapsed() * PAUSE_TIMES);
    }
}

async fn find(context: &Context, state: &ClusterState, search: &LossSearch) -> Result<Missing, SearchError> {
    let all = search.due_since.and_then(|_| lost::searched_period(state));
    let found = not_given_up(context, all.unwrap_or(search.missing.oldest_ms..=search.missing.newest_ms)).await?;
    let time = |message: Option<&OpenMessage>| message.map_or(0, |message| message.id.made_at_ms());
    let mut missing = Missing { oldest_ms: time(found.first()), newest_ms: time(found.last()), ..Missing::default() };
    for message in found {
        *missing.messages.entry(message.node).or_default() += 1;
    }
    Ok(missing)
}

async fn not_given_up(context: &Context, period: RangeInclusive<i64>) -> Result<Vec<OpenMessage>, SearchError> {
    let mut found = lost::search(context, period).await?;
    found.retain(|message| !message.is_given_up);
    Ok(found)
}

/// The missing messages that these nodes have accepted. None while a member does not answer.
pub(super) async fn of_nodes(context: &Context, missing: &Missing, names: &[String]) -> Vec<MessageId> {
    let found = not_given_up(context, missing.oldest_ms..=missing.newest_ms).await.unwrap_or_default();
    found.iter().filter(|message| names.contains(&message.node)).map(|message| message.id).collect()
}

/// Until the search has ended, `status --strict` must not say that nothing is lost.
pub(crate) fn pending(state: &ClusterState) -> Option<Warning> {
    state.loss_search()?.due_since?;
    let cause = "a disk was dropped, and the leader needs the records of every node";
    Some(mail_risk(WarningKind::Unsearched, "the search for lost messages has not ended", cause))
}
