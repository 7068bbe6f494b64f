//! Decides when queued messages are tried, and delivers them. Messages are queued by destination, so that a slow or
//! dead next hop delays no others. The spool stores the messages; the queue's index of them is rebuilt from it at
//! start.

mod attempt;
mod detour;
mod flow;
mod handle;
mod index;
mod manager;
mod operator;
mod results;
mod scheduling;
mod shared;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use posthouse_outbound::Outbound;
use posthouse_policy::limits::{RouteDemand, RouteShare};
use posthouse_policy::state::StateView;
use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::{CopyMark, SpoolError};
use tokio::sync::watch;

pub use attempt::dkim_keys::{DkimKeys, OpenDkimKey};
pub use detour::tunnel::DetourService;
pub use handle::{QueueHandle, WeakQueueHandle};
pub use manager::QueueManager;
pub use operator::changes::Run;
pub use operator::filter::QueueFilter;
pub use operator::listing::{QueueList, QueueSummary, QueuedMessage, ShownMessage};
pub use operator::search::QueueSpan;
pub use operator::shape::{SHAPE_MINUTES, SHAPE_ROWS_MAX, ShapeBy, ShapeRow};
pub use operator::test_route::{RouteTest, TestDepth};
pub use scheduling::other_clocks::{ClockReading, OtherClocks};
pub use scheduling::schedule::QueueSettings;

/// Stands for the receive connector of test messages. Their session has the id of the message.
pub const TEST_CONNECTOR: &str = "test-message";

/// Messages by `state`: active, ready, retry, held.
pub const MESSAGES: &str = "posthouse_queue_messages";
/// Seconds since the oldest message was accepted; zero without messages.
pub const OLDEST_AGE_SECONDS: &str = "posthouse_queue_oldest_message_age_seconds";
/// Messages that are done, by `result`: delivered, failed, partial, deleted.
pub const FINISHED_TOTAL: &str = "posthouse_messages_finished_total";
/// Reports to senders that were queued.
pub const DSN_TOTAL: &str = "posthouse_queue_dsn_total";
/// TLS reports to recipients' domains that were queued.
pub const TLS_REPORTS_TOTAL: &str = "posthouse_queue_tls_reports_total";
/// The values of the `result` label.
pub const RESULTS: [&str; 4] = ["delivered", "failed", "partial", "deleted"];

/// Describes the queue's metrics and registers them at zero.
pub fn describe_metrics() {
    metrics::describe_gauge!(MESSAGES, "Messages in the queue, by state.");
    metrics::describe_gauge!(OLDEST_AGE_SECONDS, "Seconds since the oldest message in the queue was accepted.");
    metrics::describe_counter!(FINISHED_TOTAL, "Messages that are done, by result.");
    metrics::describe_counter!(DSN_TOTAL, "Reports to senders that were queued.");
    for state in MessageState::ALL {
        metrics::gauge!(MESSAGES, "state" => state.as_str()).set(0.0);
    }
    metrics::gauge!(OLDEST_AGE_SECONDS).set(0.0);
    for result in RESULTS {
        metrics::counter!(FINISHED_TOTAL, "result" => result).absolute(0);
    }
    metrics::counter!(DSN_TOTAL).absolute(0);
    metrics::describe_counter!(TLS_REPORTS_TOTAL, "TLS reports to recipients' domains that were queued.");
    metrics::counter!(TLS_REPORTS_TOTAL).absolute(0);
    results::delivery_times::describe();
    results::kept::describe();
    flow::census::describe();
}

/// This node's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFacts {
    /// Never reused.
    pub node_id: u64,
    /// The name in its node file.
    pub name: String,
    /// Its name towards next hops and in reports.
    pub fqdn: Domain,
}

/// Divides the totals of routes between the nodes.
pub type ShareTotals = Arc<dyn Fn(&RouteDemand<'_>) -> RouteShare + Send + Sync>;

/// Whether this node may finish the delivery of a message now. Not if another node has a copy, and may deliver it by
/// now.
pub type DeliveryLease = Arc<dyn Fn(CopyMark) -> bool + Send + Sync>;

/// What the queue needs from the rest of the node.
#[derive(Clone)]
pub struct QueueDeps {
    /// The cluster's state: routes, queue rules, settings.
    pub view: watch::Receiver<Arc<StateView>>,
    pub node: Arc<NodeFacts>,
    pub outbound: Arc<Outbound>,
    /// The retry schedule and limits.
    pub settings: QueueSettings,
    pub share_totals: ShareTotals,
    pub has_lease: DeliveryLease,
    /// Signs messages.
    pub dkim_keys: Arc<DkimKeys>,
}

/// The state of a queued message. The order matters: a message has the first state that any of its domains has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageState {
    /// An attempt is running.
    Active,
    /// Due, and waiting for its turn.
    Ready,
    /// Waiting for its next attempt to be due.
    Retry,
    /// Held by an administrator or a queue rule.
    Held,
    /// Failed, and kept to be sent again. Only a search for this state finds such a message.
    Kept,
}

impl MessageState {
    /// The states of messages that wait, in order.
    pub const ALL: [Self; 4] = [Self::Active, Self::Ready, Self::Retry, Self::Held];

    /// The word in commands, metrics and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Ready => "ready",
            Self::Retry => "retry",
            Self::Held => "held",
            Self::Kept => "kept",
        }
    }

    /// Parses the word, in any case.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str().eq_ignore_ascii_case(word))
    }
}

/// Why a request to the queue failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// A change without a filter would select every message by accident.
    #[error("no message was selected: give a filter, or select all messages explicitly")]
    NothingChosen,
    /// The queue is still loading; results would be incomplete.
    #[error("the node has just started and is still loading its queue")]
    StillReading,
    #[error(transparent)]
    Spool(#[from] SpoolError),
}
