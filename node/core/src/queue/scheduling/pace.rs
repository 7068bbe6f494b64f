//! How many messages a destination gets at a time, as far as its replies show. Pure: the time is an argument.
//!
//! After "slow down" the number of connections is halved. It grows again with the messages that are accepted, up to one
//! below the number that was refused; that one is tried again after a while. If even one connection is too many, there
//! are pauses.

use super::refusal::Refusal;

/// The first pause of a destination that refuses a single message at a time. Doubled while it accepts none.
const PAUSE_FIRST_MS: i64 = 1000;
/// From this pause on, the cause may be a sender or a recipient rather than our speed.
const LONG_PAUSE_MS: i64 = 4000;
const PAUSE_MAX_MS: i64 = 60_000;
/// How long the number of connections stays below the one that was refused. Doubled when it is refused again.
const CEILING_FIRST_MS: i64 = 10_000;
const CEILING_MAX_MS: i64 = 600_000;
/// After this time without a refusal the destination has no limit of its own any more.
const FORGOTTEN_AFTER_MS: i64 = 600_000;
/// How long the last refusal explains why messages wait.
const EXPLAINS_MS: i64 = 60_000;

#[derive(Debug, Default)]
pub(in crate::queue) struct Pace {
    slowed: Option<Slowed>,
}

/// The next hop asked to slow down.
#[derive(Debug)]
struct Slowed {
    refusal: Refusal,
    /// When the limit was lowered last.
    at_ms: i64,
    /// Connections allowed.
    limit: usize,
    /// Messages accepted since the limit has changed.
    accepted: usize,
    /// The limit does not exceed this until `ceiling_until_ms`.
    ceiling: usize,
    ceiling_ms: i64,
    ceiling_until_ms: i64,
    pause_ms: i64,
    paused_until_ms: i64,
    /// A message was accepted since the last pause began.
    has_accepted: bool,
}

impl Pace {
    /// Connections that the next hop allows, as far as known.
    pub(in crate::queue) fn connections(&self) -> usize {
        self.slowed.as_ref().map_or(usize::MAX, |slowed| slowed.limit)
    }

    /// Until when no message may be sent; `None` if one may be sent now.
    pub(in crate::queue) fn wait(&mut self, now_ms: i64) -> Option<i64> {
        let slowed = self.slowed.as_mut()?;
        // Bounded from now on, in case the clock was set back.
        slowed.paused_until_ms = slowed.paused_until_ms.min(now_ms.saturating_add(PAUSE_MAX_MS));
        (slowed.paused_until_ms > now_ms).then_some(slowed.paused_until_ms)
    }

    /// The next hop refused a message that began at `began_ms`, when `active` were being sent, this one included: fewer
    /// at a time.
    pub(super) fn slow_down(&mut self, refusal: Refusal, active: usize, began_ms: i64, now_ms: i64) {
        let active = active.max(1);
        let slowed = self.slowed.get_or_insert_with(|| Slowed::new(refusal.clone(), active));
        // It was sent before the last change, and shows nothing new.
        if began_ms < slowed.at_ms && slowed.at_ms <= now_ms {
            return;
        }
        (slowed.refusal, slowed.at_ms) = (refusal, now_ms);
        let refused = slowed.limit.min(active);
        let ceiling = refused.saturating_sub(1).max(1);
        slowed.ceiling_ms = match ceiling == slowed.ceiling {
            true => slowed.ceiling_ms.saturating_mul(2).clamp(CEILING_FIRST_MS, CEILING_MAX_MS),
            false => CEILING_FIRST_MS,
        };
        (slowed.ceiling, slowed.ceiling_until_ms) = (ceiling, now_ms.saturating_add(slowed.ceiling_ms));
        (slowed.limit, slowed.accepted) = ((refused / 2).max(1), 0);
        if refused == 1 {
            let longer = if slowed.has_accepted { PAUSE_FIRST_MS } else { slowed.pause_ms.saturating_mul(2) };
            slowed.pause_ms = longer.clamp(PAUSE_FIRST_MS, PAUSE_MAX_MS);
            (slowed.paused_until_ms, slowed.has_accepted) = (now_ms.saturating_add(slowed.pause_ms), false);
        }
    }

    /// Ends the pause if it is long. Returns whether it was.
    pub(super) fn end_long_pause(&mut self, now_ms: i64) -> bool {
        let is_long = |slowed: &&mut Slowed| slowed.pause_ms >= LONG_PAUSE_MS && slowed.paused_until_ms > now_ms;
        let Some(slowed) = self.slowed.as_mut().filter(is_long) else { return false };
        slowed.paused_until_ms = now_ms;
        true
    }

