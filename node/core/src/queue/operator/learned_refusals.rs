//! What the next hops of this node refuse, as deliveries have shown: for `posthousectl explain` and `route refused`.

use posthouse_outbound::LearnedRefusal;
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::{Mailbox, Reply};
use tokio::time::Instant;

use crate::queue::handle::QueueHandle;

impl QueueHandle {
    /// The reply that a device gets for this recipient, because the next hops of `route` would refuse the message.
    #[must_use]
    pub fn next_hop_refusal(&self, route: &SendConnector, recipient: &Mailbox, size: Option<u64>) -> Option<Reply> {
        self.outbound().learned.refusal(route, recipient, size, Instant::now())
    }

    /// All refusals, or those of one route.
    #[must_use]
    pub fn learned_refusals(&self, route: Option<&str>) -> Vec<LearnedRefusal> {
        self.outbound().learned.refusals(route, Instant::now())
    }

    /// Forgets the refusals of a route, or of one recipient there. Returns their number.
    #[must_use]
    pub fn forget_refusals(&self, route: &str, recipient: Option<&str>) -> usize {
        self.outbound().learned.forget_route(route, recipient)
    }
}
