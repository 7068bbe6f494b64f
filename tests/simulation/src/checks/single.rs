//! The check *single*: nodes with `[join]` create no cluster beside another one, and a removed node does not join by
//! itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use posthouse_proto::v1;
use posthouse_simulated_machine::true_ms;

use super::claims::{Check, fail};
use super::reach::{self, Effect};
use crate::host::Host;
use crate::world::{World, sleep};

const INTERVAL_MS: u64 = 1_000;
/// From the answers of the other machines until the identity of a new cluster is seen.
const FOUNDING_MS: u64 = 5_000;

struct Removal {
    cluster_id: String,
    revision: u64,
}

thread_local! {
    /// The names that were removed and not allowed again.
    static KEPT_OUT: RefCell<BTreeMap<String, Removal>> = const { RefCell::new(BTreeMap::new()) };
}

pub(crate) fn removed(host: &Host, cluster_id: String, revision: u64) {
    KEPT_OUT.with_borrow_mut(|out| out.insert(host.name.clone(), Removal { cluster_id, revision }));
}

/// The administrator lets a machine in.
pub(crate) fn allowed(host: &Host) {
    KEPT_OUT.with_borrow_mut(|out| out.remove(&host.name));
}

pub(super) fn on_status(status: &v1::ClusterStatusReply) {
    for v1::Member { name, .. } in &status.members {
        let is_over = |one: &Removal| one.cluster_id == status.cluster_id && one.revision <= status.revision;
        if KEPT_OUT.with_borrow(|out| out.get(name).is_some_and(is_over)) {
            fail(Check::Single, None, &format!("{name} was removed, and has joined by itself"));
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
        // join.md: the first founder creates a cluster when it finds all nodes empty. A volume may come after their answers.
        let has_returned = |host: &Host| host.returned_ms.get().is_some_and(|at_ms| at_ms >= since_ms);
        let may_be_new = world.nodes().iter().any(has_returned) || reach::any_since(since_ms, &[Effect::BeginsAgain]);
        if clusters.len() > 1 && !clusters.is_subset(&known) && !may_be_new {
            fail(Check::Single, None, "there is a second cluster");
        }
        known.extend(clusters);
        sleep(INTERVAL_MS).await;
    }
}
