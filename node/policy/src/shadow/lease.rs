//! The delivery lease: of two nodes that have the same message, at most one finishes a delivery.

use std::time::Duration;

/// How long a node may finish deliveries after a quorum confirmed its state.
pub const DELIVERY_LEASE: Duration = Duration::from_secs(3);
/// How long a successor waits after it has seen that the lease is not renewed any more: by a fence, or else by the
/// takeover. The extra second covers clocks that run at different speeds.
pub const TAKEOVER_WAIT: Duration = Duration::from_secs(4);

/// Whether a node may finish deliveries of messages that another node has, too. Ask it when an attempt begins, and
/// again before the end of mail data is sent.
///
/// `confirmed_ago` is the time since a quorum confirmed the state that is applied here. `voters` counts all voters of
/// the newest membership in the log, also of one that is not committed: the others may have agreed on it already.
#[must_use]
pub fn has_delivery_lease(confirmed_ago: Duration, is_voter: bool, voters: usize) -> bool {
    let quorum = voters / 2 + 1;
    // Without this node, the others cannot name a successor.
    let decides = is_voter && voters.saturating_sub(1) < quorum;
    decides || confirmed_ago < DELIVERY_LEASE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_ends_before_a_successor_begins() {
        assert!(TAKEOVER_WAIT >= DELIVERY_LEASE + Duration::from_secs(1));
        for (confirmed_ms, is_voter, voters, expected) in [
            (0, true, 3, true),
            (2_999, true, 3, true),
            (3_000, true, 3, false),
            (u64::MAX, true, 3, false),
            (u64::MAX, true, 4, false),
            (2_999, false, 3, true),
            // The others cannot decide without this voter...
            (u64::MAX, true, 1, true),
            (u64::MAX, true, 2, true),
            // ...but they can without a learner.
            (u64::MAX, false, 1, false),
            (u64::MAX, false, 2, false),
        ] {
            let has = has_delivery_lease(Duration::from_millis(confirmed_ms), is_voter, voters);
            assert_eq!(has, expected, "{confirmed_ms} ms, voter: {is_voter}, {voters} voters");
        }
    }
}
