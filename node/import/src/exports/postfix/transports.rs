//! Where Postfix sends a message, as trivial-rewrite(8) decides it. The class of the domain gives a transport; a
//! transport without a next hop gets the relayhost; and `transport_maps` overrules both.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use posthouse_client::InputError;
use posthouse_policy::connector::SenderPattern;

use super::classes::{Class, Classes, Region, domain};
use super::file::Parameters;
use super::next_hops::{Host, Login, Logins, next_hops, sender_keys};
use super::pace::Pace;
use crate::exports::findings::Findings;
use crate::exports::record::wrong;

const RELAYHOSTS: &str = "sender_dependent_relayhost_maps";
const TRANSPORTS: &str = "sender_dependent_default_transport_maps";

/// What Postfix does with the mail for every domain.
#[derive(Debug)]
pub(super) struct Destinations {
    /// The domains that a list or table names. A parent comes before its subdomains.
    pub(super) domains: Vec<Domain>,
    /// All other domains.
    pub(super) others: Destination,
}

#[derive(Debug)]
pub(super) struct Domain {
    pub(super) name: String,
    /// Whether a list of domains has it, and not only `transport_maps`.
    pub(super) is_listed: bool,
    pub(super) itself: Destination,
    pub(super) below: Destination,
}

#[derive(Debug)]
pub(super) struct Destination {
    pub(super) class: Class,
    /// Whether `transport_maps` has a line for it.
    pub(super) has_line: bool,
    pub(super) plan: Rc<Plan>,
}

/// The deliveries to a destination.
#[derive(Debug, PartialEq)]
pub(super) struct Plan {
    pub(super) usual: Delivery,
    /// The senders that have another one: addresses, and `@domain`.
    pub(super) senders: Vec<(String, Delivery)>,
}

#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) way: Way,
    /// The line that decides it.
    pub(super) source: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    /// To these hosts, each with its login; without hosts, to the mail servers of the recipient.
    Smtp(Vec<(Host, Option<Login>)>, Pace),
    /// Postfix refuses, keeps or discards the message.
    Closed,
    /// To a mailbox, a program, or a service that only `master.cf` explains.
    Other,
}

impl PartialEq for Delivery {
    fn eq(&self, other: &Self) -> bool {
        self.way == other.way
    }
}

impl Way {
    /// Whether it leads to smart hosts whose limits are lower than usual.
    pub(super) fn has_strict_limits(&self) -> bool {
        matches!(self, Self::Smtp(hops, pace) if !hops.is_empty() && pace.is_strict())
    }
}

impl Plan {
    pub(super) fn deliveries(&self) -> impl Iterator<Item = &Delivery> {
        std::iter::once(&self.usual).chain(self.senders.iter().map(|(_, delivery)| delivery))
    }
}

impl Destination {
    /// Whether any mail goes there.
    pub(super) fn is_open(&self) -> bool {
        self.plan.deliveries().any(|delivery| delivery.way != Way::Closed)
    }
}

impl Destinations {
    /// # Errors
    /// When a table cannot be read, or a next hop is not valid.
    pub(super) fn read(server: &Parameters, logins: &Logins, findings: &mut Findings) -> Result<Self, InputError> {
        let classes = Classes::read(server, findings)?;
        let table = TransportTable::read(server, findings)?;
        let mut resolver = Resolver::read(server, logins, findings)?;
        let named = classes.names.iter().chain(table.domains.keys()).chain(table.below.keys());
        let names: BTreeSet<(usize, &String)> = named.map(|name| (name.matches('.').count(), name)).collect();
        let mut domains = Vec::new();
        for (_, name) in names {
            let mut destination = |region: Region<'_>, has_line: bool| {
                let class = classes.of(region);
                resolver.plan(class, table.line(region)).map(|plan| Destination { class, has_line, plan })
            };
            domains.push(Domain {
                name: name.clone(),
                is_listed: classes.names.contains(name),
                itself: destination(Region::Domain(name), table.domains.contains_key(name))?,
                below: destination(Region::Below(name), table.below.contains_key(name))?,
            });
        }
        let plan = resolver.plan(Class::Default, table.all.as_deref())?;
        resolver.name_unused(findings);
        Ok(Self { domains, others: Destination { class: Class::Default, has_line: true, plan } })
    }
}

