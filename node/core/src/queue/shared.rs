//! What the parts of a running queue share.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{Counter, counter};
use posthouse_outbound::ATTEMPTS_TOTAL;
use posthouse_policy::route::SendConnector;
use posthouse_runtime::clock::{now_ms, uptime_ms};
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::turns::in_place;
use posthouse_storage::spool::{CopyMark, MessageRecord, Spool};
use tokio::sync::Notify;

use super::attempt::fence::FinalSteps;
use super::attempt::idle_connections::IdleConnections;
use super::attempt::workload::Workload;
use super::detour::Detours;
use super::flow::Flows;
use super::index::{Job, QueueIndex};
use super::results::delivery_times::DeliveryTimes;
use super::results::dsn::is_own_report;
use super::scheduling::destinations::RouteBlock;
use super::{FINISHED_TOTAL, OtherClocks, QueueDeps, QueueSettings};

/// A pass over fewer messages takes milliseconds.
const LONG_PASS_MESSAGES: usize = 1_000;

pub(super) struct QueueShared {
    pub(super) spool: Spool,
    pub(super) deps: QueueDeps,
    index: Mutex<QueueIndex>,
    /// Passes that lock the index for long. An async worker must not wait for them.
    long_passes: AtomicUsize,
    /// Wakes the dispatcher: a message may be due or a destination free.
    pub(super) wake: Notify,
    /// Set once routes and rules are known well enough to deliver.
    pub(super) begun: AtomicBool,
    pub(super) stopping: AtomicBool,
    /// A next hop has refused a message. Until then replies need no look at the index.
    pub(super) has_refusals: AtomicBool,
    /// The index has every message older than this one. The spool is read in order after a start.
    pub(super) known_before: AtomicU64,
    pub(super) idle: IdleConnections,
    pub(super) final_steps: Arc<FinalSteps>,
    pub(super) workers: Scope,
    pub(super) workload: Workload,
    pub(super) delivered: DeliveredCounters,
    pub(super) times: DeliveryTimes,
    pub(super) flows: Flows,
    pub(super) detours: Detours,
    pub(super) other_clocks: Mutex<OtherClocks>,
}

/// Counters of the common case, looked up once: a look-up by name takes longer than writing a trace event.
pub(super) struct DeliveredCounters {
    pub(super) recipients: Counter,
    pub(super) messages: Counter,
}

impl QueueShared {
    pub(super) fn new(spool: Spool, deps: QueueDeps) -> Self {
        let index = Mutex::new(QueueIndex::new(deps.settings.attempts_max));
        Self {
            spool,
            deps,
            index,
            long_passes: AtomicUsize::new(0),
            wake: Notify::new(),
            begun: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            has_refusals: AtomicBool::new(false),
            known_before: AtomicU64::new(0),
            idle: IdleConnections::default(),
            final_steps: Arc::default(),
            workers: Scope::new(),
            workload: Workload::new(),
            delivered: DeliveredCounters {
                recipients: counter!(ATTEMPTS_TOTAL, "outcome" => "delivered"),
                messages: counter!(FINISHED_TOTAL, "result" => "delivered"),
            },
            times: DeliveryTimes::new(),
            flows: Flows::new(),
            detours: Detours::default(),
            other_clocks: Mutex::default(),
        }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, QueueIndex> {
        let lock = || self.index.lock().unwrap_or_else(PoisonError::into_inner);
        if self.long_passes.load(Ordering::Relaxed) > 0 { in_place(lock) } else { lock() }
    }

    /// Runs a `pass` that may look at each message, with the async workers free for Raft and sessions.
    pub(super) fn pass_over_index<T>(&self, pass: impl FnOnce(&mut QueueIndex) -> T) -> T {
        if self.index().len() < LONG_PASS_MESSAGES {
            return pass(&mut self.index());
        }
        // Before the lock, which other workers would otherwise begin to wait for.
        self.long_passes.fetch_add(1, Ordering::Relaxed);
        let result = in_place(|| pass(&mut self.index()));
        self.long_passes.fetch_sub(1, Ordering::Relaxed);
        result
    }

    /// The settings by which messages expire, if the clock has just shown `now_ms`.
    pub(super) fn schedule(&self, now_ms: i64) -> QueueSettings {
        let others = self.other_clocks.lock().unwrap_or_else(PoisonError::into_inner);
        QueueSettings { is_clock_doubted: others.contradict(now_ms, uptime_ms()), ..self.deps.settings }
    }

    /// Whether no attempt may begin: the node stops, or the disk cannot store results. Messages delivered then would be
    /// sent again after the next start.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed) || self.spool.is_failing()
    }

    /// Whether the sender of a message may be told about it. Not if another node may have taken the message over: it
    /// delivers the message, or reports itself.
    pub(super) fn may_report(&self, job: &Job) -> bool {
        job.copy == CopyMark::NEVER || (self.deps.has_lease)(job.copy)
    }

    /// Without routes that were deleted or disabled since.
    pub(super) fn blocks(&self) -> Vec<RouteBlock> {
        let mut blocks = self.index().blocks(now_ms());
        let routes = Arc::clone(&self.deps.view.borrow().state.routes);
        let has_host = |route: &SendConnector, next_hop: &str| {
            route.enabled && route.smart_hosts.iter().any(|host| host.address() == next_hop)
        };
        blocks.retain(|one| {
            routes.values().any(|route| route.value.name == one.route && has_host(&route.value, &one.next_hop))
        });
        blocks
    }

    /// Whether the client of a message may relay, or it is our own report or test message.
    pub(super) fn is_from_trusted_client(&self, record: &MessageRecord) -> bool {
        let view = self.deps.view.borrow();
        let connector = view.state.connectors.get(&record.connector);
        record.user.is_some()
            || is_own_report(record)
            || record.connector == super::TEST_CONNECTOR && record.session_id == record.id.to_string()
            || connector.is_some_and(|connector| connector.value.relays_anonymously())
    }

    /// Whether messages may be tried and given up.
    pub(super) fn may_deliver(&self) -> bool {
        self.begun.load(Ordering::Relaxed) && !self.is_stopping()
    }
}
