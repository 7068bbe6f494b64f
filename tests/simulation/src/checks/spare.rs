//! Which places the messages can spare. The fault model asks this before a fault destroys data.

use std::collections::BTreeSet;

use super::places;
use super::spool_format::Record;
use super::{Message, epochs, message, messages, reach, with_message};

/// Whether each message can do without its places on a machine.
pub(crate) fn has_spare_disk(host: usize) -> bool {
    note_recoveries();
    let leaving = reach::lacking_data(&[]);
    messages().iter().all(|message| message.can_spare(host, None, &leaving))
}

/// Whether a message can do without one record, of itself or of an NDR. Call [`note_recoveries`] first.
pub(crate) fn has_spare_record(number: usize, host: usize, id: u64) -> bool {
    message(number).can_spare(host, Some(id), &reach::lacking_data(&[]))
}

/// Whether a machine may have the last intact copy of a message although a signal has let it go: no node has read the
/// damage of the other copy, or that copy was lost after the answer.
pub(crate) fn may_have_last_copy(host: usize) -> bool {
    let is_at_risk = |message: &Message| {
        let holders = message.holders();
        let is_damaged = message.records.values().any(|record| record.is_damaged);
        message.has_had_two() && holders.contains(&host) && (holders.len() == 1 || is_damaged)
    };
    messages().iter().any(|message| is_at_risk(message))
}

/// Begins the count of a loss for the messages of a machine that leaves. Their records stay there, as leftovers.
pub(crate) fn note_leaving(host: usize) {
    for message in messages().iter().filter(|message| message.records.keys().any(|key| key.0 == host)) {
        with_message(message.number, |message| message.has_lost_copy = true);
    }
}

/// Ends the count of a loss for each message that has two copies again.
pub(crate) fn note_recoveries() {
    let leaving = reach::lacking_data(&[]);
    for message in messages().iter().filter(|message| message.has_lost_copy) {
        if message.has_two_copies(&leaving) {
            with_message(message.number, |message| message.has_lost_copy = false);
        }
    }
}

impl Message {
    pub(crate) fn has_had_two(&self) -> bool {
        self.wants_copy && self.ever.len() > 1
    }

    /// Whether a recipient or the sender still waits for this record.
    pub(super) fn needs(&self, record: &Record) -> bool {
        let is_untold = |to: &String| self.recipients.iter().any(|one| one.address == *to && !one.is_reported);
        record.tells_of.iter().any(is_untold) || self.awaited().iter().any(|to| record.is_place_for(to))
    }

    /// The recipients that are owed the message, or will be with its `250`.
    fn awaited(&self) -> Vec<&str> {
        match self.acknowledged_ms {
            Some(_) => self.owed(),
            None => self.recipients.iter().map(|one| one.address.as_str()).collect(),
        }
    }

    /// Without `id`, all its records on the machine are lost. The records on the machines in `leaving` are no places.
    fn can_spare(&self, host: usize, id: Option<u64>, leaving: &BTreeSet<usize>) -> bool {
        let is_met = |key: &(usize, u64)| key.0 == host && id.is_none_or(|id| id == key.1);
        let met = || self.records.iter().filter(|(key, record)| is_met(key) && self.needs(record));
        if !self.has_had_two() || met().next().is_none() {
            return true;
        }
        if self.has_lost_copy || self.records.keys().any(|key| key.0 != host && leaving.contains(&key.0)) {
            return self.has_two_copies(leaving);
        }

        let elsewhere = || self.records.iter().filter(|(key, _)| key.0 != host);
        let has_other_place = |to: &&str| elsewhere().any(|(_, other)| other.is_place_for(to));
        // A lost disk takes a failure together with its new NDR. Damage would leave the failure without the NDR.
        let has_twin = |id: u64| elsewhere().any(|(key, other)| key.1 == id && self.needs(other));
        let mut ndrs = met().filter(|(_, record)| record.is_report && !record.place_for.is_empty());
        let can_spare_ndrs = ndrs.all(|(key, ndr)| has_twin(key.1) || self.is_on_way_to_shadow(host, ndr));
        self.awaited().iter().all(has_other_place) && id.is_none_or(has_twin) && can_spare_ndrs
    }

    /// Whether the shadow of `host` has the message that `ndr` replaces. Only the shadow learns of an end together with the
    /// NDR. Another machine may learn of the end alone, and then its older record waits for an administrator.
    fn is_on_way_to_shadow(&self, host: usize, ndr: &Record) -> bool {
        let Some(shadow) = epochs::shadow_known_to(host, ndr.tenure.0) else { return false };
        ndr.is_queued && self.records.iter().any(|(key, copy)| key.0 == shadow && copy.copied_for.contains(&ndr.tenure))
    }

    /// Whether the message and its NDRs are whole on their owner and on that owner's shadow. A leftover is no copy.
    fn has_two_copies(&self, leaving: &BTreeSet<usize>) -> bool {
        let needed = || self.records.iter().filter(|(key, record)| self.needs(record) && !leaving.contains(&key.0));
        let is_copied = |id: u64| {
            let mut own = needed().filter(|(key, record)| key.1 == id && (record.is_queued || record.is_failed));
            own.any(|(&(owner, _), record)| {
                let Some(shadow) = epochs::shadow_known_to(owner, record.tenure.0) else { return false };
                needed().any(|(key, copy)| *key == (shadow, id) && copy.copied_for.contains(&record.tenure))
            })
        };
        let mut records = self.records.iter().filter(|(_, record)| self.needs(record));
        !places::is_recent(self.receipt_struck_ms) && records.all(|(key, _)| is_copied(key.1))
    }
}
