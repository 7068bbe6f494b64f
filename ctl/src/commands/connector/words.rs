//! The settings of a receive connector as cells of a table.

pub(super) use posthouse_client::connector::{auth_word, bind_words, rate_words, relay_word, tls_word, values};
use posthouse_client::parse::grouped;
use posthouse_proto::v1::Connector;

use crate::output::{Cell, Tone, is_any, or_dash};

pub(super) fn state_word(connector: &Connector) -> Cell {
    match connector.enabled {
        Some(false) => Cell::toned(Tone::Warning, "disabled"),
        _ if connector.warnings.is_empty() => Cell::toned(Tone::Good, "enabled"),
        _ => Cell::toned(Tone::Warning, "enabled !"),
    }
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
