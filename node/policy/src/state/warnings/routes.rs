//! Warns of accepted domains without a route, or whose messages could loop back to this cluster, and of routes that only
//! their names tell apart. Warnings are not part of the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_smtp::mail::Domain;

use crate::advice::{Warning, command};
use crate::route::{AddressSpace, RouteTable, SendConnector};
use crate::state::{AcceptedDomain, ClusterState};

/// Most domains named in one answer; the others are counted.
const SHOWN_MAX: usize = 5;

fn routes_of(state: &ClusterState) -> RouteTable {
    RouteTable::build(state.routes.values().map(|route| Arc::clone(&route.value)))
}

fn exact(space: &AddressSpace) -> Option<&str> {
    if let AddressSpace::Exact(domain) = space { Some(domain.as_str()) } else { None }
}

/// The routes that may cover one of the concerned domains. So thousands of changes do not each read all routes into a table.
fn routes_near(
    state: &ClusterState,
    is_concerned: impl Fn(&str) -> bool + Copy,
) -> impl Iterator<Item = &Arc<SendConnector>> + Clone {
    let all = state.routes.values().map(|found| &found.value);
    all.filter(move |route| route.address_spaces.iter().any(|space| exact(space).is_none_or(is_concerned)))
}

/// The problem with the route of an accepted domain, and the command that fixes it.
fn route_problem(routes: &RouteTable, domain: &AcceptedDomain) -> Option<Warning> {
    let name = &domain.name;
    let parsed = Domain::parse(name).ok()?;
    let space = if domain.with_subdomains { format!("*.{name}") } else { name.clone() };
    let (fix, warning) =
        (command!("posthousectl route add", space, "--to HOST"), |text| Warning::remark(text).about("domain", name));
    if !routes.covers(&parsed) {
        return Some(
            warning(format!("no route covers {name}: its messages stay queued until there is one")).remedy("", fix),
        );
    }
    let route = &routes.left_to_mx(&parsed)?.name;
    let text = format!("route \"{route}\" sends messages for {name} to its MX: if that is this cluster, they loop");
    Some(warning(text).remedy("set a route to their server", fix))
}

/// Warns if `domain`, which is about to be accepted, has no route.
pub(in crate::state) fn warn_of_missing_route(state: &ClusterState, domain: &AcceptedDomain) -> Option<Warning> {
    let near = routes_near(state, |name| name == domain.name);
    route_problem(&RouteTable::build(near.cloned()), domain)
}

/// Warns of accepted domains that lost their route by this change, or got one that may loop.
pub(in crate::state) fn warn_of_lost_routes(before: &ClusterState, state: &ClusterState) -> Vec<Warning> {
    let domains = state.domains.values().map(|found| &found.value);
    new_problems(before, [&routes_of(before), &routes_of(state)], domains)
}

/// The same before the route `name` becomes `route`, or is deleted. A route for single domains concerns only these.
pub(in crate::state) fn warn_of_changed_route(
    state: &ClusterState,
    name: &str,
    route: Option<&Arc<SendConnector>>,
) -> Vec<Warning> {
    let present = state.routes.get(name).map(|found| &found.value);
    let spaces = present.into_iter().chain(route).flat_map(|route| &route.address_spaces);
    let only: Option<BTreeSet<&str>> = spaces.map(exact).collect();
    let is_concerned = |domain: &str| only.as_ref().is_none_or(|only| only.contains(domain));

    let near = routes_near(state, is_concerned);
    let old = RouteTable::build(near.clone().cloned());
    let new = RouteTable::build(near.filter(|other| other.name != name).chain(route).cloned());
    let domains = state.domains.values().map(|found| &found.value).filter(|domain| is_concerned(&domain.name));
    new_problems(state, [&old, &new], domains)
}

