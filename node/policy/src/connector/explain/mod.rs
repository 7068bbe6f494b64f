//! Explains how a device would be treated, and why, without sending mail. All verdicts come from
//! [`super::ranges::table`] and [`super::permission`], as in sessions; this module only adds the texts.

mod fixes;
mod step;

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use posthouse_smtp::mail::{ForwardPath, Reply, ReversePath, reply};

use self::fixes::fixes;
pub use self::step::{Step, StepKind};
use super::addressing::{address, rewrite_of, sender_of};
use super::parameters::ReceiveConnector;
use super::permission::{
    Client, CredentialFacts, Decision, Domains, Reason, Standing, Verdict, decide_auth, decide_mail,
};
use super::ranges::table::{Candidate, CandidateResult, ConnectorTable, Match};
use super::rights::Rights;
use crate::advice::Remedy;

/// RFC 5321 §4.5.4.2: SMTP.
pub const SMTP_PORT: u16 = 25;

/// The session to explain.
pub struct Query<'a> {
    /// The address and service port that the device dials; the unspecified address means the wildcard binding.
    pub local: SocketAddr,
    /// The device's address.
    pub source: IpAddr,
    /// Unix milliseconds.
    pub now_ms: i64,
    /// Whether the device uses TLS.
    pub tls: bool,
    /// The credential for the matching connector, if the device logs in.
    pub credential: Option<&'a dyn Fn(&ReceiveConnector) -> CredentialFacts<'a>>,
    /// The address in `MAIL FROM`.
    pub sender: &'a ReversePath,
    /// The addresses in `RCPT TO`.
    pub recipients: &'a [ForwardPath],
}

/// The result of [`explain`].
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The connector that accepts the connection.
    pub winner: Option<Match>,
    /// Every range that contains the device's address, the winner first.
    pub candidates: Vec<Candidate>,
    pub rights: Rights,
    /// The steps until the first refusal that ends the session; one for each recipient.
    pub steps: Vec<Step>,
    /// The recipients after aliases.
    pub recipients: Vec<ForwardPath>,
    /// Whether every step is accepted.
    pub accepted: bool,
    /// The reply to the device: the first refusal, or the reply to the last command.
    pub reply: Reply,
    /// The reason in one sentence.
    pub why: String,
    /// Why the connector has refused, if it has.
    pub reason: Option<Reason>,
    /// What would allow what was refused.
    pub fixes: Vec<Remedy>,
    /// The sender with which the message goes on if that is another one, and the key of the rewrite that gives it.
    pub new_sender: Option<(ReversePath, Option<String>)>,
}

/// Collects the steps and remembers the first refusal.
#[derive(Default)]
struct SessionSteps {
    steps: Vec<Step>,
    recipients: Vec<ForwardPath>,
    new_sender: Option<(ReversePath, Option<String>)>,
    refused: Option<(Reply, String, Option<Reason>, Option<ForwardPath>)>,
}

impl SessionSteps {
    fn accept(&mut self, kind: StepKind, detail: impl fmt::Display) {
        self.steps.push(Step { kind, accepted: true, detail: detail.to_string() });
    }

    fn refuse(&mut self, kind: StepKind, reply: Reply, why: String, reason: Option<Reason>) {
        self.steps.push(Step { kind, accepted: false, detail: reply.to_string() });
        if self.refused.is_none() {
            self.refused = Some((reply, why, reason, None));
        }
    }

    /// Adds a decision. Returns whether it permits.
    fn decide(&mut self, kind: StepKind, decision: &Decision) -> bool {
        let reason = decision.reason();
        let words = reason.map(|reason| reason.to_string()).unwrap_or_default();
        match &decision.verdict {
            Verdict::Permit => {
                self.accept(kind, words);
                true
            }
            Verdict::Deny(reply) => {
                self.refuse(kind, reply.clone(), words, reason);
                false
            }
        }
    }
}

