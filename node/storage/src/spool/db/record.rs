//! The stored record of a message: its envelope, where it came from, and the state of each recipient. Also the checksum
//! of its content.
//!
//! The field names of the serialized types are a storage format that released versions read.

use std::net::IpAddr;

use posthouse_policy::connector::ShadowPolicy;
use posthouse_smtp::mail::convert::TextForm;
use posthouse_smtp::mail::{
    BodyType, Domain, Envelope, EnvelopeRecipient, ForwardPath, Notify, OriginalRecipient, Ret, ReversePath, TlsDemand,
};
use serde::{Deserialize, Serialize};

use crate::spool::{MessageId, SpoolError};

/// First byte of a stored record. Other values are refused.
pub const RECORD_FORMAT: u8 = 1;
/// The epoch of a message that only its first node has owned.
pub const FIRST_EPOCH: u64 = 1;
/// Bytes of a reply that a record keeps: the longest reply line of RFC 5321 §4.5.3.1.5.
pub const REPLY_BYTES_MAX: usize = 512;
/// Bytes of a device's name that a record keeps: the longest domain name of RFC 5321 §4.5.3.1.2.
const HELO_BYTES_MAX: usize = 255;

/// A complete message as the session passes it to the spool.
#[derive(Clone, Debug)]
pub struct NewMessage {
    pub envelope: Envelope,
    /// The sender that the device gave, where the connector rewrote it.
    pub original_sender: Option<ReversePath>,
    /// The recipients that the device gave, and aliases have replaced.
    pub original_recipients: Vec<String>,
    /// The `Message-ID`, with angle brackets.
    pub message_id: String,
    /// The device's address, not that of the front.
    pub source_addr: IpAddr,
    /// The front that forwarded the connection.
    pub front: Option<String>,
    /// The receive connector that accepted it.
    pub connector: String,
    /// The SMTP session.
    pub session_id: String,
    /// The device's name from `EHLO` or `HELO`.
    pub helo: String,
    /// The credential that the device used.
    pub user: Option<String>,
    /// TLS version and cipher suite.
    pub tls: Option<String>,
    /// The `Subject` as written.
    pub subject: String,
    /// The address in `Sender`, or else in `From`, if it is not the sender of the envelope.
    pub header_sender: String,
    /// Whether a second node gets a copy before the client is answered.
    pub shadow: ShadowPolicy,
    /// Why the message is held from the beginning.
    pub held_by: Option<String>,
    /// Size of the stored message in bytes.
    pub size: u64,
    /// Time of acceptance in Unix milliseconds.
    pub received_at_ms: i64,
}

/// The record of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRecord {
    pub id: MessageId,
    /// The node that delivers it.
    pub owner: u64,
    /// Raised each time another node takes the message over.
    pub epoch: u64,
    /// The sender.
    pub reverse_path: ReversePath,
    /// The sender that the device gave, where the connector rewrote it. Shown to administrators; nothing is sent there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_sender: Option<ReversePath>,
    /// The recipients that the device gave, and aliases have replaced. Feature level 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub original_recipients: Vec<String>,
    /// The addresses that aliases have discarded. Feature level 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discarded: Vec<String>,
    /// All recipients in the order given, with their states.
    pub recipients: Vec<Recipient>,
    /// The declared body type.
    pub body: BodyType,
    /// What its lines are like. Without it, the content is read before delivery to find out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub form: Option<TextForm>,
    /// Whether the client asked for `SMTPUTF8` and the header needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub smtp_utf8: bool,
    /// `RET=` (RFC 3461 §4.3): how much of the message a non-delivery report returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ret: Option<Ret>,
    /// `ENVID=` (RFC 3461 §4.4), decoded: the sender's name for the message in reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub envid: Option<String>,
    /// What the sender demands of TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_demand: Option<TlsDemand>,
    /// The `Message-ID`.
    pub message_id: String,
    /// The device's address.
    pub source_addr: IpAddr,
    /// The front that forwarded the connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub front: Option<String>,
    /// The receive connector; `dsn` for our own notifications.
    pub connector: String,
    /// The SMTP session.
    pub session_id: String,
    /// The device's name from `EHLO` or `HELO`. Records from before 0.5.0 lack it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub helo: String,
    /// The credential that the device used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The `Subject`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// The address in `Sender`, or else in `From`, if it is not the sender of the envelope.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub header_sender: String,
    /// Time of acceptance in Unix milliseconds.
    pub received_at_ms: i64,
    /// Size of the content in bytes.
    pub length: u64,
    /// Number of stored chunks.
    pub chunks: u32,
    /// Checksum of the content in hexadecimal: XXH3 with 128 bits, or SHA-256 in records of earlier versions.
    pub checksum: String,
    /// Number of tracking events; there is a limit per message.
    #[serde(default, skip_serializing_if = "is_default")]
    pub events: u16,
    /// How often it crashed a delivery worker.
    #[serde(default, skip_serializing_if = "is_default")]
    pub crashes: u32,
    /// Set while an administrator or a quota holds the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<Held>,
    /// The next hop that an administrator chose instead of the routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,
    /// Whether a second node should have a copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wants_copy: bool,
    /// Since when no recipient is pending and the message is kept for those that have failed, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_since_ms: Option<i64>,
    /// The messages that have taken its place for some recipients, and are not known to have ended: reports about
    /// recipients for which it is not kept, and the messages as which it was sent again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replacements: Vec<MessageId>,
    /// The message of which the cluster has made this message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
    /// Of a message that was sent again: the other recipients of its parents, which no alias may add again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_recipients: Vec<String>,
    /// Whether it came to its owner by a takeover or a move. It does not count towards that node's own kept messages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_taken_over: bool,
    /// Whether a non-delivery report about it was delivered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_reported: bool,
}

