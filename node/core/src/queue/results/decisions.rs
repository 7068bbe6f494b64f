//! Decides what the outcome of a job means for each recipient: its new state, its next attempt, the tracking event, and
//! whether the sender gets a report.

use posthouse_outbound::{Outcome, ReplyClass, ReplyMeaning, Unreachable, reply_meaning};
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::{Notify, Reply};
use posthouse_storage::spool::{
    MessageRecord, REPLY_BYTES_MAX, Recipient, RecipientOutcome, RecipientState, TrackingEvent, TrackingEventKind, cut,
};

use super::dsn::ReportedRecipient;
use crate::queue::scheduling::failure_watch::{REFUSED_RETRY_MS, REPEATED, REPEATED_RETRY_MS};
use crate::queue::scheduling::refusal::Refusal;
use crate::queue::scheduling::schedule::{AfterDeferral, after_deferral};
use crate::queue::{NodeFacts, QueueSettings};

/// What the decisions about the recipients of one job depend on.
pub(in crate::queue) struct JobFacts<'a> {
    pub(in crate::queue) node: &'a NodeFacts,
    pub(in crate::queue) record: &'a MessageRecord,
    pub(in crate::queue) route: Option<&'a SendConnector>,
    /// The schedule of the job's route.
    pub(in crate::queue) settings: QueueSettings,
    pub(in crate::queue) next_hop: &'a str,
    pub(in crate::queue) unreached: bool,
    /// What reports quote in place of the outcomes.
    pub(in crate::queue) cause: Option<&'a Unreachable>,
    pub(in crate::queue) dsn_offered: bool,
    /// No attempt was made, the message is still ready.
    pub(in crate::queue) still_ready: bool,
    /// The next hop gives the same refusal to several messages.
    pub(super) is_repeated: bool,
    /// How the message was converted.
    pub(super) changes: &'a str,
    pub(in crate::queue) now_ms: i64,
    /// The next hop took the message for some recipients.
    pub(super) accepted_some: bool,
    /// The jitter, 0 to 1. The same for all recipients, so that they share the next transaction and report.
    pub(in crate::queue) chance: f64,
}

/// The decisions about the recipients of one job.
#[derive(Default)]
pub(in crate::queue) struct Decisions {
    pub(in crate::queue) outcomes: Vec<RecipientOutcome>,
    pub(in crate::queue) events: Vec<TrackingEvent>,
    /// Recipients for the three kinds of reports.
    pub(in crate::queue) failed: Vec<ReportedRecipient>,
    pub(in crate::queue) delayed: Vec<ReportedRecipient>,
    pub(in crate::queue) relayed: Vec<ReportedRecipient>,
}

/// What happens to one recipient.
struct Decision {
    reply: Reply,
    state: RecipientState,
    event: TrackingEventKind,
    /// Zero if there is no next attempt.
    next_attempt_ms: i64,
    /// The next hop had no room for this recipient in the transaction, or none at the moment.
    is_left_over: bool,
    /// The refusal was not about the message.
    meaning: Option<ReplyMeaning>,
}