/// Explains the session of a device that connects, logs in if it has a credential, and submits one message.
#[must_use]
pub fn explain(table: &ConnectorTable, domains: &dyn Domains, query: &Query<'_>) -> Explanation {
    let candidates = table.candidates(query.local, query.source);
    let mut steps_so_far = SessionSteps::default();
    let winner = table.find(query.local, query.source, query.now_ms);
    let Some(winner) = winner else {
        let why = match candidates.first().map(|candidate| candidate.result) {
            Some(CandidateResult::Disabled) => "only disabled connectors have a range with this address",
            Some(CandidateResult::Shadowed) => {
                "a connector is bound to this very address, and none of its ranges contains the device"
            }
            _ => "no connector on this port has a range with this address",
        };
        steps_so_far.refuse(StepKind::Connect, reply::service_not_available(), why.to_owned(), None);
        return finish(steps_so_far, None, candidates, Rights::NONE, table, query);
    };
    let hit = table.lookup(query.local, query.source);
    let standing = hit.map_or(Standing::Listed, |hit| table.standing(&hit, query.now_ms));
    let credential = query.credential.map(|facts| CredentialFacts::behind(&winner.connector, standing, facts));
    let client = Client { connector: &winner.connector, standing, tls: query.tls, credential };
    let rights = client.rights();
    explain_session(&mut steps_so_far, &client, &winner, domains, query);
    finish(steps_so_far, Some(winner.clone()), candidates, rights, table, query)
}

fn explain_session(
    steps_so_far: &mut SessionSteps,
    client: &Client<'_>,
    winner: &Match,
    domains: &dyn Domains,
    query: &Query<'_>,
) {
    let connector = client.connector;
    let expired = if winner.expired { ", which has expired" } else { "" };
    steps_so_far
        .accept(StepKind::Connect, format_args!("connector {:?} by range {}{expired}", connector.name, winner.range));
    let tls = match (connector.offers_tls(), connector.require_tls) {
        (false, _) => "not offered",
        (true, false) => "optional",
        (true, true) => "required",
    };
    steps_so_far.accept(StepKind::StartTls, tls);
    if client.credential.is_some() {
        if !connector.offers_auth(client.tls) {
            let (why, reply) = if connector.offers_tls() && connector.offers_auth(true) {
                ("the connector offers AUTH under TLS only", reply::authentication_needs_tls())
            } else {
                ("the connector offers no AUTH", reply::unrecognized_authentication_type())
            };
            steps_so_far.refuse(StepKind::Auth, reply, why.to_owned(), None);
            return;
        }
        if !steps_so_far.decide(StepKind::Auth, &decide_auth(client)) {
            return;
        }
    }
    if !steps_so_far.decide(StepKind::MailFrom, &decide_mail(client, query.sender, domains)) {
        return;
    }
    let sender = sender_of(connector, query.sender, domains);
    if sender != *query.sender
        && let Some(step) = steps_so_far.steps.last_mut()
    {
        step.detail.push_str(&format!("; the message goes on from {sender}"));
        let rule = query.sender.mailbox().and_then(|own| rewrite_of(connector, own, domains));
        let rewrite = rule.map(|rule| rule.key.to_string());
        step.detail.extend(rewrite.iter().map(|key| format!(", by rewrite {key}")));
        steps_so_far.new_sender = Some((sender, rewrite));
    }
    for recipient in query.recipients {
        let before = steps_so_far.refused.is_some();
        let addressed = address(client, query.sender, recipient, domains);
        for (key, from, to) in addressed.expansion.iter().flat_map(|expansion| &expansion.steps) {
            let to: Vec<String> = to.iter().map(|mailbox| mailbox.text()).collect();
            let what = if to.is_empty() { "is discarded".to_owned() } else { format!("becomes {}", to.join(", ")) };
            steps_so_far.accept(StepKind::Alias(key.to_string()), format_args!("{from} {what}"));
        }
        let step = StepKind::Rcpt(recipient.to_string());
        match &addressed.error {
            Some(error) => steps_so_far.refuse(step, error.reply(), error.to_string(), Some(Reason::Alias)),
            None => _ = steps_so_far.decide(step, &addressed.decision),
        }
        steps_so_far.recipients.extend(addressed.paths());
        if let (false, Some((.., path))) = (before, &mut steps_so_far.refused) {
            *path = Some(addressed.path);
        }
    }
}

