//! Why messages wait for a next hop that refuses them for a reason of ours: our speed, our quota, our account.

use std::sync::Arc;

use posthouse_outbound::{ReplyClass, ReplyMeaning};
use posthouse_smtp::mail::HopName;
use posthouse_smtp::smtp::client::FailedAttempt;

/// The next hop, and what its reply means in a few words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct Refusal {
    next_hop: Arc<str>,
    meaning: ReplyMeaning,
}

impl Refusal {
    /// `next_hop` as in tracking: `host:port [address]`. The address is left out, because a provider has many.
    pub(in crate::queue) fn new(next_hop: &str, meaning: ReplyMeaning) -> Self {
        Self { next_hop: HopName::parse(next_hop).host_and_port.into(), meaning }
    }

    pub(in crate::queue) fn meaning(&self) -> ReplyMeaning {
        self.meaning
    }

    pub(in crate::queue) fn is_about_speed(&self) -> bool {
        self.meaning.class == ReplyClass::SlowDown
    }

    /// The last error of a message that waits because of this refusal.
    pub(in crate::queue) fn with_details(&self, details: &str) -> String {
        FailedAttempt::write_refusal(&self.next_hop, self.meaning.reason, details)
    }
}
