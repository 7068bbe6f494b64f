//! Calls whose entry in the audit trail, or whose alert, takes more than a row of the table.

use std::sync::Arc;

use posthouse_policy::state::Task;
use posthouse_proto::v1;
use tonic::Status;

use crate::alerts;
use crate::cluster::{self, join_tokens};
use crate::context::Context;
use crate::messages;
use crate::messages::queue::{self, Verb};
use crate::records::audit::{Audit, BACKUP};
use crate::rights::Actor;
use crate::setup::{evidence, route_test, test_message};

pub(super) async fn create_join_token(
    context: &Context,
    actor: &Actor,
    request: v1::CreateJoinTokenRequest,
) -> Result<v1::CreateJoinTokenReply, Status> {
    let is_dry_run = actor.is_dry_run(request.options.as_ref());
    let made = join_tokens::create_join_token(context, actor, request).await?;
    if actor.signed_in_at_ms.is_some() && !is_dry_run {
        let text = format!("{} made join token {} in the console, from {}", actor.who, made.id, actor.from);
        Box::pin(alerts::notify(context, "join_token_created", &text)).await;
    }
    Ok(made)
}

pub(super) async fn create_backup(
    context: &Context,
    actor: &Actor,
    request: v1::CreateBackupRequest,
) -> Result<v1::CreateBackupReply, Status> {
    let audit = Audit::action(context, actor, BACKUP, &());
    let made = match request.daily {
        true => cluster::daily_backup::fetch(context, actor).await,
        false => cluster::backup::create(context, actor, request).await,
    };
    if made.is_ok() {
        let text = format!("{} took a backup with all keys of the cluster, from {}", actor.who, actor.from);
        Box::pin(alerts::notify(context, "backup_taken", &text)).await;
    }
    audit.end(made, |_| 1).await
}

pub(super) async fn send_test_message(
    context: &Context,
    actor: &Actor,
    request: &v1::SendTestMessageRequest,
) -> Result<v1::SendTestMessageReply, Status> {
    let mut audit = Audit::action(context, actor, evidence::MESSAGE_TEST, request);
    let sent = test_message::send(context, &request.recipient).await;
    if let Ok(reply) = &sent {
        audit.note(evidence::ID, &reply.id);
    }
    audit.end(sent, |_| 1).await
}

/// Only a test that connects is recorded.
pub(super) async fn test_route(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::TestRouteRequest,
) -> Result<v1::TestRouteReply, Status> {
    if !request.connect {
        return Box::pin(route_test::test(context, request)).await;
    }
    actor.needs(Task::Test)?;
    let view = context.view();
    let mut audit = Audit::action(context, actor, evidence::ROUTE_TEST, &request);
    let tested = Box::pin(route_test::test(context, request)).await;
    if let Some(found) = tested.as_ref().ok().and_then(|reply| view.state.routes.get(&reply.route)) {
        audit.note("name", &found.value.name);
        audit.note(evidence::SETTINGS, &evidence::of_route(context, &found.value));
    }
    audit.end_test(tested, |reply| reply.deliverable.then_some(reply.results.len())).await
}

pub(super) async fn test_alert(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::TestRequest,
) -> Result<v1::TestReply, Status> {
    let mut audit = Audit::action(context, actor, evidence::ALERT_TEST, &request);
    if let Some(found) = context.view().state.alerts.get(&request.name) {
        audit.note(evidence::SETTINGS, &evidence::of_alert(context, &found.value));
    }
    audit.end_test(alerts::test(context, request).await, evidence::passed).await
}

pub(super) async fn change_queue(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::QueueRequest,
    verb: Verb,
) -> Result<v1::QueueChangeReply, Status> {
    let name = match verb {
        Verb::Retry => "queue retry",
        Verb::Hold => "queue hold",
        Verb::Release => "queue release",
        Verb::Redirect => "queue redirect",
        Verb::Bounce => "queue bounce",
        Verb::Delete => "queue delete",
    };
    let audit = Audit::action(context, actor, name, &request);
    audit.end(queue::change(context, actor, request, verb).await, |reply| reply.changed as usize).await
}

/// A request without a verb only lists.
pub(super) async fn quarantine(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::QuarantineRequest,
) -> Result<v1::QuarantineReply, Status> {
    if !request.verb.is_empty() {
        actor.needs(Task::ChangeMessages)?;
    }
    let audit = match request.verb.as_str() {
        "delete" => Audit::action(context, actor, "queue quarantine delete", &request),
        "release" => Audit::action(context, actor, "queue quarantine release", &request),
        _ => Audit::search(context, actor, "queue quarantine list", &request),
    };
    audit.end(messages::quarantine::decide(context, actor, request).await, |reply| reply.messages.len()).await
}
