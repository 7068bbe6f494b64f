//! The same refusal for several messages, and the messages that wait because of it.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_storage::spool::MessageId;

use super::MailScope;

/// Time between two probes.
pub(in crate::queue) const PROBE_MS: i64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Run {
    /// `host:port`.
    pub(super) next_hop: String,
    pub(super) words: String,
    /// The last reply, and its time.
    pub(super) reply: String,
    pub(super) refused_ms: i64,
    pub(super) scope: MailScope,
    /// Refusals since `since_ms`, during which no message of the scope was accepted.
    pub(super) in_a_row: usize,
    pub(super) since_ms: i64,
    /// The recipient that every refusal so far was about.
    pub(super) only_recipient: Option<String>,
    /// The last accepted message outside the scope. It shows that the route is not blocked.
    pub(super) other_accepted: Option<MailScope>,
    /// When a new message of the scope began that was accepted. A message that is refused both before and after that is
    /// itself the cause.
    pub(super) accepted_ms: Option<i64>,
    /// With the time of the last refusal.
    waiting: BTreeMap<MessageId, i64>,
    /// The waiting messages that have not been probes since their refusal, the earliest first.
    turns: BTreeSet<(i64, MessageId)>,
    /// Probes to send now.
    pub(super) probes: usize,
    probe_at_ms: i64,
}

impl Run {
    pub(super) fn hold(&mut self, id: MessageId, now_ms: i64) {
        if self.waiting.is_empty() {
            (self.probes, self.probe_at_ms) = (0, now_ms.saturating_add(PROBE_MS));
        }
        self.waiting.insert(id, now_ms);
        self.turns.insert((now_ms, id));
    }

    /// Returns when the message was refused, if it has waited here.
    pub(super) fn release(&mut self, id: MessageId) -> Option<i64> {
        let refused_ms = self.waiting.remove(&id)?;
        self.turns.remove(&(refused_ms, id));
        Some(refused_ms)
    }

    pub(super) fn holds(&self, id: MessageId) -> bool {
        self.waiting.contains_key(&id)
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Passes the probes that are due to `retry`, which returns whether it can send the message. Returns when the next
    /// probe is due.
    pub(super) fn probe(&mut self, now_ms: i64, retry: &mut impl FnMut(MessageId) -> bool) -> Option<i64> {
        // Also if the clock was set back.
        if !(1..=PROBE_MS).contains(&self.probe_at_ms.saturating_sub(now_ms)) {
            (self.probes, self.probe_at_ms) = (self.probes.max(1), now_ms.saturating_add(PROBE_MS));
            if self.turns.is_empty() {
                self.turns.extend(self.waiting.iter().map(|(id, refused_ms)| (*refused_ms, *id)));
            }
        }
        let turns = std::iter::from_fn(|| self.turns.pop_first());
        turns.filter(|(_, id)| retry(*id)).take(std::mem::take(&mut self.probes)).for_each(drop);
        (!self.waiting.is_empty()).then_some(self.probe_at_ms)
    }
}
