//! Asks `connector` what a session may do, at each `MAIL` and `RCPT` and on the newest state, so that a revoked address
//! or credential cannot start another message on an open connection.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use posthouse_policy::connector::{
    Addressed, Client, CredentialFacts, Decision, ReceiveConnector, Rights, Standing, address, decide_auth, decide_mail,
};
use posthouse_policy::credential::{Account, Credential, Proof};
use posthouse_policy::limits::QuotaAccount;
use posthouse_policy::route::{MessageFacts, QueueRule, RuledMessage, SendConnector};
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{ForwardPath, ReversePath};

/// What decisions depend on in a session.
pub(super) struct SessionAuth<'a> {
    /// The connector that was chosen at connect.
    pub(super) connector: &'a Arc<ReceiveConnector>,
    /// The address that the device connected to, and the service port.
    pub(super) local: SocketAddr,
    /// The device.
    pub(super) source: IpAddr,
    /// Whether the connection is encrypted.
    pub(super) tls: bool,
    /// The credential that the client logged in with.
    pub(super) user: Option<&'a str>,
    /// Its account, if it is of a directory.
    pub(super) account: Option<&'a Account>,
    /// How it logged in.
    pub(super) proof: Proof<'a>,
}

/// Whether the newest state still chooses the session's connector.
pub(super) enum Recheck<'a> {
    /// Yes: the connector as it is now, and what its range is worth.
    Unchanged(Arc<ReceiveConnector>, Standing<'a>),
    /// Another connector matches now, or none.
    Changed,
}

/// Chooses the connector again on the newest state.
pub(super) fn recheck_connector<'a>(view: &'a StateView, auth: &SessionAuth<'_>) -> Recheck<'a> {
    match view.table.lookup(auth.local, auth.source) {
        Some(hit) if hit.connector.name == auth.connector.name => {
            Recheck::Unchanged(Arc::clone(hit.connector), view.table.standing(&hit, now_ms()))
        }
        Some(_) | None => Recheck::Changed,
    }
}

/// Decides about `MAIL`.
pub(super) fn mail(
    view: &StateView,
    auth: &SessionAuth<'_>,
    connector: &ReceiveConnector,
    standing: Standing<'_>,
    reverse_path: &ReversePath,
) -> Decision {
    with_client(view, auth, connector, standing, |client| decide_mail(client, reverse_path, view))
}

/// Decides about `RCPT`.
pub(super) fn rcpt(
    view: &StateView,
    auth: &SessionAuth<'_>,
    connector: &ReceiveConnector,
    standing: Standing<'_>,
    reverse_path: &ReversePath,
    forward_path: &ForwardPath,
) -> Addressed {
    with_client(view, auth, connector, standing, |client| address(client, reverse_path, forward_path, view))
}

/// The queue rule that refuses this recipient, if there is one.
pub(super) fn refusing_rule<'a>(
    view: &'a StateView,
    auth: &SessionAuth<'_>,
    reverse_path: &ReversePath,
    forward_path: &ForwardPath,
) -> Option<&'a QueueRule> {
    // Mail to postmaster is always accepted (RFC 5321 §4.5.1).
    let domain = forward_path.domain()?;
    let (connector, source, user) = (auth.connector.name.as_str(), auth.source, auth.user);
    let message = RuledMessage { domain, sender: reverse_path, original_sender: None, connector, source, user };
    view.refusing_rule(&message, now_ms())
}

/// The route of a message for this recipient, unless a queue rule sends some messages elsewhere.
pub(super) fn route<'a>(
    view: &'a StateView,
    connector: &ReceiveConnector,
    sender: &ReversePath,
    forward_path: &ForwardPath,
) -> Option<&'a SendConnector> {
    let domain = forward_path.domain()?;
    let route = view.certain_route(MessageFacts { domain, sender, connector: &connector.name })?;
    Some(route.as_ref())
}

/// The credential that applies to a login: its own, or that of the first group of its account that may be used here.
pub(super) fn credential<'a>(
    view: &'a StateView,
    auth: &SessionAuth<'_>,
    connector: &ReceiveConnector,
) -> Option<&'a Credential> {
    let (user, place) = (auth.user?, (Some(auth.source), Some(connector.name.as_str())));
    match auth.account {
        Some(account) => view.state.credential_of(account, place, now_ms()).ok().map(AsRef::as_ref),
        None => view.state.credentials.get(user).map(|found| &*found.value),
    }
}

/// The quota that the session's messages count for.
pub(super) fn quota(view: &StateView, auth: &SessionAuth<'_>, connector: &ReceiveConnector) -> Option<QuotaAccount> {
    let login = auth.user.zip(credential(view, auth, connector));
    QuotaAccount::of(connector, auth.source, login)
}

/// The session's rights on the newest state.
pub(super) fn rights(
    view: &StateView,
    auth: &SessionAuth<'_>,
    connector: &ReceiveConnector,
    standing: Standing<'_>,
) -> Rights {
    with_client(view, auth, connector, standing, |client| client.rights())
}

/// Whether the connector accepts a login with the right password.
pub(super) fn auth(view: &StateView, auth: &SessionAuth<'_>) -> bool {
    match recheck_connector(view, auth) {
        Recheck::Unchanged(connector, standing) => {
            with_client(view, auth, &connector, standing, |client| decide_auth(client).is_permitted())
        }
        Recheck::Changed => false,
    }
}

fn with_client<T>(
    view: &StateView,
    auth: &SessionAuth<'_>,
    connector: &ReceiveConnector,
    standing: Standing<'_>,
    decide: impl FnOnce(&Client<'_>) -> T,
) -> T {
    let found = credential(view, auth, connector);
    let senders = found.zip(auth.account).map(|(credential, account)| credential.senders_of(account));
    let proof = if auth.account.is_some() { Proof::Assumed } else { auth.proof };
    let facts = auth.user.map(|user| match found {
        Some(credential) if is_offered(connector, auth) => CredentialFacts::behind(connector, standing, |connector| {
            let facts = credential.facts(proof, auth.source, &connector.name, now_ms());
            CredentialFacts { user, senders: senders.as_ref().unwrap_or(facts.senders), ..facts }
        }),
        // The credential was deleted, or the connector does not accept this kind of login any more.
        Some(_) | None => CredentialFacts::gone(user),
    });
    decide(&Client { connector, standing, tls: auth.tls, credential: facts })
}

/// Whether the connector still offers the kind of login that the client used.
fn is_offered(connector: &ReceiveConnector, auth: &SessionAuth<'_>) -> bool {
    match auth.proof {
        _ if auth.account.is_some() => connector.takes_passwords(auth.tls),
        Proof::Password(_) => connector.takes_passwords(auth.tls) || connector.offers_scram(auth.tls),
        Proof::Certificate(_) => connector.offers_client_certificate(auth.tls),
        Proof::Assumed => connector.offers_auth(auth.tls),
    }
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
