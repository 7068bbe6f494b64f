//! Exchange: receive connectors, the rights of their clients, accepted domains and send connectors.

mod rights;
mod sending;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{Binding, PermissionGroup, RangeError, ReceiveConnector, RemoteIpRange, Right};
use posthouse_proto::problem::code;
use serde_json::json;

use super::findings::Findings;
use super::found::{Found, check_connector_count, slug};
use super::record::{self, CONNECTORS, Record, UNKNOWN_IPV6, is_list_separator};
use super::records::{self, Content};
use super::servers::DEFAULT;
use super::source::Source;
use super::unread::NOT_READ;
use super::versions::{ANONYMOUS_RELAY, Relay, Version, ports};
use crate::configuration::field;
use crate::configuration::fields::text;
use crate::configuration::imported::{Keys, connector_keys};
use rights::{Grants, Rights, anonymous_rights, server_and_name};
use sending::{domains, routes};
use settings::{LaterSetting, settings};

/// What a connector that Exchange's setup made is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BuiltIn {
    /// Mail from everyone, on port 25.
    Mail,
    /// Clients with a login, on port 587.
    Logins,
    /// Other servers of Exchange.
    Servers,
}

/// Their names, before that of the server. Exchange 2010 has `Default` on port 25, and later versions on 2525.
const BUILT_IN: [(&str, BuiltIn); 6] = [
    ("Default Frontend", BuiltIn::Mail),
    ("Client Frontend", BuiltIn::Logins),
    ("Client", BuiltIn::Logins),
    ("Outbound Proxy Frontend", BuiltIn::Servers),
    ("Client Proxy", BuiltIn::Servers),
    ("Default", BuiltIn::Servers),
];

/// Reads the exports of any number of servers.
///
/// # Errors
/// When a file cannot be read, or a value in it is missing, cut off or not valid.
pub(super) fn read(source: &Source, files: &[PathBuf], findings: &mut Findings) -> Result<Found, InputError> {
    let (mut connectors, mut accepted, mut sending) = (Vec::new(), Vec::new(), Vec::new());
    let mut rights = Rights::default();
    for file in files {
        let Content::Records(found) = records::read(source, file)? else {
            let place = file.display().to_string();
            return Err(record::wrong(&place, "this is no export of PowerShell", "it is another XML file", CONNECTORS));
        };
        if found.is_empty() {
            let place = file.display().to_string();
            if files.len() == 1 {
                return Err(records::is_empty(&place));
            }
            findings.lose(&place, "an empty export", "the site has no such objects, or their export has failed");
        }
        for record in found {
            if record.has("ExtendedRights") {
                rights.add(&record, findings)?;
            } else if record.has("RemoteIPRanges") {
                connectors.push(record);
            } else if record.has("DomainType") {
                accepted.push(record);
            } else if record.has("AddressSpaces") {
                sending.push(record);
            } else {
                return Err(record.wrong("this is no connector, right or domain", "it has no RemoteIPRanges"));
            }
        }
    }
    if connectors.is_empty() {
        let place = files.first().map(|file| file.display().to_string()).unwrap_or_default();
        return Err(record::wrong(&place, "there is no receive connector", "the files have other objects", CONNECTORS));
    }
    let connectors =
        each_once(connectors, |record| identity(record).map(|(server, name)| format!("{server}\\{name}")))?;
    let sending = each_once(sending, |record| Ok(record.text("Name")?.unwrap_or_else(|| record.place.clone())))?;
    // Servers share a connector if it has the same name without theirs.
    let names = connectors.iter().map(|record| identity(record).map(|(server, name)| slug(&name, &server)));
    check_connector_count(names.collect::<Result<BTreeSet<_>, _>>()?.len())?;
    let mut found = Found { objects: domains(&accepted, findings)?, ..Found::default() };
    let mut later = Vec::new();
    for record in &connectors {
        let (server, original) = identity(record)?;
        found.servers.insert(server.clone());
        let made = version(record, server.clone(), original.clone(), &rights, findings)?;
        let why = if made.is_some() {
            NOT_READ
        } else {
            "this connector is left out; clients that log in get the connector submission: connector set submission"
        };
        let own = |(name, value): &(&String, String)| {
            *name == "fqdn" && value.split('.').next().is_some_and(|host| host.eq_ignore_ascii_case(&server))
        };
        record.asked.list_others(record.texts().filter(|value| !own(value)), &original, why, findings);
        if let Some((version, settings)) = made {
            found.versions.push(version);
            later.push(settings);
        }
    }
    name(&mut found.versions);
    for (version, settings) in found.versions.iter().zip(later) {
        for (what, arguments) in settings {
            let set = command!("posthousectl connector set", version.name).typed(arguments.arguments());
            findings.leave_for(&version.name, what, set);
        }
    }
    leave_shared_limits(&found.versions, findings);
    found.objects.extend(routes(&sending, findings)?);
    for record in accepted.iter().chain(&sending) {
        record.asked.list_others(
            record.texts(),
            &record.text("Name")?.unwrap_or_else(|| record.place.clone()),
            NOT_READ,
            findings,
        );
    }
    if !found.versions.iter().any(|version| version.name == DEFAULT) {
        findings.leave(
            "no server has a connector for all addresses on port 25; the cluster has one, for mail to accepted domains",
            "posthousectl connector disable default",
        );
    }
    Ok(found)
}

