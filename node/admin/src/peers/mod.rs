//! Calls to the other nodes: the same question to all of them in parallel, and waiting until every node uses a
//! revision.

pub(crate) mod member_status;
pub(crate) mod reading;
pub(crate) mod shared_addresses;
pub(crate) mod strangers;

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use posthouse_core::tls::was_refused;
use posthouse_policy::state::{Member, MemberState};
use posthouse_proto::problem::code;
use posthouse_proto::rpc::{self, AdminCall, AdminClient, Payload, Rpc};
use posthouse_proto::v1;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Status};

use self::member_status::peer_client;
use crate::context::Context;
use crate::context::silent_nodes::NODE_TIMEOUT;
use crate::problem::{not_found, said};

/// Largest answer of another node.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// The same for a question about the queue of a node that has handed it over.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(1);
/// Wait for a member that gets no clients from the fronts, if it is silent.
const AVOIDED_TIMEOUT: Duration = Duration::from_millis(500);
/// The same if it answers: other clients may connect to it directly.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between attempts to reach a member.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The longest `--wait`.
const AWAIT_MAX: Duration = Duration::from_secs(600);

/// All members except this node.
pub(super) fn others(context: &Context) -> Vec<Member> {
    let view = context.view();
    let others = view.state.members.values().filter(|found| found.value.id != context.node_id);
    others.map(|found| found.value.clone()).collect()
}

/// Refuses a name that no member has.
pub(super) fn unknown_node(context: &Arc<Context>, name: &str) -> Result<(), Status> {
    if context.view().state.member_named(name).is_some() {
        return Ok(());
    }
    Err(not_found(code::NODE_NOT_FOUND, "node", name))
}

pub(super) fn includes_us(context: &Context, node: &str) -> bool {
    node.is_empty() || node == context.node_name
}

/// A client of another member's admin service.
pub(super) fn client(context: &Context, member: &Member) -> AdminClient {
    client_on(context.dialer.channel(&member.rpc_address, &member.name))
}

pub(super) fn client_on(channel: Channel) -> AdminClient {
    AdminClient::new(channel).with_reply_limit(REPLY_BYTES_MAX)
}

/// The answers to one request, the nodes without an answer, and the errors that some of these nodes returned.
pub(super) type Answers<R> = (Vec<R>, Vec<String>, HashMap<String, String>);

/// Selects nodes by name.
pub(super) type Wanted<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// Asks every other node, or only `node`, in parallel. Returns the answers and the nodes that did not answer.
pub(super) async fn ask<Q: Payload, R: Payload>(
    context: &Context,
    node: &str,
    rpc: Rpc<Q, R>,
    request: &Q,
) -> (Vec<R>, Vec<String>) {
    let (came, unreachable, _) = ask_some(context, &|name| node.is_empty() || name == node, rpc, request).await;
    (came, unreachable)
}

/// The answers of the other nodes that come within `timeout`.
pub(super) async fn ask_within<Q: Payload, R: Payload>(
    context: &Context,
    timeout: Duration,
    rpc: Rpc<Q, R>,
    request: &Q,
) -> Vec<R> {
    decoded(ask_members(context, &|_| true, timeout, |_| false, rpc.call, request.encode_to_vec()).await).0
}

/// Runs a test on this node and, unless the request says otherwise, on all others at the same time.
pub(super) async fn test_everywhere(
    context: &Context,
    rpc: Rpc<v1::TestRequest, v1::TestReply>,
    request: &v1::TestRequest,
    here: impl Future<Output = v1::TestReply>,
) -> v1::TestReply {
    let asked = v1::TestRequest { this_node_only: true, ..request.clone() };
    let wanted = |_: &str| !request.this_node_only;
    let (mut reply, (came, unreachable, _)) = tokio::join!(here, ask_some(context, &wanted, rpc, &asked));
    reply.results.extend(came.into_iter().flat_map(|other| other.results));
    reply.results.sort_by(|one, other| one.node.cmp(&other.node));
    v1::TestReply { unreachable, ..reply }
}

/// Asks the other nodes for which `wanted` is true.
pub(super) async fn ask_some<Q: Payload, R: Payload>(
    context: &Context,
    wanted: Wanted<'_>,
    rpc: Rpc<Q, R>,
    request: &Q,
) -> Answers<R> {
    decoded(ask_members(context, wanted, NODE_TIMEOUT, |_| false, rpc.call, request.encode_to_vec()).await)
}

