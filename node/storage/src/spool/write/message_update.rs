//! The result of a delivery attempt, as it is written to the spool: recipient states, tracking events and delivery
//! status notifications, all in one batch.

use crate::spool::db::record::{MessageRecord, REPLY_BYTES_MAX, RecipientState, cut};
use crate::spool::tracking::{TrackingEvent, TrackingEventKind, TrackingStatus};
use crate::spool::{MessageId, NewMessage, Via};

/// Changes to one message that are written together.
#[derive(Clone, Debug)]
pub struct MessageUpdate {
    /// The message.
    pub id: MessageId,
    /// The time of the update, in Unix milliseconds.
    pub at_ms: i64,
    /// New recipient states. Recipients that are no longer pending are left unchanged.
    pub outcomes: Vec<RecipientOutcome>,
    /// Events for message tracking.
    pub events: Vec<TrackingEvent>,
    /// Notifications to the sender. Each is queued only if this update changes a recipient that it reports.
    pub reports: Vec<DsnMessage>,
    /// Whether the message is kept for the recipients that fail now.
    pub keeps_failed: bool,
    pub via: Via,
}

impl MessageUpdate {
    /// An update that changes nothing yet.
    #[must_use]
    pub fn new(id: MessageId, at_ms: i64) -> Self {
        Self {
            id,
            at_ms,
            outcomes: Vec::new(),
            events: Vec::new(),
            reports: Vec::new(),
            keeps_failed: false,
            via: Via::default(),
        }
    }

    /// Whether it answers only when another node has it, too: a takeover must not undo what an administrator has done,
    /// nor a failure of which the sender was told.
    pub(super) fn needs_copy(&self) -> bool {
        let is_decision = |event: &TrackingEvent| event.event == TrackingEventKind::Deleted;
        self.outcomes.iter().any(|one| one.state == RecipientState::Failed) || self.events.iter().any(is_decision)
    }
}

/// The new state of one recipient.
#[derive(Clone, Debug)]
pub struct RecipientOutcome {
    /// Index in [`MessageRecord::recipients`].
    pub index: usize,
    /// The new state; [`RecipientState::Pending`] means deferred.
    pub state: RecipientState,
    /// The next hop's reply.
    pub reply: String,
    /// When to try again, in Unix milliseconds.
    pub next_attempt_ms: i64,
    /// Whether no next hop could be reached.
    pub unreached: bool,
    /// Whether this update also sends the delay notice.
    pub delay_reported: bool,
    /// Whether this counts as an attempt.
    pub attempted: bool,
}

/// A delivery status notification (RFC 3464) that the spool stores as a new message.
#[derive(Clone, Debug)]
pub struct DsnMessage {
    /// Its envelope and facts.
    pub message: NewMessage,
    /// Header and body.
    pub bytes: Vec<u8>,
    /// Indexes of the recipients that it reports.
    pub about: Vec<usize>,
}

/// What an update changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateResult {
    /// The message's status after the update; `None` if the message was removed in the meantime.
    pub status: Option<TrackingStatus>,
    /// The notifications that were queued.
    pub reports: Vec<MessageId>,
}

/// Applies `outcomes` to `record` and returns the indexes of the recipients that changed.
pub(in crate::spool) fn apply(
    record: &mut MessageRecord,
    outcomes: Vec<RecipientOutcome>,
    keeps_failed: bool,
) -> Vec<usize> {
    let mut changed = Vec::new();
    for outcome in outcomes {
        let Some(recipient) = record.recipients.get_mut(outcome.index) else { continue };
        if recipient.state != RecipientState::Pending {
            continue;
        }
        recipient.state = outcome.state;
        recipient.is_kept = keeps_failed && outcome.state == RecipientState::Failed;
        recipient.attempts = recipient.attempts.saturating_add(u32::from(outcome.attempted));
        recipient.next_attempt_ms = outcome.next_attempt_ms;
        recipient.unreached = outcome.unreached;
        let mut reply = outcome.reply;
        reply.truncate(cut(&reply, REPLY_BYTES_MAX).len());
        // The record may stay in memory for long, so the unused capacity is released.
        reply.shrink_to_fit();
        recipient.last_reply = reply;
        recipient.delay_reported |= outcome.delay_reported;
        changed.push(outcome.index);
    }
    changed
}
