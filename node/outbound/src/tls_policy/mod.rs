//! What recipients' domains publish about TLS: DANE (RFC 7672) and MTA-STS (RFC 8461). Finds it, applies it to
//! connections by MX, and counts the results for the reports that domains ask for (RFC 8460).

mod certificate;
mod dane;
mod dnssec_proofs;
mod report;
mod requirement;
mod secure_dns;
mod sts;
mod sts_file;
mod sts_policy;
mod tally;
mod tlsa;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hickory_resolver::proto::rr::RecordType;
use posthouse_policy::route::{SendConnector, SendTls};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{ConnectFault, Domain, Reply, TlsDemand};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::ServerName;
use tokio::time::timeout;

pub use report::{DueReport, ReportAuthor};

use self::certificate::{CertificateCheck, Evidence};
use self::dane::{Dane, DaneLookup};
use self::requirement::{Facts, Proof, Refused, Requirement, Source, decide, demanded, refused};
use self::secure_dns::{SecureAnswer, SecureDns};
use self::sts::{FoundSts, StsPolicies};
use self::sts_policy::StsMode;
use self::tally::{CountedPolicy, FailedSession, Failure, PolicyKind, Tally};
use super::connections::connection::{Connection, TlsFindings};
use super::connections::open::OpenError;
use super::dns::absolute;
use super::forbidden::own_ip;
use super::resolve::NextHop;
use super::{Outbound, POLICY_SESSIONS_TOTAL};

/// The time for each part of a route test. An administrator waits for it.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Characters of a reason in a report.
const REASON_MAX: usize = 200;

/// How far the cluster follows what domains publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PolicySettings {
    /// Routes that do not say otherwise use DANE.
    pub dane: bool,
    /// Connections are counted for reports.
    pub reports: bool,
}

/// Returns the newest settings.
pub type FindPolicySettings = Arc<dyn Fn() -> PolicySettings + Send + Sync>;

/// What domains publish, as far as this node knows it.
pub struct TlsPolicies {
    settings: FindPolicySettings,
    dane: DaneLookup,
    pub(super) sts: StsPolicies,
    tally: Tally,
    /// Checks certificates by name.
    by_name: OnceLock<Arc<WebPkiServerVerifier>>,
}

impl TlsPolicies {
    /// Reads what is known from `directory`; without one, everything is only in memory. `trust_anchors` is a file with
    /// the keys of the root zone, if they are not those of the internet.
    ///
    /// # Errors
    /// When that file cannot be used.
    pub fn open(
        directory: Option<&Path>,
        trust_anchors: Option<&Path>,
        settings: FindPolicySettings,
    ) -> Result<Self, String> {
        Ok(Self {
            settings,
            dane: DaneLookup::new(SecureDns::open(trust_anchors)?),
            sts: StsPolicies::open(directory),
            tally: Tally::open(directory),
            by_name: OnceLock::new(),
        })
    }
}

/// Checks a file with the keys of the root zone.
///
/// # Errors
/// When it cannot be used.
pub fn check_trust_anchors(path: &Path) -> Result<(), String> {
    SecureDns::open(Some(path)).map(drop)
}

/// What is known before a server is chosen.
#[derive(Default)]
pub(super) struct TlsContext {
    /// The recipient's domain, if its policies count.
    domain: Option<String>,
    sts: FoundSts,
    /// Whether DNSSEC proves the domain's MX records; `None`: not known now.
    is_mx_secure: Option<bool>,
    demand: Option<TlsDemand>,
    /// An administrator tests the route: certificates are checked also where it does not matter.
    is_test: bool,
}

/// What a connection to one server needs, and the check of its certificate.
pub(super) struct TlsPlan {
    requirement: Requirement,
    /// `None`: as the route says.
    pub(super) check: Option<Arc<CertificateCheck>>,
    /// The name for SNI, if it is not that of the host.
    pub(super) server_name: Option<String>,
}

impl TlsPlan {
    pub(super) fn tls(&self) -> SendTls {
        self.requirement.tls
    }

    /// Whether the certificate is checked as with `tls = verified`, whatever the route says.
    pub(super) fn is_verified_by_route(&self) -> bool {
        self.requirement.proof == Proof::Route
    }

