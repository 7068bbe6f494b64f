//! The check *rights*: a node that has refused a withdrawn range never relays for it again.

use std::cell::RefCell;
use std::collections::BTreeMap;

use posthouse_simulated_machine::true_ms;

use super::repeats;
use crate::host;
use crate::journal::{self, fail};

thread_local! {
    /// When each machine first refused.
    static REFUSED_MS: RefCell<BTreeMap<usize, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// The machine becomes another member.
pub(crate) fn forget(host: usize) {
    REFUSED_MS.with_borrow_mut(|refused| refused.remove(&host));
}

/// The reply to `RCPT TO` in a session that began at `began_ms`.
pub(crate) fn on_reply(host: usize, began_ms: u64, reply: &str) {
    if reply.starts_with("550") {
        journal::count("refusals of a withdrawn range", 1);
        REFUSED_MS.with_borrow_mut(|refused| _ = refused.entry(host).or_insert_with(true_ms));
    }
    let has_refused = REFUSED_MS.with_borrow(|refused| refused.get(&host).is_some_and(|at_ms| *at_ms < began_ms));
    if reply.starts_with("250") && has_refused {
        if !repeats::was_turned_back_since(0) {
            fail("rights", None, &format!("{} relays again for a range that it had refused", host::name(host)));
        }
        journal::count("excuse: old data bring a right back", 1);
    }
}
