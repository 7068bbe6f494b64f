//! `allowlist narrow`: finds the addresses that have sent through a range, in the device records of all nodes, and
//! replaces the range by them. A gap in the records must be accepted.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use posthouse_client::messages::{gaps_in_words, is_local_gap};
use posthouse_client::range_list;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{Principal, ReceiveConnector, RemoteIpRange, Right, effective_rights};
use posthouse_policy::state::{Change, ClusterState, StateView};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use posthouse_proto::words::NarrowResult;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::journal::{HOUR_MS, Kind, Retention};
use tonic::Status;

use super::devices::{read, time_ms};
use crate::context::Context;
use crate::peers::shared_addresses::shared_addresses;
use crate::problem::{not_found, problem, reject, status};
use crate::rights::Actor;
use crate::write::write;

const USE_UNKNOWN: &str = "PH-ALLOW-011";

pub(crate) async fn narrow(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::NarrowAllowlistEntryRequest,
) -> Result<v1::NarrowAllowlistEntryReply, Status> {
    let (view, name) = (context.view(), &request.connector);
    let connector =
        view.state.connectors.get(name).ok_or_else(|| not_found(code::CONNECTOR_NOT_FOUND, "connector", name))?;
    let parsed = range_list::range(&request.range);
    let range = parsed.map_err(|error| reject(code::RANGE_INVALID, "the range is not valid", error))?.range;
    let Some(entry) = view.state.allowlist.get(name).and_then(|entries| entries.get(&range)) else {
        let (message, fix) = (
            format!("connector \"{name}\" has no range {range}"),
            command!("posthousectl allowlist list", name).to_string(),
        );
        return Err(status(problem(Exit::NotFound, "PH-ALLOW-001", message, "a range is narrowed whole", &fix)));
    };
    let (connector, entry) = (&connector.value, &entry.value);
    let since_ms = time_ms(code::RANGE_INVALID, &request.since)?;
    let since = rfc3339(since_ms);
    let expires_at_ms = match request.expires_at.as_deref() {
        None => entry.expires_at_ms,
        Some("") => None,
        Some(at) => Some(time_ms(code::RANGE_INVALID, at)?),
    };

    let ((devices, scope), (shared, silent)) =
        tokio::join!(read(context, Some(range), false, &[Kind::DEVICE], since_ms), shared_addresses(context));
    if scope.gaps.iter().any(is_local_gap) {
        let (message, cause) =
            (format!("{range} was not narrowed"), gaps_in_words(&scope.gaps, str::to_owned).join("; "));
        return Err(status(problem(
            Exit::Unreachable,
            USE_UNKNOWN,
            message,
            cause,
            "wait, or ask another node: --node NAME",
        )));
    }
    if let Some(node) = scope.unreachable.iter().chain(&silent).next().filter(|_| !request.accept_gap) {
        let (message, fix) = (
            format!("{node} did not answer: {range} was not narrowed"),
            "posthousectl cluster status, then repeat the command; or add --accept-gap",
        );
        return Err(status(problem(
            Exit::Unreachable,
            USE_UNKNOWN,
            message,
            "it may know of further devices, and of addresses that many devices share",
            fix,
        )));
    }
    let kept_ms = now_ms() - Retention::DEVICE_MS;
    // Times sort as text.
    let (known_since, cause, or) = match rfc3339(entry.created_at_ms) {
        _ if since_ms.max(entry.created_at_ms) < kept_ms - HOUR_MS => {
            (rfc3339(kept_ms), "devices are forgotten after 90 days".to_owned(), "")
        }
        added if request.accept_gap || added >= scope.since => (added, "the range was added then".to_owned(), ""),
        _ => (scope.since, gaps_in_words(&scope.gaps, str::to_owned).join("; "), "add --accept-gap, "),
    };
    if since < known_since {
        let message = format!("it is unknown which addresses used {range} before {known_since}");
        let shorter = command!("posthousectl allowlist narrow", name, range, "--since", known_since, "--dry-run");
        let fix = format!("{or}wait, or accept a shorter time: {shorter}");
        return Err(status(problem(Exit::No, USE_UNKNOWN, message, cause, &fix)));
    }

    let (mut found, mut kept) = (Vec::new(), Vec::new());
    for device in devices {
        let used = device.uses.into_iter().find(|used| used.connector == *name && used.last_sent >= since);
        let (Some(used), Ok(address)) = (used, device.address.parse::<IpAddr>()) else { continue };
        let result = if !decides(&view, connector, &range, address) {
            NarrowResult::Moved
        } else if request.outside_only && used.last_outside < since {
            NarrowResult::InsideOnly
        } else if shared.iter().any(|shared| shared.address == device.address) {
            NarrowResult::Shared
        } else {
            kept.push(address);
            NarrowResult::Kept
        };
        let v1::ConnectorUse { last_sent, last_outside, .. } = used;
        let (helo, result) = (device.helo, result.into());
        found.push((address, v1::NarrowedAddress { address: device.address, helo, last_sent, last_outside, result }));
    }
    found.sort_unstable_by_key(|(address, _)| *address);
    kept.sort_unstable();
    if let Some((address, _)) =
        found.iter().find(|(_, found)| found.result() == NarrowResult::Shared && !request.drop_shared)
    {
        return Err(status(problem(
            Exit::No,
            "PH-ALLOW-012",
            format!("{address} looks like many devices: {range} was not narrowed"),
            "it has used many EHLO names and senders, like a load balancer or source NAT. Listing it would give its rights to every device behind it",
            "let the balancer send PROXY headers, or those devices log in; to take their rights away, add --drop-shared",
        )));
    }

    let change = Change::NarrowAllowlistEntry { connector: name.clone(), range, addresses: kept, expires_at_ms };
    Ok(v1::NarrowAllowlistEntryReply {
        write: Some(write(context, actor, request.options.clone(), change, Vec::new()).await?),
        addresses: found.into_iter().map(|(_, found)| found).collect(),
        consequences: consequences(&view.state, connector, &range),
        expires_at: expires_at_ms.map(rfc3339).unwrap_or_default(),
        gaps: scope.gaps,
    })
}

