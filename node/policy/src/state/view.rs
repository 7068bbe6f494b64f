//! The immutable view of the state that the data path reads: the state and the lookup tables built from it after each
//! change.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use posthouse_smtp::mail::{Domain, Mailbox};

use super::changes::connectors::{
    connector_without_postmaster, has_certificate, missing_certificates, own_addresses_that_relay,
    refuse_addresses_that_relay,
};
use super::{AcceptedDomain, ClusterState, Refusal, Versioned};
use crate::address::{MapKind, RuleTable};
use crate::advice::{Warning, WarningKind, command};
use crate::connector::{AllowlistRange, ConnectorTable, DomainKind, Domains, ReceiveConnector, is_our_postmaster};
use crate::route::{MessageFacts, QueueAction, QueueRule, RouteTable, RuledMessage, SendConnector};

/// How old this node's copy of the state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateAge {
    /// Time since a quorum confirmed it; [`Duration::MAX`] if none has since this process started.
    pub confirmed_ago: Duration,
    /// Like `confirmed_ago`, but if that is unknown, the time since this process started without a confirmation.
    pub at_least: Duration,
    /// Whether this process was paused or had no leader until just now, so that a confirmation is expected soon.
    pub is_waking: bool,
}

/// The state at one revision with its lookup tables. Only the Raft module publishes it.
#[derive(Debug)]
pub struct StateView {
    /// Log index of the last change applied.
    pub revision: u64,
    /// The objects.
    pub state: ClusterState,
    /// Selects the receive connector of a connection.
    pub table: Arc<ConnectorTable>,
    /// Selects the route of a message.
    pub routes: Arc<RouteTable>,
}

impl StateView {
    /// Builds the view of `state`. Tables of `previous` are reused if their objects did not change.
    #[must_use]
    pub fn build(state: ClusterState, revision: u64, previous: Option<&Self>) -> Self {
        let table = match previous {
            Some(old)
                if Arc::ptr_eq(&old.state.connectors, &state.connectors)
                    && Arc::ptr_eq(&old.state.allowlist, &state.allowlist) =>
            {
                Arc::clone(&old.table)
            }
            _ => Arc::new(build_table(&state)),
        };
        let routes = match previous {
            Some(old) if Arc::ptr_eq(&old.state.routes, &state.routes) => Arc::clone(&old.routes),
            _ => Arc::new(RouteTable::build(state.routes.values().map(|route| Arc::clone(&route.value)))),
        };
        Self { revision, state, table, routes }
    }
}

impl ClusterState {
    /// The refusal if the front `name` may not connect to nodes from `addresses`.
    #[must_use]
    pub fn refusal_of_front(&self, name: &str, addresses: &[IpAddr]) -> Option<Refusal> {
        refuse_addresses_that_relay(self, addresses, &format!("front {name}")).err()
    }

    /// Warnings about the cluster's own addresses that may relay anonymously: overridden on record, or older than the
    /// connector.
    #[must_use]
    pub fn own_addresses_that_relay(&self, now_ms: i64) -> Vec<Warning> {
        own_addresses_that_relay(self, now_ms)
    }

    /// The mailbox that gets mail to `postmaster`, if it is set. A postmaster address at a node's or connector's own
    /// name does not count, because that mail would loop.
    #[must_use]
    pub fn postmaster(&self) -> Option<&Mailbox> {
        self.settings.postmaster.as_ref().filter(|reader| !is_our_postmaster(reader, self))
    }

    /// The domain of senders such as `<root>`: the connector's, or that of the postmaster.
    #[must_use]
    pub fn default_domain<'a>(&'a self, connector: &'a ReceiveConnector) -> Option<&'a str> {
        connector.default_domain.as_deref().or_else(|| Some(self.settings.postmaster.as_ref()?.domain().as_str()))
    }

    /// Warns if no mailbox is set for mail to `postmaster` (RFC 5321 §4.5.1).
    #[must_use]
    pub fn postmaster_warning(&self) -> Option<Warning> {
        let connector = connector_without_postmaster(self)?;
        let text =
            format!("no postmaster address is set; mail to postmaster on connector \"{connector}\" stays queued");
        Some(
            Warning::new(WarningKind::NoPostmaster, text)
                .remedy("", command!("posthousectl settings set postmaster=ADDRESS")),
        )
    }

