//! `--check`: asks the cluster's `explain` about each client, with the logins, senders, recipient domains and sizes
//! that its logs show. Only what `explain` cannot be asked is judged here: which mechanisms and ciphers need an
//! exception, and whether the logs prove that.

use std::collections::BTreeMap;
use std::net::IpAddr;

use posthouse_policy::connector::{RemoteIpRange, StepKind};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ExplainIpRequest, ListRequest};
use posthouse_proto::words::Decision;
use serde::Serialize;

use super::advice::{self, Advice, Adviser, Refused};
use super::client::{Client, Way};
use super::inventory::{Scope, Summary};
use super::message::{Access, OwnDomains, Tls};
use crate::commands::connector::lookup;
use crate::commands::shared::exceptions::{ExceptionPlan, lacks_exception};
use crate::console::Console;
use crate::error::{Failure, code};

/// `explain` does not understand a sender or a recipient.
const NO_ADDRESS: &str = "PH-EXPLAIN-002";
/// The directory lacks the account, or gives it no right.
const NO_ACCOUNT: &str = "PH-DIR-006";
const WINDOWS_MECHANISMS: [&str; 2] = ["NTLM", "GSSAPI"];
/// What only a connector with `--auth unchecked` offers.
const UNCHECKED_MECHANISMS: [&str; 2] = ["NTLM", "CRAM-MD5"];
/// Not even old TLS has it.
const SSL_3: Tls = Tls::Old("SSL 3");

pub(super) struct Checker {
    cluster: crate::client::Client,
    adviser: Adviser,
    exceptions: ExceptionPlan,
}

/// Why a client would be refused, or needs a look.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    /// What the device would read; empty if `explain` has not said it.
    pub(super) reply: String,
    pub(super) why: String,
    pub(super) advice: Vec<Advice>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Accepted,
    /// It was not checked.
    Settled,
    /// The logs lack what decides.
    Unknown,
    Refused,
}

/// The clients that have any.
pub(super) type Findings = BTreeMap<IpAddr, Vec<Finding>>;

impl Finding {
    fn new(verdict: Verdict, why: impl Into<String>, advice: Vec<Advice>) -> Self {
        Self { verdict, reply: String::new(), why: why.into(), advice }
    }
}

impl Checker {
    /// Adds the accepted domains to `domains`. `connector` is the one for clients that are to relay.
    pub(super) async fn connect(
        console: &Console,
        domains: &mut OwnDomains,
        connector: Option<String>,
    ) -> Result<Self, Failure> {
        let mut cluster = console.client().await?;
        let accepted = cluster.read(rpc::ListDomains, &ListRequest::default()).await?.domains;
        domains.0.extend(accepted.into_iter().map(|domain| domain.name));
        if domains.0.is_empty() {
            let cause = "the cluster has no accepted domain, so every client would seem to need the right to relay";
            return Err(Failure::usage("your domains are unknown", cause, "name them: --domain corp.example"));
        }
        let connectors = lookup::connectors(&mut cluster).await?.connectors;
        let exceptions = ExceptionPlan::new(&connectors);
        Ok(Self { cluster, adviser: Adviser::try_new(connectors, connector)?, exceptions })
    }

    pub(super) async fn check(mut self, summary: &Summary, settled: &[RemoteIpRange]) -> Result<Findings, Failure> {
        let mut all = Findings::new();
        for (address, client) in &summary.clients {
            if settled.iter().any(|range| range.contains(*address)) {
                all.insert(
                    *address,
                    vec![Finding::new(Verdict::Settled, "--settled names it, so it was not checked", Vec::new())],
                );
                continue;
            }
            for (access, way) in &client.ways {
                let found = self.check_way(*address, client, access, way, &summary.scope).await?;
                if !found.is_empty() {
                    all.entry(*address).or_default().extend(found);
                }
            }
        }
        advice::unite(all.values_mut().flatten().flat_map(|finding| &mut finding.advice));
        for findings in all.values_mut() {
            for finding in std::mem::take(findings) {
                if !findings.iter().any(|known| (&known.reply, &known.advice) == (&finding.reply, &finding.advice)) {
                    findings.push(finding);
                }
            }
        }
        Ok(all)
    }

