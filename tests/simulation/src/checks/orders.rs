//! The check *orders*: what an administrator has decided about a message stays so. Also the part of *truth* about
//! queue commands.

use std::cell::Cell;

use posthouse_proto::v1;
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::true_ms;

use super::claims::{Check, fail};
use super::reach::{self, Effect, SETTLED_MS};
use super::{Arrival, Message, is_story_alone, message, messages, with_message};
use crate::journal;
use crate::outside::administrator::admin;
use crate::outside::next_hop;
use crate::world::World;

/// Before the calm, a message is deferred or held for so long, and for so long after an order.
const WAITS_MS: u64 = 30_000;
/// The newest messages stay deferred however old they are.
const WAITING_MIN: usize = 12;
/// Makes the other address of a recipient.
const ELSEWHERE: &str = ".elsewhere.example";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Hold,
    Release,
    Delete,
    Redirect,
    Bounce,
    Resend,
    /// With [`ELSEWHERE`] behind the address of its one failed recipient.
    ResendElsewhere,
    Purge,
}

#[derive(Clone, Copy)]
pub(super) struct Ordered {
    pub(super) order: Order,
    at_ms: u64,
    had_two_places: bool,
    /// It was acknowledged while both nodes were well, or in a story whose faults cannot undo it.
    is_binding: bool,
}

thread_local! {
    static ARE_RELEASED: Cell<bool> = const { Cell::new(false) };
}

impl Ordered {
    pub(super) fn deletes(self) -> bool {
        matches!(self.order, Order::Delete | Order::Purge)
    }

    pub(super) fn resent_ms(self) -> Option<u64> {
        matches!(self.order, Order::Resend | Order::ResendElsewhere).then_some(self.at_ms)
    }
}

/// Lets the next hop take old messages, so that the queues of a long run stay short.
pub(crate) fn let_old_messages_pass() {
    let is_old = |at_ms: u64| at_ms + WAITS_MS < true_ms();
    for message in messages().iter().rev().skip(WAITING_MIN) {
        if is_old(message.began_ms) && message.order.is_none_or(|order| is_old(order.at_ms)) {
            next_hop::let_pass(message.number);
        }
    }
}

/// Ends the old holds for the same reason. Returns the ids of their messages.
pub(crate) fn lift_old_holds() -> Vec<String> {
    let is_old = |order: Ordered, by_ms| order.order == Order::Hold && order.at_ms + by_ms < true_ms();
    let held = |by_ms| messages().into_iter().filter(move |one| one.order.is_some_and(|order| is_old(order, by_ms)));
    let mut ids = Vec::new();
    // Several at a time.
    for message in held(2 * WAITS_MS).next().into_iter().flat_map(|_| held(WAITS_MS)) {
        with_message(message.number, |message| message.order.iter_mut().for_each(|one| one.order = Order::Release));
        ids.extend(message.ids.iter().cloned());
    }
    ids
}

/// Chooses a message that waits or is kept on a machine. Returns its number and id.
pub(crate) fn begin(host: usize, order: Order, random: &mut Random) -> Option<(usize, String)> {
    let waiting = |message: &Message| {
        let is_about_failed = matches!(order, Order::Resend | Order::ResendElsewhere | Order::Purge);
        let is_meant =
            |one: &super::Record| if is_about_failed { one.is_failed } else { one.is_queued && !one.is_report };
        let (_, record) = message.records.iter().find(|(key, one)| key.0 == host && is_meant(one))?;
        let owed = message.owed();
        if order == Order::ResendElsewhere && owed.len() > 1 {
            return None;
        }
        let waits = !owed.is_empty() && (is_about_failed || !owed.into_iter().any(next_hop::takes));
        (waits && message.order.is_none()).then(|| (message.number, record.id.clone()))
    };
    let mut waiting: Vec<_> = messages().iter().filter_map(|message| waiting(message)).collect();
    let (number, id) = (!waiting.is_empty()).then(|| waiting.swap_remove(random.below(waiting.len())))?;
    journal::note_message(number, &format!("gets the order {order:?}"));
    with_message(number, |message| {
        let had_two_places = message.holders().len() == 2;
        message.order = Some(Ordered { order, at_ms: true_ms(), had_two_places, is_binding: false });
    });
    Some((number, id))
}