    /// Warnings about connectors that offer no TLS and routes whose messages wait, because their certificate is
    /// missing.
    pub fn missing_certificates(&self) -> impl Iterator<Item = Warning> {
        missing_certificates(self).into_iter()
    }

    /// Whether the certificate that `connector` names exists, or any if it names none.
    #[must_use]
    pub fn has_certificate(&self, connector: &ReceiveConnector) -> bool {
        has_certificate(self, connector)
    }

    /// Finds the accepted domain that covers `domain`: the exact name first, then the closest parent with subdomains.
    #[must_use]
    pub fn accepted_domain(&self, domain: &Domain) -> Option<&AcceptedDomain> {
        let name = domain.as_str();
        if let Some(Versioned { value, .. }) = self.domains.get(name) {
            return Some(value);
        }
        let mut rest = name;
        while let Some((_, parent)) = rest.split_once('.') {
            if let Some(Versioned { value, .. }) = self.domains.get(parent)
                && value.with_subdomains
            {
                return Some(value);
            }
            rest = parent;
        }
        None
    }
}

impl StateView {
    /// The route of a new message, unless a queue rule sends some messages elsewhere.
    #[must_use]
    pub fn certain_route(&self, message: MessageFacts<'_>) -> Option<&Arc<SendConnector>> {
        self.routes.find(message).filter(|_| !self.has_redirects())
    }

    /// Whether a queue rule sends messages to another next hop than that of their route.
    #[must_use]
    pub fn has_redirects(&self) -> bool {
        self.state.queue_rules.values().any(|rule| matches!(rule.value.action, QueueAction::Redirect(_)))
    }

    /// The queue rule that refuses a new message, if the newest matching rule does.
    #[must_use]
    pub fn refusing_rule(&self, message: &RuledMessage<'_>, now_ms: i64) -> Option<&QueueRule> {
        let rules = self.state.queue_rules.values().rev().map(|found| &*found.value);
        let mut rules = rules.filter(|rule| now_ms < rule.expires_at_ms);
        rules.find(|rule| rule.filter.means(message)).filter(|rule| rule.action == QueueAction::Reject)
    }
}

impl Domains for ClusterState {
    fn accepted(&self, domain: &Domain) -> Option<DomainKind> {
        self.accepted_domain(domain).map(|found| found.kind)
    }

    fn is_own_host_name(&self, domain: &Domain) -> bool {
        let name = domain.as_str();
        !self.domains.contains_key(name) && self.is_own_name(name)
    }

    fn address_rules(&self, kind: MapKind) -> Option<&dyn RuleTable> {
        let rules = &**self.rules_of(kind);
        if rules.is_empty() { None } else { Some(rules) }
    }

    fn ignores_tags(&self) -> bool {
        self.settings.plus_addressing
    }

    fn defers_all_mail(&self) -> bool {
        self.is_unconfigured()
    }
}

impl Domains for StateView {
    fn accepted(&self, domain: &Domain) -> Option<DomainKind> {
        self.state.accepted(domain)
    }

    fn is_own_host_name(&self, domain: &Domain) -> bool {
        self.state.is_own_host_name(domain)
    }

    fn address_rules(&self, kind: MapKind) -> Option<&dyn RuleTable> {
        self.state.address_rules(kind)
    }

    fn ignores_tags(&self) -> bool {
        self.state.ignores_tags()
    }

    fn defers_all_mail(&self) -> bool {
        self.state.defers_all_mail()
    }
}

fn build_table(state: &ClusterState) -> ConnectorTable {
    let with_ranges: Vec<_> = state
        .connectors
        .values()
        .map(|connector| {
            let ranges: Vec<AllowlistRange> = state
                .ranges_of(&connector.value.name)
                .map(|entry| AllowlistRange { range: entry.range, expires_at_ms: entry.expires_at_ms })
                .collect();
            (Arc::clone(&connector.value), ranges)
        })
        .collect();
    ConnectorTable::build(with_ranges)
}
