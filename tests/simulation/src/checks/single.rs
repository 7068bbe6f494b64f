//! The check *single*: nodes with `[join]` never have two clusters, and a removed node does not join by itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::host::Host;
use crate::journal::fail;
use crate::world::{World, sleep};

thread_local! {
    /// The machines that were removed and not allowed again, each with its identity at that time.
    static KEPT_OUT: RefCell<BTreeMap<usize, Option<String>>> = const { RefCell::new(BTreeMap::new()) };
}

fn identity(host: &Host) -> Option<String> {
    std::fs::read_to_string(host.dir().join("identity.json")).ok()
}

pub(crate) fn removed(host: &Host) {
    KEPT_OUT.with_borrow_mut(|out| out.insert(host.number, identity(host)));
}

/// The administrator lets a machine in.
pub(crate) fn allowed(host: &Host) {
    KEPT_OUT.with_borrow_mut(|out| out.remove(&host.number));
}

/// Reads all disks, as long as the run lasts.
pub(crate) async fn watch(world: &'static World) {
    loop {
        let mut clusters = BTreeSet::new();
        for (host, text) in world.nodes().iter().filter_map(|host| Some((host, identity(host)?))) {
            let parsed: serde_json::Value = serde_json::from_str(&text).expect("an identity is written whole");
            clusters.insert(parsed["cluster_id"].to_string());
            let was = KEPT_OUT.with_borrow(|out| out.get(&host.number).cloned());
            if was.is_some_and(|was| was.is_some_and(|was| was != text)) {
                fail("single", None, &format!("{} was removed, and has joined by itself", host.name));
            }
        }
        if clusters.len() > 1 {
            fail("single", None, "there is a second cluster");
        }
        sleep(200).await;
    }
}
