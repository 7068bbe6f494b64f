//! Reads the configuration of the cluster.

use posthouse_policy::connector::ReceiveConnector;
use posthouse_proto::v1::{AllowlistEntry, Certificate, ListAllowlistEntriesRequest, ListAuditRequest, ListRequest};

use super::kinds::{Kind, Objects};
use super::secrets::Facts;
use super::{Fields, Object, RangeFacts, fields};
use crate::client::Client;
use crate::commands::connector::lookup;
use crate::commands::settings;
use crate::commands::shared::address_rules;
use crate::commands::shared::ranges;
use crate::error::Failure;

/// How often it is read again because it changed meanwhile.
const TRIES: usize = 5;

pub(super) struct Cluster {
    pub(super) objects: Objects,
    /// All certificates, also those of the cluster's own CA.
    pub(super) certificates: Vec<Certificate>,
    /// The last change of anything, as in `history list`.
    pub(super) revision: u64,
    /// The newest revision, elections included.
    pub(super) applied: u64,
}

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
    let reply = client.read(async |mut admin| admin.list_audit(request.clone()).await).await?;
    Ok(reply.records.first().map_or(0, |record| record.revision))
}

async fn objects(client: &mut Client) -> Result<(Objects, Vec<Certificate>, u64), Failure> {
    let mut objects = Objects::new();
    let connectors = lookup::connectors(client).await?;
    for found in connectors.connectors {
        let object =
            Object { fields: fields::of::<ReceiveConnector>(&found), revision: found.revision, ..Object::default() };
        objects.insert((Kind::Connector, found.name), object);
    }
    for entry in ranges::pages(client, ListAllowlistEntriesRequest::default()).await?.entries {
        let Some(object) = objects.get_mut(&(Kind::Connector, entry.connector.clone())) else { continue };
        if let Ok(range) = entry.range.parse() {
            object.ranges.insert(range, facts(entry));
        }
    }
    for (kind, list) in Kind::all().filter_map(|kind| Some((kind, kind.row().list?))) {
        objects.extend(or_none(list(client).await)?.into_iter().map(|(name, object)| ((kind, name), object)));
    }
    for (kind, map) in Kind::all().filter_map(|kind| Some((kind, kind.map()?))) {
        let found = or_none(address_rules::list(client, map).await)?;
        let rules = found.rules.iter().filter_map(address_rules::stored).collect();
        objects.insert((kind, String::new()), Object { rules, ..Object::default() });
    }
    let changed = settings::settings(client).await?.settings.into_iter().filter(|one| one.value != one.default_value);
    let fields: Fields = changed.map(|one| (one.key, one.value.into())).collect();
    objects.insert((Kind::Settings, String::new()), Object { fields, ..Object::default() });

    let reply = client.read(async |mut admin| admin.list_certificates(ListRequest::default()).await).await?;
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

/// A node of an older version has no such objects.
fn or_none<T: Default>(answer: Result<T, Failure>) -> Result<T, Failure> {
    answer.or_else(|failure| if failure.is_unknown_call() { Ok(T::default()) } else { Err(failure) })
}

fn facts(entry: AllowlistEntry) -> RangeFacts {
    // Version 0.1.0 shows a cleared text as a space.
    let text = |text: String| text.trim().to_owned();
    let expires = entry.expires_at.and_then(|at| at.parse().ok());
    RangeFacts { note: text(entry.note), owner: text(entry.owner), ticket: text(entry.ticket), expires }
}
