//! The settings of a receive connector in words.

use posthouse_policy::connector::{Right, Rights};
use posthouse_proto::v1::{Connector, StringList};
use posthouse_proto::words::RelayScope;

use crate::parse::grouped;
use crate::shortcuts::{UNCHECKED, has, offers_login};
use crate::words::{limit, or_dash};

/// `600/min`.
pub fn rate_words(messages: u64) -> String {
    if messages == 0 { limit(0) } else { format!("{}/min", grouped(messages)) }
}

pub fn values(list: &Option<StringList>) -> &[String] {
    list.as_ref().map_or(&[], |list| &list.values)
}

/// `:25` for every address of both families, else the bindings themselves.
pub fn bind_words(bindings: &[String]) -> String {
    let wildcard = |binding: &String| {
        let (address, port) = binding.rsplit_once(':')?;
        matches!(address, "0.0.0.0" | "[::]").then(|| format!(":{port}"))
    };
    let mut words: Vec<String> =
        bindings.iter().map(|binding| wildcard(binding).unwrap_or_else(|| binding.clone())).collect();
    let mut seen = std::collections::BTreeSet::new();
    words.retain(|word| seen.insert(word.clone()));
    or_dash(&words.join(" "))
}

/// How the entries of `effective_rights` begin.
const ANONYMOUS: &str = "anonymous: ";
const AUTHENTICATED: &str = "authenticated: ";

/// The field `effective_rights` of the API.
pub fn rights_out(anonymous: Rights, authenticated: Rights) -> Vec<String> {
    vec![format!("{ANONYMOUS}{anonymous}"), format!("{AUTHENTICATED}{authenticated}")]
}

/// Whether clients that log in have a right.
pub fn login_has(connector: &Connector, right: Right) -> bool {
    has_right(connector, AUTHENTICATED, right)
}

/// Reads what [`rights_out`] writes.
fn has_right(connector: &Connector, who: &str, right: Right) -> bool {
    let rights = connector.effective_rights.iter().filter_map(|entry| entry.strip_prefix(who));
    rights.flat_map(|rights| rights.split(", ")).any(|word| word == right.to_string())
}

/// Where clients may send: anonymous ones, or those that log in where a login is required.
pub fn relay_word(connector: &Connector) -> &str {
    let relays = login_has(connector, Right::AcceptAnyRecipient);
    if auth_word(connector) == "required" && relays { "external" } else { &connector.relay }
}

/// Whether clients can log in, and get the rights of their logins.
pub fn has_logins(connector: &Connector) -> bool {
    offers_login(values(&connector.auth_mechanism))
}

pub fn has_unchecked_logins(connector: &Connector) -> bool {
    has(values(&connector.auth_mechanism), UNCHECKED)
}

/// The senders that clients without a login may use, if these are not all.
pub fn anonymous_senders(connector: &Connector) -> Option<String> {
    let has = |right| has_right(connector, ANONYMOUS, right);
    let by_rights = match (has(Right::AcceptAnySender), has(Right::AcceptAuthoritativeDomainSender)) {
        (true, true) => None,
        (true, false) => Some("addresses outside the authoritative domains"),
        (false, true) => Some("addresses in the authoritative domains"),
        (false, false) => Some("the empty sender"),
    };
    let listed = values(&connector.senders);
    match by_rights {
        _ if listed.is_empty() || listed.iter().any(|pattern| pattern == "*") => by_rights.map(str::to_owned),
        Some(by_rights) => Some(format!("{} (of these only {by_rights})", listed.join(", "))),
        None => Some(listed.join(", ")),
    }
}

pub fn auth_word(connector: &Connector) -> &'static str {
    if has_unchecked_logins(connector) {
        return "unchecked";
    }
    if !has_logins(connector) {
        return "-";
    }
    if connector.relay() == RelayScope::None { "required" } else { "optional" }
}

pub fn tls_word(connector: &Connector) -> &'static str {
    if connector.require_tls == Some(true) {
        "required"
    } else if has(values(&connector.auth_mechanism), "tls") {
        "opportunistic"
    } else {
        "off"
    }
}

#[cfg(test)]
mod tests {
    use posthouse_policy::connector::{PermissionGroup, Principal, ReceiveConnector, effective_rights};

    use super::*;

    #[test]
    fn rights_of_logins_are_read_back() {
        let mut connector = ReceiveConnector::new("erp");
        connector.permission_groups = [PermissionGroup::AnonymousUsers, PermissionGroup::ExchangeUsers].into();
        let [anonymous, authenticated] =
            [Principal::Anonymous, Principal::Authenticated].map(|who| effective_rights(&connector, who));
        let out = Connector { effective_rights: rights_out(anonymous, authenticated), ..Connector::default() };
        assert!(anonymous != authenticated && !authenticated.is_empty());
        for right in anonymous.iter().chain(authenticated.iter()) {
            assert_eq!(login_has(&out, right), authenticated.contains(right), "{right}");
        }
    }
}