/// `transport_maps`: the values for domains, for their subdomains, and for `*`.
#[derive(Debug, Default)]
struct TransportTable {
    domains: BTreeMap<String, String>,
    below: BTreeMap<String, String>,
    all: Option<String>,
}

impl TransportTable {
    fn read(server: &Parameters, findings: &mut Findings) -> Result<Self, InputError> {
        let (mut table, with_subdomains) = (Self::default(), server.matches_subdomains("transport_maps")?);
        for (key, value) in server.map("transport_maps", findings)? {
            let parent = key.strip_prefix('.').and_then(domain).filter(|_| !with_subdomains);
            match (domain(&key), parent) {
                _ if key == "*" => table.all = Some(value),
                (Some(name), _) => {
                    table.below.extend(with_subdomains.then(|| (name.clone(), value.clone())));
                    table.domains.insert(name, value);
                }
                (_, Some(parent)) => {
                    table.below.insert(parent, value);
                }
                _ => findings.lose("transport_maps", format!("{key} {value}"), "routes are for domains"),
            }
        }
        Ok(table)
    }

    fn line(&self, region: Region<'_>) -> Option<&str> {
        let itself = if let Region::Domain(name) = region { self.domains.get(name) } else { None };
        let line = itself.or_else(|| region.parents().find_map(|parent| self.below.get(parent)));
        line.or(self.all.as_ref()).map(String::as_str)
    }
}

struct Resolver<'a> {
    server: &'a Parameters,
    logins: &'a Logins,
    /// The tables by sender.
    relayhosts: BTreeMap<String, String>,
    transports: BTreeMap<String, String>,
    senders: BTreeSet<String>,
    /// By class and line of `transport_maps`.
    plans: BTreeMap<(Class, Option<String>), Rc<Plan>>,
    /// The parameters whose next hop a delivery has.
    used: BTreeSet<&'static str>,
}

impl<'a> Resolver<'a> {
    fn read(server: &'a Parameters, logins: &'a Logins, findings: &mut Findings) -> Result<Self, InputError> {
        let is_sender = |key: &str| key.contains('@') && !key.contains('*') && key.parse::<SenderPattern>().is_ok();
        let mut by_sender = |parameter: &str| -> Result<BTreeMap<String, String>, InputError> {
            let (known, others): (BTreeMap<_, _>, _) =
                server.map(parameter, findings)?.into_iter().partition(|(key, _)| is_sender(key));
            for (key, value) in others {
                findings.lose(parameter, format!("{key} {value}"), "the senders of a route are addresses or @DOMAIN");
            }
            Ok(known)
        };
        let (relayhosts, transports) = (by_sender(RELAYHOSTS)?, by_sender(TRANSPORTS)?);
        let with_login = logins.senders().filter(|key| is_sender(key));
        let senders = relayhosts.keys().chain(transports.keys()).chain(with_login).cloned().collect();
        Ok(Self { server, logins, relayhosts, transports, senders, plans: BTreeMap::new(), used: BTreeSet::new() })
    }

    fn plan(&mut self, class: Class, line: Option<&str>) -> Result<Rc<Plan>, InputError> {
        let key = (class, line.map(str::to_owned));
        if let Some(plan) = self.plans.get(&key) {
            return Ok(Rc::clone(plan));
        }
        let usual = self.delivery(class, line, None)?;
        let mut senders = Vec::new();
        for sender in self.senders.clone() {
            // Without a route of its own, an address gets that of its domain.
            let wider = sender_keys(&sender).last().filter(|domain| *domain != sender);
            let delivery = self.delivery(class, line, Some(&sender))?;
            if delivery != self.delivery(class, line, wider)? {
                senders.push((sender, delivery));
            }
        }
        let plan = Rc::new(Plan { usual, senders });
        self.plans.insert(key, Rc::clone(&plan));
        Ok(plan)
    }