/// Exchange counts connections and messages on each server, and a cluster on all nodes together. So a client behind a
/// load balancer could use the sum of the servers' limits.
fn leave_shared_limits(versions: &[Version], findings: &mut Findings) {
    let defaults = ReceiveConnector::default();
    let per_source = defaults.max_inbound_connection_per_source;
    let limits = [
        ("max_inbound_connection_per_source", "--max-inbound-connection-per-source", u64::from(per_source)),
        ("message_rate_limit", "--message-rate-limit", u64::from(defaults.message_rate_limit)),
    ];
    let mut by_name = BTreeMap::<&str, Vec<&Keys>>::new();
    for version in versions.iter().filter(|version| Relay::of(&version.keys) == Relay::External) {
        by_name.entry(&version.name).or_default().push(&version.keys);
    }
    for (name, servers) in by_name.into_iter().filter(|(_, servers)| servers.len() > 1) {
        for (key, flag, usual) in limits {
            let limit = |keys: &&Keys| field(keys, key).map_or(Some(usual), |value| text(value).parse::<u64>().ok());
            let Some(sum @ 1..) = servers.iter().map(limit).sum::<Option<u64>>() else { continue };
            let what = format!(
                "{key} of all {} servers together on connector {name}, which the cluster counts once",
                servers.len()
            );
            findings.leave_for(name, what, command!("posthousectl connector set", name).option(flag, [sum]));
        }
    }
}

/// Properties that tell which shell has made an export.
const OF_EXPORT: [&str; 4] = ["runspaceid", "originatingserver", "pscomputername", "psshowcomputername"];

/// Leaves out repeats. Each server's export has the connectors of all servers.
fn each_once(
    all: Vec<Record>,
    name_of: impl Fn(&Record) -> Result<String, InputError>,
) -> Result<Vec<Record>, InputError> {
    let mut places = BTreeMap::<String, usize>::new();
    let mut once: Vec<Record> = Vec::new();
    for record in all {
        let name = name_of(&record)?;
        let Some(first) = places.get(&name).map(|place| &once[*place]) else {
            places.insert(name, once.len());
            once.push(record);
            continue;
        };
        let differs = |field: &&String| first.fields.get(*field) != record.fields.get(*field);
        let mut fields = record.fields.keys().filter(|field| !OF_EXPORT.contains(&field.to_lowercase().as_str()));
        if let Some(field) = fields.find(differs) {
            let cause = format!("{} has it too, with another {field}; import only the newer export", first.place);
            return Err(record.wrong(format!("connector {name} is there twice"), cause));
        }
    }
    Ok(once)
}

/// Server and name of a connector.
fn identity(record: &Record) -> Result<(String, String), InputError> {
    let whole = record.text("Identity")?.and_then(|identity| server_and_name(&identity));
    let (server, name) = whole.map_or((None, None), |(server, name)| (Some(server), Some(name)));
    // The server may be a path of the directory, or have its domain.
    let short = |text: String| {
        let of_path = text.strip_prefix("CN=").map_or_else(|| text.rsplit('/').next(), |rest| rest.split(',').next());
        of_path.and_then(|last| last.split('.').next()).unwrap_or_default().to_owned()
    };
    let server = record.text("Server")?.map(short).or(server);
    match (server, record.text("Name")?.or(name)) {
        (Some(server), Some(name)) => Ok((server.to_uppercase(), name)),
        _ => Err(record.wrong("Server or Name is missing", "connectors of several servers may have the same name")),
    }
}

