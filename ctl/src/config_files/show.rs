//! Prints what a plan would change: `+` created, `-` deleted, `~` changed, with the keys that differ.

use std::fmt::Write as _;

use posthouse_client::parse::grouped;
use posthouse_import::configuration::kinds::{Kind, called, path};
use posthouse_import::configuration::plan::{Difference, Effect, Plan, Planned, RANGES};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ReadUsageRequest, UsedRange};
use serde_json::{Map, Value, json};

use super::trial::Tried;
use crate::client::Client;
use crate::output::{ago, or_dash};

/// Ranges shown of one object; the others are counted.
const RANGES_SHOWN: usize = 20;
/// Keys shown of one object. Only aliases and rewrites have more.
const KEYS_SHOWN: usize = 100;
/// Deleted objects and ranges whose last use is looked up.
const LOOKED_UP_MAX: usize = 1_000;

/// Finds out when what would be deleted was last used. If nodes do not answer, it stays unknown.
pub(super) async fn find_last_use(client: &mut Client, plan: &mut Plan) {
    let mut request = ReadUsageRequest::default();
    let (mut connectors, mut ranges, mut credentials) = (Vec::new(), Vec::new(), Vec::new());
    for object in &mut plan.objects {
        let Planned { id: (kind, name), change, differences, last_seen, .. } = object;
        match (kind, *change) {
            (Kind::Connector, Effect::Deleted) => {
                request.connectors.push(name.clone());
                connectors.push(last_seen);
            }
            (Kind::Credential, Effect::Deleted) => {
                request.credentials.push(name.clone());
                credentials.push(last_seen);
            }
            _ => {
                for removed in differences.iter_mut().filter(|one| one.after.is_empty()) {
                    let Some(range) = removed.range else { continue };
                    request.ranges.push(UsedRange { connector: name.clone(), range: range.to_string() });
                    ranges.push(&mut removed.last_seen);
                }
            }
        }
    }
    // The answer counts them in this order.
    let mut wanted: Vec<&mut Option<String>> = connectors.into_iter().chain(ranges).chain(credentials).collect();
    if wanted.is_empty() || wanted.len() > LOOKED_UP_MAX {
        return;
    }
    let Ok(reply) = client.read(rpc::ReadUsage, &request).await else { return };
    if reply.usage.is_none_or(|scope| scope.unreachable.is_empty()) {
        wanted.iter_mut().for_each(|last_seen| **last_seen = Some(String::new()));
    }
    for row in reply.rows {
        let time = jiff::Timestamp::from_millisecond(row.last_ms).map(|time| time.to_string());
        if let (Some(last_seen), Ok(time)) = (wanted.get_mut(row.index as usize), time) {
            **last_seen = Some(time);
        }
    }
}

/// The differences for people.
pub(super) fn text(plan: &Plan) -> String {
    let mut text = String::new();
    for object in &plan.objects {
        let mark = match object.change {
            Effect::Created => '+',
            Effect::Deleted => '-',
            Effect::Changed => '~',
        };
        let _ = writeln!(text, "{mark} {}{}", called(&object.id), used(object.last_seen.as_deref()));
        if object.change == Effect::Changed {
            text.push_str(&fields(&object.differences));
        }
    }
    text
}

/// What was done to an object, with each key that was changed. Its name has `width` characters.
pub(super) fn made(object: &Planned, width: usize) -> String {
    let keys = if object.change == Effect::Changed { fields(&object.differences) } else { String::new() };
    format!("{:<width$}   {}\n{keys}", called(&object.id), object.change.word())
}

/// The characters of the longest name in a plan.
pub(super) fn name_width(plan: &Plan) -> usize {
    plan.objects.iter().map(|object| called(&object.id).chars().count()).max().unwrap_or_default()
}

fn fields(differences: &[Difference]) -> String {
    let width = differences.iter().map(|one| one.field.chars().count()).max().unwrap_or_default();
    let (ranges, others): (Vec<_>, Vec<_>) = differences.iter().partition(|one| one.range.is_some());
    let mut text = String::new();
    for Difference { field, before, after, .. } in others.iter().take(KEYS_SHOWN) {
        let _ = writeln!(text, "    {field:<width$}   {} -> {}", or_dash(before), or_dash(after));
    }
    if others.len() > KEYS_SHOWN {
        let _ = writeln!(text, "    and {} more; -o json has all", grouped((others.len() - KEYS_SHOWN) as u64));
    }
    for (index, range) in ranges.iter().take(RANGES_SHOWN).enumerate() {
        let field = if index == 0 { RANGES } else { "" };
        let change = match (range.before.as_str(), range.after.as_str()) {
            ("", added) => format!("+ {added}"),
            (removed, "") => format!("- {removed}{}", used(range.last_seen.as_deref())),
            (before, after) => format!("~ {before} -> {after}"),
        };
        let _ = writeln!(text, "    {field:<width$}   {change}");
    }
    if ranges.len() > RANGES_SHOWN {
        let _ = writeln!(text, "    {:<width$}   and {} more", "", grouped((ranges.len() - RANGES_SHOWN) as u64));
    }
    text
}

fn used(last_seen: Option<&str>) -> String {
    match last_seen {
        None => String::new(),
        Some("") => "   never used".to_owned(),
        Some(time) => format!("   last used {}", ago(time)),
    }
}

/// `1 to change, 1 to create, none to delete`.
pub(super) fn counts(plan: &Plan) -> String {
    let count = |change: Effect| match plan.objects.iter().filter(|object| object.change == change).count() {
        0 => "none".to_owned(),
        count => count.to_string(),
    };
    format!(
        "{} to change, {} to create, {} to delete",
        count(Effect::Changed),
        count(Effect::Created),
        count(Effect::Deleted)
    )
}

/// What stays although the files lack it.
pub(super) fn left(plan: &Plan) -> Option<String> {
    const SHOWN: usize = 5;
    let names = plan.left.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(", ");
    let more = match plan.left.len().saturating_sub(SHOWN) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    // The files of an import lack the connectors that every cluster has.
    let is_partial = ["default", "submission", "submissions"]
        .iter()
        .any(|name| plan.left.contains(&called(&(Kind::Connector, (*name).to_owned()))));
    let advice = if is_partial { "" } else { "; --prune deletes them" };
    (!plan.left.is_empty()).then(|| format!("only in the cluster, and left there: {names}{more}{advice}"))
}

/// The differences for programs, as in `history diff`.
pub(super) fn json(plan: &Plan, tried: &Tried) -> Map<String, Value> {
    let objects = plan.objects.iter().map(|object| {
        json!({"object": path(&object.id), "change": object.change.word(), "fields": object.differences,
               "last_seen": object.last_seen})
    });
    let refused = tried.refused.iter().map(|(id, problem)| {
        json!({"object": path(id), "code": problem.code, "message": problem.message, "cause": problem.cause,
               "fix": problem.fix})
    });
    Map::from_iter([
        ("objects".to_owned(), objects.collect()),
        ("left".to_owned(), json!(plan.left)),
        ("refused".to_owned(), refused.collect()),
    ])
}