    /// Names the policy that a server did not meet. Such an error counts for this domain, not for the server.
    fn explain(&self, error: OpenError) -> OpenError {
        let source = self.requirement.source;
        if source == Source::Route {
            return error;
        }
        let fault = self.check.as_ref().and_then(|check| check.fault()).map(|(_, why)| why.clone());
        let (is_final, why, fault) = match (&error, fault) {
            (OpenError::Handshake(_), Some(why)) => (true, why, None),
            (OpenError::Handshake(reply), None) => (false, reply.lines.join(" "), reply.fault),
            (OpenError::Other(reply), _) if reply.fault == Some(ConnectFault::NoTls) => {
                (true, "the next hop does not offer TLS".to_owned(), reply.fault)
            }
            _ => return error,
        };
        let refused = match source {
            Source::Message if is_final => demanded(10, why),
            source => refused(source, Failure::Validation, &why),
        };
        OpenError::Policy(Reply { fault, ..refused.reply })
    }

    /// For administrators: what was needed, and what the server showed.
    fn findings(&self, is_secure: bool) -> TlsFindings {
        let shown = match self.check.as_ref().map(|check| check.fault()) {
            _ if !is_secure && self.tls() != SendTls::Off => "the next hop does not offer TLS".to_owned(),
            // With a certificate that had to be right, there would be no connection.
            Some(Some((_, why))) => format!("{why}; not checked on this route"),
            Some(None) => "its certificate is valid".to_owned(),
            None => String::new(),
        };
        TlsFindings { rule: self.requirement.in_words(), shown }
    }
}

impl Outbound {
    /// Finds out what the domain of a recipient publishes, unless the route or the message makes it irrelevant.
    pub(super) async fn tls_context(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
        demand: Option<TlsDemand>,
        is_test: bool,
    ) -> TlsContext {
        let counts = route.mx && route.tls != SendTls::Off && demand != Some(TlsDemand::Waived);
        let Some(domain) = mx_domain.filter(|domain| counts && !domain.is_literal()) else {
            return TlsContext { demand, is_test, is_mx_secure: Some(false), ..TlsContext::default() };
        };
        let sts = async {
            let found = self.sts_policy(domain.as_str());
            if !is_test {
                return found.await;
            }
            let late = (Failure::StsPolicyFetchError, "its host has not answered yet".to_owned());
            timeout(TEST_TIMEOUT, found).await.unwrap_or(FoundSts {
                policy: None,
                fault: Some(late),
                is_unanswered: true,
            })
        };
        let is_mx_secure = async {
            let (Some(TlsDemand::Required), Ok(name)) = (demand, absolute(domain.as_str())) else { return Some(false) };
            match self.policies.dane.secure_dns.lookup(&self.dns, &name, RecordType::MX).await {
                SecureAnswer::Secure(_) => Some(true),
                SecureAnswer::Insecure(_) | SecureAnswer::Nothing | SecureAnswer::Blind => Some(false),
                SecureAnswer::Failed(_) => None,
            }
        };
        let (sts, is_mx_secure) = tokio::join!(sts, is_mx_secure);
        // A policy that cannot be read now may prove them later.
        let is_unread = sts.is_unanswered || matches!(sts.fault, Some((Failure::StsPolicyFetchError, _)));
        let is_mx_secure = is_mx_secure.filter(|is_secure| *is_secure || !is_unread);
        TlsContext { domain: Some(domain.as_str().to_owned()), sts, is_mx_secure, demand, is_test }
    }

    /// Checks whether the name servers pass DNSSEC signatures on.
    pub async fn check_name_servers(&self) {
        self.policies.dane.secure_dns.check_sight(&self.dns).await;
    }

    /// The name servers, if DANE is off because they pass no signatures on.
    #[must_use]
    pub fn without_dnssec(&self) -> Option<String> {
        self.policies.dane.secure_dns.is_blind().then(|| self.dns.server_list())
    }

    /// Why the last MTA-STS policy could not be read, if its host gave no answer: port 443 may be closed.
    #[must_use]
    pub fn unread_policy(&self) -> Option<String> {
        self.policies.sts.unread()
    }

