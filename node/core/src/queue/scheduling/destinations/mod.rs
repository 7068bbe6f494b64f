//! Ready messages by destination, and how many attempts run to each. A destination is the smart hosts of a route, or
//! one recipient domain of a route that delivers by MX. Destinations take turns, so that a dead or slow one delays no
//! other.

mod limits;
mod trouble;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use posthouse_policy::limits::RouteShare;
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::MessageId;

pub(in crate::queue) use limits::Began;
pub(in crate::queue) use trouble::RouteBlock;

use super::failure_watch::FailureWatch;
use super::fair_queue::FairQueue;
use super::pace::Pace;
use crate::queue::attempt::idle_connections::is_same_route;

/// Attempts at a time for messages without a route: each only records that there is none.
const NO_ROUTE_ATTEMPTS: usize = 4;
/// A quarter of all attempts is kept from routes by MX. Name servers that do not answer delay all domains of such
/// routes at once; smart hosts still get through.
const KEPT_FROM_MX: usize = 4;
/// Messages that may go at once under a rate limit, in seconds' worth, so that a connection carries more than one.
const RATE_BURST_SECS: f64 = 10.0;
/// Connections that a destination gets as soon as it has messages for them. Beyond that, messages rather follow one
/// another on a connection: that costs both sides half as much (RFC 2920).
const CONNECTIONS_FREE: usize = 2;
/// Ready messages per open connection before another one is made.
const READY_PER_CONNECTION: usize = 8;
/// If no connection takes another message within this time the next hop is slow, and one more is made.
const FOLLOWS_WITHIN_MS: i64 = 5;
/// After a destination has refused a connection beside others of ours: time until one more is tried.
const CONNECTION_LIMIT_MS: i64 = 500;
/// A destination that refuses connections for so long, and takes no message, counts as unreachable.
const REFUSED_MAX_MS: i64 = 30_000;
/// Unused destinations that are kept for their rate or refusals.
const REMEMBERED_DESTINATIONS_MAX: usize = 10_000;

/// The route, and the recipient domain if the route delivers by MX.
pub(in crate::queue) type DestinationKey = (Option<String>, Option<Domain>);

/// A destination's number. Numbers of removed destinations are used again.
pub(in crate::queue) type DestinationId = u32;

/// The connections of a destination that hang.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct Hanging {
    /// Attempts that do not count towards the route's limits, because other mail has another way.
    pub(in crate::queue) set_aside: usize,
    /// Why messages wait, if they have no other way.
    pub(in crate::queue) cause: Option<String>,
}

#[derive(Debug)]
pub(in crate::queue) struct Destination {
    /// `None` collects the messages without a route.
    pub(in crate::queue) route: Option<Arc<SendConnector>>,
    /// The domain whose MX records are used, on routes that deliver by MX.
    pub(in crate::queue) mx_domain: Option<Domain>,
    ready: FairQueue,
    /// Running attempts.
    active: usize,
    pub(in crate::queue) hanging: Hanging,
    /// Open connections without a message.
    idle: usize,
    /// Whether it is in [`Destinations::turns`].
    in_turn: bool,
    /// Messages that wait because no next hop could be reached.
    unreached: HashSet<MessageId>,
    /// A next hop was reached since the last of them began to wait.
    is_reached: bool,
    /// Messages that may go now under the route's rate limit, as of `counted_ms`.
    tokens: f64,
    counted_ms: i64,
    /// Until when ready messages wait for an open connection.
    follows_until_ms: Option<i64>,
    /// How many connections the next hop allows, as far as its refusals show, and until when that is believed.
    connection_limit: usize,
    connection_limit_until_ms: i64,
    /// Since when it has refused connections and taken no message.
    refused_since_ms: Option<i64>,
    /// What the next hop's replies allow.
    pace: Pace,
    watch: FailureWatch,
    /// What this node may use of the route's totals for the whole cluster.
    share: RouteShare,
    /// Messages sent since the share was determined.
    sent: u32,
    /// Recipients accepted since then.
    recipients: u32,
}

