//! Look-ups with DNSSEC (RFC 4035), for DANE alone. Ordinary look-ups never depend on signatures, because many name
//! servers drop them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::dnssec::DnssecDnsHandle;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::FirstAnswer;
use hickory_resolver::net::{DnsError, DnsHandle, NetError};
use hickory_resolver::proto::dnssec::{Proof, TrustAnchors};
use hickory_resolver::proto::op::{DnsRequestOptions, DnsResponse, Query};
use hickory_resolver::proto::rr::rdata::CNAME;
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig, TokioResolver};
use tokio::time::{Instant, timeout};

use super::super::dns::{Dns, DnsFailure};
use super::dnssec_proofs::{Proved, begins_unsigned_zone, proved};

/// The time for one query to one name server. A look-up needs several.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for a look-up with the keys of all zones above.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// How long no signatures are expected from name servers that drop even those of the root zone.
const BLIND_FOR: Duration = Duration::from_secs(300);
/// How long answers are kept at most, as in `Dns`.
const ANSWER_MAX: Duration = Duration::from_secs(3600);
/// Aliases that are followed.
pub(super) const ALIASES_MAX: usize = 8;
const NOT_VALID: &str = "the DNSSEC signatures are not valid";

/// What the signatures say about an answer.
#[derive(Debug)]
pub(super) enum SecureAnswer {
    /// All records are signed, up to the trust anchor.
    Secure(Vec<Record>),
    /// Some are in a zone that is not signed.
    Insecure(Vec<Record>),
    /// There is no such record.
    Nothing,
    /// The name servers pass no signatures on.
    Blind,
    /// The signatures are wrong or missing, or no name server answered.
    Failed(String),
}

/// Whether the name servers pass signatures on.
#[derive(Default)]
struct Sight {
    /// The name servers that it is about, sorted.
    servers: Vec<SocketAddr>,
    /// They do.
    is_proved: bool,
    /// They do not, as far as is known. Until when that is believed.
    blind_until: Option<Instant>,
}

/// Checks signatures.
pub(super) struct SecureDns {
    anchors: Arc<TrustAnchors>,
    /// By name server. Created when needed.
    resolvers: Mutex<HashMap<SocketAddr, Validator>>,
    sight: Mutex<Sight>,
}

impl SecureDns {
    /// Trusts the keys of the root zone in `file` (DNSKEY records), or those that IANA publishes.
    ///
    /// # Errors
    /// When the file has none.
    pub(super) fn open(file: Option<&Path>) -> Result<Self, String> {
        let anchors = match file {
            None => TrustAnchors::default(),
            Some(path) => {
                let bad = |why: String| format!("dns.trust_anchor_file {}: {why}", path.display());
                let anchors = TrustAnchors::from_file(path).map_err(|error| bad(error.to_string()))?;
                if anchors.is_empty() {
                    return Err(bad("it has no DNSKEY record of the root zone".to_owned()));
                }
                anchors
            }
        };
        Ok(Self { anchors: Arc::new(anchors), resolvers: Mutex::default(), sight: Mutex::default() })
    }

    fn sight(&self) -> MutexGuard<'_, Sight> {
        self.sight.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks up records and checks their signatures.
    ///
    /// Some name servers and firewalls drop all signatures, or every question for them. The root zone shows whether
    /// that is so. Then mail does not wait for further look-ups in vain.
    pub(super) async fn lookup(&self, dns: &Dns, name: &Name, kind: RecordType) -> SecureAnswer {
        let mut servers = dns.server_addresses();
        servers.sort();
        let was_proved = {
            let mut sight = self.sight();
            if sight.servers != servers {
                *sight = Sight { servers, ..Sight::default() };
            }
            if sight.blind_until.is_some_and(|end| Instant::now() < end) {
                return SecureAnswer::Blind;
            }
            sight.is_proved
        };
        let root = async {
            was_proved || matches!(self.ask(dns, &Name::root(), RecordType::NS).await, SecureAnswer::Secure(_))
        };
        let (answer, is_proved) = tokio::join!(self.ask(dns, name, kind), root);
        let mut sight = self.sight();
        sight.is_proved |= is_proved || matches!(answer, SecureAnswer::Secure(_));
        if sight.is_proved || !matches!(answer, SecureAnswer::Failed(_)) {
            return answer;
        }
        if sight.blind_until.replace(Instant::now() + BLIND_FOR).is_none() {
            tracing::info!("the name servers pass no DNSSEC signatures on: DANE is not used");
        }
        SecureAnswer::Blind
    }

