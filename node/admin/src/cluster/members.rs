//! Removes, replaces and changes nodes, and counts first whether the cluster keeps its quorum. How the Raft group
//! follows the state is decided in [`posthouse_core::raft`].

use std::time::Duration;

use posthouse_policy::advice::command;
use posthouse_policy::shadow::Obstacle;
use posthouse_policy::state::{Change, Member, MemberRole, MemberState};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use tokio::time::Instant;
use tonic::Status;

use super::safety::inquire;
use super::{can_vote, member_status};
use crate::context::Context;
use crate::problem::{not_found, problem, reject, status};
use crate::write::{Actor, write};

/// After a change of copies, the members need a moment to compare and check their records.
const SETTLING_MAX: Duration = Duration::from_secs(3);
const SETTLING_PAUSE: Duration = Duration::from_millis(250);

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

    /// `2 voters remain, 2 of them are needed, and only n1 answers`.
    fn numbers(&self) -> String {
        let answering = match self.answering.as_slice() {
            [] => "none answers".to_owned(),
            names => format!("only {} answers", names.join(" and ")),
        };
        format!("{} voters remain, {} of them are needed, and {answering}", self.voters, self.quorum())
    }
}

/// Asks every voter except `id` whether it answers.
async fn others(context: &Context, id: u64) -> Others {
    let view = context.view();
    let voters = view.state.members.values().map(|found| &found.value);
    let voters: Vec<Member> = voters.filter(|one| one.id != id && one.role == MemberRole::Voter).cloned().collect();
    let answers = futures_util::future::join_all(voters.iter().map(|voter| member_status(context, voter))).await;
    let mut others = Others { voters: voters.len(), answering: Vec::new() };
    let answering = voters.into_iter().zip(answers).filter(|(_, answer)| answer.as_ref().is_some_and(can_vote));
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
    let (others, mut answer) = (others(context, member.id).await, member_status(context, &member).await);
    if !others.have_quorum() {
        return Err(status(problem(
            Exit::No,
            "PH-NODE-015",
            format!("without {node} the cluster would have no quorum"),
            others.numbers(),
            "start the others first; if they are lost for good, see posthouse recover --help",
        )));
    }
    if let Some(answer) = answer.as_mut().filter(|_| when_empty && actor.is_dry_run(options.as_ref())) {
        (answer.queued, answer.sessions, answer.mail) = (0, 0, None);
    }
    let answers = answer.is_some();
    match answer {
        _ if force => {}
        // The removal is a change, and needs a quorum of the voters so far.
        None if member.role == MemberRole::Voter && others.answering.len() <= others.voters.div_ceil(2) => {
            return Err(status(problem(
                Exit::No,
                "PH-NODE-016",
                format!("{node} does not answer, and without it there is no quorum that could remove it"),
                format!("{} of {} voters answer", others.answering.len(), others.voters + 1),
                "start it; if it is lost for good, stop a survivor and run there: sudo posthouse recover",
            )));
        }
        None => {
            return Err(reject(
                "PH-NODE-016",
                format!("{node} does not answer, and messages that only {node} has are lost with it"),
                format!("only {node} can tell which of its messages have no second copy"),
            ));
        }
        Some(answer) if answer.queued + answer.quarantined + answer.sessions > 0 => {
            return Err(reject(
                "PH-NODE-017",
                format!("{node} still has messages or sessions"),
                format!(
                    "queued: {}, quarantined: {}, open sessions: {}",
                    answer.queued, answer.quarantined, answer.sessions
                ),
            ));
        }
        Some(v1::MemberStatusReply { mail: Some(mail), .. }) if mail.kept > 0 => {
            return Err(status(problem(
                Exit::No,
                "PH-NODE-017",
                format!("{node} still keeps failed messages"),
                format!("kept: {}", mail.kept),
                &format!("let another node take them: {}", command!("posthousectl node remove", node, "--move-queue")),
            )));
        }
        Some(_) => check_copies(context, &member).await?,
    }
    // A removed node answers no pull.
    let complete_to_ms = match (node == context.node_name, answers) {
        (_, false) => None,
        (true, true) => {
            context.journal.replicate().await;
            None
        }
        (false, true) => context.journal.catch_up(SETTLING_MAX).await.complete_to_ms(&node),
    };
    let written = write(context, actor, options, Change::RemoveMember { name: node.clone() }, vec![]).await?;
    if let Some(at_ms) = complete_to_ms.filter(|_| !force && !written.dry_run && member.state == MemberState::Draining)
    {
        context.journal.note_removal(node, at_ms).await;
    }
    Ok(written)
}

/// Refuses while the disk of a node may have the last record of a message.
async fn check_copies(context: &Context, member: &Member) -> Result<(), Status> {
    let began = Instant::now();
    loop {
        let found = inquire(context, |findings| {
            let mut obstacles = findings.inquiry.obstacles();
            obstacles.retain(|obstacle| findings.inquiry.endangers(*obstacle, member.id));
            let is_brief = |obstacle: &Obstacle| matches!(obstacle, Obstacle::Unproved(_) | Obstacle::Incomplete(_));
            let first = obstacles.iter().min_by_key(|obstacle| is_brief(obstacle));
            first.map(|obstacle| (is_brief(obstacle), findings.explain(*obstacle)))
        });
        match found.await {
            None => return Ok(()),
            Some((true, _)) if began.elapsed() < SETTLING_MAX => tokio::time::sleep(SETTLING_PAUSE).await,
            Some((_, why)) => {
                let name = &member.name;
                let wait = command!("posthousectl node safe-to-destroy", name, "--wait 5m");
                return Err(status(problem(
                    Exit::No,
                    "PH-NODE-017",
                    format!("{name} may have the last copy of a message"),
                    why.text(),
                    &format!("repeat the command when that has ended, or add --force; to wait for it: {wait}"),
                )));
            }
        }
    }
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
    let labels = labels.into_iter().map(|one| (one.key, one.value)).collect();
    write(context, actor, options, Change::SetMember { name: node, role, labels }, vec![]).await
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
