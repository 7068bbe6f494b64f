//! Combines the usage of connectors, ranges and credentials that each node recorded.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_core::records::usage::{Usage, UsageKey, read_leniencies};
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::rfc3339;
use posthouse_storage::journal::Kind;
use tonic::Status;

use super::reading::Reading;
use crate::context::Context;
use crate::input::check_connector;
use crate::problem::reject;

/// Most keys in one request.
const ASKED_MAX: usize = 20_000;

/// Usage in the order of the keys, and the period that it covers.
pub(crate) struct Known {
    pub(crate) usages: Vec<Option<Usage>>,
    pub(crate) scope: v1::UsageScope,
}

/// The usage on all nodes.
async fn gather(context: &Context, keys: &[UsageKey]) -> Known {
    read_keys(Reading::begin(context, false).await, keys).await
}

async fn read_keys(mut reading: Reading<'_>, keys: &[UsageKey]) -> Known {
    let (wanted, only) = (keys.to_vec(), reading.only.clone());
    let mut usages: Vec<_> =
        reading.read(move |store| wanted.iter().map(|key| key.read(store, only.as_deref())).collect()).await;
    usages.resize(keys.len(), None);
    Known { usages, scope: reading.scope(&[Kind::USAGE], &(0..i64::MAX)) }
}

/// Returns usage as recorded by this node, or by all nodes.
pub(crate) async fn read(context: &Arc<Context>, request: v1::ReadUsageRequest) -> Result<v1::ReadUsageReply, Status> {
    let v1::ReadUsageRequest { this_node_only, connectors, ranges, credentials, .. } = request;
    let count = connectors.len() + ranges.len() + credentials.len();
    if count > ASKED_MAX {
        let cause = format!("{count} were given; the limit is {ASKED_MAX}");
        return Err(reject("PH-USE-001", "too many objects in one request", cause));
    }
    let connectors = connectors.into_iter().map(|name| Ok(UsageKey::Connector(name.into())));
    let ranges = ranges.into_iter().map(|used| {
        let range = used
            .range
            .parse::<RemoteIpRange>()
            .map_err(|error| reject(code::RANGE_INVALID, format!("\"{}\" is not a range", used.range), error))?;
        Ok(UsageKey::Range(used.connector.into(), range))
    });
    let credentials = credentials.into_iter().map(|user| Ok(UsageKey::Credential(user.into())));
    let keys: Vec<UsageKey> = connectors.chain(ranges).chain(credentials).collect::<Result<_, Status>>()?;
    let Known { usages, scope } = read_keys(Reading::begin(context, this_node_only).await, &keys).await;
    let rows = (0..).zip(usages).filter_map(|(index, usage)| {
        let usage = usage?;
        Some(v1::UsageRow { index, first_ms: usage.first_ms(), last_ms: usage.last_ms(), count: usage.count })
    });
    Ok(v1::ReadUsageReply { rows: rows.collect(), usage: Some(scope) })
}

/// Lists which protocol errors connectors tolerated, over all nodes: by connector and leniency, the busiest device
/// first.
pub(crate) async fn leniencies(
    context: &Arc<Context>,
    request: v1::ListLenienciesRequest,
) -> Result<v1::ListLenienciesReply, Status> {
    check_connector(&context.view(), &request.connector)?;
    let wanted = |connector: &str| request.connector.is_empty() || request.connector == connector;
    let mut known: BTreeMap<(String, String, String), Usage> = BTreeMap::new();
    let mut add = |key, usage: Usage| {
        known.entry(key).and_modify(|known| *known = known.and(usage)).or_insert(usage);
    };
    let mut reading = Reading::begin(context, request.this_node_only).await;
    let only = reading.only.clone();
    for (key, usage) in reading.read(move |store| read_leniencies(store, only.as_deref())).await {
        if let UsageKey::Leniency(connector, leniency, source) = key
            && wanted(&connector)
        {
            add((connector.to_string(), leniency.to_owned(), source.to_string()), usage);
        }
    }
    let mut uses: Vec<v1::LeniencyUse> = known
        .into_iter()
        .map(|((connector, leniency, device), usage)| v1::LeniencyUse {
            connector,
            leniency,
            device,
            count: usage.count,
            first_seen: rfc3339(usage.first_ms()),
            last_seen: rfc3339(usage.last_ms()),
            first_ms: usage.first_ms(),
            last_ms: usage.last_ms(),
        })
        .collect();
    // A stable sort keeps connectors and leniencies in order.
    uses.sort_by(|a, b| (&a.connector, &a.leniency, b.count).cmp(&(&b.connector, &b.leniency, a.count)));
    let switched_on = if request.this_node_only {
        Vec::new()
    } else {
        let view = context.view();
        let names = view.state.connectors.keys().filter(|name| wanted(name));
        names.flat_map(|name| crate::config::history::leniencies_switched_on(&view.state, name)).collect()
    };
    Ok(v1::ListLenienciesReply { uses, usage: Some(reading.scope(&[Kind::LENIENCY], &(0..i64::MAX))), switched_on })
}

/// First use, last use and count, as API fields.
fn words(usage: Option<Usage>) -> (String, String, u64) {
    usage.map_or_else(Default::default, |usage| (rfc3339(usage.first_ms()), rfc3339(usage.last_ms()), usage.count))
}

/// Adds usage to connectors.
pub(crate) async fn of_connectors(context: &Arc<Context>, connectors: &mut [v1::Connector]) -> v1::UsageScope {
    let keys: Vec<_> = connectors.iter().map(|found| UsageKey::Connector(found.name.as_str().into())).collect();
    let Known { usages, scope } = gather(context, &keys).await;
    for (found, usage) in connectors.iter_mut().zip(usages) {
        (found.first_seen, found.last_seen, found.hits) = words(usage);
    }
    scope
}

/// Adds usage to credentials.
pub(crate) async fn of_credentials(context: &Arc<Context>, credentials: &mut [v1::Credential]) -> v1::UsageScope {
    let keys: Vec<_> = credentials.iter().map(|found| UsageKey::Credential(found.user.as_str().into())).collect();
    let Known { usages, scope } = gather(context, &keys).await;
    for (found, usage) in credentials.iter_mut().zip(usages) {
        (found.first_seen, found.last_seen, found.count) = words(usage);
    }
    scope
}

/// Adds usage to allowlist entries.
pub(crate) async fn of_entries(
    context: &Arc<Context>,
    entries: &mut [v1::AllowlistEntry],
) -> Result<v1::UsageScope, Status> {
    let keys = entries.iter().map(|entry| {
        let range = entry.range.parse::<RemoteIpRange>();
        range.map(|range| UsageKey::Range(entry.connector.as_str().into(), range))
    });
    let keys: Vec<_> = keys.collect::<Result<_, _>>().map_err(|error| crate::problem::internal("a range", error))?;
    let Known { usages, scope } = gather(context, &keys).await;
    for (entry, usage) in entries.iter_mut().zip(usages) {
        (entry.first_seen, entry.last_seen, entry.count) = words(usage);
    }
    Ok(scope)
}
