//! The check *single*: nodes with `[join]` create no cluster beside another one, and a removed node does not join by
//! itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use posthouse_proto::v1;
use posthouse_simulated_machine::true_ms;

use super::reach::{self, Effect, OLD_DATA};
use crate::host::Host;
use crate::journal::{excuse, fail};
use crate::world::{World, sleep};

const INTERVAL_MS: u64 = 1_000;
/// From the answers of the other machines until the identity of a new cluster is seen.
const FOUNDING_MS: u64 = 5_000;

struct Removal {
    cluster_id: String,
    revision: u64,
    at_ms: u64,
}

thread_local! {
    /// The names that were removed and not allowed again.
    static KEPT_OUT: RefCell<BTreeMap<String, Removal>> = const { RefCell::new(BTreeMap::new()) };
}

pub(crate) fn removed(host: &Host, cluster_id: String, revision: u64) {
    KEPT_OUT.with_borrow_mut(|out| out.insert(host.name.clone(), Removal { cluster_id, revision, at_ms: true_ms() }));
}

/// The administrator lets a machine in.
pub(crate) fn allowed(host: &Host) {
    KEPT_OUT.with_borrow_mut(|out| out.remove(&host.name));
}

pub(super) fn on_status(status: &v1::ClusterStatusReply) {
    for v1::Member { name, .. } in &status.members {
        let is_over = |one: &&Removal| one.cluster_id == status.cluster_id && one.revision <= status.revision;
        match KEPT_OUT.with_borrow(|out| out.get(name).filter(is_over).map(|one| one.at_ms)) {
            Some(at_ms) if reach::any_since(at_ms, &OLD_DATA) => excuse("old data undo a removal"),
            Some(_) => fail("single", None, &format!("{name} was removed, and has joined by itself")),
            None => {}
        }
    }
}

/// Reads all disks that are mounted, as long as the run lasts.
pub(crate) async fn watch(world: &'static World) {
    let mut known = BTreeSet::new();
    loop {
        let clusters: BTreeSet<String> =
            world.nodes().iter().filter_map(Host::identity).map(|identity| identity.cluster_id).collect();
        let since_ms = true_ms().saturating_sub(FOUNDING_MS);
        if clusters.len() > 1 && !clusters.is_subset(&known) && !reach::any_since(since_ms, &[Effect::BeginsAgain]) {
            if world.nodes().iter().all(|host| host.returned_ms.get().is_none_or(|at_ms| at_ms < since_ms)) {
                fail("single", None, "there is a second cluster");
            }
            excuse("a volume returns while a cluster forms");
        }
        known.extend(clusters);
        sleep(INTERVAL_MS).await;
    }
}