    fn uses_dane(&self, route: &SendConnector) -> bool {
        route.uses_dane((self.policies.settings)().dane)
    }

    async fn requirement(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        context: &TlsContext,
    ) -> Result<Requirement, Refused> {
        let dane = match context.domain.as_deref().filter(|_| self.uses_dane(route)) {
            Some(domain) => {
                let (dane, dns) = (&self.policies.dane, &self.dns);
                let (doubt, found) = tokio::join!(
                    dane.doubt(dns, domain, &hop.host, hop.addr.ip()),
                    dane.find(dns, &hop.host, hop.addr)
                );
                doubt.map_or(found, Dane::Unknown)
            }
            None => Dane::None,
        };
        let (sts, host) = (context.sts.policy.as_deref(), hop.host.as_str());
        decide(&Facts { route, host, dane: &dane, sts, demand: context.demand, is_mx_secure: context.is_mx_secure })
    }

    /// What a connection to `hop` would need, in words.
    ///
    /// # Errors
    /// Why it must not be used.
    pub(super) async fn tls_in_words(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        context: &TlsContext,
    ) -> Result<String, Reply> {
        let requirement = self.requirement(route, hop, context).await.map_err(|refused| refused.reply)?;
        let note = match (&context.sts.policy, &context.sts.fault) {
            (Some(policy), _) if policy.mode == StsMode::Testing => "; the domain tests MTA-STS".to_owned(),
            (None, Some((_, why))) => format!("; no MTA-STS policy: {why}"),
            _ => String::new(),
        };
        Ok(requirement.in_words() + &note)
    }

    /// Plans a connection to `hop`.
    ///
    /// # Errors
    /// Why it must not be used.
    pub(super) async fn tls_plan(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        context: &TlsContext,
    ) -> Result<TlsPlan, OpenError> {
        let requirement = match self.requirement(route, hop, context).await {
            Ok(requirement) => requirement,
            Err(refused) => {
                // What a message demands is no fault of the domain.
                if refused.source != Source::Message {
                    let (policy, why) = (counted_policy(context, None), refused.reply.lines.join(" "));
                    self.count_session(context, hop, refused.source, policy, Some((refused.failure, why)));
                }
                return Err(OpenError::Policy(refused.reply));
            }
        };
        let tests_sts = context.sts.policy.as_ref().is_some_and(|policy| policy.mode == StsMode::Testing);
        let is_observed = route.mx && (context.is_test || (tests_sts && (self.policies.settings)().reports));
        let (check, server_name) = match &requirement.proof {
            Proof::Tlsa(set) => {
                let names = [Some(set.base.as_str()), Some(hop.host.as_str()), context.domain.as_deref()];
                let names = names.into_iter().flatten().filter_map(|name| ServerName::try_from(name.to_owned()).ok());
                let evidence = Evidence::Tlsa(Arc::clone(set), names.collect());
                (Some(CertificateCheck::new(evidence, true)), Some(set.base.clone()))
            }
            Proof::Name => {
                let verifier = self
                    .name_verifier()
                    .map_err(|why| OpenError::Policy(refused(requirement.source, Failure::Validation, &why).reply))?;
                (Some(CertificateCheck::new(Evidence::Name(verifier), true)), None)
            }
            Proof::Nothing if is_observed && requirement.tls != SendTls::Off => {
                let verifier = self.name_verifier().ok();
                (verifier.map(|verifier| CertificateCheck::new(Evidence::Name(verifier), false)), None)
            }
            Proof::Nothing | Proof::Route => (None, None),
        };
        Ok(TlsPlan { requirement, check: check.map(Arc::new), server_name })
    }

