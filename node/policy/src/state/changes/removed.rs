//! The names of removed nodes and fronts. Such a machine still has the secret of `[join]`, and would join again at once.

use std::sync::Arc;

use crate::advice::command;
use crate::state::Feature;
use crate::state::apply::{Done, one};
use crate::state::refusals::denied;
use crate::state::{ClusterState, MachineKind, ObjectKey, Refusal};

/// Most names that are kept; the oldest is forgotten.
const REMOVED_NAMES_MAX: usize = 1_000;

impl ClusterState {
    /// Whether an administrator has removed this machine, and not allowed it again.
    #[must_use]
    pub fn keeps_out(&self, kind: MachineKind, name: &str) -> bool {
        self.facts.iter().flat_map(|facts| &facts.removed).any(|removed| removed.0 == kind && removed.1 == name)
    }
}

/// Notes a removal. Returns the key of what has changed.
pub(in crate::state) fn keep_out(state: &mut ClusterState, kind: MachineKind, name: &str) -> Option<ObjectKey> {
    let removed =
        &mut Arc::make_mut(state.facts.as_mut().filter(|facts| Feature::RemovedNames.is_in(facts.level))?).removed;
    if removed.len() >= REMOVED_NAMES_MAX {
        removed.remove(0);
    }
    removed.push((kind, name.to_owned()));
    Some(ObjectKey::Facts)
}

/// Forgets a removal. Returns the key of what has changed.
pub(super) fn forget(state: &mut ClusterState, kind: MachineKind, name: &str) -> Option<ObjectKey> {
    if !state.keeps_out(kind, name) {
        return None;
    }
    Arc::make_mut(state.facts.as_mut()?).removed.retain(|removed| removed.0 != kind || removed.1 != name);
    Some(ObjectKey::Facts)
}

pub(in crate::state) fn allow_again(state: &mut ClusterState, kind: MachineKind, name: &str) -> Done {
    let allowed = |key| one(key, format!("allowed {} {name} to join again", kind.as_str()));
    forget(state, kind, name).map(allowed).unwrap_or_default()
}

pub(super) fn refuse(state: &ClusterState, kind: MachineKind, name: &str) -> Result<(), Refusal> {
    if !state.keeps_out(kind, name) {
        return Ok(());
    }
    let noun = kind.as_str();
    Err(denied(
        "PH-JOIN-011",
        format!("{noun} {name} was removed"),
        "the secret does not admit it until an administrator allows it",
        command!("posthousectl", noun, "allow", name).to_string(),
    ))
}
