//! Proposes changes from any member: to the local log if this member leads, else to the leader.
//!
//! If the leader dies or is replaced before it answers, the local log shows what became of the change. If it was
//! committed, that is the answer. If it is lost for good, it is proposed again to the next leader. If neither is known,
//! it is never proposed again: the caller gets [`ProposeError::Timeout`] and can check the state.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::counter;
use posthouse_policy::state::{Change, Command, MemberService, Outcome};
use posthouse_proto::v1 as pb;
use tokio::time::Instant;
use tonic::Status;

use super::handle::{QUORUM_RECENT, RaftHandle, WriteError};
use super::metrics::PROPOSALS_TOTAL;
use super::network::client::was_not_sent;
use super::pending_proposals::{PendingProposal, ProposalState};

/// Total time for a proposal, elections included.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);
/// Largest encoded command. A replication message must carry it within its deadline.
pub const COMMAND_BYTES_MAX: usize = 4 << 20;
/// Metadata key of the refusal "not the leader". It proves that nothing was proposed.
pub(crate) const NOT_LEADER_METADATA: &str = "posthouse-not-leader";
/// A leader without an answer from its quorum for this long refuses proposals. It could not commit them now, and they
/// might take effect much later. openraft 0.9 has no such check.
const QUORUM_FOR_WRITES: Duration = Duration::from_millis(1500);
/// Time for the supposed leader to confirm that it leads. One that hangs is replaced sooner.
const PROBE_DEADLINE: Duration = Duration::from_secs(1);
/// Interval between checks for a leader.
const LEADER_POLL: Duration = Duration::from_millis(10);
/// Interval at which a member without contact to a leader asks all others, because each of them has to answer.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// A change that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its log index.
    pub revision: u64,
    /// The result, which is the same on every node.
    pub outcome: Outcome,
}

/// Why a change was not committed, as far as known.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// No leader was found in time. Nothing was written, so the caller can retry.
    #[error("there is no leader with a quorum; nothing was changed")]
    NoLeader,
    /// The change was sent to a leader, and neither an answer nor the log settled it in time. It may have been
    /// committed, or may still be.
    #[error("no answer from the leader; the change may still take effect")]
    Timeout,
    /// Larger than [`COMMAND_BYTES_MAX`].
    #[error("the change is {bytes} bytes; {COMMAND_BYTES_MAX} are allowed")]
    TooLarge { bytes: usize },
    /// Members of older versions could not apply it.
    #[error("the change needs feature level {needed}, and the cluster has {level}")]
    Level { needed: u32, level: u32 },
    /// The leader does not accept this member.
    #[error("the leader refused: {0}")]
    Refused(String),
    /// openraft had stopped on this member before. Nothing was written, so the caller can ask another member.
    #[error("raft has stopped: {0}")]
    Stopped(String),
    /// openraft has stopped on this member during the change. Permanent.
    #[error("raft has stopped: {0}")]
    Fatal(String),
}

/// What a member publishes about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// Address for calls from other members.
    pub rpc_address: String,
    /// Its SMTP listeners.
    pub services: Vec<MemberService>,
    pub version: String,
    /// Address of its HTTP server.
    pub http_address: String,
}

fn check_size(command: &[u8]) -> Result<(), ProposeError> {
    if command.len() > COMMAND_BYTES_MAX { Err(ProposeError::TooLarge { bytes: command.len() }) } else { Ok(()) }
}

impl RaftHandle {
    /// The command of a change that this node makes by itself.
    #[must_use]
    pub fn own_command(&self, change: Change) -> Command {
        Command {
            who: format!("node:{}", self.node_name()),
            from: "itself".to_owned(),
            at_ms: posthouse_runtime::clock::now_ms(),
            reason: String::new(),
            if_revision: None,
            accept_risk: false,
            change,
        }
    }

    /// Proposes a change to the leader, and returns when it is committed and applied there.
    ///
    /// # Errors
    /// See [`ProposeError`]. After [`ProposeError::Timeout`], and when this future is dropped, the change may still
    /// take effect.
    pub async fn propose(&self, command: Command) -> Result<Committed, ProposeError> {
        self.check_level(&command)?;
        let command = command.encode_numbered(rand::random());
        let result = self.propose_encoded(command, Instant::now() + PROPOSE_DEADLINE).await;
        let word = match &result {
            Ok(Committed { outcome: Outcome::Applied { .. }, .. }) => "applied",
            Ok(Committed { outcome: Outcome::Refused(_), .. }) => "refused",
            Err(ProposeError::NoLeader) => "no_leader",
            Err(ProposeError::Timeout) => "unknown",
            Err(_) => "failed",
        };
        counter!(PROPOSALS_TOTAL, "result" => word).increment(1);
        result
    }

