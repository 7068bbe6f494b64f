//! Removes, replaces and changes nodes, and counts first whether the cluster keeps its quorum. How the Raft group
//! follows the state is decided in [`posthouse_core::raft`].

use std::time::Duration;

use posthouse_policy::advice::{Warning, command};
use posthouse_policy::shadow::Obstacle;
use posthouse_policy::state::{Change, ClusterState, MachineKind, Member, MemberRole, MemberState};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use tokio::time::Instant;
use tonic::Status;

use super::departure;
use super::obstacles::Findings;
use super::safety::inquire;
use crate::context::Context;
use crate::peers::member_status::{can_vote, member_status};
use crate::problem::{not_found, problem, reject, status};
use crate::rights::Actor;
use crate::write::write;

/// After a change of copies, the members need a moment to compare and check their records.
const SETTLING_MAX: Duration = Duration::from_secs(3);
const SETTLING_PAUSE: Duration = Duration::from_millis(250);
/// A removed leader first hands over, and its successor then changes the voters.
const REGROUPING_MAX: Duration = Duration::from_secs(5);

/// The voters without one node.
struct Others {
    voters: usize,
    answering: Vec<String>,
}

impl Others {
    fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }

    fn have_quorum(&self) -> bool {
        self.answering.len() >= self.quorum()
    }

    /// Whether they are no majority of the voters so far, which include that node.
    fn need_its_vote(&self) -> bool {
        self.answering.len() <= self.voters.div_ceil(2)
    }

    /// `2 voters remain, 2 of them are needed, and only n1 answers`.
    fn numbers(&self) -> String {
        let answering = match self.answering.as_slice() {
            [] => "none answers".to_owned(),
            names => format!("only {} answers", names.join(" and ")),
        };
        format!("{} voters remain, {} of them are needed, and {answering}", self.voters, self.quorum())
    }
}

/// Asks every voter except `id` whether it answers. A voter that is stopping or leaving is about to be silent.
async fn others(context: &Context, id: u64) -> Others {
    let view = context.view();
    let voters = view.state.members.values().map(|found| &found.value);
    let voters: Vec<Member> = voters.filter(|one| one.id != id && one.role == MemberRole::Voter).cloned().collect();
    let answers = futures_util::future::join_all(voters.iter().map(|voter| member_status(context, voter))).await;
    let mut others = Others { voters: voters.len(), answering: Vec::new() };
    let is_stopping = |answer: &v1::MemberStatusReply| answer.mail.as_ref().is_some_and(|mail| mail.is_stopping);
    let stays = |answer: &v1::MemberStatusReply| can_vote(answer) && !is_stopping(answer);
    let answering = voters.into_iter().zip(answers).filter(|(_, answer)| answer.as_ref().is_some_and(stays));
    others.answering.extend(answering.map(|(voter, _)| voter.name));
    others
}

fn find(context: &Context, name: &str) -> Result<Member, Status> {
    let found = context.view().state.member_named(name).cloned();
    found.ok_or_else(|| not_found(code::NODE_NOT_FOUND, "node", name))
}

/// Removes a node. Without `force` it must be drained and have an empty queue, because its messages leave with it.
pub(crate) async fn remove(
    context: &Context,
    actor: &Actor,
    request: v1::RemoveNodeRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::RemoveNodeRequest { node, force, options, when_empty } = request;
    let member = find(context, &node)?;
    // Before the checks of its disk, after which nothing may wait.
    let notices = departure::admitting_secrets(context, MachineKind::Node, &node).await;
    let others = others(context, member.id).await;
    let answer = member_status(context, &member).await;
    if !others.have_quorum() {
        return Err(status(problem(
            Exit::No,
            "PH-NODE-015",
            format!("without {node} the cluster would have no quorum"),
            others.numbers(),
            "start the others first; if they are lost for good, see posthouse recover --help",
        )));
    }
    let is_needed = member.role == MemberRole::Voter && others.need_its_vote();
    let will_empty = when_empty && actor.is_dry_run(options.as_ref());
    let complete_to_ms = match answer {
        None if force => None,
        Some(_) if force => fetch_records(context, &node).await,
        // The removal is a change, and needs a quorum of the voters so far.
        None if is_needed => {
            return Err(status(problem(
                Exit::No,
                "PH-NODE-016",
                format!("{node} does not answer, and without it there is no quorum that could remove it"),
                format!("{} of {} voters answer", others.answering.len(), others.voters + 1),
                "start it; if it is lost for good, stop a survivor and run there: sudo posthouse recover",
            )));
        }
        None => return Err(silent(&node)),
        Some(answer) => {
            check_empty(&answer, will_empty)?;
            settle(context, &member, will_empty).await?
        }
    };
    let written =
        departure::remove(context, actor, options, Change::RemoveMember { name: node.clone() }, notices).await?;
    if let Some(at_ms) = complete_to_ms.filter(|_| !force && !written.dry_run && member.state == MemberState::Draining)
    {
        context.journal.note_removal(node, at_ms).await;
    }
    if is_needed && !written.dry_run {
        await_regrouping(context, &member, others.voters).await?;
    }
    Ok(written)
}

