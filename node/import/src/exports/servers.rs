//! Makes the connectors of a cluster from those of several servers. Where the servers differ, `--prefer` decides, and
//! each difference is reported.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::words::plain;
use posthouse_client::{InputError, nearest};
use posthouse_policy::connector::{Relation, RemoteIpRange};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::findings::Findings;
use super::new_rights::withdraw;
use super::versions::{Connector, Relay, Version, ports, without};
use crate::configuration::imported::Keys;

/// The connector that has all addresses on port 25. Every cluster has it.
pub(super) const DEFAULT: &str = "default";
const RANGES: &str = "remote_ip_ranges";
/// The word of `--prefer` that keeps the connectors and ranges of all servers.
pub const ALL: &str = "all";

/// A value that not all servers have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    pub connector: String,
    pub setting: String,
    pub value: String,
    /// Where it is so.
    pub servers: Vec<String>,
    /// Whether the files have it; `None`: nothing decides that yet.
    pub used: Option<bool>,
}

#[derive(Debug, Default)]
pub(super) struct Merged {
    pub(super) connectors: Vec<Connector>,
    pub(super) differences: Vec<Difference>,
}

impl Merged {
    pub(super) fn is_decided(&self) -> bool {
        self.differences.iter().all(|difference| difference.used.is_some())
    }

    fn report(&mut self, difference: Difference) {
        if !self.differences.contains(&difference) {
            self.differences.push(difference);
        }
    }
}

/// `--prefer`: who is right where the servers differ.
#[derive(Debug, Default)]
pub(super) struct Preference {
    servers: Vec<String>,
    keeps_all_ranges: bool,
    /// All servers of the import, also those without a connector.
    known: BTreeSet<String>,
}

impl Preference {
    /// # Errors
    /// When none of the files is of such a server.
    pub(super) fn of(words: &[String], known: &BTreeSet<String>) -> Result<Self, InputError> {
        let mut preference = Self { known: known.clone(), ..Self::default() };
        for word in words.iter().map(|word| word.trim()) {
            match known.iter().find(|server| server.eq_ignore_ascii_case(word)) {
                Some(server) => preference.servers.push(server.clone()),
                None if word.eq_ignore_ascii_case(ALL) => preference.keeps_all_ranges = true,
                None => {
                    let names = listed(known);
                    let what = format!("--prefer {word}: no file is of this server");
                    let fix = format!("the servers are {names}; {ALL} keeps the ranges of all");
                    let near = nearest(word, known.iter().map(String::as_str));
                    return Err(
                        InputError::usage(what, "it decides where the servers differ", fix).with_suggestion(near)
                    );
                }
            }
        }
        Ok(preference)
    }

    /// The one that decides among these servers.
    fn among<'a>(&'a self, servers: &BTreeSet<String>) -> Option<&'a str> {
        self.servers.iter().find(|server| servers.contains(*server)).map(String::as_str)
    }

    /// Whether a connector is kept that only these servers have; `None`: nothing decides that.
    fn keeps(&self, servers: &BTreeSet<String>) -> Option<bool> {
        let is_kept = self.keeps_all_ranges || self.among(servers).is_some();
        (is_kept || !self.servers.is_empty()).then_some(is_kept)
    }
}

/// `EX01, EX02`
pub fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// The connectors of the cluster.
pub(super) fn merge(versions: &[Version], preference: &Preference, findings: &mut Findings) -> Merged {
    let mut merged = Merged::default();
    let names: BTreeSet<&str> = versions.iter().map(|version| version.name.as_str()).collect();
    for name in names {
        let same: Vec<&Version> = versions.iter().filter(|version| version.name == name).collect();
        let servers: BTreeSet<String> = same.iter().map(|version| version.server.clone()).collect();
        if !preference.known.is_subset(&servers) {
            let used = preference.keeps(&servers);
            merged.report(Difference {
                connector: name.to_owned(),
                setting: "connector".to_owned(),
                value: format!("missing on {}", listed(preference.known.difference(&servers))),
                servers: servers.into_iter().collect(),
                used,
            });
            if used == Some(false) {
                leave_out(name, findings);
                continue;
            }
        }
        let connector = one(name, &same, preference, &mut merged);
        merged.connectors.push(connector);
    }
    while separate(versions, preference, &mut merged, findings) {}
    while withdraw(versions, &mut merged.connectors, findings) {}
    merged
}

/// Names a connector that no preferred server has.
fn leave_out(name: &str, findings: &mut Findings) {
    findings.lose(name, "the connector", format!("no preferred server has it; add {ALL} to --prefer to keep it"));
    findings.cancel(name);
    if name == DEFAULT {
        findings.leave(
            "no preferred server has a connector for all addresses on port 25; the cluster has one",
            "posthousectl connector disable default",
        );
    }
}

