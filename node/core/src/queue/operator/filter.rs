//! Which messages a request is about.

use posthouse_policy::connector::RemoteIpRange;
use posthouse_smtp::mail::{AddressFilter, Domain};
use posthouse_storage::spool::{MessageId, TrackingFilter, TrackingStatus};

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
    /// A pending recipient, also as the device gave it.
    pub recipient: Option<AddressFilter>,
    /// See [`TrackingFilter::ignores_aliases`].
    pub ignores_aliases: bool,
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
    /// Whether it was tried: queued or deferred.
    pub status: Option<TrackingStatus>,
    pub message_id: Option<String>,
    pub session_id: Option<String>,
    /// Part of the subject.
    pub subject: Option<String>,
    /// Explicitly selects all messages; a change requires this or another field.
    pub all: bool,
}

impl QueueFilter {
    /// Whether any field is given.
    #[must_use]
    pub fn is_chosen(&self) -> bool {
        self.all || *self != Self { ignores_aliases: self.ignores_aliases, ..Self::default() }
    }

    /// The first message that is too new to match.
    pub(in crate::queue) fn end(&self) -> MessageId {
        let end = self.before.unwrap_or(MessageId(u64::MAX));
        let last = self.ids.iter().max();
        last.map_or(end, |last| end.min(MessageId(last.0.saturating_add(1))))
    }

    /// Whether matching needs the messages' records. The index knows the rest, recipient domains included.
    pub(super) fn needs_records(&self) -> bool {
        let texts = [&self.error, &self.message_id, &self.session_id, &self.subject];
        self.recipient.is_some() || self.status.is_some() || texts.iter().any(|text| text.is_some())
    }

    /// Whether the last replies in a record do not suffice. An error counts only for the recipients in `domain`, and the
    /// record has a more exact time than the id.
    pub(super) fn needs_whole_records(&self) -> bool {
        let has_time = self.accepted_before_ms.is_some() || self.accepted_since_ms.is_some();
        let without_error = Self { error: None, ..self.clone() };
        self.state == Some(MessageState::Kept)
            || without_error.needs_records()
            || self.error.is_some() && (self.domain.is_some() || has_time)
    }

    /// Whether there are conditions about recipients: then a change applies to matching recipients only.
    pub(super) fn is_about_recipients(&self) -> bool {
        self.domain.is_some() || self.recipient.is_some() || self.error.is_some()
    }

    /// The conditions in the form that message tracking has, so that a filter selects the same messages in both.
    pub(in crate::queue) fn conditions(&self) -> TrackingFilter {
        let Self { ids, domain, sender, recipient, connector, credential, message_id, session_id, subject, .. } =
            self.clone();
        TrackingFilter {
            ids,
            domain,
            sender,
            recipient,
            connector,
            user: credential,
            ignores_aliases: self.ignores_aliases,
            message_id,
            session_id,
            subject,
            client: self.client.map(|range| (range.first(), range.last())),
            error: self.error.as_deref().map(str::to_lowercase),
            since_ms: self.accepted_since_ms,
            before_ms: self.accepted_before_ms,
            ..TrackingFilter::default()
        }
    }
}