    async fn check_way(
        &mut self,
        address: IpAddr,
        client: &Client,
        access: &Access,
        way: &Way,
        scope: &Scope,
    ) -> Result<Vec<Finding>, Failure> {
        let (login, mechanism, port) = match access {
            Access::Known { login, mechanism, port } => (login.as_str(), mechanism.as_str(), *port),
            Access::Unknown { has_login: false } => ("", "", 25),
            Access::Unknown { has_login: true } => {
                let advice = Advice::words(
                    "add the protocol logs of the front end; in Exchange's shell: Set-ReceiveConnector NAME -ProtocolLoggingLevel Verbose",
                );
                return Ok(vec![Finding::new(
                    Verdict::Unknown,
                    "it logs in, but these logs do not show the account",
                    vec![advice],
                )]);
            }
        };
        let is_of_windows = WINDOWS_MECHANISMS.contains(&mechanism);
        let mut request = ExplainIpRequest {
            ip: address.to_string(),
            port: port.into(),
            helo: client.helos.first().cloned().unwrap_or_default(),
            // A client of .NET goes on without a login if its mechanism is not offered.
            user: if is_of_windows { "" } else { login }.to_owned(),
            tls: if way.tls.is_empty() { !login.is_empty() } else { !way.tls.contains(&Tls::None) },
            size: Some(way.largest_size),
            ..ExplainIpRequest::default()
        };
        // TLS that is off is a cure for such a client, and no fault.
        let old = way.tls.iter().copied().find(|tls| matches!(tls, Tls::Old(_) | Tls::OldCipher));
        let is_cured = old.is_some() && self.lacks_tls(&request).await?;
        request.tls &= !is_cured;

        let anonymous = ExplainIpRequest { user: String::new(), ..request.clone() };
        let is_uncheckable = UNCHECKED_MECHANISMS.contains(&mechanism);
        let may_send_here = is_uncheckable && self.accepts(&anonymous, way).await;
        let on_port_25 = ExplainIpRequest { port: 25, ..anonymous.clone() };
        let unchecked_login = may_send_here || is_uncheckable && self.accepts(&on_port_25, way).await;
        let mut findings = Vec::new();
        if !unchecked_login {
            findings = self.explain(address, client, &request, way, scope).await?;
        }
        let is_refused = findings.iter().any(|finding| finding.verdict == Verdict::Refused);
        if client.lacks_recipients && findings.is_empty() {
            let advice = Advice::words("switch on the column cs-uri-query in IIS, or ask where the client sends to");
            findings.push(Finding::new(Verdict::Unknown, "its log does not show the recipients", vec![advice]));
        }
        if !unchecked_login && (is_of_windows || is_uncheckable) {
            findings.insert(0, other_mechanism(login, mechanism, findings.is_empty()));
        }

        let old_tls = !is_cured && old.is_some_and(|old| old != SSL_3);
        if let Some(old) = old.filter(|old| is_cured || *old == SSL_3) {
            findings.push(without_tls(address, old, is_cured));
        }
        let session = ExplainIpRequest { old_tls, unchecked_login, ..anonymous };
        if let Some(mut finding) = self.check_exceptions(&session, is_refused).await? {
            // A log shows what the old server chose, not all that the client has.
            let is_certain = old_tls && old != Some(Tls::OldCipher) || unchecked_login && !may_send_here;
            finding.verdict = if is_certain { Verdict::Refused } else { Verdict::Unknown };
            let mut causes = Vec::from_iter(old.filter(|_| old_tls).map(old_tls_in_words));
            if unchecked_login {
                causes.push(format!("{login} logs in with {mechanism}, which the cluster cannot check"));
            }
            finding.why = causes.join("; ");
            findings.push(finding);
        } else if unchecked_login && !may_send_here {
            findings.extend(self.explain(address, client, &session, way, scope).await?);
        }
        Ok(findings)
    }

