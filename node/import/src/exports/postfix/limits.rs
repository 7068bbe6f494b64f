//! The limits of Postfix for its clients, and the clients that are exempt from some of them (anvil(8)).

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::InputError;
use posthouse_policy::connector::RemoteIpRange;

use super::file::Parameters;
use super::networks::members;
use super::restrictions::{Clients, Outcome};
use super::routes::seconds;
use crate::configuration::imported::Keys;
use crate::exports::findings::Findings;

/// The parameters that name the exempt clients. The first that is set counts.
pub(super) const EXCEPTIONS: [&str; 3] =
    ["smtpd_client_event_limit_exceptions", "smtpd_client_connection_limit_exceptions", "mynetworks"];
/// The default of `smtpd_hard_error_limit`.
const ERRORS: u32 = 20;

/// The limits of a connector. Postfix's defaults are carried over where ours are lower.
///
/// # Errors
/// When a value cannot be read.
pub(super) fn limits(server: &Parameters, outcome: &Outcome, is_exempt: bool) -> Result<Keys, InputError> {
    let mut keys = Keys::new();
    let mut add = |ours: &str, text: String| {
        // In Postfix, 0 is no limit.
        let value = match (text.as_str(), ours) {
            ("", _) => return,
            ("0", "max_message_size") => i32::MAX.to_string(),
            ("0", _) => "unlimited".to_owned(),
            _ => text,
        };
        keys.push((ours.to_owned(), value.into()));
    };
    if server.has("message_size_limit") {
        add("max_message_size", server.text("message_size_limit")?);
    }
    add("max_recipients_per_message", server.text("smtpd_recipient_limit")?);
    add("max_protocol_errors", server.written("smtpd_hard_error_limit").parse().unwrap_or(ERRORS).to_string());
    if is_exempt {
        add("max_inbound_connection_per_source", "0".to_owned());
    } else {
        add("max_inbound_connection_per_source", server.text("smtpd_client_connection_count_limit")?);
        add("message_rate_limit", messages_per_minute(server)?);
    }
    // Postfix ends no session for its age. Clients that may relay have a day anyway.
    if !matches!(outcome.with_right_sender(), Outcome::Relay(_) | Outcome::Refused) {
        add("connection_timeout", "1d".to_owned());
    }
    if seconds(&server.text("smtpd_error_sleep_time")?, 's') == Some(0) {
        add("tarpit_interval", "0s".to_owned());
    }
    Ok(keys)
}

/// The most messages that Postfix can accept from a client in one minute; empty without a limit.
fn messages_per_minute(server: &Parameters) -> Result<String, InputError> {
    let text = server.text("smtpd_client_message_rate_limit")?;
    let unit_secs = seconds(&server.text("anvil_rate_time_unit")?, 's').unwrap_or(60).max(1);
    Ok(match text.parse::<u64>() {
        Ok(0) => String::new(),
        Ok(messages) => messages.saturating_mul(60_u64.div_ceil(unit_secs)).to_string(),
        Err(_) => text,
    })
}

/// What a client may do, and whether it is exempt from the limits of connections and messages.
type Treatment = (Outcome, bool);

/// The treatment of each network that differs from the network around it.
///
/// # Errors
/// When the list of exceptions cannot be read.
pub(super) fn with_exemptions(
    server: &Parameters,
    outcomes: &BTreeMap<RemoteIpRange, Outcome>,
    findings: &mut Findings,
) -> Result<Vec<(RemoteIpRange, Treatment)>, InputError> {
    let list = match EXCEPTIONS.into_iter().find(|parameter| server.changed().any(|(name, _)| name == *parameter)) {
        // Its faults are named where it lets clients relay.
        Some("mynetworks") => members(server, "mynetworks", &mut Findings::default()).unwrap_or_default(),
        Some(parameter) => members(server, parameter, findings)?,
        None => Vec::new(),
    };
    let exempt = Clients::of_members("exceptions", list);
    let mut sorted = Vec::from_iter(outcomes.keys().copied().chain(exempt.networks()).collect::<BTreeSet<_>>());
    sorted.sort_by(|a, b| a.first().cmp(&b.first()).then_with(|| b.last().cmp(&a.last())));

    let mut networks = Vec::new();
    // The networks around the present one: wider ones come first.
    let mut around: Vec<(RemoteIpRange, Treatment)> = Vec::new();
    for network in sorted {
        while around.last().is_some_and(|(outer, _)| !network.is_within(outer)) {
            around.pop();
        }
        let usual = around.last().map(|(_, usual)| usual);
        let Some(outcome) = outcomes.get(&network).or_else(|| usual.map(|(outcome, _)| outcome)) else { continue };
        let own = (outcome.clone(), *outcome != Outcome::Refused && exempt.step(&network).is_some());
        if usual != Some(&own) {
            networks.push((network, own.clone()));
        }
        around.push((network, own));
    }
    Ok(networks)
}
