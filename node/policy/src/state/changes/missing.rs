//! Messages that the records have as accepted, without an end, and that no node has. The leader searches for them after
//! each lost disk. The state has only their numbers; the records have the messages. Feature level 5.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::state::apply::{Done, one};
use crate::state::{ClusterState, Feature, ObjectKey};

/// How far the search has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossSearch {
    /// When the cluster got feature level 5, in Unix milliseconds. Earlier records raise no loss.
    pub from_ms: i64,
    /// The revision at which a disk was last lost, until the records have been searched since.
    pub due_since: Option<u64>,
    pub missing: Missing,
}

/// The missing messages whose loss no administrator has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    /// Their numbers, by the name of the node that accepted them.
    pub messages: BTreeMap<String, u64>,
    /// The times in the ids of the oldest and the newest message, in Unix milliseconds.
    pub oldest_ms: i64,
    pub newest_ms: i64,
}

impl LossSearch {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ClusterState {
    /// `None` below the feature level.
    #[must_use]
    pub fn loss_search(&self) -> Option<&LossSearch> {
        let facts = self.facts.as_ref().filter(|facts| Feature::LossSearch.is_in(facts.level))?;
        Some(&facts.losses.search)
    }
}

fn search_mut(state: &mut ClusterState) -> Option<&mut LossSearch> {
    let facts = state.facts.as_mut().filter(|facts| Feature::LossSearch.is_in(facts.level))?;
    Some(&mut Arc::make_mut(facts).losses.search)
}

/// The cluster has just got the feature level.
pub(in crate::state) fn begin(state: &mut ClusterState, at_ms: i64) {
    if let Some(search) = search_mut(state) {
        search.from_ms = at_ms;
    }
}

/// Asks for a search. Returns the key of what has changed.
pub(super) fn request_search(state: &mut ClusterState, revision: u64) -> Option<ObjectKey> {
    search_mut(state)?.due_since = Some(revision);
    Some(ObjectKey::Facts)
}

pub(in crate::state) fn note_lost_data(
    state: &mut ClusterState,
    revision: u64,
    node_id: u64,
    has_gone_back: bool,
) -> Done {
    let Some(key) = request_search(state, revision) else { return Done::default() };
    let name = state.node_name(node_id);
    one(key, if has_gone_back { format!("the data of {name} have gone back in time") } else { String::new() })
}

/// Stores the result of a search, unless a disk was lost or a loss accepted meanwhile.
pub(in crate::state) fn note_missing(state: &mut ClusterState, before: &LossSearch, missing: &Missing) -> Done {
    let after = LossSearch { from_ms: before.from_ms, due_since: None, missing: missing.clone() };
    let Some(search) = search_mut(state).filter(|search| *search == before && after != *before) else {
        return Done::default();
    };
    *search = after;
    let counts: Vec<String> = missing.messages.iter().map(|(name, count)| format!("{count} of {name}")).collect();
    let what = match counts.is_empty() {
        _ if missing.messages == before.missing.messages => String::new(),
        true => "all missing messages are back".to_owned(),
        false => format!("the records have messages that no node has: {}", counts.join(", ")),
    };
    one(ObjectKey::Facts, what)
}

/// Accepts the loss of the missing messages of these nodes. Returns the nodes that had some.
pub(super) fn accept(state: &mut ClusterState, names: &[String]) -> Vec<String> {
    let Some(search) = search_mut(state) else { return Vec::new() };
    let accepted = search.missing.messages.extract_if(.., |name, _| names.contains(name));
    let accepted = accepted.map(|(name, _)| name).collect();
    if search.missing.messages.is_empty() {
        search.missing = Missing::default();
    }
    accepted
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{cluster, run, through_a_snapshot};
    use crate::state::{Change, ClusterFacts};

    fn missing(name: &str, count: u64) -> Missing {
        Missing { messages: [(name.to_owned(), count)].into(), oldest_ms: 1, newest_ms: 2 }
    }

    fn search(state: &ClusterState) -> LossSearch {
        assert_eq!(through_a_snapshot(state).digest, state.digest);
        state.loss_search().unwrap().clone()
    }

    #[test]
    fn a_lost_disk_asks_for_a_search() {
        let mut state = cluster(3);
        assert_eq!(search(&state).due_since, None);
        run(&mut state, 20, Change::RemoveMember { name: "n3".to_owned() });
        let stale = search(&state);
        run(&mut state, 21, Change::NoteLostData { node_id: 2, has_gone_back: true });
        assert_eq!(state.audit[&21].what, "the data of n2 have gone back in time");
        run(&mut state, 22, Change::NoteMissing { before: stale, missing: Missing::default() });
        assert_eq!(search(&state).due_since, Some(21), "that search began before the second disk was lost");
        let before = search(&state);
        run(&mut state, 23, Change::NoteMissing { before, missing: Missing::default() });
        assert!(search(&state).is_empty() && !state.audit.contains_key(&23));
    }

    #[test]
    fn an_accepted_loss_stays_accepted() {
        let mut state = cluster(3);
        run(&mut state, 20, Change::NoteMissing { before: LossSearch::default(), missing: missing("n1", 10) });
        assert_eq!(state.audit[&20].what, "the records have messages that no node has: 10 of n1");
        let before = search(&state);
        run(&mut state, 21, Change::SettleLosses { disks: vec![], is_accepted: true, missing: vec!["n1".to_owned()] });
        assert_eq!(state.audit[&21].what, "accepted the loss of the messages of n1");
        run(&mut state, 22, Change::NoteMissing { before, missing: missing("n1", 9) });
        assert!(search(&state).is_empty());
    }

    #[test]
    fn the_search_begins_with_the_feature_level() {
        let mut state = cluster(3);
        state.facts = Some(Arc::new(ClusterFacts { level: 4, ..ClusterFacts::clone(state.facts.as_ref().unwrap()) }));
        let mut state = through_a_snapshot(&state);
        run(&mut state, 20, Change::RemoveMember { name: "n3".to_owned() });
        assert!(state.facts.as_ref().unwrap().losses.search.is_empty(), "older nodes would have another state");
        run(&mut state, 21, Change::RaiseLevel { level: 5, administrators: vec![] });
        assert_eq!(search(&state).from_ms, state.audit[&21].at_ms);
    }
}
