//! Allowlist entries in the Admin API: add, remove, list and check. Lists are paged, because an allowlist may have a
//! million entries.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_policy::advice::Warning;
use posthouse_policy::connector::{ReceiveConnector, RemoteIpRange, check_entry_text};
use posthouse_policy::state::{AllowlistEntry, Change, ClusterState, NEVER_MS, StateView, lint};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::search_words::SearchWords;
use posthouse_runtime::turns::in_place;
use tonic::Status;

use crate::context::Context;
use crate::convert;
use crate::input::check_connector;
use crate::peers::shared_addresses::shared_addresses;
use crate::problem::reject;
use crate::rights::Actor;
use crate::write::write;

/// Connectors that lose clients, in the warnings of one change.
const MOVED_SHOWN: usize = 10;
/// Entries per page: about two megabytes.
const PAGE_MAX: usize = 10_000;

/// Adds entries, each with its owner and end date.
pub(crate) async fn add(
    context: &Context,
    actor: &Actor,
    request: v1::AddAllowlistEntriesRequest,
    unseen: Option<String>,
) -> Result<v1::WriteReply, Status> {
    let view = actor.view(context);
    let (entries, mut warnings) = requested(&view, actor, &request)?;
    warnings.extend(unseen.map(Warning::remark));
    warnings.extend(moved(&view.state, &request.connector, &entries).iter().map(Warning::remark));
    let change = Change::AddAllowlistEntries { connector: request.connector, entries };
    write(context, actor, request.options, change, warnings).await
}

/// The entries of a request, and warnings about how they are written.
pub(super) fn requested(
    view: &StateView,
    actor: &Actor,
    request: &v1::AddAllowlistEntriesRequest,
) -> Result<(Vec<AllowlistEntry>, Vec<Warning>), Status> {
    let now_ms = now_ms();
    let (entries, warnings) = match request.entries.as_slice() {
        [] => alike(actor, request, now_ms)?,
        wanted => exactly(view, actor, &request.connector, wanted, now_ms)?,
    };
    if entries.is_empty() {
        return Err(reject("PH-ALLOW-003", "no range was given", "there is nothing to add"));
    }
    for entry in &entries {
        for (field, text) in [("note", &entry.note), ("owner", &entry.owner), ("ticket", &entry.ticket)] {
            check_entry_text(text).map_err(|cause| convert::bad(code::RANGE_INVALID, field, cause))?;
        }
    }
    Ok((entries, warnings))
}

/// The connectors that new ranges take clients from: those with the closest range around one. The ranges for all other
/// addresses are no news.
pub(super) fn moved(state: &ClusterState, connector: &str, entries: &[AllowlistEntry]) -> Vec<String> {
    let (Some(own), list) = (state.connectors.get(connector), state.allowlist.get(connector)) else {
        return Vec::new();
    };
    let shares_binding =
        |other: &ReceiveConnector| other.bindings.iter().any(|binding| own.value.bindings.contains(binding));
    let others = state.connectors.values().map(|found| &found.value);
    let others: Vec<_> = others
        .filter(|other| other.enabled && other.name != connector && shares_binding(other))
        .filter_map(|other| Some((&other.name, state.allowlist.get(&other.name)?)))
        .collect();
    let mut taken: BTreeMap<(&String, RemoteIpRange), Vec<RemoteIpRange>> = BTreeMap::new();
    for entry in entries {
        let range = &entry.range;
        let around = others.iter().filter_map(|(name, list)| Some((*name, list.around(range)?.value.range)));
        let Some((name, outer)) = around.min_by_key(|(_, outer)| outer.size()) else { continue };
        // A range of the connector itself that is closer has the addresses already.
        let is_own = list.is_some_and(|list| {
            list.contains_key(range) || list.around(range).is_some_and(|own| own.value.range.is_within(&outer))
        });
        if !is_own && outer != RemoteIpRange::all_v4() && outer != RemoteIpRange::all_v6() {
            taken.entry((name, outer)).or_default().push(*range);
        }
    }
    let words = taken.into_iter().map(|((name, outer), ranges)| match ranges.as_slice() {
        [one] => format!("{one} leaves connector \"{name}\", whose range {outer} contains it"),
        many => format!("{} ranges leave connector \"{name}\", whose range {outer} contains them", many.len()),
    });
    words.take(MOVED_SHOWN).collect()
}

/// The entries of a request whose ranges have the same note, owner, ticket and end.
fn alike(
    actor: &Actor,
    request: &v1::AddAllowlistEntriesRequest,
    now_ms: i64,
) -> Result<(Vec<AllowlistEntry>, Vec<Warning>), Status> {
    let (ranges, warnings) = convert::ranges(&request.ranges)?;
    let expires_at_ms = request.expires_in_secs.map(|secs| match secs {
        0 => NEVER_MS,
        secs => now_ms.saturating_add(i64::try_from(secs).unwrap_or(i64::MAX).saturating_mul(1000)),
    });
    let entries = ranges.into_iter().map(|range| AllowlistEntry {
        range,
        note: request.note.clone(),
        owner: request.owner.clone(),
        ticket: request.ticket.clone(),
        expires_at_ms,
        created_by: actor.who.clone(),
        created_at_ms: now_ms,
    });
    Ok((entries.collect(), warnings))
}

