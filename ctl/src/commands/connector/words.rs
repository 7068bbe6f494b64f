//! The settings of a receive connector in words.

use posthouse_proto::v1::{Connector, StringList};

use super::shortcuts::{has, offers_login};
use crate::output::{Cell, Tone, is_any, limit, or_dash};
use crate::parse::grouped;

pub(super) fn state_word(connector: &Connector) -> Cell {
    match connector.enabled {
        Some(false) => Cell::toned(Tone::Warning, "disabled"),
        _ if connector.warnings.is_empty() => Cell::toned(Tone::Good, "enabled"),
        _ => Cell::toned(Tone::Warning, "enabled !"),
    }
}

/// `600/min`.
pub(super) fn rate_words(messages: u64) -> String {
    if messages == 0 { limit(0) } else { format!("{}/min", grouped(messages)) }
}

pub(super) fn values(list: &Option<StringList>) -> &[String] {
    list.as_ref().map_or(&[], |list| &list.values)
}

/// `:25` for every address of both families, else the bindings themselves.
pub(super) fn bind_words(bindings: &[String]) -> String {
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

/// The first ranges and how many more; `any` for all addresses.
pub(super) fn range_words(ranges: &[String], count: u64) -> Cell {
    if ranges.iter().any(|range| is_any(range)) {
        return "any".into();
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX).max(ranges.len());
    let first = |shown: usize| {
        let words = ranges.iter().take(shown).map(String::as_str).collect::<Vec<_>>().join(", ");
        match count.saturating_sub(shown) {
            0 => or_dash(&words),
            more => format!("{words} +{}", grouped(more as u64)),
        }
    };
    Cell::with_short(first(2), first(1))
}

/// Where clients may send: anonymous ones, or those that log in where a login is required.
pub(super) fn relay_word(connector: &Connector) -> &str {
    let authenticated = connector.effective_rights.iter().find(|line| line.starts_with("authenticated:"));
    let relays = authenticated.is_some_and(|line| line.contains("accept_any_recipient"));
    if auth_word(connector) == "required" && relays { "external" } else { &connector.relay }
}

pub(super) fn auth_word(connector: &Connector) -> &'static str {
    if !offers_login(values(&connector.auth_mechanism)) {
        return "-";
    }
    if connector.relay == "none" { "required" } else { "optional" }
}

pub(super) fn tls_word(connector: &Connector) -> &'static str {
    if connector.require_tls == Some(true) {
        "required"
    } else if has(values(&connector.auth_mechanism), "tls") {
        "optional"
    } else {
        "off"
    }
}
