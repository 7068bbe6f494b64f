//! Second copies of messages, for administrators: which messages have one copy and why, what waits for a lost node,
//! takeovers, and the copies that a drained node still has to move.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_core::shadow::{SINGLE_MESSAGES, ShadowStatus};
use posthouse_policy::advice::{CommandLine, Warning, WarningKind, command};
use posthouse_policy::shadow::{has_delivery_lease, wants_copies};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_proto::words::{NodeState, SingleCause};
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{MessageId, SpoolError};
use tokio::time::Instant;

use super::risks::Survey;
use crate::cluster::handed_over::has_handed_over;
use crate::context::Context;
use crate::context::seen_disks::Seen;
use crate::messages::quorum_wait::deliver_copies;
use crate::risk_words::{self, mail_risk, single_words, start_node, wait};

const INTERVAL: Duration = Duration::from_millis(500);
/// A shadow that is away for less is probably restarting, and clients of `--shadow require` wait for it.
const SINGLE_SECS_MAX: u64 = 10;
/// How long a node without messages may have no place for copies before that is a mail risk.
const EMPTY_SECS_MAX: u64 = 60;
/// Up to this number messages with one copy are counted. Beyond it the whole queue counts.
const COUNTED_MAX: usize = 20_000;
const PAGE_ENTRIES: usize = 1_000;
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a count, as a multiple of its duration: it reads every record.
const COUNT_PAUSE: u32 = 200;
/// Messages beyond repair that `status` names; the others are counted.
const NAMED_MAX: usize = 5;

/// What this node knows of second copies. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct CopyReport(Arc<Mutex<v1::CopyStatus>>);

