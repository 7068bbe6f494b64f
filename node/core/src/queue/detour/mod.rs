//! Detours: where this node cannot deliver and another node can, its attempts use connections that the other node opens.
//! The messages stay in this node's spool, with their copies and their fencing.

pub(super) mod scout;
pub(super) mod tunnel;
pub(super) mod ways;
#[cfg(test)]
mod ways_tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use posthouse_outbound::{Connection, Outcome, ReplyClass, is_sending_limit, may_be_block, reply_meaning};
use posthouse_policy::route::SendConnector;
use posthouse_policy::state::{Member, MemberState};
use posthouse_runtime::clock::now_ms;
use tokio::time::Instant;

use self::tunnel::{NoTunnel, Wanted};
use self::ways::{WayKey, Ways};
use super::attempt::idle_connections::is_same_route;
use super::handle::QueueHandle;
use super::shared::QueueShared;
use crate::member_calls::MemberCalls;
use crate::tls::Dialer;

/// A way that takes longer to open a connection, or to answer a test, is no better way.
const OPEN_MAX: Duration = Duration::from_secs(10);
/// RFC 3463 §3.3: the subject of enhanced status codes about a mailbox.
const MAILBOX_STATUS: u16 = 2;

#[derive(Default)]
pub(super) struct Detours {
    members: OnceLock<Members>,
    ways: Mutex<Ways>,
    /// Whether `ways` has any: read for each message, without the lock.
    has_ways: AtomicBool,
}

struct Members {
    dialer: Dialer,
    calls: MemberCalls,
}

impl Detours {
    pub(super) fn has_ways(&self) -> bool {
        self.has_ways.load(Ordering::Relaxed)
    }

    pub(super) fn with<T>(&self, change: impl FnOnce(&mut Ways) -> T) -> T {
        let mut ways = self.ways.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut ways);
        self.has_ways.store(!ways.is_empty(), Ordering::Relaxed);
        result
    }

    pub(super) fn node_for(&self, key: &WayKey) -> Option<String> {
        self.has_ways().then(|| self.with(|ways| ways.detour_of(key))).flatten()
    }
}

impl QueueHandle {
    /// Lets mail leave through the other members.
    pub fn allow_detours(&self, dialer: Dialer, calls: MemberCalls) {
        _ = self.shared().detours.members.set(Members { dialer, calls });
    }

    /// The routes on which this node's own tests fail while other nodes deliver.
    #[must_use]
    pub fn shut_out_routes(&self) -> Vec<String> {
        self.shared().detours.with(|ways| ways.shut_out_routes())
    }
}

/// The members that could carry mail of `route`. The node of the present detour comes first. Then come the oldest
/// members, because next hops are most likely to know them.
pub(super) fn other_nodes(shared: &QueueShared, key: &WayKey, route: &Arc<SendConnector>) -> Vec<Member> {
    let view = Arc::clone(&shared.deps.view.borrow());
    // Another node knows neither the route of a redirected message, nor a route as it was.
    let is_known = is_same_route(view.state.routes.get(&route.name).map(|found| &found.value), Some(route));
    if !is_known || shared.detours.members.get().is_none() {
        return Vec::new();
    }
    let present = shared.detours.node_for(key);
    let others = view.state.members.values().map(|found| &found.value).filter(|one| one.id != shared.deps.node.node_id);
    let mut others: Vec<Member> = others.cloned().collect();
    others.sort_by_key(|member| (Some(&member.name) != present.as_ref(), member.state != MemberState::Active));
    others
}

pub(super) async fn open_through(
    shared: &QueueShared,
    member: &Member,
    wanted: &Wanted<'_>,
) -> Result<Connection, NoTunnel> {
    let members = shared.detours.members.get().ok_or(NoTunnel::Failed)?;
    tunnel::open(shared, members, member, wanted).await
}

/// Connects by the detour of a destination, and ends the detour if no node gets through.
pub(super) async fn connect(
    shared: &QueueShared,
    key: &WayKey,
    route: &Arc<SendConnector>,
    wanted: &Wanted<'_>,
) -> Result<Connection, NoTunnel> {
    for member in other_nodes(shared, key, route) {
        match open_through(shared, &member, wanted).await {
            Ok(connection) => {
                shared.detours.with(|ways| ways.change_node(key, &member.name));
                return Ok(connection);
            }
            Err(NoTunnel::Busy) => return Err(NoTunnel::Busy),
            Err(NoTunnel::Failed | NoTunnel::Unasked) => {}
        }
    }
    // A demand of one message may be what no next hop meets.
    if wanted.demand.is_none() {
        shared.detours.with(|ways| ways.end_detour(key, Instant::now()));
    }
    Err(NoTunnel::Failed)
}

/// Sends the mail of a destination through `node`, beginning with the messages that wait.
pub(super) fn begin(shared: &QueueShared, key: &WayKey, node: &str) {
    if !shared.detours.with(|ways| ways.begin_detour(key, node, Instant::now())) {
        return;
    }
    let (route, domain) = key;
    tracing::warn!(route, domain = domain.as_ref().map(ToString::to_string), node, "mail leaves through another node");
    shared.deps.outbound.health.hangs.call_off_own(route, domain.as_ref());
    shared.pass_over_index(|index| index.way_found(&(Some(route.clone()), domain.clone()), now_ms()));
    shared.wake.notify_one();
}

/// Whether a next hop may refuse only this node. Few replies say so, so this only rules out other causes.
pub(super) fn may_refuse_this_node(route: &SendConnector, next_hop: &str, outcome: &Outcome) -> bool {
    let is_refusal = match outcome {
        Outcome::Delivered { .. } => false,
        Outcome::Deferred { reply } => {
            reply.is_received && reply.enhanced.is_none_or(|code| code.subject != MAILBOX_STATUS)
        }
        Outcome::Failed { .. } => may_be_block(outcome) && !is_sending_limit(outcome),
    };
    is_refusal
        && match reply_meaning(route, next_hop, outcome.reply()).map(|meaning| meaning.class) {
            None => true,
            Some(ReplyClass::SlowDown | ReplyClass::Quota) => false,
            // Providers block accounts that go on trying.
            Some(_) => route.auth.is_none(),
        }
}
