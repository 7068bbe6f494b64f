//! Renews the identities of machines: long before they end, and whenever the cluster trusts other CAs. The key stays
//! the same, so that no other machine has to learn a new one first.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use posthouse_admin::{Context, Jobs};
use posthouse_core::pki::{Authority, Identity, is_renewal_due};
use posthouse_core::tls::{self, Dialer};
use posthouse_front::FrontHandle;
use posthouse_policy::state::ClusterFacts;
use posthouse_proto::v1::{RenewIdentityRequest, front_link_client::FrontLinkClient};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use rustls::ServerConfig;
use time::OffsetDateTime;
use tokio::sync::watch;
use tonic::Request;

/// How often the date is checked, and a failed renewal is tried again.
const INTERVAL: Duration = Duration::from_secs(600);
/// How often a front asks. A rotation of the CA waits for it.
const FRONT_INTERVAL: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a machine needs a new certificate.
fn is_due(identity: &Identity, ca_pem: &str, now_ms: i64) -> bool {
    identity.ca_pem != ca_pem || identity.expires_at_ms().is_ok_and(|end_ms| is_renewal_due(end_ms, now_ms))
}

/// Keeps the identity of a node valid. It has the key of the CA and signs for itself. Runs until the scope ends.
pub(super) async fn renew_node(
    context: Arc<Context>,
    mut identity: Identity,
    server: watch::Sender<Arc<ServerConfig>>,
    dir: PathBuf,
    jobs: Jobs,
) {
    let mut views = context.raft.view();
    loop {
        let facts = views.borrow_and_update().state.facts.clone();
        if let Some(facts) = facts.filter(|facts| is_due(&identity, &facts.ca_pem, now_ms())) {
            match jobs.run("renewal of the identity", renew(&context, &identity, &facts, &server, &dir)).await {
                Ok(renewed) => {
                    tracing::info!("this node's certificate is renewed");
                    identity = renewed;
                }
                Err(error) => {
                    tracing::error!(%error, "this node's certificate could not be renewed; this is tried again");
                    tokio::time::sleep(INTERVAL).await;
                    continue;
                }
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(INTERVAL, views.changed()).await {
            return;
        }
    }
}

async fn renew(
    context: &Context,
    identity: &Identity,
    facts: &ClusterFacts,
    server: &watch::Sender<Arc<ServerConfig>>,
    dir: &Path,
) -> Result<Identity, String> {
    let authority = Authority::of_cluster(facts, &context.data_key).map_err(|error| error.to_string())?;
    let chain = authority
        .renew_identity(&identity.chain_pem, identity.role, &identity.name, OffsetDateTime::now_utc())
        .map_err(|error| error.to_string())?;
    let renewed = identity.renewed(chain, facts.ca_pem.clone());
    let config = tls::member_server_config(&renewed).map_err(|error| error.to_string())?;
    store(&renewed, dir).await?;
    context.dialer.renew(&renewed).map_err(|error| error.to_string())?;
    server.send_replace(config);
    Ok(renewed)
}

async fn store(identity: &Identity, dir: &Path) -> Result<(), String> {
    let (identity, dir) = (identity.clone(), dir.to_owned());
    run_blocking(move || identity.save_certificates(&dir)).await.map_err(|error| error.to_string())
}

/// Keeps the identity of a front valid. A node signs for it. Runs until the scope ends.
pub(super) async fn renew_front(handle: FrontHandle, dialer: Dialer, mut identity: Identity, dir: PathBuf) {
    loop {
        tokio::time::sleep(FRONT_INTERVAL).await;
        for (node, address) in handle.node_addresses() {
            let request = RenewIdentityRequest {
                certificate_pem: identity.chain_pem.clone(),
                trust: identity.trust(),
                is_due: identity.expires_at_ms().is_ok_and(|end_ms| is_renewal_due(end_ms, now_ms())),
            };
            let mut client = FrontLinkClient::new(dialer.channel(&address, &node));
            let call = client.renew_identity(Request::new(request));
            let Ok(Ok(reply)) = tokio::time::timeout(CALL_TIMEOUT, call).await else { continue };
            let reply = reply.into_inner();
            if !reply.chain_pem.is_empty() {
                let renewed = identity.renewed(reply.chain_pem, reply.ca_pem);
                let used = match store(&renewed, &dir).await {
                    Ok(()) => dialer.renew(&renewed).map_err(|error| error.to_string()),
                    Err(error) => Err(error),
                };
                match used {
                    Ok(()) => {
                        tracing::info!("this front's certificate is renewed");
                        identity = renewed;
                    }
                    Err(error) => tracing::error!(%error, "this front's certificate could not be renewed"),
                }
            }
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use posthouse_core::pki::{IdentityRole, Redacted};

    #[test]
    fn a_certificate_is_renewed_in_time_and_for_other_authorities() {
        let now = OffsetDateTime::now_utc();
        let (authority, _) = Authority::create("prod", "id", now).unwrap();
        let issued = authority.issue_identity(IdentityRole::Node, "n1", now).unwrap();
        let identity = Identity {
            cluster: "prod".to_owned(),
            cluster_id: "id".to_owned(),
            name: "n1".to_owned(),
            role: IdentityRole::Node,
            node_id: 1,
            endpoints: vec![],
            front_key_id: String::new(),
            chain_pem: issued.chain_pem,
            key_pem: Redacted(issued.key_pem),
            ca_pem: authority.ca_pem().to_owned(),
        };
        let day = |days: i64| now_ms() + days * 24 * 3_600_000;
        assert!(!is_due(&identity, authority.ca_pem(), day(2400)) && is_due(&identity, authority.ca_pem(), day(2500)));
        assert!(is_due(&identity, "another CA", day(0)));
        let chain = authority.renew_identity(&identity.chain_pem, IdentityRole::Node, "n1", now).unwrap();
        let renewed = identity.renewed(chain, authority.ca_pem().to_owned());
        assert_eq!(renewed.public_key(), identity.public_key());
        assert!(tls::member_server_config(&renewed).is_ok(), "the certificate fits its key");
    }
}
