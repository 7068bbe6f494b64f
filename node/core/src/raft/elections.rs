//! Decides when this member calls an election. It first asks whether a quorum would vote for it (Pre-Vote: Ongaro's
//! dissertation, §9.6), so a member that starts, was paused or was cut off does not depose a working leader. Safety
//! never depends on this module: openraft holds the election, and checks each vote again.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::error::RaftError as CoreError;
use openraft::raft::{VoteRequest, VoteResponse};
use posthouse_runtime::tick::tick;
use tokio::time::Instant;

use super::handle::RaftHandle;
use super::types::{Fatal, LogId, Membership};
use crate::raft_times::RaftTimes;

/// How long a member waits for a leader after its start. A single voter waits too, because it may be an old copy of a
/// member that has other voters by now.
const START_WAIT: Duration = Duration::from_secs(1);

/// When the next election is due.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    due_at: Instant,
    /// Whether this member looks for votes. openraft counts it as a follower until it has won a Pre-Vote.
    pub(super) is_candidate: bool,
}

impl ElectionTimer {
    pub(super) fn at_start() -> Self {
        Self { due_at: Instant::now() + START_WAIT, is_candidate: false }
    }
}

/// Calls elections until Raft stops.
pub(super) async fn run(handle: RaftHandle) {
    loop {
        tick(handle.inner.times.heartbeat).await;
        if handle.elect_if_due().await.is_err() {
            return;
        }
    }
}

impl RaftHandle {
    pub(super) fn election_timer(&self) -> MutexGuard<'_, ElectionTimer> {
        self.inner.election_timer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Restarts the timer: this member leads, has a message of its leader, or has just granted its vote. The winner of
    /// a vote gets the whole wait, because it syncs twice before its first message.
    pub(super) fn postpone_election(&self) {
        let RaftTimes { election_timeout_min: min, election_timeout_max: max, .. } = self.inner.times;
        let due_at = Instant::now() + max + rand::random_range(min..=max);
        *self.election_timer() = ElectionTimer { due_at, is_candidate: false };
    }

    fn is_election_due(&self) -> bool {
        Instant::now() >= self.election_timer().due_at
    }

    async fn elect_if_due(&self) -> Result<(), Fatal> {
        if !self.is_election_due() {
            return Ok(());
        }
        // This waits while openraft waits for the disk, so a member whose disk hangs calls no election.
        let raft = &self.inner.raft;
        let (role, former_vote) = raft.with_raft_state(|state| (state.server_state, *state.vote_ref())).await?;
        let may_lead = matches!(role, ServerState::Follower | ServerState::Candidate);
        if !may_lead || !self.may_vote_for(self.last_log()) || self.is_removed() || !self.is_election_due() {
            return Ok(());
        }

        self.election_timer().is_candidate = true;
        let has_won = self.hold_pre_vote().await;
        let turn = self.inner.voting.lock().await;
        // The timer starts again only when a vote for another member is synced. An election now would depose that member.
        let has_voted = raft.with_raft_state(|state| *state.vote_ref()).await? != former_vote;
        if !has_won || has_voted || !self.is_election_due() {
            return Ok(());
        }

        raft.trigger().elect().await?;
        drop(turn);
        let vote = raft.with_raft_state(|state| *state.vote_ref()).await?;
        // A refusal with a higher term ends this wait. A member without Pre-Vote raises its term several times a
        // second, and would always be ahead of a candidate that waits longer.
        let mut changes = raft.server_metrics();
        let is_decided = changes.wait_for(|metrics| metrics.vote > vote);
        let _ = tokio::time::timeout(self.inner.times.election_timeout_max, is_decided).await;
        Ok(())
    }

    /// Answers the request of a candidate. The vote cannot come between this member's decision for an election and
    /// that election, which would then have a higher term.
    pub(super) async fn vote(&self, request: VoteRequest<u64>) -> Result<VoteResponse<u64>, CoreError<u64>> {
        let _turn = self.inner.voting.lock().await;
        let answer = self.inner.raft.vote(request).await?;
        if answer.vote_granted {
            self.postpone_election();
        }
        Ok(answer)
    }

