//! Looks up the mail servers of a domain and the addresses of hosts (RFC 5321 §5.1, RFC 7505). A definite "does not
//! exist" ends a message; a failure to answer only delays it.

pub(super) mod name_server;
mod records;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_resolver::config::ResolverOpts;
use hickory_resolver::lookup::Lookup;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::parse_resolv_conf;
use posthouse_runtime::hosts::{HostError, Hosts, LOOKUP_DEADLINE};
use posthouse_runtime::shutdown::Scope;
use posthouse_smtp::mail::Domain;
use tokio::time::{sleep, timeout};

use name_server::NameServer;

/// Lists the name servers of the machine.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// How often it is read.
const RESOLV_CONF_INTERVAL: Duration = Duration::from_secs(5);
const DNS_PORT: u16 = 53;
/// MX records of one domain that are used at most.
pub(super) const MX_RECORDS_MAX: usize = 20;
/// Addresses of one host that are tried in one attempt at most.
const ADDRESSES_PER_HOST_MAX: usize = 4;
/// The last answers of the node file's name servers, in the data directory.
const HOSTS_FILE: &str = "hosts-by-dns-servers";

/// Which name servers are asked, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// The name servers, in the order of asking. Empty: those of the machine.
    pub servers: Vec<SocketAddr>,
    /// The time for one query to one server.
    pub timeout: Duration,
    /// How often all servers are asked again if none has answered.
    pub attempts: usize,
}

impl Default for DnsSettings {
    fn default() -> Self {
        Self { servers: Vec::new(), timeout: Duration::from_secs(5), attempts: 2 }
    }
}

/// Why a look-up has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsFailure {
    /// NXDOMAIN.
    #[error("the name does not exist")]
    NoSuchName,
    /// The name exists without a record of this type.
    #[error("the name has no such record")]
    NoData,
    /// A timeout, SERVFAIL or an invalid answer. The look-up is repeated later.
    #[error("the name servers gave no answer: {0}")]
    Passing(String),
}

/// Where a domain's mail goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MailServers {
    /// MX hosts with their preference, the lowest first.
    Hosts(Vec<(u16, String)>),
    /// No MX record: the domain itself is the host (RFC 5321 §5.1).
    Implicit,
    /// `MX 0 .`: the domain accepts no mail (RFC 7505).
    Null,
}

/// A DNS client. Clones share its state.
#[derive(Clone)]
pub struct Dns {
    /// In the order of asking.
    servers: Arc<ArcSwap<Vec<NameServer>>>,
    settings: DnsSettings,
    /// Configured hosts are looked up by the system resolver, with the hosts file and search list.
    uses_system: bool,
    hosts: Hosts,
}

impl std::fmt::Debug for Dns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dns").field("uses_system", &self.uses_system).finish_non_exhaustive()
    }
}

impl Dns {
    /// Creates a client for the servers of `settings`. Sends nothing yet.
    ///
    /// # Errors
    /// When no resolver can be created.
    pub fn new(settings: &DnsSettings) -> Result<Self, String> {
        let uses_system = settings.servers.is_empty();
        let servers = if uses_system {
            system_servers(&std::fs::read(RESOLV_CONF).unwrap_or_default(), DNS_PORT, settings).or_else(|why| {
                // The default of resolv.conf(5). The file may be written later, and smart hosts may need no DNS.
                tracing::warn!(why, "/etc/resolv.conf cannot be read, using 127.0.0.1");
                name_servers(&[SocketAddr::from((Ipv4Addr::LOCALHOST, DNS_PORT))], ResolverOpts::default(), settings)
            })?
        } else {
            name_servers(&settings.servers, ResolverOpts::default(), settings)?
        };
        let servers = Arc::new(ArcSwap::from_pointee(servers));
        let dns = Self { servers, settings: settings.clone(), uses_system, hosts: Hosts::system().clone() };
        Ok(if uses_system { dns } else { Self { hosts: dns.clone().into_hosts(), ..dns } })
    }

