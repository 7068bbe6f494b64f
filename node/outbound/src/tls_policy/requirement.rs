//! Decides what a connection to a next hop needs: by the route, by what the recipient's domain publishes (DANE, then
//! MTA-STS), and by the message.

use std::sync::Arc;

use posthouse_policy::route::{SendConnector, SendTls};
use posthouse_smtp::mail::{EnhancedCode, Reply, TlsDemand};

use super::dane::{Dane, TlsaSet};
use super::sts_policy::{StsMode, StsPolicy};
use super::tally::Failure;

/// What a next hop must prove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// Nothing: any certificate is accepted.
    Nothing,
    /// That it has a certificate as the route demands with `tls = verified`.
    Route,
    /// That it has a certificate of a trusted authority for its name.
    Name,
    /// That it has a certificate which the domain names.
    Tlsa(Arc<TlsaSet>),
}

/// Who demands it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Route,
    Dane,
    Sts,
    Message,
}

impl Source {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Route => "route",
            Self::Dane => "DANE",
            Self::Sts => "MTA-STS",
            Self::Message => "REQUIRETLS",
        }
    }
}

/// What a connection needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Requirement {
    pub(super) tls: SendTls,
    pub(super) proof: Proof,
    pub(super) source: Source,
}

impl Requirement {
    /// What the route alone needs.
    fn of(route: &SendConnector) -> Self {
        let proof = if route.tls == SendTls::Verified { Proof::Route } else { Proof::Nothing };
        Self { tls: route.tls, proof, source: Source::Route }
    }

    /// For administrators.
    pub(super) fn in_words(&self) -> String {
        let what = match (self.tls, &self.proof) {
            (SendTls::Off, _) => "no TLS".to_owned(),
            (SendTls::Opportunistic, _) => "TLS if it is offered".to_owned(),
            (_, Proof::Nothing) => "TLS with any certificate".to_owned(),
            (_, Proof::Route | Proof::Name) => "TLS with a valid certificate".to_owned(),
            (_, Proof::Tlsa(set)) => format!("TLS with a certificate that the TLSA records of {} name", set.base),
        };
        format!("{what} ({})", self.source.name())
    }
}

/// What the decision depends on.
pub(super) struct Facts<'a> {
    pub(super) route: &'a SendConnector,
    /// The server's name in the MX record.
    pub(super) host: &'a str,
    pub(super) dane: &'a Dane,
    pub(super) sts: Option<&'a StsPolicy>,
    pub(super) demand: Option<TlsDemand>,
    /// Whether DNSSEC proves that the domain names this server; `None`: not known now.
    pub(super) is_mx_secure: Option<bool>,
}

/// Why a server must not be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) source: Source,
    pub(super) failure: Failure,
    pub(super) reply: Reply,
}

/// Decides. RFC 8461 §2: MTA-STS never overrides DANE. A route without TLS, or with authorities or names of its own, is
/// the administrator's decision about this domain.
pub(super) fn decide(facts: &Facts<'_>) -> Result<Requirement, Refused> {
    let Facts { route, host, .. } = *facts;
    let own = Requirement::of(route);
    let decides_itself = !route.mx
        || route.tls == SendTls::Off
        || !(route.tls_names.is_empty() && route.tls_ca_pem.is_empty())
        || facts.demand == Some(TlsDemand::Waived);
    let mode = facts.sts.map(|policy| policy.mode);
    let found = match facts.dane {
        _ if decides_itself => own,
        Dane::Unknown(why) => return Err(refused(Source::Dane, Failure::DnssecInvalid, why)),
        Dane::Records(set) => {
            Requirement { tls: SendTls::Required, proof: Proof::Tlsa(Arc::clone(set)), source: Source::Dane }
        }
        Dane::None | Dane::Unusable if mode == Some(StsMode::Enforce) => {
            if !lists(facts) {
                return Err(refused(Source::Sts, Failure::Validation, "the domain's policy does not list this server"));
            }
            Requirement { tls: SendTls::Required, proof: Proof::Name, source: Source::Sts }
        }
        // RFC 7672 §2.2: encryption is mandatory, and nothing to check it with.
        Dane::Unusable => Requirement { tls: own.tls.max(SendTls::Required), source: Source::Dane, ..own },
        Dane::None => own,
    };
    if facts.demand != Some(TlsDemand::Required) {
        return Ok(found);
    }
    // RFC 8689 §4.2.1.
    if route.tls == SendTls::Off {
        return Err(demanded(10, format!("route {} uses no TLS", route.name)));
    }
    let is_proved =
        facts.is_mx_secure == Some(true) || (mode.is_some_and(|mode| mode != StsMode::None) && lists(facts));
    if route.mx && !is_proved {
        let why = format!("neither DNSSEC nor MTA-STS proves that {host} is a server of the domain");
        return Err(match facts.is_mx_secure {
            Some(_) => demanded(10, why),
            None => refused(Source::Message, Failure::DnssecInvalid, &why),
        });
    }
    let proof = match found.proof {
        Proof::Nothing if route.mx => Proof::Name,
        Proof::Nothing => Proof::Route,
        proof => proof,
    };
    Ok(Requirement { tls: found.tls.max(SendTls::Required), proof, source: Source::Message })
}

fn lists(facts: &Facts<'_>) -> bool {
    facts.sts.is_some_and(|policy| policy.lists(facts.host))
}

/// A refusal after which the message waits.
pub(super) fn refused(source: Source, failure: Failure, why: &str) -> Refused {
    let reply = Reply::new(451, Some(EnhancedCode::new(4, 7, 5)), format!("{}: {why}", source.name()));
    Refused { source, failure, reply }
}

