//! Counts what waits for each route, and publishes the metrics of routes. In the background, because a long queue takes
//! a while to read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::{describe_gauge, gauge};
use posthouse_policy::route::SendConnector;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::tick::tick;
use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::MessageId;
use tokio::time::Instant;

use crate::queue::manager::route;
use crate::queue::operator::search::PAGE_SCAN_MAX;
use crate::queue::shared::QueueShared;

/// Messages that wait for a route or are being sent, without held ones.
const MESSAGES: &str = "posthouse_queue_route_messages";
/// Seconds since the oldest of them was accepted.
const OLDEST_AGE_SECONDS: &str = "posthouse_queue_route_oldest_message_age_seconds";
/// 1 while the route's smart host refuses messages, and accepts none.
const BLOCKED: &str = "posthouse_queue_route_blocked";
/// Of its last 20 messages within an hour.
const RECENT_FAILURES: &str = "posthouse_queue_route_recent_failures";
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a census, as a multiple of its duration, and the longest pause.
const PAUSE: u32 = 500;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The messages of one route. Held messages count for no route.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct Waiting {
    pub(in crate::queue) route: Option<Arc<SendConnector>>,
    pub(in crate::queue) messages: u64,
    pub(in crate::queue) oldest: Option<MessageId>,
    pub(in crate::queue) newest: Option<MessageId>,
    /// Deferred, and older than a minute.
    pub(in crate::queue) late: u64,
    /// Older than a minute, and not sent because the next hop refuses mail like them.
    pub(in crate::queue) refused_sender: u64,
    /// Why a message is ready and not sent, if the queue knows.
    pub(in crate::queue) obstacle: Option<String>,
    /// The first domains with mail that should have left.
    pub(in crate::queue) due: Vec<Due>,
}

#[derive(Clone, Debug)]
pub(in crate::queue) struct Due {
    pub(in crate::queue) domain: Arc<Domain>,
    /// By a reply of the next hop.
    pub(in crate::queue) is_deferred: bool,
    /// When its first message was accepted, if an attempt of that message has failed.
    pub(in crate::queue) failing_since_ms: Option<i64>,
    /// For how long it is known to be due, before any census saw it.
    pub(in crate::queue) waited: Duration,
}

/// By the name of the route; empty without a route.
pub(in crate::queue) type WaitingByRoute = BTreeMap<String, Waiting>;

/// A count that is under way.
#[derive(Debug, Default)]
pub(in crate::queue) struct Census {
    pub(in crate::queue) now_ms: i64,
    /// For each route, the time from which its messages are fresh; `started_ms` for a route without an attempt.
    pub(in crate::queue) fresh_from_ms: BTreeMap<String, i64>,
    pub(in crate::queue) started_ms: i64,
    pub(in crate::queue) waiting: WaitingByRoute,
}

pub(in crate::queue) fn describe() {
    describe_gauge!(MESSAGES, "Messages that wait for a route or are being sent, without held ones.");
    describe_gauge!(OLDEST_AGE_SECONDS, "Seconds since the oldest message that waits for a route was accepted.");
    describe_gauge!(BLOCKED, "1 while the smart host of a route refuses every message, so that messages wait.");
    describe_gauge!(RECENT_FAILURES, "How many of the last 20 messages of a route have failed.");
}

/// Counts until the queue's scope ends.
pub(in crate::queue) async fn run(shared: Arc<QueueShared>) {
    let mut published = BTreeSet::new();
    loop {
        let began = Instant::now();
        let is_whole = shared.known_before.load(Ordering::Acquire) == u64::MAX;
        let waiting = read(&shared).await;
        let pause = (began.elapsed() * PAUSE).min(PAUSE_MAX);

        let configured = Arc::clone(&shared.deps.view.borrow().state.routes);
        // Every route has a series from the start, and keeps it when it is deleted.
        let names = configured.keys().cloned().chain(waiting.values().map(|found| label(found).to_owned()));
        published.extend(names.chain([String::new()]));
        publish(&published, &waiting, &super::routes(&shared));

        let enabled =
            |name: &str| configured.get(name).map(|found| Arc::clone(&found.value)).filter(|route| route.enabled);
        {
            let mut routes = shared.flows.lock();
            routes.take_census(waiting, enabled);
            if is_whole {
                routes.counted_at = Some(Instant::now());
            }
        }
        if pause > INTERVAL { tokio::time::sleep(pause).await } else { tick(INTERVAL).await }
    }
}

/// Reads the queue in pages, so that the index is never locked for long.
async fn read(shared: &QueueShared) -> WaitingByRoute {
    let mut census = {
        let routes = shared.flows.lock();
        let fresh_from_ms = routes.by_name.iter().map(|(name, flow)| (name.clone(), flow.fresh_from_ms())).collect();
        Census { now_ms: now_ms(), fresh_from_ms, started_ms: routes.started_ms, waiting: WaitingByRoute::new() }
    };
    let mut next = Some(MessageId(0));
    while let Some(from) = next {
        let view = Arc::clone(&shared.deps.view.borrow());
        next = shared.index().count_waiting(from, PAGE_SCAN_MAX, &|message| route(&view, message), &mut census);
        tokio::task::yield_now().await;
    }
    census.waiting
}

fn publish(names: &BTreeSet<String>, waiting: &WaitingByRoute, routes: &[v1::RouteTrouble]) {
    for name in names {
        let route = routes.iter().find(|route| route.route == *name);
        let is_blocked = |route: &v1::RouteTrouble| {
            !route.block.is_empty() || route.refused.iter().any(|refused| refused.may_be_block)
        };
        gauge!(BLOCKED, "route" => name.clone()).set(u8::from(route.is_some_and(is_blocked)));
        gauge!(RECENT_FAILURES, "route" => name.clone()).set(route.map_or(0, |route| route.failed));

        let found = || waiting.values().filter(|found| label(found) == name);
        let oldest = found().filter_map(|found| found.oldest).min();
        let age_ms = oldest.map_or(0, |oldest| now_ms().saturating_sub(oldest.made_at_ms()).max(0));
        gauge!(MESSAGES, "route" => name.clone()).set(found().map(|found| found.messages).sum::<u64>() as f64);
        gauge!(OLDEST_AGE_SECONDS, "route" => name.clone()).set(age_ms as f64 / 1000.0);
    }
}

/// The configured name. That of a redirected message also has its next hop, which must not become a label.
fn label(waiting: &Waiting) -> &str {
    waiting.route.as_deref().map_or("", SendConnector::configured_name)
}