    /// Look-ups of configured hosts on these name servers. Each task ends within [`LOOKUP_DEADLINE`].
    fn into_hosts(self) -> Hosts {
        let lookups = Scope::new();
        Hosts::new(move |lookup| {
            let dns = self.clone();
            lookups.spawn(async move {
                let found = dns.addresses(lookup.host()).await;
                lookup.finish(found.map_err(|failure| match failure {
                    DnsFailure::NoSuchName => HostError::NoSuchName,
                    DnsFailure::NoData => HostError::NoAddress,
                    DnsFailure::Passing(why) => HostError::NoAnswer(why),
                }));
            });
        })
    }

    /// Keeps the addresses of configured hosts over a restart, if they are not those of [`Hosts::system`].
    pub async fn keep_hosts_in(&self, data_dir: &Path, scope: &Scope) {
        if !self.uses_system {
            self.hosts.keep_in(data_dir.join(HOSTS_FILE), scope).await;
        }
    }

    pub(super) fn servers(&self) -> Arc<Vec<NameServer>> {
        self.servers.load_full()
    }

    /// Follows changes of `/etc/resolv.conf`, by DHCP for one. Never returns if the machine's name servers are used.
    pub async fn follow_machine(self) {
        if self.uses_system {
            self.follow(Path::new(RESOLV_CONF), DNS_PORT, RESOLV_CONF_INTERVAL).await;
        }
    }

    /// Uses the name servers in `file`, on `port`, and reads it again after each `interval`.
    pub(super) async fn follow(&self, file: &Path, port: u16, interval: Duration) {
        let mut known = Vec::new();
        loop {
            // An unreadable file may just be written.
            if let Ok(text) = tokio::fs::read(file).await
                && text != known
            {
                match system_servers(&text, port, &self.settings) {
                    Ok(servers) => self.servers.store(Arc::new(servers)),
                    Err(why) => {
                        tracing::warn!(why, "changed /etc/resolv.conf cannot be read, keeping the name servers")
                    }
                }
                known = text;
            }
            sleep(interval).await;
        }
    }

    /// Asks one server after another, as the C library does: the next one only if one did not answer. Asking all at
    /// once could return "no such name" from a server that does not know internal names.
    pub(super) async fn query(&self, name: Name, kind: RecordType) -> Result<Lookup, DnsFailure> {
        let (servers, attempts) = (self.servers.load_full(), self.settings.attempts);
        let queries = async {
            let mut last = DnsFailure::Passing("there is none".to_owned());
            for round in 0..=attempts {
                // An earlier server did not answer, and may know the name.
                let mut may_know = false;
                for (index, server) in servers.iter().enumerate() {
                    // In the last round every server has the full timeout.
                    let is_short = round < attempts && index + 1 < servers.len() && server.was_silent();
                    let (answer, may_return) = server.query(&name, kind, is_short).await;
                    match answer {
                        Err(passing @ DnsFailure::Passing(_)) => {
                            last = passing;
                            may_know |= is_short || may_return;
                        }
                        Err(DnsFailure::NoSuchName) if may_know => break,
                        // Only for A: a missing MX record leads to the name itself, and most hosts have no AAAA record.
                        Err(DnsFailure::NoData) if may_know && kind == RecordType::A => break,
                        answer => return answer,
                    }
                }
            }
            Err(last)
        };
        match timeout(LOOKUP_DEADLINE, queries).await {
            Ok(answer) => answer,
            Err(_) => Err(DnsFailure::Passing("no answer in time".to_owned())),
        }
    }

    /// Looks up the mail servers of `domain`.
    ///
    /// # Errors
    /// When the domain does not exist, or no name server answered.
    pub async fn mail_servers(&self, domain: &Domain) -> Result<MailServers, DnsFailure> {
        let name = absolute(domain.as_str())?;
        let answer = match self.query(name, RecordType::MX).await {
            Ok(answer) => answer,
            Err(DnsFailure::NoData) => return Ok(MailServers::Implicit),
            Err(other) => return Err(other),
        };
        let mut hosts: Vec<(u16, String)> = answer
            .answers()
            .iter()
            .filter_map(|record| match &record.data {
                RData::MX(mx) => Some((mx.preference, host_text(&mx.exchange))),
                _ => None,
            })
            .collect();
        if hosts.is_empty() {
            return Ok(MailServers::Implicit);
        }
        // RFC 7505 §3: "." means no mail only if it is the only record.
        hosts.retain(|(_, host)| !host.is_empty());
        if hosts.is_empty() {
            return Ok(MailServers::Null);
        }
        hosts.sort();
        hosts.dedup_by(|a, b| a.1 == b.1);
        hosts.truncate(MX_RECORDS_MAX);
        Ok(MailServers::Hosts(hosts))
    }

