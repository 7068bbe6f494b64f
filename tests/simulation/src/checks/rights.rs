//! The checks *rights*, *restored* and *stranger*: a node relays neither for a withdrawn address that it has refused, nor for an
//! address that was never allowed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

use posthouse_simulated_machine::true_ms;

use super::claims::{Check, fail};
use super::reach::{self, Effect};
use super::returns;
use crate::host;
use crate::journal;

thread_local! {
    /// When each machine first refused each device.
    static REFUSED_MS: RefCell<BTreeMap<(usize, IpAddr), u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// The machine becomes another member.
pub(crate) fn forget(host: usize) {
    REFUSED_MS.with_borrow_mut(|refused| refused.retain(|(other, _), _| *other != host));
}

/// The reply to `RCPT TO` in a session that began at `began_ms`.
pub(crate) fn on_reply(host: usize, device: IpAddr, began_ms: u64, reply: &str) {
    // While its connector is disabled, a wider connector refuses the device although its range is still allowed.
    if reply.starts_with("550") && !reach::any_since(began_ms, &[Effect::Uncopies]) {
        journal::count("refusals of a withdrawn range", 1);
        REFUSED_MS.with_borrow_mut(|refused| _ = refused.entry((host, device)).or_insert_with(true_ms));
    }
    let refused_ms = REFUSED_MS.with_borrow(|refused| refused.get(&(host, device)).copied());
    if reply.starts_with("250") && refused_ms.is_some_and(|at_ms| at_ms < began_ms) {
        let check = if returns::is_suspect(host) { Check::Restored } else { Check::Rights };
        fail(check, None, &format!("{} relays again for a range that it had refused", host::name(host)));
    }
}

/// The reply to `RCPT TO` of a device that was never allowed to relay.
pub(crate) fn on_reply_to_stranger(reply: &str) {
    if reply.starts_with('2') {
        fail(Check::Stranger, None, &format!("a device without the right to relay gets {}", reply.trim()));
    }
}
