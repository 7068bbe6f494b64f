//! Lists and ends SMTP sessions on all nodes.

use std::sync::Arc;

use posthouse_core::records::sessions::{ListedSession, SessionFilter};
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use crate::context::Context;
use crate::input::{limit, source};
use crate::peers::{ask, includes_us, unknown_node};
use crate::problem::reject;
use crate::rights::Actor;

fn filter(context: &Arc<Context>, request: &v1::SessionRequest) -> Result<SessionFilter, Status> {
    if !request.node.is_empty() {
        unknown_node(context, &request.node)?;
    }
    Ok(SessionFilter {
        ids: request.ids.clone(),
        connector: (!request.connector.is_empty()).then(|| request.connector.clone()),
        source: source(&request.source)?,
    })
}

/// Lists the sessions of all nodes, oldest first.
pub(crate) async fn list(context: &Arc<Context>, request: v1::SessionRequest) -> Result<v1::SessionListReply, Status> {
    let filter = filter(context, &request)?;
    let limit = limit(request.limit);
    let mut reply = v1::SessionListReply::default();
    if includes_us(context, &request.node) {
        let (sessions, matched) = context.sessions.list(&filter, limit);
        let now_ms = now_ms();
        reply.sessions = sessions.into_iter().map(|seen| session_out(&context.node_name, seen, now_ms)).collect();
        reply.matched = matched as u64;
    }
    if !request.this_node_only {
        let asked = v1::SessionRequest { this_node_only: true, ..request.clone() };
        let (came, unreachable) = ask(context, &request.node, rpc::SessionList, &asked).await;
        for other in came {
            reply.matched += other.matched;
            reply.sessions.extend(other.sessions);
        }
        reply.sessions.sort_by(|a, b| a.since.cmp(&b.since).then_with(|| a.id.cmp(&b.id)));
        reply.sessions.truncate(limit);
        reply.unreachable = unreachable;
    }
    reply.is_cut = reply.matched > reply.sessions.len() as u64;
    Ok(reply)
}

fn session_out(node: &str, seen: ListedSession, now_ms: i64) -> v1::SmtpSession {
    let secs_since = |at_ms: i64| u64::try_from(now_ms.saturating_sub(at_ms) / 1000).unwrap_or(0);
    v1::SmtpSession {
        id: seen.id,
        node: node.to_owned(),
        source: seen.facts.source.to_string(),
        connector: seen.facts.connector,
        front: seen.facts.front.unwrap_or_default(),
        since: rfc3339(seen.since_ms),
        state: seen.state.as_str().to_owned(),
        tls: seen.facts.tls.unwrap_or_default(),
        user: seen.facts.user.unwrap_or_default(),
        letters: seen.messages,
        last_heard_at: rfc3339(seen.last_input_ms),
        local: seen.facts.local.to_string(),
        age_secs: secs_since(seen.since_ms),
        idle_secs: secs_since(seen.last_input_ms),
    }
}

/// Ends matching sessions on all nodes.
pub(crate) async fn kill(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::SessionRequest,
) -> Result<v1::SessionKillReply, Status> {
    let filter = filter(context, &request)?;
    let chosen = [&request.node, &request.connector, &request.source].iter().any(|text| !text.is_empty());
    if !(chosen || request.all || !request.ids.is_empty()) {
        return Err(reject(
            "PH-SESS-001",
            "no filter was given",
            "without one, every session of the cluster would end",
        ));
    }
    let options = request.options.clone().unwrap_or_default();
    let mut reply = v1::SessionKillReply { dry_run: options.dry_run, ..Default::default() };
    if includes_us(context, &request.node) {
        let ended = if options.dry_run {
            context.sessions.list(&filter, usize::MAX).0
        } else {
            let ended = context.sessions.kill(&filter);
            // A member that forwards a request has already put the administrator's name before the reason.
            let who = if actor.is_member && !options.reason.is_empty() { "" } else { actor.who.as_str() };
            let detail = format!("{who} {}", options.reason);
            for seen in &ended {
                tracing::info!(
                    session.id = %seen.id,
                    source.addr = %seen.facts.source,
                    connector = %seen.facts.connector,
                    detail = %detail.trim(),
                    "session ended by an administrator"
                );
            }
            ended
        };
        reply.ids = ended.into_iter().map(|seen| seen.id).collect();
    }
    if !request.this_node_only {
        let mut asked = v1::SessionRequest { this_node_only: true, ..request.clone() };
        let reason = format!("{} {}", actor.who, options.reason).trim().to_owned();
        asked.options = Some(v1::WriteOptions { reason, ..options });
        let (came, unreachable) = ask(context, &request.node, rpc::SessionKill, &asked).await;
        came.into_iter().for_each(|other| reply.ids.extend(other.ids));
        reply.unreachable = unreachable;
    }
    reply.killed = reply.ids.len() as u64;
    Ok(reply)
}