/// How the cluster has made a message of another message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Parent {
    /// As a non-delivery report.
    ReportOf(MessageId),
    /// By sending the content again.
    ResendOf(MessageId),
}

/// Default values are not written, so the record of a new message is short.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Who holds a message, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Since when, in Unix milliseconds.
    pub at_ms: i64,
    /// The administrator, and the reason given.
    pub by: String,
}

/// A next hop that an administrator chose for a message instead of its routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Redirect {
    /// `host:port` of the next hop; empty to follow the routes again.
    pub to: String,
    /// The recipient domains concerned; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<Domain>,
    /// Since when, in Unix milliseconds.
    pub at_ms: i64,
    /// The administrator, and the reason given.
    pub by: String,
    /// Earlier redirects that still apply to other domains, newest first. Their own `before` is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<Self>,
}

impl Redirect {
    /// The next hop for recipients in `domain`; `None` to follow the routes.
    #[must_use]
    pub fn next_hop_of(&self, domain: &Domain) -> Option<&str> {
        let is_about = |one: &&Self| one.domains.is_empty() || one.domains.contains(domain);
        let newest = std::iter::once(self).chain(&self.before).find(is_about);
        newest.map(|one| one.to.as_str()).filter(|to| !to.is_empty())
    }

    /// Whether `before` already has the same effect.
    pub fn changes_nothing(&self, before: Option<&Self>) -> bool {
        let Some(before) = before else { return self.to.is_empty() };
        let to = Some(self.to.as_str()).filter(|to| !to.is_empty());
        if self.domains.is_empty() {
            return before.before.is_empty() && before.domains.is_empty() && before.to == self.to;
        }
        self.domains.iter().all(|domain| before.next_hop_of(domain) == to)
    }

    /// Merges this redirect with the earlier ones. `None` if all recipients follow the routes again.
    pub fn after(mut self, before: Option<&Self>) -> Option<Self> {
        let mut all: Vec<Self> =
            before.into_iter().flat_map(|one| std::iter::once(one).chain(&one.before)).cloned().collect();
        all.retain_mut(|old| {
            let is_about_all = old.domains.is_empty();
            old.domains.retain(|domain| !self.domains.contains(domain));
            old.before.clear();
            !self.domains.is_empty() && (is_about_all || !old.domains.is_empty())
        });
        // An entry "follow the routes" is only needed to override an older redirect of all domains.
        if !self.to.is_empty() || all.iter().any(|old| old.domains.is_empty()) {
            self.before = all;
            return Some(self);
        }
        let mut all = all.into_iter();
        let newest = all.next()?;
        Some(Self { before: all.collect(), ..newest })
    }
}

/// A recipient and its delivery state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    pub path: ForwardPath,
    #[serde(default, skip_serializing_if = "is_default")]
    pub state: RecipientState,
    /// Delivery attempts so far.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: u32,
    /// Time of the next attempt in Unix milliseconds; zero for at once.
    #[serde(default, skip_serializing_if = "is_default")]
    pub next_attempt_ms: i64,
    /// Whether it waits because no next hop could be reached.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreached: bool,
    /// Whether the sender received a delay notice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delay_reported: bool,
    /// The last reply as one line of at most [`REPLY_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub last_reply: String,
    /// `NOTIFY=` (RFC 3461 §4.1): which notifications the sender wants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notify: Option<Notify>,
    /// `ORCPT=` (RFC 3461 §4.2): the address that the sender originally used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orcpt: Option<OriginalRecipient>,
    /// The recipients of the client that aliases have replaced by this address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub originals: Vec<String>,
    /// Whether it has failed, and the message is kept so that it can be sent again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_kept: bool,
}

