//! Tracks whether this member has applied what its leader has committed. A member that starts with an old copy of its
//! data finds its leader at once, but until it has caught up it might still honour permissions that were revoked. Pure:
//! time is an argument.

use std::time::Duration;

use tokio::time::Instant;

/// How long a starting member waits for a leader's first message. After that there is no leader, and mail is accepted
/// without one.
const FIRST_CONTACT: Duration = Duration::from_secs(2);
/// That wait in election timeouts, if this is longer: two until the leader is missed, and two for an election.
const FIRST_CONTACT_TIMEOUTS: u32 = 4;
/// Entries normally arrive within milliseconds; only a longer delay counts as being behind.
const LAG_TOLERATED: Duration = Duration::from_secs(1);

/// Whether the state here is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyProgress {
    /// Everything committed is applied here, or there is no leader to compare with.
    UpToDate,
    /// Not yet since this process started.
    CatchingUp,
    /// It was up to date, and has been behind for a while.
    Behind,
}

/// What the leader has committed, and when this member had last applied all of it.
#[derive(Debug)]
pub(super) struct ApplyLag {
    /// Until when the first message of a leader is awaited.
    first_contact_until: Instant,
    committed: Option<u64>,
    up_to_date_at: Option<Instant>,
}

impl ApplyLag {
    pub(super) fn new(now: Instant, election_timeout_max: Duration) -> Self {
        let first_contact_until = now + FIRST_CONTACT.max(election_timeout_max * FIRST_CONTACT_TIMEOUTS);
        Self { first_contact_until, committed: None, up_to_date_at: None }
    }

    /// A leader reported that the log is committed up to `committed`.
    pub(super) fn on_leader_commit(&mut self, committed: u64) {
        self.committed = Some(committed);
    }

    /// For a follower that has applied entries up to `applied`. `in_contact`: whether its leader sent something
    /// recently.
    pub(super) fn as_follower(&mut self, applied: u64, in_contact: bool, now: Instant) -> ApplyProgress {
        match (self.committed, self.up_to_date_at) {
            (Some(committed), _) if applied >= committed => {
                self.up_to_date_at = Some(now);
                ApplyProgress::UpToDate
            }
            (Some(_), None) if in_contact => ApplyProgress::CatchingUp,
            (Some(_), None) => ApplyProgress::Behind,
            (Some(_), Some(at)) if now.duration_since(at) > LAG_TOLERATED => ApplyProgress::Behind,
            (Some(_), Some(_)) => ApplyProgress::UpToDate,
            (None, _) => self.without_leader(now),
        }
    }

    /// For a leader, which has the newest state.
    pub(super) fn as_leader(&mut self, now: Instant) -> ApplyProgress {
        self.up_to_date_at = Some(now);
        ApplyProgress::UpToDate
    }

    /// For a member without a leader. Once it has waited for one, its state is as good as any.
    pub(super) fn without_leader(&self, now: Instant) -> ApplyProgress {
        match (self.committed, self.up_to_date_at) {
            (None, None) if now < self.first_contact_until => ApplyProgress::CatchingUp,
            // It knows of newer entries and lost its leader before it had them.
            (Some(_), None) => ApplyProgress::Behind,
            _ => ApplyProgress::UpToDate,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(150);

    #[test]
    fn an_old_copy_catches_up_first() {
        let now = Instant::now();
        let mut lag = ApplyLag::new(now, TIMEOUT);
        assert_eq!(
            lag.as_follower(7, false, now),
            ApplyProgress::CatchingUp,
            "no leader has reported its commit index"
        );
        lag.on_leader_commit(20);
        assert_eq!(lag.as_follower(7, true, now + FIRST_CONTACT * 2), ApplyProgress::CatchingUp);
        assert_eq!(lag.as_follower(20, true, now + FIRST_CONTACT * 2), ApplyProgress::UpToDate);
    }

    #[test]
    fn a_member_is_behind_after_a_second() {
        let now = Instant::now();
        let mut lag = ApplyLag::new(now, TIMEOUT);
        lag.on_leader_commit(20);
        assert_eq!(lag.as_follower(20, true, now), ApplyProgress::UpToDate);
        lag.on_leader_commit(21);
        assert_eq!(lag.as_follower(20, true, now + LAG_TOLERATED), ApplyProgress::UpToDate);
        assert_eq!(lag.as_follower(20, true, now + LAG_TOLERATED * 2), ApplyProgress::Behind);
        assert_eq!(lag.as_follower(21, true, now + LAG_TOLERATED * 2), ApplyProgress::UpToDate);
    }

    #[test]
    fn mail_is_accepted_without_a_leader() {
        let now = Instant::now();
        let mut lag = ApplyLag::new(now, TIMEOUT);
        assert_eq!(lag.without_leader(now), ApplyProgress::CatchingUp, "a leader may still be found");
        assert_eq!(lag.without_leader(now + FIRST_CONTACT), ApplyProgress::UpToDate);
        // A learner keeps the name of its last leader, so it waits only this long.
        assert_eq!(lag.as_follower(7, false, now + FIRST_CONTACT), ApplyProgress::UpToDate);
        // The member has seen newer entries and lost its leader. It is behind, which is no reason to refuse mail.
        lag.on_leader_commit(20);
        assert_eq!(lag.as_follower(7, false, now), ApplyProgress::Behind);
        assert_eq!(lag.without_leader(now), ApplyProgress::Behind);
        assert_eq!(ApplyLag::new(now, TIMEOUT).as_leader(now), ApplyProgress::UpToDate);
        let patient = ApplyLag::new(now, FIRST_CONTACT);
        assert_eq!(
            patient.without_leader(now + FIRST_CONTACT * 3),
            ApplyProgress::CatchingUp,
            "its election may take so long"
        );
        assert_eq!(patient.without_leader(now + FIRST_CONTACT * 4), ApplyProgress::UpToDate);
    }
}
