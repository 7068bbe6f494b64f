//! Lists of the configuration together with what the records know of their use.

use std::sync::Arc;

use posthouse_policy::credential::Credential;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::is_internal;
use posthouse_storage::journal::Kind;
use tonic::Status;

use super::devices;
use crate::config::allowlist::list;
use crate::config::connector_fields;
use crate::context::Context;
use crate::context::silent_nodes::hurried;
use crate::convert;

/// Lists the connectors, with usage if the request asks for it.
pub(crate) async fn connectors(context: &Arc<Context>, request: &v1::ListRequest) -> v1::ListConnectorsReply {
    let view = context.view();
    let connectors = view.state.connectors.values().map(|found| connector_fields::connector_out(&view, found));
    let mut connectors: Vec<v1::Connector> = connectors.collect();
    let usage = match request.with_usage {
        true => Some(crate::records::usage::of_connectors(context, &mut connectors).await),
        false => None,
    };
    v1::ListConnectorsReply { connectors, revision: view.revision, usage }
}

/// Lists the logins, with usage if the request asks for it.
pub(crate) async fn credentials(context: &Arc<Context>, request: &v1::ListRequest) -> v1::ListCredentialsReply {
    let view = context.view();
    let now_ms = now_ms();
    let out = |found| convert::credential_out(found, now_ms);
    let mut credentials: Vec<v1::Credential> = match request.user.as_str() {
        "" => view.state.credentials.values().map(out).collect(),
        user => view.state.credentials.get(&Credential::canonical_user(user)).map(out).into_iter().collect(),
    };
    let usage = match request.with_usage {
        true => Some(crate::records::usage::of_credentials(context, &mut credentials).await),
        false => None,
    };
    v1::ListCredentialsReply { credentials, revision: view.revision, usage }
}

/// One page of entries, with usage if the request asks for it.
pub(crate) async fn allowlist_entries(
    context: &Arc<Context>,
    request: &v1::ListAllowlistEntriesRequest,
) -> Result<v1::ListAllowlistEntriesReply, Status> {
    let mut reply = list(&context.view(), request)?;
    if request.with_usage {
        reply.usage = Some(crate::records::usage::of_entries(context, &mut reply.entries).await?);
    }
    Ok(reply)
}

/// Warns if a request lets one public address relay that no node has seen: it may be a typing error, or a stranger's.
pub(crate) async fn unseen_address(context: &Context, request: &v1::AddAllowlistEntriesRequest) -> Option<String> {
    let ([one], view) = (request.ranges.as_slice(), context.view()) else { return None };
    let range = *convert::ranges(std::slice::from_ref(one)).ok()?.0.first()?;
    let relays = view.state.connectors.get(&request.connector)?.value.relays_anonymously();
    let is_listed = view.state.allowlist.get(&request.connector).is_some_and(|entries| entries.contains_key(&range));
    if !relays || is_listed || range.first() != range.last() || is_internal(range.first()) {
        return None;
    }
    // A warning must not keep the change waiting for a silent node.
    let (seen, scope) = hurried(devices::read(context, Some(range), false, &[Kind::DEVICE], 0)).await;
    let nodes = if scope.unreachable.is_empty() { "no node" } else { "no node that answers" };
    seen.is_empty().then(|| {
        format!("{range} is a public address, and {nodes} has seen it; check that it belongs to your organization")
    })
}
