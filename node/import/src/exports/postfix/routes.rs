//! The routes that send each message where Postfix sends it. The narrowest address space decides here, so a domain
//! needs a route only where it differs from the domains around it.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::InputError;
use posthouse_proto::problem::code;
use serde_json::json;

use super::classes::Region;
use super::file::Parameters;
use super::next_hops::{Host, Login, Logins, next_hops, tls_mode};
use super::transports::{Delivery, Destination, Destinations, Plan, Way};
use crate::configuration::imported::Keys;
use crate::exports::findings::Findings;
use crate::exports::record::wrong;
use crate::exports::sending::Routes;

/// Address spaces of one route.
const SPACES_MAX: usize = 1_000;
/// Postfix's name with its unit where the value has none, and our name.
const TIMES: [(&str, char, &str); 6] = [
    ("delay_warning_time", 'h', "delay_notification_timeout"),
    ("maximal_queue_lifetime", 'd', "message_expiration_timeout"),
    ("minimal_backoff_time", 's', "glitch_retry_interval"),
    ("minimal_backoff_time", 's', "transient_failure_retry_interval"),
    ("maximal_backoff_time", 's', "message_retry_interval"),
    ("maximal_backoff_time", 's', "outbound_connection_failure_retry_interval"),
];
/// The longest time of a route.
const SECS_MAX: u64 = 366 * 86_400;

/// # Errors
/// When a value is not valid.
pub(super) fn routes(
    server: &Parameters,
    destinations: &Destinations,
    logins: &Logins,
    findings: &mut Findings,
) -> Result<Routes, InputError> {
    let mut writer = Writer::new(server, logins, findings)?;
    // The address spaces of each sender's routes.
    let mut of_senders: BTreeMap<(&str, &Way), Vec<String>> = BTreeMap::new();
    // The name, address spaces and way of the other routes.
    let mut usual: Vec<(String, Vec<String>, &Way)> = Vec::new();
    for (space, plan) in spaces(destinations) {
        let original = match space.as_str() {
            "*" => "relayhost".to_owned(),
            other => {
                other.strip_prefix("*.").map_or_else(|| format!("{other} only"), |parent| format!("below {parent}"))
            }
        };
        writer.name_lost(&space, &plan.usual);
        let way = &plan.usual.way;
        // Each route has its own limits, so the domains of a next hop with strict limits share a route.
        let mut shared = None;
        if way.has_strict_limits() {
            shared = usual.iter_mut().rfind(|(_, spaces, known)| *known == way && spaces.len() < SPACES_MAX);
        }
        match shared {
            Some((_, spaces, _)) => spaces.push(space.clone()),
            None => usual.push((original, vec![space.clone()], way)),
        }
        for (sender, delivery) in &plan.senders {
            writer.name_lost_of(sender, delivery);
            of_senders.entry((sender, &delivery.way)).or_default().push(space.clone());
        }
    }
    for (original, spaces, way) in usual {
        writer.add(&original, &spaces, None, way, Keys::new())?;
    }
    let addresses = of_senders.keys().filter_map(|(sender, _)| sender.rsplit_once('@'));
    let with_addresses: BTreeSet<&str> =
        addresses.filter(|(user, _)| !user.is_empty()).map(|(_, domain)| domain).collect();
    for ((sender, way), spaces) in &of_senders {
        let mut keys = Keys::from([("senders".to_owned(), json!([sender]))]);
        // The route of an address comes before that of its domain.
        if sender.strip_prefix('@').is_some_and(|domain| with_addresses.contains(domain)) {
            keys.push(("cost".to_owned(), 2.into()));
        }
        if way.has_strict_limits() {
            let why = "its route has the limits by itself, and Postfix counts all senders of a next hop together";
            writer.findings.lose(sender, "the shared limits of its next hop", why);
        }
        for spaces in spaces.chunks(SPACES_MAX) {
            writer.add(&format!("from {sender}"), spaces, Some(sender), way, keys.clone())?;
        }
    }
    let Writer { routes, used_logins, findings, .. } = writer;
    logins.name_unused(|key| used_logins.contains(key), findings);
    Ok(routes)
}

