//! Why messages wait for a next hop that refuses them for a reason of ours: our speed, our quota, our account.

use std::sync::Arc;

use posthouse_smtp::mail::HopName;

/// The next hop, and what its reply means in a few words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct Refusal {
    next_hop: Arc<str>,
    reason: &'static str,
}

impl Refusal {
    /// `next_hop` as in tracking: `host:port [address]`. The address is left out, because a provider has many.
    pub(in crate::queue) fn new(next_hop: &str, reason: &'static str) -> Self {
        Self { next_hop: HopName::parse(next_hop).host_and_port.into(), reason }
    }

    pub(in crate::queue) fn reason(&self) -> &'static str {
        self.reason
    }

    /// `host:port: reason; details`, from which `status` takes the parts before the details.
    pub(in crate::queue) fn with_details(&self, details: &str) -> String {
        format!("{}: {}; {details}", self.next_hop, self.reason)
    }
}
