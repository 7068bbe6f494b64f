//! What refused messages have in common.

use std::net::IpAddr;

use posthouse_smtp::mail::{Domain, ReversePath};

/// The client, sender and recipient domain of one or more messages; `None` where they differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MailScope {
    pub client: Option<IpAddr>,
    pub sender: Option<ReversePath>,
    pub domain: Option<Domain>,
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
