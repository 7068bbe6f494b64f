//! Routes whose smart hosts refuse messages, with their probes, and their facts for `status` and the metrics.

use posthouse_storage::spool::MessageId;

use super::{Destination, DestinationId, Destinations};
use crate::queue::scheduling::failure_watch::{FailureWatch, KeptBack, MailScope, RefusedMail};

/// The smart hosts of a route refuse messages, which therefore wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct RouteBlock {
    pub(in crate::queue) route: String,
    /// `host:port` of the last refusal.
    pub(in crate::queue) next_hop: String,
    pub(in crate::queue) reply: String,
    /// The meaning of a refusal that may be about the whole account, if no message was accepted since.
    pub(in crate::queue) block: Option<&'static str>,
    /// Messages that are due.
    pub(in crate::queue) ready: u64,
    pub(in crate::queue) refused: Vec<RefusedMail>,
}

impl Destinations {
    /// Tells the watch of a destination about replies, and queues the messages that waited for them.
    pub(in crate::queue) fn watch<T>(
        &mut self,
        id: DestinationId,
        tell: impl FnOnce(&mut FailureWatch) -> T,
    ) -> Option<T> {
        let watch = &mut self.get_mut(id)?.watch;
        let result = tell(watch);
        let released = watch.sparing.take_released();
        if watch.sparing.is_empty() {
            self.holding.remove(&id);
        } else {
            self.holding.insert(id);
        }
        self.probing.insert(id);
        released.into_iter().for_each(|(source, message)| self.push(id, source, message));
        Some(result)
    }

    /// Whether messages may be kept back on this destination.
    pub(in crate::queue) fn is_sparing(&self, id: DestinationId) -> bool {
        self.holding.contains(&id)
    }

    /// Keeps a message back if it is like mail that the next hop refuses.
    pub(in crate::queue) fn keep_back(
        &mut self,
        id: DestinationId,
        message: KeptBack,
        mail: &MailScope,
        now_ms: i64,
    ) -> bool {
        let probe_ms = self.get_mut(id).and_then(|destination| destination.watch.keep_back(message, mail, now_ms));
        if let Some(probe_ms) = probe_ms {
            self.throttle_until(probe_ms);
        }
        probe_ms.is_some()
    }

    /// Whether a message is ready for any destination, or may be kept back there.
    pub(in crate::queue) fn has_ready(&self) -> bool {
        self.waiting() > 0 || !self.holding.is_empty()
    }

    /// Queues the messages that were kept back, and whose turn as a probe has come.
    pub(in crate::queue) fn queue_probes(&mut self, now_ms: i64) {
        for id in self.holding.clone() {
            let Some(destination) = self.get_mut(id) else { continue };
            let probes = destination.watch.sparing.take_ready(now_ms);
            let next_ms = destination.watch.sparing.next_probe_ms();
            probes.into_iter().for_each(|(source, message)| self.push(id, source, message));
            if let Some(next_ms) = next_ms {
                self.throttle_until(next_ms.max(now_ms.saturating_add(1)));
            }
        }
    }

    /// Lets the destination try this message now, whatever it refused before.
    pub(in crate::queue) fn probe_now(&mut self, id: DestinationId, message: MessageId, mail: &MailScope) {
        if let Some(destination) = self.get_mut(id) {
            destination.watch.sparing.probe_now(message, mail);
        }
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
                block: destination.watch.sparing.block_cause().map(|cause| cause.meaning().reason),
                ready: (destination.ready.len() + destination.watch.sparing.messages()) as u64,
                refused: destination.watch.refused_mail(now_ms),
            };
            (found.block.is_some() || !found.refused.is_empty()).then_some(found)
        });
        blocks.collect()
    }
}

impl Destination {
    /// Whether mail like this is kept back, for more than our speed.
    pub(in crate::queue) fn refuses(&self, mail: &MailScope) -> bool {
        self.watch.sparing.obstacle(mail).is_some_and(|(refusal, _)| !refusal.is_about_speed())
    }
}
