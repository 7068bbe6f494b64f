//! What the index stores for each message.

use std::net::IpAddr;
use std::sync::Arc;

use posthouse_policy::route::{MessageFacts, QueueAction, RuledMessage, SendConnector, SmartHost};
use posthouse_smtp::mail::{Domain, ReversePath};
use posthouse_storage::spool::{CopyMark, RecipientsDigest, Redirect};

use super::FindRoute;
use super::interner::Interner;
use crate::queue::MessageState;
use crate::queue::scheduling::destinations::DestinationId;
use crate::queue::scheduling::failure_watch::MailScope;

#[derive(Debug)]
pub(super) struct IndexEntry {
    pub(super) size: u64,
    /// Number of its [`Origin`].
    pub(super) origin: u32,
    /// Held by an administrator or a quota.
    pub(super) held: bool,
    /// Whether another node may have a copy.
    pub(super) copy: CopyMark,
    pub(super) parts: Vec<DomainPart>,
}

/// The recipients of a message in one domain.
#[derive(Clone, Copy, Debug)]
pub(super) struct DomainPart {
    pub(super) due_ms: i64,
    pub(super) domain: u32,
    pub(super) destination: DestinationId,
    pub(super) recipients: RecipientsDigest,
    pub(super) state: MessageState,
    /// Waits because no next hop could be reached.
    pub(super) unreached: bool,
    /// A delay check has seen it ready before it expired, and no attempt has begun since.
    pub(super) seen_waiting: bool,
    /// The sender has not had a delay notification.
    pub(super) delay_notice_pending: bool,
    /// Its route changed during an attempt, it became a probe, or it has another way: it is due when the attempt ends.
    pub(super) rerouted: bool,
}

/// Where a message came from: routes and rules are chosen by it. Messages with the same origin share one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Origin {
    pub(super) sender: ReversePath,
    /// The sender that the device gave, where the connector rewrote it.
    pub(super) original_sender: Option<ReversePath>,
    /// The sender by the rewrites of today, if the message may have been stored under other rewrites.
    pub(super) sender_today: Option<ReversePath>,
    pub(super) connector: String,
    pub(super) source: IpAddr,
    pub(super) user: Option<String>,
    pub(super) redirect: Option<Redirect>,
    /// A search for a recipient must read the record, whatever domains the message waits for.
    pub(super) has_other_domains: bool,
}

impl IndexEntry {
    /// The foremost state of its parts: active before ready, retry and held.
    pub(super) fn state(&self) -> MessageState {
        self.parts.iter().map(|part| part.state).min().unwrap_or(MessageState::Retry)
    }

    /// What the smart host of `destination` is sent.
    pub(super) fn scope(&self, destination: DestinationId, origin: &Origin, domains: &Interner<Domain>) -> MailScope {
        let parts = || self.parts.iter().filter(|part| part.destination == destination);
        let recipients = parts().map(|part| part.recipients).fold(RecipientsDigest::default(), RecipientsDigest::and);
        let domains = parts().filter_map(|part| domains.get(part.domain)).map(|domain| &**domain);
        MailScope::of(origin.source, origin.leaves_as(), domains, recipients)
    }
}

impl DomainPart {
    /// Its destination, while it is queued there or being delivered.
    pub(super) fn destination_in_use(&self) -> Option<DestinationId> {
        matches!(self.state, MessageState::Ready | MessageState::Active).then_some(self.destination)
    }
}

impl Origin {
    /// What queue rules are matched against.
    pub(super) fn ruled<'a>(&'a self, domain: &'a Domain) -> RuledMessage<'a> {
        let Self { sender, original_sender, connector, source, user, .. } = self;
        let original_sender = original_sender.as_ref();
        RuledMessage { domain, sender, original_sender, connector, source: *source, user: user.as_deref() }
    }

    /// The sender that routes and next hops see.
    pub(super) fn leaves_as(&self) -> &ReversePath {
        self.sender_today.as_ref().unwrap_or(&self.sender)
    }

    /// The next hop to which an administrator redirected this message for `domain`.
    fn redirected(&self, domain: &Domain) -> Option<&str> {
        self.redirect.as_ref().and_then(|redirect| redirect.next_hop_of(domain))
    }

    /// The route to `domain`: an administrator's redirect, else what `find` returns.
    pub(super) fn route(&self, domain: &Domain, find: FindRoute<'_>) -> Option<Arc<SendConnector>> {
        let found = find(MessageFacts { domain, sender: self.leaves_as(), connector: &self.connector });
        match self.redirected(domain) {
            None => found,
            // No route if the redirect is unreadable: the configured one is the one that the administrator rejected.
            Some(to) => {
                let host: SmartHost = to.parse().ok()?;
                Some(Arc::new(SendConnector::redirected(found.as_deref(), host)))
            }
        }
    }

    /// The route to `domain` under a queue rule. A redirect of this very message outranks that of a rule.
    pub(super) fn route_under(
        &self,
        rule: Option<&QueueAction>,
        domain: &Domain,
        find: FindRoute<'_>,
    ) -> Option<Arc<SendConnector>> {
        let route = self.route(domain, find);
        match rule {
            Some(QueueAction::Redirect(host)) if self.redirected(domain).is_none() => {
                Some(Arc::new(SendConnector::redirected(route.as_deref(), host.clone())))
            }
            _ => route,
        }
    }
}
