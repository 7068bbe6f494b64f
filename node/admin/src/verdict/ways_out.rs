//! Warnings about ways out that do not work while mail leaves by another way.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;
use posthouse_runtime::hosts::host_and_port;

use crate::risk_words::lasting;
use crate::status::refused::{NEXT_HOP, REPLY_CHARS_MAX};
use crate::status::risks::Survey;

/// A virus scanner may take this long for a large message.
const HANG_SECS_MIN: u64 = 60;

pub(super) fn detours(survey: &Survey<'_>) -> Vec<Warning> {
    let mut found = Vec::new();
    for (member, answer) in survey.answered() {
        for trouble in answer.mail.iter().flat_map(|mail| &mail.routes) {
            let detour = trouble.flow.as_ref().and_then(|flow| flow.detour.as_ref());
            found.extend(detour.map(|detour| of_detour(survey, member, &trouble.route, detour)));
        }
    }
    found
}

fn of_detour(survey: &Survey<'_>, member: &v1::Member, route: &str, detour: &v1::Detour) -> Warning {
    let name = &member.name;
    let stored = survey.state.routes.get(route).map(|found| &found.value);
    let sources: Vec<String> = stored.iter().flat_map(|one| &one.source_addresses).map(ToString::to_string).collect();
    let address = match host_and_port(&member.address) {
        Some((host, _)) if sources.is_empty() => host.to_owned(),
        _ => sources.join(", "),
    };
    let places = match stored.is_some_and(|one| one.mx) {
        true => "the firewall and the SPF records",
        false => "the smart host and the firewall",
    };
    let cause: String = detour.cause.chars().take(2 * REPLY_CHARS_MAX).collect();
    let cause = format!("{cause}{}; {places} must allow {address}, or its public address", since(detour.secs));
    Warning::new(WarningKind::Detour, format!("mail of {name} on route {route} leaves through {}", detour.node))
        .because(cause)
        .about("node", name)
        .remedy("with one of its recipients", command!("posthousectl route test ADDRESS --connect"))
}

/// The obstacles for a stop of `node`, if all other nodes need it to deliver on a route.
pub(super) fn only_through(survey: &Survey<'_>, node: &str) -> Vec<Warning> {
    let has_detour = |answer: &v1::MemberStatusReply, route: &str| {
        let mut flows = answer.mail.iter().flat_map(|mail| &mail.routes).filter(|one| one.route == route);
        let detour = flows.find_map(|one| one.flow.as_ref()?.detour.as_ref());
        detour
            .is_some_and(|detour| detour.is_shut_out || survey.state.routes.get(route).is_some_and(|one| !one.value.mx))
    };
    // A witness has no mail of its own, and so has never tried.
    let others: Vec<_> = survey.answered().filter(|(member, _)| member.name != node && !member.is_witness).collect();
    let is_needed = |route: &&String| !others.is_empty() && others.iter().all(|(_, answer)| has_detour(answer, route));
    let obstacle = |route: &String| {
        Warning::new(WarningKind::Detour, format!("{node} is the last node that can deliver on route {route}"))
            .because("the mail of the other nodes leaves through it, and would wait")
            .about("route", route)
            .remedy("for the addresses to allow", command!("posthousectl status"))
    };
    survey.state.routes.keys().filter(is_needed).map(obstacle).collect()
}

/// A smart host that hangs, or has just done so, while the route's mail leaves.
pub(super) fn of_hang(route: &str, node: &str, hang: &v1::Hang) -> Option<Warning> {
    let summary = format!("a smart host of route {route} hangs");
    let warning = Warning::new(WarningKind::NextHopHangs, summary)
        .because(format!("{}, on {node}", in_words(hang)))
        .about(NEXT_HOP, &hang.next_hop)
        .remedy("", command!("posthousectl route show", route));
    (hang.secs >= HANG_SECS_MIN).then_some(warning)
}

pub(super) fn in_words(hang: &v1::Hang) -> String {
    format!("{} hangs at {}{}", hang.next_hop, hang.step, since(hang.secs))
}

fn since(secs: u64) -> String {
    if secs < 60 { String::new() } else { format!(" (for {})", lasting(secs)) }
}