    /// A finding with the advice, if the connector lacks an exception that the session needs. A client that `is_refused`
    /// for another reason may get another connector first.
    async fn check_exceptions(
        &mut self,
        session: &ExplainIpRequest,
        is_refused: bool,
    ) -> Result<Option<Finding>, Failure> {
        if !session.old_tls && !session.unchecked_login {
            return Ok(None);
        }
        let reply = self.cluster.read(rpc::ExplainIp, session).await?;
        if !lacks_exception(&reply) {
            return Ok(None);
        }

        let steps = if is_refused { Vec::new() } else { self.exceptions.add(session, &reply) };
        let mut advice =
            Vec::from_iter(steps.into_iter().map(|step| Advice { text: step.condition, command: step.command }));
        if advice.is_empty() {
            advice.push(Advice::words("follow its other advice first, and check again"));
        }
        advice.push(Advice::words(format!("or test the device as it is, and check with --settled {}", session.ip)));
        Ok(Some(Finding::new(Verdict::Unknown, "", advice)))
    }

    /// Whether the cluster accepts all messages of a session.
    async fn accepts(&mut self, session: &ExplainIpRequest, way: &Way) -> bool {
        for request in requests(session, way) {
            let reply = self.cluster.read(rpc::ExplainIp, &request).await;
            if !reply.is_ok_and(|reply| reply.verdict() == Decision::Accept) {
                return false;
            }
        }
        true
    }

    /// Whether the connector of a client offers no TLS.
    async fn lacks_tls(&mut self, session: &ExplainIpRequest) -> Result<bool, Failure> {
        let request = ExplainIpRequest { tls: true, user: String::new(), ..session.clone() };
        let reply = self.cluster.read(rpc::ExplainIp, &request).await?;
        Ok(reply
            .steps
            .iter()
            .any(|step| step.decision() == Decision::Reject && StepKind::parse(&step.step) == Some(StepKind::StartTls)))
    }