#[derive(Debug, Default)]
pub(in crate::queue) struct Destinations {
    all: Vec<Destination>,
    by_key: HashMap<DestinationKey, DestinationId>,
    /// Numbers of removed destinations.
    unused: Vec<DestinationId>,
    /// Destinations with ready messages, in the order of their turns.
    turns: VecDeque<DestinationId>,
    /// When the first throttled destination may go on: by its rate limit, or because its messages wait for a
    /// connection.
    throttled_until_ms: Option<i64>,
    /// Running attempts.
    active: usize,
    /// Those of them on routes by MX.
    active_by_mx: usize,
    /// Destinations where messages may be kept back without an attempt.
    holding: BTreeSet<DestinationId>,
    /// Destinations where refused messages may wait for a probe.
    probing: BTreeSet<DestinationId>,
    /// Destinations of routes with totals that are in use.
    sharing: BTreeSet<DestinationId>,
}

impl Destinations {
    /// The destination of `route` for recipients in `domain`.
    pub(in crate::queue) fn find_or_add(
        &mut self,
        route: Option<Arc<SendConnector>>,
        domain: &Domain,
    ) -> DestinationId {
        let mx_domain = route.as_ref().filter(|route| route.mx).map(|_| domain.clone());
        let key = (route.as_ref().map(|route| route.name.clone()), mx_domain);
        if let Some(&known) = self.by_key.get(&key) {
            let destination = &mut self.all[known as usize];
            let has_changed = !is_same_route(destination.route.as_ref(), route.as_ref());
            destination.route = route;
            if has_changed && destination.is_limited() {
                // An administrator may have corrected what the next hop refused.
                destination.pace = Pace::default();
                let watch = std::mem::take(&mut destination.watch);
                watch.sparing.into_messages().for_each(|(source, message)| self.push(known, source, message));
            }
            return known;
        }
        let tokens = route.as_ref().map_or(0.0, |route| burst(route));
        let destination = Destination {
            route,
            mx_domain: key.1.clone(),
            ready: FairQueue::default(),
            active: 0,
            hanging: Hanging::default(),
            idle: 0,
            in_turn: false,
            unreached: HashSet::new(),
            is_reached: false,
            tokens,
            counted_ms: 0,
            follows_until_ms: None,
            connection_limit: usize::MAX,
            connection_limit_until_ms: 0,
            refused_since_ms: None,
            pace: Pace::default(),
            watch: FailureWatch::default(),
            share: RouteShare::default(),
            sent: 0,
            recipients: 0,
        };
        let id = match self.unused.pop() {
            Some(id) => {
                self.all[id as usize] = destination;
                id
            }
            None => {
                self.all.push(destination);
                u32::try_from(self.all.len() - 1).unwrap_or(u32::MAX)
            }
        };
        self.by_key.insert(key, id);
        id
    }

    pub(in crate::queue) fn get(&self, id: DestinationId) -> Option<&Destination> {
        self.all.get(id as usize)
    }

    fn get_mut(&mut self, id: DestinationId) -> Option<&mut Destination> {
        self.all.get_mut(id as usize)
    }

    pub(in crate::queue) fn find(&self, key: &DestinationKey) -> Option<DestinationId> {
        self.by_key.get(key).copied()
    }

    /// Replaces what is known of connections that hang.
    pub(in crate::queue) fn note_hangs(&mut self, mut hangs: BTreeMap<DestinationKey, Hanging>) {
        for (key, id) in &self.by_key {
            self.all[*id as usize].hanging = hangs.remove(key).unwrap_or_default();
        }
    }

    /// Whether the destination still uses `route`, unchanged.
    pub(in crate::queue) fn has_route(&self, id: DestinationId, route: Option<&Arc<SendConnector>>) -> bool {
        self.get(id).is_some_and(|destination| is_same_route(destination.route.as_ref(), route))
    }

