//! Exchange's accepted domains and send connectors.

use std::collections::BTreeMap;

use posthouse_client::InputError;
use posthouse_client::words::printable;
use posthouse_policy::connector::{DomainKind, RecipientDomainPattern};
use posthouse_proto::problem::code;
use serde_json::json;

use crate::configuration::imported::{Imported, Keys};
use crate::exports::domains::accepted;
use crate::exports::findings::Findings;
use crate::exports::record::{Record, SEND_CONNECTORS, is_list_separator};
use crate::exports::sending::{Routes, smart_host};

/// Parameters of send connectors that are not carried over, with the values at which they do nothing.
const NOT_CARRIED: [(&str, &[&str], &str); 6] = [
    (
        "CloudServicesMailEnabled",
        &["false"],
        "for hybrid deployments; without it, Exchange Online treats these messages like those of other senders",
    ),
    ("TlsCertificateName", &[], "route set --tls-certificate-name, once the cluster has the certificate"),
    (
        "SourceIPAddress",
        &["0.0.0.0"],
        "it is an address of the old server; for those of the nodes: route set --source-addresses",
    ),
    ("IsScopedConnector", &["false"], "every node uses every route"),
    ("UseExternalDNSServersEnabled", &["false"], "nodes ask those of [dns] in the node file, or of their machine"),
    ("ForceHELO", &["false"], "EHLO comes first, and HELO if it is refused"),
];

/// The accepted domains. `corp.example` and `*.corp.example` are one here, if they have the same type.
pub(in crate::exports) fn domains(records: &[Record], findings: &mut Findings) -> Result<Vec<Imported>, InputError> {
    let mut domains: BTreeMap<String, (String, DomainKind)> = BTreeMap::new();
    for record in records {
        let name = record.text("DomainName")?.or(record.text("Name")?).unwrap_or_default();
        let kind = record.text("DomainType")?.unwrap_or_default();
        let kind: DomainKind = kind
            .parse()
            .map_err(|_| record.wrong(format!("DomainType {kind} is unknown"), "numbers lost their names"))?;
        if record.flag("MatchSubDomains")? == Some(true) && !name.starts_with('*') {
            findings.lose(&name, "MatchSubDomains True", format!("to accept them, write *.{name} in domains.toml"));
        }
        if name == "*" {
            findings.lose("accepted domain *", "every domain", "clients would relay anywhere");
            continue;
        }
        let pattern: RecipientDomainPattern = name
            .parse()
            .map_err(|_| record.wrong(format!("{name} is not a domain"), "an accepted domain has a name"))?;
        let (name, id) = (pattern.to_string(), pattern.to_string().trim_start_matches("*.").to_owned());
        match domains.get_mut(&id) {
            None => {
                domains.insert(id, (name, kind));
            }
            Some((_, known)) if *known != kind => {
                findings.lose(
                    &name,
                    format!("type {kind}"),
                    format!("{id} and its subdomains have one type here: {known}"),
                );
            }
            Some((known, _)) if name.len() > known.len() => *known = name,
            Some(_) => {}
        }
    }
    Ok(domains.into_values().map(|(name, kind)| accepted(&name, kind, false, findings)).collect())
}