impl Recipient {
    /// What the client has named in its place. Records of 0.3.0 have only `ORCPT`, which a client can also set itself:
    /// [`MessageRecord::original_recipients`] tells the two apart.
    pub(in crate::spool) fn named_as(&self) -> impl Iterator<Item = &String> {
        self.originals.iter().chain(self.orcpt.iter().filter(|_| self.originals.is_empty()).map(|orcpt| &orcpt.address))
    }
}

/// Whether a recipient has the message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecipientState {
    /// Not delivered yet.
    #[default]
    Pending,
    /// A next hop accepted the message for it.
    Delivered,
    /// Delivery failed permanently.
    Failed,
}

/// Why a stored record cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::spool) enum RecordError {
    #[error("record is empty")]
    Empty,
    /// Written by a newer version.
    #[error("record format {0} is not known to this version")]
    Format(u8),
    #[error("record cannot be decoded: {0}")]
    Decode(String),
}

impl MessageRecord {
    /// Creates the record of a new message.
    pub(in crate::spool) fn new(id: MessageId, (owner, epoch): (u64, u64), new: NewMessage, sum: BodyDigest) -> Self {
        let pending = |EnvelopeRecipient { path, notify, orcpt, originals }| Recipient {
            originals,
            path,
            notify,
            orcpt,
            state: RecipientState::Pending,
            attempts: 0,
            next_attempt_ms: 0,
            unreached: false,
            delay_reported: false,
            last_reply: String::new(),
            is_kept: false,
        };
        let mut helo = new.helo;
        helo.truncate(cut(&helo, HELO_BYTES_MAX).len());
        Self {
            id,
            owner,
            epoch,
            reverse_path: new.envelope.reverse_path,
            original_sender: new.original_sender,
            original_recipients: new.original_recipients,
            recipients: new.envelope.recipients.into_iter().map(pending).collect(),
            discarded: new.envelope.discarded,
            body: new.envelope.body,
            form: None,
            smtp_utf8: new.envelope.smtp_utf8,
            ret: new.envelope.ret,
            envid: new.envelope.envid,
            tls_demand: new.envelope.tls_demand,
            message_id: new.message_id,
            source_addr: new.source_addr,
            front: new.front,
            connector: new.connector,
            session_id: new.session_id,
            helo,
            user: new.user,
            subject: new.subject,
            header_sender: new.header_sender,
            received_at_ms: new.received_at_ms,
            length: sum.length,
            chunks: sum.chunks,
            checksum: sum.checksum,
            events: 0,
            crashes: 0,
            held: new.held_by.map(|by| Held { at_ms: new.received_at_ms, by }),
            redirect: None,
            wants_copy: new.shadow != ShadowPolicy::Off,
            kept_since_ms: None,
            replacements: Vec::new(),
            parent: None,
            earlier_recipients: Vec::new(),
            is_taken_over: false,
            is_reported: false,
        }
    }

    /// The pending recipients with their indexes.
    pub fn pending(&self) -> impl Iterator<Item = (usize, &Recipient)> {
        self.recipients.iter().enumerate().filter(|(_, recipient)| recipient.state == RecipientState::Pending)
    }

    /// The pending recipients, or of a kept message the recipients for which it is kept.
    pub fn open_recipients(&self) -> impl Iterator<Item = &Recipient> {
        self.recipients
            .iter()
            .filter(|one| if self.kept_since_ms.is_some() { one.is_kept } else { one.state == RecipientState::Pending })
    }

    /// Whether a delay notice is still to be sent if `recipient` waits for long.
    #[must_use]
    pub fn delay_notice_pending(&self, recipient: &Recipient) -> bool {
        self.reverse_path.mailbox().is_some() && !recipient.delay_reported && Notify::wants_delay(recipient.notify)
    }

    /// Whether a report about it may have been queued.
    pub(in crate::spool) fn has_failed_recipient(&self) -> bool {
        self.recipients.iter().any(|recipient| recipient.state == RecipientState::Failed)
    }

