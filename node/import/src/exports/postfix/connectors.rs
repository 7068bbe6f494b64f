//! The receive connectors of a Postfix: one for each list that lets clients relay, those that take addresses out of
//! them, and `default` for all other addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::problem::code;
use serde_json::json;

use super::access::networks;
use super::classes::domain;
use super::file::{Parameters, words};
use super::limits::{limits, with_exemptions};
use super::networks::{EVERYONE, unreachable};
use super::recipients::Recipients;
use super::restrictions::{Condition, Outcome};
use crate::configuration::imported::{Keys, connector_keys};
use crate::exports::findings::Findings;
use crate::exports::found::slug;
use crate::exports::record::wrong;
use crate::exports::servers::DEFAULT;
use crate::exports::versions::{ANONYMOUS_RELAY, Version};

/// The connectors of the server `name`.
///
/// # Errors
/// When a table cannot be read, or a value is not valid.
pub(super) fn connectors(
    server: &Parameters,
    name: &str,
    recipients: &Recipients,
    findings: &mut Findings,
) -> Result<Vec<Version>, InputError> {
    let mut common = tls(server)?;
    common.extend(default_domain(server, recipients, findings)?);
    let groups = groups(server, name, findings)?;
    // The cluster has connectors of these names.
    let mut taken: BTreeSet<String> = [DEFAULT, "submission", "submissions"].map(str::to_owned).into();
    let mut versions = Vec::new();
    for ((is_default, outcome, is_exempt), ranges) in groups.clone() {
        let original = match outcome.with_right_sender() {
            _ if is_default => "all other clients",
            Outcome::Relay(list) | Outcome::Conditional { list, .. } => list,
            Outcome::Internal | Outcome::Open | Outcome::OfSenders(..) => "accepted domains only",
            Outcome::Refused => "refused",
        };
        let mut here = slug(original, "");
        if is_exempt && groups.contains_key(&(false, outcome.clone(), false)) {
            here.push_str("-unlimited");
        }
        if is_default {
            DEFAULT.clone_into(&mut here);
        } else {
            let base = here.clone();
            let others = (2..).map(|number| format!("{base}-{number}"));
            let mut names = [base.clone(), format!("{base}-postfix")].into_iter().chain(others);
            here = names.find(|name| taken.insert(name.clone())).unwrap_or_default();
        }
        let mut keys = limits(server, &outcome, is_exempt)?;
        keys.extend(common.iter().cloned());
        keys.extend(access(&outcome, &here, recipients, findings));
        if !takes_bare_lf(server, outcome.with_right_sender())? {
            keys.push(("bare_linefeed_rejection_enabled".to_owned(), true.into()));
            let what = format!("lines that end with CR CR LF on connector {here}; the command also accepts LF alone");
            let command = command!("posthousectl connector set", here, "--bare-linefeed-rejection-enabled", "false");
            findings.leave_for(&here, what, command);
        }
        if is_default {
            // As the cluster's own.
            keys.push(("protocol_logging_level".to_owned(), "errors".into()));
        }
        let (valid, invalid) = connector_keys(original, &keys)
            .map_err(|failure| failure.in_file(&server.file, "correct the value").with_code(code::IMPORT))?;
        for (key, cause) in invalid {
            if key.ends_with("_recipient_domains") || key == "senders" {
                let fix = "leave domains out of transport_maps; without the list, clients could send to more";
                return Err(wrong(&server.file, format!("connector {here} cannot have its {key}"), cause, fix));
            }
            let value = keys.iter().find(|(known, _)| *known == key).and_then(|(_, value)| value.as_str());
            findings.lose(original, format!("{key} {}", value.unwrap_or_default()).trim_end(), cause);
        }
        let (server, original) = (name.to_owned(), original.to_owned());
        versions.push(Version { server, original, name: here, keys: valid, ranges, doubt: None });
    }
    Ok(versions)
}

/// The networks by whether they are those of `default`, by what they may do, and by whether they are exempt from limits.
type Groups = BTreeMap<(bool, Outcome, bool), BTreeSet<RemoteIpRange>>;

fn groups(server: &Parameters, name: &str, findings: &mut Findings) -> Result<Groups, InputError> {
    let (networks, unreachable) = (networks(server, findings)?, unreachable(server, findings)?);
    let networks = with_exemptions(server, &networks, findings)?;
    let usual = networks.iter().find(|(range, _)| *range == RemoteIpRange::all_v4()).map(|(_, usual)| usual.clone());
    let mut groups = Groups::new();
    for (range, treatment) in networks {
        let is_default = EVERYONE.contains(&range) && Some(&treatment) == usual.as_ref();
        let (outcome, is_exempt) = treatment;
        let why = match range.first().is_loopback() {
            true => Some("programs on the old server; here each has its own address"),
            false => unreachable.iter().find(|(around, _)| range.is_within(around)).map(|(_, why)| *why),
        };
        match why.filter(|_| !is_default) {
            Some(why) => findings.lose(name, format!("network {range}"), why),
            None => {
                groups.entry((is_default, outcome, is_exempt)).or_default().insert(range);
            }
        }
    }
    Ok(groups)
}

