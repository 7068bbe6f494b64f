//! Where the virtual servers of IIS 6 send their messages.

use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_proto::problem::code;
use serde_json::json;

use super::server::VirtualServer;
use crate::configuration::imported::Keys;
use crate::exports::findings::Findings;
use crate::exports::record::wrong;
use crate::exports::sending::{Routes, smart_host};

/// The bit of `RouteAction` for "TLS encryption" under Outbound Security.
const ROUTE_ACTION_TLS: u64 = 4;

/// The settings of a virtual server's Delivery tab.
#[derive(Debug, PartialEq, Eq)]
struct Delivery {
    /// Empty: by MX records.
    smart_hosts: Vec<String>,
    user: String,
    requires_tls: bool,
}

impl Delivery {
    /// The TLS mode of its route.
    fn tls(&self) -> &'static str {
        if self.requires_tls { "required" } else { "opportunistic" }
    }
}

/// Adds the default route: that of the first virtual server that has a connector here. Where another one differs, its
/// route is left as a task. Each server comes with the name of its connector.
///
/// # Errors
/// When a smart host is not valid.
pub(in crate::exports) fn sending(
    servers: &[(&VirtualServer, Option<String>)],
    routes: &mut Routes,
    findings: &mut Findings,
) -> Result<(), InputError> {
    let first = servers.iter().find(|(_, connector)| connector.is_some()).or_else(|| servers.first());
    let Some((first, _)) = first else { return Ok(()) };
    let usual = delivery(first, findings)?;
    for (server, connector) in servers {
        let own = delivery(server, findings)?;
        if own == usual {
            continue;
        }
        let (hosts, title) = (own.smart_hosts.join(","), server.title());
        let what = if hosts.is_empty() { "delivery by MX records".to_owned() } else { format!("smart host {hosts}") };
        findings.lose(&title, what, format!("the default route is that of {}", first.title()));
        let Some(name) = connector.as_deref() else { continue };
        let mut command = command!("posthousectl route add * --name", name, "--connectors", name);
        command = if hosts.is_empty() { command.words("--mx") } else { command.option("--to", [hosts]) };
        if own.requires_tls || !own.user.is_empty() {
            command = command.option("--tls", [own.tls()]);
        }
        if !own.user.is_empty() {
            command = command.option("--auth-user", [&own.user]).words("--auth-password-file FILE");
        }
        findings.leave_for(name, format!("a route for the clients of {title}"), command);
    }
    let mut keys = Keys::from([("address_spaces".to_owned(), json!(["*"]))]);
    match usual.smart_hosts.is_empty() {
        true => keys.push(("mx".to_owned(), true.into())),
        false => keys.push(("smart_hosts".to_owned(), json!(usual.smart_hosts))),
    }
    if !usual.user.is_empty() {
        routes.login("smart host", &usual.user, &mut keys, findings);
    }
    keys.push(("tls".to_owned(), usual.tls().into()));
    routes
        .add("default", &["*".to_owned()], keys)
        .map_err(|failure| failure.in_file(&first.place, "correct the value").with_code(code::IMPORT))
}

fn delivery(server: &VirtualServer, findings: &mut Findings) -> Result<Delivery, InputError> {
    let (text, kind) = (server.get("SmartHost").trim(), server.get("SmartHostType"));
    let mut smart_hosts = Vec::new();
    if !text.is_empty() && kind == "0" {
        findings.lose(&server.title(), format!("smart host {text}"), "SmartHostType is 0, so IIS does not use it");
    } else if !text.is_empty() {
        let port = server.number("RemoteSmtpPort").and_then(|port| port.try_into().ok()).unwrap_or(25);
        let hosts: Option<Vec<String>> = hosts(text).map(|host| smart_host(host, port)).collect();
        smart_hosts = hosts.filter(|hosts| !hosts.is_empty()).ok_or_else(|| {
            let cause = "it is HOST or [ADDRESS], with a comma or semicolon between two";
            wrong(&server.place, format!("SmartHost {text} is not valid"), cause, "correct the value")
        })?;
        if kind == "1" {
            findings.lose("smart host", "direct delivery first", "a route has smart hosts or MX records, not both");
        }
    }
    let user = if smart_hosts.is_empty() { "" } else { server.get("RouteUserName") };
    let by_action = server.number("RouteAction").is_some_and(|action| action & ROUTE_ACTION_TLS != 0);
    Ok(Delivery { smart_hosts, user: user.to_owned(), requires_tls: by_action || server.is_set("AlwaysUseSsl") })
}

/// The hosts of `SmartHost`, or of a domain's `RouteActionString`.
pub(in crate::exports) fn hosts(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ';']).map(str::trim).filter(|host| !host.is_empty())
}