impl CopyReport {
    #[must_use]
    pub fn latest(&self) -> v1::CopyStatus {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Keeps `report` up to date, and moves this node's queue while an administrator wants it. Runs until the scope ends.
pub async fn watch_copies(context: Arc<Context>, report: CopyReport) {
    let mut since: Option<Instant> = None;
    let mut count_at = Instant::now();
    let mut latest = v1::CopyStatus::default();
    loop {
        let (view, raft) = (context.view(), context.raft.status());
        let own = view.state.members.get(&context.node_id);
        context.shadows.hand_over(own.is_some_and(|found| found.value.moves_queue()));

        let is_voter = raft.voters.contains(&context.node_id);
        let has_quorum = has_delivery_lease(context.raft.state_age().confirmed_ago, is_voter, raft.voters.len());
        let cause = single_cause(&view.state, context.shadows.status(), has_quorum);
        latest.awaiting_quorum = if has_quorum { 0 } else { context.queue.count_awaiting_lease() };
        latest.delivers_alone = context.shadows.delivers_alone();
        since = cause.map(|_| since.unwrap_or_else(Instant::now));
        latest.single_secs = since.map_or(0, |since| since.elapsed().as_secs());
        latest.cause = cause.map(String::from).unwrap_or_default();
        if cause.is_none() {
            latest.single = 0;
        }
        let beyond_repair = context.shadows.leftovers().beyond_repair;
        latest.gone_disks = context.seen_disks.gone(&view.state).into_iter().map(Seen::out).collect();
        latest.beyond_repair_count = beyond_repair.len() as u64;
        latest.beyond_repair = beyond_repair.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        if Instant::now() >= count_at {
            let began = Instant::now();
            if let Err(error) = count(&context, cause.is_some(), &mut latest).await {
                tracing::debug!(%error, "the copies of messages could not be counted");
            }
            count_at = Instant::now() + COUNT_INTERVAL.max(began.elapsed() * COUNT_PAUSE);
        }
        #[expect(clippy::cast_precision_loss, reason = "a gauge of some millions at most")]
        metrics::gauge!(SINGLE_MESSAGES).set(latest.single as f64);
        latest.clone_into(&mut report.0.lock().unwrap_or_else(PoisonError::into_inner));
        tick(INTERVAL).await;
    }
}

async fn count(context: &Context, has_single: bool, latest: &mut v1::CopyStatus) -> Result<(), SpoolError> {
    if has_single {
        latest.single = count_single(context).await?;
    }
    latest.kept.clear();
    if context.shadows.status().copies > 0 {
        let kept = context.spool.copies().count().await?;
        let kept = kept.into_iter().filter(|(owner, _)| owner.node_id != context.node_id);
        let kept =
            kept.map(|(owner, (messages, _))| v1::KeptCopies { node: owner.node_id, epoch: owner.epoch, messages });
        latest.kept = kept.collect();
    }
    Ok(())
}

/// How many messages should have a second copy.
async fn count_single(context: &Context) -> Result<u64, SpoolError> {
    let (mut after, mut counted) = (MessageId(0), 0);
    while counted < COUNTED_MAX {
        let page = context.spool.copies().list_own(after, MessageId(u64::MAX), PAGE_ENTRIES).await?;
        counted += page.len();
        match page.last() {
            Some(last) if page.len() >= PAGE_ENTRIES => after = last.id,
            _ => return Ok(counted as u64),
        }
    }
    Ok(context.queue.len() as u64)
}

/// Why messages of this node may have one copy. `None`: another node has all that it should have.
fn single_cause(state: &ClusterState, shadow: ShadowStatus, has_quorum: bool) -> Option<SingleCause> {
    if !wants_copies(state) && shadow.shadow.is_none() || state.members.len() < 2 || shadow.is_complete {
        return None;
    }
    Some(match shadow {
        _ if !has_quorum => SingleCause::NoQuorum,
        ShadowStatus { shadow: None, .. } => SingleCause::NoNode,
        ShadowStatus { has_no_room: true, .. } => SingleCause::NoRoom,
        ShadowStatus { is_connected: true, .. } => SingleCause::CatchingUp,
        _ => SingleCause::NoAnswer,
    })
}

/// Adds what is known of copies to the status of each member. `answers` are in the same order; `None`: no answer.
pub(crate) fn describe(state: &ClusterState, members: &mut [v1::Member], answers: &[Option<v1::MemberStatusReply>]) {
    let moving: Vec<Vec<String>> =
        members.iter().map(|holder| copies_to_move(state, holder, members, answers)).collect();
    for ((member, answer), moving) in members.iter_mut().zip(answers).zip(moving) {
        member.copies_to_move = moving;
        let shadow = state.shadow_assignment(member.id).and_then(|assignment| assignment.shadow);
        member.shadow = shadow.map(|id| state.node_name(id)).unwrap_or_default();
        member.moves_queue = state.members.get(&member.id).is_some_and(|found| found.value.moves_queue());
        if let Some(answer) = answer {
            let copies = answer.copies.clone().unwrap_or_default();
            member.single_copies = copies.single;
            member.single_copies_cause = copies.cause;
            member.single_copies_secs = copies.single_secs;
        } else {
            // Copies of earlier epochs belong to a takeover.
            let epoch = state.epoch_of(member.id);
            let kept =
                answers.iter().flatten().filter_map(|answer| answer.copies.as_ref()).flat_map(|copies| &copies.kept);
            let own = kept.filter(|kept| kept.node == member.id && kept.epoch == epoch);
            // Several nodes may have the same ones.
            member.waiting_copies = own.map(|kept| kept.messages).max().unwrap_or(0);
        }
    }
}

/// The members that have copies on a drained `holder`, and can move them to another node.
fn copies_to_move(
    state: &ClusterState,
    holder: &v1::Member,
    members: &[v1::Member],
    answers: &[Option<v1::MemberStatusReply>],
) -> Vec<String> {
    let moves = |(primary, answer): &(&v1::Member, &Option<v1::MemberStatusReply>)| {
        let is_able = answer.as_ref().and_then(|one| one.mail.as_ref()).is_some_and(|mail| mail.disk_fault.is_empty());
        let is_held = state.shadow_assignment(primary.id).is_some_and(|one| one.holders().any(|id| id == holder.id));
        let can_take = |other: &v1::Member| other.id != primary.id && other.state() == NodeState::Active && other.ready;
        holder.state() == NodeState::Draining && is_able && is_held && members.iter().any(can_take)
    };
    members.iter().zip(answers).filter(moves).map(|(primary, _)| primary.name.clone()).collect()
}

/// The takeovers that are not finished, except those of a node that had no messages of its own left when it fell silent,
/// or has `stopped` with all copies made.
pub(crate) fn takeovers(
    state: &ClusterState,
    members: &[v1::Member],
    stopped: &BTreeMap<u64, i64>,
) -> Vec<v1::Takeover> {
    let is_silent = |id: &u64| members.iter().any(|member| member.id == *id && !member.reachable);
    let is_empty =
        |id: &u64| stopped.contains_key(id) || is_silent(id) && has_handed_over(state, &state.node_name(*id));
    let out = state.takeovers().filter(|(primary, _)| !is_empty(primary)).map(|(primary, takeover)| {
        let others = || takeover.other_holders.iter().copied().filter(|holder| *holder != takeover.successor);
        let needed = std::iter::once(takeover.successor).chain(others());
        v1::Takeover {
            node: state.node_name(primary),
            successor: state.node_name(takeover.successor),
            holders: others().map(|id| state.node_name(id)).collect(),
            waits_for: needed.filter(is_silent).map(|id| state.node_name(id)).collect(),
        }
    });
    out.collect()
}

/// The warning about a node whose fencing an administrator has switched off.
pub(super) fn delivers_alone(name: &str, copies: &v1::CopyStatus) -> Option<Warning> {
    copies.delivers_alone.then(|| {
        Warning::new(WarningKind::DeliversAlone, format!("{name} delivers without a quorum, after deliver-alone"))
            .because("another node that runs may deliver the same messages; this ends with the next quorum")
            .about("node", name)
    })
}

/// `known` has the risks that the obstacles have given.
pub(super) fn risks(survey: &Survey<'_>, known: &[Warning]) -> Vec<Warning> {
    let mut risks = refusing_connectors(survey);
    for member in &survey.status.members {
        let is_known = |risk: &Warning| known.iter().any(|one| (one.kind, &one.object) == (risk.kind, &risk.object));
        let no_place = no_place_for_copies(member, &survey.status.members);
        risks.extend(no_place.filter(|risk| !survey.has_disk_fault(member) && !is_known(risk)));
        risks.extend(waiting_for(member, survey));
    }
    let silent: Vec<&str> = survey.status.members.iter().filter(|one| !one.reachable).map(|one| &*one.name).collect();
    for (name, copies) in survey.answered().filter_map(|(member, answer)| Some((&member.name, answer.copies.as_ref()?)))
    {
        risks.extend(
            [unclaimed(name, copies, &silent), damaged(name, copies, &silent), beyond_repair(name, copies)]
                .into_iter()
                .flatten(),
        );
    }
    risks
}

/// [`single_words`] about the shadow of `member`.
fn why_single(member: &v1::Member, members: &[v1::Member]) -> (String, String, CommandLine) {
    let is_running = members.iter().any(|other| other.name == member.shadow && other.reachable);
    single_words(member.single_copies_cause(), &member.shadow, is_running)
}

/// A node with messages is an obstacle at once.
fn no_place_for_copies(member: &v1::Member, members: &[v1::Member]) -> Option<Warning> {
    let v1::Member { name, single_copies_cause: cause, .. } = member;
    if cause.is_empty() || member.single_copies_secs < EMPTY_SECS_MAX {
        return None;
    }
    let (why, condition, command) = why_single(member, members);
    let risk = mail_risk(WarningKind::OneCopy, format!("{name} accepts messages with one copy"), why);
    Some(risk.about("node", name).remedy(condition, command))
}

/// Connectors with `--shadow require`, while no other node stores copies.
fn refusing_connectors(survey: &Survey<'_>) -> Vec<Warning> {
    let members = &survey.status.members;
    let has_no_shadow = |member: &&v1::Member| {
        let is_lasting = member.single_copies_secs >= SINGLE_SECS_MAX || !survey.has_quorum();
        member.state() == NodeState::Active
            && is_lasting
            && !member.single_copies_cause.is_empty()
            && member.single_copies_cause() != SingleCause::CatchingUp
    };
    let refusing: Vec<&v1::Member> =
        members.iter().filter(has_no_shadow).filter(|member| !survey.has_disk_fault(member)).collect();
    let (place, why) = match refusing.first() {
        _ if members.len() == 1 => (String::new(), "the cluster has no second node".to_owned()),
        Some(first) => {
            let names: Vec<&str> = refusing.iter().map(|member| member.name.as_str()).collect();
            (format!(" on {}", names.join(" and ")), why_single(first, members).0)
        }
        None => return Vec::new(),
    };
    let risk = |name: &str| {
        let summary = format!("connector \"{name}\" refuses every message{place} with 451 4.4.0");
        let risk = mail_risk(WarningKind::CopyRequired, summary, format!("it requires two copies, and {why}"))
            .about("connector", name);
        if !survey.has_quorum() {
            // The connector cannot be changed now. The risk of the lost quorum has the commands.
            return risk;
        }
        risk.remedy("to accept messages with one copy", command!("posthousectl connector set", name, "--shadow prefer"))
    };
    survey.state.connectors_requiring_copies().map(risk).collect()
}

/// Messages of a member that does not answer, which no other node has taken over.
fn waiting_for(member: &v1::Member, survey: &Survey<'_>) -> Option<Warning> {
    let (name, messages, state) = (&member.name, member.waiting_copies, survey.state);
    if has_handed_over(state, name) {
        return None;
    }
    let is_silent = |id: &u64| survey.status.members.iter().any(|member| member.id == *id && !member.reachable);
    let holders: Vec<u64> = state.shadow_assignment(member.id).into_iter().flat_map(|one| one.holders()).collect();
    let (summary, why) = if messages > 0 {
        let why = match (survey.status.voters, survey.has_quorum()) {
            (..3, _) => "other nodes take over messages only if there are three voters",
            (_, false) => "without a quorum no other node can take them over",
            (_, true) => "another node takes them over soon",
        };
        (format!("{} {} for {name}", risk_words::count(messages), wait(messages)), why.to_owned())
    } else if !member.reachable && !holders.is_empty() && holders.iter().all(is_silent) {
        let names: Vec<String> = holders.iter().map(|id| state.node_name(*id)).collect();
        let why = format!("their copies are on {}, which does not answer either", names.join(" or "));
        (format!("any messages that {name} has wait for it"), why)
    } else {
        return None;
    };
    let risk = mail_risk(WarningKind::WaitsForNode, summary, why).about("node", name).messages(messages);
    let risk = risk.remedy(format!("on {name}"), start_node());
    if survey.has_quorum() {
        return Some(risk);
    }
    Some(match holders.iter().find(|id| !is_silent(id)) {
        Some(id) => risk.remedy(format!("if {name} is off for a while, on {}", state.node_name(*id)), deliver_copies()),
        None => risk,
    })
}

/// Messages that no queue has. `silent` are the members that do not answer.
fn unclaimed(name: &str, copies: &v1::CopyStatus, silent: &[&str]) -> Option<Warning> {
    let summary = format!("messages on {name} wait until all members have told whether they took them over");
    let cause = format!("{name} keeps {} outside its queue", risk_words::count(copies.unclaimed));
    let risk = mail_risk(WarningKind::WaitsForMembers, summary, cause).about("node", name).messages(copies.unclaimed);
    (copies.unclaimed > 0).then(|| match silent.first() {
        None => risk,
        Some(first) => risk.remedy(format!("on {}", silent.join(" and ")), start_node()).remedy(
            format!("if {first} is gone for good, although what it has delivered may then be sent again"),
            command!("posthousectl node remove", first, "--force"),
        ),
    })
}

fn damaged(name: &str, copies: &v1::CopyStatus, silent: &[&str]) -> Option<Warning> {
    let summary = format!("{name} has damaged content of {}", risk_words::count(copies.damaged));
    let risk =
        |cause: &str| mail_risk(WarningKind::Damaged, summary, cause).about("node", name).messages(copies.damaged);
    (copies.damaged > 0).then(|| match silent {
        [] => risk("it is being fetched again; what no node has whole is returned to its sender within a minute"),
        _ => risk("no member that answers has it whole").remedy(format!("on {}", silent.join(" and ")), start_node()),
    })
}

fn beyond_repair(name: &str, copies: &v1::CopyStatus) -> Option<Warning> {
    let (first, messages) = (copies.beyond_repair.first()?, copies.beyond_repair_count);
    let more = if messages > copies.beyond_repair.len() as u64 { ", and more" } else { "" };
    let summary = format!("{name} has lost {}: {}{more}", risk_words::count(messages), copies.beyond_repair.join(", "));
    let risk = mail_risk(WarningKind::BeyondRepair, summary, "damaged on all nodes, and returned to the sender")
        .about("node", name)
        .messages(messages)
        .remedy("to see what it was", command!("posthousectl message show", first))
        .remedy("to end this warning", command!("posthousectl queue quarantine delete", first));
    Some(risk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_node_may_lack_a_shadow_for_a_minute() {
        let warned = |cause: &str, single_copies_secs| {
            let (name, shadow, single_copies_cause) = ("n1".to_owned(), "n2".to_owned(), cause.to_owned());
            let member = v1::Member { name, shadow, single_copies_cause, single_copies_secs, ..v1::Member::default() };
            no_place_for_copies(&member, &[]).map(|risk| risk.to_string()).unwrap_or_default()
        };
        assert_eq!([warned("no_answer", 59), warned("", 600)], ["", ""]);
        let silent = format!("n1 accepts messages with one copy: n2 does not answer   on n2: {}", start_node());
        assert_eq!(warned("no_answer", 60), silent);
    }

    #[test]
    fn a_shadow_that_serves_is_not_called_silent() {
        let (shadow, single_copies_cause) = ("n2".to_owned(), "no_answer".to_owned());
        let member = v1::Member { shadow, single_copies_cause, ..v1::Member::default() };
        let n2 = v1::Member { name: "n2".to_owned(), reachable: true, ..v1::Member::default() };
        let (why, _, command) = why_single(&member, &[n2]);
        assert_eq!(why, "n2 runs, and the connection for the second copies is not open");
        assert_eq!(command.to_string(), "posthousectl node show n2");
    }

    #[test]
    fn messages_that_wait_for_a_node_are_named_with_the_reason() {
        let lost = v1::Member { name: "n2".to_owned(), waiting_copies: 5, ..v1::Member::default() };
        let warned = |voters, answering| {
            let members = vec![v1::Member { voter: true, reachable: true, ..v1::Member::default() }; answering];
            let status = v1::ClusterStatusReply { voters, quorum: 2, members, ..Default::default() };
            let survey = Survey { state: &ClusterState::default(), status: &status, answers: &[] };
            waiting_for(&lost, &survey).map(|risk| risk.to_string()).unwrap_or_default()
        };
        assert!(warned(3, 2).starts_with("5 messages wait for n2: another node takes them over soon"));
        assert!(warned(3, 1).contains("without a quorum"));
        assert!(warned(2, 1).contains("only if there are three voters"));
    }

    #[test]
    fn a_cluster_of_one_node_has_no_second_copies_to_miss() {
        assert_eq!(single_cause(&ClusterState::default(), ShadowStatus::default(), true), None);
    }
}