/// A refusal after which the message returns to its sender, who demanded it. `detail`: of the enhanced code `5.7`.
pub(super) fn demanded(detail: u16, why: String) -> Refused {
    let reply = Reply::new(550, Some(EnhancedCode::new(5, 7, detail)), format!("{}: {why}", Source::Message.name()));
    Refused { source: Source::Message, failure: Failure::Validation, reply }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use posthouse_policy::route::AddressSpace;

    use super::*;

    fn by_mx(tls: SendTls) -> SendConnector {
        let mut route = SendConnector::new("out");
        (route.mx, route.tls, route.address_spaces) = (true, tls, vec![AddressSpace::All]);
        route
    }

    fn policy(mode: StsMode) -> StsPolicy {
        StsPolicy { mode, max_age_secs: 86_400, mx: vec!["mx.example".to_owned()] }
    }

    /// The decision in a few words, as `required name sts`.
    fn word(facts: &Facts<'_>) -> String {
        match decide(facts) {
            Ok(needed) => {
                let proof = match needed.proof {
                    Proof::Nothing => "any",
                    Proof::Route => "route",
                    Proof::Name => "name",
                    Proof::Tlsa(_) => "tlsa",
                };
                format!("{} {proof} {}", needed.tls, needed.source.name())
            }
            Err(refused) => format!("{} {}", refused.reply.code.0, refused.source.name()),
        }
    }

    #[test]
    fn dane_comes_before_mta_sts_and_both_before_the_route() {
        let records = Dane::Records(Arc::new(TlsaSet { base: "mx.example".to_owned(), records: vec![] }));
        let unknown = Dane::Unknown("no answer".to_owned());
        let (enforce, testing, none) = (policy(StsMode::Enforce), policy(StsMode::Testing), policy(StsMode::None));
        use SendTls::{Off, Opportunistic, Required, Verified};
        for (tls, dane, sts, host, expected) in [
            (Opportunistic, &Dane::None, None, "mx.example", "opportunistic any route"),
            (Required, &Dane::None, None, "mx.example", "required any route"),
            (Verified, &Dane::None, None, "mx.example", "verified route route"),
            (Opportunistic, &Dane::None, Some(&testing), "other.example", "opportunistic any route"),
            (Opportunistic, &Dane::None, Some(&none), "mx.example", "opportunistic any route"),
            (Opportunistic, &Dane::None, Some(&enforce), "mx.example", "required name MTA-STS"),
            (Opportunistic, &Dane::None, Some(&enforce), "other.example", "451 MTA-STS"),
            (Opportunistic, &records, None, "mx.example", "required tlsa DANE"),
            (Verified, &records, None, "mx.example", "required tlsa DANE"),
            (Opportunistic, &records, Some(&enforce), "other.example", "required tlsa DANE"),
            (Opportunistic, &unknown, None, "mx.example", "451 DANE"),
            (Opportunistic, &unknown, Some(&enforce), "mx.example", "451 DANE"),
            (Opportunistic, &Dane::Unusable, None, "mx.example", "required any DANE"),
            (Verified, &Dane::Unusable, None, "mx.example", "verified route DANE"),
            (Opportunistic, &Dane::Unusable, Some(&enforce), "mx.example", "required name MTA-STS"),
            (Off, &records, Some(&enforce), "other.example", "off any route"),
            (Off, &unknown, None, "mx.example", "off any route"),
        ] {
            let route = by_mx(tls);
            let facts = Facts { route: &route, host, dane, sts, demand: None, is_mx_secure: None };
            assert_eq!(word(&facts), expected, "{tls} {dane:?} {sts:?} {host}");
        }
        let mut own = by_mx(Verified);
        own.tls_names = vec!["mx.partner.example".to_owned()];
        let facts =
            Facts { route: &own, host: "x.example", dane: &records, sts: None, demand: None, is_mx_secure: None };
        assert_eq!(word(&facts), "verified route route", "the administrator knows this server");
    }

    #[test]
    fn messages_demand_more_or_less() {
        let unknown = Dane::Unknown("no answer".to_owned());
        let (enforce, testing) = (policy(StsMode::Enforce), policy(StsMode::Testing));
        let smart = SendConnector { mx: false, ..by_mx(SendTls::Opportunistic) };
        let (open, off) = (by_mx(SendTls::Opportunistic), by_mx(SendTls::Off));
        use TlsDemand::{Required, Waived};
        for (route, dane, sts, demand, is_mx_secure, expected) in [
            (&open, &unknown, Some(&enforce), Waived, Some(false), "opportunistic any route"),
            (&open, &Dane::None, None, Required, Some(false), "550 REQUIRETLS"),
            (&open, &Dane::None, None, Required, None, "451 REQUIRETLS"),
            (&open, &Dane::None, None, Required, Some(true), "required name REQUIRETLS"),
            (&open, &Dane::None, Some(&testing), Required, Some(false), "required name REQUIRETLS"),
            (&open, &Dane::None, Some(&enforce), Required, Some(false), "required name REQUIRETLS"),
            (&open, &unknown, None, Required, Some(true), "451 DANE"),
            (&off, &Dane::None, None, Required, Some(true), "550 REQUIRETLS"),
            (&smart, &Dane::None, None, Required, Some(false), "required route REQUIRETLS"),
        ] {
            let facts = Facts { route, host: "mx.example", dane, sts, demand: Some(demand), is_mx_secure };
            assert_eq!(word(&facts), expected, "{demand:?} {dane:?} {sts:?}");
        }
    }
}
