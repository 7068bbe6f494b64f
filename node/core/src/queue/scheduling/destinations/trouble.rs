//! Routes whose smart hosts refuse messages, with their probes, and their facts for `status` and the metrics.

use posthouse_storage::spool::MessageId;

use super::{DestinationId, Destinations};
use crate::queue::scheduling::failure_watch::{FailureWatch, RefusedMail};

/// The smart hosts of a route refuse messages, which therefore wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct RouteBlock {
    pub(in crate::queue) route: String,
    /// `host:port` of the last refusal.
    pub(in crate::queue) next_hop: String,
    pub(in crate::queue) reply: String,
    /// Why only probes are sent; `None` if messages are sent as usual.
    pub(in crate::queue) block: Option<&'static str>,
    /// Messages that are due.
    pub(in crate::queue) ready: u64,
    pub(in crate::queue) refused: Vec<RefusedMail>,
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

    /// The routes whose smart hosts refuse all messages, or some.
    pub(in crate::queue) fn blocks(&self, now_ms: i64) -> Vec<RouteBlock> {
        let with_smart_hosts = self.by_key.iter().filter(|((_, mx_domain), _)| mx_domain.is_none());
        let blocks = with_smart_hosts.filter_map(|((route, _), id)| {
            let destination = self.get(*id)?;
            let (next_hop, reply) = destination.watch.last()?;
            let found = RouteBlock {
                route: route.clone()?,
                next_hop: next_hop.to_owned(),
                reply: reply.to_owned(),
                block: destination.pace.block_cause().map(|cause| cause.meaning().reason),
                ready: destination.ready.len() as u64,
                refused: destination.watch.refused(now_ms),
            };
            (found.block.is_some() || !found.refused.is_empty()).then_some(found)
        });
        blocks.collect()
    }
}
