//! Whether this node's clock is to be believed. A clock that is days ahead would return every waiting message to its
//! sender. Pure: time is an argument.

/// Larger differences count, as for the headers of fronts.
const DIFFERENCE_MS_MAX: u32 = 60_000;

/// Two clocks when a member answered. Each is a time minus this machine's uptime, in milliseconds, so that a later step
/// of the clock here shows at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// The clock of that member.
    pub other_ms: i64,
    /// This node's clock.
    pub own_ms: i64,
}

/// The last reading of each other member that counts. `None`: that member has yet to answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OtherClocks(pub Vec<Option<ClockReading>>);

impl OtherClocks {
    /// Before the members are known, no time is confirmed.
    #[must_use]
    pub fn unknown() -> Self {
        Self(vec![None])
    }

    /// Whether more than half of them contradict this node's time, or may do so.
    pub(in crate::queue) fn contradict(&self, now_ms: i64, uptime_ms: u64) -> bool {
        let own_ms = now_ms.saturating_sub_unsigned(uptime_ms);
        // A clock that was wrong at its reading may be right by now, so it confirms no later step to the same time.
        let confirming = self.agreeing().filter(|reading| is_near(reading.other_ms, own_ms));
        self.is_minority(confirming.count())
    }

    /// The time before which no age begins, minus the uptime. If most clocks differed from this node's, it follows the
    /// latest of them: a message had better wait too long than expire too early.
    pub(in crate::queue) fn earliest_ms(&self) -> Option<i64> {
        let time_ms = match self.is_minority(self.agreeing().count()) {
            true => self.0.iter().flatten().map(|reading| reading.other_ms).max(),
            false => self.agreeing().map(|reading| reading.own_ms).min(),
        };
        Some(time_ms?.saturating_sub(DIFFERENCE_MS_MAX.into()))
    }

    fn agreeing(&self) -> impl Iterator<Item = &ClockReading> {
        self.0.iter().flatten().filter(|reading| is_near(reading.other_ms, reading.own_ms))
    }

    fn is_minority(&self, others: usize) -> bool {
        others * 2 < self.0.len()
    }
}

fn is_near(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= u64::from(DIFFERENCE_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;
    const OWN_MS: i64 = 600_000;

    /// Clocks that were so far ahead of this node's.
    fn read(differences: &[Option<i64>]) -> OtherClocks {
        let reading = |difference| ClockReading { other_ms: OWN_MS + difference, own_ms: OWN_MS };
        OtherClocks(differences.iter().map(|difference| difference.map(reading)).collect())
    }

    #[test]
    fn most_other_clocks_must_not_differ() {
        for (differences, expected) in [
            (&[][..], false),
            (&[Some(60_000)], false),
            (&[Some(60_001)], true),
            (&[Some(-60_001)], true),
            (&[Some(0), Some(DAY_MS)], false),
            (&[Some(DAY_MS), Some(DAY_MS)], true),
            (&[Some(0), Some(DAY_MS), Some(-DAY_MS)], true),
            (&[None], true),
            (&[Some(0), None], false),
            (&[Some(0), None, None, None], true),
        ] {
            assert_eq!(read(differences).contradict(OWN_MS + 400_000, 400_000), expected, "{differences:?}");
        }
    }

    #[test]
    fn a_clock_that_was_wrong_confirms_no_later_step() {
        assert!(read(&[Some(0), Some(DAY_MS)]).contradict(OWN_MS + DAY_MS, 0));
    }

    #[test]
    fn a_clock_that_is_not_confirmed_dates_by_the_latest_clock() {
        for (differences, expected) in [
            (&[][..], None),
            (&[None], None),
            (&[Some(DAY_MS)], Some(DAY_MS)),
            (&[Some(DAY_MS), None], Some(DAY_MS)),
            (&[Some(DAY_MS), Some(2 * DAY_MS)], Some(2 * DAY_MS)),
            (&[Some(DAY_MS), Some(30_000)], Some(0)),
            (&[Some(DAY_MS), Some(DAY_MS), Some(0), Some(0)], Some(0)),
        ] {
            let expected = expected.map(|difference| OWN_MS + difference - 60_000);
            assert_eq!(read(differences).earliest_ms(), expected, "{differences:?}");
        }
    }
}
