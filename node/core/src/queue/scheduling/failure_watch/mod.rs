//! Decides what the refusals of a smart host mean for the refused messages, and for others. Pure.
//!
//! No reply tells a block from a series of bad messages, so what the smart host does with other mail decides:
//!
//! - [`series`]: the first messages with one refusal fail, and further messages wait.
//! - [`waiting`]: a waiting message fails if it is refused again after mail of its kind was accepted, or its recipient
//!   after another recipient of its domain.
//! - [`sparing`]: where the provider counts refusals, mail like the refused mail waits without an attempt.
//!
//! Codes and words ([`ReplySubject`]) only shorten the way: a missing user fails at once, and a limit waits at once.

mod scope;
mod series;
mod sparing;
#[cfg(test)]
mod tests;
mod waiting;

use std::cmp::Reverse;

use posthouse_outbound::{ReplyClass, ReplyMeaning, ReplySubject};
use posthouse_smtp::mail::{HopName, Reply, ReversePath};
use posthouse_smtp::smtp::client::REFUSES_SEVERAL;
use posthouse_storage::spool::MessageId;
pub(in crate::queue) use scope::MailScope;
use series::AllSeries;
use sparing::Sparing;
pub(in crate::queue) use sparing::{KeptBack, REFUSED_RETRY_MS};
pub(in crate::queue) use waiting::PROBE_MS;
use waiting::{LastRefusal, Waiting};

/// What a refusal means that is not known, if its message waits.
pub(in crate::queue) const REPEATED: ReplyMeaning =
    ReplyMeaning { class: ReplyClass::Repeated, reason: REFUSES_SEVERAL };
/// Time after which a waiting message is tried although it has been no probe.
pub(in crate::queue) const REPEATED_RETRY_MS: i64 = 3_600_000;

/// Kinds of waiting mail that `status` gets from one route. It gets the other kinds as one.
const NAMED_MAX: usize = 16;

/// A message that a smart host has answered.
pub(in crate::queue) struct Answered<'a> {
    pub(in crate::queue) id: MessageId,
    /// `host:port`.
    pub(in crate::queue) next_hop: &'a str,
    pub(in crate::queue) scope: MailScope,
    pub(in crate::queue) began_ms: i64,
}

/// A refusal that could as well have met other messages.
pub(in crate::queue) struct Refused<'a> {
    pub(in crate::queue) reply: &'a Reply,
    /// What the provider means by it, if that is known.
    pub(in crate::queue) reason: Option<&'static str>,
    pub(in crate::queue) subject: ReplySubject,
    pub(in crate::queue) came_to_rcpt: bool,
    /// The message has waited for a block before, perhaps on another node.
    pub(in crate::queue) has_waited: bool,
    /// Its client may relay, or it is our own report. A stranger must not be able to raise an alert.
    pub(in crate::queue) is_trusted: bool,
}

impl Refused<'_> {
    /// Whether it may be a lasting refusal of the recipient. Postfix also refuses a name or a sender only at `RCPT`.
    fn may_be_about_recipient(&self) -> bool {
        let is_other =
            matches!(self.subject, ReplySubject::EhloName | ReplySubject::SenderAddress | ReplySubject::Later);
        self.came_to_rcpt && !is_other
    }

    /// Whether the mail of other clients can show that the recipient is the cause.
    fn names_nothing_of_ours(&self) -> bool {
        self.came_to_rcpt && matches!(self.subject, ReplySubject::Unclear | ReplySubject::Later)
    }
}

/// Messages that wait because of one refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct RefusedMail {
    pub(in crate::queue) next_hop: String,
    pub(in crate::queue) reply: String,
    pub(in crate::queue) scope: MailScope,
    pub(in crate::queue) messages: u64,
    /// Nothing shows that the next hop accepts other mail.
    pub(in crate::queue) may_be_block: bool,
    /// The next hop refuses the name in `EHLO`.
    pub(in crate::queue) refuses_ehlo: bool,
    /// A sender whose address it refuses.
    pub(in crate::queue) sender_to_rewrite: Option<ReversePath>,
}

/// What the replies of the smart hosts of one route show.
#[derive(Debug, Default)]
pub(in crate::queue) struct FailureWatch {
    series: AllSeries,
    waiting: Waiting,
    pub(in crate::queue) sparing: Sparing,
    /// The last refusal that turned out to be about its message.
    words_about_content: String,
    /// When the last accepted message began.
    accepted_ms: i64,
    /// The last refusal: by which next hop, and the reply.
    last: Option<(String, String)>,
}

impl FailureWatch {
    /// Takes a refusal. Returns whether its message waits; otherwise it fails.
    pub(in crate::queue) fn refused(&mut self, message: &Answered<'_>, refused: &Refused<'_>, now_ms: i64) -> bool {
        let words = series::words(refused.reply);
        let never_fails = refused.subject == ReplySubject::SendingLimit || refused.reason.is_some();
        let is_dead_address = refused.names_nothing_of_ours() && self.waiting.has_accepted_neighbour(message);
        if !never_fails && (is_dead_address || self.waiting.is_passed_over(message)) {
            self.waiting.end(message.id, 1);
            self.words_about_content = words;
            return false;
        }

        if self.waiting.is_empty() {
            self.series.forget_blocks();
        }
        let is_probe = self.waiting.holds(message.id);
        // The address of a device is often no mailbox.
        let is_report_to_nobody = message.scope.is_report() && refused.may_be_about_recipient();
        if !is_probe && refused.is_trusted && refused.reason.is_none() && !is_report_to_nobody {
            let begins_block = self.series.count(message, &words, refused.may_be_about_recipient(), now_ms);
            if begins_block && !refused.has_waited {
                let (next_hop, reply) = (message.next_hop, refused.reply.reason());
                tracing::warn!(next_hop, reply, "smart host refuses messages, they wait");
            }
        }

        let has_waited = is_probe || refused.has_waited;
        let waits = never_fails || has_waited || self.series.is_blocked(message) || self.waiting.has_like(message);
        if waits {
            let reply = match refused.reason {
                Some(reason) => format!("{} ({reason})", refused.reply.reason()),
                None => refused.reply.reason(),
            };
            let last = LastRefusal { words, reply, subject: refused.subject, is_counted: refused.reason.is_some() };
            self.waiting.hold(message, last, now_ms);
        }
        waits
    }

