//! Receive connectors in the Admin API: create, change and list.

use std::sync::Arc;

use posthouse_policy::connector::{ReceiveConnector, RemoteIpRange};
use posthouse_policy::state::{Change, ClusterState};
use posthouse_proto::v1;
use tonic::Status;

use super::connector_fields;
use crate::admin::context::Context;
use crate::admin::convert;
use crate::admin::write::{Actor, merged_write, write};

/// Creates a connector, or changes the parameters that the request names.
pub(in crate::admin) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutConnectorRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutConnectorRequest { connector, create, options } = request;
    let from = connector.unwrap_or_default();
    merged_write!(context, actor, options, |view| {
        let found = view.state.connectors.get(&from.name).filter(|_| !create);
        let Merged { connector, ranges, warnings } = merge(context, &view.state, found.map(|old| &*old.value), &from)?;
        let change = Change::PutConnector { create, connector: Box::new(connector), ranges };
        (change, found.map(|found| found.revision), warnings)
    })
}

/// Creates all connectors in one change, or none. The requests have the same options.
pub(super) async fn create_all(
    context: &Context,
    actor: &Actor,
    requests: &[&v1::PutConnectorRequest],
) -> Result<v1::WriteReply, Status> {
    let (view, mut connectors, mut all_warnings) = (actor.view(context), Vec::new(), Vec::new());
    for request in requests {
        let from = request.connector.clone().unwrap_or_default();
        let Merged { connector, ranges, warnings } = merge(context, &view.state, None, &from)?;
        connectors.push((connector, ranges.unwrap_or_default()));
        all_warnings.extend(warnings);
    }
    let options = requests.first().and_then(|request| request.options.clone());
    write(context, actor, options, Change::CreateConnectors { connectors }, all_warnings).await
}

/// A connector as a request wants it.
struct Merged {
    connector: ReceiveConnector,
    /// `None` keeps its ranges.
    ranges: Option<Vec<RemoteIpRange>>,
    warnings: Vec<String>,
}

/// Sets the parameters that `from` names on `found`, or on a new connector.
fn merge(
    context: &Context,
    state: &ClusterState,
    found: Option<&ReceiveConnector>,
    from: &v1::Connector,
) -> Result<Merged, Status> {
    let ranges = from.remote_ip_ranges.as_ref().map(|list| convert::ranges(&list.values)).transpose()?;
    let base = found.cloned().unwrap_or_else(|| ReceiveConnector::new(from.name.clone()));
    let mut connector = connector_fields::merge_connector(base, from)?;
    if let Some(wanted) = from.tls_certificate_name.as_deref().filter(|wanted| !wanted.is_empty()) {
        connector.tls_certificate_name = Some(super::tls::certificate_name(state, wanted)?);
    }
    let (ranges, mut warnings) = ranges.map_or((None, vec![]), |(ranges, said)| (Some(ranges), said));
    warnings.extend(from.fqdn.as_deref().and_then(|fqdn| name_of_client(context, fqdn)));
    Ok(Merged { connector, ranges, warnings })
}

/// Warns if a client has the name that a connector is about to use. Mail servers refuse a server with their own name,
/// because they take it for themselves.
fn name_of_client(context: &Context, fqdn: &str) -> Option<String> {
    let client = context.usages.addresses().client_named(fqdn).filter(|_| !fqdn.is_empty())?;
    Some(format!(
        "{client} calls itself {fqdn} too; a mail server then refuses to relay here: \"mail loops back to myself\""
    ))
}

/// Lists the connectors, with usage if the request asks for it.
pub(in crate::admin) async fn list(context: &Arc<Context>, request: &v1::ListRequest) -> v1::ListConnectorsReply {
    let view = context.view();
    let connectors = view.state.connectors.values().map(|found| connector_fields::connector_out(&view, found));
    let mut connectors: Vec<v1::Connector> = connectors.collect();
    let usage = match request.with_usage {
        true => Some(crate::admin::records::usage::of_connectors(context, &mut connectors).await),
        false => None,
    };
    v1::ListConnectorsReply { connectors, revision: view.revision, usage }
}
