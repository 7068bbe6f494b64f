//! Aliases and rewrites in the Admin API.

use std::ops::Bound;

use posthouse_policy::address::{AddressRule, MapKind, RuleError, RuleKey};
use posthouse_policy::state::{Change, StateView};
use posthouse_proto::v1;
use tonic::Status;

use crate::context::Context;
use crate::problem::reject;
use crate::rights::Actor;
use crate::write::write;

const INVALID: &str = "PH-ALIAS-002";
/// Addresses in one answer.
const PAGE_ADDRESSES: usize = 10_000;

fn kind(word: &str) -> Result<MapKind, Status> {
    let found = [MapKind::Alias, MapKind::Rewrite].into_iter().find(|kind| kind.as_str() == word);
    found.ok_or_else(|| reject(INVALID, "the kind is not valid", "it is alias or rewrite"))
}

pub(crate) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutAddressRulesRequest,
) -> Result<v1::WriteReply, Status> {
    let kind = kind(&request.kind)?;
    let key = |rule: &v1::AddressRule| {
        let key = RuleKey { pattern: rule.pattern.parse()?, connector: rule.connector.trim().to_owned() };
        Ok::<_, RuleError>(key.to_string())
    };
    let removed = request.remove.iter().map(|rule| Ok((key(rule)?, None)));
    let added = request.put.iter().map(|rule| {
        let to = rule.to.iter().map(|target| target.parse()).collect::<Result<_, _>>()?;
        Ok((key(rule)?, Some(AddressRule { to, from_line: rule.from_line, open_relay: rule.open_relay })))
    });
    let rules = removed.chain(added).collect::<Result<_, RuleError>>();
    let rules = rules.map_err(|error| reject(INVALID, format!("the {} is not valid", kind.as_str()), error))?;
    write(context, actor, request.options, Change::PutAddressRules { kind, rules }, vec![]).await
}

pub(crate) fn list(
    view: &StateView,
    request: &v1::ListAddressRulesRequest,
) -> Result<v1::ListAddressRulesReply, Status> {
    let after = (Bound::Excluded(request.after.as_str()), Bound::Unbounded);
    let (mut reply, mut addresses) = (v1::ListAddressRulesReply { revision: view.revision, ..Default::default() }, 0);
    let rules = view.state.rules_of(kind(&request.kind)?).range::<str, _>(after);
    // A key ends with its connector, and parsing all keys would take long.
    for (text, found) in rules.filter(|(text, _)| text.ends_with(&request.connector)) {
        let is_wanted = |key: &RuleKey| request.connector.is_empty() || key.connector == request.connector;
        let Some(RuleKey { pattern, connector }) = text.parse().ok().filter(is_wanted) else { continue };
        let AddressRule { to, from_line, open_relay } = &*found.value;
        reply.rules.push(v1::AddressRule {
            pattern: pattern.to_string(),
            connector,
            to: to.iter().map(ToString::to_string).collect(),
            from_line: *from_line,
            open_relay: *open_relay,
            revision: found.revision,
        });
        addresses += to.len();
        if addresses >= PAGE_ADDRESSES {
            reply.next.clone_from(text);
            break;
        }
    }
    Ok(reply)
}
