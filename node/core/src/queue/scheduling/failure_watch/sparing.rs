//! Spares a provider that counts refusals, and blocks accounts that go on trying: mail like the refused mail waits
//! without an attempt.
//!
//! The replies do not say which mail that is; the refused messages do. A hold covers what they all have in common, and
//! each other message is tried. If it is refused too, the hold widens. So a rule about one recipient, sender or domain
//! holds no other mail, and a blocked account soon holds everything. Two such rules can make a hold too wide, so the
//! messages that are least like the refused ones are tried early.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::MessageId;

use super::MailScope;
use crate::queue::scheduling::refusal::Refusal;

/// Time between two attempts with mail like the refused mail.
pub(in crate::queue) const REFUSED_RETRY_MS: i64 = 15 * 60_000;
/// The same for mail that differs from each refused message. All such attempts of a hold fit into a minute.
const UNLIKE_RETRY_MS: i64 = 4_000;
/// The same for like mail, if the provider has only asked to slow down.
const SLOWED_RETRY_MS: i64 = 15_000;
/// Time between the probes of different holds. A provider counts the refusals of the account, not those of a sender.
const PROBES_APART_MS: i64 = 5 * 60_000;
/// Senders with a hold on one destination at most. The messages of further senders are only deferred.
const SENDERS_MAX: usize = 10_000;

/// A message with the address of its device.
pub(in crate::queue) type KeptBack = (IpAddr, MessageId);

/// How a message differs from each message that was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    Sender,
    Domain,
    Recipients,
    None,
}

impl Difference {
    const ALL: [Self; 4] = [Self::Sender, Self::Domain, Self::Recipients, Self::None];

