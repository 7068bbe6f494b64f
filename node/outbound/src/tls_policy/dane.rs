//! DANE for mail servers (RFC 7672 §2.2): finds out which certificate a server must have.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_resolver::proto::dnssec::Proof;
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use tokio::time::Instant;

use super::super::dns::{Dns, absolute};
use super::secure_dns::{ALIASES_MAX, SecureAnswer, SecureDns};
use super::tlsa::TlsaRecord;

/// How long a server without TLSA records is not looked up again. `Dns` keeps negative answers as long.
const WITHOUT_FOR: Duration = Duration::from_secs(300);
/// Servers without TLSA records that are remembered at most.
const WITHOUT_MAX: usize = 10_000;
/// In place of a port: the entry is about a domain whose MX records are not signed.
const UNSIGNED_MX: u16 = 0;
/// Names between a domain and its host that are asked whether an unsigned zone begins there.
const ZONES_MAX: usize = 6;

/// The TLSA records of a server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TlsaSet {
    /// The server name below which they are.
    pub(super) base: String,
    pub(super) records: Vec<TlsaRecord>,
}

/// What DNSSEC proves about the certificate of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Dane {
    /// Nothing: there is no record, or the zone is not signed.
    None,
    /// There are records, and none can be used: TLS without a check.
    Unusable,
    /// One of these must name it.
    Records(Arc<TlsaSet>),
    /// It is not known, so the server must not be used.
    Unknown(String),
}

/// Finds TLSA records.
pub(super) struct DaneLookup {
    pub(super) secure_dns: SecureDns,
    /// Servers without records, and until when that is believed.
    without: Mutex<HashMap<(String, u16), Instant>>,
}

impl DaneLookup {
    pub(super) fn new(secure_dns: SecureDns) -> Self {
        Self { secure_dns, without: Mutex::default() }
    }

    /// What is proved about `host`, which has the address `addr`.
    pub(super) async fn find(&self, dns: &Dns, host: &str, addr: SocketAddr) -> Dane {
        if self.is_without(host, addr.port()) {
            return Dane::None;
        }
        let found = self.look_up(dns, host, addr).await;
        if found == Dane::None {
            self.note_without(host, addr.port());
        }
        found
    }

    /// Why `host` must not count as a mail server of `domain` (RFC 7672 §2.1.2, §2.2.1). It comes from an answer that
    /// was not checked, and a forged one would lead to a server without TLSA records.
    pub(super) async fn doubt(&self, dns: &Dns, domain: &str, host: &str, ip: IpAddr) -> Option<String> {
        // As for addresses: internal name servers have their own records for a signed domain.
        if is_private(ip) || self.is_without(domain, UNSIGNED_MX) {
            return None;
        }
        let (name, host) = (absolute(domain).ok()?, absolute(host).ok()?);
        let not_named = || format!("the signed MX records of {domain} do not name this server");
        let why = match self.secure_dns.lookup(dns, &name, RecordType::MX).await {
            SecureAnswer::Secure(records) => {
                let is_named =
                    records.iter().any(|record| matches!(&record.data, RData::MX(mx) if mx.exchange == host));
                return (!is_named).then(not_named);
            }
            // RFC 5321 §5.1: without MX records, the domain itself is the host.
            SecureAnswer::Nothing if host == name => return None,
            SecureAnswer::Nothing => Some(not_named()),
            SecureAnswer::Failed(why) => Some(format!("{why} (MX records of {domain})")),
            SecureAnswer::Insecure(_) | SecureAnswer::Blind => None,
        };
        if why.is_some() && self.is_signed(dns, &name).await {
            return why;
        }
        self.note_without(domain, UNSIGNED_MX);
        None
    }

    fn is_without(&self, name: &str, port: u16) -> bool {
        let without = self.without.lock().unwrap_or_else(PoisonError::into_inner);
        without.get(&(name.to_owned(), port)).is_some_and(|end| Instant::now() < *end)
    }

