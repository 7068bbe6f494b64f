//! Senders that a next hop refuses for our account. Their messages wait beside the queue of the destination, and one of
//! them is tried now and then: providers block accounts that go on sending as somebody else.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::MessageId;

use super::pace::REFUSED_RETRY_MS;
use super::refusal::Refusal;

/// Senders held on one destination at most. The messages of further ones are only deferred.
const SENDERS_MAX: usize = 10_000;
/// Time between the probes of different senders. A provider counts the refusals of the account, not those of a sender.
const PROBES_APART_MS: i64 = 5 * 60_000;

/// A message with the address of its device.
pub(in crate::queue) type Waiting = (IpAddr, MessageId);

#[derive(Debug, Default)]
pub(in crate::queue) struct HeldSenders {
    senders: HashMap<ReversePath, HeldSender>,
    /// Senders that were refused since the next hop has accepted any message.
    refused_in_a_row: usize,
    /// Until when no sender is probed, because another one was.
    paused_until_ms: i64,
}

#[derive(Debug)]
struct HeldSender {
    refusal: Refusal,
    since_ms: i64,
    probe_at_ms: i64,
    /// The message that an administrator has named as the next probe.
    requested: Option<MessageId>,
    /// The message that was refused last, until it is due again. The cause may be its `From`, so others are tried first.
    refused: Option<MessageId>,
    waiting: VecDeque<Waiting>,
}

impl HeldSender {
    fn due_ms(&self, paused_until_ms: i64) -> i64 {
        if self.requested.is_some() { self.probe_at_ms } else { self.probe_at_ms.max(paused_until_ms) }
    }
}

impl HeldSenders {
    /// Holds the messages of `sender` after the refusal of `message`. Returns false if they are held already, or too many
    /// senders are.
    pub(in crate::queue) fn hold(
        &mut self,
        sender: &ReversePath,
        message: MessageId,
        refusal: Refusal,
        now_ms: i64,
    ) -> bool {
        let (probe_at_ms, refused) = (now_ms.saturating_add(REFUSED_RETRY_MS), Some(message));
        if let Some(held) = self.senders.get_mut(sender) {
            (held.refusal, held.probe_at_ms, held.refused, held.requested) = (refusal, probe_at_ms, refused, None);
            return false;
        }
        self.refused_in_a_row += 1;
        let has_room = self.senders.len() < SENDERS_MAX;
        if has_room {
            let waiting = VecDeque::new();
            let held = HeldSender { refusal, since_ms: now_ms, probe_at_ms, requested: None, refused, waiting };
            self.senders.insert(sender.clone(), held);
        }
        has_room
    }

    /// Whether the next hop has refused several senders and accepted none since.
    pub(super) fn are_several(&self) -> bool {
        self.refused_in_a_row > 1
    }

    /// Keeps a message back if its sender is held, and returns when the sender's next probe is due. Otherwise it may be
    /// sent, as that probe if the sender is held.
    pub(in crate::queue) fn keep_back(&mut self, sender: &ReversePath, message: Waiting, now_ms: i64) -> Option<i64> {
        let held = self.senders.get_mut(sender)?;
        let (next_ms, next_other_ms) =
            (now_ms.saturating_add(REFUSED_RETRY_MS), now_ms.saturating_add(PROBES_APART_MS));
        // Bounded, in case the clock was set back.
        held.probe_at_ms = held.probe_at_ms.min(next_ms);
        self.paused_until_ms = self.paused_until_ms.min(next_other_ms);
        let due_ms = held.due_ms(self.paused_until_ms);
        let was_refused = held.refused.take_if(|refused| *refused == message.1).is_some();
        if (was_refused && held.requested != Some(message.1)) || due_ms > now_ms {
            held.waiting.push_back(message);
            return Some(due_ms);
        }
        (held.probe_at_ms, held.requested, self.paused_until_ms) = (next_ms, None, next_other_ms);
        None
    }

