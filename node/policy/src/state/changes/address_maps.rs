//! Changes of aliases and rewrites. The rules of a connector are deleted with it, as its ranges are.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_smtp::mail::Domain;

use crate::address::{AddressMap, AddressPattern, AddressRule, MapKind, RuleKey, RuleTable};
use crate::advice::{Warning, command};
use crate::connector::Domains;
use crate::state::apply::{Done, check_revision, put};
use crate::state::refusals::{denied, invalid, missing_from, not_found};
use crate::state::{ClusterState, Command, HISTORY_OBJECTS_PER_CHANGE_MAX, ObjectKey, Objects, Refusal, Versioned};

/// Aliases of a cluster, and as many rewrites. Each node holds all of them in memory.
pub const ADDRESS_RULES_MAX: usize = 250_000;
/// Rules of one change: the history keeps no larger one.
pub const RULES_OF_CHANGE_MAX: usize = HISTORY_OBJECTS_PER_CHANGE_MAX;
/// Rules that an audit record or the warnings of a change name.
const NAMED_MAX: usize = 5;

impl RuleTable for BTreeMap<String, Versioned<Arc<AddressRule>>> {
    fn rule(&self, key: &str) -> Option<&AddressRule> {
        self.get(key).map(|found| &*found.value)
    }
}

impl ClusterState {
    #[must_use]
    pub fn rules_of(&self, kind: MapKind) -> &Objects<String, Arc<AddressRule>> {
        if kind == MapKind::Alias { &self.aliases } else { &self.rewrites }
    }

    fn rules_of_mut(&mut self, kind: MapKind) -> &mut Objects<String, Arc<AddressRule>> {
        if kind == MapKind::Alias { &mut self.aliases } else { &mut self.rewrites }
    }
}

fn object_key(kind: MapKind, key: &str) -> ObjectKey {
    if kind == MapKind::Alias { ObjectKey::Alias(key.to_owned()) } else { ObjectKey::Rewrite(key.to_owned()) }
}

/// Creates, replaces and deletes rules, all or none.
pub(in crate::state) fn change(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    kind: MapKind,
    rules: &[(String, Option<AddressRule>)],
) -> Result<Done, Refusal> {
    let (before, noun) = (state.clone(), kind.as_str());
    let (mut done, mut named) = (Done::default(), Vec::new());
    for (key, rule) in rules {
        let found = state.rules_of(kind).get(key).cloned();
        let found = found.as_ref();
        check_revision(found, command, noun, key)?;
        match (rule, found) {
            (None, None) => {
                return Err(missing_from("PH-ALIAS-001", noun, key, &command!("posthousectl", noun, "list")));
            }
            (Some(rule), Some(found)) if *found.value == *rule => continue,
            (None, Some(_)) => _ = Arc::make_mut(state.rules_of_mut(kind)).remove(key),
            (Some(rule), _) => put(state.rules_of_mut(kind), revision, key.clone(), Arc::new(rule.clone())),
        }
        if let Some(found) = found.filter(|_| rule.is_some() && done.warnings.len() < NAMED_MAX) {
            done.warnings
                .push(Warning::remark(format!("{noun} \"{key}\" is replaced; it had {}", found.value.targets())));
        }
        if named.len() < NAMED_MAX {
            named.push(format!("{} {noun} {key}", if rule.is_some() { "set" } else { "removed" }));
        }
        done.touched.push(object_key(kind, key));
    }
    // The digest counts each key once.
    done.touched.sort();
    done.touched.dedup();
    if rules.len() > RULES_OF_CHANGE_MAX || state.rules_of(kind).len() > ADDRESS_RULES_MAX {
        let cause = format!("a cluster has at most {ADDRESS_RULES_MAX}, and a change {RULES_OF_CHANGE_MAX}");
        return Err(denied("PH-ALIAS-004", "these are too many rules", cause, "use patterns such as @DOMAIN"));
    }
    check(&before, state, command, &done.touched)?;
    let more = done.touched.len().saturating_sub(named.len());
    named.extend((more > 0).then(|| format!("and {more} more")));
    Ok(Done { what: named.join(", "), ..done })
}

