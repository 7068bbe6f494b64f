//! The client side of the `Peer` service, with which members call each other. Every call has a deadline.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use openraft::error::{
    Fatal as CoreFatal, NetworkError, RPCError, RaftError as CoreError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{OptionalSend, Snapshot};
use posthouse_policy::state::StateView;
use posthouse_proto::v1::peer_client::PeerClient;
use posthouse_proto::v1::{self as pb, snapshot_part::Part};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::contacts::{Contacts, Removal};
use super::round_trips::RoundTrips;
use crate::member_calls::{MemberCalls, MemberChannel};
use crate::raft::codec;
use crate::raft::handle::RaftOptions;
use crate::raft::staleness::StateStaleness;
use crate::raft::types::{LogId, RaftNode, TypeConfig, Vote};
use crate::tls::Dialer;

/// Largest message between members: a replication message has about 1 MiB, or a single command.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Metadata key of the refusal "you were removed", with the generation of the answering member's cluster.
pub(crate) const REMOVED_METADATA: &str = "posthouse-removed";
/// Metadata key beside it if a newer member has the caller's name.
pub(crate) const REPLACED_METADATA: &str = "posthouse-replaced";
/// Deadline for a whole snapshot.
pub(crate) const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(120);

/// Opens channels to members. Tests dial in plaintext.
pub trait Dial: Send + Sync + 'static {
    /// A channel to the member `node` at `address` (`host:port`). It connects on first use and reconnects when needed,
    /// detects dead connections by keep-alive, and verifies the member's certificate. It is requested for every
    /// election, so the same address and name should share one channel.
    fn channel(&self, address: &str, node: &str) -> Channel;
}

impl Dial for Dialer {
    fn channel(&self, address: &str, node: &str) -> Channel {
        Self::channel(self, address, node)
    }
}

/// Calls the other members.
#[derive(Clone)]
pub(crate) struct Peers {
    dialer: Arc<dyn Dial>,
    pub(in crate::raft) calls: MemberCalls,
    node_id: u64,
    cluster_id: Arc<str>,
    /// Pause after a failed connection. It must be shorter than an election timeout: openraft sends no heartbeats
    /// during it, and a member that has just returned would call an election.
    backoff: Duration,
    /// The age of this member's state, which a leader sends with every replication message.
    staleness: Arc<Mutex<StateStaleness>>,
    /// This member's own address.
    address: Arc<str>,
    seed_addresses: Arc<[String]>,
    contacts: Arc<Mutex<Contacts>>,
    round_trips: Arc<Mutex<RoundTrips>>,
    /// The interval of heartbeats that each member has last asked for.
    needed_heartbeats: watch::Sender<BTreeMap<u64, Duration>>,
    view: watch::Receiver<Arc<StateView>>,
}

impl Peers {
    pub(crate) fn new(options: &RaftOptions, calls: MemberCalls, view: watch::Receiver<Arc<StateView>>) -> Self {
        let backoff = options.times.heartbeat;
        Self {
            dialer: Arc::clone(&options.dialer),
            calls,
            node_id: options.node_id,
            cluster_id: options.cluster_id.as_str().into(),
            backoff,
            staleness: Arc::new(Mutex::new(StateStaleness::new(backoff, uptime_ms()))),
            address: options.address.as_str().into(),
            seed_addresses: options.seed_addresses.iter().filter(|seed| **seed != options.address).cloned().collect(),
            contacts: Arc::default(),
            round_trips: Arc::default(),
            needed_heartbeats: watch::Sender::default(),
            view,
        }
    }

    /// How often this member's cluster was rebuilt; `None` until it has a state.
    pub(in crate::raft) fn generation(&self) -> Option<u64> {
        self.view.borrow().state.facts.as_ref().map(|facts| facts.generation)
    }

    pub(super) fn dialer(&self) -> &dyn Dial {
        &*self.dialer
    }

    pub(in crate::raft) fn own_address(&self) -> &str {
        &self.address
    }

