//! Drains and resumes a node, with or without moving its queue.

use posthouse_policy::state::{Change, Member, MemberState};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;
use tonic::Status;

use crate::context::Context;
use crate::peers::member_status::{member_status, member_statuses};
use crate::problem::reject;
use crate::rights::Actor;
use crate::write::write;

/// Drains or resumes a node.
pub(crate) async fn set_node_state(
    context: &Context,
    actor: &Actor,
    request: v1::SetNodeStateRequest,
) -> Result<v1::WriteReply, Status> {
    let state = match request.state() {
        NodeState::Active => MemberState::Active,
        NodeState::Draining => MemberState::Draining,
        NodeState::Other => {
            let cause = format!("\"{}\" is not active or draining", request.state);
            return Err(reject("PH-NODE-006", "the node state is not valid", cause));
        }
    };
    if state == MemberState::Draining && !request.force {
        must_leave_one(context, &request.node).await?;
    }
    let (node, moves_queue) = (request.node, request.move_queue && state == MemberState::Draining);
    if moves_queue {
        check_move(context, &node).await?;
    }
    let mut options = request.options;
    let noted = note_move(context, actor, &node, moves_queue, options.clone()).await?;
    if let (Some(_), Some(options)) = (&noted, &mut options) {
        // The node has another revision now.
        options.if_revision = None;
    }
    let change = Change::SetMemberState { name: node, state, force: request.force };
    let written = write(context, actor, options, change, vec![]).await?;
    Ok(v1::WriteReply { changed: written.changed || noted.is_some(), ..written })
}

/// Refuses to drain the last node that can serve. The replicated state only has the wanted state, so the members are
/// asked whether they are ready. If the node itself is not ready, another one that answers is enough, because fronts
/// then use the least bad ones.
async fn must_leave_one(context: &Context, node: &str) -> Result<(), Status> {
    let view = context.view();
    let is_active = |member: &&Member| member.state == MemberState::Active;
    let members: Vec<Member> =
        view.state.members.values().map(|found| &found.value).filter(is_active).cloned().collect();
    let answers = futures_util::future::join_all(members.iter().map(|member| member_status(context, member))).await;
    let asked: Vec<_> = members.iter().zip(&answers).collect();
    let Some((_, own)) = asked.iter().find(|(member, _)| member.name == node) else {
        // The node does not exist or is already draining; the replicated state handles both.
        return Ok(());
    };
    let own_ready = own.as_ref().is_some_and(|answer| answer.ready);
    let others = || asked.iter().filter(|(member, _)| member.name != node);
    if others().filter_map(|(_, answer)| answer.as_ref()).any(|answer| answer.ready || !own_ready) {
        return Ok(());
    }
    let others = others().map(|(member, answer)| match answer {
        Some(answer) => format!("{} is not ready ({})", member.name, answer.reason),
        None => format!("{} does not answer", member.name),
    });
    let others = others.collect::<Vec<_>>().join(", ");
    let cause = if others.is_empty() { "no other node is active".to_owned() } else { others };
    Err(reject(code::LAST_ACTIVE_NODE, format!("{node} is the last node that accepts connections"), cause))
}

/// Refuses to move the queue of a node if no other one can take it.
pub(crate) async fn check_move(context: &Context, node: &str) -> Result<(), Status> {
    let view = context.view();
    let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
    let answers = member_statuses(context, &members).await;
    let (mut can_move, mut obstacles) = (false, Vec::new());
    for (member, answer) in members.iter().zip(&answers) {
        let name = &member.name;
        match answer {
            None if name == node => {
                let cause = format!("{node} does not answer; a node that has copies takes them over by itself");
                return Err(reject(code::NO_HEIR, format!("{node} cannot move its messages"), cause));
            }
            _ if name == node => {}
            None => obstacles.push(format!("{name} does not answer")),
            Some(_) if member.state == MemberState::Draining => obstacles.push(format!("{name} is drained")),
            Some(_) => can_move = true,
        }
    }
    if can_move {
        return Ok(());
    }
    let cause = if obstacles.is_empty() { "there is no other node".to_owned() } else { obstacles.join(", ") };
    Err(reject(code::NO_HEIR, format!("no other node can take the messages of {node}"), cause))
}

/// Notes in the state whether a node moves its queue while it is drained. `None`: it was noted so already.
pub(crate) async fn note_move(
    context: &Context,
    actor: &Actor,
    node: &str,
    is_wanted: bool,
    options: Option<v1::WriteOptions>,
) -> Result<Option<v1::WriteReply>, Status> {
    let view = context.view();
    let Some(member) = view.state.member_named(node) else { return Ok(None) };
    if member.labels.contains_key(Member::MOVE_QUEUE) == is_wanted {
        return Ok(None);
    }
    let labels = vec![(Member::MOVE_QUEUE.to_owned(), is_wanted.then(|| Member::QUEUE_MOVES.to_owned()))];
    let change = Change::SetMember { name: node.to_owned(), role: None, labels };
    write(context, actor, options, change, vec![]).await.map(Some)
}
