//! The three times of Raft that a node file can set, and their defaults. Pure.

use std::time::Duration;

/// When a leader sends heartbeats, and when the other voters replace it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimes {
    /// The interval of heartbeats that this member sends as a leader, and asks for as a follower.
    pub heartbeat: Duration,
    /// After its leader's lease, a follower waits between the two timeouts before it calls an election.
    pub election_timeout_min: Duration,
    /// Also the leader's lease: for so long after its last message, a follower votes for no other member.
    pub election_timeout_max: Duration,
}

/// Why three times cannot be used together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftTimesError {
    #[error("must hold: 0 < heartbeat < election_timeout_min < election_timeout_max")]
    Order,
    #[error(
        "the times are too long: a new leader must be found within five seconds (two election_timeout_max and five heartbeats)"
    )]
    TooLong,
}

impl RaftTimes {
    /// They bear syncs of 300 ms and a round trip of 150 ms.
    pub const DEFAULT: Self = Self::from_millis(250, 800, 1200);
    /// What node files from before 0.5.0 count on for the times that they leave out.
    pub const SHORT: Self = Self::from_millis(50, 100, 150);

    const fn from_millis(heartbeat: u64, min: u64, max: u64) -> Self {
        Self {
            heartbeat: Duration::from_millis(heartbeat),
            election_timeout_min: Duration::from_millis(min),
            election_timeout_max: Duration::from_millis(max),
        }
    }

    /// Adds the defaults to the times of a file. A file that they do not fit was written for [`Self::SHORT`], and gets
    /// its missing times from there.
    #[must_use]
    pub fn complete(heartbeat: Option<Duration>, min: Option<Duration>, max: Option<Duration>) -> Self {
        let completed = [Self::DEFAULT, Self::SHORT].map(|defaults| Self {
            heartbeat: heartbeat.unwrap_or(defaults.heartbeat),
            election_timeout_min: min.unwrap_or(defaults.election_timeout_min),
            election_timeout_max: max.unwrap_or(defaults.election_timeout_max),
        });
        completed.into_iter().find(|times| times.check().is_ok()).unwrap_or(completed[0])
    }

    /// # Errors
    /// When the times cannot be used together.
    pub fn check(self) -> Result<(), RaftTimesError> {
        let Self { heartbeat, election_timeout_min: min, election_timeout_max: max } = self;
        if heartbeat.is_zero() || min <= heartbeat || max <= min {
            return Err(RaftTimesError::Order);
        }
        if max.saturating_mul(2).saturating_add(heartbeat.saturating_mul(5)) >= FAILOVER_MAX {
            return Err(RaftTimesError::TooLong);
        }
        Ok(())
    }

    /// Whether any time is shorter than its default.
    #[must_use]
    pub fn are_short(self) -> bool {
        self.heartbeat < Self::DEFAULT.heartbeat
            || self.election_timeout_min < Self::DEFAULT.election_timeout_min
            || self.election_timeout_max < Self::DEFAULT.election_timeout_max
    }
}

impl std::fmt::Display for RaftTimes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { heartbeat, election_timeout_min: min, election_timeout_max: max } = self;
        write!(f, "heartbeat {heartbeat:?}, election_timeout_min {min:?}, election_timeout_max {max:?}")
    }
}

/// The state counts as stale when no quorum has confirmed it for this long. Electing a leader must take less time.
const FAILOVER_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(times_ms: [Option<u64>; 3]) -> RaftTimes {
        let [heartbeat, min, max] = times_ms.map(|ms| ms.map(Duration::from_millis));
        RaftTimes::complete(heartbeat, min, max)
    }

    #[test]
    fn every_file_of_0_4_0_stays_valid() {
        let values = [None, Some(20), Some(90), Some(120), Some(250), Some(600), Some(1_000), Some(2_200)];
        for heartbeat in values {
            for min in values {
                for max in values {
                    let old = RaftTimes::from_millis(heartbeat.unwrap_or(50), min.unwrap_or(100), max.unwrap_or(150));
                    let new = complete([heartbeat, min, max]);
                    assert!(old.check().is_err() || new.check().is_ok(), "{old:?} became {new:?}");
                }
            }
        }
    }

    #[test]
    fn missing_times_get_the_defaults_that_fit() {
        assert_eq!(complete([None; 3]), RaftTimes::DEFAULT);
        assert_eq!(complete([Some(50), None, None]), RaftTimes::from_millis(50, 800, 1_200));
        assert_eq!(complete([None, None, Some(500)]), RaftTimes::from_millis(50, 100, 500));
        assert_eq!(complete([Some(900), None, None]).check(), Err(RaftTimesError::Order));
        assert_eq!(RaftTimes::complete(None, None, Some(Duration::MAX)).check(), Err(RaftTimesError::TooLong));
    }
}
