//! The server that a device is given: a name that its certificate has, and the address behind that name.

use std::net::{IpAddr, SocketAddr};

use jiff::Timestamp;
use maud::{Html, Output, ToHtml, html};
use posthouse_client::words::Tone;
use posthouse_proto::v1::{Certificate, ClusterStatusReply};

use crate::ui::parts::answer;
use crate::ui::text::text;
use crate::visit::Visit;

/// How the host name of a relay usually begins, the likeliest first.
const USUAL_NAMES: [&str; 3] = ["smtp", "relay", "mail"];

#[derive(Default)]
pub(crate) struct Server<'a> {
    name: Option<String>,
    address: String,
    /// 0 if the cluster does not have the service.
    pub(crate) port: u16,
    /// What a device gets when it connects to this server.
    pub(crate) certificate: Option<&'a Certificate>,
    /// A name or address above that belongs to one node or front, and that machine.
    single: Option<(String, &'a str)>,
}

impl<'a> Server<'a> {
    /// The address of a service: the virtual IP, or else a front, or else a node.
    pub(crate) fn of(status: &'a ClusterStatusReply, service: u32) -> Self {
        let of_front = status.fronts.iter().find_map(|front| {
            let listener = front.report.as_ref()?.listeners.iter().find(|listener| listener.service_port == service)?;
            let address: SocketAddr = listener.address.parse().ok()?;
            let own = if address.ip().is_unspecified() { front.source_addresses.first() } else { None };
            Some((own.cloned().unwrap_or_else(|| address.ip().to_string()), address.port(), &front.name))
        });
        let virtual_ip = status.virtual_addresses.first();
        let of_node = status.members.iter().find_map(|member| {
            let (host, port) = member.services.iter().find(|found| found.port == service)?.address.rsplit_once(':')?;
            // A front that has not reported yet does not listen on the port of its nodes.
            let is_behind_front = virtual_ip.is_some() && !status.fronts.is_empty();
            let port = if is_behind_front { service.try_into().ok() } else { port.parse().ok() };
            Some((host.to_owned(), port?, &member.name))
        });
        let Some((address, port, machine)) = of_front.or(of_node) else { return Self::default() };
        match virtual_ip {
            Some(held) => Self { address: held.address.clone(), port, ..Self::default() },
            None => Self { single: Some((address.clone(), machine)), address, port, ..Self::default() },
        }
    }

    /// Adds a name from the certificates that `connector` offers.
    pub(crate) fn named(
        self,
        status: &'a ClusterStatusReply,
        all: &'a [Certificate],
        connector: &str,
        console_host: &str,
    ) -> Self {
        let mut offered: Vec<_> = all.iter().filter(|one| one.connectors.iter().any(|own| own == connector)).collect();
        if offered.is_empty() {
            // A device gets the other certificates by asking for their names (SNI).
            offered.extend(all.iter().find(|one| one.name == "default"));
            offered.extend(all.iter().filter(|one| is_for_any_device(one)));
        }
        let node_named = |name: &str| {
            let mut nodes = status.members.iter().filter(|member| {
                let host = member.address.rsplit_once(':').unwrap_or_default().0;
                [host, &member.fqdn].iter().any(|own| own.eq_ignore_ascii_case(name))
            });
            // A name that several nodes have is the cluster's.
            nodes.next().xor(nodes.next()).map(|member| member.name.as_str())
        };
        let names = offered
            .iter()
            .flat_map(|&one| host_names(one, console_host).map(move |name| (one, name, node_named(name))));
        // The cluster's CA adds the names of nodes by itself, and DNS may not have them.
        let names = names.filter(|(one, _, node)| !one.own_ca || node.is_none());
        let Some((certificate, name, node)) = names.min_by_key(|(_, name, node)| (node.is_some(), rank(name))) else {
            return Self { certificate: offered.first().copied(), ..self };
        };
        let single = node.map(|node| (name.to_owned(), node)).or(self.single);
        Self { name: Some(name.to_owned()), certificate: Some(certificate), single, ..self }
    }

    pub(crate) fn warning(&self) -> Html {
        let Some((host, machine)) = &self.single else { return Html::default() };
        let more = "A device that uses it cannot send while that machine is down. Give devices a virtual IP, the address of a \
                    load balancer, or a name that points to one of these.";
        answer(Tone::Warning, &format!("{host} is only {machine}."), more)
    }
}