/// The address spaces that have a line in `transport_maps`, or another plan than the next wider route.
fn spaces(destinations: &Destinations) -> Vec<(String, &Plan)> {
    let all: &Plan = &destinations.others.plan;
    let mut spaces = vec![("*".to_owned(), all)];
    let mut wider: BTreeMap<&str, &Plan> = BTreeMap::new();
    for domain in &destinations.domains {
        let name = domain.name.as_str();
        let is_needed = |destination: &Destination, wider: &BTreeMap<&str, &Plan>| {
            let around = Region::Below(name).parents().find_map(|parent| wider.get(parent).copied());
            destination.has_line || *destination.plan != *around.unwrap_or(all)
        };
        let (is_below_needed, is_alike) = (is_needed(&domain.below, &wider), domain.below.plan == domain.itself.plan);
        if is_below_needed {
            spaces.push((format!("*.{name}"), &domain.below.plan));
            if domain.below.plan.deliveries().any(|delivery| matches!(delivery.way, Way::Smtp(..))) {
                wider.insert(name, &domain.below.plan);
            }
        }
        // `*.corp.example` includes corp.example.
        if !(is_below_needed && is_alike) && is_needed(&domain.itself, &wider) {
            spaces.push((name.to_owned(), &domain.itself.plan));
        }
    }
    spaces
}

/// Makes routes with what all routes of a server have in common.
struct Writer<'a> {
    server: &'a Parameters,
    logins: &'a Logins,
    findings: &'a mut Findings,
    routes: Routes,
    common: Keys,
    is_tls_on_connect: bool,
    fallbacks: Vec<Host>,
    used_logins: BTreeSet<String>,
}

impl<'a> Writer<'a> {
    fn new(server: &'a Parameters, logins: &'a Logins, findings: &'a mut Findings) -> Result<Self, InputError> {
        let is_tls_on_connect = server.is_on("smtp_tls_wrappermode")?;
        let tls = tls_mode(server)?;
        if tls == "verified" {
            name_other_checks(server, findings)?;
        }
        let mut common = Keys::from([("tls".to_owned(), tls.into())]);
        for (theirs, unit, ours) in TIMES.into_iter().filter(|(name, ..)| server.changed().any(|(set, _)| set == *name))
        {
            let text = server.text(theirs)?;
            match seconds(&text, unit) {
                Some(secs @ 1..=SECS_MAX) => common.push((ours.to_owned(), format!("{secs}s").into())),
                _ => findings.lose(&server.file, format!("{theirs} = {text}"), "a route has a time from 1s to 366d"),
            }
        }
        let fallback = server.text("smtp_fallback_relay")?;
        let fallbacks = next_hops(&fallback).ok_or_else(|| {
            let what = format!("{fallback} is no next hop");
            wrong(&server.place("smtp_fallback_relay"), what, "it is HOST, [HOST] or HOST:PORT", "correct it")
        })?;
        let (routes, used_logins) = (Routes::default(), BTreeSet::new());
        Ok(Self { server, logins, findings, routes, common, is_tls_on_connect, fallbacks, used_logins })
    }

    /// Names a delivery that no route can make.
    fn name_lost(&mut self, space: &str, delivery: &Delivery) {
        let why = match delivery.way {
            Way::Smtp(..) => return,
            Way::Closed if space == "*" => "Postfix sends nothing outside, so there is no route for *",
            Way::Closed => "Postfix sends nothing there, so there is no route",
            Way::Other => "it is a mailbox, a program or a service of master.cf; messages take a wider route, or wait",
        };
        self.findings.lose(space, &delivery.source, why);
    }

    fn name_lost_of(&mut self, sender: &str, delivery: &Delivery) {
        if !matches!(delivery.way, Way::Smtp(..)) {
            let why = "routes deliver by SMTP; the messages of this sender take the route of other senders";
            self.findings.lose(sender, &delivery.source, why);
        }
    }