/// Waits until the Raft group has taken the vote from a removed node. If the node were switched off earlier, the other
/// nodes would never have a quorum again.
async fn await_regrouping(context: &Context, removed: &Member, voters: usize) -> Result<(), Status> {
    let began = Instant::now();
    while began.elapsed() < REGROUPING_MAX {
        let raft = context.raft.status();
        // The joint membership is the last entry that a removed node gets. Its confirmation is sent during the pause.
        let is_out = if raft.is_joint { removed.id == context.node_id } else { !raft.voters.contains(&removed.id) };
        tokio::time::sleep(SETTLING_PAUSE).await;
        if is_out {
            return Ok(());
        }
    }
    Err(status(problem(
        Exit::No,
        "PH-NODE-015",
        format!("{} is removed, but the quorum still needs its vote", removed.name),
        "the voters have not been changed yet",
        &format!("keep it running until posthousectl status says: {voters}/{voters} nodes vote"),
    )))
}

/// Waits a moment until the disk of a node has the last place of no message, and returns as [`fetch_records`] does.
/// Messages can arrive during each wait, so a round of questions comes last.
async fn settle(context: &Context, member: &Member, will_empty: bool) -> Result<Option<i64>, Status> {
    let began = Instant::now();
    let check = || inquire(context, |findings| check_disk(findings, member.id, &member.name, will_empty));
    loop {
        let attempt = async {
            check().await?;
            let complete_to_ms = fetch_records(context, &member.name).await;
            check().await.map(|()| complete_to_ms)
        };
        match attempt.await {
            Ok(complete_to_ms) => return Ok(complete_to_ms),
            Err(Objection::Brief(_)) if began.elapsed() < SETTLING_MAX => tokio::time::sleep(SETTLING_PAUSE).await,
            Err(Objection::Brief(refusal) | Objection::Lasting(refusal)) => return Err(refusal),
        }
    }
}

/// A removed node answers no pull. Returns the time up to which this node has the records of another node.
async fn fetch_records(context: &Context, node: &str) -> Option<i64> {
    if node == context.node_name {
        context.journal.replicate().await;
        return None;
    }
    context.journal.catch_up(SETTLING_MAX).await.complete_to_ms(node)
}

/// Why a node cannot be removed now.
enum Objection {
    /// It may end within [`SETTLING_MAX`].
    Brief(Status),
    Lasting(Status),
}

/// Judges copies, queue and quarantine by the same answer, because a copy stops being an obstacle when it moves into
/// the queue or into quarantine.
fn check_disk(findings: &Findings<'_>, id: u64, name: &str, will_empty: bool) -> Result<(), Objection> {
    let inquiry = &findings.inquiry;
    // By id, because another disk may have joined under the same name.
    let answer = findings.answer(id).ok_or_else(|| Objection::Lasting(silent(name)))?;
    check_empty(answer, will_empty).map_err(Objection::Brief)?;

    let mut obstacles = inquiry.obstacles();
    obstacles.retain(|obstacle| inquiry.endangers(*obstacle, id));
    // After a start or a takeover, the spool has a message before the queue counts it.
    if !will_empty && inquiry.answers.get(&id).is_some_and(|own| own.messages > 0) {
        obstacles.push(Obstacle::Unproved(id));
    }
    let is_brief = |obstacle: &Obstacle| matches!(obstacle, Obstacle::Unproved(_) | Obstacle::Incomplete(_));
    let Some(first) = obstacles.into_iter().min_by_key(is_brief) else { return Ok(()) };

    let wait = command!("posthousectl node safe-to-destroy", name, "--wait 5m");
    let refusal = status(problem(
        Exit::No,
        "PH-NODE-017",
        format!("{name} may have the last copy of a message"),
        findings.explain(first).text(),
        &format!("repeat the command when that has ended, or add --force; to wait for it: {wait}"),
    ));
    Err(if is_brief(&first) { Objection::Brief(refusal) } else { Objection::Lasting(refusal) })
}