/// The failed recipient of a message, and its other address.
pub(crate) fn other_address(number: usize) -> (String, String) {
    let recipient = message(number).owed().concat();
    let other = format!("{recipient}{ELSEWHERE}");
    (recipient, other)
}

/// The recipient that an address stands for.
pub(super) fn recipient_of(address: &str) -> String {
    address.trim_end_matches(ELSEWHERE).to_owned()
}

pub(crate) fn acknowledged(number: usize) {
    let since_ms = true_ms().saturating_sub(SETTLED_MS);
    let is_settled = !reach::is_disturbed_since(since_ms, &[]);
    with_message(number, |message| {
        message.order.iter_mut().for_each(|one| one.is_binding = one.had_two_places && is_settled || is_story_alone());
    });
}

/// A quota holds a message from its first write on, so every copy has the hold.
pub(super) fn held_by_quota(message: &mut Message) {
    journal::count("messages that a quota holds", 1);
    message.order = Some(Ordered { order: Order::Hold, at_ms: true_ms(), had_two_places: true, is_binding: true });
}

/// A message that has failed is sent again as a new message, by the routes.
pub(super) fn end_redirect(message: &mut Message) {
    if let Some(ordered) = message.order.as_mut().filter(|one| one.order == Order::Redirect) {
        ordered.order = Order::Release;
    }
}

pub(crate) fn all_are_released() {
    ARE_RELEASED.set(true);
}

pub(crate) fn are_released() -> bool {
    ARE_RELEASED.get()
}

pub(super) fn on_arrival(number: usize, arrival: &Arrival) {
    let (message, is_elsewhere) = (message(number), arrival.recipients.iter().any(|one| one.ends_with(ELSEWHERE)));
    if is_elsewhere {
        journal::count("messages that arrived at another address", 1);
    }
    let was_ordered = message.order.is_some_and(|one| one.order == Order::ResendElsewhere);
    if is_elsewhere && !was_ordered {
        fail(Check::Intact, Some(number), "arrives at another address without an order");
    }
    let Some(Ordered { order, is_binding: true, .. }) = message.order else { return };
    let is_obeyed = match order {
        Order::Hold => ARE_RELEASED.get(),
        Order::Redirect => arrival.port == next_hop::OTHER_PORT,
        Order::Bounce => super::are_kept_sent(),
        Order::Resend | Order::Release => true,
        Order::ResendElsewhere => !arrival.recipients.iter().any(|one| one.ends_with(next_hop::NEVER)),
        Order::Delete | Order::Purge => false,
    };
    if is_obeyed {
        journal::count("orders that were seen to hold", 1);
    } else {
        fail(Check::Orders, Some(number), &format!("arrives against the order {order:?}"));
    }
}

/// While queues move as planned, `queue list` shows each message or says that some are moving.
pub(crate) async fn check_listing(world: &'static World) {
    use Effect::{BeginsAgain, FailsWrites, Forgets, Interrupts, InterruptsAll, Leaves};
    let (began_ms, effects) = (true_ms(), [Leaves, Interrupts, InterruptsAll, FailsWrites, Forgets, BeginsAgain]);
    let is_disturbed = || reach::any_since(began_ms.saturating_sub(3 * SETTLED_MS), &effects);
    if is_disturbed() {
        return;
    }
    let (before, request) = (messages(), v1::QueueRequest { limit: 1_000, ..Default::default() });
    let Ok(list) = admin!(world, &world.hosts[0], QueueList, request) else { return };
    if !list.arriving.is_empty() || !list.unreachable.is_empty() || is_disturbed() {
        return;
    }
    for (before, message) in before.iter().map(|before| (before, message(before.number))) {
        let is_there = |message: &Message| {
            let waits = |one: &&super::Record| {
                !one.is_report
                    && !one.is_quarantined
                    && one.kept_for.is_empty()
                    && one.place_for.iter().any(|to| !next_hop::takes(to))
            };
            message.records.values().find(waits).is_some() && message.order.is_none() && message.struck_ms.is_none()
        };
        let is_old = message.acknowledged_ms.is_some_and(|at_ms| at_ms + 1_000 < began_ms);
        if is_old
            && is_there(before)
            && is_there(&message)
            && list.messages.iter().all(|one| !message.ids.contains(&one.id))
        {
            fail(Check::Truth, Some(message.number), "is missing in queue list, which does not say that a queue moves");
        }
    }
}
