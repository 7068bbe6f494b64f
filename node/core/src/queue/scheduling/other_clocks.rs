//! Whether this node's clock is to be believed. One that is days ahead would return every waiting message to its
//! sender. Pure: time is an argument.

/// Larger differences count, as for the headers of fronts.
const DIFFERENCE_MS_MAX: u64 = 60_000;

/// What is known of the clocks of the other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OtherClocks {
    /// No member has answered since the start.
    Unknown,
    /// For each, its time minus this machine's uptime, in milliseconds. So a step of the clock here shows at once.
    Known(Vec<i64>),
}

impl OtherClocks {
    /// Whether more than half of them contradict this node's time, or may do so.
    pub(in crate::queue) fn contradict(&self, now_ms: i64, uptime_ms: u64) -> bool {
        let Self::Known(offsets) = self else { return true };
        let own = now_ms.saturating_sub_unsigned(uptime_ms);
        offsets.iter().filter(|offset| offset.abs_diff(own) > DIFFERENCE_MS_MAX).count() > offsets.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_other_clocks_must_not_differ() {
        let (now_ms, uptime_ms, own) = (1_000_000, 400_000, 600_000);
        for (differences, expected) in [
            (&[][..], false),
            (&[60_000], false),
            (&[60_001], true),
            (&[-60_001], true),
            (&[0, 86_400_000], false),
            (&[86_400_000, 86_400_000], true),
            (&[0, 86_400_000, -86_400_000], true),
        ] {
            let known = OtherClocks::Known(differences.iter().map(|difference| own + difference).collect());
            assert_eq!(known.contradict(now_ms, uptime_ms), expected, "{differences:?}");
        }
        assert!(OtherClocks::Unknown.contradict(now_ms, uptime_ms));
    }
}
