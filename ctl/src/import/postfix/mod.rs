//! Postfix: networks that may relay, accepted domains, and routes, from `postconf -n` or `main.cf` and its tables.

pub(super) mod access;
pub(super) mod file;
pub(super) mod networks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use posthouse_policy::connector::{DomainKind, RemoteIpRange};
use serde_json::json;

use super::findings::Findings;
use super::found::{Found, slug};
use super::record::wrong;
use super::sending::{Routes, smart_host};
use super::servers::DEFAULT;
use super::versions::{ANONYMOUS_RELAY, Version};
use crate::config_files::imported::{Imported, Keys, connector_keys};
use crate::error::{Failure, code};
use crate::output::quoted;
use access::{Outcome, PASSED, RELAYING, networks};
use file::{Entry, Parameters, Table, words};
use networks::{EVERYONE, unreachable};

/// Parameters that are read, beside the restrictions of `postfix_access`.
const READ: &[&str] = &[
    "mynetworks",
    "inet_interfaces",
    "inet_protocols",
    "relay_domains",
    "parent_domain_matches_subdomains",
    "mydestination",
    "virtual_mailbox_domains",
    "relayhost",
    "transport_maps",
    "sender_dependent_relayhost_maps",
    "smtp_sasl_password_maps",
    "smtp_sasl_auth_enable",
    "smtp_tls_security_level",
    "smtpd_tls_security_level",
    "smtpd_sasl_auth_enable",
    "smtpd_sender_login_maps",
    "message_size_limit",
    "smtpd_recipient_limit",
    "smtpd_client_connection_count_limit",
    "smtpd_client_message_rate_limit",
    "myhostname",
    "mydomain",
    "myorigin",
    "compatibility_level",
];

/// Parameters that have a counterpart, but are not carried over: where it is.
const ELSEWHERE: &[(&str, &str)] = &[
    ("smtpd_tls_cert_file", "posthousectl tls import smtp --cert FILE --key FILE"),
    ("virtual_alias_domains", "posthousectl domain add DOMAIN"),
    ("always_bcc", "posthousectl connector set NAME --archive-to ADDRESS"),
    ("smtp_tls_policy_maps", "posthousectl route set NAME --tls required"),
    ("bounce_notice_recipient", "posthousectl settings set dsn_copy_to=ADDRESS"),
    ("maximal_queue_lifetime", "posthousectl route set NAME --message-expiration-timeout TIME"),
    ("smtpd_upstream_proxy_protocol", "[proxy_protocol] trusted in the node file"),
    ("smtpd_authorized_xclient_hosts", "[xclient] trusted in the node file"),
    ("relay_clientcerts", "posthousectl credential set NAME --certificate sha256:HEX"),
];

/// Parameters about the machine that Postfix runs on, or about its own processes. `*` stands for any text.
const OF_THE_MACHINE: &[&str] = &[
    "*_directory",
    "*_path",
    "*_program",
    "*_owner",
    "*_session_cache_database",
    "*_session_cache_timeout",
    "*_loglevel",
    "*_use_tls",
    "*_tls_CAfile",
    "*_tls_CApath",
    "alias_*",
    "append_dot_mydomain",
    "biff",
    "debug*",
    "default_database_type",
    "home_mailbox",
    "html_*",
    "local_destination_*",
    "local_recipient_maps",
    "mail_version",
    "mailbox_*",
    "maillog_*",
    "recipient_delimiter",
    "setgid_group",
    "smtpd_banner",
    "smtpd_tls_auth_only",
    "smtpd_tls_key_file",
    "syslog_*",
    "unknown_local_recipient_reject_code",
];

/// Limits of each client: Postfix's name with its default where ours is lower, and our name.
const LIMITS: [(&str, Option<&str>, &str); 4] = [
    ("message_size_limit", None, "max_message_size"),
    ("smtpd_recipient_limit", Some("1000"), "max_recipients_per_message"),
    ("smtpd_client_connection_count_limit", Some("50"), "max_inbound_connection_per_source"),
    ("smtpd_client_message_rate_limit", None, "message_rate_limit"),
];