    /// Whether no recipient is pending.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.pending().next().is_none()
    }

    /// Whether the message is finished, and is not kept either.
    pub(in crate::spool) fn has_ended(&self) -> bool {
        self.is_finished() && self.kept_since_ms.is_none()
    }

    /// The stored form: the format byte, then JSON.
    pub(in crate::spool) fn encode(&self) -> Result<Vec<u8>, RecordError> {
        let mut out = Vec::with_capacity(1024);
        out.push(RECORD_FORMAT);
        serde_json::to_writer(&mut out, self).map_err(|error| RecordError::Decode(error.to_string()))?;
        Ok(out)
    }

    /// [`MessageRecord::encode`] with the spool's error.
    pub(in crate::spool) fn stored(&self) -> Result<Vec<u8>, SpoolError> {
        self.encode().map_err(|error| SpoolError::Encode(error.to_string()))
    }

    /// Reads what [`MessageRecord::encode`] wrote.
    ///
    /// # Errors
    /// When the format is unknown or the bytes are damaged.
    pub(in crate::spool) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        match bytes.split_first() {
            None => Err(RecordError::Empty),
            Some((&RECORD_FORMAT, json)) => {
                serde_json::from_slice(json).map_err(|error| RecordError::Decode(error.to_string()))
            }
            Some((other, _)) => Err(RecordError::Format(*other)),
        }
    }
}

/// Size, chunk count and checksum of a message's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::spool) struct BodyDigest {
    pub(in crate::spool) length: u64,
    pub(in crate::spool) chunks: u32,
    pub(in crate::spool) checksum: String,
}

/// Computes size and checksum of content that passes through. XXH3 finds damage and mixed-up chunks. It does not
/// protect against forgery, but who can change the content can also change a checksum beside it. SHA-256 took more
/// processor time than everything else that is done with a message of 100 KiB.
pub(in crate::spool) struct BodyHasher {
    sum: HashState,
    length: u64,
}

enum HashState {
    /// No content yet. Most messages have one chunk, which is hashed in one call.
    Nothing,
    /// Boxed to keep idle sessions small.
    Xxh3(Box<xxhash_rust::xxh3::Xxh3>),
    /// For messages that an earlier version stored.
    Sha256(aws_lc_rs::digest::Context),
}

/// Length of a SHA-256 checksum in hexadecimal.
const SHA256_DIGITS: usize = 64;

impl BodyHasher {
    pub(in crate::spool) fn new() -> Self {
        Self { sum: HashState::Nothing, length: 0 }
    }

    /// A hasher of the same kind as made `checksum`.
    pub(in crate::spool) fn like(checksum: &str) -> Self {
        if checksum.len() == SHA256_DIGITS {
            return Self {
                sum: HashState::Sha256(aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256)),
                length: 0,
            };
        }
        Self::new()
    }

    pub(in crate::spool) fn add(&mut self, bytes: &[u8]) {
        if matches!(self.sum, HashState::Nothing) {
            self.sum = HashState::Xxh3(Box::default());
        }
        match &mut self.sum {
            HashState::Nothing => {}
            HashState::Xxh3(state) => state.update(bytes),
            HashState::Sha256(context) => context.update(bytes),
        }
        self.length = self.length.saturating_add(bytes.len() as u64);
    }

    pub(in crate::spool) fn length(&self) -> u64 {
        self.length
    }

    /// Adds the last bytes and returns the result.
    pub(in crate::spool) fn finish_with(mut self, last: &[u8], chunks: u32) -> BodyDigest {
        if matches!(self.sum, HashState::Nothing) {
            let checksum = hex(&xxhash_rust::xxh3::xxh3_128(last).to_be_bytes());
            return BodyDigest { length: last.len() as u64, chunks, checksum };
        }
        self.add(last);
        self.finish(chunks)
    }

    pub(in crate::spool) fn finish(self, chunks: u32) -> BodyDigest {
        let checksum = match self.sum {
            HashState::Nothing => return self.finish_with(&[], chunks),
            HashState::Xxh3(state) => hex(&state.digest128().to_be_bytes()),
            HashState::Sha256(context) => hex(context.finish().as_ref()),
        };
        BodyDigest { length: self.length, chunks, checksum }
    }
}

fn hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        text.push(digit(byte >> 4));
        text.push(digit(byte & 15));
    }
    text
}

