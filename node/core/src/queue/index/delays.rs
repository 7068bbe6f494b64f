//! Finds messages that have been ready for so long that their senders must be notified.

use posthouse_storage::spool::MessageId;

use super::{Job, QueueIndex};
use crate::queue::operator::search::PAGE_SCAN_MAX;
use crate::queue::{MessageState, QueueSettings};

/// Messages taken at a time. The report about each holds its header in memory.
const TAKEN_MAX: usize = 16;

impl QueueIndex {
    /// Takes messages out of the queue that are ready past their delay notification or expiry, from `from` on. Returns
    /// one job for each route of a message, and where to continue, if there may be more.
    ///
    /// An earlier check must have seen them ready before they expired: a message that was held for days, or whose node
    /// was off, is tried before it is given up.
    pub(in crate::queue) fn take_overdue(
        &mut self,
        from: MessageId,
        now_ms: i64,
        settings: &QueueSettings,
    ) -> (Vec<Job>, Option<MessageId>) {
        let mut jobs: Vec<Job> = Vec::new();
        // Usually all messages of a long queue wait for a retry, and none is ready.
        if !self.destinations.has_ready() {
            return (jobs, None);
        }
        let Self { messages, domains, destinations, counts, .. } = self;
        for (scanned, (&id, entry)) in messages.range_mut(from..).enumerate() {
            if scanned >= PAGE_SCAN_MAX || jobs.len() >= TAKEN_MAX {
                return (jobs, Some(id));
            }
            let (before, first) = (entry.state(), jobs.len());
            for part in entry.parts.iter_mut().filter(|part| part.state == MessageState::Ready) {
                let (Some(destination), Some(name)) = (destinations.get(part.destination), domains.get(part.domain))
                else {
                    continue;
                };
                let settings = settings.on(destination.route.as_deref());
                let accepted_ms = id.made_at_ms();
                let has_expired = now_ms >= settings.expires_at_ms(accepted_ms);
                let was_seen = part.seen_waiting;
                part.seen_waiting |= !has_expired;
                let is_overdue = has_expired || (part.delay_notice_pending && settings.is_delayed(accepted_ms, now_ms));
                if !(was_seen && is_overdue) {
                    continue;
                }
                part.state = MessageState::Active;
                let name = (**name).clone();
                match jobs[first..].iter_mut().find(|job| job.route == destination.route) {
                    Some(job) => job.domains.push(name),
                    None => jobs.push(Job::without_attempt(id, destination.route.clone(), vec![name], entry.copy)),
                }
            }
            counts[before as usize] -= 1;
            counts[entry.state() as usize] += 1;
        }
        (jobs, None)
    }

    /// The sender has had its delay notification about these domains, or wants none.
    pub(in crate::queue) fn delay_notice_sent(&mut self, job: &Job) {
        for name in &job.domains {
            if let Some(domain) = self.domains.id_of(name) {
                self.update_part(job.id, domain, |part| part.delay_notice_pending = false);
            }
        }
    }
}
