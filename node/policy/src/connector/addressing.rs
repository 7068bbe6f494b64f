//! The addresses with which a message goes on: recipients after aliases, the sender after rewrites. Sessions, pickup
//! folders and `explain` call the same functions.
//!
//! An alias gives no right to relay. A result is accepted if the client may send to it. It is also accepted if the
//! client may send to the original and an administrator has chosen the result. That is decided for each recipient, so
//! no later change of domains or connectors can open an alias.

use posthouse_smtp::mail::header_fields::values_of;
use posthouse_smtp::mail::rewrite::{author_addresses, rewrite_from};
use posthouse_smtp::mail::{ForwardPath, Mailbox, ReversePath};

use super::ReceiveConnector;
use super::permission::{Client, Decision, Domains, Reason, Verdict, addressee, decide_rcpt};
use crate::address::{AddressMap, Expansion, ExpansionError, LOCALHOST, MapKind, Rewritten};

/// What becomes of one recipient.
#[derive(Clone, Debug)]
pub struct Addressed {
    pub decision: Decision,
    /// The recipient; after a refusal, the address that was refused.
    pub path: ForwardPath,
    /// What replaces the recipient, if it has an alias.
    pub expansion: Option<Expansion>,
    /// Why its aliases cannot be used.
    pub error: Option<ExpansionError>,
}

impl Addressed {
    /// The addresses that replace the recipient; none if it has no alias.
    pub fn results(&self) -> impl Iterator<Item = &Mailbox> {
        self.expansion.iter().flat_map(|expansion| &expansion.results).map(|result| &result.mailbox)
    }

    /// The recipients that are stored.
    #[must_use]
    pub fn paths(&self) -> Vec<ForwardPath> {
        match &self.expansion {
            Some(_) => self.results().cloned().map(ForwardPath::Mailbox).collect(),
            None => vec![self.path.clone()],
        }
    }
}

fn with_map<T>(
    kind: MapKind,
    connector: &str,
    domains: &dyn Domains,
    work: impl FnOnce(AddressMap<'_>) -> Option<T>,
) -> Option<T> {
    let (table, is_own_name) = (domains.address_rules(kind)?, &|domain: &_| domains.is_own_host_name(domain));
    work(AddressMap { table, connector, is_own_name, ignores_tags: kind == MapKind::Alias && domains.ignores_tags() })
}

/// The address by which an alias takes a recipient that the client wrote without a domain.
#[must_use]
pub fn aliased_name(connector: &ReceiveConnector, name: &str, domains: &dyn Domains) -> Option<Mailbox> {
    with_map(MapKind::Alias, &connector.name, domains, |map| {
        Mailbox::parse_utf8(&format!("{name}@{LOCALHOST}")).ok().filter(|local| map.find(local).is_some())
    })
}

/// What the aliases of a connector and of the cluster make of an address, without regard to rights. `None` if it has no
/// alias that can be used.
#[must_use]
pub fn expansion_of(connector: &str, mailbox: &Mailbox, domains: &dyn Domains) -> Option<Expansion> {
    with_map(MapKind::Alias, connector, domains, |map| map.expand(mailbox).ok()?)
}

/// Decides about one `RCPT TO`, with its aliases.
#[must_use]
pub fn address(client: &Client<'_>, sender: &ReversePath, written: &ForwardPath, domains: &dyn Domains) -> Addressed {
    let path = addressee(client.connector, written, domains).into_owned();
    let decision = decide_rcpt(client, sender, &path, domains);
    let plain = Addressed { decision, path, expansion: None, error: None };
    let expanded = with_map(MapKind::Alias, &client.connector.name, domains, |map| {
        let is_our_postmaster = plain.path != *written || plain.path == ForwardPath::Postmaster;
        let by_name = is_our_postmaster.then(|| aliased_name(client.connector, "postmaster", domains)).flatten();
        map.expand(by_name.as_ref().or_else(|| plain.path.mailbox())?).transpose()
    });
    // One rejected member of a list must not keep the message from the others.
    let unless_rejected = |expansion: Expansion| match &expansion.rejected_by {
        Some(key) if expansion.results.is_empty() => Err(ExpansionError::Rejected(key.clone())),
        _ => Ok(expansion),
    };
    let aliased = match expanded.map(|expanded| expanded.and_then(unless_rejected)) {
        None => return plain,
        Some(Ok(expansion)) => judge(client, sender, &plain, expansion, domains),
        Some(Err(error)) => {
            let decision = Decision { verdict: Verdict::Deny(error.reply()), ..plain.decision.clone() };
            Addressed { decision, error: Some(error), ..plain.clone() }
        }
    };
    // RFC 5321 §4.5.1: mail to postmaster is always accepted.
    if plain.path == ForwardPath::Postmaster && !aliased.decision.is_permitted() { plain } else { aliased }
}

fn judge(
    client: &Client<'_>,
    sender: &ReversePath,
    original: &Addressed,
    expansion: Expansion,
    domains: &dyn Domains,
) -> Addressed {
    let mut addressed = original.clone();
    for result in &expansion.results {
        let path = ForwardPath::Mailbox(result.mailbox.clone());
        let decision = decide_rcpt(client, sender, &path, domains);
        let needs_relay = matches!(decision.reason(), Some(Reason::NoRelay(_) | Reason::RangeExpired));
        let is_granted = needs_relay && result.is_granted && original.decision.is_permitted();
        let decision = if is_granted { client.decide_listed(&result.mailbox, &original.decision) } else { decision };
        if !decision.is_permitted() {
            (addressed.decision, addressed.path) = (decision, path);
            break;
        }
        addressed.decision = decision;
    }
    Addressed { expansion: Some(expansion), ..addressed }
}

/// The rewrite of a sender, unless the connector's `rewrite_sender` replaces all senders.
#[must_use]
pub fn rewrite_of(connector: &ReceiveConnector, sender: &Mailbox, domains: &dyn Domains) -> Option<Rewritten> {
    with_map(MapKind::Rewrite, &connector.name, domains, |map| map.rewrite(sender))
        .filter(|_| connector.rewrite_sender.is_none())
}

/// The envelope sender of an accepted message. Rights are checked against the client's own sender.
#[must_use]
pub fn sender_of(connector: &ReceiveConnector, sender: &ReversePath, domains: &dyn Domains) -> ReversePath {
    match sender.mailbox().and_then(|mailbox| rewrite_of(connector, mailbox, domains)) {
        Some(rewritten) => ReversePath::Mailbox(rewritten.mailbox),
        None => connector.sender(sender).clone(),
    }
}

/// The header with its author rewritten, if a rule with `from_line` matches the author. An author that is no address,
/// such as `root`, counts as the client's sender. Reports and signed messages stay as they are.
#[must_use]
pub fn with_new_author(
    connector: &ReceiveConnector,
    header: &[u8],
    sender: &ReversePath,
    domains: &dyn Domains,
) -> Option<Vec<u8>> {
    let sender = domains.address_rules(MapKind::Rewrite).and_then(|_| sender.mailbox())?;
    let author = author_addresses(header).into_iter().next().unwrap_or_else(|| sender.clone());
    let new = rewrite_of(connector, &author, domains).filter(|new| new.from_line && new.mailbox != author)?;
    let gets_replies = new.is_shared && domains.accepted(author.domain()).is_some();
    let reply_to = if gets_replies { std::slice::from_ref(&author) } else { &[] };
    values_of(header, "dkim-signature").next().is_none().then(|| rewrite_from(header, &new.mailbox, reply_to))
}
