//! Routes whose smart hosts refuse messages, for `status` and the metrics.

use super::{DestinationId, Destinations};
use crate::queue::scheduling::failure_watch::FailureWatch;

/// What one node has seen of the smart hosts of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteTrouble {
    pub route: String,
    /// `host:port` of the last refusal.
    pub next_hop: String,
    pub reply: String,
    /// Why only probes are sent; `None` if messages are sent as usual.
    pub block: Option<&'static str>,
    /// Messages that are due.
    pub ready: u64,
    /// How many of the `recent` messages have failed.
    pub failed: u32,
    pub recent: u32,
}

impl Destinations {
    pub(in crate::queue) fn watch(&mut self, id: DestinationId) -> Option<&mut FailureWatch> {
        self.get_mut(id).map(|destination| &mut destination.watch)
    }

    /// The routes with smart hosts that are blocked, or whose messages have lately failed.
    pub(in crate::queue) fn troubles(&self, now_ms: i64) -> Vec<RouteTrouble> {
        let with_smart_hosts = self.by_key.iter().filter(|((_, mx_domain), _)| mx_domain.is_none());
        let troubles = with_smart_hosts.filter_map(|((route, _), id)| {
            let destination = self.get(*id)?;
            let ((next_hop, reply), (failed, recent)) = (destination.watch.last()?, destination.watch.recent(now_ms));
            let block = destination.pace.block_cause().map(|cause| cause.meaning().reason);
            let (route, next_hop, reply) = (route.clone()?, next_hop.to_owned(), reply.to_owned());
            let ready = destination.ready.len() as u64;
            (block.is_some() || failed > 0).then_some(RouteTrouble {
                route,
                next_hop,
                reply,
                block,
                ready,
                failed,
                recent,
            })
        });
        troubles.collect()
    }
}
