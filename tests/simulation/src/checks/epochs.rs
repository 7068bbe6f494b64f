//! The check *steady*: no node has its messages taken over again and again. Each takeover begins an epoch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use posthouse_runtime::tick::TICK;
use posthouse_simulated_database::stored;
use posthouse_simulated_machine::{lock, true_ms};
use serde_json::Value;

use super::claims::{Check, fail};
use crate::host;

/// A node decides once in a tick. Sessions that end during a drain lead to a few takeovers in a row, and not to so many.
const EPOCHS_MAX: usize = 16;
const WINDOW_TICKS: u128 = 20;
/// How the keys of a member and of a shadow assignment begin in the Raft store: an object, and its kind.
const MEMBER: [u8; 2] = [1, 9];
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

/// The objects in the state that a machine has applied, of which the keys begin with `prefix`.
fn objects(host: usize, prefix: &[u8]) -> Vec<Value> {
    let Some(raft) = stored::find(&Path::new(&host::name(host)).join("raft/db")) else { return Vec::new() };
    let state = lock(&raft).live.family("state");
    let stored = state.range(prefix.to_vec()..).take_while(|(key, _)| key.starts_with(prefix));
    let objects = stored.filter_map(|(_, value)| serde_json::from_slice::<Value>(value.bytes.get(1..)?).ok());
    objects.filter_map(|mut object| object.get_mut("value").map(Value::take)).collect()
}

fn assignment(host: usize, node_id: u64) -> Option<Value> {
    objects(host, &SHADOW_ASSIGNMENT).into_iter().find(|assignment| assignment["primary"] == node_id)
}

fn members(host: usize) -> impl Iterator<Item = Value> {
    objects(host, &MEMBER).into_iter()
}

/// The epoch of a node in the state that a machine has applied.
pub(super) fn known_to(host: usize, node_id: u64) -> Option<u64> {
    assignment(host, node_id)?["epoch"].as_u64()
}

/// The machine that is the shadow of a node in that state.
pub(super) fn shadow_known_to(host: usize, node_id: u64) -> Option<usize> {
    let shadow_id = assignment(host, node_id)?["shadow"].as_u64()?;
    let shadow = members(host).find(|member| member["id"] == shadow_id)?;
    host::number_of(shadow["rpc_address"].as_str()?.parse::<SocketAddr>().ok()?.ip())
}

/// The ids of the members in that state.
pub(super) fn members_known_to(host: usize) -> BTreeSet<u64> {
    members(host).filter_map(|member| member["id"].as_u64()).collect()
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
        fail(Check::Steady, None, &format!("the messages of {} are taken over again and again", host::name(host)));
    }
}
