//! Reads the steps of the first day from the configuration and the records. No step is ever marked as done; the state
//! has only the steps that an administrator has declined.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_core::queue::TEST_CONNECTOR;
use posthouse_policy::route::{MessageFacts, SendConnector};
use posthouse_policy::state::{ClusterState, SetupStep, StateView};
use posthouse_proto::v1;
use posthouse_proto::words::{MessageEvent, MessageStatus, StepState};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_smtp::mail::{Mailbox, ReversePath};
use posthouse_storage::journal::HOUR_MS;
use tonic::Status;

use super::evidence::{self, MESSAGE_TEST, Trail};
use crate::config::route::destination;
use crate::context::{Context, alert_results};
use crate::peers::member_status::member_statuses;
use crate::records::audit::BACKUP;
use crate::records::report::report;
use crate::rights::Actor;

/// The newest delivered messages among which a delivery of the route is searched.
const MESSAGES_MAX: u32 = 20;
const NAMES_SHOWN: usize = 3;

type Answers = [Option<v1::MemberStatusReply>];

/// What is known about a step.
struct Finding {
    is_done: bool,
    evidence: String,
    time: String,
}

impl Finding {
    fn done(evidence: impl Into<String>) -> Self {
        Self { is_done: true, evidence: evidence.into(), time: String::new() }
    }

    fn open(evidence: impl Into<String>) -> Self {
        Self { is_done: false, ..Self::done(evidence) }
    }

    fn at(self, at_ms: i64) -> Self {
        Self { time: rfc3339(at_ms), ..self }
    }
}

/// `failing` has the routes whose mail does not leave, and when that was last seen.
pub(crate) async fn read(
    context: &Arc<Context>,
    actor: &Actor,
    failing: &BTreeMap<String, i64>,
) -> Result<v1::SetupStatusReply, Status> {
    let view = context.view();
    let state = &view.state;
    let members: Vec<_> = state.members.values().map(|found| found.value.clone()).collect();
    let (trail, answers) = tokio::join!(Trail::read(context), member_statuses(context, &members));
    let any_route = state.routes.values().map(|found| &found.value).find(|route| route.enabled);
    let main = view.routes.for_all_mail().or(any_route).map(Arc::as_ref);
    let (route, (message, test_message)) =
        tokio::try_join!(route(context, actor, &view, main, &trail, failing), message(context, actor, &trail))?;
    let for_route = if main.is_some() {
        "posthousectl route test ADDRESS --connect"
    } else {
        "posthousectl route add '*' --to HOST:PORT"
    };
    let for_directory = if state.directories.is_empty() {
        "posthousectl directory add --help"
    } else {
        "posthousectl directory test NAME"
    };
    let for_alerts = if state.alerts.is_empty() {
        "posthousectl alert add NAME --url-file FILE"
    } else {
        "posthousectl alert test NAME"
    };
    let steps = [
        (SetupStep::Domains, domains(state), "posthousectl domain add DOMAIN"),
        (SetupStep::Route, route, for_route),
        (SetupStep::Certificate, certificate(&view), "posthousectl tls import NAME --cert FILE --key FILE"),
        (SetupStep::Devices, devices(state), "posthousectl connector create --help"),
        (SetupStep::Directory, directory(state, &answers), for_directory),
        (SetupStep::Alerts, alerts(context, state, &answers, &trail), for_alerts),
        (SetupStep::Backup, backup(&answers, &trail), "posthousectl backup daily"),
        (SetupStep::TestMessage, message, "posthousectl message test ADDRESS"),
    ];
    let steps = steps.map(|(step, Finding { is_done, evidence, time }, command)| {
        let otherwise =
            if state.settings.setup_declined.contains(&step) { StepState::Declined } else { StepState::Open };
        let state = if is_done { StepState::Done } else { otherwise }.into();
        v1::SetupStep { name: step.to_string(), state, evidence, time, command: command.to_owned() }
    });
    let silent = members
        .into_iter()
        .zip(&answers)
        .filter(|(one, answer)| answer.is_none() || trail.unreachable.contains(&one.name));
    Ok(v1::SetupStatusReply {
        steps: steps.into(),
        route: main.map(|route| route.name.clone()).unwrap_or_default(),
        test_message,
        unreachable: silent.map(|(member, _)| member.name).collect(),
    })
}

fn domains(state: &ClusterState) -> Finding {
    listed(state.domains.keys()).map_or_else(|| Finding::open("No domain is accepted yet"), Finding::done)
}

