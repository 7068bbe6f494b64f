//! The server side of the `Peer` service. It trusts certificates, not messages: a call counts as coming from a member
//! only if the verified certificate has the name that the state (or the Raft membership) has for the member's id.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::error::RaftError as CoreError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use posthouse_policy::state::{Command, MemberService, StateView};
use posthouse_proto::v1::peer_server::{Peer, PeerServer};
use posthouse_proto::v1::{self as pb, snapshot_part::Part};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::client::{MESSAGE_BYTES_MAX, REMOVED_METADATA, REPLACED_METADATA, SNAPSHOT_DEADLINE};
use crate::member_calls::Admitting;
use crate::pki::{PeerIdentity, PeerInfo};
use crate::raft::codec::{self, CodecError};
use crate::raft::handle::RaftHandle;
use crate::raft::propose::{Announcement, COMMAND_BYTES_MAX, NOT_LEADER_METADATA, PROPOSE_DEADLINE, ProposeError};
use crate::raft::storage::snapshot_file::SNAPSHOT_BYTES_MAX;
use crate::raft::types::{Snapshot, SnapshotMeta};

/// The longest wait of `AwaitPublished`.
const AWAIT_MAX: Duration = Duration::from_secs(60);
/// Deadline for the next part of a snapshot.
const PART_DEADLINE: Duration = Duration::from_secs(10);
/// A node has only a few SMTP listeners.
const SERVICES_MAX: usize = 64;

/// Serves calls from other members.
#[derive(Clone, Debug)]
pub struct PeerService {
    handle: RaftHandle,
}