/// Entries that replace what is stored for their ranges.
fn exactly(
    view: &StateView,
    actor: &Actor,
    connector: &str,
    wanted: &[v1::AllowlistEntry],
    now_ms: i64,
) -> Result<(Vec<AllowlistEntry>, Vec<Warning>), Status> {
    let stored = view.state.allowlist.get(connector);
    let texts: Vec<String> = wanted.iter().map(|wanted| wanted.range.clone()).collect();
    let (_, warnings) = convert::ranges(&texts)?;
    let entry = |wanted: &v1::AllowlistEntry| {
        let range = convert::ranges(std::slice::from_ref(&wanted.range))?.0;
        let range = *range.first().ok_or_else(|| reject(code::RANGE_INVALID, "a range is missing", ""))?;
        let before = stored.and_then(|entries| entries.get(&range)).map(|found| &found.value);
        // For the state an empty text means the old one, so a space clears it.
        let text = |new: &str, old: Option<&String>| {
            if new.is_empty() && old.is_some_and(|old| !old.is_empty()) { " ".to_owned() } else { new.to_owned() }
        };
        let expires_at_ms = match wanted.expires_at.as_deref() {
            None | Some("") => NEVER_MS,
            Some(at) => at
                .parse::<jiff::Timestamp>()
                .map_err(|error| reject(code::RANGE_INVALID, format!("the end of {range} is not a time"), error))?
                .as_millisecond(),
        };
        Ok(AllowlistEntry {
            range,
            note: text(&wanted.note, before.map(|before| &before.note)),
            owner: text(&wanted.owner, before.map(|before| &before.owner)),
            ticket: text(&wanted.ticket, before.map(|before| &before.ticket)),
            expires_at_ms: Some(expires_at_ms),
            created_by: actor.who.clone(),
            created_at_ms: now_ms,
        })
    };
    let mut entries = wanted.iter().rev().map(entry).collect::<Result<Vec<_>, Status>>()?;
    // The last entry of a range counts. The digest of the state would count a repeated range twice.
    let mut seen = BTreeSet::new();
    entries.retain(|entry| seen.insert(entry.range));
    entries.reverse();
    Ok((entries, warnings))
}

pub(crate) async fn remove(
    context: &Context,
    actor: &Actor,
    request: v1::RemoveAllowlistEntriesRequest,
) -> Result<v1::WriteReply, Status> {
    let (ranges, warnings) = convert::stored_ranges(&request.ranges)?;
    let change = Change::RemoveAllowlistEntries { connector: request.connector, ranges };
    write(context, actor, request.options, change, warnings).await
}

/// One page of entries, by connector and range.
pub(crate) fn list(
    view: &StateView,
    request: &v1::ListAllowlistEntriesRequest,
) -> Result<v1::ListAllowlistEntriesReply, Status> {
    let v1::ListAllowlistEntriesRequest { connector, containing, limit, after_connector, after_range, .. } = request;
    check_connector(view, connector)?;
    let address = match containing.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| {
            reject(code::RANGE_INVALID, format!("\"{text}\" is not an address"), "write one IPv4 or IPv6 address")
        })?),
    };
    let after: Option<RemoteIpRange> = match after_range.as_str() {
        "" => None,
        text => Some(
            text.parse().map_err(|error| reject(code::RANGE_INVALID, format!("\"{text}\" is not a range"), error))?,
        ),
    };
    let limit = match *limit {
        0 => PAGE_MAX,
        limit => PAGE_MAX.min(limit as usize),
    };
    let now_ms = now_ms();
    let lists =
        view.state.allowlist.iter().filter(|(name, _)| {
            (connector.is_empty() || *name == connector) && name.as_str() >= after_connector.as_str()
        });
    let entries = lists.flat_map(|(name, entries)| {
        let rest: Box<dyn Iterator<Item = _>> = match &after {
            Some(after) if name == after_connector => Box::new(entries.after(after)),
            _ => Box::new(entries.values()),
        };
        rest.map(move |found| (name, found))
    });
    let words = SearchWords::parse(&request.text);
    let has_text = |entry: &AllowlistEntry| words.are_in([&entry.note, &entry.owner, &entry.ticket]);
    let mut entries = entries
        .filter(|(_, found)| has_text(&found.value))
        .filter(|(_, found)| address.is_none_or(|address| found.value.range.contains(address)))
        .map(|(name, found)| convert::entry_out(name, found, now_ms));
    let page: Vec<v1::AllowlistEntry> = entries.by_ref().take(limit).collect();
    let more = entries.next().is_some();
    Ok(v1::ListAllowlistEntriesReply { entries: page, revision: view.revision, more, usage: None })
}