    /// The next hop accepted a message of `sender` that began at `began_ms`. Returns the messages that waited for that.
    pub(in crate::queue) fn accepted(&mut self, sender: &ReversePath, began_ms: i64) -> VecDeque<Waiting> {
        self.refused_in_a_row = 0;
        if self.senders.get(sender).is_none_or(|held| began_ms <= held.since_ms) {
            return VecDeque::new();
        }
        // The correction at the provider may be for other senders, too.
        self.paused_until_ms = 0;
        self.senders.remove(sender).map(|held| held.waiting).unwrap_or_default()
    }

    /// One message of the sender whose probe has been due for longest, and of each that an administrator has asked for.
    pub(super) fn take_probes(&mut self, now_ms: i64) -> Vec<Waiting> {
        let paused_until_ms = self.paused_until_ms;
        let is_due = |held: &&mut HeldSender| !held.waiting.is_empty() && held.due_ms(paused_until_ms) <= now_ms;
        let (requested, others): (Vec<_>, Vec<_>) =
            self.senders.values_mut().filter(is_due).partition(|held| held.requested.is_some());
        let first = others.into_iter().min_by_key(|held| held.probe_at_ms);
        let take = |held: &mut HeldSender| {
            let named = held.requested.and_then(|named| held.waiting.iter().position(|(_, id)| *id == named));
            held.waiting.remove(named.unwrap_or(0))
        };
        requested.into_iter().chain(first).filter_map(take).collect()
    }

    /// When the next probe is due.
    pub(in crate::queue) fn next_probe_ms(&self) -> Option<i64> {
        let with_messages = self.senders.values().filter(|held| !held.waiting.is_empty());
        with_messages.map(|held| held.due_ms(self.paused_until_ms)).min()
    }

    /// Allows a probe now, at the request of an administrator.
    pub(in crate::queue) fn probe_now(&mut self, sender: &ReversePath, message: MessageId, now_ms: i64) {
        if let Some(held) = self.senders.get_mut(sender) {
            (held.probe_at_ms, held.requested) = (now_ms, Some(message));
        }
    }

    /// The messages of all senders.
    pub(super) fn into_messages(self) -> impl Iterator<Item = Waiting> {
        self.senders.into_values().flat_map(|held| held.waiting)
    }

    /// Forgets the messages, and not the senders.
    pub(super) fn clear_messages(&mut self) {
        self.senders.values_mut().for_each(|held| held.waiting.clear());
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.senders.is_empty()
    }

    pub(super) fn has_messages(&self) -> bool {
        self.senders.values().any(|held| !held.waiting.is_empty())
    }