/// The newest test, delivery or failure with the present settings decides.
async fn route(
    context: &Arc<Context>,
    actor: &Actor,
    view: &StateView,
    route: Option<&SendConnector>,
    trail: &Trail,
    failing: &BTreeMap<String, i64>,
) -> Result<Finding, Status> {
    let Some(route) = route else { return Ok(Finding::open("There is no route, so messages wait")) };
    let (state, named) = (&view.state, format!("Route {} to {}", route.name, destination(route)));
    let test = trail.test_of(&evidence::of_route(context, route));
    if let Some(&at_ms) = failing.get(&route.name).filter(|at_ms| test.is_none_or(|test| test.at_ms < **at_ms)) {
        return Ok(Finding::open(format!("{named} does not deliver its mail")).at(at_ms));
    }
    if let Some(test) = test.filter(|test| test.error.is_empty()) {
        let nodes = if test.count == 1 { "1 node".to_owned() } else { format!("{} nodes", test.count) };
        return Ok(Finding::done(format!("{named} passed its test from {nodes}")).at(test.at_ms));
    }
    // If the history has dropped the route's change, its oldest entry is later.
    let revision = state.routes.get(&route.name).map_or(0, |found| found.revision);
    let changed_ms = state.audit.values().find(|change| change.revision >= revision).map_or(0, |change| change.at_ms);
    let since_ms = changed_ms.max(test.map_or(0, |test| test.at_ms));
    let delivered = v1::LetterFilter { status: MessageStatus::Delivered.into(), ..Default::default() };
    // Reports have whole hours, and the hour of the change may have deliveries to the next hop before.
    let (has_delivered, newest) = tokio::try_join!(
        has_delivered(context, ("route", &route.name), since_ms + HOUR_MS),
        traced(context, actor, delivered, since_ms)
    )?;
    Ok(match test {
        _ if has_delivered || newest.iter().any(|message| took(view, route, message, since_ms)) => {
            Finding::done(format!("{named} has delivered mail"))
        }
        Some(test) => Finding::open(format!("{named} failed its test")).at(test.at_ms),
        None => Finding::open(format!("{named} is not tested yet")),
    })
}

/// Whether a next hop of `route` has accepted the message after `since_ms`. Tracking names no routes.
fn took(view: &StateView, route: &SendConnector, message: &v1::TracedMessage, since_ms: i64) -> bool {
    let sender = &Mailbox::parse(&message.sender).map_or(ReversePath::Null, ReversePath::Mailbox);
    let is_for_route = |to: Mailbox| {
        let found = view.routes.find(MessageFacts { domain: to.domain(), sender, connector: &message.connector });
        found.is_some_and(|found| found.name == route.name)
    };
    let is_delivery = |event: &v1::TraceEvent| {
        event.event() == MessageEvent::Delivered
            && event.time.parse::<jiff::Timestamp>().is_ok_and(|at| at.as_millisecond() > since_ms)
            && (route.mx
                || route.smart_hosts.iter().any(|host| event.next_hop.split(' ').next() == Some(&host.address())))
    };
    message.recipients.iter().all(|to| Mailbox::parse(to).is_ok_and(is_for_route))
        && message.events.iter().any(is_delivery)
}

fn certificate(view: &StateView) -> Finding {
    let all = crate::config::tls::list(view).certificates;
    let Some(last) = all.iter().filter(|one| !one.own_ca).max_by_key(|one| &one.not_after) else {
        return Finding::open("Only the cluster's own CA has signed one, and devices do not know that CA");
    };
    let (names, end) = (listed(&last.names).unwrap_or_else(|| last.name.clone()), &last.not_after);
    match *end > rfc3339(now_ms()) {
        true => Finding::done(format!("{names}, imported; valid until {end:.10}")),
        false => Finding::open(format!("{names} expired on {end:.10}")),
    }
}

fn devices(state: &ClusterState) -> Finding {
    let connectors = state.connectors.values().map(|found| &found.value);
    let relays =
        connectors.filter(|one| one.enabled && one.relays_anonymously() && state.ranges_of(&one.name).next().is_some());
    let logins = state.credentials.values().map(|found| &found.value).filter(|login| login.enabled);
    match (listed(relays.map(|one| &one.name)), listed(logins.map(|login| &login.user))) {
        (Some(names), _) => Finding::done(format!("Devices may relay through {names}")),
        (None, Some(names)) => Finding::done(format!("Devices may log in as {names}")),
        (None, None) => Finding::open("No device may send to outside addresses yet"),
    }
}

