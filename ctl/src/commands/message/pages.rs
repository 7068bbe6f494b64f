//! Reads message tracking page by page. For each page a node searches for about a second, the newest messages first.
//! The messages of all nodes are merged here.

use std::collections::BTreeMap;
use std::time::Instant;

use jiff::Timestamp;
use posthouse_client::missing::Missing;
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::tracking::merge;
use posthouse_proto::v1::{MessageTraceRequest, RecordGap, TracedMessage};
use serde::Serialize;

use crate::client::Client;
use crate::commands::shared::paging::{Progress, ROWS_MAX, add_names};
use crate::error::Failure;
use crate::output::short_time;

/// What was found.
#[derive(Debug, Serialize)]
pub(in crate::commands) struct Found {
    /// In the order in which they were accepted.
    pub(in crate::commands) messages: Vec<TracedMessage>,
    /// Nodes that did not answer.
    pub(in crate::commands) unreachable: Vec<String>,
    /// Nodes whose queued messages are moving to another one.
    pub(in crate::commands) arriving: Vec<String>,
    pub(super) gaps: Vec<RecordGap>,
}

/// Finds the newest `limit` messages of all nodes that match and were accepted in the last `since_secs`, before
/// `until`.
pub(in crate::commands) async fn newest(
    client: &mut Client,
    search: MessageTraceRequest,
    since_secs: u64,
    until: Option<Timestamp>,
    limit: u32,
) -> Result<Found, Failure> {
    let mut pages = Pages::new(search, since_secs, until, limit);
    let limit = pages.request.limit as usize;
    // Keyed by id, because ids have the same length and sort by time. A 0.1 node starts again with each page, so ids
    // also remove duplicates.
    let mut found: BTreeMap<String, TracedMessage> = BTreeMap::new();
    while let Some(page) = pages.next(client, found.len()).await? {
        for message in page {
            // After a takeover two nodes have a part, which may come in different pages.
            let parts = found.remove(&message.id).into_iter().chain([message]).collect();
            found.extend(merge(parts).into_iter().map(|whole| (whole.id.clone(), whole)));
        }
        while found.len() > limit {
            found.pop_first();
        }
        // A node that has searched beyond the oldest of them has no newer one left.
        if let Some(oldest) = found.keys().next().filter(|_| found.len() == limit) {
            pages.request.after.retain(|_, place| *place > *oldest);
        }
    }
    let mut messages: Vec<TracedMessage> = found.into_values().collect();
    messages.sort_by(|a, b| a.received_at.cmp(&b.received_at));
    Ok(Found { messages, unreachable: pages.missing.unreachable, arriving: pages.arriving, gaps: pages.missing.gaps })
}

/// A search that is under way.
pub(super) struct Pages {
    request: MessageTraceRequest,
    since_secs: u64,
    began: Instant,
    progress: Progress,
    /// How far back every node has searched; `None` before the first page.
    back_to: Option<String>,
    pub(super) missing: Missing,
    arriving: Vec<String>,
}

impl Pages {
    /// A page has at most `limit` messages of each node.
    pub(super) fn new(search: MessageTraceRequest, since_secs: u64, until: Option<Timestamp>, limit: u32) -> Self {
        let request = MessageTraceRequest {
            until_ms: until.map(Timestamp::as_millisecond),
            since_secs: since_secs.max(1),
            limit: limit.min(ROWS_MAX),
            in_pages: true,
            ..search
        };
        let (began, progress) = (Instant::now(), Progress::new());
        Self { request, since_secs, began, progress, back_to: None, missing: Missing::default(), arriving: vec![] }
    }

    /// The next page, if a node has more. `found` is the number for the report of progress.
    pub(super) async fn next(
        &mut self,
        client: &mut Client,
        found: usize,
    ) -> Result<Option<Vec<TracedMessage>>, Failure> {
        if let Some(back_to) = &self.back_to {
            if self.request.after.is_empty() {
                return Ok(None);
            }
            // The period must not move on during the search.
            self.request.since_secs = self.since_secs.saturating_add(self.began.elapsed().as_secs()).saturating_add(1);
            self.progress
                .say_that(|| format!("{} messages so far, back to {}", grouped(found as u64), short_time(back_to)));
        }
        let request = &self.request;
        let reply = client.read(rpc::MessageTrace, request).await?;
        self.missing.add(reply.gaps, reply.unreachable, Timestamp::now());
        (self.request.after, self.back_to) = (reply.more, Some(reply.back_to));
        add_names(&mut self.arriving, reply.arriving);
        Ok(Some(reply.messages))
    }
}
