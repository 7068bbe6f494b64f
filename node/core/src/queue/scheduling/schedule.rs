//! The retry schedule: when a message is tried again, and when it expires. Pure: time and chance are arguments.

use std::time::Duration;

use posthouse_policy::route::{RetryOverride, SendConnector};
use posthouse_runtime::system::small_in_simulation;

/// Exchange's `QueueGlitchRetryCount`.
pub(super) const GLITCH_RETRIES: u32 = 4;
/// Exchange's `TransientFailureRetryCount`.
pub(super) const TRANSIENT_FAILURE_RETRIES: u32 = 6;
/// Random deviation of each interval, to either side: messages that were deferred together are not retried together.
pub(super) const JITTER_PERCENT: u32 = 10;
/// So many messages for an unreachable destination keep the usual schedule.
const SHORT_BACKLOG_MAX: usize = small_in_simulation(1_000, 4);
/// The time between retries for each further message: a hundred retries a second.
const BACKLOG_SPACING: Duration = Duration::from_millis(small_in_simulation(10, 1_000) as u64);

/// The retry schedule and limits from `[queue]` in the node file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// Before each of the first `GLITCH_RETRIES` retries.
    pub glitch_retry_interval: Duration,
    /// Before each of the next `TRANSIENT_FAILURE_RETRIES`.
    pub transient_failure_retry_interval: Duration,
    /// Before all later retries.
    pub message_retry_interval: Duration,
    /// Before all later retries, if no next hop could be reached.
    pub outbound_connection_failure_retry_interval: Duration,
    /// The age at which a message is returned to its sender.
    pub message_expiration_timeout: Duration,
    /// The age at which the sender gets a delay notification; zero disables them.
    pub delay_notification_timeout: Duration,
    /// Attempts running at a time on this node, on all routes.
    pub attempts_max: usize,
    /// The age of messages is not known, because the clock may be wrong: none expires or counts as delayed.
    pub is_clock_doubted: bool,
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            // Exchange: QueueGlitchRetryInterval.
            glitch_retry_interval: Duration::from_secs(60),
            // Exchange: TransientFailureRetryInterval.
            transient_failure_retry_interval: Duration::from_secs(5 * 60),
            // Exchange: MessageRetryInterval.
            message_retry_interval: Duration::from_secs(15 * 60),
            // Exchange: OutboundConnectionFailureRetryInterval.
            outbound_connection_failure_retry_interval: Duration::from_secs(10 * 60),
            // RFC 5321 §4.5.4.1: at least 4-5 days. A weekend must not kill a message.
            message_expiration_timeout: Duration::from_secs(5 * 24 * 3600),
            // Exchange: DelayNotificationTimeout.
            delay_notification_timeout: Duration::from_secs(4 * 3600),
            // Exchange: MaxOutboundConnections.
            attempts_max: 1000,
            is_clock_doubted: false,
        }
    }
}

impl QueueSettings {
    /// These settings with the overrides of a route.
    #[must_use]
    pub fn with(&self, route: &RetryOverride) -> Self {
        let or = |secs: Option<u64>, own| secs.map_or(own, Duration::from_secs);
        Self {
            glitch_retry_interval: or(route.glitch_retry_interval_secs, self.glitch_retry_interval),
            transient_failure_retry_interval: or(
                route.transient_failure_retry_interval_secs,
                self.transient_failure_retry_interval,
            ),
            message_retry_interval: or(route.message_retry_interval_secs, self.message_retry_interval),
            outbound_connection_failure_retry_interval: or(
                route.outbound_connection_failure_retry_interval_secs,
                self.outbound_connection_failure_retry_interval,
            ),
            message_expiration_timeout: or(route.message_expiration_timeout_secs, self.message_expiration_timeout),
            delay_notification_timeout: or(route.delay_notification_timeout_secs, self.delay_notification_timeout),
            ..*self
        }
    }

