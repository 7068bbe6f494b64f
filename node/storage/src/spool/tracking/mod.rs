//! Message tracking: what happened to a message, kept after the message itself is deleted. Every entry is written in
//! the same batch as the change that it describes, so tracking and spool always agree.
//!
//! The field names of the serialized types are a storage format that released versions read.

pub(super) mod blocks;
pub(super) mod counting;
pub(super) mod ends;
mod event_detail;
pub(super) mod failed;
#[cfg(test)]
mod failed_tests;
mod filter;
pub(super) mod journal_search;
pub(super) mod prefilter;
pub(super) mod query;
pub(super) mod readdress;
mod resend;
pub(super) mod retained;
#[cfg(test)]
mod retained_tests;
#[cfg(test)]
mod search_tests;
pub(super) mod terms;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use posthouse_smtp::mail::ReversePath;
use serde::{Deserialize, Serialize};

use super::{MessageId, MessageRecord, RecipientState};
pub(super) use event_detail::EventDetail;
pub use filter::{AnyPart, DevicePart, IdTest, RecipientEnd, TrackingFilter};

/// Events per message. Further ones are dropped, except those that end the message or a recipient.
pub const EVENTS_PER_MESSAGE_MAX: u16 = 200;
/// Messages in the answer to one search.
pub const TRACKING_RECORDS_MAX: usize = 10_000;

/// How much tracking is kept. The oldest messages are deleted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackingLimits {
    /// Maximum age of a message.
    pub age: Duration,
    /// Maximum size before compression.
    pub bytes: u64,
}

impl Default for TrackingLimits {
    /// As Exchange's `MessageTrackingLogMaxAge` and `MessageTrackingLogMaxDirectorySize`: 30 days, 1000 MB.
    fn default() -> Self {
        Self { age: Duration::from_secs(30 * 24 * 3600), bytes: 1000 * 1024 * 1024 }
    }
}

/// A message and its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrackingRecord {
    pub id: MessageId,
    /// The `Message-ID`, with angle brackets.
    pub message_id: String,
    /// The device's address.
    pub client_ip: IpAddr,
    /// The name that the device gave for this message. Empty if a node before 0.5.0 has accepted it.
    pub helo: String,
    /// The receive connector that accepted it.
    pub connector: String,
    /// The sender; `<>` for the null reverse-path.
    pub sender: String,
    pub recipients: Vec<String>,
    pub status: TrackingStatus,
    /// Whether it has failed, and this node keeps it.
    pub is_kept: bool,
    /// The node that accepted it.
    pub node: String,
    /// The SMTP session.
    pub session_id: String,
    /// The front that forwarded the connection.
    pub front: Option<String>,
    /// The credential that the device used.
    pub user: Option<String>,
    pub subject: String,
    /// The address in `Sender`, or else in `From`, if it is not `sender`.
    pub header_sender: String,
    /// Size in bytes.
    pub size: u64,
    /// Time of acceptance in Unix milliseconds.
    pub received_at_ms: i64,
    /// The events, oldest first, starting with `accepted`.
    pub events: Vec<TrackingEvent>,
}

impl TrackingRecord {
    /// Whether the message was stored and then refused, because it got no second copy.
    #[must_use]
    pub fn was_withdrawn(&self) -> bool {
        self.events.iter().any(|event| EventDetail::of(event) == Some(EventDetail::Withdrawn))
    }

    /// Calls the message delivered if a deletion came too late for all recipients. The stored status cannot know that,
    /// because a deletion does not wait for the attempt that is under way.
    pub(super) fn correct_late_deletion(&mut self) {
        let of_kind = |kind| self.events.iter().filter(move |event| event.event == kind);
        if of_kind(TrackingEventKind::Deleted).next().is_none() {
            return;
        }
        let reached: BTreeSet<&String> = of_kind(TrackingEventKind::Delivered).map(|event| &event.recipient).collect();
        if self.recipients.iter().all(|recipient| reached.contains(recipient)) {
            self.status = TrackingStatus::Delivered;
        }
    }
}

/// The delivery status of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrackingStatus {
    /// Accepted and not attempted yet.
    Queued,
    /// Attempted, and to be attempted again.
    Deferred,
    /// Delivered to all recipients.
    Delivered,
    /// Failed permanently for all recipients.
    Failed,
    /// Delivered to some recipients and failed permanently for the others.
    Partial,
    /// Deleted by an administrator.
    Deleted,
    /// Aliases have discarded all recipients.
    Discarded,
}

impl TrackingStatus {
    pub const ALL: [Self; 7] =
        [Self::Queued, Self::Deferred, Self::Delivered, Self::Failed, Self::Partial, Self::Deleted, Self::Discarded];

