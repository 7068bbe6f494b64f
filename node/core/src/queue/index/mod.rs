//! The queue in memory: for each message its recipient domains, their state, when each is due and on which destination
//! it waits. No I/O and no clock; about a hundred bytes a message, whatever the message's size.

mod changes;
mod delays;
mod entry;
mod interner;
mod reachability;
mod reconfigure;
mod refusals;
mod routes;
mod search;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use posthouse_policy::route::{MessageFacts, QueueAction, QueueRule, SendConnector};
use posthouse_smtp::mail::{BARE_POSTMASTER, Domain, ReversePath};
use posthouse_storage::spool::{Arrival, CopyMark, MessageId, PendingDomain};

use self::entry::{DomainPart, IndexEntry, Origin};
pub(in crate::queue) use self::refusals::Obstacle;
use super::MessageState;
use super::attempt::siblings::{RunningSiblings, Siblings};
use super::scheduling::destinations::{Began, DestinationId, DestinationKey, Destinations};
use super::scheduling::rules::ActiveRules;
use interner::Interner;

/// The value of a destination that was not chosen yet.
const NO_DESTINATION: DestinationId = u32::MAX;

/// Domains of one job at most; the message is queued again for the others. Bounds how long the index stays locked.
const DOMAINS_MAX: usize = 1000;

/// Messages that one search for a job keeps back at most, for the same reason.
const KEPT_BACK_MAX: usize = 1000;

/// Due messages that are queued in one call at most, for the same reason.
const MADE_READY_MAX: usize = 10_000;

/// Destinations at which one message is ready or active at a time. A longer list would take all attempts of the node.
const DESTINATIONS_MAX: usize = 200;
/// How often the rest of such a list is looked at.
const LIST_INTERVAL_MS: i64 = 250;

/// Finds the route of a message.
pub(super) type FindRoute<'a> = &'a dyn Fn(MessageFacts<'_>) -> Option<Arc<SendConnector>>;

/// Every message that waits or is being delivered.
#[derive(Debug)]
pub(super) struct QueueIndex {
    messages: BTreeMap<MessageId, IndexEntry>,
    domains: Interner<Domain>,
    origins: Interner<Origin>,
    destinations: Destinations,
    pub(super) siblings: RunningSiblings,
    /// When to look at a message again. May hold times that no longer apply.
    due: BinaryHeap<Reverse<(i64, MessageId)>>,
    /// Messages whose next hops were unreachable when the node stopped, until [`QueueIndex::resume_unreached`].
    unreached_before_start: Vec<MessageId>,
    /// When the last of their first attempts begins.
    last_probe_ms: i64,
    counts: [u64; MessageState::ALL.len()],
    bytes: u64,
    /// The part of `bytes` that is held.
    held_bytes: u64,
    attempts_max: usize,
    /// When the first throttled destination may go on.
    throttled_until_ms: Option<i64>,
    rules: ActiveRules,
    /// Domains that a rule returns to the sender: the message, the domain's number, the rule.
    rule_bounces: VecDeque<(MessageId, u32, Arc<QueueRule>)>,
    rule_bounces_running: usize,
}

/// One delivery attempt: a message, and those of its domains that share a route.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) id: MessageId,
    pub(super) destination: DestinationId,
    pub(super) route: Option<Arc<SendConnector>>,
    /// The domain whose MX records are used, on routes that deliver by MX.
    pub(super) mx_domain: Option<Domain>,
    /// Includes [`BARE_POSTMASTER`] for the recipient `postmaster`.
    pub(super) domains: Vec<Domain>,
    pub(super) began: Began,
    /// Whether another node may have a copy, so that a delivery needs the lease.
    pub(super) copy: CopyMark,
    /// The sender by the rewrites of today, if the message may have been stored under other rewrites.
    pub(super) sender_today: Option<ReversePath>,
    /// `None` if the message has no other destination.
    pub(super) siblings: Option<Arc<Siblings>>,
}

impl Job {
    /// The destination's name. Unlike its number it is never given to another one.
    pub(super) fn destination_key(&self) -> DestinationKey {
        (self.route.as_ref().map(|route| route.name.clone()), self.mx_domain.clone())
    }