    /// The next hop accepted a message that began at `began_ms`, when `active` were being sent.
    pub(in crate::queue) fn accepted(&mut self, active: usize, began_ms: i64, now_ms: i64) {
        if let Some(slowed) = self.slowed.as_mut().filter(|slowed| began_ms >= slowed.at_ms) {
            slowed.has_accepted = true;
            if active >= slowed.limit {
                slowed.accepted += 1;
                if slowed.accepted >= slowed.limit
                    && (slowed.limit < slowed.ceiling || now_ms >= slowed.ceiling_until_ms)
                {
                    (slowed.limit, slowed.accepted) = (slowed.limit + 1, 0);
                }
            }
            if now_ms.saturating_sub(slowed.at_ms) > FORGOTTEN_AFTER_MS {
                self.slowed = None;
            }
        }
    }

    /// Whether anything is known about the destination.
    pub(super) fn is_limited(&self) -> bool {
        self.slowed.is_some()
    }

    /// Why messages wait.
    pub(in crate::queue) fn obstacle(&self, now_ms: i64) -> Option<&Refusal> {
        let is_new = |slowed: &&Slowed| now_ms.saturating_sub(slowed.at_ms) < EXPLAINS_MS.max(slowed.pause_ms);
        self.slowed.as_ref().filter(is_new).map(|slowed| &slowed.refusal)
    }
}

impl Slowed {
    fn new(refusal: Refusal, active: usize) -> Self {
        Self {
            refusal,
            at_ms: i64::MIN,
            limit: active,
            accepted: 0,
            ceiling: 0,
            ceiling_ms: 0,
            ceiling_until_ms: 0,
            pause_ms: 0,
            paused_until_ms: 0,
            has_accepted: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use posthouse_outbound::{ReplyClass, ReplyMeaning};

    use super::*;

    fn refusal() -> Refusal {
        Refusal::new(
            "hub.example:25",
            ReplyMeaning { class: ReplyClass::SlowDown, reason: "it allows fewer connections" },
        )
    }

    /// Sends 500 messages to a next hop that accepts three at a time and needs 50 ms for each. Returns how long it
    /// took, in milliseconds, and how many messages were refused.
    fn send_500(mut pace: Pace, connections_max: usize) -> (i64, usize) {
        let (mut now_ms, mut left, mut refused) = (0, 500, 0);
        // The time when each message began, how many were being sent then, and whether there was room for it.
        let mut running: VecDeque<(i64, usize, bool)> = VecDeque::new();
        while left > 0 || !running.is_empty() {
            while left > 0 && running.len() < connections_max.min(pace.connections()) && pace.wait(now_ms).is_none() {
                let has_room = running.iter().filter(|(_, _, has_room)| *has_room).count() < 3;
                running.push_back((now_ms, running.len() + 1, has_room));
                left -= 1;
            }
            now_ms += 1;
            while let Some((began_ms, active, has_room)) =
                running.pop_front_if(|(began_ms, ..)| *began_ms + 50 <= now_ms)
            {
                if has_room {
                    pace.accepted(active, began_ms, now_ms);
                } else {
                    pace.slow_down(refusal(), active, began_ms, now_ms);
                    (left, refused) = (left + 1, refused + 1);
                }
            }
        }
        (now_ms, refused)
    }

    #[test]
    fn connections_adapt_to_a_next_hop_that_takes_three() {
        let (by_hand, none) = send_500(Pace::default(), 3);
        let (adapted, refused) = send_500(Pace::default(), 20);
        assert_eq!(none, 0);
        assert!(adapted < by_hand * 11 / 10, "{adapted} ms instead of {by_hand} ms");
        assert!(refused < 25, "{refused} refusals");
    }

    #[test]
    fn replies_to_older_messages_lower_the_limit_once() {
        let mut pace = Pace::default();
        for active in (4..=20).rev() {
            pace.slow_down(refusal(), active, 100, 150);
        }
        assert_eq!(pace.connections(), 10);
        pace.slow_down(refusal(), 10, 150, 200);
        assert_eq!(pace.connections(), 5);
    }

    #[test]
    fn a_single_connection_that_is_refused_pauses() {
        let (mut pace, mut now_ms) = (Pace::default(), 1_000_000);
        for pause_ms in [1000, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000] {
            pace.slow_down(refusal(), 1, now_ms - 1, now_ms);
            assert_eq!(pace.wait(now_ms), Some(now_ms + pause_ms));
            assert_eq!(pace.wait(now_ms + pause_ms), None);
            now_ms += pause_ms + 1;
        }
        pace.accepted(1, now_ms, now_ms + 1);
        pace.slow_down(refusal(), 1, now_ms + 2, now_ms + 3);
        assert_eq!(pace.wait(now_ms + 3), Some(now_ms + 1003), "it accepted a message since");
        assert_eq!(pace.wait(now_ms - 3_600_000), Some(now_ms - 3_600_000 + PAUSE_MAX_MS), "the clock was set back");
        assert_eq!(pace.wait(now_ms), None);
    }
}