/// Whether the address gets its connector by this range, and not by a narrower one.
fn decides(view: &StateView, connector: &ReceiveConnector, range: &RemoteIpRange, address: IpAddr) -> bool {
    let locals = connector.bindings.iter().map(|binding| SocketAddr::new(binding.addr, binding.port));
    let mut found = locals.filter_map(|local| view.table.find(local, address, 0));
    found.any(|found| found.connector.name == connector.name && found.range == *range)
}

/// What the addresses of `range` may do without it, for each port of the connector.
fn consequences(state: &ClusterState, connector: &ReceiveConnector, range: &RemoteIpRange) -> Vec<String> {
    let bindings = connector.bindings.iter().filter(|binding| binding.addr.is_ipv4() == range.first().is_ipv4());
    let sentences = bindings.map(|binding| {
        let others = state.connectors.values().map(|found| &found.value);
        let wider = others.filter(|other| other.enabled && other.bindings.contains(binding)).filter_map(|other| {
            let mut entries = state.allowlist.get(&other.name)?.clone();
            entries.remove(range);
            Some((entries.around(range)?.value.range.size(), other))
        });
        let then = match wider.min_by_key(|(size, _)| *size) {
            Some((_, next)) => format!("get connector {}, where they {}", next.name, rights_in_words(next)),
            None => "cannot connect".to_owned(),
        };
        format!(
            "On port {}, the other addresses of {range} {} now; then they {then}.",
            binding.port,
            rights_in_words(connector)
        )
    });
    sentences.collect::<BTreeSet<_>>().into_iter().collect()
}

fn rights_in_words(connector: &ReceiveConnector) -> &'static str {
    if connector.relays_anonymously() {
        "may send anywhere"
    } else if effective_rights(connector, Principal::Anonymous).contains(Right::Submit) {
        "may send to accepted domains only"
    } else if connector.offers_auth(true) {
        "must log in"
    } else {
        "may not send"
    }
}
