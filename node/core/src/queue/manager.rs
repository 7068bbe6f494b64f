//! The dispatcher: adds new messages to the index and starts a worker for each job that is due.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::route::{MessageFacts, SendConnector};
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::{WallClock, now_ms, uptime_ms};
use posthouse_runtime::shutdown::Scope;
use posthouse_smtp::mail::BARE_POSTMASTER;
use posthouse_storage::spool::{Arrival, MessageId, Spool};

use super::attempt::new_sender::{Rewrites, have_other_rewrites};
use super::attempt::worker;
use super::detour::scout;
use super::flow::census;
use super::handle::QueueHandle;
use super::index::QueueIndex;
use super::results::bounce::bounce_by_rule;
use super::results::{delays, kept, tls_reports};
use super::scheduling::rules::ActiveRules;
use super::shared::QueueShared;
use super::{QueueDeps, QueueSettings};

/// The dispatcher's longest sleep. Bounds the delay if a wake-up is missed.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// Starts the queue.
pub struct QueueManager;

impl QueueManager {
    /// Reads the messages in `spool`, and delivers them after [`QueueHandle::begin_attempts`]. The dispatcher ends with
    /// `scope`, running attempts by [`QueueHandle::stop_new_attempts`].
    #[must_use]
    pub fn start(spool: Spool, deps: QueueDeps, scope: &Scope) -> QueueHandle {
        let shared = Arc::new(QueueShared::new(spool, deps));
        scope.spawn_until_ended(dispatch(Arc::clone(&shared)));
        scope.spawn_until_ended(delays::run(Arc::clone(&shared)));
        scope.spawn_until_ended(kept::run(Arc::clone(&shared)));
        scope.spawn_until_ended(tls_reports::run(Arc::clone(&shared)));
        scope.spawn_until_ended(census::run(Arc::clone(&shared)));
        scope.spawn_until_ended(scout::run(Arc::clone(&shared), scope.clone()));
        QueueHandle::new(shared)
    }
}

/// The dispatcher's view of the cluster and the clock.
struct Dispatcher {
    shared: Arc<QueueShared>,
    view: Arc<StateView>,
    retry_wait_max_ms: i64,
    rules_until_ms: Option<i64>,
    rewrites: Rewrites,
    /// Older messages may have been stored under other rewrites.
    rewrites_since_ms: i64,
    clock: WallClock,
}

async fn dispatch(shared: Arc<QueueShared>) {
    let mut views = shared.deps.view.clone();
    let view = Arc::clone(&views.borrow_and_update());
    let mut dispatcher = Dispatcher {
        retry_wait_max_ms: retry_wait_max_ms(&shared.deps.settings, &view),
        rules_until_ms: None,
        rewrites: Rewrites::of(&view),
        rewrites_since_ms: now_ms(),
        clock: WallClock::new(now_ms(), uptime_ms()),
        shared: Arc::clone(&shared),
        view,
    };
    loop {
        let newest = Arc::clone(&views.borrow_and_update());
        let arrivals = shared.spool.take_arrivals().await.unwrap_or_else(|error| {
            tracing::error!(%error, "queued messages could not be read, retrying");
            Vec::new()
        });
        // New routes or rules, and the end of a rule, concern each message.
        let is_reconfigured = !Arc::ptr_eq(&newest, &dispatcher.view)
            || dispatcher.rules_until_ms.is_some_and(|until_ms| until_ms <= now_ms());
        let pass = |index: &mut QueueIndex| {
            // A message may have been deferred while the clock was ahead, and the clock set back while the node was
            // down.
            let latest_ms = now_ms().saturating_add(dispatcher.retry_wait_max_ms);
            for mut arrival in arrivals {
                arrival.domains.iter_mut().for_each(|domain| domain.due_ms = domain.due_ms.min(latest_ms));
                dispatcher.add(index, arrival);
            }
            let known_before = shared.spool.backlog_next().unwrap_or(MessageId(u64::MAX));
            shared.known_before.store(known_before.0, Ordering::Release);
            let now = now_ms();
            dispatcher.apply_changes(index, newest, now);
            dispatcher.start_jobs(index, now);
            let due_in = index.next_due_ms().map(|due| u64::try_from(due.saturating_sub(now)).unwrap_or(0));
            due_in.map_or(SLEEP_MAX, |ms| Duration::from_millis(ms.max(1)).min(SLEEP_MAX))
        };
        let sleep = if is_reconfigured { shared.pass_over_index(pass) } else { pass(&mut shared.index()) };
        tokio::select! {
            () = shared.spool.arrived() => {}
            () = shared.wake.notified() => {}
            changed = views.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(sleep) => {}
        }
    }
}

