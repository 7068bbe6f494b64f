//! What a node tells by itself while it has no leader. Nothing can be written to Raft then, so the open alerts are in a
//! file: a restart is the usual remedy, and their end must follow it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use posthouse_policy::advice::{Severity, Warning, WarningKind};
use posthouse_policy::state::OpenWarnings;
use posthouse_proto::v1;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;
use tokio::sync::watch;

use super::events::{Event, NO_LEADER};

/// In the data directory.
pub(super) const FILE: &str = "alerts.json";
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// By the name of the receiver.
pub(super) type Told = BTreeMap<String, OpenWarnings>;

/// A node that is cut off knows little about the others, so it tells of refused mail only if all members answer.
pub(super) fn events(node: &str, status: &v1::ClusterStatusReply, warnings: &[Warning]) -> Vec<Event> {
    let find = |kind| warnings.iter().find(|warning| warning.kind == kind);
    let has_failed_disk = status.members.iter().any(|member| member.name == node && member.raft_has_stopped);
    if has_failed_disk && [WarningKind::NoQuorum, WarningKind::QuorumRequired].into_iter().find_map(find).is_none() {
        // The leader of the other nodes tells of that disk.
        return Vec::new();
    }

    let text = format!("{node} has no leader: it cannot reach a majority of the voters");
    let no_leader = Event::began(format!("{NO_LEADER}:{node}"), &text, "posthousectl status".to_owned());
    let refused = warnings.iter().find(|warning| warning.kind.severity() == Severity::Refused);
    let refused = refused.filter(|_| status.members.iter().all(|member| member.reachable));
    // The leader's key for the same risk has no name, so that neither alert ends the other.
    let refused = refused.and_then(|risk| Event::of_warning(&risk.clone().about("node", node)));
    refused.into_iter().chain([no_leader]).collect()
}

pub(super) async fn load(path: PathBuf) -> Told {
    run_blocking(move || serde_json::from_slice(&std::fs::read(path).ok()?).ok()).await.unwrap_or_default()
}

/// Writes each change until the sender is gone. It runs beside the alerts, because the disk may hang or have failed.
pub(super) async fn keep_saved(path: PathBuf, mut told: watch::Receiver<Told>) {
    while told.changed().await.is_ok() {
        let (path, bytes) = (path.clone(), serde_json::to_vec(&*told.borrow_and_update()).unwrap_or_default());
        if let Err(error) = run_blocking(move || durable_file::replace(&path, Access::Owner, &bytes)).await {
            tracing::debug!(%error, "the open alerts could not be saved");
            tokio::time::sleep(RETRY_AFTER).await;
            told.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys that n1 tells.
    fn keys(has_failed_disk: bool, is_cut_off: bool, kinds: &[WarningKind]) -> Vec<String> {
        let own = v1::Member {
            name: "n1".to_owned(),
            reachable: true,
            raft_has_stopped: has_failed_disk,
            ..Default::default()
        };
        let members = vec![own, v1::Member { reachable: !is_cut_off, ..Default::default() }];
        let warnings: Vec<Warning> = kinds.iter().map(|kind| Warning::new(*kind, "x")).collect();
        let status = v1::ClusterStatusReply { members, ..Default::default() };
        events("n1", &status, &warnings).into_iter().map(|event| event.key).collect()
    }

    #[test]
    fn a_node_without_a_leader_tells_only_what_no_leader_can_tell() {
        let stopped = [WarningKind::NoNode, WarningKind::NoQuorum];
        assert_eq!(keys(true, false, &stopped), ["no_node:n1", "no_leader:n1"]);
        assert_eq!(keys(false, true, &stopped), ["no_leader:n1"], "the other nodes may accept mail");
        let by_outcome = [WarningKind::Refusing, WarningKind::NoQuorum];
        assert_eq!(keys(true, false, &by_outcome), ["refusing:n1", "no_leader:n1"]);
        assert_eq!(keys(true, false, &[WarningKind::Disk]), [""; 0]);
    }
}
