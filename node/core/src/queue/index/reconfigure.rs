//! What changed routes, rewrites, queue rules and clocks mean for queued messages.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use posthouse_policy::route::QueueRule;
use posthouse_policy::state::StateView;
use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::{CopyMark, MessageId};

use super::entry::{DomainPart, Origin};
use super::{DOMAINS_MAX, FindRoute, Job, QueueIndex};
use crate::queue::MessageState;
use crate::queue::attempt::new_sender::Rewrites;
use crate::queue::scheduling::rules::{ActiveRules, RULE_BOUNCES_MAX};

impl QueueIndex {
    /// Applies new routes. Ready messages are queued again. Domains whose route changed are due at once, those with a
    /// running attempt as soon as it defers them.
    pub(in crate::queue) fn change_routes(&mut self, now_ms: i64, old: FindRoute<'_>, new: FindRoute<'_>) {
        self.destinations.clear_queues();
        let Self { messages, domains, origins, counts, due, .. } = self;
        for (id, entry) in messages {
            let Some(origin) = origins.get(entry.origin) else { continue };
            let before = entry.state();
            let mut is_due = false;
            for part in &mut entry.parts {
                let has_changed = part.state != MessageState::Held
                    && domains.get(part.domain).is_some_and(|name| origin.route(name, old) != origin.route(name, new));
                is_due |= requeue(part, has_changed || part.state == MessageState::Ready, has_changed, now_ms);
            }
            counts[before as usize] -= 1;
            counts[entry.state() as usize] += 1;
            if is_due {
                due.push(Reverse((now_ms, *id)));
            }
        }
    }

    /// Applies new rewrites. Messages that they concern are due at once, on the route of their new sender.
    pub(in crate::queue) fn change_senders(&mut self, view: &StateView, rewrites: &Rewrites, now_ms: i64) {
        self.destinations.clear_queues();
        let Self { messages, origins, counts, due, .. } = self;
        // By the number of the old origin. These numbers are released last, so that none gets a second meaning.
        let mut changed: HashMap<u32, Option<Origin>> = HashMap::new();
        let mut replaced = Vec::new();
        for (id, entry) in messages {
            let new = changed.entry(entry.origin).or_insert_with(|| {
                let old = origins.get(entry.origin)?;
                let sender_today = rewrites.sender(view, &old.connector, &old.sender, old.original_sender.as_ref());
                (sender_today != old.sender_today).then(|| Origin { sender_today, ..(**old).clone() })
            });
            if let Some(new) = new {
                replaced.push(std::mem::replace(&mut entry.origin, origins.intern(new.clone())));
            }

            let before = entry.state();
            let mut is_due = false;
            for part in &mut entry.parts {
                let has_changed = new.is_some() && part.state != MessageState::Held;
                is_due |= requeue(part, has_changed || part.state == MessageState::Ready, has_changed, now_ms);
            }
            counts[before as usize] -= 1;
            counts[entry.state() as usize] += 1;
            if is_due {
                due.push(Reverse((now_ms, *id)));
            }
        }
        replaced.into_iter().for_each(|origin| origins.release(origin));
    }

    pub(in crate::queue) fn rules(&self) -> &ActiveRules {
        &self.rules
    }

