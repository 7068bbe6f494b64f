//! `--check`: asks the cluster's `explain` about each client, with the logins, senders, recipient domains and sizes
//! that its logs show. Only what `explain` cannot be asked is judged here: mechanisms and TLS versions that do not
//! exist.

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
use crate::console::Console;
use crate::error::{Failure, code};

/// `explain` does not understand a sender or a recipient.
const NO_ADDRESS: &str = "PH-EXPLAIN-002";
/// The directory lacks the account, or gives it no right.
const NO_ACCOUNT: &str = "PH-DIR-006";
const WINDOWS_MECHANISMS: [&str; 2] = ["NTLM", "GSSAPI"];

pub(super) struct Checker {
    cluster: crate::client::Client,
    adviser: Adviser,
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
        let adviser = Adviser::try_new(lookup::connectors(&mut cluster).await?.connectors, connector)?;
        Ok(Self { cluster, adviser })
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
        // TLS that is off is the cure for such a client, and no fault.
        let old = way.tls.iter().find(|tls| matches!(tls, Tls::Old(_)));
        let is_cured = old.is_some() && self.lacks_tls(&request).await?;
        request.tls &= !is_cured;
        let mut findings = self.explain(address, client, &request, way, scope).await?;
        if client.lacks_recipients && findings.is_empty() {
            let advice = Advice::words("switch on the column cs-uri-query in IIS, or ask where the client sends to");
            findings.push(Finding::new(Verdict::Unknown, "its log does not show the recipients", vec![advice]));
        }
        if is_of_windows {
            let why = format!("{login} logs in with {mechanism}, which the cluster does not offer");
            let basic =
                Advice::words("set the client to basic authentication (AUTH LOGIN), with a user name and a password");
            findings.insert(
                0,
                match findings.is_empty() {
                    true => Finding::new(
                        Verdict::Accepted,
                        format!("{why}; its address may send without a login"),
                        vec![Advice::words(format!("if it does not go on without one, {}", basic.text))],
                    ),
                    false => Finding::new(
                        Verdict::Refused,
                        why,
                        vec![basic, Advice::words("or let its address send without a login, as follows")],
                    ),
                },
            );
        }
        if let Some(old) = old {
            let why = format!("its TLS version is {}, and the cluster has only 1.2 and 1.3", old.word());
            findings.push(match is_cured {
                true => Finding::new(
                    Verdict::Accepted,
                    format!("{why}; its connector offers no TLS"),
                    vec![Advice::words("if the device insists on TLS, switch that off")],
                ),
                false => Finding::new(
                    Verdict::Refused,
                    why,
                    vec![
                        Advice::words("give it a connector with --tls off, or a TLS proxy: docs/logins-and-tls.md"),
                        Advice::words(format!("or update the device, and check with --settled {address}")),
                    ],
                ),
            });
        }
        Ok(findings)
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

    /// Asks about each sender, with the recipients inside and then with those outside.
    async fn explain(
        &mut self,
        address: IpAddr,
        client: &Client,
        session: &ExplainIpRequest,
        way: &Way,
        scope: &Scope,
    ) -> Result<Vec<Finding>, Failure> {
        let mut groups: Vec<Vec<String>> =
            [true, false].map(|is_inside| way.recipients.of(is_inside).cloned().collect()).into();
        groups.retain(|group| !group.is_empty());
        groups.resize(groups.len().max(1), Vec::new());
        let mut senders: Vec<&str> = way.senders.iter().map(String::as_str).collect();
        senders.resize(senders.len().max(1), "");
        let mut findings = Vec::new();
        for (sender, recipients) in senders.iter().flat_map(|sender| groups.iter().map(move |group| (sender, group))) {
            let request =
                ExplainIpRequest { sender: (*sender).to_owned(), recipients: recipients.clone(), ..session.clone() };
            let reply = match self.cluster.read(rpc::ExplainIp, &request).await {
                Ok(reply) => reply,
                Err(failure) if failure.code() == code::CREDENTIAL_NOT_FOUND => {
                    let why = format!("the cluster does not know the login {}", session.user);
                    return Ok(vec![Finding::new(
                        Verdict::Refused,
                        why,
                        advice::create_login(&session.user, &way.senders),
                    )]);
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
