//! Lets another member lead before this leader stops or loses its vote, so that changes do not wait for an election
//! timeout. openraft 0.9 cannot transfer the leadership, so the leader asks its successor to call an election. Members
//! that have just heard from a leader vote for no other one, but the leader itself does. Its vote and the successor's
//! are a quorum of three. With more voters, the leader first falls silent.

use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::state::MemberState;
use posthouse_runtime::clock::uptime_ms;
use tokio::time::Instant;

use crate::raft::handle::RaftHandle;
use crate::raft::types::RaftNode;

/// A successor has answered this recently.
const ANSWERED_RECENTLY: Duration = Duration::from_secs(2);
/// Voters of which the leader and its successor are a quorum.
const VOTERS_WITHOUT_SILENCE: usize = 3;
/// Time for a successor to get the last log entries.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);
/// Time for a successor to answer, and for its election.
const ELECTION_DEADLINE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(2);

impl RaftHandle {
    /// Lets another member lead if this one does, and returns the new leader's id. `None` if no other member can lead,
    /// or none knows this call. This member must stop afterwards, because it accepts no changes as a leader any more.
    pub(in crate::raft) async fn hand_over(&self) -> Option<u64> {
        self.inner.is_stopping.store(true, Ordering::Relaxed);
        self.pass_lead().await
    }

    /// As [`Self::hand_over`], for a member that goes on. If no other one takes the lead, this one keeps it.
    pub(super) async fn step_down(&self) -> Option<u64> {
        let successor = self.pass_lead().await;
        if !self.inner.is_stopping.load(Ordering::Relaxed) {
            self.inner.handed_over_in.store(0, Ordering::Relaxed);
            self.inner.is_silent.store(false, Ordering::Relaxed);
        }
        successor
    }

    async fn pass_lead(&self) -> Option<u64> {
        if self.successors().is_empty() {
            return None;
        }
        self.await_votes().await;
        let term = self.status().term;
        // From here on, changes wait for the next leader.
        self.inner.handed_over_in.store(term, Ordering::Relaxed);
        for (id, node) in self.successors() {
            let caught_up = within(CATCH_UP_DEADLINE, || self.has_whole_log(id).then_some(())).await;
            if caught_up.is_none() || !self.inner.peers.ask_to_lead((id, &node), term, ELECTION_DEADLINE).await {
                continue;
            }
            let next = || self.status().leader.filter(|leader| *leader != self.inner.node_id);
            let leader = within(ELECTION_DEADLINE, next).await;
            if leader.is_some() {
                tracing::info!(successor = %node.name, "another node leads the cluster from now on");
            }
            return leader;
        }
        None
    }

    /// Voters that can lead, the best first. None if this member does not lead, or without it there is no quorum.
    fn successors(&self) -> Vec<(u64, RaftNode)> {
        let status = self.status();
        let answered = self.answered_ms();
        let recent = |id: &u64| {
            let silent_ms = answered.get(id).map(|at_ms| uptime_ms().saturating_sub(*at_ms));
            silent_ms.is_some_and(|ms| u128::from(ms) <= ANSWERED_RECENTLY.as_millis())
        };
        let others = status.voters.iter().copied().filter(|id| *id != status.node_id && recent(id));
        let others: Vec<u64> = others.collect();
        if !status.is_leader() || others.len() < status.voters.len() / 2 + 1 {
            return Vec::new();
        }
        let view = self.current_view();
        let is_active =
            |id: u64| view.state.members.get(&id).is_some_and(|found| found.value.state == MemberState::Active);
        let mut successors: Vec<(u64, RaftNode)> =
            others.into_iter().filter_map(|id| Some((id, self.node(id)?))).collect();
        successors.sort_by_key(|(id, _)| std::cmp::Reverse((is_active(*id), self.last_entry_of(*id))));
        successors
    }

    /// The last log entry that a member has, as far as this leader knows.
    fn last_entry_of(&self, id: u64) -> Option<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        metrics.replication.as_ref()?.get(&id).copied().flatten().map(|last| last.index)
    }

    fn has_whole_log(&self, id: u64) -> bool {
        self.last_entry_of(id).is_some_and(|last| last >= self.status().last_log)
    }

    /// Waits until enough members would vote for a successor. Changes are still accepted, and each is a message that
    /// renews the others' wait, so the wait has an end.
    async fn await_votes(&self) {
        let silence = self.silence();
        let deadline = Instant::now() + silence * 2;
        if self.status().voters.len() <= VOTERS_WITHOUT_SILENCE {
            // One that has just been elected does not vote for another one either.
            while self.leader_contact_within(silence) && Instant::now() < deadline {
                tokio::time::sleep(POLL).await;
            }
            return;
        }
        self.inner.is_silent.store(true, Ordering::Relaxed);
        let (mut silent_since, mut last_log) = (Instant::now(), self.status().last_log);
        while silent_since.elapsed() < silence && Instant::now() < deadline {
            tokio::time::sleep(POLL).await;
            let now = self.status().last_log;
            if now != last_log {
                (silent_since, last_log) = (Instant::now(), now);
            }
        }
    }
}

/// Waits at most `limit` for an answer.
async fn within<T>(limit: Duration, answer: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    loop {
        let found = answer();
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        tokio::time::sleep(POLL).await;
    }
}