    /// A job without a delivery attempt: a report to the sender, for one.
    fn without_attempt(id: MessageId, route: Option<Arc<SendConnector>>, domains: Vec<Domain>, copy: CopyMark) -> Self {
        let (destination, began) = (NO_DESTINATION, Began::default());
        Self { id, destination, route, mx_domain: None, domains, began, copy, sender_today: None, siblings: None }
    }
}

/// When a domain of a message is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextAttempt {
    pub(super) due_ms: i64,
    /// No next hop could be reached: due as soon as one can.
    pub(super) unreached: bool,
}

impl NextAttempt {
    pub(super) fn at(due_ms: i64) -> Self {
        Self { due_ms, unreached: false }
    }
}

impl QueueIndex {
    pub(super) fn new(attempts_max: usize) -> Self {
        Self {
            messages: BTreeMap::new(),
            domains: Interner::default(),
            origins: Interner::default(),
            destinations: Destinations::default(),
            siblings: RunningSiblings::default(),
            due: BinaryHeap::new(),
            unreached_before_start: Vec::new(),
            last_probe_ms: 0,
            counts: [0; MessageState::ALL.len()],
            bytes: 0,
            held_bytes: 0,
            attempts_max: attempts_max.max(1),
            throttled_until_ms: None,
            rules: ActiveRules::default(),
            rule_bounces: VecDeque::new(),
            rule_bounces_running: 0,
        }
    }

    #[cfg(test)]
    pub(super) fn add(&mut self, arrival: Arrival) {
        self.add_as(arrival, None);
    }

    /// `sender_today`: see [`Job::sender_today`].
    pub(super) fn add_as(&mut self, arrival: Arrival, sender_today: Option<ReversePath>) {
        if self.messages.contains_key(&arrival.id) || arrival.domains.is_empty() {
            return;
        }
        let state = if arrival.held { MessageState::Held } else { MessageState::Retry };
        let mut parts: Vec<DomainPart> = Vec::with_capacity(arrival.domains.len());
        for PendingDomain { domain, due_ms, unreached, delay_notice_pending, recipients } in arrival.domains {
            let unreached = unreached && !arrival.held;
            let domain = self.domains.intern(domain.unwrap_or_else(|| BARE_POSTMASTER.clone()));
            match parts.last_mut().filter(|part| part.domain == domain) {
                Some(part) => {
                    (part.due_ms, part.unreached) = (part.due_ms.min(due_ms), part.unreached && unreached);
                    part.delay_notice_pending |= delay_notice_pending;
                    part.recipients = part.recipients.and(recipients);
                    self.domains.release(domain);
                }
                None => parts.push(DomainPart {
                    due_ms,
                    domain,
                    destination: NO_DESTINATION,
                    recipients,
                    state,
                    unreached,
                    seen_waiting: false,
                    delay_notice_pending,
                    rerouted: false,
                }),
            }
        }
        if !arrival.held {
            // One entry for each time: a message is looked at only when one of them comes.
            let by_time = parts.chunk_by(|one, next| one.due_ms == next.due_ms);
            self.due.extend(by_time.map(|same| Reverse((same[0].due_ms, arrival.id))));
        }
        if parts.iter().any(|part| part.unreached) {
            self.unreached_before_start.push(arrival.id);
        }
        self.bytes += arrival.size;
        self.held_bytes += if arrival.held { arrival.size } else { 0 };
        let Arrival { sender, original_sender, connector, source, user, redirect, has_other_domains, .. } = arrival;
        let origin =
            Origin { sender, original_sender, sender_today, connector, source, user, redirect, has_other_domains };
        let origin = self.origins.intern(origin);
        let (size, held, copy) = (arrival.size, arrival.held, arrival.copy);
        let entry = IndexEntry { size, origin, held, copy, parts };
        self.counts[entry.state() as usize] += 1;
        self.messages.insert(arrival.id, entry);
    }

