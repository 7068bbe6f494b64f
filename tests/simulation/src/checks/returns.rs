//! Older data that come back on a machine: the checks *noticed* and *unmoved*.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;

use posthouse_simulated_machine::true_ms;
use serde::Deserialize;

use super::claims::{Check, fail};
use super::reach::{self, SETTLED_MS};
use crate::host::Host;
use crate::journal;
use crate::world::{World, sleep};

/// A node that reaches another member has marked its stores this long after its start.
const NOTICED_MS: u64 = 3_000;
/// All members know of a write after this time.
pub(crate) const MARKED_MS: u64 = 2_000;
const POLL_MS: u64 = 250;
const WATCH_MS: u64 = 2_000;

thread_local! {
    /// The machines on which older data have ever come back.
    static SUSPECTS: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

#[derive(Deserialize)]
struct Runs {
    gone_back_ms: Option<i64>,
}

/// When the node has last noticed that its data had gone back.
fn noticed_ms(host: &Host) -> Option<i64> {
    serde_json::from_slice::<Runs>(&fs::read(host.dir().join("raft/db/RUNS")).ok()?).ok()?.gone_back_ms
}

/// The data of this machine may count as gone back from now on.
pub(crate) fn suspect(host: &Host) {
    SUSPECTS.with_borrow_mut(|suspects| suspects.insert(host.number));
}

pub(super) fn is_suspect(host: usize) -> bool {
    SUSPECTS.with_borrow(|suspects| suspects.contains(&host))
}

/// The check *unmoved*: no kill, power cut or new disk counts as data that have gone back.
pub(crate) async fn watch(world: &'static World) {
    loop {
        if let Some(host) = world.nodes().iter().find(|host| !is_suspect(host.number) && noticed_ms(host).is_some()) {
            fail(Check::Unmoved, None, &format!("the data of {} count as gone back, and no fault did that", host.name));
        }
        sleep(WATCH_MS).await;
    }
}

/// The node of `host` starts now with older data, by the fault `own`. `lost_since_ms`: these data lack writes that the
/// node has made since then, long enough ago for each member to know of them.
pub(crate) fn on_return(world: &'static World, host: &'static Host, own: usize, lost_since_ms: Option<u64>) {
    suspect(host);
    let (before, began_ms) = (noticed_ms(host), true_ms());
    world.spawn(async move {
        while noticed_ms(host) == before {
            if true_ms() > began_ms + NOTICED_MS {
                return check_noticed(world, host, own, lost_since_ms);
            }
            sleep(POLL_MS).await;
        }
        journal::count("older data that were noticed at once", 1);
    });
}

/// The check *noticed*.
fn check_noticed(world: &World, host: &Host, own: usize, lost_since_ms: Option<u64>) {
    let is_calm = |since_ms: u64| !reach::is_disturbed_since(since_ms.saturating_sub(SETTLED_MS), &[own]);
    if world.plan.nodes > 1 && lost_since_ms.is_some_and(is_calm) {
        fail(
            Check::Noticed,
            None,
            &format!("{} has older data and reaches another member, and goes on with them", host.name),
        );
    }
    journal::count("older data that were not noticed at once", 1);
}
