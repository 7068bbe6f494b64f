//! Adds up what several nodes, or several pages, say about a change of the queue.

use crate::v1::{QueueChangeReply, RuleHold};

const SPARED_ADDRESSES_MAX: usize = 10;

impl QueueChangeReply {
    /// Adds `count` recipients that were left alone. The alphabetically first addresses are kept, each once.
    pub fn add_spared(&mut self, count: u64, addresses: Vec<String>) {
        self.spared += count;
        self.spared_addresses.extend(addresses);
        self.spared_addresses.sort_unstable();
        self.spared_addresses.dedup();
        self.spared_addresses.truncate(SPARED_ADDRESSES_MAX);
    }
}

/// Adds `more` to `sum`, which has each rule once.
pub fn add_holds(sum: &mut Vec<RuleHold>, more: impl IntoIterator<Item = RuleHold>) {
    for hold in more {
        match sum.iter_mut().find(|known| known.rule == hold.rule) {
            Some(known) => known.messages += hold.messages,
            None => sum.push(hold),
        }
    }
}