    /// Parses a status, in any case.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.as_str().eq_ignore_ascii_case(word))
    }

    /// The status as shown and stored.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Deferred => "deferred",
            Self::Delivered => "delivered",
            Self::Failed => "failed",
            Self::Partial => "partial",
            Self::Deleted => "deleted",
            Self::Discarded => "discarded",
        }
    }

    /// The status of the message with this record.
    #[must_use]
    pub fn of(record: &MessageRecord) -> Self {
        let count = |state| record.recipients.iter().filter(|recipient| recipient.state == state).count();
        // A refusal of the account or the sender counts as no attempt, and leaves its reply.
        let attempted = record.recipients.iter().any(|one| one.attempts > 0 || !one.last_reply.is_empty());
        match (count(RecipientState::Pending), count(RecipientState::Delivered), count(RecipientState::Failed)) {
            (0, _, 0) => Self::Delivered,
            (0, 0, _) => Self::Failed,
            (0, _, _) => Self::Partial,
            _ if attempted => Self::Deferred,
            _ => Self::Queued,
        }
    }
}

/// An event in a message's life.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackingEvent {
    /// Time in Unix milliseconds.
    pub at_ms: i64,
    pub event: TrackingEventKind,
    /// The node on which it happened.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// `host:port [address]` of the next hop.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub next_hop: String,
    /// The recipient concerned; empty for all.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recipient: String,
    /// The next hop's reply, or our own text if there was none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reply: String,
    /// Further details, such as the administrator.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

impl TrackingEvent {
    /// The message that was queued in place of this one: a report, or the same content once more.
    #[must_use]
    pub fn new_message(&self) -> Option<MessageId> {
        match EventDetail::of(self)? {
            EventDetail::Report(new_id) | EventDetail::ResentAs { new_id, .. } => Some(new_id),
            EventDetail::Withdrawn => None,
        }
    }
}

/// Kinds of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrackingEventKind {
    /// The message was committed to the spool.
    #[default]
    Accepted,
    /// A delivery attempt was made.
    Attempt,
    /// A next hop accepted the message.
    Delivered,
    /// Delivery failed temporarily.
    Deferred,
    /// Delivery failed permanently.
    Failed,
    /// A delivery status notification was queued.
    Dsn,
    /// An administrator deleted it.
    Deleted,
    /// An administrator or a quota holds it.
    Held,
    /// An administrator released it.
    Released,
    /// An administrator set another next hop, or returned to the routes.
    Redirected,
    /// Not delivered within its lifetime.
    Expired,
    /// Moved to quarantine: damaged, or it crashed delivery workers.
    Quarantined,
    /// An administrator resent it as a new message.
    Resent,
    /// This node took it over from another one.
    TakenOver,
    /// It had failed, and is not kept any more.
    Purged,
    /// An administrator has read its content.
    Exported,
    /// An alias discards a recipient.
    Discarded,
    /// No node has it, and an administrator has accepted that. Only in the journals.
    Lost,
}

impl TrackingEventKind {
    /// The kind as shown and stored.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Attempt => "attempt",
            Self::Delivered => "delivered",
            Self::Deferred => "deferred",
            Self::Failed => "failed",
            Self::Dsn => "dsn",
            Self::Deleted => "deleted",
            Self::Discarded => "discarded",
            Self::Held => "held",
            Self::Released => "released",
            Self::Redirected => "redirected",
            Self::Expired => "expired",
            Self::Quarantined => "quarantined",
            Self::Resent => "resent",
            Self::TakenOver => "taken_over",
            Self::Purged => "purged",
            Self::Exported => "exported",
            Self::Lost => "lost",
        }
    }

    /// Whether it ends the delivery to a recipient or notifies the sender, or names a reader. Such events are few.
    pub(super) fn is_final(self) -> bool {
        matches!(self, Self::Delivered | Self::Failed | Self::Expired | Self::Deleted | Self::Dsn | Self::Exported)
    }
}

/// The facts about a message that never change, written at its commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TrackingHead<'a> {
    pub(super) message_id: Cow<'a, str>,
    pub(super) client_ip: IpAddr,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub(super) helo: Cow<'a, str>,
    pub(super) connector: Cow<'a, str>,
    pub(super) sender: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) original_sender: Option<String>,
    pub(super) recipients: Vec<String>,
    #[serde(default, skip_serializing_if = "<[String]>::is_empty")]
    pub(super) original_recipients: Cow<'a, [String]>,
    #[serde(default, skip_serializing_if = "<[String]>::is_empty")]
    pub(super) discarded: Cow<'a, [String]>,
    pub(super) node: Cow<'a, str>,
    pub(super) session_id: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) front: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub(super) subject: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub(super) header_sender: Cow<'a, str>,
    pub(super) size: u64,
    pub(super) received_at_ms: i64,
    /// Why it was held from the beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) held_by: Option<Cow<'a, str>>,
}

