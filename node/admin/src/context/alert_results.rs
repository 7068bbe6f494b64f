//! How each receiver last answered, on this node and in the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use posthouse_policy::state::ClusterState;
use posthouse_proto::v1::{AlertResult, MemberStatusReply};
use posthouse_runtime::clock::now_ms;

/// The last results of this node, by receiver. Clones share them.
#[derive(Clone, Default)]
pub struct AlertResults(Arc<Mutex<BTreeMap<String, AlertResult>>>);

impl AlertResults {
    pub(crate) fn note(&self, state: &ClusterState, name: &str, error: Option<&String>) {
        let (mut all, at_ms) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), now_ms());
        all.retain(|_, one| is_current(state, one));
        let failing_since_ms = error.map(|_| all.get(name).and_then(|last| last.failing_since_ms).unwrap_or(at_ms));
        let revision = state.alerts.get(name).map_or(0, |found| found.revision);
        all.insert(
            name.to_owned(),
            AlertResult {
                alert: name.to_owned(),
                revision,
                at_ms,
                failing_since_ms,
                error: error.cloned().unwrap_or_default(),
            },
        );
    }

    #[must_use]
    pub fn all(&self) -> Vec<AlertResult> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }
}

/// A result says nothing about other settings.
fn is_current(state: &ClusterState, result: &AlertResult) -> bool {
    state.alerts.get(&result.alert).is_some_and(|found| found.revision == result.revision)
}

/// The newest result of any node.
pub(crate) fn last<'a>(
    state: &ClusterState,
    answers: &'a [Option<MemberStatusReply>],
    name: &str,
) -> Option<&'a AlertResult> {
    let all = answers.iter().flatten().flat_map(|answer| &answer.mail).flat_map(|mail| &mail.alerts);
    all.filter(|one| one.alert == name && is_current(state, one)).max_by_key(|one| one.at_ms)
}
