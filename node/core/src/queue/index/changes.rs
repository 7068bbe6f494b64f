//! What administrators change about queued messages.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_policy::route::QueueAction;
use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::{MessageId, Redirect};

use super::entry::DomainPart;
use super::{Job, Origin, QueueIndex};
use crate::queue::MessageState;

impl QueueIndex {
    /// Whether a retry tries a message: not if it is held or active.
    pub(in crate::queue) fn is_retryable(&self, id: MessageId) -> bool {
        let waits = |part: &DomainPart| matches!(part.state, MessageState::Retry | MessageState::Ready);
        self.messages.get(&id).is_some_and(|entry| entry.parts.iter().any(waits))
    }

    /// Makes these messages due at once, as far as they are retryable.
    pub(in crate::queue) fn retry(&mut self, ids: &[MessageId], now_ms: i64) {
        for id in ids {
            let Some(entry) = self.messages.get_mut(id) else { continue };
            for part in entry.parts.iter_mut().filter(|part| part.state == MessageState::Retry) {
                part.due_ms = now_ms;
            }
            if let Some(origin) = self.origins.get(entry.origin) {
                // One message of those that are kept back is tried, and the others follow if it is accepted.
                let waits = |part: &&DomainPart| matches!(part.state, MessageState::Ready | MessageState::Retry);
                let waiting: BTreeSet<_> = entry.parts.iter().filter(waits).map(|part| part.destination).collect();
                for destination in waiting {
                    if self.destinations.is_sparing(destination) {
                        self.destinations.probe_now(destination, *id, &entry.scope(destination, origin, &self.domains));
                    }
                }
            }
            self.due.push(Reverse((now_ms, *id)));
        }
    }

    /// The ids of the queue rules that hold a part of a message, also if an administrator holds it too.
    pub(in crate::queue) fn holding_rules(&self, id: MessageId) -> BTreeSet<u64> {
        let Some(entry) = self.messages.get(&id) else { return BTreeSet::new() };
        let rule = |part: &DomainPart| {
            let rule = self.rules.find(&self.origins.get(entry.origin)?.ruled(self.domains.get(part.domain)?))?;
            (rule.action == QueueAction::Hold).then_some(rule.id)
        };
        entry.parts.iter().filter(|part| part.state != MessageState::Active).filter_map(rule).collect()
    }

    /// The job that [`QueueIndex::take_message`] would return.
    pub(in crate::queue) fn whole_message(&self, id: MessageId) -> Option<Job> {
        let entry = self.messages.get(&id).filter(|entry| entry.state() != MessageState::Active)?;
        let names = entry.parts.iter().filter_map(|part| self.domains.get(part.domain));
        Some(Job::without_attempt(id, None, names.map(|name| (**name).clone()).collect(), entry.copy))
    }

    /// Holds these messages, or releases them: then they are due at once. Running attempts finish.
    pub(in crate::queue) fn hold(&mut self, ids: &[MessageId], held: bool, now_ms: i64) {
        for id in ids {
            let Some(entry) = self.messages.get_mut(id).filter(|entry| entry.held != held) else { continue };
            self.counts[entry.state() as usize] -= 1;
            entry.held = held;
            self.held_bytes = if held { self.held_bytes + entry.size } else { self.held_bytes - entry.size };
            for part in &mut entry.parts {
                match part.state {
                    MessageState::Retry | MessageState::Ready if held => part.state = MessageState::Held,
                    MessageState::Held if !held => {
                        (part.state, part.due_ms, part.seen_waiting) = (MessageState::Retry, now_ms, false);
                    }
                    _ => {}
                }
            }
            self.counts[entry.state() as usize] += 1;
            if !held {
                self.due.push(Reverse((now_ms, *id)));
            }
        }
    }

    /// Redirects these messages; an empty redirect returns them to their routes. They are due at once, an active one as
    /// soon as it is deferred.
    pub(in crate::queue) fn redirect(&mut self, ids: &[MessageId], redirect: &Redirect, now_ms: i64) {
        for id in ids {
            let Some(entry) = self.messages.get_mut(id) else { continue };
            let Some(known) = self.origins.get(entry.origin).map(Arc::clone) else { continue };
            // Repeating a redirect does not make a message due.
            if redirect.changes_nothing(known.redirect.as_ref()) {
                continue;
            }
            let before = entry.origin;
            entry.origin = self
                .origins
                .intern(Origin { redirect: redirect.clone().after(known.redirect.as_ref()), ..(*known).clone() });
            self.origins.release(before);
            self.counts[entry.state() as usize] -= 1;
            for part in &mut entry.parts {
                if matches!(part.state, MessageState::Retry | MessageState::Ready) {
                    (part.state, part.due_ms) = (MessageState::Retry, part.due_ms.min(now_ms));
                }
                part.rerouted = part.state == MessageState::Active;
            }
            self.counts[entry.state() as usize] += 1;
            self.due.push(Reverse((now_ms, *id)));
        }
    }

    /// Whether an attempt for a message is running.
    pub(in crate::queue) fn is_active(&self, id: MessageId) -> bool {
        self.messages.get(&id).is_some_and(|entry| entry.state() == MessageState::Active)
    }

    /// Forgets these domains of a message: none of their recipients is pending.
    pub(in crate::queue) fn remove_domains(&mut self, id: MessageId, domains: impl IntoIterator<Item = Domain>) {
        for domain in domains {
            if let Some(domain) = self.domains.id_of(&domain) {
                self.remove_part(id, domain);
            }
        }
    }
}