    /// Queues a message that is due.
    pub(in crate::queue) fn push(&mut self, id: DestinationId, source: IpAddr, message: MessageId) {
        let Some(destination) = self.all.get_mut(id as usize) else { return };
        // Refused messages share one turn, so that they delay no other message of their client.
        let source = if destination.watch.holds(message) { IpAddr::from([u8::MAX; 4]) } else { source };
        destination.ready.push(source, message);
        if !destination.in_turn {
            destination.in_turn = true;
            self.turns.push_back(id);
        }
        if destination.has_totals() {
            self.sharing.insert(id);
        }
    }

    /// Takes the next message, if the limits of the route and the next hop allow it.
    pub(in crate::queue) fn pop(&mut self, id: DestinationId, now_ms: i64) -> Option<MessageId> {
        let destination = self.get_mut(id).filter(|destination| !destination.ready.is_empty())?;
        if let Some(until_ms) = destination.wait(now_ms) {
            self.throttle_until(until_ms);
            return None;
        }
        destination.follows_until_ms = None;
        destination.ready.pop()
    }

    /// Counts a message that is about to be sent. Without a rate limit nothing is counted: a limit that is set later
    /// must not begin with a debt.
    pub(in crate::queue) fn message_begins(&mut self, id: DestinationId) {
        let Some(destination) = self.get_mut(id) else { return };
        if destination.has_rate() {
            destination.tokens -= 1.0;
        }
        if destination.has_totals() {
            destination.sent = destination.sent.saturating_add(1);
            destination.share.messages = destination.share.messages.saturating_sub(1);
            destination.share.recipients = destination.share.recipients.saturating_sub(1);
        }
    }

    /// The next destination that may begin an attempt; each is looked at once.
    ///
    /// `free` attempts are left on this node. A destination may take one only while it runs fewer than are free. So
    /// there is always one for a destination that has none, even if many others are dead and hold all they can get
    /// (dynamic thresholds: A. K. Choudhury and E. L. Hahne, IEEE/ACM Transactions on Networking 6/2, 1998).
    /// [`KEPT_FROM_MX`] serves smart hosts where too many domains are dead even for that.
    pub(in crate::queue) fn next_turn(&mut self, free: usize, now_ms: i64) -> Option<DestinationId> {
        let total = free + self.active;
        let may_use_mx = self.active_by_mx < total - total / KEPT_FROM_MX;
        for _ in 0..self.turns.len() {
            let id = self.turns.pop_front()?;
            let destination = &mut self.all[id as usize];
            if destination.ready.is_empty() {
                destination.in_turn = false;
                self.remove_if_unused(id);
                continue;
            }
            self.turns.push_back(id);
            if destination.counted() >= destination.attempts_max()
                || destination.active >= free
                || (destination.mx_domain.is_some() && !may_use_mx)
            {
                continue;
            }
            // Throttled destinations are skipped here, so that callers need not search again.
            let mut throttled = destination.wait(now_ms);
            if throttled.is_none() && destination.route.is_some() {
                throttled = destination.wait_for_connection(now_ms);
            }
            match throttled {
                Some(until_ms) => self.throttle_until(until_ms),
                None => return Some(id),
            }
        }
        None
    }

    pub(in crate::queue) fn has_work(&self, id: DestinationId) -> bool {
        self.get(id).is_some_and(|destination| !destination.ready.is_empty())
    }

    /// Whether more attempts run than the route allows by now.
    pub(in crate::queue) fn is_over_limit(&self, id: DestinationId) -> bool {
        self.get(id).is_some_and(|destination| destination.counted() > destination.attempts_max())
    }

    /// Destinations with ready messages.
    pub(in crate::queue) fn waiting(&self) -> usize {
        self.turns.len()
    }

    /// Running attempts.
    pub(in crate::queue) fn active(&self) -> usize {
        self.active
    }

    /// Running attempts of one destination.
    pub(in crate::queue) fn active_on(&self, id: DestinationId) -> usize {
        self.get(id).map_or(0, |destination| destination.active)
    }