    pub(in crate::raft) fn seed_addresses(&self) -> &[String] {
        &self.seed_addresses
    }

    pub(in crate::raft) fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::raft) fn round_trips(&self) -> MutexGuard<'_, RoundTrips> {
        self.round_trips.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::raft) fn needed_heartbeats(&self) -> watch::Receiver<BTreeMap<u64, Duration>> {
        self.needed_heartbeats.subscribe()
    }

    fn note_needed_heartbeat(&self, id: u64, heartbeat_ms: u64) {
        let needed = Duration::from_millis(heartbeat_ms);
        self.needed_heartbeats.send_if_modified(|all| all.insert(id, needed) != Some(needed));
    }

    /// The address at which to call a member.
    pub(in crate::raft) fn address(&self, id: u64, node: &RaftNode) -> String {
        self.contacts().address(id, &node.address).to_owned()
    }

    /// Reads from a refusal whether the node at the address of member `id` considers this member removed.
    fn read_refusal(&self, id: Option<u64>, status: &Status) {
        let generation = status.metadata().get(REMOVED_METADATA).and_then(|text| text.to_str().ok()?.parse().ok());
        if let Some(generation) = generation {
            let is_replaced = status.metadata().contains_key(REPLACED_METADATA);
            self.contacts().report_removal(id, Removal { generation, is_replaced });
        }
    }

    pub(in crate::raft) fn staleness(&self) -> MutexGuard<'_, StateStaleness> {
        self.staleness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self, id: u64, node: &RaftNode) -> PeerClient<MemberChannel> {
        self.client_at(Some(id), &self.address(id, node), &node.name)
    }

    /// A client of the member `name` at `address`, or of any member without an id and a name.
    fn client_at(&self, id: Option<u64>, address: &str, name: &str) -> PeerClient<MemberChannel> {
        PeerClient::new(self.calls.channel(self.dialer.channel(address, name), id))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// The term in which the member leads, if it answers that it does.
    pub(crate) async fn leads_in(&self, node: &RaftNode, id: u64, timeout: Duration) -> Option<u64> {
        let reply = self
            .status_of(self.client(id, node), timeout)
            .await
            .inspect_err(|status| self.read_refusal(Some(id), status));
        let reply = reply.ok()?;
        // A stopping member still reports itself as leader, but another `raft_state`.
        let leads = reply.id == id && reply.leader == Some(id) && reply.raft_state == "leader";
        if leads { reply.leads_in } else { None }
    }

    async fn status_of(
        &self,
        mut client: PeerClient<MemberChannel>,
        timeout: Duration,
    ) -> Result<pb::MemberStatusReply, Status> {
        let request = pb::MemberStatusRequest {
            from: self.node_id,
            address: self.address.to_string(),
            generation: self.generation(),
            ..Default::default()
        };
        with_deadline(timeout, client.member_status(with_timeout(request, timeout))).await
    }

    /// Asks the member `id` for its status.
    pub(in crate::raft) async fn member_status(
        &self,
        id: Option<u64>,
        address: &str,
        name: &str,
        timeout: Duration,
    ) -> Option<pb::MemberStatusReply> {
        let mut failure = match self.status_of(self.client_at(id, address, name), timeout).await {
            Ok(reply) => return Some(reply),
            Err(failure) => failure,
        };
        // The member may have been replaced, by a node with a key or name that the state here does not have.
        if !name.is_empty() && was_not_sent(&failure) {
            failure = self.status_of(self.client_at(None, address, ""), timeout).await.err()?;
        }
        self.read_refusal(id, &failure);
        None
    }

    fn vote_request(&self, last_log: Option<LogId>) -> pb::VoteRequest {
        pb::VoteRequest {
            from: self.node_id,
            vote: None,
            last_log: last_log.as_ref().map(codec::log_ident),
            cluster_id: self.cluster_id.to_string(),
            address: self.address.to_string(),
            generation: self.generation(),
        }
    }

    /// Whether a member would vote for this member, whose log ends with `last_log`.
    pub(in crate::raft) async fn pre_vote(
        &self,
        (id, node): (u64, &RaftNode),
        last_log: Option<LogId>,
        timeout: Duration,
    ) -> bool {
        let mut client = self.client(id, node);
        let sent_at = Instant::now();
        let answer = with_deadline(timeout, client.pre_vote(with_timeout(self.vote_request(last_log), timeout))).await;
        match answer {
            Ok(reply) => {
                self.round_trips().note(id, sent_at, Instant::now());
                reply.granted
            }
            Err(status) => {
                self.read_refusal(Some(id), &status);
                false
            }
        }
    }

    /// Asks a member to call an election, because this leader of `term` stops. False if it does not.
    pub(in crate::raft) async fn ask_to_lead(
        &self,
        (id, node): (u64, &RaftNode),
        term: u64,
        timeout: Duration,
    ) -> bool {
        let message = pb::TakeLeadRequest { from: self.node_id, cluster_id: self.cluster_id.to_string(), term };
        let mut client = self.client(id, node);
        with_deadline(timeout, client.take_lead(with_timeout(message, timeout))).await.is_ok()
    }

    /// Proposes a command to the leader, for this term only.
    pub(crate) async fn propose(
        &self,
        (id, leader): (u64, &RaftNode),
        command: Vec<u8>,
        term: u64,
        timeout: Duration,
    ) -> Result<pb::ProposeReply, Status> {
        let message = pb::ProposeRequest { command, cluster_id: self.cluster_id.to_string(), term: Some(term) };
        let mut client = self.client(id, leader);
        with_deadline(timeout, client.propose(with_timeout(message, timeout))).await
    }
}

