//! The relay decision. Sessions and `explain` call the same functions, so that they cannot disagree.
//!
//! Rights, principals and replies are those of Exchange. Additional rules:
//!
//! * A credential may send from its own senders, which replace a mailbox's addresses. For other senders it needs the
//!   same rights as an anonymous client: `accept_authoritative_domain_sender` for authoritative domains,
//!   `accept_any_sender` for all others.
//! * Anonymous clients may use the null reverse-path (RFC 5321 §4.5.5: reports must get in). A credential may only if
//!   its senders include `*` or it has `accept_any_sender`.
//! * A client whose range has expired may do what an address without that range may, and never relays by its address.
//! * A credential that was disabled, expired or deleted during the session has no rights.
//! * `RCPT` checks the sender again, because rights may have changed since `MAIL`.
//! * `RCPT TO:<Postmaster>` is always accepted (RFC 5321 §4.5.1), and so is the postmaster of a node's or connector's
//!   own name, because people reply to reports. If the connector's `default_domain` is an accepted domain, both mean
//!   its postmaster, and the decision about that address applies.
//! * The connector's lists of senders and recipient domains only restrict: they apply last, to what would be accepted,
//!   and to clients with and without a login. The list of senders says nothing about the null reverse-path.

use std::borrow::Cow;
use std::fmt;

use posthouse_smtp::mail::{Domain, ForwardPath, Mailbox, Reply, ReversePath, reply};
use serde::{Deserialize, Serialize};

use super::parameters::ReceiveConnector;
use super::reserved::{Unroutable, unroutable};
use super::rights::{Principal, Right, Rights, effective_rights};
use super::sender::SenderRule;
use crate::address::{MapKind, RuleTable};

/// The type of an accepted domain, as in Exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DomainKind {
    /// All mailboxes are in this organisation.
    Authoritative,
    /// Shared with another system inside the organisation.
    InternalRelay,
    /// Belongs to another organisation, for which we relay.
    ExternalRelay,
}

super::rights::words!(DomainKind, "an accepted domain type", "", {
    Authoritative => "authoritative",
    InternalRelay => "internal_relay" | "internal",
    ExternalRelay => "external_relay" | "external" | "relay",
});

/// Access to the accepted domains.
pub trait Domains {
    /// The type of `domain`, or `None` if it is not accepted.
    fn accepted(&self, domain: &Domain) -> Option<DomainKind>;

    /// Whether `domain` is a node's or connector's own name and not an accepted domain itself. Only the postmaster
    /// reads mail there.
    fn is_own_host_name(&self, _domain: &Domain) -> bool {
        false
    }

    /// The aliases or rewrites; `None` if there are none.
    fn address_rules(&self, _kind: MapKind) -> Option<&dyn RuleTable> {
        None
    }

    /// The setting `plus_addressing`.
    fn ignores_tags(&self) -> bool {
        false
    }

    /// Whether the cluster was never configured, so that a refusal would be no administrator's decision.
    fn defers_all_mail(&self) -> bool {
        false
    }
}

/// The facts about a credential that a decision needs.
#[derive(Clone, Copy, Debug)]
pub struct CredentialFacts<'a> {
    pub user: &'a str,
    /// The senders it may use.
    pub senders: &'a SenderRule,
    /// Whether it may be used here and now: not disabled, expired, deleted, or limited to other connectors or
    /// addresses.
    pub usable: bool,
}

/// What the range that matches a client is worth.
#[derive(Clone, Copy, Debug, Default)]
pub enum Standing<'a> {
    /// The client has the rights of the range's connector.
    #[default]
    Listed,
    /// The range has expired. Its connector still serves the client, with the rights and recipient domains of the
    /// connector that has the next wider range; `None`: there is none.
    Expired(Option<&'a ReceiveConnector>),
}

/// The client of a session.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// The connector that accepted the connection.
    pub connector: &'a ReceiveConnector,
    pub standing: Standing<'a>,
    pub tls: bool,
    /// The credential, after a login.
    pub credential: Option<CredentialFacts<'a>>,
}

/// The decision: permit, or deny with a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Permit,
    Deny(Reply),
}

