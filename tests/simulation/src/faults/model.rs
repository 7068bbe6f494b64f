//! The budget of the fault model in `docs/durability.md`. A fault that would exceed it waits, meets another machine, or
//! is held back. `kinds.rs` has the class of each kind.

use posthouse_simulated_machine::true_ms;

use super::kinds::{Class, Kind};
use super::{Fault, Miss, Target};
use crate::checks::returns::MARKED_MS;
use crate::checks::{reach, spare};
use crate::host::Host;
use crate::journal;
use crate::world::{World, sleep, until};

/// How long a fault waits for its budget, and how often it asks.
const WAIT_MS: u64 = 3_000;
const POLL_MS: u64 = 250;

/// Waits until a fault that is meant for `host` may begin, and returns its machine.
pub(super) async fn admit(world: &'static World, host: &'static Host, fault: Fault) -> Option<&'static Host> {
    let choices = if matches!(fault.target, Target::Running) { world.plan.nodes } else { 1 };
    let choose = || world.nodes_from(host.number).take(choices).find(|host| allows(world, host, fault.kind));
    until_allowed(WAIT_MS, || choose().is_some()).await;
    until(u64::MAX, || !world.open.is_restoring.get()).await;
    choose()
}

/// Waits for a condition of the budget, at most `ms`. Returns whether it holds.
pub(super) async fn until_allowed(ms: u64, is_allowed: impl Fn() -> bool) -> bool {
    let deadline_ms = true_ms() + ms;
    while !is_allowed() {
        if true_ms() >= deadline_ms {
            return false;
        }
        sleep(POLL_MS).await;
    }
    true
}

/// Counts a fault that the budget has no room for.
pub(super) fn hold_back(class: Class) -> Miss {
    journal::count(format!("faults of the class {class:?}: held back"), 1);
    "the fault model has no room for it".to_owned()
}

/// Damage chooses its records by itself, and a restore waits for [`may_restore`].
fn allows(world: &World, host: &Host, kind: Kind) -> bool {
    use Kind::*;
    match kind {
        Destroy | DestroyInPull | HideVolume | RemoveDead | JoinAgain => may_lose_machine(world, host),
        // The repair of an unreadable record can cost the records behind it.
        NewSpool | Repair | RecordRots => may_lose_spool(world, host),
        ClockJumps | ClockIsAhead | ClockIsBehind => may_set_clock(world, host),
        _ => true,
    }
}

pub(super) fn may_lose_spool(world: &World, host: &Host) -> bool {
    !world.plan.has_budget() || spare::has_spare_disk(host.number)
}

/// Whether the cluster can do without the messages and the vote of a machine.
pub(crate) fn may_lose_machine(world: &World, host: &Host) -> bool {
    keeps_majority(world, host, &[]) && may_lose_spool(world, host)
}

/// Whether a signal that lets a disk go has seen all faults. `own` are the numbers of the steps before.
pub(super) fn may_follow_signal(world: &World, host: &Host, own: &[usize]) -> bool {
    keeps_majority(world, host, own) && !(world.plan.has_budget() && spare::may_have_last_copy(host.number))
}

fn keeps_majority(world: &World, host: &Host, own: &[usize]) -> bool {
    let mut lacking = reach::lacking_data(own);
    lacking.insert(host.number);
    !world.plan.has_budget() || lacking.len() * 2 < world.plan.nodes
}

/// Whether all machines have run and reached each other for so long that they know each other's last writes.
pub(super) fn may_restore(world: &World, host: &Host) -> bool {
    let is_well = |host: &Host| host.due_ms().is_some() && !host.is_ailing.get() && has_right_clock(host);
    let is_quiet = !reach::is_disturbed_since(true_ms().saturating_sub(MARKED_MS), &[]);
    is_quiet && world.nodes().iter().all(is_well) && may_lose_spool(world, host)
}

fn may_set_clock(world: &World, host: &Host) -> bool {
    let wrong = world.nodes().iter().filter(|other| other.number == host.number || !has_right_clock(other));
    !world.plan.has_budget() || wrong.count() * 2 < world.plan.nodes
}

fn has_right_clock(host: &Host) -> bool {
    host.machine.state().wall_clock_ahead_ms == 0
}