/// As [`ask_some`], about queued messages. A node that has handed over all of them need not answer.
pub(super) async fn ask_queues<Q: Payload, R: Payload>(
    context: &Context,
    wanted: Wanted<'_>,
    rpc: Rpc<Q, R>,
    request: &Q,
) -> Answers<R> {
    decoded(
        ask_members(context, wanted, NODE_TIMEOUT, Member::has_handed_over, rpc.call, request.encode_to_vec()).await,
    )
}

/// Each answer comes with the name of its node.
async fn ask_members(
    context: &Context,
    wanted: Wanted<'_>,
    timeout: Duration,
    may_be_silent: fn(&Member) -> bool,
    call: AdminCall,
    request: Vec<u8>,
) -> Answers<(String, Bytes)> {
    let members: Vec<_> = others(context).into_iter().filter(|member| wanted(&member.name)).collect();
    let calls = members.iter().map(|member| {
        let timeout = if may_be_silent(member) { EMPTY_TIMEOUT } else { timeout };
        context.silent.call(member, timeout, client(context, member).send_encoded(call, request.clone()))
    });
    let answers = join_all(calls).await;
    let (mut came, mut unreachable, mut errors) = (Vec::new(), Vec::new(), HashMap::new());
    for (member, answer) in members.into_iter().zip(answers) {
        match answer {
            Some(Ok(reply)) => came.push((member.name, reply)),
            _ if may_be_silent(&member) => {}
            Some(Err(status)) => {
                errors.extend(said(&status).map(|words| (member.name.clone(), words)));
                unreachable.push(member.name);
            }
            None => unreachable.push(member.name),
        }
    }
    (came, unreachable, errors)
}

/// A node whose answer cannot be read counts as unreachable.
fn decoded<R: Payload>((encoded, mut unreachable, errors): Answers<(String, Bytes)>) -> Answers<R> {
    let mut came = Vec::new();
    for (node, reply) in encoded {
        match rpc::decode(reply) {
            Ok(reply) => came.push(reply),
            Err(_) => unreachable.push(node),
        }
    }
    (came, unreachable, errors)
}

/// What became of a revision on one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Confirmed,
    /// It may serve clients without the change.
    Missing,
    /// It serves no clients. Before it does, it gets the newest state from the leader.
    Absent,
}

/// Waits until every member uses a revision. Returns those that do not before the timeout. A node that was removed
/// cannot ask the others, and returns nothing.
pub(super) async fn await_revision(context: &Context, request: &v1::AwaitRevisionRequest) -> v1::AwaitRevisionReply {
    let began = Instant::now();
    let timeout = Duration::from_millis(request.timeout_ms).min(AWAIT_MAX);
    let view = context.view();
    if context.is_removed() {
        return v1::AwaitRevisionReply::default();
    }
    let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
    let waits = members.iter().map(|member| confirm(context, member, request.revision, began + timeout));
    let answers = join_all(waits).await;
    let mut reply = v1::AwaitRevisionReply::default();
    for (member, answer) in members.into_iter().zip(answers) {
        match answer {
            Use::Confirmed => reply.confirmed.push(member.name),
            Use::Missing => reply.missing.push(member.name),
            Use::Absent => reply.absent.push(member.name),
        }
    }
    reply.elapsed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    reply
}

/// Whether `member` uses `revision` before `deadline`.
async fn confirm(context: &Context, member: &Member, revision: u64, deadline: Instant) -> Use {
    if member.id == context.node_id {
        let left = deadline.saturating_duration_since(Instant::now());
        let is_used = context.raft.await_published(revision, left).await >= revision;
        return if is_used { Use::Confirmed } else { Use::Missing };
    }
    let began = Instant::now();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let is_avoided = member.state == MemberState::Draining || context.fronts.all_avoid(&member.name);
        if left.is_zero() {
            return if is_avoided { Use::Absent } else { Use::Missing };
        }
        // No client of a front needs the change there: a short wait is enough.
        let left = if is_avoided { left.min(AVOIDED_TIMEOUT) } else { left };
        let mut client = peer_client(context, member);
        let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        let call = client.await_published(Request::new(v1::AwaitPublishedRequest { revision, timeout_ms }));
        match tokio::time::timeout(left + RETRY_PAUSE, call).await {
            Ok(Ok(reply)) if reply.get_ref().published >= revision => return Use::Confirmed,
            // Its process does not run: the cluster port opens before the SMTP sockets and closes after them.
            Ok(Err(status)) if was_refused(&status) => return Use::Absent,
            // It answers, and clients that connect to it directly may need the change.
            Ok(Ok(_)) if began.elapsed() < BEHIND_TIMEOUT => {}
            _ if is_avoided => return Use::Absent,
            Ok(Ok(_) | Err(_)) => {}
            Err(_) => return Use::Missing,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
