//! The sizes that next hops refuse, as deliveries of all nodes have shown: listed, forgotten, and explained for one device.

use std::sync::Arc;
use std::time::Duration;

use posthouse_core::directory::AccountRefusal;
use posthouse_policy::credential::Credential;
use posthouse_proto::words::Decision;
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use crate::config::directory;
use crate::config::explain::explain_ip;
use crate::context::Context;
use crate::input::known_route;
use crate::peers::{ask, ask_within};
use crate::problem::reject;

/// Wait for the other nodes when a device is explained. Usually they know nothing more.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(1);

/// The refusals of all nodes, or those of one route.
pub(crate) async fn list(
    context: &Arc<Context>,
    request: v1::ListLearnedRefusalsRequest,
) -> Result<v1::ListLearnedRefusalsReply, Status> {
    let route = Some(request.route.as_str()).filter(|route| !route.is_empty());
    if let Some(route) = route {
        known_route(context, route)?;
    }
    let here = context.queue.learned_refusals(route).into_iter().map(|one| v1::LearnedRefusal {
        node: context.node_name.clone(),
        route: one.route,
        recipient: String::new(),
        size_max: one.size_max,
        until: rfc3339(now_ms().saturating_add(millis(one.applies_for))),
        detail: "the limit in its reply to EHLO".to_owned(),
    });
    let mut reply = v1::ListLearnedRefusalsReply { refusals: here.collect(), unreachable: Vec::new() };
    if !request.this_node_only {
        let asked = v1::ListLearnedRefusalsRequest { this_node_only: true, ..request.clone() };
        let (came, unreachable) = ask(context, "", rpc::ListLearnedRefusals, &asked).await;
        // Nodes of version 0.5.0 also list recipients.
        reply.refusals.extend(came.into_iter().flat_map(|other| other.refusals).filter(|one| one.size_max > 0));
        reply.refusals.sort_by(|a, b| (&a.route, &a.node).cmp(&(&b.route, &b.node)));
        reply.unreachable = unreachable;
    }
    Ok(reply)
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Lets the next message go to the next hop again, on all nodes.
pub(crate) async fn forget(
    context: &Arc<Context>,
    request: v1::ForgetLearnedRefusalsRequest,
) -> Result<v1::ForgetLearnedRefusalsReply, Status> {
    known_route(context, &request.route)?;
    let forgotten = u64::from(context.queue.forget_refusal(&request.route));
    let mut reply = v1::ForgetLearnedRefusalsReply { forgotten, unreachable: Vec::new() };
    if !request.this_node_only {
        let asked = v1::ForgetLearnedRefusalsRequest { this_node_only: true, ..request.clone() };
        let (came, unreachable) = ask(context, "", rpc::ForgetLearnedRefusals, &asked).await;
        reply.forgotten += came.iter().map(|other| other.forgotten).sum::<u64>();
        reply.unreachable = unreachable;
    }
    Ok(reply)
}

/// Explains what would happen to mail from a device, on whichever node it connects to. Their configuration is the same,
/// what their deliveries have shown is not.
pub(crate) async fn explain(
    context: &Arc<Context>,
    request: v1::ExplainIpRequest,
) -> Result<v1::ExplainIpReply, Status> {
    let (view, user) = (context.view(), Credential::canonical_user(&request.user));
    // The name of a group's credential stands for a member without addresses.
    let account = match !user.is_empty()
        && !view.state.credentials.contains_key(&user)
        && view.state.is_for_directory(&user)
    {
        true => Some(context.directories.account(&view, &user).await.map_err(|refusal| {
            let code =
                if matches!(refusal, AccountRefusal::Unavailable(_)) { directory::AWAY } else { directory::UNKNOWN };
            reject(
                code,
                format!("\"{}\" is no credential, and the directory does not confirm it", request.user),
                refusal,
            )
        })?),
        false => None,
    };
    let reply = explain_ip(&view, &request, account.as_deref(), &context.quotas, &|route, size| {
        context.queue.next_hop_refusal(route, size)
    })?;
    if reply.verdict() != Decision::Accept
        || request.recipients.is_empty()
        || request.size.is_none()
        || request.this_node_only
    {
        return Ok(reply);
    }
    let asked = v1::ExplainIpRequest { this_node_only: true, ..request };
    let came = ask_within(context, OTHERS_TIMEOUT, rpc::ExplainIp, &asked).await;
    // A node that does not have the newest configuration yet may refuse for another reason.
    let refused = came.into_iter().find(|other| other.verdict() != Decision::Accept && other.refused_by_next_hop);
    Ok(refused.unwrap_or(reply))
}
