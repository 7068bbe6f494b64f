//! Counts the messages that wait for each route.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::BARE_POSTMASTER;
use posthouse_storage::spool::MessageId;

use super::entry::{DomainPart, Origin};
use super::{FindRoute, NO_DESTINATION, QueueIndex};
use crate::queue::MessageState;
use crate::queue::flow::census::{Census, Due, Waiting};

/// The age from which a message is late. Most delays end sooner.
const LATE_MS: i64 = 60_000;
/// Domains with due mail that are named for each route.
const DUE_MAX: usize = 8;

impl QueueIndex {
    /// Adds the messages from `from` on to `census`, and returns where to continue after `scan_max` of them. A message
    /// with recipients on several routes counts for each.
    pub(in crate::queue) fn count_waiting(
        &self,
        from: MessageId,
        scan_max: usize,
        find: FindRoute<'_>,
        census: &mut Census,
    ) -> Option<MessageId> {
        let mut messages = self.messages.range(from..);
        for (id, entry) in messages.by_ref().take(scan_max) {
            let Some(origin) = self.origins.get(entry.origin) else { continue };
            for part in entry.parts.iter().filter(|part| part.state != MessageState::Held) {
                let route = self.route_of(part, origin, find);
                let name = route.as_ref().map_or("", |route| &route.name);
                if !census.waiting.contains_key(name) {
                    let waiting = Waiting { route: route.clone(), oldest: Some(*id), ..Waiting::default() };
                    census.waiting.insert(name.to_owned(), waiting);
                }
                let Some(waiting) = census.waiting.get_mut(name) else { continue };

                self.count_part(waiting, *id, part, census.now_ms);
                if waiting.due.len() < DUE_MAX {
                    let fresh_from_ms = census.fresh_from_ms.get(name).copied().unwrap_or(census.started_ms);
                    self.note_due(waiting, (*id, part, origin), id.made_at_ms() >= fresh_from_ms);
                }
            }
        }
        messages.next().map(|(id, _)| *id)
    }

    fn count_part(&self, waiting: &mut Waiting, id: MessageId, part: &DomainPart, now_ms: i64) {
        // Ids are read in order.
        if waiting.newest.replace(id) == Some(id) {
            return;
        }
        waiting.messages += 1;
        if now_ms.saturating_sub(id.made_at_ms()) < LATE_MS {
            return;
        }

        if part.state == MessageState::Retry {
            waiting.late += 1;
        } else if part.state == MessageState::Ready
            && let Some(destination) = self.destinations.get(part.destination)
        {
            let is_refused = self.destinations.is_sparing(part.destination)
                && self.scope(id, part.destination).is_some_and(|mail| destination.refuses(&mail));
            waiting.refused_sender += u64::from(is_refused);
            if waiting.obstacle.is_none() && (is_refused || destination.is_held_up(now_ms)) {
                waiting.obstacle = self.obstacle(id, now_ms).map(|obstacle| obstacle.reason);
            }
        }
    }

    /// Names the domain of a part, if the part should have left. It need not if it waits on purpose, or for a reason of
    /// its own while the route works.
    fn note_due(&self, waiting: &mut Waiting, (id, part, origin): (MessageId, &DomainPart, &Origin), is_fresh: bool) {
        let Some(domain) = self.domains.get(part.domain) else { return };
        let is_paced = || self.destinations.get(part.destination).is_some_and(|destination| destination.is_paced());
        let is_due = match &waiting.route {
            // Any client may write to the postmaster, and `status` has a warning for a missing address.
            None => **domain != BARE_POSTMASTER,
            Some(_) if part.state == MessageState::Ready && is_paced() => false,
            // Reports go to whatever domain a device has made up.
            Some(route) if route.mx => is_fresh && !origin.sender.is_null(),
            Some(_) => is_fresh || part.unreached || part.state != MessageState::Retry,
        };
        if is_due && waiting.due.iter().all(|known| known.domain != *domain) {
            waiting.due.push(Due {
                domain: Arc::clone(domain),
                is_deferred: part.state == MessageState::Retry && !part.unreached,
                failing_since_ms: (part.unreached || part.state == MessageState::Retry).then(|| id.made_at_ms()),
                waited: Duration::ZERO,
            });
        }
    }

    /// The configured names of the routes that a message waits for. An empty name stands for no route.
    pub(in crate::queue) fn routes_of(&self, id: MessageId, find: FindRoute<'_>) -> BTreeSet<String> {
        let Some(entry) = self.messages.get(&id) else { return BTreeSet::new() };
        let Some(origin) = self.origins.get(entry.origin) else { return BTreeSet::new() };
        let routes = entry.parts.iter().map(|part| self.route_of(part, origin, find));
        routes.map(|route| route.as_deref().map_or("", SendConnector::configured_name).to_owned()).collect()
    }

    /// The route of a part. A deferred part does not keep its destination, whose number may be another's by now.
    fn route_of(&self, part: &DomainPart, origin: &Origin, find: FindRoute<'_>) -> Option<Arc<SendConnector>> {
        if part.destination != NO_DESTINATION && (part.unreached || part.destination_in_use().is_some()) {
            return self.destinations.get(part.destination)?.route.clone();
        }
        let domain = self.domains.get(part.domain)?;
        origin.route_under(self.rules.find(&origin.ruled(domain)).map(|rule| &rule.action), domain, find)
    }
}
