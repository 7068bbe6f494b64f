//! The configuration of Exchange, Postfix or IIS, read from what these programs export.
//!
//! Each importer makes `Version`s: a server's receive connectors in our words. `servers` makes one connector of those
//! that several servers have. A right to relay is written only where an export has it.

mod clixml;
mod domains;
mod exchange;
mod findings;
mod found;
mod iis;
mod json;
mod listing;
mod new_rights;
mod postfix;
mod record;
mod records;
mod sending;
mod servers;
mod source;
mod summary;
#[cfg(test)]
mod tests;
mod unread;
mod versions;
mod xml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use posthouse_client::InputError;
use posthouse_client::address_rules::Rules;
use posthouse_policy::address::{AddressPattern, MapKind, RuleKey};
use posthouse_policy::connector::{
    GrantedRight, PermissionGroup, RELAY_ADDRESSES_MAX, ReceiveConnector, RemoteIpRange, open_relay_guard,
};

use self::findings::Findings;
pub use self::findings::{Lost, Task};
pub use self::postfix::file::ADD_MACHINE;
pub use self::record::{CONNECTORS, DOMAINS, METABASE, RIGHTS};
pub use self::servers::{ALL, listed};
use self::servers::{DEFAULT, Preference, merge};
pub use self::source::Source;
pub use self::summary::{Product, Summary};
pub use self::versions::Relay;
use crate::configuration::imported::Imported;
use crate::configuration::kinds::Objects;
use versions::{ANONYMOUS_RELAY, Connector};

/// The exported files of any number of servers.
pub struct Export {
    pub product: Product,
    pub source: Source,
    /// Without the tables of Postfix.
    pub files: Vec<PathBuf>,
    /// The directory of those tables, unless they are beside the file that names them.
    pub tables: Option<PathBuf>,
}

/// Reads an export. `prefer` has the words of `--prefer`. The objects count only if the summary is `decided`.
///
/// # Errors
/// When a file cannot be read for certain.
pub fn read(export: &Export, prefer: &[String]) -> Result<(Summary, Objects), InputError> {
    let (Export { product, source, files, tables }, mut findings) = (export, Findings::default());
    let found = match product {
        Product::Exchange => exchange::read(source, files, &mut findings)?,
        Product::Postfix => postfix::read(source, files, tables.as_deref(), &mut findings)?,
        Product::Iis => iis::read(source, files, &mut findings)?,
    };
    let preference = Preference::of(prefer, &found.servers)?;
    let mut merged = merge(&found.versions, &preference, &mut findings);
    merged.connectors.retain(|connector| is_wanted(connector, &mut findings));
    let summary = Summary::new(*product, &found, &merged, &findings);
    let names: BTreeSet<String> =
        merged.connectors.iter().map(|one| one.name.clone()).chain([DEFAULT.into()]).collect();
    let maps = [(MapKind::Alias, found.aliases), (MapKind::Rewrite, found.rewrites)];
    let maps = maps.into_iter().filter(|(_, rules)| !rules.is_empty());
    let maps = maps.map(|(kind, rules)| Imported::rules(kind, on_connectors(rules, &names)));
    let connectors = merged.connectors.into_iter().map(|connector| {
        let ranges = connector.ranges.into_keys().map(|range| (range, String::new())).collect::<BTreeMap<_, _>>();
        Imported::connector(&connector.name, connector.keys, ranges)
    });
    let objects = found.objects.into_iter().chain(connectors).chain(maps);
    Ok((summary, objects.map(|Imported(id, object)| (id, object)).collect()))
}

/// The pattern `*` exists only on a connector, where it comes before the rules of the cluster. So with it, each
/// connector gets all rules.
fn on_connectors(rules: Rules, connectors: &BTreeSet<String>) -> Rules {
    if rules.keys().all(|key| key.pattern != AddressPattern::All) {
        return rules;
    }
    let on = |connector: &String| {
        let connector = connector.clone();
        rules.iter().map(move |(key, rule)| (RuleKey { connector: connector.clone(), ..key.clone() }, rule.clone()))
    };
    connectors.iter().flat_map(on).collect()
}

/// Whether a connector is written. One without ranges cannot be; and the cluster has a connector for everyone already.
fn is_wanted(connector: &Connector, findings: &mut Findings) -> bool {
    let name = &connector.name;
    if connector.ranges.is_empty() {
        findings.lose(name, "the connector", "no address is left for it");
        return false;
    }
    if name == DEFAULT {
        let everyone = [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()];
        let usual = [
            ("permission_groups", serde_json::json!(["anonymous_users"])),
            ("protocol_logging_level", "errors".into()),
        ];
        // Every Exchange server has these limits, so they are no reason to replace the cluster's connector.
        let of_setup = [
            ("max_recipients_per_message", 200.into()),
            ("max_inbound_connection_per_source", 20.into()),
            ("connection_timeout", "10m".into()),
        ];
        let keys: Vec<_> = connector.keys.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
        let is_usual = usual.iter().all(|key| keys.contains(key))
            && keys.iter().all(|key| usual.contains(key) || of_setup.contains(key));
        return !(is_usual && connector.ranges.keys().eq(&everyone));
    }
    if Relay::of(&connector.keys) == Relay::External {
        let mut relay = ReceiveConnector::new(name);
        relay.permission_groups = [PermissionGroup::AnonymousUsers].into();
        relay.rights.extend(ANONYMOUS_RELAY.parse::<GrantedRight>());
        let ranges: Vec<RemoteIpRange> = connector.ranges.keys().copied().collect();
        if let Err(refusal) = open_relay_guard(&relay, &ranges, &[], &[], RELAY_ADDRESSES_MAX) {
            let what = format!("narrower ranges in connectors/{name}.toml, or your consent: {refusal}");
            findings.leave_consent(what);
        }
    }
    true
}
