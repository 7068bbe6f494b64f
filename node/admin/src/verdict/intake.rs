//! Can a device hand in mail? The evidence is the fronts' own checks, the replies that nodes have given, and the
//! transfers that never end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use posthouse_client::words::span;
use posthouse_policy::advice::{Severity, Warning, WarningKind, command};
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;

use crate::risk_words::{listed, mail_risk};
use crate::status::risks::Survey;

/// Refusals without a success, and the time from the first to the last. An election or a restart ends sooner.
const REFUSALS_MIN: u64 = 3;
const REFUSING_SECS_MIN: u64 = 20;
/// Refusals still go on for this time after the last of them, or for twice their usual interval.
const GOES_ON_SECS: u64 = 60;

pub(super) fn risks(survey: &Survey<'_>, causes: &[Warning]) -> Vec<Warning> {
    let has_cause = |kinds: &[WarningKind]| causes.iter().any(|cause| kinds.contains(&cause.kind));
    let mut risks = refusing(survey, causes);
    risks.extend(unfinished(survey));
    if !has_cause(&[WarningKind::NoNode, WarningKind::FrontClock]) {
        risks.extend(unserved(survey));
    }
    risks
}

/// The ports for which the fronts that devices reach have no node.
fn unserved(survey: &Survey<'_>) -> Vec<Warning> {
    let reporting = survey.status.fronts.iter().filter_map(|front| Some((front, front.report.as_ref()?)));
    let reporting: Vec<(&v1::Front, &v1::FrontReport)> = reporting.collect();
    let lacks_node = |(_, report): &(&v1::Front, &v1::FrontReport), port: u32| {
        !report.backends.is_empty() && report.backends.iter().all(|backend| has_failed(backend, port))
    };

    let mut failing = BTreeMap::<&str, (&v1::FrontReport, BTreeSet<u32>)>::new();
    for entry @ (front, report) in &reporting {
        for port in ports(report).filter(|port| lacks_node(entry, *port)) {
            // Without a virtual IP, a balancer or the device goes on to another front.
            let mut others = reporting.iter().filter(|(_, other)| ports(other).any(|own| own == port));
            if !report.virtual_addresses.is_empty() || others.all(|other| lacks_node(other, port)) {
                failing.entry(&front.name).or_insert_with(|| (report, BTreeSet::new())).1.insert(port);
            }
        }
    }

    let Some((first, _)) = failing.values().next() else { return Vec::new() };
    let names: Vec<&str> = failing.keys().copied().collect();
    let ports: BTreeSet<u32> = failing.values().flat_map(|(_, ports)| ports).copied().collect();
    let ports: Vec<String> = ports.iter().map(u32::to_string).collect();
    let has = if names.len() == 1 { "has" } else { "have" };
    let summary = format!("{} {has} no node for port {}", listed(&names), ports.join(", "));
    let risk = mail_risk(WarningKind::FrontWithoutNode, summary, last_failures(first));
    vec![risk.remedy("for the checks of each node", command!("posthousectl front backends -o wide"))]
}

fn ports(report: &v1::FrontReport) -> impl Iterator<Item = u32> {
    report.listeners.iter().map(|listener| listener.service_port)
}

/// A node that passes its checks and is not ready still serves if no other node does.
fn has_failed(backend: &v1::FrontBackendStatus, port: u32) -> bool {
    let is_in_rotation =
        backend.services_in_rotation.contains(&port) || backend.services.is_empty() && backend.eligible;
    backend.state() == NodeState::Draining || !is_in_rotation && !backend.up && backend.failures > 0
}

fn last_failures(report: &v1::FrontReport) -> String {
    let mut nodes = BTreeMap::<&str, Vec<&str>>::new();
    for backend in &report.backends {
        let why = if backend.state() == NodeState::Draining { "drained" } else { &backend.last_failure };
        nodes.entry(why).or_default().push(&backend.node);
    }
    nodes.iter().map(|(why, nodes)| format!("{}: {why}", listed(nodes))).collect::<Vec<_>>().join("; ")
}

