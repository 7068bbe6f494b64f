//! Reads message tracking page by page. For each page a node searches for about a second, the newest messages first.
//! The messages of all nodes are merged here.

use std::collections::BTreeMap;
use std::time::Instant;

use jiff::Timestamp;
use posthouse_proto::tracking::merge;
use posthouse_proto::v1::{LetterFilter, MessageTraceRequest, TracedMessage};
use serde::Serialize;

use crate::client::Client;
use crate::commands::shared::paging::{Progress, ROWS_MAX, add_names};
use crate::error::Failure;
use crate::output::short_time;
use crate::parse::grouped;

/// What was found.
#[derive(Debug, Serialize)]
pub(in crate::commands) struct Found {
    /// In the order in which they were accepted.
    pub(in crate::commands) messages: Vec<TracedMessage>,
    /// Nodes that did not answer.
    pub(in crate::commands) unreachable: Vec<String>,
    /// Nodes whose queued messages are moving to another one.
    pub(in crate::commands) arriving: Vec<String>,
}

/// Finds the newest `limit` messages of all nodes that match and were accepted in the last `since_secs`, before
/// `until`.
pub(in crate::commands) async fn newest(
    client: &mut Client,
    messages: LetterFilter,
    since_secs: u64,
    until: Option<Timestamp>,
    limit: u32,
) -> Result<Found, Failure> {
    let limit = limit.min(ROWS_MAX);
    let mut request = MessageTraceRequest {
        letters: Some(messages),
        since_secs: since_secs.max(1),
        limit,
        in_pages: true,
        ..MessageTraceRequest::default()
    };
    // Keyed by id, because ids have the same length and sort by time. A 0.1 node starts again with each page, so ids
    // also remove duplicates.
    let mut found: BTreeMap<String, TracedMessage> = BTreeMap::new();
    let (mut unreachable, mut arriving) = (Vec::new(), Vec::new());
    let (mut progress, began) = (Progress::new(), Instant::now());
    loop {
        let mut reply = client.read(async |mut admin| admin.message_trace(request.clone()).await).await?;
        unreachable.extend(reply.unreachable);
        add_names(&mut arriving, reply.arriving);
        let is_before = |message: &TracedMessage| match (until, message.received_at.parse::<Timestamp>()) {
            (Some(until), Ok(received)) => received < until,
            _ => true,
        };
        let wanted = reply.messages.into_iter().filter(is_before);
        for message in wanted {
            // After a takeover two nodes have a part, which may come in different pages.
            let parts = found.remove(&message.id).into_iter().chain([message]).collect();
            found.extend(merge(parts).into_iter().map(|whole| (whole.id.clone(), whole)));
        }
        while found.len() > limit as usize {
            found.pop_first();
        }
        // A node that has searched beyond the oldest of them has no newer one left.
        if found.len() == limit as usize
            && let Some(oldest) = found.keys().next()
        {
            reply.more.retain(|_, place| *place > *oldest);
        }
        if reply.more.is_empty() {
            break;
        }
        request.after = reply.more;
        // The period must not move on during the search.
        request.since_secs = since_secs.saturating_add(began.elapsed().as_secs()).saturating_add(1);
        let messages = found.len() as u64;
        progress.say_that(|| format!("{} messages so far, back to {}", grouped(messages), short_time(&reply.back_to)));
    }
    let mut messages: Vec<TracedMessage> = found.into_values().collect();
    messages.sort_by(|a, b| a.received_at.cmp(&b.received_at));
    Ok(Found { messages, unreachable, arriving })
}
