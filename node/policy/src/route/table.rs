//! Selects the send connector of a message: by the recipient's domain first, then by sender and receive connector, then
//! by cost.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use posthouse_smtp::mail::{Domain, Envelope, ForwardPath, ReversePath};

use super::{AddressSpace, SendConnector};
use crate::connector::{SenderRule, add_copy};

/// The facts of a message that select its route.
#[derive(Clone, Copy, Debug)]
pub struct MessageFacts<'a> {
    /// The recipient's domain.
    pub domain: &'a Domain,
    /// The sender.
    pub sender: &'a ReversePath,
    /// The receive connector that accepted it.
    pub connector: &'a str,
}

/// Selects the send connector of a message. Immutable.
#[derive(Debug, Default)]
pub struct RouteTable {
    exact: HashMap<String, Vec<Arc<SendConnector>>>,
    subdomains: HashMap<String, Vec<Arc<SendConnector>>>,
    all: Vec<Arc<SendConnector>>,
    /// Whether a route has an archive.
    has_archives: bool,
}

impl RouteTable {
    /// Builds the table from every send connector; disabled ones are left out.
    pub fn build(routes: impl IntoIterator<Item = Arc<SendConnector>>) -> Self {
        let mut routes: Vec<_> = routes.into_iter().filter(|route| route.enabled).collect();
        // The first match wins, so sort by number of conditions, then by cost, then by name.
        routes.sort_by(|a, b| {
            let order = |route: &SendConnector| (std::cmp::Reverse(conditions(route)), route.cost);
            order(a).cmp(&order(b)).then_with(|| a.name.cmp(&b.name))
        });
        let mut table = Self::default();
        for route in routes {
            table.has_archives |= route.archive_to.is_some();
            for space in &route.address_spaces {
                let list = match space {
                    AddressSpace::All => &mut table.all,
                    AddressSpace::Subdomains(parent) => table.subdomains.entry(parent.as_str().to_owned()).or_default(),
                    AddressSpace::Exact(domain) => table.exact.entry(domain.as_str().to_owned()).or_default(),
                };
                list.push(Arc::clone(&route));
            }
        }
        table
    }

    /// Finds the send connector with the most specific address space: the exact domain, then the closest parent with
    /// subdomains, then `*`. Among equals, one limited to senders or receive connectors comes first, then the lowest
    /// cost, then the smallest name.
    #[must_use]
    pub fn find(&self, message: MessageFacts<'_>) -> Option<&Arc<SendConnector>> {
        self.candidates(message.domain).find(|route| takes(route, message))
    }

    /// Adds the archives of the routes of an accepted message to its recipients. `connector` has accepted it.
    pub fn add_archives(&self, connector: &str, envelope: &mut Envelope) {
        if !self.has_archives {
            return;
        }
        let domains: BTreeSet<&Domain> = envelope.forward_paths().filter_map(ForwardPath::domain).collect();
        let message = |domain| MessageFacts { domain, sender: &envelope.reverse_path, connector };
        let routes = domains.into_iter().filter_map(|domain| self.find(message(domain)));
        let archives: Vec<_> = routes.filter_map(|route| route.archive_to.clone()).collect();
        archives.iter().for_each(|archive| add_copy(envelope, archive));
    }

    /// Whether a send connector delivers to `domain` for every sender.
    #[must_use]
    pub fn covers(&self, domain: &Domain) -> bool {
        self.candidates(domain).any(|route| conditions(route) == 0)
    }

    /// The `*` send connector that would deliver to the MX hosts of `domain`, if no other names the domain.
    #[must_use]
    pub fn left_to_mx(&self, domain: &Domain) -> Option<&Arc<SendConnector>> {
        if self.naming(domain).any(|route| conditions(route) == 0) {
            return None;
        }
        self.for_all_mail().filter(|route| route.mx)
    }

    /// The `*` send connector that gets the messages which no other one takes.
    #[must_use]
    pub fn for_all_mail(&self) -> Option<&Arc<SendConnector>> {
        self.all.iter().find(|route| conditions(route) == 0)
    }

    /// The send connectors whose address space includes `domain`, most specific first.
    fn candidates(&self, domain: &Domain) -> impl Iterator<Item = &Arc<SendConnector>> {
        self.naming(domain).chain(&self.all)
    }

    /// The send connectors that name `domain` or a parent domain.
    fn naming(&self, domain: &Domain) -> impl Iterator<Item = &Arc<SendConnector>> {
        let name = if domain.is_literal() { "" } else { domain.as_str() };
        let first = (!name.is_empty()).then_some(name);
        let parents = std::iter::successors(first, |rest| rest.split_once('.').map(|(_, parent)| parent));
        let exact = self.exact.get(name).into_iter().flatten();
        let subdomains = parents.filter_map(|parent| self.subdomains.get(parent)).flatten();
        exact.chain(subdomains)
    }
}

/// The number of conditions besides the domain.
fn conditions(route: &SendConnector) -> usize {
    usize::from(!route.senders.is_empty()) + usize::from(!route.connectors.is_empty())
}

