//! Combines the usage of connectors, ranges and credentials that each node recorded.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_core::records::usage::{Usage, UsageKey};
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::{Request, Status};

use crate::config::allowlist::check_connector;
use crate::context::Context;
use crate::peers::ask_some;
use crate::problem::reject;

/// Most keys in one request.
const ASKED_MAX: usize = 20_000;

/// Usage in the order of the keys, and the period that it covers.
pub(crate) struct Known {
    pub(crate) usages: Vec<Option<Usage>>,
    pub(crate) scope: v1::UsageScope,
}

/// Collects usage from every node except those in `without`.
pub(super) async fn gather(context: &Arc<Context>, keys: &[UsageKey], without: &[String]) -> Known {
    let mut usages: Vec<Option<Usage>> = keys.iter().map(|key| here(context, key)).collect();
    let mut request = v1::ReadUsageRequest { this_node_only: true, ..v1::ReadUsageRequest::default() };
    for key in keys {
        match key {
            UsageKey::Connector(name) => request.connectors.push(name.to_string()),
            UsageKey::Range(connector, range) => {
                request.ranges.push(v1::UsedRange { connector: connector.to_string(), range: range.to_string() });
            }
            UsageKey::Credential(user) => request.credentials.push(user.to_string()),
            // Not requested by key: [`leniencies`] returns all of them.
            UsageKey::Leniency(..) => {}
        }
    }
    let (came, mut unreachable, _) = ask_some(
        context,
        |name| !without.iter().any(|without| without == name),
        |mut client| {
            let asked = request.clone();
            async move { client.read_usage(Request::new(asked)).await }
        },
    )
    .await;
    unreachable.extend(without.iter().cloned());
    let mut since = (context.usages.since_ms(), context.node_name.clone());
    for other in came {
        for row in other.rows {
            let usage = Usage::new(row.first_ms, row.last_ms, row.count);
            if let Some(known) = usages.get_mut(row.index as usize) {
                *known = Some(known.map_or(usage, |known| known.and(usage)));
            }
        }
        since = later(since, other.usage);
    }
    Known { usages, scope: scope(since, unreachable) }
}

/// The later start of two periods: before it, some node's data may be missing.
fn later(known: (i64, String), other: Option<v1::UsageScope>) -> (i64, String) {
    let scope = other.unwrap_or_default();
    match scope.since.parse::<jiff::Timestamp>().map(jiff::Timestamp::as_millisecond) {
        Ok(theirs) if theirs > known.0 => (theirs, scope.since_node),
        Ok(_) | Err(_) => known,
    }
}

fn scope((since_ms, since_node): (i64, String), unreachable: Vec<String>) -> v1::UsageScope {
    v1::UsageScope { unreachable, since: rfc3339(since_ms), since_node, answered_at: rfc3339(now_ms()) }
}

fn here(context: &Context, key: &UsageKey) -> Option<Usage> {
    match key {
        UsageKey::Connector(name) => context.usages.of_connector(name),
        UsageKey::Range(connector, range) => context.usages.of_range(connector, range),
        UsageKey::Credential(user) => context.usages.of_credential(user),
        UsageKey::Leniency(..) => None,
    }
}

/// Returns usage as recorded by this node, or by all nodes.
pub(crate) async fn read(context: &Arc<Context>, request: v1::ReadUsageRequest) -> Result<v1::ReadUsageReply, Status> {
    let v1::ReadUsageRequest { this_node_only, connectors, ranges, credentials, without } = request;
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
    let Known { usages, scope } = if this_node_only {
        let usages = keys.iter().map(|key| here(context, key)).collect();
        Known { usages, scope: scope((context.usages.since_ms(), context.node_name.clone()), Vec::new()) }
    } else {
        gather(context, &keys, &without).await
    };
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
    for ((connector, leniency, source), usage) in context.usages.leniencies() {
        if wanted(&connector) {
            add((connector.to_string(), leniency.as_str().to_owned(), source.to_string()), usage);
        }
    }
    let mut since = (context.usages.since_ms(), context.node_name.clone());
    let mut unreachable = Vec::new();
    if !request.this_node_only {
        let asked = v1::ListLenienciesRequest { this_node_only: true, ..request.clone() };
        let (came, missing, _) = ask_some(
            context,
            |_| true,
            |mut client| {
                let asked = asked.clone();
                async move { client.list_leniencies(Request::new(asked)).await }
            },
        )
        .await;
        for other in came {
            for used in other.uses {
                let usage = Usage::new(used.first_ms, used.last_ms, used.count);
                add((used.connector, used.leniency, used.device), usage);
            }
            since = later(since, other.usage);
        }
        unreachable = missing;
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
    Ok(v1::ListLenienciesReply { uses, usage: Some(scope(since, unreachable)), switched_on })
}

/// First use, last use and count, as API fields.
fn words(usage: Option<Usage>) -> (String, String, u64) {
    usage.map_or_else(Default::default, |usage| (rfc3339(usage.first_ms()), rfc3339(usage.last_ms()), usage.count))
}

/// Adds usage to connectors.
pub(crate) async fn of_connectors(context: &Arc<Context>, connectors: &mut [v1::Connector]) -> v1::UsageScope {
    let keys: Vec<_> = connectors.iter().map(|found| UsageKey::Connector(found.name.as_str().into())).collect();
    let Known { usages, scope } = gather(context, &keys, &[]).await;
    for (found, usage) in connectors.iter_mut().zip(usages) {
        (found.first_seen, found.last_seen, found.hits) = words(usage);
    }
    scope
}

/// Adds usage to credentials.
pub(crate) async fn of_credentials(context: &Arc<Context>, credentials: &mut [v1::Credential]) -> v1::UsageScope {
    let keys: Vec<_> = credentials.iter().map(|found| UsageKey::Credential(found.user.as_str().into())).collect();
    let Known { usages, scope } = gather(context, &keys, &[]).await;
    for (found, usage) in credentials.iter_mut().zip(usages) {
        (found.first_seen, found.last_seen, found.count) = words(usage);
    }
    scope
}

/// Adds usage to allowlist entries.
pub(crate) async fn of_entries(
    context: &Arc<Context>,
    entries: &mut [v1::AllowlistEntry],
    without: &[String],
) -> Result<v1::UsageScope, Status> {
    let keys = entries.iter().map(|entry| {
        let range = entry.range.parse::<RemoteIpRange>();
        range.map(|range| UsageKey::Range(entry.connector.as_str().into(), range))
    });
    let keys: Vec<_> = keys.collect::<Result<_, _>>().map_err(|error| crate::problem::internal("a range", error))?;
    let Known { usages, scope } = gather(context, &keys, without).await;
    for (entry, usage) in entries.iter_mut().zip(usages) {
        (entry.first_seen, entry.last_seen, entry.count) = words(usage);
    }
    Ok(scope)
}
