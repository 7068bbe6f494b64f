//! The open-relay guard for a list that is too long for one trial. The cluster then sees only a part of the list at a
//! time, so the sum of all ranges is made here.

use posthouse_client::range_list;
use posthouse_policy::advice::Warning;
use posthouse_policy::connector::{GrantedRight, PermissionGroup, ReceiveConnector, RemoteIpRange, open_relay_guard};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListAllowlistEntriesRequest, ListRequest};
use posthouse_proto::words::RelayScope;

use crate::client::Client;
use crate::commands::connector::lookup;
use crate::commands::shared::ranges::pages;
use crate::error::{Exit, Failure};

/// The guard's warning about a connector's ranges together with `added`, if it has one.
///
/// # Errors
/// When the guard refuses them and the risk is not accepted, or the cluster does not answer.
pub(super) async fn guard(
    client: &mut Client,
    name: &str,
    added: &[String],
    accept_risk: bool,
) -> Result<Option<Warning>, Failure> {
    let connectors = lookup::connectors(client).await?.connectors;
    let is_relaying =
        connectors.iter().any(|connector| connector.name == name && connector.relay() == RelayScope::External);
    let settings = client.read(rpc::ListSettings, &ListRequest::default()).await?.settings;
    let limit = settings.iter().find(|setting| setting.key == "relay_addresses_max");
    let Some(limit) = limit.and_then(|limit| limit.value.parse().ok()).filter(|_| is_relaying) else { return Ok(None) };

    let request = ListAllowlistEntriesRequest { connector: name.to_owned(), ..ListAllowlistEntriesRequest::default() };
    let present = pages(client, request).await?.entries;
    let texts = present.iter().map(|entry| &entry.range).chain(added);
    // The trial has refused what is no range.
    let ranges: Vec<RemoteIpRange> = texts.filter_map(|text| Some(range_list::range(text).ok()?.range)).collect();
    let mut relaying = ReceiveConnector::new(name);
    relaying.permission_groups = [PermissionGroup::AnonymousUsers].into();
    relaying.rights.extend("anonymous:accept_any_recipient".parse::<GrantedRight>());
    match open_relay_guard(&relaying, &ranges, &[], &[], limit) {
        Ok(()) => Ok(None),
        Err(refusal) if accept_risk => Ok(Some(Warning::overridden_guard(refusal))),
        Err(refusal) => Err(Failure::new(
            Exit::No,
            "PH-ALLOW-007",
            "these ranges would make an open relay",
            refusal.to_string(),
            "narrow the ranges, or accept it on record: --accept-risk --reason TEXT",
        )),
    }
}
