//! The side that stores copies, and gives messages to the node that takes them over. It stores copies only while its
//! own state names this node as the shadow of the caller in that epoch: after a takeover the lost node cannot add any.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::shadow::assignment_digest;
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::shadow_server::{Shadow, ShadowServer};
use posthouse_runtime::system::small_in_simulation;
use posthouse_runtime::tick::tick;
use posthouse_runtime::wake::when_woken;
use posthouse_storage::spool::{CopyOwner, FrameStream, MessageId, SpoolError};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::recent_ends::RecentEnds;
use super::wire::{self, MESSAGE_BYTES_MAX};
use super::{Shadows, Shared};
use crate::member_calls::{Admitting, calling_member};

/// How long the state may need to arrive that names this node.
const STATE_WAIT: Duration = Duration::from_secs(3);
/// Time limit for the first frame of a call.
const FIRST_FRAME_WAIT: Duration = Duration::from_secs(5);
/// How often a connection without frames checks whether the disk has failed.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A disk gets no more copies or questions while one write has not returned for so long.
const HANG_MAX: Duration = Duration::from_secs(3);
/// Frames that are being stored at a time. One write may store all of them.
const FRAMES_AT_ONCE: usize = 32;
/// Copies listed on a page.
const PAGE_ENTRIES: usize = small_in_simulation(10_000, 8);
/// Messages in one question at most.
const ASKED_MAX: usize = 10_000;
/// Parts of messages that are read ahead of a slow receiver.
const PARTS_AHEAD: usize = 8;

/// The service for other members.
pub struct ShadowService {
    shared: Arc<Shared>,
}

impl Shadows {
    #[must_use]
    pub fn server(&self) -> Admitting<ShadowServer<ShadowService>> {
        let server = ShadowServer::new(ShadowService { shared: Arc::clone(&self.shared) })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        self.shared.deps.raft.calls().admitting(server)
    }
}

fn is_shadow_of(state: &ClusterState, node_id: u64, owner: CopyOwner) -> bool {
    let assignment = state.shadow_assignment(owner.node_id);
    assignment.is_some_and(|found| found.epoch == owner.epoch && found.shadow == Some(node_id))
}

fn failed(error: &SpoolError) -> Status {
    Status::unavailable(error.to_string())
}

impl ShadowService {
    /// The id of the calling member.
    fn admit<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        Ok(calling_member(request, &self.shared.deps.raft.current_view().state)?.id)
    }

    /// Refuses while the disk hangs: each call would hold a thread.
    fn check_hang(&self) -> Result<(), Status> {
        if self.shared.deps.spool.hangs_for() < HANG_MAX { Ok(()) } else { Err(Status::unavailable("the disk hangs")) }
    }

    /// Refuses while the disk hangs or has failed, so that the caller chooses another node for its copies.
    fn check_disk(&self) -> Result<(), Status> {
        self.check_hang()?;
        self.shared.deps.spool.failing().map_or(Ok(()), |reason| Err(Status::unavailable(reason)))
    }

    /// Waits until the state here names this node as the shadow.
    async fn await_assignment(&self, owner: CopyOwner) -> Result<(), Status> {
        let mut views = self.shared.deps.raft.view();
        let id = self.shared.node_id();
        let named = views.wait_for(|view| is_shadow_of(&view.state, id, owner));
        match tokio::time::timeout(STATE_WAIT, named).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Status::failed_precondition("this node is not the shadow of the caller")),
        }
    }

    /// Whether the caller may have these copies: its own, or those of a node that it takes over.
    fn may_list(&self, caller: u64, request: &pb::ListCopiesRequest) -> bool {
        let view = self.shared.deps.raft.current_view();
        let (state, id) = (&view.state, self.shared.node_id());
        if request.primary == id && self.shared.deps.spool.is_failing() {
            // The Raft log may be on the same disk, and not tell of the takeover. Members only ask for what they take
            // over.
            let next = request.epoch.saturating_add(1);
            self.shared.asked_before.fetch_max(next, Ordering::SeqCst);
            return self.shared.has_given_up(next);
        }
        let owner = CopyOwner { node_id: request.primary, epoch: request.epoch };
        if caller == request.primary && is_shadow_of(state, id, owner) {
            return true;
        }
        // After several takeovers, the successor may be the primary itself.
        let is_successor = state.takeovers().any(|(primary, takeover)| {
            primary == request.primary && takeover.epoch == request.epoch && takeover.successor == caller
        });
        // This node first ends the deliveries of the messages that it has lost.
        is_successor && (request.primary != id || self.shared.has_given_up(state.epoch_of(id)))
    }
}

