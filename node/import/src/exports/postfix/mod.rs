//! Postfix: networks that may relay, accepted domains, and routes, from `postconf -n` or `main.cf` and its tables. What
//! decides who may send or where mail goes is carried over, or stops the import, or is named with its value.

pub(super) mod access;
mod address_maps;
mod address_tables;
mod classes;
mod connectors;
pub(super) mod file;
mod limits;
mod lists;
pub(super) mod networks;
pub(super) mod next_hops;
mod others;
mod pace;
mod recipients;
pub(super) mod restrictions;
mod routes;
mod transports;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use posthouse_client::InputError;
use posthouse_policy::advice::command;

use super::domains;
use super::findings::Findings;
use super::found::Found;
use super::sending::Routes;
use super::source::Source;
use file::{Parameters, words};
use next_hops::Logins;
use recipients::{Accepted, Recipients};
use transports::Destinations;

/// Reads the parameters of any number of servers.
///
/// # Errors
/// When a file cannot be read, or a line in it is not valid.
pub(super) fn read(
    source: &Source,
    files: &[PathBuf],
    tables: Option<&Path>,
    findings: &mut Findings,
) -> Result<Found, InputError> {
    let mut found = Found::default();
    // By the name without `*.`.
    let mut accepted: BTreeMap<String, Accepted> = BTreeMap::new();
    let mut used: Option<(Routes, String)> = None;
    for file in files {
        let server = Parameters::read(source, file, tables)?;
        let name = server_name(&server, file)?;
        if !found.servers.insert(name.clone()) {
            return Err(InputError::usage(
                format!("two files are of server {name}"),
                "their myhostname is the same",
                "give one file of each server",
            ));
        }
        let logins = Logins::read(&server, findings)?;
        let destinations = Destinations::read(&server, &logins, findings)?;
        let recipients = Recipients::of(&destinations, findings);
        found.versions.extend(connectors::connectors(&server, &name, &recipients, findings)?);
        let maps = address_maps::read(&server, findings)?;
        recipients.name_denied_aliases(&maps.0, findings);
        for domain in recipients.accepted {
            let id = domain.name.trim_start_matches("*.").to_owned();
            if accepted.get(&id).is_none_or(|known| known.name.len() < domain.name.len()) {
                accepted.insert(id, domain);
            }
        }
        let own = routes::routes(&server, &destinations, &logins, findings)?;
        match &used {
            Some((routes, of)) => routes.name_differences(of, &own, &name, findings),
            None => used = Some((own, server.file.clone())),
        }
        if found.servers.len() == 1 {
            (found.aliases, found.rewrites) = maps;
        } else if (&found.aliases, &found.rewrites) != (&maps.0, &maps.1) {
            findings.lose(
                &name,
                "its aliases and rewrites",
                "they differ from those of the first file, which are used",
            );
        }
        credentials(&server, findings)?;
        others::others(&server, findings);
    }
    let domain = |found: Accepted| domains::accepted(&found.name, found.kind, found.has_route, findings);
    found.objects = accepted.into_values().map(domain).collect();
    found.objects.extend(used.into_iter().flat_map(|(routes, _)| routes.into_objects()));
    Ok(found)
}

/// The first label of the host name, or else the name of the file's directory or of the file.
fn server_name(server: &Parameters, file: &Path) -> Result<String, InputError> {
    let host = server.text("myhostname")?.split('.').next().map(str::to_owned);
    let directory = file.parent().and_then(Path::file_name).or_else(|| file.file_stem());
    let name =
        host.filter(|host| !host.is_empty()).or_else(|| directory.map(|name| name.to_string_lossy().into_owned()));
    Ok(name.unwrap_or_else(|| "postfix".to_owned()))
}

/// Logins of clients, with their senders.
fn credentials(server: &Parameters, findings: &mut Findings) -> Result<(), InputError> {
    let mut senders: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (sender, users) in server.entries("smtpd_sender_login_maps", findings)? {
        for user in words(&users) {
            senders.entry(user).or_default().push(sender.clone());
        }
    }
    for (user, senders) in &senders {
        let command = command!("posthousectl credential create", user).option("--sender", senders).words("--generate");
        findings.leave(format!("the login {user}; passwords are not carried over"), command);
    }
    if senders.is_empty() && server.is_on("smtpd_sasl_auth_enable")? {
        let command = "posthousectl credential create NAME --sender ADDRESS --generate";
        findings.leave("a login for each client that logs in; passwords are not carried over", command);
    }
    Ok(())
}
