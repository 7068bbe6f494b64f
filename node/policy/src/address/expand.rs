//! Replaces a recipient by the addresses of its alias, and looks these up again.

use std::collections::BTreeSet;

use posthouse_smtp::mail::{Mailbox, Reply, reply};

use super::{AddressMap, AddressPattern, RuleKey, Target};

/// Aliases behind one another.
pub const ALIAS_DEPTH_MAX: usize = 10;
/// Addresses that aliases give one message, as Postfix's `virtual_alias_expansion_limit`.
pub const ALIAS_RESULTS_MAX: usize = 1000;
/// Addresses that are looked up for one recipient.
const LOOKUPS_MAX: usize = 4 * ALIAS_RESULTS_MAX;

/// What the aliases make of one recipient.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// Without duplicates, in the order of the rules.
    pub results: Vec<AliasResult>,
    /// Each rule that was applied: its key, the address, and what replaced the address.
    pub steps: Vec<(String, Mailbox, Vec<Mailbox>)>,
    /// The addresses that a rule discards or rejects.
    pub dropped: Vec<Mailbox>,
    /// The key of a rule that rejects one of them.
    pub rejected_by: Option<String>,
    /// Whether the pattern `*` took part.
    pub is_caught: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasResult {
    pub mailbox: Mailbox,
    /// Whether an administrator has named this mailbox, or opened its domain. If not, the client has chosen it.
    pub is_granted: bool,
}

/// Why a recipient cannot be expanded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpansionError {
    #[error("the aliases form a circle: {}", .0.join(" -> "))]
    Circle(Vec<String>),
    #[error("more than {ALIAS_DEPTH_MAX} aliases follow one another: {}", .0.join(" -> "))]
    TooDeep(Vec<String>),
    #[error("the aliases give more than {ALIAS_RESULTS_MAX} addresses")]
    TooMany,
    #[error("alias \"{0}\" rejects this recipient")]
    Rejected(String),
}

impl ExpansionError {
    /// The reply to `RCPT`.
    #[must_use]
    pub fn reply(&self) -> Reply {
        if matches!(self, Self::Rejected(_)) { reply::refused_by_rule() } else { reply::alias_error() }
    }
}

impl AddressMap<'_> {
    /// Expands a recipient; `None` if it has no alias.
    ///
    /// # Errors
    /// When the aliases have no end.
    pub fn expand(&self, recipient: &Mailbox) -> Result<Option<Expansion>, ExpansionError> {
        let mut walk = Walk { map: self, found: Expansion::default(), path: Vec::new(), done: BTreeSet::new() };
        walk.visit(recipient.clone(), Origin { is_chosen: true, is_open: false, is_final: false })?;
        Ok(Some(walk.found).filter(|found| !found.steps.is_empty()))
    }
}

struct Walk<'a, 'b> {
    map: &'a AddressMap<'b>,
    found: Expansion,
    /// The keys of the rules that led to the present address, each with the address that it has matched.
    path: Vec<(String, String)>,
    /// The addresses that were handled, and whether as a result.
    done: BTreeSet<(String, bool)>,
}

/// How an address was reached.
#[derive(Clone, Copy)]
struct Origin {
    /// Its local part is the client's, and no rule has named it.
    is_chosen: bool,
    /// The last rule has `open_relay`.
    is_open: bool,
    /// It is not looked up again.
    is_final: bool,
}

impl Walk<'_, '_> {
    fn visit(&mut self, address: Mailbox, origin: Origin) -> Result<(), ExpansionError> {
        // A rule does not apply to its own results, so `a --to a --to b` keeps a copy.
        let is_own_result = |key: &String| self.path.last().is_some_and(|(last, _)| last == key);
        let found = self.map.find(&address).filter(|(key, _)| !origin.is_final && !is_own_result(key));
        let text = address.text().to_lowercase();
        if let Some((key, _)) = &found {
            let path = || self.path.iter().map(|(key, _)| key).chain([key]).cloned().collect();
            // A wide rule may match several addresses of one chain.
            if self.path.iter().any(|(_, matched)| *matched == text) {
                return Err(ExpansionError::Circle(path()));
            } else if self.path.len() >= ALIAS_DEPTH_MAX {
                return Err(ExpansionError::TooDeep(path()));
            }
        }
        if !self.done.insert((text.clone(), found.is_none())) {
            return Ok(());
        }
        if self.done.len() > LOOKUPS_MAX || found.is_none() && self.found.results.len() >= ALIAS_RESULTS_MAX {
            return Err(ExpansionError::TooMany);
        }
        let Some((key, rule)) = found else {
            self.found.results.push(AliasResult { mailbox: address, is_granted: !origin.is_chosen || origin.is_open });
            return Ok(());
        };
        let pattern = key.parse().map_or(AddressPattern::All, |key: RuleKey| key.pattern);
        let is_final = pattern == AddressPattern::All;
        self.found.is_caught |= is_final;
        // A tag is the choice of the client, and may be another mailbox at the new domain.
        let is_named = pattern.name() == Some(address.local_part().to_lowercase().as_str());
        let next: Vec<Mailbox> = rule.to.iter().filter_map(|target| target.apply(&address)).collect();
        self.found.dropped.extend(rule.drops().then(|| address.clone()));
        if rule.to == [Target::Reject] {
            self.found.rejected_by = Some(key.clone());
        }
        self.found.steps.push((key.clone(), address, next.clone()));
        self.path.push((key, text));
        for (target, mailbox) in rule.to.iter().zip(next) {
            let is_chosen = origin.is_chosen && !is_named && matches!(target, Target::Domain(_));
            self.visit(mailbox, Origin { is_chosen, is_open: rule.open_relay, is_final })?;
        }
        self.path.pop();
        Ok(())
    }
}