/// One connector from its versions.
fn one(name: &str, versions: &[&Version], preference: &Preference, merged: &mut Merged) -> Connector {
    let servers: BTreeSet<String> = versions.iter().map(|version| version.server.clone()).collect();
    let right = preference.among(&servers);
    let mut keys = Keys::new();
    for (key, _) in versions.iter().flat_map(|version| &version.keys) {
        if keys.iter().any(|(known, _)| known == key) {
            continue;
        }
        let value =
            |version: &Version| version.keys.iter().find(|(known, _)| known == key).map(|(_, value)| value.clone());
        let mut found: Vec<(Option<Value>, Vec<String>)> = Vec::new();
        for version in versions {
            let value = value(version);
            match found.iter_mut().find(|(known, _)| *known == value) {
                Some((_, servers)) => servers.push(version.server.clone()),
                None => found.push((value, vec![version.server.clone()])),
            }
        }
        let is_right = |servers: &[String]| right.map(|right| servers.iter().any(|server| server == right));
        if found.len() > 1 {
            for (value, servers) in &found {
                merged.report(Difference {
                    connector: name.to_owned(),
                    setting: key.clone(),
                    value: value.as_ref().map_or_else(|| "default".to_owned(), plain),
                    servers: servers.clone(),
                    used: is_right(servers),
                });
            }
        }
        let chosen = found.iter().find(|(_, servers)| found.len() == 1 || is_right(servers) == Some(true));
        // A default is left out, and so is a value that nothing decides yet: then nothing is written.
        keys.push((key.clone(), chosen.and_then(|(value, _)| value.clone()).unwrap_or_default()));
    }
    keys.retain(|(_, value)| !value.is_null());
    let ranges = ranges(name, versions, Relay::of(&keys), preference, merged);
    Connector {
        name: name.to_owned(),
        originals: versions.iter().map(|version| version.original.clone()).collect(),
        servers,
        keys,
        ranges,
        doubt: versions.iter().find_map(|version| version.doubt),
    }
}

/// The ranges of one connector, with the servers that have them.
fn ranges(
    name: &str,
    versions: &[&Version],
    relay: Relay,
    preference: &Preference,
    merged: &mut Merged,
) -> BTreeMap<RemoteIpRange, BTreeSet<String>> {
    let mut ranges: BTreeMap<RemoteIpRange, BTreeSet<String>> = BTreeMap::new();
    for version in versions {
        for range in &version.ranges {
            ranges.entry(*range).or_default().insert(version.server.clone());
        }
    }
    let servers: BTreeSet<String> = versions.iter().map(|version| version.server.clone()).collect();
    // The values of one server give no right to addresses that had none on the others.
    let may_relay = |having: &BTreeSet<String>| {
        let relaying = versions.iter().filter(|version| Relay::of(&version.keys) == Relay::External);
        relay != Relay::External || relaying.into_iter().any(|version| having.contains(&version.server))
    };
    let used = |having: &BTreeSet<String>| match preference.among(&servers) {
        _ if *having == servers => Some(true),
        _ if preference.keeps_all_ranges => Some(may_relay(having)),
        Some(right) => Some(having.contains(right)),
        None => None,
    };
    let drifted: BTreeSet<BTreeSet<String>> = ranges.values().filter(|having| **having != servers).cloned().collect();
    for having in drifted {
        let these = ranges.iter().filter(|(_, found)| **found == having).map(|(range, _)| range.to_string());
        merged.report(Difference {
            connector: name.to_owned(),
            setting: RANGES.to_owned(),
            value: these.collect::<Vec<_>>().join(", "),
            used: used(&having),
            servers: having.into_iter().collect(),
        });
    }
    ranges.retain(|_, having| used(having) != Some(false));
    // The lists of two servers may overlap partly, which one list may not.
    while let Some((a, b)) = crossing(ranges.keys().copied()) {
        let having: BTreeSet<String> = [a, b].iter().filter_map(|range| ranges.remove(range)).flatten().collect();
        if let Some(both) = RemoteIpRange::from_ends(a.first().min(b.first()), a.last().max(b.last())) {
            ranges.entry(both).or_default().extend(having);
        }
    }
    ranges
}

/// Two ranges that overlap partly.
fn crossing(ranges: impl Iterator<Item = RemoteIpRange>) -> Option<(RemoteIpRange, RemoteIpRange)> {
    let ranges: Vec<RemoteIpRange> = ranges.collect();
    let partial = |(a, b): &(&RemoteIpRange, &RemoteIpRange)| a.relation(b) == Relation::Partial;
    overlapping(&ranges, |range| *range).find(partial).map(|(a, b)| (*a, *b))
}

/// The pairs of overlapping ranges among sorted ones.
fn overlapping<T>(sorted: &[T], range: fn(&T) -> RemoteIpRange) -> impl Iterator<Item = (&T, &T)> {
    sorted.iter().enumerate().flat_map(move |(index, a)| {
        let later = sorted.iter().skip(index + 1);
        later
            .take_while(move |b| range(b).first() <= range(a).last())
            .map(move |b| (a, b))
            .filter(move |(a, b)| range(a).overlaps(&range(b)))
    })
}

/// Addresses that leave a connector: a part of one of its ranges.
struct Cut {
    connector: usize,
    range: RemoteIpRange,
    part: RemoteIpRange,
}