    /// Adds a route, if the way is one by SMTP.
    fn add(
        &mut self,
        name: &str,
        spaces: &[String],
        sender: Option<&str>,
        way: &Way,
        more: Keys,
    ) -> Result<(), InputError> {
        let Way::Smtp(hops, pace) = way else { return Ok(()) };
        let mut keys = Keys::from([("address_spaces".to_owned(), json!(spaces))]);
        keys.extend(self.common.iter().cloned().chain(more));
        keys.extend(pace.keys(!hops.is_empty()));
        let of = spaces.first().map_or("*", String::as_str);
        if let Some((_, login)) = hops.first() {
            let fallbacks = self.fallbacks.iter().map(|host| (host.clone(), self.logins.at(host, sender)));
            let hops: Vec<_> = hops.iter().cloned().chain(fallbacks).collect();
            keys.push(("smart_hosts".to_owned(), json!(self.smart_hosts(of, &hops, login.as_ref()))));
            keys.extend(self.is_tls_on_connect.then(|| ("tls_on_connect".to_owned(), true.into())));
            if let Some(login) = login {
                let route = format!("the route {}", sender.map_or_else(|| format!("for {of}"), |_| name.to_owned()));
                self.routes.login(&route, &login.user, &mut keys, self.findings);
            }
        } else {
            keys.push(("mx".to_owned(), true.into()));
            for host in &self.fallbacks {
                let what = format!("smtp_fallback_relay {}", host.written);
                self.findings.lose(of, what, "a route has smart hosts or MX records, not both");
            }
            if self.is_tls_on_connect {
                self.findings.lose(of, "smtp_tls_wrappermode = yes", "the mail servers of a domain greet before TLS");
            }
        }
        let added = self.routes.add(name, spaces, keys);
        added.map_err(|failure| failure.in_file(&self.server.file, "correct the value").with_code(code::IMPORT))
    }

    /// The addresses of the hosts that have the route's login. Another host would get a password that is not its own.
    fn smart_hosts(&mut self, of: &str, hops: &[(Host, Option<Login>)], login: Option<&Login>) -> Vec<String> {
        let mut addresses = Vec::new();
        for (host, own) in hops {
            let written = &host.written;
            if own.as_ref().map(|own| &own.user) != login.map(|login| &login.user) {
                let why = "it has another login than the first next hop, and a route has one login";
                self.findings.lose(of, format!("next hop {written}"), why);
                continue;
            }
            if host.has_mx {
                let why = "a smart host is one host: write its mail servers";
                self.findings.lose(of, format!("MX records of {written}"), why);
            }
            if host.is_local() {
                let why = "the route has it, but it is a program on the old server; here it is the node itself";
                self.findings.lose(of, format!("next hop {written}"), why);
            }
            self.used_logins.extend(own.as_ref().map(|own| own.key.clone()));
            if !addresses.contains(&host.address) {
                addresses.push(host.address.clone());
            }
        }
        addresses
    }
}

/// Names what Postfix checks a certificate with, and a route does not.
fn name_other_checks(server: &Parameters, findings: &mut Findings) -> Result<(), InputError> {
    let level = server.text("smtp_tls_security_level")?.to_ascii_lowercase();
    if matches!(level.as_str(), "dane-only" | "fingerprint") {
        let why = "routes check the certificate by its authority and name instead";
        findings.lose(&server.file, format!("smtp_tls_security_level = {level}"), why);
    }
    for name in ["smtp_tls_CAfile", "smtp_tls_CApath"].into_iter().filter(|name| server.has(name)) {
        let what = format!("the authorities of {name} = {}, unless the nodes trust them", server.written(name));
        findings.leave(what, "posthousectl route set NAME --tls-ca-file FILE");
    }
    Ok(())
}

/// A time of Postfix, such as `4h`.
pub(super) fn seconds(text: &str, usual_unit: char) -> Option<u64> {
    let unit = text.chars().last().filter(char::is_ascii_alphabetic);
    let number: u64 = text.strip_suffix(|c| Some(c) == unit).unwrap_or(text).parse().ok()?;
    let units = [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400), ('w', 604_800)];
    number.checked_mul(units.into_iter().find(|(name, _)| *name == unit.unwrap_or(usual_unit))?.1)
}
