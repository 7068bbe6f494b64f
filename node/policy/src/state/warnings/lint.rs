//! Checks for `allowlist lint`: ranges that are too wide, include the cluster's own addresses, have expired or are
//! redundant. Also lists ranges nested in those of other connectors.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::advice::command;
use crate::connector::{Binding, ReceiveConnector, RemoteIpRange};
use crate::state::changes::connectors::{balancers, own_addresses};
use crate::state::{AllowlistEntry, ClusterState, Entries};

/// Most findings listed in an answer; the others are counted.
pub const SHOWN_MAX: usize = 1000;
/// A /24, enough for the printers of a floor.
const WIDE: u128 = 256;
/// One /64, because a device chooses its address within it freely (RFC 4291 §2.5.4).
const WIDE_V6: u128 = 1 << 64;
/// Two weeks, enough time to request an extension.
const SOON_MS: i64 = 14 * 24 * 60 * 60 * 1000;

/// A problem with a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// Anonymous clients from more than a /24 may relay.
    TooWide,
    /// It includes an address of the cluster, and anonymous clients may relay.
    OwnAddress,
    /// It includes a load balancer or proxy of a node file, and anonymous clients may relay.
    BalancerAddress,
    /// Anonymous clients may relay, and DHCP assigns its addresses to changing devices.
    Dhcp,
    /// Several devices seem to share an address in it.
    SharedAddress,
    /// It has expired.
    Expired,
    /// It expires soon.
    Expiring,
    /// A wider range of the same connector grants the same rights.
    Redundant,
}

impl Problem {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::TooWide => "too_wide",
            Self::OwnAddress => "own_address",
            Self::BalancerAddress => "balancer_address",
            Self::Dhcp => "dhcp",
            Self::SharedAddress => "shared_address",
            Self::Expired => "expired",
            Self::Expiring => "expiring",
            Self::Redundant => "redundant",
        }
    }
}

/// A range with a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub connector: String,
    pub range: RemoteIpRange,
    pub problem: Problem,
    /// Details of the problem.
    pub detail: String,
    /// How to fix it.
    pub fix: String,
}

/// A range of one connector nested in a range of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// Connector and range.
    pub inner: (String, RemoteIpRange),
    /// Connector and range.
    pub outer: (String, RemoteIpRange),
    /// The shared binding.
    pub binding: Binding,
    /// How the inner range changes the rights.
    pub effect: String,
}

/// Checks all ranges, or those of one connector.
#[must_use]
pub fn allowlist(state: &ClusterState, only: Option<&str>, now_ms: i64) -> Vec<Finding> {
    let own = own_addresses(state);
    let balancers = balancers(state);
    let mut findings = Vec::new();
    for (name, entries) in state.allowlist.iter().filter(|(name, _)| only.is_none_or(|only| only == *name)) {
        let Some(connector) = state.connectors.get(name).map(|found| &*found.value) else { continue };
        let relays = connector.relays_anonymously();
        // The enclosing ranges, outermost first.
        let mut around: Vec<&AllowlistEntry> = Vec::new();
        for entry in outer_first(entries) {
            around.retain(|outer| entry.range.is_within(&outer.range));
            let mut note = |problem: Problem, detail: String, fix: String| {
                findings.push(Finding { connector: name.clone(), range: entry.range, problem, detail, fix });
            };
            let remove = || command!("posthousectl allowlist remove", name, entry.range).to_string();
            let wide = if entry.range.is_v4() { WIDE } else { WIDE_V6 };
            if relays && entry.range.size() > wide {
                let detail = format!("anonymous clients at {} addresses may relay to any domain", entry.range.size());
                note(Problem::TooWide, detail, "list only the devices, or networks without other hosts".to_owned());
            }
            if relays && let Some(address) = own.iter().find(|address| entry.range.contains(**address)) {
                let detail = format!("it includes {address}, an address of the cluster itself");
                note(Problem::OwnAddress, detail, "replace it by the ranges on either side of that address".to_owned());
            }
            if relays && let Some(found) = balancers.iter().find(|balancer| entry.range.overlaps(balancer)) {
                let detail =
                    format!("{found} is a load balancer or proxy of a node file: every client behind it could relay");
                note(
                    Problem::BalancerAddress,
                    detail,
                    "list the devices; the balancer passes their own addresses on".to_owned(),
                );
            }
            if relays && let Some(why) = dhcp(state, entry) {
                let fix =
                    "reserve the addresses for their devices, or let these log in: posthousectl credential create";
                note(Problem::Dhcp, why, fix.to_owned());
            }
            match entry.expires_at_ms {
                Some(at) if at <= now_ms => {
                    note(
                        Problem::Expired,
                        "it matches and does not let clients relay; when you remove it, addresses that gain relay are listed"
                            .to_owned(),
                        remove(),
                    );
                }
                Some(at) if at <= now_ms.saturating_add(SOON_MS) => {
                    let days = (at - now_ms) / 86_400_000;
                    let fix = command!("posthousectl allowlist add", name, entry.range, "--expires 90d").to_string();
                    note(Problem::Expiring, format!("it expires in {days} days"), fix);
                }
                _ => {}
            }
            if let Some(outer) = around.last().filter(|outer| outer.expires_at_ms == entry.expires_at_ms)
                && !separated(state, connector, &entry.range, &outer.range)
            {
                note(Problem::Redundant, format!("{} of the same connector grants the same", outer.range), remove());
            }
            around.push(entry);
        }
    }
    findings
}