/// A directory is asked before it is stored, and every node goes on asking it.
fn directory(state: &ClusterState, answers: &Answers) -> Finding {
    let nodes = answers.iter().flatten().flat_map(|answer| &answer.mail);
    let working = state.directories.values().map(|found| &found.value).filter(|directory| {
        let failing =
            |node: &v1::MailFacts| node.directories.iter().filter(|one| one.directory == directory.name).count();
        nodes.clone().all(|node| failing(node) < directory.servers.len())
    });
    match (listed(working.map(|one| &one.name)), listed(state.directories.keys())) {
        (Some(names), _) => Finding::done(format!("Directory {names} answered when it was last asked")),
        (None, Some(names)) => Finding::open(format!("Directory {names} does not answer")),
        (None, None) => Finding::open("Devices can keep the accounts and passwords that they use with Exchange"),
    }
}

fn alerts(context: &Context, state: &ClusterState, answers: &Answers, trail: &Trail) -> Finding {
    let findings = state.alerts.iter().map(|(name, found)| {
        let sent = alert_results::last(state, answers, name).map(|last| (last.at_ms, last.error.is_empty()));
        let tested =
            trail.test_of(&evidence::of_alert(context, &found.value)).map(|test| (test.at_ms, test.error.is_empty()));
        match sent.max(tested) {
            Some((at_ms, true)) => Finding::done(format!("Receiver {name} accepted an alert")).at(at_ms),
            Some((at_ms, false)) => Finding::open(format!("Receiver {name} did not accept the last alert")).at(at_ms),
            None => Finding::open(format!("Receiver {name} is not tested yet")),
        }
    });
    findings
        .max_by_key(|finding| finding.is_done)
        .unwrap_or_else(|| Finding::open("No chat or pager is told yet when mail is stuck"))
}

fn backup(answers: &Answers, trail: &Trail) -> Finding {
    let times =
        answers.iter().flatten().map(|answer| answer.backup_at_ms).chain(trail.newest(BACKUP).map(|one| one.at_ms));
    match times.max().filter(|at_ms| *at_ms > 0) {
        Some(at_ms) => Finding::done("A backup was made").at(at_ms),
        None => Finding::open("No backup of configuration and keys is on record"),
    }
}

/// Also returns the newest test message.
async fn message(
    context: &Arc<Context>,
    actor: &Actor,
    trail: &Trail,
) -> Result<(Finding, Option<v1::TracedMessage>), Status> {
    let sent =
        trail.newest(MESSAGE_TEST).and_then(|sent| Some((sent.at_ms, evidence::last_field(sent, evidence::ID)?)));
    let Some((at_ms, id)) = sent else { return Ok((Finding::open("No test message was sent yet"), None)) };
    let filter = v1::LetterFilter { id: id.to_owned(), ..Default::default() };
    let (mut found, has_delivered) = tokio::try_join!(
        traced(context, actor, filter, at_ms),
        has_delivered(context, ("connector", TEST_CONNECTOR), 0)
    )?;
    let finding =
        match found.iter().flat_map(|message| &message.events).find(|event| event.event() == MessageEvent::Delivered) {
            Some(event) => {
                Finding { time: event.time.clone(), ..Finding::done(format!("Delivered to {}", event.next_hop)) }
            }
            None if has_delivered => Finding::done("An earlier test message was delivered"),
            None => Finding::open(format!("Message {id} is not delivered")).at(at_ms),
        };
    Ok((finding, found.pop()))
}

/// One page of the newest messages, from an hour before `since_ms` on.
async fn traced(
    context: &Arc<Context>,
    actor: &Actor,
    filter: v1::LetterFilter,
    since_ms: i64,
) -> Result<Vec<v1::TracedMessage>, Status> {
    let since_secs = now_ms().abs_diff(since_ms - HOUR_MS) / 1000;
    let request = v1::MessageTraceRequest {
        letters: Some(filter),
        since_secs,
        limit: MESSAGES_MAX,
        in_pages: true,
        ..Default::default()
    };
    Ok(crate::messages::trace::trace(context, actor, request).await?.messages)
}

/// Whether the reports count a delivery for this name, from the hour of `since_ms` on.
async fn has_delivered(context: &Context, (by, name): (&str, &str), since_ms: i64) -> Result<bool, Status> {
    if since_ms > now_ms() {
        return Ok(false);
    }
    let request =
        v1::ReportRequest { since_ms: Some(since_ms), by: by.to_owned(), name: name.to_owned(), ..Default::default() };
    Ok(report(context, request).await?.total.is_some_and(|total| total.delivered_recipients > 0))
}

/// The first names in words; `None` if there are none.
fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let mut names = names.into_iter().map(String::as_str);
    let first = names.by_ref().take(NAMES_SHOWN).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => Some(first).filter(|first| !first.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}
