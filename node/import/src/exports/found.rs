//! What the reader of one product returns, and the names of imported objects.

use std::collections::BTreeSet;

use posthouse_client::InputError;
use posthouse_client::address_rules::Rules;
use posthouse_policy::state::CONNECTORS_MAX;
use posthouse_proto::problem::{Exit, code};

use super::versions::Version;
use crate::configuration::imported::Imported;

/// What an importer found.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) servers: BTreeSet<String>,
    pub(super) versions: Vec<Version>,
    /// Domains and routes.
    pub(super) objects: Vec<Imported>,
    pub(super) aliases: Rules,
    pub(super) rewrites: Rules,
}

/// A name that is easy to type: `Relay (EX01)` of server EX01 is `relay`.
pub(super) fn slug(original: &str, server: &str) -> String {
    /// Longest name of a connector.
    const CHARS_MAX: usize = 64;
    let words = |text: &str| -> Vec<String> {
        let is_between = |c: char| !(c.is_alphanumeric() || matches!(c, '.' | '_'));
        let words = text.split(is_between).map(|word| word.trim_matches('.').to_lowercase());
        words.filter(|word| !word.is_empty()).collect()
    };
    let (all, of_server) = (words(original), words(server));
    let is_server =
        |at: usize| !of_server.is_empty() && all.get(at..at + of_server.len()) == Some(of_server.as_slice());
    let own = (0..all.len()).find(|at| is_server(*at));
    let kept = all.iter().enumerate().filter(|(at, _)| own.is_none_or(|own| *at < own || *at >= own + of_server.len()));
    let short = kept.map(|(_, word)| word.as_str()).collect::<Vec<_>>().join("-");
    let name = if short.is_empty() { all.join("-") } else { short };
    let name: String = name.chars().take(CHARS_MAX).collect();
    if name.is_empty() { "connector".to_owned() } else { name }
}

/// Stops an import of more connectors than a cluster can have.
///
/// # Errors
/// When there are so many.
pub(super) fn check_connector_count(count: usize) -> Result<(), InputError> {
    if count <= CONNECTORS_MAX {
        return Ok(());
    }
    Err(InputError::new(
        Exit::Invalid,
        code::IMPORT,
        format!("the export has {count} connectors"),
        format!("the limit is {CONNECTORS_MAX}"),
        "leave out those that are not used, or give connectors with the same settings one list of ranges",
    ))
}
