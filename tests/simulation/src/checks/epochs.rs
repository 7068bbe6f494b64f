//! The check *steady*: no node has its messages taken over again and again. Each takeover begins an epoch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use posthouse_runtime::tick::TICK;
use posthouse_simulated_database::stored;
use posthouse_simulated_machine::{lock, true_ms};
use serde_json::Value;

use crate::host;
use crate::journal::fail;

/// A node decides once in a tick. Sessions that end during a drain lead to a few takeovers in a row, and not to so many.
const EPOCHS_MAX: usize = 16;
const WINDOW_TICKS: u128 = 20;
/// How the key of a shadow assignment begins in the Raft store: an object, and its kind.
const SHADOW_ASSIGNMENT: [u8; 2] = [1, 17];

thread_local! {
    /// The last ticks in which each machine has stored an epoch.
    static TICKS: RefCell<BTreeMap<usize, BTreeSet<u128>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Whether this machine has stored an epoch after that time.
pub(super) fn has_begun_since(host: usize, since_ms: u64) -> bool {
    let last = TICKS.with_borrow(|all| all.get(&host)?.last().copied());
    last.is_some_and(|tick| tick * TICK.as_millis() > u128::from(since_ms))
}

/// The epoch of a node in the state that a machine has applied.
pub(super) fn known_to(host: usize, node_id: u64) -> Option<u64> {
    let raft = stored::find(&Path::new(&host::name(host)).join("raft/db"))?;
    let state = lock(&raft).live.family("state");
    let stored = state.iter().filter(|(key, _)| key.starts_with(&SHADOW_ASSIGNMENT));
    let mut assignments = stored.filter_map(|(_, value)| serde_json::from_slice::<Value>(value.bytes.get(1..)?).ok());
    assignments.find(|found| found["value"]["primary"] == node_id)?["value"]["epoch"].as_u64()
}

/// The ids of the members in the state that a machine has applied.
pub(super) fn members_known_to(host: usize) -> BTreeSet<u64> {
    let Some(raft) = stored::find(&Path::new(&host::name(host)).join("raft/db")) else { return BTreeSet::new() };
    let state = lock(&raft).live.family("state");
    let objects = state.values().filter_map(|value| serde_json::from_slice::<Value>(value.bytes.get(1..)?).ok());
    let members = objects.filter(|object| object["value"]["rpc_address"].is_string());
    members.filter_map(|member| member["value"]["id"].as_u64()).collect()
}

pub(super) fn on_write(host: usize) {
    let now = u128::from(true_ms()) / TICK.as_millis();
    let epochs = TICKS.with_borrow_mut(|all| {
        let ticks = all.entry(host).or_default();
        ticks.retain(|tick| tick + WINDOW_TICKS > now);
        ticks.insert(now);
        ticks.len()
    });
    if epochs > EPOCHS_MAX {
        fail("steady", None, &format!("the messages of {} are taken over again and again", host::name(host)));
    }
}
