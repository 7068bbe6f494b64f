//! Which messages a request is about. Tracking, the queue and kept messages are all searched by these conditions.

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use posthouse_runtime::search_words::SearchTerm;
use posthouse_smtp::mail::{AddressFilter, Domain, decoded_words, subject_has};

use super::{TRACKING_RECORDS_MAX, TrackingEvent, TrackingEventKind, TrackingHead, TrackingRecord, TrackingStatus};
use crate::spool::{MessageId, MessageRecord, Recipient};

/// Conditions for a search. A message must meet all that are set.
#[derive(Clone, Debug, Default)]
pub struct TrackingFilter {
    pub id: Option<MessageId>,
    /// One of these messages; empty: any.
    pub ids: Vec<MessageId>,
    /// Only messages that wait in the queue, and pass this test.
    pub waiting: Option<IdTest>,
    /// The node that has accepted it, or taken it over.
    pub node: Option<String>,
    /// The `Message-ID`, with or without angle brackets.
    pub message_id: Option<String>,
    /// The sender, also as the device gave it.
    pub sender: Option<AddressFilter>,
    /// One of the recipients, also as the device gave it.
    pub recipient: Option<AddressFilter>,
    /// `recipient` means only a recipient's own address, and not the address that an alias has replaced.
    pub ignores_aliases: bool,
    /// The domain to which a recipient is delivered.
    pub domain: Option<Domain>,
    /// The device's address: first and last of a range.
    pub client: Option<(IpAddr, IpAddr)>,
    /// The receive connector.
    pub connector: Option<String>,
    /// The credential, in any case.
    pub user: Option<String>,
    /// The SMTP session.
    pub session_id: Option<String>,
    /// Part of the `Subject`, in any case.
    pub subject: Option<String>,
    /// The message must have each of them.
    pub words: Vec<AnyPart>,
    pub device: Option<DevicePart>,
    /// Only messages that reports count: not the non-delivery reports and alerts of the cluster.
    pub is_counted: bool,
    pub end: Option<RecipientEnd>,
    /// The current status.
    pub status: Option<TrackingStatus>,
    /// Only messages that have failed and are kept.
    pub is_kept: bool,
    /// Part of the reply with which a recipient was deferred or has failed, in lower case.
    pub error: Option<String>,
    /// Accepted at this time or later, in Unix milliseconds.
    pub since_ms: Option<i64>,
    /// Accepted before this time.
    pub before_ms: Option<i64>,
    /// Maximum number of messages, newest first; zero means 100.
    pub limit: usize,
}

impl TrackingFilter {
    pub(in crate::spool) fn limit(&self) -> usize {
        if self.limit == 0 { 100 } else { self.limit.min(TRACKING_RECORDS_MAX) }
    }

    /// The longest text that each matching head has in its JSON, in lower case.
    pub(super) fn needle(&self) -> String {
        let addresses =
            [&self.sender, &self.recipient].into_iter().flatten().map(|address| address.as_str().to_owned());
        let client = self.client.filter(|(first, last)| first == last).map(|(address, _)| address.to_string());
        let texts = [&self.message_id, &self.user, &self.session_id, &self.connector, &self.subject];
        let all: Vec<String> = texts.into_iter().flatten().cloned().chain(addresses).chain(client).collect();
        longest_plain(&all)
    }

    /// Whether it selects messages that wait or are kept. Only the queues know which do.
    #[must_use]
    pub fn is_about_queues(&self) -> bool {
        self.is_kept
            || self.waiting.is_some()
            || matches!(self.status, Some(TrackingStatus::Queued | TrackingStatus::Deferred))
    }

    /// Whether a reply meets the condition about errors.
    #[must_use]
    pub fn matches_error(&self, reply: &str) -> bool {
        self.error.as_ref().is_none_or(|part| reply.to_lowercase().contains(part))
    }

