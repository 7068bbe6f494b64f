//! What the queue receives about each message that it has to deliver.

use std::net::IpAddr;

use posthouse_smtp::mail::{Domain, ForwardPath, ReversePath};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::record::{MessageRecord, Recipient, Redirect};
use crate::spool::MessageId;

/// A message to be queued: the part of its record that the queue keeps in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The message.
    pub id: MessageId,
    /// Size in bytes.
    pub size: u64,
    /// The sender; routes can depend on it.
    pub sender: ReversePath,
    /// The sender that the device gave, where the connector rewrote it. Administrators search for it.
    pub original_sender: Option<ReversePath>,
    /// The receive connector that accepted it.
    pub connector: String,
    /// The device's address.
    pub source: IpAddr,
    /// The credential that the device used.
    pub user: Option<String>,
    /// Whether an administrator holds it.
    pub held: bool,
    /// Whether another node may have a copy, and may take the message over.
    pub copy: CopyMark,
    /// The next hop that an administrator chose instead of the routes.
    pub redirect: Option<Redirect>,
    /// The domains of its pending recipients, each once.
    pub domains: Vec<PendingDomain>,
    /// Whether the client gave a recipient in another domain, as before an alias. Administrators search for it.
    pub has_other_domains: bool,
}

/// Whether another node may have a copy of a message. One that was accepted without a copy has none until the next
/// generation of copies: with a new connection, or when messages are sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyMark([u8; 3]);

impl CopyMark {
    /// There may be a copy.
    pub const POSSIBLE: Self = Self([0; 3]);
    /// There will be none.
    pub const NEVER: Self = Self([u8::MAX; 3]);

    /// There is none in this generation.
    pub(in crate::spool) fn none_in(generation: u32) -> Self {
        // Three bytes, because the queue has one for each message. After so many generations, no message is sure.
        match generation.saturating_add(1).to_be_bytes() {
            [0, mark @ ..] if mark != Self::NEVER.0 => Self(mark),
            _ => Self::POSSIBLE,
        }
    }

    pub(in crate::spool) fn may_exist(self, generation: u32) -> bool {
        self == Self::POSSIBLE || self != Self::NEVER && self != Self::none_in(generation)
    }
}

/// A message's pending recipients in one domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDomain {
    /// The domain; `None` for the bare `postmaster` (RFC 5321 §4.5.1).
    pub domain: Option<Domain>,
    /// When the first of them is due, in Unix milliseconds.
    pub due_ms: i64,
    /// Whether all of them wait because no next hop could be reached.
    pub unreached: bool,
    /// Whether a delay notice is still to be sent if one of them waits for long.
    pub delay_notice_pending: bool,
    pub recipients: RecipientsDigest,
}

/// Tells most sets of recipients apart. Two bytes, because the queue has one for each domain of each message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RecipientsDigest(u16);

impl RecipientsDigest {
    #[must_use]
    pub fn of(recipient: &ForwardPath) -> Self {
        let name = recipient.mailbox().map_or("", |mailbox| mailbox.local_part());
        let hash = xxh3_64(name.as_bytes()) ^ xxh3_64(recipient.filed_under().as_str().as_bytes()).rotate_left(16);
        let [low, high, ..] = hash.to_le_bytes();
        Self(u16::from_le_bytes([low, high]))
    }

    /// The digest of both sets, in any order.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl Arrival {
    pub(in crate::spool) fn of(record: &MessageRecord) -> Self {
        // Sorted, so that grouping thousands of recipients stays linear: this runs on the committer's thread.
        let mut pending: SmallVec<&Recipient, 4> = record.pending().map(|(_, recipient)| recipient).collect();
        pending.sort_by(|a, b| a.path.domain().cmp(&b.path.domain()));
        let mut domains: Vec<PendingDomain> = Vec::with_capacity(1);
        for recipient in pending {
            let domain = recipient.path.domain();
            let (due_ms, unreached) = (recipient.next_attempt_ms, recipient.unreached);
            let delay_notice_pending = record.delay_notice_pending(recipient);
            let recipients = RecipientsDigest::of(&recipient.path);
            match domains.last_mut().filter(|known| known.domain.as_ref() == domain) {
                Some(known) => {
                    (known.due_ms, known.unreached) = (due_ms.min(known.due_ms), unreached && known.unreached);
                    known.delay_notice_pending |= delay_notice_pending;
                    known.recipients = known.recipients.and(recipients);
                }
                None => domains.push(PendingDomain {
                    domain: domain.cloned(),
                    due_ms,
                    unreached,
                    delay_notice_pending,
                    recipients,
                }),
            }
        }
        Self {
            id: record.id,
            size: record.length,
            sender: record.reverse_path.clone(),
            original_sender: record.original_sender.clone(),
            connector: record.connector.clone(),
            source: record.source_addr,
            user: record.user.clone(),
            held: record.held.is_some(),
            copy: if record.wants_copy { CopyMark::POSSIBLE } else { CopyMark::NEVER },
            redirect: record.redirect.clone(),
            domains,
            has_other_domains: record.recipients.iter().any(is_named_in_other_domain),
        }
    }
}

fn is_named_in_other_domain(recipient: &Recipient) -> bool {
    let own = recipient.path.domain().map_or("", Domain::as_str);
    recipient.named_as().filter_map(|name| name.rsplit_once('@')).any(|(_, domain)| !domain.eq_ignore_ascii_case(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_without_a_copy_may_get_one_in_the_next_generation() {
        const LAST: u32 = 0xff_fffd;
        for generation in [0, 1, 255, 65_535, LAST - 1, LAST, LAST + 1, LAST + 2, LAST + 3, u32::MAX] {
            let mark = CopyMark::none_in(generation);
            assert_eq!(mark.may_exist(generation), generation > LAST, "{generation}");
            assert!(mark.may_exist(generation.wrapping_add(1)) && mark != CopyMark::NEVER, "{generation}");
            assert!(CopyMark::POSSIBLE.may_exist(generation) && !CopyMark::NEVER.may_exist(generation));
        }
    }
}
