//! The check *patient*: a message that must have two copies waits for the second copy, also while its node has no shadow.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use posthouse_simulated_machine::{net, true_ms};

use super::claims::{Check, fail};
use super::epochs;
use super::reach::{self, Effect};
use crate::host;

/// Ten seconds by a clock that is fast.
const WAIT_MIN_MS: u64 = 8_500;
/// An epoch is in force a moment after its write.
const EPOCH_DELAY_MS: u64 = 500;

thread_local! {
    /// The message of each connection of a device, and when the device has sent its end of mail data.
    static SENT: RefCell<BTreeMap<SocketAddr, (usize, u64)>> = const { RefCell::new(BTreeMap::new()) };
}

/// A device ends a message that must have two copies.
pub(crate) fn on_end_of_mail_data(number: usize, listener: SocketAddr, device: SocketAddr) {
    // A second member may join while the message is taken back.
    if host::number_of(listener.ip()).is_some_and(|host| !is_alone(host)) {
        SENT.with_borrow_mut(|sent| sent.insert(device, (number, true_ms())));
    }
}

fn is_alone(host: usize) -> bool {
    epochs::members_known_to(host).len() < 2
}

/// A node writes `451 4.4.0` on a connection to its socket `listener`.
pub(super) fn on_refused(host: usize, listener: SocketAddr, device: SocketAddr) {
    let Some((number, sent_ms)) = SENT.with_borrow_mut(|sent| sent.remove(&device)) else { return };
    let waited_ms = true_ms() - sent_ms;
    let is_stopping = !net::is_listening(listener);
    let is_taken_over = epochs::has_begun_since(host, sent_ms.saturating_sub(EPOCH_DELAY_MS));
    let is_unwanted = reach::any_since(super::message(number).began_ms, &[Effect::Uncopies]);
    let is_in_vain = is_stopping || is_taken_over || is_unwanted || is_alone(host);
    if waited_ms < WAIT_MIN_MS && !is_in_vain {
        let name = host::name(host);
        fail(
            Check::Patient,
            Some(number),
            &format!("is refused by {name} after {waited_ms} ms for want of a second copy"),
        );
    }
}
