//! What refused messages have in common.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use posthouse_smtp::mail::{Domain, ReversePath};
use posthouse_storage::spool::RecipientsDigest;

/// The client, sender and recipients of one or more messages; `None` where they differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::queue) struct MailScope {
    pub(in crate::queue) client: Option<IpAddr>,
    pub(in crate::queue) sender: Option<ReversePath>,
    pub(in crate::queue) domain: Option<Domain>,
    /// A hash that tells apart messages to several domains.
    pub(super) domains: Option<u64>,
    /// Whether the recipients are in the sender's domain. Providers have limits for mail to the outside alone.
    is_internal: Option<bool>,
    pub(super) recipients: Option<RecipientsDigest>,
}

impl MailScope {
    /// The scope of one message. It has no `domain` if its recipients are in several `domains`.
    pub(in crate::queue) fn of<'a>(
        client: IpAddr,
        sender: &ReversePath,
        domains: impl IntoIterator<Item = &'a Domain>,
        recipients: RecipientsDigest,
    ) -> Self {
        let (mut domain, mut hash) = (None, 0);
        for (place, one) in domains.into_iter().enumerate() {
            domain = (place == 0).then_some(one);
            hash ^= BuildHasherDefault::<DefaultHasher>::default().hash_one(one);
        }

        let own_domain = sender.mailbox().map(|mailbox| mailbox.domain());
        Self {
            // The cluster's own reports have no client.
            client: if sender.is_null() { None } else { Some(client) },
            sender: Some(sender.clone()),
            domain: domain.cloned(),
            domains: Some(hash),
            is_internal: domain.map(|domain| own_domain == Some(domain)),
            recipients: Some(recipients),
        }
    }

    /// The same client, sender and domain, to any recipients.
    pub(super) fn kind(&self) -> Self {
        Self { recipients: None, ..self.clone() }
    }

    pub(super) fn is_report(&self) -> bool {
        self.sender.as_ref().is_some_and(ReversePath::is_null)
    }

    pub(super) fn has_same_recipients(&self) -> bool {
        self.recipients.is_some()
    }

    /// The narrowest scope that contains both.
    pub(super) fn with(&self, other: &Self) -> Self {
        Self {
            client: common(&self.client, &other.client),
            sender: common(&self.sender, &other.sender),
            domain: common(&self.domain, &other.domain),
            domains: common(&self.domains, &other.domains),
            is_internal: common(&self.is_internal, &other.is_internal),
            recipients: common(&self.recipients, &other.recipients),
        }
    }

    pub(super) fn contains(&self, other: &Self) -> bool {
        self.contains_kind(other) && allows(&self.recipients, &other.recipients)
    }

    /// As [`MailScope::contains`], whatever the recipients.
    pub(super) fn contains_kind(&self, other: &Self) -> bool {
        allows(&self.client, &other.client)
            && allows(&self.sender, &other.sender)
            && allows(&self.domain, &other.domain)
            && allows(&self.is_internal, &other.is_internal)
    }
}

fn common<T: Clone + PartialEq>(one: &Option<T>, other: &Option<T>) -> Option<T> {
    if one == other { one.clone() } else { None }
}

fn allows<T: PartialEq>(wanted: &Option<T>, found: &Option<T>) -> bool {
    wanted.is_none() || wanted == found
}
