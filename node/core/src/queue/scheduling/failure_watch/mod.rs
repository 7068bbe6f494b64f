//! Finds a block that no table knows by its pattern: a smart host gives the same permanent reply, which is not about a
//! recipient, to several messages in a row. Pure.
//!
//! No reply tells a block from a series of bad messages. So only messages that were refused themselves wait, and every
//! other message is sent as usual. The waiting messages take turns as probes. An accepted probe sends two more, so they
//! all leave within moments after a block, and a limit that has room for a few messages gets only a few.

mod replies;
mod run;
mod scope;
#[cfg(test)]
mod tests;

use posthouse_outbound::{ReplyClass, ReplyMeaning};
use posthouse_smtp::mail::{HopName, Reply};
use posthouse_smtp::smtp::client::REFUSES_SEVERAL;
use posthouse_storage::spool::MessageId;
pub(in crate::queue) use replies::{is_sending_limit, may_be_block};
pub(in crate::queue) use run::PROBE_MS;
use run::Run;
pub(in crate::queue) use scope::MailScope;

/// What the pattern means.
pub(in crate::queue) const REPEATED: ReplyMeaning =
    ReplyMeaning { class: ReplyClass::Repeated, reason: REFUSES_SEVERAL };
/// Time after which a waiting message is tried although it has been no probe.
pub(in crate::queue) const REPEATED_RETRY_MS: i64 = 3_600_000;

/// Messages in a row that make a block. The messages before the last one fail, and are kept.
const IN_A_ROW: usize = 3;
/// Different refusals that are told apart on one route.
const RUNS_MAX: usize = 16;
/// How long a refusal without a waiting message is remembered.
const REMEMBERED_MS: i64 = 3_600_000;

/// A message that a smart host has answered.
pub(in crate::queue) struct Answered<'a> {
    pub(in crate::queue) id: MessageId,
    /// `host:port`.
    pub(in crate::queue) next_hop: &'a str,
    pub(in crate::queue) scope: MailScope,
    pub(in crate::queue) began_ms: i64,
}

/// The permanent refusal of a whole message.
pub(in crate::queue) struct Refused<'a> {
    pub(in crate::queue) reply: &'a Reply,
    /// The reply names a sending limit.
    pub(in crate::queue) is_limit: bool,
    /// The first recipient, if the reply came to `RCPT`.
    pub(in crate::queue) recipient: Option<String>,
    /// The message has waited for a block before, perhaps on another node.
    pub(in crate::queue) has_waited: bool,
    /// Its client may relay, or it is our own report. A stranger must not be able to raise an alert.
    pub(in crate::queue) is_trusted: bool,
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
}

/// What the replies of the smart hosts of one route show.
#[derive(Debug, Default)]
pub(in crate::queue) struct FailureWatch {
    runs: Vec<Run>,
    /// The last refusal that turned out to be about its message, and when a message was last accepted.
    words_about_content: String,
    accepted_ms: i64,
    /// The last refusal: by which next hop, and the reply.
    last: Option<(String, String)>,
}

impl FailureWatch {
    /// Returns whether the refusal may belong to a block, so that its message waits.
    pub(in crate::queue) fn is_block(&mut self, message: &Answered<'_>, refused: Refused<'_>, now_ms: i64) -> bool {
        let (words, scope) = (replies::words(refused.reply), &message.scope);
        for run in &mut self.runs {
            let Some(refused_ms) = run.release(message.id) else { continue };
            if !refused.is_limit
                && run.accepted_ms.is_some_and(|at_ms| (refused_ms..=message.began_ms).contains(&at_ms))
            {
                run.probes += 1;
                self.words_about_content = words;
                return false;
            }
            // Another refusal says nothing about the block. The time keeps changing words from causing a flood.
            run.probes += usize::from(run.words != words && now_ms.saturating_sub(refused_ms) >= PROBE_MS);
        }
        // Where other mail is accepted, old refusals are no sign of a block.
        self.runs.retain(|run| {
            run.waiting() > 0 || run.other_accepted.is_none() || now_ms.saturating_sub(run.refused_ms) < REMEMBERED_MS
        });
        let may_cover = |run: &Run| {
            run.next_hop == message.next_hop
                && run.other_accepted.as_ref().is_none_or(|other| !run.scope.with(scope).contains(other))
        };
        // While a block lasts, other words belong to it too.
        let is_blocked = self.runs.iter().any(|run| may_cover(run) && run.waiting() > 0 && run.in_a_row >= IN_A_ROW);
        let waits = is_blocked || refused.is_limit || refused.has_waited;
        if !waits && !refused.is_trusted {
            return false;
        }
        let found = self.runs.iter().position(|run| may_cover(run) && run.words == words);
        let place = found.unwrap_or_else(|| self.add_run(message, words));
        let run = &mut self.runs[place];
        if run.in_a_row == 0 {
            (run.since_ms, run.only_recipient) = (now_ms, refused.recipient.clone());
        }
        run.only_recipient.take_if(|only| refused.recipient.as_ref() != Some(only));
        (run.scope, run.in_a_row) = (run.scope.with(scope), run.in_a_row + 1);
        (run.reply, run.refused_ms) = (refused.reply.reason(), now_ms);
        let waits = waits || (run.in_a_row >= IN_A_ROW && run.only_recipient.is_none());
        if waits {
            if run.waiting() == 0 && !refused.has_waited {
                tracing::warn!(
                    next_hop = message.next_hop,
                    reply = run.reply,
                    "smart host refuses messages, they wait"
                );
            }
            run.hold(message.id, now_ms);
        }
        waits
    }

