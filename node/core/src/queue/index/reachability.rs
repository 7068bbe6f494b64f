//! Messages that wait because no next hop of their destination could be reached. The first connection that succeeds
//! makes all of them due at once.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use posthouse_policy::route::QueueAction;

use super::entry::DomainPart;
use super::{FindRoute, Job, NO_DESTINATION, QueueIndex};
use crate::queue::MessageState;
use crate::queue::scheduling::destinations::{DestinationId, DestinationKey, Hanging};

/// After a restart, the interval between first attempts to destinations that were unreachable. A dead one occupies an
/// attempt for up to half a minute, and new messages need attempts too.
pub(super) const PROBE_INTERVAL_MS: i64 = 50;

impl QueueIndex {
    /// After a restart, has messages wait for their unreachable destinations again. One message per destination is
    /// tried soon, the others follow if it gets through. Call it when attempts may begin: it spaces them from `now_ms`
    /// on.
    pub(in crate::queue) fn resume_unreached(&mut self, now_ms: i64, find: FindRoute<'_>) {
        let waits = |part: &&mut DomainPart| {
            part.unreached && part.destination == NO_DESTINATION && part.state == MessageState::Retry
        };
        for id in std::mem::take(&mut self.unreached_before_start) {
            let Some(entry) = self.messages.get_mut(&id) else { continue };
            let Some(origin) = self.origins.get(entry.origin) else { continue };
            // The domains of a message that share a destination are tried together.
            let mut probes = BTreeMap::new();
            for part in entry.parts.iter_mut().filter(waits) {
                let Some(name) = self.domains.get(part.domain) else { continue };
                let rule = self.rules.find(&origin.ruled(name)).map(|rule| &rule.action);
                if matches!(rule, Some(QueueAction::Hold | QueueAction::Bounce)) {
                    continue;
                }
                part.destination = self.destinations.find_or_add(origin.route_under(rule, name, find), name);
                // The spool is read in steps: an earlier message may have reached the destination already.
                let at_ms = if self.destinations.is_reached(part.destination) {
                    part.unreached = false;
                    now_ms
                } else if let Some(&at_ms) = probes.get(&part.destination) {
                    at_ms
                } else if self.destinations.add_unreached(part.destination, id) {
                    self.last_probe_ms = now_ms.max(self.last_probe_ms.saturating_add(PROBE_INTERVAL_MS));
                    probes.insert(part.destination, self.last_probe_ms);
                    self.last_probe_ms
                } else {
                    continue;
                };
                part.due_ms = part.due_ms.min(at_ms);
                self.due.push(Reverse((at_ms, id)));
            }
        }
    }

    /// How many messages wait until `destination` can be reached.
    pub(in crate::queue) fn unreached_on(&self, destination: DestinationId) -> usize {
        self.destinations.unreached_on(destination)
    }

    /// A connection to `destination` succeeded: the messages that waited for one are due at once.
    pub(in crate::queue) fn destination_reached(&mut self, destination: DestinationId, now_ms: i64) {
        self.destinations.note_accepting(destination);
        for id in self.destinations.take_unreached(destination) {
            let Some(entry) = self.messages.get_mut(&id) else { continue };
            let waits = |part: &&mut DomainPart| {
                part.unreached && part.destination == destination && part.state == MessageState::Retry
            };
            for part in entry.parts.iter_mut().filter(waits) {
                (part.due_ms, part.unreached) = (part.due_ms.min(now_ms), false);
            }
            self.due.push(Reverse((now_ms, id)));
        }
    }

    /// Another node reaches a destination.
    pub(in crate::queue) fn way_found(&mut self, key: &DestinationKey, now_ms: i64) {
        if let Some(destination) = self.destinations.find(key) {
            self.destination_reached(destination, now_ms);
        }
    }

    pub(in crate::queue) fn note_hangs(&mut self, hangs: BTreeMap<DestinationKey, Hanging>) {
        self.destinations.note_hangs(hangs);
    }

    /// The next hop refused another connection while it serves others of ours. Returns true if the message was queued
    /// again for those, false if the refusals have lasted too long: then it is deferred.
    pub(in crate::queue) fn connection_refused(&mut self, job: &Job, now_ms: i64) -> bool {
        let may_wait = self.destinations.connection_refused(job.destination, now_ms);
        if may_wait {
            self.requeue_job(job, now_ms);
        }
        may_wait
    }
}
