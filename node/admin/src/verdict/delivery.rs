//! Does mail leave? The evidence is what each node has counted for each route. Mail does not leave if it has been due for
//! a minute, or fails again and again, and none was delivered since.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::route::AddressSpace;
use posthouse_proto::v1;
use posthouse_smtp::mail::ReplyCode;
use posthouse_smtp::smtp::client::FailedAttempt;

use super::ways_out;
use crate::risk_words::{count, lasting, listed, mail_risk, wait};
use crate::status::failures;
use crate::status::refused::{NEXT_HOP, REPLY_CHARS_MAX};
use crate::status::risks::Survey;

const DUE_SECS_MAX: u64 = 60;
/// Some domain is dead or greylists on most days. So a route by MX needs this many domains that cannot be reached, or
/// the larger number whatever they reply.
const UNREACHED_DOMAINS_MIN: usize = 3;
const DEFERRING_DOMAINS_MIN: usize = 5;
/// Failed messages: in a row on one node, or most of the recent messages of all nodes.
const FAILURES_MIN: u32 = 5;
/// Older counts prove nothing.
const COUNTED_SECS_MAX: u64 = 60;
/// A node reads a short queue within this time after its start.
const FIRST_COUNT_SECS_MAX: u64 = 3;

/// What the nodes tell of one route.
struct Route<'a> {
    /// Empty for the messages without a route.
    name: &'a str,
    nodes: Vec<OnNode<'a>>,
    /// How many domains it is for, if it names each of them.
    domains: Option<usize>,
}

#[derive(Clone, Copy)]
struct OnNode<'a> {
    node: &'a str,
    trouble: &'a v1::RouteTrouble,
    flow: &'a v1::RouteFlow,
}

/// The risks and warnings of all routes, and of the members whose mail is not counted.
pub(super) fn risks(survey: &Survey<'_>, causes: &[Warning], now_ms: i64) -> Vec<Warning> {
    let mut found: Vec<Warning> = survey.answered().filter_map(|(member, answer)| unknown(member, answer)).collect();
    for route in routes(survey) {
        let waits = route.waits(survey, causes, now_ms);
        let warnings = if waits.is_empty() { [route.is_late(), route.hangs()] } else { [None, None] };
        found.extend(waits.into_iter().chain(route.fails()).chain(warnings.into_iter().flatten()));
    }
    found
}

/// For each route that has not delivered since, when an attempt last ended without a delivery.
pub(super) fn last_errors(survey: &Survey<'_>) -> BTreeMap<String, i64> {
    let mut times = BTreeMap::<&str, (i64, i64)>::new();
    for trouble in survey.answered().flat_map(|(_, answer)| &answer.mail).flat_map(|mail| &mail.routes) {
        let Some(flow) = &trouble.flow else { continue };
        let (error_ms, delivered_ms) = times.entry(&trouble.route).or_default();
        // By MX, one domain says nothing about the route.
        if !flow.smart_hosts.is_empty() && (flow.failed_in_a_row > 0 || !flow.due.is_empty()) {
            *error_ms = flow.error_ms.max(*error_ms);
        }
        *delivered_ms = flow.delivered_ms.max(*delivered_ms);
    }
    let failing = times.into_iter().filter(|(_, (error_ms, delivered_ms))| error_ms > delivered_ms);
    failing.map(|(name, (error_ms, _))| (name.to_owned(), error_ms)).collect()
}

/// The routes with a mail risk.
pub(super) fn stopped_routes(survey: &Survey<'_>, now_ms: i64) -> Vec<String> {
    let has_risk = |route: &Route<'_>| !route.waits(survey, &[], now_ms).is_empty() || route.fails().is_some();
    routes(survey).into_iter().filter(has_risk).map(|route| route.name.to_owned()).collect()
}

fn routes<'a>(survey: &'a Survey<'_>) -> Vec<Route<'a>> {
    let mut routes = BTreeMap::<&str, Vec<OnNode<'_>>>::new();
    for (member, answer) in survey.answered() {
        for trouble in answer.mail.iter().flat_map(|mail| &mail.routes) {
            let Some(flow) = &trouble.flow else { continue };
            routes.entry(&trouble.route).or_default().push(OnNode { node: &member.name, trouble, flow });
        }
    }
    let domains = |name: &str| {
        let spaces = &survey.state.routes.get(name)?.value.address_spaces;
        spaces.iter().all(|space| matches!(space, AddressSpace::Exact(_))).then_some(spaces.len())
    };
    routes.into_iter().map(|(name, nodes)| Route { name, nodes, domains: domains(name) }).collect()
}

