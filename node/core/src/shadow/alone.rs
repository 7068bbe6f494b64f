//! Delivery without a quorum, on the word of an administrator that the other nodes are off. It ends with the next quorum.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_runtime::clock::uptime_ms;

use super::{Shadows, Shared};

impl Shadows {
    /// Delivers messages of which other nodes have copies, until a quorum confirms this node's state again or the
    /// process ends. What another node has taken over by the state of the cluster stays with it.
    pub fn deliver_alone(&self) {
        tracing::warn!("an administrator lets this node deliver without a quorum, until it has one again");
        *self.shared.alone_since_ms() = Some(uptime_ms());
    }

    /// Whether this node delivers without fencing.
    #[must_use]
    pub fn delivers_alone(&self) -> bool {
        self.shared.is_alone()
    }
}

impl Shared {
    fn alone_since_ms(&self) -> MutexGuard<'_, Option<u64>> {
        self.alone_since_ms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_alone(&self) -> bool {
        self.alone_since_ms().is_some()
    }

    /// Ends the delivery without a quorum if a quorum has answered since the order: the other nodes are not off any more.
    pub(super) fn end_alone_after_quorum(&self, now_ms: u64, confirmed_ago: Duration) {
        let confirmed_ms = Duration::from_millis(now_ms).saturating_sub(confirmed_ago).as_millis();
        let ended = self.alone_since_ms().take_if(|since_ms| confirmed_ms > u128::from(*since_ms));
        if ended.is_some() {
            tracing::info!("this node has a quorum again, so deliver-alone has ended");
        }
    }
}