fn takes(route: &SendConnector, message: MessageFacts<'_>) -> bool {
    (route.senders.is_empty() || SenderRule::matches(&route.senders, message.sender))
        && (route.connectors.is_empty()
            || route.connectors.iter().any(|name| name.eq_ignore_ascii_case(message.connector)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn route(name: &str, cost: u32, spaces: &[&str]) -> SendConnector {
        let mut route = SendConnector::new(name);
        route.cost = cost;
        route.address_spaces = spaces.iter().map(|text| text.parse().unwrap()).collect();
        route.smart_hosts = vec!["hub.corp.example".parse().unwrap()];
        route.check().unwrap();
        route
    }

    fn table(routes: impl IntoIterator<Item = SendConnector>) -> RouteTable {
        RouteTable::build(routes.into_iter().map(Arc::new))
    }

    fn winner_of<'a>(table: &'a RouteTable, domain: &str, sender: &str, connector: &str) -> Option<&'a str> {
        let (domain, sender) = (Domain::parse(domain).unwrap(), ReversePath::parse_path(sender).unwrap());
        let message = MessageFacts { domain: &domain, sender: &sender, connector };
        table.find(message).map(|route| route.name.as_str())
    }

    fn winner<'a>(table: &'a RouteTable, domain: &str) -> Option<&'a str> {
        winner_of(table, domain, "<a@corp.example>", "default")
    }

    #[test]
    fn most_specific_space_then_cost_then_name_wins() {
        let table = table([
            route("default", 1, &["*"]),
            route("backup", 2, &["*", "*.corp.example"]),
            route("corp", 5, &["*.corp.example"]),
            route("lab", 100, &["*.lab.corp.example"]),
            route("host-b", 7, &["mx.lab.corp.example"]),
            route("host-a", 7, &["mx.lab.corp.example"]),
        ]);
        for (domain, expected) in [
            ("mx.lab.corp.example", "host-a"),
            ("other.lab.corp.example", "lab"),
            ("lab.corp.example", "lab"),
            ("corp.example", "backup"),
            ("a.b.corp.example", "backup"),
            ("xcorp.example", "default"),
            ("[192.0.2.1]", "default"),
        ] {
            assert_eq!(winner(&table, domain), Some(expected), "{domain}");
        }
    }

    #[test]
    fn archives_of_all_routes_get_one_copy() {
        let mut partner = route("partner", 1, &["a.example", "b.example"]);
        partner.archive_to = Some("archive@corp.example".parse().unwrap());
        let table = table([route("default", 1, &["*"]), partner]);
        for (to, copies) in [(&["x@c.example"][..], 0), (&["x@a.example", "x@b.example", "x@c.example"], 1)] {
            let to = to.iter().map(|&path| ForwardPath::try_from(path.to_owned()).unwrap());
            let mut envelope = Envelope::new(ReversePath::Null, to);
            let count = envelope.recipients.len();
            table.add_archives("printers", &mut envelope);
            assert_eq!(envelope.recipients.len(), count + copies);
            let last = envelope.recipients.last().unwrap();
            assert_eq!(last.path.to_string() == "archive@corp.example", copies == 1);
        }
    }

    #[test]
    fn disabled_route_is_ignored() {
        let mut disabled = route("default", 1, &["*"]);
        disabled.enabled = false;
        assert_eq!(winner(&table([disabled]), "corp.example"), None);
        assert_eq!(winner(&table([route("corp", 1, &["corp.example"])]), "sub.corp.example"), None);
    }

    #[test]
    fn conditions_win_among_equal_spaces() {
        let by = |name: &str, senders: &[&str], connectors: &[&str]| {
            let mut route = route(name, 50, &["*"]);
            route.senders = senders.iter().map(|text| text.parse().unwrap()).collect();
            route.connectors = connectors.iter().map(|&name| name.to_owned()).collect();
            route
        };
        let table = table([
            route("default", 1, &["*"]),
            route("partner", 1, &["partner.example"]),
            by("erp", &["@erp.example", "boss@corp.example"], &[]),
            by("scanners", &[], &["scanners"]),
            by("erp-scanners", &["@erp.example"], &["scanners"]),
        ]);
        for (domain, sender, connector, expected) in [
            ("x.example", "<a@corp.example>", "default", "default"),
            ("x.example", "<a@erp.example>", "default", "erp"),
            ("x.example", "<BOSS@corp.example>", "default", "erp"),
            ("x.example", "<a@corp.example>", "Scanners", "scanners"),
            ("x.example", "<a@erp.example>", "scanners", "erp-scanners"),
            ("x.example", "<>", "default", "default"),
            // The domain is the more specific choice.
            ("partner.example", "<a@erp.example>", "scanners", "partner"),
        ] {
            assert_eq!(winner_of(&table, domain, sender, connector), Some(expected), "{domain} {sender} {connector}");
        }
    }

    #[test]
    fn covers_needs_a_route_without_conditions() {
        let mut some = route("some", 1, &["*"]);
        some.senders = vec!["@corp.example".parse().unwrap()];
        let domain = Domain::parse("x.example").unwrap();
        assert!(!table([some.clone()]).covers(&domain));
        assert!(table([some, route("default", 1, &["*"])]).covers(&domain));
    }

    #[test]
    fn left_to_mx_needs_an_unnamed_domain() {
        let mut by_mx = route("default", 1, &["*", "*.partner.example"]);
        (by_mx.mx, by_mx.smart_hosts) = (true, Vec::new());
        let mut some = route("some", 1, &["x.example"]);
        some.senders = vec!["@corp.example".parse().unwrap()];
        let table = table([by_mx, some, route("corp", 1, &["corp.example"])]);
        let left = |domain: &str| table.left_to_mx(&Domain::parse(domain).unwrap()).map(|route| route.name.as_str());
        assert_eq!((left("x.example"), left("sub.corp.example")), (Some("default"), Some("default")));
        assert_eq!((left("corp.example"), left("a.partner.example")), (None, None));
    }
}