/// Cuts `text` to at most `max` bytes, at a character boundary.
pub fn cut(text: &str, max: usize) -> &str {
    if text.len() <= max {
        return text;
    }
    let mut end = max;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_record_format_is_refused() {
        assert_eq!(MessageRecord::decode(&[]), Err(RecordError::Empty));
        assert_eq!(MessageRecord::decode(&[9, b'{', b'}']), Err(RecordError::Format(9)));
        assert!(matches!(MessageRecord::decode(b"\x01{"), Err(RecordError::Decode(_))));
    }

    #[test]
    fn a_record_without_dsn_parameters_is_read() {
        let old = br#"{"id":"0000000000001","owner":1,"epoch":1,"reverse_path":"a@x.example",
            "recipients":[{"path":"b@y.example"}],"body":"eight_bit_mime","message_id":"<m@x>",
            "source_addr":"192.0.2.7","connector":"c","session_id":"s","received_at_ms":1,"length":2,"chunks":1,
            "checksum":""}"#;
        let record = MessageRecord::decode(&[&[RECORD_FORMAT], &old[..]].concat()).unwrap();
        assert!(!record.smtp_utf8 && record.ret.is_none() && record.envid.is_none());
        assert!(record.recipients[0].notify.is_none() && record.recipients[0].orcpt.is_none());
        assert!(
            record.tls_demand.is_none() && !String::from_utf8(record.encode().unwrap()).unwrap().contains("tls_demand")
        );
        let mut current = record;
        current.ret = Some(Ret::Headers);
        current.envid = Some("QQ 1".to_owned());
        current.smtp_utf8 = true;
        current.tls_demand = Some(TlsDemand::Waived);
        current.recipients[0].notify = Some(Notify::NEVER);
        current.recipients[0].orcpt = OriginalRecipient::parse("rfc822;c@y.example", false).ok();
        assert_eq!(MessageRecord::decode(&current.encode().unwrap()).unwrap(), current);
    }

    #[test]
    fn the_newest_redirect_of_a_domain_applies() {
        let domain = |name: &str| Domain::parse(name).unwrap();
        let mut now: Option<Redirect> = None;
        // Each redirect, and where the domains a, b and c go after it.
        for (to, domains, goes) in [
            ("h1", &["a.example"][..], ["h1", "", ""]),
            ("h2", &["b.example"], ["h1", "h2", ""]),
            ("", &["a.example"], ["", "h2", ""]),
            ("h3", &[], ["h3", "h3", "h3"]),
            ("h1", &["a.example", "b.example"], ["h1", "h1", "h3"]),
            ("", &["b.example", "c.example"], ["h1", "", ""]),
            ("h2", &["c.example"], ["h1", "", "h2"]),
            ("", &[], ["", "", ""]),
        ] {
            let redirect = Redirect {
                to: to.to_owned(),
                domains: domains.iter().map(|name| domain(name)).collect(),
                ..Redirect::default()
            };
            assert!(!redirect.changes_nothing(now.as_ref()), "{redirect:?}");
            now = redirect.clone().after(now.as_ref());
            assert!(redirect.changes_nothing(now.as_ref()), "{redirect:?}");
            let goes_now = ["a.example", "b.example", "c.example"]
                .map(|name| now.as_ref().and_then(|now| now.next_hop_of(&domain(name))).unwrap_or_default().to_owned());
            assert_eq!(goes_now, goes, "{now:?}");
        }
        assert_eq!(now, None);
        let old = br#"{"to":"h1:25","domains":["a.example"],"at_ms":1,"by":"admin"}"#;
        let old: Redirect = serde_json::from_slice(old).unwrap();
        assert_eq!(
            (old.next_hop_of(&domain("a.example")), old.next_hop_of(&domain("b.example"))),
            (Some("h1:25"), None)
        );
    }

    #[test]
    fn checksums_match_known_values() {
        let summed = |mut sum: BodyHasher, chunks: &[&[u8]]| {
            chunks.iter().for_each(|chunk| sum.add(chunk));
            sum.finish(1).checksum
        };
        // From `printf abc | xxh128sum` and `printf abc | sha256sum`.
        let (xxh3, sha256) =
            ("06b05ab6733a618578af5f94892f3950", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert_eq!(summed(BodyHasher::new(), &[b"abc"]), xxh3);
        assert_eq!(
            BodyHasher::new().finish_with(b"abc", 1),
            BodyDigest { length: 3, chunks: 1, checksum: xxh3.to_owned() }
        );
        assert_eq!(summed(BodyHasher::new(), &[]), summed(BodyHasher::new(), &[b""]));
        let mut begun = BodyHasher::new();
        begun.add(b"ab");
        assert_eq!(begun.finish_with(b"c", 2), BodyDigest { length: 3, chunks: 2, checksum: xxh3.to_owned() });
        assert_eq!(summed(BodyHasher::like(xxh3), &[b"a", b"", b"bc"]), xxh3);
        assert_eq!(summed(BodyHasher::like(sha256), &[b"a", b"bc"]), sha256);
    }

    #[test]
    fn text_is_cut_at_a_character_boundary() {
        assert_eq!(cut("grüße", 3), "gr");
        assert_eq!(cut("grüße", 4), "grü");
        assert_eq!(cut("abc", 10), "abc");
    }
}
