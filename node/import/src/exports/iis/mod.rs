//! The SMTP service of IIS 6: its virtual servers in `MetaBase.xml` (also from `iiscnfg.vbs /export`), or from WMI.

pub(super) mod relay_list;
mod sending;
mod server;
mod wmi;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::problem::code;
use serde_json::json;

use super::findings::Findings;
use super::found::{Found, slug};
use super::record::{METABASE, wrong};
use super::records::{self, Content};
use super::sending::Routes;
use super::source::Source;
use super::unread::{Asked, NOT_READ};
use super::versions::{ANONYMOUS_RELAY, Version};
use super::xml::Element;
use crate::configuration::imported::{Keys, connector_keys};
use relay_list::{RelayList, parse};
use sending::{hosts, sending};
use server::VirtualServer;

/// Reads the metabase of any number of servers.
///
/// # Errors
/// When a file cannot be read, or a relay list in it is cut off.
pub(super) fn read(source: &Source, files: &[PathBuf], findings: &mut Findings) -> Result<Found, InputError> {
    let (mut found, mut routes) = (Found::default(), Routes::default());
    for (index, file) in files.iter().enumerate() {
        let place = file.display().to_string();
        let (servers, domains) = export(source, file, findings).map_err(|failure| failure.with_fix(METABASE))?;
        let [first, ..] = servers.as_slice() else {
            return Err(wrong(&place, "there is no SMTP server", "the file has no IIsSmtpServer", METABASE));
        };
        let name = machine(first, file);
        if !found.servers.insert(name.clone()) {
            return Err(InputError::usage(
                format!("two files are of server {name}"),
                "their host name is the same",
                "give one file of each server",
            ));
        }
        let mut connectors = Vec::new();
        for server in &servers {
            let version = version(server, &name, servers.len() > 1, findings)?;
            connectors.push((server, version.as_ref().map(|version| version.name.clone())));
            found.versions.extend(version);
        }
        if index == 0 {
            sending(&connectors, &mut routes, findings)?;
        } else {
            let used = files.first().map(|file| file.display().to_string()).unwrap_or_default();
            let mut own = Routes::default();
            sending(&connectors, &mut own, &mut Findings::default())?;
            routes.name_differences(&used, &own, &name, findings);
        }
        for server in &servers {
            server.asked.list_others(
                server.values.iter().map(|(name, value)| (name, value.clone())),
                &server.title(),
                NOT_READ,
                findings,
            );
        }
        for Domain { name, host } in domains {
            let command = command!("posthousectl domain add", name);
            findings.leave(format!("the domain {name}, if the server takes mail for it from everyone"), command);
            if !host.is_empty() {
                let command = command!("posthousectl route add", name, "--to", host);
                findings.leave(format!("the route for {name}"), command);
            }
        }
    }
    found.objects = routes.into_objects();
    Ok(found)
}

/// The virtual servers and domains in a file.
fn export(
    source: &Source,
    file: &Path,
    findings: &mut Findings,
) -> Result<(Vec<VirtualServer>, Vec<Domain>), InputError> {
    let (place, text) = (file.display().to_string(), source.text_of(file)?);
    // For RelayIpList and IPSecurity, adsutil.vbs prints "Not Yet Supported on property" in place of the value.
    if text.contains("Not Yet Supported on property") || text.contains(": (STRING) ") {
        let cause = "adsutil.vbs prints neither the relay list nor the computers that may connect";
        return Err(wrong(&place, "the output of adsutil.vbs cannot be imported", cause, METABASE));
    }
    match records::parse(&place, &text)? {
        Content::Xml(document) => Ok(metabase(&place, &document, findings)),
        Content::Records(records) if records.is_empty() => Err(records::is_empty(&place)),
        Content::Records(records) => {
            findings.lose(&place, "domains and their routes", "they are read from MetaBase.xml only");
            Ok((wmi::servers(&records)?, Vec::new()))
        }
    }
}

/// The name in IIS, our name, and our highest value.
const LIMITS: [(&str, &str, &str); 2] =
    [("MaxMessageSize", "max_message_size", "2147483647"), ("MaxRecipients", "max_recipients_per_message", "512000")];