fn version(
    record: &Record,
    server: String,
    original: String,
    rights: &Rights,
    findings: &mut Findings,
) -> Result<Option<(Version, Vec<LaterSetting>)>, InputError> {
    let mut bindings = Vec::new();
    for text in needed(record, "Bindings")? {
        let binding = match text.strip_prefix(UNKNOWN_IPV6) {
            Some(port) => {
                let why = "the export does not have its address; here a connector has all addresses of the cluster";
                findings.lose(&original, format!("binding {text}"), why);
                Binding::parse(&format!("[::]{port}"))
            }
            None => Binding::parse(&text),
        };
        bindings.push(binding.map_err(|error| record.wrong("Bindings is not valid", error.to_string()))?);
    }
    let mut ports: BTreeSet<u16> = bindings.iter().map(|binding| binding.port).collect();
    let on_25 = ports.contains(&25);
    let made_by_setup = |(name, _): &(&str, BuiltIn)| original.eq_ignore_ascii_case(&format!("{name} {server}"));
    let built_in = match BUILT_IN.into_iter().find(made_by_setup) {
        Some(("Default", _)) if on_25 => Some(BuiltIn::Mail),
        Some((_, purpose)) => Some(purpose),
        // Under another name.
        None if ports.iter().all(|port| SERVER_PORTS.contains(port)) && is_of_mailboxes(record)? => {
            Some(BuiltIn::Servers)
        }
        None => None,
    };
    if let Some(purpose @ (BuiltIn::Logins | BuiltIn::Servers)) = built_in {
        findings.built_in += 1;
        leave_out(record, &original, purpose, findings)?;
        return Ok(None);
    }
    let ranges = ranges(record, &original, findings)?;
    let takes_all = takes_all(&ranges);
    if takes_all && ports.iter().any(|port| LOGIN_PORTS.contains(port)) {
        ports.retain(|port| !LOGIN_PORTS.contains(port));
        findings.lose(&original, "ports 465 and 587", "the cluster has connectors for all addresses there");
        if ports.is_empty() {
            leave_out(record, &original, BuiltIn::Logins, findings)?;
            return Ok(None);
        }
    }
    let is_default = on_25 && takes_all && bindings.iter().any(Binding::is_wildcard) || built_in == Some(BuiltIn::Mail);
    let known = rights.of_anonymous(&server, &original);
    let (mut keys, doubt) = access(record, &original, known, built_in.is_some(), findings)?;
    if takes_all && Relay::of(&keys) == Relay::External {
        let why = "every address may relay: an open relay. Name the devices with posthousectl allowlist add";
        findings.lose(&original, "right to relay", why);
        let lists = keys.iter_mut().filter_map(|(_, value)| value.as_array_mut());
        lists.for_each(|words| words.retain(|word| word != ANONYMOUS_RELAY));
    }
    let local = bindings.iter().filter(|binding| !binding.is_wildcard());
    for binding in local {
        let why = "it is an address of the old server; here a connector has all addresses of the cluster";
        findings.lose(&original, format!("binding {}", binding.addr), why);
    }
    findings.leave_services(&original, &ports);
    keys.push(("bindings".to_owned(), ports.iter().map(ToString::to_string).collect()));
    if is_default {
        // The cluster's own has these.
        keys.push(("protocol_logging_level".to_owned(), "errors".into()));
    }
    let mut later = settings(record, &server, &original, is_default, &mut keys, findings)?;
    let may_gain = |grants: &&Grants| !takes_all && !grants.denied.contains(&Right::AcceptAnyRecipient);
    for user in known.filter(may_gain).into_iter().flat_map(|grants| &grants.maybe_anonymous) {
        let what = format!("the right to relay of connector {original}, if {user} is the anonymous logon (S-1-5-7)");
        later.push((what, command!("--relay external")));
    }
    let typed = connector_keys(&original, &keys);
    let (keys, wrong) = typed.map_err(|failure| failure.in_file(&record.place, CONNECTORS).with_code(code::IMPORT))?;
    for (key, cause) in wrong {
        findings.lose(&original, key, cause);
    }
    let name = if is_default { DEFAULT.to_owned() } else { String::new() };
    let doubt = doubt.filter(|_| !takes_all);
    Ok(Some((Version { server, original, name, keys, ranges, doubt }, later)))
}

/// Ports of connectors that Exchange makes for its own servers, and of those for clients with a login.
const SERVER_PORTS: [u16; 2] = [465, 2525];
const LOGIN_PORTS: [u16; 2] = [465, 587];

