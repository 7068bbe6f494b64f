//! A member that may have lost log entries which it had acknowledged: its log had a gap, or its disk has gone back in
//! time. It grants no vote until a leader has brought it up to date, or it could help to undo a committed change.
//!
//! If the other voters are no majority, no leader can come. The member then votes again, but only for the newest log
//! among the voters that answer.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_proto::v1 as pb;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::Instant;

use super::codec;
use super::handle::RaftHandle;
use super::storage::store::MUST_CATCH_UP;
use super::types::LogId;

/// How long such a member waits for a silent voter, which may have the newest log.
const SILENT_VOTER_WAIT: Duration = Duration::from_secs(30);

/// What is known while a member must catch up.
#[derive(Debug)]
pub(super) struct CatchUp {
    since: Instant,
    /// The log that a candidate needs at least; `None`: no candidate gets a vote.
    needed_log: Option<Option<LogId>>,
    /// Whether a member with a newer state accepts mail.
    is_outdated: bool,
}

impl CatchUp {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, needed_log: None, is_outdated: false }
    }

    /// Takes the answers of the other members while there is no leader. `own` is this member's answer.
    fn handle_answers(&mut self, own: &pb::MemberStatusReply, others: &[pb::MemberStatusReply], now: Instant) {
        let accepts_mail = |other: &pb::MemberStatusReply| other.mail.as_ref().is_some_and(|mail| !mail.refuses_mail);
        self.is_outdated = others.iter().any(|other| other.applied > own.applied && accepts_mail(other));

        let last_log = |member: &pb::MemberStatusReply| member.last_log_id.as_ref().map(codec::log_id);
        let all = || others.iter().chain([own]);
        // The voters may have changed since the state here.
        let newest = all().max_by_key(|member| last_log(member)).unwrap_or(own);
        let voters: BTreeSet<u64> = newest.voters.iter().copied().collect();
        let answering: Vec<_> = all().filter(|member| voters.contains(&member.id)).collect();
        let behind = answering.iter().filter(|member| member.must_catch_up).count();
        let can_elect_alone = (voters.len() - behind) * 2 > voters.len();
        let has_waited = answering.len() == voters.len() || now.duration_since(self.since) >= SILENT_VOTER_WAIT;

        self.needed_log = None;
        if !can_elect_alone && has_waited && !others.is_empty() {
            let working = answering.into_iter().filter(|member| member.raft_state != "stopped");
            self.needed_log = working.map(last_log).max();
        }
    }

    fn may_vote_for(&self, last_log: Option<LogId>) -> bool {
        self.needed_log.is_some_and(|needed| last_log >= needed)
    }
}

impl RaftHandle {
    fn catch_up(&self) -> MutexGuard<'_, Option<CatchUp>> {
        self.inner.catch_up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this member waits for log entries that it may have lost.
    pub(super) fn must_catch_up(&self) -> bool {
        self.catch_up().is_some()
    }

    /// Whether this member may vote for a candidate whose log ends with `last_log`, also for itself.
    pub(super) fn may_vote_for(&self, last_log: Option<LogId>) -> bool {
        self.catch_up().as_ref().is_none_or(|catch_up| catch_up.may_vote_for(last_log))
    }

    /// Whether the state here is known to be old, and may have rights that were withdrawn. Another member accepts mail.
    pub(super) fn is_outdated(&self) -> bool {
        self.calls().marks().has_gone_back() || self.catch_up().as_ref().is_some_and(|catch_up| catch_up.is_outdated)
    }

    /// The other members have answered while this member has no leader.
    pub(super) fn weigh_answers(&self, others: &[pb::MemberStatusReply]) {
        if !self.must_catch_up() {
            return;
        }
        let own = self.member_status();
        let mut catch_up = self.catch_up();
        let Some(catch_up) = catch_up.as_mut() else { return };
        let could_vote = catch_up.needed_log.is_some();
        catch_up.handle_answers(&own, others, Instant::now());
        if catch_up.needed_log.is_some() && !could_vote {
            tracing::warn!("the voters that have all their log entries are no majority: this member votes again");
        }
    }

    /// This member has applied all that its leader has committed, or leads.
    pub(super) fn end_catch_up(&self) {
        if self.catch_up().take().is_some() {
            tracing::info!("this member has its lost log entries again and votes");
            let handle = self.clone();
            self.inner.scope.spawn_until_ended(async move {
                let (noting, at_ms) = (handle.clone(), now_ms());
                run_blocking(move || noting.calls().marks().note_caught_up(at_ms)).await;
                handle.set_flag(MUST_CATCH_UP, false).await;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(index: u64) -> pb::LogIdent {
        pb::LogIdent { term: 1, leader: 1, index }
    }

    fn member(id: u64, index: u64, must_catch_up: bool) -> pb::MemberStatusReply {
        let (voters, mail) = (vec![1, 2, 3], Some(pb::MailFacts::default()));
        let last_log_id = Some(log(index));
        pb::MemberStatusReply { id, applied: index, last_log_id, must_catch_up, voters, mail, ..Default::default() }
    }

    /// The shortest log for which member 1, whose log ends at 10, votes after `secs`.
    fn votes_from(others: &[pb::MemberStatusReply], secs: u64) -> Option<u64> {
        let began = Instant::now();
        let mut catch_up = CatchUp::new(began);
        catch_up.handle_answers(&member(1, 10, true), others, began + Duration::from_secs(secs));
        (0..99).find(|index| catch_up.may_vote_for(Some(codec::log_id(&log(*index)))))
    }

    #[test]
    fn no_vote_while_the_others_can_be_a_majority() {
        assert_eq!(votes_from(&[member(2, 20, false), member(3, 20, false)], 3600), None);
        assert_eq!(votes_from(&[member(2, 15, false)], 3600), None, "the silent leader may have more");
        assert_eq!(votes_from(&[], 3600), None);
    }

    #[test]
    fn without_such_a_majority_the_newest_log_wins() {
        assert_eq!(votes_from(&[member(2, 12, true), member(3, 20, false)], 0), Some(20));
        assert_eq!(votes_from(&[member(2, 8, true), member(3, 9, true)], 0), Some(10));
        assert_eq!([29, 30].map(|secs| votes_from(&[member(2, 12, true)], secs)), [None, Some(12)]);
    }

    #[test]
    fn the_voters_of_the_newest_log_count() {
        let grown = pb::MemberStatusReply { voters: vec![1, 2, 3, 4, 5], ..member(3, 20, false) };
        assert_eq!(votes_from(&[member(2, 12, true), grown], 3600), None);
    }

    #[test]
    fn mail_is_left_to_a_member_with_a_newer_state() {
        let is_outdated = |other| {
            let mut catch_up = CatchUp::new(Instant::now());
            catch_up.handle_answers(&member(1, 10, true), &[other], Instant::now());
            catch_up.is_outdated
        };
        let mail = Some(pb::MailFacts { refuses_mail: true, ..Default::default() });
        let refusing = pb::MemberStatusReply { mail, ..member(2, 11, false) };
        assert_eq!([member(2, 11, false), member(2, 10, false), refusing].map(is_outdated), [true, false, false]);
    }
}
