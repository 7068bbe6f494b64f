//! Next hops as Postfix writes them, and the logins at them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use posthouse_client::InputError;
use posthouse_policy::advice::command;

use super::file::{Entry, Parameters, Table, words};
use crate::exports::findings::Findings;
use crate::exports::sending::smart_host;

/// A host of `relayhost` or a transport.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::exports) struct Host {
    pub(super) written: String,
    name: String,
    /// With the port.
    pub(in crate::exports) address: String,
    /// Whether Postfix looks up its MX records.
    pub(super) has_mx: bool,
}

impl Host {
    /// Whether it is a program on the server itself.
    pub(super) fn is_local(&self) -> bool {
        self.name.eq_ignore_ascii_case("localhost") || self.name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

/// The hosts of a value; none: the mail servers of the recipient. `None` if it is not valid.
pub(in crate::exports) fn next_hops(text: &str) -> Option<Vec<Host>> {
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
    let name = name.strip_prefix("ipv6:").or_else(|| name.strip_prefix("IPv6:")).unwrap_or(name);
    let address = smart_host(name, port)?;
    let has_mx = !written.starts_with('[') && name.parse::<IpAddr>().is_err();
    Some(Host { written: written.to_owned(), name: name.to_owned(), address, has_mx })
}

/// A line of `smtp_sasl_password_maps`, without its password.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Login {
    /// A next hop, a sender, or [`ANY`].
    pub(super) key: String,
    pub(super) user: String,
}

/// The key of a `static:` table.
const ANY: &str = "every next hop";
const MAPS: &str = "smtp_sasl_password_maps";

/// `--tls` of every route.
///
/// # Errors
/// When a value is not valid.
pub(super) fn tls_mode(server: &Parameters) -> Result<&'static str, InputError> {
    let level = server.text("smtp_tls_security_level")?.to_ascii_lowercase();
    Ok(match level.as_str() {
        // postconf(5): the older parameter also checks the certificate.
        "" if server.is_on("smtp_enforce_tls")? => {
            if server.is_on("smtp_tls_enforce_peername")? {
                "verified"
            } else {
                "required"
            }
        }
        "encrypt" => "required",
        "verify" | "secure" | "dane-only" | "fingerprint" => "verified",
        "" | "none" | "may" | "dane" if server.is_on("smtp_tls_wrappermode")? => "required",
        "none" => "off",
        "" | "may" | "dane" => "opportunistic",
        _ => return Err(server.unknown_value("smtp_tls_security_level", "none, may, encrypt, dane, verify or secure")),
    })
}

/// The logins at next hops.
#[derive(Debug)]
pub(super) struct Logins {
    users: BTreeMap<String, String>,
    is_on: bool,
    is_by_sender: bool,
}

impl Logins {
    /// # Errors
    /// When a value has a condition.
    pub(super) fn read(server: &Parameters, findings: &mut Findings) -> Result<Self, InputError> {
        let is_on = server.is_on("smtp_sasl_auth_enable")?;
        let user = |value: &str| value.split(':').next().unwrap_or_default().trim_start_matches(['{', ' ']).to_owned();
        let (mut users, mut is_complete) = (BTreeMap::new(), true);
        for table in server.words(MAPS)? {
            if let Some(value) = table.strip_prefix("static:") {
                users.entry(ANY.to_owned()).or_insert_with(|| user(value));
            } else if let Ok(Table::Read(_, entries)) = server.table(&table, MAPS) {
                for Entry { key, value, .. } in entries {
                    users.entry(key.to_lowercase()).or_insert_with(|| user(&value));
                }
            } else {
                // A file of passwords need not be copied. Braces may have passwords between them.
                let table = table.split('{').next().unwrap_or_default();
                findings.lose(MAPS, table, "it is no text file, or was not copied; so no route has its logins");
                is_complete = false;
            }
        }
        if is_on && (users.is_empty() || !is_complete) {
            let command = command!(
                "posthousectl route set default --tls",
                tls_mode(server)?,
                "--auth-user NAME --auth-password-file FILE"
            );
            findings.leave("the login at the smart host", command);
        }
        Ok(Self { users, is_on, is_by_sender: server.is_on("smtp_sender_dependent_authentication")? })
    }

    /// The senders that have a login of their own.
    pub(super) fn senders(&self) -> impl Iterator<Item = &String> {
        self.users.keys().filter(|key| self.is_on && self.is_by_sender && key.contains('@'))
    }

    /// Postfix looks for the sender, then for the host, then for the next hop as it is written.
    pub(super) fn at(&self, host: &Host, sender: Option<&str>) -> Option<Login> {
        let of_sender = sender.filter(|_| self.is_by_sender).into_iter().flat_map(sender_keys).map(str::to_owned);
        let mut keys = of_sender.chain([host.name.to_lowercase(), host.written.to_lowercase(), ANY.to_owned()]);
        keys.find_map(|key| Some(Login { user: self.users.get(&key)?.clone(), key })).filter(|_| self.is_on)
    }

    /// Names the logins that no route has.
    pub(super) fn name_unused(&self, is_used: impl Fn(&str) -> bool, findings: &mut Findings) {
        for (key, user) in self.users.iter().filter(|(key, _)| !is_used(key)) {
            let why = match key.contains('@') {
                _ if !self.is_on => "smtp_sasl_auth_enable is off, so Postfix does not use it",
                true if !self.is_by_sender => "smtp_sender_dependent_authentication is off, so Postfix does not use it",
                _ => "no route has it; a route has one login, and only at smart hosts",
            };
            findings.lose(MAPS, format!("login {user} for {key}"), why);
        }
    }
}

/// The keys by which Postfix looks for a sender: the address, then `@domain`.
pub(super) fn sender_keys(sender: &str) -> impl Iterator<Item = &str> {
    std::iter::once(sender).chain(sender.rfind('@').and_then(|at| sender.get(at..)))
}
