//! Receive connectors in the Admin API: create, change and list.

use posthouse_policy::advice::Warning;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::state::{Change, ClusterState};
use posthouse_proto::v1;
use tonic::Status;

use super::connector_fields;
use crate::context::Context;
use crate::convert;
use crate::rights::Actor;
use crate::write::merged_write;

/// Creates a connector, or changes the parameters that the request names.
pub(crate) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutConnectorRequest,
) -> Result<v1::WriteReply, Status> {
    merged_write!(context, actor, request.options, |view| { merge(context, &view.state, &request)? })
}

/// Sets the parameters that the request names on its connector, or on a new connector. Returns the change, the revision
/// that it is based on, and warnings.
pub(super) fn merge(
    context: &Context,
    state: &ClusterState,
    request: &v1::PutConnectorRequest,
) -> Result<(Change, Option<u64>, Vec<Warning>), Status> {
    let unnamed = v1::Connector::default();
    let (from, create) = (request.connector.as_ref().unwrap_or(&unnamed), request.create);
    let found = state.connectors.get(&from.name).filter(|_| !create);
    let ranges = from.remote_ip_ranges.as_ref().map(|list| convert::ranges(&list.values)).transpose()?;
    let base = found.map_or_else(|| ReceiveConnector::new(from.name.clone()), |old| (*old.value).clone());
    let mut connector = connector_fields::merge_connector(base, from)?;
    // Old TLS gets a key of its own, unless the request names a certificate.
    let had_old_tls = found.is_some_and(|old| old.value.old_tls);
    if connector.old_tls && !had_old_tls && from.tls_certificate_name.is_none() {
        connector.tls_certificate_name = None;
    }
    connector_fields::check_ranges_are_whole(state, from)?;
    if let Some(wanted) = from.tls_certificate_name.as_deref().filter(|wanted| !wanted.is_empty()) {
        connector.tls_certificate_name = Some(super::tls::certificate_name(state, wanted)?);
    }
    let (ranges, mut warnings) = ranges.map_or((None, vec![]), |(ranges, said)| (Some(ranges), said));
    warnings.extend(from.fqdn.as_deref().and_then(|fqdn| name_of_client(context, fqdn)).map(Warning::remark));
    let change = Change::PutConnector { create, connector: Box::new(connector), ranges };
    Ok((change, found.map(|found| found.revision), warnings))
}

/// Warns if a client has the name that a connector is about to use. Mail servers refuse a server with their own name,
/// because they take it for themselves.
fn name_of_client(context: &Context, fqdn: &str) -> Option<String> {
    let client = context.usages.addresses().client_named(fqdn).filter(|_| !fqdn.is_empty())?;
    Some(format!(
        "{client} calls itself {fqdn} too; a mail server then refuses to relay here: \"mail loops back to myself\""
    ))
}