fn is_of_mailboxes(record: &Record) -> Result<bool, InputError> {
    Ok(record.text("TransportRole")?.is_some_and(|role| role.eq_ignore_ascii_case("HubTransport")))
}

fn is_on_25(keys: &Keys) -> bool {
    ports(keys).contains("25")
}

fn takes_all(ranges: &BTreeSet<RemoteIpRange>) -> bool {
    ranges.contains(&RemoteIpRange::all_v4()) || ranges.contains(&RemoteIpRange::all_v6())
}

/// Names the changed settings of a connector that the cluster does not need.
fn leave_out(record: &Record, original: &str, purpose: BuiltIn, findings: &mut Findings) -> Result<(), InputError> {
    if needed(record, "PermissionGroups")?.iter().any(|group| group.eq_ignore_ascii_case("AnonymousUsers")) {
        let why = "devices that use its port without a login need a connector of their own";
        findings.lose(original, "AnonymousUsers", why);
    }
    if purpose == BuiltIn::Servers {
        // They say which servers of Exchange connect, and how.
        ["RemoteIPRanges", "AuthMechanism"].iter().for_each(|name| drop(record.asked.note(name)));
    } else {
        for binding in needed(record, "Bindings")?
            .iter()
            .filter(|binding| !LOGIN_PORTS.iter().any(|port| binding.ends_with(&format!(":{port}"))))
        {
            findings.lose(original, format!("binding {binding}"), "clients log in on ports 587 and 465 here");
        }
        if !takes_all(&ranges(record, original, findings)?) {
            findings.lose(
                original,
                "RemoteIPRanges",
                "a login can have ranges of its own: credential set --source-ranges",
            );
        }
        findings.leave(
            "a login for each device and application that logs in, for example on port 587; passwords cannot be exported",
            "posthousectl credential create NAME --sender ADDRESS --generate",
        );
    }
    Ok(())
}

/// A list that every connector has.
fn needed(record: &Record, name: &str) -> Result<Vec<String>, InputError> {
    let words = record.list(name, is_list_separator)?;
    if words.is_empty() {
        return Err(record.wrong(format!("{name} is missing"), "it decides who may send"));
    }
    Ok(words)
}

fn ranges(record: &Record, original: &str, findings: &mut Findings) -> Result<BTreeSet<RemoteIpRange>, InputError> {
    let mut ranges = BTreeSet::new();
    for text in needed(record, "RemoteIPRanges")? {
        match RemoteIpRange::parse(&text) {
            Ok(parsed) => {
                ranges.insert(parsed.range);
            }
            Err(error @ RangeError::Zone(_)) => findings.lose(original, format!("range {text}"), error.to_string()),
            Err(error) => return Err(record.wrong("RemoteIPRanges is not valid", error.to_string())),
        }
    }
    Ok(ranges)
}

