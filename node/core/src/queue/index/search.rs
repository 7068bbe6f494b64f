//! Searches the index for messages, a page at a time.

use std::sync::Arc;

use posthouse_smtp::mail::{AddressFilter, ReversePath};
use posthouse_storage::spool::{CopyMark, MessageId};

use super::QueueIndex;
use super::entry::IndexEntry;
use crate::queue::operator::record_reader::RecordParts;
use crate::queue::operator::search::FoundMessage;
use crate::queue::{MessageState, QueueFilter};

impl QueueIndex {
    pub(in crate::queue) fn last_id(&self) -> Option<MessageId> {
        self.messages.last_key_value().map(|(id, _)| *id)
    }

    /// The messages after `after` that match `filter` as far as the index can tell, oldest first. Stops after
    /// `found_max` matches or `scan_max` messages; returns the last message scanned, or `None` at the end of the queue.
    pub(in crate::queue) fn page(
        &self,
        filter: &QueueFilter,
        after: Option<MessageId>,
        found_max: usize,
        scan_max: usize,
    ) -> (Vec<FoundMessage>, Option<MessageId>) {
        let mut found = Vec::new();
        let first = filter.accepted_since_ms.map_or(MessageId(0), MessageId::first_at);
        let first = after.map_or(first, |after| first.max(MessageId(after.0.saturating_add(1))));
        let end = filter.accepted_before_ms.map_or(MessageId(u64::MAX), MessageId::first_at);
        let end = filter.before.map_or(end, |before| end.min(before));
        if first >= end {
            return (found, None);
        }
        let mut scanned = 0;
        let mut scan = |id: MessageId, entry: &IndexEntry| {
            found.extend(self.find_match(filter, id, entry));
            scanned += 1;
            (found.len() >= found_max || scanned >= scan_max).then_some(id)
        };
        let stopped = if filter.ids.is_empty() {
            self.messages.range(first..end).find_map(|(id, entry)| scan(*id, entry))
        } else {
            let mut ids: Vec<_> = filter.ids.iter().copied().filter(|id| (first..end).contains(id)).collect();
            ids.sort_unstable();
            ids.dedup();
            ids.into_iter().filter_map(|id| Some((id, self.messages.get(&id)?))).find_map(|(id, entry)| scan(id, entry))
        };
        (found, stopped)
    }

    /// The message, if nothing in the index contradicts `filter`. Conditions that need the record are left to the
    /// caller.
    fn find_match(&self, filter: &QueueFilter, id: MessageId, entry: &IndexEntry) -> Option<FoundMessage> {
        let state = entry.state();
        if filter.state.is_some_and(|wanted| wanted != state) {
            return None;
        }
        let origin = self.origins.get(entry.origin)?;
        let matches = |wanted: &Option<String>, value: Option<&str>| {
            wanted.as_ref().is_none_or(|wanted| value.is_some_and(|value| wanted.eq_ignore_ascii_case(value)))
        };
        let is_sender = |wanted: &AddressFilter| {
            let mut senders = std::iter::once(&origin.sender).chain(&origin.original_sender);
            senders.any(|sender| wanted.means(&sender.text()))
        };
        let matches_origin = matches(&filter.connector, Some(&origin.connector))
            && matches(&filter.credential, origin.user.as_deref())
            && filter.sender.as_ref().is_none_or(is_sender)
            && filter.client.is_none_or(|range| range.contains(origin.source));
        if !matches_origin {
            return None;
        }
        let domains: Vec<_> =
            entry.parts.iter().filter_map(|part| self.domains.get(part.domain).map(Arc::clone)).collect();
        let of_recipient =
            filter.recipient.as_ref().and_then(AddressFilter::domain).filter(|_| !origin.has_other_domains);
        if filter.domain.iter().chain(of_recipient).any(|wanted| domains.iter().all(|domain| **domain != *wanted)) {
            return None;
        }
        let due_ms = entry.parts.iter().map(|part| part.due_ms).min().unwrap_or(0);
        Some(FoundMessage { id, size: entry.size, state, due_ms, domains, record: RecordParts::default() })
    }

    pub(in crate::queue) fn state_of(&self, id: MessageId) -> Option<MessageState> {
        self.messages.get(&id).map(IndexEntry::state)
    }

    /// Whether another node may have a copy of a message that is not held.
    pub(in crate::queue) fn copy_mark(&self, id: MessageId) -> Option<CopyMark> {
        self.messages.get(&id).filter(|entry| entry.state() != MessageState::Held).map(|entry| entry.copy)
    }

    /// As [`Self::copy_mark`], for all messages.
    pub(in crate::queue) fn copy_marks(&self) -> impl Iterator<Item = CopyMark> {
        self.messages.values().filter(|entry| entry.state() != MessageState::Held).map(|entry| entry.copy)
    }

    /// The sender and the receive connector of a message.
    pub(in crate::queue) fn origin(&self, id: MessageId) -> Option<(&ReversePath, &str)> {
        let origin = self.origins.get(self.messages.get(&id)?.origin)?;
        Some((&origin.sender, &origin.connector))
    }
}
