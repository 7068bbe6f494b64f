//! Resolves a send connector to the addresses of its next hops, in order: weighted smart hosts, or the mail servers of
//! the recipient's domain (RFC 5321 §5.1). Addresses of this cluster are left out: they would be a loop.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_smtp::mail::{Domain, EnhancedCode, HopName, Reply};
use posthouse_smtp::smtp::client::{Cause, FailedAttempt};
use rand::seq::SliceRandom;
use rand::{Rng, RngExt};
use tokio::time::Instant;

use super::Outbound;
use super::dns::{DnsFailure, MailServers};
use super::forbidden::{forbidden, is_own, own_ip};

/// One address of a smart host or mail server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextHop {
    /// Its name, or its address if it has no name.
    pub host: String,
    pub addr: SocketAddr,
}

impl NextHop {
    /// Whether this is the host of `other` over the other of IPv4 and IPv6, and this machine has a network route to it.
    pub(crate) fn is_other_family_of(&self, other: &Self) -> bool {
        self.host == other.host && self.addr.is_ipv4() != other.addr.is_ipv4() && own_ip(self.addr).is_some()
    }

    /// The name for tracking and reports: `host:port [address]`, or the address alone if there is no name.
    #[must_use]
    pub fn label(&self) -> String {
        if self.host.parse::<IpAddr>() == Ok(self.addr.ip()) {
            self.addr.to_string()
        } else {
            let (host_and_port, address) = (format!("{}:{}", self.host, self.addr.port()), self.addr.ip().to_string());
            HopName { host_and_port: &host_and_port, address: Some(&address) }.to_string()
        }
    }
}

/// A next hop that cannot be used, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// Its name for tracking and reports.
    pub label: String,
    /// Its reply, or ours in its place.
    pub reply: Reply,
    /// The DNS rules out a delivery: another attempt cannot help.
    pub lasting: bool,
}

/// Hosts with equal preference. The next group is tried only if none of these can be used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Group {
    /// The MX preference; absent for smart hosts.
    pub(super) preference: Option<u16>,
    pub(super) hosts: Vec<(String, u16)>,
}

/// The usable addresses of one host, and the unusable ones. `Err` if the host is this cluster itself.
pub(super) type HostAddresses = Result<(Vec<NextHop>, Vec<Unreachable>), Unreachable>;

/// Orders the smart hosts of a route: first those with a weight, in random order by weight, then the others as
/// configured.
pub(super) fn weighted(hosts: &[SmartHost], random: &mut impl Rng) -> Vec<SmartHost> {
    let (mut shares, standby): (Vec<_>, Vec<_>) = hosts.iter().cloned().partition(|host| host.weight > 0);
    let mut order = Vec::with_capacity(hosts.len());
    while !shares.is_empty() {
        let total: u64 = shares.iter().map(|host| u64::from(host.weight)).sum();
        let mut at = random.random_range(0..total);
        let chosen = shares.iter().position(|host| match at.checked_sub(u64::from(host.weight)) {
            Some(rest) => {
                at = rest;
                false
            }
            None => true,
        });
        order.push(shares.swap_remove(chosen.unwrap_or(0)));
    }
    order.extend(standby);
    order
}

/// Groups the mail servers of a domain by preference, in random order within each (RFC 5321 §5.1).
pub(super) fn grouped(hosts: Vec<(u16, String)>, port: u16, random: &mut impl Rng) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (preference, host) in hosts {
        match groups.last_mut() {
            Some(group) if group.preference == Some(preference) => group.hosts.push((host, port)),
            _ => groups.push(Group { preference: Some(preference), hosts: vec![(host, port)] }),
        }
    }
    groups.iter_mut().for_each(|group| group.hosts.shuffle(random));
    groups
}

