//! The side whose messages are copied: keeps one connection to the shadow and sends the changes of the spool over it.
//! It reconciles both nodes after a new connection, when messages were accepted with one copy, and once a day.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use posthouse_policy::shadow::DELIVERY_LEASE;
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::shadow_client::ShadowClient;
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::tick::{TICK, tick, tick_or_change};
use posthouse_runtime::wake::when_woken;
use posthouse_storage::spool::{CopyLink, CopyOwner};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::peer::{CallError, Peer};
use super::{Complete, Shared, wire};
use crate::member_calls::MemberChannel;

/// Time for connecting, and for the first reply.
const CONNECT_MAX: Duration = Duration::from_secs(4);
/// Pause between two connections.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause before a node is tried again that had no room, or that large frames do not reach. It is long enough for
/// the node to count as silent.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// A larger frame does not fit into one packet.
const PACKET_BYTES: usize = 1500;
/// Connections in a row that must lose a large frame. A restart of the other node ends only one.
const LOSSES_MIN: u64 = 2;
/// Frames that may wait in the connection.
const FRAMES_AHEAD: usize = 4;
const RECONCILE_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The same after a comparison that has left something out.
const RECONCILE_AGAIN: Duration = Duration::from_secs(10);
/// How often it is checked whether there is a reason for the next comparison.
const REASON_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a comparison, as a multiple of its duration: on a slow link, new messages need the time.
const REST: u32 = 4;
const REST_MAX: Duration = Duration::from_secs(20);

/// The node that gets the copies.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    id: u64,
    name: String,
    address: String,
    epoch: u64,
}

/// Why a connection ended.
enum Ended {
    /// It is to be made again, perhaps to another node.
    Broken,
    /// The other node has no room.
    Refused,
}

/// Notices a link that loses large packets: each connection opens, and ends with its first large frame. A slow link
/// confirms some of them.
#[derive(Default)]
struct LargeFrames {
    /// The number of a large frame that is not confirmed; 0: none.
    awaited: AtomicU64,
    /// Connections to `node` that have ended with such a frame, since one was confirmed.
    losses: AtomicU64,
    node: u64,
}

impl LargeFrames {
    fn note_sent(&self, frame: &pb::ShadowFrame) {
        if self.awaited.load(Ordering::Relaxed) == 0 && frame.encoded_len() > PACKET_BYTES {
            self.awaited.store(frame.number, Ordering::Relaxed);
        }
    }

    fn note_stored(&self, up_to: u64) {
        if (1..=up_to).contains(&self.awaited.load(Ordering::Relaxed)) {
            self.awaited.store(0, Ordering::Relaxed);
            self.losses.store(0, Ordering::Relaxed);
        }
    }

    /// A connection to `node` has ended. Returns whether large frames do not reach it.
    fn note_end(&mut self, node: u64) -> bool {
        let is_lost = std::mem::take(self.awaited.get_mut()) != 0;
        let losses = self.losses.get_mut();
        if std::mem::replace(&mut self.node, node) != node {
            *losses = 0;
        }
        *losses += u64::from(is_lost);
        is_lost && *losses >= LOSSES_MIN
    }
}