/// Reads the parameters of any number of servers.
///
/// # Errors
/// When a file cannot be read, or a line in it is not valid.
pub(super) fn read(files: &[PathBuf], tables: Option<&Path>, findings: &mut Findings) -> Result<Found, Failure> {
    let mut found = Found::default();
    let (mut accepted, mut routes) = (BTreeMap::new(), Routes::default());
    for (index, file) in files.iter().enumerate() {
        let server = Parameters::read(file, tables)?;
        let name = server_name(&server, file)?;
        if !found.servers.insert(name.clone()) {
            return Err(Failure::usage(
                format!("two files are of server {name}"),
                "their myhostname is the same",
                "give one file of each server",
            ));
        }
        found.versions.extend(connectors(&server, &name, findings)?);
        domains(&server, &mut accepted, findings)?;
        if index == 0 {
            sending(&server, &mut routes, findings)?;
        } else {
            findings.lose(
                &name,
                "routes",
                format!(
                    "those of {} are used",
                    files.first().map(|file| file.display().to_string()).unwrap_or_default()
                ),
            );
        }
        logins(&server, findings)?;
        others(&server, findings);
    }
    found.objects =
        accepted.into_iter().map(|(name, kind): (String, DomainKind)| Imported::domain(&name, kind.as_str())).collect();
    found.objects.extend(routes.into_objects());
    Ok(found)
}

/// The first label of the host name, or else the name of the file's directory or of the file.
fn server_name(server: &Parameters, file: &Path) -> Result<String, Failure> {
    let host = server.text("myhostname")?.and_then(|host| host.split('.').next().map(str::to_owned));
    let directory = file.parent().and_then(Path::file_name).or_else(|| file.file_stem());
    let name =
        host.filter(|host| !host.is_empty()).or_else(|| directory.map(|name| name.to_string_lossy().into_owned()));
    Ok(name.unwrap_or_else(|| "postfix".to_owned()))
}

/// A connector for each list that lets clients relay, those that take addresses out of them, and `default` for all other
/// addresses.
fn connectors(server: &Parameters, name: &str, findings: &mut Findings) -> Result<Vec<Version>, Failure> {
    let (networks, unreachable) = (networks(server, findings)?, unreachable(server, findings)?);
    let usual = networks.get(&RemoteIpRange::all_v4()).cloned();
    if usual == Some(Outcome::Refused) {
        findings.leave(
            "connector default refuses all messages; open it if other addresses may send to accepted domains",
            "posthousectl connector set default --relay internal",
        );
    }
    let mut lists: BTreeMap<(bool, Outcome), BTreeSet<RemoteIpRange>> = BTreeMap::new();
    for (range, outcome) in networks {
        let is_default = EVERYONE.contains(&range) && Some(&outcome) == usual.as_ref();
        let why = match range.first().is_loopback() {
            true => Some("programs on the old server; here each has its own address"),
            false => unreachable.iter().find(|(around, _)| range.is_within(around)).map(|(_, why)| *why),
        };
        match why.filter(|_| !is_default) {
            Some(why) => findings.lose(name, format!("network {range}"), why),
            None => {
                lists.entry((is_default, outcome)).or_default().insert(range);
            }
        }
    }
    let limits = limits(server)?;
    let mut versions = Vec::new();
    for ((is_default, outcome), ranges) in lists {
        let (original, groups, rights): (&str, &[&str], &[&str]) = match &outcome {
            Outcome::Relay(list) => (list, &["anonymous_users"], &[ANONYMOUS_RELAY]),
            Outcome::Internal | Outcome::Open => ("accepted domains only", &["anonymous_users"], &[]),
            Outcome::Refused => ("refused", &[], &[]),
        };
        let mut keys = limits.clone();
        keys.extend([("permission_groups".to_owned(), json!(groups)), ("rights".to_owned(), json!(rights))]);
        let original = if is_default { "all other clients" } else { original };
        if is_default {
            // As the cluster's own.
            keys.push(("protocol_logging_level".to_owned(), "errors".into()));
        }
        let (keys, wrong) = connector_keys(original, &keys)
            .map_err(|failure| failure.in_file(&server.file, "correct the value").with_code(code::IMPORT))?;
        wrong.into_iter().for_each(|(key, cause)| findings.lose(original, key, cause));
        let here = match slug(original, "") {
            _ if is_default => DEFAULT.to_owned(),
            short if short == DEFAULT => format!("{short}-postfix"),
            short => short,
        };
        versions.push(Version {
            server: name.to_owned(),
            original: original.to_owned(),
            name: here,
            keys,
            ranges,
            doubt: None,
        });
    }
    Ok(versions)
}