    pub(in crate::queue) fn begin_attempt(&mut self, id: DestinationId) {
        let destination = &mut self.all[id as usize];
        destination.active += 1;
        self.active += 1;
        self.active_by_mx += usize::from(destination.mx_domain.is_some());
    }

    pub(in crate::queue) fn end_attempt(&mut self, id: DestinationId) {
        let Some(destination) = self.all.get_mut(id as usize).filter(|destination| destination.active > 0) else {
            return;
        };
        destination.active -= 1;
        destination.hanging.set_aside = destination.hanging.set_aside.min(destination.active);
        self.active -= 1;
        self.active_by_mx -= usize::from(destination.mx_domain.is_some());
        self.remove_if_unused(id);
    }

    /// Ends an attempt whose connection stays open.
    pub(in crate::queue) fn keep_idle(&mut self, id: DestinationId) {
        let Some(destination) = self.get_mut(id) else { return };
        destination.idle += 1;
        self.end_attempt(id);
    }

    /// An idle connection got a message or was closed.
    pub(in crate::queue) fn release_idle(&mut self, id: DestinationId) {
        let Some(destination) = self.get_mut(id).filter(|destination| destination.idle > 0) else { return };
        destination.idle -= 1;
        self.remove_if_unused(id);
    }

    /// The destination takes connections or messages: earlier refusals no longer count.
    pub(in crate::queue) fn note_accepting(&mut self, id: DestinationId) {
        if let Some(destination) = self.get_mut(id) {
            destination.refused_since_ms = None;
        }
    }

    /// The destination refused another connection beside those that are open. Returns whether the message may wait for
    /// one of those.
    pub(in crate::queue) fn connection_refused(&mut self, id: DestinationId, now_ms: i64) -> bool {
        let Some(destination) = self.get_mut(id) else { return false };
        if now_ms.saturating_sub(destination.connection_limit_until_ms) > REFUSED_MAX_MS {
            destination.refused_since_ms = None;
        }
        destination.connection_limit = destination.counted().saturating_sub(1);
        destination.connection_limit_until_ms = now_ms.saturating_add(CONNECTION_LIMIT_MS);
        // The message was counted, and not sent.
        destination.tokens += 1.0;
        now_ms.saturating_sub(*destination.refused_since_ms.get_or_insert(now_ms)) < REFUSED_MAX_MS
    }

    /// Has a message wait until a next hop can be reached. Returns true if it is the only one.
    pub(in crate::queue) fn add_unreached(&mut self, id: DestinationId, message: MessageId) -> bool {
        let Some(destination) = self.get_mut(id) else { return false };
        destination.unreached.insert(message);
        destination.is_reached = false;
        destination.unreached.len() == 1
    }

    pub(in crate::queue) fn unreached_on(&self, id: DestinationId) -> usize {
        self.get(id).map_or(0, |destination| destination.unreached.len())
    }

    pub(in crate::queue) fn remove_unreached(&mut self, id: DestinationId, message: MessageId) {
        if self.get_mut(id).is_some_and(|destination| destination.unreached.remove(&message)) {
            self.remove_if_unused(id);
        }
    }

    /// A next hop was reached: returns the messages that waited for that.
    pub(in crate::queue) fn take_unreached(&mut self, id: DestinationId) -> Vec<MessageId> {
        let Some(destination) = self.get_mut(id) else { return Vec::new() };
        destination.is_reached = true;
        destination.unreached.drain().collect()
    }

    /// Whether a next hop was reached and no message has found all of them unreachable since.
    pub(in crate::queue) fn is_reached(&self, id: DestinationId) -> bool {
        self.get(id).is_some_and(|destination| destination.is_reached)
    }

    /// Forgets which messages are ready. The caller queues them again, after a change of routes or rules.
    pub(in crate::queue) fn clear_queues(&mut self) {
        for destination in &mut self.all {
            destination.ready.clear();
            destination.watch.sparing.clear_messages();
        }
    }

    /// When the first destination that was throttled since the last call may go on.
    pub(in crate::queue) fn take_throttled_until(&mut self) -> Option<i64> {
        self.throttled_until_ms.take()
    }