    /// Checks and counts what became of a planned connection.
    pub(super) async fn finish_plan(
        &self,
        hop: &NextHop,
        context: &TlsContext,
        plan: &TlsPlan,
        opened: Result<Connection, OpenError>,
    ) -> Result<Connection, OpenError> {
        let fault = || plan.check.as_ref().and_then(|check| check.fault()).cloned();
        let unlisted = context.sts.policy.as_ref().is_some_and(|policy| !policy.lists(&hop.host));
        let result = match &opened {
            Ok(connection) if !connection.is_secure() => Some(Some((Failure::StarttlsNotSupported, String::new()))),
            Ok(_) if unlisted && !matches!(plan.requirement.proof, Proof::Tlsa(_)) => {
                Some(Some((Failure::Validation, "the policy does not list this server".to_owned())))
            }
            Ok(_) => Some(fault()),
            Err(OpenError::Handshake(reply)) => {
                Some(Some(fault().unwrap_or_else(|| (Failure::Validation, reply.lines.join(" ")))))
            }
            Err(OpenError::Other(reply)) if reply.fault == Some(ConnectFault::NoTls) => {
                Some(Some((Failure::StarttlsNotSupported, String::new())))
            }
            // It says nothing about TLS.
            Err(_) => None,
        };
        if let Some(failed) = result {
            let policy = counted_policy(context, Some(&plan.requirement));
            self.count_session(context, hop, plan.requirement.source, policy, failed);
        }
        let mut connection = opened.map_err(|error| plan.explain(error))?;
        if context.demand == Some(TlsDemand::Required) && !connection.offers().require_tls {
            connection.quit().await;
            return Err(OpenError::Policy(demanded(30, "the next hop does not offer it".to_owned()).reply));
        }
        let findings = if context.is_test { plan.findings(connection.is_secure()) } else { TlsFindings::default() };
        connection.note_tls(context.demand, findings);
        Ok(connection)
    }

    fn name_verifier(&self) -> Result<Arc<WebPkiServerVerifier>, String> {
        if let Some(known) = self.policies.by_name.get() {
            return Ok(Arc::clone(known));
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(self.tls.roots(), provider).build();
        let verifier = verifier.map_err(|error| format!("this machine's authorities cannot be used: {error}"))?;
        Ok(Arc::clone(self.policies.by_name.get_or_init(|| verifier)))
    }

    fn count_session(
        &self,
        context: &TlsContext,
        hop: &NextHop,
        source: Source,
        policy: CountedPolicy,
        failed: Option<(Failure, String)>,
    ) {
        let Some(domain) = context.domain.as_deref().filter(|_| !context.is_test) else { return };
        let label = match source {
            Source::Dane => "dane",
            Source::Sts => "mta_sts",
            Source::Route | Source::Message => "none",
        };
        let result = if failed.is_none() { "ok" } else { "failed" };
        metrics::counter!(POLICY_SESSIONS_TOTAL, "policy" => label, "result" => result).increment(1);
        if failed.is_some() && source == Source::Sts {
            self.policies.sts.check_again(domain);
        }
        if !(self.policies.settings)().reports {
            return;
        }
        // A policy that cannot be read is worth a report, although it does not disturb the delivery.
        let unread = context.sts.fault.clone().filter(|_| policy.kind == PolicyKind::Sts && policy.lines.is_empty());
        let failed = failed.or(unread).map(|(failure, reason)| FailedSession {
            failure,
            host: hop.host.clone(),
            ip: hop.addr.ip(),
            own_ip: own_ip(hop.addr),
            reason: reason.chars().take(REASON_MAX).collect(),
        });
        self.policies.tally.note(now_ms(), domain, policy, failed);
    }
}

/// The policy under which a connection is reported.
fn counted_policy(context: &TlsContext, requirement: Option<&Requirement>) -> CountedPolicy {
    if let Some(Requirement { proof: Proof::Tlsa(set), .. }) = requirement {
        let lines = set.records.iter().map(tlsa::TlsaRecord::text).collect();
        return CountedPolicy { kind: PolicyKind::Tlsa, lines, mx: vec![set.base.clone()] };
    }
    match (&context.sts.policy, &context.sts.fault) {
        (Some(policy), _) => CountedPolicy { kind: PolicyKind::Sts, lines: policy.lines(), mx: policy.mx.clone() },
        (None, Some(_)) => CountedPolicy { kind: PolicyKind::Sts, lines: Vec::new(), mx: Vec::new() },
        (None, None) => CountedPolicy { kind: PolicyKind::NoPolicyFound, lines: Vec::new(), mx: Vec::new() },
    }
}
