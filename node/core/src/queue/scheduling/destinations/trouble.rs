//! Routes whose smart hosts refuse messages, with their probes, and their facts for `status` and the metrics.

use posthouse_storage::spool::MessageId;

use super::{DestinationId, Destinations};
use crate::queue::scheduling::failure_watch::{FailureWatch, RefusedMail};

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
    pub refused: Vec<RefusedMail>,
}

impl Destinations {
    pub(in crate::queue) fn watch(&mut self, id: DestinationId) -> Option<&mut FailureWatch> {
        self.probing.insert(id);
        self.get_mut(id).map(|destination| &mut destination.watch)
    }

    /// A message does not wait for this destination any more.
    pub(in crate::queue) fn forget(&mut self, id: DestinationId, message: MessageId) {
        if let Some(destination) = self.get_mut(id) {
            destination.watch.forget(message);
        }
    }

    /// Passes the refused messages that are due as probes to `retry`, which returns whether it can send the message.
    pub(in crate::queue) fn probe_refused(
        &mut self,
        now_ms: i64,
        mut retry: impl FnMut(DestinationId, MessageId) -> bool,
    ) {
        for id in std::mem::take(&mut self.probing) {
            let Some(destination) = self.get_mut(id) else { continue };
            if let Some(next_ms) = destination.watch.probe(now_ms, &mut |message| retry(id, message)) {
                self.probing.insert(id);
                self.throttle_until(next_ms);
            }
        }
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
            let refused = destination.watch.refused(now_ms);
            (block.is_some() || failed > 0 || !refused.is_empty()).then_some(RouteTrouble {
                refused,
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
