//! Wall-clock time and uptime. The only module that reads the wall clock; pure code gets time as an argument.

#[cfg(feature = "simulation")]
pub use posthouse_simulated_machine::{now_ms, uptime_ms};

/// Unix milliseconds.
#[cfg(not(feature = "simulation"))]
#[must_use]
pub fn now_ms() -> i64 {
    #[expect(clippy::disallowed_methods, reason = "the one place that reads wall time")]
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH).ok().and_then(|since| i64::try_from(since.as_millis()).ok()).unwrap_or(0)
}

/// Milliseconds since the machine started, including sleep (clock_gettime(2): `CLOCK_BOOTTIME`). Measures elapsed time
/// across restarts of the process.
#[cfg(not(feature = "simulation"))]
#[must_use]
pub fn uptime_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
}

/// Smaller steps are normal clock corrections.
const STEP_MS: i64 = 1000;

/// Detects that the wall clock was set back, by comparing it with the uptime.
#[derive(Clone, Copy, Debug)]
pub struct WallClock {
    /// Wall-clock time minus [`uptime_ms`].
    ahead_ms: i64,
}

impl WallClock {
    /// Starts from the given times.
    #[must_use]
    pub fn new(now_ms: i64, uptime_ms: u64) -> Self {
        Self { ahead_ms: now_ms.saturating_sub(i64::try_from(uptime_ms).unwrap_or(i64::MAX)) }
    }

    /// By how many milliseconds the clock was set back since the last call, if it was.
    pub fn set_back_by(&mut self, now_ms: i64, uptime_ms: u64) -> Option<i64> {
        let before = std::mem::replace(self, Self::new(now_ms, uptime_ms));
        Some(before.ahead_ms.saturating_sub(self.ahead_ms)).filter(|by_ms| *by_ms >= STEP_MS)
    }
}

/// Unix milliseconds as RFC 3339 in UTC, with milliseconds; empty if the time is out of range.
#[must_use]
pub fn rfc3339(ms: i64) -> String {
    jiff::Timestamp::from_millisecond(ms).map(|time| format!("{time:.3}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_is_set_back_is_noticed() {
        let mut clock = WallClock::new(1_000_000, 5_000);
        for (now_ms, uptime_ms, by_ms) in [
            (1_002_000, 7_000, None),
            (1_002_500, 8_000, None),
            // Set forward by an hour, then back.
            (4_602_500, 8_000, None),
            (1_003_500, 9_000, Some(3_600_000)),
            (1_004_500, 10_000, None),
        ] {
            assert_eq!(clock.set_back_by(now_ms, uptime_ms), by_ms, "{now_ms}");
        }
    }
}
