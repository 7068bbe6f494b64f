//! Whether mail leaves, by route: what the attempts have brought, and what waits. It has no opinion on causes, and no
//! delivery depends on it. `status` reads the result, which costs the same whatever the length of the queue.

pub(super) mod census;
mod route;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_outbound::Outcome;
use posthouse_policy::route::SendConnector;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::HopName;
use posthouse_storage::spool::MessageRecord;
use tokio::time::Instant;

use self::census::WaitingByRoute;
use self::route::{Attempt, RouteFlow};
use super::handle::QueueHandle;
use super::index::Job;
use super::results::dsn::is_own_report;
use super::results::outcomes::{AttemptResult, RecipientIndexes};
use super::scheduling::destinations::RouteBlock;
use super::shared::QueueShared;

#[derive(Debug)]
pub(super) struct Flows(Mutex<Routes>);

#[derive(Debug)]
struct Routes {
    /// By the name of the route; empty without a route.
    by_name: BTreeMap<String, RouteFlow>,
    started_ms: i64,
    delivered_ms: i64,
    /// When the whole queue was last counted.
    counted_at: Option<Instant>,
}

impl Flows {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Routes { by_name: BTreeMap::new(), started_ms: now_ms(), delivered_ms: 0, counted_at: None }))
    }

    fn lock(&self) -> MutexGuard<'_, Routes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Routes {
    fn change(&mut self, route: Option<&Arc<SendConnector>>, change: impl FnOnce(&mut RouteFlow)) {
        let name = route.map_or("", |route| &route.name);
        // Without an allocation for a known route.
        match self.by_name.get_mut(name) {
            Some(flow) => change(flow),
            None => {
                let new = || RouteFlow::new(route, self.started_ms);
                change(self.by_name.entry(name.to_owned()).or_insert_with(new));
            }
        }
    }

    /// Takes the result of a census. `configured` finds an enabled route by its name.
    fn take_census(&mut self, mut waiting: WaitingByRoute, configured: impl Fn(&str) -> Option<Arc<SendConnector>>) {
        for found in waiting.values() {
            self.change(found.route.as_ref(), |_| ());
        }
        self.by_name.retain(|name, flow| {
            let (route, found) = (configured(name), waiting.remove(name));
            let is_in_use = route.is_some() || found.is_some();
            flow.take_census(route, found.unwrap_or_default(), now_ms(), Instant::now());
            is_in_use
        });
    }
}

/// Counts the result of an attempt.
pub(super) fn note_attempt(
    shared: &QueueShared,
    job: &Job,
    record: &MessageRecord,
    indexes: &RecipientIndexes,
    result: &AttemptResult,
) {
    let now_ms = now_ms();
    if result.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. })) {
        let mut routes = shared.flows.lock();
        routes.delivered_ms = now_ms;
        return routes.change(job.route.as_ref(), |flow| flow.delivered(now_ms));
    }

    let failure = result.outcomes.iter().find(|outcome| matches!(outcome, Outcome::Failed { .. }));
    let Some(outcome) = failure.or_else(|| result.outcomes.first()) else { return };
    let mut recipients = indexes.iter().filter_map(|index| record.recipients.get(*index));
    let attempt = Attempt {
        next_hop: &result.next_hop,
        reply: outcome.reply(),
        accepted_ms: job.id.made_at_ms(),
        began_ms: job.began.at_ms,
        is_first: recipients.any(|recipient| recipient.attempts == 0),
    };
    if failure.is_none() {
        shared.flows.lock().change(job.route.as_ref(), |flow| flow.deferred(&attempt, now_ms));
    } else if !is_own_report(record) && shared.is_from_trusted_client(record) {
        // Reports to a printer's address, and spam to unknown recipients, fail all day.
        shared.flows.lock().change(job.route.as_ref(), |flow| flow.failed(&attempt, now_ms, Instant::now()));
    }
}

/// The routes that have had mail, each with what its smart hosts refuse.
fn routes(shared: &QueueShared) -> Vec<v1::RouteTrouble> {
    let blocks = shared.blocks();
    let routes = shared.flows.lock();
    let told = routes.by_name.iter().map(|(name, flow)| {
        let told = flow.tell(name, now_ms(), Instant::now());
        match blocks.iter().find(|block| block.route == *name) {
            Some(block) => with_block(told, block.clone()),
            None => told,
        }
    });
    told.collect()
}

/// Adds the connections that hang, and the detours.
fn add_ways(shared: &QueueShared, routes: &mut Vec<v1::RouteTrouble>) {
    let now = Instant::now();
    let secs = |since: Instant| now.saturating_duration_since(since).as_secs();
    // A node that has just joined has had no mail.
    for name in shared.detours.with(|ways| ways.shut_out_routes()) {
        if routes.iter().all(|known| known.route != name) {
            routes.push(v1::RouteTrouble { route: name, flow: Some(Default::default()), ..Default::default() });
        }
    }

    let mut hangs = shared.deps.outbound.health.hangs.all(now);
    hangs.extend(shared.deps.outbound.health.hangs.avoided(now));
    hangs.sort_by_key(|hang| (hang.is_set_aside, hang.since));
    for v1::RouteTrouble { route, flow, .. } in routes {
        let Some(flow) = flow else { continue };
        flow.hang = hangs.iter().find(|hang| hang.route == *route).map(|hang| v1::Hang {
            next_hop: HopName::parse(&hang.next_hop).host_and_port.to_owned(),
            step: hang.step.to_owned(),
            secs: secs(hang.since),
            is_set_aside: hang.is_set_aside,
        });
        flow.needs_detour = shared.detours.with(|ways| ways.is_own_fault(&(route.clone(), None)));
        flow.detour = shared.detours.with(|ways| ways.of_route(route)).map(|detour| v1::Detour {
            secs: secs(detour.since),
            node: detour.node,
            cause: detour.cause,
            is_shut_out: detour.is_shut_out,
        });
    }
}

fn with_block(route: v1::RouteTrouble, block: RouteBlock) -> v1::RouteTrouble {
    let RouteBlock { next_hop, reply, block, ready, refused, .. } = block;
    let refused = refused.into_iter().map(|one| v1::RefusedMail {
        next_hop: one.next_hop,
        reply: one.reply,
        client: one.scope.client.map(|client| client.to_string()).unwrap_or_default(),
        sender: one.scope.sender.map(|sender| sender.text()).unwrap_or_default(),
        domain: one.scope.domain.map(|domain| domain.to_string()).unwrap_or_default(),
        messages: one.messages,
        may_be_block: one.may_be_block,
        refuses_ehlo: one.refuses_ehlo,
        sender_to_rewrite: one.sender_to_rewrite.map(|sender| sender.text()).unwrap_or_default(),
    });
    let route = v1::RouteTrouble { ready, refused: refused.collect(), ..route };
    match block {
        Some(block) => v1::RouteTrouble { next_hop, reply, block: block.to_owned(), ..route },
        None => route,
    }
}

impl QueueHandle {
    /// Adds what has become of the mail of each route.
    pub fn tell_flow(&self, facts: &mut v1::MailFacts) {
        facts.routes = routes(self.shared());
        add_ways(self.shared(), &mut facts.routes);
        let routes = self.shared().flows.lock();
        let flow = facts.flow.get_or_insert_default();
        flow.delivered_ms = routes.delivered_ms;
        flow.counted_secs_ago = routes.counted_at.map(|at| at.elapsed().as_secs());
    }
}
