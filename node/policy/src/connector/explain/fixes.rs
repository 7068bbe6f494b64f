//! What would permit a message that `explain` has found to be refused. Sender and recipients may come from a device or a
//! log, so a command allows exactly these, and never a pattern.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use posthouse_smtp::mail::{ForwardPath, ReversePath};

use super::{Query, SMTP_PORT};
use crate::advice::{CommandLine, Remedy, command};
use crate::connector::binding::Binding;
use crate::connector::parameters::ReceiveConnector;
use crate::connector::permission::Reason;
use crate::connector::ranges::table::{Candidate, CandidateResult, ConnectorTable, Match};
use crate::connector::recipient_domain::RecipientDomainPattern;
use crate::connector::rights::{PermissionGroup, Principal, Right, effective_rights};
use crate::connector::sender::{SenderPattern, SenderRule};

/// Connectors that a suggestion names.
const RELAYS_SHOWN: usize = 5;

/// The remedies for a refusal. `connector` is the one that has refused, and `recipient` what it has refused.
pub(super) fn fixes(
    reason: Option<Reason>,
    connector: Option<&Arc<ReceiveConnector>>,
    recipient: Option<&ForwardPath>,
    candidates: &[Candidate],
    table: &ConnectorTable,
    query: &Query<'_>,
) -> Vec<Remedy> {
    let Some(connector) = connector else {
        return vec![match candidates.first().filter(|first| first.result == CandidateResult::Disabled) {
            Some(first) => Remedy::run("", command!("posthousectl connector enable", first.connector.name)),
            None => allowing(table, query),
        }];
    };
    let (source, domain) = (query.source, recipient.and_then(ForwardPath::domain));
    let exact = domain.filter(|domain| {
        !domain.is_literal() && matches!(domain.as_str().parse(), Ok(RecipientDomainPattern::Exact(_)))
    });
    let set = |option| command!("posthousectl connector set", connector.name).words(option);
    let switch_off = |option| vec![Remedy::run("", set(option).words("false"))];
    match reason {
        Some(Reason::Unconfigured) => vec![
            Remedy::run("if the cluster had a configuration before", command!("posthousectl status")),
            Remedy::run("if it is new", command!("posthousectl domain add DOMAIN")),
            allowing(table, query),
        ],
        Some(Reason::Alias) => vec![Remedy::run("remove one of these aliases", command!("posthousectl alias list"))],
        None if connector.offers_auth(true) => vec![Remedy::words("let the device use TLS before it logs in")],
        None => vec![Remedy::words("let the device log in on the submission port, 587 or 465")],
        Some(Reason::TlsRequired) => {
            vec![Remedy::words("let the device use STARTTLS"), Remedy::run("if it cannot", set("--require-tls false"))]
        }
        Some(Reason::RangeExpired) => Vec::from_iter(candidates.first().map(|first| {
            let add = command!("posthousectl allowlist add", connector.name, first.range, "--expires 90d");
            Remedy::run(format!("if {source} should still be allowed"), add)
        })),
        Some(Reason::CredentialUnusable) => vec![Remedy::run("", command!("posthousectl credential list"))],
        Some(Reason::NoSubmit(Principal::Anonymous)) => {
            let login = connector.offers_auth(true).then(|| Remedy::words("let the device log in with a credential"));
            login.into_iter().chain([allowing(table, query)]).chain(on_this_port(table, query)).collect()
        }
        Some(Reason::NoSubmit(Principal::Authenticated)) => {
            let groups = with_group(connector, PermissionGroup::ExchangeUsers);
            vec![Remedy::run("if credentials should submit here", set("--permission-groups").value(&groups))]
        }
        Some(Reason::SenderNeeds(_) | Reason::NullSenderOfCredential) => {
            let Some(credential) = query.credential.map(|facts| facts(connector)) else {
                let groups = with_group(connector, PermissionGroup::AnonymousUsers);
                return vec![Remedy::run("", set("--permission-groups").value(&groups))];
            };
            vec![with_sender(
                command!("posthousectl credential set", credential.user),
                credential.senders,
                query.sender,
            )]
        }
        Some(Reason::NotAllowedSender) => {
            vec![with_sender(command!("posthousectl connector set", connector.name), &connector.senders, query.sender)]
        }
        Some(Reason::NoRelay(_)) => {
            let own = exact
                .map(|domain| Remedy::run(format!("if {domain} is ours"), command!("posthousectl domain add", domain)));
            [allowing(table, query)].into_iter().chain(own).collect()
        }
        Some(Reason::RoutedLocalPart) => vec![allowing(table, query)],
        Some(Reason::DeniedDomain) => {
            let denied = connector.denied_recipient_domains.iter();
            let rest = list(denied.filter(|pattern| !domain.is_some_and(|domain| pattern.matches(domain))));
            vec![Remedy::run("take it out of the list", set("--denied-recipient-domains").value(&rest))]
        }
        Some(Reason::NotAllowedDomain) => Vec::from_iter(exact.map(|domain| {
            let listed = connector.allowed_recipient_domains.iter().map(ToString::to_string);
            Remedy::run("", set("--allowed-recipient-domains").value(&list(listed.chain([domain.to_string()]))))
        })),
        Some(Reason::RoutedPastList) => vec![Remedy::words("write to the recipient's own address")],
        Some(Reason::ReservedTopLevel) => switch_off("--reject-reserved-top-level-recipient-domains"),
        Some(Reason::ReservedSecondLevel) => switch_off("--reject-reserved-second-level-recipient-domains"),
        Some(Reason::SingleLabel) => switch_off("--reject-single-label-recipient-domains"),
        Some(
            Reason::MaySubmit(_)
            | Reason::OwnSender
            | Reason::SenderByRight(_)
            | Reason::NullSender
            | Reason::Postmaster
            | Reason::AcceptedDomain(_)
            | Reason::MayRelay(_),
        ) => Vec::new(),
    }
}