    /// Whether a message meets the conditions that its head cannot decide.
    pub(super) fn matches_steps(&self, record: &TrackingRecord) -> bool {
        let is_error =
            |one: &TrackingEvent| one.event != TrackingEventKind::Delivered && self.matches_error(&one.reply);
        let has_end = |end: &RecipientEnd| {
            record.events.iter().filter(|event| end.is(event)).any(|event| {
                end.took_ms.contains(&u64::try_from(event.at_ms.saturating_sub(record.received_at_ms)).unwrap_or(0))
                    && self.domain.as_ref().is_none_or(|wanted| is_at(&event.recipient, wanted))
            })
        };
        self.matches_status(record)
            && (self.error.is_none() || record.events.iter().any(is_error))
            && self.end.as_ref().is_none_or(has_end)
    }

    pub(super) fn matches_status(&self, record: &TrackingRecord) -> bool {
        self.status.is_none_or(|wanted| wanted == record.status) && (record.is_kept || !self.is_kept)
    }

    /// Whether the head meets the conditions. The status is known only from the steps.
    pub(in crate::spool) fn matches(&self, id: MessageId, head: &TrackingHead<'_>) -> bool {
        let same = |wanted: &Option<String>, found: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(found))
        };
        self.id.is_none_or(|wanted| wanted == id)
            && (self.ids.is_empty() || self.ids.contains(&id))
            && same(&self.node, &head.node)
            && self.domain.as_ref().is_none_or(|wanted| head.recipients.iter().any(|one| is_at(one, wanted)))
            && self.message_id.as_ref().is_none_or(|wanted| bare(wanted) == bare(&head.message_id))
            && self.sender.as_ref().is_none_or(|wanted| {
                wanted.means(&head.sender) || head.original_sender.as_ref().is_some_and(|one| wanted.means(one))
            })
            && self.recipient.as_ref().is_none_or(|wanted| {
                head.recipients
                    .iter()
                    .chain(&*head.original_recipients)
                    .chain(&*head.discarded)
                    .any(|one| wanted.means(one))
            })
            && self.subject.as_ref().is_none_or(|part| subject_has(&head.subject, part))
            && self.client.is_none_or(|(first, last)| {
                let ip = head.client_ip.to_canonical();
                ip.is_ipv4() == first.is_ipv4() && (first..=last).contains(&ip)
            })
            && self
                .user
                .as_ref()
                .is_none_or(|wanted| head.user.as_ref().is_some_and(|user| user.eq_ignore_ascii_case(wanted)))
            && same(&self.connector, &head.connector)
            && same(&self.session_id, &head.session_id)
            && self.since_ms.is_none_or(|since| head.received_at_ms >= since)
            && self.before_ms.is_none_or(|before| head.received_at_ms < before)
            && !(self.is_counted && head.session_id.is_empty())
            && self.device.as_ref().is_none_or(|wanted| wanted.is_in(head.client_ip, &head.helo))
            && self.words.iter().all(|word| word.is_in_head(head))
            && self.waiting.as_ref().is_none_or(|test| test.0(id))
    }

    /// Whether a message of `node` that waits or is kept meets the conditions, with a recipient that is still open.
    #[must_use]
    pub fn matches_record(&self, record: &MessageRecord, node: &str) -> bool {
        self.matches(record.id, &TrackingHead::of(record, node)) && record.open_recipients().any(|one| self.means(one))
    }

    /// Whether tracking cannot decide alone: only the record knows which recipients are still open, and why.
    pub(super) fn needs_record(&self) -> bool {
        self.is_about_queues() && (self.recipient.is_some() || self.domain.is_some() || self.error.is_some())
    }

    /// Whether one recipient meets all conditions about recipients.
    #[must_use]
    pub fn means(&self, recipient: &Recipient) -> bool {
        self.matches_recipient(recipient, !self.ignores_aliases)
    }

    /// The open recipients that are left out only because aliases are ignored.
    pub fn spared<'a>(&self, record: &'a MessageRecord) -> impl Iterator<Item = &'a Recipient> {
        record.open_recipients().filter(|recipient| !self.means(recipient) && self.matches_recipient(recipient, true))
    }

    fn matches_recipient(&self, recipient: &Recipient, with_aliases: bool) -> bool {
        let is_named = |wanted: &AddressFilter| {
            wanted.means(&recipient.path.text()) || with_aliases && recipient.named_as().any(|name| wanted.means(name))
        };
        self.recipient.as_ref().is_none_or(is_named)
            && self.domain.as_ref().is_none_or(|wanted| recipient.path.domain() == Some(wanted))
            && self.matches_error(&recipient.last_reply)
    }

    pub(in crate::spool) fn means_kept(&self, recipient: &Recipient) -> bool {
        recipient.is_kept && self.means(recipient)
    }
}