    /// After so many refusals, the difference is taken to make none.
    fn refusals_max(self) -> usize {
        match self {
            Self::Sender => 5,
            Self::Domain => 3,
            Self::Recipients => 3,
            Self::None => 0,
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::queue) struct Sparing {
    /// By sender; `None` for the hold of several senders.
    holds: HashMap<Option<ReversePath>, Hold>,
    /// The hold that may be about the whole account, because no message was accepted since it began.
    growing: Option<Option<ReversePath>>,
    /// Until when no hold is probed, because another hold was.
    paused_until_ms: i64,
    /// Messages that are ready again.
    released: Vec<KeptBack>,
}

#[derive(Debug)]
struct Hold {
    scope: MailScope,
    refusal: Refusal,
    since_ms: i64,
    tried_ms: i64,
    /// The first messages that were refused, with their differences from the messages before.
    refused: Vec<(Difference, MailScope)>,
    /// The message that was refused last, until it is due again. The cause may be its `From`, so others are tried first.
    last_refused: Option<MessageId>,
    /// The message that an administrator has named as the next probe.
    requested: Option<MessageId>,
    /// For each [`Difference`].
    kept_back: [VecDeque<KeptBack>; Difference::ALL.len()],
}

impl Sparing {
    /// Holds mail like the refused message `id`. Only a refusal that `may_be_account` holds other senders, once they were
    /// refused too. Returns whether a new hold begins.
    pub(in crate::queue) fn refused(
        &mut self,
        (id, mail): (MessageId, &MailScope),
        refusal: Refusal,
        may_be_account: bool,
        now_ms: i64,
    ) -> bool {
        let own = self.holds.get_key_value(&mail.sender).map(|(key, _)| key);
        let known = if may_be_account { self.key_of(mail).or(own) } else { own }.cloned();
        let is_new = known.is_none() && !(may_be_account && self.growing.is_some());
        let key = match known {
            Some(key) => key,
            None if self.holds.len() >= SENDERS_MAX && mail.sender.is_some() => return false,
            None if may_be_account => self.grow(mail),
            None => mail.sender.clone(),
        };
        if mail.sender.is_none() {
            self.growing = Some(None);
        }

        let hold = self.holds.entry(key).or_insert_with(|| Hold::new(mail, refusal.clone(), now_ms));
        hold.scope = hold.scope.with(mail);
        hold.refusal = refusal;
        hold.tried_ms = now_ms;
        hold.last_refused = Some(id);
        hold.requested = None;
        let difference = hold.difference(mail);
        if difference != Difference::None {
            hold.refused.push((difference, mail.clone()));
            // They may be like this message, and are sorted again.
            let unlike = hold.kept_back.iter_mut().take(Difference::None as usize);
            self.released.extend(unlike.flat_map(std::mem::take));
        }
        is_new
    }

    /// Returns the key of the hold for a sender that is refused for the first time.
    fn grow(&mut self, mail: &MailScope) -> Option<ReversePath> {
        let first = self.growing.take().and_then(|key| self.holds.remove(&key));
        let key = match first {
            None => mail.sender.clone(),
            Some(mut first) => {
                if let Some(earlier) = self.holds.remove(&None) {
                    first.scope = first.scope.with(&earlier.scope);
                    self.released.extend(earlier.into_messages());
                }
                self.holds.insert(None, first);
                None
            }
        };
        self.growing = Some(key.clone());
        key
    }

    /// The next hop has answered a message that began at `began_ms` for what it is. Returns whether a hold has ended.
    pub(in crate::queue) fn answered(&mut self, mail: &MailScope, began_ms: i64) -> bool {
        if self.holds.is_empty() {
            return false;
        }
        // A message that was under way when a hold began says nothing about it.
        let is_later = |hold: &Hold| began_ms > hold.since_ms;
        self.growing.take_if(|key| self.holds.get(key).is_none_or(is_later));

        let mut has_ended = false;
        for key in [mail.sender.clone(), None] {
            let ends = self.holds.get(&key).is_some_and(|hold| is_later(hold) && hold.scope.contains_kind(mail));
            if !ends {
                continue;
            }
            let Some(hold) = self.holds.remove(&key) else { continue };
            if !hold.has_refused(|refused| refused.sender == mail.sender) && !hold.refusal.is_about_speed() {
                self.split(&hold);
            }
            self.released.extend(hold.into_messages());
            // The correction at the provider may be for other senders, too.
            self.paused_until_ms = 0;
            has_ended = true;
        }
        has_ended
    }

    /// Gives each refused sender a hold of its own, with a probe that is due, when another sender was accepted. Otherwise
    /// their next refusals would hold all mail again.
    fn split(&mut self, ended: &Hold) {
        for (_, refused) in ended.refused.iter().filter(|(_, refused)| refused.sender.is_some()) {
            let new = || Hold {
                tried_ms: ended.since_ms - REFUSED_RETRY_MS,
                ..Hold::new(refused, ended.refusal.clone(), ended.since_ms)
            };
            let hold = self.holds.entry(refused.sender.clone()).or_insert_with(new);
            hold.scope = hold.scope.with(refused);
        }
    }

    /// Keeps a message back if a hold covers it, and returns when the hold's next probe is due. Otherwise it may be
    /// sent, as that probe if it is covered. `was_refused`: it has had an attempt.
    pub(super) fn keep_back(
        &mut self,
        message: KeptBack,
        mail: &MailScope,
        was_refused: bool,
        now_ms: i64,
    ) -> Option<i64> {
        let key = self.key_of(mail)?.clone();
        let hold = self.holds.get_mut(&key)?;
        // Bounded, in case the clock was set back.
        hold.tried_ms = hold.tried_ms.min(now_ms);
        self.paused_until_ms = self.paused_until_ms.min(now_ms.saturating_add(PROBES_APART_MS));

        let difference = if was_refused { Difference::None } else { hold.difference(mail) };
        let due_ms = hold.due_ms(difference, self.paused_until_ms);
        let was_last = hold.last_refused.take_if(|last| *last == message.1).is_some();
        // A new message must not take the turn of a message that is less like the refused ones.
        let gives_way = hold.next_probe(self.paused_until_ms).is_some_and(|next| next < (due_ms, difference));
        if due_ms > now_ms || (was_last || gives_way) && hold.requested != Some(message.1) {
            hold.kept_back[difference as usize].push_back(message);
            return Some(due_ms);
        }
        hold.tried_ms = now_ms;
        hold.requested = None;
        if !hold.refusal.is_about_speed() {
            self.paused_until_ms = now_ms.saturating_add(PROBES_APART_MS);
        }
        None
    }

    /// The messages that are ready again, with the probes that are due: of the hold that has been due for longest, and of
    /// each hold that an administrator has asked for.
    pub(in crate::queue) fn take_ready(&mut self, now_ms: i64) -> Vec<KeptBack> {
        let paused_until_ms = self.paused_until_ms;
        let is_due = |hold: &&mut Hold| hold.next_probe(paused_until_ms).is_some_and(|(due_ms, _)| due_ms <= now_ms);
        let (requested, others): (Vec<_>, Vec<_>) =
            self.holds.values_mut().filter(is_due).partition(|hold| hold.requested.is_some());
        let first = others.into_iter().min_by_key(|hold| hold.tried_ms);
        self.released.extend(requested.into_iter().chain(first).filter_map(|hold| hold.take_probe(paused_until_ms)));
        self.take_released()
    }

    pub(in crate::queue) fn take_released(&mut self) -> Vec<KeptBack> {
        std::mem::take(&mut self.released)
    }

    pub(in crate::queue) fn next_probe_ms(&self) -> Option<i64> {
        self.holds.values().filter_map(|hold| hold.next_probe(self.paused_until_ms)).map(|(due_ms, _)| due_ms).min()
    }

    /// Allows a probe now, at the request of an administrator.
    pub(in crate::queue) fn probe_now(&mut self, id: MessageId, mail: &MailScope) {
        if let Some(hold) = self.key_of(mail).cloned().and_then(|key| self.holds.get_mut(&key)) {
            hold.requested = Some(id);
        }
    }

    /// Why a message is kept back, and when mail like it is tried next.
    pub(in crate::queue) fn obstacle(&self, mail: &MailScope) -> Option<(&Refusal, i64)> {
        let hold = self.holds.get(self.key_of(mail)?)?;
        Some((&hold.refusal, hold.due_ms(hold.difference(mail), self.paused_until_ms)))
    }

    /// The refusal that may be about the whole account.
    pub(in crate::queue) fn block_cause(&self) -> Option<&Refusal> {
        self.holds.get(self.growing.as_ref()?).map(|hold| &hold.refusal).filter(|refusal| !refusal.is_about_speed())
    }

    /// The messages of all holds.
    pub(in crate::queue) fn into_messages(self) -> impl Iterator<Item = KeptBack> {
        self.holds.into_values().flat_map(Hold::into_messages).chain(self.released)
    }

    /// Forgets the messages, and not the holds.
    pub(in crate::queue) fn clear_messages(&mut self) {
        self.holds.values_mut().for_each(|hold| hold.kept_back = Default::default());
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.holds.is_empty()
    }

    pub(in crate::queue) fn messages(&self) -> usize {
        self.holds.values().flat_map(|hold| &hold.kept_back).map(VecDeque::len).sum()
    }

    /// The key of the hold that covers a message; that of its own sender first.
    fn key_of(&self, mail: &MailScope) -> Option<&Option<ReversePath>> {
        let found = [&mail.sender, &None].into_iter().filter_map(|key| self.holds.get_key_value(key));
        found.filter(|(_, hold)| hold.scope.contains(mail)).map(|(key, _)| key).next()
    }
}

impl Hold {
    fn new(mail: &MailScope, refusal: Refusal, now_ms: i64) -> Self {
        Self {
            scope: mail.clone(),
            refusal,
            since_ms: now_ms,
            tried_ms: now_ms,
            refused: Vec::new(),
            last_refused: None,
            requested: None,
            kept_back: Default::default(),
        }
    }

    /// The first difference that is still taken to make one.
    fn difference(&self, mail: &MailScope) -> Difference {
        // A refusal of the connection or the login has no sender, and concerns each message.
        if self.has_refused(|refused| refused.contains(mail)) {
            return Difference::None;
        }
        let is_new_sender = !self.has_refused(|refused| refused.sender == mail.sender);
        let is_new_domain = !self.has_refused(|refused| refused.domains == mail.domains);
        let has_new_recipients = !self.has_refused(|refused| refused.recipients == mail.recipients);
        let refusals = |difference| self.refused.iter().filter(|(other, _)| *other == difference).count();
        [
            (Difference::Sender, is_new_sender),
            (Difference::Domain, is_new_domain),
            (Difference::Recipients, has_new_recipients),
        ]
        .into_iter()
        .find(|(difference, differs)| *differs && refusals(*difference) < difference.refusals_max())
        .map_or(Difference::None, |(difference, _)| difference)
    }

    fn has_refused(&self, is_like: impl Fn(&MailScope) -> bool) -> bool {
        self.refused.iter().any(|(_, refused)| is_like(refused))
    }

    fn due_ms(&self, difference: Difference, paused_until_ms: i64) -> i64 {
        if self.requested.is_some() {
            self.tried_ms
        } else if difference != Difference::None {
            self.tried_ms.saturating_add(UNLIKE_RETRY_MS)
        } else if self.refusal.is_about_speed() {
            self.tried_ms.saturating_add(SLOWED_RETRY_MS)
        } else {
            self.tried_ms.saturating_add(REFUSED_RETRY_MS).max(paused_until_ms)
        }
    }

    /// When the next probe is due, and from which messages it is taken.
    fn next_probe(&self, paused_until_ms: i64) -> Option<(i64, Difference)> {
        let with_messages = Difference::ALL.into_iter().filter(|one| !self.kept_back[*one as usize].is_empty());
        with_messages.map(|one| (self.due_ms(one, paused_until_ms), one)).min_by_key(|(due_ms, _)| *due_ms)
    }

    fn take_probe(&mut self, paused_until_ms: i64) -> Option<KeptBack> {
        if let Some(named) = self.requested {
            for messages in &mut self.kept_back {
                if let Some(place) = messages.iter().position(|(_, id)| *id == named) {
                    return messages.remove(place);
                }
            }
        }
        let (_, difference) = self.next_probe(paused_until_ms)?;
        self.kept_back[difference as usize].pop_front()
    }

    fn into_messages(self) -> impl Iterator<Item = KeptBack> {
        self.kept_back.into_iter().flatten()
    }
}
