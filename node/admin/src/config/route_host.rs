//! Finds the host of a Microsoft 365 connector. Older domains have a host that follows from their name. Newer ones, and
//! those with a hyphen, have a host that only their MX record shows.

use std::time::Duration;

use posthouse_outbound::{Dns, DnsFailure, MailServers};
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::route::SmartHost;
use posthouse_proto::v1;
use posthouse_smtp::mail::Domain;
use tokio::time::timeout;
use tonic::Status;

use crate::convert::{bad, strings};
use crate::problem::invalid;

/// The time for the name servers, so that the change is still made before posthousectl gives up.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
const FIX: &str = "add --to HOST:25, with the value of the MX record that the Microsoft 365 admin centre shows under \
                   Settings, Domains";

/// Sets the smart host of `route` to that of `domain`. Returns a warning if the guess in `route` stays unchecked.
pub(super) async fn complete(dns: &Dns, domain: &str, route: &mut v1::Route) -> Result<Option<Warning>, Status> {
    let domain = Domain::parse(domain).map_err(|error| bad(ROUTE, "tenant", error))?;
    let guess = route.smart_hosts.iter().flat_map(|hosts| &hosts.values).find_map(|host| host.parse().ok());
    let found = timeout(LOOKUP_TIMEOUT, find(dns, &domain, guess.as_ref())).await;
    let unknown = |cause| invalid(ROUTE, format!("the Microsoft 365 host of {domain} is not known"), cause, FIX);
    match (found, guess) {
        (Ok(Ok(host)), _) => {
            route.smart_hosts = strings([host]);
            Ok(None)
        }
        (Ok(Err(DnsFailure::NoSuchName | DnsFailure::NoData)), _) => Err(unknown("no MX record names such a host")),
        (_, None) => Err(unknown("the name servers did not answer")),
        (_, Some(SmartHost { host, .. })) => Ok(Some(
            Warning::remark(format!("the name servers did not answer, so {host} is a guess"))
                .remedy("check it", command!("posthousectl route test", format!("a@{domain}"))),
        )),
    }
}

async fn find(dns: &Dns, domain: &Domain, guess: Option<&SmartHost>) -> Result<SmartHost, DnsFailure> {
    let hosts = match dns.mail_servers(domain).await {
        Ok(MailServers::Hosts(hosts)) => hosts,
        Err(failure @ DnsFailure::Passing(_)) => return Err(failure),
        Ok(MailServers::Implicit | MailServers::Null) | Err(_) => Vec::new(),
    };
    let mut hosts = hosts.iter().filter_map(|(_, host)| host.parse::<SmartHost>().ok());
    if let Some(host) = hosts.find(SmartHost::is_microsoft_connector) {
        return Ok(host);
    }
    // The MX records may name a spam filter in front of Microsoft 365.
    let guess = guess.ok_or(DnsFailure::NoData)?;
    dns.addresses(&guess.host).await.map(|_| guess.clone())
}

pub(crate) const ROUTE: &str = "PH-ROUTE-003";