/// `set` with the present senders and one more, because the flag replaces the whole list.
fn with_sender(set: CommandLine, present: &SenderRule, sender: &ReversePath) -> Remedy {
    match sender {
        ReversePath::Null => {
            Remedy::words("give the device a sender: only a login for every sender may send without one")
        }
        ReversePath::Mailbox(sender) if SenderPattern::is_one_address(&sender.to_string()) => {
            Remedy::run("", set.option("--sender", &present.0).option("--sender", [sender]))
        }
        ReversePath::Mailbox(_) => {
            Remedy::words("give the device another sender: in a list of senders, this address could mean others")
        }
    }
}

/// If the device may send without a login on port 25, how its connector there gets the port that the device uses.
fn on_this_port(table: &ConnectorTable, query: &Query<'_>) -> Option<Remedy> {
    let (source, port) = (query.source, query.local.port());
    let listed = table.find(SocketAddr::new(query.local.ip(), SMTP_PORT), source, query.now_ms)?;
    let connector = &listed.connector;
    let may_submit = effective_rights(connector, Principal::Anonymous).contains(Right::Submit);
    let has_port = connector.bindings.iter().any(|binding| binding.port == port);
    if listed.expired || listed.range.is_all() || !may_submit || has_port {
        return None;
    }

    let added = connector.bindings.iter().map(|binding| Binding { port, ..*binding });
    let bindings: BTreeSet<Binding> = connector.bindings.iter().copied().chain(added).collect();
    let set = command!("posthousectl connector set", connector.name, "--bindings", list(bindings));
    Some(Remedy::run(format!("to leave the device as it is, give all clients of {} port {port}", connector.name), set))
}

/// Suggests how an anonymous client at the device's address could relay: through a relay connector on the same port, on
/// port 25, or through a new connector.
fn allowing(table: &ConnectorTable, query: &Query<'_>) -> Remedy {
    let (source, local) = (query.source, query.local);
    let why = format!("if {source} should relay");
    // At another connector, the device would lose its exception.
    if let Some(Match { connector, .. }) = table.find(local, source, query.now_ms)
        && connector.exceptions().next().is_some()
        && effective_rights(&connector, Principal::Anonymous).contains(Right::Submit)
    {
        let set = command!("posthousectl connector set", connector.name, "--relay external");
        return Remedy::run(format!("if all clients of {} should relay", connector.name), set);
    }
    let relay_at = |local| {
        // Skip connectors that would refuse the device for another reason.
        let fits = |connector: &&Arc<ReceiveConnector>| {
            connector.relays_anonymously()
                && (query.tls || !connector.require_tls)
                && connector.allowed_recipient_domains.is_empty()
                && connector.denied_recipient_domains.is_empty()
                && (connector.senders.0.is_empty() || connector.senders.allows(query.sender))
                // Nor does a device get an exception that it does not need.
                && connector.exceptions().next().is_none()
        };
        let relays = table.connectors().filter(fits).filter(|connector| table.ranges_apply(connector, local, source));
        relays.map(|connector| connector.name.clone()).collect::<Vec<_>>()
    };
    // One of several may be for a single device, so the administrator chooses.
    let through = |relays: &[String], port: &str| match relays {
        [] => None,
        [only] => Some(Remedy::run(format!("{why}{port}"), command!("posthousectl allowlist add", only, source))),
        many => {
            let some = many.iter().take(RELAYS_SHOWN).cloned().collect::<Vec<_>>().join(", ");
            let more = if many.len() > RELAYS_SHOWN { ", …" } else { "" };
            let add = command!("posthousectl allowlist add CONNECTOR", source);
            Some(Remedy::run(format!("{why}{port}, with the rights of {some}{more}"), add))
        }
    };
    if let Some(fix) = through(&relay_at(local), "") {
        return fix;
    }
    let there = SocketAddr::new(local.ip(), SMTP_PORT);
    let relays = |hit: Match| !hit.expired && hit.connector.relays_anonymously();
    if local != there && table.find(there, source, query.now_ms).is_some_and(relays) {
        return Remedy::words(format!("on port {SMTP_PORT} {source} may relay already, without logging in"));
    }
    let port = if local == there { String::new() } else { format!(", on port {SMTP_PORT}") };
    if let Some(fix) = through(&relay_at(there), &port) {
        return fix;
    }
    // If connectors are bound to this address, a new one must be too.
    let is_taken = table.bound_addresses(SMTP_PORT).any(|bound| bound == local.ip().to_canonical());
    let create = command!("posthousectl connector create relay").option("--bind", is_taken.then_some(there));
    Remedy::run(format!("{why}{port}"), create.option("--from", [source]).words("--relay external"))
}

/// The permission groups of a connector plus one, because the flag replaces the whole list.
fn with_group(connector: &ReceiveConnector, more: PermissionGroup) -> String {
    let known = connector.permission_groups.iter().copied().filter(|group| *group != PermissionGroup::None);
    list(known.chain([more]).collect::<BTreeSet<_>>())
}

/// The value of a flag that takes a list.
fn list(values: impl IntoIterator<Item = impl ToString>) -> String {
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(",")
}