    /// Queues what is due at `now_ms` on its destination, and applies the queue rules.
    pub(super) fn make_ready(&mut self, now_ms: i64, find: FindRoute<'_>) {
        self.probe_refused(now_ms);
        for _ in 0..MADE_READY_MAX {
            let Some(&Reverse((due_ms, id))) = self.due.peek() else { return };
            if due_ms > now_ms {
                return;
            }
            while self.due.peek() == Some(&Reverse((due_ms, id))) {
                self.due.pop();
            }
            let Some(entry) = self.messages.get(&id) else { continue };
            let Some(origin) = self.origins.get(entry.origin).cloned() else { continue };
            let is_due = |(_, part): &(usize, DomainPart)| part.state == MessageState::Retry && part.due_ms <= now_ms;
            let mut due: Vec<(usize, DomainPart)> = entry.parts.iter().copied().enumerate().filter(is_due).collect();
            let before = entry.state();
            let mut in_use = BTreeSet::new();
            let is_long = entry.parts.len() > DESTINATIONS_MAX;
            if is_long {
                in_use.extend(entry.parts.iter().filter_map(DomainPart::destination_in_use));
                due.sort_by_key(|(_, part)| part.due_ms);
            }
            for (position, part) in due {
                if in_use.len() >= DESTINATIONS_MAX {
                    // Rounded, so that several entries of one message become one.
                    self.due.push(Reverse(((now_ms / LIST_INTERVAL_MS + 1).saturating_mul(LIST_INTERVAL_MS), id)));
                    break;
                }
                self.make_part_ready(id, position, part, &origin, find);
                if is_long {
                    in_use.extend(
                        self.messages.get(&id).and_then(|entry| entry.parts.get(position)?.destination_in_use()),
                    );
                }
            }
            if let Some(entry) = self.messages.get(&id) {
                self.counts[before as usize] -= 1;
                self.counts[entry.state() as usize] += 1;
            }
        }
    }

    /// Queues one domain of a message, or holds or returns it as a rule demands. The caller updates `counts`.
    fn make_part_ready(
        &mut self,
        id: MessageId,
        position: usize,
        part: DomainPart,
        origin: &Origin,
        find: FindRoute<'_>,
    ) {
        let DomainPart { domain, destination: before, unreached, .. } = part;
        let Some(name) = self.domains.get(domain).cloned() else { return };
        let Some(entry) = self.messages.get_mut(&id) else { return };
        let still_waits = |other: &DomainPart| other.unreached && other.destination == before && other.domain != domain;
        if unreached && !entry.parts.iter().any(still_waits) {
            self.destinations.remove_unreached(before, id);
        }
        let Some(part) = entry.parts.get_mut(position) else { return };
        part.unreached = false;
        let rule = self.rules.find(&origin.ruled(&name));
        match rule.map(|rule| &rule.action) {
            Some(QueueAction::Hold) => {
                (part.state, part.seen_waiting) = (MessageState::Held, false);
                return;
            }
            // RFC 5321 §4.5.1: mail to our own postmaster is never returned.
            Some(QueueAction::Bounce) if *name != BARE_POSTMASTER => {
                part.state = MessageState::Active;
                self.rule_bounces.extend(rule.map(|rule| (id, domain, Arc::clone(rule))));
                return;
            }
            _ => {}
        }
        let route = origin.route_under(rule.map(|rule| &rule.action), &name, find);
        let destination = self.destinations.find_or_add(route, &name);
        if before != destination {
            self.destinations.forget(before, id);
        }
        // A message that has moved to another destination is tried there before it expires.
        part.seen_waiting &= part.destination == destination;
        (part.state, part.destination) = (MessageState::Ready, destination);
        self.destinations.push(destination, origin.source, id);
    }

    /// Takes the next job, destinations in turn, within the limits of each and of the node.
    pub(super) fn next_job(&mut self, now_ms: i64) -> Option<Job> {
        debug_assert_eq!(self.counts.iter().sum::<u64>(), self.messages.len() as u64, "each message has one state");
        debug_assert!(self.held_bytes <= self.bytes && (self.bytes == 0 || !self.messages.is_empty()));
        self.throttled_until_ms = None;
        let free = self.attempts_max.saturating_sub(self.destinations.active());
        for _ in 0..self.destinations.waiting() {
            let Some(destination) = self.destinations.next_turn(free, now_ms) else { break };
            if let Some(mut job) = self.take_job(destination, now_ms) {
                self.destinations.begin_attempt(destination);
                job.began.active += 1;
                return Some(job);
            }
        }
        self.throttled_until_ms = self.destinations.take_throttled_until();
        None
    }