    /// The checks of [`Self::propose`] that need no leader, for a dry run.
    ///
    /// # Errors
    /// [`ProposeError::Level`] and [`ProposeError::TooLarge`].
    pub fn check(&self, command: &Command) -> Result<(), ProposeError> {
        self.check_level(command)?;
        check_size(&command.encode_numbered(u64::MAX))
    }

    fn check_level(&self, command: &Command) -> Result<(), ProposeError> {
        let view = self.current_view();
        if !view.state.supports(&command.change) {
            return Err(ProposeError::Level { needed: command.change.level(), level: view.state.level() });
        }
        Ok(())
    }

    /// The command must differ from all others in progress, because its bytes identify it in the log.
    pub(super) async fn propose_encoded(&self, command: Vec<u8>, deadline: Instant) -> Result<Committed, ProposeError> {
        check_size(&command)?;
        let change = self.inner.pending.register(&command);
        let mut next_search = Instant::now();
        loop {
            let status = self.status();
            if let Some(reason) = status.failed {
                return Err(ProposeError::Stopped(reason));
            }
            let mut result = match status.leader {
                Some(id) if id == self.inner.node_id => {
                    let answer = self.propose_here(command.clone(), Some(status.term), deadline);
                    self.await_outcome(&change, (status.term, id), answer, deadline).await
                }
                Some(id) => self.propose_to(&change, id, &command, deadline).await,
                None => None,
            };
            if result.is_none() && !self.leader_contact_within(QUORUM_RECENT) && Instant::now() >= next_search {
                result = self.propose_to_any_voter(&change, &status.voters, &command, deadline).await;
                next_search = Instant::now() + SEARCH_INTERVAL;
            }
            if let Some(result) = result {
                return result;
            }
            pause_or_give_up(deadline).await?;
        }
    }

    /// Proposes to whichever other voter leads, although this member has no contact with it: a leader keeps calling a
    /// member that has moved at its old address, and learns the new one only from that member. `None` if the change was
    /// not made and never will be.
    async fn propose_to_any_voter(
        &self,
        change: &PendingProposal,
        voters: &[u64],
        command: &[u8],
        deadline: Instant,
    ) -> Option<Result<Committed, ProposeError>> {
        for &id in voters {
            if id != self.inner.node_id
                && let Some(result) = self.propose_to(change, id, command, deadline).await
            {
                return Some(result);
            }
        }
        None
    }

    /// Proposes to the member `id` if it leads. `None` if the change was not made and never will be.
    async fn propose_to(
        &self,
        change: &PendingProposal,
        id: u64,
        command: &[u8],
        deadline: Instant,
    ) -> Option<Result<Committed, ProposeError>> {
        let node = self.node(id)?;
        let left = deadline.saturating_duration_since(Instant::now());
        // First a question without side effects: the connection to a killed leader breaks when it is next used. So only
        // changes that were really sent have to be searched in the log.
        let term = self.inner.peers.leads_in(&node, id, left.min(PROBE_DEADLINE)).await?;
        let answer = async {
            match self.inner.peers.propose((id, &node), command.to_vec(), term, left).await {
                Ok(reply) => Some(from_reply(&reply)),
                Err(status) if was_refused(&status) => None,
                Err(status) => Some(Err(proposal_error(&status))),
            }
        };
        self.await_outcome(change, (term, id), answer, deadline).await
    }

    /// The outcome of a change that was proposed to `leader` (term and id): from its answer or, if that is late or
    /// lost, from the local log. `None` if the change was not made and never will be.
    pub(super) async fn await_outcome(
        &self,
        change: &PendingProposal,
        leader: (u64, u64),
        answer: impl Future<Output = Option<Result<Committed, ProposeError>>>,
        deadline: Instant,
    ) -> Option<Result<Committed, ProposeError>> {
        let mut log = pin!(self.find_in_log(change, leader));
        tokio::select! {
            biased;
            answer = answer => match answer {
                Some(Err(ProposeError::Timeout)) => {}
                // openraft stopped here with the change in progress, and other members may have it.
                Some(Err(ProposeError::Fatal(_))) => {
                    return Some(match change.state() {
                        ProposalState::Applied(committed) => Ok(committed),
                        ProposalState::Pending | ProposalState::Unknown => Err(ProposeError::Timeout),
                    });
                }
                answer => return answer,
            },
            found = &mut log => return found.map(Ok),
        }
        match tokio::time::timeout_at(deadline, log).await {
            Ok(found) => found.map(Ok),
            Err(_) => Some(Err(ProposeError::Timeout)),
        }
    }

