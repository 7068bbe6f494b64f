//! A node that finds another machine running under its identity. It runs no member until it is restarted: if it took
//! over by itself, each restart of the original would bring back its old messages and votes.

use std::sync::PoisonError;

use posthouse_core::pki::Identity;
use posthouse_core::raft::CloneProbe;
use posthouse_core::tls::Dialer;
use posthouse_proto::words::LocalState;

use super::{Node, Refused};
use crate::app::AppError;

impl Node {
    /// Waits until this node must give way to another process, and returns its address.
    pub(super) async fn until_outranked(&self) -> String {
        self.until_member().await.raft.until_outranked().await
    }

    /// Refuses mail, and makes this machine known to the process at `address`.
    pub(super) fn stand_aside(&self, identity: Identity, address: String) -> Result<(), AppError> {
        let (name, own_address) = (&identity.name, self.config.advertise());
        let reason = format!("another machine runs as {name} at {address}; this one accepts and delivers nothing");
        let next_step = format!(
            "switch this machine off. To move {name} here, stop it at {address}, and restart it here. To make this machine \
             another node: sudo posthousectl node leave, change node.name, restart, and sudo posthousectl node add"
        );
        tracing::error!(reason, fix = next_step, "this node is a clone");
        let (dialer, node_id, node_name) = (Dialer::new(&identity)?, identity.node_id, name.clone());
        self.scope.spawn_until_ended(async move {
            CloneProbe { dialer: &dialer, node_id, node_name: &node_name }.stand_aside(&address, &own_address).await;
        });
        self.facts.lock().unwrap_or_else(PoisonError::into_inner).refused = Some(reason.clone());
        let _ = self.refused.set(Refused { identity, state: LocalState::Clone, reason, next_step });
        Ok(())
    }
}