/// What could not be counted is not healthy.
fn unknown(member: &v1::Member, answer: &v1::MemberStatusReply) -> Option<Warning> {
    let name = &member.name;
    let mail = answer.mail.as_ref()?;
    let flow = mail.flow.as_ref()?;
    let cause = match flow.counted_secs_ago {
        None if mail.listens_secs >= FIRST_COUNT_SECS_MAX => "it is still reading its queue".to_owned(),
        Some(secs) if secs >= COUNTED_SECS_MAX => format!("it last counted its queue {} ago", lasting(secs)),
        _ => return None,
    };
    let risk = mail_risk(WarningKind::Uncounted, format!("it is not known whether the mail of {name} leaves"), cause);
    Some(risk.about("node", name).messages(answer.queued))
}

impl<'a> Route<'a> {
    /// The risks if messages wait. A known block is told before its minute is over.
    fn waits(&self, survey: &Survey<'_>, causes: &[Warning], now_ms: i64) -> Vec<Warning> {
        let (stalled, secs) = self.stalled(causes, now_ms);
        let is_blocked = |one: &OnNode<'_>| {
            !one.trouble.block.is_empty() || one.trouble.refused.iter().any(|refused| refused.may_be_block)
        };
        let blocks = failures::blocks(survey.answers, self.name);
        let is_affected = |one: &&OnNode<'_>| {
            stalled.contains(&one.node) || one.flow.refused_sender > 0 || !blocks.is_empty() && is_blocked(one)
        };
        let affected: Vec<OnNode<'a>> = self.nodes.iter().filter(is_affected).copied().collect();
        if affected.is_empty() {
            return Vec::new();
        }

        let risks = if blocks.is_empty() { vec![self.without_known_cause(&affected, secs)] } else { blocks };
        let object = self.object(&affected);
        let complete = |risk: Warning| {
            let risk = Warning { object: object.clone().or(risk.object), ..risk }.lasted(secs);
            self.with_remedies(self.with_nodes(risk, &affected, secs, now_ms), survey)
        };
        risks.into_iter().map(complete).collect()
    }

    /// The nodes on which the route has stopped, and for how long.
    fn stalled(&self, causes: &[Warning], now_ms: i64) -> (Vec<&'a str>, u64) {
        let is_explained = |one: &OnNode<'_>| {
            let awaits_quorum =
                |cause: &Warning| cause.kind == WarningKind::WaitsForQuorum && cause.name_of("node") == Some(one.node);
            // The smart host accepts other mail, and these messages have a warning.
            causes.iter().any(awaits_quorum) || refused_alone(one.trouble) >= one.flow.waiting
        };
        let with_due_mail = || self.nodes.iter().filter(|one| !one.flow.due.is_empty() && !is_explained(one));

        let alone = with_due_mail().map(|one| (one.node, self.stalled_secs(one.flow.due.iter(), u64::MAX)));
        let alone: Vec<(&str, u64)> = alone.filter(|(_, secs)| *secs >= DUE_SECS_MAX).collect();
        // Several nodes may each have too few domains.
        let quiet_secs = self.nodes.iter().map(|one| secs_since(one.flow.delivered_ms, now_ms)).min().unwrap_or(0);
        let together = self.stalled_secs(with_due_mail().flat_map(|one| &one.flow.due), quiet_secs);
        let longest = alone.iter().map(|(_, secs)| *secs).max().unwrap_or(0).max(together);
        match together >= DUE_SECS_MAX {
            true => (with_due_mail().map(|one| one.node).collect(), longest),
            false if alone.is_empty() => (Vec::new(), 0),
            false => (alone.into_iter().map(|(node, _)| node).collect(), longest),
        }
    }

    /// For how long enough domains have had due mail, at most `secs_max`.
    fn stalled_secs(&self, due: impl Iterator<Item = &'a v1::DueMail> + Clone, secs_max: u64) -> u64 {
        let of_several = |domains: usize, counts_deferred: bool| {
            let mut longest = BTreeMap::<&str, u64>::new();
            for one in due.clone().filter(|one| counts_deferred || !one.is_deferred) {
                let secs = longest.entry(&one.domain).or_default();
                *secs = one.secs.max(*secs);
            }
            let mut secs: Vec<u64> = longest.into_values().collect();
            secs.sort_unstable();
            secs.into_iter().nth_back(domains - 1).unwrap_or(0)
        };
        let unreached_min = self.domains.unwrap_or(UNREACHED_DOMAINS_MIN).clamp(1, UNREACHED_DOMAINS_MIN);
        let secs = match self.is_by_mx() {
            true => of_several(unreached_min, false).max(of_several(DEFERRING_DOMAINS_MIN, true)),
            false => of_several(1, true),
        };
        secs.min(secs_max)
    }

    fn without_known_cause(&self, affected: &[OnNode<'_>], secs: u64) -> Warning {
        let of_node = |one: &OnNode<'_>| if secs > 0 { one.flow.waiting } else { one.flow.refused_sender };
        let messages = affected.iter().map(of_node).sum();
        let with_error = affected.iter().filter(|one| !one.flow.error.is_empty());
        let error = with_error.max_by_key(|one| one.flow.error_ms).map(|one| in_a_few_words(&one.flow.error));
        // A connection that was set aside explains only its own message.
        let hangs = affected.iter().filter_map(|one| one.flow.hang.as_ref());
        let hang = hangs.filter(|hang| !hang.is_set_aside || error.is_none()).max_by_key(|hang| hang.secs);
        let target = match (self.smart_hosts(), hang) {
            _ if self.name.is_empty() => "a route".to_owned(),
            ([], _) => "the mail servers of their domains".to_owned(),
            (_, Some(hang)) => hang.next_hop.clone(),
            (hosts, None) => hosts.join(", "),
        };
        let mut cause = hang.map(ways_out::in_words).or(error).unwrap_or_else(|| "no attempt has ended".to_owned());
        if !self.name.is_empty() {
            cause = format!("{cause}; route {}", self.name);
        }
        let summary = format!("{} {} for {target}", count(messages), wait(messages));
        let risk = mail_risk(WarningKind::WaitsForNextHop, summary, cause);
        risk.messages(messages).remedy("", command!("posthousectl queue shape"))
    }

    /// What names the alert. It must stay the same while the risk lasts.
    fn object(&self, affected: &[OnNode<'_>]) -> Option<(String, String)> {
        let first_domain = || affected.iter().flat_map(|one| one.flow.due.first()).max_by_key(|due| due.secs);
        match self.smart_hosts().first() {
            Some(host) => Some((NEXT_HOP.to_owned(), host.clone())),
            None if self.name.is_empty() => Some((NEXT_HOP.to_owned(), first_domain()?.domain.clone())),
            None => self.is_by_mx().then(|| ("route".to_owned(), self.name.to_owned())),
        }
    }

    /// Names the nodes that are affected, and the nodes that deliver meanwhile.
    fn with_nodes(&self, risk: Warning, affected: &[OnNode<'_>], secs: u64, now_ms: i64) -> Warning {
        let names: Vec<&str> = affected.iter().map(|one| one.node).collect();
        let has_delivered = |one: &&OnNode<'_>| secs_since(one.flow.delivered_ms, now_ms) < secs.max(DUE_SECS_MAX);
        let delivering = self.nodes.iter().filter(|one| !names.contains(&one.node)).filter(has_delivered);
        let delivering: Vec<&str> = delivering.map(|one| one.node).collect();

        let mut cause = format!("{}, on {}", risk.cause, listed(&names));
        if secs > 0 {
            cause = format!("{cause}, for {}", lasting(secs));
        }
        if delivering.is_empty() || secs == 0 {
            return risk.because(cause);
        }
        let deliver = if delivering.len() == 1 { "delivers" } else { "deliver" };
        let risk = risk.because(format!("{cause}; {} {deliver}", listed(&delivering)));
        names.iter().fold(risk, |risk, name| {
            risk.remedy("to let the other nodes send them", command!("posthousectl node drain", name, "--move-queue"))
        })
    }

    fn with_remedies(&self, risk: Warning, survey: &Survey<'_>) -> Warning {
        if self.name.is_empty() {
            return risk.remedy("", command!("posthousectl route add DOMAIN --to HOST:PORT"));
        }
        // That of a redirected message is not configured.
        let Some(route) = survey.state.routes.get(self.name).map(|found| &found.value) else { return risk };
        let test = command!("posthousectl route test ADDRESS --connect")
            .option("--sender", route.senders.first().map(|_| "SENDER"))
            .option("--connector", route.connectors.first());
        let risk =
            risk.remedy("", command!("posthousectl route show", self.name)).remedy("with one of its recipients", test);
        let refuses_certificate = self.nodes.iter().any(|one| FailedAttempt(&one.flow.error).refused_a_certificate());
        if refuses_certificate && let Some((save, pin)) = route.save_command().zip(route.pin_command()) {
            return risk.remedy("if its certificate is self-signed, save it", save).remedy("and then pin it", pin);
        }
        let logins = self.nodes.iter().filter_map(|one| FailedAttempt(&one.flow.error).login_refusal());
        let is_refused_for_good = logins.map(ReplyCode::is_permanent).max();
        let option = match (&route.auth, is_refused_for_good) {
            // With a wrong secret, a node has no token to log in with.
            (Some(auth), None | Some(true)) if auth.oauth.is_some() => "--oauth-secret-file",
            (Some(_), Some(true)) => "--auth-password-file",
            _ => return risk,
        };
        let set = command!("posthousectl route set", self.name).words(option).words("FILE");
        risk.remedy("if its secret is wrong or has expired", set)
    }

    fn fails(&self) -> Option<Warning> {
        let failed: u32 = self.nodes.iter().map(|one| one.trouble.failed).sum();
        let recent: u32 = self.nodes.iter().map(|one| one.trouble.recent).sum();
        let in_a_row = self.nodes.iter().filter(|one| one.flow.failed_in_a_row >= FAILURES_MIN);
        if !(failed >= FAILURES_MIN && failed > recent / 2) && in_a_row.count() == 0 {
            return None;
        }

        let failing = || self.nodes.iter().filter(|one| one.trouble.failed > 0);
        let names: Vec<&str> = failing().map(|one| one.node).collect();
        let v1::RouteTrouble { next_hop, reply, .. } = failing().max_by_key(|one| one.flow.error_ms)?.trouble;
        let reply: String = reply.chars().take(REPLY_CHARS_MAX).collect();
        let said = if next_hop.is_empty() { reply } else { format!("{next_hop} said {reply}") };
        let summary = format!("{failed} of the last {recent} messages of route {} failed", self.name);
        let risk = mail_risk(WarningKind::RouteFails, summary, format!("{said}; on {}", listed(&names)))
            .about("route", self.name)
            .messages(failed.into())
            .lasted(failing().map(|one| one.flow.failing_secs).max().unwrap_or(0))
            .remedy("to see which", command!("posthousectl message trace --status failed --since 1h"));
        Some(risk)
    }

    /// A warning: the route works, and some messages wait for reasons of their own.
    fn is_late(&self) -> Option<Warning> {
        let late = |one: &OnNode<'_>| one.flow.late.saturating_sub(refused_alone(one.trouble));
        let messages: u64 = self.nodes.iter().map(late).sum();
        let last = self.nodes.iter().filter(|one| late(one) > 0).max_by_key(|one| one.flow.error_ms)?;
        let place = if self.name.is_empty() { "without a route".to_owned() } else { format!("on route {}", self.name) };
        let warning = Warning::new(WarningKind::Waiting, format!("{} {} {place}", count(messages), wait(messages)));
        let warning = match last.flow.error.as_str() {
            "" => warning,
            error => warning.because(format!("the last deferral was: {}", in_a_few_words(error))),
        };
        let next_hop = self.smart_hosts().first().or_else(|| Some(&last.flow.due.first()?.domain));
        let warning = match next_hop {
            Some(next_hop) => warning.about(NEXT_HOP, next_hop),
            None => warning.about("route", self.name),
        };
        Some(warning.messages(messages).remedy("", command!("posthousectl queue shape")))
    }

    fn hangs(&self) -> Option<Warning> {
        let hangs = self.nodes.iter().filter_map(|one| Some((one.node, one.flow.hang.as_ref()?)));
        let (node, hang) = hangs.max_by_key(|(_, hang)| hang.secs).filter(|_| !self.is_by_mx())?;
        ways_out::of_hang(self.name, node, hang)
    }

    fn smart_hosts(&self) -> &'a [String] {
        self.nodes.iter().map(|one| one.flow.smart_hosts.as_slice()).find(|hosts| !hosts.is_empty()).unwrap_or(&[])
    }

    fn is_by_mx(&self) -> bool {
        !self.name.is_empty()
            && self.smart_hosts().is_empty()
            && self.nodes.iter().any(|one| one.trouble.flow.is_some())
    }
}

/// The messages that a smart host refuses although it accepts other mail.
fn refused_alone(trouble: &v1::RouteTrouble) -> u64 {
    trouble.refused.iter().filter(|refused| !refused.may_be_block).map(|refused| refused.messages).sum()
}

/// The reason of the first next hop, without codes and details.
fn in_a_few_words(error: &str) -> String {
    FailedAttempt(error).first().cause.summary().chars().take(REPLY_CHARS_MAX).collect()
}

fn secs_since(at_ms: i64, now_ms: i64) -> u64 {
    u64::try_from(now_ms.saturating_sub(at_ms) / 1000).unwrap_or(0)
}