impl Dispatcher {
    fn add(&self, index: &mut QueueIndex, arrival: Arrival) {
        let mut sender = None;
        if arrival.id.made_at_ms() < self.rewrites_since_ms {
            sender =
                self.rewrites.sender(&self.view, &arrival.connector, &arrival.sender, arrival.original_sender.as_ref());
        }
        index.add_as(arrival, sender);
    }

    /// Applies a clock that was set back, and new routes, rewrites and rules.
    fn apply_changes(&mut self, index: &mut QueueIndex, newest: Arc<StateView>, now: i64) {
        if let Some(by_ms) = self.clock.set_back_by(now, uptime_ms()) {
            tracing::warn!(by_ms, "the clock was set back, retry times were adjusted");
            index.clock_set_back(by_ms);
        }
        let has_new_postmaster = newest.state.postmaster() != self.view.state.postmaster();
        if has_new_postmaster || !Arc::ptr_eq(&newest.routes, &self.view.routes) {
            // A next hop may have failed because of the old settings, a wrong password for one.
            self.shared.deps.outbound.health.forget();
            self.shared.deps.outbound.learned.forget_moved(&self.view.state, &newest.state);
            self.shared.idle.clear();
            self.call_off_changed_routes(&newest);
            index.change_routes(now, &|message| route(&self.view, message), &|message| route(&newest, message));
            self.retry_wait_max_ms = retry_wait_max_ms(&self.shared.deps.settings, &newest);
        }
        if !Arc::ptr_eq(&newest, &self.view) && have_other_rewrites(&self.view.state, &newest.state) {
            self.rewrites_since_ms = now;
            self.rewrites = Rewrites::of(&newest);
            index.change_senders(&newest, &self.rewrites, now);
        }
        self.view = newest;
        let rules = ActiveRules::in_force(&self.view.state, now);
        self.rules_until_ms = rules.until_ms();
        if rules != *index.rules() {
            index.change_rules(rules, now);
        }
    }

    /// Attempts that wait for a next hop under an old route must not delay mail under the new route.
    fn call_off_changed_routes(&self, newest: &StateView) {
        // A refresh token is replaced by itself.
        let way = |route: &SendConnector| SendConnector { auth: None, ..route.clone() };
        for (name, old) in self.view.state.routes.iter() {
            if newest.state.routes.get(name).is_none_or(|new| way(&new.value) != way(&old.value)) {
                self.shared.deps.outbound.health.hangs.call_off(name);
                self.shared.detours.with(|ways| ways.forget_route(name));
            }
        }
    }

    /// Queues what is due, and starts workers within the limits.
    fn start_jobs(&self, index: &mut QueueIndex, now: i64) {
        let shared = &self.shared;
        let find_route = |message: MessageFacts<'_>| route(&self.view, message);
        if shared.may_deliver() {
            index.resume_unreached(now, &find_route);
        }
        index.make_ready(now, &find_route);
        index.refresh_limits(&shared.deps.share_totals, now);
        while shared.may_deliver() {
            let Some(job) = index.next_job(now) else { break };
            let destination = job.destination;
            match shared.idle.hand_over(job) {
                None => index.release_idle(destination),
                Some(job) => shared.workers.spawn(worker::run(Arc::clone(shared), job)),
            }
        }
        while shared.may_deliver() {
            let Some((job, rule)) = index.next_rule_bounce() else { break };
            shared.workers.spawn(bounce_by_rule(Arc::clone(shared), job, rule));
        }
    }
}

/// The route of a message. Mail to the bare `postmaster` takes the route to the configured postmaster address; without
/// one it has no route and waits.
pub(super) fn route(view: &StateView, message: MessageFacts<'_>) -> Option<Arc<SendConnector>> {
    let domain = if *message.domain == BARE_POSTMASTER { view.state.postmaster()?.domain() } else { message.domain };
    view.routes.find(MessageFacts { domain, ..message }).cloned()
}

/// The longest time between two attempts on any route, in milliseconds.
fn retry_wait_max_ms(settings: &QueueSettings, view: &StateView) -> i64 {
    let routes = view.state.routes.values().map(|route| settings.with(&route.value.retry).wait_max_ms());
    routes.fold(settings.wait_max_ms(), i64::max)
}