/// Gives addresses that are in two connectors to one of them. Returns whether something changed.
///
/// On one server, Exchange has only nested ranges, and the narrowest decides. Between servers, ranges may be equal or
/// overlap partly; and a range that only some servers have takes its addresses away from the others' wider one.
fn separate(versions: &[Version], preference: &Preference, merged: &mut Merged, findings: &mut Findings) -> bool {
    type Claim = (RemoteIpRange, usize);
    let claims = merged.connectors.iter().enumerate();
    let mut claims: Vec<Claim> =
        claims.flat_map(|(index, found)| found.ranges.keys().map(move |range| (*range, index))).collect();
    claims.sort_unstable();
    let (mut cuts, mut differences) = (Vec::new(), Vec::new());
    for (a, b) in overlapping(&claims, |(range, _)| *range) {
        // The wider one first.
        let (wide, narrow) = if a.0.is_within(&b.0) { (b, a) } else { (a, b) };
        let (Some(outer), Some(inner)) = (merged.connectors.get(wide.1), merged.connectors.get(narrow.1)) else {
            continue;
        };
        if wide.1 == narrow.1 || ports(&outer.keys).is_disjoint(&ports(&inner.keys)) {
            continue;
        }
        let is_nested = narrow.0.relation(&wide.0) == Relation::Inside;
        let Some(part) = common(&wide.0, &narrow.0) else { continue };
        let (with_outer, with_inner) = (having(outer, &wide.0), having(inner, &narrow.0));
        if is_nested && (outer.name == DEFAULT || with_outer.is_subset(&with_inner)) {
            continue;
        }
        let cut_outer = || Cut { connector: wide.1, range: wide.0, part };
        let cut_inner = || Cut { connector: narrow.1, range: narrow.0, part };
        if !is_nested && !with_outer.is_disjoint(&with_inner) {
            // One server has both, at different local addresses. The one that grants less keeps them, and that of the
            // cluster.
            let relays = |connector: &Connector| Relay::of(&connector.keys) == Relay::External;
            let (cut, loser, keeper) = match inner.name == DEFAULT || relays(outer) && !relays(inner) {
                true => (cut_outer(), outer, inner),
                false => (cut_inner(), inner, outer),
            };
            let why = format!("{} has them too, at another local address of the server", keeper.name);
            findings.lose(&loser.name, format!("range {part}"), why);
            cuts.push(cut);
            continue;
        }
        let outer_says = voters(versions, outer, &part);
        if is_nested && outer_says.is_empty() {
            continue;
        }
        let inner_says = voters(versions, inner, &part);
        let says: BTreeSet<String> = outer_says.union(&inner_says).cloned().collect();
        let inner_wins = match preference.among(&says) {
            Some(right) => Some(inner_says.contains(right)),
            // The narrowest range decides, as on the servers that have it.
            None => (is_nested && preference.keeps_all_ranges).then_some(true),
        };
        for (connector, says, wins) in
            [(inner, &inner_says, inner_wins), (outer, &outer_says, inner_wins.map(|wins| !wins))]
        {
            differences.push(Difference {
                connector: connector.name.clone(),
                setting: RANGES.to_owned(),
                value: part.to_string(),
                servers: says.iter().cloned().collect(),
                used: wins,
            });
        }
        match inner_wins {
            Some(true) if is_nested => {}
            Some(true) => cuts.push(cut_outer()),
            Some(false) | None => cuts.push(cut_inner()),
        }
    }
    differences.into_iter().for_each(|difference| merged.report(difference));
    let changes = !cuts.is_empty();
    for Cut { connector, range, part } in cuts {
        let Some(connector) = merged.connectors.get_mut(connector) else { continue };
        if let Some(having) = connector.ranges.remove(&range) {
            let rest = without(&range, &part).into_iter().map(|range| (range, having.clone()));
            connector.ranges.extend(rest);
        }
    }
    changes
}

fn having(connector: &Connector, range: &RemoteIpRange) -> BTreeSet<String> {
    connector.ranges.get(range).cloned().unwrap_or_default()
}

/// The servers on which these addresses get this connector, by the narrowest range.
fn voters(versions: &[Version], connector: &Connector, part: &RemoteIpRange) -> BTreeSet<String> {
    let gets = |server: &&String| {
        let of_server = versions.iter().filter(|version| version.server == **server);
        let on_port = of_server.filter(|version| !ports(&version.keys).is_disjoint(&ports(&connector.keys)));
        let around = on_port.flat_map(|version| version.ranges.iter().map(move |range| (range, &version.name)));
        let narrowest = around.filter(|(range, _)| part.is_within(range)).min_by_key(|(range, _)| range.size());
        narrowest.is_some_and(|(_, name)| *name == connector.name)
    };
    connector.servers.iter().filter(gets).cloned().collect()
}

/// The addresses that are in both ranges.
fn common(a: &RemoteIpRange, b: &RemoteIpRange) -> Option<RemoteIpRange> {
    RemoteIpRange::from_ends(a.first().max(b.first()), a.last().min(b.last()))
}