/// Connectors and directories whose clients get a `4xx` again and again.
fn refusing(survey: &Survey<'_>, causes: &[Warning]) -> Vec<Warning> {
    let has_cause = causes.iter().any(|cause| cause.kind.severity() == Severity::Refused);
    let mut places = BTreeMap::<(&str, &str), Vec<(&str, &v1::Refusing)>>::new();
    for (member, answer) in survey.answered() {
        let all = answer.mail.iter().flat_map(|mail| &mail.flow).flat_map(|flow| &flow.refusing);
        for one in all.filter(|one| goes_on(one) && !(has_cause && one.noun == "connector")) {
            places.entry((&one.noun, &one.name)).or_default().push((&member.name, one));
        }
    }

    let risk = |((noun, name), nodes): ((&str, &str), Vec<(&str, &v1::Refusing)>)| {
        let names: Vec<&str> = nodes.iter().map(|(node, _)| *node).collect();
        let (what, remedy) = match noun {
            "directory" => ("logins", command!("posthousectl directory test", name)),
            _ => ("messages", command!("posthousectl session refused")),
        };
        let summary = format!("{what} of {noun} {name} are refused on {}", listed(&names));
        let (_, longest) = nodes.into_iter().max_by_key(|(_, one)| one.first_secs_ago)?;
        let risk = mail_risk(WarningKind::Refusing, summary, &longest.cause);
        Some(risk.about(noun, name).lasted(longest.first_secs_ago - longest.last_secs_ago).remedy("", remedy))
    };
    places.into_iter().filter_map(risk).collect()
}

/// The fronts through which the transfers of devices keep stopping.
fn unfinished(survey: &Survey<'_>) -> Vec<Warning> {
    let mut fronts = BTreeMap::<&str, Vec<(&str, &v1::Refusing)>>::new();
    for (member, answer) in survey.answered() {
        let all = answer.mail.iter().flat_map(|mail| &mail.flow).flat_map(|flow| &flow.unfinished);
        for one in all.filter(|one| goes_on(one)) {
            fronts.entry(&one.name).or_default().push((&member.name, one));
        }
    }
    fronts.iter().filter_map(|(front, nodes)| unfinished_through(survey, front, nodes)).collect()
}

/// A mail risk, or a warning if one node has it and another node serves. `front` is empty for direct clients.
fn unfinished_through(survey: &Survey<'_>, front: &str, nodes: &[(&str, &v1::Refusing)]) -> Option<Warning> {
    let names: Vec<&str> = nodes.iter().map(|(node, _)| *node).collect();
    let (node, newest) = nodes.iter().min_by_key(|(_, one)| one.last_secs_ago)?;
    let since_secs = nodes.iter().map(|(_, one)| one.first_secs_ago).max()?;
    let transfers = nodes.iter().fold(0, |sum: u64, (_, one)| sum.saturating_add(one.refusals));
    let way = if front.is_empty() { String::new() } else { format!(" through front {front}") };
    let summary = format!("messages{way} do not reach {}", listed(&names));
    let since = span(Duration::from_secs(since_secs));
    let cause = format!("{transfers} transfers of several devices have stopped in the last {since}: {}", newest.cause);

    let other_serves = survey.answered().any(|(member, _)| member.ready && member.name != *node);
    let found = if names.len() == 1 && other_serves {
        Warning::new(WarningKind::UnfinishedOnNode, summary).because(cause).about("node", node)
    } else if front.is_empty() {
        mail_risk(WarningKind::Unfinished, summary, cause)
    } else {
        mail_risk(WarningKind::Unfinished, summary, cause).about("front", front)
    };
    let found = found.lasted(since_secs).remedy("to see the devices", command!("posthousectl session refused"));
    Some(found.step("check the firewalls and the MTU on their way: a link may lose large packets"))
}

fn goes_on(one: &v1::Refusing) -> bool {
    let lasted_secs = one.first_secs_ago.saturating_sub(one.last_secs_ago);
    one.refusals >= REFUSALS_MIN
        && lasted_secs >= REFUSING_SECS_MIN
        && one.last_secs_ago <= GOES_ON_SECS.max(2 * (lasted_secs / (one.refusals - 1)))
}
