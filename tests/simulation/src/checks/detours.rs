//! Connections that one node opens for another node, and the check *way*.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use posthouse_simulated_machine::true_ms;

use super::claims::{Check, fail};
use super::reach::{self, SETTLED_MS};
use super::{all_messages, message};
use crate::outside::next_hop::NOW;
use crate::{host, journal};

/// If a way out works, a message arrives within this time.
pub(crate) const ARRIVES_WITHIN_MS: u64 = 120_000;

thread_local! {
    /// For each such connection, by its own socket: the node whose mail it carries.
    static CARRIED: RefCell<BTreeMap<SocketAddr, usize>> = const { RefCell::new(BTreeMap::new()) };
}

/// The links between nodes are encrypted, so this is known from the log.
pub(crate) fn on_opened(socket: SocketAddr, for_node: &str) {
    journal::count("connections opened for another node", 1);
    let owner = (0..u8::MAX.into()).find(|number| host::name(*number) == for_node).expect("it is a node's name");
    CARRIED.with_borrow_mut(|carried| carried.insert(socket, owner));
}

/// The next hop has a new connection. Its port may have been used before.
pub(super) fn on_greeting(socket: SocketAddr) {
    CARRIED.with_borrow_mut(|carried| carried.remove(&socket));
}

/// The node whose mail a connection carries, unless that is the node that has opened it.
pub(crate) fn owner_of(socket: SocketAddr) -> Option<usize> {
    CARRIED.with_borrow(|carried| carried.get(&socket).copied())
}

/// Whether a fault may have held up or cut the detour of a message.
pub(super) fn may_be_disturbed(number: usize) -> bool {
    reach::is_disturbed_since(message(number).began_ms.saturating_sub(SETTLED_MS), &[])
}

/// The check *way* in its stories, while the next hop takes the mail of all nodes but one.
pub(crate) fn while_one_is_shut_out() {
    for message in all_messages() {
        let is_old = message.acknowledged_ms.is_some_and(|at_ms| true_ms() > at_ms + ARRIVES_WITHIN_MS);
        let mut owed = message.recipients.iter().filter(|one| one.address.ends_with(NOW) && one.deliveries.is_empty());
        if let Some(recipient) = owed.find(|one| is_old || message.failed.contains(&one.address)) {
            fail(
                Check::Way,
                Some(message.number),
                &format!("has not arrived for {}, and a way works", recipient.address),
            );
        }
    }
}
