//! Aliases, which replace recipients, and rewrites, which replace senders. The narrowest pattern decides, and the rules
//! of a connector come before all others. Who may send to the results is decided in `connector`.

mod expand;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use expand::{ALIAS_DEPTH_MAX, ALIAS_RESULTS_MAX, AliasResult, Expansion, ExpansionError};
use posthouse_smtp::mail::{Domain, Mailbox};
pub use rule::{AddressPattern, AddressRule, MapKind, RuleError, RuleKey, Target};

/// The domain of a recipient that the client wrote without one.
pub const LOCALHOST: &str = "localhost";

/// Rules by the text of their [`RuleKey`].
pub trait RuleTable {
    fn rule(&self, key: &str) -> Option<&AddressRule>;
}

impl RuleTable for BTreeMap<String, AddressRule> {
    fn rule(&self, key: &str) -> Option<&AddressRule> {
        self.get(key)
    }
}

/// The aliases or the rewrites, as they apply to the clients of one connector.
#[derive(Clone, Copy)]
pub struct AddressMap<'a> {
    pub table: &'a dyn RuleTable,
    /// Empty: only the rules of the whole cluster.
    pub connector: &'a str,
    /// Whether a domain is a name of the cluster itself.
    pub is_own_name: &'a dyn Fn(&Domain) -> bool,
    /// Whether `name+tag` without a rule of its own has the rules of `name`.
    pub ignores_tags: bool,
}

/// A sender after its rewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewritten {
    pub mailbox: Mailbox,
    /// The rule.
    pub key: String,
    pub from_line: bool,
    /// Whether the rule gives all its senders one address, so that replies would not reach them.
    pub is_shared: bool,
}

impl<'a> AddressMap<'a> {
    /// The narrowest rule for an address, with its key. The number of lookups depends on the labels of the domain, and
    /// not on the number of rules.
    #[must_use]
    pub fn find(&self, mailbox: &Mailbox) -> Option<(String, &'a AddressRule)> {
        let (name, domain) = (mailbox.local_part().to_lowercase(), mailbox.domain().as_str());
        let parents = || std::iter::successors(Some(domain), |rest| Some(rest.split_once('.')?.1));
        let mut patterns = Vec::with_capacity(12);
        let untagged = name.split_once('+').map(|(name, _)| name).filter(|name| self.ignores_tags && !name.is_empty());
        // A quoted local part could look like another pattern.
        for name in std::iter::once(name.as_str()).chain(untagged).filter(|_| rule::is_name(&name)) {
            patterns.push(format!("{name}@{domain}"));
            patterns.extend(parents().map(|parent| format!("{name}@*.{parent}")));
            patterns.extend([format!("{name}@*"), name.to_owned()]);
        }
        patterns.push(format!("@{domain}"));
        patterns.extend(parents().map(|parent| format!("@*.{parent}")));
        patterns.push("*".to_owned());

        let is_local = || domain == LOCALHOST || (self.is_own_name)(mailbox.domain());
        let scopes = [self.connector, ""].into_iter().skip(usize::from(self.connector.is_empty()));
        let mut candidates = scopes.flat_map(|scope| patterns.iter().map(move |pattern| (pattern, scope)));
        candidates.find_map(|(pattern, scope)| {
            let key = rule::key_text(pattern, scope);
            let rule = self.table.rule(&key)?;
            (pattern.contains(['@', '*']) || is_local()).then_some((key, rule))
        })
    }

    /// Rewrites a sender, once.
    #[must_use]
    pub fn rewrite(&self, sender: &Mailbox) -> Option<Rewritten> {
        let (key, rule) = self.find(sender)?;
        let target = rule.to.first()?;
        let is_shared = matches!(target, Target::Mailbox(_));
        Some(Rewritten { mailbox: target.apply(sender)?, key, from_line: rule.from_line, is_shared })
    }
}