/// A step of a decision. The last one decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The cluster formed by itself, and was never configured.
    Unconfigured,
    /// The connector requires TLS and the connection has none.
    TlsRequired,
    /// The matching range has expired.
    RangeExpired,
    /// The credential is disabled, expired, deleted, or not allowed on this connector or from this address.
    CredentialUnusable,
    /// The principal has no right to submit.
    NoSubmit(Principal),
    /// The principal may submit.
    MaySubmit(Principal),
    /// The sender is one of the credential's own.
    OwnSender,
    /// A right covers the sender.
    SenderByRight(Right),
    /// An anonymous client used the null reverse-path.
    NullSender,
    /// The sender would need this right.
    SenderNeeds(Right),
    /// The connector has a list of senders, and it does not include the sender.
    NotAllowedSender,
    /// A credential may not use the null reverse-path.
    NullSenderOfCredential,
    /// `Postmaster` without a domain, or at a node's or connector's own name.
    Postmaster,
    /// A reserved top-level domain.
    ReservedTopLevel,
    /// A reserved second-level domain.
    ReservedSecondLevel,
    /// A domain of one label.
    SingleLabel,
    /// The domain is in `denied_recipient_domains`.
    DeniedDomain,
    /// `allowed_recipient_domains` is set and does not include the domain.
    NotAllowedDomain,
    /// The connector has a recipient-domain list, and the local part contains a route that could bypass it.
    RoutedPastList,
    /// The recipient's domain is accepted.
    AcceptedDomain(DomainKind),
    /// The domain is accepted, but the local part contains a route (`user%other`, `other!user`, `"user@other"`).
    RoutedLocalPart,
    /// The domain is not accepted, but the principal may relay.
    MayRelay(Principal),
    /// The domain is not accepted, and the principal may not relay.
    NoRelay(Principal),
    /// The aliases of the recipient have no end.
    Alias,
}

/// The reasons of a decision in order, stored inline because decisions are made for each command.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reasons {
    list: [Option<Reason>; REASONS_MAX],
}

/// Submit, sender, recipient.
const REASONS_MAX: usize = 3;

/// A verdict with its reasons.
#[derive(Clone, Debug)]
pub struct Decision {
    pub verdict: Verdict,
    pub reasons: Reasons,
}

impl<'a> CredentialFacts<'a> {
    /// A deleted credential.
    #[must_use]
    pub const fn gone(user: &'a str) -> Self {
        Self { user, senders: SenderRule::NONE, usable: false }
    }

    /// The facts for a client of `connector`, where `facts` looks them up for one connector. Behind an expired range a
    /// login gets the next connector's rights, and must be usable there, too.
    #[must_use]
    pub fn behind(
        connector: &ReceiveConnector,
        standing: Standing<'_>,
        facts: impl Fn(&ReceiveConnector) -> Self,
    ) -> Self {
        let next = if let Standing::Expired(next) = standing { next } else { None };
        let known = facts(connector);
        Self { usable: known.usable && next.is_none_or(|next| facts(next).usable), ..known }
    }
}

