//! Aliases and rewrites between `posthousectl` and the cluster.

use std::collections::BTreeMap;

use posthouse_policy::address::{AddressRule, MapKind, RuleKey};
use posthouse_proto::v1::{self, ListAddressRulesReply, ListAddressRulesRequest};

use crate::client::Client;
use crate::error::Failure;

/// Rules by key, the widest pattern first.
pub(crate) type Rules = BTreeMap<RuleKey, AddressRule>;

/// Addresses in one request, so that it stays far below the size of an entry of the Raft log.
const REQUEST_ADDRESSES_MAX: usize = 8000;

/// All rules of a kind.
///
/// # Errors
/// When the cluster does not answer.
pub(crate) async fn list(client: &mut Client, kind: MapKind) -> Result<ListAddressRulesReply, Failure> {
    let mut all = ListAddressRulesReply::default();
    loop {
        let request =
            ListAddressRulesRequest { kind: kind.as_str().to_owned(), after: all.next.clone(), ..Default::default() };
        let page = client.read(async |mut admin| admin.list_address_rules(request.clone()).await).await?;
        all.rules.extend(page.rules);
        (all.next, all.revision) = (page.next, page.revision);
        if all.next.is_empty() {
            return Ok(all);
        }
    }
}

pub(crate) fn stored(rule: &v1::AddressRule) -> Option<(RuleKey, AddressRule)> {
    let key = RuleKey { pattern: rule.pattern.parse().ok()?, connector: rule.connector.clone() };
    let to = rule.to.iter().map(|target| target.parse().ok()).collect::<Option<_>>()?;
    Some((key, AddressRule { to, from_line: rule.from_line, open_relay: rule.open_relay }))
}

pub(crate) fn message(key: &RuleKey, rule: &AddressRule) -> v1::AddressRule {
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
pub(crate) fn batches<'a>(rules: impl Iterator<Item = (&'a RuleKey, &'a AddressRule)>) -> Vec<Vec<v1::AddressRule>> {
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