    /// Returns the place of the new run, or of the last run if there is no room.
    fn add_run(&mut self, message: &Answered<'_>, words: String) -> usize {
        if self.runs.len() == RUNS_MAX {
            self.runs.retain(|run| run.waiting() > 0);
        }
        if self.runs.len() < RUNS_MAX {
            let mut run = Run::default();
            (run.next_hop, run.words, run.scope) = (message.next_hop.to_owned(), words, message.scope.clone());
            self.runs.push(run);
        }
        self.runs.len() - 1
    }

    /// A smart host has accepted a message.
    pub(in crate::queue) fn delivered(&mut self, message: &Answered<'_>) {
        for run in &mut self.runs {
            if run.release(message.id).is_some() {
                (run.in_a_row, run.accepted_ms, run.probes) = (0, None, run.probes + 2);
            } else if run.next_hop != message.next_hop || (run.waiting() > 0 && message.began_ms < run.since_ms) {
                // A message that was under way when the block began says nothing about its end.
            } else if run.scope.contains(&message.scope) {
                (run.in_a_row, run.accepted_ms, run.probes) = (0, Some(message.began_ms), run.probes + 1);
            } else {
                run.other_accepted = Some(message.scope.clone());
            }
        }
        self.runs.retain(|run| run.in_a_row + run.waiting() > 0);
        self.accepted_ms = message.began_ms;
    }

    /// A message has left the route. If it has waited, it may have been the probe, so another probe follows.
    pub(in crate::queue) fn forget(&mut self, id: MessageId) {
        for run in &mut self.runs {
            run.probes = run.probes.max(usize::from(run.release(id).is_some()));
        }
    }

    pub(in crate::queue) fn holds(&self, id: MessageId) -> bool {
        self.runs.iter().any(|run| run.holds(id))
    }

    pub(in crate::queue) fn holds_any(&self) -> bool {
        self.runs.iter().any(|run| run.waiting() > 0)
    }

    /// Passes the probes that are due to `retry`, which returns whether it can send the message. Returns when the next
    /// probe is due.
    pub(in crate::queue) fn probe(&mut self, now_ms: i64, retry: &mut impl FnMut(MessageId) -> bool) -> Option<i64> {
        self.runs.iter_mut().filter_map(|run| run.probe(now_ms, retry)).min()
    }

    /// The messages that wait, by refusal.
    pub(in crate::queue) fn refused(&self, now_ms: i64) -> Vec<RefusedMail> {
        let flows = now_ms.saturating_sub(self.accepted_ms) < PROBE_MS;
        let described = |run: &Run| RefusedMail {
            next_hop: run.next_hop.clone(),
            reply: run.reply.clone(),
            scope: run.scope.clone(),
            messages: run.waiting() as u64,
            may_be_block: run.other_accepted.is_none()
                && !(flows && (run.scope.client.is_some() || run.words == self.words_about_content)),
        };
        self.runs.iter().filter(|run| run.waiting() > 0 && run.in_a_row > 0).map(described).collect()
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
        !self.runs.is_empty() || !self.words_about_content.is_empty()
    }
}