fn new_problems<'a>(
    before: &ClusterState,
    [old, new]: [&RouteTable; 2],
    domains: impl Iterator<Item = &'a AcceptedDomain>,
) -> Vec<Warning> {
    let mut lost = domains.filter_map(|domain| {
        let now = route_problem(new, domain)?;
        let is_old = before.domains.contains_key(&domain.name) && route_problem(old, domain).as_ref() == Some(&now);
        (!is_old).then_some(now)
    });
    let mut warnings: Vec<Warning> = lost.by_ref().take(SHOWN_MAX).collect();
    let more = lost.count();
    if more > 0 {
        warnings.push(Warning::remark(format!(
            "the same applies to {more} more accepted domains: posthousectl domain list"
        )));
    }
    warnings
}

/// Warns if another route is for the same messages at the same cost.
pub(in crate::state) fn warn_of_twin_route(state: &ClusterState, route: &SendConnector) -> Option<Warning> {
    state.routes.values().map(|found| &*found.value).find_map(|other| {
        let is_twin = other.name != route.name
            && (other.enabled && route.enabled)
            && (other.cost, &other.senders, &other.connectors) == (route.cost, &route.senders, &route.connectors);
        let space = route.address_spaces.iter().find(|space| is_twin && other.address_spaces.contains(space))?;
        let (used, unused) = if route.name < other.name { (route, other) } else { (other, route) };
        let text = format!(
            "route \"{}\" gets the messages for {space}, and \"{}\" none, only because its name comes first",
            used.name, unused.name
        );
        let higher = command!("posthousectl route set", unused.name, "--cost", route.cost.saturating_add(1));
        Some(Warning::remark(text).about("route", &unused.name).remedy("give the unused route a higher cost", higher))
    })
}

impl ClusterState {
    /// The warnings about routes of accepted domains that hold in this state.
    #[must_use]
    pub fn route_warnings(&self) -> Vec<Warning> {
        let routes = routes_of(self);
        self.domains.values().filter_map(|found| route_problem(&routes, &found.value)).collect()
    }

    /// The same for one accepted domain.
    #[must_use]
    pub fn route_warning_of(&self, domain: &str) -> Option<Warning> {
        warn_of_missing_route(self, &self.domains.get(domain)?.value)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::connector::DomainKind;
    use crate::state::tests::{apply_all, init, run};
    use crate::state::{Change, Outcome};

    fn accept(name: &str, with_subdomains: bool) -> Change {
        let domain = AcceptedDomain { name: name.to_owned(), with_subdomains, kind: DomainKind::InternalRelay };
        Change::PutDomain { create: true, domain }
    }

    /// A route to a smart host, or by MX if there is none.
    fn route(name: &str, space: &str, host: Option<&str>) -> Change {
        let mut route = SendConnector::new(name);
        route.address_spaces = vec![space.parse().unwrap()];
        route.smart_hosts = host.into_iter().map(|host| host.parse().unwrap()).collect();
        route.mx = host.is_none();
        Change::PutRoute { create: true, route: Box::new(route) }
    }

    fn begun() -> ClusterState {
        let mut state = ClusterState::default();
        apply_all(&mut state, &[init()], 1);
        state
    }

    #[track_caller]
    fn warnings(state: &mut ClusterState, revision: u64, change: Change) -> Vec<String> {
        match run(state, revision, change) {
            Outcome::Applied { warnings, .. } => warnings,
            Outcome::Refused(refused) => panic!("{refused:?}"),
        }
    }

    #[track_caller]
    fn demand(warnings: &[String], parts: &[&str]) {
        let [warning] = warnings else { panic!("{warnings:?}") };
        assert!(parts.iter().all(|part| warning.contains(part)), "{warning}");
    }

    #[test]
    fn domain_without_route_is_reported() {
        let (mut state, fix) = (begun(), "posthousectl route add corp.example --to HOST");
        demand(&warnings(&mut state, 2, accept("corp.example", false)), &["no route covers corp.example", fix]);
        assert!(warnings(&mut state, 3, route("default", "*", Some("hub.corp.example"))).is_empty());
        let found = warnings(&mut state, 4, accept("lab.example", true));
        assert!(found.is_empty(), "{found:?}");
        let found = warnings(&mut state, 5, Change::DeleteRoute { name: "default".to_owned() });
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains(fix) && found[1].contains("route add '*.lab.example' --to HOST"), "{found:?}");
    }

