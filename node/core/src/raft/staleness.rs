//! How old this member's state is. The state is confirmed as of the moment at which a quorum last answered the leader,
//! once everything committed at that moment is applied here. So a member that is cut off, or was paused, notices that
//! it may have missed a revoked permission. Pure: time is an argument, in milliseconds of
//! [`posthouse_runtime::clock::uptime_ms`].

use std::time::Duration;

use posthouse_policy::state::StateAge;

/// A leader that sends nothing for this long, and for several heartbeats, counts as silent...
const SILENCE_MS: u64 = 1_000;
/// ...and after a silence its messages confirm nothing for this long: they may have waited in a socket while the
/// process was paused.
const SETTLING_MS: u64 = 250;
/// After a pause, a leader contacts this member within this time, or there is none.
const RESUME_MS: u64 = 1_000;

/// The confirmations received so far.
#[derive(Debug)]
pub(crate) struct StateStaleness {
    started_at: u64,
    silence_ms: u64,
    ticked_at: u64,
    resumed_at: Option<u64>,
    last_message_at: Option<u64>,
    /// When the first message after a silence arrived.
    contact_since: u64,
    /// A commit index that is not applied here yet, and the time that it will confirm.
    pending: Option<(u64, u64)>,
    confirmed: Option<u64>,
}

impl StateStaleness {
    pub(crate) fn new(heartbeat: Duration, now: u64) -> Self {
        let beats = u64::try_from(heartbeat.as_millis()).unwrap_or(u64::MAX).saturating_mul(4);
        Self {
            started_at: now,
            silence_ms: SILENCE_MS.max(beats),
            ticked_at: now,
            resumed_at: None,
            last_message_at: None,
            contact_since: 0,
            pending: None,
            confirmed: None,
        }
    }

    /// Call it several times a second. Missing calls show that the process was paused.
    pub(crate) fn tick(&mut self, now: u64) {
        if now.saturating_sub(self.ticked_at) > RESUME_MS {
            self.resumed_at = Some(now);
        }
        self.ticked_at = now;
    }

    /// A leader reported that the log is committed up to `committed`, and that its quorum answered `ago_ms` ago.
    /// `applied` is the last entry applied here.
    pub(crate) fn on_leader_commit(&mut self, committed: u64, ago_ms: u64, applied: u64, now: u64) {
        if self.last_message_at.is_none_or(|at| now.saturating_sub(at) > self.silence_ms) {
            self.contact_since = now;
        }
        self.last_message_at = Some(now);
        let as_of = now.saturating_sub(ago_ms);
        // A confirmation from before the silence is ignored too: the leader's own clock stops while its machine sleeps.
        if now < self.contact_since + SETTLING_MS || as_of < self.contact_since {
            return;
        }
        self.confirm_applied(applied);
        // Kept until it is applied. With a change every few milliseconds, a replaced one would never be.
        self.pending.get_or_insert((committed, as_of));
        self.confirm_applied(applied);
    }

    fn confirm_applied(&mut self, applied: u64) {
        if let Some((_, as_of)) = self.pending.take_if(|(committed, _)| *committed <= applied) {
            self.confirmed = Some(self.confirmed.map_or(as_of, |known| known.max(as_of)));
        }
    }

    /// The age of the state that is applied here.
    pub(crate) fn age(&mut self, applied: u64, now: u64) -> StateAge {
        self.confirm_applied(applied);
        let since = |at: u64| Duration::from_millis(now.saturating_sub(at));
        StateAge {
            confirmed_ago: self.confirmed_ago(now),
            at_least: since(self.confirmed.unwrap_or(self.started_at)),
            is_waking: now.saturating_sub(self.ticked_at) > RESUME_MS
                || self.resumed_at.is_some_and(|at| now.saturating_sub(at) < RESUME_MS)
                || (self.last_message_at.is_some() && now.saturating_sub(self.contact_since) < RESUME_MS),
        }
    }

    /// Time since the last confirmation.
    pub(crate) fn confirmed_ago(&self, now: u64) -> Duration {
        self.confirmed.map_or(Duration::MAX, |as_of| Duration::from_millis(now.saturating_sub(as_of)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A leader's message every `every` ms, from `from` to `to`.
    fn send_every(every: usize, state: &mut StateStaleness, committed: u64, applied: u64, from: u64, to: u64) {
        (from..=to).step_by(every).for_each(|now| state.on_leader_commit(committed, 10, applied, now));
    }

    fn send(state: &mut StateStaleness, committed: u64, applied: u64, from: u64, to: u64) {
        send_every(50, state, committed, applied, from, to);
    }

    fn new_state() -> StateStaleness {
        StateStaleness::new(ms(50), 500)
    }

    #[test]
    fn age_counts_from_the_last_quorum_answer() {
        let mut state = new_state();
        let age = state.age(7, 1_000);
        assert_eq!((age.confirmed_ago, age.at_least), (Duration::MAX, ms(500)));
        send(&mut state, 7, 7, 1_000, 2_000);
        assert_eq!(state.age(7, 2_000).confirmed_ago, ms(10));
        assert_eq!(state.age(7, 9_000).at_least, ms(7_010));
        // The leader is cut off itself and keeps sending.
        (1..100).for_each(|step| state.on_leader_commit(7, 10 + step * 50, 7, 2_000 + step * 50));
        assert_eq!(state.age(7, 7_000).confirmed_ago, ms(5_010));
    }

    #[test]
    fn a_slow_heartbeat_is_no_silence() {
        let mut state = StateStaleness::new(ms(1_000), 500);
        send_every(1_500, &mut state, 7, 7, 1_000, 10_000);
        assert_eq!(state.age(7, 10_000).confirmed_ago, ms(10));
    }

    #[test]
    fn entries_not_applied_confirm_nothing() {
        let mut state = new_state();
        send(&mut state, 7, 7, 1_000, 2_000);
        send(&mut state, 8, 7, 2_050, 4_000);
        assert_eq!(state.age(7, 4_000).confirmed_ago, ms(2_010));
        assert_eq!(state.age(8, 4_000).confirmed_ago, ms(1_960), "as of the first message about it");
    }

    #[test]
    fn messages_delayed_by_a_pause_confirm_nothing() {
        let mut state = new_state();
        send(&mut state, 7, 7, 1_000, 2_000);
        state.tick(2_000);
        // Paused for ten seconds, then everything in the socket arrives at once.
        assert!(state.age(7, 12_000).is_waking);
        (0..200).for_each(|_| state.on_leader_commit(7, 10, 7, 12_000));
        assert_eq!(state.age(7, 12_000).confirmed_ago, ms(10_010));
        state.tick(12_010);
        assert!(state.age(7, 12_100).is_waking, "a newer message may still come");
        // A leader that was paused too reports that its quorum has just answered.
        state.on_leader_commit(8, 400, 8, 12_300);
        assert_eq!(state.age(8, 12_300).confirmed_ago, ms(10_310));
        send(&mut state, 8, 8, 12_350, 13_300);
        (12_250..=13_300).step_by(250).for_each(|now| state.tick(now));
        let age = state.age(8, 13_300);
        assert_eq!((age.confirmed_ago, age.is_waking), (ms(10), false));
    }
}
