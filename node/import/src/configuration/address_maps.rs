//! Aliases and rewrites in files: a line for each, as `"root" = ["ops@corp.example"]`. All rules of a kind are one
//! object, because there may be a hundred thousand.

use posthouse_client::address_rules::{Rules, batches};
use posthouse_policy::address::{AddressRule, MapKind, RuleKey};
use posthouse_policy::state::RULES_OF_CHANGE_MAX;
use posthouse_proto::v1::{PutAddressRulesRequest, WriteOptions};
use serde_json::Value;

/// Reads the value of a line: addresses, or a table with `to` and an option.
pub fn rule(kind: MapKind, key: &str, value: &Value) -> Result<(RuleKey, AddressRule), String> {
    let key: RuleKey = key.parse().map_err(|error| format!("{error}"))?;
    let mut rule = AddressRule::default();
    let alone = serde_json::Map::from_iter([("to".to_owned(), value.clone())]);
    for (name, value) in value.as_object().unwrap_or(&alone) {
        match (name.replace('-', "_").as_str(), value) {
            ("from_line", Value::Bool(is_on)) => rule.from_line = *is_on,
            ("open_relay", Value::Bool(is_on)) => rule.open_relay = *is_on,
            ("to", _) => {
                let all = value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice);
                let targets = all.iter().map(|one| super::fields::text(one).parse());
                rule.to = targets.collect::<Result<_, _>>().map_err(|error| format!("{error}"))?;
            }
            _ => return Err("a rule has to, from_line and open_relay, and a pattern is in quotes".to_owned()),
        }
    }
    rule.check(kind, &key).map_err(|error| error.to_string())?;
    Ok((key, rule))
}

/// The lines of the rules. `quoted` makes a text of TOML.
pub fn lines(rules: &Rules, quoted: fn(&str) -> String) -> String {
    let line = |(key, rule): (&RuleKey, &AddressRule)| {
        let to: Vec<String> = rule.to.iter().map(|target| quoted(&target.to_string())).collect();
        let to = if to.len() == 1 { to.concat() } else { format!("[{}]", to.join(", ")) };
        let value = option(rule).map_or_else(|| to.clone(), |option| format!("{{ to = {to}, {option} = true }}"));
        format!("{} = {value}\n", quoted(&key.to_string()))
    };
    rules.iter().map(line).collect()
}

fn option(rule: &AddressRule) -> Option<&'static str> {
    [(rule.from_line, "from_line"), (rule.open_relay, "open_relay")]
        .into_iter()
        .find_map(|(is_on, name)| is_on.then_some(name))
}

/// How the rules of the files differ from those of the cluster.
#[derive(Default)]
pub struct Compared {
    pub requests: Vec<PutAddressRulesRequest>,
    /// Key, rule before and rule after.
    pub differences: Vec<[String; 3]>,
    /// What only the cluster has, and stays.
    pub left: Vec<String>,
}

pub fn compare(kind: MapKind, wanted: &Rules, found: &Rules, prune: bool, write: &WriteOptions) -> Compared {
    let shown = |rule: Option<&AddressRule>| {
        let with_option = |rule| option(rule).map(|option| format!(" ({option})")).unwrap_or_default();
        rule.map(|rule| rule.targets() + &with_option(rule)).unwrap_or_default()
    };
    let changed = wanted.iter().filter(|(key, rule)| found.get(key) != Some(rule));
    let lacking = found.iter().filter(|(key, _)| !wanted.contains_key(key));
    let removed = lacking.clone().filter(|_| prune);
    let request = |put, remove| PutAddressRulesRequest {
        kind: kind.as_str().to_owned(),
        put,
        remove,
        options: Some(WriteOptions { if_revision: None, ..write.clone() }),
    };
    // One change if it fits, so that no message meets a half of it. Otherwise additions come first.
    let (mut puts, mut removals) = (batches(changed.clone()), batches(removed.clone()));
    let requests = if puts.iter().chain(&removals).map(Vec::len).sum::<usize>() <= RULES_OF_CHANGE_MAX
        && puts.len() == 1
        && removals.len() == 1
    {
        vec![request(puts.remove(0), removals.remove(0))]
    } else {
        let puts = puts.into_iter().map(|put| request(put, Vec::new()));
        puts.chain(removals.into_iter().map(|remove| request(Vec::new(), remove))).collect()
    };
    let difference = |(key, _): (&RuleKey, _)| [key.to_string(), shown(found.get(key)), shown(wanted.get(key))];
    Compared {
        requests,
        differences: changed.chain(removed).map(difference).collect(),
        left: lacking.filter(|_| !prune).map(|(key, _)| format!("{} {key}", kind.as_str())).collect(),
    }
}