/// Values without a counterpart that is carried over: what does the same here.
const ELSEWHERE: [(&str, &str); 3] = [
    ("MasqueradeDomain", "posthousectl connector set NAME --rewrite-sender ADDRESS"),
    ("SendBadTo", "posthousectl settings set dsn_copy_to=ADDRESS"),
    ("SendNdrTo", "posthousectl settings set dsn_copy_to=ADDRESS"),
];

/// A domain of a virtual server.
struct Domain {
    name: String,
    /// The servers to which its messages go, with commas between them; empty: that of all others.
    host: String,
}

/// The virtual servers of a metabase, each with the values of the service, and its domains.
fn metabase(file: &str, document: &Element, findings: &mut Findings) -> (Vec<VirtualServer>, Vec<Domain>) {
    let values = |element: &Element| -> BTreeMap<String, String> {
        let custom = element.children.iter().filter(|child| child.name == "Custom");
        let custom = custom
            .filter_map(|child| Some((child.attribute("Name")?.to_owned(), child.attribute("Value")?.to_owned())));
        let all = element.attributes().iter().cloned().chain(custom);
        all.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect()
    };
    let keys = document.children.iter().flat_map(|root| &root.children).flat_map(|group| &group.children);
    let (mut service, mut servers, mut domains) = (BTreeMap::new(), Vec::new(), Vec::new());
    for key in keys {
        let location = key.attribute("Location").unwrap_or_default();
        let last = location.rsplit('/').next().unwrap_or_default().to_owned();
        match key.name.as_str() {
            "IIsSmtpService" => service = values(key),
            "IIsSmtpServer" => {
                let place = format!("{file}:{}", key.line);
                servers.push(VirtualServer {
                    place,
                    number: last,
                    values: values(key),
                    asked: Default::default(),
                    may_connect: Ok(RelayList::default()),
                });
            }
            // The folder `/LM/SmtpSvc/1/Domain` has this type too; the domains are below it.
            "IIsSmtpDomain" if location.to_ascii_lowercase().contains("/domain/") && !last.is_empty() => {
                let mut values = values(key);
                let host = values.remove("routeactionstring").unwrap_or_default();
                Asked::default().list_others(
                    values.iter().map(|(name, value)| (name, value.clone())),
                    &last,
                    NOT_READ,
                    findings,
                );
                domains.push(Domain {
                    name: last,
                    host: hosts(&host).collect::<Vec<_>>().join(",").replace(['[', ']'], ""),
                });
            }
            _ => {}
        }
    }
    for server in &mut servers {
        for (name, value) in &service {
            server.values.entry(name.clone()).or_insert_with(|| value.clone());
        }
        server.may_connect = parse(server.get("IPSecurity"));
    }
    (servers, domains)
}

/// The machine's name: that of the service, or else of the file's directory or of the file.
fn machine(server: &VirtualServer, file: &Path) -> String {
    let host = server.get("FullyQualifiedDomainName").split('.').next().unwrap_or_default();
    let directory = file
        .parent()
        .and_then(Path::file_name)
        .or_else(|| file.file_stem())
        .map(|name| name.to_string_lossy().into_owned());
    if host.is_empty() { directory.unwrap_or_else(|| "IIS".to_owned()) } else { host.to_uppercase() }
}