    fn delivery(&mut self, class: Class, line: Option<&str>, sender: Option<&str>) -> Result<Delivery, InputError> {
        // DUNNO ends the search, and leaves it to the parameter.
        let of_sender = |table: &BTreeMap<String, String>| {
            let found = sender.into_iter().flat_map(sender_keys).find_map(|key| table.get(key));
            found.filter(|value| !value.eq_ignore_ascii_case("DUNNO")).cloned()
        };
        let (mut parameter, mut value) = match (class, of_sender(&self.transports)) {
            (Class::Default, Some(value)) => (TRANSPORTS, value),
            (Class::Default, None) => self.parameter("default_transport")?,
            (Class::Relay, _) => self.parameter("relay_transport")?,
            (Class::Virtual, _) => self.parameter("virtual_transport")?,
            (Class::Local, _) => self.parameter("local_transport")?,
        };
        let (mut service, mut hop) = split(&value);
        let is_smtp = |service: &str| matches!(service, "smtp" | "relay");
        match line.map(|line| (line, split(line))) {
            // transport(5): a transport without a next hop sends to the recipient's domain.
            Some((line, (own_service, own_hop))) if !own_service.is_empty() || !own_hop.is_empty() => {
                if !own_service.is_empty() {
                    service = own_service;
                }
                (parameter, value, hop) = ("transport_maps", line.to_owned(), own_hop);
            }
            _ if hop.is_empty() && is_smtp(&service) && matches!(class, Class::Relay | Class::Default) => {
                (parameter, value) = match of_sender(&self.relayhosts) {
                    Some(value) => (RELAYHOSTS, value),
                    None => self.parameter("relayhost")?,
                };
                hop.clone_from(&value);
            }
            _ => {}
        }
        self.used.insert(parameter);
        let way = match service.as_str() {
            service if is_smtp(service) => {
                self.server.check_known(parameter, &hop)?;
                let cause = "it is HOST, [HOST] or HOST:PORT";
                let invalid =
                    || wrong(&self.server.place(parameter), format!("{hop} is no next hop"), cause, "correct it");
                let with_login = |host: Host| {
                    let login = self.logins.at(&host, sender);
                    (host, login)
                };
                let hops = next_hops(&hop).ok_or_else(invalid)?.into_iter().map(with_login).collect();
                Way::Smtp(hops, Pace::read(self.server, service)?)
            }
            "error" | "retry" | "discard" => Way::Closed,
            _ => Way::Other,
        };
        Ok(Delivery { way, source: format!("{parameter} {value}") })
    }

    fn parameter(&self, name: &'static str) -> Result<(&'static str, String), InputError> {
        Ok((name, self.server.text_with_machine(name)?))
    }

    /// Names the relayhosts that no message reaches.
    fn name_unused(&self, findings: &mut Findings) {
        let why = "another next hop comes first for every domain, so it has had no effect";
        let relayhost = self.server.written("relayhost");
        if !self.used.contains("relayhost") && !relayhost.is_empty() {
            findings.lose("relayhost", relayhost, why);
        }
        for (parameter, table) in [(RELAYHOSTS, &self.relayhosts), (TRANSPORTS, &self.transports)] {
            for (key, value) in table.iter().filter(|_| !self.used.contains(parameter)) {
                findings.lose(parameter, format!("{key} {value}"), why);
            }
        }
    }
}

/// Service and next hop of `smtp:[host]:25`.
fn split(transport: &str) -> (String, String) {
    let (service, hop) = transport.split_once(':').unwrap_or((transport, ""));
    (service.trim().to_owned(), hop.trim().to_owned())
}