    fn note_without(&self, name: &str, port: u16) {
        let (mut without, now) = (self.without.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if without.len() >= WITHOUT_MAX {
            without.retain(|_, end| now < *end);
        }
        if without.len() < WITHOUT_MAX {
            without.insert((name.to_owned(), port), now + WITHOUT_FOR);
        }
    }

    async fn look_up(&self, dns: &Dns, host: &str, addr: SocketAddr) -> Dane {
        if host.parse::<IpAddr>().is_ok() {
            return Dane::None;
        }
        let Ok(name) = absolute(host) else { return Dane::None };
        for base in self.bases(dns, &name, addr.ip()).await {
            let base = base.to_ascii().trim_end_matches('.').to_ascii_lowercase();
            let Ok(name) = absolute(&format!("_{}._tcp.{base}", addr.port())) else { continue };
            match self.records(dns, &name).await {
                SecureAnswer::Secure(records) => return usable(base, &records),
                SecureAnswer::Insecure(_) | SecureAnswer::Nothing | SecureAnswer::Blind => {}
                SecureAnswer::Failed(why) => return Dane::Unknown(why),
            }
        }
        Dane::None
    }

    /// The TLSA records of `name`. The resolver refuses an alias that leads to none, although its signatures are valid.
    /// So after a failure, alias and target are looked up one by one.
    async fn records(&self, dns: &Dns, name: &Name) -> SecureAnswer {
        let answer = self.secure_dns.lookup(dns, name, RecordType::TLSA).await;
        if !matches!(answer, SecureAnswer::Failed(_)) {
            return answer;
        }
        match self.secure_dns.lookup(dns, name, RecordType::CNAME).await {
            SecureAnswer::Secure(aliases) => {
                let target = target(name, &aliases);
                if target == *name { answer } else { self.secure_dns.lookup(dns, &target, RecordType::TLSA).await }
            }
            _ => answer,
        }
    }

    /// The names below which TLSA records may be (RFC 7672 §2.2.3): that of the address first, then that in the MX
    /// record. None if the address is not signed.
    async fn bases(&self, dns: &Dns, host: &Name, ip: IpAddr) -> Vec<Name> {
        let kind = if ip.is_ipv4() { RecordType::A } else { RecordType::AAAA };
        match self.secure_dns.lookup(dns, host, kind).await {
            SecureAnswer::Secure(records) => {
                let target = target(host, &records);
                if target == *host { vec![target] } else { vec![target, host.clone()] }
            }
            // An alias may be signed, and its target not.
            SecureAnswer::Insecure(records) => {
                let is_signed = |record: &Record| record.name == *host && record.proof == Proof::Secure;
                if records.iter().any(is_signed) { vec![host.clone()] } else { Vec::new() }
            }
            SecureAnswer::Nothing | SecureAnswer::Blind => Vec::new(),
            // Internal names are often not signed where the public domain is. No host outside has a private address.
            SecureAnswer::Failed(_) if is_private(ip) => Vec::new(),
            // In a signed domain, the TLSA records decide, or the proof that there are none.
            SecureAnswer::Failed(_) => match self.is_signed(dns, host).await {
                true => vec![host.clone()],
                false => Vec::new(),
            },
        }
    }

    /// Whether the zone above proves that the domain of `host` is signed. If it does not, a failure is most likely that
    /// of name servers which drop signatures, and must not delay mail. Nor must one in an unsigned zone below the domain:
    /// the name servers of load balancers often answer only for addresses (RFC 7672 §2.2.2).
    async fn is_signed(&self, dns: &Dns, host: &Name) -> bool {
        let text = host.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let Some(domain) = posthouse_public_suffix::registered_domain(&text).and_then(|domain| absolute(domain).ok())
        else {
            return false;
        };
        if !matches!(self.secure_dns.lookup(dns, &domain, RecordType::DS).await, SecureAnswer::Secure(_)) {
            return false;
        }
        let labels = (domain.num_labels() + 1..=host.num_labels()).take(ZONES_MAX);
        let below: Vec<Name> = labels.map(|labels| host.trim_to(labels.into())).collect();
        !join_all(below.iter().map(|name| self.secure_dns.is_unsigned_zone(dns, name, &domain))).await.contains(&true)
    }
}

/// Where the aliases of `host` end.
fn target(host: &Name, records: &[Record]) -> Name {
    let mut target = host;
    for _ in 0..ALIASES_MAX {
        let alias = records.iter().find_map(|record| match &record.data {
            RData::CNAME(alias) if record.name == *target => Some(&alias.0),
            _ => None,
        });
        match alias {
            Some(alias) => target = alias,
            None => break,
        }
    }
    target.clone()
}

fn usable(base: String, records: &[Record]) -> Dane {
    let records = records.iter().filter_map(|record| match &record.data {
        RData::TLSA(tlsa) => {
            let values = [tlsa.cert_usage.into(), tlsa.selector.into(), tlsa.matching.into()];
            TlsaRecord::new(values, &tlsa.cert_data)
        }
        _ => None,
    });
    let records: Vec<TlsaRecord> = records.collect();
    if records.is_empty() { Dane::Unusable } else { Dane::Records(Arc::new(TlsaSet { base, records })) }
}

/// RFC 1918, RFC 6598 and RFC 4193.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_private() || (v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}
