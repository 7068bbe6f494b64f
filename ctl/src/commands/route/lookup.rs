//! Reads the routes of the cluster.

use posthouse_proto::rpc;
use posthouse_proto::v1::{ListRequest, ListRoutesReply};

use crate::client::Client;
use crate::commands::shared::noun::Noun;
use crate::error::{Failure, code};

pub(super) const ROUTE: Noun = Noun { name: "route", missing: code::ROUTE_NOT_FOUND, list: "route list" };

/// The default name of a route for this address space. A name stays as it is.
pub(super) fn named(pattern: &str) -> String {
    match pattern.trim() {
        "*" => "default".to_owned(),
        other => other.trim_start_matches("*.").to_owned(),
    }
}

pub(super) async fn routes(client: &mut Client) -> Result<ListRoutesReply, Failure> {
    client.read(rpc::ListRoutes, &ListRequest::default()).await
}

pub(crate) async fn names(client: &mut Client) -> Result<Vec<String>, Failure> {
    Ok(routes(client).await?.routes.into_iter().map(|route| route.name).collect())
}