impl Outbound {
    /// The groups of next hops for `route`, or why there are none. Routes by MX need the recipient's `mx_domain`.
    pub(super) async fn groups(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
    ) -> Result<Vec<Group>, Unreachable> {
        if !route.mx {
            let hosts = weighted(&route.smart_hosts, &mut rand::rng());
            let alone = |host: SmartHost| Group { preference: None, hosts: vec![(host.host, host.port)] };
            return Ok(hosts.into_iter().map(alone).collect());
        }
        let port = self.mx.port;
        let Some(domain) = mx_domain else { return Ok(Vec::new()) };
        let alone = |host: String| vec![Group { preference: None, hosts: vec![(host, port)] }];
        if domain.is_literal() {
            return match literal(domain) {
                Some(ip) => Ok(alone(ip.to_string())),
                None => Err(lasting(domain.as_str(), 550, (1, 2), "the address literal cannot be read".to_owned())),
            };
        }
        match self.dns.mail_servers(domain).await {
            Ok(MailServers::Null) => {
                // RFC 7505 §4.2, RFC 7504 §4.2.
                let text = format!("{domain} takes no mail: it has a null MX record");
                Err(lasting(domain.as_str(), 556, (1, 10), text))
            }
            Ok(MailServers::Implicit) => Ok(alone(domain.as_str().to_owned())),
            Ok(MailServers::Hosts(hosts)) => Ok(grouped(hosts, port, &mut rand::rng())),
            Err(DnsFailure::NoSuchName | DnsFailure::NoData) => {
                let text = format!("the domain {domain} does not exist (NXDOMAIN)");
                Err(lasting(domain.as_str(), 550, (1, 2), text))
            }
            Err(failure @ DnsFailure::Passing(_)) => {
                Err(passing(domain.as_str(), (4, 3), format!("the mail servers of {domain} are not known: {failure}")))
            }
        }
    }

    /// The addresses of each host of `group`, in order. The look-ups run concurrently, so that a silent name server
    /// costs its timeout once.
    pub(super) async fn addresses(&self, route: &SendConnector, group: &Group) -> Vec<HostAddresses> {
        join_all(group.hosts.iter().map(|(host, port)| self.addresses_of(route, host, *port))).await
    }

    pub(super) async fn addresses_of(&self, route: &SendConnector, host: &str, port: u16) -> HostAddresses {
        let label = format!("{host}:{port}");
        let cluster = (self.cluster)();
        if route.mx && (self.fqdn.eq_ignore_ascii_case(host) || cluster.has_name(host)) {
            return Err(lasting(&label, 554, (4, 6), "the mail server is this cluster itself: a loop".to_owned()));
        }
        let found = match self.look_up(route, host, port).await {
            Ok(found) => found,
            Err(unusable) => return Ok((Vec::new(), vec![unusable])),
        };
        let (mut hops, mut unusable) = (Vec::new(), Vec::new());
        for ip in found {
            let addr = SocketAddr::new(ip.to_canonical(), port);
            let hop = NextHop { host: host.to_owned(), addr };
            let us = if is_own(addr, &self.own) {
                Some("this node itself")
            } else if cluster.sockets.contains(&addr) {
                Some("this cluster itself")
            } else {
                None
            };
            if let Some(us) = us {
                let text = format!("the next hop is {us}: a loop");
                return Err(match route.mx {
                    true => lasting(&hop.label(), 554, (4, 6), text),
                    false => passing(&hop.label(), (4, 6), text),
                });
            }
            let why = if route.mx { forbidden(ip) } else { None };
            match why.filter(|_| !(self.mx.loopback_allowed && ip.is_loopback())) {
                Some(why) => {
                    let text = format!("the DNS names {why}, where no message of ours goes");
                    unusable.push(lasting(&hop.label(), 550, (4, 4), text));
                }
                None if route.mx && cluster.has_address(ip) => {
                    let text = "the mail server has an address of this cluster: a loop".to_owned();
                    return Err(lasting(&hop.label(), 554, (4, 6), text));
                }
                None => hops.push(hop),
            }
        }
        // A route with a source address uses that family only: SPF or a partner's allowlist names that address.
        let has_source = |hop: &NextHop| route.source_for(hop.addr.ip()).is_some();
        if hops.iter().any(has_source) {
            hops.retain(has_source);
        }
        self.health.families.order(&route.name, &mut hops, Instant::now());
        Ok((hops, unusable))
    }

    async fn look_up(&self, route: &SendConnector, host: &str, port: u16) -> Result<Vec<IpAddr>, Unreachable> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![ip]);
        }
        let label = format!("{host}:{port}");
        if !route.mx {
            // The name of a smart host comes from an administrator, who can correct it: messages wait for that.
            return match self.dns.configured_host(host, port).await {
                Ok(found) => Ok(found.iter().map(SocketAddr::ip).collect()),
                Err(error) => Err(passing(&label, (4, 3), format!("no address for {host}: {error}"))),
            };
        }
        self.dns.addresses(host).await.map_err(|failure| {
            let text = format!("no address for {host}: {failure}");
            match failure {
                DnsFailure::NoSuchName | DnsFailure::NoData => lasting(&label, 550, (4, 4), text),
                DnsFailure::Passing(_) => passing(&label, (4, 3), text),
            }
        })
    }
}