fn finish(
    steps_so_far: SessionSteps,
    winner: Option<Match>,
    candidates: Vec<Candidate>,
    rights: Rights,
    table: &ConnectorTable,
    query: &Query<'_>,
) -> Explanation {
    let SessionSteps { steps, recipients, new_sender, refused } = steps_so_far;
    let (accepted, reason) = (refused.is_none(), refused.as_ref().and_then(|(_, _, reason, _)| *reason));
    let (reply, why, fixes) = match refused {
        Some((reply, why, _, recipient)) => {
            let connector = winner.as_ref().map(|winner| &winner.connector);
            let fixes = fixes(reason, connector, recipient.as_ref(), &candidates, table, query);
            (reply, why, fixes)
        }
        None if query.recipients.is_empty() => (reply::sender_ok(), last_detail(&steps), Vec::new()),
        None => (reply::recipient_ok(), last_detail(&steps), Vec::new()),
    };
    Explanation { winner, candidates, rights, steps, recipients, accepted, reply, why, reason, fixes, new_sender }
}

fn last_detail(steps: &[Step]) -> String {
    steps.last().map(|step| step.detail.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use posthouse_smtp::mail::Domain;
    use proptest::prelude::*;

    use std::sync::Arc;

    use super::*;
    use crate::connector::decide_rcpt;
    use crate::connector::{AllowlistRange, AuthMechanism, DomainKind, GrantedRight, PermissionGroup, SenderRule};

    struct Corp;

    impl Domains for Corp {
        fn accepted(&self, domain: &Domain) -> Option<DomainKind> {
            (domain.as_str() == "corp.example").then_some(DomainKind::Authoritative)
        }
    }

    fn entries(list: &[&str]) -> Vec<AllowlistRange> {
        list.iter().map(|text| AllowlistRange { range: text.parse().unwrap(), expires_at_ms: None }).collect()
    }

    fn scanners() -> ReceiveConnector {
        ReceiveConnector {
            name: "scanners".to_owned(),
            rights: ["anonymous:accept_any_recipient".parse().unwrap()].into(),
            ..ReceiveConnector::default_receive()
        }
    }

    fn table() -> ConnectorTable {
        ConnectorTable::build([
            (Arc::new(ReceiveConnector::default_receive()), entries(&["0.0.0.0/0", "::/0"])),
            (Arc::new(scanners()), entries(&["10.20.31.0-10.20.31.63"])),
            (Arc::new(ReceiveConnector::default_submission()), entries(&["0.0.0.0/0", "::/0"])),
        ])
    }

    fn ask(table: &ConnectorTable, source: &str, port: u16, sender: &str, recipients: &[&str]) -> Explanation {
        let sender = ReversePath::parse_path(sender).unwrap();
        let recipients: Vec<_> = recipients.iter().map(|text| ForwardPath::parse_path(text).unwrap()).collect();
        explain(
            table,
            &Corp,
            &Query {
                local: SocketAddr::new("0.0.0.0".parse().unwrap(), port),
                source: source.parse().unwrap(),
                now_ms: 0,
                tls: false,
                credential: None,
                sender: &sender,
                recipients: &recipients,
            },
        )
    }

    fn sentences(explained: &Explanation) -> Vec<String> {
        explained.fixes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn winner_and_losing_ranges_are_listed() {
        let explained = ask(&table(), "10.20.31.7", 25, "<scan@corp.example>", &["<a@partner.example>"]);
        assert!(explained.accepted, "{explained:?}");
        assert_eq!(explained.winner.unwrap().connector.name, "scanners");
        assert_eq!(explained.reply.to_string(), "250 2.1.5 Recipient OK");
        let lines: Vec<_> =
            explained.candidates.iter().map(|c| format!("{} {} {}", c.connector.name, c.range, c.result)).collect();
        assert_eq!(lines, ["scanners 10.20.31.0/26 WINS most specific", "default 0.0.0.0/0 lost wider"]);
        assert!(explained.fixes.is_empty());
        assert_eq!(explained.why, "anonymous clients may relay externally on this connector");
    }

    #[test]
    fn refusal_suggests_commands() {
        let explained = ask(&table(), "10.9.8.7", 25, "<x@corp.example>", &["<b@corp.example>", "<a@partner.example>"]);
        assert!(!explained.accepted);
        assert_eq!(explained.reply.to_string(), "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain");
        assert_eq!(
            sentences(&explained),
            [
                "if 10.9.8.7 should relay: posthousectl allowlist add scanners 10.9.8.7",
                "if partner.example is ours: posthousectl domain add partner.example"
            ]
        );
        let names: Vec<String> = explained.steps.iter().map(|step| step.kind.to_string()).collect();
        let accepted: Vec<_> =
            names.iter().map(String::as_str).zip(explained.steps.iter().map(|step| step.accepted)).collect();
        assert_eq!(
            accepted,
            [
                ("connect", true),
                ("STARTTLS", true),
                ("MAIL FROM", true),
                ("RCPT b@corp.example", true),
                ("RCPT a@partner.example", false)
            ]
        );
    }

    #[test]
    fn domain_list_refusal_names_the_list() {
        let mut connector = scanners();
        connector.allowed_recipient_domains = ["partner.example".parse().unwrap()].into();
        let table = |connector: &ReceiveConnector| {
            ConnectorTable::build([(Arc::new(connector.clone()), entries(&["10.0.0.0/8"]))])
        };
        let explained = ask(&table(&connector), "10.20.31.7", 25, "<>", &["<a@other.example>"]);
        assert_eq!(
            explained.reply.to_string(),
            "550 5.7.1 Delivery not authorized, recipient domain is not allowed here"
        );
        assert_eq!(explained.why, "the connector's allowed recipient domains do not include this one");
        assert_eq!(
            sentences(&explained),
            ["posthousectl connector set scanners --allowed-recipient-domains partner.example,other.example"]
        );
        connector.allowed_recipient_domains.clear();
        connector.denied_recipient_domains = ["a.example", "*.other.example"].map(|text| text.parse().unwrap()).into();
        let explained = ask(&table(&connector), "10.20.31.7", 25, "<>", &["<a@mx.other.example>"]);
        assert_eq!(
            sentences(&explained),
            ["take it out of the list: posthousectl connector set scanners --denied-recipient-domains a.example"]
        );
    }

    #[test]
    fn nobody_home_is_421_and_says_who_could_be() {
        let explained = ask(&table(), "10.9.8.7", 2525, "<>", &["<a@corp.example>"]);
        assert_eq!(explained.reply.to_string(), "421 4.3.2 Service not available");
        assert!(explained.winner.is_none() && explained.candidates.is_empty() && !explained.fixes.is_empty());
        let mut off = scanners();
        off.enabled = false;
        let table = ConnectorTable::build([(Arc::new(off), entries(&["10.0.0.0/8"]))]);
        let explained = ask(&table, "10.9.8.7", 25, "<>", &["<a@corp.example>"]);
        assert_eq!(sentences(&explained), ["posthousectl connector enable scanners"]);
    }

    #[test]
    fn a_credential_without_tls_is_refused_at_auth() {
        let (sender, recipients) =
            (ReversePath::parse_path("<a@corp.example>").unwrap(), [ForwardPath::parse_path("<a@x.example>").unwrap()]);
        let rule = SenderRule(vec!["@corp.example".parse().unwrap()]);
        let facts = |_: &ReceiveConnector| CredentialFacts { user: "erp", senders: &rule, usable: true };
        let mut query = Query {
            local: "0.0.0.0:587".parse().unwrap(),
            source: "10.9.8.7".parse().unwrap(),
            now_ms: 0,
            tls: false,
            credential: Some(&facts),
            sender: &sender,
            recipients: &recipients,
        };
        let plain = explain(&table(), &Corp, &query);
        assert_eq!(plain.reply, reply::authentication_needs_tls());
        query.tls = true;
        assert!(explain(&table(), &Corp, &query).accepted);
        let other = ReversePath::parse_path("<a@other.example>").unwrap();
        query.sender = &other;
        let explained = explain(&table(), &Corp, &query);
        assert_eq!(
            explained.reply.to_string(),
            "550 5.7.60 SMTP; Client does not have permissions to send as this sender"
        );
        assert_eq!(
            sentences(&explained),
            ["posthousectl credential set erp --sender '@corp.example' --sender a@other.example"]
        );
    }

    fn any_connector() -> impl Strategy<Value = (ReceiveConnector, Vec<AllowlistRange>)> {
        let groups = prop::collection::btree_set(prop::sample::select(&PermissionGroup::ALL[1..]), 0..3);
        let rights = prop::collection::btree_set(
            prop::sample::select(vec![
                "anonymous:submit",
                "anonymous:accept_any_sender",
                "anonymous:accept_any_recipient",
                "authenticated:submit",
                "authenticated:accept_any_sender",
                "authenticated:accept_any_recipient",
            ]),
            0..4,
        );
        let mechanisms = prop::sample::select(vec![
            vec![AuthMechanism::None],
            vec![AuthMechanism::Tls],
            vec![AuthMechanism::Tls, AuthMechanism::BasicAuth],
            vec![AuthMechanism::Tls, AuthMechanism::BasicAuth, AuthMechanism::BasicAuthRequireTls],
            vec![AuthMechanism::Tls, AuthMechanism::ScramSha256],
            vec![AuthMechanism::Tls, AuthMechanism::ClientCertificate],
        ]);
        let range = (
            prop::sample::select(vec!["10.0.0.0/8", "10.0.0.0/24", "10.0.0.7", "0.0.0.0/0"]),
            prop::option::of(0_i64..20),
        );
        let patterns = || {
            let some = prop::sample::select(vec!["corp.example", "*.net", "other.net", "*"]);
            prop_oneof![3 => Just(None), 1 => some.prop_map(Some)]
        };
        let lists = (patterns(), patterns());
        (groups, rights, mechanisms, prop::collection::vec(range, 1..3), any::<[bool; 5]>(), 0_usize..3, lists)
            .prop_map(
                |(groups, rights, mechanisms, ranges, [enabled, require_tls, top, single, specific], name, lists)| {
                    let (allowed, denied) = lists;
                    let mut connector = ReceiveConnector::new(format!("c{name}"));
                    connector.permission_groups = groups;
                    connector.rights = rights.into_iter().map(|text| text.parse::<GrantedRight>().unwrap()).collect();
                    connector.auth_mechanism = mechanisms.into_iter().collect();
                    connector.enabled = enabled;
                    connector.require_tls = require_tls && connector.offers_tls();
                    connector.reject_reserved_top_level_recipient_domains = top;
                    connector.reject_single_label_recipient_domains = single;
                    connector.allowed_recipient_domains =
                        allowed.into_iter().map(|text| text.parse().unwrap()).collect();
                    connector.denied_recipient_domains = denied.into_iter().map(|text| text.parse().unwrap()).collect();
                    if specific {
                        connector.bindings = vec!["10.0.0.25:25".parse().unwrap()];
                    }
                    let ranges = ranges
                        .into_iter()
                        .map(|(text, expires_at_ms)| AllowlistRange { range: text.parse().unwrap(), expires_at_ms })
                        .collect();
                    (connector, ranges)
                },
            )
    }

    /// An independent model of a session: accepted, or the refusal for the recipient.
    fn session(table: &ConnectorTable, query: &Query<'_>, recipient: &ForwardPath) -> Result<(), String> {
        let Some(found) = table.find(query.local, query.source, query.now_ms) else {
            return Err("421 4.3.2 Service not available".to_owned());
        };
        let credential = query.credential.map(|facts| facts(&found.connector));
        let hit = table.lookup(query.local, query.source).unwrap();
        let standing = table.standing(&hit, query.now_ms);
        let client = Client { connector: &found.connector, standing, tls: query.tls, credential };
        if credential.is_some() && !found.connector.offers_auth(query.tls) {
            let needs_tls = found.connector.offers_tls() && found.connector.offers_auth(true);
            let more = if needs_tls { ", encryption is required: use STARTTLS" } else { "" };
            return Err(format!("504 5.7.4 Unrecognized authentication type{more}"));
        }
        let auth = credential.map(|_| decide_auth(&client));
        let mail = || decide_mail(&client, query.sender, &Corp);
        let rcpt = || decide_rcpt(&client, query.sender, recipient, &Corp);
        for decision in auth.into_iter().chain(std::iter::once_with(mail)).chain(std::iter::once_with(rcpt)) {
            if let Verdict::Deny(reply) = decision.verdict {
                return Err(reply.to_string());
            }
        }
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn a_session_and_explain_never_disagree(
            connectors in prop::collection::vec(any_connector(), 0..4),
            source in prop::sample::select(vec!["10.0.0.7", "10.0.0.8", "10.9.9.9", "192.0.2.1", "::ffff:10.0.0.7"]),
            local in prop::sample::select(vec!["0.0.0.0:25", "10.0.0.25:25", "10.0.0.26:25", "0.0.0.0:587"]),
            sender in prop::sample::select(vec!["<>", "<a@corp.example>", "<a@other.net>"]),
            recipient in prop::sample::select(vec!["<b@corp.example>", "<b@other.net>", "<b@x.test>", "<b@host>", "<Postmaster>", "<b%x@corp.example>", "<b@[192.0.2.1]>"]),
            credential in prop::option::of((prop::sample::select(vec!["*", "@corp.example"]), any::<bool>())),
            tls: bool,
            now_ms in 0_i64..20,
        ) {
            let table = ConnectorTable::build(connectors.into_iter().map(|(connector, list)| (Arc::new(connector), list)));
            let (sender, recipient) = (ReversePath::parse_path(sender).unwrap(), ForwardPath::parse_path(recipient).unwrap());
            let rule = SenderRule(credential.iter().map(|(text, _)| text.parse().unwrap()).collect());
            let usable = credential.is_some_and(|(_, usable)| usable);
            let facts = |_: &ReceiveConnector| CredentialFacts { user: "u", senders: &rule, usable };
            let query = Query {
                local: local.parse().unwrap(),
                source: source.parse().unwrap(),
                now_ms,
                tls,
                credential: credential.is_some().then_some(&facts as _),
                sender: &sender,
                recipients: std::slice::from_ref(&recipient),
            };
            let explained = explain(&table, &Corp, &query);
            match session(&table, &query, &recipient) {
                Ok(()) => prop_assert!(explained.accepted, "{explained:?}"),
                Err(reply) => {
                    prop_assert!(!explained.accepted, "{explained:?}");
                    prop_assert_eq!(explained.reply.to_string(), reply);
                }
            }
            let wins = explained.candidates.iter().find(|candidate| candidate.result == CandidateResult::Wins);
            prop_assert_eq!(wins.map(|c| (&c.connector.name, c.range)), explained.winner.as_ref().map(|w| (&w.connector.name, w.range)));
        }
    }
}
