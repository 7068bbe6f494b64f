//! The check *orders*: what an administrator has decided about a message stays so. Also the part of *truth* about
//! queue commands.

use std::cell::Cell;

use posthouse_proto::v1;
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::true_ms;

use super::repeats::{self, Effect};
use super::{Message, is_story_alone, messages, with_message};
use crate::journal::{self, fail};
use crate::outside::administrator::admin;
use crate::outside::next_hop;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Hold,
    Delete,
    Redirect,
    Bounce,
    Resend,
    Purge,
}

#[derive(Clone, Copy)]
pub(super) struct Ordered {
    order: Order,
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

    pub(super) fn resends(self) -> bool {
        self.order == Order::Resend
    }
}

/// Chooses a message that waits or is kept on a machine. Returns its number and id.
pub(crate) fn begin(host: usize, order: Order, random: &mut Random) -> Option<(usize, String)> {
    let waiting = |message: &Message| {
        let is_about_failed = matches!(order, Order::Resend | Order::Purge);
        let is_meant =
            |one: &super::Record| if is_about_failed { one.is_failed } else { one.is_queued && !one.is_report };
        let (_, record) = message.records.iter().find(|(key, one)| key.0 == host && is_meant(one))?;
        let owed = message.owed();
        let waits = !owed.is_empty() && (is_about_failed || !owed.into_iter().any(next_hop::takes));
        (waits && message.order.is_none()).then(|| (message.number, record.id.clone()))
    };
    let mut waiting: Vec<_> = messages().iter().filter_map(waiting).collect();
    let (number, id) = (!waiting.is_empty()).then(|| waiting.swap_remove(random.below(waiting.len())))?;
    journal::note_message(number, &format!("gets the order {order:?}"));
    with_message(number, |message| {
        let had_two_places = message.holders().len() == 2;
        message.order = Some(Ordered { order, at_ms: true_ms(), had_two_places, is_binding: false });
    });
    Some((number, id))
}

pub(crate) fn acknowledged(number: usize) {
    let is_settled = !repeats::is_unsettled();
    with_message(number, |message| {
        message.order.iter_mut().for_each(|one| one.is_binding = one.had_two_places && is_settled || is_story_alone());
    });
}

/// A quota holds a message from its first write on, so every copy has the hold.
pub(super) fn held_by_quota(message: &mut Message) {
    journal::count("messages that a quota holds", 1);
    message.order = Some(Ordered { order: Order::Hold, at_ms: true_ms(), had_two_places: true, is_binding: true });
}

pub(crate) fn all_are_released() {
    ARE_RELEASED.set(true);
}

pub(crate) fn are_released() -> bool {
    ARE_RELEASED.get()
}

pub(super) fn on_arrival(number: usize, port: u16) {
    let Some(Ordered { order, at_ms, is_binding: true, .. }) = with_message(number, |message| message.order) else {
        return;
    };
    let is_obeyed = match order {
        Order::Hold => ARE_RELEASED.get(),
        Order::Redirect => port == next_hop::OTHER_PORT,
        Order::Bounce => super::are_kept_sent(),
        Order::Resend => true,
        Order::Delete | Order::Purge => false,
    };
    if is_obeyed {
        journal::count("orders that were seen to hold", 1);
    } else if repeats::was_turned_back_since(at_ms) {
        journal::count("excuse: old data undo an order", 1);
    } else {
        fail("orders", Some(number), &format!("arrives against the order {order:?}"));
    }
}

/// While queues move as planned, `queue list` shows each message or says that some are moving.
pub(crate) async fn check_listing(world: &'static World) {
    use Effect::{FailsWrites, Forgets, Interrupts, InterruptsAll, Leaves, TurnsBack};
    let (before, began_ms) = (messages(), true_ms());
    let request = v1::QueueRequest { limit: 1_000, ..Default::default() };
    let Ok(list) = admin!(world, &world.hosts[0], queue_list, request) else { return };
    if !list.arriving.is_empty()
        || !list.unreachable.is_empty()
        || repeats::any_since(0, &[Leaves, Interrupts, InterruptsAll, FailsWrites, Forgets, TurnsBack])
    {
        return;
    }
    for (before, message) in before.iter().zip(messages()) {
        let is_there = |message: &Message| {
            let waits = |one: &&super::Record| {
                !one.is_report && one.kept_for.is_empty() && one.place_for.iter().any(|to| !next_hop::takes(to))
            };
            message.records.values().find(waits).is_some() && message.order.is_none() && message.struck_ms.is_none()
        };
        let is_old = message.acknowledged_ms.is_some_and(|at_ms| at_ms + 1_000 < began_ms);
        if is_old
            && is_there(before)
            && is_there(&message)
            && list.messages.iter().all(|one| !message.ids.contains(&one.id))
        {
            fail("truth", Some(message.number), "is missing in queue list, which does not say that a queue moves");
        }
    }
}