    #[test]
    fn the_near_routes_give_the_warnings_of_all_routes() {
        const SPACES: [&str; 5] = ["*", "*.a.example", "a.example", "b.a.example", "c.example"];
        let mut state = begun();
        apply_all(
            &mut state,
            &[accept("a.example", true), accept("b.a.example", false), accept("c.example", false)],
            2,
        );
        let mut number = 1_usize;
        let mut warned = 0;
        for revision in 10..400 {
            number = number * 75 % 65_537;
            let name = format!("r{}", number % 3);
            let host = if number.is_multiple_of(2) { Some("hub.example") } else { None };
            let Change::PutRoute { route, .. } = route(&name, SPACES[number / 6 % 5], host) else { panic!() };
            let before = state.clone();
            let exists = before.routes.contains_key(&name);
            let (new, change) = match exists && number.is_multiple_of(7) {
                true => (None, Change::DeleteRoute { name: name.clone() }),
                false => (Some(Arc::new((*route).clone())), Change::PutRoute { create: !exists, route }),
            };
            let near = warn_of_changed_route(&before, &name, new.as_ref());
            warnings(&mut state, revision, change);
            assert_eq!(near, warn_of_lost_routes(&before, &state), "revision {revision}");
            let single: Vec<Warning> = state.domains.keys().filter_map(|name| state.route_warning_of(name)).collect();
            assert_eq!(single, state.route_warnings(), "revision {revision}");
            warned += near.len();
        }
        assert!(warned > 100, "{warned}");
    }

    #[test]
    fn a_second_route_for_the_same_is_reported() {
        let mut state = begun();
        assert!(warnings(&mut state, 2, route("default", "*", Some("a.example"))).is_empty());
        let parts = ["\"aaa\" gets the messages for *", "route set default --cost 2"];
        demand(&warnings(&mut state, 3, route("aaa", "*", Some("b.example"))), &parts);
        let Change::PutRoute { mut route, create } = route("spare", "*", Some("c.example")) else { panic!() };
        route.cost = 2;
        assert!(warnings(&mut state, 4, Change::PutRoute { create, route }).is_empty());
    }

    #[test]
    fn domain_left_to_its_mx_is_reported() {
        let parts = ["\"default\"", "they loop", "posthousectl route add corp.example --to HOST"];
        let mut state = begun();
        assert!(warnings(&mut state, 2, route("default", "*", None)).is_empty());
        demand(&warnings(&mut state, 3, accept("corp.example", false)), &parts);
        // No second warning, because another route changes nothing for this domain.
        assert!(warnings(&mut state, 4, route("other", "partner.example", Some("hub.partner.example"))).is_empty());
        assert!(warnings(&mut state, 5, route("corp", "corp.example", Some("hub.corp.example"))).is_empty());
        demand(&warnings(&mut state, 6, Change::DeleteRoute { name: "corp".to_owned() }), &parts);

        let mut state = begun();
        apply_all(&mut state, &[accept("corp.example", false)], 2);
        demand(&warnings(&mut state, 3, route("default", "*", None)), &parts);
    }

    #[test]
    fn long_lists_are_shortened() {
        let mut state = begun();
        let domains: Vec<Change> = (0..8).map(|n| accept(&format!("d{n}.example"), false)).collect();
        apply_all(&mut state, &domains, 2);
        let found = warnings(&mut state, 10, route("default", "*", None));
        assert_eq!(found.len(), SHOWN_MAX + 1, "{found:?}");
        assert!(found[SHOWN_MAX].contains("3 more accepted domains"), "{found:?}");
    }
}
