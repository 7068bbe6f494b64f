//! The checks by name, and which of them a run claims.

use std::cell::Cell;

use crate::journal;

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::Model) };
}

/// `docs/internals/simulation.md` has the claim of each check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Intact,
    Stranger,
    Serves,

    Synced,
    Kept,
    Two,
    One,
    Twice,
    Patient,
    Ndr,
    Timely,
    Way,
    Progress,
    Clean,
    Orders,
    Rights,
    Restored,

    Paced,
    Healthy,
    Stalled,
    Quiet,
    Told,
    Named,
    Truth,

    Noticed,
    Unmoved,
    Deferred,
    Replaced,
    Prompt,
    Borne,
    Steady,
    Heals,
    Single,

    Same,
    Complete,
    Narrow,
    Once,
    Harmless,
}

/// These hold whatever happens. So does the claim that our code does not panic.
const ALWAYS: [Check; 3] = [Check::Intact, Check::Stranger, Check::Serves];

/// Where a run stands to the fault model of `docs/durability.md`. It is decided before the first fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Inside the model: each check holds.
    Model,
    /// A story outside the model, told alone. The manual withdraws these checks for its faults.
    Outside(&'static [Check]),
    /// Any faults, by chance.
    Hostile,
}

pub(crate) fn set_scope(scope: Scope) {
    SCOPE.set(scope);
}

pub(crate) fn scope() -> Scope {
    SCOPE.get()
}

/// Ends the run as failed, unless it makes no such claim.
pub(crate) fn fail(check: Check, message: Option<usize>, what: &str) {
    let is_claimed = match scope() {
        Scope::Model => true,
        Scope::Outside(withdrawn) => !withdrawn.contains(&check),
        Scope::Hostile => ALWAYS.contains(&check),
    };
    if is_claimed {
        journal::end_with_failure(&format!("{check:?}").to_lowercase(), message, what);
    }
}
