//! A node with `[join]` repairs a spool that has lost its last writes, if the other nodes have a quorum and can give it
//! its messages back. It never deletes the damaged spool, and repairs no second spool while the first is kept.

use std::path::PathBuf;
use std::sync::PoisonError;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use posthouse_core::pki::Identity;
use posthouse_policy::state::{ClusterState, MachineKind};
use posthouse_runtime::join_section::JoinSection;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{SpoolError, has_room_for_repair, kept_by_repair};
use tokio::sync::watch;

use super::Node;
use crate::app::ask::Asker;
use crate::app::repair::repair_spool;

/// How often a node that keeps a damaged spool looks whether it was deleted.
const KEPT_INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    /// Repairs the spool whose opening has failed with `error`. Returns false if that is left to an administrator.
    pub(super) async fn repairs_spool(&self, error: &SpoolError, identity: &Identity, state: &ClusterState) -> bool {
        let (Some(join), SpoolError::LostWrites { .. }) = (&self.config.join, error) else { return false };
        match self.try_to_repair(join, identity, state).await {
            Ok(report) => {
                tracing::warn!(%error, report, "the spool had lost writes, and was repaired");
                true
            }
            Err(reason) => {
                tracing::error!(reason, "this node does not repair its spool by itself");
                false
            }
        }
    }

    async fn try_to_repair(
        &self,
        join: &JoinSection,
        identity: &Identity,
        state: &ClusterState,
    ) -> Result<String, String> {
        let (data_dir, spool) = (self.config.node.data_dir.clone(), self.config.node.data_dir.join("spool"));
        let (kept, has_room) = run_blocking(move || (kept_by_repair(&spool), has_room_for_repair(&spool))).await;
        if let Some(kept) = kept {
            return Err(format!("an earlier repair has left {}; check the disk", kept.display()));
        }
        if !has_room {
            return Err("the disk has less free space than twice the size of the spool".to_owned());
        }
        if !self.others_have_quorum(join, identity, state).await? {
            return Err("no other node reports a quorum".to_owned());
        }
        tracing::warn!("the spool has lost writes: this node repairs it");
        self.facts.lock().unwrap_or_else(PoisonError::into_inner).spool_failing = Some("is being repaired".to_owned());
        run_blocking(move || repair_spool(&data_dir)).await.map_err(|error| error.to_string())
    }

    /// This member does not answer on its cluster port yet, so its own Raft has no leader and cannot tell.
    async fn others_have_quorum(
        &self,
        join: &JoinSection,
        identity: &Identity,
        state: &ClusterState,
    ) -> Result<bool, String> {
        let asker = Asker::new(join, MachineKind::Node, &identity.name).await?;
        let mut addresses = join.founders.clone();
        addresses.extend(state.members.values().map(|found| found.value.rpc_address.clone()));
        addresses.sort();
        addresses.dedup();
        let own = self.config.advertise();
        let mut answers = FuturesUnordered::new();
        for address in &addresses {
            if *address != own {
                answers.push(asker.ask(address));
            }
        }
        while let Some(answer) = answers.next().await {
            if answer.is_ok_and(|reply| reply.has_quorum && reply.cluster_id == identity.cluster_id) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Publishes where a damaged spool is kept, and ends when none is left. Repairs happen only before a start.
pub(super) async fn watch_kept(spool: PathBuf, kept: watch::Sender<String>) {
    loop {
        let spool = spool.clone();
        let found = run_blocking(move || kept_by_repair(&spool)).await;
        kept.send_replace(found.as_ref().map(|path| path.display().to_string()).unwrap_or_default());
        if found.is_none() {
            return;
        }
        tick(KEPT_INTERVAL).await;
    }
}