    /// A smart host has accepted a message for its recipients in one domain.
    pub(in crate::queue) fn accepted(&mut self, message: &Answered<'_>) {
        self.waiting.accepted(message);
        let ends_block = self.series.accepted(message);
        self.answered(message);
        if ends_block && !self.waiting.holds(message.id) {
            self.waiting.add_probes(None, 1);
        }
        self.accepted_ms = self.accepted_ms.max(message.began_ms);
    }

    /// A smart host has accepted a message, or refused it for a reason of its own.
    pub(in crate::queue) fn answered(&mut self, message: &Answered<'_>) {
        if self.sparing.answered(&message.scope, message.began_ms) {
            self.waiting.add_probes(None, 1);
        }
    }

    /// A smart host has accepted a message, and none of its recipients is refused for now.
    pub(in crate::queue) fn delivered(&mut self, id: MessageId) {
        self.waiting.end(id, 2);
    }

    /// A message has left the route.
    pub(in crate::queue) fn forget(&mut self, id: MessageId) {
        self.waiting.forget(id);
    }

    pub(in crate::queue) fn holds(&self, id: MessageId) -> bool {
        self.waiting.holds(id)
    }

    pub(in crate::queue) fn holds_any(&self) -> bool {
        !self.waiting.is_empty() || self.sparing.messages() > 0
    }

    /// Keeps a message back if it is like mail that was refused, and returns when such mail is tried next.
    pub(in crate::queue) fn keep_back(&mut self, message: KeptBack, mail: &MailScope, now_ms: i64) -> Option<i64> {
        self.sparing.keep_back(message, mail, self.waiting.holds(message.1), now_ms)
    }

    /// Passes the probes that are due to `retry`, which returns whether it can send the message. Returns when the next
    /// probe is due.
    pub(in crate::queue) fn probe(&mut self, now_ms: i64, retry: &mut impl FnMut(MessageId) -> bool) -> Option<i64> {
        // The clock may have been set back.
        self.accepted_ms = self.accepted_ms.min(now_ms);
        self.waiting.probe(now_ms, retry)
    }

    /// The messages that wait: as one where no mail was accepted since their refusal, and else by their kind.
    pub(in crate::queue) fn refused_mail(&self, now_ms: i64) -> Vec<RefusedMail> {
        let flows = now_ms.saturating_sub(self.accepted_ms) < PROBE_MS;
        let mut blocks: Vec<RefusedMail> = Vec::new();
        let mut others = Vec::new();
        for (kind, group) in self.waiting.groups() {
            let Some(since_ms) = group.refused_since_ms else { continue };
            let is_about_content = flows && group.last.words == self.words_about_content;
            // No rewrite changes the sender of a report.
            let can_be_rewritten = group.last.subject == ReplySubject::SenderAddress && !kind.is_report();
            let one = RefusedMail {
                next_hop: group.next_hop.clone(),
                reply: group.last.reply.clone(),
                scope: kind.clone(),
                messages: group.len() as u64,
                may_be_block: self.accepted_ms <= since_ms && !is_about_content,
                refuses_ehlo: group.last.subject == ReplySubject::EhloName,
                sender_to_rewrite: kind.sender.clone().filter(|_| can_be_rewritten),
            };
            match blocks.iter_mut().find(|block| block.next_hop == one.next_hop) {
                _ if !one.may_be_block => others.push(one),
                Some(block) => block.add(&one),
                None => blocks.push(one),
            }
        }
        for block in &mut blocks {
            // One client with bad mail must not raise an alert between the messages of other clients.
            block.may_be_block = !(flows && block.scope.client.is_some());
        }

        others.sort_by_key(|one| Reverse(one.messages));
        let unnamed = others.split_off(others.len().min(NAMED_MAX));
        let unnamed = unnamed.into_iter().reduce(|mut sum, one| {
            sum.add(&one);
            sum
        });
        blocks.into_iter().chain(others).chain(unnamed).collect()
    }

    /// Remembers a refusal for `status`.
    pub(in crate::queue) fn quote(&mut self, next_hop: &str, reply: &Reply) {
        self.last = Some((HopName::parse(next_hop).host_and_port.to_owned(), reply.reason()));
    }

    /// The next hop of the last refusal, and its reply.
    pub(in crate::queue) fn last(&self) -> Option<(&str, &str)> {
        self.last.as_ref().map(|(next_hop, reply)| (next_hop.as_str(), reply.as_str()))
    }

    /// Whether there is anything to remember.
    pub(in crate::queue) fn is_active(&self) -> bool {
        !(self.series.is_empty()
            && self.waiting.is_empty()
            && self.sparing.is_empty()
            && self.words_about_content.is_empty())
    }
}

impl RefusedMail {
    fn add(&mut self, other: &Self) {
        self.scope = self.scope.with(&other.scope);
        self.messages += other.messages;
        self.refuses_ehlo |= other.refuses_ehlo;
        if self.sender_to_rewrite.is_none() {
            self.sender_to_rewrite.clone_from(&other.sender_to_rewrite);
        }
    }
}
