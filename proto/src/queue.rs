//! Adds up what several nodes, or several pages, say about a change of the queue.

use crate::v1::RuleHold;

/// Adds `more` to `sum`, which has each rule once.
pub fn add_holds(sum: &mut Vec<RuleHold>, more: impl IntoIterator<Item = RuleHold>) {
    for hold in more {
        match sum.iter_mut().find(|known| known.rule == hold.rule) {
            Some(known) => known.messages += hold.messages,
            None => sum.push(hold),
        }
    }
}
