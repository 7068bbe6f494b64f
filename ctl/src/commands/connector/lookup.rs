//! Reads the receive connectors of the cluster.

use posthouse_proto::rpc;
use posthouse_proto::v1::{Connector, ListConnectorsReply, ListRequest};

use crate::client::Client;
use crate::commands::shared::noun::Noun;
use crate::error::Failure;

pub(crate) const CONNECTOR: Noun = Noun { name: "connector", missing: "PH-CONN-001", list: "connector list" };

/// All connectors.
///
/// # Errors
/// When the cluster does not answer.
pub(crate) async fn connectors(client: &mut Client) -> Result<ListConnectorsReply, Failure> {
    client.read(rpc::ListConnectors, &ListRequest::default()).await
}

/// All connectors, with when they were last used.
///
/// # Errors
/// When the cluster does not answer.
pub(super) async fn with_usage(client: &mut Client) -> Result<ListConnectorsReply, Failure> {
    client.read(rpc::ListConnectors, &ListRequest { with_usage: true, ..Default::default() }).await
}

/// The names of all connectors, for suggestions.
///
/// # Errors
/// When the cluster does not answer.
pub(crate) async fn names(client: &mut Client) -> Result<Vec<String>, Failure> {
    Ok(connectors(client).await?.connectors.into_iter().map(|connector| connector.name).collect())
}

pub(super) async fn find(client: &mut Client, name: &str) -> Result<Connector, Failure> {
    CONNECTOR.find(connectors(client).await?.connectors, name, |connector| &connector.name)
}
