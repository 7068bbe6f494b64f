//! The recipients for which Postfix takes mail: accepted domains for every client, and for those that may relay all
//! domains that it sends to. What these would include beyond that, a connector's lists of recipient domains take out.

use std::collections::BTreeSet;

use posthouse_client::address_rules::Rules;
use posthouse_policy::connector::DomainKind;
use serde_json::{Value, json};

use super::classes::{Class, Region};
use super::transports::{Destination, Destinations, Domain, Way};
use crate::configuration::imported::Keys;
use crate::exports::findings::Findings;

const DENIED: &str = "denied_recipient_domains";

/// What the clients of a server may send to.
#[derive(Debug)]
pub(super) struct Recipients {
    pub(super) accepted: Vec<Accepted>,
    /// The lists of a connector whose clients send to accepted domains.
    pub(super) internal: Keys,
    /// Those of a connector that relays; `None`: Postfix sends to no other domains.
    pub(super) relaying: Option<Keys>,
}

#[derive(Debug)]
pub(super) struct Accepted {
    /// `corp.example` or `*.corp.example`.
    pub(super) name: String,
    pub(super) kind: DomainKind,
    /// Whether it goes to a smart host of its own.
    pub(super) has_route: bool,
}

impl Recipients {
    pub(super) fn of(destinations: &Destinations, findings: &mut Findings) -> Self {
        let Destinations { domains, others } = destinations;
        let is_accepted = |destination: &Destination| destination.class != Class::Default && destination.is_open();
        let accepted = cover(domains, is_accepted, |domain| domain.is_listed);
        let internal = lists(Vec::new(), holes(domains, Some(&accepted), is_accepted, findings));
        let mut all = domains.iter().flat_map(|domain| [&domain.itself, &domain.below]);
        let relaying = if others.is_open() {
            Some(lists(Vec::new(), holes(domains, None, Destination::is_open, findings)))
        } else if all.any(|destination| destination.class == Class::Default && destination.is_open()) {
            let allowed = cover(domains, Destination::is_open, |_| false);
            let denied = holes(domains, Some(&allowed), Destination::is_open, findings);
            Some(lists(allowed.iter().map(Pattern::text).collect(), denied))
        } else {
            None
        };
        let accepted = accepted.iter().map(|pattern| {
            let Domain { itself, below, .. } = pattern.domain;
            let class = if pattern.has_subdomains { below.class } else { itself.class };
            let has_host =
                |found: &Destination| matches!(&found.plan.usual.way, Way::Smtp(hops, _) if !hops.is_empty());
            let has_route = |found: &Destination| has_host(found) && (found.has_line || found.plan != others.plan);
            Accepted {
                name: pattern.text(),
                kind: if class == Class::Relay { DomainKind::InternalRelay } else { DomainKind::Authoritative },
                has_route: has_route(if pattern.has_subdomains { below } else { itself }),
            }
        });
        Self { accepted: accepted.collect(), internal, relaying }
    }

    /// Postfix judges the address of an alias, and a connector's denied domains apply to its results.
    pub(super) fn name_denied_aliases(&self, aliases: &Rules, findings: &mut Findings) {
        let lists = self.internal.iter().chain(self.relaying.iter().flatten()).filter(|(key, _)| key == DENIED);
        let denied: BTreeSet<&str> =
            lists.filter_map(|(_, list)| list.as_array()).flatten().filter_map(Value::as_str).collect();
        let wide: BTreeSet<&str> = denied.iter().filter_map(|pattern| pattern.strip_prefix("*.")).collect();
        for (key, rule) in aliases {
            let is_denied = |result: &String| {
                let domain = result.rsplit_once('@').map(|(_, domain)| domain.to_lowercase());
                domain.is_some_and(|domain| denied.contains(domain.as_str()) || is_under(&domain, &wide))
            };
            if let Some(result) = rule.to.iter().map(ToString::to_string).find(is_denied) {
                let why =
                    format!("its result {result} is in {DENIED} of a connector, whose clients cannot reach the alias");
                findings.lose("aliases", key.to_string(), why);
            }
        }
    }
}

/// A domain, alone or with its subdomains.
struct Pattern<'a> {
    domain: &'a Domain,
    has_subdomains: bool,
}

impl Pattern<'_> {
    fn text(&self) -> String {
        format!("{}{}", if self.has_subdomains { "*." } else { "" }, self.domain.name)
    }
}

/// Whether a domain is one of `parents`, or below one.
fn is_under(name: &str, parents: &BTreeSet<&str>) -> bool {
    Region::Below(name).parents().any(|parent| parents.contains(parent))
}

/// Patterns that include all wanted destinations. A domain that a wider pattern includes has its own if `is_kept`.
fn cover(domains: &[Domain], is_wanted: fn(&Destination) -> bool, is_kept: fn(&Domain) -> bool) -> Vec<Pattern<'_>> {
    let (mut patterns, mut wide) = (Vec::new(), BTreeSet::new());
    for domain in domains {
        let has_subdomains = is_wanted(&domain.below);
        if (has_subdomains || is_wanted(&domain.itself)) && (is_kept(domain) || !is_under(&domain.name, &wide)) {
            wide.extend(has_subdomains.then_some(domain.name.as_str()));
            patterns.push(Pattern { domain, has_subdomains });
        }
    }
    patterns
}

/// Patterns for what `included` has and is not wanted; `None` includes everything.
fn holes(
    domains: &[Domain],
    included: Option<&[Pattern<'_>]>,
    is_wanted: fn(&Destination) -> bool,
    findings: &mut Findings,
) -> Vec<String> {
    let wide = included.map(|patterns| {
        let wide = patterns.iter().filter(|pattern| pattern.has_subdomains);
        wide.map(|pattern| pattern.domain.name.as_str()).collect::<BTreeSet<_>>()
    });
    let wanted = domains.iter().filter(|domain| is_wanted(&domain.itself) || is_wanted(&domain.below));
    let above_wanted: BTreeSet<&str> = wanted.flat_map(|domain| Region::Below(&domain.name).parents()).collect();
    let (mut holes, mut denied) = (Vec::new(), BTreeSet::new());
    for Domain { name, itself, below, .. } in domains {
        if is_under(name, &denied) || wide.as_ref().is_some_and(|wide| !is_under(name, wide)) {
            continue;
        }
        if !is_wanted(below) && !above_wanted.contains(name.as_str()) {
            denied.insert(name.as_str());
            holes.push(format!("*.{name}"));
            continue;
        }
        if !is_wanted(below) {
            let why = format!("Postfix refuses them; *.{name} in denied_recipient_domains would refuse other mail too");
            findings.lose(name, format!("refusal of the subdomains of {name}"), why);
        }
        holes.extend((!is_wanted(itself)).then(|| name.clone()));
    }
    holes
}

fn lists(allowed: Vec<String>, denied: Vec<String>) -> Keys {
    let lists = [("allowed_recipient_domains", allowed), (DENIED, denied)];
    lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(key, list)| (key.to_owned(), json!(list))).collect()
}
