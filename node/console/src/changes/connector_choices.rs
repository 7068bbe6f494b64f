//! The plain choices of a connector's form, and the settings that they stand for.

use clap::ValueEnum;
use posthouse_client::connector::values;
use posthouse_client::shortcuts::{Auth, Policy, Relay, Shortcuts, UNCHECKED, has, offers_login};
use posthouse_policy::connector::AuthMechanism;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::visit::Visit;

/// The settings that have a field among the plain choices, under their own names.
const DIRECT: [&str; 7] = [
    "senders",
    "allowed_recipient_domains",
    "denied_recipient_domains",
    "max_message_size",
    "recipients_per_hour",
    "recipients_per_day",
    "over_quota",
];
const PASSWORDS: [&str; 2] = [AuthMechanism::BasicAuth.as_str(), AuthMechanism::ScramSha256.as_str()];
const ONLY_UNDER_TLS: &str = AuthMechanism::BasicAuthRequireTls.as_str();
const CERTIFICATE: &str = AuthMechanism::ClientCertificate.as_str();

pub(super) struct Choices<'a> {
    pub(super) ports: Vec<&'a str>,
    /// A word of `--relay`.
    pub(super) relay: &'a str,
    pub(super) offers_tls: bool,
    pub(super) requires_tls: bool,
    pub(super) has_old_tls: bool,
    pub(super) has_unchecked_logins: bool,
    pub(super) has_passwords: bool,
    pub(super) has_clear_passwords: bool,
    pub(super) has_certificates: bool,
}

fn port_of(binding: &str) -> &str {
    binding.rsplit(':').next().unwrap_or_default()
}

impl<'a> Choices<'a> {
    pub(super) fn of(connector: &'a v1::Connector) -> Self {
        let offers = |word: &str| has(values(&connector.auth_mechanism), word);
        Self {
            ports: values(&connector.bindings).iter().map(|binding| port_of(binding)).collect(),
            relay: &connector.relay,
            offers_tls: offers("tls"),
            requires_tls: connector.require_tls(),
            has_old_tls: connector.old_tls(),
            has_unchecked_logins: offers(UNCHECKED),
            has_passwords: PASSWORDS.into_iter().any(offers),
            has_clear_passwords: offers(PASSWORDS[0]) && !offers(ONLY_UNDER_TLS),
            has_certificates: offers(CERTIFICATE),
        }
    }

    /// These choices with what the form sent.
    fn as_sent(&self, visit: &'a Visit) -> Self {
        let is_on = |name, before| visit.params.exact(name).map_or(before, |sent| sent == "true");
        Self {
            ports: visit.params.ticked("port").unwrap_or_else(|| self.ports.clone()),
            relay: visit.params.or("relay", self.relay),
            offers_tls: is_on("offers_tls", self.offers_tls),
            requires_tls: is_on("requires_tls", self.requires_tls),
            has_old_tls: is_on("has_old_tls", self.has_old_tls),
            has_unchecked_logins: is_on("unchecked_logins", self.has_unchecked_logins),
            has_passwords: is_on("passwords", self.has_passwords),
            has_clear_passwords: is_on("clear_passwords", self.has_clear_passwords),
            has_certificates: is_on("certificates", self.has_certificates),
        }
    }
}

/// The settings that the form's choices stand for, with their texts. A choice that was not changed changes nothing.
pub(super) fn settings(visit: &Visit, connector: &v1::Connector) -> Result<Vec<(&'static str, String)>, Failure> {
    let before = Choices::of(connector);
    let after = before.as_sent(visit);
    let Policy { auth_mechanism, permission_groups, rights } = policy(connector, &before, &after)?;
    let kept = values(&connector.bindings)
        .iter()
        .map(String::as_str)
        .filter(|binding| after.ports.contains(&port_of(binding)));
    let bindings: Vec<&str> =
        kept.chain(after.ports.iter().copied().filter(|port| !before.ports.contains(port))).collect();
    let mut all = vec![
        ("bindings", bindings.join(", ")),
        ("auth_mechanism", auth_mechanism.join(", ")),
        ("permission_groups", permission_groups.join(", ")),
        ("rights", rights.join(", ")),
        ("require_tls", after.requires_tls.to_string()),
        ("old_tls", (after.has_old_tls && after.offers_tls).to_string()),
    ];
    all.extend(DIRECT.into_iter().filter_map(|name| match visit.params.exact(name)?.trim() {
        "" if name.starts_with("recipients_per_") => Some((name, "unlimited".to_owned())),
        text => Some((name, text.to_owned())),
    }));
    Ok(all)
}

fn policy(connector: &v1::Connector, before: &Choices<'_>, after: &Choices<'_>) -> Result<Policy, Failure> {
    let mut policy = Policy::of(connector, None);
    let mut mechanisms = policy.auth_mechanism.clone();
    let mut offer = |word: &str, is_on: bool| {
        if has(&mechanisms, word) != is_on {
            mechanisms.retain(|own| own != word && own != "none");
            mechanisms.extend(is_on.then(|| word.to_owned()));
        }
    };
    offer("tls", after.offers_tls);
    offer(CERTIFICATE, after.has_certificates);
    offer(UNCHECKED, after.has_unchecked_logins);
    if (after.has_passwords, after.has_clear_passwords) != (before.has_passwords, before.has_clear_passwords) {
        offer(PASSWORDS[0], after.has_passwords);
        offer(ONLY_UNDER_TLS, after.has_passwords && !after.has_clear_passwords);
        if !after.has_passwords {
            offer(PASSWORDS[1], false);
        }
    }
    if offers_login(&mechanisms) && !offers_login(&policy.auth_mechanism) {
        // For the permission group of clients that log in.
        policy.apply_auth(Shortcuts { auth: Some(Auth::Optional), ..Shortcuts::default() });
    }
    policy.auth_mechanism = mechanisms;
    if after.relay != before.relay {
        let relay =
            Relay::from_str(after.relay, false).map_err(|cause| Failure::invalid("\"To whom\" is not valid", cause))?;
        policy.apply_relay(Shortcuts { relay: Some(relay), ..Shortcuts::default() })?;
    }
    Ok(policy)
}

/// The change of a connector that makes one stricter choice: `relay`, or else that it requires TLS.
pub(super) fn stricter(connector: &v1::Connector, relay: Option<&str>) -> Result<v1::Connector, Failure> {
    let before = Choices::of(connector);
    let after = match relay {
        Some(relay) => Choices { relay, ..Choices::of(connector) },
        None => Choices { offers_tls: true, requires_tls: true, ..Choices::of(connector) },
    };
    let Policy { auth_mechanism, permission_groups, rights } = policy(connector, &before, &after)?;
    let list = |values| Some(v1::StringList { values });
    Ok(v1::Connector {
        name: connector.name.clone(),
        auth_mechanism: list(auth_mechanism),
        permission_groups: list(permission_groups),
        rights: list(rights),
        require_tls: Some(after.requires_tls),
        ..Default::default()
    })
}