    /// Why the messages of `sender` wait, and when the next one is sent at the earliest.
    pub(in crate::queue) fn obstacle(&self, sender: &ReversePath) -> Option<(&Refusal, Option<i64>)> {
        self.senders.get(sender).map(|held| (&held.refusal, Some(held.due_ms(self.paused_until_ms))))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use posthouse_outbound::{ReplyClass, ReplyMeaning};

    use super::*;

    const NOW_MS: i64 = 1_000_000;
    const PROBE_MS: i64 = NOW_MS + REFUSED_RETRY_MS;

    fn sender(number: u64) -> ReversePath {
        ReversePath::try_from(format!("s{number}@corp.example")).unwrap()
    }

    fn message(id: u64) -> Waiting {
        (IpAddr::from([192, 0, 2, 1]), MessageId(id))
    }

    fn refuse(held: &mut HeldSenders, sender: &ReversePath, id: u64, now_ms: i64) -> bool {
        let meaning = ReplyMeaning { class: ReplyClass::Sender, reason: "no" };
        held.hold(sender, MessageId(id), Refusal::new("hub:25", meaning), now_ms)
    }

    #[test]
    fn a_refused_sender_is_probed_with_one_message() {
        let (mut held, wrong, right) = (HeldSenders::default(), sender(1), sender(2));
        assert_eq!(held.keep_back(&wrong, message(1), NOW_MS), None, "nothing is known yet");
        assert!(refuse(&mut held, &wrong, 1, NOW_MS));
        assert!(!refuse(&mut held, &wrong, 1, NOW_MS), "an administrator is told once");
        assert_eq!(held.keep_back(&right, message(2), NOW_MS + 1), None, "another sender");
        assert!((3..6).all(|id| held.keep_back(&wrong, message(id), NOW_MS + 1) == Some(PROBE_MS)));

        assert!(held.take_probes(PROBE_MS - 1).is_empty());
        assert_eq!((held.next_probe_ms(), held.take_probes(PROBE_MS)), (Some(PROBE_MS), vec![message(3)]));
        assert_eq!(held.keep_back(&wrong, message(3), PROBE_MS), None, "it is sent");
        assert!(held.keep_back(&wrong, message(6), PROBE_MS).is_some(), "the others wait");
        assert!(held.take_probes(PROBE_MS).is_empty());

        assert!(refuse(&mut held, &right, 2, NOW_MS) && held.are_several());
        assert!(held.accepted(&wrong, NOW_MS - 1).is_empty(), "it was under way before the refusal");
        assert!(!held.are_several(), "the next hop accepts others");
        assert!(held.accepted(&right, NOW_MS + 1).is_empty());
        assert_eq!(held.accepted(&wrong, PROBE_MS), [4, 5, 6].map(message));
        assert!(held.is_empty() && !held.has_messages());
    }

    #[test]
    fn the_refused_message_is_not_the_next_probe() {
        let (mut held, shared) = (HeldSenders::default(), sender(1));
        refuse(&mut held, &shared, 1, NOW_MS);
        held.keep_back(&shared, message(2), NOW_MS + 1);
        // Both are ready at the same time, the refused one first.
        assert_eq!(held.take_probes(PROBE_MS), [message(2)]);
        assert_eq!(held.keep_back(&shared, message(1), PROBE_MS), Some(PROBE_MS));
        assert_eq!(held.keep_back(&shared, message(2), PROBE_MS), None);
        assert_eq!(held.accepted(&shared, PROBE_MS), [message(1)]);

        refuse(&mut held, &shared, 1, NOW_MS);
        assert_eq!(held.keep_back(&shared, message(1), PROBE_MS), Some(PROBE_MS));
        assert_eq!(held.take_probes(PROBE_MS), [message(1)], "there is no other");
        assert_eq!(held.keep_back(&shared, message(1), PROBE_MS), None);
    }

    #[test]
    fn many_refused_senders_are_probed_in_turn() {
        let mut held = HeldSenders::default();
        for (id, at_ms) in (0..100).zip(NOW_MS..) {
            refuse(&mut held, &sender(id), id, at_ms);
            held.keep_back(&sender(id), message(id), at_ms);
        }
        let mut probed = Vec::new();
        for now_ms in (PROBE_MS..PROBE_MS + 3_600_000).step_by(1_000) {
            for (_, MessageId(id)) in held.take_probes(now_ms) {
                assert_eq!(held.keep_back(&sender(id), message(id), now_ms), None);
                refuse(&mut held, &sender(id), id, now_ms);
                held.keep_back(&sender(id), message(id), now_ms);
                probed.push(id);
            }
        }
        assert_eq!(probed, Vec::from_iter(0..12), "refusals in an hour");

        let now_ms = PROBE_MS + 3_500_000;
        held.probe_now(&sender(50), MessageId(0), now_ms);
        assert_eq!(held.take_probes(now_ms), [message(50)], "an administrator does not wait");
        assert_eq!(held.keep_back(&sender(50), message(50), now_ms), None);
        assert!(held.take_probes(now_ms).is_empty());
        held.accepted(&sender(50), now_ms);
        assert_eq!(held.take_probes(now_ms), [message(12)], "after a success the next sender follows");
    }
}
