//! Which messages a request is about.

use posthouse_policy::connector::RemoteIpRange;
use posthouse_smtp::mail::{AddressFilter, Domain};
use posthouse_storage::spool::{MessageId, MessageRecord, Recipient};

use crate::queue::MessageState;

/// Selects messages. Every field that is given must match; text is compared without regard to case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueFilter {
    /// Any of these messages; empty matches all.
    pub ids: Vec<MessageId>,
    /// A pending recipient is in this domain.
    pub domain: Option<Domain>,
    /// The sender, also the one that the device gave before it was rewritten.
    pub sender: Option<AddressFilter>,
    /// A pending recipient.
    pub recipient: Option<AddressFilter>,
    pub connector: Option<String>,
    /// The device's address.
    pub client: Option<RemoteIpRange>,
    /// The credential with which the message was submitted.
    pub credential: Option<String>,
    /// Accepted before, in unix milliseconds.
    pub accepted_before_ms: Option<i64>,
    /// Accepted then or later, in unix milliseconds.
    pub accepted_since_ms: Option<i64>,
    /// Older than this message. Keeps a change that goes page by page from what it creates itself, such as reports.
    pub before: Option<MessageId>,
    pub state: Option<MessageState>,
    /// Part of the last error of a pending recipient.
    pub error: Option<String>,
    /// Explicitly selects all messages; a change requires this or another field.
    pub all: bool,
}

impl QueueFilter {
    /// Whether any field is given.
    #[must_use]
    pub fn is_chosen(&self) -> bool {
        self.all || *self != Self::default()
    }

    /// The first message that is too new to match.
    pub(in crate::queue) fn end(&self) -> MessageId {
        let end = self.before.unwrap_or(MessageId(u64::MAX));
        let last = self.ids.iter().max();
        last.map_or(end, |last| end.min(MessageId(last.0.saturating_add(1))))
    }

    /// Whether matching needs the messages' records. The index knows the rest, recipient domains included.
    pub(super) fn needs_records(&self) -> bool {
        self.recipient.as_ref().is_some_and(|wanted| !wanted.is_domain()) || self.error.is_some()
    }

    /// Whether a record matches what the index could not decide.
    pub(super) fn matches_record(&self, record: &MessageRecord) -> bool {
        !self.needs_records() || record.pending().any(|(_, recipient)| self.matches_recipient(recipient))
    }

    /// Whether there are conditions about recipients: then a change applies to matching recipients only.
    pub(super) fn is_about_recipients(&self) -> bool {
        self.domain.is_some() || self.recipient.is_some() || self.error.is_some()
    }

    /// Whether one recipient matches all conditions about recipients.
    pub(in crate::queue) fn matches_recipient(&self, recipient: &Recipient) -> bool {
        self.domain.as_ref().is_none_or(|wanted| recipient.path.domain() == Some(wanted))
            && self.recipient.as_ref().is_none_or(|wanted| wanted.means(&recipient.path.text()))
            && self.error.as_ref().is_none_or(|wanted| contains(&recipient.last_reply, wanted))
    }
}

fn contains(text: &str, part: &str) -> bool {
    text.to_lowercase().contains(&part.to_lowercase())
}
