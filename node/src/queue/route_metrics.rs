//! Publishes how many messages wait for each route, and for how long. In the background, because a long queue takes a
//! while to read.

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
}

/// Publishes the metrics until the queue's scope ends.
pub(super) async fn run(shared: Arc<QueueShared>) {
    let mut published = BTreeSet::new();
    loop {
        let waiting = read(&shared).await;
        let state = Arc::clone(&shared.deps.view.borrow().state.routes);
        // Every route has a series from the start, and keeps it when it is deleted.
        published.extend(state.keys().cloned().chain(waiting.keys().cloned()).chain([String::new()]));
        let now = now_ms();
        for name in &published {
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
