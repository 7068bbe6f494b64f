//! `import`: the configuration of Exchange, Postfix or IIS as files for `diff -f` and `apply -f`. It reads what these
//! programs export, and asks no cluster. `clients` reads their logs instead.
//!
//! Each importer makes `Version`s: a server's receive connectors in our words. `servers` makes one connector of those
//! that several servers have. A right to relay is written only where an export has it.

mod clients;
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
mod report;
mod sending;
mod servers;
#[cfg(test)]
mod tests;
mod unread;
mod versions;
mod xml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use posthouse_policy::address::{AddressPattern, MapKind, RuleKey};
use posthouse_policy::connector::{
    GrantedRight, PermissionGroup, RELAY_ADDRESSES_MAX, ReceiveConnector, RemoteIpRange, open_relay_guard,
};

use self::findings::Findings;
use self::report::Report;
use self::servers::{DEFAULT, Preference, merge};
use super::config_files::imported::{Imported, write_files};
use crate::commands::shared::address_rules::Rules;
use crate::console::Console;
use crate::error::{Exit, Failure};
use versions::{ANONYMOUS_RELAY, Connector, Relay};

/// `import …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Receive connectors of Exchange, with the rights of their clients
    Exchange(ExchangeArgs),
    /// Networks, domains, routes and aliases of Postfix
    Postfix(PostfixArgs),
    /// The SMTP service of IIS 6, which Windows Server had until 2022
    IisSmtp(IisArgs),
    /// List who uses the old server, from the logs of Exchange or Postfix
    Clients(clients::ClientsArgs),
}

/// Options of `import exchange`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import exchange connectors.xml rights.xml domains.xml
  posthousectl import exchange *.xml --prefer EX01 --out relay.d/

To export these files, in Exchange's shell:
  Get-ReceiveConnector | Export-Clixml connectors.xml
  Get-ReceiveConnector | Get-ADPermission | Where-Object ExtendedRights |
    Export-Clixml rights.xml
  Get-AcceptedDomain | Export-Clixml domains.xml
  Get-SendConnector | Export-Clixml sending.xml

JSON, CSV and lists on the screen are read too. Without the rights, no connector relays for clients without a login.")]
pub(crate) struct ExchangeArgs {
    /// Exported files, of any number of servers
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Another exported file, with the rights of the connectors
    #[arg(long, value_name = "FILE")]
    permissions: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Options of `import postfix`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import postfix mx1/postconf.txt --out relay.d/
  posthousectl import postfix mx1/main.cf mx2/main.cf --prefer mx1 --out relay.d/

To export the parameters, on the server:
  postconf -nx > postconf.txt
  postconf -x myhostname mydomain mynetworks >> postconf.txt

Copy the tables that the file names, such as transport, into its directory: the text files, not .db or .lmdb.")]
pub(crate) struct PostfixArgs {
    /// Output of postconf -nx, or main.cf; one for each server
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Directory of the tables [default: that of the file]
    #[arg(long, value_name = "DIR")]
    tables: Option<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Options of `import iis-smtp`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl import iis-smtp MetaBase.xml --out relay.d/
  posthousectl import iis-smtp web1/MetaBase.xml web2/MetaBase.xml --prefer WEB1

The file is in the folder System32/inetsrv of Windows. An export of the WMI classes IIsSmtpServerSetting and IIsIPSecuritySetting is read too. The output of adsutil.vbs is not, because it lacks the relay list.")]
pub(crate) struct IisArgs {
    /// MetaBase.xml, or an export from WMI; one for each server
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Options of every import.
#[derive(Debug, Args)]
struct OutputFlags {
    /// Write the files into this directory; those of an earlier import are replaced
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Where the servers differ, use what this one has; all: keep the connectors and ranges of every server
    #[arg(long, value_name = "SERVER", value_delimiter = ',')]
    prefer: Vec<String>,
}

/// Runs `import`.
///
/// # Errors
/// When a file cannot be read for certain, or the directory cannot be written.
pub(crate) async fn run(command: ImportCommand, console: &Console) -> Result<Exit, Failure> {
    let mut findings = Findings::default();
    let (product, output, found) = match command {
        ImportCommand::Clients(args) => return clients::run(args, console).await,
        ImportCommand::Exchange(ExchangeArgs { mut files, permissions, output }) => {
            files.extend(permissions);
            ("Exchange", output, exchange::read(&files, &mut findings)?)
        }
        ImportCommand::Postfix(PostfixArgs { files, tables, output }) => {
            ("Postfix", output, postfix::read(&files, tables.as_deref(), &mut findings)?)
        }
        ImportCommand::IisSmtp(IisArgs { files, output }) => ("IIS", output, iis::read(&files, &mut findings)?),
    };
    let preference = Preference::of(&output.prefer, &found.servers)?;
    let mut merged = merge(&found.versions, &preference, &mut findings);
    merged.connectors.retain(|connector| is_wanted(connector, &mut findings));
    let mut report = Report::new(product, &found, &merged, &findings);
    if let Some(directory) = output.out.filter(|_| merged.is_decided()) {
        let names: BTreeSet<String> =
            merged.connectors.iter().map(|one| one.name.clone()).chain([DEFAULT.into()]).collect();
        let maps = [(MapKind::Alias, found.aliases), (MapKind::Rewrite, found.rewrites)];
        let maps = maps.into_iter().filter(|(_, rules)| !rules.is_empty());
        let maps = maps.map(|(kind, rules)| Imported::rules(kind, on_connectors(rules, &names)));
        let connectors = merged.connectors.into_iter().map(|connector| {
            let ranges = connector.ranges.into_keys().map(|range| (range, String::new())).collect::<BTreeMap<_, _>>();
            Imported::connector(&connector.name, connector.keys, ranges)
        });
        let objects = found.objects.into_iter().chain(connectors).chain(maps).collect();
        report.files = write_files(&directory, objects, report.markdown())?;
        report.directory = Some(directory);
    }
    report.print(console)?;
    Ok(if merged.differences.iter().all(|difference| difference.used.is_some()) { Exit::Done } else { Exit::No })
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
        let is_usual = connector.keys.len() == usual.len()
            && connector
                .keys
                .iter()
                .all(|(key, value)| usual.iter().any(|(known, usual)| known == key && usual == value));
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