pub(super) async fn run(shared: Arc<Shared>) {
    let mut views = shared.deps.raft.view();
    let mut large = LargeFrames::default();
    loop {
        shared.link.large_clients.lock().unwrap_or_else(PoisonError::into_inner).clear();
        if let Some(target) = shared.target() {
            let ended = copy_to(&shared, &target, &large).await;
            shared.link.is_connected.store(false, Ordering::Relaxed);
            shared.link.changes.fetch_add(1, Ordering::SeqCst);
            let (is_refused, is_lossy) = (matches!(ended, Ended::Refused), large.note_end(target.id));
            if is_refused {
                tracing::warn!(node = target.name, "the node that has this node's copies has no room for more");
                shared.link.refuses.store(true, Ordering::Relaxed);
            } else if is_lossy {
                tracing::warn!(node = target.name, "copies do not reach this node: the link may lose large packets");
            }
            if is_refused || is_lossy {
                shared.avoid(target.id);
                // Another node may get the copies meanwhile.
                let _ = tokio::time::timeout(REFUSED_PAUSE, until_replaced(&shared, &target)).await;
            }
            tokio::time::sleep(PAUSE).await;
        } else {
            tick_or_change(TICK, &mut views).await;
        }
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
}

/// Returns the connection, and the process at its other end.
async fn connect(
    client: &mut ShadowClient<MemberChannel>,
    first: pb::ShadowFrame,
) -> Option<(mpsc::Sender<pb::ShadowFrame>, Streaming<pb::ShadowFrameReply>, u64)> {
    let (frames, outgoing) = mpsc::channel(FRAMES_AHEAD);
    frames.send(first).await.ok()?;
    let mut replies = client.replicate(ReceiverStream::new(outgoing)).await.ok()?.into_inner();
    let process = replies.message().await.ok()??.process;
    Some((frames, replies, process))
}

/// Copies to `target` until the connection breaks or another node is the shadow.
async fn copy_to(shared: &Arc<Shared>, target: &Target, large: &LargeFrames) -> Ended {
    let Some(mut peer) = shared.peer(target.id) else { return Ended::Broken };
    let first = pb::ShadowFrame { primary: shared.node_id(), epoch: target.epoch, ..Default::default() };
    let connected = tokio::time::timeout(CONNECT_MAX, connect(&mut peer.client, first)).await;
    let Ok(Some((frames, replies, process))) = connected else {
        shared.avoid(target.id);
        return Ended::Broken;
    };
    let Ok(Some(link)) = shared.deps.spool.copies().open_link(target.epoch).await else { return Ended::Broken };
    shared.link.answered_ms.store(uptime_ms(), Ordering::Relaxed);
    shared.link.shadow_process.store(process, Ordering::SeqCst);
    shared.link.is_connected.store(true, Ordering::Relaxed);
    shared.link.refuses.store(false, Ordering::Relaxed);
    shared.avoided.lock().unwrap_or_else(PoisonError::into_inner).remove(&target.id);
    tracing::info!(node = target.name, "messages are copied to another node");
    let ended = tokio::select! {
        ended = exchange(shared, target, &link, large, frames, replies) => ended,
        Err(error) = when_woken(Box::pin(keep_reconciled(shared, target, &link, peer))) => {
            tracing::warn!(node = target.name, %error, "the copies of this node's messages could not be compared");
            Ended::Broken
        }
        () = when_woken(Box::pin(until_replaced(shared, target))) => Ended::Broken,
    };
    if !shared.scope.is_ended() {
        tracing::info!(node = target.name, "messages are not copied to this node any more");
    }
    ended
}

/// Reconciles again and again, as long as the connection lasts.
async fn keep_reconciled(shared: &Shared, target: &Target, link: &CopyLink, mut peer: Peer) -> Result<(), CallError> {
    let (spool, shadow, epoch) = (&shared.deps.spool, target.id, target.epoch);
    let reasons = || (shared.link.changes.load(Ordering::SeqCst), spool.copies().gaps(), spool.stats().quarantined);
    while link.is_open() {
        // What comes during the comparison counts for the next one.
        let (known @ (changes, gaps, _), began) = (reasons(), Instant::now());
        // Clients wait for these.
        shared.send(&[]).await?;
        let is_everything = shared.reconcile(&mut peer, CopyOwner { node_id: shared.node_id(), epoch }, epoch).await?;
        if is_everything && link.is_open() {
            *shared.link.complete.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Complete { changes, gaps, shadow, epoch });
        }
        let (rest, ended) = ((began.elapsed() * REST).min(REST_MAX), Instant::now());
        let interval = if is_everything { RECONCILE_INTERVAL } else { RECONCILE_AGAIN };
        loop {
            shared.send(&[]).await?;
            let now = reasons();
            let is_due = now.0 != changes || now != known && ended.elapsed() >= rest || ended.elapsed() >= interval;
            if is_due && !spool.copies().are_behind() {
                break;
            }
            tokio::select! {
                biased;
                () = shared.compare_again.notified() => {}
                () = tick(REASON_INTERVAL) => {}
            }
        }
    }
    Ok(())
}

/// Sends frames and reads what the other node has stored.
async fn exchange(
    shared: &Shared,
    target: &Target,
    link: &CopyLink,
    large: &LargeFrames,
    frames: mpsc::Sender<pb::ShadowFrame>,
    mut replies: Streaming<pb::ShadowFrameReply>,
) -> Ended {
    let send = async {
        while let Some(frame) = link.next().await {
            let frame = wire::frame(shared.node_id(), target.epoch, frame);
            large.note_sent(&frame);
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
            if let Some(pb::LargeClients { clients }) = reply.large_clients {
                *shared.link.large_clients.lock().unwrap_or_else(PoisonError::into_inner) = clients;
                continue;
            }
            shared.link.answered_ms.store(uptime_ms(), Ordering::Relaxed);
            large.note_stored(reply.stored_up_to);
            link.confirm(reply.stored_up_to);
        }
        Ended::Broken
    };
    let (send, receive) = (pin!(send), pin!(receive));
    tokio::select! {
        () = when_woken(send) => Ended::Broken,
        ended = when_woken(receive) => ended,
    }
}

/// Returns when another node is to have the copies, or the lease has ended.
async fn until_replaced(shared: &Shared, target: &Target) {
    let mut views = shared.deps.raft.view();
    while shared.target().as_ref() == Some(target) {
        tick_or_change(TICK, &mut views).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict after each connection. `L` and `s` are a large and a small frame, and `+` confirms what was sent.
    fn verdicts(connections: &[(u64, &str)]) -> Vec<bool> {
        let mut large = LargeFrames::default();
        let verdict = |&(node, steps): &(u64, &str)| {
            for (number, step) in (1..).zip(steps.chars()) {
                let chunks = vec![pb::CopiedChunk { bytes: vec![0; 3000].into(), ..Default::default() }];
                match step {
                    'L' => large.note_sent(&pb::ShadowFrame { number, chunks, ..Default::default() }),
                    's' => large.note_sent(&pb::ShadowFrame { number, ..Default::default() }),
                    _ => large.note_stored(number),
                }
            }
            large.note_end(node)
        };
        connections.iter().map(verdict).collect()
    }

    #[test]
    fn only_a_link_that_confirms_no_large_frame_is_given_up() {
        assert_eq!(verdicts(&[(2, "L+L"), (2, "s+L"), (2, "")]), [false, true, false]);
        assert_eq!(verdicts(&[(2, "L+L"), (2, "L+L"), (2, "L+L")]), [false; 3], "a slow link");
        assert_eq!(verdicts(&[(2, "s"), (2, "s"), (2, "L"), (3, "L")]), [false; 4]);
    }
}