impl JobFacts<'_> {
    /// Whether the sender is due a delay notification.
    pub(in crate::queue) fn is_delayed(&self) -> bool {
        self.settings.is_delayed(self.record.received_at_ms, self.now_ms)
    }

    /// Decides about the recipient at `index` of the record.
    pub(in crate::queue) fn decide(
        &self,
        index: usize,
        recipient: &Recipient,
        outcome: Outcome,
        decisions: &mut Decisions,
    ) {
        let decision = self.decision(recipient, outcome);
        let mut text = decision.reply.reason();
        if let Some(meaning) = decision.meaning {
            text = Refusal::new(self.next_hop, meaning).with_details(&text);
        }
        self.log(&text, decision.event);
        let Decision { reply, state, event, next_attempt_ms, is_left_over, meaning } = decision;
        let reported = || ReportedRecipient {
            index,
            recipient: recipient.path.text(),
            reply: self.cause.map_or(&reply, |cause| &cause.reply).clone(),
            expired: event == TrackingEventKind::Expired,
            orcpt: recipient.orcpt.clone(),
        };
        let mut delay_reported = false;
        match state {
            RecipientState::Failed if Notify::wants_failure(recipient.notify) => decisions.failed.push(reported()),
            RecipientState::Pending if self.is_delayed() && !recipient.delay_reported => {
                delay_reported = true;
                if Notify::wants_delay(recipient.notify) {
                    decisions.delayed.push(reported());
                }
            }
            // RFC 3461 §5.2.2: a next hop without DSN will not report success, so we report the relaying.
            RecipientState::Delivered if !self.dsn_offered && Notify::wants_success(recipient.notify) => {
                decisions.relayed.push(reported());
            }
            _ => {}
        }
        // Tracking has one size limit for all messages: a long reply must not push out events of others.
        text.truncate(cut(&text, REPLY_BYTES_MAX).len());
        // Nor must the recipients that are left over again and again push out who has this message.
        if !is_left_over {
            decisions.events.push(TrackingEvent {
                at_ms: self.now_ms,
                event,
                node: self.node.name.clone(),
                next_hop: cut(self.next_hop, REPLY_BYTES_MAX).to_owned(),
                recipient: recipient.path.text(),
                reply: text.clone(),
                detail: self.changes.to_owned(),
            });
        }
        decisions.outcomes.push(RecipientOutcome {
            index,
            state,
            // Without an attempt the last reply of a next hop still counts.
            reply: if self.still_ready { recipient.last_reply.clone() } else { text },
            next_attempt_ms,
            unreached: self.unreached,
            delay_reported,
            // Nothing is wrong with the message: it begins its retry schedule when the next hop accepts others again.
            attempted: !(self.still_ready || is_left_over || meaning.is_some()),
        });
    }

    fn decision(&self, recipient: &Recipient, outcome: Outcome) -> Decision {
        let meaning = self.meaning(&outcome);
        let is_early = meaning.is_some_and(|meaning| meaning.class == ReplyClass::SlowDown) && !self.has_expired();
        let is_left_over = is_early || (self.accepted_some && is_recipient_limit(&outcome));
        let (reply, state, event, next_attempt_ms) = match outcome {
            Outcome::Delivered { reply } => (reply, RecipientState::Delivered, TrackingEventKind::Delivered, 0),
            Outcome::Failed { reply, .. } => (reply, RecipientState::Failed, TrackingEventKind::Failed, 0),
            // Retry at once: with the normal schedule the last recipients of a long list would expire.
            Outcome::Deferred { reply } if is_left_over => {
                (reply, RecipientState::Pending, TrackingEventKind::Deferred, self.now_ms)
            }
            Outcome::Deferred { reply } => match self.after_deferral(recipient) {
                AfterDeferral::RetryAt(_) if self.still_ready => {
                    (reply, RecipientState::Pending, TrackingEventKind::Deferred, self.now_ms)
                }
                AfterDeferral::RetryAt(_) if meaning.is_some() => {
                    (reply, RecipientState::Pending, TrackingEventKind::Deferred, self.next_probe_ms(recipient))
                }
                AfterDeferral::RetryAt(at_ms) => (reply, RecipientState::Pending, TrackingEventKind::Deferred, at_ms),
                AfterDeferral::Expired => (reply, RecipientState::Failed, TrackingEventKind::Expired, 0),
            },
        };
        Decision { reply, state, event, next_attempt_ms, is_left_over, meaning }
    }

    /// What a refusal means if it is not about the message.
    fn meaning(&self, outcome: &Outcome) -> Option<ReplyMeaning> {
        let Outcome::Deferred { reply } = outcome else { return None };
        self.route
            .filter(|_| !(self.unreached || self.still_ready))
            .and_then(|route| reply_meaning(route, self.next_hop, reply))
            .or_else(|| (self.is_repeated && reply.code.is_permanent()).then_some(REPEATED))
    }

    fn has_expired(&self) -> bool {
        self.now_ms >= self.settings.expires_at_ms(self.record.received_at_ms)
    }

    /// The next attempt for a recipient that was refused because of a quota, our account or the sender.
    fn next_probe_ms(&self, recipient: &Recipient) -> i64 {
        let received_at_ms = self.record.received_at_ms;
        let notice_ms =
            self.settings.delay_notice_at_ms(received_at_ms).filter(|_| self.record.delay_notice_pending(recipient));
        let wait_ms = if self.is_repeated { REPEATED_RETRY_MS } else { REFUSED_RETRY_MS };
        let next_ms = self.now_ms.saturating_add(wait_ms).min(self.settings.expires_at_ms(received_at_ms));
        notice_ms.filter(|notice_ms| *notice_ms > self.now_ms).map_or(next_ms, |notice_ms| next_ms.min(notice_ms))
    }

    fn after_deferral(&self, recipient: &Recipient) -> AfterDeferral {
        let attempts = recipient.attempts.saturating_add(1);
        let received_at_ms = self.record.received_at_ms;
        let next = after_deferral(&self.settings, received_at_ms, attempts, self.unreached, self.now_ms, self.chance);
        // The delay notification follows an attempt: make one when it is due.
        match (next, self.settings.delay_notice_at_ms(received_at_ms)) {
            (AfterDeferral::RetryAt(at_ms), Some(notice_ms))
                if (self.now_ms + 1..at_ms).contains(&notice_ms) && self.record.delay_notice_pending(recipient) =>
            {
                AfterDeferral::RetryAt(notice_ms)
            }
            _ => next,
        }
    }

    fn log(&self, reply: &str, event: TrackingEventKind) {
        let (id, next_hop, outcome) = (self.record.id, self.next_hop, event.as_str());
        if self.still_ready {
            tracing::info!(message.id = %id, recipients = 1, next_hop, reply, outcome, "no delivery attempt in time");
        } else {
            tracing::info!(message.id = %id, recipients = 1, next_hop, reply, outcome, "delivery attempt");
        }
    }
}

/// Whether the next hop had no room for one more recipient in this transaction (RFC 5321 §4.5.3.1.10: 452, or 552 from
/// old servers; RFC 3463 §3.6: X.5.3).
fn is_recipient_limit(outcome: &Outcome) -> bool {
    let Outcome::Deferred { reply } = outcome else { return false };
    matches!(reply.code.0, 452 | 552) && reply.enhanced.is_none_or(|code| (code.subject, code.detail) == (5, 3))
}
