//! The faults that have struck, and how far each reaches: to the messages that were on its machine while it lasted.

use std::cell::RefCell;
use std::collections::BTreeSet;

use posthouse_simulated_machine::true_ms;

use super::Message;
use crate::host::Host;

/// A write is synced and known to both nodes after this time, if nothing interferes.
pub(super) const RECORDED_MS: u64 = 1_500;
/// After a fault, the copies are complete again within this time.
pub(crate) const SETTLED_MS: u64 = 20_000;

/// What a fault does to the cluster's knowledge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Nothing,
    /// Connectors are disabled, or want no copies.
    Uncopies,
    /// A machine's clock is wrong.
    SetsClock,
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
    /// One machine goes on without the others, which join it later.
    BeginsAgain,
}

impl Effect {
    pub(crate) fn disturbs(self) -> bool {
        !matches!(self, Self::Nothing | Self::Uncopies | Self::SetsClock)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Struck {
    pub(super) number: usize,
    pub(super) host: usize,
    pub(super) effect: Effect,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

/// A fault that is over, and lasts until these machines are well again.
struct Healing {
    number: usize,
    since_ms: u64,
    hosts: BTreeSet<usize>,
}

thread_local! {
    static FAULTS: RefCell<Vec<Struck>> = const { RefCell::new(Vec::new()) };
    static HEALING: RefCell<Vec<Healing>> = const { RefCell::new(Vec::new()) };
}

/// Returns the number of the fault.
pub(crate) fn begins(host: usize, effect: Effect) -> usize {
    FAULTS.with_borrow_mut(|faults| {
        faults.push(Struck { number: faults.len(), host, effect, from_ms: true_ms(), until_ms: u64::MAX });
        faults.len() - 1
    })
}

pub(crate) fn ends(number: usize) {
    FAULTS.with_borrow_mut(|faults| faults[number].until_ms = true_ms());
}

/// Lets a fault last until `status` has shown each of these machines as a member that is well.
pub(crate) fn ends_when_healed(number: usize, hosts: &[Host]) {
    hosts.iter().for_each(|host| host.is_ailing.set(true));
    let hosts = hosts.iter().map(|host| host.number).collect();
    HEALING.with_borrow_mut(|healing| healing.push(Healing { number, since_ms: true_ms(), hosts }));
}

/// A status that was asked for at `asked_ms` shows that a machine is well. Returns whether all its faults are over.
pub(crate) fn heals(host: usize, asked_ms: u64) -> bool {
    HEALING.with_borrow_mut(|healing| {
        healing.iter_mut().filter(|one| one.since_ms <= asked_ms).for_each(|one| _ = one.hosts.remove(&host));
        healing.extract_if(.., |one| one.hosts.is_empty()).for_each(|one| ends(one.number));
        healing.iter().all(|one| !one.hosts.contains(&host))
    })
}

/// Whether a fault with one of these effects has lasted until `since_ms` or longer.
pub(crate) fn any_since(since_ms: u64, effects: &[Effect]) -> bool {
    since(since_ms).iter().any(|one| effects.contains(&one.effect))
}

/// Whether a fault has disturbed a machine or a link since then, other than those with these numbers.
pub(crate) fn is_disturbed_since(since_ms: u64, but: &[usize]) -> bool {
    since(since_ms).iter().any(|one| one.effect.disturbs() && !but.contains(&one.number))
}

/// The machines that have lost data or leave the cluster, and are not well again. The faults in `but` do not count.
pub(crate) fn lacking_data(but: &[usize]) -> BTreeSet<usize> {
    let is_meant = |one: &Struck| matches!(one.effect, Effect::Forgets | Effect::Leaves) && !but.contains(&one.number);
    since(u64::MAX).into_iter().filter(is_meant).map(|one| one.host).collect()
}

pub(super) fn since(since_ms: u64) -> Vec<Struck> {
    FAULTS.with_borrow(|faults| faults.iter().filter(|one| one.until_ms >= since_ms).copied().collect())
}

impl Message {
    /// The faults that have met a machine while it had a record of this message, or just after.
    pub(super) fn faults(&self) -> Vec<Struck> {
        let mut faults = since(self.began_ms);
        faults.retain(|fault| {
            let mut stays = self.stays.iter().filter(|(host, _)| fault.is_on(**host));
            stays.any(|(_, (from_ms, until_ms))| fault.meets(*from_ms, until_ms.saturating_add(RECORDED_MS)))
        });
        faults
    }

    /// How many of its faults have met a machine.
    pub(crate) fn faults_on(&self, host: usize) -> usize {
        self.faults().iter().filter(|fault| fault.is_on(host)).count()
    }
}

impl Struck {
    pub(super) fn is_on(self, host: usize) -> bool {
        matches!(self.effect, Effect::InterruptsAll | Effect::BeginsAgain)
            || self.host == host && self.effect.disturbs()
    }

    pub(super) fn meets(self, from_ms: u64, until_ms: u64) -> bool {
        self.from_ms <= until_ms && self.until_ms >= from_ms
    }
}
