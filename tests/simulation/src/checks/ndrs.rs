//! The checks *ndr* and *timely*: the sender is told of each recipient that has failed, and no message expires in a run.

use posthouse_simulated_machine::START_MS;

use super::claims::{Check, fail};
use super::orders::{self, Order};
use super::{Message, all_messages, message, with_message};
use crate::faults::DAY_MS;
use crate::journal;

/// The status of a recipient that has expired (RFC 3463 §3.5).
const EXPIRED: &str = "Status: 5.4.7";

/// The recipients that an NDR names as failed.
pub(super) fn failed_in(ndr: &str) -> Vec<String> {
    let blocks = ndr.split("Final-Recipient: rfc822;").skip(1).filter(|block| block.contains("Action: failed"));
    blocks.filter_map(|block| block.lines().next()).map(|address| orders::recipient_of(address.trim())).collect()
}

/// The next hop has taken an NDR.
pub(super) fn on_arrival(number: usize, from: &str, ndr: &str) {
    let failed = failed_in(ndr);
    journal::count("NDRs delivered", 1);
    journal::note_message(number, &format!("is reported by {from} as failed for {failed:?}"));
    with_message(number, |message| message.note_as_told(&failed));
    // docs/operations.md: a node that has reached no member since its start dates messages by its own clock.
    let is_dated_back = message(number).dated_ms < Some(START_MS - DAY_MS) && !super::is_story_alone();
    if ndr.contains(EXPIRED) && !is_dated_back {
        fail(Check::Timely, Some(number), "has expired, and no run lasts for days");
    }
}

/// The next hop has refused the sender of a message as the recipient of an NDR. The reply does not show which NDR of the
/// message that is.
pub(crate) fn on_refusal(number: usize) {
    journal::count("NDRs refused", 1);
    journal::note_message(number, "has an NDR that the next hop refuses");
    with_message(number, |message| {
        // The record that was sent may have been damaged since, so its copy counts too.
        let is_queued = |id: &str| message.records.values().any(|record| record.id == id && record.is_queued);
        let ndrs = message.records.values().filter(|record| record.is_report && is_queued(&record.id));
        let failed: Vec<String> = ndrs.flat_map(|record| record.tells_of.iter().cloned()).collect();
        message.note_as_told(&failed);
    });
}

/// A message and one of its failed recipients whose NDR has neither arrived nor been refused.
pub(crate) fn missing() -> Option<(usize, String)> {
    all_messages().iter().find_map(|message| Some((message.number, message.without_ndr()?.to_owned())))
}

impl Message {
    fn note_as_told(&mut self, failed: &[String]) {
        self.recipients.iter_mut().for_each(|one| one.is_reported |= failed.contains(&one.address));
    }

    fn without_ndr(&self) -> Option<&str> {
        let is_deleted = self.order.is_some_and(|ordered| ordered.order == Order::Delete);
        // durability.md: a message is lost with its only copy, and so is an NDR.
        if self.acknowledged_ms.is_none() || is_deleted || self.was_struck_alone {
            return None;
        }
        // The failure was lost with a disk, so the recipient gets another attempt.
        let waits = |to: &str| self.records.values().any(|one| one.is_queued && one.is_pending_for(to));
        let untold = self.recipients.iter().filter(|one| one.deliveries.is_empty() && !one.is_reported);
        untold.map(|one| one.address.as_str()).find(|to| self.failed.contains(*to) && !waits(to))
    }
}
