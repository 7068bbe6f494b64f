//! Whether clients can hand in mail: the temporary refusals for a reason of ours, and the transfers that never end,
//! since the last success at the same place. Limits and rights that an administrator has set are no such reason.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_proto::v1;
use tokio::time::Instant;

use super::unfinished::{Stop, Unfinished};

/// Refusals that are further apart begin a new count.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);

/// Where a client can be refused. Only configured objects are named, so their number is bounded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Gate<'a> {
    /// Its messages.
    Connector(&'a str),
    /// Its logins.
    Directory(&'a str),
}

/// The counts of this node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Intake(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    accepted_ms: AtomicI64,
    /// Spares an ordinary message the lock.
    has_refusals: AtomicBool,
    /// By noun and name.
    refusals: Mutex<BTreeMap<(&'static str, String), Refusals>>,
    /// Spares an ordinary message the lock.
    has_unfinished: AtomicBool,
    unfinished: Mutex<Unfinished>,
}

#[derive(Debug)]
struct Refusals {
    count: u64,
    first: Instant,
    last: Instant,
    cause: String,
}

impl Intake {
    pub(super) fn accepted(&self, connector: &str, now_ms: i64) {
        self.0.accepted_ms.store(now_ms, Ordering::Relaxed);
        self.passed(Gate::Connector(connector));
    }

    pub(super) fn passed(&self, gate: Gate<'_>) {
        if self.0.has_refusals.load(Ordering::Relaxed) {
            let mut all = self.refusals();
            all.remove(&gate.key());
            self.0.has_refusals.store(!all.is_empty(), Ordering::Relaxed);
        }
    }

    pub(super) fn refused(&self, gate: Gate<'_>, cause: &str) {
        let now = Instant::now();
        let mut all = self.refusals();
        let none = || Refusals { count: 0, first: now, last: now, cause: String::new() };
        let refusals = all.entry(gate.key()).or_insert_with(none);
        refusals.count += 1;
        refusals.last = now;
        cause.clone_into(&mut refusals.cause);
        self.0.has_refusals.store(true, Ordering::Relaxed);
    }

    /// A transfer of a device that may send has stopped. `front` is empty without a front.
    pub(super) fn stopped(&self, front: &str, device: IpAddr, stop: Stop) {
        self.with_unfinished(|all| all.add(front, device, stop, Instant::now()));
    }

    /// A message of so many bytes has arrived whole.
    pub(super) fn arrived(&self, front: &str, bytes: u64) {
        if self.0.has_unfinished.load(Ordering::Relaxed) {
            self.with_unfinished(|all| all.passed(front, bytes));
        }
    }

    /// Adds the counts to the facts for `status`.
    pub fn tell(&self, facts: &mut v1::MailFacts) {
        let flow = facts.flow.get_or_insert_default();
        flow.accepted_ms = self.0.accepted_ms.load(Ordering::Relaxed);
        flow.unfinished = self.with_unfinished(|all| all.list(Instant::now()));
        let all = self.refusals();
        let refusing = all.iter().map(|((noun, name), refusals)| v1::Refusing {
            noun: (*noun).to_owned(),
            name: name.clone(),
            refusals: refusals.count,
            first_secs_ago: refusals.first.elapsed().as_secs(),
            last_secs_ago: refusals.last.elapsed().as_secs(),
            cause: refusals.cause.clone(),
        });
        flow.refusing = refusing.collect();
    }

    fn with_unfinished<T>(&self, change: impl FnOnce(&mut Unfinished) -> T) -> T {
        let mut all = self.0.unfinished.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut all);
        self.0.has_unfinished.store(!all.is_empty(), Ordering::Relaxed);
        result
    }

    fn refusals(&self) -> MutexGuard<'_, BTreeMap<(&'static str, String), Refusals>> {
        let mut all = self.0.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, refusals| refusals.last.elapsed() < REMEMBERED_FOR);
        all
    }
}

impl Gate<'_> {
    fn key(self) -> (&'static str, String) {
        match self {
            Self::Connector(name) => ("connector", name.to_owned()),
            Self::Directory(name) => ("directory", name.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_success_ends_only_the_refusals_of_its_place() {
        let intake = Intake::default();
        for gate in [Gate::Connector("erp"), Gate::Connector("corp"), Gate::Directory("corp"), Gate::Directory("corp")]
        {
            intake.refused(gate, "no");
        }
        intake.accepted("corp", 7);

        let mut facts = v1::MailFacts::default();
        intake.tell(&mut facts);
        let flow = facts.flow.unwrap_or_default();
        let told: Vec<_> = flow.refusing.iter().map(|one| (&*one.noun, &*one.name, one.refusals)).collect();
        assert_eq!((flow.accepted_ms, told), (7, vec![("connector", "erp", 1), ("directory", "corp", 2)]));
    }
}