/// Checks the rules among `touched`.
pub(in crate::state) fn check(
    before: &ClusterState,
    state: &ClusterState,
    command: &Command,
    touched: &[ObjectKey],
) -> Result<(), Refusal> {
    for object in touched {
        let (kind, text) = match object {
            ObjectKey::Alias(key) => (MapKind::Alias, key),
            ObjectKey::Rewrite(key) => (MapKind::Rewrite, key),
            _ => continue,
        };
        let Some(rule) = state.rules_of(kind).rule(text) else { continue };
        let what = || format!("{} \"{text}\" is not valid", kind.as_str());
        let key = text.parse().and_then(|key| rule.check(kind, &key).map(|()| key));
        let key: RuleKey = key.map_err(|error| invalid("PH-ALIAS-002", what(), error, "correct the rule"))?;
        if !key.connector.is_empty() && !state.connectors.contains_key(&key.connector) {
            return Err(not_found("PH-CONN-001", "connector", &key.connector, "connector list"));
        }
        if kind == MapKind::Rewrite {
            continue;
        }
        let is_own_name = &|domain: &Domain| state.is_own_host_name(domain);
        let map = AddressMap {
            table: &*state.aliases,
            connector: &key.connector,
            is_own_name,
            ignores_tags: state.ignores_tags(),
        };
        if let Some(Err(error)) = key.pattern.sample().map(|sample| map.expand(&sample)) {
            return Err(invalid("PH-ALIAS-002", what(), error, "change or remove one of these aliases"));
        }
        if !command.accept_risk {
            guard(state, &key, rule, before.aliases.rule(text))?;
        }
    }
    Ok(())
}

/// Refuses an alias that would pass every name of an accepted domain to a domain that is not accepted.
fn guard(state: &ClusterState, key: &RuleKey, rule: &AddressRule, old: Option<&AddressRule>) -> Result<(), Refusal> {
    let is_for_strangers = key.connector.is_empty()
        && match &key.pattern {
            AddressPattern::Domain(domain) => state.accepted_domain(domain).is_some(),
            AddressPattern::Below(domain) => {
                let end = format!(".{domain}");
                state.accepted_domain(domain).is_some() || state.domains.keys().any(|name| name.ends_with(&end))
            }
            _ => false,
        };
    let was_open =
        |domain: &Domain| old.is_some_and(|old| old.open_relay && old.open_domains(key).any(|known| known == domain));
    let is_new = |domain: &&Domain| match rule.open_relay {
        true => !was_open(domain),
        false => is_for_strangers && state.accepted_domain(domain).is_none(),
    };
    match rule.open_domains(key).find(is_new) {
        None => Ok(()),
        Some(domain) => Err(denied(
            "PH-ALIAS-003",
            format!("alias \"{key}\" would make an open relay"),
            format!("every client could reach every mailbox at {domain}"),
            "name single addresses; limit the alias to clients that may relay: --connector NAME; or accept it on \
             record: --accept-risk --reason TEXT",
        )),
    }
}

/// Deletes the rules of connectors that do not exist any more.
pub(in crate::state) fn delete_orphans(state: &mut ClusterState, done: &mut Done) {
    for kind in [MapKind::Alias, MapKind::Rewrite] {
        let is_orphan =
            |key: &&String| RuleKey::connector_of(key).is_some_and(|name| !state.connectors.contains_key(name));
        let orphans: Vec<String> = state.rules_of(kind).keys().filter(is_orphan).cloned().collect();
        for (index, key) in orphans.iter().enumerate() {
            Arc::make_mut(state.rules_of_mut(kind)).remove(key);
            done.touched.push(object_key(kind, key));
            if index < NAMED_MAX {
                done.warnings
                    .push(Warning::remark(format!("{} \"{key}\" is deleted with its connector", kind.as_str())));
            }
        }
    }
}