/// Refuses a node with messages or sessions. If it `will_empty` its queue first, only its quarantine counts.
fn check_empty(answer: &v1::MemberStatusReply, will_empty: bool) -> Result<(), Status> {
    let v1::MemberStatusReply { name, quarantined, .. } = answer;
    let kept = answer.mail.as_ref().map_or(0, |mail| mail.kept);
    let [queued, sessions, kept] = if will_empty { [0; 3] } else { [answer.queued, answer.sessions, kept] };
    if queued + quarantined + sessions > 0 {
        return Err(reject(
            "PH-NODE-017",
            format!("{name} still has messages or sessions"),
            format!("queued: {queued}, quarantined: {quarantined}, open sessions: {sessions}"),
        ));
    }
    if kept > 0 {
        return Err(status(problem(
            Exit::No,
            "PH-NODE-017",
            format!("{name} still keeps failed messages"),
            format!("kept: {kept}"),
            &format!("let another node take them: {}", command!("posthousectl node remove", name, "--move-queue")),
        )));
    }
    Ok(())
}

fn silent(node: &str) -> Status {
    reject(
        "PH-NODE-016",
        format!("{node} does not answer, and messages that only {node} has are lost with it"),
        format!("only {node} can tell which of its messages have no second copy"),
    )
}

/// Changes role and labels of a node.
pub(crate) async fn set(
    context: &Context,
    actor: &Actor,
    request: v1::SetNodeRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::SetNodeRequest { node, role, labels, options } = request;
    let role = match role.as_str() {
        "" => None,
        "voter" => Some(MemberRole::Voter),
        "learner" => Some(MemberRole::Learner),
        other => {
            let cause = format!("\"{other}\" is not voter or learner");
            return Err(reject("PH-NODE-018", "the role is not valid", cause));
        }
    };
    let member = find(context, &node)?;
    if role == Some(MemberRole::Learner) && member.role == MemberRole::Voter {
        let others = others(context, member.id).await;
        if !others.have_quorum() {
            return Err(status(problem(
                Exit::No,
                "PH-NODE-015",
                format!("without the vote of {node} the cluster would have no quorum"),
                others.numbers(),
                "start the others first",
            )));
        }
    }
    let is_promoted = role == Some(MemberRole::Voter) && member.role == MemberRole::Learner;
    if is_promoted && member_status(context, &member).await.is_none() {
        let cause = format!("it does not answer at {}, and as a voter it could cost the quorum", member.rpc_address);
        return Err(reject("PH-NODE-021", format!("{node} cannot become a voter now"), cause));
    }
    let slips =
        labels.iter().filter_map(|one| label_slip(&context.view().state, &node, &one.key, one.value.as_deref()?));
    let warnings = slips.map(Warning::remark).collect();
    let labels = labels.into_iter().map(|one| (one.key, one.value)).collect();
    write(context, actor, options, Change::SetMember { name: node, role, labels }, warnings).await
}

/// Why a label of the node `name` will not have the effect that was probably meant.
fn label_slip(state: &ClusterState, name: &str, key: &str, value: &str) -> Option<String> {
    match key {
        Member::WITNESS if !["yes", "no"].contains(&value) => Some(format!("only witness=yes makes {name} a witness")),
        Member::SITE => {
            let mut others = state.members.values().map(|found| &found.value).filter(|other| other.name != name);
            let other = others.find(|other| other.site() != value && other.site().eq_ignore_ascii_case(value))?;
            Some(format!("{value} is another site than {}, where {} is", other.site(), other.name))
        }
        _ => None,
    }
}

