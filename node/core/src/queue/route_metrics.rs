//! Publishes how many messages wait for each route, for how long, and which routes fail. In the background, because a
//! long queue takes a while to read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics::{describe_gauge, gauge};
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::MessageId;

use super::manager::route;
use super::operator::search::PAGE_SCAN_MAX;
use super::shared::QueueShared;

/// Messages that wait for a route or are being sent, without held ones.
const MESSAGES: &str = "posthouse_queue_route_messages";
/// Seconds since the oldest of them was accepted.
const OLDEST_AGE_SECONDS: &str = "posthouse_queue_route_oldest_message_age_seconds";
/// 1 while the route's smart host refuses messages, and accepts none.
const BLOCKED: &str = "posthouse_queue_route_blocked";
/// Of its last 20 messages within an hour.
const RECENT_FAILURES: &str = "posthouse_queue_route_recent_failures";
const INTERVAL: Duration = Duration::from_secs(10);

/// The messages of one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    pub(super) messages: u64,
    pub(super) oldest: MessageId,
}

/// By the name of the route; empty without one.
pub(super) type WaitingByRoute = BTreeMap<String, Waiting>;

pub(super) fn describe() {
    describe_gauge!(MESSAGES, "Messages that wait for a route or are being sent, without held ones.");
    describe_gauge!(OLDEST_AGE_SECONDS, "Seconds since the oldest message that waits for a route was accepted.");
    describe_gauge!(BLOCKED, "1 while the smart host of a route refuses every message, so that messages wait.");
    describe_gauge!(RECENT_FAILURES, "How many of the last 20 messages of a route's smart hosts have failed.");
}

/// Publishes the metrics until the queue's scope ends.
pub(super) async fn run(shared: Arc<QueueShared>) {
    let mut published = BTreeSet::new();
    loop {
        let waiting = read(&shared).await;
        let state = Arc::clone(&shared.deps.view.borrow().state.routes);
        // Every route has a series from the start, and keeps it when it is deleted.
        published.extend(state.keys().cloned().chain(waiting.keys().cloned()).chain([String::new()]));
        let (now, troubles) = (now_ms(), shared.troubles());
        for name in &published {
            let trouble = troubles.iter().find(|one| one.route == *name);
            gauge!(BLOCKED, "route" => name.clone()).set(u8::from(
                trouble.is_some_and(|one| one.block.is_some() || one.refused.iter().any(|one| one.may_be_block)),
            ));
            gauge!(RECENT_FAILURES, "route" => name.clone()).set(trouble.map_or(0, |one| one.failed));
            let found = waiting.get(name);
            let age_ms = found.map_or(0, |found| now.saturating_sub(found.oldest.made_at_ms()).max(0));
            gauge!(MESSAGES, "route" => name.clone()).set(found.map_or(0, |found| found.messages) as f64);
            gauge!(OLDEST_AGE_SECONDS, "route" => name.clone()).set(age_ms as f64 / 1000.0);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reads the queue in pages, so that the index is never locked for long.
async fn read(shared: &QueueShared) -> WaitingByRoute {
    let (mut waiting, mut next) = (WaitingByRoute::new(), Some(MessageId(0)));
    while let Some(from) = next {
        let view = Arc::clone(&shared.deps.view.borrow());
        next = shared.index().add_waiting(from, PAGE_SCAN_MAX, &|message| route(&view, message), &mut waiting);
        tokio::task::yield_now().await;
    }
    waiting
}
