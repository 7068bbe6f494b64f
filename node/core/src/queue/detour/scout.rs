//! Looks after the destinations that this node has trouble with: tells the queue of connections that hang, searches for a
//! node that gets through, and tests this node's own way until it works again.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use posthouse_outbound::{Connection, Hang};
use posthouse_policy::route::{AddressSpace, SendConnector};
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::tick::{TICK, tick};
use posthouse_smtp::mail::Mailbox;
use posthouse_smtp::smtp::client::FailedAttempt;
use tokio::time::{Instant, timeout};

use super::tunnel::Wanted;
use super::ways::{Addresses, Failure, FailureKind, Test, WayKey};
use super::{OPEN_MAX, begin, may_refuse_this_node, open_through, other_nodes};
use crate::queue::handle::QueueHandle;
use crate::queue::scheduling::destinations::{DestinationKey, Hanging};
use crate::queue::shared::QueueShared;

/// RFC 2606: no smart host has this domain as its own, so it accepts the recipient only if it relays.
const OUTSIDE_DOMAIN: &str = "example.org";

/// Runs until the queue's scope ends.
pub(in crate::queue) async fn run(shared: Arc<QueueShared>, scope: Scope) {
    let mut had_hangs = false;
    loop {
        tick(TICK).await;
        let now = Instant::now();
        let hangs = shared.deps.outbound.health.hangs.all(now);
        if std::mem::replace(&mut had_hangs, !hangs.is_empty()) || had_hangs {
            shared.index().note_hangs(by_destination(&hangs));
            shared.wake.notify_one();
        }
        note_stalls(&shared, &hangs, now);
        if !shared.detours.has_ways() || !shared.may_deliver() {
            continue;
        }

        for test in shared.detours.with(|ways| ways.take_tests(now)) {
            let shared = Arc::clone(&shared);
            scope.spawn_until_ended(async move {
                if test.has_detour {
                    try_to_return(&shared, &test).await
                } else {
                    find_detour(&shared, &test).await
                }
                shared.detours.with(|ways| ways.test_ended(&test.key, Instant::now()));
            });
        }
    }
}

fn by_destination(hangs: &[Hang]) -> BTreeMap<DestinationKey, Hanging> {
    let mut found = BTreeMap::<DestinationKey, Hanging>::new();
    for hang in hangs {
        let hanging = found.entry((Some(hang.route.clone()), hang.mx_domain.clone())).or_default();
        hanging.set_aside += usize::from(hang.is_set_aside);
        if hang.is_stalled && !hang.is_set_aside {
            hanging.cause.get_or_insert_with(|| cause_of(hang));
        }
    }
    found
}

fn cause_of(hang: &Hang) -> String {
    FailedAttempt::write_hang(&hang.next_hop, hang.step)
}

/// An attempt may hang for minutes before it fails, and another node need not wait for that.
fn note_stalls(shared: &QueueShared, hangs: &[Hang], now: Instant) {
    for hang in hangs.iter().filter(|hang| hang.is_stalled && !hang.is_set_aside) {
        let key = (hang.route.clone(), hang.mx_domain.clone());
        let route = shared.deps.view.borrow().state.routes.get(&hang.route).map(|found| Arc::clone(&found.value));
        let Some(route) = route else { continue };
        let failure = Failure { kind: FailureKind::Hangs, cause: cause_of(hang), addresses: None };
        shared.detours.with(|ways| match hang.is_detour {
            true => ways.end_detour(&key, now),
            false => ways.failed(&key, &route, failure, now),
        });
        // The connection may have begun at the same moment as the detour.
        if shared.detours.node_for(&key).is_some() {
            shared.deps.outbound.health.hangs.call_off_own(&key.0, key.1.as_ref());
        }
    }
}

async fn find_detour(shared: &QueueShared, test: &Test) {
    let Test { key, route, failure, .. } = test;
    let Some(node) = first_that_passes(shared, key, route, failure.addresses.as_ref()).await else { return };
    // The next hop may be back for all nodes. The test shows that only for a failure that it can meet.
    if failure.kind == FailureKind::Unreached && test_own_way(shared, test).await.is_ok() {
        return shared.detours.with(|ways| ways.works(key, Instant::now()));
    }
    begin(shared, key, &node);
}

