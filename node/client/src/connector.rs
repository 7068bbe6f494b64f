//! The settings of a receive connector in words.

use posthouse_proto::v1::{Connector, StringList};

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

/// Where clients may send: anonymous ones, or those that log in where a login is required.
pub fn relay_word(connector: &Connector) -> &str {
    let authenticated = connector.effective_rights.iter().find(|line| line.starts_with("authenticated:"));
    let relays = authenticated.is_some_and(|line| line.contains("accept_any_recipient"));
    if auth_word(connector) == "required" && relays { "external" } else { &connector.relay }
}

pub fn auth_word(connector: &Connector) -> &'static str {
    if !offers_login(values(&connector.auth_mechanism)) {
        return "-";
    }
    if connector.relay == "none" { "required" } else { "optional" }
}

pub fn tls_word(connector: &Connector) -> &'static str {
    if connector.require_tls == Some(true) {
        "required"
    } else if has(values(&connector.auth_mechanism), "tls") {
        "optional"
    } else {
        "off"
    }
}
