//! Reads the configuration of the cluster.

use posthouse_import::configuration::cluster::{Cluster, objects_of};
use posthouse_import::configuration::kinds::{Kind, Listed, Objects};
use posthouse_import::configuration::{Fields, Object};
use posthouse_policy::address::MapKind;
use posthouse_policy::connector::{ConnectionTimeout, ReceiveConnector};
use posthouse_policy::setting::Record;
use posthouse_proto::rpc;
use posthouse_proto::v1::{Certificate, Connector, ListAllowlistEntriesRequest, ListAuditRequest, ListRequest};

use super::secrets::Facts;
use crate::client::Client;
use crate::commands::connector::lookup;
use crate::commands::settings;
use crate::commands::shared::address_rules;
use crate::commands::shared::ranges;
use crate::error::Failure;

/// How often it is read again because it changed meanwhile.
const TRIES: usize = 5;

/// Reads everything at one revision. If it never stands still, the last answer counts: each change names the revision
/// of its object.
///
/// # Errors
/// When the cluster does not answer.
pub(super) async fn read(client: &mut Client) -> Result<Cluster, Failure> {
    let mut revision = last_change(client).await?;
    let mut tries = 0;
    loop {
        let (objects, certificates, applied) = objects(client).await?;
        let now = last_change(client).await?;
        tries += 1;
        if now == revision || tries == TRIES {
            return Ok(Cluster { objects, certificates, revision: now, applied });
        }
        revision = now;
    }
}

async fn last_change(client: &mut Client) -> Result<u64, Failure> {
    // What nodes change by themselves, as after a restart, is in no file.
    let request = ListAuditRequest { limit: 1, without_nodes: true, ..Default::default() };
    let reply = client.read(rpc::ListAudit, &request).await?;
    Ok(reply.records.first().map_or(0, |record| record.revision))
}

async fn objects(client: &mut Client) -> Result<(Objects, Vec<Certificate>, u64), Failure> {
    let all = ListRequest::default();
    let mut connectors = lookup::connectors(client).await?;
    clear_old_defaults(client, &mut connectors.connectors).await?;
    let mut objects = objects_of(Listed {
        connectors: connectors.connectors,
        ranges: ranges::pages(client, ListAllowlistEntriesRequest::default()).await?.entries,
        domains: client.read(rpc::ListDomains, &all).await?.domains,
        routes: client.read(rpc::ListRoutes, &all).await?.routes,
        credentials: client.read(rpc::ListCredentials, &all).await?.credentials,
        alerts: client.read(rpc::ListAlerts, &all).await?.alerts,
        directories: client.read(rpc::ListDirectories, &all).await?.directories,
        aliases: address_rules::list(client, MapKind::Alias).await?.rules,
        rewrites: address_rules::list(client, MapKind::Rewrite).await?.rules,
    });
    let changed = settings::settings(client).await?.settings.into_iter().filter(|one| one.value != one.default_value);
    let fields: Fields = changed.map(|one| (one.key, one.value.into())).collect();
    objects.insert((Kind::Settings, String::new()), Object { fields, ..Object::default() });

    let reply = client.read(rpc::ListCertificates, &ListRequest::default()).await?;
    // Each cluster makes the certificates of its own CA itself, so they are not configuration.
    let authority = Facts::of(&reply.cluster_ca_pem).map(|authority| authority.subject);
    for found in reply.certificates.iter().filter(|found| Some(&found.issuer) != authority.as_ref()) {
        let object = Object { revision: found.revision, ..Object::default() };
        objects.insert((Kind::Certificate, found.name.clone()), object);
    }
    if !reply.client_ca_pem.is_empty() {
        let fields = vec![("pem".to_owned(), reply.client_ca_pem.trim().into())];
        objects.insert((Kind::ClientCa, String::new()), Object { fields, ..Object::default() });
    }
    Ok((objects, reply.certificates, connectors.revision))
}

/// During an upgrade, a node of version 0.5.0 reports its defaults for line feeds and the timeout as if they were set.
async fn clear_old_defaults(client: &mut Client, connectors: &mut [Connector]) -> Result<(), Failure> {
    let rejects = |connector: &Connector| connector.bare_linefeed_rejection_enabled == Some(true);
    if !connectors.iter().any(rejects) {
        return Ok(());
    }
    let rejecting = ReceiveConnector { refuses_bare_line_ends: true, ..ReceiveConnector::default() };
    if client.cluster_status().await?.level >= rejecting.level() {
        return Ok(());
    }
    for connector in connectors {
        connector.bare_linefeed_rejection_enabled = Some(false);
        connector.connection_timeout_secs =
            connector.connection_timeout_secs.and_then(|secs| ConnectionTimeout::of_old_node(secs).0);
    }
    Ok(())
}
