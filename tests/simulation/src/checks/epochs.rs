//! The check *steady*: no node has its messages taken over again and again. Each takeover begins an epoch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use posthouse_runtime::tick::TICK;
use posthouse_simulated_machine::true_ms;

use crate::host;
use crate::journal::fail;

/// A node decides once in a tick. Sessions that end during a drain lead to a few takeovers in a row, and not to so many.
const EPOCHS_MAX: usize = 16;
const WINDOW_TICKS: u128 = 20;

thread_local! {
    /// The last ticks in which each machine has stored an epoch.
    static TICKS: RefCell<BTreeMap<usize, BTreeSet<u128>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Whether this machine has stored an epoch after that time.
pub(super) fn has_begun_since(host: usize, since_ms: u64) -> bool {
    let last = TICKS.with_borrow(|all| all.get(&host)?.last().copied());
    last.is_some_and(|tick| tick * TICK.as_millis() > u128::from(since_ms))
}

pub(super) fn on_write(host: usize) {
    let now = u128::from(true_ms()) / TICK.as_millis();
    let epochs = TICKS.with_borrow_mut(|all| {
        let ticks = all.entry(host).or_default();
        ticks.retain(|tick| tick + WINDOW_TICKS > now);
        ticks.insert(now);
        ticks.len()
    });
    if epochs > EPOCHS_MAX {
        fail("steady", None, &format!("the messages of {} are taken over again and again", host::name(host)));
    }
}
