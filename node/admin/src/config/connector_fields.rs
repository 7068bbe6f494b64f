//! Receive connectors in the API: the settings of their table, and what a request or an answer has beside them.

use std::collections::HashSet;

use posthouse_client::connector::rights_out;
use posthouse_policy::connector::{Principal, ReceiveConnector, Right, effective_rights};
use posthouse_policy::setting::Record;
use posthouse_policy::state::{AllowlistEntry, ClusterState, StateView, Versioned};
use posthouse_proto::v1;
use posthouse_proto::words::RelayScope;
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use crate::convert::{merge_settings, strings};
use crate::problem::invalid;

const INVALID: &str = "PH-CONN-003";
/// Ranges of one connector in an answer, because a million would exceed gRPC's message size. `allowlist list` has all.
const RANGES_SHOWN: usize = 1000;

/// Refuses the truncated ranges of an answer as the new ranges, because all other ranges would be removed.
pub(super) fn check_ranges_are_whole(state: &ClusterState, from: &v1::Connector) -> Result<(), Status> {
    let Some(sent) = &from.remote_ip_ranges else { return Ok(()) };
    let Some(first_unshown) = state.ranges_of(&from.name).nth(RANGES_SHOWN) else { return Ok(()) };
    let sent: HashSet<&str> = sent.values.iter().map(String::as_str).collect();
    let is_sent = |entry: &AllowlistEntry| sent.contains(entry.range.to_string().as_str());

    // A script sends the whole answer back, or only its list with a further range.
    let is_an_answer = from.range_count > 0 || state.ranges_of(&from.name).take(RANGES_SHOWN).all(is_sent);
    if is_sent(first_unshown) || !is_an_answer {
        return Ok(());
    }
    Err(invalid(
        INVALID,
        format!("the ranges of connector \"{}\" are incomplete", from.name),
        format!("an answer has only the first {RANGES_SHOWN} ranges, and all other ranges would be removed"),
        "leave remote_ip_ranges out, and change ranges by AddAllowlistEntries and RemoveAllowlistEntries",
    ))
}

/// Changes the parameters that a request names and keeps the others.
pub(super) fn merge_connector(
    mut connector: ReceiveConnector,
    from: &v1::Connector,
) -> Result<ReceiveConnector, Status> {
    // A connector that becomes strict has only the exceptions that `leniencies` names.
    if from.strict_syntax == Some(true) && !connector.strict_syntax {
        connector.bare_linefeed_rejection_enabled = true;
    }
    merge_settings(INVALID, &mut connector, from)?;
    // The node that takes the request turns a duration into a time, because `apply` has no clock.
    if let Some(secs) = from.protocol_logging_for_secs {
        let millis = i64::try_from(secs).unwrap_or(i64::MAX).saturating_mul(1000);
        connector.protocol_logging_until_ms = (secs > 0).then(|| now_ms().saturating_add(millis));
    }
    Ok(connector)
}

/// A connector with every parameter present.
pub(crate) fn connector_out(view: &StateView, found: &Versioned<std::sync::Arc<ReceiveConnector>>) -> v1::Connector {
    let connector = &found.value;
    let anonymous = effective_rights(connector, Principal::Anonymous);
    let authenticated = effective_rights(connector, Principal::Authenticated);
    let relay = match (anonymous.contains(Right::AcceptAnyRecipient), anonymous.contains(Right::Submit)) {
        (true, true) => RelayScope::External,
        (false, true) => RelayScope::Internal,
        _ => RelayScope::None,
    };
    let served = view.state.members.values().flat_map(|member| &member.value.services);
    let ports: Vec<u16> = served.map(|service| service.port).collect();
    let unserved = connector.bindings.iter().filter(|binding| !ports.contains(&binding.port));
    let mut warnings: Vec<String> = unserved.map(|binding| format!("no node serves {binding}")).collect();
    warnings.dedup();
    if connector.offers_tls() && !view.state.has_certificate(connector) {
        let wanted = connector.tls_certificate_name.as_deref().unwrap_or_default();
        warnings.push(format!("no TLS: the cluster has no certificate {wanted}").trim_end().to_owned());
    }
    if view.state.has_unencrypted_logins(connector) {
        warnings.push("passwords can be read on the network; to prevent it: --tls required".to_owned());
    }
    v1::Connector {
        name: connector.name.clone(),
        remote_ip_ranges: strings(view.state.ranges_of(&connector.name).take(RANGES_SHOWN).map(|entry| entry.range)),
        range_count: view.state.allowlist.get(&connector.name).map_or(0, |entries| entries.len() as u64),
        revision: found.revision,
        effective_rights: rights_out(anonymous, authenticated),
        relay: relay.into(),
        warnings,
        ..connector.message()
    }
}