    /// Takes the next job for a worker that already has a connection to `destination`. `None` also if its route allows
    /// fewer connections by now than there are.
    pub(super) fn next_job_for(&mut self, destination: DestinationId, now_ms: i64) -> Option<Job> {
        self.destinations.note_accepting(destination);
        if self.destinations.is_over_limit(destination) {
            return None;
        }
        self.take_job(destination, now_ms)
    }

    fn take_job(&mut self, destination: DestinationId, now_ms: i64) -> Option<Job> {
        let mut kept_back = 0;
        while let Some(id) = self.destinations.pop(destination, now_ms) {
            let Some(entry) = self.messages.get_mut(&id) else { continue };
            let is_ready = |part: &DomainPart| part.state == MessageState::Ready && part.destination == destination;
            let domains = entry.parts.iter().filter(|part| is_ready(part)).map(|part| part.domain);
            let mut domains: Vec<u32> = domains.take(DOMAINS_MAX + 1).collect();
            let copy = entry.copy;
            if domains.is_empty() {
                continue;
            }
            if let Some(origin) = self.origins.get(entry.origin) {
                let is_kept_back = self.destinations.is_sparing(destination) && {
                    let mail = entry.scope(destination, origin, &self.domains);
                    self.destinations.keep_back(destination, (origin.source, id), &mail, now_ms)
                };
                if is_kept_back {
                    kept_back += 1;
                    if kept_back == KEPT_BACK_MAX {
                        self.destinations.throttle_until(now_ms);
                        return None;
                    }
                    continue;
                }
                if domains.len() > DOMAINS_MAX {
                    domains.truncate(DOMAINS_MAX);
                    self.destinations.push(destination, origin.source, id);
                }
            }
            let siblings = if domains.len() < entry.parts.len() { Some(self.siblings.join(id)) } else { None };
            self.counts[entry.state() as usize] -= 1;
            for part in entry.parts.iter_mut().filter(|part| is_ready(part)).take(domains.len()) {
                (part.state, part.seen_waiting, part.rerouted) = (MessageState::Active, false, false);
            }
            self.counts[MessageState::Active as usize] += 1;
            self.destinations.message_begins(destination);
            let began = Began { at_ms: now_ms, active: self.destinations.active_on(destination) };
            let domains = domains.iter().filter_map(|domain| self.domains.get(*domain).map(|name| (**name).clone()));
            let domains = domains.collect();
            let chosen = self.destinations.get(destination)?;
            let (route, mx_domain) = (chosen.route.clone(), chosen.mx_domain.clone());
            let sender_today = self.origins.get(entry.origin).and_then(|origin| origin.sender_today.clone());
            return Some(Job { id, destination, route, mx_domain, domains, began, copy, sender_today, siblings });
        }
        None
    }

    /// Whether a destination has more connections than it may have by now.
    pub(super) fn is_over_limit(&self, destination: DestinationId) -> bool {
        self.destinations.is_over_limit(destination)
    }

    /// Ends the use of a destination that [`QueueIndex::next_job`] began. Returns whether other messages may have
    /// waited for it.
    pub(super) fn end_attempt(&mut self, destination: DestinationId) -> bool {
        let was_crowded = self.is_crowded();
        self.destinations.end_attempt(destination);
        was_crowded || self.destinations.has_work(destination)
    }

    /// As [`QueueIndex::end_attempt`]; the connection stays open and idle.
    pub(super) fn keep_idle(&mut self, destination: DestinationId) -> bool {
        let was_crowded = self.is_crowded();
        self.destinations.keep_idle(destination);
        was_crowded || self.destinations.has_work(destination)
    }

    /// An idle connection got a message or was closed.
    pub(super) fn release_idle(&mut self, destination: DestinationId) {
        self.destinations.release_idle(destination);
    }

    /// Whether destinations may wait for attempts that others use: from half of the node's limit on.
    fn is_crowded(&self) -> bool {
        self.destinations.active() >= self.attempts_max / 2
    }

