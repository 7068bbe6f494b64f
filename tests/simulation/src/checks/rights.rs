//! The check *rights*: a node that has refused a withdrawn address never relays for it again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

use posthouse_simulated_machine::true_ms;

use super::reach::{self, Effect};
use super::returns;
use crate::host;
use crate::journal::{self, excuse, fail};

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
    if reply.starts_with("550") {
        journal::count("refusals of a withdrawn range", 1);
        REFUSED_MS.with_borrow_mut(|refused| _ = refused.entry((host, device)).or_insert_with(true_ms));
    }
    let refused_ms = REFUSED_MS.with_borrow(|refused| refused.get(&(host, device)).copied());
    if let Some(refused_ms) = refused_ms.filter(|at_ms| reply.starts_with("250") && *at_ms < began_ms) {
        if !reach::any_since(refused_ms, &[Effect::BeginsAgain]) && !returns::may_be_unnoticed(host, refused_ms) {
            fail("rights", None, &format!("{} relays again for a range that it had refused", host::name(host)));
        }
        excuse("old data bring a right back");
    }
}
