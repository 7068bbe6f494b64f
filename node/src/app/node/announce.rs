//! Keeps the cluster's record of this node equal to its configuration file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use posthouse_admin::Context;
use posthouse_core::pki::Identity;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_policy::state::{Change, Command, Feature, KeyHolder, Member, MemberService, Outcome};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::Scope;
use tokio::time::Instant;

use super::Node;

/// Without contact to a leader for this long, the record here may be older than the leader's.
const UNHEARD: Duration = Duration::from_secs(5);
/// Shortest time between two warnings that the record cannot be updated.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(60);

impl Node {
    /// Updates the record when addresses, services or the version change.
    pub(super) fn announce(&self, scope: &Scope, context: &Arc<Context>, identity: &Identity) {
        let (context, id, name) = (Arc::clone(context), identity.node_id, identity.name.clone());
        let (rpc_address, services) = (self.config.advertise(), self.services());
        let (version, http_address) = (env!("CARGO_PKG_VERSION").to_owned(), self.config.node.http.to_string());
        let (fqdn, balancers, key) = (self.config.fqdn(), self.balancers(), identity.public_key());
        scope.spawn_until_ended(async move {
            let mut views = context.raft.view();
            let mut complained_at: Option<Instant> = None;
            loop {
                let view = Arc::clone(&views.borrow_and_update());
                // A cluster that was created by an older version does not have the keys yet.
                let lacks_key = view.state.has(Feature::IdentityKeys)
                    && view.state.members.get(&id).is_some_and(|found| !found.value.public_keys.contains(&key));
                let differs = view.state.members.get(&id).is_some_and(|found| {
                    let Member { rpc_address: rpc, services: known, version: v, http_address: http, .. } = &found.value;
                    *rpc != rpc_address
                        || *known != services
                        || *v != version
                        || *http != http_address
                        || found.value.fqdn != fqdn
                        || found.value.balancers != balancers
                });
                if !differs && !lacks_key {
                    match tokio::time::timeout(UNHEARD, views.changed()).await {
                        Ok(Ok(())) => continue,
                        Ok(Err(_)) => return,
                        Err(_) if context.raft.status().has_quorum_recently => continue,
                        // The leader may use a mistyped address from an earlier file, and then this node never receives
                        // that record.
                        Err(_) => {}
                    }
                }
                let command = Command {
                    who: format!("node:{name}"),
                    from: "itself".to_owned(),
                    at_ms: now_ms(),
                    reason: String::new(),
                    if_revision: None,
                    accept_risk: false,
                    change: if lacks_key && !differs {
                        Change::PutIdentityKey { holder: KeyHolder::Member(id), key: key.clone() }
                    } else {
                        Change::UpdateMember {
                            id,
                            rpc_address: rpc_address.clone(),
                            services: services.clone(),
                            version: version.clone(),
                            http_address: http_address.clone(),
                            fqdn: fqdn.clone(),
                            balancers: balancers.clone(),
                        }
                    },
                };
                match context.raft.propose(command).await.map(|committed| (committed.outcome, committed.revision)) {
                    Ok((Outcome::Applied { warnings, .. }, revision)) => {
                        for warning in warnings {
                            tracing::warn!(warning, "this node's addresses are recorded, but");
                        }
                        // If the leader cannot reach this node, the change never arrives here, and this loop would
                        // propose it without end.
                        context.raft.await_published(revision, COMPLAINT_INTERVAL).await;
                    }
                    Ok((Outcome::Refused(refusal), _)) => {
                        tracing::debug!(code = refusal.code, cause = refusal.cause, "this node was not announced");
                    }
                    Err(error) if complained_at.is_none_or(|at| at.elapsed() >= COMPLAINT_INTERVAL) => {
                        tracing::warn!(%error, "the cluster could not be told yet where this node is and what it runs");
                        complained_at = Some(Instant::now());
                    }
                    Err(error) => tracing::debug!(%error, "could not announce this node yet"),
                }
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        });
    }

    /// The SMTP services of this node, for its record.
    pub(in crate::app) fn services(&self) -> Vec<MemberService> {
        let sockets = self.config.smtp.iter().map(|socket| MemberService {
            port: socket.service(),
            address: self.config.advertise_smtp(socket),
            implicit_tls: socket.is_implicit_tls(),
        });
        sockets.collect()
    }

    /// Proxies that this node trusts to name the client address.
    pub(in crate::app) fn balancers(&self) -> Vec<RemoteIpRange> {
        let trusted = self.config.proxy_protocol.trusted.iter().chain(&self.config.xclient.trusted);
        let ranges = trusted.filter_map(|peer| {
            let (first, last) = peer.ends();
            RemoteIpRange::from_ends(first, last)
        });
        ranges.collect::<BTreeSet<_>>().into_iter().collect()
    }
}