impl Client<'_> {
    #[must_use]
    pub fn principal(&self) -> Principal {
        if self.credential.is_some() { Principal::Authenticated } else { Principal::Anonymous }
    }

    /// The current rights of the session.
    #[must_use]
    pub fn rights(&self) -> Rights {
        if self.credential.is_some_and(|credential| !credential.usable) {
            return Rights::NONE;
        }
        self.rights_of(self.principal())
    }

    fn rights_of(&self, principal: Principal) -> Rights {
        let rights = match self.standing {
            Standing::Listed => return effective_rights(self.connector, principal),
            Standing::Expired(None) => return Rights::NONE,
            Standing::Expired(Some(next)) if next.require_tls && !self.tls => return Rights::NONE,
            Standing::Expired(Some(next)) => effective_rights(next, principal),
        };
        match principal {
            Principal::Anonymous => rights.without(Right::AcceptAnyRecipient),
            // A login proves more than an address.
            Principal::Authenticated => rights,
        }
    }

    fn range_expired(&self) -> bool {
        matches!(self.standing, Standing::Expired(_))
    }

    /// The connectors whose requirements apply: besides its own, the one whose rights the client has.
    fn connectors(&self) -> impl Iterator<Item = &ReceiveConnector> {
        let next = match self.standing {
            Standing::Listed => None,
            Standing::Expired(next) => next,
        };
        std::iter::once(self.connector).chain(next)
    }

    /// The first check of each decision: may this session submit at all?
    fn submit(&self, rights: Rights) -> Result<Reason, (Reason, Reply)> {
        if self.connector.require_tls && !self.tls {
            return Err((Reason::TlsRequired, reply::starttls_required()));
        }
        let refusal = if self.credential.is_some_and(|credential| !credential.usable) {
            Reason::CredentialUnusable
        } else if rights.contains(Right::Submit) {
            return Ok(Reason::MaySubmit(self.principal()));
        } else if self.range_expired() {
            Reason::RangeExpired
        } else {
            Reason::NoSubmit(self.principal())
        };
        Err((refusal, reply::not_authenticated_to_send_anonymous()))
    }

    /// Whether a connector's list of senders applies to the client.
    #[must_use]
    pub fn has_sender_list(&self) -> bool {
        self.connectors().any(|connector| !connector.senders.0.is_empty())
    }

    fn sender(&self, rights: Rights, path: &ReversePath, domains: &dyn Domains) -> Result<Reason, (Reason, Reply)> {
        let reason = self.sender_by_rights(rights, path, domains)?;
        let refuses = |connector: &ReceiveConnector| !connector.senders.0.is_empty() && !connector.senders.allows(path);
        if !path.is_null() && self.connectors().any(refuses) {
            return Err((Reason::NotAllowedSender, reply::cannot_send_as()));
        }
        Ok(reason)
    }

    fn sender_by_rights(
        &self,
        rights: Rights,
        path: &ReversePath,
        domains: &dyn Domains,
    ) -> Result<Reason, (Reason, Reply)> {
        if self.credential.is_some_and(|credential| credential.senders.allows(path)) {
            return Ok(Reason::OwnSender);
        }
        let Some(mailbox) = path.mailbox() else {
            return match (self.credential, rights.contains(Right::AcceptAnySender)) {
                (None, _) => Ok(Reason::NullSender),
                (Some(_), true) => Ok(Reason::SenderByRight(Right::AcceptAnySender)),
                (Some(_), false) => Err((Reason::NullSenderOfCredential, reply::cannot_send_as())),
            };
        };
        let needed = match domains.accepted(mailbox.domain()) {
            Some(DomainKind::Authoritative) => Right::AcceptAuthoritativeDomainSender,
            Some(DomainKind::InternalRelay | DomainKind::ExternalRelay) | None => Right::AcceptAnySender,
        };
        if rights.contains(needed) {
            Ok(Reason::SenderByRight(needed))
        } else {
            Err((Reason::SenderNeeds(needed), reply::cannot_send_as()))
        }
    }

    /// Applies a connector's recipient-domain lists.
    fn listed(connector: &ReceiveConnector, mailbox: &Mailbox) -> Result<(), (Reason, Reply)> {
        let ReceiveConnector { allowed_recipient_domains: allowed, denied_recipient_domains: denied, .. } = connector;
        if allowed.is_empty() && denied.is_empty() {
            return Ok(());
        }
        let domain = mailbox.domain();
        let reason = if denied.iter().any(|pattern| pattern.matches(domain)) {
            Reason::DeniedDomain
        } else if !allowed.is_empty() && !allowed.iter().any(|pattern| pattern.matches(domain)) {
            Reason::NotAllowedDomain
        } else if is_routed(mailbox.local_part()) {
            // `user%denied.example@allowed.example`: we do not interpret the local part, but the next system might.
            Reason::RoutedPastList
        } else {
            return Ok(());
        };
        Err((reason, reply::recipient_domain_not_allowed()))
    }

    /// The refusal of an alias's result by the recipient-domain lists, or else `permitted`.
    pub(super) fn decide_listed(&self, mailbox: &Mailbox, permitted: &Decision) -> Decision {
        match self.connectors().try_for_each(|connector| Self::listed(connector, mailbox)) {
            Ok(()) => permitted.clone(),
            Err(refusal) => Decision::of([Some(&|| Err(refusal.clone())), None, None]),
        }
    }

    /// Whether the allowed and denied recipient domains of a connector admit a mailbox.
    #[must_use]
    pub fn is_listed(connector: &ReceiveConnector, mailbox: &Mailbox) -> bool {
        Self::listed(connector, mailbox).is_ok()
    }

    fn recipient(&self, rights: Rights, path: &ForwardPath, domains: &dyn Domains) -> Result<Reason, (Reason, Reply)> {
        let Some(mailbox) = path.mailbox() else {
            return Ok(Reason::Postmaster);
        };
        let domain = mailbox.domain();
        match unroutable(self.connector, domain) {
            Some(Unroutable::ReservedTopLevel) => {
                return Err((Reason::ReservedTopLevel, reply::reserved_top_level_domain()));
            }
            Some(Unroutable::ReservedSecondLevel) => {
                return Err((Reason::ReservedSecondLevel, reply::reserved_second_level_domain()));
            }
            Some(Unroutable::SingleLabel) => {
                return Err((Reason::SingleLabel, reply::single_label_domain()));
            }
            None => {}
        }
        // An address literal is never an accepted domain.
        let accepted = if domain.is_literal() { None } else { domains.accepted(domain) };
        let relays = rights.contains(Right::AcceptAnyRecipient);
        let reason = match accepted {
            // We do not interpret the local part, but the next system might, and then we would have relayed.
            Some(_) if !relays && is_routed(mailbox.local_part()) => {
                return Err((Reason::RoutedLocalPart, reply::unable_to_relay()));
            }
            Some(kind) => Reason::AcceptedDomain(kind),
            None if relays => Reason::MayRelay(self.principal()),
            None if self.range_expired() && self.connector.relays_anonymously() => {
                return Err((Reason::RangeExpired, reply::unable_to_relay()));
            }
            None => return Err((Reason::NoRelay(self.principal()), reply::unable_to_relay())),
        };
        self.connectors().try_for_each(|connector| Self::listed(connector, mailbox)).map(|()| reason)
    }
}