impl RaftHandle {
    /// The service for other members. Mount it once and immediately, because from now on this member calls elections if
    /// it finds no leader. The server must put a [`PeerInfo`] into the extensions of each request.
    #[must_use]
    pub fn peer_server(&self) -> Admitting<PeerServer<PeerService>> {
        self.enable_elections();
        let server = PeerServer::new(PeerService { handle: self.clone() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        self.calls().admitting(server)
    }
}

/// A calling node, by its certificate.
struct Caller {
    name: String,
    /// SHA-256 of its public key.
    key: String,
}

/// What a caller says about itself.
#[derive(Clone, Copy)]
struct Claim {
    from: u64,
    generation: Option<u64>,
}

impl Claim {
    /// Whether the caller was removed, or the cluster was rebuilt without it. The id alone does not show a rebuild: the
    /// caller may have joined after the last change that the survivor or the backup had.
    fn is_former(self, view: &StateView) -> bool {
        let generations = self.generation.zip(view.state.facts.as_ref());
        view.state.was_removed(self.from) || generations.is_some_and(|(claimed, facts)| claimed < facts.generation)
    }
}

fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    match request.extensions().get::<PeerInfo>() {
        Some(PeerInfo { identity: PeerIdentity::Node { name }, key, .. }) => {
            Ok(Caller { name: name.clone(), key: key.clone() })
        }
        Some(_) => Err(Status::permission_denied("only members may call this")),
        None => Err(Status::unauthenticated("no identity")),
    }
}

fn invalid(error: &CodecError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn missing(what: &'static str) -> Status {
    invalid(&CodecError::Missing(what))
}

/// Whether the calling node may act as the Raft member that it claims to be.
///
/// A node without any state accepts every node certificate of its cluster. An id greater than all known ones is
/// accepted too, because ids are never reused: otherwise a member that was away would reject a newer leader that could
/// bring it up to date. A former member is refused.
fn may_speak_as(view: &StateView, in_group: Option<&str>, claim: Claim, caller: &Caller) -> bool {
    match (view.state.members.get(&claim.from), in_group) {
        (Some(member), _) => member.value.name == caller.name && member.value.has_key(&caller.key),
        // It was removed and takes part until the group has changed.
        (None, Some(known)) => known == caller.name,
        (None, None) => !claim.is_former(view),
    }
}

impl PeerService {
    fn check_cluster(&self, cluster_id: &str) -> Result<(), Status> {
        if cluster_id == self.handle.inner.cluster_id {
            return Ok(());
        }
        Err(Status::permission_denied("this member belongs to another cluster"))
    }

    fn admit_raft<T>(&self, request: &Request<T>, claim: Claim, cluster_id: &str) -> Result<(), Status> {
        self.check_cluster(cluster_id)?;
        self.admit_as(&caller(request)?, claim)
    }

    fn admit_as(&self, caller: &Caller, claim: Claim) -> Result<(), Status> {
        let from = claim.from;
        let node = self.handle.node(from);
        let in_group = node.as_ref().map(|node| node.name.as_str());
        let view = self.handle.current_view();
        if may_speak_as(&view, in_group, claim, caller) {
            return Ok(());
        }
        tracing::debug!(caller.name, from, "refused a node that is not this member");
        Err(refusal(&view, claim, &caller.name))
    }

    /// The name of the calling member. Without any state, every node certificate is accepted.
    fn admit_member<T>(&self, request: &Request<T>, claim: Option<Claim>) -> Result<String, Status> {
        let caller = caller(request)?;
        let view = self.handle.current_view();
        if view.state.facts.is_none() || view.state.is_member(&caller.name, &caller.key) {
            return Ok(caller.name);
        }
        let Some(claim) = claim else { return Err(Status::permission_denied("not a member of this cluster")) };
        Err(refusal(&view, claim, &caller.name))
    }
}

/// Refuses a node that is not the member that it claims to be. A former member learns that it was removed.
fn refusal(view: &StateView, claim: Claim, name: &str) -> Status {
    if claim.from == 0 || !claim.is_former(view) {
        return Status::permission_denied("the certificate belongs to no member with this id");
    }
    let mut status = Status::permission_denied("this node was removed from the cluster");
    let generation = view.state.facts.as_ref().map_or(0, |facts| facts.generation);
    status.metadata_mut().insert(REMOVED_METADATA, MetadataValue::from(generation));
    if view.state.member_named(name).is_some() {
        status.metadata_mut().insert(REPLACED_METADATA, MetadataValue::from_static("1"));
    }
    status
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("raft has stopped: {error}"))
}

fn core_stopped(error: CoreError<u64>) -> Status {
    match error {
        CoreError::Fatal(error) => stopped(error),
        CoreError::APIError(never) => match never {},
    }
}

fn proposal_status(error: ProposeError) -> Status {
    match error {
        ProposeError::NoLeader => not_leader(),
        ProposeError::Timeout => Status::deadline_exceeded(error.to_string()),
        ProposeError::TooLarge { .. } | ProposeError::Level { .. } => Status::invalid_argument(error.to_string()),
        ProposeError::Refused(reason) => Status::permission_denied(reason),
        ProposeError::Stopped(_) | ProposeError::Fatal(_) => Status::internal(error.to_string()),
    }
}

/// The refusal "not the leader", marked so that the caller knows that nothing was proposed.
fn not_leader() -> Status {
    let mut status = Status::failed_precondition("this member does not lead");
    status.metadata_mut().insert(NOT_LEADER_METADATA, MetadataValue::from_static("1"));
    status
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn append_entries(
        &self,
        request: Request<pb::AppendEntriesRequest>,
    ) -> Result<Response<pb::AppendEntriesReply>, Status> {
        let &pb::AppendEntriesRequest { from, generation, ref cluster_id, .. } = request.get_ref();
        self.admit_raft(&request, Claim { from, generation }, cluster_id)?;
        let message = request.into_inner();
        self.handle.note_address(message.from, &message.address);
        let arrived_ms = uptime_ms();
        let ago_ms = message.confirmed_ms_ago.unwrap_or(0);
        let rpc = AppendEntriesRequest {
            vote: codec::vote(message.vote.as_ref().ok_or_else(|| missing("vote"))?),
            prev_log_id: message.prev.as_ref().map(codec::log_id),
            entries: message
                .entries
                .into_iter()
                .map(codec::entry)
                .collect::<Result<_, _>>()
                .map_err(|error| invalid(&error))?,
            leader_commit: message.leader_commit.as_ref().map(codec::log_id),
        };
        if !codec::is_sequence(&rpc.vote, rpc.prev_log_id, &rpc.entries) {
            return Err(Status::invalid_argument("the entries do not follow the previous entry"));
        }
        let committed = rpc.leader_commit.map(|id| id.index);
        let answer = self.handle.inner.raft.append_entries(rpc).await.map_err(core_stopped)?;
        let heartbeat_ms = u64::try_from(self.handle.heartbeat().as_millis()).unwrap_or(u64::MAX);
        let mut reply = pb::AppendEntriesReply { heartbeat_ms, ..Default::default() };
        let result = match answer {
            AppendEntriesResponse::Success => "success",
            AppendEntriesResponse::Conflict => "conflict",
            AppendEntriesResponse::PartialSuccess(log) => {
                reply.partial = log.as_ref().map(codec::log_ident);
                "partial"
            }
            AppendEntriesResponse::HigherVote(vote) => {
                reply.higher_vote = Some(codec::vote_ident(&vote));
                "higher_vote"
            }
        };
        if reply.higher_vote.is_none() {
            self.handle.on_leader_contact(committed, ago_ms, arrived_ms);
            self.handle.inner.peers.contacts().last_leader = Some((message.from, uptime_ms()));
        }
        reply.result = result.to_owned();
        Ok(Response::new(reply))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        let &pb::VoteRequest { from, generation, ref cluster_id, .. } = request.get_ref();
        self.admit_raft(&request, Claim { from, generation }, cluster_id)?;
        let message = request.into_inner();
        self.handle.note_address(message.from, &message.address);
        if !self.handle.may_vote_for(message.last_log.as_ref().map(codec::log_id)) {
            return Err(Status::unavailable(
                "this member has lost log entries and grants no vote until it has them again",
            ));
        }
        let rpc = VoteRequest {
            vote: codec::vote(message.vote.as_ref().ok_or_else(|| missing("vote"))?),
            last_log_id: message.last_log.as_ref().map(codec::log_id),
        };
        let answer = self.handle.vote(rpc).await.map_err(core_stopped)?;
        Ok(Response::new(pb::VoteReply {
            vote: Some(codec::vote_ident(&answer.vote)),
            granted: answer.vote_granted,
            last_log: answer.last_log_id.as_ref().map(codec::log_ident),
        }))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        let &pb::VoteRequest { from, generation, ref cluster_id, ref address, ref last_log, .. } = request.get_ref();
        self.admit_raft(&request, Claim { from, generation }, cluster_id)?;
        self.handle.note_address(from, address);
        let granted = self.handle.would_vote(last_log.as_ref().map(codec::log_id)).await.map_err(stopped)?;
        Ok(Response::new(pb::VoteReply { granted, ..Default::default() }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPart>>,
    ) -> Result<Response<pb::SnapshotReply>, Status> {
        let caller = caller(&request)?;
        let mut parts = request.into_inner();
        let received = tokio::time::timeout(SNAPSHOT_DEADLINE, self.receive_snapshot(&caller, &mut parts));
        let (vote, snapshot) =
            received.await.map_err(|_| Status::deadline_exceeded("the snapshot took too long"))??;
        let answer = self.handle.inner.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        self.handle.on_leader_contact(None, 0, uptime_ms());
        Ok(Response::new(pb::SnapshotReply { vote: Some(codec::vote_ident(&answer.vote)) }))
    }

    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Result<Response<pb::ProposeReply>, Status> {
        self.check_cluster(&request.get_ref().cluster_id)?;
        self.admit_member(&request, None)?;
        let pb::ProposeRequest { command, term, .. } = request.into_inner();
        if command.len() > COMMAND_BYTES_MAX {
            return Err(proposal_status(ProposeError::TooLarge { bytes: command.len() }));
        }
        // A command that does not decode would stop every member when it is applied.
        Command::decode(&command).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let deadline = Instant::now() + PROPOSE_DEADLINE;
        match self.handle.propose_here(command, term, deadline).await {
            None => Err(not_leader()),
            Some(Ok(committed)) => Ok(Response::new(pb::ProposeReply {
                outcome: committed.outcome.encode(),
                revision: committed.revision,
            })),
            Some(Err(error)) => Err(proposal_status(error)),
        }
    }

    async fn member_status(
        &self,
        request: Request<pb::MemberStatusRequest>,
    ) -> Result<Response<pb::MemberStatusReply>, Status> {
        let &pb::MemberStatusRequest { from, generation, ref address, ref process, ref disk } = request.get_ref();
        let inner = &self.handle.inner;
        let name = self.admit_member(&request, Some(Claim { from, generation }))?;
        if let Some(process) = process.as_ref().filter(|_| from == inner.node_id && name == inner.node_name) {
            let peer = request.extensions().get::<PeerInfo>();
            inner.clones.note_call(process, peer.map_or("", |peer| peer.from.as_str()));
        }
        let caller_address = self.handle.node(from).map(|node| inner.peers.address(from, &node)).unwrap_or_default();
        self.handle.note_address(from, address);
        disk.iter().for_each(|disk| self.handle.note_disk(from, disk));
        Ok(Response::new(pb::MemberStatusReply { caller_address, ..self.handle.member_status() }))
    }

    async fn await_published(
        &self,
        request: Request<pb::AwaitPublishedRequest>,
    ) -> Result<Response<pb::AwaitPublishedReply>, Status> {
        self.admit_member(&request, None)?;
        let pb::AwaitPublishedRequest { revision, timeout_ms } = request.into_inner();
        let timeout = Duration::from_millis(timeout_ms).min(AWAIT_MAX);
        let published = self.handle.await_published(revision, timeout).await;
        Ok(Response::new(pb::AwaitPublishedReply { published }))
    }

    async fn data_key(&self, request: Request<pb::DataKeyRequest>) -> Result<Response<pb::DataKeyReply>, Status> {
        // Here the state must list the node, even on a node that has no state yet.
        let Caller { name, key } = caller(&request)?;
        if !self.handle.current_view().state.is_member(&name, &key) {
            return Err(Status::permission_denied("not a member of this cluster according to this node's state"));
        }
        tracing::info!(node = %name, "sent the cluster's data key to a member");
        Ok(Response::new(pb::DataKeyReply { data_key: (self.handle.inner.data_key)() }))
    }

    async fn announce(&self, request: Request<pb::AnnounceRequest>) -> Result<Response<pb::AnnounceReply>, Status> {
        let name = self.admit_member(&request, None)?;
        let message = request.into_inner();
        if message.services.len() > SERVICES_MAX {
            return Err(Status::invalid_argument("too many services"));
        }
        let services = message.services.into_iter().map(member_service).collect::<Result<_, _>>()?;
        let announcement = Announcement {
            rpc_address: message.advertise,
            services,
            version: message.version,
            http_address: message.http_address,
        };
        self.handle.announce(&name, announcement).await.map_err(proposal_status)?;
        Ok(Response::new(pb::AnnounceReply {}))
    }

    async fn take_lead(&self, request: Request<pb::TakeLeadRequest>) -> Result<Response<pb::TakeLeadReply>, Status> {
        let &pb::TakeLeadRequest { from, ref cluster_id, term } = request.get_ref();
        self.admit_raft(&request, Claim { from, generation: None }, cluster_id)?;
        let status = self.handle.status();
        if (status.leader, status.term) != (Some(from), term) {
            return Err(Status::failed_precondition("the caller does not lead this member"));
        }
        if self.handle.inner.is_stopping.load(Ordering::Relaxed)
            || self.handle.must_catch_up()
            || self.handle.is_removed()
        {
            return Err(Status::failed_precondition("this member cannot lead now"));
        }
        self.handle.inner.raft.trigger().elect().await.map_err(stopped)?;
        Ok(Response::new(pb::TakeLeadReply {}))
    }
}

fn member_service(service: pb::ServiceAddress) -> Result<MemberService, Status> {
    let port = u16::try_from(service.port).map_err(|_| Status::invalid_argument("a port is above 65535"))?;
    Ok(MemberService { port, address: service.address, implicit_tls: service.implicit_tls })
}

impl PeerService {
    /// Receives a snapshot into a file and verifies it before openraft gets it: openraft treats one that cannot be
    /// installed as broken storage and stops.
    async fn receive_snapshot(
        &self,
        caller: &Caller,
        parts: &mut Streaming<pb::SnapshotPart>,
    ) -> Result<(crate::raft::types::Vote, Snapshot), Status> {
        let Ok(_permit) = self.handle.inner.incoming.try_acquire() else {
            return Err(Status::resource_exhausted("another snapshot is being received"));
        };
        let Some(Part::Header(header)) = next_part(parts).await? else {
            return Err(missing("snapshot header"));
        };
        self.check_cluster(&header.cluster_id)?;
        self.admit_as(caller, Claim { from: header.from, generation: header.generation })?;
        let vote = codec::vote(header.vote.as_ref().ok_or_else(|| missing("vote"))?);
        let meta = SnapshotMeta {
            last_log_id: header.last_log.as_ref().map(codec::log_id),
            last_membership: codec::stored_membership(header.membership_log.as_ref(), header.membership.as_ref()),
            snapshot_id: header.snapshot_id,
        };
        let mut data = self.handle.inner.raft.begin_receiving_snapshot().await.map_err(stopped)?;
        let mut offset = 0_u64;
        while let Some(part) = next_part(parts).await? {
            let Part::Chunk(chunk) = part else { return Err(missing("chunk")) };
            let next = offset.saturating_add(chunk.len() as u64);
            if next > SNAPSHOT_BYTES_MAX {
                return Err(Status::resource_exhausted("the snapshot is too large"));
            }
            let (written, file) = run_blocking(move || (data.put(offset, &chunk), data)).await;
            written.map_err(|error| Status::internal(format!("cannot write the snapshot: {error}")))?;
            (data, offset) = (file, next);
        }
        let (read, data) = run_blocking(move || (data.read(), data)).await;
        let contents = read.map_err(|error| Status::data_loss(error.to_string()))?;
        if contents.applied.last_log() != meta.last_log_id {
            return Err(Status::data_loss("the snapshot is not the one that its header names"));
        }
        Ok((vote, Snapshot { meta, snapshot: data }))
    }
}

async fn next_part(parts: &mut Streaming<pb::SnapshotPart>) -> Result<Option<Part>, Status> {
    let message = tokio::time::timeout(PART_DEADLINE, parts.message())
        .await
        .map_err(|_| Status::deadline_exceeded("the next part of the snapshot did not arrive in time"))??;
    match message {
        None => Ok(None),
        Some(pb::SnapshotPart { part: Some(part) }) => Ok(Some(part)),
        Some(pb::SnapshotPart { part: None }) => Err(missing("part")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_policy::state::{ClusterState, apply};

    use super::*;
    use crate::raft::fixtures::init_cluster;

    fn view_of_one_member() -> StateView {
        let mut state = ClusterState::default();
        apply(&mut state, &init_cluster("n1", "127.0.0.1:1"), 1);
        StateView::build(state, 1, None)
    }

    fn may(view: &StateView, in_group: Option<&str>, from: u64, name: &str) -> bool {
        let claim = Claim { from, generation: None };
        may_speak_as(view, in_group, claim, &Caller { name: name.to_owned(), key: "its key".to_owned() })
    }

    #[test]
    fn a_member_cannot_act_as_another() {
        let view = view_of_one_member();
        assert!(may(&view, None, 1, "n1"));
        assert!(!may(&view, None, 1, "n2"));
        assert!(!may(&view, Some("n2"), 1, "n2"), "the state outranks the Raft membership");
    }

    #[test]
    fn a_name_alone_does_not_make_a_member() {
        let mut view = view_of_one_member();
        let members = std::sync::Arc::make_mut(&mut view.state.members);
        members.get_mut(&1).unwrap().value.public_keys = vec!["another key".to_owned()];
        assert!(!may(&view, None, 1, "n1"));
    }

    #[test]
    fn new_ids_are_accepted_and_removed_ones_refused() {
        let view = view_of_one_member();
        assert!(may(&view, None, 2, "n2"), "given out after what we know");
        assert!(!may(&view, Some("n2"), 2, "n9"));
        assert!(!may(&view, None, 0, "n0"), "below the next id and not a member: gone");
    }

    #[test]
    fn only_an_earlier_generation_makes_a_new_id_a_former_member() {
        let mut view = view_of_one_member();
        std::sync::Arc::make_mut(view.state.facts.as_mut().unwrap()).generation = 1;
        let is_former = |generation| Claim { from: 9, generation }.is_former(&view);
        assert_eq!([Some(0), Some(1), Some(2), None].map(is_former), [true, false, false, false]);
    }

    #[test]
    fn a_node_without_state_accepts_any_member() {
        let view = StateView::build(ClusterState::default(), 0, None);
        assert!(may(&view, None, 3, "n3"));
    }
}