impl ToHtml for Server<'_> {
    fn append_html_to(&self, output: &mut Output) {
        let lacks_address = self.certificate.is_some_and(|one| !covers(&one.names, &self.address));
        output.push(html! {
            strong #server { (text(self.name.as_ref().unwrap_or(&self.address))) }
            @if self.name.is_some() { p.hint { "Without DNS: " span #address { (text(&self.address)) } } }
            @if lacks_address { p.hint { "A device that checks the certificate needs a name of the certificate, not this address." } }
        });
    }
}

/// Whether a certificate was imported, is still valid, and is not meant for a route or a connector.
fn is_for_any_device(certificate: &Certificate) -> bool {
    let has_expired = certificate.not_after.parse().is_ok_and(|end: Timestamp| end < Timestamp::now());
    !certificate.own_ca && !has_expired && certificate.routes.is_empty() && certificate.connectors.is_empty()
}

/// The names of a certificate that can be a relay's. A wildcard does not show which host that is, but the console's may.
fn host_names<'a>(certificate: &'a Certificate, console_host: &'a str) -> impl Iterator<Item = &'a str> {
    let names = &certificate.names;
    let hosts = names.iter().map(String::as_str).filter(|name| {
        // CAs add the domain itself to its wildcard.
        let is_wildcard = name.starts_with('*') || names.contains(&format!("*.{name}"));
        !is_wildcard && *name != "localhost" && name.parse::<IpAddr>().is_err()
    });
    hosts.chain(Some(console_host).filter(|host| rank(host) < USUAL_NAMES.len() && covers(names, host)))
}

fn rank(name: &str) -> usize {
    USUAL_NAMES.iter().position(|usual| name.starts_with(usual)).unwrap_or(USUAL_NAMES.len())
}

/// The name or address at which the visitor uses the console.
pub(crate) fn console_host(visit: &Visit) -> String {
    let origin = visit.origin.parse::<http::Uri>().unwrap_or_default();
    origin.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

/// RFC 6125 §6.4.3: a wildcard stands for one label.
pub(crate) fn covers(names: &[String], host: &str) -> bool {
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}")).unwrap_or_default();
    names.iter().any(|name| name.eq_ignore_ascii_case(host) || name.eq_ignore_ascii_case(&wildcard))
}

#[cfg(test)]
mod tests {
    use posthouse_proto::v1::{Member, ServiceAddress, VirtualAddress};

    use super::*;

    fn without_fronts() -> ClusterStatusReply {
        let node = |number| Member {
            name: format!("n{number}"),
            fqdn: format!("relay{number}.corp.example"),
            services: vec![ServiceAddress { port: 25, address: format!("10.0.0.{number}:25"), ..Default::default() }],
            ..Default::default()
        };
        ClusterStatusReply { members: (1..=3).map(node).collect(), ..Default::default() }
    }

    #[test]
    fn the_address_of_one_node_has_a_warning() {
        assert!(Server::of(&without_fronts(), 25).warning().into_string().contains("10.0.0.1 is only n1."));
    }

    #[test]
    fn the_name_is_the_clusters() {
        let virtual_addresses = vec![VirtualAddress { address: "10.0.0.25".to_owned(), ..Default::default() }];
        let status = ClusterStatusReply { virtual_addresses, ..without_fronts() };
        for (own_ca, names, console, expected, warns) in [
            (true, "post.corp.example relay1.corp.example", "", Some("post.corp.example"), false),
            (true, "relay1.corp.example 10.0.0.25 localhost", "", None, false),
            (false, "relay1.corp.example", "", Some("relay1.corp.example"), true),
            (false, "autodiscover.corp.example mail.corp.example", "", Some("mail.corp.example"), false),
            (false, "*.corp.example corp.example", "admin.corp.example", None, false),
            (false, "*.corp.example corp.example", "smtp.corp.example", Some("smtp.corp.example"), false),
        ] {
            let names = names.split(' ').map(str::to_owned).collect();
            let all = [Certificate { name: "default".to_owned(), names, own_ca, ..Default::default() }];
            let server = Server::of(&status, 25).named(&status, &all, "printers", console);
            assert_eq!((server.name.as_deref(), server.single.is_some()), (expected, warns), "{all:?}");
        }
    }

    #[test]
    fn expired_and_reserved_certificates_give_no_name() {
        let status = without_fronts();
        let certificate = |name: &str, host: &str, not_after: &str| Certificate {
            name: name.to_owned(),
            names: vec![host.to_owned()],
            not_after: not_after.to_owned(),
            ..Default::default()
        };
        let valid = certificate("other", "smtp.old.example", "9000-01-01T00:00:00Z");
        for (other, expected) in [
            (valid.clone(), "smtp.old.example"),
            (certificate("other", "smtp.old.example", "2020-01-01T00:00:00Z"), "relay.corp.example"),
            (Certificate { connectors: vec!["erp".to_owned()], ..valid.clone() }, "relay.corp.example"),
            (Certificate { routes: vec!["partner".to_owned()], ..valid }, "relay.corp.example"),
        ] {
            let all = [certificate("default", "relay.corp.example", "9000-01-01T00:00:00Z"), other];
            let server = Server::of(&status, 25).named(&status, &all, "printers", "");
            assert_eq!(server.name.as_deref(), Some(expected), "{all:?}");
        }
    }
}
