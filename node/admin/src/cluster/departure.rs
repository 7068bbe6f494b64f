//! What goes with the removal or replacement of a machine: its context ends, and the reply names what can still act for
//! the machine or admit it.

use std::time::Duration;

use futures_util::future::join_all;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{
    Change, Command, ContextsEnd, FRONT_PREFIX, Feature, MachineKind, Member, Outcome, apply,
};
use posthouse_proto::v1::{self, new_machine_client::NewMachineClient};
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use crate::context::Context;
use crate::problem::{not_committed, refused};
use crate::rights::Actor;
use crate::write::write;

/// Time limit for a member to say whether its secrets admit machines.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes `change`, which removes a node or a front.
pub(super) async fn remove(
    context: &Context,
    actor: &Actor,
    options: Option<v1::WriteOptions>,
    change: Change,
    mut notices: Vec<Warning>,
) -> Result<v1::WriteReply, Status> {
    let removal = Command {
        who: actor.who.clone(),
        from: actor.from.clone(),
        at_ms: now_ms(),
        reason: options.as_ref().map(|options| options.reason.clone()).unwrap_or_default(),
        if_revision: options.as_ref().and_then(|options| options.if_revision),
        accept_risk: false,
        change,
    };
    notices.extend(end_contexts(context, &removal, actor.is_dry_run(options.as_ref())).await?);
    if let Change::RemoveMember { name } = &removal.change {
        notices.extend(remaining_front(context, name));
    }
    write(context, actor, options, removal.change, notices).await
}

/// Ends the contexts by ordinary changes while the cluster's level is too low for `apply` to do so, and returns the notices.
/// It comes before `departure` is proposed, because a node that has removed itself can change nothing.
pub(super) async fn end_contexts(
    context: &Context,
    departure: &Command,
    is_dry_run: bool,
) -> Result<Vec<Warning>, Status> {
    let view = context.view();
    if view.state.has(Feature::MachineContexts) {
        return Ok(Vec::new());
    }
    // Nothing ends for a request that will be refused, such as a replacement with a wrong token.
    if let Outcome::Refused(_) = apply(&mut view.state.clone(), departure, view.revision + 1).outcome {
        return Ok(Vec::new());
    }
    let ContextsEnd { changes, notices } = view.state.contexts_end(&departure.change, departure.at_ms);
    if is_dry_run {
        return Ok(notices);
    }

    for change in changes {
        // The whole person is stored, so a password that was changed meanwhile would come back.
        let if_revision = match &change {
            Change::PutAdministrator { administrator, .. } => {
                view.state.administrators.get(&administrator.name).map(|found| found.revision)
            }
            _ => None,
        };
        let ending = Command { change, if_revision, ..departure.clone() };
        let committed = context.raft.propose(ending).await.map_err(|error| not_committed(&error))?;
        if let Outcome::Refused(refusal) = committed.outcome {
            return Err(refused(refusal));
        }
    }
    Ok(notices)
}

/// The front that setup has put beside this node.
fn remaining_front(context: &Context, node: &str) -> Option<Warning> {
    let front = format!("{FRONT_PREFIX}{node}");
    if !context.view().state.fronts.contains_key(&front) {
        return None;
    }
    let warning = Warning::new(WarningKind::AccessStays, format!("{front} stays a front of the cluster"));
    let remove = command!("posthousectl front remove", front);
    Some(warning.about("front", &front).remedy("if its machine is given up", remove))
}

/// Names the other members at which a secret of `[join]` admits the machine of this node or front.
pub(super) async fn admitting_secrets(context: &Context, kind: MachineKind, name: &str) -> Vec<Warning> {
    let (view, is_node) = (context.view(), kind == MachineKind::Node);
    let mut members: Vec<&Member> = view.state.members.values().map(|found| &found.value).collect();
    members.retain(|member| !is_node || member.name != name);
    let answers = join_all(members.iter().map(|member| ask(context, member))).await;

    let mut admitting = Vec::new();
    for (member, answer) in members.iter().zip(answers) {
        let Some(answer) = answer else { continue };
        // Version 0.5.0 sends each secret that it has, and each admits.
        let admits_nodes = answer.admits_nodes.unwrap_or(!answer.node_secrets.is_empty());
        let admits_fronts = answer.admits_fronts.unwrap_or(!answer.front_secrets.is_empty());
        if admits_fronts || admits_nodes && is_node {
            admitting.push(member.name.as_str());
        }
    }
    if admitting.is_empty() {
        return Vec::new();
    }
    let warning =
        Warning::new(WarningKind::AccessStays, format!("a secret of [join] can still admit the machine of {name}"))
            .because(format!("the secret is accepted under any other name by {}", admitting.join(", ")));
    vec![warning.step("unless that machine is erased, change the secrets: docs/join.md")]
}

async fn ask(context: &Context, member: &Member) -> Option<v1::JoinSecretsReply> {
    let mut client = NewMachineClient::new(context.dialer.channel(&member.rpc_address, &member.name));
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, client.join_secrets(v1::JoinSecretsRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}