    /// These settings for a message whose destination is unreachable, while `backlog` other messages wait for it. Each
    /// retry is a write on two nodes, and any of them finds the next hop for all. So the early retries of a long backlog
    /// are spread out, up to the interval of the later retries.
    pub(in crate::queue) fn behind(self, backlog: usize) -> Self {
        let beyond = u32::try_from(backlog.saturating_sub(SHORT_BACKLOG_MAX)).unwrap_or(u32::MAX);
        let least = BACKLOG_SPACING.saturating_mul(beyond).min(self.outbound_connection_failure_retry_interval);
        Self {
            glitch_retry_interval: self.glitch_retry_interval.max(least),
            transient_failure_retry_interval: self.transient_failure_retry_interval.max(least),
            ..self
        }
    }

    /// These settings for messages on `route`.
    pub(in crate::queue) fn on(&self, route: Option<&SendConnector>) -> Self {
        route.map_or(*self, |route| self.with(&route.retry))
    }
}

impl QueueSettings {
    /// When a message expires, in unix milliseconds.
    #[must_use]
    pub fn expires_at_ms(&self, received_at_ms: i64) -> i64 {
        if self.is_clock_doubted {
            i64::MAX
        } else {
            received_at_ms.saturating_add(ms(self.message_expiration_timeout))
        }
    }

    /// The longest time between two attempts, in milliseconds.
    pub(in crate::queue) fn wait_max_ms(&self) -> i64 {
        let refused = self.transient_failure_retry_interval.max(self.message_retry_interval);
        let longest = refused.max(self.glitch_retry_interval).max(self.outbound_connection_failure_retry_interval);
        ms(longest.saturating_mul(100 + JITTER_PERCENT) / 100)
    }

    /// When the sender of a queued message is due a delay notification, in unix milliseconds.
    pub(in crate::queue) fn delay_notice_at_ms(&self, received_at_ms: i64) -> Option<i64> {
        let timeout = self.delay_notification_timeout;
        (!timeout.is_zero() && !self.is_clock_doubted).then(|| received_at_ms.saturating_add(ms(timeout)))
    }

    /// Whether the sender of a queued message is due a delay notification.
    #[must_use]
    pub fn is_delayed(&self, received_at_ms: i64, now_ms: i64) -> bool {
        self.delay_notice_at_ms(received_at_ms).is_some_and(|due_ms| now_ms >= due_ms)
    }
}

/// What follows the deferral of a recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum AfterDeferral {
    /// In unix milliseconds.
    RetryAt(i64),
    Expired,
}

/// Decides what follows after `attempts` attempts, the last one included. `unreached` means that no next hop could be
/// reached; `chance`, uniform in 0 to 1, becomes the jitter. The last attempt is made at the expiry itself.
pub(in crate::queue) fn after_deferral(
    settings: &QueueSettings,
    received_at_ms: i64,
    attempts: u32,
    unreached: bool,
    now_ms: i64,
    chance: f64,
) -> AfterDeferral {
    let expires_at = settings.expires_at_ms(received_at_ms);
    if now_ms >= expires_at {
        return AfterDeferral::Expired;
    }
    let interval = match attempts {
        0..=GLITCH_RETRIES => settings.glitch_retry_interval,
        attempts if attempts <= GLITCH_RETRIES + TRANSIENT_FAILURE_RETRIES => settings.transient_failure_retry_interval,
        _ if unreached => settings.outbound_connection_failure_retry_interval,
        _ => settings.message_retry_interval,
    };
    let jitter = (chance.clamp(0.0, 1.0) * 2.0 - 1.0) * f64::from(JITTER_PERCENT) / 100.0;
    let wait = Duration::from_secs_f64(interval.as_secs_f64() * (1.0 + jitter));
    AfterDeferral::RetryAt(now_ms.saturating_add(ms(wait).max(1)).min(expires_at))
}

fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_795_000_000_000;
    const MINUTE: i64 = 60_000;

    fn waits(unreached: bool, chance: f64) -> Vec<i64> {
        let settings = QueueSettings::default();
        (1..=12)
            .map(|attempts| match after_deferral(&settings, NOW, attempts, unreached, NOW, chance) {
                AfterDeferral::RetryAt(at) => at - NOW,
                AfterDeferral::Expired => panic!("expired at once"),
            })
            .collect()
    }

    #[test]
    fn the_default_is_the_schedule_of_exchange() {
        let expected: Vec<i64> =
            [1, 1, 1, 1, 5, 5, 5, 5, 5, 5, 15, 15].iter().map(|minutes| minutes * MINUTE).collect();
        assert_eq!(waits(false, 0.5), expected);
        let expected: Vec<i64> =
            [1, 1, 1, 1, 5, 5, 5, 5, 5, 5, 10, 10].iter().map(|minutes| minutes * MINUTE).collect();
        assert_eq!(waits(true, 0.5), expected, "no next hop could be reached");
    }

    #[test]
    fn a_long_backlog_spreads_its_early_retries() {
        for (backlog, minutes) in [(0, [1, 5, 10]), (7_000, [1, 5, 10]), (13_000, [2, 5, 10]), (usize::MAX, [10; 3])] {
            let settings = QueueSettings::default().behind(backlog);
            let next = [1, 5, 11].map(|attempts| after_deferral(&settings, NOW, attempts, true, NOW, 0.5));
            assert_eq!(next, minutes.map(|minutes| AfterDeferral::RetryAt(NOW + minutes * MINUTE)), "{backlog}");
        }
    }

    #[test]
    fn jitter_is_at_most_ten_percent() {
        assert_eq!(waits(false, 0.0)[0], 54_000);
        assert_eq!(waits(false, 1.0)[0], 66_000);
        assert_eq!(waits(false, f64::INFINITY)[0], 66_000);
    }

    #[test]
    fn a_message_expires_after_five_days() {
        let settings = QueueSettings::default();
        let end = NOW + 5 * 24 * 60 * MINUTE;
        assert_eq!(
            after_deferral(&settings, NOW, 500, false, end - 5 * MINUTE, 1.0),
            AfterDeferral::RetryAt(end),
            "the last attempt is at the end"
        );
        assert_eq!(after_deferral(&settings, NOW, 500, false, end - 1, 0.0), AfterDeferral::RetryAt(end));
        assert_eq!(after_deferral(&settings, NOW, 500, false, end, 0.5), AfterDeferral::Expired);
        assert_eq!(after_deferral(&settings, NOW, 1, false, i64::MAX, 0.5), AfterDeferral::Expired);
    }

    #[test]
    fn a_route_may_override_the_schedule() {
        let route = RetryOverride {
            glitch_retry_interval_secs: Some(7),
            transient_failure_retry_interval_secs: Some(11),
            message_retry_interval_secs: Some(13),
            outbound_connection_failure_retry_interval_secs: Some(30),
            message_expiration_timeout_secs: Some(3600),
            delay_notification_timeout_secs: Some(60),
        };
        let settings = QueueSettings::default().with(&route);
        assert!(settings.is_delayed(NOW, NOW + MINUTE) && !settings.is_delayed(NOW, NOW + MINUTE - 1));
        assert_eq!(after_deferral(&settings, NOW, 1, false, NOW, 0.5), AfterDeferral::RetryAt(NOW + 7000));
        assert_eq!(after_deferral(&settings, NOW, 5, false, NOW, 0.5), AfterDeferral::RetryAt(NOW + 11_000));
        assert_eq!(
            after_deferral(&settings, NOW, 11, true, NOW, 0.5),
            AfterDeferral::RetryAt(NOW + 30_000),
            "no next hop could be reached"
        );
        assert_eq!(after_deferral(&settings, NOW, 11, false, NOW, 0.5), AfterDeferral::RetryAt(NOW + 13_000));
        assert_eq!(after_deferral(&settings, NOW, 9, false, NOW + 60 * MINUTE, 0.5), AfterDeferral::Expired);
    }

    #[test]
    fn a_zero_interval_does_not_spin() {
        let zero = Duration::ZERO;
        let settings = QueueSettings { glitch_retry_interval: zero, ..QueueSettings::default() };
        assert_eq!(after_deferral(&settings, NOW, 1, false, NOW, 0.5), AfterDeferral::RetryAt(NOW + 1));
    }
}