fn literal(domain: &Domain) -> Option<IpAddr> {
    let text = domain.as_str().strip_prefix('[')?.strip_suffix(']')?;
    let text = match text.get(..5) {
        Some(tag) if tag.eq_ignore_ascii_case("IPv6:") => &text[5..],
        _ => text,
    };
    text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

fn lasting(label: &str, code: u16, (subject, detail): (u16, u16), text: String) -> Unreachable {
    let reply = Reply::new(code, Some(EnhancedCode::new(5, subject, detail)), text);
    Unreachable { label: label.to_owned(), reply, lasting: true }
}

fn passing(label: &str, (subject, detail): (u16, u16), text: String) -> Unreachable {
    let reply = Reply::new(451, Some(EnhancedCode::new(4, subject, detail)), text);
    Unreachable { label: label.to_owned(), reply, lasting: false }
}

/// The reply for a domain without a send connector. Temporary: the message is delivered once the route is added.
#[must_use]
pub fn no_route(domain: &str) -> Reply {
    Reply::new(451, Some(EnhancedCode::new(4, 4, 4)), Cause::NoRoute { domain }.to_string())
}

/// Joins the errors of all next hops of `route` into one reply, as `host: connection refused`. Permanent only if all of
/// them are.
pub(super) fn none_usable(route: &SendConnector, tried: &[Unreachable]) -> Reply {
    let Some(first) = tried.first() else {
        return Reply::new(451, Some(EnhancedCode::new(4, 4, 4)), format!("route {} has no next hop", route.name));
    };
    if tried.iter().all(|one| one.lasting) {
        // A loop is the cause of the other errors.
        let is_loop = |one: &&Unreachable| one.reply.enhanced == Some(EnhancedCode::new(5, 4, 6));
        return tried.iter().find(is_loop).unwrap_or(first).reply.clone();
    }
    let first = tried.iter().find(|one| !one.lasting).unwrap_or(first);
    let enhanced = first.reply.enhanced.filter(|code| code.class == 4).unwrap_or(EnhancedCode::new(4, 4, 1));
    let tried = tried.iter().map(|one| (one.label.as_str(), &one.reply));
    Reply::new(451, Some(enhanced), FailedAttempt::write_list(tried))
}

/// The error that a report to the sender quotes, where the next attempt may succeed: a server's reply, if one replied.
pub(super) fn quotable(tried: &[Unreachable]) -> Option<&Unreachable> {
    let mut passing = tried.iter().filter(|one| !one.lasting);
    passing.clone().find(|one| one.reply.is_received).or_else(|| passing.next())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn next_hop_label_has_name_and_address() {
        let hop = NextHop { host: "mx.example".to_owned(), addr: addr("192.0.2.1:25") };
        assert_eq!(hop.label(), "mx.example:25 [192.0.2.1]");
    }

    #[test]
    fn weighted_smart_hosts_come_before_standbys() {
        let hosts: Vec<SmartHost> =
            ["s1:25", "a:25=1", "b:25=3", "s2:25"].iter().map(|text| text.parse().unwrap()).collect();
        let mut random = StdRng::seed_from_u64(1);
        let mut first = std::collections::BTreeMap::new();
        for _ in 0..4000 {
            let order: Vec<String> = weighted(&hosts, &mut random).into_iter().map(|host| host.host).collect();
            assert_eq!(order[2..], ["s1", "s2"]);
            assert_ne!(order[0], order[1]);
            *first.entry(order[0].clone()).or_insert(0) += 1;
        }
        assert!((2800..3200).contains(&first["b"]), "{first:?}");
        let plain: Vec<SmartHost> = ["c", "a", "b"].iter().map(|text| text.parse().unwrap()).collect();
        assert_eq!(weighted(&plain, &mut random), plain, "without weights the order is the administrator's");
    }

    #[test]
    fn equal_mx_preferences_are_shuffled() {
        let hosts: Vec<(u16, String)> =
            vec![(5, "first".into()), (10, "a".into()), (10, "b".into()), (10, "c".into()), (20, "last".into())];
        let mut random = StdRng::seed_from_u64(7);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let groups = grouped(hosts.clone(), 25, &mut random);
            assert_eq!(groups.iter().map(|group| group.preference).collect::<Vec<_>>(), [Some(5), Some(10), Some(20)]);
            seen.insert(groups[1].hosts.iter().map(|(host, _)| host.as_str()).collect::<String>());
        }
        assert_eq!(seen.len(), 6, "{seen:?}");
    }

    #[test]
    fn address_literal_is_parsed() {
        for (text, ip) in [("[192.0.2.1]", "192.0.2.1"), ("[IPv6:2001:db8::1]", "2001:db8::1")] {
            assert_eq!(literal(&Domain::parse(text).unwrap()), Some(ip.parse().unwrap()));
        }
    }
}