    /// Waits until the local log shows the outcome of a change that was proposed to `leader`. `None` if it is not in
    /// the log and never will be.
    async fn find_in_log(&self, change: &PendingProposal, leader: (u64, u64)) -> Option<Committed> {
        loop {
            // Read before the state: everything applied up to here has already been recorded there.
            let last = self.inner.raft.metrics().borrow().last_applied;
            match change.state() {
                ProposalState::Applied(committed) => return Some(committed),
                // A later leader has committed an entry, so none of an earlier leader can be committed any more.
                ProposalState::Pending
                    if last.is_some_and(|last| (last.leader_id.term, last.leader_id.node_id) > leader) =>
                {
                    return None;
                }
                ProposalState::Pending | ProposalState::Unknown => tokio::time::sleep(LEADER_POLL).await,
            }
        }
    }

    /// Proposes to the local log if this member leads with a quorum, and in `term` if given. `None` if not: nothing was
    /// proposed.
    pub(crate) async fn propose_here(
        &self,
        command: Vec<u8>,
        term: Option<u64>,
        deadline: Instant,
    ) -> Option<Result<Committed, ProposeError>> {
        self.leads_with_quorum()?;
        let _turn = tokio::time::timeout_at(deadline, self.inner.writes.acquire()).await.ok()?;
        let current = self.leads_with_quorum()?;
        if term.is_some_and(|term| term != current) {
            return None;
        }
        Some(match self.write(command, deadline).await {
            Ok(written) => Ok(Committed { revision: written.revision, outcome: written.outcome }),
            Err(WriteError::Unknown) => Err(ProposeError::Timeout),
            Err(WriteError::Stopped(reason)) => Err(ProposeError::Fatal(reason)),
        })
    }

    /// The term in which this member leads, if its quorum answers.
    fn leads_with_quorum(&self) -> Option<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        let leads = !self.is_removed()
            && self.inner.handed_over_in.load(Ordering::Relaxed) != metrics.current_term
            && metrics.state == openraft::ServerState::Leader
            && metrics.current_leader == Some(self.inner.node_id)
            && self.quorum_answered_within(metrics.millis_since_quorum_ack, QUORUM_FOR_WRITES);
        leads.then_some(metrics.current_term)
    }

    /// Publishes the addresses of the member `name` by proposing a change, unless the state has them already. Returns
    /// the change, or `None`.
    ///
    /// # Errors
    /// See [`ProposeError`]; [`ProposeError::Refused`] if the state has no such member.
    pub async fn announce(&self, name: &str, announcement: Announcement) -> Result<Option<Committed>, ProposeError> {
        let view = self.current_view();
        let Some(member) = view.state.member_named(name) else {
            return Err(ProposeError::Refused(format!("no member is called \"{name}\"")));
        };
        let Announcement { rpc_address, services, version, http_address } = announcement;
        if member.rpc_address == rpc_address
            && member.services == services
            && member.version == version
            && member.http_address == http_address
        {
            return Ok(None);
        }
        let command = Command {
            who: format!("node:{name}"),
            from: rpc_address.clone(),
            at_ms: posthouse_runtime::clock::now_ms(),
            reason: String::new(),
            if_revision: None,
            accept_risk: false,
            change: Change::UpdateMember {
                id: member.id,
                rpc_address,
                services,
                version,
                http_address,
                fqdn: member.fqdn.clone(),
                balancers: member.balancers.clone(),
            },
        };
        self.propose(command).await.map(Some)
    }
}

/// Nothing was proposed: the leader is gone, not elected yet, or replaced. Pauses before the next attempt.
async fn pause_or_give_up(deadline: Instant) -> Result<(), ProposeError> {
    if Instant::now() + LEADER_POLL >= deadline {
        return Err(ProposeError::NoLeader);
    }
    tokio::time::sleep(LEADER_POLL).await;
    Ok(())
}

fn from_reply(reply: &pb::ProposeReply) -> Result<Committed, ProposeError> {
    // The change is committed, and only its result cannot be read.
    let outcome = Outcome::decode(&reply.outcome).map_err(|_| ProposeError::Timeout)?;
    Ok(Committed { revision: reply.revision, outcome })
}

/// Whether it is certain that nothing was proposed.
fn was_refused(status: &Status) -> bool {
    was_not_sent(status) || status.metadata().contains_key(NOT_LEADER_METADATA)
}

fn proposal_error(status: &Status) -> ProposeError {
    match status.code() {
        tonic::Code::PermissionDenied | tonic::Code::Unauthenticated | tonic::Code::InvalidArgument => {
            ProposeError::Refused(status.message().to_owned())
        }
        _ => ProposeError::Timeout,
    }
}