    /// Whether the last check found that the name servers pass no signatures on.
    pub(super) fn is_blind(&self) -> bool {
        let sight = self.sight();
        !sight.is_proved && sight.blind_until.is_some()
    }

    /// Finds that out before the first message needs it.
    pub(super) async fn check_sight(&self, dns: &Dns) {
        // Name servers that do not answer at all, as while the machine starts, must not switch DANE off.
        if !matches!(dns.query(Name::root(), RecordType::NS).await, Err(DnsFailure::Passing(_))) {
            self.lookup(dns, &Name::root(), RecordType::NS).await;
        }
    }

    /// Whether the signed `domain` proves that an unsigned zone begins at `name`. Asks for nothing that the servers of
    /// that zone would have to answer.
    pub(super) async fn is_unsigned_zone(&self, dns: &Dns, name: &Name, domain: &Name) -> bool {
        let servers = dns.server_addresses();
        let asked = async {
            for resolver in servers.iter().filter_map(|server| self.resolver(*server, &servers).ok()) {
                if let Some(response) = resolver.response(name, RecordType::DS).await {
                    return begins_unsigned_zone(name, domain, &response.authorities);
                }
            }
            false
        };
        timeout(LOOKUP_TIMEOUT, asked).await.unwrap_or(false)
    }

    /// Asks the name servers of `dns` one after another, until one gives an answer with valid signatures.
    async fn ask(&self, dns: &Dns, name: &Name, kind: RecordType) -> SecureAnswer {
        let servers = dns.server_addresses();
        let answers = async {
            let mut last = SecureAnswer::Failed("there is no name server".to_owned());
            for server in &servers {
                last = match self.resolver(*server, &servers) {
                    Ok(resolver) => resolver.lookup(name, kind).await,
                    Err(why) => SecureAnswer::Failed(why),
                };
                if !matches!(last, SecureAnswer::Failed(_)) {
                    break;
                }
            }
            last
        };
        let late = || SecureAnswer::Failed("the name servers gave no answer in time".to_owned());
        timeout(LOOKUP_TIMEOUT, answers).await.unwrap_or_else(|_| late())
    }

    fn resolver(&self, server: SocketAddr, servers: &[SocketAddr]) -> Result<Validator, String> {
        let mut resolvers = self.resolvers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = resolvers.get(&server) {
            return Ok(known.clone());
        }
        let mut name_server = NameServerConfig::udp_and_tcp(server.ip());
        name_server
            .connections
            .iter_mut()
            .for_each(|connection: &mut ConnectionConfig| connection.port = server.port());
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![name_server.clone()]);
        let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            .with_trust_anchor(Arc::clone(&self.anchors));
        let options = builder.options_mut();
        (options.timeout, options.attempts, options.try_tcp_on_error) = (QUERY_TIMEOUT, 0, true);
        (options.use_hosts_file, options.positive_max_ttl) = (ResolveHosts::Never, Some(ANSWER_MAX));
        let failed = |error: NetError| format!("the resolver cannot be created: {error}");
        let context = PoolContext::new(options.clone(), TlsConfig::new().map_err(failed)?);
        let pool = NameServerPool::from_config([name_server], Arc::new(context), TokioRuntimeProvider::default());
        let records = DnssecDnsHandle::with_trust_anchor(pool, Arc::clone(&self.anchors));
        let resolver = Validator { answers: builder.build().map_err(failed)?, records };
        // The name servers of the machine may change.
        resolvers.retain(|known, _| servers.contains(known));
        resolvers.insert(server, resolver.clone());
        Ok(resolver)
    }
}

