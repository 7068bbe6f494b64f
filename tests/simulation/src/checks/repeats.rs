//! The checks *one* and *twice*: two nodes never deliver at the same time, and each repeated delivery has a cause that
//! `docs/durability.md` or `docs/internals/replication.md` names.

use std::cell::RefCell;

use posthouse_simulated_machine::true_ms;

use super::orders::Ordered;
use super::{Arrival, with_message};
use crate::host;
use crate::journal::{self, fail};

/// A delivery is known to both nodes after this time, if nothing interferes.
const RECORDED_MS: u64 = 1_500;
/// After a fault, the copies are complete again within this time.
const SETTLED_MS: u64 = 20_000;

/// What a fault does to the cluster's knowledge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Nothing,
    /// A machine's queue moves, as planned.
    Moves,
    /// It also leaves, with its message tracking.
    Leaves,
    /// A machine cannot record something, or cannot tell it to another machine.
    Interrupts,
    InterruptsAll,
    /// A machine cannot record anything, and still answers.
    FailsWrites,
    /// A machine loses what it had recorded, or leaves the cluster with it.
    Forgets,
    /// An administrator lets a node deliver without the lease.
    Unfences,
    /// Older data come back.
    TurnsBack,
}

#[derive(Clone, Copy)]
struct Struck {
    host: usize,
    effect: Effect,
    from_ms: u64,
    until_ms: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Delivery {
    at_ms: u64,
    host: usize,
    replied_ms: Option<u64>,
    /// The fault that excuses it as a repeat.
    excused_by: Option<usize>,
}

thread_local! {
    static FAULTS: RefCell<Vec<Struck>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn fault_begins(host: usize, effect: Effect) -> usize {
    FAULTS.with_borrow_mut(|faults| {
        faults.push(Struck { host, effect, from_ms: true_ms(), until_ms: u64::MAX });
        faults.len() - 1
    })
}

pub(crate) fn fault_ends(number: usize) {
    FAULTS.with_borrow_mut(|faults| faults[number].until_ms = true_ms());
}

/// Whether a fault with one of these effects has lasted until `since_ms` or longer.
pub(crate) fn any_since(since_ms: u64, effects: &[Effect]) -> bool {
    FAULTS.with_borrow(|faults| faults.iter().any(|one| one.until_ms >= since_ms && effects.contains(&one.effect)))
}

pub(crate) fn was_turned_back_since(since_ms: u64) -> bool {
    any_since(since_ms, &[Effect::TurnsBack])
}

/// Whether the copies may be behind.
pub(crate) fn is_unsettled() -> bool {
    any_since(true_ms().saturating_sub(SETTLED_MS), &INTERRUPTIONS)
}

const INTERRUPTIONS: [Effect; 7] = {
    use Effect::{FailsWrites, Forgets, Interrupts, InterruptsAll, Leaves, Moves, TurnsBack};
    [Moves, Leaves, Interrupts, InterruptsAll, FailsWrites, Forgets, TurnsBack]
};

/// How many faults have met a machine.
pub(crate) fn faults_on(host: usize) -> usize {
    FAULTS.with_borrow(|faults| faults.iter().filter(|one| one.is_on(host) || one.effect == Effect::TurnsBack).count())
}

impl Struck {
    fn is_on(self, host: usize) -> bool {
        self.effect == Effect::InterruptsAll || self.host == host && self.effect != Effect::Nothing
    }

    fn meets(self, from_ms: u64, until_ms: u64) -> bool {
        self.from_ms <= until_ms && self.until_ms >= from_ms
    }
}

/// The check *one*.
pub(super) fn on_end_of_mail_data(number: usize, host: usize) {
    let (later, had_one_place) = with_message(number, |message| {
        let own = (message.owned_since_ms.get(&host).copied().unwrap_or(0), host);
        let queued = message.records.iter().filter(|(_, record)| record.is_queued && !record.is_report);
        let owners = queued.filter_map(|((other, _), _)| Some((*message.owned_since_ms.get(other)?, *other)));
        let later = owners.chain(message.latest_sender).find(|latest| *latest > own && latest.1 != host);
        message.latest_sender = message.latest_sender.max(Some(own));
        (later, !message.wants_copy)
    });
    let Some((_, later)) = later else { return };
    if any_since(0, &[Effect::TurnsBack, Effect::Unfences]) {
        journal::count("excuse: two nodes deliver after deliver-alone, recover, restore or with old data", 1);
    } else if with_message(number, |message| message.released_ms.contains_key(&host)) {
        journal::count("excuse: an administrator releases an older record from quarantine", 1);
    } else if had_one_place && faults_on(host) > 0 && !super::is_story_alone() {
        journal::count("excuse: a node starts again with a disk that another node has read", 1);
    } else {
        let (name, later) = (host::name(host), host::name(later));
        fail("one", Some(number), &format!("is sent by {name} after {later} has become its owner"));
    }
}

/// The check *twice*.
pub(super) fn on_delivery(number: usize, recipient: &str, arrival: &Arrival) {
    let (excuse, is_repeat) = with_message(number, |message| {
        let ends_with_one_copy = !message.wants_copy && message.recipients.len() == 1;
        let was_resent = message.order.is_some_and(Ordered::resends);
        let released_ms = message.released_ms.get(&arrival.host).copied();
        let found = message.recipients.iter_mut().find(|one| one.address == recipient);
        let deliveries = &mut found.expect("it was accepted").deliveries;
        let is_interrupted = was_resent && !super::is_story_alone() && any_since(0, &INTERRUPTIONS);
        let is_first_since = |at_ms| deliveries.iter().all(|one| one.host != arrival.host || one.at_ms < at_ms);
        let is_released = released_ms.is_some_and(is_first_since);
        let excuse = excuse(deliveries, arrival.host, ends_with_one_copy)
            .or_else(|| is_released.then_some(("an administrator released an older record from quarantine", None)))
            .or_else(|| is_interrupted.then_some(("a resend was interrupted", None)));
        let (at_ms, excused_by) = (true_ms(), excuse.and_then(|(_, fault)| fault));
        let replied_ms = arrival.reply_after_ms.map(|ms| at_ms + ms);
        deliveries.push(Delivery { at_ms, host: arrival.host, replied_ms, excused_by });
        (excuse, deliveries.len() > 1)
    });
    match excuse {
        _ if !is_repeat => journal::count("recipients delivered", 1),
        Some((row, _)) => journal::count(format!("excuse: twice, because {row}"), 1),
        None => fail("twice", Some(number), &format!("arrives again for {recipient}, and no fault explains it")),
    }
}

/// The documented cause by which `host` may repeat the last of these deliveries, and the fault. Each fault
/// excuses one repeat.
fn excuse(deliveries: &[Delivery], host: usize, ends_with_one_copy: bool) -> Option<(&'static str, Option<usize>)> {
    let last = deliveries.last()?;
    if last.replied_ms.is_none() {
        return Some(("the next hop did not reply", None));
    }
    let faults = FAULTS.with_borrow(Clone::clone);
    let row = |(number, fault): (usize, &Struck), first: &Delivery| {
        let (at_ms, is_on_sender) = (first.at_ms, fault.is_on(first.host));
        let recorded_ms = first.replied_ms.unwrap_or(at_ms) + RECORDED_MS;
        let is_only_fault = faults.iter().filter(|one| one.effect != Effect::Nothing).count() < 2;
        let is_other = |(other, one): (usize, &Struck)| {
            other != number && one.effect != Effect::Nothing && one.meets(at_ms.saturating_sub(SETTLED_MS), recorded_ms)
        };
        Some(match fault.effect {
            Effect::Unfences => "a node delivered alone",
            Effect::TurnsBack if fault.until_ms >= at_ms.saturating_sub(SETTLED_MS) => "old data came back",
            _ if !is_on_sender || fault.until_ms < at_ms.saturating_sub(RECORDED_MS) => return None,
            Effect::Moves | Effect::Leaves if is_only_fault => return None,
            // Until its restart, the node remembers the ends that it could not record.
            Effect::FailsWrites if is_only_fault && ends_with_one_copy && fault.until_ms == u64::MAX => return None,
            _ if fault.from_ms <= recorded_ms => "its node could not record the delivery",
            Effect::Forgets | Effect::Leaves if faults.len() > 1 => "the nodes that knew of the delivery are gone",
            _ if host != first.host && faults.iter().enumerate().any(is_other) => {
                "its node failed while the copies were behind"
            }
            _ => return None,
        })
    };
    let mut unused =
        faults.iter().enumerate().filter(|(number, _)| deliveries.iter().all(|one| one.excused_by != Some(*number)));
    unused.find_map(|fault| deliveries.iter().find_map(|first| Some((row(fault, first)?, Some(fault.0)))))
}