    /// The findings about the messages of a session.
    async fn explain(
        &mut self,
        address: IpAddr,
        client: &Client,
        session: &ExplainIpRequest,
        way: &Way,
        scope: &Scope,
    ) -> Result<Vec<Finding>, Failure> {
        let mut findings = Vec::new();
        for request in requests(session, way) {
            let ExplainIpRequest { sender, recipients, .. } = &request;
            let reply = match self.cluster.read(rpc::ExplainIp, &request).await {
                Ok(reply) => reply,
                Err(failure) if failure.code() == code::CREDENTIAL_NOT_FOUND => {
                    let why = format!("the cluster does not know the login {}", session.user);
                    let mut advice = advice::create_login(&session.user, &way.senders);
                    advice.push(Advice::words(
                        "or, if its password is lost, list its address with --auth unchecked: docs/old-devices.md",
                    ));
                    return Ok(vec![Finding::new(Verdict::Refused, why, advice)]);
                }
                Err(failure) if failure.code() == NO_ACCOUNT => {
                    let why = format!("{} cannot log in: {}", session.user, failure.cause());
                    let in_directory = Advice::words("enable its account, and add it to the group of a credential; or");
                    let advice = [in_directory].into_iter().chain(advice::own_password(&session.user, &way.senders));
                    return Ok(vec![Finding::new(Verdict::Refused, why, advice.collect())]);
                }
                Err(failure) if failure.code() == NO_ADDRESS => {
                    let why = format!(
                        "one of <{sender}>, <{}> is no mail address: {}",
                        recipients.join(">, <"),
                        failure.cause()
                    );
                    findings.push(Finding::new(Verdict::Refused, why, vec![Advice::words("correct it in the device")]));
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let refused_step =
                reply.steps.iter().find(|step| step.decision() == Decision::Reject).map_or("", |step| &step.step);
            if way.senders.is_empty()
                && !session.user.is_empty()
                && StepKind::parse(refused_step) == Some(StepKind::MailFrom)
                && reply.reply.contains(" 5.7.60 ")
            {
                let advice = Advice::words("add the tracking logs, which show its senders");
                findings.push(Finding::new(
                    Verdict::Unknown,
                    format!("{} may log in, but these logs show no message", session.user),
                    vec![advice],
                ));
            } else if reply.verdict() != Decision::Accept {
                let refused = Refused { address, is_shared: client.is_shared(), request: &request, reply: &reply };
                let advice = self.adviser.advise(&refused, scope);
                let place = if reply.connector.is_empty() {
                    "no connector".to_owned()
                } else {
                    format!("connector {}", reply.connector)
                };
                let why = format!("{refused_step} on port {}, {place}: {}", session.port, reply.why);
                findings
                    .push(Finding { reply: reply.reply, ..Finding::new(Verdict::Refused, why.trim_start(), advice) });
            }
        }
        Ok(findings)
    }
}

/// A request for each sender, with the recipients inside and then with those outside.
fn requests(session: &ExplainIpRequest, way: &Way) -> Vec<ExplainIpRequest> {
    let mut groups: Vec<Vec<String>> =
        [true, false].map(|is_inside| way.recipients.of(is_inside).cloned().collect()).into();
    groups.retain(|group| !group.is_empty());
    groups.resize(groups.len().max(1), Vec::new());
    let mut senders: Vec<&str> = way.senders.iter().map(String::as_str).collect();
    senders.resize(senders.len().max(1), "");

    let pairs = senders.iter().flat_map(|sender| groups.iter().map(move |group| (sender, group)));
    let request = |(sender, recipients): (&&str, &Vec<String>)| ExplainIpRequest {
        sender: (*sender).to_owned(),
        recipients: recipients.clone(),
        ..session.clone()
    };
    pairs.map(request).collect()
}

/// For a mechanism that the client does not get. `is_accepted`: it would be without that mechanism.
fn other_mechanism(login: &str, mechanism: &str, is_accepted: bool) -> Finding {
    let why = format!("{login} logs in with {mechanism}, which the cluster does not offer");
    let basic = Advice::words("set the client to basic authentication (AUTH LOGIN), with a user name and a password");
    if !WINDOWS_MECHANISMS.contains(&mechanism) {
        let advice = Advice::words(format!("unless it chooses another mechanism by itself, {}", basic.text));
        return Finding::new(Verdict::Unknown, why, vec![advice]);
    }
    if is_accepted {
        let advice = Advice::words(format!("if it does not go on without one, {}", basic.text));
        return Finding::new(Verdict::Accepted, format!("{why}; its address may send without a login"), vec![advice]);
    }
    Finding::new(
        Verdict::Refused,
        why,
        vec![basic, Advice::words("or let its address send without a login, as follows")],
    )
}

/// For a client that gets no TLS. `is_off`: its connector offers none.
fn without_tls(address: IpAddr, old: Tls, is_off: bool) -> Finding {
    let why = old_tls_in_words(old);
    if is_off {
        let advice = Advice::words("if the device insists on TLS, switch that off");
        return Finding::new(Verdict::Accepted, format!("{why}; its connector offers no TLS"), vec![advice]);
    }
    let update = Advice::words(format!("or update the device, and check with --settled {address}"));
    Finding::new(Verdict::Refused, why, vec![Advice::words("give it a connector with --tls off"), update])
}

fn old_tls_in_words(old: Tls) -> String {
    match old {
        SSL_3 => "it has used SSL 3, which the cluster does not have".to_owned(),
        Tls::OldCipher => {
            "it has used a cipher of TLS 1.2 that usual connectors lack, and may have no other".to_owned()
        }
        old => format!("its TLS version is {}, which needs old TLS", old.word()),
    }
}