#[tonic::async_trait]
impl Shadow for ShadowService {
    type ReplicateStream = ReceiverStream<Result<pb::ShadowFrameReply, Status>>;
    type FetchCopiesStream = ReceiverStream<Result<pb::CopyPart, Status>>;

    async fn replicate(
        &self,
        request: Request<Streaming<pb::ShadowFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let caller = self.admit(&request)?;
        self.check_disk()?;
        let mut frames = request.into_inner();
        let first = tokio::time::timeout(FIRST_FRAME_WAIT, frames.message()).await;
        let Ok(Ok(Some(first))) = first else { return Err(Status::invalid_argument("no first frame")) };
        let owner = CopyOwner { node_id: first.primary, epoch: first.epoch };
        if owner.node_id != caller {
            return Err(Status::permission_denied("these are messages of another node"));
        }
        self.await_assignment(owner).await?;
        self.shared.deps.spool.copies().fence(assignment_digest(&self.shared.deps.raft.current_view().state)).await;
        let (replies, outgoing) = mpsc::channel(FRAMES_AT_ONCE);
        let _ = replies.send(Ok(pb::ShadowFrameReply { process: self.shared.process, ..Default::default() })).await;
        // Frames of an earlier connection must not arrive after those of this one.
        let number = self.shared.begin_receiving(owner.node_id);
        let shared = Arc::clone(&self.shared);
        self.shared.scope.spawn_until_ended(async move { store(&shared, (owner, number), frames, replies).await });
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }

    async fn list_copies(
        &self,
        request: Request<pb::ListCopiesRequest>,
    ) -> Result<Response<pb::ListCopiesReply>, Status> {
        let caller = self.admit(&request)?;
        let request = request.into_inner();
        self.check_hang()?;
        if !self.may_list(caller, &request) {
            return Ok(Response::new(pb::ListCopiesReply::default()));
        }
        let pb::ListCopiesRequest { primary, epoch, after } = request;
        let (owner, after) = (CopyOwner { node_id: primary, epoch }, MessageId(after));
        let spool = &self.shared.deps.spool;
        spool.copies().fence(assignment_digest(&self.shared.deps.raft.current_view().state)).await;
        let found = spool.copies().list(owner, after, PAGE_ENTRIES).await;
        let (mut entries, next) = found.map_err(|error| failed(&error))?;
        // A primary sends again what is not listed, and a successor does not wait for it.
        let flawed = spool.copies().flawed();
        entries.retain(|entry| flawed.binary_search(&entry.id).is_err());
        Ok(Response::new(pb::ListCopiesReply {
            is_ready: true,
            entries: entries.iter().map(wire::entry).collect(),
            next: next.map(|id| id.0),
        }))
    }

