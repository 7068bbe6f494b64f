//! Finds lost messages: the records have them as accepted and without an end, and no member has them. Records lag and have
//! gaps, so this needs the answer of every member, and a message that it finds may have been delivered.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use posthouse_policy::state::ClusterState;
use posthouse_proto::problem::code;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::journal::{GapCause, Kind};
use posthouse_storage::spool::{MessageId, OpenMessage, TRACKING_RECORDS_MAX, open_messages};
use tonic::Status;

use crate::context::Context;
use crate::problem::reject;
use crate::records::reading::Reading;

/// The word for these messages, in place of a status.
pub(super) const LOST: &str = "lost";
/// A search ends when it has found so many.
const LOST_MAX: usize = 1_000_000;
/// Between two questions about a message, which may have moved from a later to an earlier member during the first.
const SECOND_QUESTION_PAUSE: Duration = Duration::from_millis(500);

/// Why a search has no result. It may have one later.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SearchError {
    #[error("{0} does not answer, and may have some of them")]
    Silent(String),
    #[error("this node is still fetching the records of {0}")]
    Fetching(String),
    #[error("this node cannot read its records")]
    Unreadable,
}

/// The times of the messages whose loss the records can show; `None` below the feature level.
pub(crate) fn searched_period(state: &ClusterState) -> Option<RangeInclusive<i64>> {
    // A spool may have brought the tracking of an earlier cluster.
    Some(state.loss_search()?.from_ms.max(state.facts.as_ref()?.created_at_ms)..=i64::MAX)
}

/// The lost messages whose ids were made in a period, the oldest first.
pub(crate) async fn search(context: &Context, period: RangeInclusive<i64>) -> Result<Vec<OpenMessage>, SearchError> {
    let reading = Reading::begin(context, false).await;
    let is_silent = |name: &&String| reading.is(name, GapCause::Silent) || reading.is(name, GapCause::Stopped);
    if let Some(name) = reading.coverage.members.keys().find(is_silent) {
        return Err(SearchError::Silent(name.clone()));
    }
    let gaps = reading.coverage.gaps(Kind::TRACKING, &(*period.start()..i64::MAX));
    if let Some(gap) = gaps.into_iter().find(|gap| gap.cause == GapCause::Fetching) {
        return Err(SearchError::Fetching(gap.node));
    }

    let mut lost = Vec::new();
    let mut next_ms = Some(*period.start());
    while let Some(from_ms) = next_ms
        && lost.len() < LOST_MAX
    {
        let rest = from_ms..=*period.end();
        let page = context.journal.read_long(move |store| open_messages(store, rest)).await;
        let page = page.map_err(|_| SearchError::Unreadable)?;
        lost.extend(unknown_to_all(context, page.messages).await?);
        next_ms = page.next_ms;
    }
    if !lost.is_empty() {
        tokio::time::sleep(SECOND_QUESTION_PAUSE).await;
    }
    unknown_to_all(context, lost).await
}

async fn unknown_to_all(context: &Context, mut messages: Vec<OpenMessage>) -> Result<Vec<OpenMessage>, SearchError> {
    let ids: Vec<MessageId> = messages.iter().map(|message| message.id).collect();
    let unknown = context.shadows.unknown_to_all(&ids).await.map_err(SearchError::Silent)?;
    let unknown = BTreeSet::from_iter(unknown);
    messages.retain(|message| unknown.contains(&message.id));
    Ok(messages)
}

/// For a page of a list: the newest lost messages before `before`, also those whose loss was accepted. Also returns whether
/// there are older ones.
pub(super) async fn newest(context: &Context, before: Option<MessageId>) -> Result<(Vec<MessageId>, bool), Status> {
    let Some(period) = searched_period(&context.view().state) else {
        return Err(reject(code::LEVEL, "this filter needs a finished upgrade", "older records do not show a loss"));
    };
    let period = *period.start()..=before.map_or(i64::MAX, MessageId::made_at_ms);
    let lost = search(context, period).await;
    let lost = lost.map_err(|error| reject(code::LOSS_UNKNOWN, "the lost messages cannot be listed now", error))?;
    let earlier = lost.iter().rev().map(|message| message.id).filter(|id| before.is_none_or(|before| *id < before));
    let mut ids: Vec<MessageId> = earlier.take(TRACKING_RECORDS_MAX + 1).collect();
    let has_more = ids.len() > TRACKING_RECORDS_MAX;
    ids.truncate(TRACKING_RECORDS_MAX);
    Ok((ids, has_more))
}

/// Records that `who` has accepted the loss of these messages, so that no later search raises it again.
pub(crate) async fn give_up(context: &Context, ids: &[MessageId], who: &str) {
    for page in ids.chunks(TRACKING_RECORDS_MAX) {
        context.spool.tracking().record_losses(page, now_ms(), who);
        context.journal.replicate().await;
    }
}