    /// Looks up the addresses of an MX host, through CNAMEs.
    ///
    /// # Errors
    /// When it has none, or no name server answered.
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, DnsFailure> {
        let name = absolute(host)?;
        let (v4, v6) = tokio::join!(self.query(name.clone(), RecordType::A), self.query(name, RecordType::AAAA));
        let addresses = |answer: &Lookup| -> Vec<IpAddr> {
            let address = |data: &RData| match data {
                RData::A(a) => Some(IpAddr::V4(a.0)),
                RData::AAAA(aaaa) => Some(IpAddr::V6(aaaa.0)),
                _ => None,
            };
            answer.answers().iter().filter_map(|record| address(&record.data)).collect()
        };
        let found = alternate_families(v4.iter().chain(&v6).flat_map(addresses).collect());
        if !found.is_empty() {
            return Ok(found);
        }
        match (v4.err(), v6.err()) {
            (Some(passing @ DnsFailure::Passing(_)), _) | (_, Some(passing @ DnsFailure::Passing(_))) => Err(passing),
            (Some(DnsFailure::NoSuchName), _) | (_, Some(DnsFailure::NoSuchName)) => Err(DnsFailure::NoSuchName),
            _ => Err(DnsFailure::NoData),
        }
    }

    /// The addresses of a host that an administrator has named: a smart host, directory, proxy or web service.
    ///
    /// # Errors
    /// As [`Hosts::addresses`].
    pub(crate) async fn configured_host(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, HostError> {
        let found = alternate_families(self.hosts.addresses(host).await?);
        Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// Starts to look up a configured host that may be needed soon.
    pub fn prefetch(&self, host: &str) {
        self.hosts.prefetch(host);
    }
}

/// The first [`ADDRESSES_PER_HOST_MAX`] addresses, IPv4 and IPv6 in turn (RFC 8305 §4). So a broken network for one
/// family does not use up the attempt, and a route with a source address finds its family. IPv4 comes first, because
/// many machines have an IPv6 address that is in no PTR record, SPF record or allowlist.
pub(super) fn alternate_families(found: Vec<IpAddr>) -> Vec<IpAddr> {
    let (first, second): (Vec<_>, Vec<_>) = found.into_iter().partition(IpAddr::is_ipv4);
    let mut alternating = Vec::new();
    for index in 0..first.len().max(second.len()) {
        alternating.extend(first.get(index).into_iter().chain(second.get(index)).copied());
    }
    alternating.truncate(ADDRESSES_PER_HOST_MAX);
    alternating
}

/// The name servers in the text of a resolv.conf(5).
fn system_servers(text: &[u8], port: u16, settings: &DnsSettings) -> Result<Vec<NameServer>, String> {
    let (config, options) = parse_resolv_conf(text).map_err(|error| error.to_string())?;
    let addrs: Vec<SocketAddr> = config.name_servers.iter().map(|server| SocketAddr::new(server.ip, port)).collect();
    name_servers(&addrs, options, settings)
}

fn name_servers(
    addrs: &[SocketAddr],
    mut options: ResolverOpts,
    settings: &DnsSettings,
) -> Result<Vec<NameServer>, String> {
    options.timeout = settings.timeout;
    // `Dns::query` repeats a query, after it has asked the other servers.
    options.attempts = 0;
    // A negative answer may be valid for a day. Do not delay a repaired domain for so long.
    options.negative_max_ttl = Some(Duration::from_secs(300));
    options.positive_max_ttl = Some(Duration::from_secs(3600));
    options.try_tcp_on_error = true;
    addrs.iter().map(|addr| NameServer::new(addr, &options)).collect()
}

/// A name that no search list completes: `partner.example` must not become `partner.example.corp.example`.
pub(super) fn absolute(host: &str) -> Result<Name, DnsFailure> {
    let mut name = Name::from_ascii(host).map_err(|_| DnsFailure::NoSuchName)?;
    name.set_fqdn(true);
    Ok(name)
}

/// A name as text, without the final dot. The root is empty.
fn host_text(name: &Name) -> String {
    name.to_ascii().trim_end_matches('.').to_ascii_lowercase()
}
