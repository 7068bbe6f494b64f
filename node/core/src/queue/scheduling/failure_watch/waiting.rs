//! The refused messages that wait, in groups of the same client, sender and domain. They take turns as probes.
//!
//! An accepted probe sends two more. So all messages leave within moments after a block, and a limit that has room for a
//! few messages gets only a few.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use posthouse_outbound::ReplySubject;
use posthouse_storage::spool::{MessageId, RecipientsDigest};

use super::{Answered, MailScope, REFUSED_RETRY_MS};

/// Time between two probes.
pub(in crate::queue) const PROBE_MS: i64 = 60_000;
/// Groups of one route at most. Further messages share one group until there is room.
const GROUPS_MAX: usize = 1000;
/// Times of accepted mail that a group keeps.
const ACCEPTED_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Waiting {
    groups: HashMap<Arc<MailScope>, Group>,
    kinds: HashMap<MessageId, Arc<MailScope>>,
    /// The groups in the order of their next probes.
    turns: VecDeque<Arc<MailScope>>,
    /// Probes to send now: from this group if it has one, else from the next group.
    due: Vec<Option<Arc<MailScope>>>,
    probe_at_ms: i64,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    /// `host:port`.
    pub(super) next_hop: String,
    pub(super) last: LastRefusal,
    /// Since when the next hop has accepted no mail of the group's kind; `None` if it has since the last refusal.
    pub(super) refused_since_ms: Option<i64>,
    refused_ms: i64,
    /// When new messages of the group's kind began that were accepted: the first after each of the last refusals.
    accepted_ms: VecDeque<i64>,
    /// The same for a new message of any client to the group's domain, with its recipients there.
    domain_accepted: Option<(i64, RecipientsDigest)>,
    /// Messages that were accepted after they had waited here.
    passed: usize,
    /// Until when it sends no probe, because the provider has counted a probe that accepted mail had caused.
    quiet_until_ms: i64,
    messages: BTreeMap<MessageId, Refusal>,
    /// The messages that have not been probes since their refusal, the earliest first.
    turns: BTreeSet<(i64, MessageId)>,
}

#[derive(Debug, Default)]
pub(super) struct LastRefusal {
    pub(super) words: String,
    pub(super) reply: String,
    pub(super) subject: ReplySubject,
    /// The provider counts refusals, so the messages are no probes while nothing is accepted.
    pub(super) is_counted: bool,
}

#[derive(Clone, Copy, Debug)]
struct Refusal {
    at_ms: i64,
    /// [`Group::passed`] at that time.
    passed: usize,
}

impl Waiting {
    pub(super) fn hold(&mut self, message: &Answered<'_>, last: LastRefusal, now_ms: i64) {
        if self.groups.is_empty() {
            self.probe_at_ms = now_ms.saturating_add(PROBE_MS);
        }
        let is_own_cause = last.is_counted && self.is_passed_over(message);
        let mut kind = message.scope.kind();
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&kind) {
            kind = MailScope::default();
        }
        if self.kinds.get(&message.id).is_some_and(|before| **before != kind) {
            self.release(message.id);
        }