    /// Applies new queue rules. What the old ones held or were about to return is queued again, as is what waits for a
    /// retry where another rule decides than before.
    pub(in crate::queue) fn change_rules(&mut self, rules: ActiveRules, now_ms: i64) {
        self.destinations.clear_queues();
        let old = std::mem::replace(&mut self.rules, rules);
        for (id, domain, _) in std::mem::take(&mut self.rule_bounces) {
            let held = self.messages.get(&id).is_some_and(|entry| entry.held);
            let state = if held { MessageState::Held } else { MessageState::Retry };
            self.update_part(id, domain, |part| (part.state, part.due_ms) = (state, now_ms));
            self.due.push(Reverse((now_ms, id)));
        }
        let Self { messages, domains, origins, counts, due, rules, .. } = self;
        for (id, entry) in messages.iter_mut().filter(|(_, entry)| !entry.held) {
            let Some(origin) = origins.get(entry.origin) else { continue };
            let before = entry.state();
            let mut is_due = false;
            for part in &mut entry.parts {
                let has_changed = domains.get(part.domain).is_some_and(|name| {
                    let message = origin.ruled(name);
                    old.find(&message).map(|rule| rule.id) != rules.find(&message).map(|rule| rule.id)
                });
                is_due |= requeue(part, has_changed || part.state != MessageState::Retry, has_changed, now_ms);
            }
            counts[before as usize] -= 1;
            counts[entry.state() as usize] += 1;
            if is_due {
                due.push(Reverse((now_ms, *id)));
            }
        }
    }

    /// The next message that a rule returns to its sender, unless [`RULE_BOUNCES_MAX`] are being returned.
    pub(in crate::queue) fn next_rule_bounce(&mut self) -> Option<(Job, Arc<QueueRule>)> {
        if self.rule_bounces_running >= RULE_BOUNCES_MAX {
            return None;
        }
        loop {
            let (id, domain, rule) = self.rule_bounces.pop_front()?;
            // The domains of a message follow one another: the sender gets one report about all of them.
            let is_same = |next: &mut (MessageId, u32, Arc<QueueRule>)| next.0 == id && next.2.id == rule.id;
            let mut domains = vec![domain];
            while domains.len() < DOMAINS_MAX
                && let Some((_, domain, _)) = self.rule_bounces.pop_front_if(is_same)
            {
                domains.push(domain);
            }
            // A domain may have been removed since, and its number given to another one.
            let Some(entry) = self.messages.get(&id) else { continue };
            domains.retain(|domain| entry.parts.iter().any(|part| part.domain == *domain));
            if entry.held {
                // Held by an administrator after the rule was applied.
                for domain in domains {
                    self.update_part(id, domain, |part| part.state = MessageState::Held);
                }
                continue;
            }
            let names = domains.iter().filter_map(|domain| self.domains.get(*domain));
            let domains: Vec<Domain> = names.map(|name| (**name).clone()).collect();
            if domains.is_empty() {
                continue;
            }
            let copy = self.messages.get(&id).map_or(CopyMark::NEVER, |entry| entry.copy);
            self.rule_bounces_running += 1;
            return Some((Job::without_attempt(id, None, domains, copy), rule));
        }
    }

    /// A message from [`QueueIndex::next_rule_bounce`] was returned, or could not be.
    pub(in crate::queue) fn rule_bounce_done(&mut self) {
        self.rule_bounces_running = self.rule_bounces_running.saturating_sub(1);
    }

    /// Moves every due time by `by_ms`, so that no message waits longer because the clock was set back.
    pub(in crate::queue) fn clock_set_back(&mut self, by_ms: i64) {
        let earlier = |due_ms: i64| due_ms.saturating_sub(by_ms);
        for part in self.messages.values_mut().flat_map(|entry| entry.parts.iter_mut()) {
            part.due_ms = earlier(part.due_ms);
        }
        let due = std::mem::take(&mut self.due).into_iter();
        self.due = due.map(|Reverse((due_ms, id))| Reverse((earlier(due_ms), id))).collect();
        self.last_probe_ms = earlier(self.last_probe_ms);
    }
}

/// Makes `part` due if its place in the queue `is_stale`. One with a running attempt only remembers that its route
/// `has_changed`. Returns whether it is due.
fn requeue(part: &mut DomainPart, is_stale: bool, has_changed: bool, now_ms: i64) -> bool {
    if part.state == MessageState::Active {
        part.rerouted |= has_changed;
        return false;
    }
    if is_stale {
        (part.state, part.due_ms) = (MessageState::Retry, part.due_ms.min(now_ms));
    }
    is_stale
}