/// Whether a local part contains another address: percent hack, bang path or quoted address.
fn is_routed(local_part: &str) -> bool {
    local_part.contains(['%', '!', '@'])
}

/// Decides about a login with the right password: whether credentials may submit on this connector.
#[must_use]
pub fn decide_auth(client: &Client<'_>) -> Decision {
    let mut reasons = Reasons::default();
    let rights = client.rights_of(Principal::Authenticated);
    let refusal = if client.credential.is_some_and(|credential| !credential.usable) {
        Reason::CredentialUnusable
    } else if rights.contains(Right::Submit) {
        reasons.push(Reason::MaySubmit(Principal::Authenticated));
        return Decision { verdict: Verdict::Permit, reasons };
    } else if client.range_expired() {
        Reason::RangeExpired
    } else {
        Reason::NoSubmit(Principal::Authenticated)
    };
    reasons.push(refusal);
    Decision { verdict: Verdict::Deny(reply::authentication_unsuccessful()), reasons }
}

/// Decides about `MAIL FROM`.
#[must_use]
pub fn decide_mail(client: &Client<'_>, reverse_path: &ReversePath, domains: &dyn Domains) -> Decision {
    if domains.defers_all_mail() {
        return Decision::of([Some(&|| Err((Reason::Unconfigured, reply::not_configured()))), None, None]);
    }
    let rights = client.rights();
    Decision::of([Some(&|| client.submit(rights)), Some(&|| client.sender(rights, reverse_path, domains)), None])
}

/// Whether `mailbox` is the postmaster of a node's or connector's own name. It is treated like `postmaster` without a
/// domain.
#[must_use]
pub fn is_our_postmaster(mailbox: &Mailbox, domains: &dyn Domains) -> bool {
    mailbox.local_part().eq_ignore_ascii_case("postmaster") && domains.is_own_host_name(mailbox.domain())
}

/// The actual recipient: `postmaster` without a domain means the postmaster of the connector's `default_domain`. This
/// applies only if that domain is accepted; otherwise any client could relay to that address. Other recipients are
/// returned unchanged.
#[must_use]
pub fn addressee<'a>(
    connector: &ReceiveConnector,
    forward_path: &'a ForwardPath,
    domains: &dyn Domains,
) -> Cow<'a, ForwardPath> {
    if forward_path.mailbox().is_some_and(|mailbox| !is_our_postmaster(mailbox, domains)) {
        return Cow::Borrowed(forward_path);
    }
    let postmaster = connector.default_postmaster();
    let postmaster = postmaster.filter(|mailbox| domains.accepted(mailbox.domain()).is_some());
    Cow::Owned(postmaster.map_or(ForwardPath::Postmaster, ForwardPath::Mailbox))
}

