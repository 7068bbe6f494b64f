//! Aliases and rewrites as the admin API carries them.

use std::collections::BTreeMap;

use posthouse_policy::address::{AddressRule, RuleKey};
use posthouse_proto::v1;

/// Rules by key, the widest pattern first.
pub type Rules = BTreeMap<RuleKey, AddressRule>;

/// Addresses in one request, so that it stays far below the size of an entry of the Raft log.
const REQUEST_ADDRESSES_MAX: usize = 8000;

pub fn stored(rule: &v1::AddressRule) -> Option<(RuleKey, AddressRule)> {
    let key = RuleKey { pattern: rule.pattern.parse().ok()?, connector: rule.connector.clone() };
    let to = rule.to.iter().map(|target| target.parse().ok()).collect::<Option<_>>()?;
    Some((key, AddressRule { to, from_line: rule.from_line, open_relay: rule.open_relay }))
}

pub fn message(key: &RuleKey, rule: &AddressRule) -> v1::AddressRule {
    v1::AddressRule {
        pattern: key.pattern.to_string(),
        connector: key.connector.clone(),
        to: rule.to.iter().map(ToString::to_string).collect(),
        from_line: rule.from_line,
        open_relay: rule.open_relay,
        revision: 0,
    }
}

/// The rules in parts of one change each.
pub fn batches<'a>(rules: impl Iterator<Item = (&'a RuleKey, &'a AddressRule)>) -> Vec<Vec<v1::AddressRule>> {
    let (mut batches, mut addresses) = (Vec::<Vec<v1::AddressRule>>::new(), 0);
    for (key, rule) in rules {
        let has_room = |last: &&mut Vec<_>| {
            last.len() < posthouse_policy::state::RULES_OF_CHANGE_MAX && addresses < REQUEST_ADDRESSES_MAX
        };
        match batches.last_mut().filter(has_room) {
            Some(last) => last.push(message(key, rule)),
            None => {
                addresses = 0;
                batches.push(vec![message(key, rule)]);
            }
        }
        addresses += rule.to.len();
    }
    batches
}