/// Finds ranges that an administrator should check, and addresses in them that many devices seem to share.
pub(crate) async fn lint(
    context: &Context,
    request: &v1::LintAllowlistRequest,
) -> Result<v1::LintAllowlistReply, Status> {
    let view = context.view();
    check_connector(&view, &request.connector)?;
    let only = (!request.connector.is_empty()).then_some(request.connector.as_str());
    let (mut shared, unreachable) = shared_addresses(context).await;
    shared.retain(|found| only.is_none_or(|only| only == found.connector));
    let found = in_place(|| lint::allowlist(&view.state, only, now_ms()));
    let count = (shared.len() + found.len()) as u64;
    let shared = shared.into_iter().map(|found| shared_finding(&view, found));
    let findings = shared.chain(found.into_iter().map(|finding| v1::LintFinding {
        connector: finding.connector,
        range: finding.range.to_string(),
        problem: finding.problem.as_str().to_owned(),
        detail: finding.detail,
        fix: finding.fix,
    }));
    let findings = findings.skip(request.skip as usize).take(lint::SHOWN_MAX).collect();
    let is_cut = count > u64::from(request.skip) + lint::SHOWN_MAX as u64;
    Ok(v1::LintAllowlistReply { findings, revision: view.revision, found: count, unreachable, is_cut })
}

/// All devices behind a source NAT have the rights of its one address.
fn shared_finding(view: &StateView, found: v1::SharedAddress) -> v1::LintFinding {
    let v1::SharedAddress { address, connector, range, names, senders } = found;
    let relays = view.state.connectors.get(&connector).is_some_and(|found| found.value.relays_anonymously());
    let rights = if relays { "; all of them may send to anyone" } else { "" };
    let detail = format!(
        "{address} looks like many devices, {names} names in HELO and {senders} senders within a day: source NAT, or a \
         balancer that hides them{rights}"
    );
    let fix = "a balancer sends PROXY headers and stands in proxy_protocol.trusted of the node file; devices behind NAT \
               log in: posthousectl credential create";
    let problem = lint::Problem::SharedAddress.as_str().to_owned();
    v1::LintFinding { connector, range, problem, detail, fix: fix.to_owned() }
}

/// Lists ranges that lie inside ranges of another connector.
pub(crate) fn overlaps(view: &StateView, skip: u32) -> v1::ConnectorOverlapsReply {
    let found = in_place(|| lint::overlaps(&view.state));
    let count = found.len() as u64;
    let is_cut = found.len() > skip as usize + lint::SHOWN_MAX;
    let overlaps = found.into_iter().skip(skip as usize).take(lint::SHOWN_MAX).map(|overlap| v1::Overlap {
        inner_connector: overlap.inner.0,
        inner_range: overlap.inner.1.to_string(),
        outer_connector: overlap.outer.0,
        outer_range: overlap.outer.1.to_string(),
        binding: overlap.binding.to_string(),
        effect: overlap.effect,
    });
    v1::ConnectorOverlapsReply { overlaps: overlaps.collect(), revision: view.revision, found: count, is_cut }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_policy::connector::Binding;
    use posthouse_policy::state::Versioned;

    use super::*;

    fn entry(range: &str) -> AllowlistEntry {
        AllowlistEntry {
            range: range.parse().unwrap(),
            note: String::new(),
            owner: String::new(),
            ticket: String::new(),
            expires_at_ms: None,
            created_by: String::new(),
            created_at_ms: 0,
        }
    }

    #[test]
    fn the_connector_that_loses_clients_is_named() {
        let mut state = ClusterState::default();
        for (name, ranges) in [
            ("default", ["0.0.0.0/0", "::/0"]),
            ("office", ["10.9.0.0/24", "10.9.1.0/24"]),
            ("printers", ["10.20.0.0/16", "10.20.31.0/24"]),
        ] {
            let mut connector = ReceiveConnector::new(name.to_owned());
            connector.bindings = Binding::everywhere(25);
            Arc::make_mut(&mut state.connectors)
                .insert(name.to_owned(), Versioned { revision: 1, value: Arc::new(connector) });
            let entries = ranges.iter().map(|range| Versioned { revision: 1, value: entry(range) }).collect();
            Arc::make_mut(&mut state.allowlist).insert(name.to_owned(), entries);
        }
        let moved =
            |ranges: &[&str]| moved(&state, "office", &ranges.iter().map(|range| entry(range)).collect::<Vec<_>>());
        let one = moved(&["10.20.31.15", "10.30.0.1", "10.9.0.7"]);
        assert_eq!(one, ["10.20.31.15 leaves connector \"printers\", whose range 10.20.31.0/24 contains it"]);
        assert_eq!(moved(&["10.20.1.1", "10.20.1.2"]).len(), 1);
    }
}