/// The send connectors.
pub(in crate::exports) fn routes(records: &[Record], findings: &mut Findings) -> Result<Vec<Imported>, InputError> {
    let mut routes = Routes::default();
    for record in records {
        let name = record.text("Name")?.or(record.text("Identity")?).unwrap_or_default();
        let Some((spaces, cost)) = address_spaces(record, &name, findings)? else { continue };
        let mut keys = Keys::from([("address_spaces".to_owned(), json!(spaces)), ("cost".to_owned(), json!(cost))]);
        let port = record.text("Port")?.unwrap_or_else(|| "25".to_owned());
        let port = port.parse().map_err(|_| record.wrong(format!("Port {port} is not valid"), "it is a number"))?;
        let mut hosts = Vec::new();
        for text in record.list("SmartHosts", is_list_separator)? {
            let host = smart_host(&text, port);
            hosts.push(
                host.ok_or_else(|| {
                    record.wrong(format!("smart host {text} is not valid"), "it is a host or [address]")
                })?,
            );
        }
        if hosts.is_empty() && record.flag("DNSRoutingEnabled")? == Some(false) {
            return Err(record.wrong("SmartHosts is missing", "it decides where mail goes"));
        }
        match hosts.is_empty() {
            true => keys.push(("mx".to_owned(), true.into())),
            false => keys.push(("smart_hosts".to_owned(), json!(hosts))),
        }
        let is = |name: &str| -> Result<bool, InputError> { Ok(record.flag(name)?.unwrap_or(false)) };
        let level = record.text("TlsAuthLevel")?.unwrap_or_default().to_lowercase();
        let tls = match level.as_str() {
            "certificatevalidation" | "domainvalidation" => "verified",
            _ if is("RequireTLS")? || level == "encryptiononly" => "required",
            _ if is("IgnoreSTARTTLS")? => "off",
            _ => "opportunistic",
        };
        keys.push(("tls".to_owned(), tls.into()));
        match record.text("TlsDomain")? {
            Some(domain) if domain.starts_with("*.") => {
                findings.lose(
                    &name,
                    format!("TlsDomain {domain}"),
                    "the certificate must have the next hop's own name",
                );
            }
            Some(domain) if tls != "verified" => {
                findings.lose(&name, format!("TlsDomain {domain}"), "it counts only if certificates are checked");
            }
            Some(domain) => keys.push(("tls_names".to_owned(), json!([domain]))),
            None => {}
        }
        if record.flag("Enabled")? == Some(false) {
            keys.push(("enabled".to_owned(), false.into()));
        }
        if let Some(fqdn) = record.text("Fqdn")? {
            keys.push(("fqdn".to_owned(), fqdn.into()));
        }
        if let Some(comment) = record.text("Comment")? {
            keys.push((
                "comment".to_owned(),
                printable(&comment.split_whitespace().collect::<Vec<_>>().join(" ")).into(),
            ));
        }
        for (parameter, idle, why) in NOT_CARRIED {
            let text =
                record.setting(parameter, &name, findings).filter(|text| !idle.contains(&text.to_lowercase().as_str()));
            if let Some(text) = text {
                findings.lose(&name, format!("{parameter} {text}"), why);
            }
        }
        let size = record.setting("MaxMessageSize", &name, findings);
        if let Some(size) = size.filter(|size| !size.eq_ignore_ascii_case("unlimited")) {
            findings.lose(&name, format!("MaxMessageSize {size}"), "receive connectors limit the size, routes do not");
        }
        let auth = record.text("SmartHostAuthMechanism")?.unwrap_or_else(|| "None".to_owned());
        if auth.to_lowercase().starts_with("basicauth") {
            let user = record.text("AuthenticationCredential").ok().flatten();
            let user =
                user.ok_or_else(|| record.wrong("the login at the smart host is missing", "its user name is needed"))?;
            routes.login(&name, &user, &mut keys, findings);
        } else if !auth.eq_ignore_ascii_case("none") {
            findings.lose(&name, format!("SmartHostAuthMechanism {auth}"), "for servers of Exchange");
        }
        let add = routes.add(&name, &spaces, keys);
        add.map_err(|failure| failure.in_file(&record.place, SEND_CONNECTORS).with_code(code::IMPORT))?;
    }
    Ok(routes.into_objects())
}

/// Domains and cost of `SMTP:*;1, SMTP:partner.example;10`. `None` if there are none that exist here.
fn address_spaces(
    record: &Record,
    name: &str,
    findings: &mut Findings,
) -> Result<Option<(Vec<String>, u32)>, InputError> {
    // A semicolon is before the cost. Between two spaces it may be too, and then a type follows it.
    let mut spaces = record.list("AddressSpaces", |c| matches!(c, ',' | '|') || c.is_whitespace())?;
    spaces = spaces.iter().flat_map(|text| text.split(";SMTP:").map(str::to_owned)).collect();
    let (mut domains, mut costs) = (Vec::new(), Vec::new());
    for space in &spaces {
        let space = space.strip_prefix("SMTP:").or_else(|| space.strip_prefix("smtp:")).unwrap_or(space);
        let (domain, cost) = space.split_once(';').unwrap_or((space, "1"));
        match domain.parse::<posthouse_policy::route::AddressSpace>() {
            Ok(domain) => domains.push(domain.to_string()),
            Err(_) => findings.lose(name, format!("address space {space}"), "only domains have routes"),
        }
        costs.push(
            cost.parse::<u32>().map_err(|_| record.wrong(format!("{space} has no cost"), "it is SMTP:DOMAIN;COST"))?,
        );
    }
    let cheapest = costs.iter().min().copied().unwrap_or(1);
    if costs.iter().any(|cost| *cost != cheapest) {
        findings.lose(name, "a cost for each domain", format!("a route has one cost: {cheapest}"));
    }
    Ok((!domains.is_empty()).then_some((domains, cheapest)))
}