/// Who may send, and where to.
fn access(outcome: &Outcome, connector: &str, recipients: &Recipients, findings: &mut Findings) -> Keys {
    let group = ("permission_groups".to_owned(), json!(["anonymous_users"]));
    let internal = || recipients.internal.iter().cloned().chain([group.clone()]).collect();
    match (outcome, &recipients.relaying) {
        (Outcome::Relay(_), Some(lists)) => {
            lists.iter().cloned().chain([group.clone(), ("rights".to_owned(), json!([ANONYMOUS_RELAY]))]).collect()
        }
        (Outcome::Relay(_), None) => {
            findings.lose(connector, "right to relay", "Postfix sends nothing outside, whichever client asks");
            internal()
        }
        (Outcome::Internal | Outcome::Open, _) => internal(),
        (Outcome::Refused, _) => Keys::new(),
        (Outcome::OfSenders(outcome, senders), _) => {
            let mut keys = access(outcome, connector, recipients, findings);
            keys.push(("senders".to_owned(), json!(senders)));
            keys
        }
        (Outcome::Conditional { conditions, may_relay, is_refused, .. }, relaying) => {
            let relaying = relaying.as_ref().filter(|_| *may_relay);
            leave_right(connector, conditions, relaying.is_some(), *is_refused, findings);
            // The lists are there when the command gives the right.
            if *is_refused { relaying.unwrap_or(&recipients.internal).clone() } else { internal() }
        }
    }
}

/// Leaves it to the administrator to give a right that Postfix gives under conditions.
fn leave_right(
    connector: &str,
    conditions: &[Rc<Condition>],
    may_relay: bool,
    is_refused: bool,
    findings: &mut Findings,
) {
    let (right, relay) = if may_relay { ("relay", "external") } else { ("send to accepted domains", "internal") };
    let mut command = command!("posthousectl connector set", connector, "--relay", relay);
    let effect = match conditions {
        // The list would also take away accepted domains, if the clients may send there now.
        [only] if is_refused && !only.recipient_domains.is_empty() => {
            command = command.option("--allowed-recipient-domains", [only.recipient_domains.join(",")]);
            "for these domains alone"
        }
        _ if let Some(limiting) = conditions.iter().find(|condition| !condition.senders.is_empty()) => {
            command = command.option("--sender", &limiting.senders);
            "for these senders, and refuses all messages of other senders"
        }
        _ => "for every message",
    };
    let conditions = conditions.iter().map(|condition| condition.text.as_str()).collect::<Vec<_>>().join(" and ");
    let what = format!(
        "the right to {right} of connector {connector}. Postfix gives it only by {conditions}; this command gives it \
         {effect}"
    );
    findings.leave_for(connector, what, command);
}

/// TLS of all clients.
fn tls(server: &Parameters) -> Result<Keys, InputError> {
    let mut keys = Keys::new();
    match server.text("smtpd_tls_security_level")?.to_ascii_lowercase().as_str() {
        // postconf(5): a server treats the stronger levels as encrypt.
        "encrypt" | "verify" | "secure" | "fingerprint" => keys.push(("require_tls".to_owned(), true.into())),
        "" if server.is_on("smtpd_enforce_tls")? => keys.push(("require_tls".to_owned(), true.into())),
        "none" => keys.push(("auth_mechanism".to_owned(), json!(["none"]))),
        "" | "may" => {}
        _ => return Err(server.unknown_value("smtpd_tls_security_level", "none, may or encrypt")),
    }
    Ok(keys)
}

/// Whether Postfix accepts lines that end with LF alone from these clients.
fn takes_bare_lf(server: &Parameters, outcome: &Outcome) -> Result<bool, InputError> {
    let is_excluded = matches!(outcome, Outcome::Relay(list) if list == "mynetworks")
        && !server.changed().any(|(name, _)| name == "smtpd_forbid_bare_newline_exclusions");
    Ok(is_excluded || !server.text("smtpd_forbid_bare_newline")?.eq_ignore_ascii_case("reject"))
}

/// The domain that Postfix adds to a name without one. A connector can have it only if it is an accepted domain.
fn default_domain(server: &Parameters, recipients: &Recipients, findings: &mut Findings) -> Result<Keys, InputError> {
    let mut origin = server.text_with_machine("myorigin")?;
    if origin.starts_with('/') {
        let Ok((_, text)) = server.file_of(&origin, &origin, "myorigin") else {
            findings.lose("myorigin", origin, "the file is not among the tables, so recipients need a domain");
            return Ok(Keys::new());
        };
        origin = text;
    }
    let Some(origin) = origin.split_whitespace().next().and_then(domain) else { return Ok(Keys::new()) };
    let is_in = |name: &str| match name.strip_prefix("*.") {
        Some(parent) => origin == parent || origin.ends_with(&format!(".{parent}")),
        None => origin == name,
    };
    if recipients.accepted.iter().any(|accepted| is_in(&accepted.name)) {
        return Ok(Keys::from([("default_domain".to_owned(), origin.into())]));
    }

    // On the machine itself, aliases decide.
    if !words(&server.text_with_machine("mydestination")?).iter().any(|own| own.eq_ignore_ascii_case(&origin)) {
        let what = format!("the domain {origin} for recipients without a domain, as myorigin gives it");
        findings.leave(what, command!("posthousectl settings set", format!("postmaster=postmaster@{origin}")));
    }
    Ok(Keys::new())
}