    pub(in crate::queue) fn throttle_until(&mut self, until_ms: i64) {
        self.throttled_until_ms = Some(self.throttled_until_ms.map_or(until_ms, |known| known.min(until_ms)));
    }

    fn remove_if_unused(&mut self, id: DestinationId) {
        let destination = &self.all[id as usize];
        let is_unused = destination.active + destination.idle == 0
            && !destination.in_turn
            && destination.ready.is_empty()
            && destination.unreached.is_empty()
            && !destination.watch.holds_any()
            && !self.sharing.contains(&id);
        let remembers = destination.has_rate() || destination.refused_since_ms.is_some() || destination.is_limited();
        if !is_unused || (remembers && self.by_key.len() <= REMEMBERED_DESTINATIONS_MAX) {
            return;
        }
        let key = (destination.route.as_ref().map(|route| route.name.clone()), destination.mx_domain.clone());
        if self.by_key.get(&key) == Some(&id) {
            self.by_key.remove(&key);
            self.holding.remove(&id);
            self.unused.push(id);
        }
    }

    #[cfg(test)]
    pub(in crate::queue) fn len(&self) -> usize {
        self.by_key.len()
    }
}

impl Destination {
    /// The attempts that count towards the route's limits.
    fn counted(&self) -> usize {
        self.active.saturating_sub(self.hanging.set_aside)
    }

    fn attempts_max(&self) -> usize {
        let Some(route) = &self.route else { return NO_ROUTE_ATTEMPTS };
        let share = if self.has_totals() { self.share.connections as usize } else { usize::MAX };
        (route.max_connections as usize).max(1).min(self.pace.connections()).min(share)
    }

    fn has_rate(&self) -> bool {
        self.route.as_ref().is_some_and(|route| route.rate_per_minute > 0)
    }

    /// Until when ready messages wait for an open connection; `None` if another one may be made.
    fn wait_for_connection(&mut self, now_ms: i64) -> Option<i64> {
        // Bounded from now on, in case the clock was set back.
        let bounded = |until_ms: i64, wait_max_ms: i64| until_ms.min(now_ms.saturating_add(wait_max_ms));
        if self.idle == 0 && self.counted() >= self.connection_limit {
            self.connection_limit_until_ms = bounded(self.connection_limit_until_ms, CONNECTION_LIMIT_MS);
            if self.connection_limit_until_ms > now_ms {
                return Some(self.connection_limit_until_ms);
            }
            // Try one more.
            self.connection_limit = self.counted() + 1;
            self.connection_limit_until_ms = now_ms.saturating_add(CONNECTION_LIMIT_MS);
            return None;
        }
        if self.counted() >= CONNECTIONS_FREE && self.ready.len() <= READY_PER_CONNECTION * self.counted() {
            let follows_until_ms = bounded(self.follows_until_ms.unwrap_or(i64::MAX), FOLLOWS_WITHIN_MS);
            self.follows_until_ms = Some(follows_until_ms);
            return (follows_until_ms > now_ms).then_some(follows_until_ms);
        }
        None
    }

    /// When the rate limit allows the next message; `None` if it does now.
    fn wait_for_rate(&mut self, now_ms: i64) -> Option<i64> {
        let route = self.route.as_ref().filter(|route| route.rate_per_minute > 0)?;
        let per_ms = f64::from(route.rate_per_minute) / 60_000.0;
        let passed = now_ms.saturating_sub(self.counted_ms).max(0) as f64;
        self.tokens = (self.tokens + passed * per_ms).min(burst(route));
        self.counted_ms = now_ms;
        if self.tokens >= 1.0 {
            return None;
        }
        let wait = ((1.0 - self.tokens) / per_ms).ceil().min(60_000.0);
        Some(now_ms.saturating_add(wait as i64).saturating_add(1))
    }
}

fn burst(route: &SendConnector) -> f64 {
    (f64::from(route.rate_per_minute) / 60.0 * RATE_BURST_SECS).max(1.0)
}