/// Why the addresses of an entry seem to be assigned by DHCP, so that another device may get them.
fn dhcp(state: &ClusterState, entry: &AllowlistEntry) -> Option<String> {
    if let Some(pool) = state.settings.dhcp_ranges.iter().find(|pool| entry.range.overlaps(pool)) {
        return Some(format!("DHCP assigns {pool} (setting dhcp_ranges)"));
    }
    let mut words = entry.note.split(|c: char| !c.is_alphanumeric());
    words.any(|word| word.eq_ignore_ascii_case("dhcp")).then(|| format!("its note says so: {}", entry.note))
}

/// Whether a range of another connector lies between two of this one, so that the inner one is not redundant.
fn separated(state: &ClusterState, connector: &ReceiveConnector, inner: &RemoteIpRange, outer: &RemoteIpRange) -> bool {
    let others = state.connectors.values().map(|found| &found.value).filter(|other| other.name != connector.name);
    let sharing = others.filter(|other| other.bindings.iter().any(|binding| connector.bindings.contains(binding)));
    sharing
        .filter_map(|other| state.allowlist.get(&other.name)?.around(inner))
        .any(|between| between.value.range.is_within(outer))
}

/// The entries, outer ranges before those inside them.
fn outer_first(entries: &Entries) -> impl Iterator<Item = &AllowlistEntry> {
    let mut all: Vec<&AllowlistEntry> = entries.values().map(|entry| &entry.value).collect();
    // Entries are sorted by first and last address; of those with the same first address, the widest must come first.
    all.sort_by(|a, b| a.range.first().cmp(&b.range.first()).then_with(|| b.range.last().cmp(&a.range.last())));
    all.into_iter()
}

/// All ranges of one connector nested in a range of another on the same binding, each with the closest one around it.
#[must_use]
pub fn overlaps(state: &ClusterState) -> Vec<Overlap> {
    let mut by_binding: BTreeMap<Binding, Vec<Listed<'_>>> = BTreeMap::new();
    for connector in state.connectors.values().map(|found| &*found.value) {
        for binding in &connector.bindings {
            // A client and the address that it connects to are of one family.
            let ranges = state.ranges_of(&connector.name).filter(|entry| entry.range.is_v4() == binding.addr.is_ipv4());
            by_binding.entry(*binding).or_default().extend(ranges.map(|entry| (connector, entry.range)));
        }
    }
    let mut found = BTreeMap::new();
    for (binding, ranges) in by_binding {
        for [(inner, inner_range), (outer, outer_range)] in nested(ranges) {
            found.entry((&inner.name, inner_range, &outer.name)).or_insert_with(|| Overlap {
                inner: (inner.name.clone(), inner_range),
                outer: (outer.name.clone(), outer_range),
                binding,
                effect: effect(inner, outer),
            });
        }
    }
    found.into_values().collect()
}

type Listed<'a> = (&'a ReceiveConnector, RemoteIpRange);

/// Pairs ranges with the closest range of another connector around them, in one pass through the addresses.
fn nested(mut ranges: Vec<Listed<'_>>) -> Vec<[Listed<'_>; 2]> {
    ranges.sort_by_key(|(_, range)| (range.first(), Reverse(range.last())));
    let mut pairs = Vec::new();
    let mut open: Vec<Listed<'_>> = Vec::new();
    for equal in ranges.chunk_by(|one, next| one.1 == next.1) {
        open.extend(equal);
        for &(connector, range) in equal {
            open.retain(|(_, other)| other.last() >= range.first());
            let around = open.iter().filter(|(other, wide)| other.name != connector.name && range.is_within(wide));
            let closest = around.min_by_key(|(_, wide)| wide.size());
            pairs.extend(closest.map(|outer| [(connector, range), *outer]));
        }
    }
    pairs
}

fn effect(inner: &ReceiveConnector, outer: &ReceiveConnector) -> String {
    let words = |yes: bool| if yes { "may relay" } else { "may not relay" };
    if !inner.enabled {
        return format!("none: {:?} is disabled, so {:?} takes them", inner.name, outer.name);
    }
    match (inner.relays_anonymously(), outer.relays_anonymously()) {
        (inner, outer) if inner == outer => format!("anonymous clients {} through either", words(inner)),
        (inner, outer) => format!("anonymous clients {} here and {} around it", words(inner), words(outer)),
    }
}