/// Who may send: mechanisms, permission groups and rights. Also returns why a right to relay may be missing.
fn access(
    record: &Record,
    original: &str,
    known: Option<&Grants>,
    is_built_in: bool,
    findings: &mut Findings,
) -> Result<(Keys, Option<&'static str>), InputError> {
    const MECHANISMS: [&str; 7] =
        ["none", "tls", "integrated", "basicauth", "basicauthrequiretls", "exchangeserver", "externalauthoritative"];
    const GROUPS: [&str; 7] =
        ["none", "anonymoususers", "exchangeusers", "exchangeservers", "exchangelegacyservers", "partners", "custom"];
    let words = |name: &str, known: &[&str]| -> Result<BTreeSet<String>, InputError> {
        let words: BTreeSet<String> = needed(record, name)?.iter().map(|word| word.to_lowercase()).collect();
        match words.iter().find(|word| !known.contains(&word.as_str())) {
            None => Ok(words),
            Some(word) => {
                Err(record.wrong(format!("{name} has {word}"), "Exchange has no such value; numbers lost their names"))
            }
        }
    };
    let (mechanisms, groups) = (words("AuthMechanism", &MECHANISMS)?, words("PermissionGroups", &GROUPS)?);
    let (mechanism, group) = (|word: &str| mechanisms.contains(word), |word: &str| groups.contains(word));
    let mut auth = Vec::new();
    let mut allowed: BTreeSet<PermissionGroup> = BTreeSet::new();
    if mechanism("tls") {
        auth.push("tls");
    }
    if group("exchangeusers") && mechanism("basicauth") {
        allowed.insert(PermissionGroup::ExchangeUsers);
        auth.push("basic_auth");
        if mechanism("basicauthrequiretls") {
            auth.push("basic_auth_require_tls");
        }
        if mechanism("integrated") && !is_built_in {
            findings.lose(
                original,
                "Integrated",
                "a client with a Windows account needs a password here, or a listed address and --auth unchecked",
            );
        }
        findings.leave(
            format!("a login for each client of connector {original} that logs in; passwords cannot be exported"),
            "posthousectl credential create NAME --sender ADDRESS --generate",
        );
        findings.leave(
            "a directory, if clients that log in shall keep their Windows accounts",
            "posthousectl directory add corp --server ldaps://DC --user ACCOUNT --password-file FILE --offline-for 72h",
        );
        findings.leave(
            "a login for the group that has these Windows accounts",
            "posthousectl credential create devices --directory corp --group GROUP --own-addresses",
        );
    } else if group("exchangeusers") {
        findings.lose(
            original,
            "ExchangeUsers",
            "its clients log in with their Windows account; here they need a password",
        );
    }
    if group("partners") {
        findings.lose(original, "Partners", "Exchange knows them by their certificate: credential set --certificate");
    }
    let is_secured = mechanism("externalauthoritative") && group("exchangeservers");
    let has_group = is_secured || group("anonymoususers");
    let mut single = anonymous_rights(known, has_group, is_secured);
    if is_secured && single.contains(&Right::AcceptAnyRecipient) {
        findings.lose(
            original,
            "ExternalAuthoritative",
            "its clients keep the right to relay; size limits and sender checks now apply to them",
        );
    } else if is_secured {
        findings.lose(original, "ExternalAuthoritative", "a Deny in the access list takes the right to relay away");
    } else if !is_built_in && (group("exchangeservers") || group("exchangelegacyservers")) {
        findings.lose(original, "ExchangeServers", "for mail between servers of Exchange");
    }
    // The group grants all its rights, so it is used only if none of them was taken away.
    let by_group = PermissionGroup::AnonymousUsers.grants().1;
    if has_group && by_group.iter().all(|right| single.contains(&right)) {
        allowed.insert(PermissionGroup::AnonymousUsers);
        single.retain(|right| !by_group.contains(*right));
    }
    let is_unknown = match known {
        Some(grants) => group("anonymoususers") && grants.allowed.is_empty() && !grants.denied.contains(&Right::Submit),
        None => group("anonymoususers") || group("custom"),
    };
    let doubt = is_unknown.then_some("no permission record");
    let auth = if auth.is_empty() { vec!["none"] } else { auth };
    let single: Vec<String> = single.iter().map(|right| format!("anonymous:{right}")).collect();
    let groups: Vec<&str> = allowed.iter().map(|group| group.as_str()).collect();
    let keys = [("auth_mechanism", json!(auth)), ("permission_groups", json!(groups)), ("rights", json!(single))];
    let keys = keys.into_iter().filter(|(_, value)| value != &json!([]));
    Ok((keys.map(|(key, value)| (key.to_owned(), value)).collect(), doubt))
}

/// Gives each connector a name that is easy to type, the same on all servers. Connectors of one server keep different
/// names.
fn name(versions: &mut [Version]) {
    // Without another one, a connector for everyone at a local address of the server is that of the cluster.
    let mut having: BTreeSet<String> =
        versions.iter().filter(|version| version.name == DEFAULT).map(|version| version.server.clone()).collect();
    for version in versions.iter_mut().filter(|version| takes_all(&version.ranges) && is_on_25(&version.keys)) {
        if having.insert(version.server.clone()) {
            DEFAULT.clone_into(&mut version.name);
        }
    }
    let mut taken: BTreeMap<(String, String), usize> = BTreeMap::new();
    for version in versions.iter_mut() {
        let short = slug(&version.original, &version.server);
        let base = match version.name.as_str() {
            DEFAULT => DEFAULT.to_owned(),
            // The cluster has connectors of these names.
            _ if [DEFAULT, "submission", "submissions"].contains(&short.as_str()) => format!("{short}-exchange"),
            _ => short,
        };
        let count = taken.entry((version.server.clone(), base.clone())).and_modify(|count| *count += 1).or_insert(1);
        version.name = if *count == 1 { base } else { format!("{base}-{count}") };
    }
}
