//! What the next hops of this node refuse, as deliveries have shown: for `posthousectl explain` and `route refused`.

use posthouse_outbound::LearnedRefusal;
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Reply;
use tokio::time::Instant;

use crate::queue::handle::QueueHandle;

impl QueueHandle {
    /// The reply to a message of this size, if the next hops of `route` would refuse it.
    #[must_use]
    pub fn next_hop_refusal(&self, route: &SendConnector, size: u64) -> Option<Reply> {
        self.outbound().learned.size_refusal([route], size, Instant::now())
    }

    /// All refusals, or those of one route.
    #[must_use]
    pub fn learned_refusals(&self, route: Option<&str>) -> Vec<LearnedRefusal> {
        self.outbound().learned.refusals(route, Instant::now())
    }

    /// Forgets the limits of a route. Returns whether they refused messages.
    #[must_use]
    pub fn forget_refusal(&self, route: &str) -> bool {
        self.outbound().learned.forget_route(route)
    }
}