/// Refuses to replace a node that answers: its messages and its vote would be lost without need.
pub(super) async fn check_replaced(context: &Context, name: &str) -> Result<(), Status> {
    let member = find(context, name)?;
    if member_status(context, &member).await.is_some() {
        return Err(reject(
            "PH-NODE-014",
            format!("{name} is alive and cannot be replaced"),
            format!("it answers at {}", member.rpc_address),
        ));
    }
    Ok(())
}

impl Context {
    /// Refuses if the others still need this node: it leaves without being removed.
    ///
    /// # Errors
    /// When the remaining voters are no quorum of all.
    pub async fn may_leave(&self) -> Result<(), Status> {
        let view = self.view();
        let Some(own) = view.state.members.get(&self.node_id).filter(|_| !self.raft.status().is_removed) else {
            return Ok(());
        };
        let others = others(self, self.node_id).await;
        let voters = others.voters + usize::from(own.value.role == MemberRole::Voter);
        if others.answering.len() > voters / 2 {
            return Ok(());
        }
        let name = &self.node_name;
        Err(status(problem(
            Exit::No,
            "PH-NODE-019",
            format!("the cluster needs {name}"),
            format!(
                "it has {voters} voters, and {} others answer: without {name} no configuration can be changed",
                others.answering.len()
            ),
            "remove the node first, on any member: posthousectl node remove NAME; to give up the cluster, add --force",
        )))
    }
}

pub(crate) async fn set_weight(
    context: &Context,
    actor: &Actor,
    request: v1::SetNodeWeightRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::SetNodeWeightRequest { node, weight, options } = request;
    write(context, actor, options, Change::SetMemberWeight { name: node, weight }, vec![]).await
}

/// Lets a node or front that was removed join again.
pub(crate) async fn allow_again(
    context: &Context,
    actor: &Actor,
    request: v1::AllowAgainRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::AllowAgainRequest { name, is_front, options } = request;
    let kind = if is_front { MachineKind::Front } else { MachineKind::Node };
    write(context, actor, options, Change::AllowAgain { kind, name }, vec![]).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_policy::state::{ClusterState, Versioned};
    use serde_json::json;

    use super::*;

    /// Whether node 3 may go after a round in which no copy is an obstacle: at once, and once its queue has moved.
    fn may_go(change: fn(&mut v1::MemberStatusReply)) -> [bool; 2] {
        let mut answer = v1::MemberStatusReply { id: 3, ..Default::default() };
        change(&mut answer);
        let state = ClusterState::default();
        let answers = [Some(answer)];
        let findings = Findings::of(&state, &answers, Vec::new(), true);
        [false, true].map(|will_empty| check_disk(&findings, 3, "n3", will_empty).is_ok())
    }

    #[test]
    fn each_round_of_a_removal_counts_all_messages() {
        assert_eq!(may_go(|_| {}), [true, true]);
        assert_eq!(may_go(|answer| answer.quarantined = 1), [false, false]);
        assert_eq!(may_go(|answer| answer.id = 4), [false, false]);
        assert_eq!(may_go(|answer| answer.queued = 1), [false, true]);
        assert_eq!(may_go(|answer| answer.sessions = 1), [false, true]);
        assert_eq!(may_go(|answer| answer.mail.get_or_insert_default().kept = 1), [false, true]);
        let in_spool =
            may_go(|answer| answer.copies.get_or_insert_default().evidence.get_or_insert_default().messages = 1);
        assert_eq!(in_spool, [false, true]);
    }

    #[test]
    fn the_shadow_of_a_removed_node_may_not_go() {
        let assignment = json!({"primary": 1, "epoch": 1, "spool_id": "a", "shadow": 3});
        let value = serde_json::from_value(assignment).unwrap();
        let mut state = ClusterState::default();
        Arc::make_mut(&mut state.shadows).insert(1, Versioned { revision: 1, value });
        let answers = [2, 3].map(|id| Some(v1::MemberStatusReply { id, ..Default::default() }));
        let findings = Findings::of(&state, &answers, Vec::new(), true);

        assert!(check_disk(&findings, 2, "n2", false).is_ok());
        assert!(check_disk(&findings, 3, "n3", false).is_err(), "it has the last copies of node 1");
    }
}