/// Decides about one `RCPT TO` of a mail transaction that began with `reverse_path`.
#[must_use]
pub fn decide_rcpt(
    client: &Client<'_>,
    reverse_path: &ReversePath,
    forward_path: &ForwardPath,
    domains: &dyn Domains,
) -> Decision {
    let rights = client.rights();
    let forward_path = &*addressee(client.connector, forward_path, domains);
    if matches!(forward_path, ForwardPath::Postmaster) {
        return Decision::of([Some(&|| Ok(Reason::Postmaster)), None, None]);
    }
    Decision::of([
        Some(&|| client.submit(rights)),
        Some(&|| client.sender(rights, reverse_path, domains)),
        Some(&|| client.recipient(rights, forward_path, domains)),
    ])
}

type Check<'a> = &'a dyn Fn() -> Result<Reason, (Reason, Reply)>;

impl Decision {
    /// Runs the checks in order until one denies.
    fn of(checks: [Option<Check<'_>>; REASONS_MAX]) -> Self {
        let mut reasons = Reasons::default();
        for check in checks.into_iter().flatten() {
            match check() {
                Ok(reason) => reasons.push(reason),
                Err((reason, reply)) => {
                    reasons.push(reason);
                    return Self { verdict: Verdict::Deny(reply), reasons };
                }
            }
        }
        Self { verdict: Verdict::Permit, reasons }
    }

    #[must_use]
    pub fn is_permitted(&self) -> bool {
        self.verdict == Verdict::Permit
    }

    /// The deciding reason.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        self.reasons.iter().last()
    }
}

impl Reasons {
    fn push(&mut self, reason: Reason) {
        if let Some(free) = self.list.iter_mut().find(|place| place.is_none()) {
            *free = Some(reason);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Reason> {
        self.list.into_iter().flatten()
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = |principal: Principal| match principal {
            Principal::Anonymous => "anonymous clients",
            Principal::Authenticated => "credentials",
        };
        match *self {
            Self::Unconfigured => f.write_str("the cluster has no domain, relay right or login yet"),
            Self::TlsRequired => f.write_str("the connector requires TLS and the connection has none"),
            Self::RangeExpired => {
                f.write_str("the matching range has expired, so the address has the rights of one that is not listed")
            }
            Self::CredentialUnusable => f.write_str("the credential is disabled, expired, deleted or not allowed here"),
            Self::NoSubmit(principal) => write!(f, "{} may not submit on this connector", who(principal)),
            Self::MaySubmit(principal) => write!(f, "{} may submit on this connector", who(principal)),
            Self::OwnSender => f.write_str("the sender is one of the credential's own"),
            Self::SenderByRight(Right::AcceptAnySender) => f.write_str("any sender is allowed"),
            Self::SenderByRight(right) => write!(f, "the sender is allowed by {right}"),
            Self::NullSender => f.write_str("the null reverse-path is allowed"),
            Self::SenderNeeds(right) => write!(f, "the sender is not allowed; it needs the right {right}"),
            Self::NotAllowedSender => f.write_str("the connector's allowed senders do not include this sender"),
            Self::NullSenderOfCredential => f.write_str("the credential may not use the null reverse-path"),
            Self::Alias => f.write_str("the aliases of the recipient have no end"),
            Self::Postmaster => f.write_str("postmaster is always accepted"),
            Self::ReservedTopLevel => f.write_str("the connector rejects reserved top-level domains"),
            Self::ReservedSecondLevel => f.write_str("the connector rejects reserved second-level domains"),
            Self::SingleLabel => f.write_str("the connector rejects single-label domains"),
            Self::DeniedDomain => f.write_str("the connector denies this recipient domain"),
            Self::NotAllowedDomain => f.write_str("the connector's allowed recipient domains do not include this one"),
            Self::RoutedPastList => {
                f.write_str("the local part contains a route that could bypass the connector's recipient domains")
            }
            Self::AcceptedDomain(kind) => write!(f, "the domain is accepted ({kind})"),
            Self::RoutedLocalPart => {
                f.write_str("the local part contains a route to another address, which needs the right to relay")
            }
            Self::MayRelay(principal) => write!(f, "{} may relay externally on this connector", who(principal)),
            Self::NoRelay(principal) => {
                write!(f, "the domain is not accepted and {} may not relay externally here", who(principal))
            }
        }
    }
}

#[cfg(test)]
mod tests;