/// The receiver gets the deadline too, so that it also stops waiting.
fn with_timeout<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

async fn with_deadline<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(timeout, call).await {
        Ok(answer) => Ok(answer?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("no answer in time")),
    }
}

/// Whether a call certainly did not leave this machine because there was no connection.
pub(crate) fn was_not_sent(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Calls one member for openraft.
pub(crate) struct PeerNetwork {
    peers: Peers,
    id: u64,
    node: RaftNode,
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> PeerNetwork {
        PeerNetwork { peers: self.clone(), id: target, node: node.clone() }
    }
}

impl PeerNetwork {
    fn client(&self) -> PeerClient<MemberChannel> {
        self.peers.client(self.id, &self.node)
    }

    fn call_error(&self, status: &Status) -> CallError {
        self.peers.read_refusal(Some(self.id), status);
        call_error(status)
    }
}

type CallError = RPCError<u64, RaftNode, CoreError<u64>>;

fn call_error(status: &Status) -> CallError {
    match status.code() {
        tonic::Code::DeadlineExceeded => RPCError::Network(NetworkError::new(status)),
        _ => RPCError::Unreachable(Unreachable::new(status)),
    }
}

fn invalid_reply(what: &'static str) -> CallError {
    RPCError::Unreachable(Unreachable::new(&codec::CodecError::Missing(what)))
}

impl RaftNetwork<TypeConfig> for PeerNetwork {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let confirmed_ago = self.peers.staleness().confirmed_ago(uptime_ms());
        let confirmed_ms_ago = u64::try_from(confirmed_ago.as_millis()).unwrap_or(u64::MAX);
        let message = pb::AppendEntriesRequest {
            from: self.peers.node_id,
            vote: Some(codec::vote_ident(&rpc.vote)),
            prev: rpc.prev_log_id.as_ref().map(codec::log_ident),
            entries: rpc.entries.iter().map(codec::log_entry).collect(),
            leader_commit: rpc.leader_commit.as_ref().map(codec::log_ident),
            cluster_id: self.peers.cluster_id.to_string(),
            confirmed_ms_ago: Some(confirmed_ms_ago),
            address: self.peers.address.to_string(),
            generation: self.peers.generation(),
        };
        let timeout = option.hard_ttl();
        let mut client = self.client();
        let sent_at = Instant::now();
        let reply = with_deadline(timeout, client.append_entries(with_timeout(message, timeout)))
            .await
            .map_err(|status| self.call_error(&status))?;
        self.peers.contacts().report_answer(self.id, uptime_ms());
        self.peers.note_needed_heartbeat(self.id, reply.heartbeat_ms);
        if rpc.entries.is_empty() {
            self.peers.round_trips().note(self.id, sent_at, Instant::now());
        }
        match reply.result.as_str() {
            "success" => Ok(AppendEntriesResponse::Success),
            "conflict" => Ok(AppendEntriesResponse::Conflict),
            "partial" => Ok(AppendEntriesResponse::PartialSuccess(reply.partial.as_ref().map(codec::log_id))),
            "higher_vote" => {
                let vote = reply.higher_vote.as_ref().ok_or_else(|| invalid_reply("higher vote"))?;
                Ok(AppendEntriesResponse::HigherVote(codec::vote(vote)))
            }
            _ => Err(invalid_reply("known result")),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> Result<VoteResponse<u64>, CallError> {
        let vote = Some(codec::vote_ident(&rpc.vote));
        let message = pb::VoteRequest { vote, ..self.peers.vote_request(rpc.last_log_id) };
        let timeout = option.hard_ttl();
        let mut client = self.client();
        let reply = with_deadline(timeout, client.vote(with_timeout(message, timeout)))
            .await
            .map_err(|status| self.call_error(&status))?;
        let vote = reply.vote.as_ref().ok_or_else(|| invalid_reply("vote"))?;
        Ok(VoteResponse {
            vote: codec::vote(vote),
            vote_granted: reply.granted,
            last_log_id: reply.last_log.as_ref().map(codec::log_id),
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, CoreFatal<u64>>> {
        let Snapshot { meta, snapshot: data } = snapshot;
        let header = pb::SnapshotHeader {
            from: self.peers.node_id,
            vote: Some(codec::vote_ident(&vote)),
            last_log: meta.last_log_id.as_ref().map(codec::log_ident),
            membership_log: meta.last_membership.log_id().as_ref().map(codec::log_ident),
            membership: Some(codec::membership_config(meta.last_membership.membership())),
            snapshot_id: meta.snapshot_id.clone(),
            generation: self.peers.generation(),
            cluster_id: self.peers.cluster_id.to_string(),
        };
        let head = stream::iter([pb::SnapshotPart { part: Some(Part::Header(header)) }]);
        let chunks = stream::unfold((Arc::from(data), 0_u64), |(data, offset)| async move {
            let reader: Arc<crate::raft::storage::snapshot_file::SnapshotData> = Arc::clone(&data);
            match run_blocking(move || reader.chunk(offset)).await {
                Ok(chunk) if chunk.is_empty() => None,
                Ok(chunk) => {
                    let next = offset + chunk.len() as u64;
                    Some((pb::SnapshotPart { part: Some(Part::Chunk(chunk)) }, (data, next)))
                }
                Err(error) => {
                    // Ends the stream. The receiver refuses a snapshot without its checksum.
                    tracing::error!(%error, "cannot read the snapshot that is being sent");
                    None
                }
            }
        });
        let mut client = self.client();
        let call = with_deadline(
            SNAPSHOT_DEADLINE,
            client.install_snapshot(with_timeout(head.chain(chunks), SNAPSHOT_DEADLINE)),
        );
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = call => reply.inspect_err(|status| self.peers.read_refusal(Some(self.id), status)),
        };
        let reply = reply.map_err(|status| StreamingError::Unreachable(Unreachable::new(&status)))?;
        match reply.vote {
            Some(vote) => Ok(SnapshotResponse::new(codec::vote(&vote))),
            None => Err(StreamingError::Unreachable(Unreachable::new(&codec::CodecError::Missing("vote")))),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.peers.backoff))
    }
}
