//! Warns of what keeps a node from checking next hops: name servers without DNSSEC, MTA-STS policies that cannot be
//! read, and an empty trust store. Each counts only if a route needs it.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::route::{SendConnector, SendTls};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1::{MailFacts, MemberStatusReply};

use crate::risk_words::dane_is_off;

/// Warnings for `status`, one for all nodes with the same cause.
pub(crate) fn warnings(state: &ClusterState, answers: &[Option<MemberStatusReply>]) -> Vec<Warning> {
    let any_route = |needs: &dyn Fn(&SendConnector) -> bool| {
        state.routes.values().any(|found| found.value.enabled && needs(&found.value))
    };
    let reads_policies = |route: &SendConnector| route.mx && route.tls != SendTls::Off;
    let verifies = |route: &SendConnector| route.tls == SendTls::Verified || route.oauth().is_some();
    let mut warnings = Vec::new();
    if any_route(&|route| route.uses_dane(state.settings.dane)) {
        let found = by_cause(answers, |mail| &mail.without_dnssec);
        warnings.extend(found.iter().map(|(servers, nodes)| dane_is_off(nodes, servers)));
    }
    if any_route(&reads_policies) {
        let (condition, remedy) = match state.settings.https_proxy {
            Some(_) => ("", command!("posthousectl settings show https_proxy")),
            None => ("open port 443 for the nodes, or", command!("posthousectl settings set https_proxy=HOST:PORT")),
        };
        let found = by_cause(answers, |mail| &mail.unread_policy);
        warnings.extend(found.iter().map(|(why, nodes)| {
            let text = format!("{nodes} could not read an MTA-STS policy, so mail may leave without it");
            Warning::new(WarningKind::PolicyUnread, text).because(why).remedy(condition, remedy.clone())
        }));
    }
    if any_route(&|route| (verifies(route) || reads_policies(route)) && route.tls_ca_pem.is_empty()) {
        let found = by_cause(answers, |mail| if mail.lacks_authorities { "the trust store is empty" } else { "" });
        warnings.extend(found.iter().map(|(why, nodes)| {
            Warning::new(WarningKind::NoTrustStore, format!("{nodes} cannot verify public certificates"))
                .because(why)
                .remedy(
                    "install the package ca-certificates there, then",
                    command!("sudo systemctl restart posthouse-node"),
                )
        }));
    }
    warnings
}

/// Each cause that is not empty, with the names of the nodes that report it.
fn by_cause(answers: &[Option<MemberStatusReply>], cause: impl Fn(&MailFacts) -> &str) -> Vec<(&str, String)> {
    let mut nodes = BTreeMap::<&str, Vec<&str>>::new();
    for answer in answers.iter().flatten() {
        if let Some(cause) = answer.mail.as_ref().map(&cause).filter(|cause| !cause.is_empty()) {
            nodes.entry(cause).or_default().push(&answer.name);
        }
    }
    nodes.into_iter().map(|(cause, names)| (cause, names.join(", "))).collect()
}