/// Checks the answers of one name server.
#[derive(Clone)]
struct Validator {
    /// Judges whole answers, and caches them.
    answers: TokioResolver,
    /// Judges each record.
    records: DnssecDnsHandle<NameServerPool<TokioRuntimeProvider>>,
}

impl Validator {
    /// hickory refuses some valid answers. Then the records of the answer are read one alias at a time.
    async fn lookup(&self, name: &Name, kind: RecordType) -> SecureAnswer {
        let (mut name, mut aliases) = (name.clone(), Vec::new());
        loop {
            let answer = classify(self.answers.lookup(name.clone(), kind).await, kind);
            let found = match answer {
                SecureAnswer::Secure(records) => return SecureAnswer::Secure([aliases, records].concat()),
                SecureAnswer::Insecure(records) => return SecureAnswer::Insecure([aliases, records].concat()),
                SecureAnswer::Failed(ref why) if why == NOT_VALID && aliases.len() < ALIASES_MAX => {
                    let response = self.response(&name, kind).await;
                    response.and_then(|response| proved(&name, kind, &response.answers, &response.authorities))
                }
                _ => None,
            };
            match found {
                Some(Proved::Records(records)) => return SecureAnswer::Secure([aliases, records].concat()),
                Some(Proved::Alias(target)) => {
                    let mut alias = Record::from_rdata(name, 0, RData::CNAME(CNAME(target.clone())));
                    alias.proof = Proof::Secure;
                    aliases.push(alias);
                    name = target;
                }
                None => return answer,
            }
        }
    }

    /// The answer with the result of the check in each record, valid as a whole or not.
    async fn response(&self, name: &Name, kind: RecordType) -> Option<DnsResponse> {
        let mut options = DnsRequestOptions::default();
        (options.use_edns, options.edns_set_dnssec_ok) = (true, true);
        match self.records.lookup(Query::query(name.clone(), kind), options).first_answer().await {
            Ok(response) => Some(response),
            Err(NetError::Dns(DnsError::Nsec { response, .. })) => Some(*response),
            Err(_) => None,
        }
    }
}

fn classify(answer: Result<Lookup, NetError>, kind: RecordType) -> SecureAnswer {
    match answer {
        Ok(lookup) => {
            let is_wanted = |record: &&Record| [kind, RecordType::CNAME].contains(&record.record_type());
            let records: Vec<Record> = lookup.answers().iter().filter(is_wanted).cloned().collect();
            match records.iter().all(|record| record.proof == Proof::Secure) {
                _ if records.is_empty() => SecureAnswer::Nothing,
                true => SecureAnswer::Secure(records),
                false => SecureAnswer::Insecure(records),
            }
        }
        // The SOA record of another zone, which may be unsigned, would prove nothing.
        Err(NetError::Dns(DnsError::NoRecordsFound(none)))
            if none.soa.as_ref().is_some_and(|soa| {
                soa.name.zone_of(none.query.name()) && matches!(soa.proof, Proof::Secure | Proof::Insecure)
            }) =>
        {
            SecureAnswer::Nothing
        }
        // RFC 9276 §3.2: too many iterations of NSEC3.
        Err(NetError::Dns(DnsError::Nsec { proof: Proof::Insecure, .. })) => SecureAnswer::Insecure(Vec::new()),
        Err(NetError::Dns(DnsError::DnssecBogus | DnsError::Nsec { .. } | DnsError::NoRecordsFound(_))) => {
            SecureAnswer::Failed(NOT_VALID.to_owned())
        }
        Err(other) => SecureAnswer::Failed(format!("the name servers gave no answer: {other}")),
    }
}
