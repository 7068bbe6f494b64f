//! What refused messages have in common.

use std::net::IpAddr;

use posthouse_smtp::mail::{Domain, ReversePath};

/// The client, sender and recipient domain of one or more messages; `None` where they differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct MailScope {
    pub(in crate::queue) client: Option<IpAddr>,
    pub(in crate::queue) sender: Option<ReversePath>,
    pub(in crate::queue) domain: Option<Domain>,
}

impl MailScope {
    /// The narrowest scope that contains both.
    pub(super) fn with(&self, other: &Self) -> Self {
        Self {
            client: self.client.filter(|_| self.client == other.client),
            sender: self.sender.clone().filter(|_| self.sender == other.sender),
            domain: self.domain.clone().filter(|_| self.domain == other.domain),
        }
    }

    pub(super) fn contains(&self, other: &Self) -> bool {
        self.with(other) == *self
    }
}