fn version(
    server: &VirtualServer,
    machine: &str,
    is_one_of_several: bool,
    findings: &mut Findings,
) -> Result<Option<Version>, InputError> {
    let original = server.title();
    let list = parse(server.get("RelayIpList"))
        .map_err(|cause| wrong(&server.place, "RelayIpList cannot be read", cause, METABASE))?;
    if list.permitted.is_empty() {
        let why = match list.refused.is_empty() {
            true => "the list is empty, which IIS uses for no computer as well as for all; name those that may relay",
            false => "all computers but those in the list may relay: an open relay; name those that may",
        };
        findings.lose(&original, "right to relay", why);
    }
    if list.has_names {
        findings.lose(
            &original,
            "domains in the relay list",
            "connectors know clients by their address, not by their name",
        );
    }
    if server.is_set("RelayForAuth") {
        let command = "posthousectl credential create NAME --sender ADDRESS --generate";
        findings.leave("a login for each client that logs in; passwords are not carried over", command);
    }
    for (name, command) in ELSEWHERE {
        let value = server.get(name);
        if !value.is_empty() {
            findings.leave(format!("what {name} {value} of {original} does"), command);
        }
    }
    if server.requires_tls() {
        let what = format!("TLS for clients that do not relay, as {original} requires");
        findings.leave_for("default", what, "posthousectl connector set default --tls required");
    }
    if !server.is_open() {
        findings.lose(&original, "right to relay", "the server lets in only clients that log in");
        return Ok(None);
    }
    let doors = match &server.may_connect {
        Ok(doors) if doors.has_names && doors.permitted.is_empty() => Err("it decides by names of domains"),
        other => other.as_ref().map_err(|cause| *cause),
    };
    let doors = match doors {
        Ok(doors) => doors,
        Err(cause) => {
            for range in &list.permitted {
                let why = format!("IPSecurity may not let it connect: {cause}");
                findings.lose(&original, format!("computer {range}"), why);
            }
            return Ok(None);
        }
    };
    if *doors != RelayList::default() {
        findings.lose(&original, "IPSecurity", "here all other addresses may connect, and send to accepted domains");
    }
    let may_connect = |range: &RemoteIpRange| {
        let is_named = doors.permitted.is_empty() || doors.permitted.iter().any(|door| range.is_within(door));
        is_named && !doors.refused.iter().any(|door| range.overlaps(door))
    };
    let mut ranges = BTreeSet::new();
    for range in list.permitted {
        if !may_connect(&range) {
            findings.lose(&original, format!("computer {range}"), "the server does not let all of it connect");
            continue;
        }
        if range.first().is_loopback() {
            let why = "programs on the old server; here each has its own address";
            findings.lose(&original, format!("computer {range}"), why);
        } else {
            ranges.insert(range);
        }
    }
    if ranges.is_empty() {
        return Ok(None);
    }
    let mut keys = Keys::from([
        ("permission_groups".to_owned(), json!(["anonymous_users"])),
        ("rights".to_owned(), json!([ANONYMOUS_RELAY])),
    ]);
    for (theirs, ours, widest) in LIMITS {
        // In IIS, 0 is no limit.
        let value = server.number(theirs).map(|value| if value == 0 { widest.to_owned() } else { value.to_string() });
        keys.extend(value.map(|value| (ours.to_owned(), value.into())));
    }
    // IIS has no limit for the connections of one client.
    keys.push(("max_inbound_connection_per_source".to_owned(), "unlimited".into()));
    let ports = ports(server, findings);
    findings.leave_services(&original, &ports);
    if !ports.is_empty() {
        keys.push(("bindings".to_owned(), ports.iter().map(ToString::to_string).collect()));
    }
    if server.requires_tls() {
        keys.push(("require_tls".to_owned(), true.into()));
        let command = "posthousectl tls import NAME --cert FILE --key FILE";
        findings.leave(format!("the certificate of {original}, with its key"), command);
    }
    let (keys, invalid) = connector_keys(&original, &keys)
        .map_err(|failure| failure.in_file(&server.place, METABASE).with_code(code::IMPORT))?;
    invalid.into_iter().for_each(|(key, cause)| findings.lose(&original, key, cause));
    let name = if is_one_of_several { slug(&original, machine) } else { "relay".to_owned() };
    Ok(Some(Version { server: machine.to_owned(), original, name, keys, ranges, doubt: None }))
}

/// The ports of `ServerBindings`. A binding is `ADDRESS:PORT:HOST`, of which address and host may be empty.
fn ports(server: &VirtualServer, findings: &mut Findings) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    for binding in server.get("ServerBindings").split_whitespace() {
        let mut parts = binding.rsplitn(3, ':').skip(1);
        let Some(port) = parts.next().and_then(|port| port.parse().ok()) else { continue };
        ports.insert(port);
        if let Some(address) = parts.next().filter(|address| !address.is_empty()) {
            let why = "it is an address of the old server; here a connector has all addresses of the cluster";
            findings.lose(&server.title(), format!("binding {address}"), why);
        }
    }
    if ports.is_empty() {
        findings.lose(&server.title(), "ServerBindings", "the export has no port; the connector has port 25");
    }
    ports
}