/// Limits and TLS of all clients.
fn limits(server: &Parameters) -> Result<Keys, Failure> {
    let mut keys = Keys::new();
    for (theirs, default, ours) in LIMITS {
        let value = server.text(theirs)?.filter(|value| !value.is_empty()).or_else(|| default.map(str::to_owned));
        // In Postfix, 0 is no limit.
        let value = value.map(|value| match (value.as_str(), ours) {
            ("0", "max_message_size") => i32::MAX.to_string(),
            ("0", _) => "unlimited".to_owned(),
            _ => value,
        });
        keys.extend(value.map(|value| (ours.to_owned(), value.into())));
    }
    match server.text("smtpd_tls_security_level")?.as_deref() {
        Some("encrypt") => keys.push(("require_tls".to_owned(), true.into())),
        Some("none") => keys.push(("auth_mechanism".to_owned(), json!(["none"]))),
        _ => {}
    }
    Ok(keys)
}

/// Domains for which the server takes mail from everyone.
fn domains(
    server: &Parameters,
    accepted: &mut BTreeMap<String, DomainKind>,
    findings: &mut Findings,
) -> Result<(), Failure> {
    // postconf(5): the default has relay_domains, which then include subdomains.
    let with_subdomains = server.words("parent_domain_matches_subdomains")?;
    let with_subdomains = with_subdomains.is_none_or(|names| names.iter().any(|name| name == "relay_domains"));
    let host = server.text("myhostname")?.unwrap_or_default();
    for (parameter, kind) in [
        ("relay_domains", DomainKind::InternalRelay),
        ("mydestination", DomainKind::Authoritative),
        ("virtual_mailbox_domains", DomainKind::Authoritative),
    ] {
        let mut names = Vec::new();
        for word in server.words(parameter)?.unwrap_or_default() {
            if !word.starts_with('/') && !word.contains(':') {
                names.push(word);
                continue;
            }
            match server.table(&word, parameter)? {
                Table::Read(_, entries) => names.extend(entries.into_iter().map(|entry| entry.key)),
                Table::Opaque => findings.lose(parameter, word, "only text files have domains"),
            }
        }
        for name in names {
            if name == host || name == "localhost" || name.starts_with("localhost.") || !name.contains('.') {
                continue;
            }
            let name = match name.strip_prefix('.') {
                Some(parent) => format!("*.{parent}"),
                None if parameter == "relay_domains" && with_subdomains => format!("*.{name}"),
                None => name,
            };
            findings.leave(
                format!("a route for {name} to its mail server, unless it is where all mail goes"),
                format!("posthousectl route add '{name}' --to HOST"),
            );
            let plain = name.trim_start_matches("*.");
            if accepted.contains_key(&format!("*.{plain}")) {
                continue;
            }
            accepted.remove(plain);
            accepted.insert(name, kind);
        }
    }
    Ok(())
}

