//! The side whose messages are copied: keeps one connection to the shadow and sends the changes of the spool over it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use posthouse_policy::shadow::DELIVERY_LEASE;
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::shadow_client::ShadowClient;
use posthouse_runtime::clock::uptime_ms;
use posthouse_storage::spool::CopyLink;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::wire::{self, MESSAGE_BYTES_MAX};
use super::{Shared, compare};

/// Time for connecting, and for the first reply.
const CONNECT_MAX: Duration = Duration::from_secs(4);
/// Pause between two connections.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause before a node is tried again that had no room.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// How often the assignment and the lease are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Frames that may wait in the connection.
const FRAMES_AHEAD: usize = 4;

/// The node that gets the copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) address: String,
    pub(super) epoch: u64,
}

/// Why a connection ended.
enum Ended {
    /// It is to be made again, perhaps to another node.
    Broken,
    /// The other node has no room.
    Refused,
}

pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        if let Some(target) = shared.target() {
            let ended = copy_to(&shared, &target).await;
            shared.link.is_connected.store(false, Ordering::Relaxed);
            shared.link.changes.fetch_add(1, Ordering::SeqCst);
            if matches!(ended, Ended::Refused) {
                tracing::warn!(node = target.name, "the node that has this node's copies has no room for more");
                shared.link.refuses.store(true, Ordering::Relaxed);
                shared.avoid(target.id);
                // Another node may get the copies meanwhile.
                let _ = tokio::time::timeout(REFUSED_PAUSE, until_replaced(&shared, &target)).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Shared {
    /// The node to copy to now. Without the lease none: messages that were copied would have to wait for it. While this
    /// node hands its messages over, it goes on.
    fn target(&self) -> Option<Target> {
        let view = self.deps.raft.current_view();
        let assignment = view.state.shadow_assignment(self.node_id())?;
        let member = &view.state.members.get(&assignment.shadow?)?.value;
        let is_current = assignment.epoch == self.deps.spool.copies().epoch() && assignment.spool_id == self.spool_id;
        let is_confirmed = self.deps.raft.state_age().confirmed_ago < DELIVERY_LEASE;
        let may_copy = self.deps.lease.is_valid() || self.is_resigned(&view.state) && is_confirmed;
        (is_current && may_copy).then(|| Target {
            id: member.id,
            name: member.name.clone(),
            address: member.rpc_address.clone(),
            epoch: assignment.epoch,
        })
    }

    /// Whether older copies may exist elsewhere, so that the shadow must note what is finished: on former shadows, and
    /// on the nodes whose messages this one takes over.
    fn has_other_copies(&self) -> bool {
        let view = self.deps.raft.current_view();
        let assignment = view.state.shadow_assignment(self.node_id());
        assignment.is_some_and(|found| !found.former_shadows.is_empty())
            || view.state.takeovers().any(|(_, takeover)| takeover.successor == self.node_id())
    }

    /// A client of a member on a connection of its own.
    pub(super) fn client(&self, address: &str, name: &str) -> ShadowClient<Channel> {
        ShadowClient::new(self.deps.dialer.own_channel(address, name))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

async fn connect(
    client: &mut ShadowClient<Channel>,
    first: pb::ShadowFrame,
) -> Option<(mpsc::Sender<pb::ShadowFrame>, Streaming<pb::ShadowFrameReply>)> {
    let (frames, outgoing) = mpsc::channel(FRAMES_AHEAD);
    frames.send(first).await.ok()?;
    let mut replies = client.replicate(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
    replies.message().await.ok()??;
    Some((frames, replies))
}

/// Copies to `target` until the connection breaks or another node is the shadow.
async fn copy_to(shared: &Arc<Shared>, target: &Target) -> Ended {
    let mut client = shared.client(&target.address, &target.name);
    let first = pb::ShadowFrame { primary: shared.node_id(), epoch: target.epoch, ..Default::default() };
    let connected = tokio::time::timeout(CONNECT_MAX, connect(&mut client, first)).await;
    let Ok(Some((frames, replies))) = connected else {
        shared.avoid(target.id);
        return Ended::Broken;
    };
    let Ok(Some(link)) = shared.deps.spool.copies().open_link(target.epoch).await else { return Ended::Broken };
    shared.link.answered_ms.store(uptime_ms(), Ordering::Relaxed);
    shared.link.is_connected.store(true, Ordering::Relaxed);
    shared.link.refuses.store(false, Ordering::Relaxed);
    shared.avoided.lock().unwrap_or_else(PoisonError::into_inner).remove(&target.id);
    tracing::info!(node = target.name, "messages are copied to another node");
    let ended = tokio::select! {
        ended = exchange(shared, target, &link, frames, replies) => ended,
        () = compare::run(shared, target, &link, client) => Ended::Broken,
        () = until_replaced(shared, target) => Ended::Broken,
    };
    if !shared.scope.is_ended() {
        tracing::info!(node = target.name, "messages are not copied to this node any more");
    }
    ended
}

/// Sends frames and reads what the other node has stored.
async fn exchange(
    shared: &Shared,
    target: &Target,
    link: &CopyLink,
    frames: mpsc::Sender<pb::ShadowFrame>,
    mut replies: Streaming<pb::ShadowFrameReply>,
) -> Ended {
    let send = async {
        while let Some(frame) = link.next().await {
            let frame = wire::frame(shared.node_id(), target.epoch, shared.has_other_copies(), frame);
            if frames.send(frame).await.is_err() {
                return;
            }
        }
    };
    let receive = async {
        while let Ok(Some(reply)) = replies.message().await {
            if reply.no_room {
                return Ended::Refused;
            }
            shared.link.answered_ms.store(uptime_ms(), Ordering::Relaxed);
            link.confirm(reply.stored_up_to);
        }
        Ended::Broken
    };
    tokio::select! {
        () = send => Ended::Broken,
        ended = receive => ended,
    }
}

/// Returns when another node is to have the copies, or the lease has ended.
async fn until_replaced(shared: &Shared, target: &Target) {
    while shared.target().as_ref() == Some(target) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
