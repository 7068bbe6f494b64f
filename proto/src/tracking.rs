//! Message tracking of several nodes as one. After a takeover each node has its own part of what happened to a message.

use std::collections::BTreeMap;

use crate::v1::{LetterFilter, MessageTraceReply, QueueRequest, TracedMessage};
use crate::words::MessageEvent;

impl LetterFilter {
    /// Whether it has a field that needs `Feature::MessageFilters`.
    #[must_use]
    pub fn needs_new_nodes(&self) -> bool {
        !(self.domain.is_empty() && self.node.is_empty()) || self.older_than_secs.or(self.younger_than_secs).is_some()
    }
}

impl QueueRequest {
    /// Whether it has a field that needs `Feature::MessageFilters`.
    #[must_use]
    pub fn needs_new_nodes(&self) -> bool {
        [&self.message_id, &self.session_id, &self.subject].iter().any(|text| !text.is_empty())
    }
}

impl MessageTraceReply {
    /// Keeps the newest `limit` messages of the time that every node has searched, and gives all `nodes` the same place
    /// to go on from. Ids sort by time.
    pub fn cut(&mut self, limit: usize, nodes: &[String]) {
        self.messages = merge(std::mem::take(&mut self.messages));
        let mut place = self.more.values().max().cloned();
        self.messages.retain(|message| place.as_ref().is_none_or(|place| message.id >= *place));
        if let Some(beyond) = self.messages.len().checked_sub(limit).filter(|beyond| *beyond > 0) {
            self.messages.drain(..beyond);
            if let Some(oldest) = self.messages.first() {
                (place, self.back_to) = (Some(oldest.id.clone()), oldest.received_at.clone());
            }
        }
        self.more = nodes.iter().filter_map(|node| Some((node.clone(), place.clone()?))).collect();
    }
}

/// Combines the records that nodes have of the same message. The result is sorted by id.
#[must_use]
pub fn merge(messages: Vec<TracedMessage>) -> Vec<TracedMessage> {
    let mut by_id: BTreeMap<String, Vec<TracedMessage>> = BTreeMap::new();
    for message in messages {
        by_id.entry(message.id.clone()).or_default().push(message);
    }
    by_id.into_values().filter_map(join).collect()
}

/// When the node took the message over; `None` for the node that accepted it. Times sort as text.
fn taken_over_at(part: &TracedMessage) -> Option<&str> {
    part.events.iter().filter(|event| event.event() == MessageEvent::TakenOver).map(|event| event.time.as_str()).max()
}

/// `None` while the message waits. A message that has failed on one node may be delivered later by another node.
fn ended_at(part: &TracedMessage) -> Option<&str> {
    if part.status().is_waiting() {
        return None;
    }
    part.events.iter().map(|event| event.time.as_str()).max()
}