/// Where messages go.
fn sending(server: &Parameters, routes: &mut Routes, findings: &mut Findings) -> Result<(), Failure> {
    let tls = match server.text("smtp_tls_security_level")?.as_deref() {
        Some("encrypt") => "required",
        Some("verify" | "secure" | "dane-only" | "fingerprint") => "verified",
        Some("none") => "off",
        _ => "opportunistic",
    };
    let users = users(server)?;
    let mut add = |name: &str,
                   spaces: &[String],
                   hop: &str,
                   more: Keys,
                   findings: &mut Findings|
     -> Result<(), Failure> {
        let mut keys = Keys::from([("address_spaces".to_owned(), json!(spaces)), ("tls".to_owned(), tls.into())]);
        keys.extend(more);
        let invalid =
            || wrong(&server.file, format!("{hop} is no next hop"), "it is HOST, [HOST] or HOST:PORT", "correct it");
        let hosts = next_hops(hop).ok_or_else(invalid)?;
        if hosts.is_empty() {
            keys.push(("mx".to_owned(), true.into()));
        } else {
            if hosts.iter().any(|host| host.has_mx) {
                findings.lose(name, format!("MX records of {hop}"), "a smart host is one host: write its mail servers");
            }
            let addresses: Vec<&str> = hosts.iter().map(|host| host.address.as_str()).collect();
            keys.push(("smart_hosts".to_owned(), json!(addresses)));
            // Postfix looks for the next hop as it is written, and then for the host alone.
            let user = |host: &Host| users.get(&host.written).or_else(|| users.get(&host.name)).cloned();
            if let Some(user) = hosts.iter().find_map(user) {
                routes.login(name, &user, &mut keys, findings);
            }
        }
        routes
            .add(name, spaces, keys)
            .map_err(|failure| failure.in_file(&server.file, "correct the value").with_code(code::IMPORT))
    };
    let relayhost = server.text("relayhost")?.unwrap_or_default();
    let transports = entries(server, "transport_maps", findings)?;
    // transport(5): a line without transport and next hop sends as if there were no table.
    let is_unchanged = |value: &str| matches!(value, "" | ":");
    let has_all = transports.iter().any(|entry| entry.key == "*" && !is_unchanged(&entry.value));
    // The address spaces for which the table leaves the next hop to relayhost, or to that of the sender.
    let mut unchanged = Vec::new();
    if !has_all {
        unchanged.push("*".to_owned());
        add("relayhost", &unchanged, &relayhost, Keys::new(), findings)?;
    }
    for Entry { key, value, .. } in transports {
        let (transport, hop) = value.split_once(':').unwrap_or((value.as_str(), ""));
        let space = match key.strip_prefix('.') {
            Some(parent) => format!("*.{parent}"),
            None => key.clone(),
        };
        if !matches!(transport, "" | "smtp" | "relay") || key.contains('@') {
            findings.lose("transport_maps", format!("{key} {value}"), "routes are for domains, by SMTP");
        } else if !is_unchanged(&value) {
            add(&key, &[space], hop, Keys::new(), findings)?;
        } else if key != "*" {
            unchanged.push(space.clone());
            add(&key, &[space], &relayhost, Keys::new(), findings)?;
        }
    }
    let overridden = "transport_maps has all domains, and comes first";
    if unchanged.is_empty() && !relayhost.is_empty() {
        findings.lose("relayhost", relayhost, overridden);
    }
    for Entry { key, value, .. } in entries(server, "sender_dependent_relayhost_maps", findings)? {
        if value.eq_ignore_ascii_case("DUNNO") {
            findings.lose("sender_dependent_relayhost_maps", format!("{key} {value}"), "a sender has a route, or none");
            continue;
        }
        if unchanged.is_empty() {
            findings.lose("sender_dependent_relayhost_maps", format!("{key} {value}"), overridden);
            continue;
        }
        let senders = Keys::from([("senders".to_owned(), json!([key]))]);
        add(&format!("from {key}"), &unchanged, &value, senders, findings)?;
    }
    Ok(())
}

/// A host of `relayhost` or a transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    written: String,
    name: String,
    /// With the port.
    pub(super) address: String,
    /// Whether Postfix looks up its MX records.
    has_mx: bool,
}