    /// Records the result of a job: for each domain when it is tried again; `None` if it is done.
    pub(super) fn finish_job(&mut self, job: &Job, domains: impl IntoIterator<Item = (Domain, Option<NextAttempt>)>) {
        let id = job.id;
        let held = self.messages.get(&id).is_some_and(|entry| entry.held);
        for (domain, next) in domains {
            let Some(domain) = self.domains.id_of(&domain) else { continue };
            let Some(mut next) = next else {
                self.remove_part(id, domain);
                continue;
            };
            self.update_part(id, domain, |part| {
                part.state = if held { MessageState::Held } else { MessageState::Retry };
                if std::mem::take(&mut part.rerouted) {
                    // The new route has not been tried.
                    next = NextAttempt::at(0);
                }
                (part.due_ms, part.unreached) = (next.due_ms, next.unreached);
            });
            self.due.push(Reverse((next.due_ms, id)));
            if next.unreached && self.messages.contains_key(&id) {
                self.destinations.add_unreached(job.destination, id);
            }
        }
    }

    /// Takes a whole message out of the queue to work on it, unless an attempt is running.
    pub(super) fn take_message(&mut self, id: MessageId) -> Option<Job> {
        let job = self.whole_message(id)?;
        let entry = self.messages.get_mut(&id)?;
        let before = entry.state();
        for part in &mut entry.parts {
            part.state = MessageState::Active;
            if std::mem::take(&mut part.unreached) {
                self.destinations.remove_unreached(part.destination, id);
            }
        }
        self.counts[before as usize] -= 1;
        self.counts[MessageState::Active as usize] += 1;
        Some(job)
    }

    /// Forgets a message. Returns whether it was known.
    pub(super) fn remove(&mut self, id: MessageId) -> bool {
        let Some(entry) = self.messages.remove(&id) else { return false };
        self.counts[entry.state() as usize] -= 1;
        self.bytes -= entry.size;
        self.held_bytes -= if entry.held { entry.size } else { 0 };
        self.origins.release(entry.origin);
        for part in entry.parts {
            self.domains.release(part.domain);
            self.destinations.forget(part.destination, id);
            if part.unreached {
                self.destinations.remove_unreached(part.destination, id);
            }
        }
        true
    }

    /// When something can be done next, in unix milliseconds.
    pub(super) fn next_due_ms(&mut self) -> Option<i64> {
        let due = self.due.peek().map(|Reverse((due_ms, _))| *due_ms);
        due.into_iter().chain(self.throttled_until_ms.take()).chain(self.rules.until_ms()).min()
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn count(&self, state: MessageState) -> u64 {
        self.counts[state as usize]
    }

    pub(super) fn oldest(&self) -> Option<MessageId> {
        self.messages.keys().next().copied()
    }

    /// Running attempts.
    #[cfg(test)]
    pub(super) fn active(&self) -> usize {
        self.destinations.active()
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn update_part(&mut self, id: MessageId, domain: u32, update: impl FnOnce(&mut DomainPart)) {
        let Some(entry) = self.messages.get_mut(&id) else { return };
        self.counts[entry.state() as usize] -= 1;
        if let Some(part) = entry.parts.iter_mut().find(|part| part.domain == domain) {
            update(part);
        }
        self.counts[entry.state() as usize] += 1;
    }

    /// Forgets one domain of a message, and the message with its last one.
    fn remove_part(&mut self, id: MessageId, domain: u32) {
        let Some(entry) = self.messages.get_mut(&id) else { return };
        let Some(position) = entry.parts.iter().position(|part| part.domain == domain) else { return };
        self.counts[entry.state() as usize] -= 1;
        let part = entry.parts.swap_remove(position);
        if entry.parts.iter().all(|other| other.destination != part.destination) {
            self.destinations.forget(part.destination, id);
        }
        let still_waits = |other: &DomainPart| other.unreached && other.destination == part.destination;
        if part.unreached && !entry.parts.iter().any(still_waits) {
            self.destinations.remove_unreached(part.destination, id);
        }
        if entry.parts.is_empty() {
            self.bytes -= entry.size;
            self.held_bytes -= if entry.held { entry.size } else { 0 };
            let origin = entry.origin;
            self.messages.remove(&id);
            self.origins.release(origin);
        } else {
            self.counts[entry.state() as usize] += 1;
        }
        self.domains.release(domain);
    }
}

#[cfg(test)]
mod tests;
