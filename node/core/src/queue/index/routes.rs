//! Counts the messages that wait for each route.

use std::collections::BTreeSet;

use posthouse_policy::route::SendConnector;
use posthouse_storage::spool::MessageId;

use super::entry::DomainPart;
use super::{FindRoute, NO_DESTINATION, QueueIndex};
use crate::queue::MessageState;
use crate::queue::route_metrics::{Waiting, WaitingByRoute};

impl QueueIndex {
    /// Adds the messages from `from` on to `waiting`, and returns where to continue after `scan_max` of them. A message
    /// with recipients on several routes counts for each. Held ones count for none.
    pub(in crate::queue) fn add_waiting(
        &self,
        from: MessageId,
        scan_max: usize,
        find: FindRoute<'_>,
        waiting: &mut WaitingByRoute,
    ) -> Option<MessageId> {
        let mut messages = self.messages.range(from..);
        for (id, entry) in messages.by_ref().take(scan_max) {
            let parts = entry.parts.iter().filter(|part| part.state != MessageState::Held);
            let name_of = |part: &DomainPart| self.name_of_route(part, entry.origin, find);
            if let [only] = entry.parts.as_slice() {
                parts.for_each(|_| count(waiting, &name_of(only), *id));
            } else {
                let names: BTreeSet<String> = parts.map(name_of).collect();
                names.iter().for_each(|name| count(waiting, name, *id));
            }
        }
        messages.next().map(|(id, _)| *id)
    }

    /// The names of the routes that a message waits for. An empty name stands for no route.
    pub(in crate::queue) fn routes_of(&self, id: MessageId, find: FindRoute<'_>) -> BTreeSet<String> {
        let Some(entry) = self.messages.get(&id) else { return BTreeSet::new() };
        entry.parts.iter().map(|part| self.name_of_route(part, entry.origin, find)).collect()
    }

    /// The name of a part's route. After a start, a route is chosen only when the message is due.
    fn name_of_route(&self, part: &DomainPart, origin: u32, find: FindRoute<'_>) -> String {
        if part.destination != NO_DESTINATION {
            let route = self.destinations.get(part.destination).and_then(|chosen| chosen.route.as_deref());
            return route_name(route).to_owned();
        }
        let route = self.domains.get(part.domain).zip(self.origins.get(origin));
        route_name(route.and_then(|(domain, origin)| origin.route(domain, find)).as_deref()).to_owned()
    }
}

/// The configured name. That of a redirected message also has its next hop, which must not become a label.
fn route_name(route: Option<&SendConnector>) -> &str {
    route.map_or("", SendConnector::configured_name)
}

fn count(waiting: &mut WaitingByRoute, name: &str, id: MessageId) {
    match waiting.get_mut(name) {
        // Ids are read in order: the first one is the oldest.
        Some(known) => known.messages += 1,
        None => {
            waiting.insert(name.to_owned(), Waiting { messages: 1, oldest: id });
        }
    }
}
