//! Asks members for their status.

use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_core::member_calls::MemberChannel;
use posthouse_policy::state::{Feature, Member};
use posthouse_proto::v1;
use posthouse_proto::v1::peer_client::PeerClient;
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use crate::context::{Context, seen_disks};

/// Time limit for a member's answer in `cluster status`.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(800);

pub(super) fn peer_client(context: &Context, member: &Member) -> PeerClient<MemberChannel> {
    let channel = context.dialer.channel(&member.rpc_address, &member.name);
    PeerClient::new(context.raft.calls().channel(channel, Some(member.id)))
}

pub(crate) async fn member_status(context: &Context, member: &Member) -> Option<v1::MemberStatusReply> {
    call_member(context, member).await?.ok()
}

/// The member's status, or why the call has failed; `None` if there is no result in time.
pub(crate) async fn call_member(context: &Context, member: &Member) -> Option<Result<v1::MemberStatusReply, Status>> {
    let answer = if member.id == context.node_id {
        Ok(context.raft.member_status())
    } else {
        let mut client = peer_client(context, member);
        // The counts of a restored spool must not replace the last counts of its later life.
        let has_marks = context.view().state.has(Feature::Lineages);
        let is_current = !has_marks || context.raft.calls().marks().are_confirmed_by(member.id);
        let disk = is_current.then(|| v1::SeenDisk {
            has_stopped_whole: context.has_stopped_whole.load(Ordering::Relaxed),
            ..seen_disks::told(context.node_id, &context.node_name, &context.shadows.evidence(), now_ms())
        });
        let call = client.member_status(v1::MemberStatusRequest { from: context.node_id, disk, ..Default::default() });
        context.silent.call(member, MEMBER_TIMEOUT, call).await?.map(tonic::Response::into_inner)
    };
    Some(answer.inspect(|answer| context.seen_disks.note(answer)))
}

/// Asks every member for its status; `None` for those that do not answer.
pub(crate) async fn member_statuses(context: &Context, members: &[Member]) -> Vec<Option<v1::MemberStatusReply>> {
    futures_util::future::join_all(members.iter().map(|member| member_status(context, member))).await
}

/// A member whose Raft store hangs or has failed still answers, and counts for no quorum.
pub(crate) fn can_vote(answer: &v1::MemberStatusReply) -> bool {
    answer.raft_state != "stopped"
}