/// The size of an entry as [`TrackingLimits::bytes`] counts it.
pub(super) fn entry_bytes(stored: &[u8], value: &[u8]) -> u64 {
    (stored.len() + value.len()) as u64
}

/// The events of one later change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TrackingStep {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) status: Option<TrackingStatus>,
    /// The message has not ended with this status, because it is kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_kept: bool,
    /// Only in the journals, from the shadow: the message has ended, in a way that its owner may not have recorded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_ended: bool,
    /// [`MessageRecord::replacements`] with this status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) replacements: Vec<MessageId>,
    pub(super) events: Vec<TrackingEvent>,
}

impl<'a> TrackingHead<'a> {
    pub(super) fn of(record: &'a MessageRecord, node: &'a str) -> Self {
        Self {
            message_id: record.message_id.as_str().into(),
            client_ip: record.source_addr,
            helo: record.helo.as_str().into(),
            connector: record.connector.as_str().into(),
            sender: record.reverse_path.text(),
            original_sender: record.original_sender.as_ref().map(ReversePath::text),
            recipients: record.recipients.iter().map(|recipient| recipient.path.text()).collect(),
            original_recipients: record.original_recipients.as_slice().into(),
            discarded: record.discarded.as_slice().into(),
            node: node.into(),
            session_id: record.session_id.as_str().into(),
            front: record.front.as_deref().map(Cow::from),
            user: record.user.as_deref().map(Cow::from),
            subject: record.subject.as_str().into(),
            header_sender: record.header_sender.as_str().into(),
            size: record.length,
            received_at_ms: record.received_at_ms,
            held_by: record
                .held
                .as_ref()
                .filter(|held| held.at_ms == record.received_at_ms)
                .map(|held| (&held.by).into()),
        }
    }

    /// The sender and the recipients, also as the device gave them.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        let recipients = self.recipients.iter().chain(&*self.original_recipients).chain(&*self.discarded);
        recipients.chain([&self.sender]).chain(&self.original_sender).map(String::as_str)
    }

    /// The addresses, and the other names in which a word is looked for.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.addresses().chain([&*self.header_sender, &*self.connector]).chain(self.user.as_deref())
    }

    /// Combines the head with the later steps, in order.
    pub(super) fn join(self, id: MessageId, steps: Vec<TrackingStep>) -> TrackingRecord {
        let is_discarded = self.recipients.is_empty();
        let mut status = if is_discarded { TrackingStatus::Discarded } else { TrackingStatus::Queued };
        let sender = self.original_sender.map(|original| format!("sender was {original}"));
        let aliases = Some(self.original_recipients.join(", ")).filter(|all| !all.is_empty());
        let aliases = aliases.map(|all| format!("recipient was {all}"));
        let accepted = TrackingEvent {
            at_ms: self.received_at_ms,
            event: TrackingEventKind::Accepted,
            node: self.node.to_string(),
            detail: sender.into_iter().chain(aliases).collect::<Vec<_>>().join("; "),
            ..TrackingEvent::default()
        };
        let held =
            |by: Cow<'_, str>| TrackingEvent { event: TrackingEventKind::Held, detail: by.into(), ..accepted.clone() };
        let discarded = self.discarded.iter().map(|recipient| TrackingEvent {
            at_ms: accepted.at_ms,
            event: TrackingEventKind::Discarded,
            node: accepted.node.clone(),
            recipient: recipient.clone(),
            detail: "by an alias".to_owned(),
            ..TrackingEvent::default()
        });
        let mut events: Vec<TrackingEvent> =
            discarded.chain(self.held_by.filter(|_| !is_discarded).map(held)).collect();
        events.insert(0, accepted);
        for step in steps {
            status = step.status.unwrap_or(status);
            events.extend(step.events);
        }
        let mut record = TrackingRecord {
            id,
            message_id: self.message_id.into_owned(),
            client_ip: self.client_ip,
            helo: self.helo.into_owned(),
            connector: self.connector.into_owned(),
            sender: self.sender,
            recipients: if is_discarded { self.discarded.into_owned() } else { self.recipients },
            status,
            is_kept: false,
            node: self.node.into_owned(),
            session_id: self.session_id.into_owned(),
            front: self.front.map(Cow::into_owned),
            user: self.user.map(Cow::into_owned),
            subject: self.subject.into_owned(),
            header_sender: self.header_sender.into_owned(),
            size: self.size,
            received_at_ms: self.received_at_ms,
            events,
        };
        record.correct_late_deletion();
        record
    }
}