/// A term that may be anywhere in the names and addresses of a message.
#[derive(Clone, Debug)]
pub struct AnyPart {
    pub text: DevicePart,
    pub is_for_subjects: bool,
}

impl AnyPart {
    pub fn is_in<'a>(
        &self,
        device: IpAddr,
        helo: &str,
        subject: &str,
        mut names: impl Iterator<Item = &'a str>,
    ) -> bool {
        self.text.is_in(device, helo)
            || names.any(|name| self.text.part.is_in(name))
            || self.is_for_subjects && self.is_in_subject(subject)
    }

    fn is_in_subject(&self, subject: &str) -> bool {
        match self.text.part.as_part() {
            Some(part) => subject_has(subject, part),
            // Encoding adds numbers, as in `Invoice=203`.
            None if subject.contains("=?") => self.text.part.is_in(&decoded_words(subject)),
            None => self.text.part.is_in(subject),
        }
    }

    /// A `Message-ID` matches only as a whole, because a short word is in many of them by chance.
    #[must_use]
    pub fn is_message_id(&self, message_id: &str) -> bool {
        let text = self.text.part.longest();
        text.contains('@') && bare(message_id).eq_ignore_ascii_case(bare(text))
    }

    fn is_in_head(&self, head: &TrackingHead<'_>) -> bool {
        self.is_in(head.client_ip, &head.helo, &head.subject, head.names()) || self.is_message_id(&head.message_id)
    }

    /// As [`TrackingFilter::needle`], unless the last name of the device or an encoded subject matches.
    pub(super) fn needle(&self) -> String {
        longest_plain(&[self.text.part.longest().to_owned()])
    }
}

/// A text that may be in the address of a device, or in the name that it gave for a message.
#[derive(Clone, Debug)]
pub struct DevicePart {
    pub part: SearchTerm,
    /// The devices that have it in their address or their last name. They stand in if a record has no name.
    pub by_last_name: HashSet<IpAddr>,
}

impl DevicePart {
    #[must_use]
    pub fn is_in(&self, address: IpAddr, helo: &str) -> bool {
        let address = address.to_canonical();
        if helo.is_empty() {
            return self.by_last_name.contains(&address);
        }
        self.part.is_in(helo) || self.part.is_in(&address.to_string())
    }
}

/// A recipient was delivered, or has failed, within a period.
#[derive(Clone, Debug)]
pub struct RecipientEnd {
    pub is_delivery: bool,
    pub at_ms: Range<i64>,
    /// From the acceptance of the message.
    pub took_ms: RangeInclusive<u64>,
}

impl RecipientEnd {
    pub(super) fn is(&self, event: &TrackingEvent) -> bool {
        self.at_ms.contains(&event.at_ms) && self.kinds().contains(&event.event)
    }

    pub(super) fn kinds(&self) -> &'static [TrackingEventKind] {
        if self.is_delivery {
            &[TrackingEventKind::Delivered]
        } else {
            &[TrackingEventKind::Failed, TrackingEventKind::Expired]
        }
    }
}

fn longest_plain(all: &[String]) -> String {
    // JSON may escape other characters.
    let plain = all.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && !"@.-_".contains(c)));
    plain.max_by_key(|text| text.len()).unwrap_or_default().to_ascii_lowercase()
}

fn is_at(address: &str, wanted: &Domain) -> bool {
    address.rsplit_once('@').is_some_and(|(_, domain)| domain == wanted.as_str())
}

pub(super) fn bare(message_id: &str) -> &str {
    message_id.trim().trim_start_matches('<').trim_end_matches('>')
}

/// A condition that only the caller can decide, such as the state of a message in the queue.
#[derive(Clone)]
pub struct IdTest(pub Arc<dyn Fn(MessageId) -> bool + Send + Sync>);

impl fmt::Debug for IdTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdTest")
    }
}