    /// Whether a quorum would vote for this member.
    async fn hold_pre_vote(&self) -> bool {
        let group = self.inner.raft.metrics().borrow().membership_config.membership().clone();
        let last_log = self.last_log();
        let timeout = self.inner.times.election_timeout_max;
        let mut voters = self.other_nodes();
        voters.retain(|(id, _)| group.voter_ids().any(|voter| voter == *id));
        let mut answers = FuturesUnordered::new();
        for (id, node) in voters {
            answers.push(async move { (id, self.inner.peers.pre_vote((id, &node), last_log, timeout).await) });
        }

        let mut granted = BTreeSet::from([self.inner.node_id]);
        while !is_quorum(&group, &granted) {
            let Some((id, is_granted)) = answers.next().await else { return false };
            if is_granted {
                granted.insert(id);
            }
        }
        true
    }

    /// The answer to the Pre-Vote of a member whose log ends with `last_log`.
    pub(super) async fn would_vote(&self, last_log: Option<LogId>) -> Result<bool, Fatal> {
        if !self.may_vote_for(last_log) || self.hangs() {
            return Ok(false);
        }
        // The time of the leader's last message, or of this member's last vote in an election.
        let voted_at = self.inner.raft.with_raft_state(|state| state.vote_last_modified()).await?;
        let is_bound = voted_at.is_some_and(|at| at.elapsed() <= self.inner.times.election_timeout_max);
        let status = self.status();
        let leads = status.is_leader() && status.has_leader;
        Ok(!is_bound && !leads && last_log >= self.last_log())
    }

    pub(super) fn last_log(&self) -> Option<LogId> {
        self.inner.raft.data_metrics().borrow().last_log
    }
}

/// During a change of the voters, a quorum is a majority of the old voters and a majority of the new voters.
fn is_quorum(group: &Membership, ids: &BTreeSet<u64>) -> bool {
    group.get_joint_config().iter().all(|voters| voters.intersection(ids).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;
    use std::net::SocketAddr;
    use std::pin::pin;

    use futures_util::FutureExt;
    use futures_util::future::join;
    use openraft::testing::log_id;
    use posthouse_runtime::shutdown::Scope;

    use super::*;
    use crate::raft::types::{RaftNode, Vote};

    #[test]
    fn a_joint_quorum_needs_both_majorities() {
        let group = Membership::new(vec![[1, 2, 3].into(), [1, 2, 3, 4].into()], ());
        assert!(!is_quorum(&group, &[1, 2].into()) && !is_quorum(&group, &[1, 4, 9].into()));
        assert!(is_quorum(&group, &[1, 2, 4].into()));
    }

    #[tokio::test]
    async fn a_vote_during_the_pre_vote_ends_the_candidacy() {
        let dir = tempfile::tempdir().unwrap();
        let scope = Scope::new();
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let handle = RaftHandle::open_scripted(1, "n1", address, dir.path(), &scope).await;
        // Only this test calls elections.
        scope.end();
        let raft = &handle.inner.raft;
        let vote_for_other = |term| raft.vote(VoteRequest::new(Vote::new(term, 2), Some(log_id(term, 2, 9))));
        let own_vote = async || raft.with_raft_state(|state| *state.vote_ref()).await.unwrap();

        // A single voter wins each Pre-Vote. It leads at first, and follows once its lease has ended.
        let node = RaftNode { address: address.to_string(), name: "n1".to_owned() };
        raft.initialize(BTreeMap::from([(1, node)])).await.unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        while !vote_for_other(10).await.unwrap().vote_granted {
            assert!(Instant::now() < deadline, "the lease does not end");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        // openraft handles requests in order, so the vote follows the first look at its state.
        handle.election_timer().due_at = Instant::now();
        let (elected, voted) = join(handle.elect_if_due(), vote_for_other(11)).await;
        elected.unwrap();
        assert!(voted.unwrap().vote_granted);
        assert_eq!(own_vote().await, Vote::new(11, 2));

        // This vote arrives after the second look, when the election is decided and not yet called.
        let mut election = pin!(handle.elect_if_due());
        for _look in 0..2 {
            assert!(election.as_mut().now_or_never().is_none());
            own_vote().await;
        }
        let request = VoteRequest::new(Vote::new(12, 2), Some(log_id(12, 2, 9)));
        let (voted, elected) = join(handle.vote(request), election).await;
        voted.unwrap();
        elected.unwrap();
        assert_eq!(own_vote().await.leader_id().term, 12);
    }
}