fn join(mut parts: Vec<TracedMessage>) -> Option<TracedMessage> {
    parts.sort_by(|a, b| (taken_over_at(a), ended_at(a)).cmp(&(taken_over_at(b), ended_at(b))));
    let mut parts = parts.into_iter();
    let mut whole = parts.next()?;
    for part in parts {
        // The first part tells when and where it was accepted, the last one what became of it.
        let has_begin = whole.events.iter().any(|event| event.event() == MessageEvent::Accepted);
        let part_is_waiting = part.status().is_waiting();
        for event in part.events {
            if !(has_begin && event.event() == MessageEvent::Accepted || whole.events.contains(&event)) {
                whole.events.push(event);
            }
        }
        whole.events.sort_by(|a, b| a.time.cmp(&b.time));
        // An end stands, also beside a spool that has gone back to a time before it.
        if whole.status().is_waiting() || !part_is_waiting {
            (whole.status, whole.held_by) = (part.status, part.held_by);
        }
        whole.kept |= part.kept;
        // Records from before 0.5.0 lack the name.
        if whole.helo.is_empty() {
            whole.helo = part.helo;
        }
    }
    whole.internal_id_text = whole.internal_id.to_string();
    Some(whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::TraceEvent;

    fn part(id: &str, accepted_by: &str, status: &str, events: &[(&str, &str, &str)]) -> TracedMessage {
        let events = events.iter().map(|(time, node, event)| TraceEvent {
            time: (*time).to_owned(),
            node: (*node).to_owned(),
            event: (*event).to_owned(),
            ..TraceEvent::default()
        });
        TracedMessage {
            id: id.to_owned(),
            node: accepted_by.to_owned(),
            status: status.to_owned(),
            events: events.collect(),
            internal_id_text: "0".to_owned(),
            ..TracedMessage::default()
        }
    }

    #[test]
    fn the_next_page_neither_skips_nor_repeats() {
        // In the last row one node has not searched beyond C, so it may have a message between B and C.
        for (ids, place, limit, kept, next) in [
            ("B D A D", None, 3, "ABD", None),
            ("B D A C", None, 2, "CD", Some("C")),
            ("B D A C", Some("C"), 5, "CD", Some("C")),
        ] {
            let messages = ids.split(' ').map(|id| part(id, "n1", "queued", &[])).collect();
            let more = place.map(|place| ("n1".to_owned(), place.to_owned())).into_iter().collect();
            let mut reply = MessageTraceReply { messages, more, ..Default::default() };
            reply.cut(limit, &["n1".to_owned(), "n2".to_owned()]);
            assert_eq!(reply.messages.iter().map(|message| message.id.as_str()).collect::<String>(), kept);
            assert_eq!(reply.more.get("n2").map(String::as_str), next);
        }
    }

    #[test]
    fn an_end_stands_beside_an_older_record() {
        let restored = part("A", "n1", "queued", &[("01", "n1", "accepted")]);
        let recorded = part("A", "n1", "delivered", &[("01", "n1", "accepted"), ("02", "n1", "delivered")]);
        for parts in [[&restored, &recorded], [&recorded, &restored]] {
            assert_eq!(merge(parts.into_iter().cloned().collect()), std::slice::from_ref(&recorded));
        }
    }

    #[test]
    fn the_later_of_two_ends_stands() {
        let events = [("01", "n1", "accepted"), ("02", "n2", "taken_over"), ("03", "n2", "failed")];
        let of_spool = part("A", "n1", "failed", &events);
        let of_journals = part("A", "n1", "delivered", &[&events[..], &[("04", "n1", "delivered")]].concat());
        for parts in [[&of_spool, &of_journals], [&of_journals, &of_spool]] {
            assert_eq!(merge(parts.into_iter().cloned().collect()), std::slice::from_ref(&of_journals));
        }
    }

    #[test]
    fn a_message_of_three_nodes_is_one() {
        let first = part("A", "n1", "deferred", &[("01", "n1", "accepted"), ("02", "n1", "deferred")]);
        let second = part("A", "n1", "queued", &[("01", "n1", "accepted"), ("03", "n2", "taken_over")]);
        let last = [("01", "n2", "accepted"), ("04", "n3", "taken_over"), ("05", "n3", "delivered")];
        let last = part("A", "n2", "delivered", &last);
        let other = part("B", "n3", "queued", &[("02", "n3", "accepted")]);
        let orders =
            [[&first, &second, &last, &other], [&last, &other, &second, &first], [&second, &last, &first, &other]];
        for parts in orders {
            let merged = merge(parts.into_iter().cloned().collect());
            assert_eq!(merged.len(), 2);
            let whole = merged.first().cloned().unwrap_or_default();
            assert_eq!((whole.node.as_str(), whole.status.as_str()), ("n1", "delivered"));
            let events: Vec<_> = whole.events.iter().map(|event| (event.node.as_str(), event.event.as_str())).collect();
            let expected = [
                ("n1", "accepted"),
                ("n1", "deferred"),
                ("n2", "taken_over"),
                ("n3", "taken_over"),
                ("n3", "delivered"),
            ];
            assert_eq!(events, expected);
            assert_eq!(merged.last(), Some(&other));
        }
        // A part that comes a second time, as in pages, changes nothing.
        let merged = merge(vec![first.clone(), last.clone()]);
        assert_eq!(merge([merged.clone(), vec![last, first]].concat()), merged);
    }
}