        let kind = match self.groups.get_key_value(&kind) {
            Some((known, _)) => Arc::clone(known),
            None => {
                let new = Arc::new(kind);
                self.turns.push_back(Arc::clone(&new));
                new
            }
        };
        let group = self.groups.entry(Arc::clone(&kind)).or_default();
        message.next_hop.clone_into(&mut group.next_hop);
        group.last = last;
        if is_own_cause {
            group.quiet_until_ms = now_ms.saturating_add(REFUSED_RETRY_MS);
        }
        group.refused_since_ms.get_or_insert(now_ms);
        group.refused_ms = now_ms;
        group.remove(message.id);
        group.messages.insert(message.id, Refusal { at_ms: now_ms, passed: group.passed });
        group.turns.insert((now_ms, message.id));
        self.kinds.insert(message.id, kind);
    }

    /// Whether the next hop has accepted mail of the same kind between the last refusal of a message and this attempt.
    pub(super) fn is_passed_over(&self, message: &Answered<'_>) -> bool {
        let Some((group, refusal)) = self.last_refusal(message) else { return false };
        let by_new_mail = group.accepted_ms.iter().any(|at_ms| (refusal.at_ms..=message.began_ms).contains(at_ms));
        // A few accepted probes among many messages are what a limit with little room looks like.
        let by_probes = group.passed - refusal.passed >= group.messages.len();
        by_new_mail || by_probes
    }

    /// Whether the next hop has accepted new mail for other recipients in the domain of a message since its last refusal.
    pub(super) fn has_accepted_neighbour(&self, message: &Answered<'_>) -> bool {
        let Some((group, refusal)) = self.last_refusal(message) else { return false };
        let Some((at_ms, recipients)) = group.domain_accepted else { return false };
        at_ms >= refusal.at_ms && message.scope.recipients != Some(recipients)
    }

    /// `None` unless the message waits for the next hop that has answered it now.
    fn last_refusal(&self, message: &Answered<'_>) -> Option<(&Group, &Refusal)> {
        let group = self.groups.get(self.kinds.get(&message.id)?)?;
        let refusal = group.messages.get(&message.id)?;
        (group.next_hop == message.next_hop).then_some((group, refusal))
    }

    /// Whether messages of the same kind wait, and none was accepted since.
    pub(super) fn has_like(&self, message: &Answered<'_>) -> bool {
        self.groups.get(&message.scope.kind()).is_some_and(|group| group.refused_since_ms.is_some())
    }

    /// The next hop has accepted a message for the recipients of its scope.
    pub(super) fn accepted(&mut self, message: &Answered<'_>) {
        // An accepted probe may only show that a limit has a little room.
        if !self.holds(message.id) {
            self.note_domain_accepted(message);
        }

        let kind = message.scope.kind();
        let Some(kind) = self.groups.get_key_value(&kind).map(|(known, _)| Arc::clone(known)) else { return };
        let Some(group) = self.groups.get_mut(&kind) else { return };
        // A message that was under way when the refusals began says nothing about their end.
        let was_under_way = group.refused_since_ms.is_some_and(|since_ms| message.began_ms < since_ms);
        if group.next_hop != message.next_hop || was_under_way {
            return;
        }

        group.refused_since_ms = None;
        if group.messages.contains_key(&message.id) {
            group.passed += 1;
            group.quiet_until_ms = 0;
        } else {
            group.note_new_mail(message.began_ms);
            self.add_probes(Some(&kind), 1);
        }
    }

    fn note_domain_accepted(&mut self, message: &Answered<'_>) {
        let Some(recipients) = message.scope.recipients else { return };
        for (kind, group) in &mut self.groups {
            if kind.domain == message.scope.domain && group.next_hop == message.next_hop {
                group.domain_accepted = Some((message.began_ms, recipients));
            }
        }
    }

    /// A message waits no more. If it has waited, so many probes follow, from its group first.
    pub(super) fn end(&mut self, id: MessageId, probes: usize) {
        if let Some(kind) = self.release(id) {
            self.add_probes(Some(&kind), probes);
        }
    }

    pub(super) fn add_probes(&mut self, kind: Option<&Arc<MailScope>>, probes: usize) {
        let room = self.kinds.len().saturating_sub(self.due.len());
        self.due.extend(std::iter::repeat_n(kind.cloned(), probes.min(room)));
    }

    /// A message has left the route. It may have been the probe, so another probe follows.
    pub(super) fn forget(&mut self, id: MessageId) {
        self.end(id, usize::from(self.due.is_empty()));
    }

    fn release(&mut self, id: MessageId) -> Option<Arc<MailScope>> {
        let kind = self.kinds.remove(&id)?;
        let group = self.groups.get_mut(&kind)?;
        group.remove(id);
        if group.messages.is_empty() {
            self.groups.remove(&kind);
            self.turns.retain(|other| !Arc::ptr_eq(other, &kind));
        }
        Some(kind)
    }

    pub(super) fn holds(&self, id: MessageId) -> bool {
        self.kinds.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// In the order of their turns.
    pub(super) fn groups(&self) -> impl Iterator<Item = (&MailScope, &Group)> {
        self.turns.iter().filter_map(|kind| Some((&**kind, self.groups.get(kind)?)))
    }

    /// Passes the probes that are due to `retry`, which returns whether it can send the message. Returns when the next
    /// probe is due.
    pub(super) fn probe(&mut self, now_ms: i64, retry: &mut impl FnMut(MessageId) -> bool) -> Option<i64> {
        // Also if the clock was set back.
        if !(1..=PROBE_MS).contains(&self.probe_at_ms.saturating_sub(now_ms)) {
            self.probe_at_ms = now_ms.saturating_add(PROBE_MS);
            self.groups.values_mut().for_each(Group::begin_round);
            if self.due.is_empty() {
                self.probe_next_group(|group| !group.last.is_counted, retry);
            }
        }

        // Not if the clock was set back.
        let is_awake = |group: &Group| !(1..=REFUSED_RETRY_MS).contains(&group.quiet_until_ms.saturating_sub(now_ms));
        let mut has_others = true;
        for kind in std::mem::take(&mut self.due) {
            let group = kind.and_then(|kind| self.groups.get_mut(&kind));
            let is_sent = group.is_some_and(|group| is_awake(group) && group.probe(retry));
            if !is_sent && has_others {
                has_others = self.probe_next_group(is_awake, retry);
            }
        }
        if self.is_empty() { None } else { Some(self.probe_at_ms) }
    }

    /// Returns whether any group had a probe.
    fn probe_next_group(
        &mut self,
        may_probe: impl Fn(&Group) -> bool,
        retry: &mut impl FnMut(MessageId) -> bool,
    ) -> bool {
        for _ in 0..self.turns.len() {
            self.turns.rotate_left(1);
            let group = self.turns.back().and_then(|kind| self.groups.get_mut(kind));
            if group.is_some_and(|group| may_probe(group) && group.probe(retry)) {
                return true;
            }
        }
        false
    }
}

impl Group {
    /// A later message must not replace the time, or mail that is accepted during a probe would save that probe.
    fn note_new_mail(&mut self, began_ms: i64) {
        if self.accepted_ms.back().is_some_and(|last_ms| (self.refused_ms..=began_ms).contains(last_ms)) {
            return;
        }
        if self.accepted_ms.len() == ACCEPTED_MAX {
            self.accepted_ms.pop_front();
        }
        self.accepted_ms.push_back(began_ms);
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    fn remove(&mut self, id: MessageId) {
        if let Some(refusal) = self.messages.remove(&id) {
            self.turns.remove(&(refusal.at_ms, id));
        }
    }

    /// Gives each message another turn if all have had theirs. A probe may have ended without a reply.
    fn begin_round(&mut self) {
        if self.turns.is_empty() {
            self.turns.extend(self.messages.iter().map(|(id, refusal)| (refusal.at_ms, *id)));
        }
    }

    /// Returns whether it had a probe.
    fn probe(&mut self, retry: &mut impl FnMut(MessageId) -> bool) -> bool {
        while let Some((_, id)) = self.turns.pop_first() {
            if retry(id) {
                return true;
            }
        }
        false
    }
}
