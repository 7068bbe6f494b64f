//! The settings of a receive connector in words.

use posthouse_policy::connector::{Right, Rights};
use posthouse_proto::v1::{Connector, StringList};
use posthouse_proto::words::RelayScope;

use crate::parse::grouped;
use crate::shortcuts::{has, offers_login};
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

/// How the entry for clients that log in begins in `effective_rights`.
const AUTHENTICATED: &str = "authenticated: ";

/// The field `effective_rights` of the API.
pub fn rights_out(anonymous: Rights, authenticated: Rights) -> Vec<String> {
    vec![format!("anonymous: {anonymous}"), format!("{AUTHENTICATED}{authenticated}")]
}

/// Whether clients that log in have a right. Reads what [`rights_out`] writes.
pub fn login_has(connector: &Connector, right: Right) -> bool {
    let rights = connector.effective_rights.iter().filter_map(|entry| entry.strip_prefix(AUTHENTICATED));
    rights.flat_map(|rights| rights.split(", ")).any(|word| word == right.to_string())
}

/// Where clients may send: anonymous ones, or those that log in where a login is required.
pub fn relay_word(connector: &Connector) -> &str {
    let relays = login_has(connector, Right::AcceptAnyRecipient);
    if auth_word(connector) == "required" && relays { "external" } else { &connector.relay }
}

pub fn auth_word(connector: &Connector) -> &'static str {
    if !offers_login(values(&connector.auth_mechanism)) {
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