/// The hosts of a value; none: the mail servers of the recipient. `None` if it is not valid.
pub(super) fn next_hops(text: &str) -> Option<Vec<Host>> {
    words(text).iter().map(|word| next_hop(word)).collect()
}

fn next_hop(written: &str) -> Option<Host> {
    let (name, port) = match written.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once(']')?;
            (host, if port.is_empty() { port } else { port.strip_prefix(':')? })
        }
        None => written.split_once(':').unwrap_or((written, "")),
    };
    let port = match port {
        "" | "smtp" => 25,
        "submission" => 587,
        "smtps" | "submissions" => 465,
        number => number.parse().ok()?,
    };
    let address = smart_host(name, port)?;
    Some(Host { written: written.to_owned(), name: name.to_owned(), address, has_mx: !written.starts_with('[') })
}

/// The lines of the tables that a parameter names.
fn entries(server: &Parameters, parameter: &str, findings: &mut Findings) -> Result<Vec<Entry>, Failure> {
    let mut found = Vec::new();
    for table in server.words(parameter)?.unwrap_or_default() {
        match server.table(&table, parameter)? {
            Table::Read(_, entries) => found.extend(entries),
            Table::Opaque => findings.lose(parameter, table, "a program or pattern decides; only text files are read"),
        }
    }
    Ok(found)
}

/// The user names at next hops. Their passwords are not kept.
fn users(server: &Parameters) -> Result<BTreeMap<String, String>, Failure> {
    let mut users = BTreeMap::new();
    for table in server.words("smtp_sasl_password_maps")?.unwrap_or_default() {
        // This file need not be copied: without it the login is named as a task.
        if let Ok(Table::Read(_, entries)) = server.table(&table, "smtp_sasl_password_maps") {
            let user = |entry: Entry| (entry.key, entry.value.split(':').next().unwrap_or_default().to_owned());
            users.extend(entries.into_iter().map(user));
        }
    }
    Ok(users)
}

/// Logins of clients, with their senders.
fn logins(server: &Parameters, findings: &mut Findings) -> Result<(), Failure> {
    let mut senders: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Entry { key, value, .. } in entries(server, "smtpd_sender_login_maps", findings)? {
        for user in words(&value) {
            senders.entry(user).or_default().push(key.clone());
        }
    }
    for (user, senders) in &senders {
        let senders: String = senders.iter().map(|sender| format!(" --sender {}", quoted(sender))).collect();
        let command = format!("posthousectl credential create {}{senders} --generate", quoted(user));
        findings.leave(format!("the login {user}; passwords are not carried over"), command);
    }
    if senders.is_empty() && server.text("smtpd_sasl_auth_enable")?.as_deref() == Some("yes") {
        let command = "posthousectl credential create NAME --sender ADDRESS --generate";
        findings.leave("a login for each client that logs in; passwords are not carried over", command);
    }
    if server.text("smtp_sasl_auth_enable")?.as_deref() == Some("yes") && users(server)?.is_empty() {
        findings.leave(
            "the login at the smart host",
            "posthousectl route set default --auth-user NAME --auth-password-file FILE",
        );
    }
    Ok(())
}

/// Names every other parameter.
fn others(server: &Parameters, findings: &mut Findings) {
    let is_read = |name: &str| READ.contains(&name) || PASSED.contains(&name) || RELAYING.contains(&name);
    for name in server.names().filter(|name| !is_read(name)) {
        if let Some((_, counterpart)) = ELSEWHERE.iter().find(|(known, _)| *known == name) {
            findings.leave(format!("what {name} does"), *counterpart);
        } else if !OF_THE_MACHINE.iter().any(|pattern| matches(pattern, name)) {
            findings.lose(&server.file, name, "it has no counterpart, or is not read");
        }
    }
    findings.lose(&server.file, "master.cf", "postconf -P shows what it changes for one port, such as 587");
}

/// Whether a name is that of a pattern with `*` at one end.
fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (None, Some(start)) => name.starts_with(start),
        (None, None) => name == pattern,
    }
}