async fn try_to_return(shared: &QueueShared, test: &Test) {
    let cause = test_own_way(shared, test).await.err();
    // The other nodes may only have older tokens, and fail as soon as these end.
    if cause.is_some() && shared.deps.outbound.tokens.is_missing(&test.route) {
        return;
    }
    if cause.is_some() && shared.detours.with(|ways| ways.is_shut_out(&test.key)) {
        let node = first_that_passes(shared, &test.key, &test.route, test.failure.addresses.as_ref()).await;
        shared.detours.with(|ways| ways.others_tested(&test.key, node.as_deref(), Instant::now()));
    }
    let (route, domain) = &test.key;
    let is_own = |hang: &Hang| !hang.is_detour && hang.route == *route && hang.mx_domain == *domain;
    let hangs = shared.deps.outbound.health.hangs.all(Instant::now()).iter().any(is_own);
    if shared.detours.with(|ways| ways.tested(&test.key, cause, hangs, Instant::now())) {
        tracing::info!(route, domain = domain.as_ref().map(ToString::to_string), "this node delivers by itself again");
    }
}

/// The first other node that connects and, with `addresses`, is not refused.
async fn first_that_passes(
    shared: &QueueShared,
    key: &WayKey,
    route: &Arc<SendConnector>,
    addresses: Option<&Addresses>,
) -> Option<String> {
    let wanted = Wanted { route, mx_domain: key.1.as_ref(), host: None, demand: None };
    for member in other_nodes(shared, key, route) {
        if let Ok(connection) = open_through(shared, &member, &wanted).await
            && ask(route, connection, addresses).await.is_ok()
        {
            return Some(member.name);
        }
    }
    None
}

/// Returns why this node does not get through.
async fn test_own_way(shared: &QueueShared, Test { key, route, failure, .. }: &Test) -> Result<(), String> {
    let outbound = &shared.deps.outbound;
    match timeout(OPEN_MAX, Box::pin(outbound.connect_despite_failures(route, key.1.as_ref()))).await {
        Ok(Ok(connection)) => ask(route, connection, failure.addresses.as_ref()).await,
        Ok(Err(none)) => Err(none.reply.reason()),
        Err(_) => Err(failure.cause.clone()),
    }
}

/// Sends `MAIL` and `RCPT`, and no message. A reply about the recipient passes.
async fn ask(route: &SendConnector, mut connection: Connection, addresses: Option<&Addresses>) -> Result<(), String> {
    let next_hop = connection.next_hop().to_owned();
    if let Some(Addresses { sender, recipient }) = addresses.cloned() {
        let Ok(Some(outcome)) = timeout(OPEN_MAX, Box::pin(connection.test_recipient(sender, recipient))).await else {
            return Err(FailedAttempt::write_hang(&next_hop, "the reply to MAIL or RCPT"));
        };
        if outcome.is_broken() || may_refuse_this_node(route, &next_hop, &outcome) {
            return Err(FailedAttempt::write_one(&next_hop, outcome.reply()));
        }
    }
    connection.quit().await;
    Ok(())
}

impl QueueHandle {
    /// Tests each route with smart hosts, for a node that joins. The node is shut out of a route if another node passes
    /// the test that it fails. `sender` gives the sender for a route.
    pub async fn try_routes(&self, sender: impl Fn(&SendConnector) -> Option<Mailbox>) {
        let shared = self.shared();
        let routes = Arc::clone(&shared.deps.view.borrow().state.routes);
        let with_smart_hosts = routes.values().map(|found| &found.value).filter(|route| route.enabled && !route.mx);
        join_all(with_smart_hosts.map(|route| try_route(shared, route, sender(route)))).await;
    }
}

async fn try_route(shared: &QueueShared, route: &Arc<SendConnector>, sender: Option<Mailbox>) {
    let key = (route.name.clone(), None);
    if other_nodes(shared, &key, route).is_empty() {
        return;
    }
    let domain = match route.address_spaces.first() {
        Some(AddressSpace::Exact(domain) | AddressSpace::Subdomains(domain)) => domain.as_str(),
        Some(AddressSpace::All) | None => OUTSIDE_DOMAIN,
    };
    let sender = sender.as_ref().map(Mailbox::text).unwrap_or_default();
    let addresses = Some(Addresses { sender, recipient: format!("postmaster@{domain}") });
    let first_host = route.smart_hosts.first().map(|host| host.address()).unwrap_or_default();
    let cause = FailedAttempt::write_hang(&first_host, "a session");
    let failure = Failure { kind: FailureKind::Unreached, cause, addresses };
    let test = Test { key, route: Arc::clone(route), failure, has_detour: false };

    let Err(cause) = test_own_way(shared, &test).await else { return };
    let Test { key, failure, .. } = test;
    let Some(node) = first_that_passes(shared, &key, route, failure.addresses.as_ref()).await else { return };
    shared.detours.with(|ways| ways.failed(&key, route, Failure { cause, ..failure }, Instant::now()));
    begin(shared, &key, &node);
    shared.detours.with(|ways| ways.shut_out(&key));
}