    async fn find_messages(
        &self,
        request: Request<pb::FindMessagesRequest>,
    ) -> Result<Response<pb::FindMessagesReply>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        if request.ids.is_empty() && !request.reads_back {
            // The caller looks for a node for its copies.
            self.check_disk()?;
        }
        self.check_hang()?;
        if request.ids.len() > ASKED_MAX {
            return Err(Status::invalid_argument("too many messages"));
        }
        self.shared.answer(request).await.map(Response::new).map_err(|error| failed(&error))
    }

    async fn fetch_copies(
        &self,
        request: Request<pb::FetchCopiesRequest>,
    ) -> Result<Response<Self::FetchCopiesStream>, Status> {
        self.admit(&request)?;
        let pb::FetchCopiesRequest { primary, entries } = request.into_inner();
        if entries.len() > ASKED_MAX {
            return Err(Status::invalid_argument("too many messages"));
        }
        let (parts, outgoing) = mpsc::channel(PARTS_AHEAD);
        let spool = self.shared.deps.spool.clone();
        self.shared.scope.spawn_until_ended(async move {
            for entry in &entries {
                let owner = (primary != 0).then_some(CopyOwner { node_id: primary, epoch: entry.epoch });
                let send = |part| {
                    let parts = parts.clone();
                    async move { parts.send(Ok(wire::part(part))).await.is_ok() }
                };
                match spool.copies().read(MessageId(entry.id), owner, send).await {
                    Ok(true) => {}
                    Ok(false) => return,
                    // The others can be read.
                    Err(error) => tracing::error!(message.id = %MessageId(entry.id), %error, "a copy cannot be read"),
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }
}

type Stored = oneshot::Receiver<Result<(), SpoolError>>;

/// Stores frames, several at a time, and confirms them in order.
async fn store(
    shared: &Shared,
    (owner, connection): (CopyOwner, u64),
    mut frames: Streaming<pb::ShadowFrame>,
    replies: mpsc::Sender<Result<pb::ShadowFrameReply, Status>>,
) {
    let (pending, mut stored) = mpsc::channel::<(u64, Stored)>(FRAMES_AT_ONCE);
    let (id, mut stream) = (shared.node_id(), FrameStream::new(owner));
    let receive = async move {
        let mut recent_ends = RecentEnds::new(&shared.deps.spool);
        while let Ok(Some(frame)) = frames.message().await {
            let is_newest = shared.is_receiving(owner.node_id, connection);
            if !is_newest || !is_shadow_of(&shared.deps.raft.current_view().state, id, owner) {
                return;
            }
            let (number, frame) = (frame.number, wire::read_frame(frame));
            recent_ends.add(&frame.finished);
            // All of it: an end must not be stored without the report that takes its place.
            let is_refused = frame.has_new() && !shared.deps.spool.copies().has_room();
            let answer = match is_refused {
                true => Err(SpoolError::NoRoom),
                false => shared.deps.spool.copies().store_frame(&mut stream, frame).await,
            };
            let answer = answer.unwrap_or_else(|error| {
                let (done, answer) = oneshot::channel();
                drop(done.send(Err(error)));
                answer
            });
            if pending.send((number, answer)).await.is_err() {
                return;
            }
            if is_refused {
                // Later frames need this one. The reply ends the connection.
                return std::future::pending().await;
            }
        }
    };
    let confirm = async {
        while let Some((number, answer)) = stored.recv().await {
            let reply = match answer.await {
                Ok(Ok(())) => pb::ShadowFrameReply { stored_up_to: number, ..Default::default() },
                Ok(Err(error)) if error.is_disk_full() => pb::ShadowFrameReply { no_room: true, ..Default::default() },
                Ok(Err(_)) | Err(_) => return,
            };
            let is_last = reply.no_room;
            if replies.send(Ok(reply)).await.is_err() || is_last {
                return;
            }
        }
    };
    let name_large_clients = async {
        let mut named = shared.large_clients.subscribe();
        if !named.borrow().is_empty() {
            named.mark_changed();
        }
        while named.changed().await.is_ok() {
            let large_clients = Some(pb::LargeClients { clients: named.borrow_and_update().clone() });
            if replies.send(Ok(pb::ShadowFrameReply { large_clients, ..Default::default() })).await.is_err() {
                return;
            }
        }
    };
    // Also while no frame comes: the copies that are here already need another disk.
    let until_failed = async {
        while !shared.deps.spool.is_failing()
            && shared.deps.spool.hangs_for() < HANG_MAX
            && shared.is_receiving(owner.node_id, connection)
            && is_shadow_of(&shared.deps.raft.current_view().state, id, owner)
        {
            tick(DISK_CHECK_INTERVAL).await;
        }
    };
    let (until_failed, name_large_clients) = (pin!(until_failed), pin!(name_large_clients));
    let (receive, confirm) = (pin!(receive), pin!(confirm));
    tokio::select! {
        () = when_woken(until_failed) => {}
        () = when_woken(receive) => {}
        () = when_woken(confirm) => {}
        () = when_woken(name_large_clients) => {}
    }
}
